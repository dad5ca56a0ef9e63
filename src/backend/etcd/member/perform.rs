//! Performs the steps of a member's create or update. [`crate::core::reconcile::member`] decides which steps run, and
//! when.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::OnceCell;

use super::apply_context::MemberApply;
use super::close_stale_connections::disconnect_dead_member;
use super::data_ownership::AcceptedData;
use super::errors::MemberApplyError;
use super::install::InstallPlan;
use super::observation::ObservedMemberServer;
use super::observe::{self, ObserveOptions};
use super::outcome::MemberOutcome;
use super::verify::{MissingConnections, PeerVerification, UnverifiedCause};
use super::{binary, copied_data};
use crate::config::distribution::Distribution;
use crate::core::membership::consistency::DataDivergence;
use crate::core::membership::damage::DataDamage;
use crate::core::membership::identity::{ClusterId, MemberId};
use crate::core::membership::member::{
    AdoptionStage, ClusterVersions, ListedPeerUrls, MemberRefusal, ObservedMember, OwnershipEvidence, ReportedRole,
    StartMode,
};
use crate::core::membership::member_list::MemberList;
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::reconcile::limits::CallLimits;
use crate::core::reconcile::member::{self, Backend, DesiredState, PeerConnectivity, ReconcileMemberError};
use crate::core::reconcile::ports::{EtcdAdmin, Fleet, RemoveMember};
use crate::etcd::api::Status;
use crate::etcd::lock::Lock;
use crate::etcd::release::Arch;
use crate::fleet::members::data_comparison;
use crate::fleet::members::etcd_client::{EtcdClient, EtcdClientError};
use crate::fleet::members::observe_service;
use crate::fleet::members::removal_outcome::try_to_transfer_leadership;
use crate::fleet::members::survey::{Survey, survey_for_member};
use crate::fleet::members::turn::{TurnError, take_cluster_lock};
use crate::host::Host;

/// The observed state of the member's server, with the plan that turns it into the desired state.
pub(super) struct ObservationWithPlan {
    observed: ObservedMemberServer,
    plan: InstallPlan,
}

/// The backend of the member loop: one member's apply, with the connection to its server.
struct MemberBackend<'a, 'b> {
    apply: &'a MemberApply<'b>,
    host: &'a Host,
    /// Warnings about moved peers that the member did not connect to.
    redial_warnings: Mutex<Vec<String>>,
    accepted_data: Mutex<Option<AcceptedData>>,
    clock_checked: OnceCell<()>,
}

