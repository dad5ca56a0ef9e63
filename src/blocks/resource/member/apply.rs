//! The create or update of a member, from Terraform's request to its response. [`MemberApplyContext::run`] is the step
//! that changes the server.

use std::sync::OnceLock;

use tokio::sync::Notify;

use super::diagnostics::{apply_error_diagnostic, moved_peers_not_dialed_warning, other_members_not_verified_warning};
use super::health_checks::MemberHealthChecks;
use super::refusals;
use super::schema::MemberModel;
use super::snapshots::warnings as bucket_warnings;
use super::state::state_after_apply;
use super::warnings;
use super::{
    MemberResource, address_changes, auxiliary_services, data_without_token, decode_member, drift, expected_binary,
    issued_certificates, plan, revocation_list, snapshots,
};
use crate::backend::etcd::member::apply_context::{MemberApplyContext, PlannedChange};
use crate::backend::etcd::member::certificates_of_apply::CertificatesOfApply;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::outcome::MemberApplyOutcome;
use crate::backend::etcd::member::{DecodedMember, member_key_in_process};
use crate::blocks::ownership::member_apply_request::MemberApplyRequest;
use crate::blocks::ownership::{change_order_refusals, cluster_shrink_warnings};
use crate::config::distribution_wording::Distribution;
use crate::config::model::ca_keys::CaKeys;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::serials::expiring_serials;
use crate::config::model::service_attribute::ServiceState;
use crate::config::schema::download_password;
use crate::config::schema::member::MEMBER;
use crate::core::reconcile::deadline::{Deadline, TimeLimit};
use crate::etcd::release::Arch;
use crate::etcd::scheduled_snapshots;
use crate::fleet::members::warnings::lost_voter_advice;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{ApplyRequest, ApplyResponse};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

impl MemberResource {
    pub(super) async fn create_or_update(&self, request: ApplyRequest, timeout: TimeLimit) -> ApplyResponse {
        let change = match DecodedApplyRequest::decode(&self.connections, request, timeout) {
            Ok(change) => change,
            Err(refused) => return *refused,
        };
        change.record_incoming_member_in_session();
        let keys = self.ca_keys(&change.request.config, change.member());
        let mut context = change.build_apply_context(&keys);
        match change.run_apply_as_owner(&mut context).await {
            Ok(outcome) => {
                let alarms = self.alarm_warnings_after_apply(&change, &context, &outcome).await;
                if alarms.has_errors() {
                    return change.failure_response(alarms);
                }
                change.success_response(&outcome, alarms)
            }
            Err(error @ MemberApplyError::Interrupted { member_was_started: true }) => {
                change.interrupted_response(&error)
            }
            Err(error) if change.can_be_postponed(&error) => change.postponed_response(&error),
            Err(error) => {
                let member = change.member();
                let prior = &change.request.prior_state;
                let session = self.connections.cluster_session(member.cluster.token());
                let server_count = member.cluster.servers.len();
                let mut diagnostic = apply_error_diagnostic(member, prior, &error);
                if let Some(voters) = Box::pin(context.unknown_voters_behind(&error)).await {
                    let advice = lost_voter_advice(Distribution::Etcd, &member.cluster.name, &Vec::from_iter(&voters));
                    diagnostic.detail += &format!("\n\n{advice}");
                }
                let errors =
                    cluster_shrink_warnings::add_voter_count_to_errors(diagnostic.into(), &session, server_count);
                change.failure_response(errors)
            }
        }
    }

    /// No apply ends silently with an alarm. After a start from old data, an inherited `CORRUPT` is an error: only the
    /// user can know whose data it is.
    async fn alarm_warnings_after_apply(
        &self,
        change: &DecodedApplyRequest<'_>,
        context: &MemberApplyContext<'_>,
        outcome: &MemberApplyOutcome,
    ) -> Diagnostics {
        let decoded_member = &change.decoded_member;
        if outcome.has_stale_corrupt_alarm && change.starts_from_old_data() {
            return refusals::alarm_inherited(&change.member().cluster.name, &change.member().server).into();
        }
        let (Ok(etcd_client), Some((api, status))) =
            (context.etcd_client(), Box::pin(context.status_with_alarms(outcome)).await)
        else {
            return Diagnostics::new();
        };
        let checks = MemberHealthChecks { connections: &self.connections, decoded_member, etcd_client };
        Box::pin(checks.warnings_from_member_status(&api, &status)).await
    }
}

