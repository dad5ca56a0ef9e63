//! `etcd_k3s_cluster`: the shared token and member addresses of a k3s cluster. It installs the address translation on
//! every server. For a new cluster, it also leaves a bootstrap permit on one server.

mod agent_token;
mod apply;
mod bootstrap_status;
mod diagnostics;
mod etcd_member_checks;
mod import;
mod lost_token;
mod member_addresses;
mod nft_rule_digests;
mod option_defaults;
mod plan;
mod refresh;
pub(crate) mod refusals;
mod schema;
mod server_removal;
pub(crate) mod warnings;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::backend::k3s::cluster::cleanup::{K3sClusterCleanup, find_service_using_translation};
use crate::backend::k3s::cluster::{DecodedK3sCluster, OBSERVE_CONNECT_TIMEOUT};
use crate::blocks::ownership::bootstrap_status::bootstrapped_per_state;
use crate::blocks::ownership::rebootstrap_protection;
use crate::config::model::k3s::{self, K3sClusterModel, KUBERNETES_API_PORT};
use crate::config::model::mocked_ports::cluster_without_mocked_ports;
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::config::schema::timeouts;
use crate::core::reconcile::cleanup::clean_up_all_servers;
use crate::core::topology::K3sAddressTranslation;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::unreachable;
use crate::fleet::ssh_links;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::{ConversionError, Value, from_value};

const DEFAULT_APPLY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct K3sClusterResource {
    connections: Arc<Connections>,
}

impl K3sClusterResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    /// Removes the cluster from all its servers, unless a service still needs the address translation.
    async fn clean_up(&self, cluster: &K3sClusterModel, prior: &Value, connect_timeout: Duration) -> Diagnostics {
        if let Some(service) = find_service_using_translation(&self.connections, cluster, connect_timeout).await {
            return diagnostics::translation_still_in_use_error(service).into();
        }
        let backend = K3sClusterCleanup {
            connections: &self.connections,
            is_bootstrapped_if_known: bootstrapped_per_state(prior),
            cluster,
            cluster_lives_on: false,
            connect_timeout,
        };
        let cleanups = clean_up_all_servers(&backend, &cluster.servers.keys().cloned().collect()).await;
        server_removal::cleanup_diagnostics(cluster, &cleanups)
    }
}

fn decode_model(block: &Value) -> Result<K3sClusterModel, ConversionError> {
    from_value(&block.unknown_as_null())
}

fn decode_cluster(
    block: &Value,
    assigned_addresses: &Value,
    diagnostics: &mut Diagnostics,
) -> Option<DecodedK3sCluster> {
    let topology = k3s::topology(block, &Path::root(), diagnostics)?;
    let member_address_translation = if k3s::has_embedded_etcd(block)? {
        Some(k3s::build_virtual_address_translation(block, &topology, assigned_addresses, &Path::root(), diagnostics)?)
    } else {
        None
    };
    match decode_model(block) {
        Ok(cluster) => Some(DecodedK3sCluster {
            embedded_etcd_as_cluster_model: cluster.embedded_etcd_as_cluster_model(),
            pod_address_translation: (member_address_translation.is_none()
                && cluster.has_nodes_in_several_networks(&topology))
            .then(|| K3sAddressTranslation::for_external_datastore(&topology, &k3s::join_ports_or_default(block))),
            cluster,
            topology,
            member_address_translation,
        }),
        Err(error) => {
            diagnostics.push(Diagnostic::error("The cluster can't be read", error.to_string()));
            None
        }
    }
}

/// Sets the attributes that are computed from the servers: `addresses`, `rules`, `links` and `urls`.
fn set_computed_attributes(block: &mut Value, decoded: &DecodedK3sCluster) {
    block.set(K3S_CLUSTER.addresses(), member_addresses::addresses_attribute_value(decoded));
    block.set(K3S_CLUSTER.rules(), nft_rule_digests::desired_digests(decoded));
    block.set(K3S_CLUSTER.links(), ssh_links::links_attribute_value(&decoded.topology));
    let urls = decoded.topology.servers().iter().filter(|(_, server)| !server.outbound_only).map(|(name, server)| {
        let address = server.public_ip().unwrap_or(server.private_address);
        (name.to_string(), Value::from(format!("https://{}", SocketAddr::new(address, KUBERNETES_API_PORT))))
    });
    block.set(K3S_CLUSTER.urls(), Value::Map(urls.collect()));
}