impl MemberApply<'_> {
    /// Creates or updates the member, until it runs as desired.
    ///
    /// # Errors
    ///
    /// [`MemberApplyError`]. After any error, the next apply continues from the state that was reached.
    pub(crate) async fn run(&mut self) -> Result<MemberOutcome, MemberApplyError> {
        let host = self.connect().await?;
        self.deadline += Box::pin(self.upload_binaries_early(&host)).await?;
        let host = host.with_deadline(self.deadline);
        self.borrow_certificate_if_no_ca_key(&host).await?;
        self.reconcile(&host).await
    }

    async fn connect(&self) -> Result<Host, MemberApplyError> {
        let model = self.member.cluster.server(&self.member.server)?;
        tracing::debug!(server = self.member.server, "bringing the member up");
        Ok(self.connections.connect(model, self.time_remaining(), false).await?)
    }

    /// Runs the member loop, which observes, decides, and calls the operations of [`MemberBackend`] until the member
    /// runs as desired.
    async fn reconcile(&self, host: &Host) -> Result<MemberOutcome, MemberApplyError> {
        let backend = MemberBackend {
            apply: self,
            host,
            redial_warnings: Mutex::default(),
            accepted_data: Mutex::default(),
            clock_checked: OnceCell::new(),
        };
        let desired = DesiredState {
            server: self.member.server.clone(),
            member: self.desired_member(),
        };
        let (session, limits) = (self.session(), self.connections.call_limits(self.deadline)?);
        let outcome = {
            // Boxed: with all that it awaits, this future is too large to be part of the caller's.
            let mut run = Box::pin(member::etcd::reconcile_member(&backend, &session, &desired, &limits));
            tokio::select! {
                outcome = &mut run => outcome,
                () = self.preconnect_to_initial_members() => run.await,
            }
        };
        match outcome {
            Ok(up) => {
                let left = backend
                    .redial_warnings
                    .into_inner()
                    .unwrap_or_else(PoisonError::into_inner);
                let accepted = *backend.accepted_data.lock().unwrap_or_else(PoisonError::into_inner);
                Ok(self.build_outcome(up, left, accepted))
            }
            Err(error) => Err(self.to_apply_error(error).await),
        }
    }

    async fn to_apply_error(&self, obstacle: ReconcileMemberError<MemberApplyError>) -> MemberApplyError {
        let server = self.member.server.clone();
        match obstacle {
            ReconcileMemberError::Refused(refusal, damage) => self.explain_refusal(refusal, damage).await,
            ReconcileMemberError::EarlierRestartFailed(failed_server) => {
                MemberApplyError::EarlierRestartFailed { server, failed_server }
            }
            ReconcileMemberError::TurnTimedOut(_) => MemberApplyError::TurnNotAcquired {
                server,
                source: TurnError::timed_out(&self.session()),
            },
            ReconcileMemberError::Interrupted { is_running } => MemberApplyError::Interrupted { is_running },
            ReconcileMemberError::StepFailed(error) => error,
        }
    }

    /// Sets up the etcd client with the certificate on the member's server if the CA's key is missing, as after an
    /// import or during a rotation.
    async fn borrow_certificate_if_no_ca_key(&self, host: &Host) -> Result<(), MemberApplyError> {
        let Some(cas) = &self.member.cluster.certificate_authorities else {
            return Ok(());
        };
        if self.ca_keys.issue_provider_certificate(cas).is_ok() {
            return Ok(());
        }
        let look = ObserveOptions {
            borrow_certificate: true,
            ..ObserveOptions::default()
        };
        let observed = observe::observe(host, self.member, self.layout, look).await?;
        let (connections, cluster) = (self.connections, &self.member.cluster);
        if let Some(etcd_client) =
            EtcdClient::with_borrowed_certificate(connections, cluster, self.topology, observed.borrowed_certificate)
        {
            self.etcd_client.get_or_init(|| etcd_client);
        }
        Ok(())
    }

    fn with_install_plan(&self, observed: ObservedMemberServer) -> Result<ObservationWithPlan, MemberApplyError> {
        let plan = self.plan_install(&observed)?;
        Ok(ObservationWithPlan { observed, plan })
    }

    /// Collects the values for the member's state. If the member has not responded yet, its IDs are those that the
    /// bootstrap assigns.
    fn build_outcome(
        &self,
        up: member::ReconciledMember<MemberBackend<'_, '_>>,
        redial_warnings: Vec<String>,
        accepted_data: Option<AcceptedData>,
    ) -> MemberOutcome {
        let responded_with_quorum = up.status.is_some();
        let (member_id, cluster_id) = match (&up.status, accepted_data) {
            (Some(status), _) => (Some(MemberId(status.member_id)), Some(ClusterId(status.cluster_id))),
            (None, Some(AcceptedData { ids, .. })) => (Some(MemberId(ids.member_id)), Some(ClusterId(ids.cluster_id))),
            (None, None) => self.bootstrap_ids(),
        };
        let ObservationWithPlan { observed, plan } = up.observation;
        MemberOutcome {
            member_id,
            cluster_id,
            responded_with_quorum,
            status: up.status,
            configuration: plan.configuration,
            binary_checksum: observed.binary_checksum,
            arch: Arch::from_uname(&observed.uname_machine),
            certificate_expiry: plan.certificates.expiry_by_kind,
            certificates: plan.certificates.leaf_pems,
            verification: up.verification.unwrap_or_default(),
            redial_warnings,
            accepted_data,
            reconnect_service: observed.reconnect_service,
            lacks_etcdctl: observed.lacks_etcdctl,
            unmounted_snapshot_mount: observed.scheduled_snapshots.unmounted_mount_point,
        }
    }
}

