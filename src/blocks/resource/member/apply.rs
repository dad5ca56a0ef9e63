//! The create or update of a member, from Terraform's request to its response. [`MemberApply::run`] is the step that changes the server.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::diagnostics::{explain, not_dialled, unverified};
use super::model::MemberModel;
use super::state::state_after_apply;
use super::warnings::{Warning, degraded_health_warning};
use super::{MemberResource, decoded, drift, moved, own_data, plan, program, side_services, snapshots};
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
    pub(super) async fn create_or_update(&self, request: ApplyRequest, within: Duration) -> ApplyResponse {
        let change = match Change::decode(&self.connections, request, within) {
            Ok(change) => change,
            Err(refused) => return *refused,
        };
        change.announce();
        let keys = self.keys(&change.request.config, change.member());
        let mut bring_up = change.member_apply(&keys);
        match change.run(&mut bring_up).await {
            Ok(up) => {
                let alarms = self.alarms_once_up(&change, &bring_up, &up).await;
                change.succeeded(&bring_up, &up, alarms)
            }
            Err(error @ MemberApplyError::Interrupted { is_running: true }) => change.interrupted(&error),
            Err(error) if change.can_be_postponed(&error) => change.postponed(&error),
            Err(error) => {
                let (member, prior) = (change.member(), &change.request.prior);
                let (session, servers) = (
                    self.connections.session(member.cluster.token()),
                    member.cluster.servers.len(),
                );
                let errors =
                    shrinking::add_voter_count_to_errors(explain(member, prior, &error).into(), &session, servers);
                change.request.failure_response(errors)
            }
        }
    }

    async fn alarms_once_up(&self, change: &Change<'_>, bring_up: &MemberApply<'_>, up: &MemberOutcome) -> Diagnostics {
        match bring_up.etcd_client() {
            // A founder without a quorum has nothing to say yet.
            Ok(etcd_client) if up.responded_with_quorum || !bring_up.verify_peer_connections => {
                Box::pin(self.alarms_after(&change.decoded, etcd_client, up.status.as_ref())).await
            }
            _ => Diagnostics::new(),
        }
    }
}

/// A decoded request to create or update a member.
struct Change<'a> {
    request: MemberApplyRequest<'a>,
    decoded: DecodedMember,
    deadline: Instant,
}

impl<'a> Change<'a> {
    fn decode(
        connections: &'a Connections,
        request: ApplyRequest,
        within: Duration,
    ) -> Result<Self, Box<ApplyResponse>> {
        let mut request = MemberApplyRequest::new(connections, request)?;
        snapshots::refine(&request.config, &mut request.planned);
        plan::fill_data_dir(&mut request.planned);
        let (planned, config) = (&request.planned, &request.config);
        let mut decoded = decoded(planned).map_err(|diagnostics| Box::new(request.failure_response(diagnostics)))?;
        if !planned.get(MEMBER.certificate_serials()).is_unknown() {
            // A certificate that has become due since the plan waits for the next one, unless it has expired.
            decoded.member.renew_before = Some("0s".to_owned());
        }
        snapshots::add_secret(&mut decoded.member, config);
        if let Some(binary) = &mut decoded.member.binary {
            download_password::insert_into_url(&mut binary.url, config.get(MEMBER.binary()));
        }
        Ok(Self {
            request,
            decoded,
            deadline: Instant::now() + within,
        })
    }

    fn member(&self) -> &MemberModel {
        &self.decoded.member
    }

    /// Tells the deletes of this process that the server gets a member.
    fn announce(&self) {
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
            prior: own_data::previous(prior, &decoded.member),
            had_quorum: self.had_quorum(),
            plan_promised_no_restart: super::restarts::is_ruled_out(&self.request.private),
            may_have_copied_data: drift::is_copied(prior),
            expected_binary: program::known(prior, planned),
            address_changes: moved::moved(&decoded.member, &decoded.topology, prior),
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
        // One that may have joined again is asked who it is now.
        !verified || self.request.planned.get(MEMBER.member_id()).is_unknown() || drift::is_copied(&self.request.prior)
    }

    fn had_quorum(&self) -> bool {
        self.request.private.has_flag(PrivateFlag::HadQuorum)
            && self.request.prior.get(MEMBER.cluster().token()) == self.request.planned.get(MEMBER.cluster().token())
    }

