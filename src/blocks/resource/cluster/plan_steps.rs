//! The steps of a cluster's plan: its intent, its values, the checks that apply to that intent, and the notes for the
//! plans that follow.

use futures::FutureExt as _;

use super::certificate_authorities::RotationContext;
use super::refusals;
use super::{
    ClusterResource, outdated_state, planned_attributes, preflight_measurements, recovery, renamed_servers,
    replaced_tokens, restore_plan, snapshot_rollback,
};
use crate::blocks::ownership::bootstrap_status::{refresh_found_all_data_lost, with_known_bootstrap_phase};
use crate::blocks::ownership::outdated_state::record_servers_in_state_and_plan;
use crate::blocks::ownership::{
    cluster_destroy_notes, cluster_shrink_warnings, machine_replacement, missing_moved_block, rebootstrap_protection,
};
use crate::blocks::snapshot::planned_restore::record_planned_restore;
use crate::config::model::ca_checks;
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::schema::cluster::{CA, CLUSTER, CLUSTER_CAS};
use crate::core::membership::terraform::run_intent::RunIntent::{
    self, AdoptExistingMembers, Bootstrap, Destroy, MayReplaceClusterWithoutData, RecoverFromQuorumLoss,
    RestoreFromSnapshot, RollBackToSnapshot, UpdateExisting,
};
use crate::core::membership::terraform::run_intent::{ClusterExistence, RequestedOperations};
use crate::core::reconcile::cluster_session;
use crate::fleet::servers::planned_routes;
use crate::fleet::servers::unreachable;
use crate::fleet::{ssh_links, terraform_command};
use crate::plugin::block::{PlanRequest, PlanResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics, Severity};
use crate::plugin::value::Value;

const INTENTS_FOR_BOOTSTRAPPED_CLUSTER: &[RunIntent] =
    &[UpdateExisting, AdoptExistingMembers, RecoverFromQuorumLoss, RollBackToSnapshot, MayReplaceClusterWithoutData];
/// The intents under which the members keep their data. A rollback is not among them: it needs none of the members'
/// data.
const INTENTS_THAT_KEEP_DATA: &[RunIntent] =
    &[UpdateExisting, AdoptExistingMembers, RecoverFromQuorumLoss, MayReplaceClusterWithoutData];
const NEW_CLUSTER_INTENTS: &[RunIntent] = &[Bootstrap, RestoreFromSnapshot];

/// A cluster's plan after all its values are set, as the checks get it.
struct PlanToCheck<'a> {
    intent: RunIntent,
    prior_state: &'a Value,
    /// The prior state, updated with what this run knows about whether the cluster was bootstrapped.
    prior_with_bootstrap_status: &'a Value,
    planned_state: &'a Value,
}

impl ClusterResource {
    pub(super) async fn make_plan(&self, request: PlanRequest) -> PlanResponse {
        let prior_state = &request.prior;
        let config = &request.config;
        let bootstrapped = self.is_bootstrapped_for_plan(prior_state, &request.planned).await;
        let prior_with_bootstrap_status = &with_known_bootstrap_phase(prior_state, bootstrapped);
        let intent = self.decide_run_intent(prior_state, &request.planned, bootstrapped);

        let private = ClusterPrivateState::decode(&request.private);
        let rotation = RotationContext { earlier_requests: private.ca_rotation_requests.clone() };
        let (mut planned, mut value_diagnostics) =
            planned_attributes::plan_computed_attributes(prior_state, request.planned, config, &rotation, bootstrapped);
        if intent == AdoptExistingMembers {
            value_diagnostics.extend(super::import::refuse_dropped_names(&private, &planned));
        }
        let mut restore = restore_plan::plan_restore(
            &self.connections,
            intent,
            prior_with_bootstrap_status,
            &mut planned,
            &mut value_diagnostics,
        )
        .await;
        let (recovery, recovery_diagnostics) = recovery::plan_recovery(prior_state, &mut planned, config);
        value_diagnostics.append(recovery_diagnostics);
        value_diagnostics.extend(replaced_tokens::plan(prior_state, &mut planned, recovery.as_ref()));
        if intent != Destroy {
            match snapshot_rollback::plan_rollback(&self.connections, prior_state, &mut planned).await {
                Ok(Some((snapshot, warnings))) => {
                    restore.snapshot = Some(snapshot);
                    value_diagnostics.append(warnings);
                }
                Ok(None) => {}
                Err(error) => value_diagnostics.push(error),
            }
        }
        if recovery.is_none() {
            planned_attributes::make_stale_bootstrap_phase_unknown(prior_state, &mut planned, bootstrapped);
        }

        let mut requires_replace =
            planned_attributes::paths_requiring_replacement(prior_state, &planned, config, recovery.is_some());
        if restore.replaces_cluster {
            requires_replace.push(CLUSTER.restore().to_path());
        }

        let plan = PlanToCheck { intent, prior_state, prior_with_bootstrap_status, planned_state: &planned };
        // Of two conflicting plans, the later one finds the earlier one's note while it writes its own.
        let conflicts = rebootstrap_protection::record_and_check_create_or_keep(
            &self.connections,
            rebootstrap_protection::ETCD_RESOURCE_TYPES,
            prior_with_bootstrap_status,
            &planned,
        );
        let diagnostics = self.run_plan_checks(&plan, value_diagnostics, conflicts).await;
        self.record_plan_in_session(&plan, restore.snapshot, recovery.as_ref());
        PlanResponse {
            requires_replace,
            planned,
            private: ClusterPrivateState::reencode_with_allow_unreachable(
                &request.private,
                prior_state.is_null() && self.connections.allows_unreachable(),
            ),
            diagnostics,
        }
    }

