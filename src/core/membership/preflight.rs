//! The preflight checks of servers that are to form a cluster or to join one. Each check has a file, and an entry in
//! [`CHECKS`].

mod clock;
mod disk;
mod failed_pairs_table;
mod firewall;
mod folders;
mod mtu;
pub mod network_probe;
mod peer_ports;
mod ports;
mod round_trips;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub use clock::describe_clock_difference;
pub use disk::{CHECK as DISK, DiskMeasurements, FSYNC_ERROR_MS};
pub use failed_pairs_table::render_failed_pairs_table;
pub use firewall::{Firewall, SuspectFirewall};
pub use mtu::LARGE_MESSAGES_LOST_CODE as MTU_CODE;
pub use peer_ports::CHECK as PEER_PORTS;
pub use ports::CHECK as PORTS;
pub use round_trips::{CHECK as ROUND_TRIPS, packet_loss_percent};

/// All preflight checks. This list determines the switches of the attribute `preflight`, the scripts that servers run,
/// and the report.
pub const CHECKS: &[PreflightCheck] =
    &[peer_ports::CHECK, ports::CHECK, clock::CHECK, disk::CHECK, folders::CHECK, mtu::CHECK, round_trips::CHECK];

pub struct PreflightCheck {
    /// The name of the check's switch in the attribute `preflight`.
    pub name: &'static str,
    /// The description of the check's switch in the schema.
    pub description: &'static str,
    /// The script that collects the check's input; `None` if the observation of the servers, or the probe in
    /// [`network_probe`], already collects it.
    pub probe_script: Option<ProbeScript>,
    evaluator: CheckEvaluator,
}

/// A script that collects a check's input on each new server. It runs in the background of the server's observation, so
/// it costs no round trip.
pub struct ProbeScript {
    /// The probe's shell code. It may use `host/privilege.sh`, `host/places.sh`, and the data directory in `$disk_of`.
    pub script: &'static str,
    /// The name of the shell function in `script` that the server calls.
    pub shell_function: &'static str,
    /// Parses the script's output into the server's results. The output is empty if the script did not run.
    pub parse_output: fn(&dyn ProbeOutput, &mut ServerMeasurements),
}

/// Defines the shell function `is_free`, which tests that a server has nothing of a member. Probes and the listener run
/// only on such a server.
pub const HAS_NO_MEMBER_SCRIPT: &str = include_str!("preflight/is_free.sh");

/// Parses what the probes of all checks found on one server.
pub fn parse_probe_results(output: &dyn ProbeOutput) -> ServerMeasurements {
    let mut server = ServerMeasurements::default();
    for probe in CHECKS.iter().filter_map(|check| check.probe_script.as_ref()) {
        (probe.parse_output)(output, &mut server);
    }
    server
}

/// The output of a preflight script. The trait also supplies parsers from other layers, which `core` may not import.
pub trait ProbeOutput {
    /// The single value that the script reported under `key`, with the shell function `tell`.
    fn value(&self, key: &str) -> Option<&str>;
    /// All values that the script reported under `key`, with the shell function `tell_each` or `tell_lines`.
    fn values(&self, key: &str) -> Vec<&str>;
    /// Parses a duration in seconds and returns it in milliseconds; `None` if the number is implausible.
    fn parse_seconds_as_ms(&self, text: &str) -> Option<f64>;
    /// Parses a duration in milliseconds; `None` if the number is implausible.
    fn parse_milliseconds(&self, text: &str) -> Option<f64>;
    /// Parses the exit code and the message of a shell that tried to connect.
    fn parse_connect_attempt(&self, exit: &str) -> Option<network_probe::ConnectAttemptResult>;
}

enum CheckEvaluator {
    EachPair(fn(&PeerPortDialTest, &mut PreflightReport)),
    EachServer(fn(&str, &ServerMeasurements, &mut PreflightReport)),
    WholeCluster(fn(&PreflightMeasurements, &mut PreflightReport)),
}

