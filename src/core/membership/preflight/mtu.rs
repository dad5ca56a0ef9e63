//! Larger messages arrive in both directions.

use super::table::Row;
use super::{Bulk, Check, Judge, Note, Outcome, Pair, Severity, Verdict};

pub(super) const CHECK: Check = Check {
    name: "mtu",
    description: "Whether the preflight checks that large messages get through between the servers, in both directions. Default: true.",
    probe: None,
    judge: Judge::EachPair(judge),
};

/// The code of a path that drops large packets.
pub const CODE: &str = "large-messages-lost";

fn judge(pair: &Pair, verdict: &mut Verdict) {
    let Outcome::Open(trip) = &pair.outcome else { return };
    for (bulk, from, to) in [(trip.out, &pair.from, &pair.to), (trip.back, &pair.to, &pair.from)] {
        let Some(bulk) = bulk else { continue };
        if bulk.arrived == 0 {
            verdict.note(Finding::Blocked(pair, from));
        } else if bulk.arrived < bulk.sent {
            verdict.note(Finding::Partial(from, to, bulk));
        }
    }
}

/// The first name is the sender's.
enum Finding<'a> {
    Blocked(&'a Pair, &'a str),
    Partial(&'a str, &'a str, Bulk),
}

impl From<Finding<'_>> for Note {
    fn from(finding: Finding<'_>) -> Self {
        match finding {
            Finding::Blocked(pair, from) => {
                let what = format!("open, but larger messages from {from} don't arrive");
                let remedy = format!("ICMP \"fragmentation needed\" to {from}, or a smaller MTU there");
                Self::row(CODE, Row::from_pair(pair, what, remedy))
            }
            Finding::Partial(from, to, bulk) => {
                let (arrived, sent) = (bulk.arrived / 1024, bulk.sent / 1024);
                let text = format!(
                    "From {from} to {to} only {arrived} of {sent} KiB arrived in time. The network is very slow, or busy. This does not stop the apply, \
                     but a member that joins may take a long time to receive the database. Check the bandwidth between these servers"
                );
                Self::new("large-messages-slow", Severity::Warning, text)
            }
        }
    }
}
