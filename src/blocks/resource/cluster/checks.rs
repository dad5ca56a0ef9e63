//! The steps of a cluster's plan: its intent, its values, the checks that apply to that intent, and the notes for the plans that follow.

use std::future::ready;

use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::{ClusterResource, measured, older, plan, recovering, renaming, restoring, rolling_back};
use crate::blocks::ownership::bootstrapped::{is_all_data_lost, with_known_bootstrap_phase};
use crate::blocks::ownership::outdated_state::record_cluster_servers;
use crate::blocks::ownership::{cluster_destroy_notes, machine_replacement, rebootstrap, shrinking};
use crate::blocks::snapshot::planned::note_restore;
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

const ALL: &[RunIntent] = &[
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
/// A rollback needs none of the members' data.
const KEEPS_DATA: &[RunIntent] = &[UpdateExisting, Adopt, Recover, MayReplaceLostCluster];
const NEW: &[RunIntent] = &[Bootstrap, Restore];

/// A plan whose values are final.
struct Plan<'a> {
    intent: RunIntent,
    prior: &'a Value,
    /// The state, with what this run knows of the founding.
    known: &'a Value,
    planned: &'a Value,
}

impl ClusterResource {
    pub(super) async fn make_plan(&self, request: PlanRequest) -> PlanResponse {
        let (prior, config) = (&request.prior, &request.config);
        let founded = self.is_bootstrapped_for_plan(prior, &request.planned).await;
        let known = &with_known_bootstrap_phase(prior, founded);
        let intent = self.intent(prior, &request.planned, founded);

        let (mut planned, mut of_values) = plan::refine(prior, request.planned, config, founded);
        let (mut snapshot, starts_over) =
            restoring::refine(&self.connections, intent, known, &mut planned, &mut of_values).await;
        let (recovery, of_recovery) = recovering::refine(prior, &mut planned, config);
        of_values.append(of_recovery);
        if intent != Destroy {
            match rolling_back::refine(&self.connections.snapshot_stores(), prior, &mut planned).await {
                Ok(Some((restore, warnings))) => {
                    snapshot = Some(restore);
                    of_values.append(warnings);
                }
                Ok(None) => {}
                Err(why_not) => of_values.push(why_not),
            }
        }
        if recovery.is_none() {
            plan::leave_bootstrap_phase_unknown(prior, &mut planned, founded);
        }
        let mut requires_replace = plan::another_cluster(prior, &planned, config, recovery.is_some());
        requires_replace.extend(starts_over.then(|| CLUSTER.restore().to_path()));

        let plan = Plan {
            intent,
            prior,
            known,
            planned: &planned,
        };
        // Of two plans that conflict, the later one finds the other's note while it writes its own.
        let conflicts =
            rebootstrap::plan_create_or_keep(&self.connections, rebootstrap::ETCD_RESOURCE_TYPES, known, &planned);
        let diagnostics = self.check(&plan, of_values, conflicts).await;
        self.note(&plan, snapshot, recovery.as_ref());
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

    fn intent(&self, prior: &Value, planned: &Value, founded: Option<bool>) -> RunIntent {
        let recovery = recovering::pending_recovery(prior, planned);
        let asked = RequestedOperations {
            destroy: terraform_command::is_destroy(),
            recovery: recovery.is_some(),
            rollback: recovery.is_some_and(|recovery| recovery.rolls_back()),
            restore_from_snapshot: !planned.get(CLUSTER.restore()).is_null(),
        };
        let is_untouched = |token| {
            let shown = self.connections.session(token).observations.tokens_and_cas();
            !shown.is_empty() && shown.values().all(|server| server.token.is_none())
        };
        let cluster = if founded == Some(false) {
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

    /// No check changes the plan or depends on another one, and only those of the intent are run.
    async fn check(&self, plan: &Plan<'_>, of_values: Diagnostics, conflicts: Diagnostics) -> Diagnostics {
        let &Plan {
            intent,
            prior,
            known,
            planned,
        } = plan;
        let connections = &*self.connections;
        #[rustfmt::skip]
        let checks: [(&[RunIntent], BoxFuture<'_, Diagnostics>); 11] = [
            (ALL,              ready(of_values).boxed()),
            (BOOTSTRAPPED_INTENTS,          async { plan::check_identity_unchanged(prior, planned, intent == MayReplaceLostCluster) }.boxed()),
            (KEEPS_DATA,       self.check_replaced_machines(prior, planned).boxed()),
            (&[UpdateExisting],        async { shrinking::warn_if_cluster_shrinks_first(prior, planned).into_iter().collect() }.boxed()),
            (NEW,              async { self.check_lost_token_not_reused(prior, planned) }.boxed()),
            (ALL,              async { self.check_ca_keys(planned) }.boxed()),
            (ALL,              async { self.check_logins(prior, planned) }.boxed()),
            (ALL,              async { links::check_plan_keeps_ssh_access(connections, prior, planned) }.boxed()),
            (&[UpdateExisting, Adopt], async { older::check_plan(connections, prior, planned).into_iter().collect() }.boxed()),
            (ALL,              ready(conflicts).boxed()),
            (BOOTSTRAPPED_INTENTS,          async { renaming::refuse(connections, known, planned).await.into_iter().collect() }.boxed()),
        ];
        let mut findings = Diagnostics::new();
        for (intents, check) in checks {
            if intents.contains(&intent) {
                findings.append(check.await);
            }
        }
        findings
    }

    /// Tells the refreshes and plans of the members, and of what the cluster stores. They come after this plan.
    fn note(&self, plan: &Plan<'_>, snapshot: Option<session::PlannedRestore>, recovery: Option<&recovering::Planned>) {
        let &Plan {
            intent, prior, planned, ..
        } = plan;
        note_restore(&self.connections, planned, snapshot);
        measured::remember(&self.connections, planned);
        if let Some(recovery) = recovery {
            let session = self.connections.session(&recovery.before);
            session.plans.record_lost_servers(&recovery.lost);
            session.plans.record_cluster_stays();
        } else if let Some(token) = prior.known(CLUSTER.token()) {
            let session = self.connections.session(token);
            if !NEW.contains(&intent) {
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

    fn check_logins(&self, prior: &Value, planned: &Value) -> Diagnostics {
        unreachable::access_denied_errors(
            &self.connections,
            &unreachable::servers_in_block(prior),
            &unreachable::servers_in_block(planned),
        )
    }
}
