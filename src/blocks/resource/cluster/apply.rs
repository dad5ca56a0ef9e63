//! The create or update of a cluster, step by step.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use super::bootstrap_status::decode_prior_state;
use super::recovery::{PlannedRecovery, RecoverySource};
use super::{
    certificate_authorities, certificate_revocation, decode_without_cas, diagnostics, planned_attributes,
    preflight_diagnostics, preflight_measurements, recovery, restore_plan, snapshot_rollback, snapshot_series,
};
use crate::backend::etcd::cluster::cleanup::{ClusterCleanup, PriorCluster};
use crate::backend::etcd::cluster::reconcile::{ChangedServers, ClusterBackend};
use crate::backend::etcd::cluster::restore::BootstrapSnapshot;
use crate::backend::etcd::cluster::returned_servers::move_replaced_data_aside;
use crate::backend::etcd::cluster::survivor_rebuild::QuorumRecoveryBackend;
use crate::blocks::ownership::bootstrap_status::set_applied_bootstrap_phase;
use crate::blocks::ownership::cluster_shrink_warnings;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::preflight::{servers_needing_preflight, servers_with_new_peer_port};
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::model::random::random_hex_token;
use crate::config::model::{cluster as model, failed_update_state};
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::recovery::RECOVERY_REVISION_BUMP;
use crate::core::reconcile::cleanup::{CleanupOutcome, servers_still_in_cluster};
use crate::core::reconcile::cluster::{ReconcileClusterOutcome, reconcile_cluster};
use crate::core::topology::{ClusterName, Topology};
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{ApplyRequest, ApplyResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::Value;

/// Applies the plan of a create or an update. If it is refused before anything was written to a server, the prior
/// state is returned.
pub(super) async fn create_or_update(
    connections: &Connections,
    request: ApplyRequest,
    connect_timeout: Duration,
) -> ApplyResponse {
    let mut diagnostics = Diagnostics::new();
    let result = match ClusterApply::prepare(connections, &request, connect_timeout, &mut diagnostics).await {
        Ok((apply, state)) => apply.run(state, &mut diagnostics).await,
        Err(errors) => Err(errors),
    };
    let mut response = match result {
        Ok((state, private)) => ApplyResponse { state, private: private.encode(), diagnostics },
        Err(errors) => {
            diagnostics.append(errors);
            ApplyResponse::unchanged(request.prior, request.private, diagnostics)
        }
    };
    certificate_revocation::store_handed_over(connections, &mut response);
    response
}

type Outcome = ReconcileClusterOutcome<BootstrapSnapshot>;

/// The decoded inputs of one create or update.
struct ClusterApply<'a> {
    connections: &'a Connections,
    request: &'a ApplyRequest,
    connect_timeout: Duration,
    cluster: ClusterModel,
    topology: Topology,
    /// `None` for a create.
    prior_cluster: Option<PriorCluster>,
    prior_private: ClusterPrivateState,
    recovery: Option<PlannedRecovery>,
    servers_needing_preflight: BTreeSet<String>,
    servers_with_new_peer_port: BTreeSet<String>,
}

impl<'a> ClusterApply<'a> {
    /// Decodes and checks the request. Also returns the new state, as far as it does not depend on the servers.
    async fn prepare(
        connections: &'a Connections,
        request: &'a ApplyRequest,
        connect_timeout: Duration,
        diagnostics: &mut Diagnostics,
    ) -> Result<(Self, Value), Diagnostics> {
        let ApplyRequest { prior, planned, .. } = request;
        let topology = model::topology(planned, &Path::root(), diagnostics);
        let (Ok(mut cluster), Some(topology)) = (decode_without_cas(planned), topology) else {
            let detail = "A value of the cluster is still unknown during the apply.";
            return Err(Diagnostic::error("The plan of the cluster can't be read", detail).into());
        };

        let mut state = generate_token_and_cas(planned.clone(), &mut cluster)?;
        planned_attributes::set_topology_attributes(&mut state, Some(&topology));

        let refusals = certificate_revocation::check_revoked_certs_not_in_use(connections, &cluster).await;
        if diagnostics.has_errors() || refusals.has_errors() {
            return Err(refusals);
        }

        let prior_cluster = decode_prior_state(prior)?;
        let prior_private = match prior_cluster {
            Some(_) => ClusterPrivateState::decode(&request.private),
            // A create gets the private state of the cluster that it replaces, which does not apply to it.
            None => ClusterPrivateState::default(),
        };
        let apply = Self {
            connections,
            request,
            connect_timeout,
            cluster,
            topology,
            prior_cluster,
            prior_private,
            recovery: recovery::pending_recovery(prior, planned),
            servers_needing_preflight: servers_needing_preflight(prior, &state).unwrap_or_default(),
            servers_with_new_peer_port: servers_with_new_peer_port(prior, &state),
        };
        Ok((apply, state))
    }

