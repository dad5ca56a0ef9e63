//! `etcd_k3s_server`: k3s on one server, with embedded etcd or with an external datastore.

mod agent_join_token;
mod cluster_wide_options;
mod diagnostics;
mod health_checks;
mod import;
mod local_volume_warnings;
mod ownership;
mod plan;
pub(crate) mod refusals;
mod schema;
mod state;
pub(crate) mod warnings;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

use crate::backend::k3s::server::apply_context::K3sServerApplyContext;
use crate::backend::k3s::server::config_files::K3sServerModel;
use crate::backend::k3s::server::removal::K3sServerRemoval;
use crate::backend::k3s::server::{config_files, install, k3s_server_key_in_process};
use crate::backend::k3s::server_queries::query_versions_and_tokens;
use crate::blocks::import::import_id;
use crate::blocks::ownership::member_apply_request::MemberApplyRequest;
use crate::blocks::ownership::{change_order_refusals, cluster_shrink_warnings};
use crate::config::distribution_wording::Distribution;
use crate::config::field::Field;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::k3s::KUBERNETES_API_PORT;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::service_attribute::ServiceState;
use crate::config::model::{k3s as cluster_model, member_move_refusal};
use crate::config::schema::k3s::{K3S_CLUSTER, K3S_SERVER};
use crate::config::schema::{download_password, timeouts};
use crate::core::membership::k3s::tokens::{self, TokenFingerprint};
use crate::core::membership::k3s::versions::check_upgrade;
use crate::core::membership::leaving::DeleteReason;
use crate::core::membership::terraform_object_id::is_superseded_by_newer_object;
use crate::core::topology::{K3sAddressTranslation, Topology};
use crate::fleet::members::member_removal::DeleteRequest;
use crate::fleet::members::ownership_claim::MemberOwner;
use crate::fleet::members::warnings::MemberWarning;
use crate::fleet::servers::clock_skew;
use crate::fleet::servers::connections::{ConnectMode, Connections};
use crate::fleet::servers::unreachable;
use crate::host::Secret;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::{Value, from_value};
use ownership::RESOURCE_TYPE;
use plan::plan_computed_attributes;
use state::{state_after_apply, write_observed_attributes};
use warnings::Warning;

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

    async fn create_or_update(&self, request: ApplyRequest, timeout: Duration) -> ApplyResponse {
        let request = match MemberApplyRequest::new(&self.connections, request) {
            Ok(request) => request,
            Err(refused) => return *refused,
        };
        let prior = &request.prior_state;
        let planned = &request.planned_state;
        let config = &request.config;
        let mut diagnostics = Diagnostics::new();
        let Some(mut decoded) = decode_server(planned, &mut diagnostics) else {
            diagnostics.push(Diagnostic::error(
                "The plan of the k3s server can't be read",
                "A value of the k3s server is still unknown during the apply.",
            ));
            return request.failure_response(diagnostics);
        };
        if let Some(install) = &mut decoded.server.install {
            download_password::insert_password_into_url(&mut install.url, config.get(K3S_SERVER.install()));
        }
        let given = [
            config.get(K3S_SERVER.token_wo()),
            config.get(K3S_SERVER.cluster().token()),
        ];
        let token = given.iter().find_map(|token| token.as_str()).map(Secret::from);
        if token.is_none() && prior.is_null() {
            let detail = "The etcd_k3s_cluster does not store its token, so set the token in `token_wo` of this etcd_k3s_server.";
            return request.failure_response(
                Diagnostic::error("The cluster's token is missing", detail)
                    .at(K3S_SERVER.token_wo())
                    .into(),
            );
        }
        let agent_token = config.known(K3S_SERVER.cluster().agent_token()).map(Secret::from);
        let checksum = [prior, planned]
            .into_iter()
            .find_map(|block| block.known(K3S_SERVER.binary_sha256()));
        let mut member_apply = K3sServerApplyContext {
            connections: &self.connections,
            server: &decoded.server,
            topology: &decoded.topology,
            member_address_translation: decoded.address_translation.as_ref(),
            embedded_etcd_as_cluster_model: &decoded.embedded_etcd_as_cluster_model,
            rendered_k3s_config: &decoded.config_file_text,
            server_token: token.as_ref(),
            agent_token: agent_token.as_ref(),
            prior_and_planned_cluster_size: change_order_refusals::prior_and_planned_cluster_size(prior, planned),
            deadline: Instant::now() + timeout,
            ownership_claim: &request.ownership_claim,
            prior_version: prior.known(K3S_SERVER.running_version()),
            expected_binary_path_and_checksum: planned.known(K3S_SERVER.binary()).zip(checksum),
            planned_restart: plan::planned_restart(prior, planned),
        };
        let entity = k3s_server_key_in_process(decoded.server.cluster.id(), &decoded.server.server);
        let (state, diagnostics) = match request
            .run_while_recorded_as_owner(entity, Box::pin(member_apply.run()), Result::is_ok)
            .await
        {
            Ok(up) => {
                let servers = &up.servers_with_unverified_connections;
                let warning =
                    (!servers.is_empty()).then(|| MemberWarning::PeerConnectionsNotVerified { servers }.into());
                (
                    state_after_apply(planned.clone(), &decoded, &up),
                    warning.into_iter().collect(),
                )
            }
            Err(error) => {
                let may_wait = error.own_server_is_unreachable() && !self.connections.is_stop_requested();
                let Some(state) = state::state_if_update_can_be_postponed(prior, planned).filter(|_| may_wait) else {
                    let cluster = &decoded.server.cluster;
                    let error = diagnostics::apply_error_diagnostic(&decoded.server, &error);
                    let session = self.connections.cluster_session(cluster.id());
                    return request.failure_response(cluster_shrink_warnings::add_voter_count_to_errors(
                        error.into(),
                        &session,
                        cluster.servers.len(),
                    ));
                };
                let server = &decoded.server.server;
                let error = error.to_string();
                let warning = Warning::UpdatePostponed { server, error }.into();
                (
                    state,
                    request.postponed_change_warning((decoded.server.cluster.id(), server), warning),
                )
            }
        };
        ApplyResponse {
            state,
            private: request.ownership_claim.private_state().encode(),
            diagnostics,
        }
    }

    async fn refresh(&self, mut state: Value, private: &[u8]) -> (Value, Diagnostics) {
        let mut diagnostics = Diagnostics::new();
        let Some(decoded) = decode_server(&state, &mut diagnostics) else {
            return (state, diagnostics);
        };
        state.set(K3S_SERVER.private_url(), decoded.private_api_url.as_str());
        let name = &decoded.server.server;
        let unknown = |error: &dyn std::fmt::Display| {
            let error = error.to_string();
            Diagnostics::from(Diagnostic::from(Warning::MemberNotObserved { server: name, error }))
        };
        let Some(server) = decoded.server.cluster.servers.get(name) else {
            return (state, diagnostics);
        };
        let host = match self
            .connections
            .connect(server, REFRESH_TIMEOUT, ConnectMode::FailFast)
            .await
        {
            Ok(host) => host,
            Err(error) => {
                let cluster = &decoded.server.cluster;
                let named = (cluster.name.as_str(), cluster.id(), &cluster.servers);
                return (
                    state,
                    unreachable::member_unreachable_diagnostics(&self.connections, named, name, &error).await,
                );
            }
        };
        let binary = decoded.server.binary.clone().unwrap_or_default();
        let observed = match install::observe_installation(&host, &decoded.server, &binary).await {
            Ok(observed) => observed,
            Err(error) => return (state, unknown(&error)),
        };
        if observed.was_never_installed() {
            return (Value::Null, diagnostics);
        }
        write_observed_attributes(&mut state, &decoded, &observed);
        if observed.is_running() && observed.binary_checksum_differs(decoded.server.binary_sha256.as_deref()) {
            ServiceState::RestartPending.set_as_service_attribute_of(&mut state);
            diagnostics.push(health_checks::replaced_binary_warning(&decoded.server));
        } else if let Some(checksum) = &observed.binary_checksum {
            // The next start runs the binary that is on the server.
            state.set(K3S_SERVER.binary_sha256(), checksum.as_str());
        }
        state.set(K3S_SERVER.binary(), observed.binary_path.clone());
        state.set(K3S_SERVER.configuration(), observed.config_file_contents.clone());
        // A damaged binary reports no version. The data is still that of the version that ran last, which the apply
        // installs again.
        if let Some(version) = observed.binary_version.as_ref().filter(|version| *version != "unknown") {
            state.set(K3S_SERVER.running_version(), version.as_str());
        }
        let rotated = tokens::configured_token_differs_from_stored(
            name,
            &query_versions_and_tokens(&self.connections, &decoded.server.cluster).await,
        );
        if rotated
            && self
                .connections
                .cluster_session(decoded.server.cluster.id())
                .once_per_run
                .mark_reported_if_first_in_run("rotated token")
        {
            diagnostics.push(Warning::TokenRotated.into());
        }
        let (flannel_differs, of_flannel) = health_checks::flannel_restart_need_and_warning(&decoded, &observed);
        diagnostics.extend(
            [
                of_flannel,
                health_checks::certificate_expiry_warning(&decoded, &observed),
            ]
            .into_iter()
            .flatten(),
        );
        if observed.restart_pending
            || rotated
            || flannel_differs
            || (observed.needs_restart_to_renew_certs() && observed.expired_certificates.is_empty())
        {
            ServiceState::RestartPending.set_as_service_attribute_of(&mut state);
        }
        if observed.etcd_member_was_removed {
            ServiceState::MemberRemovedOutsideTerraform.set_as_service_attribute_of(&mut state);
        }
        if is_superseded_by_newer_object(
            PrivateState::decode(private).terraform_object_id.as_ref(),
            observed.owning_terraform_object.as_ref(),
        ) {
            ServiceState::OwnedByOtherTerraformObject.set_as_service_attribute_of(&mut state);
        }
        diagnostics.append(self.check_health(&mut state, &decoded, &host, &observed).await);
        let far_off = clock_skew::clock_skew_warning(&self.connections, decoded.server.cluster.id(), &host, name).await;
        diagnostics.extend(far_off);
        (state, diagnostics)
    }
}

