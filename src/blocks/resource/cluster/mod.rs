//! `etcd_cluster`: the settings that the servers of a cluster share. Writes every server's view into its hosts file.
//! For a new cluster, it also leaves a bootstrap permit on each server.

mod advertise_to_clients;
mod bootstrap_status;
mod ca_rotation_progress;
mod certificate_authorities;
mod certificate_revocation;
mod diagnostics;
mod endpoints;
mod failure_domains;
mod import;
mod outdated_state;
mod plaintext_ports_warning;
mod plan_steps;
pub mod planned_attributes;
mod preflight_diagnostics;
mod preflight_measurements;
mod recovery;
mod refresh;
pub(crate) mod refusals;
pub mod renamed_servers;
mod restore_plan;
mod schema;
mod snapshot_rollback;
#[cfg(test)]
mod tests;
mod unfinished_rollback;
pub(crate) mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use crate::backend::etcd::cluster::OBSERVE_CONNECT_TIMEOUT;
use crate::backend::etcd::cluster::cleanup::{ClusterCleanup, PriorCluster};
use crate::backend::etcd::cluster::reconcile::ClusterBackend;
use crate::backend::etcd::cluster::refresh::observe_for_refresh;
use crate::backend::etcd::cluster::server_scripts::bootstrap_decision_input;
use crate::backend::etcd::cluster::survivor_rebuild::QuorumRecoveryBackend;
use crate::blocks::ownership::bootstrap_status::record_refreshed_bootstrap_phase;
use crate::blocks::ownership::machine_replacement::{self, ServerContentsAtRefresh};
use crate::blocks::ownership::{cluster_destroy_notes, cluster_shrink_warnings, rebootstrap_protection};
use crate::config::distribution_wording::Distribution;
use crate::config::model::bootstrap_phase::{
    PHASE_BOOTSTRAPPED, PHASE_NEEDS_NEW_PERMITS, PHASE_PERMITS_ISSUED, phase_from_state,
};
use crate::config::model::cluster::ClusterModel;
use crate::config::model::mocked_ports::cluster_without_mocked_ports;
use crate::config::model::preflight::{servers_needing_preflight, servers_with_new_peer_port};
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::model::random::random_hex_token;
use crate::config::model::{cluster as model, failed_update_state};
use crate::config::schema::cluster::{CLUSTER, MEMBER_ADDRESSES};
use crate::config::schema::timeouts;
use crate::core::membership::recovery::RECOVERY_REVISION_BUMP;
use crate::core::reconcile::cleanup::{CleanupOutcome, clean_up_all_servers, servers_still_in_cluster};
use crate::core::reconcile::cluster::reconcile_cluster;
use crate::core::topology::{ClusterName, Topology};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::unreachable::{self, UnobservedServer};
use crate::fleet::ssh_links;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::{ConversionError, Value, from_value};
use bootstrap_status::decode_prior_state;
use recovery::RecoverySource;

const DEFAULT_APPLY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct ClusterResource {
    connections: Arc<Connections>,
}