#[async_trait]
impl EtcdAdmin for MemberBackend<'_, '_> {
    type Survey = Survey;
    type Lock = Lock;
    type Error = MemberApplyError;

    async fn survey(&self, own: Option<&str>) -> Result<Option<Survey>, MemberApplyError> {
        let etcd_client = self.apply.etcd_client()?;
        let (own, id) = (own.unwrap_or_default(), self.apply.member.adopted_member_id());
        let survey = survey_for_member(etcd_client, own, id, self.apply.topology).await;
        match survey.is_none() && etcd_client.is_member_list_in_doubt() {
            true => Err(MemberApplyError::MemberListUnconfirmed {
                server: self.apply.member.server.clone(),
            }),
            false => Ok(survey),
        }
    }

    fn member_list(&self, survey: &Survey) -> MemberList {
        survey.member_list.clone()
    }

    async fn acquire_cluster_lock(&self, survey: &Survey, limits: &CallLimits) -> Result<Lock, MemberApplyError> {
        let refused = |source: TurnError| MemberApplyError::TurnNotAcquired {
            server: self.apply.member.server.clone(),
            source,
        };
        take_cluster_lock(survey, limits.deadline, Distribution::Etcd)
            .await
            .map_err(refused)
    }

    async fn compare_voter_data(&self, survey: &Survey) -> Option<DataDivergence> {
        data_comparison::compare_surveyed_voters(survey, Distribution::Etcd).await
    }

    async fn move_leader(&self, survey: &Survey) {
        try_to_transfer_leadership(self.apply.etcd_client().ok(), survey).await;
    }
}

#[async_trait]
impl RemoveMember for MemberBackend<'_, '_> {
    async fn remove(&self, survey: &Survey, id: u64) -> Result<(), MemberApplyError> {
        self.apply.remove_from_member_list(survey, id).await
    }
}

#[async_trait]
impl Fleet for MemberBackend<'_, '_> {
    async fn close_stale_connections(&self, _: Option<&Survey>) {
        self.apply.close_stale_connections().await;
    }

    async fn disconnect_member(&self, survey: &Survey) {
        let MemberApply {
            connections,
            member,
            topology,
            layout,
            ..
        } = self.apply;
        disconnect_dead_member(connections, member, topology, layout, survey).await;
    }

    async fn missing_members_stay_down(&self, refusal: &MemberRefusal, incoming_servers: &BTreeSet<String>) -> bool {
        self.apply.missing_members_stay_down(refusal, incoming_servers).await
    }

    async fn count_started_initial_members(&self) -> usize {
        self.apply.count_started_initial_members().await
    }
}

#[async_trait]
impl Backend for MemberBackend<'_, '_> {
    type ServerObservation = ObservationWithPlan;
    type Status = Status;
    type NotReadyReason = EtcdClientError;
    type Verification = PeerVerification;
    type MissingConnections = MissingConnections;

    async fn observe(&self) -> Result<ObservationWithPlan, MemberApplyError> {
        let observed = self.apply.observe(self.host).await?;
        let check = || Box::pin(self.apply.check_clock(self.host));
        self.clock_checked.get_or_try_init(check).await?;
        self.apply.with_install_plan(observed)
    }

