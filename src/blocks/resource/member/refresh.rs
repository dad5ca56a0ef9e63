//! Refreshes a member's state.

use crate::fleet::servers::connections::ConnectMode;
use std::collections::BTreeMap;

use time::OffsetDateTime;

use super::health_checks::{MemberHealthChecks, StartupOutcome};
use super::state::format_rfc3339;
use super::warnings::Warning;
use super::{
    DecodedMember, ETCD_QUERY_TIMEOUT, MemberResource, REFRESH_TIMEOUT, adoption, auxiliary_services, decode_member,
    distant_leader_warning, drift, state,
};
use crate::ambient::clock;
use crate::backend::etcd::member::drift::detect_drift;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::observe::{self, ObserveOptions};
use crate::backend::etcd::member::{binary, copied_data_detection};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::service_attribute::ServiceState;
use crate::config::schema::member::{CERTIFICATES, MEMBER};
use crate::core::membership::data_damage::detect_copied_data;
use crate::core::membership::member::{DataDirState, MemberServiceState};
use crate::core::membership::member_list::MemberList;
use crate::core::membership::terraform_object_id::is_superseded_by_newer_object;
use crate::etcd::certificates::{self, parse};
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::preconnect::{self, FirstRefreshResponses, PreconnectedQueryOutcome};
use crate::fleet::members::warnings::MemberWarning;
use crate::fleet::servers;
use crate::fleet::servers::unreachable;
use crate::host::{Host, server_text_sanitizing};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// The purpose and expiry time of each expired certificate of a member.
fn expired_certificates(observed: &ObservedMemberServer) -> BTreeMap<&'static str, OffsetDateTime> {
    let purposes = [
        ("peer", "incoming peer connections"),
        ("peer-client", "outgoing peer connections"),
        ("server", "clients"),
        ("operator", "etcd's user root"),
    ];
    let there =
        purposes.map(|(file, purpose)| (purpose, observed.certificate_pems_by_name.get(file).map(String::as_str)));
    certificates::expiry_of_expired_by_purpose(there, clock::now())
}