/// Everything that the preflight measured, which the checks evaluate.
#[derive(Clone, Debug, Default)]
pub struct PreflightMeasurements {
    /// The measurements of each server, by its name.
    pub servers: BTreeMap<String, ServerMeasurements>,
    /// The directed pairs that were dialed.
    pub pairs: Vec<PeerPortDialTest>,
    /// The firewalls that were detected on the servers that others could not reach, by server name.
    pub firewalls_by_server: BTreeMap<String, Firewall>,
    /// The names of the checks that the user has switched off.
    pub disabled_checks: BTreeSet<&'static str>,
}

#[derive(Clone, Debug, Default)]
pub struct ServerMeasurements {
    pub network: String,
    /// Whether the server has no member yet, and is about to get one.
    pub is_about_to_get_member: bool,
    /// The server's clock minus that of the machine that runs Terraform, and the uncertainty of this offset, both in
    /// ms.
    pub clock_offset_and_uncertainty_ms: Option<(i64, i64)>,
    /// The ports that the member needs and another process uses, each with that process.
    pub ports_in_use: Vec<(u16, String)>,
    /// The measurements of the disk that has the data directory; `None` if it was not measured.
    pub disk: Option<DiskMeasurements>,
    /// A directory that the member's system user can't enter, with its owner and mode.
    pub dir_inaccessible_to_member_user: Option<String>,
}

/// The test of a connection from one server to another server's peer port.
#[derive(Clone, Debug)]
pub struct PeerPortDialTest {
    pub from: String,
    /// The server that `from` dialed.
    pub to: String,
    /// The endpoint that was dialed: an address or DNS name, with the port.
    pub dialed_endpoint: String,
    pub port: u16,
    /// Whether a private address was dialed although the two servers' public addresses differ, so that they may be at
    /// different sites.
    pub private_ip_may_be_at_other_site: bool,
    /// Whether the dialed address is the local end of an SSH link.
    pub uses_ssh_link: bool,
    /// The source addresses that the connection may have, the likeliest first.
    pub expected_sources: Vec<IpAddr>,
    pub outcome: DialOutcome,
}

/// The result of an attempt to connect.
#[derive(Clone, Debug)]
pub enum DialOutcome {
    /// The connection could not be tested, for this reason.
    NotTested(String),
    /// The connection failed, for this reason.
    PortClosed(String),
    /// The SSH link that leads to the peer is not up.
    SshLinkDown {
        /// The server that connects to the relay.
        outbound_only_server: String,
        /// The server that accepts the SSH link.
        relay: String,
        /// The address and port at which the relay accepts SSH links.
        relay_endpoint: String,
        port: u16,
        /// Why the SSH link is down: the last message of ssh, or another cause.
        reason: String,
    },
    /// The SSH link does not work, for a reason other than a firewall.
    SshLinkUnusable {
        outbound_only_server: String,
        relay: String,
        /// Why the SSH link does not work, and what to do about it.
        reason: String,
    },
    /// This DNS name has no IPv4 address on the server that connects, and members use only IPv4 addresses of names.
    NameNotResolved(String),
    /// Something that is no server of the cluster responded.
    UnknownServiceResponded,
    /// The connection was accepted, and nothing responded in time.
    Silent,
    /// The named server of the cluster responded, instead of the one that was dialed.
    WrongServerResponded(String),
    Open(ConnectionStats),
}

/// The measurements of one connection.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConnectionStats {
    pub round_trip_ms: Option<f64>,
    /// The connection's source address, as the dialed server saw it.
    pub source_address: Option<IpAddr>,
    /// How many data packets were sent, and how many of them were retransmitted because they were lost.
    pub packets_sent_and_lost: Option<(u64, u64)>,
    /// How much of a large test message arrived at the dialed server.
    pub large_message_to_peer: Option<LargeMessageTransfer>,
    /// How much of a large test message from the dialed server arrived at the dialing one.
    pub large_message_from_peer: Option<LargeMessageTransfer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LargeMessageTransfer {
    pub sent_bytes: u64,
    /// The number of bytes that arrived in time.
    pub arrived_bytes: u64,
}

