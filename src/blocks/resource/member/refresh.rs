//! Refreshes a member's state.

mod health;

use std::collections::BTreeMap;

use super::health_checks::MemberHealthChecks;
use super::issued_certificates;
use super::state::{self, format_rfc3339};
use super::warnings;
use super::{
    DecodedMember, ETCD_QUERY_TIMEOUT, MemberResource, REFRESH_TIMEOUT, adoption, auxiliary_services, decode_member,
    drift, other_tools,
};
use crate::ambient::clock;
use crate::backend::etcd::member::binary;
use crate::backend::etcd::member::drift::detect_drift;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::observe::{self, ObserveOptions};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::serials::{hcl_to_revoke, revoked_certificates_value};
use crate::config::model::service_attribute::ServiceState;
use crate::config::schema::member::{CERTIFICATES, MEMBER};
use crate::core::membership::member::{DataDirState, MemberServiceState};
use crate::core::membership::settling::AFFECTED_MINOR;
use crate::core::membership::terraform::object_id::is_superseded_by_newer_object;
use crate::etcd::certificates::{ExpiringSerials, parse};
use crate::etcd::config::options_as_json;
use crate::etcd::version::Version;
use crate::fleet::members::borrow_certificate::client_of_server;
use crate::fleet::members::preconnect::{self, PreconnectedQueryOutcome};
use crate::fleet::members::warnings as member_warnings;
use crate::fleet::servers::warnings as server_fault_warnings;
use crate::fleet::servers::{self, unreachable};
use crate::host::Host;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;
use health::HealthRefresh;

impl MemberResource {
    /// Observes the member's server, and returns the refreshed state with its warnings. The state is null if the member
    /// is gone. If the server was observed, the flags in `private` say what it showed.
    pub(super) async fn refresh(&self, mut state: Value, private: &mut PrivateState) -> (Value, Diagnostics) {
        let decoded = match decode_member(&state) {
            Ok(decoded) => decoded,
            Err(diagnostics) => return (state, diagnostics),
        };
        let server = &decoded.member.server;
        let Some(model) = decoded.member.server_model() else {
            return (state, Diagnostics::new());
        };
        let host = match self.connections.connect(model, REFRESH_TIMEOUT).await {
            Ok(host) => host,
            Err(error) => {
                if private.has_flag(PrivateFlag::PeerAddressesNotWritten) {
                    // Nothing else would make the next plan show that changes are still to be made there.
                    state.set(MEMBER.drift(), drift::unreachable_server_drift());
                }
                let cluster = &decoded.member.cluster;
                return (
                    state,
                    unreachable::member_unreachable_diagnostics(
                        &self.connections,
                        &cluster.name,
                        cluster.token(),
                        &cluster.servers,
                        server,
                        &error,
                    )
                    .await,
                );
            }
        };
        let binary = binary::configured_binary_location(&decoded.member, &decoded.version);
        let options = ObserveOptions {
            binary_location: &binary,
            checksum_files: true,
            borrow_client_certificate: true,
            check_incoming_peer_connections: true,
            check_unused_disk: true,
            read_raft_snapshot: may_run_affected_version(&state, &decoded),
            ..ObserveOptions::default()
        };
        let (observed, first_query) = tokio::join!(
            observe::observe(&host, &decoded.member, &decoded.layout, options),
            preconnect::query_preconnected(&self.connections, &decoded.member.cluster, server, ETCD_QUERY_TIMEOUT)
        );
        let observed = match observed {
            Ok(observed) => observed,
            Err(error) => {
                let error = error.to_string();
                return (state, warnings::member_not_observed(server, error).into());
            }
        };
        *private = std::mem::take(private)
            .without_flag(PrivateFlag::RefreshCouldNotObserveServer)
            .with_flag_set_to(observed.data.is_beside_unused_disk, PrivateFlag::DataIsBesideUnusedDisk);
        // An interrupted apply has begun the hand-over, and the state lacks the directory that its plan chose.
        if drift::is_adoption_not_begun(&state)
            && (observed.adoption.is_unfinished || observed.cluster_token.is_some())
            && let Some(chosen) =
                observed.configured_data_dir().filter(|chosen| chosen != decoded.layout.data_dir().as_str())
        {
            state.set(MEMBER.data_dir(), chosen);
            state.set(MEMBER.drift(), BTreeMap::new());
            return Box::pin(self.refresh(state, private)).await;
        }
        // A create would bootstrap the cluster again with that permit.
        let has_stale_permit = private.has_flag(PrivateFlag::MemberWasPartOfQuorum)
            && observed.permit.cluster_token.as_deref() == Some(decoded.member.cluster.token());
        let must_stay = has_stale_permit || private.has_flag(PrivateFlag::DeleteLeftCertificatesValid);
        if observed.was_never_installed() && !must_stay && !drift::awaits_adoption(&state, &observed) {
            // The state is about to lose its record of the member's certificates.
            let to_revoke = hcl_to_revoke(
                &(&issued_certificates::issued(&state).serials() | &issued_certificates::installed(&state)),
            );
            let warning = to_revoke.map(|suggested_tls_config_lines| {
                warnings::certificates_left_behind(server, suggested_tls_config_lines)
            });
            return (Value::Null, warning.into_iter().collect());
        }

        let mut diagnostics = self.record_observation(&mut state, &decoded, &host, &observed, first_query).await;
        diagnostics.append(server_warnings(&state, &decoded, &observed));
        diagnostics.append(auxiliary_services::scheduled_snapshot_warnings(&self.connections, &decoded, &observed));
        let cluster = &decoded.member.cluster;
        if cluster.tls_enabled() {
            let warning =
                servers::clock_skew::clock_skew_warning(&self.connections, cluster.token(), &host, server).await;
            diagnostics.extend(warning);
        }
        if is_superseded_by_newer_object(private.terraform_object_id.as_ref(), observed.claim.owner.as_ref()) {
            drift::record_other_terraform_owner(&mut state);
        }
        (state, diagnostics)
    }

