//! The provider's `accepted_warnings`: warnings about a lasting choice, which a plan then shows only if it changes
//! that choice.

use std::collections::BTreeSet;

use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::member::MEMBER;
use crate::config::schema::server::SERVER;
use crate::config::schema::warnings;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

#[derive(Clone, Copy)]
enum Choice {
    Layout,
    Version,
    Tls,
    /// Made on a server, so no plan changes it.
    FileAccess,
    /// Seen by a refresh, so no plan changes it.
    Observed,
    /// Refuses the plan of an adoption until it is accepted.
    Adoption,
}

const CHOICES: [(&str, Choice); 14] = [
    ("access-version-vulnerable", Choice::Observed),
    ("adoption-opens-ports", Choice::Adoption),
    ("certificate-names-dropped", Choice::Adoption),
    ("even-servers", Choice::Layout),
    ("key-shared", Choice::FileAccess),
    ("layout-critical-network", Choice::Layout),
    ("layout-even-voters", Choice::Layout),
    ("layout-few-relays", Choice::Layout),
    ("network-names-similar", Choice::Layout),
    ("old-copies-not-deleted", Choice::Observed),
    ("snapshot-not-copied", Choice::Observed),
    ("version-newer-than-known", Choice::Version),
    ("version-vulnerable", Choice::Version),
    ("without-tls", Choice::Tls),
];

impl Choice {
    fn of(code: &str) -> Option<Self> {
        CHOICES.iter().find(|(choice_code, _)| *choice_code == code).map(|(_, choice)| *choice)
    }

    /// The values with which a resource makes this choice.
    fn values(self, resource: &Value) -> Vec<&Value> {
        match self {
            Self::FileAccess | Self::Observed | Self::Adoption => Vec::new(),
            Self::Version => vec![resource.get(MEMBER.version())],
            Self::Tls => vec![resource.get(CLUSTER.tls().enabled())],
            Self::Layout => {
                let servers = resource.known(CLUSTER.servers()).into_iter().flatten();
                servers
                    .flat_map(|(_, server)| [server.get(SERVER.network()), server.get(SERVER.outbound_only())])
                    .collect()
            }
        }
    }
}

fn codes(attribute: &Value) -> impl Iterator<Item = &str> {
    attribute.as_list().unwrap_or_default().iter().filter_map(Value::as_str)
}

pub(super) fn check(attribute: &Value) -> Option<Diagnostic> {
    let unknown_code = codes(attribute).find(|code| Choice::of(code).is_none())?;
    let acceptable_codes = CHOICES.map(|(code, _)| code).join(", ");
    Some(warnings::warning_not_acceptable(unknown_code, acceptable_codes))
}

#[derive(Default)]
pub(crate) struct AcceptedWarnings(BTreeSet<String>);

impl AcceptedWarnings {
    pub(crate) fn new(attribute: &Value) -> Self {
        Self(codes(attribute).map(str::to_owned).collect())
    }

    /// The diagnostic as the plan from `prior` to `planned` shows it, if it does.
    pub(crate) fn filter(&self, mut diagnostic: Diagnostic, prior: &Value, planned: &Value) -> Option<Diagnostic> {
        let Some((code, choice)) = diagnostic.code.and_then(|code| Some((code, Choice::of(code)?))) else {
            return Some(diagnostic);
        };
        let remark = if !self.0.contains(code) {
            format!("To accept this choice, add {code:?} to `accepted_warnings` of the provider.")
        } else if choice.values(prior) != choice.values(planned) {
            "You have accepted this warning. It shows because this plan changes its cause.".to_owned()
        } else {
            return None;
        };
        diagnostic.detail = format!("{}\n\n{remark}", diagnostic.detail);
        Some(diagnostic)
    }
}