impl ClusterResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    /// Runs a planned recovery or rollback, which makes a new cluster. Returns a lower bound for that cluster's
    /// revision. A rollback also records its first server as the initial member in `state`.
    async fn recover_or_roll_back(
        &self,
        (before, private_state): (&PriorCluster, &ClusterPrivateState),
        recovery: &recovery::PlannedRecovery,
        (target, state): (snapshot_rollback::RollbackTargetCluster<'_>, &mut Value),
        connect_timeout: Duration,
    ) -> (i64, Diagnostics) {
        // The old cluster's CAs still exist, and its members accept the same clients as before.
        let old = QuorumRecoveryBackend {
            connections: &self.connections,
            prior_cluster: &before.cluster,
            topology: &before.topology,
            private_state,
            connect_timeout,
            revision_was_not_bumped: std::sync::OnceLock::new(),
        };
        let at_least = target
            .known_revision_of_old_cluster
            .saturating_add(RECOVERY_REVISION_BUMP);
        match &recovery.source {
            RecoverySource::SurvivorServer(survivor) => (
                at_least,
                recovery::recover_from_survivor(&old, recovery, survivor).await,
            ),
            RecoverySource::SnapshotFile(file) => {
                match snapshot_rollback::run_rollback(&old, recovery, file, &target).await {
                    (Some(record), diagnostics) => {
                        state.set(CLUSTER.founders(), vec![Value::from(record.restoring_server.as_str())]);
                        (record.new_cluster_start_revision(), diagnostics)
                    }
                    (None, diagnostics) => (at_least, diagnostics),
                }
            }
        }
    }

    /// Applies the plan of a create or an update. If it is refused before anything was written to a server, the prior
    /// state is returned.
    async fn create_or_update(&self, request: ApplyRequest, connect_timeout: Duration) -> ApplyResponse {
        let ApplyRequest {
            prior,
            planned,
            config,
            private,
        } = request;
        let refused = |diagnostics| ApplyResponse {
            state: prior.clone(),
            private: private.clone(),
            diagnostics,
        };
        let mut diagnostics = Diagnostics::new();
        let topology = model::topology(&planned, &Path::root(), &mut diagnostics);
        let (Ok(mut cluster), Some(topology)) = (decode_without_cas(&planned), topology) else {
            let text = "A value of the cluster is still unknown during the apply.";
            diagnostics.push(Diagnostic::error("The plan of the cluster can't be read", text));
            return refused(diagnostics);
        };
        let recovery = recovery::pending_recovery(&prior, &planned);
        let mut state = match generate_token_and_cas(planned, &mut cluster) {
            Ok(state) => state,
            Err(diagnostic) => {
                diagnostics.push(diagnostic);
                return refused(diagnostics);
            }
        };
        diagnostics.append(certificate_revocation::check_revoked_certs_not_in_use(&self.connections, &cluster).await);
        if diagnostics.has_errors() {
            return refused(diagnostics);
        }
        state.set(CLUSTER.members(), planned_attributes::members_attribute(&topology));
        endpoints::set_endpoint_attributes(&mut state, Some(&topology));
        state.set(
            CLUSTER.failure_domains(),
            failure_domains::failure_domains_value(&topology),
        );
        state.set(CLUSTER.links(), ssh_links::links_attribute_value(&topology));
        let fresh = servers_needing_preflight(&prior, &state).unwrap_or_default();
        let before = match decode_prior_state(&prior) {
            Ok(before) => before,
            Err(unreadable) => {
                diagnostics.append(unreadable);
                return refused(diagnostics);
            }
        };
        let moved = servers_with_new_peer_port(&prior, &state);
        let new_backend = || {
            let previous = before.as_ref().map(|before| ClusterCleanup {
                connections: &self.connections,
                prior_cluster: before,
                connect_timeout,
            });
            let tried = (fresh.clone(), moved.clone());
            random_hex_token().map(|nonce| {
                ClusterBackend::new(
                    &self.connections,
                    (&cluster, &topology),
                    previous,
                    tried,
                    connect_timeout,
                    nonce,
                )
            })
        };
        let (backend, trial) = match (new_backend(), new_backend()) {
            (Ok(backend), Ok(trial)) => (backend, trial),
            (Err(diagnostic), _) | (_, Err(diagnostic)) => {
                diagnostics.push(diagnostic);
                return refused(diagnostics);
            }
        };
        // A create gets the private state of the cluster that it replaces.
        let known = before
            .as_ref()
            .map(|_| ClusterPrivateState::decode(&private))
            .unwrap_or_default();
        let mut raised_revision = known.revision_after_last_bump;
        if let (Some(recovery), Some(before)) = (&recovery, &before) {
            // A recovery can't be undone, so the servers that it adds get their preflight checks first.
            if !fresh.is_empty() {
                let report = trial.preflight_new_servers().await;
                if report.has_errors() {
                    diagnostics.append(preflight_diagnostics::report_to_diagnostics(&cluster.name, &report));
                }
            }
            if !diagnostics.has_errors() {
                let target = snapshot_rollback::RollbackTargetCluster {
                    cluster: &cluster,
                    topology: &topology,
                    known_revision_of_old_cluster: raised_revision
                        .or_else(|| restore_plan::revision_after_restore(&prior))
                        .unwrap_or_default(),
                };
                let (revision, of_recovery) = self
                    .recover_or_roll_back((before, &known), recovery, (target, &mut state), connect_timeout)
                    .await;
                raised_revision = Some(revision);
                diagnostics.append(of_recovery);
            }
            if diagnostics.has_errors() {
                return refused(diagnostics);
            }
        }
        let session = self.connections.cluster_session(cluster.token());
        let outcome = reconcile_cluster(
            &backend,
            &session,
            &backend.to_cluster_change(recovery.is_some()),
            connect_timeout,
        )
        .await;
        let of_change = diagnostics::reconcile_diagnostics(&backend, &outcome);
        diagnostics.append(cluster_shrink_warnings::add_voter_count_to_errors(
            of_change,
            &session,
            cluster.servers.len(),
        ));
        for name in outcome.unreachable_servers.keys() {
            session
                .once_per_run
                .mark_reported_if_first_in_run(&model::unwritten_server_warning_dedup_key(name));
        }
        if !outcome.wrote_to_servers {
            if let Some(recovery) = &recovery {
                diagnostics.push(recovery::recovery_done_warning(&cluster.name, recovery, false));
            }
            return refused(diagnostics);
        }
        backend
            .close_ssh_links_of_removed_servers(&servers_still_in_cluster(&outcome.removed_server_cleanup_outcomes))
            .await;
        let found = &outcome.preflight_measurements;
        diagnostics.append(preflight_measurements::write_preflight_results(
            &mut state, &prior, found, &topology, &config,
        ));
        preflight_measurements::record_round_trips_and_leader_preference(&self.connections, &state);
        if let Some(longest) = preflight_measurements::longest_round_trip(&state) {
            session.round_trip_measurements.record_max_round_trip(longest);
        }
        if state.get(CLUSTER.restored()).is_unknown() {
            let restored = outcome.bootstrap_snapshot.as_ref();
            let restored = restored.map_or(Value::Null, |snapshot| {
                restore_plan::restored_attribute_value(snapshot.snapshot_info())
            });
            state.set(CLUSTER.restored(), restored);
        }
        if state.get(CLUSTER.founders()).is_unknown() {
            let initial_members = match &outcome.initial_members {
                Some(initial_members) => Value::List(initial_members.iter().map(|name| name.as_str().into()).collect()),
                None => prior.get(CLUSTER.founders()).clone(),
            };
            state.set(CLUSTER.founders(), initial_members);
        }
        if outcome.needs_new_bootstrap_permits {
            state.set(CLUSTER.founding(), PHASE_NEEDS_NEW_PERMITS);
        } else if state.get(CLUSTER.founding()).is_unknown() {
            let bootstrapped = outcome.is_bootstrapped;
            state.set(
                CLUSTER.founding(),
                if bootstrapped {
                    PHASE_BOOTSTRAPPED
                } else {
                    PHASE_PERMITS_ISSUED
                },
            );
        }
        // The user has declared the lost servers gone, and needs no command to clean them up.
        let is_lost = |name: &String| {
            recovery
                .as_ref()
                .is_some_and(|recovery| recovery.servers_declared_lost.contains(name))
        };
        let left = outcome.removed_server_cleanup_outcomes.iter();
        let left = left.filter(|(name, left)| !(is_lost(name) && matches!(left, CleanupOutcome::Unreachable(_))));
        diagnostics.append(diagnostics::cleanup_diagnostics(&cluster.name, left));
        if let Some(recovery) = &recovery {
            diagnostics.push(recovery::recovery_done_warning(
                &cluster.name,
                recovery,
                !diagnostics.has_errors(),
            ));
        }
        if !prior.is_null() {
            let failed = outcome.write_failures_by_server.keys().cloned().collect();
            failed_update_state::restore_entries_of_failed_servers(
                &mut state,
                &prior,
                &[CLUSTER.members()],
                &failed,
                &servers_still_in_cluster(&outcome.removed_server_cleanup_outcomes),
            );
        }
        let mut private =
            ClusterPrivateState::with_unwritten_peer_addresses(outcome.unreachable_servers.into_keys().collect());
        // `restore` may be removed from the configuration, and its `bump_revision` with it.
        private.revision_after_last_bump = raised_revision
            .or_else(|| restore_plan::revision_after_restore(if prior.is_null() { &state } else { &prior }));
        let has_left = |name: &String| state.get(CLUSTER.servers()).entry(name).is_null();
        let once_there = known
            .servers_removed_by_updates
            .into_iter()
            .chain(before.iter().flat_map(|before| before.cluster.servers.keys().cloned()));
        private.servers_removed_by_updates = once_there.filter(has_left).collect();
        private.servers_done_with_adoption = known.servers_done_with_adoption;
        ApplyResponse {
            state,
            private: private.encode(),
            diagnostics,
        }
    }
}