impl MemberResource {
    /// Observes the member's server, and returns the refreshed state with its warnings. The state is null if the member
    /// is gone. Removes [`PrivateFlag::RefreshCouldNotObserveServer`] from `private` if the server was observed.
    pub(super) async fn refresh(&self, mut state: Value, private: &mut PrivateState) -> (Value, Diagnostics) {
        let decoded = match decode_member(&state) {
            Ok(decoded) => decoded,
            Err(diagnostics) => return (state, diagnostics),
        };
        let server = &decoded.member.server;
        let unknown = |error: &dyn std::fmt::Display| {
            let error = error.to_string();
            Diagnostic::from(Warning::MemberNotObserved { server, error })
        };
        let Some(model) = decoded.member.server_model() else {
            return (state, Diagnostics::new());
        };
        let host = match self
            .connections
            .connect(model, REFRESH_TIMEOUT, ConnectMode::FailFast)
            .await
        {
            Ok(host) => host,
            Err(error) => {
                if private.has_flag(PrivateFlag::PeerAddressesNotWritten) {
                    // Nothing else would make the next plan show that changes are still to be made there.
                    state.set(MEMBER.drift(), drift::unreachable_server_drift());
                }
                let cluster = &decoded.member.cluster;
                let named = (cluster.name.as_str(), cluster.token(), &cluster.servers);
                return (
                    state,
                    unreachable::member_unreachable_diagnostics(&self.connections, named, server, &error).await,
                );
            }
        };
        let binary = binary::configured_binary_location(&decoded.member, &decoded.version);
        let probe = ObserveOptions {
            binary_location: &binary,
            checksum_files: true,
            borrow_client_certificate: true,
            check_incoming_peer_connections: true,
            ..ObserveOptions::default()
        };
        let (observed, asked) = tokio::join!(
            observe::observe(&host, &decoded.member, &decoded.layout, probe),
            preconnect::query_preconnected(&self.connections, &decoded.member.cluster, server, ETCD_QUERY_TIMEOUT)
        );
        let observed = match observed {
            Ok(observed) => observed,
            Err(error) => return (state, unknown(&error).into()),
        };
        *private = std::mem::take(private).without_flag(PrivateFlag::RefreshCouldNotObserveServer);
        // An interrupted apply has begun the hand-over, and the state lacks the directory that its plan chose.
        if drift::is_adoption_not_begun(&state)
            && (observed.adoption_is_unfinished || observed.cluster_token.is_some())
            && let Some(chosen) = observed
                .configured_data_dir()
                .filter(|chosen| chosen != decoded.layout.data_dir().as_str())
        {
            state.set(MEMBER.data_dir(), chosen);
            state.set(MEMBER.drift(), BTreeMap::new());
            return Box::pin(self.refresh(state, private)).await;
        }
        // A create would bootstrap the cluster again with that permit.
        let is_set_back = private.has_flag(PrivateFlag::MemberWasPartOfQuorum)
            && observed.cluster_token_in_bootstrap_permit.as_deref() == Some(decoded.member.cluster.token());
        if observed.was_never_installed() && !is_set_back && !drift::awaits_adoption(&state, &observed) {
            // The state is about to lose its record of the member's certificates.
            let to_revoke =
                crate::backend::etcd::member::parts::revocations::hcl_to_revoke_member_certificates(&decoded.member);
            let warning = to_revoke.map(|suggested_tls_config_lines| {
                Diagnostic::from(Warning::GoneMembersCertificatesStillValid {
                    server,
                    suggested_tls_config_lines,
                })
            });
            return (Value::Null, warning.into_iter().collect());
        }
        let other = is_superseded_by_newer_object(
            private.terraform_object_id.as_ref(),
            observed.owning_terraform_object.as_ref(),
        );
        let without_wal = (observed.data_dir_state == DataDirState::RunningWithDeletedWal)
            .then(|| MemberWarning::MemberRunsWithDeletedWal { server }.into());
        let locked_out = observed
            .inaccessible_path_message
            .iter()
            .chain(&observed.wrong_dir_owner_message)
            .map(|why| server_text_sanitizing::to_single_line(why));
        let locked_out: Vec<Diagnostic> = locked_out
            .map(|reason| Warning::MemberCannotAccessFiles { server, reason }.into())
            .collect();
        let reset = observed.tmpfiles_lockout_rule.clone();
        let installation = observed.other_etcd_installation.clone();
        let of_side_services = auxiliary_services::auxiliary_service_warnings(
            &decoded,
            &observed.reconnect_service_state,
            observed.lacks_etcdctl,
            observed.scheduled_snapshots.unmounted_snapshot_mount_point.as_deref(),
        );
        let (mut state, mut diagnostics) = self
            .state_from_observation(state, &decoded, &host, observed, asked)
            .await;
        diagnostics.extend(without_wal);
        diagnostics.extend(locked_out);
        diagnostics.append(of_side_services);
        if !drift::is_adoption_pending(&state) {
            diagnostics.extend(adoption::other_etcd_installation_warnings(&installation, &state, true));
        }
        if let Some(reset) = reset {
            diagnostics.push(
                Warning::DirPermissionsResetAtBoot {
                    server,
                    tmpfiles_rule: reset,
                }
                .into(),
            );
        }
        let cluster = &decoded.member.cluster;
        if cluster.tls_enabled() {
            let far_off =
                servers::clock_skew::clock_skew_warning(&self.connections, cluster.token(), &host, server).await;
            diagnostics.extend(far_off);
        }
        if other {
            drift::record_other_terraform_owner(&mut state);
        }
        (state, diagnostics)
    }

