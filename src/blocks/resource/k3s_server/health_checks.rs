//! The warnings of a k3s server's refresh.

use time::OffsetDateTime;

use super::warnings;
use super::{DecodedK3sServer, ETCD_QUERY_TIMEOUT, K3sServerResource};
use crate::backend::k3s::etcd_client::{borrow_client_certificate, read_client_certificate};
use crate::backend::k3s::server::config_files::{K3sServerModel, parse_cluster_wide_options};
use crate::backend::k3s::server::damaged_data::cluster_health_checks;
use crate::backend::k3s::server::flannel;
use crate::backend::k3s::server::install::ObservedK3sInstallation;
use crate::config::model::service_attribute::ServiceState;
use crate::config::restart_impact::RestartImpact;
use crate::config::schema::k3s::K3S_SERVER;
use crate::core::membership::data::damage::{DataDamage, detect_copied_data};
use crate::core::membership::k3s::versions::minor_versions_if_irreversible_upgrade;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::health_checks::ClusterHealthChecks;
use crate::fleet::members::preconnect::FirstRefreshResponses;
use crate::fleet::members::warnings as member_warnings;
use crate::host::Host;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

impl K3sServerResource {
    /// Queries the server's etcd member, or the other members if it does not respond, and returns the warnings about
    /// its health. Updates `service` in `state` if the responses show more than the unit's state.
    pub(super) async fn check_health(
        &self,
        state: &mut Value,
        decoded: &DecodedK3sServer,
        host: &Host,
        installation: &ObservedK3sInstallation,
    ) -> Diagnostics {
        let mut diagnostics: Diagnostics = writable_binary_warning(decoded, installation).into_iter().collect();
        diagnostics.extend(self.unencrypted_secrets_warning(decoded, installation));

        let Some(translation) = &decoded.address_translation else {
            return diagnostics;
        };
        let tls = if installation.is_running() {
            read_client_certificate(host).await
        } else {
            borrow_client_certificate(&self.connections, &decoded.server.cluster, &decoded.server.server).await
        };
        let Some(tls) = tls else {
            return diagnostics;
        };

        let etcd_client =
            EtcdClient::new(&self.connections, &decoded.embedded_etcd_as_cluster_model, &decoded.topology, Some(tls))
                .with_address_translation(translation);
        let checks = cluster_health_checks(
            &self.connections,
            &decoded.embedded_etcd_as_cluster_model,
            &decoded.server.cluster.name,
            &etcd_client,
        );
        let server = &decoded.server.server;
        if installation.runs_without_wal {
            diagnostics.push(member_warnings::member_wal_deleted(server));
        }
        if installation.is_crash_looping {
            diagnostics.push(checks.crash_loop_warning(host, server).await);
        }
        if installation.is_running() && !installation.expired_certificates.is_empty() {
            // With expired certificates, no client can find out whether there is a quorum.
            if ServiceState::Running.is_service_attribute_of(state) {
                ServiceState::CertificatesExpired.set_as_service_attribute_of(state);
            }
            diagnostics.extend(checks.expired_certificates_warning(server, &installation.expired_certificates));
            return diagnostics;
        }
        diagnostics.append(check_member(&checks, server, installation, state).await);
        diagnostics
    }

    /// Warns once for each cluster if `secrets-encryption` is on, but the server has no key.
    fn unencrypted_secrets_warning(
        &self,
        decoded: &DecodedK3sServer,
        installation: &ObservedK3sInstallation,
    ) -> Option<Diagnostic> {
        let options = parse_cluster_wide_options(installation.config_file_contents.as_deref()?);
        if !installation.encryption_config_lacks_key || !options.has_value("secrets-encryption", "true") {
            return None;
        }
        let K3sServerModel { cluster, server, .. } = &decoded.server;
        let session = self.connections.cluster_session(cluster.id());
        let is_first_report = session.once_per_run.mark_reported_if_first_in_run("no encryption key");
        is_first_report.then(|| warnings::secrets_not_encrypted(server))
    }
}

async fn query_member(checks: &ClusterHealthChecks<'_>, server: &str) -> Option<FirstRefreshResponses> {
    let api = checks.etcd_client.member_api(server, ETCD_QUERY_TIMEOUT).await.ok()?;
    let session = checks.connections.cluster_session(checks.cluster.token());
    FirstRefreshResponses::query(&session, api, ETCD_QUERY_TIMEOUT).await
}