/// A decoded request to create or update a member.
struct DecodedApplyRequest<'a> {
    request: MemberApplyRequest<'a>,
    decoded_member: DecodedMember,
    certificates_of_apply: CertificatesOfApply,
    deadline: Deadline,
}

impl<'a> DecodedApplyRequest<'a> {
    fn decode(
        connections: &'a Connections,
        request: ApplyRequest,
        timeout: TimeLimit,
    ) -> Result<Self, Box<ApplyResponse>> {
        let mut request = MemberApplyRequest::new(connections, request)?;
        snapshots::plan_default_directory(&request.config, &mut request.planned_state);
        plan::set_default_data_dir(&request.config, &mut request.planned_state);
        let planned = &request.planned_state;
        let config = &request.config;
        let mut decoded_member =
            decode_member(planned).map_err(|diagnostics| Box::new(request.failure_response(diagnostics)))?;
        if !planned.get(MEMBER.certificate_serials()).is_unknown() {
            // A certificate that has become due since the plan is left to the next plan, unless it has expired.
            decoded_member.member.renew_before = Some("0s".to_owned());
        }
        // An apply that was stopped has stored its plan, and may not have written the key.
        let replaces_secret_key = snapshots::changes_bucket(&request.prior_state, planned)
            || request.private_state.has_flag(PrivateFlag::CreateStoppedBeforeVerification);
        snapshots::add_bucket_secret_key(&mut decoded_member.member, config, replaces_secret_key);
        if let Some(binary) = &mut decoded_member.member.binary {
            download_password::insert_password_into_url(&mut binary.url, config.get(MEMBER.binary()));
        }
        let session = connections.cluster_session(decoded_member.member.cluster.token());
        let cluster = &decoded_member.member.cluster;
        let mut revoked = expiring_serials(planned.get(MEMBER.revoked_certificates()));
        // The deletes before a rollback may have found no server to take their numbers.
        let is_new_to_cluster = request.prior_state.known(MEMBER.cluster().token()) != Some(cluster.token());
        if let Some(cas) = cluster.certificate_authorities.as_ref().filter(|_| is_new_to_cluster) {
            revoked = revoked.with(&connections.revoked_in_process().of_cluster(cas.client.trusted_certificates_pem()));
        }
        let certificates_of_apply = CertificatesOfApply::new(
            issued_certificates::serials_that_may_stay(&request.prior_state, planned),
            revoked,
        );
        Ok(Self {
            request,
            decoded_member,
            certificates_of_apply,
            deadline: Deadline::start(timeout, &session.progress),
        })
    }

    fn member(&self) -> &MemberModel {
        &self.decoded_member.member
    }

    /// Records in the cluster's session that this server gets a member, for the deletes that run in this process.
    fn record_incoming_member_in_session(&self) {
        let session = self.request.connections.cluster_session(self.member().cluster.token());
        session.member_changes.announce_create_or_update(&self.member().server);
        // The refresh may have known of a removed server, and this process has not seen the cluster's state.
        if drift::is_unsettled(&self.request.prior_state) {
            session.cluster_observations.record_member_was_removed();
        }
    }

    fn planned_change(&self) -> PlannedChange {
        let MemberApplyRequest { prior_state: prior, planned_state: planned, .. } = &self.request;
        PlannedChange {
            changes_tls_revoked: revocation_list::changes_tls_revoked(prior, planned),
            uses_default_data_dir: self.request.config.get(MEMBER.data_dir()).is_null()
                && !drift::is_adoption_pending(prior),
            verify_peer_connections: self.must_verify_peer_connections(),
            promised_no_restart: super::restarts::plan_promised_no_restart(&self.request.private_state),
            repairs_permissions: drift::has_wrong_permissions(prior),
            was_found_unsettled: drift::is_unsettled(prior),
            changes_bucket: self.changes_bucket_in_same_cluster(),
            needs_first_snapshot: snapshots::needs_first_snapshot(prior, planned),
            may_have_another_members_data: drift::has_copied_data(prior),
            prior_and_planned_cluster_size: change_order_refusals::prior_and_planned_cluster_size(prior, planned),
            possible_old_machine: issued_certificates::of_possible_old_machine(prior, planned),
        }
    }

