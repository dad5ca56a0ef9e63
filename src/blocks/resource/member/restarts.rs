//! Whether a plan restarts the member. The attribute `last_change` shows it to the user, and the private state passes
//! it to the apply.

use std::collections::BTreeSet;

use super::warnings;
use super::{decode_member, drift, plan};
use crate::backend::etcd::member::parts::restart_reasons_of_changes_and_drift;
use crate::blocks::ownership::change_order_refusals::prior_and_planned_cluster_size;
use crate::config::model::last_change::numbered_change;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::service_attribute::ServiceState;
use crate::config::model::write_only_cluster_argument;
use crate::config::restart_impact::RestartImpact;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::restart_reason::RestartReason;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// What an update does to the member's etcd process.
enum UpdateEffectOnProcess {
    RejoinsCluster,
    StartsStoppedMember,
    /// The plan sees no reason for a restart, and can't rule one out. The text says what would cause one.
    MayRestart(&'static str),
    /// The member is running, and restarts for the reasons in these two sets. If both are empty, it keeps running.
    AlreadyRunning {
        restart_reasons_from_changes: BTreeSet<RestartReason>,
        restart_reasons_from_drift: BTreeSet<RestartReason>,
    },
}

impl UpdateEffectOnProcess {
    fn from_plan(prior: &Value, planned: &Value) -> Self {
        if drift::repair_may_need_rejoin(prior) {
            return Self::RejoinsCluster;
        }
        if ServiceState::Stopped.is_service_attribute_of(prior) || ServiceState::Failed.is_service_attribute_of(prior) {
            return Self::StartsStoppedMember;
        }
        let [restart_reasons_from_changes, restart_reasons_from_drift] =
            match (decode_member(prior), decode_member(planned)) {
                (Ok(last_change), Ok(after)) => restart_reasons_of_changes_and_drift(&last_change, &after),
                _ => [[RestartReason::ConfigurationChanged].into(), BTreeSet::new()],
            };
        Self::AlreadyRunning { restart_reasons_from_changes, restart_reasons_from_drift }
    }

    /// Withdraws "no restart" if the refresh has not seen the process and the machine that the apply will find.
    fn with_doubts(self, prior: &Value, planned: &Value, private: &PrivateState) -> Self {
        if self.restart_reasons().is_none_or(|reasons| !reasons.is_empty()) {
            self
        } else if planned.get(MEMBER.member_id()).is_unknown() {
            Self::MayRestart("no restart, unless the machine is new")
        } else if write_only_cluster_argument::was_lost(prior) {
            Self::MayRestart("restarts if the cluster differs")
        } else if private.has_flag(PrivateFlag::RefreshCouldNotObserveServer) {
            Self::MayRestart("restarts if the server differs")
        } else if ServiceState::Restarting.is_service_attribute_of(prior) {
            Self::StartsStoppedMember
        } else {
            self
        }
    }

    /// All reasons for which the update restarts a running member. `None` if the plan promises nothing.
    fn restart_reasons(&self) -> Option<BTreeSet<RestartReason>> {
        match self {
            Self::AlreadyRunning { restart_reasons_from_changes, restart_reasons_from_drift } => {
                Some(restart_reasons_from_changes | restart_reasons_from_drift)
            }
            Self::RejoinsCluster | Self::StartsStoppedMember | Self::MayRestart(_) => None,
        }
    }

    /// The labels of the reasons that are certain to restart the member, for messages. All reasons from drift share the
    /// label "drift".
    fn definite_restart_reason_labels(&self) -> Vec<&'static str> {
        let Self::AlreadyRunning { restart_reasons_from_changes, restart_reasons_from_drift: drift_reasons } = self
        else {
            return Vec::new();
        };
        let is_certain = |reason: &&RestartReason| **reason != RestartReason::BinaryReinstalled;
        let drift_reasons = drift_reasons.iter().find(is_certain).map(|_| "drift");
        let mut labels: Vec<&str> = restart_reasons_from_changes
            .iter()
            .filter(is_certain)
            .map(|reason| reason.label())
            .chain(drift_reasons)
            .collect();
        labels.dedup();
        labels
    }

    /// Describes the effect for the attribute `last_change`, such as "no restart".
    fn last_change_attribute_text(&self) -> String {
        match (self, self.definite_restart_reason_labels().as_slice()) {
            (Self::RejoinsCluster, _) => "joins again".to_owned(),
            (Self::StartsStoppedMember, _) => "starts".to_owned(),
            (_, []) if self.restart_reasons().is_some_and(|reasons| !reasons.is_empty()) => {
                "restarts if the binary differs".to_owned()
            }
            (Self::MayRestart(text), _) => (*text).to_owned(),
            (_, []) => "no restart".to_owned(),
            (_, labels) => format!("restarts: {}", labels.join(", ")),
        }
    }
}