/// The warnings that follow from etcd's responses. Sets `service` in `state` for a learner, and for copied data.
async fn check_member(
    checks: &ClusterHealthChecks<'_>,
    server: &str,
    installation: &ObservedK3sInstallation,
    state: &mut Value,
) -> Diagnostics {
    let responses = if installation.is_running() { query_member(checks, server).await } else { None };

    let mut diagnostics = Diagnostics::new();
    let mut damage = None;
    match responses {
        Some(FirstRefreshResponses { api, status, members, write_probe }) => {
            damage = detect_copied_data(server, status.member_id, &checks.etcd_client.servers_by_member_id(&members));
            if status.is_learner && ServiceState::Running.is_service_attribute_of(state) {
                ServiceState::RunningAsLearner.set_as_service_attribute_of(state);
            }
            diagnostics.append(checks.warnings_from_member_status(server, &api, &status).await);
            diagnostics.extend(checks.members_not_in_config_warning(&members));
            diagnostics.extend(checks.split_brain_warning(&api, &members).await);
            diagnostics.extend(checks.stalled_writes_warning(write_probe, &status, &members).await);
        }
        None => {
            if installation.is_running() {
                diagnostics.extend(Box::pin(checks.probe_writes_unless_done()).await);
            }
            if !installation.is_running() && installation.member_id_in_data.is_some() {
                let survey = checks.survey_allowing_for_election(server, None).await;
                damage = survey.and_then(|survey| {
                    survey.detect_own_data_damage(server, installation.is_running(), installation.member_id_in_data)
                });
            }
            diagnostics.extend(checks.check_quorum().await);
        }
    }
    if let Some(damage) = damage {
        if matches!(damage, DataDamage::CopiedFromOtherServer { .. }) {
            ServiceState::HasCopyOfOtherMembersData.set_as_service_attribute_of(state);
        }
        let repair_advice = checks.data_repair_advice(server, &damage).await;
        diagnostics.push(warnings::member_data_invalid(server, repair_advice));
    }
    diagnostics
}

/// Whether k3s has to restart because its option `flannel-iface` changes. Adds the warning about that option, if any.
pub(super) fn flannel_needs_restart(
    decoded: &DecodedK3sServer,
    installation: &ObservedK3sInstallation,
    diagnostics: &mut Diagnostics,
) -> bool {
    let server = &decoded.server.server;
    let interfaces = &installation.network_interfaces;
    let configuration = installation.config_file_contents.as_deref().unwrap_or(&decoded.config_file_text);
    let desired_interface = flannel::flannel_iface_to_write(&decoded.server, configuration, interfaces);
    if installation.is_running() && desired_interface != interfaces.flannel_iface_set_by_provider.as_deref() {
        let options = vec!["flannel-iface".to_owned()];
        let impact = RestartImpact::of_k3s(&decoded.server.cluster);
        diagnostics.push(warnings::k3s_restarts(server, options, impact));
        return true;
    }
    if desired_interface.is_none()
        && let Some(interface) = flannel::needed_flannel_iface(&decoded.server, configuration, interfaces)
    {
        diagnostics.push(warnings::flannel_on_public_interface(server, interface));
    }
    false
}

/// A warning if certificates of k3s expire soon. Expired etcd certificates have a separate warning.
pub(super) fn certificate_expiry_warning(
    decoded: &DecodedK3sServer,
    installation: &ObservedK3sInstallation,
) -> Option<Diagnostic> {
    if !installation.is_running() || !installation.expired_certificates.is_empty() {
        return None;
    }
    let certificates = installation.expiring_certificates?;
    let server = &decoded.server.server;
    let expiry_date = OffsetDateTime::from_unix_timestamp(certificates.earliest_expiry).ok()?.date();
    Some(if certificates.restart_did_not_renew && !installation.restart_pending {
        warnings::k3s_certificates_not_renewed(server, expiry_date)
    } else {
        let impact = RestartImpact::of_k3s(&decoded.server.cluster);
        warnings::k3s_certificates_expire(server, expiry_date, impact)
    })
}

/// A warning if a user other than root can change the k3s binary, which root runs.
fn writable_binary_warning(decoded: &DecodedK3sServer, installation: &ObservedK3sInstallation) -> Option<Diagnostic> {
    let writable_path = installation.binary_path_writable_by_non_root.as_ref()?;
    let server = &decoded.server.server;
    Some(warnings::program_writable(server, writable_path))
}

/// The warning that the k3s binary on the server was replaced outside of Terraform.
pub(super) fn replaced_binary_warning(server: &K3sServerModel) -> Diagnostic {
    let name = &server.server;
    let binary = server.binary.as_deref().unwrap_or("k3s");
    let is_preinstalled = server.install.as_ref().is_some_and(|install| install.host_path.is_some());
    warnings::program_replaced(name, binary, is_preinstalled)
}

/// A warning if the change from the version `from` to `to` upgrades k3s to another minor version, which can't be
/// undone.
pub(super) fn irreversible_upgrade_warning(planned: &Value, from: &str, to: &str) -> Option<Diagnostic> {
    let (old_version, new_version) = minor_versions_if_irreversible_upgrade(from, to)?;
    let cluster = planned.known(K3S_SERVER.cluster().name()).unwrap_or_default();
    Some(warnings::upgrade_irreversible(cluster, old_version, new_version))
}