    fn build_apply_context<'b>(&'b self, ca_keys: &'b CaKeys) -> MemberApplyContext<'b> {
        let prior = &self.request.prior_state;
        let planned = &self.request.planned_state;
        let decoded_member = &self.decoded_member;
        MemberApplyContext {
            connections: self.request.connections,
            decoded: decoded_member,
            plan: self.planned_change(),
            ca_keys,
            certificates_of_apply: &self.certificates_of_apply,
            exists_in_terraform_state: !prior.is_null(),
            prior_member: data_without_token::prior_member_from_state(prior, &decoded_member.member),
            was_ever_in_quorum: self.was_ever_in_quorum(),
            has_to_wake_snapshot_drive: self.writes_to_snapshot_directory().into(),
            expected_binary: expected_binary::from_state_and_plan(prior, planned),
            address_changes: address_changes::detect_address_changes(
                &decoded_member.member,
                &decoded_member.topology,
                prior,
            ),
            deadline: self.deadline.clone(),
            ownership_claim: &self.request.ownership_claim,
            etcd_client: OnceLock::new(),
            bootstrap_start_notifier: Notify::new(),
        }
    }

    /// Whether the snapshot directory is new to the member, or has to be made again.
    fn writes_to_snapshot_directory(&self) -> bool {
        let Some(snapshots) = self.member().configured_snapshots() else { return false };
        let layout = &self.decoded_member.layout;
        let prior = &self.request.prior_state;
        let directory = |state: &Value| state.get(MEMBER.snapshots().directory()).clone();
        !snapshots::are_configured(prior)
            || directory(prior) != directory(&self.request.planned_state)
            || drift::has_entry_for(prior, &snapshots.directory(layout))
            || drift::has_entry_for(prior, scheduled_snapshots::script_file(layout).as_str())
    }

    fn changes_bucket_in_same_cluster(&self) -> bool {
        let MemberApplyRequest { prior_state: prior, planned_state: planned, .. } = &self.request;
        prior.known(MEMBER.cluster().token()) == Some(self.member().cluster.token())
            && snapshots::changes_bucket(prior, planned)
    }

    fn must_verify_peer_connections(&self) -> bool {
        // Changing a running, verified member does not affect its connections to peers.
        let verified = ServiceState::Running.is_service_attribute_of(&self.request.prior_state)
            && !self.request.private_state.has_flag(PrivateFlag::CreateStoppedBeforeVerification);
        // A member that may have rejoined is queried for its current ID.
        !verified
            || self.request.planned_state.get(MEMBER.member_id()).is_unknown()
            || drift::has_copied_data(&self.request.prior_state)
    }

    /// Whether the member is new to a cluster whose data may have come from a snapshot or a survivor.
    fn starts_from_old_data(&self) -> bool {
        match self.request.prior_state.known(MEMBER.cluster().token()) {
            Some(token) => token != self.member().cluster.token(),
            None => self.member().cluster.founded_empty_at.is_none(),
        }
    }

    fn was_ever_in_quorum(&self) -> bool {
        self.request.private_state.has_flag(PrivateFlag::MemberWasPartOfQuorum)
            && self.request.prior_state.get(MEMBER.cluster().token())
                == self.request.planned_state.get(MEMBER.cluster().token())
    }

    async fn run_apply_as_owner(
        &self,
        context: &mut MemberApplyContext<'_>,
    ) -> Result<MemberApplyOutcome, MemberApplyError> {
        let member_key = member_key_in_process(self.member().cluster.token(), &self.member().server);
        self.request
            .run_while_recorded_as_owner(member_key, Box::pin(context.run()), |outcome| {
                matches!(outcome, Ok(_) | Err(MemberApplyError::Interrupted { member_was_started: true }))
            })
            .await
    }

    fn success_response(&self, outcome: &MemberApplyOutcome, mut diagnostics: Diagnostics) -> ApplyResponse {
        let member = self.member();
        if let Some(snapshot_file) = &outcome.earlier_cluster_snapshot_url
            && self.is_first_report_of_message("earlier snapshots")
        {
            let cluster = &member.cluster.name;
            diagnostics.push(warnings::founded_beside_snapshots(cluster, snapshot_file));
        }
        diagnostics
            .append(other_members_not_verified_warning(&member.server, &outcome.peer_verification.unverified_members));
        diagnostics
            .append(warnings::degraded_health_warning(&member.server, &outcome.peer_verification.health_warnings));
        // Otherwise the refresh or the plan of this run has warned already.
        if self.request.prior_state.is_null() || drift::has_reconnect_service_drift(&self.request.prior_state) {
            diagnostics.append(auxiliary_services::auxiliary_service_warnings(
                &self.decoded_member,
                &outcome.reconnect_service_state,
                outcome.lacks_etcdctl,
            ));
        }
        if let Some(fault) = outcome.snapshot_drive_fault.as_ref().filter(|_| self.writes_to_snapshot_directory()) {
            diagnostics.extend(auxiliary_services::snapshot_drive_warning(&self.decoded_member, fault, true));
        }
        if let Some(cause) = &outcome.bucket_test_failure {
            let (server, cluster) = (&member.server, &member.cluster.name);
            diagnostics.push(bucket_warnings::bucket_test_failed(server, cluster, cause));
        }
        if self.request.prior_state.is_null() && outcome.has_kubeadm {
            diagnostics.extend(super::other_tools::kubeadm_warning(&self.request.planned_state));
        }
        diagnostics.append(moved_peers_not_dialed_warning(member, &outcome.peer_redial_warnings));
        diagnostics.append(data_without_token::possibly_stale_data_warning(
            &member.server,
            outcome.data_accepted_without_token,
        ));
        if let Some(arch) = outcome.arch.filter(|arch| *arch != Arch::Amd64) {
            diagnostics.extend(plan::unpinned_checksum_warning(
                &self.request.prior_state,
                &self.request.planned_state,
                arch,
            ));
        }
        ApplyResponse {
            state: state_after_apply(
                &self.request.prior_state,
                self.request.planned_state.clone(),
                outcome,
                &self.certificates_of_apply.issued(),
            ),
            private: self.private_state_after_apply(outcome.responded_with_quorum).encode(),
            diagnostics,
        }
    }

