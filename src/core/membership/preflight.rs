//! The checks of servers that are to form a cluster or to join one. Each check has a file, and a place in [`CHECKS`].

mod clock;
mod disk;
mod firewall;
mod folders;
mod mtu;
pub mod network;
mod peer_ports;
mod ports;
mod round_trips;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub use clock::describe_clock_difference;
pub use disk::{DiskMeasurements, FSYNC_ERROR_MS};
pub use firewall::{Firewall, SuspectFirewall};
pub use mtu::LARGE_MESSAGES_LOST_CODE as MTU_CODE;
pub use peer_ports::CHECK as PEER_PORTS;
pub use ports::CHECK as PORTS;
pub use round_trips::{CHECK as ROUND_TRIPS, packet_loss_percent};
pub use table::table;

/// All checks. The list gives the switches of the attribute `preflight`, the scripts that servers run, and the verdict.
pub const CHECKS: &[PreflightCheck] = &[
    peer_ports::CHECK,
    ports::CHECK,
    clock::CHECK,
    disk::CHECK,
    folders::CHECK,
    mtu::CHECK,
    round_trips::CHECK,
];

pub struct PreflightCheck {
    /// The name of its switch.
    pub name: &'static str,
    /// The text of its switch in the schema.
    pub description: &'static str,
    /// `None` if the observation of the servers, or the probe in [`network`], already has the facts.
    pub probe: Option<Probe>,
    evaluator: Evaluator,
}

/// A script for each new server. It runs in the background of the server's observation, so it costs no round trip.
pub struct Probe {
    /// It may use `host/privilege.sh`, `host/places.sh`, and the data directory in `$disk_of`.
    pub script: &'static str,
    /// The function of the script that the server calls.
    pub shell_function: &'static str,
    /// Reads the script's answers. There are none if it did not run.
    pub parse: fn(&dyn ProbeOutput, &mut ServerMeasurements),
}

/// The shell function `is_free`. Probes and the listener run only on a server that has nothing of a member.
pub const IS_FREE_SCRIPT: &str = include_str!("preflight/is_free.sh");

/// The facts that the probes of the checks found on a server.
pub fn parse_probe_results(answers: &dyn ProbeOutput) -> ServerMeasurements {
    let mut server = ServerMeasurements::default();
    for probe in CHECKS.iter().filter_map(|check| check.probe.as_ref()) {
        (probe.parse)(answers, &mut server);
    }
    server
}

/// The output of a script. It also lends the rules of other rooms, which this one may not use.
pub trait ProbeOutput {
    /// The value of a `tell`.
    fn value(&self, key: &str) -> Option<&str>;
    /// The values of a `tell_each` or `tell_lines`.
    fn values(&self, key: &str) -> Vec<&str>;
    /// Converts seconds of an answer to milliseconds, if the number makes sense.
    fn parse_seconds_as_ms(&self, text: &str) -> Option<f64>;
    /// Reads milliseconds of an answer, if the number makes sense.
    fn parse_milliseconds(&self, text: &str) -> Option<f64>;
    /// Reads the exit code and the message of a shell that tried to connect.
    fn parse_connect_attempt(&self, exit: &str) -> Option<network::ConnectAttempt>;
}

enum Evaluator {
    EachPair(fn(&DialedPair, &mut PreflightReport)),
    EachServer(fn(&str, &ServerMeasurements, &mut PreflightReport)),
    WholeCluster(fn(&PreflightMeasurements, &mut PreflightReport)),
}

/// The results of the checks that ran.
#[derive(Clone, Debug, Default)]
pub struct PreflightMeasurements {
    /// By the names of the servers.
    pub servers: BTreeMap<String, ServerMeasurements>,
    /// The directed pairs that were dialled.
    pub pairs: Vec<DialedPair>,
    /// Of the servers that others did not reach.
    pub firewalls: BTreeMap<String, Firewall>,
    /// The names of the checks that the user does not want.
    pub disabled_checks: BTreeSet<&'static str>,
}

#[derive(Clone, Debug, Default)]
pub struct ServerMeasurements {
    pub network: String,
    /// Whether it is to get its member yet.
    pub is_new: bool,
    /// Its clock minus ours in ms, and how much of that may be wrong.
    pub clock_offset_ms: Option<(i64, i64)>,
    /// The ports that its member needs and another process has.
    pub ports_in_use: Vec<(u16, String)>,
    /// The disk of its data.
    pub disk: Option<DiskMeasurements>,
    /// A folder that the member's user can't enter, with its owner and mode.
    pub inaccessible_dir: Option<String>,
}

/// One server dialled another one's peer port.
#[derive(Clone, Debug)]
pub struct DialedPair {
    pub from: String,
    /// The server that it connected to.
    pub to: String,
    /// Where: address or name, and port.
    pub address: String,
    pub port: u16,
    /// Whether the address is a private one, and the servers' public addresses differ. They may be at two sites then.
    pub may_be_at_different_sites: bool,
    /// Whether that is the near end of a link.
    pub uses_ssh_link: bool,
    /// The addresses that it may come from, the likeliest first.
    pub expected_sources: Vec<IpAddr>,
    pub outcome: DialOutcome,
}