impl Resource for K3sClusterResource {
    fn name(&self) -> &'static str {
        "etcd_k3s_cluster"
    }

    fn schema(&self) -> Schema {
        schema::schema()
    }

    fn upgrade_state(&self, _version: i64, state: serde_json::Value) -> Result<serde_json::Value, Diagnostic> {
        Ok(nft_rule_digests::upgrade_v0_state(state))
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
        if let Some(topology) = k3s::topology(&cluster_without_mocked_ports(config), &Path::root(), &mut diagnostics)
            && k3s::has_embedded_etcd(config) == Some(true)
        {
            // Only the plan knows the pool of an existing cluster. No server has an address in this one.
            let mut config = config.clone();
            if config.get(K3S_CLUSTER.pool()).is_null() {
                config.set(K3S_CLUSTER.pool(), "0.0.0.0/24");
            }
            k3s::build_virtual_address_translation(&config, &topology, &Value::Null, &Path::root(), &mut diagnostics);
        }
        if !config.get(K3S_CLUSTER.token()).is_null() && !config.get(K3S_CLUSTER.token_wo()).is_null() {
            let detail = "Set only one of `token` and `token_wo`.";
            diagnostics.push(Diagnostic::error("Both token and token_wo are set", detail).at(K3S_CLUSTER.token_wo()));
        }
        diagnostics.extend(agent_token::validate(config));
        diagnostics
    }

    async fn plan(&self, _context: &Context, mut request: PlanRequest) -> PlanResponse {
        if request.config.get(K3S_CLUSTER.pool()).is_null() && request.prior.get(K3S_CLUSTER.pool()).is_null() {
            request.planned.set(K3S_CLUSTER.pool(), k3s::DEFAULT_VIRTUAL_ADDRESS_POOL);
        }
        let mut refusals = self.connections.check_ssh_settings_of_cluster(&request.config);
        if request.prior.is_null() {
            refusals.extend(lost_token::check_create(&self.connections, &request.config));
        }
        let mut response = self.make_plan(request).await;
        response.diagnostics.append(refusals);
        response
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        let private =
            ClusterPrivateState::reencode_with_allow_unreachable(&private, self.connections.allows_unreachable());
        let mut diagnostics = rebootstrap_protection::record_and_check_planned_delete(
            &self.connections,
            rebootstrap_protection::K3S_RESOURCE_TYPES,
            prior,
        );
        diagnostics.extend(lost_token::check_delete(&self.connections, prior));
        (private, diagnostics)
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        let unwritten_servers = ClusterPrivateState::decode(&request.private).servers_with_unwritten_peer_addresses;
        let (state, diagnostics) = self.refresh(request.state, &unwritten_servers).await;
        ReadResponse { state, private: request.private, diagnostics }
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout = timeouts::valid_timeout_or_default(
            &request.planned,
            K3S_CLUSTER.timeouts().create(),
            DEFAULT_APPLY_TIMEOUT,
        );
        rebootstrap_protection::mark_applied_in_run_notes(rebootstrap_protection::K3S_RESOURCE_TYPES, &request.planned);
        self.create_or_update(request, timeout).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout = timeouts::valid_timeout_or_default(
            &request.planned,
            K3S_CLUSTER.timeouts().update(),
            DEFAULT_APPLY_TIMEOUT,
        );
        self.create_or_update(request, timeout).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let connect_timeout = timeouts::valid_timeout_or_default(
            &request.prior,
            K3S_CLUSTER.timeouts().delete(),
            OBSERVE_CONNECT_TIMEOUT,
        );
        let allows_unreachable = ClusterPrivateState::decode(&request.private).delete_plan_allowed_unreachable;
        if let Some(refusal) =
            unreachable::refuse_delete_if_unreachable(&self.connections, &request.prior, allows_unreachable).await
        {
            return ApplyResponse::unchanged(request.prior, request.private, refusal.into());
        }
        rebootstrap_protection::mark_applied_in_run_notes(rebootstrap_protection::K3S_RESOURCE_TYPES, &request.prior);

        let diagnostics = match decode_model(&request.prior) {
            Ok(cluster) => self.clean_up(&cluster, &request.prior, connect_timeout).await,
            Err(error) => Diagnostic::error("The state of the cluster can't be read", error.to_string()).into(),
        };
        if !diagnostics.has_errors()
            && let Ok(Some(prior_cluster)) = server_removal::decode_prior_state(&request.prior)
        {
            prior_cluster.decoded_cluster.remove_ssh_links(&self.connections, connect_timeout, |_| true).await;
        }
        ApplyResponse::for_delete(request.prior, request.private, diagnostics)
    }
}
