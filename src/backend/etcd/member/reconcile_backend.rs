//! Performs the steps of a member's create or update. [`crate::core::reconcile::member`] decides which steps run, and
//! when.

mod etcd_only_steps;
mod run;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::DecodedMember;
use super::adoption::Adoption;
use super::apply_context::MemberApplyContext;
use super::data::copies;
use super::data::ownership::DataAcceptedWithoutToken;
use super::errors::MemberApplyError;
use super::install::plan::InstallPlan;
use super::observation::ObservedMemberServer;
use super::peers::dead_connections::close_connections_to_dead_member;
use super::peers::member_list::own_member_list_entry;
use super::peers::verify::{PeerVerificationReport, UnconfirmedConnectionsCause, UnconfirmedPeerConnections};
use super::service::stop::stop_and_move_data_aside;
use crate::config::distribution_wording::Distribution;
use crate::core::membership::data::consistency::DataDivergence;
use crate::core::membership::data::damage::DataDamage;
use crate::core::membership::member::start::ObservedStart;
use crate::core::membership::member::{
    AdoptionStage, ListedPeerUrls, MemberRefusal, ObservedMember, ReportedRole, StartMode,
};
use crate::core::membership::member_list::MemberList;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::core::reconcile::backend_traits::{ClusterServerScripts, EtcdAdmin, RaftLog, RemoveMember};
use crate::core::reconcile::call_limits::DeadlineAndCancellation;
use crate::core::reconcile::deadline::Deadline;
use crate::core::reconcile::member::{Backend, PeerConnectivity};
use crate::core::reconcile::pauses::PauseWatch;
use crate::etcd::api::Status;
use crate::etcd::lock::Lock;
use crate::fleet::members::cluster_turn::{ClusterTurnError, take_cluster_lock};
use crate::fleet::members::etcd_client::EtcdClientError;
use crate::fleet::members::raft_log::MemberRaftLog;
use crate::fleet::members::removal_outcome::try_to_transfer_leadership;
use crate::fleet::members::survey::{Survey, survey_cluster_for_member};
use crate::fleet::members::{
    cuts, data_comparison, database_preload, leader_transfer, observe_service, stale_connections, start_progress,
};
use crate::host::Host;

/// The observed state of the member's server, with the plan that turns it into the desired state.
pub(super) struct ObservationWithInstallPlan {
    observed: ObservedMemberServer,
    install_plan: InstallPlan,
}

/// The backend of the member loop: one member's apply, with the connection to its server.
struct MemberBackend<'a, 'b> {
    context: &'a MemberApplyContext<'b>,
    host: &'a Host,
    /// Warnings about moved peers that the member did not connect to.
    peer_redial_warnings: Mutex<Vec<String>>,
    data_accepted_without_token: Mutex<Option<DataAcceptedWithoutToken>>,
    /// A snapshot of an earlier cluster that was in the bucket when this cluster was bootstrapped empty.
    earlier_cluster_snapshot_url: Mutex<Option<String>>,
    clock_skew_was_checked: OnceCell<()>,
    /// Set once this apply has restarted a member that was part of the quorum.
    was_restarted_while_healthy: OnceCell<()>,
}

impl<'a, 'b> MemberBackend<'a, 'b> {
    fn adoption(&self) -> Adoption<'a, 'b> {
        Adoption { context: self.context, host: self.host }
    }

    /// Whether the server's bootstrap permit was issued for the cluster as it is desired now.
    fn permit_matches_peer_urls(&self, observed: &ObservedMemberServer) -> bool {
        if self.context.was_ever_in_quorum {
            // The machine was reset to a time before the bootstrap.
            return false;
        }
        if observed.permit.restore.as_ref().is_some_and(|restore| restore.starts_as_only_member) {
            return true;
        }
        match &observed.permit.initial_cluster {
            Some(peers) => *peers == self.context.decoded.topology.initial_cluster_with_stable_names(),
            // A permit without peer URLs is for the initial members.
            None => self.context.decoded.member.servers_equal_initial_members(),
        }
    }
}

impl EtcdAdmin for MemberBackend<'_, '_> {
    type MemberSurvey = Survey;
    type Lock = Lock;
    type Error = MemberApplyError;

    async fn survey_members(&self, own_server: Option<&str>) -> Result<Option<Survey>, MemberApplyError> {
        let DecodedMember { member, topology, .. } = self.context.decoded;
        let etcd_client = self.context.etcd_client()?;
        let own_server = own_server.unwrap_or_default();
        let id = member.adopted_member_id();
        let survey = survey_cluster_for_member(etcd_client, own_server, id, topology).await;
        match survey.is_none() && etcd_client.member_list_lacks_majority() {
            true => Err(MemberApplyError::MemberListUnconfirmedByMajority { server: member.server.clone() }),
            false => Ok(survey),
        }
    }

