//! The warnings of a k3s server's refresh.

use time::OffsetDateTime;

use super::warnings::Warning;
use super::{DecodedK3sServer, ETCD_QUERY_TIMEOUT, K3sServerResource};
use crate::backend::k3s::etcd_client::{borrow_certificate, read_client_certificate};
use crate::backend::k3s::server::damage::cluster_health_checks;
use crate::backend::k3s::server::flannel;
use crate::backend::k3s::server::install::K3sInstallation;
use crate::backend::k3s::server::model::{K3sServerModel, parse_shared_options};
use crate::config::model::service_state::ServiceState;
use crate::config::schema::k3s::K3S_SERVER;
use crate::core::membership::damage::{DataDamage, detect_copied_data};
use crate::core::membership::k3s::versions::irreversible_upgrade;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::preconnect::InitialResponses;
use crate::fleet::members::warnings::MemberWarning;
use crate::host::Host;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

impl K3sServerResource {
    /// Asks the server's etcd how it is, and the others if it does not say. Sets `service` where that tells more.
    pub(super) async fn check_health(
        &self,
        state: &mut Value,
        decoded: &DecodedK3sServer,
        host: &Host,
        seen: &K3sInstallation,
    ) -> Diagnostics {
        let mut diagnostics: Diagnostics = writable_binary_warning(decoded, seen).into_iter().collect();
        let encrypts = seen.configuration.as_deref().map(parse_shared_options);
        if seen.encryption_config_lacks_key
            && encrypts.is_some_and(|options| options.has_value("secrets-encryption", "true"))
            && self
                .connections
                .session(decoded.server.cluster.id())
                .once_per_run
                .should_report("no encryption key")
        {
            let server = &decoded.server.server;
            diagnostics.push(Warning::SecretsNotEncrypted { server }.into());
        }
        let Some(all) = &decoded.address_translation else {
            return diagnostics;
        };
        let tls = match seen.is_running() {
            true => read_client_certificate(host).await,
            false => borrow_certificate(&self.connections, &decoded.server.cluster, &decoded.server.server).await,
        };
        let Some(tls) = tls else {
            return diagnostics;
        };
        let etcd_client = EtcdClient::new(&self.connections, &decoded.etcd_cluster, &decoded.topology, Some(tls))
            .with_address_translation(all);
        let of_cluster = cluster_health_checks(
            &self.connections,
            (&decoded.etcd_cluster, &decoded.server.cluster.name),
            &etcd_client,
        );
        let server = &decoded.server.server;
        diagnostics.extend(
            seen.runs_without_wal
                .then(|| MemberWarning::MemberWalDeleted { server }.into()),
        );
        if seen.is_crash_looping {
            diagnostics.push(of_cluster.crash_loop_warning(host, server).await);
        }
        if seen.is_running() && !seen.expired_certificates.is_empty() {
            // Whether there is a quorum no client can tell.
            if ServiceState::Running.is_recorded_in(state) {
                ServiceState::CertificatesExpired.write_to(state);
            }
            diagnostics.extend(of_cluster.expired_certificates_warning(server, &seen.expired_certificates));
            return diagnostics;
        }
        let answered = async {
            let api = etcd_client.member_api(server, ETCD_QUERY_TIMEOUT).await.ok()?;
            InitialResponses::query(
                &self.connections.session(decoded.etcd_cluster.token()),
                api,
                ETCD_QUERY_TIMEOUT,
            )
            .await
        };
        let answered = match seen.is_running() {
            true => answered.await,
            false => None,
        };
        let mut damage = None;
        match answered {
            Some(InitialResponses {
                api,
                status,
                members,
                write_probe,
            }) => {
                damage = detect_copied_data(server, status.member_id, &etcd_client.servers_by_member_id(&members));
                if status.is_learner && ServiceState::Running.is_recorded_in(state) {
                    ServiceState::Learner.write_to(state);
                }
                diagnostics.append(of_cluster.warnings_for_status(server, &api, &status).await);
                diagnostics.extend(of_cluster.unknown_members_warning(&members));
                diagnostics.extend(of_cluster.split_brain_warning(&api, &members).await);
                diagnostics.extend(of_cluster.stalled_writes_warning(write_probe, &status, &members).await);
            }
            None => {
                if !seen.is_running() && seen.member_id_in_data.is_some() {
                    let survey = of_cluster.survey_after_election(server, None).await;
                    damage = survey
                        .and_then(|survey| survey.detect_own_data_damage((server, false), seen.member_id_in_data));
                }
                diagnostics.extend(of_cluster.check_quorum().await);
            }
        }
        if let Some(damage) = damage {
            if matches!(damage, DataDamage::CopiedFromOtherServer { .. }) {
                ServiceState::HasCopiedData.write_to(state);
            }
            let advice = of_cluster.data_repair_advice(server, &damage).await;
            diagnostics.push(Warning::MemberHasWrongData { server, advice }.into());
        }
        diagnostics
    }
}