    /// Writes the observation of the server into `state`, queries the member, and returns the warnings about its health.
    async fn record_observation(
        &self,
        state: &mut Value,
        decoded: &DecodedMember,
        host: &Host,
        observed: &ObservedMemberServer,
        first_query: PreconnectedQueryOutcome,
    ) -> Diagnostics {
        record_installation(state, decoded, observed);
        let awaits_adoption = drift::awaits_adoption(state, observed);
        state.set(MEMBER.drift(), drift::drift_to_attribute_value(detect_drift(decoded, observed, awaits_adoption)));

        let certificate = observed.borrowed_client_certificate.clone();
        let cluster = &decoded.member.cluster;
        self.connections.revoked_in_process().note(cluster.revocation_settings().list(&observed.revocations.serials));
        let Some(etcd_client) =
            Box::pin(client_of_server(&self.connections, cluster, &decoded.topology, certificate)).await
        else {
            return Diagnostics::new();
        };
        let checks =
            MemberHealthChecks { connections: &self.connections, decoded_member: decoded, etcd_client: &etcd_client };
        HealthRefresh { checks, host, observed, awaits_adoption }.run(state, first_query).await
    }
}

/// Whether the member may have to be settled. An interrupted upgrade leaves it at another version than `version`.
fn may_run_affected_version(state: &Value, decoded: &DecodedMember) -> bool {
    let running = state.known(MEMBER.running_version()).and_then(|text| Version::parse(text).ok());
    running.iter().chain([&decoded.version]).any(|version| version.major_minor().1 == AFFECTED_MINOR)
}

/// Sets the attributes that the server itself reports.
fn record_installation(state: &mut Value, decoded: &DecodedMember, observed: &ObservedMemberServer) {
    state.set(MEMBER.configuration(), observed.config_file_contents.as_deref().map(options_as_json));
    state.set(MEMBER.tcp_retries2(), observed.tcp_retries2);
    let service = match observed.service.state {
        _ if observed.cluster_token.is_none() && observed.pre_adoption_service_is_running() => ServiceState::Running,
        MemberServiceState::Running => ServiceState::Running,
        MemberServiceState::Stopped => ServiceState::Stopped,
        MemberServiceState::Failed => ServiceState::Failed,
    };
    service.set_as_service_attribute_of(state);
    if decoded.member.cluster.tls_enabled() {
        record_certificates(state, &observed.certificate_pems_by_name);
        let revoked = observed.revocations.serials.clone().unexpired_at(clock::now());
        state.set(MEMBER.revoked_certificates(), revoked_certificates_value(&revoked));
    }

    // A state may lack the checksum. Record one for the next refresh to compare with.
    if state.get(MEMBER.binary_sha256()).is_null() {
        state.set(MEMBER.binary_sha256(), observed.binary.checksum.clone());
    }
    // A stopped member reports the version that it ran last.
    if let Some(last) = &observed.binary.last_run_version {
        state.set(MEMBER.running_version(), last.as_str());
    }
}

fn record_certificates(state: &mut Value, pems: &BTreeMap<String, String>) {
    let expiry = |stem: &str| Some(format_rfc3339(parse(pems.get(stem)?).ok()?.not_after));
    let expiries =
        [(CERTIFICATES.peer(), "peer"), (CERTIFICATES.peer_client(), "peer-client"), (CERTIFICATES.client(), "server")]
            .map(|(kind, stem)| (kind, Value::from(expiry(stem))));
    state.set(MEMBER.certificate_expiry(), Value::from_fields(expiries));
    state.set(MEMBER.certificate_serials(), state::certificate_serials_value(pems));
    state.set(
        MEMBER.certificates_issued(),
        issued_certificates::updated_record(state, &ExpiringSerials::default(), pems),
    );
}

/// The warnings about the member's files, and about the services next to it.
fn server_warnings(state: &Value, decoded: &DecodedMember, observed: &ObservedMemberServer) -> Diagnostics {
    let server = &decoded.member.server;
    let mut warnings = Diagnostics::new();
    if observed.data.state == DataDirState::RunningWithDeletedWal {
        warnings.push(member_warnings::member_wal_deleted(server));
    }
    warnings.extend(observed.read_only_disk.as_deref().map(|disk| server_fault_warnings::disk_read_only(server, disk)));
    if let Some((kind, cause)) = &observed.hosts_watcher_failure {
        let unit = format!("etcd-hosts@{}.{kind}", decoded.layout.cluster());
        warnings.push(server_fault_warnings::hosts_watcher_failed(server, unit, cause));
    }
    warnings.append(other_tools::access_warnings(decoded, observed));
    warnings.extend(other_tools::kubeadm_warning(state).filter(|_| observed.has_kubeadm));
    warnings.append(auxiliary_services::auxiliary_service_warnings(
        decoded,
        &observed.reconnect_service_state,
        observed.binary.lacks_etcdctl,
    ));
    let data_is_already_in_dir = !drift::is_adoption_pending(state);
    if data_is_already_in_dir {
        warnings.extend(adoption::other_etcd_installation_warnings(
            &observed.adoption.other_installation,
            state,
            data_is_already_in_dir,
        ));
    }
    if let Some(tmpfiles_rule) = observed.access.lockout_rule.clone() {
        warnings.push(warnings::folder_reset_at_boot(server, tmpfiles_rule));
    }
    warnings
}