    async fn state_from_observation(
        &self,
        mut state: Value,
        decoded_member: &DecodedMember,
        host: &Host,
        mut observed: ObservedMemberServer,
        asked: PreconnectedQueryOutcome,
    ) -> (Value, Diagnostics) {
        state.set(MEMBER.configuration(), observed.config_file_contents.clone());
        state.set(MEMBER.tcp_retries2(), observed.tcp_retries2);
        let service = match observed.service_state {
            _ if observed.cluster_token.is_none() && observed.pre_adoption_service_is_running() => {
                ServiceState::Running
            }
            MemberServiceState::Running => ServiceState::Running,
            MemberServiceState::Stopped => ServiceState::Stopped,
            MemberServiceState::Failed => ServiceState::Failed,
        };
        service.set_as_service_attribute_of(&mut state);
        if decoded_member.member.cluster.tls_enabled() {
            let end = |file: &str| {
                observed
                    .certificate_pems_by_name
                    .get(file)
                    .and_then(|pem| parse(pem).ok())
                    .map(|info| format_rfc3339(info.not_after))
            };
            let expiry = [
                (CERTIFICATES.peer(), "peer"),
                (CERTIFICATES.peer_client(), "peer-client"),
                (CERTIFICATES.client(), "server"),
            ]
            .map(|(kind, file)| (kind, Value::from(end(file))));
            state.set(MEMBER.certificate_expiry(), Value::from_fields(expiry));
            state.set(
                MEMBER.certificate_serials(),
                state::certificate_serials_value(&observed.certificate_pems_by_name),
            );
            let issued =
                super::certificate_lifetime::updated_certificates_issued(&state, &observed.certificate_pems_by_name);
            state.set(MEMBER.certificates_issued(), issued);
        }
        let ended = expired_certificates(&observed);
        // An older provider's state has no checksum. Record one for the next refresh to compare with.
        if state.get(MEMBER.binary_sha256()).is_null() {
            state.set(MEMBER.binary_sha256(), observed.binary_checksum.clone());
        }
        // A stopped member reports the version that it ran last.
        if let Some(last) = &observed.last_run_version {
            state.set(MEMBER.running_version(), last.as_str());
        }
        let awaits_adoption = drift::awaits_adoption(&state, &observed);
        state.set(
            MEMBER.drift(),
            drift::drift_to_attribute_value(detect_drift(decoded_member, &observed, awaits_adoption)),
        );
        let etcd_client = EtcdClient::with_borrowed_certificate(
            &self.connections,
            &decoded_member.member.cluster,
            &decoded_member.topology,
            observed.borrowed_client_certificate.take(),
        );
        let Some(etcd_client) = etcd_client else {
            return (state, Diagnostics::new());
        };
        let looked = MemberHealthChecks {
            connections: &self.connections,
            decoded_member,
            etcd_client: &etcd_client,
        };
        let mut diagnostics: Diagnostics = looked.detect_crash_loop(host, &observed).await.into_iter().collect();
        if !diagnostics.is_empty() {
            ServiceState::Restarting.set_as_service_attribute_of(&mut state);
            return (state, diagnostics);
        }
        diagnostics.extend(looked.expired_certificates_warning(&ended));
        if observed.service_state != MemberServiceState::Running {
            if observed.data_dir_state == DataDirState::MemberData && !awaits_adoption {
                let survey = looked
                    .cluster_health_checks()
                    .survey_allowing_for_election(
                        &decoded_member.member.server,
                        decoded_member.member.adopted_member_id(),
                    )
                    .await;
                // A member that was removed from the cluster exits by itself, and can't come back with its data.
                let removed = |list: &MemberList| {
                    list.own_id.is_none() || observed.member_id_in_data.is_some_and(|id| !list.contains_id(id))
                };
                if survey.as_ref().is_some_and(|survey| removed(&survey.member_list)) {
                    drift::record_removed_from_cluster(&mut state);
                }
                if let Some(damage) = copied_data_detection::detect_copied_member_data(
                    &decoded_member.member,
                    &decoded_member.topology,
                    &observed,
                    survey.as_ref(),
                ) {
                    drift::record_copied_data(&mut state, &damage);
                    diagnostics.push(looked.damaged_data_warning(&damage).await);
                }
            }
            diagnostics.append(looked.stopped_member_warnings().await);
            return (state, diagnostics);
        }
        let response = match asked {
            PreconnectedQueryOutcome::Responded(response) => Some(response),
            PreconnectedQueryOutcome::NoResponse => None,
            PreconnectedQueryOutcome::NoConnection => looked.query_status_and_member_list(ETCD_QUERY_TIMEOUT).await,
        };
        let settled = match response {
            Some(response) => StartupOutcome::Responded(response),
            None => looked.wait_for_response_or_exit(host, &observed).await,
        };
        match settled {
            StartupOutcome::Exited => {
                ServiceState::Restarting.set_as_service_attribute_of(&mut state);
                diagnostics.push(looked.crash_loop_warning(host).await);
            }
            // The member may still be part of a quorum: a client that verifies its expired certificate can't find out.
            StartupOutcome::Unresponsive if !ended.is_empty() => {}
            StartupOutcome::Unresponsive => {
                let (service, reported) = looked.diagnose_unresponsive(host).await;
                if let Some(service) = service {
                    service.set_as_service_attribute_of(&mut state);
                }
                diagnostics.append(reported);
                if !awaits_adoption && let Some(damage) = looked.detect_data_damage_from_log(host).await {
                    drift::record_copied_data(&mut state, &damage);
                    diagnostics.push(looked.damaged_data_warning(&damage).await);
                }
            }
            StartupOutcome::Responded(response) => {
                if observed.has_no_incoming_peer_connections && response.status.has_leader() && !awaits_adoption {
                    let closed = looked
                        .cluster_health_checks()
                        .closed_peer_port_warning(&decoded_member.member.server, &response.members)
                        .await;
                    diagnostics.extend(closed);
                }
                let reported =
                    Self::record_status_and_collect_warnings(&mut state, decoded_member, &looked, *response).await;
                diagnostics.append(reported);
            }
        }
        (state, diagnostics)
    }