    fn decide_run_intent(&self, prior: &Value, planned: &Value, bootstrapped: Option<bool>) -> RunIntent {
        let recovery = recovery::pending_recovery(prior, planned);
        let operations = RequestedOperations {
            destroy: terraform_command::is_destroy(),
            new_recovery: recovery.is_some(),
            rollback_to_snapshot: recovery.is_some_and(|recovery| recovery.is_rollback()),
            restore_from_snapshot: !planned.get(CLUSTER.restore()).is_null(),
        };
        let no_server_has_token = |token| {
            let servers = self.connections.cluster_session(token).cluster_observations.tokens_and_cas_by_server();
            !servers.is_empty() && servers.values().all(|server| server.token.is_none())
        };
        let existence = if bootstrapped == Some(false) {
            ClusterExistence::NotBootstrapped
        } else if refresh_found_all_data_lost(&self.connections, prior, CLUSTER.token()) {
            ClusterExistence::AllDataLost
        } else if prior.known(CLUSTER.adopted_from()).and(prior.known(CLUSTER.token())).is_some_and(no_server_has_token)
        {
            ClusterExistence::RunByForeignService
        } else {
            ClusterExistence::Bootstrapped
        };
        RunIntent::decide(operations, existence)
    }

    /// Runs the checks that apply to the plan's intent, and collects their diagnostics. No check changes the plan or
    /// depends on another check.
    async fn run_plan_checks(
        &self,
        plan: &PlanToCheck<'_>,
        value_diagnostics: Diagnostics,
        conflicts: Diagnostics,
    ) -> Diagnostics {
        let &PlanToCheck { intent, prior_state, prior_with_bootstrap_status, planned_state } = plan;
        let connections = &*self.connections;
        let is_rolling_back = |token| connections.cluster_session(token).cluster_observations.is_rolling_back();
        if !matches!(intent, RollBackToSnapshot | Destroy)
            && prior_state.known(CLUSTER.token()).is_some_and(is_rolling_back)
        {
            // An error in `recovery` itself says how to write it.
            let mut errors: Diagnostics =
                value_diagnostics.into_iter().filter(|diagnostic| diagnostic.severity == Severity::Error).collect();
            errors.push(refusals::rollback_unfinished());
            return errors;
        }

        let is_bootstrapped = INTENTS_FOR_BOOTSTRAPPED_CLUSTER.contains(&intent);
        let mut diagnostics = value_diagnostics;
        if is_bootstrapped {
            let data_is_lost = intent == MayReplaceClusterWithoutData;
            diagnostics.append(planned_attributes::check_cluster_identity_unchanged(
                prior_state,
                planned_state,
                data_is_lost,
            ));
        }
        if INTENTS_THAT_KEEP_DATA.contains(&intent) {
            let check = self.check_machine_replacement_keeps_quorum(prior_state, planned_state);
            diagnostics.append(check.boxed().await);
        }
        if intent == UpdateExisting {
            diagnostics
                .extend(cluster_shrink_warnings::warn_if_cluster_shrinks_before_joins(prior_state, planned_state));
        }
        if NEW_CLUSTER_INTENTS.contains(&intent) {
            diagnostics.append(self.check_lost_clusters_token_not_reused(prior_state, planned_state));
        }
        diagnostics.append(self.check_ca_keys(planned_state));
        diagnostics.append(self.check_ssh_logins(prior_state, planned_state));
        diagnostics.append(ssh_links::check_plan_keeps_ssh_access(connections, prior_state, planned_state));
        if matches!(intent, UpdateExisting | AdoptExistingMembers) {
            diagnostics.extend(outdated_state::refuse_if_state_is_outdated(connections, prior_state, planned_state));
        }
        diagnostics.append(conflicts);
        diagnostics.extend(self.refuse_shared_token(planned_state));
        if is_bootstrapped {
            let check = renamed_servers::refuse_name_moved_to_used_machine(
                connections,
                prior_with_bootstrap_status,
                planned_state,
            );
            diagnostics.extend(check.boxed().await);
        }
        diagnostics
    }