    fn decision_input(&self, ObservationWithPlan { observed, plan }: &ObservationWithPlan) -> ObservedMember {
        let token_file_is_damaged = observed.token_file_is_damaged(self.apply.member.cluster.token());
        ObservedMember {
            bootstrap_permit_token: observed.bootstrap_permit_token.clone(),
            permit_matches_peer_urls: match &observed.permit_initial_cluster {
                // The machine was reset to a time before the bootstrap.
                _ if self.apply.had_quorum => false,
                _ if observed
                    .restore_instructions
                    .as_ref()
                    .is_some_and(|order| order.starts_as_only_member) =>
                {
                    true
                }
                Some(peers) => *peers == self.apply.topology.initial_cluster_with_names(),
                // An earlier version of the provider issued it.
                None => self.apply.member.servers_are_initial_members(),
            },
            cluster_token: observed.cluster_token.clone().filter(|_| !token_file_is_damaged),
            token_file_is_damaged,
            ids_in_data: observed.ids_in_data,
            unmounted_mount_point: observed.unmounted_mount_point.clone(),
            nested_mount_point: observed.nested_mount_point.clone(),
            was_never_installed: observed.was_never_installed(),
            data: observed.data,
            data_is_from_snapshot: observed.restored_for_token.as_deref() == Some(self.apply.member.cluster.token()),
            service: observed.service,
            files_are_up_to_date: plan.is_up_to_date,
            restart_needed: !plan.restart_reasons.is_empty(),
            certificate_has_expired: plan.has_renewable_expired_certs(),
            ca_has_expired: plan.certificates.replaces_expired_ca,
            port_in_use: observed.port_in_use.clone(),
            last_minor_version: observed.last_minor_version(),
            adoption: match self.apply.adoption_stage(observed) {
                // The member may never respond with the options of the last attempt.
                Some(AdoptionStage::UpdatingPeerUrl) if plan.changes_configuration() => {
                    Some(AdoptionStage::ForeignServiceRunning)
                }
                stage => stage,
            },
            other_data_dir: observed.other_data_dir.clone(),
            files_have_old_peer_url: observed
                .configured_peer_url()
                .is_some_and(|url| self.apply.own_peer_url().is_ok_and(|desired| desired != url)),
        }
    }

    fn owning_object(&self, observation: &ObservationWithPlan) -> Option<TerraformObjectId> {
        observation.observed.owning_object.clone()
    }

    async fn claim_ownership(&self, now: Option<&TerraformObjectId>) -> Result<bool, MemberApplyError> {
        let dir = self.apply.layout.etc_dir().as_str();
        Ok(self.apply.ownership_claim.take_ownership(self.host, dir, now).await?)
    }

    async fn record_owner_in_cluster(&self, status: Option<&Status>) {
        self.apply.record_owner_in_cluster(status).await;
    }

    async fn restore_owner(&self, before: Option<&TerraformObjectId>) {
        let dir = self.apply.layout.etc_dir().as_str();
        self.apply
            .ownership_claim
            .restore_previous_owner(self.host, dir, before)
            .await;
    }

    fn persistent_drift_error(&self, observation: &ObservationWithPlan) -> MemberApplyError {
        let differing = observation
            .plan
            .files
            .iter()
            .filter(|file| !file.is_up_to_date(&observation.observed));
        MemberApplyError::PersistentDrift {
            server: self.apply.member.server.clone(),
            differing_files: differing.map(|file| file.path.clone()).collect(),
        }
    }

    fn was_interrupted_while_running(&self, error: &MemberApplyError) -> bool {
        matches!(error, MemberApplyError::Interrupted { is_running: true })
    }

    fn listed_peer_urls(&self, survey: &Survey) -> ListedPeerUrls {
        self.apply.listed_peer_urls(survey)
    }

    fn member_id_in_data(&self, observation: &ObservationWithPlan) -> Option<u64> {
        observation.observed.member_id_in_data
    }

    fn detect_copied_data(&self, observation: &ObservationWithPlan, survey: Option<&Survey>) -> Option<DataDamage> {
        copied_data::detect_copy_on_server(self.apply.member, self.apply.topology, &observation.observed, survey)
    }