    fn failure_response(&self, diagnostics: Diagnostics) -> ApplyResponse {
        let mut response = self.request.failure_response(diagnostics);
        if !response.state.is_null() {
            self.record_issued_certificates(&mut response.state);
        }
        response
    }

    /// Records what an unfinished apply may have installed. A state without the record takes it over at its next refresh.
    fn record_issued_certificates(&self, state: &mut Value) {
        let prior = &self.request.prior_state;
        if !prior.get(MEMBER.certificates_issued()).is_null() {
            let issued = self.certificates_of_apply.issued();
            state.set(MEMBER.certificates_issued(), issued_certificates::updated_record(prior, &issued, &[].into()));
        }
    }

    /// The response to an apply that was stopped after etcd had started: a state and a warning. A running member
    /// belongs in the state, and an error would make Terraform replace it.
    fn interrupted_response(&self, error: &MemberApplyError) -> ApplyResponse {
        let mut state = self.request.planned_state.unknown_as_null();
        if self.request.planned_state.get(MEMBER.certificates_issued()).is_unknown() {
            self.record_issued_certificates(&mut state);
        }
        let server = &self.member().server;
        let error = error.to_string();
        ApplyResponse {
            state,
            private: self
                .private_state_after_apply(false)
                .with_flag(PrivateFlag::CreateStoppedBeforeVerification)
                .encode(),
            diagnostics: warnings::member_not_verified(server, error).into(),
        }
    }

    fn can_be_postponed(&self, error: &MemberApplyError) -> bool {
        error.is_connection_failure()
            && !self.request.connections.is_stop_requested()
            && plan::only_peer_settings_change(&self.request.prior_state, &self.request.planned_state)
    }

    /// The response to an update that is postponed because the server is unreachable. It stores the planned state, with
    /// a private flag that the server's peer addresses are out of date.
    fn postponed_response(&self, error: &MemberApplyError) -> ApplyResponse {
        let mut state = self.request.planned_state.clone();
        for name in [
            MEMBER.certificate_expiry().untyped(),
            MEMBER.certificate_serials().untyped(),
            MEMBER.certificates_issued().untyped(),
        ] {
            state.set(name, self.request.prior_state.get(name).clone());
        }
        let server = &self.member().server;
        let error = error.to_string();
        let warning = warnings::member_not_changed(server, error);
        let diagnostics = self.request.postponed_change_warning(self.member().cluster.token(), server, warning);
        ApplyResponse {
            state: state.unknown_as_null(),
            private: self.private_state_after_apply(false).with_flag(PrivateFlag::PeerAddressesNotWritten).encode(),
            diagnostics,
        }
    }

    fn private_state_after_apply(&self, responded: bool) -> PrivateState {
        // The next plan may have no refresh.
        let unused_disk = PrivateFlag::DataIsBesideUnusedDisk;
        self.request
            .ownership_claim
            .private_state()
            .with_flag_set_to(self.was_ever_in_quorum() || responded, PrivateFlag::MemberWasPartOfQuorum)
            .with_flag_set_to(self.request.private_state.has_flag(unused_disk), unused_disk)
    }

    fn is_first_report_of_message(&self, message: &str) -> bool {
        let session = self.request.connections.cluster_session(self.member().cluster.token());
        session.once_per_run.mark_reported_if_first_in_run(message)
    }
}