    fn member_list(&self, survey: &Survey) -> MemberList {
        survey.member_list.clone()
    }

    async fn observe_cuts(&self, survey: &mut Survey) {
        if let Ok(etcd_client) = self.context.etcd_client() {
            cuts::observe(etcd_client, survey).await;
        }
    }

    async fn acquire_cluster_lock(
        &self,
        survey: &Survey,
        limits: &DeadlineAndCancellation,
    ) -> Result<Lock, MemberApplyError> {
        let not_acquired = |source: ClusterTurnError| MemberApplyError::ClusterTurnNotAcquired {
            server: self.context.decoded.member.server.clone(),
            source,
        };
        take_cluster_lock(survey, limits.deadline.at(), Distribution::Etcd).await.map_err(not_acquired)
    }

    async fn raft_log(&self) -> Option<impl RaftLog> {
        self.context.etcd_client().ok().map(MemberRaftLog::new)
    }

    fn settles_members(&self) -> bool {
        true
    }

    async fn find_voter_data_divergence(&self, survey: &Survey, deadline: &Deadline) -> Option<DataDivergence> {
        data_comparison::compare_surveyed_voters(self.context.etcd_client().ok()?, survey, deadline).await
    }

    async fn read_peer_databases(&self, survey: &Survey, deadline: &Deadline) {
        if let Ok(etcd_client) = self.context.etcd_client() {
            database_preload::read_peers(etcd_client, survey, deadline).await;
        }
    }

    async fn rescue_stranded_member(&self) {
        if let Ok(etcd_client) = self.context.etcd_client() {
            leader_transfer::rescue_stranded_member(etcd_client).await;
        }
    }

    async fn move_leader_away_from_own_member(&self, survey: &Survey) {
        try_to_transfer_leadership(self.context.etcd_client().ok(), survey).await;
    }
}

impl RemoveMember for MemberBackend<'_, '_> {
    async fn remove_from_member_list(&self, survey: &Survey, id: u64) -> Result<(), MemberApplyError> {
        self.context.member_list_editor()?.remove(survey, id).await
    }
}

impl ClusterServerScripts for MemberBackend<'_, '_> {
    async fn close_stale_connections(&self, _: Option<&Survey>) {
        let DecodedMember { member, topology, .. } = self.context.decoded;
        let etcd_client = self.context.etcd_client().ok();
        stale_connections::close_in_cluster(self.context.connections, &member.cluster, topology, etcd_client).await;
    }

    async fn disconnect_peers_from_silent_member(&self, survey: &Survey) {
        let DecodedMember { member, topology, layout, .. } = self.context.decoded;
        close_connections_to_dead_member(self.context.connections, member, topology, layout, survey).await;
    }

    async fn unhealthy_members_will_stay_down(
        &self,
        refusal: &MemberRefusal,
        incoming_servers: &BTreeSet<String>,
    ) -> bool {
        self.context.diagnosis().unhealthy_members_will_stay_down(refusal, incoming_servers).await
    }

    async fn observe_and_report_start(&self, server: &str) -> Option<ObservedStart> {
        let start = start_progress::observe(self.context.etcd_client().ok()?, server).await;
        start.inspect(|start| tracing::info!("{server}: {start}"))
    }

    async fn observe_starts_of_peers(&self, server: &str) -> BTreeMap<String, ObservedStart> {
        match self.context.etcd_client() {
            Ok(etcd_client) => start_progress::observe_peers_without_leader(etcd_client, server).await,
            Err(_) => BTreeMap::new(),
        }
    }

    async fn count_started_initial_members(&self) -> usize {
        self.context.count_started_initial_members().await
    }
}

impl Backend for MemberBackend<'_, '_> {
    type ServerObservation = ObservationWithInstallPlan;
    type MemberStatus = Status;
    type NotReadyReason = EtcdClientError;
    type PeerConnectionVerification = PeerVerificationReport;
    type MissingConnections = UnconfirmedPeerConnections;

    async fn observe_server(&self) -> Result<ObservationWithInstallPlan, MemberApplyError> {
        let observed = self.context.observe(self.host).await?;
        let check = || Box::pin(self.context.check_clock_skew(self.host));
        self.clock_skew_was_checked.get_or_try_init(check).await?;
        self.context.with_install_plan(observed)
    }

