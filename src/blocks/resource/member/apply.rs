//! The create or update of a member, from Terraform's request to its response. [`MemberApply::run`] is the step that
//! changes the server.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::diagnostics::{others_not_verified_warning, peers_not_dialed_warning, reconcile_error};
use super::model::MemberModel;
use super::state::state_after_apply;
use super::warnings::{Warning, degraded_health_warning};
use super::{
    MemberResource, address_changes, decode_member, drift, expected_binary, plan, side_services, snapshots,
    tokenless_data,
};
use crate::backend::etcd::member::apply_context::MemberApply;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::outcome::MemberOutcome;
use crate::backend::etcd::member::{DecodedMember, member_resource_key};
use crate::blocks::ownership::change::MemberApplyRequest;
use crate::blocks::ownership::{ordering, shrinking};
use crate::config::model::ca_keys::CaKeys;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::service_state::ServiceState;
use crate::config::schema::download_password;
use crate::config::schema::member::MEMBER;
use crate::etcd::release::Arch;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{ApplyRequest, ApplyResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

impl MemberResource {
    pub(super) async fn create_or_update(&self, request: ApplyRequest, timeout: Duration) -> ApplyResponse {
        let change = match MemberChange::decode(&self.connections, request, timeout) {
            Ok(change) => change,
            Err(refused) => return *refused,
        };
        change.announce_incoming_member();
        let keys = self.ca_keys(&change.request.config, change.member());
        let mut member_apply = change.member_apply(&keys);
        match change.run_with_claim(&mut member_apply).await {
            Ok(up) => {
                let alarms = self.alarm_warnings_after_apply(&change, &member_apply, &up).await;
                change.success_response(&member_apply, &up, alarms)
            }
            Err(error @ MemberApplyError::Interrupted { is_running: true }) => change.interrupted_response(&error),
            Err(error) if change.can_be_postponed(&error) => change.postponed_response(&error),
            Err(error) => {
                let (member, prior) = (change.member(), &change.request.prior);
                let (session, servers) = (
                    self.connections.session(member.cluster.token()),
                    member.cluster.servers.len(),
                );
                let errors = shrinking::add_voter_count_to_errors(
                    reconcile_error(member, prior, &error).into(),
                    &session,
                    servers,
                );
                change.request.failure_response(errors)
            }
        }
    }

    async fn alarm_warnings_after_apply(
        &self,
        change: &MemberChange<'_>,
        member_apply: &MemberApply<'_>,
        up: &MemberOutcome,
    ) -> Diagnostics {
        match member_apply.etcd_client() {
            // An initial member without a quorum can't report alarms yet.
            Ok(etcd_client) if up.responded_with_quorum || !member_apply.verify_peer_connections => {
                Box::pin(self.alarm_warnings(&change.decoded, etcd_client, up.status.as_ref())).await
            }
            _ => Diagnostics::new(),
        }
    }
}

/// A decoded request to create or update a member.
struct MemberChange<'a> {
    request: MemberApplyRequest<'a>,
    decoded: DecodedMember,
    deadline: Instant,
}

impl<'a> MemberChange<'a> {
    fn decode(
        connections: &'a Connections,
        request: ApplyRequest,
        timeout: Duration,
    ) -> Result<Self, Box<ApplyResponse>> {
        let mut request = MemberApplyRequest::new(connections, request)?;
        snapshots::plan_default_directory(&request.config, &mut request.planned);
        plan::set_default_data_dir(&mut request.planned);
        let (planned, config) = (&request.planned, &request.config);
        let mut decoded =
            decode_member(planned).map_err(|diagnostics| Box::new(request.failure_response(diagnostics)))?;
        if !planned.get(MEMBER.certificate_serials()).is_unknown() {
            // A certificate that has become due since the plan is left to the next plan, unless it has expired.
            decoded.member.renew_before = Some("0s".to_owned());
        }
        snapshots::add_bucket_secret_key(&mut decoded.member, config);
        if let Some(binary) = &mut decoded.member.binary {
            download_password::insert_into_url(&mut binary.url, config.get(MEMBER.binary()));
        }
        Ok(Self {
            request,
            decoded,
            deadline: Instant::now() + timeout,
        })
    }

    fn member(&self) -> &MemberModel {
        &self.decoded.member
    }

    /// Records in the cluster's session that this server gets a member, for the deletes that run in this process.
    fn announce_incoming_member(&self) {
        let session = self.request.connections.session(self.member().cluster.token());
        session.member_changes.announce_incoming(&self.member().server);
    }

    fn member_apply<'b>(&'b self, ca_keys: &'b CaKeys) -> MemberApply<'b> {
        let (prior, planned, decoded) = (&self.request.prior, &self.request.planned, &self.decoded);
        MemberApply {
            connections: self.request.connections,
            decoded,
            member: &decoded.member,
            topology: &decoded.topology,
            layout: &decoded.layout,
            version: &decoded.version,
            ca_keys,
            verify_peer_connections: self.needs_verification(),
            exists_in_state: !prior.is_null(),
            prior: tokenless_data::prior_member(prior, &decoded.member),
            had_quorum: self.had_quorum(),
            plan_promised_no_restart: super::restarts::plan_promised_no_restart(&self.request.private),
            may_have_copied_data: drift::has_copied_data(prior),
            expected_binary: expected_binary::from_state_and_plan(prior, planned),
            address_changes: address_changes::detect_address_changes(&decoded.member, &decoded.topology, prior),
            cluster_size: ordering::cluster_size(prior, planned),
            deadline: self.deadline,
            ownership_claim: &self.request.ownership_claim,
            etcd_client: OnceLock::new(),
            bootstrap_signal: Notify::new(),
            earlier_cluster_snapshot: OnceLock::new(),
        }
    }