    /// Changes the servers, and returns the completed state and the private state. After `Err`, the prior state stays.
    async fn run(
        &self,
        mut state: Value,
        diagnostics: &mut Diagnostics,
    ) -> Result<(Value, ClusterPrivateState), Diagnostics> {
        // A recovery and a rollback keep the stored routes, since each has its own proof that a machine is the same.
        let mut rerouted_prior = self.prior_cluster.clone();
        if let Some(prior) = &mut rerouted_prior {
            prior.use_working_routes(self.connections, &self.cluster.servers, self.connect_timeout).await;
        }
        let backend = self.backend(rerouted_prior.as_ref())?;

        let mut bumped_revision = self.prior_private.revision_after_last_bump;
        if let (Some(recovery), Some(prior_cluster)) = (&self.recovery, &self.prior_cluster) {
            self.preflight_before_recovery(rerouted_prior.as_ref()).await?;
            let (revision, recovery_diagnostics) = self.recover_or_roll_back(recovery, prior_cluster, &mut state).await;
            if recovery_diagnostics.has_errors() {
                return Err(recovery_diagnostics);
            }
            diagnostics.append(recovery_diagnostics);
            bumped_revision = Some(revision);
        } else if let Some(prior) = &rerouted_prior {
            let moved = move_replaced_data_aside(
                self.connections,
                prior,
                (&self.cluster, &self.topology),
                self.connect_timeout,
            );
            diagnostics.extend(
                Box::pin(moved)
                    .await
                    .iter()
                    .map(|(server, path)| super::warnings::replaced_data_moved_aside(server, path)),
            );
        }

        let outcome = self.reconcile(&backend, diagnostics).await?;
        // A generated CA is new, and has signed none of the snapshot's certificates.
        let has_own_ca = state.known(CLUSTER.tls().client_ca_certificate()).is_some();
        if let Some(restored) = outcome.bootstrap_snapshot.as_ref().filter(|_| has_own_ca) {
            certificate_revocation::hand_over_from_snapshot(self.connections, &state, &restored.snapshot).await;
        }
        let remaining_servers = servers_still_in_cluster(&outcome.removed_server_cleanup_outcomes);
        backend.close_ssh_links_of_removed_servers(&remaining_servers).await;

        diagnostics.append(self.record_measurements(&mut state, &outcome));
        diagnostics.append(self.cleanup_diagnostics(&outcome));
        if let Some(recovery) = &self.recovery {
            let is_complete = !diagnostics.has_errors();
            diagnostics.push(recovery::recovery_done_warning(&self.cluster.name, recovery, is_complete));
        }

        let prior = &self.request.prior;
        set_bootstrap_attributes(&mut state, prior, &outcome);
        if state.get(CLUSTER.default_data_dir()).is_unknown() {
            state.set(CLUSTER.default_data_dir(), backend.default_data_dir());
        }
        if !prior.is_null() {
            let failed_servers = outcome.write_failures_by_server.keys().cloned().collect();
            failed_update_state::restore_entries_of_failed_servers(
                &mut state,
                prior,
                &[CLUSTER.members()],
                &failed_servers,
                &remaining_servers,
            );
        }
        let private = self.private_state(&state, &outcome, bumped_revision);
        Ok((state, private))
    }

    fn backend<'b>(&'b self, prior_cluster: Option<&'b PriorCluster>) -> Result<ClusterBackend<'b>, Diagnostic> {
        let cleanup = prior_cluster.map(|prior_cluster| ClusterCleanup {
            connections: self.connections,
            prior_cluster,
            connect_timeout: self.connect_timeout,
        });
        let listener_nonce = random_hex_token()?;
        Ok(ClusterBackend::new(
            self.connections,
            &self.cluster,
            &self.topology,
            cleanup,
            ChangedServers {
                new_or_readdressed_servers: self.servers_needing_preflight.clone(),
                servers_with_new_peer_port: self.servers_with_new_peer_port.clone(),
            },
            self.connect_timeout,
            listener_nonce,
        ))
    }