    async fn install_and_start(
        &self,
        observation: &ObservationWithPlan,
        start: StartMode,
        survey: Option<&Survey>,
    ) -> Result<ObservationWithPlan, MemberApplyError> {
        let (host, ObservationWithPlan { observed, plan }) = (self.host, observation);
        if start == StartMode::Bootstrap {
            self.apply.bootstrap_signal.notify_one();
        }
        let observed = match start {
            StartMode::RestartForRaftSnapshot => self.apply.restart_for_raft_snapshot(host, observed).await?,
            _ => {
                self.apply
                    .install_and_start(host, plan, observed, start, survey)
                    .await?
            }
        };
        self.apply.with_install_plan(observed)
    }

    async fn is_any_member_list_stale(&self, survey: &Survey) -> bool {
        self.apply.is_any_member_list_stale(survey).await
    }

    async fn move_data_aside(&self) -> Result<(), MemberApplyError> {
        *self.accepted_data.lock().unwrap_or_else(PoisonError::into_inner) = None;
        Ok(self.apply.move_data_aside(self.host).await?)
    }

    async fn promote_to_voter(&self, survey: &Survey, id: u64) -> Result<(), MemberApplyError> {
        self.apply.promote_to_voter(survey, id).await
    }

    async fn query_status(&self, caught_up: bool) -> Result<Result<Status, EtcdClientError>, MemberApplyError> {
        Ok(self.apply.healthy_status(self.apply.etcd_client()?, caught_up).await)
    }

    fn reported_role(&self, status: &Status) -> ReportedRole {
        match status.is_learner {
            true => ReportedRole::Learner,
            false => ReportedRole::Voter,
        }
    }

    async fn detect_wrong_identity(&self, status: &Status) -> Option<DataDamage> {
        self.apply.detect_wrong_identity(status).await
    }

    async fn is_running(&self) -> Result<bool, MemberApplyError> {
        self.apply.is_running(self.host).await
    }

    async fn exited_with_stale_log(&self) -> bool {
        observe_service::read_start_log(self.host, &self.apply.layout.unit_name())
            .await
            .damage
            == Some(DataDamage::OlderThanAcknowledged)
    }

    async fn is_quorum_blocked(&self, repairable: &BTreeSet<String>) -> bool {
        !self.apply.members_blocking_quorum(repairable).await.is_empty()
    }

    async fn exited_error(&self) -> MemberApplyError {
        MemberApplyError::ServiceFailed {
            server: self.apply.member.server.clone(),
            log: self.apply.log_with_advice(self.host).await,
        }
    }

    async fn no_response_error(&self, waited: Duration, last: EtcdClientError) -> MemberApplyError {
        self.apply.no_response_error(self.host, waited, last).await
    }

    async fn check_peer_connections(
        &self,
        scope: Option<&BTreeSet<String>>,
        last: Option<MissingConnections>,
    ) -> Result<PeerConnectivity<PeerVerification, MissingConnections>, MemberApplyError> {
        self.apply.check_peer_connections(self.host, scope, last).await
    }

    async fn not_connected_error(&self, waited: Duration, last: MissingConnections) -> MemberApplyError {
        match last.cause {
            UnverifiedCause::DisconnectedPairs(lines) => MemberApplyError::PeersNotConnected(lines),
            UnverifiedCause::NoMemberList(last) => self.apply.no_response_error(self.host, waited, last).await,
        }
    }
}

#[async_trait]
impl member::etcd::Backend for MemberBackend<'_, '_> {
    async fn fetch_binary(
        &self,
        observation: &ObservationWithPlan,
    ) -> Result<Option<ObservationWithPlan>, MemberApplyError> {
        let MemberApply {
            member,
            version,
            expected_binary,
            ..
        } = self.apply;
        if !expected_binary.needs_install(version, &observation.observed) {
            return Ok(None);
        }
        let within = self.apply.time_remaining();
        binary::install_binaries(
            self.host,
            member,
            version,
            &observation.observed,
            expected_binary,
            within,
        )
        .await?;
        self.observe().await.map(Some)
    }