    fn needs_verification(&self) -> bool {
        // Changing a running, verified member does not affect its connections to peers.
        let verified = ServiceState::Running.is_recorded_in(&self.request.prior)
            && !self.request.private.has_flag(PrivateFlag::CreateNotVerified);
        // A member that may have rejoined is queried for its current ID.
        !verified
            || self.request.planned.get(MEMBER.member_id()).is_unknown()
            || drift::has_copied_data(&self.request.prior)
    }

    fn had_quorum(&self) -> bool {
        self.request.private.has_flag(PrivateFlag::HadQuorum)
            && self.request.prior.get(MEMBER.cluster().token()) == self.request.planned.get(MEMBER.cluster().token())
    }

    async fn run_with_claim(&self, member_apply: &mut MemberApply<'_>) -> Result<MemberOutcome, MemberApplyError> {
        let entity = member_resource_key(self.member().cluster.token(), &self.member().server);
        self.request
            .run_as_owner(entity, Box::pin(member_apply.run()), |outcome| {
                matches!(outcome, Ok(_) | Err(MemberApplyError::Interrupted { is_running: true }))
            })
            .await
    }

    fn success_response(
        &self,
        member_apply: &MemberApply<'_>,
        up: &MemberOutcome,
        mut diagnostics: Diagnostics,
    ) -> ApplyResponse {
        let member = self.member();
        if let Some(snapshot_file) = member_apply.earlier_cluster_snapshot.get()
            && self.should_report_once("earlier snapshots")
        {
            let cluster = &member.cluster.name;
            diagnostics.push(Warning::BootstrappedEmptyDespiteSnapshots { cluster, snapshot_file }.into());
        }
        diagnostics.append(others_not_verified_warning(
            &member.server,
            &up.verification.unverified_members,
        ));
        diagnostics.append(degraded_health_warning(
            &member.server,
            &up.verification.health_warnings,
        ));
        // Otherwise the refresh or the plan of this run has warned already.
        if self.request.prior.is_null() || drift::has_reconnect_service_drift(&self.request.prior) {
            diagnostics.append(side_services::side_service_warnings(
                &self.decoded,
                &up.reconnect_service,
                up.lacks_etcdctl,
                up.unmounted_snapshot_mount.as_deref(),
            ));
        }
        diagnostics.append(peers_not_dialed_warning(member, &up.redial_warnings));
        diagnostics.append(tokenless_data::unconfirmed_data_warning(
            &member.server,
            up.accepted_data,
        ));
        if let Some(arch) = up.arch.filter(|arch| *arch != Arch::Amd64) {
            diagnostics.extend(plan::unpinned_checksum_warning(
                &self.request.prior,
                &self.request.planned,
                arch,
            ));
        }
        ApplyResponse {
            state: state_after_apply(&self.request.prior, self.request.planned.clone(), up),
            private: self.private_state_after_apply(up.responded_with_quorum).encode(),
            diagnostics,
        }
    }

    /// The response to an apply that was stopped after etcd had started: a state and a warning. A running member
    /// belongs in the state, and an error would make Terraform replace it.
    fn interrupted_response(&self, error: &MemberApplyError) -> ApplyResponse {
        let mut state = self.request.planned.unknown_as_null();
        let issued = self.request.prior.get(MEMBER.certificates_issued()).clone();
        state.set(MEMBER.certificates_issued(), issued);
        let (server, error) = (&self.member().server, error.to_string());
        ApplyResponse {
            state,
            private: self
                .private_state_after_apply(false)
                .with_flag(PrivateFlag::CreateNotVerified)
                .encode(),
            diagnostics: Diagnostic::from(Warning::MemberNotVerified { server, error }).into(),
        }
    }

    fn can_be_postponed(&self, error: &MemberApplyError) -> bool {
        error.is_connection_failure()
            && !self.request.connections.is_stop_requested()
            && plan::only_peer_settings_change(&self.request.prior, &self.request.planned)
    }

    /// The response to an update that is postponed because the server is unreachable. It stores the planned state, with
    /// a private flag that the server's peer addresses are out of date.
    fn postponed_response(&self, error: &MemberApplyError) -> ApplyResponse {
        let mut state = self.request.planned.clone();
        for name in [
            MEMBER.certificate_expiry().untyped(),
            MEMBER.certificate_serials().untyped(),
            MEMBER.certificates_issued().untyped(),
        ] {
            state.set(name, self.request.prior.get(name).clone());
        }
        let (server, error) = (&self.member().server, error.to_string());
        let warning = Warning::UpdatePostponed { server, error }.into();
        let diagnostics = self
            .request
            .postponed_change_warning((self.member().cluster.token(), server), warning);
        ApplyResponse {
            state: state.unknown_as_null(),
            private: self
                .private_state_after_apply(false)
                .with_flag(PrivateFlag::ViewNotWritten)
                .encode(),
            diagnostics,
        }
    }

    fn private_state_after_apply(&self, responded: bool) -> PrivateState {
        self.request
            .ownership_claim
            .private_state()
            .with_flag_set_to(self.had_quorum() || responded, PrivateFlag::HadQuorum)
    }

    fn should_report_once(&self, message: &str) -> bool {
        let session = self.request.connections.session(self.member().cluster.token());
        session.once_per_run.should_report(message)
    }
}