/// The errors and warnings of all preflight checks.
#[derive(Clone, Debug, Default)]
pub struct PreflightReport {
    issues: Vec<PreflightIssue>,
    /// The firewalls that may have caused the failed connections.
    pub suspect_firewalls: Vec<SuspectFirewall>,
}

/// Whether a preflight issue stops the apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// The cluster will be slow, or a check could not run.
    Warning,
    /// The servers can't form a cluster that works.
    Error,
}

/// An error or warning of the preflight, as users see it. Each check has an enum `Finding`, and one `From` that gives
/// code, severity and text.
#[derive(Clone, Debug, PartialEq)]
struct PreflightIssue {
    /// The issue's code. It never changes, so users can search for it. `docs/guides/codes.md` lists all codes.
    code: &'static str,
    severity: Severity,
    body: IssueBody,
}

#[derive(Clone, Debug, PartialEq)]
enum IssueBody {
    TableRow(failed_pairs_table::Row),
    Text(String),
}

impl PreflightIssue {
    fn new(code: &'static str, severity: Severity, text: String) -> Self {
        let body = IssueBody::Text(text);
        Self { code, severity, body }
    }

    /// An error about a pair of servers, which is shown as a row of the table.
    fn error_as_table_row(code: &'static str, row: failed_pairs_table::Row) -> Self {
        let severity = Severity::Error;
        let body = IssueBody::TableRow(row);
        Self { code, severity, body }
    }
}

impl PreflightReport {
    /// Whether any issue is an error, so that the apply must not continue.
    pub fn has_errors(&self) -> bool {
        self.issues_with_severity(Severity::Error).next().is_some()
    }

    /// The codes of the issues of this severity.
    pub fn codes_with_severity(&self, severity: Severity) -> BTreeSet<&'static str> {
        self.issues_with_severity(severity).map(|issue| issue.code).collect()
    }

    /// The messages of the issues of this severity that are not in the table of failed pairs. An error begins with
    /// the name of its server.
    pub fn text_messages_with_severity(&self, severity: Severity) -> impl Iterator<Item = &str> {
        self.issues_with_severity(severity).filter_map(|issue| match &issue.body {
            IssueBody::Text(text) => Some(text.as_str()),
            IssueBody::TableRow(_) => None,
        })
    }

    fn issues_with_severity(&self, severity: Severity) -> impl Iterator<Item = &PreflightIssue> {
        self.issues.iter().filter(move |issue| issue.severity == severity)
    }

    fn add_issue(&mut self, finding: impl Into<PreflightIssue>) {
        let issue = finding.into();
        // Several members may be reached by one link.
        if !self.issues.contains(&issue) {
            self.issues.push(issue);
        }
    }
}

/// Evaluates the measurements with all checks that are switched on. The issues of one pair stay together.
pub fn evaluate_checks(measurements: &PreflightMeasurements) -> PreflightReport {
    let mut report =
        PreflightReport { issues: Vec::new(), suspect_firewalls: firewall::suspect_firewalls(measurements) };
    let checks = || CHECKS.iter().filter(|check| !measurements.disabled_checks.contains(check.name));
    for pair in &measurements.pairs {
        for check in checks() {
            if let CheckEvaluator::EachPair(evaluate) = check.evaluator {
                evaluate(pair, &mut report);
            }
        }
    }
    for check in checks() {
        match check.evaluator {
            CheckEvaluator::EachPair(_) => {}
            CheckEvaluator::EachServer(evaluate) => {
                for (name, server) in &measurements.servers {
                    evaluate(name, server, &mut report);
                }
            }
            CheckEvaluator::WholeCluster(evaluate) => evaluate(measurements, &mut report),
        }
    }
    report
}

#[cfg(test)]
mod tests;
