//! Performs the steps of a member's create or update. [`crate::core::reconcile::member`] decides which steps run, and
//! when.

use crate::fleet::servers::connections::ConnectMode;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::OnceCell;

use super::apply_context::MemberApplyContext;
use super::close_stale_connections::close_connections_to_dead_member;
use super::data_ownership::DataAcceptedWithoutToken;
use super::errors::MemberApplyError;
use super::install::InstallPlan;
use super::observation::ObservedMemberServer;
use super::observe::{self, ObserveOptions};
use super::outcome::MemberApplyOutcome;
use super::verify::{PeerVerificationReport, UnconfirmedConnectionsCause, UnconfirmedPeerConnections};
use super::{binary, copied_data_detection};
use crate::config::distribution_wording::Distribution;
use crate::core::membership::data_consistency::DataDivergence;
use crate::core::membership::data_damage::DataDamage;
use crate::core::membership::initial_etcd_ids::{ClusterId, MemberId};
use crate::core::membership::member::{
    AdoptionStage, ClusterVersions, DataOwnershipEvidence, ListedPeerUrls, MemberRefusal, ObservedMember, ReportedRole,
    StartMode,
};
use crate::core::membership::member_list::MemberList;
use crate::core::membership::terraform_object_id::TerraformObjectId;
use crate::core::reconcile::backend_traits::{ClusterServerScripts, EtcdAdmin, RemoveMember};
use crate::core::reconcile::call_limits::DeadlineAndCancellation;
use crate::core::reconcile::member::{self, Backend, DesiredMemberOnServer, PeerConnectivity, ReconcileMemberError};
use crate::etcd::api::Status;
use crate::etcd::lock::Lock;
use crate::etcd::release::Arch;
use crate::fleet::members::cluster_turn::{ClusterTurnError, take_cluster_lock};
use crate::fleet::members::cuts;
use crate::fleet::members::data_comparison;
use crate::fleet::members::etcd_client::{EtcdClient, EtcdClientError};
use crate::fleet::members::observe_service;
use crate::fleet::members::removal_outcome::try_to_transfer_leadership;
use crate::fleet::members::survey::{Survey, survey_cluster_for_member};
use crate::host::Host;

/// The observed state of the member's server, with the plan that turns it into the desired state.
pub(super) struct ObservationWithInstallPlan {
    observed: ObservedMemberServer,
    install_plan: InstallPlan,
}

/// The backend of the member loop: one member's apply, with the connection to its server.
struct MemberBackend<'a, 'b> {
    apply_context: &'a MemberApplyContext<'b>,
    host: &'a Host,
    /// Warnings about moved peers that the member did not connect to.
    peer_redial_warnings: Mutex<Vec<String>>,
    data_accepted_without_token: Mutex<Option<DataAcceptedWithoutToken>>,
    clock_skew_was_checked: OnceCell<()>,
}

