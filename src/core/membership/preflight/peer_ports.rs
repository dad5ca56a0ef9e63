//! Checks that each server reaches the peer port of every other one.

use super::failed_pairs_table::Row;
use super::{CheckEvaluator, DialOutcome, PeerPortDialTest, PreflightCheck, PreflightIssue, PreflightReport, Severity};

/// The check that all peer ports are reachable. It is visible to other modules, which test whether the user has
/// switched it off.
pub const CHECK: PreflightCheck = PreflightCheck {
    name: "peer_ports",
    description: "Whether the preflight checks that every server reaches the peer port of every other server. If false, the \
        `mtu` and `round_trips` checks are skipped too. Default: true.",
    probe_script: None,
    evaluator: CheckEvaluator::EachPair(check_peer_port),
};

fn check_peer_port(pair: &PeerPortDialTest, report: &mut PreflightReport) {
    if let Some(issue) = issue_for_pair(pair) {
        report.add_issue(issue);
    }
    if pair.has_no_common_ip_family() && matches!(pair.outcome, DialOutcome::PortClosed(_)) {
        let text = format!(
            "{}: its addresses in the configuration are of a different family than {}. Give both servers a public_address of the same family. If the \
             server does have both families, set its `egress_addresses`, and open that port for them",
            pair.from, pair.dialed_endpoint
        );
        report.add_issue(PreflightIssue::new("no-common-address-family", Severity::Error, text));
    } else if pair.private_ip_may_be_at_other_site
        && matches!(
            pair.outcome,
            DialOutcome::PortClosed(_)
                | DialOutcome::Silent
                | DialOutcome::UnknownServiceResponded
                | DialOutcome::WrongServerResponded(_)
        )
    {
        let (first, second) = ((&pair.from).min(&pair.to), (&pair.from).max(&pair.to));
        let text = format!(
            "{first} has the same `network` as {second}, so they connect by private address. If they are at two sites, give each site a \
             `network` of its own"
        );
        report.add_issue(PreflightIssue::new("network-may-be-two", Severity::Error, text));
    }
}

/// The issue that a pair's [`DialOutcome`] causes; `None` if the port is open.
fn issue_for_pair(pair: &PeerPortDialTest) -> Option<PreflightIssue> {
    let PeerPortDialTest { from, to, .. } = pair;
    let leads_elsewhere = |responder: &str| {
        let remedy = format!("make {} lead to {to}", pair.dialed_endpoint);
        Row::from_pair(pair, format!("{responder} answers there"), remedy)
    };
    Some(match &pair.outcome {
        DialOutcome::PortClosed(reason) if pair.has_no_common_ip_family() => {
            let (first, second) = (from.min(to), from.max(to));
            let remedy =
                format!("{first} and {second} share no address family: one has only IPv4, the other only IPv6");
            PreflightIssue::error_as_table_row("no-common-address-family", Row::from_pair(pair, reason.clone(), remedy))
        }
        DialOutcome::PortClosed(reason) => {
            let source = pair.source_for_firewall_rule().map(|source| format!(" ({source})"));
            let source = source.unwrap_or_default();
            let remedy = format!("TCP from {from}{source} to {to} port {}", pair.port);
            PreflightIssue::error_as_table_row("peer-port-closed", Row::from_pair(pair, reason.clone(), remedy))
        }
        DialOutcome::SshLinkDown { outbound_only_server, relay, relay_endpoint, port, reason } => {
            let remedy = format!("TCP from {outbound_only_server} to {relay} port {port}");
            PreflightIssue::error_as_table_row(
                "link-down",
                Row([outbound_only_server.clone(), relay.clone(), relay_endpoint.clone(), reason.clone(), remedy]),
            )
        }
        DialOutcome::SshLinkUnusable { outbound_only_server, relay, reason } => PreflightIssue::new(
            "link-down",
            Severity::Error,
            format!("{outbound_only_server}: its SSH link to {relay} does not work: {}.", reason.trim_end_matches('.')),
        ),
        DialOutcome::NameNotResolved(name) => {
            let text = format!(
                "{to}: its public_address {name} has no A record, as {from} sees it (`getent ahostsv4 {name}`). Members use only the IPv4 address \
                 of a name. Add an A record, or write the IPv6 address itself into public_address."
            );
            PreflightIssue::new("name-without-ipv4", Severity::Error, text)
        }
        DialOutcome::UnknownServiceResponded => {
            PreflightIssue::error_as_table_row("stranger-answers", leads_elsewhere("something else"))
        }
        DialOutcome::Silent => {
            let remedy = format!("check the load of {to}, and that {} leads to it", pair.dialed_endpoint);
            PreflightIssue::error_as_table_row(
                "peer-port-silent",
                Row::from_pair(pair, "connected, but no answer".to_owned(), remedy),
            )
        }
        DialOutcome::WrongServerResponded(name) => {
            PreflightIssue::error_as_table_row("other-server-answers", leads_elsewhere(name))
        }
        DialOutcome::NotTested(reason) => {
            let text = format!("Whether {from} reaches {to} could not be tested: {reason}");
            PreflightIssue::new("peer-port-untried", Severity::Warning, text)
        }
        DialOutcome::Open(_) => return None,
    })
}
