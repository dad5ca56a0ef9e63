//! The create or update of a k3s server.

use super::state::state_after_apply;
use super::warnings;
use super::{DecodedK3sServer, K3sServerResource, decode_server, diagnostics, plan, rotated_token, state};
use crate::backend::k3s::server::apply_context::{K3sServerApplyContext, K3sServerApplyOutcome};
use crate::backend::k3s::server::config_files::K3sServerModel;
use crate::backend::k3s::server::errors::K3sApplyError;
use crate::backend::k3s::server::k3s_server_key_in_process;
use crate::blocks::ownership::member_apply_request::MemberApplyRequest;
use crate::blocks::ownership::{change_order_refusals, cluster_shrink_warnings};
use crate::config::schema::download_password;
use crate::config::schema::k3s::K3S_SERVER;
use crate::core::reconcile::deadline::{Deadline, TimeLimit};
use crate::fleet::members::warnings as member_warnings;
use crate::host::Secret;
use crate::plugin::block::{ApplyRequest, ApplyResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

impl K3sServerResource {
    pub(super) async fn create_or_update(&self, request: ApplyRequest, timeout: TimeLimit) -> ApplyResponse {
        let request = match MemberApplyRequest::new(&self.connections, request) {
            Ok(request) => request,
            Err(response) => return *response,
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

        let token = match server_token(prior, config) {
            Ok(token) => token,
            Err(error) => return request.failure_response(error.into()),
        };
        let agent_token = config.known(K3S_SERVER.cluster().agent_token()).map(Secret::from);
        let checksum = [prior, planned].into_iter().find_map(|block| block.known(K3S_SERVER.binary_sha256()));
        let mut context = K3sServerApplyContext {
            connections: &self.connections,
            server: &decoded.server,
            topology: &decoded.topology,
            member_address_translation: decoded.address_translation.as_ref(),
            embedded_etcd_as_cluster_model: &decoded.embedded_etcd_as_cluster_model,
            rendered_k3s_config: &decoded.config_file_text,
            server_token: token.as_ref(),
            agent_token: agent_token.as_ref(),
            prior_and_planned_cluster_size: change_order_refusals::prior_and_planned_cluster_size(prior, planned),
            deadline: Deadline::start(timeout, &self.connections.cluster_session(decoded.server.cluster.id()).progress),
            db_size_at_join: std::sync::OnceLock::new(),
            start_creates_flannel: std::sync::OnceLock::new(),
            ownership_claim: &request.ownership_claim,
            prior_version: prior.known(K3S_SERVER.running_version()),
            expected_binary_path_and_checksum: planned.known(K3S_SERVER.binary()).zip(checksum),
            planned_restart: plan::planned_restart(prior, planned),
        };
        let resource_key = k3s_server_key_in_process(decoded.server.cluster.id(), &decoded.server.server);
        let result = request.run_while_recorded_as_owner(resource_key, Box::pin(context.run()), Result::is_ok).await;
        match result {
            Ok(outcome) => success_response(&request, &decoded, &outcome),
            Err(error) => self.postpone_or_fail(&request, &decoded.server, &error),
        }
    }

    /// The response to a failed apply. An update that did not reach its server only warns, if it can wait.
    fn postpone_or_fail(
        &self,
        request: &MemberApplyRequest<'_>,
        model: &K3sServerModel,
        error: &K3sApplyError,
    ) -> ApplyResponse {
        let K3sServerModel { cluster, server, .. } = model;
        if error.own_server_is_unreachable()
            && !self.connections.is_stop_requested()
            && let Some(state) = state::state_if_update_can_be_postponed(&request.prior_state, &request.planned_state)
        {
            let error = error.to_string();
            let warning = warnings::member_not_changed(server, error);
            return ApplyResponse {
                state,
                diagnostics: request.postponed_change_warning(cluster.id(), server, warning),
                private: request.ownership_claim.private_state().encode(),
            };
        }

        let errors = diagnostics::apply_error_diagnostic(model, error).into();
        let session = self.connections.cluster_session(cluster.id());
        request.failure_response(cluster_shrink_warnings::add_voter_count_to_errors(
            errors,
            &session,
            cluster.servers.len(),
        ))
    }
}

/// The cluster's token from the configuration. Only a create fails without one.
fn server_token(prior: &Value, config: &Value) -> Result<Option<Secret>, Diagnostic> {
    let token = rotated_token::configured_token(config);
    if token.is_none() && prior.is_null() {
        let detail =
            "The etcd_k3s_cluster does not store its token, so set the token in `token_wo` of this etcd_k3s_server.";
        return Err(Diagnostic::error("The cluster's token is missing", detail).at(K3S_SERVER.token_wo()));
    }
    Ok(token.map(Secret::from))
}

fn success_response(
    request: &MemberApplyRequest<'_>,
    decoded: &DecodedK3sServer,
    outcome: &K3sServerApplyOutcome,
) -> ApplyResponse {
    let mut diagnostics = Diagnostics::new();
    let servers = &outcome.servers_with_unverified_connections;
    if !servers.is_empty() {
        diagnostics.push(member_warnings::connections_not_verified(servers));
    }
    ApplyResponse {
        state: state_after_apply(request.planned_state.clone(), decoded, outcome),
        private: request.ownership_claim.private_state().encode(),
        diagnostics,
    }
}
