//! The create or update of a k3s cluster, step by step.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;

use super::etcd_member_checks::check_no_voter_is_missing_from_state;
use super::member_addresses::{kept_address_warnings, resolve_final_member_addresses};
use super::warnings;
use super::{
    K3sClusterResource, agent_token, decode_cluster, diagnostics, nft_rule_digests, server_removal,
    set_computed_attributes,
};
use crate::backend::k3s::cluster::cleanup::K3sClusterCleanup;
use crate::backend::k3s::cluster::reconcile::K3sClusterBackend;
use crate::blocks::ownership::bootstrap_status::{bootstrapped_per_state, set_applied_bootstrap_phase};
use crate::blocks::ownership::cluster_shrink_warnings;
use crate::config::model::bootstrap_phase::PHASE_NEEDS_NEW_PERMITS;
use crate::config::model::cluster::unwritten_server_warning_dedup_key;
use crate::config::model::failed_update_state::restore_entries_of_failed_servers;
use crate::config::model::preflight::servers_needing_preflight;
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::model::random::random_hex_token;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::reconcile::cleanup::{CleanupOutcome, servers_still_in_cluster};
use crate::core::reconcile::cluster::{ReconcileClusterOutcome, reconcile_cluster};
use crate::plugin::block::{ApplyRequest, ApplyResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

type Outcome = ReconcileClusterOutcome<Infallible>;

impl K3sClusterResource {
    pub(super) async fn create_or_update(&self, request: ApplyRequest, connect_timeout: Duration) -> ApplyResponse {
        match self.apply_plan(&request, connect_timeout).await {
            Ok(response) => response,
            Err(errors) => ApplyResponse::unchanged(request.prior, request.private, errors),
        }
    }

    /// Changes the servers, and builds the new state. After `Err`, the prior state stays.
    async fn apply_plan(
        &self,
        request: &ApplyRequest,
        connect_timeout: Duration,
    ) -> Result<ApplyResponse, Diagnostics> {
        let connections = &*self.connections;
        let prior = &request.prior;
        let mut state = generate_ids_and_token(request.planned.clone())?;
        let mut diagnostics = Diagnostics::new();
        let Some(planned_cluster) = decode_cluster(&state, prior.get(K3S_CLUSTER.addresses()), &mut diagnostics) else {
            return Err(diagnostics);
        };
        let mut prior_cluster = server_removal::decode_prior_state(prior)?;
        if let Some(prior_cluster) = &mut prior_cluster {
            prior_cluster.use_working_routes(connections, &planned_cluster.cluster.servers, connect_timeout).await;
        }
        let old_cluster = prior_cluster.as_ref().map(|prior| &prior.decoded_cluster);

        let (new_cluster, readdressed_servers) = match old_cluster {
            Some(old_cluster) => {
                resolve_final_member_addresses(connections, old_cluster, planned_cluster, &state, connect_timeout)
                    .await?
            }
            None => (planned_cluster, BTreeSet::new()),
        };
        set_computed_attributes(&mut state, &new_cluster);
        if let Some(prior_cluster) = &prior_cluster
            && prior.get(K3S_CLUSTER.rules()) != state.get(K3S_CLUSTER.rules())
            && let Some(refusal) = check_no_voter_is_missing_from_state(connections, prior_cluster, &new_cluster).await
        {
            return Err(refusal.into());
        }

        let mut backend = K3sClusterBackend {
            prior_cluster_cleanup: K3sClusterCleanup {
                connections,
                is_bootstrapped_if_known: bootstrapped_per_state(prior),
                cluster: &old_cluster.unwrap_or(&new_cluster).cluster,
                cluster_lives_on: true,
                connect_timeout,
            },
            prior_cluster: prior_cluster.as_ref(),
            desired_cluster: &new_cluster,
            servers_with_changed_location: servers_needing_preflight(prior, &state).filter(|_| !prior.is_null()),
            readdressed_servers,
            failed_pre_write_check: OnceLock::new(),
            last_observations: Mutex::default(),
        };
        let outcome = self.reconcile(&mut backend, prior, connect_timeout).await?;

        diagnostics.append(set_applied_rules(&mut state, &request.planned, &backend));
        diagnostics.append(diagnostics::per_server_diagnostics(&new_cluster.cluster, &outcome));
        set_applied_bootstrap_phase(&mut state, &outcome);
        if let Some(old_cluster) = old_cluster {
            diagnostics.append(kept_address_warnings(old_cluster, &new_cluster));
            old_cluster.remove_ssh_links(connections, connect_timeout, |server| is_cleaned_up(&outcome, server)).await;
        }
        if !prior.is_null() {
            restore_failed_servers(&mut state, prior, &outcome);
        }

        let unwritten_servers = outcome.unreachable_servers.into_keys().collect();
        Ok(ApplyResponse {
            state,
            private: ClusterPrivateState::with_unwritten_peer_addresses(unwritten_servers).encode(),
            diagnostics,
        })
    }

    /// Runs the cluster loop, and closes the SSH links of the servers that it has removed.
    async fn reconcile(
        &self,
        backend: &mut K3sClusterBackend<'_>,
        prior: &Value,
        connect_timeout: Duration,
    ) -> Result<Outcome, Diagnostics> {
        let cluster = &backend.desired_cluster.cluster;
        let needs_new_permits = prior.known(K3S_CLUSTER.founding()) == Some(PHASE_NEEDS_NEW_PERMITS);
        let change = backend.to_cluster_change(needs_new_permits);
        let session = self.connections.cluster_session(cluster.id());
        let outcome = reconcile_cluster(&*backend, &session, &change, connect_timeout).await;
        if let Some(loop_error) = &outcome.error {
            let errors = diagnostics::reconcile_errors(
                backend.prior_cluster_cleanup.cluster,
                cluster,
                loop_error,
                &backend.readdressed_servers,
                backend.failed_pre_write_check.take(),
            );
            return Err(cluster_shrink_warnings::add_voter_count_to_errors(errors, &session, cluster.servers.len()));
        }

        let remaining_servers = servers_still_in_cluster(&outcome.removed_server_cleanup_outcomes);
        backend.close_ssh_links_of_removed_servers(&remaining_servers).await;
        for name in outcome.unreachable_servers.keys() {
            session.once_per_run.mark_reported_if_first_in_run(&unwritten_server_warning_dedup_key(name));
        }
        Ok(outcome)
    }
}

/// Fills in `id`, `token` and `agent_token_id` where the plan left them unknown.
fn generate_ids_and_token(mut planned: Value) -> Result<Value, Diagnostic> {
    for field in [K3S_CLUSTER.id().untyped(), K3S_CLUSTER.token().untyped()] {
        if planned.get(field).is_unknown() {
            planned.set(field, Value::from(random_hex_token()?));
        }
    }
    agent_token::generate_token_id(&mut planned)?;
    Ok(planned)
}

/// Sets `rules`, and returns a warning for each server that could not take the rules for pods.
fn set_applied_rules(state: &mut Value, planned: &Value, backend: &K3sClusterBackend<'_>) -> Diagnostics {
    let servers_without_rules = backend.servers_unable_to_take_pod_nft_rules();
    let planned_digests = planned.get(K3S_CLUSTER.rules());
    let digests = nft_rule_digests::applied_digests(planned_digests, backend.desired_cluster, &servers_without_rules);
    state.set(K3S_CLUSTER.rules(), digests);
    servers_without_rules.iter().map(|(server, reason)| warnings::k3s_no_rules_for_pods(server, reason)).collect()
}

fn is_cleaned_up(outcome: &Outcome, server: &str) -> bool {
    outcome.removed_server_cleanup_outcomes.iter().any(|(name, cleanup)| {
        name == server && matches!(cleanup, CleanupOutcome::Ran(report) if report.is_fully_cleaned())
    })
}

/// Puts the prior entries of servers that were not written to or not removed back, so that the next plan retries them.
fn restore_failed_servers(state: &mut Value, prior: &Value, outcome: &Outcome) {
    let remaining_servers = servers_still_in_cluster(&outcome.removed_server_cleanup_outcomes);
    let failed_servers = outcome.write_failures_by_server.keys().cloned().collect();
    restore_entries_of_failed_servers(state, prior, &[K3S_CLUSTER.rules()], &failed_servers, &remaining_servers);

    // A failed write does not take back a server's new address.
    let address_fields = [K3S_CLUSTER.addresses(), K3S_CLUSTER.urls()];
    restore_entries_of_failed_servers(state, prior, &address_fields, &BTreeSet::new(), &remaining_servers);
}