    async fn has_unreadable_log_entries(&self, observation: &ObservationWithPlan) -> Result<bool, MemberApplyError> {
        let has_traces = Box::pin(self.apply.has_v2_traces(self.host, &observation.observed, false)).await?;
        Ok(has_traces
            || self
                .apply
                .has_pre_3_6_log_entries(self.host, &observation.observed)
                .await?)
    }

    async fn current_minor_version(&self, observation: &ObservationWithPlan) -> Result<Option<u64>, MemberApplyError> {
        let version = self.apply.current_version(self.host, &observation.observed).await?;
        Ok(version.map(|version| version.major_minor().1))
    }

    async fn query_versions(&self, from: Option<u64>) -> Result<ClusterVersions, MemberApplyError> {
        Ok(self
            .apply
            .version_inspector(self.host)
            .query_versions(self.apply.topology, from)
            .await?)
    }

    async fn set_downgrade(&self, begins: bool) -> Result<(), MemberApplyError> {
        self.apply.set_downgrade(begins).await
    }

    async fn query_data_ownership(
        &self,
        observation: &ObservationWithPlan,
        survey: Option<&Survey>,
    ) -> Result<OwnershipEvidence, MemberApplyError> {
        self.apply.query_data_ownership(&observation.observed, survey).await
    }

    async fn write_cluster_token(
        &self,
        observation: &ObservationWithPlan,
        has_quorum: bool,
    ) -> Result<(), MemberApplyError> {
        let accepted = self
            .apply
            .write_cluster_token(self.host, &observation.observed, has_quorum)
            .await?;
        *self.accepted_data.lock().unwrap_or_else(PoisonError::into_inner) = accepted;
        Ok(())
    }

    async fn renew_certificates(
        &self,
        observation: &ObservationWithPlan,
    ) -> Result<ObservationWithPlan, MemberApplyError> {
        self.apply.with_install_plan(
            self.apply
                .renew_expired_certificates(self.host, &observation.plan)
                .await?,
        )
    }

    async fn stop(&self) -> Result<(), MemberApplyError> {
        Ok(self.apply.stop_service(self.host).await?)
    }

    async fn redial_moved_peers(&self) -> Result<(), MemberApplyError> {
        let left = self.apply.redial_moved_peers(self.host).await?;
        *self.redial_warnings.lock().unwrap_or_else(PoisonError::into_inner) = left;
        Ok(())
    }

    async fn adopt_from_foreign_service(
        &self,
        observation: &ObservationWithPlan,
        survey: Option<&Survey>,
    ) -> Result<ObservationWithPlan, MemberApplyError> {
        let observed = self
            .apply
            .adopt_from_foreign_service(self.host, survey, &observation.observed)
            .await?;
        self.apply.with_install_plan(observed)
    }

    async fn set_stable_peer_url(&self, survey: &Survey) -> Result<bool, MemberApplyError> {
        self.apply.set_stable_peer_url(self.host, survey).await
    }

    async fn revert_adoption(&self, observation: &ObservationWithPlan) -> Result<MemberApplyError, MemberApplyError> {
        self.apply.revert_adoption(self.host, &observation.observed).await
    }

    async fn restore_peer_urls(&self, survey: &Survey) {
        self.apply.restore_peer_urls(survey).await;
    }

    async fn finish_adoption(&self) -> Result<(), MemberApplyError> {
        self.apply.finish_adoption(self.host).await
    }

    async fn peers_refusing_connection(&self, survey: &Survey) -> Vec<String> {
        self.apply.peers_refusing_connection(survey).await
    }

    async fn refuses_joining_servers(&self, survey: &Survey) -> bool {
        self.apply.refuses_joining_servers(survey).await
    }

    async fn add_learner(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        self.apply.add_learner(survey).await
    }

    async fn add_peer_url(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        self.apply.add_peer_url(survey).await
    }

    async fn remove_old_peer_urls(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        self.apply.remove_old_peer_urls(survey).await
    }
}