impl MemberApplyContext<'_> {
    /// Creates or updates the member, until it runs as desired.
    ///
    /// # Errors
    ///
    /// [`MemberApplyError`]. After any error, the next apply continues from the state that was reached.
    pub(crate) async fn run(&mut self) -> Result<MemberApplyOutcome, MemberApplyError> {
        let host = self.connect().await?;
        self.deadline += Box::pin(self.upload_binaries_and_measure_time(&host)).await?;
        let host = host.with_deadline(self.deadline);
        self.borrow_certificate_if_no_ca_key(&host).await?;
        self.reconcile(&host).await
    }

    async fn connect(&self) -> Result<Host, MemberApplyError> {
        let model = self.member.cluster.server(&self.member.server)?;
        tracing::debug!(server = self.member.server, "bringing the member up");
        Ok(self
            .connections
            .connect(model, self.time_remaining(), ConnectMode::FailFast)
            .await?)
    }

    /// Runs the member loop, which observes, decides, and calls the operations of [`MemberBackend`] until the member
    /// runs as desired.
    async fn reconcile(&self, host: &Host) -> Result<MemberApplyOutcome, MemberApplyError> {
        let backend = MemberBackend {
            apply_context: self,
            host,
            peer_redial_warnings: Mutex::default(),
            data_accepted_without_token: Mutex::default(),
            clock_skew_was_checked: OnceCell::new(),
        };
        let desired = DesiredMemberOnServer {
            server: self.member.server.clone(),
            member: self.desired_member(),
        };
        let session = self.cluster_session();
        let limits = self.connections.deadline_and_cancellation(self.deadline)?;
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
                    .peer_redial_warnings
                    .into_inner()
                    .unwrap_or_else(PoisonError::into_inner);
                let accepted = *backend
                    .data_accepted_without_token
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner);
                Ok(self.build_outcome(up, left, accepted))
            }
            Err(error) => Err(self.to_apply_error(error).await),
        }
    }

    async fn to_apply_error(&self, obstacle: ReconcileMemberError<MemberApplyError>) -> MemberApplyError {
        let server = self.member.server.clone();
        match obstacle {
            ReconcileMemberError::Refused(refusal, damage) => self.error_for_refusal(refusal, damage).await,
            ReconcileMemberError::OtherMembersRestartFailed(failed_server) => {
                MemberApplyError::OtherMembersRestartFailed { server, failed_server }
            }
            ReconcileMemberError::TimedOutWaitingForTurn(_) => MemberApplyError::ClusterTurnNotAcquired {
                server,
                source: ClusterTurnError::timed_out(&self.cluster_session()),
            },
            ReconcileMemberError::Interrupted {
                member_is_running: is_running,
            } => MemberApplyError::Interrupted {
                member_was_started: is_running,
            },
            ReconcileMemberError::StepFailed(error) => error,
        }
    }

    /// Sets up the etcd client with the certificate on the member's server if the CA's key is missing, as after an
    /// import or during a rotation.
    async fn borrow_certificate_if_no_ca_key(&self, host: &Host) -> Result<(), MemberApplyError> {
        let Some(cas) = &self.member.cluster.certificate_authorities else {
            return Ok(());
        };
        if self.ca_keys.issue_provider_client_certificate(cas).is_ok() {
            return Ok(());
        }
        let look = ObserveOptions {
            borrow_client_certificate: true,
            ..ObserveOptions::default()
        };
        let observed = observe::observe(host, self.member, self.layout, look).await?;
        let connections = self.connections;
        let cluster = &self.member.cluster;
        if let Some(etcd_client) = EtcdClient::with_borrowed_certificate(
            connections,
            cluster,
            self.topology,
            observed.borrowed_client_certificate,
        ) {
            self.etcd_client.get_or_init(|| etcd_client);
        }
        Ok(())
    }

    fn with_install_plan(
        &self,
        observed: ObservedMemberServer,
    ) -> Result<ObservationWithInstallPlan, MemberApplyError> {
        let install_plan = self.plan_install(&observed)?;
        Ok(ObservationWithInstallPlan { observed, install_plan })
    }

    /// Collects the values for the member's state. If the member has not responded yet, its IDs are those that the
    /// bootstrap assigns.
    fn build_outcome(
        &self,
        up: member::ReconciledMember<MemberBackend<'_, '_>>,
        peer_redial_warnings: Vec<String>,
        data_accepted_without_token: Option<DataAcceptedWithoutToken>,
    ) -> MemberApplyOutcome {
        let responded_with_quorum = up.status.is_some();
        let (member_id, cluster_id) = match (&up.status, data_accepted_without_token) {
            (Some(status), _) => (Some(MemberId(status.member_id)), Some(ClusterId(status.cluster_id))),
            (None, Some(DataAcceptedWithoutToken { ids, .. })) => {
                (Some(MemberId(ids.member_id)), Some(ClusterId(ids.cluster_id)))
            }
            (None, None) => self.compute_ids_from_bootstrap(),
        };
        let ObservationWithInstallPlan { observed, install_plan } = up.server_observation;
        MemberApplyOutcome {
            member_id,
            cluster_id,
            responded_with_quorum,
            status: up.status,
            rendered_etcd_config: install_plan.rendered_etcd_config,
            binary_checksum: observed.binary_checksum,
            arch: Arch::from_uname(&observed.uname_machine),
            certificate_expiry: install_plan.certificates.expiry_by_certificate_kind,
            certificate_pems_by_name: install_plan.certificates.leaf_pems_by_file_name,
            peer_verification: up.peer_connection_verification.unwrap_or_default(),
            peer_redial_warnings,
            data_accepted_without_token,
            reconnect_service_state: observed.reconnect_service_state,
            lacks_etcdctl: observed.lacks_etcdctl,
            unmounted_snapshot_mount_point: observed.scheduled_snapshots.unmounted_snapshot_mount_point,
        }
    }
}