    fn to_observed_member(
        &self,
        ObservationWithInstallPlan { observed, install_plan }: &ObservationWithInstallPlan,
    ) -> ObservedMember {
        let DecodedMember { member, topology, .. } = self.context.decoded;
        let token_file_is_damaged = observed.token_file_is_damaged(member.cluster.token());
        ObservedMember {
            cluster_token_in_bootstrap_permit: observed.permit.cluster_token.clone(),
            bootstrap_permit_matches_peer_urls: self.permit_matches_peer_urls(observed),
            cluster_token: observed.cluster_token.clone().filter(|_| !token_file_is_damaged),
            token_file_is_damaged,
            ids_in_data_dir: observed.data.ids,
            unmounted_mount_point: observed.data.missing_mount.clone(),
            mount_point_inside_data_dir: observed.data.inner_mount.clone(),
            was_never_installed: observed.was_never_installed(),
            data_dir_state: observed.data.state,
            data_is_from_snapshot: observed.data.restored_for_token.as_deref() == Some(member.cluster.token()),
            service_state: observed.service.state,
            files_are_up_to_date: install_plan.is_up_to_date,
            restart_needed: !install_plan.restart_reasons.is_empty(),
            certificate_has_expired: install_plan.has_renewable_expired_certs(),
            ca_has_expired: install_plan.certificates.replaces_expired_ca,
            listens_on_lost_address: observed.service.listens_on_lost_address,
            port_in_use: observed.service.port_conflict.clone(),
            last_run_minor_version: observed.last_run_minor_version(),
            adoption_stage: match self.adoption().stage(observed) {
                // The member may never respond with the options of the last attempt.
                Some(AdoptionStage::UpdatingPeerUrl) if install_plan.changes_configuration() => {
                    Some(AdoptionStage::ForeignServiceRunning)
                }
                stage => stage,
            },
            bucket_setup: self.context.bucket_setup(install_plan, observed),
            has_restored_leases: observed.permit.has_restored_leases,
            previous_data_dir_with_data: observed.data.previous_dir.clone(),
            files_have_old_peer_url: observed
                .configured_peer_url()
                .is_some_and(|url| member.desired_peer_url(topology).is_ok_and(|desired| desired != url)),
        }
    }

    fn owning_terraform_object(&self, observation: &ObservationWithInstallPlan) -> Option<TerraformObjectId> {
        observation.observed.claim.owner.clone()
    }

    async fn record_owner_on_server(
        &self,
        current_owner: Option<&TerraformObjectId>,
    ) -> Result<bool, MemberApplyError> {
        let dir = self.context.decoded.layout.etc_dir().as_str();
        Ok(self.context.ownership_claim.take_ownership(self.host, dir, current_owner).await?)
    }

    async fn record_owner_in_etcd(&self, status: Option<&Status>) {
        self.context.record_owner_in_etcd(status).await;
    }

    async fn restore_previous_owner_on_server(&self, previous_owner: Option<&TerraformObjectId>) {
        let dir = self.context.decoded.layout.etc_dir().as_str();
        self.context.ownership_claim.restore_previous_owner(self.host, dir, previous_owner).await;
    }

    fn persistent_drift_error(&self, observation: &ObservationWithInstallPlan) -> MemberApplyError {
        let differing = observation.install_plan.files.iter().filter(|file| !file.is_up_to_date(&observation.observed));
        MemberApplyError::DriftRemainsAfterInstalls {
            server: self.context.decoded.member.server.clone(),
            differing_files: differing.map(|file| file.path.clone()).collect(),
        }
    }

    fn is_interrupt_with_member_running(&self, error: &MemberApplyError) -> bool {
        matches!(error, MemberApplyError::Interrupted { member_was_started: true })
    }

    fn listed_peer_urls(&self, survey: &Survey) -> ListedPeerUrls {
        let DecodedMember { member, topology, .. } = self.context.decoded;
        // A member keeps its previous peer URLs until its adoption is complete.
        let compares = member.cluster.adopted_from.is_none() || self.context.address_changes.listed_peer_url_may_differ;
        match (own_member_list_entry(survey), member.desired_peer_url(topology)) {
            (Some(entry), Ok(desired)) if compares => ListedPeerUrls::compare(&entry.peer_urls, &desired),
            _ => ListedPeerUrls::OnlyDesired,
        }
    }

    fn member_id_in_data(&self, observation: &ObservationWithInstallPlan) -> Option<u64> {
        observation.observed.data.member_id
    }

    fn detect_copied_data(
        &self,
        observation: &ObservationWithInstallPlan,
        survey: Option<&Survey>,
    ) -> Option<DataDamage> {
        copies::detect_copied_member_data(
            &self.context.decoded.member,
            &self.context.decoded.topology,
            &observation.observed,
            survey,
        )
    }

