//! `etcd_k3s_server`: k3s on one server, with embedded etcd or with an external datastore.

mod agent_join_token;
mod apply;
mod cluster_wide_options;
mod declared_files;
mod delete;
mod diagnostics;
mod drift;
mod health_checks;
mod import;
mod local_volume_warnings;
mod ownership;
mod plan;
mod plan_steps;
mod refresh;
pub(crate) mod refusals;
mod rotated_token;
mod schema;
mod state;
pub(crate) mod warnings;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::backend::k3s::server::config_files;
use crate::backend::k3s::server::config_files::K3sServerModel;
use crate::blocks::import::import_id;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::k3s as cluster_model;
use crate::config::model::k3s::KUBERNETES_API_PORT;
use crate::config::schema::k3s::{K3S_CLUSTER, K3S_SERVER};
use crate::config::schema::timeouts;
use crate::core::topology::{K3sAddressTranslation, Topology};
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::{Value, from_value};
use ownership::RESOURCE_TYPE;

const DEFAULT_APPLY_TIMEOUT: Duration = Duration::from_secs(600);
const DEFAULT_DELETE_TIMEOUT: Duration = Duration::from_secs(120);
const REFRESH_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a refresh waits for a response from etcd.
const ETCD_QUERY_TIMEOUT: Duration = Duration::from_secs(3);

pub struct K3sServerResource {
    connections: Arc<Connections>,
}

/// A decoded `etcd_k3s_server`: its model, and the values that are derived from it.
struct DecodedK3sServer {
    server: K3sServerModel,
    topology: Topology,
    address_translation: Option<K3sAddressTranslation>,
    embedded_etcd_as_cluster_model: ClusterModel,
    config_file_text: String,
    api_url: String,
    private_api_url: String,
}

impl K3sServerResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }
}

/// Decodes a plan or state of a k3s server. `None` if a needed value is unknown, or if errors were added to
/// `diagnostics`.
fn decode_server(block: &Value, diagnostics: &mut Diagnostics) -> Option<DecodedK3sServer> {
    let cluster = block.get(K3S_SERVER.cluster());
    let cluster_path = K3S_SERVER.cluster().to_path();
    let topology = cluster_model::topology(cluster, &cluster_path, diagnostics)?;
    if [K3S_CLUSTER.wireguard(), K3S_CLUSTER.secrets_encryption()].iter().any(|field| cluster.get(field).is_unknown()) {
        return None;
    }
    let address_translation = if cluster_model::has_embedded_etcd(cluster)? {
        let addresses = cluster.get(K3S_CLUSTER.addresses());
        // Single unknown addresses get placeholders here. `plan_computed_attributes` leaves the values that depend
        // on them unknown.
        if addresses.is_unknown() {
            return None;
        }
        Some(cluster_model::build_virtual_address_translation(
            cluster,
            &topology,
            addresses,
            &cluster_path,
            diagnostics,
        )?)
    } else {
        None
    };
    let mut server: K3sServerModel = match from_value(&block.unknown_as_null()) {
        Ok(server) => server,
        Err(error) => {
            diagnostics.push(Diagnostic::error("The k3s server can't be read", error.to_string()));
            return None;
        }
    };
    // The plan's checks only need to know that the token is new. `plan_computed_attributes` leaves the options unknown.
    if cluster.get(K3S_CLUSTER.agent_token_id()).is_unknown() {
        server.cluster.agent_token_id = Some("new".to_owned());
    }

    let (_, own_server) = match topology.find_server(&server.server) {
        Ok(entry) => entry,
        Err(error) => {
            diagnostics.push(Diagnostic::error("No such server", error.to_string()).at(K3S_SERVER.server()));
            return None;
        }
    };
    let [api_url, private_api_url] =
        [own_server.public_ip().unwrap_or(own_server.private_address), own_server.private_address]
            .map(|address| format!("https://{}", SocketAddr::new(address, KUBERNETES_API_PORT)));
    let config_file_text = config_files::render_config(&server, &topology, address_translation.as_ref())?;
    Some(DecodedK3sServer {
        embedded_etcd_as_cluster_model: server.cluster.embedded_etcd_as_cluster_model(),
        server,
        topology,
        address_translation,
        config_file_text,
        api_url,
        private_api_url,
    })
}

impl Resource for K3sServerResource {
    fn name(&self) -> &'static str {
        "etcd_k3s_server"
    }

    fn schema(&self) -> Schema {
        schema::schema()
    }

    fn identity_attributes(&self) -> Vec<Attribute> {
        import_id::member_identity_attributes()
    }

    fn identity_from_state(&self, state: &Value) -> Value {
        import_id::member_identity_from_state(state)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        self.import_server(&request).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        schema::validate(config)
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        let file_warnings = self.file_change_warnings(&request.prior, &request.planned).await;
        let token_warning = self.rotated_token_warning(&request.prior, &request.config).await;
        let mut response = self.make_plan(request);
        response.diagnostics.extend(token_warning);
        response.diagnostics.append(file_warnings);
        response
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        let (private, mut diagnostics) =
            RESOURCE_TYPE.check_ownership_for_delete(&self.connections, prior, &private).await;
        diagnostics.append(local_volume_warnings::volume_loss_warning_for_delete(prior));
        (private.encode(), diagnostics)
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        if let Some(id) = request.state.known(K3S_SERVER.cluster().id()) {
            self.connections.cluster_session(id).shared_plan_info.record_member_refresh();
        }
        let (state, diagnostics) = self.refresh(request.state, &request.private).await;
        ReadResponse { state, private: request.private, diagnostics }
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout = timeouts::time_limit(&request.planned, K3S_SERVER.timeouts().create(), DEFAULT_APPLY_TIMEOUT);
        self.create_or_update(request, timeout).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout = timeouts::time_limit(&request.planned, K3S_SERVER.timeouts().update(), DEFAULT_APPLY_TIMEOUT);
        self.create_or_update(request, timeout).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout =
            timeouts::valid_timeout_or_default(&request.prior, K3S_SERVER.timeouts().delete(), DEFAULT_DELETE_TIMEOUT);
        self.delete_server(request, timeout).await
    }
}