#[async_trait]
impl EtcdAdmin for MemberBackend<'_, '_> {
    type MemberSurvey = Survey;
    type Lock = Lock;
    type Error = MemberApplyError;

    async fn survey_members(&self, own: Option<&str>) -> Result<Option<Survey>, MemberApplyError> {
        let etcd_client = self.apply_context.etcd_client()?;
        let own = own.unwrap_or_default();
        let id = self.apply_context.member.adopted_member_id();
        let survey = survey_cluster_for_member(etcd_client, own, id, self.apply_context.topology).await;
        match survey.is_none() && etcd_client.member_list_lacks_majority() {
            true => Err(MemberApplyError::MemberListUnconfirmedByMajority {
                server: self.apply_context.member.server.clone(),
            }),
            false => Ok(survey),
        }
    }

    fn member_list(&self, survey: &Survey) -> MemberList {
        survey.member_list.clone()
    }

    async fn observe_cuts(&self, survey: &mut Survey) {
        if let Ok(etcd_client) = self.apply_context.etcd_client() {
            cuts::observe(etcd_client, survey).await;
        }
    }

    async fn acquire_cluster_lock(
        &self,
        survey: &Survey,
        limits: &DeadlineAndCancellation,
    ) -> Result<Lock, MemberApplyError> {
        let refused = |source: ClusterTurnError| MemberApplyError::ClusterTurnNotAcquired {
            server: self.apply_context.member.server.clone(),
            source,
        };
        take_cluster_lock(survey, limits.deadline, Distribution::Etcd)
            .await
            .map_err(refused)
    }

    async fn find_voter_data_divergence(&self, survey: &Survey) -> Option<DataDivergence> {
        data_comparison::compare_surveyed_voters(survey, Distribution::Etcd).await
    }

    async fn move_leader_away_from_own_member(&self, survey: &Survey) {
        try_to_transfer_leadership(self.apply_context.etcd_client().ok(), survey).await;
    }
}

#[async_trait]
impl RemoveMember for MemberBackend<'_, '_> {
    async fn remove_from_member_list(&self, survey: &Survey, id: u64) -> Result<(), MemberApplyError> {
        self.apply_context.remove_from_member_list(survey, id).await
    }
}

#[async_trait]
impl ClusterServerScripts for MemberBackend<'_, '_> {
    async fn close_stale_connections(&self, _: Option<&Survey>) {
        self.apply_context.close_stale_connections().await;
    }

    async fn disconnect_peers_from_silent_member(&self, survey: &Survey) {
        let MemberApplyContext {
            connections,
            member,
            topology,
            layout,
            ..
        } = self.apply_context;
        close_connections_to_dead_member(connections, member, topology, layout, survey).await;
    }

    async fn unhealthy_members_will_stay_down(
        &self,
        refusal: &MemberRefusal,
        incoming_servers: &BTreeSet<String>,
    ) -> bool {
        self.apply_context
            .unhealthy_members_will_stay_down(refusal, incoming_servers)
            .await
    }

    async fn count_started_initial_members(&self) -> usize {
        self.apply_context.count_started_initial_members().await
    }
}

#[async_trait]
impl Backend for MemberBackend<'_, '_> {
    type ServerObservation = ObservationWithInstallPlan;
    type MemberStatus = Status;
    type NotReadyReason = EtcdClientError;
    type PeerConnectionVerification = PeerVerificationReport;
    type MissingConnections = UnconfirmedPeerConnections;

    async fn observe_server(&self) -> Result<ObservationWithInstallPlan, MemberApplyError> {
        let observed = self.apply_context.observe(self.host).await?;
        let check = || Box::pin(self.apply_context.check_clock_skew(self.host));
        self.clock_skew_was_checked.get_or_try_init(check).await?;
        self.apply_context.with_install_plan(observed)
    }

