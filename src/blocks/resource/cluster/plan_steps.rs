//! The steps of a cluster's plan: its intent, its values, the checks that apply to that intent, and the notes for the
//! plans that follow.

use std::future::ready;

use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::{ClusterResource, measurements, outdated_state, plan, recovery, renamed_servers, restore, rollback};
use crate::blocks::ownership::bootstrapped::{is_all_data_lost, with_known_bootstrap_phase};
use crate::blocks::ownership::outdated_state::record_cluster_servers;
use crate::blocks::ownership::{cluster_destroy_notes, machine_replacement, rebootstrap, shrinking};
use crate::blocks::snapshot::planned_restore::record_planned_restore;
use crate::config::model::ca_checks;
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::schema::cluster::{AUTHORITIES, CLUSTER};
use crate::core::membership::intent::RunIntent::{
    self, Adopt, Bootstrap, Destroy, MayReplaceLostCluster, Recover, Restore, RollBack, UpdateExisting,
};
use crate::core::membership::intent::{ClusterExistence, RequestedOperations};
use crate::core::reconcile::session;
use crate::fleet::servers::unreachable;
use crate::fleet::{links, terraform_command};
use crate::plugin::block::{PlanRequest, PlanResponse};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

const ALL_INTENTS: &[RunIntent] = &[
    Bootstrap,
    Restore,
    UpdateExisting,
    Adopt,
    Recover,
    RollBack,
    MayReplaceLostCluster,
    Destroy,
];
const BOOTSTRAPPED_INTENTS: &[RunIntent] = &[UpdateExisting, Adopt, Recover, RollBack, MayReplaceLostCluster];
/// The intents under which the members keep their data. A rollback is not among them: it needs none of the members'
/// data.
const INTENTS_THAT_KEEP_DATA: &[RunIntent] = &[UpdateExisting, Adopt, Recover, MayReplaceLostCluster];
const NEW_CLUSTER_INTENTS: &[RunIntent] = &[Bootstrap, Restore];

/// A cluster's plan after all its values are set, as the checks get it.
struct FinalPlan<'a> {
    intent: RunIntent,
    prior: &'a Value,
    /// The prior state, updated with what this run knows about whether the cluster was bootstrapped.
    prior_with_bootstrap_status: &'a Value,
    planned: &'a Value,
}

impl ClusterResource {
    pub(super) async fn make_plan(&self, request: PlanRequest) -> PlanResponse {
        let (prior, config) = (&request.prior, &request.config);
        let bootstrapped = self.is_bootstrapped_for_plan(prior, &request.planned).await;
        let prior_with_bootstrap_status = &with_known_bootstrap_phase(prior, bootstrapped);
        let intent = self.decide_intent(prior, &request.planned, bootstrapped);

        let (mut planned, mut of_values) = plan::plan_attributes(prior, request.planned, config, bootstrapped);
        let (mut snapshot, starts_over) = restore::plan_restore(
            &self.connections,
            intent,
            prior_with_bootstrap_status,
            &mut planned,
            &mut of_values,
        )
        .await;
        let (recovery, of_recovery) = recovery::plan_recovery(prior, &mut planned, config);
        of_values.append(of_recovery);
        if intent != Destroy {
            match rollback::plan_rollback(&self.connections.snapshot_stores(), prior, &mut planned).await {
                Ok(Some((restore, warnings))) => {
                    snapshot = Some(restore);
                    of_values.append(warnings);
                }
                Ok(None) => {}
                Err(why_not) => of_values.push(why_not),
            }
        }
        if recovery.is_none() {
            plan::leave_bootstrap_phase_unknown(prior, &mut planned, bootstrapped);
        }
        let mut requires_replace = plan::paths_requiring_replacement(prior, &planned, config, recovery.is_some());
        requires_replace.extend(starts_over.then(|| CLUSTER.restore().to_path()));

        let plan = FinalPlan {
            intent,
            prior,
            prior_with_bootstrap_status,
            planned: &planned,
        };
        // Of two conflicting plans, the later one finds the earlier one's note while it writes its own.
        let conflicts = rebootstrap::plan_create_or_keep(
            &self.connections,
            rebootstrap::ETCD_RESOURCE_TYPES,
            prior_with_bootstrap_status,
            &planned,
        );
        let diagnostics = self.run_plan_checks(&plan, of_values, conflicts).await;
        self.record_plan_in_session(&plan, snapshot, recovery.as_ref());
        PlanResponse {
            requires_replace,
            planned,
            private: ClusterPrivateState::encode_for_plan(
                &request.private,
                prior.is_null() && self.connections.allows_unreachable(),
            ),
            diagnostics,
        }
    }

