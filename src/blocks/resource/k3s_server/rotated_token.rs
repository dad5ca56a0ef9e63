//! The plan's warning of a token that was rotated on a server, and not in the configuration.

use super::{K3sServerResource, decode_server, warnings};
use crate::backend::k3s::server_queries::query_versions_and_tokens;
use crate::config::model::service_attribute::ServiceState;
use crate::config::schema::k3s::K3S_SERVER;
use crate::core::membership::k3s::tokens::{TokenMismatch, needs_token_update};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

pub(super) fn configured_token(config: &Value) -> Option<&str> {
    config.known(K3S_SERVER.token_wo()).or(config.known(K3S_SERVER.cluster().token()))
}

impl K3sServerResource {
    /// The refresh marks a rotation as a pending restart, but doesn't get the configuration.
    pub(super) async fn rotated_token_warning(&self, prior: &Value, config: &Value) -> Option<Diagnostic> {
        let token = configured_token(config).filter(|_| ServiceState::RestartPending.is_service_attribute_of(prior))?;
        let model = decode_server(prior, &mut Diagnostics::new())?.server;
        let session = self.connections.cluster_session(model.cluster.id());
        if !session.once_per_run.mark_reported_if_first_in_run("rotated token") {
            return None;
        }
        let servers = query_versions_and_tokens(&self.connections, &model.cluster).await;
        match needs_token_update(Some(token), &model.server, &servers) {
            Err(TokenMismatch::RotatedOnServer(_)) => Some(warnings::token_rotated()),
            _ => None,
        }
    }
}