    /// Writes the status of a responding member into `state`, and returns the warnings that follow from its response.
    async fn record_status_and_collect_warnings(
        state: &mut Value,
        decoded: &DecodedMember,
        looked: &MemberHealthChecks<'_>,
        response: FirstRefreshResponses,
    ) -> Diagnostics {
        let api = &response.api;
        let status = response.status;
        let mut diagnostics = looked.warnings_from_member_status(api, &status).await;
        let cluster = &decoded.member.cluster;
        let quota_bytes = decoded.member.quota_bytes();
        if let Some(size) = status
            .db_size
            .filter(|size| *size > quota_bytes / 5 * 4 && status.errors.is_empty())
            && looked
                .connections
                .cluster_session(cluster.token())
                .once_per_run
                .mark_reported_if_first_in_run("nearly full")
        {
            let server = &decoded.member.server;
            let in_use_bytes = status.db_size_in_use.unwrap_or(size);
            diagnostics.push(
                Warning::DatabaseNearlyFull {
                    cluster: &cluster.name,
                    server,
                    size_bytes: size,
                    in_use_bytes,
                    quota_bytes,
                }
                .into(),
            );
        }
        if let Some(target_minor) = status.downgrade_target_minor
            && looked
                .connections
                .cluster_session(cluster.token())
                .once_per_run
                .mark_reported_if_first_in_run("downgrade unfinished")
        {
            diagnostics.push(
                Warning::DowngradeUnfinished {
                    cluster: &cluster.name,
                    target_minor,
                }
                .into(),
            );
        }
        state.set(MEMBER.running_version(), status.version.as_str());
        if status.is_learner {
            // An interrupted apply left the member a learner. The next apply promotes it.
            ServiceState::RunningAsLearner.set_as_service_attribute_of(state);
        }
        state.set(MEMBER.cluster_id(), format!("{:x}", status.cluster_id));
        let members = match drift::is_adoption_pending(state) {
            true => Vec::new(),
            false => response.members,
        };
        let names = looked.etcd_client.servers_by_member_id(&members);
        if let Some(damage) = detect_copied_data(&decoded.member.server, status.member_id, &names) {
            drift::record_copied_data(state, &damage);
            diagnostics.push(looked.damaged_data_warning(&damage).await);
            return diagnostics;
        }
        let split = looked.cluster_health_checks().split_brain_warning(api, &members).await;
        diagnostics.extend(split);
        diagnostics.extend(
            looked
                .cluster_health_checks()
                .stalled_writes_warning(response.write_probe, &status, &members)
                .await,
        );
        diagnostics.extend(looked.cluster_health_checks().members_not_in_config_warning(&members));
        let session = looked.connections.cluster_session(cluster.token());
        // Across a broken route, the advised move would strand a member.
        if let Some(warning) =
            distant_leader_warning::leader_far_from_majority_warning(&session, &decoded.member, &status, &names)
            && !looked.cluster_health_checks().has_cuts().await
        {
            diagnostics.push(warning);
        }
        state.set(MEMBER.member_id(), format!("{:x}", status.member_id));
        let desired = decoded
            .topology
            .find_server(&decoded.member.server)
            .ok()
            .and_then(|(name, _)| decoded.topology.stable_peer_url(name).ok());
        let own = members.iter().find(|one| one.id == status.member_id);
        if let (Some(own), Some(desired)) = (own, desired) {
            drift::record_peer_url_mismatch(state, &own.peer_urls, &desired);
        }
        diagnostics
    }
}
