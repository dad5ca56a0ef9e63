//! Each server reaches the peer port of each other one.

use super::table::Row;
use super::{Check, Judge, Note, Outcome, Pair, Severity, Verdict};

/// Other code asks whether the user has switched it off.
pub const CHECK: Check = Check {
    name: "peer_ports",
    description: "Whether the preflight checks that every server reaches the peer port of every other server, as its member will have to. If false, the \
        `mtu` and `round_trips` checks are skipped too. Default: true.",
    probe: None,
    judge: Judge::EachPair(judge),
};

fn judge(pair: &Pair, verdict: &mut Verdict) {
    if let Some(note) = note(pair) {
        verdict.note(note);
    }
    if pair.lacks_family() && matches!(pair.outcome, Outcome::Closed(_)) {
        let text = format!(
            "{}: its addresses in the configuration are of a different family than {}. Give both servers a public_address of the same family. If the \
             server does have both families, set its `egress_addresses`, and open that port for them",
            pair.from, pair.address
        );
        verdict.note(Note::new("no-common-address-family", Severity::Error, text));
    } else if pair.may_be_apart && matches!(pair.outcome, Outcome::Closed(_) | Outcome::Stranger | Outcome::Other(_)) {
        let (one, other) = ((&pair.from).min(&pair.to), (&pair.from).max(&pair.to));
        let text = format!(
            "{one} has the same `network` as {other}, so they connect by private address. If they are at two sites, give each site a \
             `network` of its own"
        );
        verdict.note(Note::new("network-may-be-two", Severity::Error, text));
    }
}

/// The findings of this check are the variants of [`Outcome`].
fn note(pair: &Pair) -> Option<Note> {
    let (from, to) = (&pair.from, &pair.to);
    let leads_elsewhere = |answering: &str| {
        let remedy = format!("make {} lead to {to}", pair.address);
        Row::from_pair(pair, format!("{answering} answers there"), remedy)
    };
    Some(match &pair.outcome {
        Outcome::Closed(why) if pair.lacks_family() => {
            let (one, other) = (from.min(to), from.max(to));
            let remedy = format!("{one} and {other} share no address family: one has only IPv4, the other only IPv6");
            Note::row("no-common-address-family", Row::from_pair(pair, why.clone(), remedy))
        }
        Outcome::Closed(why) => {
            let source = pair.source().map(|source| format!(" ({source})"));
            let source = source.unwrap_or_default();
            let remedy = format!("TCP from {from}{source} to {to} port {}", pair.port);
            Note::row("peer-port-closed", Row::from_pair(pair, why.clone(), remedy))
        }
        Outcome::Unlinked {
            keeper,
            relay,
            at,
            port,
            why,
        } => {
            let remedy = format!("TCP from {keeper} to {relay} port {port}");
            Note::row(
                "link-down",
                Row([keeper.clone(), relay.clone(), at.clone(), why.clone(), remedy]),
            )
        }
        Outcome::LinkUnusable { keeper, relay, why } => Note::new(
            "link-down",
            Severity::Error,
            format!(
                "{keeper}: its SSH link to {relay} does not work: {}.",
                why.trim_end_matches('.')
            ),
        ),
        Outcome::Unresolved(name) => {
            let text = format!(
                "{to}: its public_address {name} has no A record, as {from} sees it (`getent ahostsv4 {name}`). Members use only the IPv4 address \
                 of a name. Add an A record, or write the IPv6 address itself into public_address."
            );
            Note::new("name-without-ipv4", Severity::Error, text)
        }
        Outcome::Stranger => Note::row("stranger-answers", leads_elsewhere("something else")),
        Outcome::Other(name) => Note::row("other-server-answers", leads_elsewhere(name)),
        Outcome::Untried(why) => {
            let text = format!("Whether {from} reaches {to} could not be tested: {why}");
            Note::new("peer-port-untried", Severity::Warning, text)
        }
        Outcome::Open(_) => return None,
    })
}