/// The result of an attempt to connect.
#[derive(Clone, Debug)]
pub enum DialOutcome {
    /// It could not be tried, for this reason.
    NotTested(String),
    /// No connection, for this reason.
    PortClosed(String),
    /// The link is not up by which it would be reached.
    LinkDown {
        /// The server that connects to the relay.
        outbound_server: String,
        /// The server that takes the link.
        relay: String,
        /// The address for links of that server, with the port.
        relay_endpoint: String,
        port: u16,
        /// The last message of ssh, or another cause.
        reason: String,
    },
    /// The link does not work for a reason that no firewall has.
    LinkUnusable {
        outbound_server: String,
        relay: String,
        /// The cause, and what to do.
        reason: String,
    },
    /// This DNS name has no IPv4 address on the server that connects. Members use no other.
    NameNotResolved(String),
    /// Something that is no server of the cluster answered.
    UnknownServiceResponded,
    /// Another server of the cluster answered.
    WrongServerResponded(String),
    Open(ConnectionStats),
}

/// The measurements of one connection.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConnectionStats {
    pub round_trip_ms: Option<f64>,
    /// The address that the one who was dialled saw it come from.
    pub source_address: Option<IpAddr>,
    /// How many packets with data were sent, and how many of these again because they were lost.
    pub packets_sent_and_lost: Option<(u64, u64)>,
    /// How much of a larger message arrived at the one who was dialled.
    pub outbound_transfer: Option<BulkTransfer>,
    /// How much of one arrived at the one who dialled.
    pub return_transfer: Option<BulkTransfer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BulkTransfer {
    /// Its bytes.
    pub sent_bytes: u64,
    /// Those that arrived in time.
    pub arrived_bytes: u64,
}

/// The notes of all checks.
#[derive(Clone, Debug, Default)]
pub struct PreflightReport {
    issues: Vec<PreflightIssue>,
    /// Firewalls that may be the cause.
    pub suspect_firewalls: Vec<SuspectFirewall>,
}

/// The effect of a note on the apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// The cluster will be slow, or a check could not run.
    Warning,
    /// The servers can't form a cluster that works.
    Error,
}

/// A finding as users see it. Each check has an enum `Finding`, and one `From` that gives code, severity and text.
#[derive(Clone, Debug, PartialEq)]
struct PreflightIssue {
    /// It never changes, so users can search for it. `docs/guides/codes.md` lists all codes.
    code: &'static str,
    severity: Severity,
    body: IssueBody,
}

#[derive(Clone, Debug, PartialEq)]
enum IssueBody {
    TableRow(table::Row),
    Text(String),
}

impl PreflightIssue {
    fn new(code: &'static str, severity: Severity, text: String) -> Self {
        let body = IssueBody::Text(text);
        Self { code, severity, body }
    }

    /// An error about a pair of servers.
    fn table_row_error(code: &'static str, row: table::Row) -> Self {
        let (severity, body) = (Severity::Error, IssueBody::TableRow(row));
        Self { code, severity, body }
    }
}

impl PreflightReport {
    /// Whether the apply must not continue.
    pub fn has_errors(&self) -> bool {
        self.issues_with_severity(Severity::Error).next().is_some()
    }

    /// The codes of the notes of this severity.
    pub fn codes(&self, wanted: Severity) -> BTreeSet<&'static str> {
        self.issues_with_severity(wanted).map(|note| note.code).collect()
    }

    /// The notes of this severity that are not in the [`table()`]. An error begins with the name of its server.
    pub fn messages(&self, wanted: Severity) -> impl Iterator<Item = &str> {
        self.issues_with_severity(wanted).filter_map(|note| match &note.body {
            IssueBody::Text(text) => Some(text.as_str()),
            IssueBody::TableRow(_) => None,
        })
    }

    fn issues_with_severity(&self, wanted: Severity) -> impl Iterator<Item = &PreflightIssue> {
        self.issues.iter().filter(move |note| note.severity == wanted)
    }

    fn add_issue(&mut self, finding: impl Into<PreflightIssue>) {
        let note = finding.into();
        // Several members may be reached by one link.
        if !self.issues.contains(&note) {
            self.issues.push(note);
        }
    }
}

/// Runs the checks that are switched on. The notes of one pair stay together.
pub fn evaluate_checks(findings: &PreflightMeasurements) -> PreflightReport {
    let mut verdict = PreflightReport {
        issues: Vec::new(),
        suspect_firewalls: firewall::suspect_firewalls(findings),
    };
    let checks = || {
        CHECKS
            .iter()
            .filter(|check| !findings.disabled_checks.contains(check.name))
    };
    for pair in &findings.pairs {
        for check in checks() {
            if let Evaluator::EachPair(judge) = check.evaluator {
                judge(pair, &mut verdict);
            }
        }
    }
    for check in checks() {
        match check.evaluator {
            Evaluator::EachPair(_) => {}
            Evaluator::EachServer(judge) => {
                for (name, server) in &findings.servers {
                    judge(name, server, &mut verdict);
                }
            }
            Evaluator::WholeCluster(judge) => judge(findings, &mut verdict),
        }
    }
    verdict
}

#[cfg(test)]
mod tests;
