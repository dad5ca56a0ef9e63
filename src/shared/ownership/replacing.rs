//! Plans that replace the machines of a cluster. The decision is in [`crate::membership::replacing`].

use std::collections::{BTreeMap, BTreeSet};

use super::founded::is_founded;
use crate::membership::quorum;
use crate::membership::replacing::{Absent, Machine, Risk, risk};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;
use crate::reconcile::session::Session;
use crate::shared::model::server::{has_another_instance_id, places};
use crate::shared::schema::cluster::CLUSTER;
use crate::shared::schema::server::SERVER;

const GUIDE: &str = "See the guide \"Replace machines\".";

/// The findings about new machines. `docs/guides/codes.md` says what each means.
#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Finding<'a> {
    MachinesMayBeReplaced { cluster: &'a str, risk: Risk },
    MachinesProtected { cluster: &'a str, risk: Risk },
    MachinesAreNew { cluster: &'a str, servers: Vec<&'a str> },
}

impl From<Finding<'_>> for Diagnostic {
    fn from(finding: Finding<'_>) -> Self {
        let code: &'static str = (&finding).into();
        let diagnostic = match finding {
            Finding::MachinesMayBeReplaced { cluster, risk } => {
                let detail = format!(
                    "{} Read the plan: if it replaces these instances, don't apply it as it is. Replace one in each apply, with \
                     `terraform apply -replace=<instance>`. If the instances stay, or all keep their data volumes, no data is lost. {GUIDE}",
                    count(&risk, "may get new machines in this plan")
                );
                let summary = format!("This plan may end the quorum of the cluster {cluster}");
                Diagnostic::warning(code, summary, detail)
            }
            Finding::MachinesProtected { cluster, risk } => {
                let detail = format!(
                    "{} The cluster has `deletion_protection`. Nothing was changed. Replace one instance in each apply, with \
                     `terraform apply -replace=<instance>`. If all keep their data volumes, set `deletion_protection = false` for \
                     this apply. {GUIDE}",
                    count(&risk, "get new machines, by their `instance_id`")
                );
                let summary = format!("This plan would end the quorum of the cluster {cluster}");
                Diagnostic::error(summary, detail).coded(Some(code))
            }
            Finding::MachinesAreNew { cluster, servers } => {
                let detail = format!(
                    "These servers have nothing of the cluster, as after a new installation: {}. Their members are missing, so the \
                     cluster tolerates fewer failures. Replace no further machine until `terraform apply` has brought them back.",
                    servers.join(", ")
                );
                Diagnostic::warning(code, format!("The cluster {cluster} has lost members"), detail)
            }
        };
        diagnostic.at(CLUSTER.servers())
    }
}

fn count(risk: &Risk, what: &str) -> String {
    let absent = match risk.absent.is_empty() {
        true => String::new(),
        false => format!(
            " These have no data, are not reached, or leave: {}.",
            risk.absent.join(", ")
        ),
    };
    format!(
        "These servers {what}: {}.{absent} That leaves {} of {} members, and a quorum is {}.",
        risk.replaced.join(", "),
        risk.servers - risk.replaced.len() - risk.absent.len(),
        risk.servers,
        quorum(risk.servers)
    )
}

/// Warns of a plan that may replace too many machines of a founded cluster, or refuses it.
pub fn judge_plan(session: &Session, prior: &Value, planned: &Value) -> Diagnostics {
    let after = planned.get(CLUSTER.servers());
    let machines: BTreeMap<String, Machine> = { prior.known(CLUSTER.servers()).into_iter().flatten() }
        .map(|(name, before)| match after.is_unknown() {
            true => (name.clone(), Machine::MayBeReplaced),
            false => (name.clone(), machine(before, after.entry(name))),
        })
        .collect();
    let cluster = prior.known(CLUSTER.name()).unwrap_or_default();
    let protected = planned.known(CLUSTER.deletion_protection()) == Some(true);
    let finding = risk(&machines, &session.absent()).map(|risk| match risk.evident && protected {
        true => Finding::MachinesProtected { cluster, risk },
        false => Finding::MachinesMayBeReplaced { cluster, risk },
    });
    finding.into_iter().map(Diagnostic::from).collect()
}

fn machine(before: &Value, after: &Value) -> Machine {
    if after.is_null() {
        return Machine::Leaves;
    }
    if after.is_unknown() {
        return Machine::MayBeReplaced;
    }
    if has_another_instance_id(before, after) {
        return Machine::Replaced;
    }
    // A change that the user has written down explains why the server is looked at again.
    let is_written = |place| after.get(place).is_wholly_known() && after.get(place) != before.get(place);
    let addresses = [SERVER.private_address(), SERVER.public_address(), SERVER.ssh().host()];
    let unknown = addresses.iter().any(|address| after.get(address).is_unknown());
    let unexplained = after.get(SERVER.machine_revision()).is_unknown() && !places().into_iter().any(is_written);
    match unknown || unexplained {
        true => Machine::MayBeReplaced,
        false => Machine::Stays,
    }
}

/// What a refresh has found on a server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Holds {
    /// It was not reached.
    Unknown,
    Nothing,
    /// Files of the cluster, and no data of a member.
    Files,
    Data,
}

/// Keeps for the plan which servers have no vote, and warns of new machines in a cluster that still has data. The servers that are `unwritten` have
/// never got anything.
pub fn note_machines<'a>(
    session: &Session,
    state: &Value,
    unwritten: &BTreeSet<String>,
    machines: impl Iterator<Item = (&'a str, Holds)>,
) -> Diagnostics {
    let (mut absent, mut servers) = (Absent::default(), Vec::new());
    for (name, holds) in machines {
        match holds {
            Holds::Unknown => absent.unreached.insert(name.to_owned()),
            Holds::Nothing | Holds::Files => absent.without_data.insert(name.to_owned()),
            Holds::Data => continue,
        };
        if holds == Holds::Nothing && !unwritten.contains(name) {
            servers.push(name);
        }
    }
    session.note_absent(absent);
    if servers.is_empty() || !is_founded(state) || session.is_all_data_gone() {
        return Diagnostics::new();
    }
    let cluster = state.known(CLUSTER.name()).unwrap_or_default();
    Diagnostic::from(Finding::MachinesAreNew { cluster, servers }).into()
}
