//! Dials the ports of servers from another server, with the tools that a minimal system has. SSH tunnels are not used:
//! one address that drops packets would keep every other channel of the connection from being opened.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::connections::Connections;
use crate::config::model::server::ServerModel;
use crate::core::membership::preflight::{DialOutcome, PeerPortDialTest};
use crate::core::topology::{DialResult, Endpoint, IpOrDnsName, Topology};
use crate::host::hosts_file::DNS_LOOKUP_FUNCTIONS;
use crate::host::{Script, ScriptOutput, ShellFragment};

const RESOLVE_DIAL_TARGETS_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("resolve.sh"), &[DNS_LOOKUP_FUNCTIONS]);

/// How long dialing a peer may take.
const DIAL_TIMEOUT_SECONDS: u64 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DialTarget {
    pub server_name: String,
    pub address: IpOrDnsName,
    pub port: u16,
}

/// Describes, for the preflight, that server `from` dialed server `to` at `endpoint` with this outcome.
pub fn dialed_pair(
    topology: &Topology,
    from: &str,
    to: &str,
    endpoint: &Endpoint,
    outcome: DialOutcome,
) -> PeerPortDialTest {
    let server = |name| topology.find_server(name).ok().map(|(_, server)| server);
    let mut private_ip_may_be_at_other_site = false;
    let mut sources = Vec::new();
    if let Some((source, target)) = server(from).zip(server(to)) {
        if source.network == target.network {
            private_ip_may_be_at_other_site = source.public_address != target.public_address;
            sources.push(source.private_address);
        }
        sources.extend(&source.egress_addresses);
        sources.extend(source.public_ip());
        sources.push(source.private_address);
    }
    PeerPortDialTest {
        from: from.to_owned(),
        to: to.to_owned(),
        dialed_endpoint: endpoint.to_string(),
        port: endpoint.port,
        private_ip_may_be_at_other_site,
        uses_ssh_link: endpoint.socket_addr().is_some_and(|endpoint| endpoint.ip().is_loopback()),
        expected_sources: sources.iter().map(IpAddr::to_canonical).collect(),
        outcome,
    }
}

/// Dials each peer once from this server. Empty if the server is unreachable, or has no tool to dial with.
pub async fn dial_peers(
    connections: &Connections,
    from: &ServerModel,
    peers: &[DialTarget],
) -> BTreeMap<String, DialResult> {
    dial_peers_repeatedly(connections, from, peers, 1).await
}

/// Dials like [`dial_peers`], and times up to `tries` handshakes with each peer.
pub async fn dial_peers_repeatedly(
    connections: &Connections,
    from: &ServerModel,
    peers: &[DialTarget],
    tries: u32,
) -> BTreeMap<String, DialResult> {
    if peers.is_empty() {
        return BTreeMap::new();
    }
    let Ok(host) = connections.connect(from, Duration::from_secs(DIAL_TIMEOUT_SECONDS)).await else {
        return BTreeMap::new();
    };
    let script = add_dial_steps(Script::new("dialing the peers"), peers, DIAL_TIMEOUT_SECONDS, tries);
    let output = host.run_checked(&script).await;
    let mut results = output.map(|output| parse_dial_results(&output, DIAL_TIMEOUT_SECONDS)).unwrap_or_default();
    results.retain(|_, outcome| *outcome != DialResult::NeitherBashNorNcInstalled);
    results
}

/// Extends a script so that it dials all targets at once, `tries` times each, for `seconds` at most.
/// [`parse_dial_results`] parses what it reports.
pub fn add_dial_steps(script: Script, targets: &[DialTarget], seconds: u64, tries: u32) -> Script {
    add_dial_steps_with_extra_targets(script, targets, "", seconds, tries)
}