    fn to_observed_member(
        &self,
        ObservationWithInstallPlan { observed, install_plan }: &ObservationWithInstallPlan,
    ) -> ObservedMember {
        let token_file_is_damaged = observed.token_file_is_damaged(self.apply_context.member.cluster.token());
        ObservedMember {
            cluster_token_in_bootstrap_permit: observed.cluster_token_in_bootstrap_permit.clone(),
            bootstrap_permit_matches_peer_urls: match &observed.bootstrap_permit_initial_cluster {
                // The machine was reset to a time before the bootstrap.
                _ if self.apply_context.was_ever_in_quorum => false,
                _ if observed
                    .restore_instructions
                    .as_ref()
                    .is_some_and(|order| order.starts_as_only_member) =>
                {
                    true
                }
                Some(peers) => *peers == self.apply_context.topology.initial_cluster_with_stable_names(),
                // An earlier version of the provider issued it.
                None => self.apply_context.member.servers_equal_initial_members(),
            },
            cluster_token: observed.cluster_token.clone().filter(|_| !token_file_is_damaged),
            token_file_is_damaged,
            ids_in_data_dir: observed.ids_in_data_dir,
            unmounted_mount_point: observed.unmounted_data_mount_point.clone(),
            mount_point_inside_data_dir: observed.mount_point_inside_data_dir.clone(),
            was_never_installed: observed.was_never_installed(),
            data_dir_state: observed.data_dir_state,
            data_is_from_snapshot: observed.cluster_token_of_restored_data.as_deref()
                == Some(self.apply_context.member.cluster.token()),
            service_state: observed.service_state,
            files_are_up_to_date: install_plan.is_up_to_date,
            restart_needed: !install_plan.restart_reasons.is_empty(),
            certificate_has_expired: install_plan.has_renewable_expired_certs(),
            ca_has_expired: install_plan.certificates.replaces_expired_ca,
            port_in_use: observed.conflicting_port_and_process.clone(),
            last_run_minor_version: observed.last_run_minor_version(),
            adoption_stage: match self.apply_context.adoption_stage(observed) {
                // The member may never respond with the options of the last attempt.
                Some(AdoptionStage::UpdatingPeerUrl) if install_plan.changes_configuration() => {
                    Some(AdoptionStage::ForeignServiceRunning)
                }
                stage => stage,
            },
            previous_data_dir_with_data: observed.previous_data_dir_with_data.clone(),
            files_have_old_peer_url: observed
                .configured_peer_url()
                .is_some_and(|url| self.apply_context.own_peer_url().is_ok_and(|desired| desired != url)),
        }
    }

    fn owning_terraform_object(&self, observation: &ObservationWithInstallPlan) -> Option<TerraformObjectId> {
        observation.observed.owning_terraform_object.clone()
    }

    async fn record_owner_on_server(&self, now: Option<&TerraformObjectId>) -> Result<bool, MemberApplyError> {
        let dir = self.apply_context.layout.etc_dir().as_str();
        Ok(self
            .apply_context
            .ownership_claim
            .take_ownership(self.host, dir, now)
            .await?)
    }

    async fn record_owner_in_etcd(&self, status: Option<&Status>) {
        self.apply_context.record_owner_in_etcd(status).await;
    }

    async fn restore_previous_owner_on_server(&self, before: Option<&TerraformObjectId>) {
        let dir = self.apply_context.layout.etc_dir().as_str();
        self.apply_context
            .ownership_claim
            .restore_previous_owner(self.host, dir, before)
            .await;
    }

    fn persistent_drift_error(&self, observation: &ObservationWithInstallPlan) -> MemberApplyError {
        let differing = observation
            .install_plan
            .files
            .iter()
            .filter(|file| !file.is_up_to_date(&observation.observed));
        MemberApplyError::DriftRemainsAfterInstalls {
            server: self.apply_context.member.server.clone(),
            differing_files: differing.map(|file| file.path.clone()).collect(),
        }
    }

    fn is_interrupt_with_member_running(&self, error: &MemberApplyError) -> bool {
        matches!(
            error,
            MemberApplyError::Interrupted {
                member_was_started: true
            }
        )
    }

    fn listed_peer_urls(&self, survey: &Survey) -> ListedPeerUrls {
        self.apply_context.compare_listed_peer_urls(survey)
    }

    fn member_id_in_data(&self, observation: &ObservationWithInstallPlan) -> Option<u64> {
        observation.observed.member_id_in_data
    }

    fn detect_copied_data(
        &self,
        observation: &ObservationWithInstallPlan,
        survey: Option<&Survey>,
    ) -> Option<DataDamage> {
        copied_data_detection::detect_copied_member_data(
            self.apply_context.member,
            self.apply_context.topology,
            &observation.observed,
            survey,
        )
    }

