//! The refresh of a k3s server.

use super::state::write_observed_attributes;
use super::warnings;
use super::{
    DecodedK3sServer, K3sServerResource, REFRESH_TIMEOUT, declared_files, decode_server, drift, health_checks,
};
use crate::backend::k3s::server::config_files::K3sServerModel;
use crate::backend::k3s::server::install::{self, ObservedK3sInstallation};
use crate::backend::k3s::server_queries::query_versions_and_tokens;
use crate::config::model::private_state::PrivateState;
use crate::config::model::service_attribute::ServiceState;
use crate::config::schema::k3s::K3S_SERVER;
use crate::core::membership::k3s::tokens;
use crate::core::membership::terraform::object_id::is_superseded_by_newer_object;
use crate::fleet::servers::{clock_skew, unreachable};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

impl K3sServerResource {
    pub(super) async fn refresh(&self, mut state: Value, private: &[u8]) -> (Value, Diagnostics) {
        let mut diagnostics = Diagnostics::new();
        let Some(decoded) = decode_server(&state, &mut diagnostics) else {
            return (state, diagnostics);
        };
        state.set(K3S_SERVER.private_url(), decoded.private_api_url.as_str());

        let name = &decoded.server.server;
        let Some(server) = decoded.server.cluster.servers.get(name) else {
            return (state, diagnostics);
        };
        let host = match self.connections.connect(server, REFRESH_TIMEOUT).await {
            Ok(host) => host,
            Err(error) => {
                let cluster = &decoded.server.cluster;
                return (
                    state,
                    unreachable::member_unreachable_diagnostics(
                        &self.connections,
                        &cluster.name,
                        cluster.id(),
                        &cluster.servers,
                        name,
                        &error,
                    )
                    .await,
                );
            }
        };

        let binary = decoded.server.binary.clone().unwrap_or_default();
        let installation = match install::observe_installation(&host, &decoded.server, &binary).await {
            Ok(installation) => installation,
            Err(error) => {
                let error = error.to_string();
                let warning = warnings::member_not_observed(name, error);
                return (state, warning.into());
            }
        };
        if installation.was_never_installed() {
            return (Value::Null, diagnostics);
        }

        write_observed_attributes(&mut state, &decoded, &installation);
        state.set(K3S_SERVER.configuration(), installation.config_file_contents.clone());
        declared_files::record_drift(&mut state, &installation.declared_file_changes);
        refresh_binary(&mut state, &decoded, &installation, &mut diagnostics);
        if self.needs_restart(&decoded, &installation, &mut diagnostics).await {
            ServiceState::RestartPending.set_as_service_attribute_of(&mut state);
        }
        if installation.etcd_member_was_removed {
            ServiceState::MemberRemovedOutsideTerraform.set_as_service_attribute_of(&mut state);
        }
        if is_superseded_by_newer_object(
            PrivateState::decode(private).terraform_object_id.as_ref(),
            installation.owning_terraform_object.as_ref(),
        ) {
            ServiceState::OwnedByOtherTerraformObject.set_as_service_attribute_of(&mut state);
        }

        diagnostics.append(self.check_health(&mut state, &decoded, &host, &installation).await);
        diagnostics.append(drift::record(&mut state, name, &installation));
        let clock_warning =
            clock_skew::clock_skew_warning(&self.connections, decoded.server.cluster.id(), &host, name).await;
        diagnostics.extend(clock_warning);
        (state, diagnostics)
    }

    /// Whether k3s has to restart for its options, its token or its certificates. Adds the warnings about the
    /// options and the certificates.
    async fn needs_restart(
        &self,
        decoded: &DecodedK3sServer,
        installation: &ObservedK3sInstallation,
        diagnostics: &mut Diagnostics,
    ) -> bool {
        let K3sServerModel { cluster, server, .. } = &decoded.server;
        let servers = query_versions_and_tokens(&self.connections, cluster).await;
        let token_was_rotated = tokens::configured_token_differs_from_stored(server, &servers);

        let flannel_changes = health_checks::flannel_needs_restart(decoded, installation, diagnostics);
        diagnostics.extend(health_checks::certificate_expiry_warning(decoded, installation));
        let renews_certificates =
            installation.needs_restart_to_renew_certs() && installation.expired_certificates.is_empty();
        installation.restart_pending || token_was_rotated || flannel_changes || renews_certificates
    }
}

/// Writes the binary's path, checksum and version into the state, and warns if it was replaced while k3s runs.
fn refresh_binary(
    state: &mut Value,
    decoded: &DecodedK3sServer,
    installation: &ObservedK3sInstallation,
    diagnostics: &mut Diagnostics,
) {
    if installation.is_running() && installation.binary_checksum_differs(decoded.server.binary_sha256.as_deref()) {
        ServiceState::RestartPending.set_as_service_attribute_of(state);
        diagnostics.push(health_checks::replaced_binary_warning(&decoded.server));
    } else if let Some(checksum) = &installation.binary_checksum {
        // The next start runs the binary that is on the server.
        state.set(K3S_SERVER.binary_sha256(), checksum.as_str());
    }
    state.set(K3S_SERVER.binary(), installation.binary_path.clone());

    // A damaged binary reports no version. The data is still that of the version that ran last, which the apply
    // installs again.
    if let Some(version) = installation.binary_version.as_ref().filter(|version| *version != "unknown") {
        state.set(K3S_SERVER.running_version(), version.as_str());
    }
}