    async fn install_and_start(
        &self,
        observation: &ObservationWithInstallPlan,
        start: StartMode,
        survey: Option<&Survey>,
        watch: Option<&PauseWatch>,
    ) -> Result<Option<ObservationWithInstallPlan>, MemberApplyError> {
        let host = self.host;
        let ObservationWithInstallPlan { observed, install_plan } = observation;
        if start == StartMode::Bootstrap {
            self.context.bootstrap_start_notifier.notify_one();
        }
        let observed = match start {
            StartMode::RestartToWriteRaftSnapshot => {
                Some(self.context.restart_to_force_raft_snapshot(host, observed).await?)
            }
            _ => self.context.install_and_start(host, install_plan, observed, start, survey, watch).await?,
        };
        let Some(observed) = observed else { return Ok(None) };
        let is_healthy = |survey: &Survey| survey.member_list.own_entry().is_some_and(|entry| entry.is_healthy);
        if start.stops_process() && survey.is_none_or(is_healthy) {
            let _ = self.was_restarted_while_healthy.set(());
        }
        self.context.with_install_plan(observed).map(Some)
    }

    async fn any_peer_has_stale_member_list(&self, survey: &Survey) -> bool {
        match self.context.member_list_editor() {
            Ok(editor) => editor.any_peer_has_stale_member_list(survey).await,
            Err(_) => false,
        }
    }

    async fn stop_and_move_data_aside(&self) -> Result<(), MemberApplyError> {
        *self.data_accepted_without_token.lock() = None;
        Ok(stop_and_move_data_aside(self.host, &self.context.decoded.layout).await?)
    }

    async fn promote_to_voter(&self, survey: &Survey, id: u64) -> Result<(), MemberApplyError> {
        self.context.member_list_editor()?.promote_to_voter(survey, id).await
    }

    async fn query_status(&self, caught_up: bool) -> Result<Result<Status, EtcdClientError>, MemberApplyError> {
        Ok(self.context.query_status_requiring_health(self.context.etcd_client()?, caught_up).await)
    }

    fn reported_role(&self, status: &Status) -> ReportedRole {
        match status.is_learner {
            true => ReportedRole::Learner,
            false => ReportedRole::Voter,
        }
    }

    async fn detect_other_servers_member_id(&self, status: &Status) -> Option<DataDamage> {
        self.context.detect_other_servers_member_id(status).await
    }

    async fn is_running(&self) -> Result<bool, MemberApplyError> {
        self.context.is_process_presumed_running(self.host).await
    }

    async fn exited_for_missing_log_entries(&self) -> bool {
        observe_service::read_last_start_log(self.host, &self.context.decoded.layout.unit_name()).await.data_damage
            == Some(DataDamage::LogLacksAcknowledgedEntries)
    }

    async fn too_many_voters_cannot_start(&self, repairable: &BTreeSet<String>) -> bool {
        !self.context.diagnosis().members_blocking_quorum(repairable).await.is_empty()
    }

    async fn process_exited_error(&self) -> MemberApplyError {
        MemberApplyError::ServiceFailed {
            server: self.context.decoded.member.server.clone(),
            log_tail: self.context.diagnosis().service_log_with_repair_advice(self.host).await,
        }
    }

    async fn no_response_error(&self, waited: Duration, last_failure: EtcdClientError) -> MemberApplyError {
        let may_have_other_data = !self.was_restarted_while_healthy.initialized();
        self.context.diagnosis().no_response_error(self.host, waited, last_failure, may_have_other_data).await
    }

    async fn check_peer_connections(
        &self,
        scope: Option<&BTreeSet<String>>,
        last_failure: Option<UnconfirmedPeerConnections>,
    ) -> Result<PeerConnectivity<PeerVerificationReport, UnconfirmedPeerConnections>, MemberApplyError> {
        match self.context.peer_verifier()?.check(self.host, scope, last_failure).await {
            Ok(connectivity) => Ok(connectivity),
            Err(error) => Err(self.no_response_error(Duration::ZERO, error).await),
        }
    }

    async fn peers_not_connected_error(
        &self,
        waited: Duration,
        last_failure: UnconfirmedPeerConnections,
    ) -> MemberApplyError {
        match last_failure.cause {
            UnconfirmedConnectionsCause::DisconnectedPairs(lines) => MemberApplyError::PeersNotConnected(lines),
            UnconfirmedConnectionsCause::NoMemberList(last_failure) => {
                self.no_response_error(waited, last_failure).await
            }
        }
    }
}