    fn decide_intent(&self, prior: &Value, planned: &Value, bootstrapped: Option<bool>) -> RunIntent {
        let recovery = recovery::pending_recovery(prior, planned);
        let asked = RequestedOperations {
            destroy: terraform_command::is_destroy(),
            recovery: recovery.is_some(),
            rollback: recovery.is_some_and(|recovery| recovery.is_rollback()),
            restore_from_snapshot: !planned.get(CLUSTER.restore()).is_null(),
        };
        let is_untouched = |token| {
            let shown = self.connections.session(token).observations.tokens_and_cas();
            !shown.is_empty() && shown.values().all(|server| server.token.is_none())
        };
        let cluster = if bootstrapped == Some(false) {
            ClusterExistence::NotBootstrapped
        } else if is_all_data_lost(&self.connections, prior, CLUSTER.token()) {
            ClusterExistence::DataLost
        } else if prior
            .known(CLUSTER.adopted_from())
            .and(prior.known(CLUSTER.token()))
            .is_some_and(is_untouched)
        {
            ClusterExistence::RunByForeignService
        } else {
            ClusterExistence::Bootstrapped
        };
        RunIntent::decide(asked, cluster)
    }

    /// Runs the checks that apply to the plan's intent, and collects their diagnostics. No check changes the plan or
    /// depends on another check.
    async fn run_plan_checks(
        &self,
        plan: &FinalPlan<'_>,
        of_values: Diagnostics,
        conflicts: Diagnostics,
    ) -> Diagnostics {
        let &FinalPlan {
            intent,
            prior,
            prior_with_bootstrap_status,
            planned,
        } = plan;
        let connections = &*self.connections;
        #[rustfmt::skip]
        let checks: [(&[RunIntent], BoxFuture<'_, Diagnostics>); 11] = [
            (ALL_INTENTS,              ready(of_values).boxed()),
            (BOOTSTRAPPED_INTENTS,          async { plan::check_identity_unchanged(prior, planned, intent == MayReplaceLostCluster) }.boxed()),
            (INTENTS_THAT_KEEP_DATA,       self.check_replaced_machines(prior, planned).boxed()),
            (&[UpdateExisting],        async { shrinking::warn_if_cluster_shrinks_first(prior, planned).into_iter().collect() }.boxed()),
            (NEW_CLUSTER_INTENTS,              async { self.check_lost_token_not_reused(prior, planned) }.boxed()),
            (ALL_INTENTS,              async { self.check_ca_keys(planned) }.boxed()),
            (ALL_INTENTS,              async { self.check_ssh_logins(prior, planned) }.boxed()),
            (ALL_INTENTS,              async { links::check_plan_keeps_ssh_access(connections, prior, planned) }.boxed()),
            (&[UpdateExisting, Adopt], async { outdated_state::check_plan(connections, prior, planned).into_iter().collect() }.boxed()),
            (ALL_INTENTS,              ready(conflicts).boxed()),
            (BOOTSTRAPPED_INTENTS,          async { renamed_servers::check_shifted_names(connections, prior_with_bootstrap_status, planned).await.into_iter().collect() }.boxed()),
        ];
        let mut findings = Diagnostics::new();
        for (intents, check) in checks {
            if intents.contains(&intent) {
                findings.append(check.await);
            }
        }
        findings
    }

    /// Records the cluster's plan for the refreshes and plans that follow it: those of its members, and of its keys,
    /// users and roles.
    fn record_plan_in_session(
        &self,
        plan: &FinalPlan<'_>,
        snapshot: Option<session::PlannedRestore>,
        recovery: Option<&recovery::PlannedRecovery>,
    ) {
        let &FinalPlan {
            intent, prior, planned, ..
        } = plan;
        record_planned_restore(&self.connections, planned, snapshot);
        measurements::record_in_session(&self.connections, planned);
        if let Some(recovery) = recovery {
            let session = self.connections.session(&recovery.old_token);
            session.plans.record_lost_servers(&recovery.lost_servers);
            session.plans.record_cluster_stays();
        } else if let Some(token) = prior.known(CLUSTER.token()) {
            let session = self.connections.session(token);
            if !NEW_CLUSTER_INTENTS.contains(&intent) {
                record_cluster_servers(&session, prior, planned);
            }
            if planned.known(CLUSTER.token()) == Some(token) {
                session.plans.record_cluster_stays();
            }
        }
        if intent != Destroy && prior.get(CLUSTER.name()) != planned.get(CLUSTER.name()) {
            cluster_destroy_notes::record_possible_replacement(if prior.is_null() { planned } else { prior });
        }
    }

    async fn check_replaced_machines(&self, prior: &Value, planned: &Value) -> Diagnostics {
        let session = self
            .connections
            .session(prior.known(CLUSTER.token()).unwrap_or_default());
        machine_replacement::check_quorum_risk(&session, prior, planned, Box::pin(self.members_down(prior))).await
    }

    fn check_ca_keys(&self, planned: &Value) -> Diagnostics {
        let Some(name) = planned.known(CLUSTER.name()) else {
            return Diagnostics::new();
        };
        let keys = self.connections.ca_keys(name);
        [
            (AUTHORITIES.peer(), keys.peer_private_key),
            (AUTHORITIES.client(), keys.client_private_key),
        ]
        .into_iter()
        .filter_map(|(kind, keys)| ca_checks::check_ca_private_key(planned, kind, keys.as_deref(), None))
        .collect()
    }

    fn check_ssh_logins(&self, prior: &Value, planned: &Value) -> Diagnostics {
        unreachable::access_denied_errors(
            &self.connections,
            &unreachable::servers_in_block(prior),
            &unreachable::servers_in_block(planned),
        )
    }
}