/// Decodes a plan or state of a k3s server. `None` if a needed value is unknown, or if errors were added to
/// `diagnostics`.
fn decode_server(block: &Value, diagnostics: &mut Diagnostics) -> Option<DecodedK3sServer> {
    let cluster = block.get(K3S_SERVER.cluster());
    let at = K3S_SERVER.cluster().to_path();
    let topology = cluster_model::topology(cluster, &at, diagnostics)?;
    let address_translation = match cluster_model::has_embedded_etcd(cluster)? {
        true => {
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
                &at,
                diagnostics,
            )?)
        }
        false => None,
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
    let (_, place) = match topology.find_server(&server.server) {
        Ok(found) => found,
        Err(error) => {
            diagnostics.push(Diagnostic::error("No such server", error.to_string()).at(K3S_SERVER.server()));
            return None;
        }
    };
    let [api_url, private_api_url] = [
        place.public_ip().unwrap_or(place.private_address),
        place.private_address,
    ]
    .map(|address| format!("https://{}", std::net::SocketAddr::new(address, KUBERNETES_API_PORT)));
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

#[async_trait]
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
        let (mut planned, mut diagnostics) = plan_computed_attributes(&request.prior, request.planned);
        // A planned server means that its cluster stays.
        if let Some(id) = planned.known(K3S_SERVER.cluster().id()) {
            self.connections
                .cluster_session(id)
                .shared_plan_info
                .record_plan_keeps_cluster();
        }
        let config = &request.config;
        let cluster = request.config.get(K3S_SERVER.cluster());
        let token_not_stored = cluster.as_map().is_some() && cluster.get(K3S_CLUSTER.token()).is_null();
        if token_not_stored || !config.get(K3S_SERVER.token_wo()).is_null() {
            planned.set(K3S_SERVER.join_token(), Value::Null);
        } else if cluster.known(K3S_CLUSTER.token()).map(TokenFingerprint::from_token)
            != planned.known(K3S_SERVER.join_token()).map(TokenFingerprint::from_token)
        {
            planned.set(K3S_SERVER.join_token(), Value::Unknown);
        }
        diagnostics.extend(agent_join_token::plan_agent_join_token(
            &request.prior,
            &mut planned,
            config,
        ));
        let known = |block: &Value| {
            let needed = [
                K3S_SERVER.server().untyped(),
                K3S_SERVER.install().untyped(),
                K3S_SERVER.config().untyped(),
            ];
            let known = needed.iter().all(|name| block.get(name).is_wholly_known());
            known.then(|| decode_server(block, &mut Diagnostics::new())).flatten()
        };
        diagnostics.append(member_move_refusal::refuse_move_to_other_server(
            self.name(),
            &request.prior,
            &planned,
        ));
        let version = |block: &Value, name: Field<String>| block.known(name).map(install::with_v_prefix);
        if let (Some(from), Some(to)) = (
            version(&request.prior, K3S_SERVER.running_version()),
            version(&planned, K3S_SERVER.version()),
        ) {
            if let Err(refusal) = check_upgrade(&from, &to, cluster.get(K3S_CLUSTER.datastore()).is_null()) {
                diagnostics.push(refusals::version_change_error(&from, &to, &refusal));
            }
            if let (Some(id), Some(warning)) = (
                request.prior.known(K3S_SERVER.cluster().id()),
                health_checks::irreversible_upgrade_warning(&planned, &from, &to),
            ) && self
                .connections
                .cluster_session(id)
                .once_per_run
                .mark_reported_if_first_in_run("no way back")
            {
                diagnostics.push(warning);
            }
        }
        if let Some(now) = known(&planned) {
            let before = known(&request.prior).filter(|before| before.server.cluster.id() == now.server.cluster.id());
            diagnostics.append(cluster_wide_options::check_cluster_wide_options(
                &self.connections,
                before.as_ref(),
                &now,
            ));
            let changes_shared = |before: &DecodedK3sServer| {
                config_files::parse_cluster_wide_options(&before.config_file_text)
                    != config_files::parse_cluster_wide_options(&now.config_file_text)
            };
            if now.server.has_embedded_etcd() && before.as_ref().is_some_and(changes_shared) {
                let session = self.connections.cluster_session(now.server.cluster.id());
                let change = "the options that all servers share";
                diagnostics.extend(change_order_refusals::refuse_server_swap_with_restart(
                    &session,
                    &request.prior,
                    &planned,
                    change,
                ));
            }
            let new_token = agent_join_token::agent_token_differs(&request.prior, config);
            let of_restart = plan::derived_options_restart_warning(&request.prior, &planned, &now, new_token);
            let of_families = plan::dual_stack_error(before.as_ref(), &now);
            diagnostics.extend([of_restart, of_families].into_iter().flatten());
        }
        diagnostics.append(local_volume_warnings::volume_loss_warning_for_plan(
            &request.prior,
            &planned,
        ));
        let (private, twice) =
            RESOURCE_TYPE.check_ownership_for_create_or_keep(&self.connections, &request.prior, request.private);
        diagnostics.append(twice);
        let private = local_volume_warnings::with_keep_data_flag(&request.prior, &planned, private);
        PlanResponse {
            planned,
            requires_replace: Vec::new(),
            private,
            diagnostics,
        }
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        let (private, mut diagnostics) = RESOURCE_TYPE
            .check_ownership_for_delete(&self.connections, prior, &private)
            .await;
        diagnostics.append(local_volume_warnings::volume_loss_warning_for_delete(prior));
        (private.encode(), diagnostics)
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        if let Some(id) = request.state.known(K3S_SERVER.cluster().id()) {
            self.connections
                .cluster_session(id)
                .shared_plan_info
                .record_member_refresh();
        }
        let (state, diagnostics) = self.refresh(request.state, &request.private).await;
        ReadResponse {
            state,
            private: request.private,
            diagnostics,
        }
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout =
            timeouts::valid_timeout_or_default(&request.planned, K3S_SERVER.timeouts().create(), DEFAULT_APPLY_TIMEOUT);
        self.create_or_update(request, timeout).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout =
            timeouts::valid_timeout_or_default(&request.planned, K3S_SERVER.timeouts().update(), DEFAULT_APPLY_TIMEOUT);
        self.create_or_update(request, timeout).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout =
            timeouts::valid_timeout_or_default(&request.prior, K3S_SERVER.timeouts().delete(), DEFAULT_DELETE_TIMEOUT);
        let (planned_cluster_outcome, private) = PrivateState::decode(&request.private).take_cluster_plan_flags();
        let mut diagnostics = Diagnostics::new();
        let cluster = request.prior.get(K3S_SERVER.cluster());
        let allowed = private.has_flag(PrivateFlag::DeletePlanAllowedUnreachable);
        if let Some(refusal) = unreachable::refuse_delete_if_unreachable(&self.connections, cluster, allowed).await {
            diagnostics.push(refusal);
        } else if let Some(mut decoded) = decode_server(&request.prior, &mut diagnostics) {
            if private.has_flag(PrivateFlag::K3sReplacementKeepsData) {
                decoded.server.on_destroy = None;
            }
            let reason = if private.has_flag(PrivateFlag::PlanCreatesResource) {
                DeleteReason::Replacement
            } else {
                DeleteReason::PermanentRemoval
            };
            let owner = match reason {
                DeleteReason::PermanentRemoval => self.determine_owner(&decoded, &private).await,
                DeleteReason::Replacement => MemberOwner::ThisTerraformObject,
            };
            if owner != MemberOwner::ThisTerraformObject {
                let server = &decoded.server.server;
                diagnostics.extend(owner.left_running_warning(Distribution::K3s.member_noun(), server));
                tracing::info!(
                    server,
                    "k3s there belongs to a newer Terraform resource: it stays as it is"
                );
                return ApplyResponse::for_delete(request.prior, Vec::new(), diagnostics);
            }
            let steps = K3sServerRemoval {
                connections: &self.connections,
                server: &decoded.server,
                topology: &decoded.topology,
                member_address_translation: decoded.address_translation.as_ref(),
                embedded_etcd_as_cluster_model: &decoded.embedded_etcd_as_cluster_model,
            };
            let delete = DeleteRequest {
                reason,
                planned_cluster_outcome,
                plan_allows_unreachable: private.has_flag(PrivateFlag::DeletePlanAllowedUnreachable),
                terraform_object_id: private.terraform_object_id.clone(),
                timeout,
            };
            let of_departed = |departed| diagnostics::removal_diagnostic(&decoded.server, departed);
            let run = Box::pin(delete.run(&steps, of_departed));
            diagnostics.append(
                crate::fleet::members::removal_outcome::with_delete_timeout(
                    Distribution::K3s,
                    &decoded.server.server,
                    timeout,
                    run,
                )
                .await,
            );
        }
        let mut object = private.terraform_object_id.clone();
        if private.has_flag(PrivateFlag::PlanCreatesResource)
            && object.is_none()
            && diagnostics.has_errors()
            && let Some(decoded) = decode_server(&request.prior, &mut Diagnostics::new())
        {
            // The plan of a tainted resource does not get its private state.
            object = self.read_owner_recorded_on_server(&decoded).await;
        }
        ApplyResponse::for_delete(
            request.prior,
            PrivateState::with_only_object_id(object).encode(),
            diagnostics,
        )
    }
}
