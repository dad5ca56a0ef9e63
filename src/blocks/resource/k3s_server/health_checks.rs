//! The warnings of a k3s server's refresh.

use time::OffsetDateTime;

use super::warnings::Warning;
use super::{DecodedK3sServer, ETCD_QUERY_TIMEOUT, K3sServerResource};
use crate::backend::k3s::etcd_client::{borrow_client_certificate, read_client_certificate};
use crate::backend::k3s::server::config_files::{K3sServerModel, parse_cluster_wide_options};
use crate::backend::k3s::server::damaged_data::cluster_health_checks;
use crate::backend::k3s::server::flannel;
use crate::backend::k3s::server::install::ObservedK3sInstallation;
use crate::config::model::service_attribute::ServiceState;
use crate::config::schema::k3s::K3S_SERVER;
use crate::core::membership::data_damage::{DataDamage, detect_copied_data};
use crate::core::membership::k3s::versions::minor_versions_if_irreversible_upgrade;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::preconnect::FirstRefreshResponses;
use crate::fleet::members::warnings::MemberWarning;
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
        observed: &ObservedK3sInstallation,
    ) -> Diagnostics {
        let mut diagnostics: Diagnostics = writable_binary_warning(decoded, observed).into_iter().collect();
        let encrypts = observed.config_file_contents.as_deref().map(parse_cluster_wide_options);
        if observed.encryption_config_lacks_key
            && encrypts.is_some_and(|options| options.has_value("secrets-encryption", "true"))
            && self
                .connections
                .cluster_session(decoded.server.cluster.id())
                .once_per_run
                .mark_reported_if_first_in_run("no encryption key")
        {
            let server = &decoded.server.server;
            diagnostics.push(Warning::SecretsNotEncrypted { server }.into());
        }
        let Some(all) = &decoded.address_translation else {
            return diagnostics;
        };
        let tls = match observed.is_running() {
            true => read_client_certificate(host).await,
            false => {
                borrow_client_certificate(&self.connections, &decoded.server.cluster, &decoded.server.server).await
            }
        };
        let Some(tls) = tls else {
            return diagnostics;
        };
        let etcd_client = EtcdClient::new(
            &self.connections,
            &decoded.embedded_etcd_as_cluster_model,
            &decoded.topology,
            Some(tls),
        )
        .with_address_translation(all);
        let of_cluster = cluster_health_checks(
            &self.connections,
            (&decoded.embedded_etcd_as_cluster_model, &decoded.server.cluster.name),
            &etcd_client,
        );
        let server = &decoded.server.server;
        diagnostics.extend(
            observed
                .runs_without_wal
                .then(|| MemberWarning::MemberRunsWithDeletedWal { server }.into()),
        );
        if observed.is_crash_looping {
            diagnostics.push(of_cluster.crash_loop_warning(host, server).await);
        }
        if observed.is_running() && !observed.expired_certificates.is_empty() {
            // With expired certificates, no client can find out whether there is a quorum.
            if ServiceState::Running.is_service_attribute_of(state) {
                ServiceState::CertificatesExpired.set_as_service_attribute_of(state);
            }
            diagnostics.extend(of_cluster.expired_certificates_warning(server, &observed.expired_certificates));
            return diagnostics;
        }
        let responded = async {
            let api = etcd_client.member_api(server, ETCD_QUERY_TIMEOUT).await.ok()?;
            FirstRefreshResponses::query(
                &self
                    .connections
                    .cluster_session(decoded.embedded_etcd_as_cluster_model.token()),
                api,
                ETCD_QUERY_TIMEOUT,
            )
            .await
        };
        let responded = match observed.is_running() {
            true => responded.await,
            false => None,
        };
        let mut damage = None;
        match responded {
            Some(FirstRefreshResponses {
                api,
                status,
                members,
                write_probe,
            }) => {
                damage = detect_copied_data(server, status.member_id, &etcd_client.servers_by_member_id(&members));
                if status.is_learner && ServiceState::Running.is_service_attribute_of(state) {
                    ServiceState::RunningAsLearner.set_as_service_attribute_of(state);
                }
                diagnostics.append(of_cluster.warnings_from_member_status(server, &api, &status).await);
                diagnostics.extend(of_cluster.members_not_in_config_warning(&members));
                diagnostics.extend(of_cluster.split_brain_warning(&api, &members).await);
                diagnostics.extend(of_cluster.stalled_writes_warning(write_probe, &status, &members).await);
            }
            None => {
                if !observed.is_running() && observed.member_id_in_data.is_some() {
                    let survey = of_cluster.survey_allowing_for_election(server, None).await;
                    damage = survey
                        .and_then(|survey| survey.detect_own_data_damage((server, false), observed.member_id_in_data));
                }
                diagnostics.extend(of_cluster.check_quorum().await);
            }
        }
        if let Some(damage) = damage {
            if matches!(damage, DataDamage::CopiedFromOtherServer { .. }) {
                ServiceState::HasCopyOfOtherMembersData.set_as_service_attribute_of(state);
            }
            let repair_advice = of_cluster.data_repair_advice(server, &damage).await;
            diagnostics.push(Warning::MemberDataIsDamagedOrCopied { server, repair_advice }.into());
        }
        diagnostics
    }
}

