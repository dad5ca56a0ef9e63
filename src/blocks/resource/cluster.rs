//! `etcd_cluster`: the settings that the servers of a cluster share. Writes every server's view into its hosts file.
//! For a new cluster, it also leaves a bootstrap permit on each server.

mod advertise_to_clients;
mod apply;
mod bootstrap_status;
mod ca_expiry;
mod ca_rotation_phases;
mod ca_rotation_progress;
mod certificate_authorities;
mod certificate_revocation;
mod default_data_dir;
mod diagnostics;
mod endpoints;
mod extra_client_cas;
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
mod replaced_tokens;
mod restore_plan;
mod schema;
mod snapshot_rollback;
mod snapshot_series;
#[cfg(test)]
mod tests;
mod unfinished_rollback;
pub(crate) mod warnings;

use std::sync::Arc;
use std::time::Duration;

use crate::backend::etcd::cluster::OBSERVE_CONNECT_TIMEOUT;
use crate::backend::etcd::cluster::cleanup::{ClusterCleanup, PriorCluster};
use crate::blocks::ownership::{cluster_destroy_notes, rebootstrap_protection};
use crate::config::model::bootstrap_phase::phase_from_state;
use crate::config::model::cluster as model;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::mocked_ports::cluster_without_mocked_ports;
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::timeouts;
use crate::core::reconcile::cleanup::clean_up_all_servers;
use crate::fleet::members::member_removal::unreached_quorum;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::{original_servers, unreachable};
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::{ConversionError, Value, from_value};

const DEFAULT_APPLY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct ClusterResource {
    connections: Arc<Connections>,
}

impl ClusterResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    /// The members check this too, unless Terraform plans them before they can know that the cluster goes.
    async fn check_servers_for_destroy(&self, state: &Value) -> Option<Diagnostic> {
        let cluster: ClusterModel = from_value(&state.unknown_as_null()).ok()?;
        if !unreached_quorum::is_check_due(&self.connections, cluster.token(), cluster.servers.keys()) {
            return None;
        }
        let topology = model::topology(state, &Path::root(), &mut Diagnostics::new())?;
        unreached_quorum::refuse_plan_of_etcd(&self.connections, cluster, &topology).await
    }
}

/// Decodes a plan or state into the cluster's model, without its CAs. Nothing that this resource writes to the servers
/// depends on them.
fn decode_without_cas(block: &Value) -> Result<ClusterModel, ConversionError> {
    let mut block = block.unknown_as_null();
    block.set(CLUSTER.certificate_authorities(), Value::Null);
    from_value(&block)
}

impl Resource for ClusterResource {
    fn name(&self) -> &'static str {
        "etcd_cluster"
    }

    fn schema(&self) -> Schema {
        schema::schema()
    }

    fn upgrade_state(&self, version: i64, state: serde_json::Value) -> Result<serde_json::Value, Diagnostic> {
        let state = if version == 0 { planned_attributes::upgrade_v0_state(state) } else { state };
        Ok(default_data_dir::upgrade_state(snapshot_series::upgrade_state(state)))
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
        diagnostics.append(extra_client_cas::validate(config));
        diagnostics
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        let refusals = self.connections.check_ssh_settings_of_cluster(&request.config);
        let prior = request.prior.clone();
        let mut response = self.make_plan(request).await;
        original_servers::record_plan(&self.connections, &prior, &response.planned);
        response.diagnostics.append(refusals);
        response
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        cluster_destroy_notes::record_planned_destroy(prior);
        let private =
            ClusterPrivateState::reencode_with_allow_unreachable(&private, self.connections.allows_unreachable());
        let mut diagnostics = rebootstrap_protection::record_and_check_planned_delete(
            &self.connections,
            rebootstrap_protection::ETCD_RESOURCE_TYPES,
            prior,
        );
        diagnostics.extend(Box::pin(self.check_servers_for_destroy(prior)).await);
        (private, diagnostics)
    }

    async fn read(&self, _context: &Context, mut request: ReadRequest) -> ReadResponse {
        cluster_destroy_notes::record_refresh(&request.state);
        original_servers::record_refresh(&self.connections, &request.state);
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
                diagnostics.push(Diagnostic::error("The state of the cluster can't be read", error.to_string()));
                request.state
            }
            (_, None) => request.state,
        };
        ReadResponse { state, private: private.encode(), diagnostics }
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout =
            timeouts::valid_timeout_or_default(&request.planned, CLUSTER.timeouts().create(), DEFAULT_APPLY_TIMEOUT);
        rebootstrap_protection::mark_applied_in_run_notes(
            rebootstrap_protection::ETCD_RESOURCE_TYPES,
            &request.planned,
        );
        cluster_destroy_notes::record_cluster_created(&request.planned);
        apply::create_or_update(&self.connections, request, timeout).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout =
            timeouts::valid_timeout_or_default(&request.planned, CLUSTER.timeouts().update(), DEFAULT_APPLY_TIMEOUT);
        original_servers::forget(&self.connections, &request.prior);
        apply::create_or_update(&self.connections, request, timeout).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let connect_timeout =
            timeouts::valid_timeout_or_default(&request.prior, CLUSTER.timeouts().delete(), OBSERVE_CONNECT_TIMEOUT);
        let allows_unreachable = ClusterPrivateState::decode(&request.private).delete_plan_allowed_unreachable;
        if let Some(refusal) =
            unreachable::refuse_delete_if_unreachable(&self.connections, &request.prior, allows_unreachable).await
        {
            return ApplyResponse::unchanged(request.prior, request.private, refusal.into());
        }
        rebootstrap_protection::mark_applied_in_run_notes(rebootstrap_protection::ETCD_RESOURCE_TYPES, &request.prior);

        let mut diagnostics = Diagnostics::new();
        let topology = model::topology(&request.prior, &Path::root(), &mut diagnostics);
        if let (Ok(cluster), Some(topology)) = (decode_without_cas(&request.prior), topology) {
            let prior_cluster = PriorCluster { cluster, topology, bootstrap_phase: phase_from_state(&request.prior) };
            let backend =
                ClusterCleanup { connections: &self.connections, prior_cluster: &prior_cluster, connect_timeout };
            let servers = prior_cluster.cluster.servers.keys().cloned().collect();
            let cleanups = clean_up_all_servers(&backend, &servers).await;
            diagnostics.append(diagnostics::cleanup_diagnostics(&prior_cluster.cluster.name, &cleanups));
        }
        ApplyResponse::for_delete(request.prior, request.private, diagnostics)
    }
}