/// Extends a script like [`add_dial_steps`], with further targets that the script itself has found: `extra_targets` is shell
/// text such as `$others`.
pub fn add_dial_steps_with_extra_targets(
    script: Script,
    targets: &[DialTarget],
    extra_targets: &str,
    seconds: u64,
    tries: u32,
) -> Script {
    add_dns_resolution_steps(script.set("targets", format_targets_for_script(targets)), targets, "targets")
        .line(format!("targets=\"$targets {extra_targets}\""))
        .set("seconds", seconds.to_string())
        .set("tries", tries.to_string())
        .line(include_str!("dial.sh"))
}

/// Extends a script so that it replaces the DNS names among the targets in `variable` by the addresses that the members
/// use for them.
pub fn add_dns_resolution_steps(script: Script, targets: &[DialTarget], variable: &str) -> Script {
    if targets.iter().all(|target| target.address.dns_name().is_none()) {
        return script;
    }
    script.include(RESOLVE_DIAL_TARGETS_FUNCTION).line(format!("resolve_targets \"${variable}\"; {variable}=$resolved"))
}

/// Formats targets as the scripts take them: name, address and port of each, separated by spaces.
pub fn format_targets_for_script(targets: &[DialTarget]) -> String {
    let fields: Vec<String> =
        targets.iter().map(|target| format!("{} {} {}", target.server_name, target.address, target.port)).collect();
    fields.join(" ")
}

/// The result of each connection attempt, by server name.
pub fn parse_dial_results(output: &ScriptOutput, seconds: u64) -> BTreeMap<String, DialResult> {
    let outcomes = output.values("dial").filter_map(|line| {
        let (name, outcome) = line.split_once(' ')?;
        Some((name.to_owned(), DialResult::parse(outcome, seconds)?))
    });
    outcomes.collect()
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::installed_shells_for_tests;
    use std::net::TcpListener;
    use std::process::Command;

    fn dial_in_shell(shell: &[&str], targets: &[DialTarget]) -> BTreeMap<String, DialResult> {
        let fields: Vec<String> =
            targets.iter().map(|target| format!("{} {} {}", target.server_name, target.address, target.port)).collect();
        let text = format!(
            "targets='{}' seconds=2 tries=3\n{}{}",
            fields.join(" "),
            crate::host::VALUE_REPORTING_SHELL_FUNCTIONS,
            include_str!("dial.sh")
        );
        let ran = Command::new(shell[0]).args(&shell[1..]).arg("-euc").arg(text).output().expect("the shell runs");
        let output = ScriptOutput::from_reported_lines(&String::from_utf8_lossy(&ran.stdout));
        assert!(ran.status.success(), "{ran:?}");
        parse_dial_results(&output, 2)
    }

    #[test]
    fn open_and_closed_ports_are_told_apart_in_every_shell() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let open = listener.local_addr().expect("an address").port();
        let closed = {
            let other = TcpListener::bind("127.0.0.1:0").expect("a port");
            other.local_addr().expect("an address").port()
        };
        let target = |name: &str, port| DialTarget {
            server_name: name.to_owned(),
            address: "127.0.0.1".parse().expect("an address"),
            port,
        };
        for shell in installed_shells_for_tests() {
            let outcomes = dial_in_shell(shell, &[target("open", open), target("closed", closed)]);
            assert!(
                matches!(&outcomes["open"], DialResult::Open(times) if times.len() == 3 && times.iter().all(|ms| *ms < 1000.0)),
                "{shell:?}: {outcomes:?}"
            );
            assert_eq!(outcomes["closed"], DialResult::Refused, "{shell:?}: {outcomes:?}");
        }
    }

    /// Linux drops the handshakes that don't fit into a listener's queue.
    #[test]
    #[cfg(target_os = "linux")]
    fn a_lost_later_handshake_leaves_the_port_open() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        rustix::net::listen(&listener, 0).expect("a queue for one connection");
        let port = listener.local_addr().expect("an address").port();
        let target =
            DialTarget { server_name: "a".to_owned(), address: "127.0.0.1".parse().expect("an address"), port };
        let outcomes = dial_in_shell(&["sh"], &[target]);
        assert!(matches!(&outcomes["a"], DialResult::Open(times) if (1..3).contains(&times.len())), "{outcomes:?}");
    }
}