    /// A recovery can't be undone, so the servers that it adds get their preflight checks first.
    async fn preflight_before_recovery(&self, prior_cluster: Option<&PriorCluster>) -> Result<(), Diagnostics> {
        if self.servers_needing_preflight.is_empty() {
            return Ok(());
        }
        // A backend serves one preflight, and the loop runs another one later.
        let report = self.backend(prior_cluster)?.preflight_new_servers().await;
        if report.has_errors() {
            return Err(preflight_diagnostics::report_to_diagnostics(&self.cluster.name, &report));
        }
        Ok(())
    }

    /// Runs a planned recovery or rollback, which makes a new cluster. Returns a lower bound for that cluster's
    /// revision. A rollback also records its first server as the initial member in `state`.
    async fn recover_or_roll_back(
        &self,
        recovery: &PlannedRecovery,
        prior_cluster: &PriorCluster,
        state: &mut Value,
    ) -> (i64, Diagnostics) {
        // The old cluster's CAs still exist, and its members accept the same clients as before.
        let backend = QuorumRecoveryBackend {
            connections: self.connections,
            prior_cluster: &prior_cluster.cluster,
            topology: &prior_cluster.topology,
            configured_servers: &self.cluster.servers,
            private_state: &self.prior_private,
            connect_timeout: self.connect_timeout,
            timeout_is_configured: self.request.planned.known(CLUSTER.timeouts().update()).is_some(),
            revision_was_not_bumped: OnceLock::new(),
        };
        let old_revision = self
            .prior_private
            .revision_after_last_bump
            .or_else(|| restore_plan::revision_after_restore(&self.request.prior))
            .unwrap_or_default();
        let min_revision = old_revision.saturating_add(RECOVERY_REVISION_BUMP);

        match &recovery.source {
            RecoverySource::SurvivorServer(survivor) => {
                let diagnostics = recovery::recover_from_survivor(&backend, recovery, survivor).await;
                (min_revision, diagnostics)
            }
            RecoverySource::SnapshotFile(file) => {
                let target = snapshot_rollback::RollbackTargetCluster {
                    cluster: &self.cluster,
                    topology: &self.topology,
                    state,
                    known_revision_of_old_cluster: old_revision,
                };
                let (record, mut diagnostics) =
                    snapshot_rollback::run_rollback(&backend, recovery, file, &target).await;
                let Some(record) = record else {
                    return (min_revision, diagnostics);
                };
                let lost_records = certificate_revocation::warn_if_records_are_lost(
                    self.connections,
                    &prior_cluster.cluster,
                    &self.cluster,
                );
                diagnostics.extend(Box::pin(lost_records).await);
                state.set(CLUSTER.founders(), vec![Value::from(record.restoring_server.as_str())]);
                (record.new_cluster_start_revision(), diagnostics)
            }
        }
    }

    /// Runs the cluster loop. Fails if the loop ended before it wrote to a server.
    async fn reconcile(
        &self,
        backend: &ClusterBackend<'_>,
        diagnostics: &mut Diagnostics,
    ) -> Result<Outcome, Diagnostics> {
        let session = self.connections.cluster_session(self.cluster.token());
        let change = backend.to_cluster_change(self.recovery.is_some());
        let outcome = reconcile_cluster(backend, &session, &change, self.connect_timeout).await;

        let mut loop_diagnostics = cluster_shrink_warnings::add_voter_count_to_errors(
            diagnostics::reconcile_diagnostics(backend, &outcome),
            &session,
            self.cluster.servers.len(),
        );
        for name in outcome.unreachable_servers.keys() {
            session.once_per_run.mark_reported_if_first_in_run(&model::unwritten_server_warning_dedup_key(name));
        }

        if !outcome.wrote_to_servers {
            if let Some(recovery) = &self.recovery {
                let is_complete = false;
                loop_diagnostics.push(recovery::recovery_done_warning(&self.cluster.name, recovery, is_complete));
            }
            return Err(loop_diagnostics);
        }
        diagnostics.append(loop_diagnostics);
        Ok(outcome)
    }