/// Fills in the planned values that only the apply can generate: the token, which is also set in `cluster`, the CAs,
/// and the time of an empty bootstrap.
fn generate_token_and_cas(mut planned: Value, cluster: &mut ClusterModel) -> Result<Value, Diagnostic> {
    if cluster.token.is_none() {
        cluster.token = Some(random_hex_token()?);
    }
    planned.set(CLUSTER.token(), cluster.token());
    restore_plan::record_empty_bootstrap_time(&mut planned);
    let failed = |error: &dyn std::fmt::Display| Diagnostic::error("The CAs could not be created", error.to_string());
    let name = ClusterName::parse(&cluster.name).map_err(|error| failed(&error))?;
    certificate_authorities::generate_unknown_cas(&mut planned, &name).map_err(|error| failed(&error))?;
    Ok(planned)
}

/// Decodes a plan or state into the cluster's model, without its CAs. Nothing that this resource writes to the servers
/// depends on them.
fn decode_without_cas(block: &Value) -> Result<ClusterModel, ConversionError> {
    let mut block = block.unknown_as_null();
    block.set(CLUSTER.certificate_authorities(), Value::Null);
    from_value(&block)
}

#[async_trait]
impl Resource for ClusterResource {
    fn name(&self) -> &'static str {
        "etcd_cluster"
    }

    fn schema(&self) -> Schema {
        schema::schema()
    }

    fn upgrade_state(&self, _version: i64, state: serde_json::Value) -> Result<serde_json::Value, Diagnostic> {
        Ok(planned_attributes::upgrade_v0_state(state))
    }

    fn identity_attributes(&self) -> Vec<Attribute> {
        import::identity_attributes()
    }

    fn identity_from_state(&self, state: &Value) -> Value {
        import::identity_from_state(state)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        self.import_cluster(&request).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = Diagnostics::new();
        model::topology(&cluster_without_mocked_ports(config), &Path::root(), &mut diagnostics);
        diagnostics.extend(planned_attributes::validate_raft_timing(config));

        diagnostics.extend(recovery::validate(config));
        diagnostics.append(certificate_revocation::validate(config));
        diagnostics
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        self.make_plan(request).await
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        cluster_destroy_notes::record_planned_destroy(prior);
        let private =
            ClusterPrivateState::reencode_with_allow_unreachable(&private, self.connections.allows_unreachable());
        (
            private,
            rebootstrap_protection::record_and_check_planned_delete(
                &self.connections,
                rebootstrap_protection::ETCD_RESOURCE_TYPES,
                prior,
            ),
        )
    }

    async fn read(&self, _context: &Context, mut request: ReadRequest) -> ReadResponse {
        certificate_authorities::repair_damaged_ca_pems_in_state(&mut request.state);
        let mut diagnostics = Diagnostics::new();
        let topology = model::topology(&request.state, &Path::root(), &mut diagnostics);
        let mut private = ClusterPrivateState::decode(&request.private);
        let state = match (decode_without_cas(&request.state), topology) {
            (Ok(cluster), Some(topology)) => {
                let (state, warnings) = self.refresh(&cluster, &topology, request.state, &mut private).await;
                diagnostics.append(warnings);
                state
            }
            (Err(error), _) => {
                diagnostics.push(Diagnostic::error(
                    "The state of the cluster can't be read",
                    error.to_string(),
                ));
                request.state
            }
            (_, None) => request.state,
        };
        ReadResponse {
            state,
            private: private.encode(),
            diagnostics,
        }
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout =
            timeouts::valid_timeout_or_default(&request.planned, CLUSTER.timeouts().create(), DEFAULT_APPLY_TIMEOUT);
        rebootstrap_protection::mark_applied_in_run_notes(
            rebootstrap_protection::ETCD_RESOURCE_TYPES,
            &request.planned,
        );
        cluster_destroy_notes::record_cluster_created(&request.planned);
        self.create_or_update(request, timeout).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout =
            timeouts::valid_timeout_or_default(&request.planned, CLUSTER.timeouts().update(), DEFAULT_APPLY_TIMEOUT);
        self.create_or_update(request, timeout).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let connect_timeout =
            timeouts::valid_timeout_or_default(&request.prior, CLUSTER.timeouts().delete(), OBSERVE_CONNECT_TIMEOUT);
        let allowed = ClusterPrivateState::decode(&request.private).delete_plan_allowed_unreachable;
        if let Some(refusal) =
            unreachable::refuse_delete_if_unreachable(&self.connections, &request.prior, allowed).await
        {
            return ApplyResponse::unchanged(request.prior, request.private, refusal.into());
        }
        rebootstrap_protection::mark_applied_in_run_notes(rebootstrap_protection::ETCD_RESOURCE_TYPES, &request.prior);
        let mut diagnostics = Diagnostics::new();
        let topology = model::topology(&request.prior, &Path::root(), &mut diagnostics);
        if let (Ok(cluster), Some(topology)) = (decode_without_cas(&request.prior), topology) {
            let before = PriorCluster {
                cluster,
                topology,
                bootstrap_phase: phase_from_state(&request.prior),
            };
            let previous = ClusterCleanup {
                connections: &self.connections,
                prior_cluster: &before,
                connect_timeout,
            };
            let servers = before.cluster.servers.keys().cloned().collect();
            let left = clean_up_all_servers(&previous, &servers).await;
            diagnostics.append(diagnostics::cleanup_diagnostics(&before.cluster.name, &left));
        }
        ApplyResponse::for_delete(request.prior, request.private, diagnostics)
    }
}