    async fn install_and_start(
        &self,
        observation: &ObservationWithInstallPlan,
        start: StartMode,
        survey: Option<&Survey>,
    ) -> Result<ObservationWithInstallPlan, MemberApplyError> {
        let host = self.host;
        let ObservationWithInstallPlan { observed, install_plan } = observation;
        if start == StartMode::Bootstrap {
            self.apply_context.bootstrap_start_notifier.notify_one();
        }
        let observed = match start {
            StartMode::RestartToWriteRaftSnapshot => {
                self.apply_context
                    .restart_to_force_raft_snapshot(host, observed)
                    .await?
            }
            _ => {
                self.apply_context
                    .install_and_start(host, install_plan, observed, start, survey)
                    .await?
            }
        };
        self.apply_context.with_install_plan(observed)
    }

    async fn any_peer_has_stale_member_list(&self, survey: &Survey) -> bool {
        self.apply_context.any_peer_has_stale_member_list(survey).await
    }

    async fn stop_and_move_data_aside(&self) -> Result<(), MemberApplyError> {
        *self
            .data_accepted_without_token
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = None;
        Ok(self.apply_context.stop_and_move_data_aside(self.host).await?)
    }

    async fn promote_to_voter(&self, survey: &Survey, id: u64) -> Result<(), MemberApplyError> {
        self.apply_context.promote_to_voter(survey, id).await
    }

    async fn query_status(&self, caught_up: bool) -> Result<Result<Status, EtcdClientError>, MemberApplyError> {
        Ok(self
            .apply_context
            .query_status_requiring_health(self.apply_context.etcd_client()?, caught_up)
            .await)
    }

    fn reported_role(&self, status: &Status) -> ReportedRole {
        match status.is_learner {
            true => ReportedRole::Learner,
            false => ReportedRole::Voter,
        }
    }

    async fn detect_other_servers_member_id(&self, status: &Status) -> Option<DataDamage> {
        self.apply_context.detect_other_servers_member_id(status).await
    }

    async fn is_running(&self) -> Result<bool, MemberApplyError> {
        self.apply_context.is_process_presumed_running(self.host).await
    }

    async fn exited_for_missing_log_entries(&self) -> bool {
        observe_service::read_last_start_log(self.host, &self.apply_context.layout.unit_name())
            .await
            .data_damage
            == Some(DataDamage::LogLacksAcknowledgedEntries)
    }

    async fn too_many_voters_cannot_start(&self, repairable: &BTreeSet<String>) -> bool {
        !self.apply_context.members_blocking_quorum(repairable).await.is_empty()
    }

    async fn process_exited_error(&self) -> MemberApplyError {
        MemberApplyError::ServiceFailed {
            server: self.apply_context.member.server.clone(),
            log_tail: self.apply_context.service_log_with_repair_advice(self.host).await,
        }
    }

    async fn no_response_error(&self, waited: Duration, last: EtcdClientError) -> MemberApplyError {
        self.apply_context.no_response_error(self.host, waited, last).await
    }

    async fn check_peer_connections(
        &self,
        scope: Option<&BTreeSet<String>>,
        last: Option<UnconfirmedPeerConnections>,
    ) -> Result<PeerConnectivity<PeerVerificationReport, UnconfirmedPeerConnections>, MemberApplyError> {
        self.apply_context.check_peer_connections(self.host, scope, last).await
    }

    async fn peers_not_connected_error(&self, waited: Duration, last: UnconfirmedPeerConnections) -> MemberApplyError {
        match last.cause {
            UnconfirmedConnectionsCause::DisconnectedPairs(lines) => MemberApplyError::PeersNotConnected(lines),
            UnconfirmedConnectionsCause::NoMemberList(last) => {
                self.apply_context.no_response_error(self.host, waited, last).await
            }
        }
    }
}

#[async_trait]
impl member::etcd::Backend for MemberBackend<'_, '_> {
    async fn fetch_binary_if_missing(
        &self,
        observation: &ObservationWithInstallPlan,
    ) -> Result<Option<ObservationWithInstallPlan>, MemberApplyError> {
        let MemberApplyContext {
            member,
            version,
            expected_binary,
            ..
        } = self.apply_context;
        if !expected_binary.needs_install(version, &observation.observed) {
            return Ok(None);
        }
        let within = self.apply_context.time_remaining();
        binary::install_binaries(
            self.host,
            member,
            version,
            &observation.observed,
            expected_binary,
            within,
        )
        .await?;
        self.observe_server().await.map(Some)
    }