    /// Writes the preflight's measurements into the state and the session, and returns the warnings about them.
    fn record_measurements(&self, state: &mut Value, outcome: &Outcome) -> Diagnostics {
        let warnings = preflight_measurements::write_preflight_results(
            state,
            &self.request.prior,
            &outcome.preflight_measurements,
            &self.topology,
            &self.request.config,
        );
        preflight_measurements::record_round_trips_and_leader_preference(self.connections, state);
        if let Some(round_trip) = preflight_measurements::longest_round_trip(state) {
            let session = self.connections.cluster_session(self.cluster.token());
            session.round_trip_measurements.record_max_round_trip(round_trip);
        }
        warnings
    }

    fn cleanup_diagnostics(&self, outcome: &Outcome) -> Diagnostics {
        // The user has declared the lost servers gone, and needs no command to clean them up.
        let is_lost = |name: &String| {
            self.recovery.as_ref().is_some_and(|recovery| recovery.servers_declared_lost.contains(name))
        };
        let cleanups = outcome
            .removed_server_cleanup_outcomes
            .iter()
            .filter(|(name, cleanup)| !(is_lost(name) && matches!(cleanup, CleanupOutcome::Unreachable(_))));
        diagnostics::cleanup_diagnostics(&self.cluster.name, cleanups)
    }

    fn private_state(&self, state: &Value, outcome: &Outcome, bumped_revision: Option<i64>) -> ClusterPrivateState {
        let unwritten_servers = outcome.unreachable_servers.keys().cloned().collect();
        let mut private = ClusterPrivateState::with_unwritten_peer_addresses(unwritten_servers);
        private.handed_over_serials = self.prior_private.handed_over_serials.clone();
        private.servers_done_with_adoption = self.prior_private.servers_done_with_adoption.clone();

        let prior = &self.request.prior;
        private.ca_rotation_requests = self.prior_private.ca_rotation_requests.clone();
        private.ca_rotation_requests.extend(prior.known(CLUSTER.tls().ca_rotation()).map(str::to_owned));

        // `restore` may be removed from the configuration, and its `bump_revision` with it.
        private.revision_after_last_bump = bumped_revision.or_else(|| match &self.cluster.restore {
            Some(restore) if prior.is_null() => {
                Some(state.known(CLUSTER.restored().revision())?.saturating_add_unsigned(restore.revision_bump()))
            }
            _ => restore_plan::revision_after_restore(prior),
        });

        let prior_servers = self.prior_cluster.iter().flat_map(|prior| prior.cluster.servers.keys());
        let earlier_servers = self.prior_private.servers_removed_by_updates.iter().chain(prior_servers);
        private.servers_removed_by_updates =
            earlier_servers.filter(|name| state.get(CLUSTER.servers()).entry(name).is_null()).cloned().collect();
        private
    }
}

/// Completes `restored`, `founders` and `founding` from the outcome of the loop.
fn set_bootstrap_attributes(state: &mut Value, prior: &Value, outcome: &Outcome) {
    if state.get(CLUSTER.restored()).is_unknown() {
        let restored = match &outcome.bootstrap_snapshot {
            Some(snapshot) => restore_plan::restored_attribute_value(snapshot.snapshot_info()),
            None => Value::Null,
        };
        state.set(CLUSTER.restored(), restored);
    }
    if state.get(CLUSTER.founders()).is_unknown() {
        let initial_members = match &outcome.initial_members {
            Some(names) => Value::List(names.iter().map(|name| name.as_str().into()).collect()),
            None => prior.get(CLUSTER.founders()).clone(),
        };
        state.set(CLUSTER.founders(), initial_members);
    }
    set_applied_bootstrap_phase(state, outcome);
}

/// Fills in the planned values that only the apply can generate: the token, which is also set in `cluster`, the CAs,
/// the series, and the time of an empty bootstrap.
fn generate_token_and_cas(mut planned: Value, cluster: &mut ClusterModel) -> Result<Value, Diagnostic> {
    if cluster.token.is_none() {
        cluster.token = Some(random_hex_token()?.as_str().into());
    }
    planned.set(CLUSTER.token(), cluster.token().as_str());
    restore_plan::record_empty_bootstrap_time(&mut planned);
    snapshot_series::draw_if_unknown(&mut planned)?;
    let ca_error = |error: &dyn std::fmt::Display| Diagnostic::error("The CAs could not be created", error.to_string());
    let name = ClusterName::parse(&cluster.name).map_err(|error| ca_error(&error))?;
    certificate_authorities::generate_unknown_cas(&mut planned, &name).map_err(|error| ca_error(&error))?;
    Ok(planned)
}