    /// Records the cluster's plan for the refreshes and plans that follow it: those of its members, and of its keys,
    /// users and roles.
    fn record_plan_in_session(
        &self,
        plan: &PlanToCheck<'_>,
        snapshot: Option<cluster_session::PlannedRestore>,
        recovery: Option<&recovery::PlannedRecovery>,
    ) {
        let &PlanToCheck { intent, prior_state, planned_state, .. } = plan;
        record_planned_restore(&self.connections, planned_state, snapshot);
        preflight_measurements::record_round_trips_and_leader_preference(&self.connections, planned_state);
        if let Some(recovery) = recovery {
            let session = self.connections.cluster_session(&recovery.old_token);
            session.shared_plan_info.record_servers_declared_lost(&recovery.servers_declared_lost);
            session.shared_plan_info.record_plan_keeps_cluster();
            missing_moved_block::record_cluster_plan(&session, prior_state, planned_state);
            self.connections
                .cluster_session(&recovery.new_token)
                .member_plans
                .record_token_before_recovery(&recovery.old_token);
        } else if let Some(token) = prior_state.known(CLUSTER.token()) {
            let session = self.connections.cluster_session(token);
            if !NEW_CLUSTER_INTENTS.contains(&intent) {
                record_servers_in_state_and_plan(&session, prior_state, planned_state);
            }
            if planned_state.known(CLUSTER.token()) == Some(token) {
                planned_routes::record(&self.connections, token, prior_state, planned_state);
                session.shared_plan_info.record_plan_keeps_cluster();
                missing_moved_block::record_cluster_plan(&session, prior_state, planned_state);
            }
        }
        if intent != Destroy && prior_state.get(CLUSTER.name()) != planned_state.get(CLUSTER.name()) {
            cluster_destroy_notes::record_possible_replacement(if prior_state.is_null() {
                planned_state
            } else {
                prior_state
            });
        }
    }

    async fn check_machine_replacement_keeps_quorum(&self, prior: &Value, planned: &Value) -> Diagnostics {
        let session = self.connections.cluster_session(prior.known(CLUSTER.token()).unwrap_or_default());
        machine_replacement::check_replacements_keep_quorum(
            &session,
            prior,
            planned,
            recovery::pending_recovery(prior, planned).is_some(),
            Box::pin(self.query_members_down(prior)),
        )
        .await
    }

    fn refuse_shared_token(&self, planned: &Value) -> Option<Diagnostic> {
        let token = planned.known(CLUSTER.token()).filter(|_| terraform_command::has_one_plan_per_process())?;
        let name = planned.known(CLUSTER.name())?;
        let cluster = rebootstrap_protection::to_planned_cluster(planned);
        let other = self.connections.cluster_session(token).shared_plan_info.declare_cluster(&cluster)?;
        Some(refusals::cluster_token_shared(name, &other))
    }

    fn check_ca_keys(&self, planned: &Value) -> Diagnostics {
        let Some(name) = planned.known(CLUSTER.name()) else {
            return Diagnostics::new();
        };
        let keys = self.connections.ca_keys(name);
        [(CLUSTER_CAS.peer(), keys.peer_private_key), (CLUSTER_CAS.client(), keys.client_private_key)]
            .into_iter()
            .filter_map(|(kind, keys)| {
                let ca = planned.get(CLUSTER.certificate_authorities()).get(kind);
                let keys_in_state = [CA.private_key(), CA.next_private_key()].map(|key| ca.get(key).clone());
                ca_checks::check_ca_private_key(planned, kind, keys.as_deref(), &keys_in_state, None)
            })
            .collect()
    }

    fn check_ssh_logins(&self, prior: &Value, planned: &Value) -> Diagnostics {
        unreachable::access_denied_errors(
            &self.connections,
            &unreachable::servers_attribute_by_name(prior),
            &unreachable::servers_attribute_by_name(planned),
        )
    }
}