    async fn log_is_unreadable_by_desired_version(
        &self,
        observation: &ObservationWithInstallPlan,
    ) -> Result<bool, MemberApplyError> {
        let has_traces = Box::pin(self.apply_context.needs_raft_snapshot_for_v2_traces(
            self.host,
            &observation.observed,
            false,
        ))
        .await?;
        Ok(has_traces
            || self
                .apply_context
                .has_pre_3_6_raft_log_entries(self.host, &observation.observed)
                .await?)
    }

    async fn current_minor_version(
        &self,
        observation: &ObservationWithInstallPlan,
    ) -> Result<Option<u64>, MemberApplyError> {
        let version = self
            .apply_context
            .running_or_last_run_version(self.host, &observation.observed)
            .await?;
        Ok(version.map(|version| version.major_minor().1))
    }

    async fn query_member_versions(&self, from: Option<u64>) -> Result<ClusterVersions, MemberApplyError> {
        Ok(self
            .apply_context
            .version_change_inspector(self.host)
            .query_member_versions(self.apply_context.topology, from)
            .await?)
    }

    async fn begin_or_cancel_downgrade(&self, begins: bool) -> Result<(), MemberApplyError> {
        self.apply_context.begin_or_cancel_downgrade(begins).await
    }

    async fn query_data_ownership(
        &self,
        observation: &ObservationWithInstallPlan,
        survey: Option<&Survey>,
    ) -> Result<DataOwnershipEvidence, MemberApplyError> {
        self.apply_context
            .query_data_ownership(&observation.observed, survey)
            .await
    }

    async fn chown_data_and_write_cluster_token(
        &self,
        observation: &ObservationWithInstallPlan,
        has_quorum: bool,
    ) -> Result<(), MemberApplyError> {
        let accepted = self
            .apply_context
            .chown_data_and_write_cluster_token(self.host, &observation.observed, has_quorum)
            .await?;
        *self
            .data_accepted_without_token
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = accepted;
        Ok(())
    }

    async fn renew_certificates(
        &self,
        observation: &ObservationWithInstallPlan,
    ) -> Result<ObservationWithInstallPlan, MemberApplyError> {
        self.apply_context.with_install_plan(
            self.apply_context
                .renew_expired_certificates(self.host, &observation.install_plan)
                .await?,
        )
    }

    async fn stop(&self) -> Result<(), MemberApplyError> {
        Ok(self.apply_context.stop_service(self.host).await?)
    }

    async fn redial_peers_at_new_addresses(&self) -> Result<(), MemberApplyError> {
        let left = self.apply_context.redial_peers_at_new_addresses(self.host).await?;
        *self.peer_redial_warnings.lock().unwrap_or_else(PoisonError::into_inner) = left;
        Ok(())
    }

    async fn adopt_from_foreign_service(
        &self,
        observation: &ObservationWithInstallPlan,
        survey: Option<&Survey>,
    ) -> Result<ObservationWithInstallPlan, MemberApplyError> {
        let observed = self
            .apply_context
            .adopt_from_foreign_service(self.host, survey, &observation.observed)
            .await?;
        self.apply_context.with_install_plan(observed)
    }

    async fn set_stable_name_peer_url_if_reachable(&self, survey: &Survey) -> Result<bool, MemberApplyError> {
        self.apply_context
            .set_stable_name_peer_url_if_reachable(self.host, survey)
            .await
    }

    async fn revert_adoption(
        &self,
        observation: &ObservationWithInstallPlan,
    ) -> Result<MemberApplyError, MemberApplyError> {
        self.apply_context
            .revert_adoption(self.host, &observation.observed)
            .await
    }

    async fn restore_peer_urls(&self, survey: &Survey) {
        self.apply_context.restore_previous_peer_urls(survey).await;
    }

    async fn mark_adoption_complete(&self) -> Result<(), MemberApplyError> {
        self.apply_context.mark_adoption_complete(self.host).await
    }

    async fn peers_refusing_connection(&self, survey: &Survey) -> Vec<String> {
        self.apply_context.peers_refusing_connection(survey).await
    }

    async fn peer_port_refuses_joining_servers(&self, survey: &Survey) -> bool {
        self.apply_context.peer_port_refuses_joining_servers(survey).await
    }

    async fn add_learner(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        self.apply_context.add_learner(survey).await
    }

    async fn add_peer_url(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        self.apply_context.add_peer_url(survey).await
    }

    async fn remove_old_peer_urls(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        self.apply_context.remove_old_peer_urls(survey).await
    }
}