/// Whether the update gives a running member a new process.
pub(super) fn restarts_for_certain(prior: &Value, planned: &Value) -> bool {
    let effect = UpdateEffectOnProcess::from_plan(prior, planned);
    matches!(effect, UpdateEffectOnProcess::RejoinsCluster) || !effect.definite_restart_reason_labels().is_empty()
}

/// Whether the plan recorded in the private state that the member keeps running, so that the apply must not restart it.
pub(super) fn plan_promised_no_restart(private: &PrivateState) -> bool {
    private.planned_restart_reasons.as_ref().is_some_and(BTreeSet::is_empty)
}

/// Plans `last_change`. Records the reasons for a restart in `private`, so that the apply keeps to that text.
pub(super) fn plan_last_change_and_restart_reasons(
    prior: &Value,
    planned: &mut Value,
    config: &Value,
    private: &mut PrivateState,
) {
    private.planned_restart_reasons = None;
    let last_change = prior.get(MEMBER.last_change());
    planned.set(MEMBER.last_change(), last_change.clone());
    if prior.is_null() || (plan_changes_nothing(prior, planned) && !write_only_cluster_argument::was_lost(prior)) {
        return;
    }
    if !config.is_wholly_known() {
        planned.set(MEMBER.last_change(), Value::Unknown);
        return;
    }
    let effect = UpdateEffectOnProcess::from_plan(prior, planned).with_doubts(prior, planned, private);
    private.planned_restart_reasons = effect
        .restart_reasons()
        .map(|reasons| reasons.into_iter().map(|reason| <&str>::from(reason).to_owned()).collect());
    planned.set(MEMBER.last_change(), numbered_change(last_change, &effect.last_change_attribute_text()));
}

/// Whether the plan equals the prior state, apart from `cluster_revision` and `cluster_carried_over`. The protocol
/// layer fills those in after this plan, and they follow from `cluster`.
pub(super) fn plan_changes_nothing(prior: &Value, planned: &Value) -> bool {
    let mut attributes = planned.as_map().into_iter().flatten();
    attributes.all(|(name, value)| {
        ["cluster_revision", "cluster_carried_over"].contains(&name.as_str()) || prior.entry(name) == value
    })
}

/// A warning that the member's restart stops writes, if `last_change` is still unknown, but the known part of the plan
/// already needs a restart.
pub(super) fn restart_warning(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let is_running = ServiceState::Running.is_service_attribute_of(prior) && !drift::repair_may_need_rejoin(prior);
    if !is_running || !planned.get(MEMBER.last_change()).is_unknown() {
        return None;
    }
    let mut assumed = fill_unknowns_from_prior(prior, planned);
    // A new server may have unknown addresses, and restarts no member by itself.
    let mut servers = assumed.known(MEMBER.cluster().servers())?.clone();
    servers.retain(|name, _| !prior.get(MEMBER.cluster().servers()).entry(name).is_null());
    assumed.set(MEMBER.cluster().servers(), Value::Map(servers));
    let reasons =
        UpdateEffectOnProcess::from_plan(prior, &plan::plan_computed_attributes(prior, assumed, &Value::Null).0)
            .definite_restart_reason_labels();
    let server = planned.known(MEMBER.server())?;
    let size = prior_and_planned_cluster_size(prior, planned);
    let impact = RestartImpact::of_voters(size.prior_servers, size.planned_servers);
    (!reasons.is_empty() && impact != RestartImpact::Harmless)
        .then(|| warnings::member_restarts(server, reasons, impact))
}

fn fill_unknowns_from_prior(prior: &Value, planned: &Value) -> Value {
    match planned {
        Value::Map(entries) => {
            let filled =
                entries.iter().map(|(name, value)| (name.clone(), fill_unknowns_from_prior(prior.entry(name), value)));
            Value::Map(filled.collect())
        }
        known if known.is_wholly_known() => known.clone(),
        _ => prior.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::etcd::member::parts;
    use crate::plugin::schema::Presence;

    /// The attributes of a member that by themselves change nothing on the server.
    const ATTRIBUTES_WITHOUT_EFFECT_ON_SERVER: [&str; 3] = ["allow_downgrade", "on_destroy", "timeouts"];

    #[test]
    fn each_attribute_belongs_to_a_part_or_changes_nothing_on_the_server() {
        let arguments = MEMBER.attributes().into_iter().filter(|one| one.presence != Presence::Computed);
        let arguments: BTreeSet<&str> = arguments.map(|one| one.name).collect();
        let of_none = &arguments - &parts::all_terraform_attributes_used();
        assert_eq!(
            of_none,
            ATTRIBUTES_WITHOUT_EFFECT_ON_SERVER.into(),
            "name a new attribute in `attributes` of its part"
        );
    }
}