/// Returns whether k3s has to restart because its option `flannel-iface` changes, and the warning about that option, if
/// any.
pub(super) fn flannel_restart_need_and_warning(
    decoded: &DecodedK3sServer,
    observed: &ObservedK3sInstallation,
) -> (bool, Option<Diagnostic>) {
    let server = &decoded.server.server;
    let interfaces = &observed.network_interfaces;
    let configuration = observed
        .config_file_contents
        .as_deref()
        .unwrap_or(&decoded.config_file_text);
    let desired = flannel::flannel_iface_to_write(&decoded.server, configuration, interfaces);
    if observed.is_running() && desired != interfaces.flannel_iface_set_by_provider.as_deref() {
        let options = vec!["flannel-iface".to_owned()];
        return (
            true,
            Some(Warning::RestartsForDerivedOptions { server, options }.into()),
        );
    }
    let unset = flannel::needed_flannel_iface(&decoded.server, configuration, interfaces).filter(|_| desired.is_none());
    (
        false,
        unset.map(|interface| Warning::FlannelOnPublicInterface { server, interface }.into()),
    )
}

/// A warning if certificates of k3s expire soon. Expired etcd certificates have a separate warning.
pub(super) fn certificate_expiry_warning(
    decoded: &DecodedK3sServer,
    observed: &ObservedK3sInstallation,
) -> Option<Diagnostic> {
    let expiring = observed
        .expiring_certificates
        .filter(|_| observed.is_running() && observed.expired_certificates.is_empty())?;
    let server = &decoded.server.server;
    let expiry_date = OffsetDateTime::from_unix_timestamp(expiring.earliest_expiry)
        .ok()?
        .date();
    Some(match expiring.restart_did_not_renew && !observed.restart_pending {
        true => Warning::CertificatesNotRenewed { server, expiry_date }.into(),
        false => Warning::CertificatesExpireSoon { server, expiry_date }.into(),
    })
}

/// A warning if a user other than root can change the k3s binary, which root runs.
fn writable_binary_warning(decoded: &DecodedK3sServer, observed: &ObservedK3sInstallation) -> Option<Diagnostic> {
    let writable_path = observed.binary_path_writable_by_non_root.as_ref()?;
    let server = &decoded.server.server;
    Some(Warning::BinaryWritableByOthers { server, writable_path }.into())
}

/// The warning that the k3s binary on the server was replaced outside of Terraform.
pub(super) fn replaced_binary_warning(server: &K3sServerModel) -> Diagnostic {
    let name = &server.server;
    let binary = server.binary.as_deref().unwrap_or("k3s");
    let is_preinstalled = server
        .install
        .as_ref()
        .is_some_and(|install| install.host_path.is_some());
    Warning::BinaryReplacedOutsideTerraform {
        server: name,
        binary,
        is_preinstalled,
    }
    .into()
}

/// A warning if the change from the version `from` to `to` upgrades k3s to another minor version, which can't be
/// undone.
pub(super) fn irreversible_upgrade_warning(planned: &Value, from: &str, to: &str) -> Option<Diagnostic> {
    let (old_version, new_version) = minor_versions_if_irreversible_upgrade(from, to)?;
    let cluster = planned.known(K3S_SERVER.cluster().name()).unwrap_or_default();
    Some(
        Warning::IrreversibleUpgrade {
            cluster,
            old_version,
            new_version,
        }
        .into(),
    )
}