/// Whether k3s has to restart for `flannel-iface`, and the warning about that option.
pub(super) fn check_flannel_interface(
    decoded: &DecodedK3sServer,
    seen: &K3sInstallation,
) -> (bool, Option<Diagnostic>) {
    let (server, interfaces) = (&decoded.server.server, &seen.interfaces);
    let configuration = seen.configuration.as_deref().unwrap_or(&decoded.config_file_text);
    let wanted = flannel::interface_to_write(&decoded.server, configuration, interfaces);
    if seen.is_running() && wanted != interfaces.written_flannel_iface.as_deref() {
        let options = vec!["flannel-iface".to_owned()];
        return (
            true,
            Some(Warning::RestartsForDerivedOptions { server, options }.into()),
        );
    }
    let unset = flannel::needed_interface(&decoded.server, configuration, interfaces).filter(|_| wanted.is_none());
    (
        false,
        unset.map(|interface| Warning::FlannelOnPublicInterface { server, interface }.into()),
    )
}

/// A warning if certificates expire soon. Those of etcd that have expired have their own.
pub(super) fn certificate_expiry_warning(decoded: &DecodedK3sServer, seen: &K3sInstallation) -> Option<Diagnostic> {
    let expiring = seen
        .expiring_certificates
        .filter(|_| seen.is_running() && seen.expired_certificates.is_empty())?;
    let (server, expiry_date) = (
        &decoded.server.server,
        OffsetDateTime::from_unix_timestamp(expiring.earliest_expiry)
            .ok()?
            .date(),
    );
    Some(match expiring.restart_did_not_renew && !seen.restart_pending {
        true => Warning::CertificatesNotRenewed { server, expiry_date }.into(),
        false => Warning::CertificatesExpire { server, expiry_date }.into(),
    })
}

/// A warning if another user can have root run something else than k3s.
fn writable_binary_warning(decoded: &DecodedK3sServer, seen: &K3sInstallation) -> Option<Diagnostic> {
    let writable_path = seen.non_root_writable_path.as_ref()?;
    let server = &decoded.server.server;
    Some(Warning::BinaryWritableByOthers { server, writable_path }.into())
}

/// A warning that the program was replaced by other means.
pub(super) fn replaced_binary_warning(server: &K3sServerModel) -> Diagnostic {
    let (name, binary) = (&server.server, server.binary.as_deref().unwrap_or("k3s"));
    let is_preinstalled = server
        .install
        .as_ref()
        .is_some_and(|install| install.host_path.is_some());
    Warning::BinaryReplaced {
        server: name,
        binary,
        is_preinstalled,
    }
    .into()
}

/// A warning before k3s goes to another minor version.
pub(super) fn irreversible_upgrade_warning(planned: &Value, from: &str, to: &str) -> Option<Diagnostic> {
    let (old_version, new_version) = irreversible_upgrade(from, to)?;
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