    async fn run(&self, bring_up: &mut MemberApply<'_>) -> Result<MemberOutcome, MemberApplyError> {
        let thing = member_resource_key(self.member().cluster.token(), &self.member().server);
        self.request
            .run_as_owner(thing, Box::pin(bring_up.run()), |outcome| {
                matches!(outcome, Ok(_) | Err(MemberApplyError::Interrupted { is_running: true }))
            })
            .await
    }

    fn succeeded(&self, bring_up: &MemberApply<'_>, up: &MemberOutcome, mut diagnostics: Diagnostics) -> ApplyResponse {
        let member = self.member();
        if let Some(file) = bring_up.earlier_cluster_snapshot.get()
            && self.should_report_once("earlier snapshots")
        {
            let cluster = &member.cluster.name;
            diagnostics.push(Warning::BootstrappedEmptyDespiteSnapshots { cluster, file }.into());
        }
        diagnostics.append(unverified(&member.server, &up.verification.unverified_members));
        diagnostics.append(degraded_health_warning(
            &member.server,
            &up.verification.health_warnings,
        ));
        // Otherwise the refresh or the plan of this run has warned.
        if self.request.prior.is_null() || drift::has_reconnect(&self.request.prior) {
            diagnostics.append(side_services::warnings(
                &self.decoded,
                &up.reconnect_service,
                up.lacks_etcdctl,
                up.unmounted_snapshot_mount.as_deref(),
            ));
        }
        diagnostics.append(not_dialled(member, &up.redial_warnings));
        diagnostics.append(own_data::unconfirmed(&member.server, up.accepted_data));
        if let Some(arch) = up.arch.filter(|arch| *arch != Arch::Amd64) {
            diagnostics.extend(plan::unknown_release(&self.request.prior, &self.request.planned, arch));
        }
        ApplyResponse {
            state: state_after_apply(&self.request.prior, self.request.planned.clone(), up),
            private: self.private_after(up.responded_with_quorum).encode(),
            diagnostics,
        }
    }

    /// A running member belongs in the state, and an error would make Terraform replace it.
    fn interrupted(&self, error: &MemberApplyError) -> ApplyResponse {
        let mut state = self.request.planned.unknown_as_null();
        let issued = self.request.prior.get(MEMBER.certificates_issued()).clone();
        state.set(MEMBER.certificates_issued(), issued);
        let (server, error) = (&self.member().server, error.to_string());
        ApplyResponse {
            state,
            private: self
                .private_after(false)
                .with_flag(PrivateFlag::CreateNotVerified)
                .encode(),
            diagnostics: Diagnostic::from(Warning::MemberNotVerified { server, error }).into(),
        }
    }

    fn can_be_postponed(&self, error: &MemberApplyError) -> bool {
        error.is_connection_failure()
            && !self.request.connections.is_stop_requested()
            && plan::only_views_differ(&self.request.prior, &self.request.planned)
    }

    /// The member as it is to be once its server can be reached again. Until then, its view of the others is out of date.
    fn postponed(&self, error: &MemberApplyError) -> ApplyResponse {
        let mut state = self.request.planned.clone();
        for name in [
            MEMBER.certificate_expiry().untyped(),
            MEMBER.certificate_serials().untyped(),
            MEMBER.certificates_issued().untyped(),
        ] {
            state.set(name, self.request.prior.get(name).clone());
        }
        let (server, error) = (&self.member().server, error.to_string());
        let warning = Warning::MemberNotChanged { server, error }.into();
        let diagnostics = self
            .request
            .postponed_change_warning((self.member().cluster.token(), server), warning);
        ApplyResponse {
            state: state.unknown_as_null(),
            private: self
                .private_after(false)
                .with_flag(PrivateFlag::ViewNotWritten)
                .encode(),
            diagnostics,
        }
    }

    fn private_after(&self, answered: bool) -> PrivateState {
        self.request
            .ownership_claim
            .private_state()
            .with_flag_set_to(self.had_quorum() || answered, PrivateFlag::HadQuorum)
    }

    fn should_report_once(&self, message: &str) -> bool {
        let session = self.request.connections.session(self.member().cluster.token());
        session.once_per_run.should_report(message)
    }
}
