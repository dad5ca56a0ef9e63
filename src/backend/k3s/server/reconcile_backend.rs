//! Performs the steps of a k3s server's create or update. [`crate::core::reconcile::member`] decides which steps run,
//! and when.

mod k3s_only_steps;
mod run;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OnceCell;

use super::apply_context::K3sServerApplyContext;
use super::binary::{K3sBinary, install_binary};
use super::errors::K3sApplyError;
use super::install::{self, ObservedK3sInstallation, StartPermit};
use crate::backend::k3s::{cluster_config_dir, etcd_client};
use crate::config::distribution_wording::Distribution;
use crate::core::membership::data::consistency::DataDivergence;
use crate::core::membership::data::damage::DataDamage;
use crate::core::membership::member::start::ObservedStart;
use crate::core::membership::member::{
    DataDirState, ListedPeerUrls, MemberRefusal, MemberServiceState, ObservedMember, ReportedRole, StartMode,
};
use crate::core::membership::member_list::MemberList;
use crate::core::membership::peers::connectivity;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::core::reconcile::backend_traits::{ClusterServerScripts, EtcdAdmin, RaftLog, RemoveMember};
use crate::core::reconcile::call_limits::DeadlineAndCancellation;
use crate::core::reconcile::cluster_session::BinaryFetchGuard;
use crate::core::reconcile::deadline::Deadline;
use crate::core::reconcile::member::{Backend, PeerConnectivity};
use crate::core::reconcile::pauses::PauseWatch;
use crate::etcd::api::Member;
use crate::etcd::lock::Lock;
use crate::etcd::metrics::active_peers_by_member;
use crate::fleet::members::cluster_turn::take_cluster_lock;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::ownership_claim::OwnershipClaimInEtcd;
use crate::fleet::members::raft_log::MemberRaftLog;
use crate::fleet::members::removal_outcome::try_to_transfer_leadership;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey, survey_cluster_for_member};
use crate::fleet::members::{closed_peer_ports, cuts, data_comparison, database_preload};
use crate::fleet::programs::warnings;
use crate::host::{Host, Script, Secret};

/// The pause after a survey in which the server's member did not respond. Each survey connects to all members.
const SURVEY_POLL_INTERVAL: Duration = Duration::from_millis(400);

/// The backend of the member loop: one k3s server's apply, with the connection to that server.
struct K3sServerBackend<'a, 'b> {
    context: &'a K3sServerApplyContext<'b>,
    host: &'a Host,
    binary_fetch_guard: BinaryFetchGuard,
    installed_binary: OnceCell<K3sBinary>,
    clock_skew_was_checked: OnceCell<()>,
    /// The servers whose API this one did not reach when it last dialed them.
    closed_api_servers: tokio::sync::Mutex<BTreeSet<String>>,
    last_survey: Mutex<LastSurveyFindings>,
}

/// What the last queries of the other servers returned.
#[derive(Default)]
struct LastSurveyFindings {
    /// The server to borrow a client certificate from: one with the cluster's data. A server without data may have
    /// certificates of another cluster.
    server_to_borrow_certificate_from: Option<String>,
    member_list_lacks_majority: bool,
    server_names_by_member_id: BTreeMap<u64, String>,
    healthy_servers: BTreeSet<String>,
}

impl<'b> K3sServerBackend<'_, 'b> {
    fn server_name(&self) -> &str {
        &self.context.server.server
    }

    fn config_dir(&self) -> String {
        cluster_config_dir(&self.context.server.cluster.name)
    }

    fn lock_last_survey(&self) -> MutexGuard<'_, LastSurveyFindings> {
        self.last_survey.lock()
    }

    /// Returns the server's k3s binary. The first call installs it.
    async fn ensure_binary_installed(&self) -> Result<&K3sBinary, K3sApplyError> {
        let K3sServerApplyContext { server, connections, expected_binary_path_and_checksum, .. } = self.context;
        let install = || async {
            let applied_checksum = expected_binary_path_and_checksum.map(|(_, checksum)| checksum);
            let binary =
                Box::pin(install_binary(self.host, server, applied_checksum, self.context.time_remaining())).await?;
            if let Some(file) = &binary.new_without_version {
                let warning = warnings::k3s_version_not_reported(&server.server, &binary.path, file);
                connections.warn_after_change(warning);
            }
            Ok(binary)
        };
        self.installed_binary.get_or_try_init(install).await
    }

    /// Installs the server's k3s binary. A server that runs a different binary then waits until the other servers of
    /// this run have theirs, so that no restart begins if one of them gets none.
    async fn install_binary_and_await_other_servers(
        &self,
        observed: &ObservedK3sInstallation,
    ) -> Result<&K3sBinary, K3sApplyError> {
        let binary = self.ensure_binary_installed().await;
        self.binary_fetch_guard.finish(binary.is_err() && observed.is_running());
        let binary = binary?;
        let is_new = observed.is_running() && observed.binary_path.as_ref() != Some(&binary.path);
        while is_new
            && self.binary_fetch_guard.others_are_fetching_binaries()
            && self.context.time_remaining() > SURVEY_POLL_INTERVAL
        {
            self.context.connections.sleep_unless_stopped(SURVEY_POLL_INTERVAL).await?;
        }
        Ok(binary)
    }

    async fn etcd_client(&self) -> Option<EtcdClient<'b>> {
        self.context.member_address_translation?;
        let lender = self.lock_last_survey().server_to_borrow_certificate_from.clone();
        let tls = etcd_client::borrow_client_certificate(
            self.context.connections,
            &self.context.server.cluster,
            lender.as_deref().unwrap_or(self.server_name()),
        )
        .await;
        self.context.etcd_client(tls.as_ref())
    }

    /// Returns the error with k3s' log if k3s does not become ready, and else an error with the message `fallback`.
    async fn not_ready_error_or_fallback(&self, fallback: &str) -> K3sApplyError {
        let error = self.context.wait_until_ready_and_mark_bootstrapped(self.host).await.err();
        error.unwrap_or_else(|| self.context.server_not_changed_error(fallback.to_owned()))
    }
}

impl EtcdAdmin for K3sServerBackend<'_, '_> {
    type MemberSurvey = Survey;
    type Lock = Lock;
    type Error = K3sApplyError;

    async fn survey_members(&self, own_server: Option<&str>) -> Result<Option<Survey>, K3sApplyError> {
        self.lock_last_survey().member_list_lacks_majority = false;
        let Some(etcd_client) = self.etcd_client().await else {
            return Ok(None);
        };
        let survey =
            survey_cluster_for_member(&etcd_client, own_server.unwrap_or_default(), None, self.context.topology).await;
        let mut last = self.lock_last_survey();
        last.member_list_lacks_majority = etcd_client.member_list_lacks_majority();
        if let Some(survey) = &survey {
            last.server_names_by_member_id = survey.servers_by_member_id.clone();
            last.healthy_servers = survey.member_list.healthy_servers();
        }
        Ok(survey)
    }

    /// Returns the member list without etcd versions: these follow the version of k3s, which has its own rules.
    fn member_list(&self, survey: &Survey) -> MemberList {
        let mut list = survey.member_list.clone();
        list.entries.iter_mut().for_each(|member| member.minor_version = None);
        list
    }

    async fn observe_cuts(&self, survey: &mut Survey) {
        if let Some(etcd_client) = self.etcd_client().await {
            cuts::observe(&etcd_client, survey).await;
        }
    }

    async fn acquire_cluster_lock(
        &self,
        survey: &Survey,
        limits: &DeadlineAndCancellation,
    ) -> Result<Lock, K3sApplyError> {
        let server = self.server_name().to_owned();
        take_cluster_lock(survey, limits.deadline.at(), Distribution::K3s)
            .await
            .map_err(|source| K3sApplyError::ClusterTurnNotAcquired { server, source })
    }

    async fn raft_log(&self) -> Option<impl RaftLog> {
        self.etcd_client().await.as_ref().map(MemberRaftLog::new)
    }

    async fn find_voter_data_divergence(&self, survey: &Survey, deadline: &Deadline) -> Option<DataDivergence> {
        data_comparison::compare_surveyed_voters(self.etcd_client().await.as_ref()?, survey, deadline).await
    }

    async fn read_peer_databases(&self, survey: &Survey, deadline: &Deadline) {
        if database_preload::is_needed(survey)
            && let Some(etcd_client) = self.etcd_client().await.as_ref()
        {
            database_preload::read_peers(etcd_client, survey, deadline).await;
        }
    }

    async fn move_leader_away_from_own_member(&self, survey: &Survey) {
        try_to_transfer_leadership(self.etcd_client().await.as_ref(), survey).await;
    }
}

impl RemoveMember for K3sServerBackend<'_, '_> {
    /// Removes the server's own previous member from the member list, and moves its leftover files aside. No other
    /// member is ever removed here.
    async fn remove_from_member_list(&self, survey: &Survey, id: u64) -> Result<(), K3sApplyError> {
        let script = install::script_to_remove_join_permit(&self.context.server.cluster.name);
        self.host.run_checked(&script).await?;
        let is_removed = |members: &[Member]| members.iter().all(|member| member.id != id);
        let remove = || survey.responding_voter_api.member_remove(id, QUERY_TIMEOUT);
        self.context.retry_member_change_until_confirmed("removing the old member", survey, is_removed, remove).await?;
        self.context.move_lost_members_files_aside(self.host).await
    }
}

impl ClusterServerScripts for K3sServerBackend<'_, '_> {
    async fn observe_and_report_start(&self, _: &str) -> Option<ObservedStart> {
        self.context.observe_and_report_start(self.host).await
    }

    async fn close_stale_connections(&self, survey: Option<&Survey>) {
        let names = survey.map_or_else(
            || self.lock_last_survey().server_names_by_member_id.clone(),
            |survey| survey.servers_by_member_id.clone(),
        );
        self.context.close_stale_connections(&names).await;
    }

    async fn unhealthy_members_will_stay_down(
        &self,
        refusal: &MemberRefusal,
        incoming_servers: &BTreeSet<String>,
    ) -> bool {
        tracing::debug!(server = self.server_name(), ?refusal, "waiting for other servers");
        let down = self.context.other_members_down().await;
        !down.is_empty() && down.iter().all(|member| member.will_stay_down(incoming_servers))
    }
}

impl Backend for K3sServerBackend<'_, '_> {
    type ServerObservation = ObservedK3sInstallation;
    type MemberStatus = ReportedRole;
    type NotReadyReason = ();
    /// The servers whose connections were not verified, because they returned no metrics.
    type PeerConnectionVerification = Vec<String>;
    type MissingConnections = Vec<String>;

    async fn observe_server(&self) -> Result<ObservedK3sInstallation, K3sApplyError> {
        // The checksum of the binary is needed only before it may be replaced.
        let binary = self.context.expected_binary_path_and_checksum.filter(|_| !self.installed_binary.initialized());
        let observed =
            install::observe_installation(self.host, self.context.server, binary.map_or("", |(path, _)| path)).await?;
        let check = || Box::pin(self.context.check_clock_skew(self.host, &observed));
        self.clock_skew_was_checked.get_or_try_init(check).await?;
        Ok(observed)
    }

    fn to_observed_member(&self, observed: &ObservedK3sInstallation) -> ObservedMember {
        let K3sServerApplyContext { server, rendered_k3s_config, .. } = self.context;
        let has_another_agent_token =
            observed.agent_token.as_ref().map(Secret::expose) != self.context.agent_token.map(Secret::expose);
        ObservedMember {
            mount_point_inside_data_dir: None,
            was_never_installed: observed.was_never_installed(),
            data_dir_state: if observed.etcd_member_was_removed {
                DataDirState::RemovedMemberData
            } else if observed.runs_without_wal {
                DataDirState::RunningWithDeletedWal
            } else if observed.has_etcd_wal || !server.has_embedded_etcd() {
                DataDirState::MemberData
            } else {
                DataDirState::Empty
            },
            service_state: if observed.is_running() {
                MemberServiceState::Running
            } else {
                MemberServiceState::Stopped
            },
            restart_needed: self.installed_binary.get().is_some_and(|binary| {
                observed.needs_restart(server, rendered_k3s_config, &binary.path)
                    || (observed.is_running() && has_another_agent_token)
            }),
            certificate_has_expired: !observed.expired_certificates.is_empty(),
            ..ObservedMember::running_and_needing_restart(server.cluster.id())
        }
    }

    fn owning_terraform_object(&self, observed: &ObservedK3sInstallation) -> Option<TerraformObjectId> {
        observed.owning_terraform_object.clone()
    }

    async fn record_owner_on_server(&self, current_owner: Option<&TerraformObjectId>) -> Result<bool, K3sApplyError> {
        Ok(self.context.ownership_claim.take_ownership(self.host, &self.config_dir(), current_owner).await?)
    }

    async fn record_owner_in_etcd(&self, _: Option<&ReportedRole>) {
        if let Ok(Some(survey)) = self.survey_members(Some(self.server_name())).await
            && let Some(id) = survey.member_list.own_id
        {
            let claim = OwnershipClaimInEtcd { cluster: &self.context.server.cluster.name, server: self.server_name() };
            claim
                .record_owner(&survey.responding_voter_api, id, self.context.ownership_claim.terraform_object_id())
                .await;
        }
    }

    async fn restore_previous_owner_on_server(&self, previous_owner: Option<&TerraformObjectId>) {
        self.context.ownership_claim.restore_previous_owner(self.host, &self.config_dir(), previous_owner).await;
    }

    fn is_interrupt_with_member_running(&self, _: &K3sApplyError) -> bool {
        false
    }

    fn listed_peer_urls(&self, _: &Survey) -> ListedPeerUrls {
        ListedPeerUrls::OnlyDesired
    }

    fn member_id_in_data(&self, observed: &ObservedK3sInstallation) -> Option<u64> {
        observed.member_id_in_data.filter(|_| !observed.is_running())
    }

    fn detect_copied_data(&self, observed: &ObservedK3sInstallation, survey: Option<&Survey>) -> Option<DataDamage> {
        survey?.detect_own_data_damage(self.server_name(), observed.is_running(), observed.member_id_in_data)
    }

    fn persistent_drift_error(&self, _: &ObservedK3sInstallation) -> K3sApplyError {
        self.context.server_not_changed_error(
            "its files still differ from the configuration after each time that the provider writes them. Check whether another program changes the files, \
             and apply again".to_owned(),
        )
    }

    async fn install_and_start(
        &self,
        observed: &ObservedK3sInstallation,
        start: StartMode,
        survey: Option<&Survey>,
        watch: Option<&PauseWatch>,
    ) -> Result<Option<ObservedK3sInstallation>, K3sApplyError> {
        let binary = self.ensure_binary_installed().await?;
        let (token, permit) = match (start, survey) {
            (StartMode::Bootstrap, _) if self.context.server.has_embedded_etcd() => {
                (self.context.server_token.cloned(), StartPermit::Bootstrap)
            }
            (StartMode::Bootstrap, _) => (self.context.server_token.cloned(), StartPermit::None),
            (StartMode::Join, Some(survey)) => {
                self.context.db_size_at_join.get_or_init(|| survey.leader_db_size());
                self.context.delete_stale_kubernetes_node(survey).await?;
                let (url, token) =
                    self.context.join_url_and_token(survey, &*self.closed_api_servers.lock().await).await?;
                (Some(token), StartPermit::Join(url))
            }
            // A new machine has the old data volume.
            (StartMode::ResumeWithData, _) if observed.was_never_installed() => {
                (self.context.server_token.cloned(), StartPermit::None)
            }
            _ => (None, StartPermit::None),
        };
        if watch.is_some_and(PauseWatch::has_paused) {
            return Ok(None);
        }
        self.context.install_and_start(self.host, observed, &binary.path, token.as_ref(), &permit).await?;
        self.observe_server().await.map(Some)
    }

    async fn stop_and_move_data_aside(&self) -> Result<(), K3sApplyError> {
        self.context.stop_and_move_data_aside(self.host).await
    }

    /// Promotes a learner to a voter. k3s promotes learners too, every 15 seconds.
    async fn promote_to_voter(&self, survey: &Survey, id: u64) -> Result<(), K3sApplyError> {
        let is_voter = |members: &[Member]| members.iter().any(|member| member.id == id && !member.is_learner);
        self.context
            .retry_member_change_until_confirmed("promoting a learner", survey, is_voter, || {
                survey.responding_voter_api.member_promote(id, QUERY_TIMEOUT)
            })
            .await
    }

    /// Returns the role of the server's member in a survey. There is no check that it has caught up, since a k3s that
    /// is ready has.
    async fn query_status(&self, _: bool) -> Result<Result<ReportedRole, ()>, K3sApplyError> {
        let survey = self.survey_members(Some(self.server_name())).await?;
        match survey.and_then(|survey| survey.member_list.own_entry().cloned()) {
            Some(entry) if entry.is_voter && entry.is_healthy => Ok(Ok(ReportedRole::Voter)),
            Some(entry) if !entry.is_voter && entry.has_started => Ok(Ok(ReportedRole::Learner)),
            _ => {
                self.context.connections.sleep_unless_stopped(SURVEY_POLL_INTERVAL).await?;
                Ok(Err(()))
            }
        }
    }

    fn reported_role(&self, status: &ReportedRole) -> ReportedRole {
        *status
    }

    /// Always returns `None`: the status comes from a survey, which ignores the response of a member with copied data.
    async fn detect_other_servers_member_id(&self, _: &ReportedRole) -> Option<DataDamage> {
        None
    }

    async fn is_running(&self) -> Result<bool, K3sApplyError> {
        let script = Script::new("waiting for k3s")
            .line("tell unit.ActiveState \"$(service_value ActiveState k3s.service)\"")
            .line("tell unit.NRestarts \"$(service_value NRestarts k3s.service)\"");
        Ok(!install::service_has_failed(&self.host.run_checked(&script).await?))
    }

    async fn process_exited_error(&self) -> K3sApplyError {
        self.not_ready_error_or_fallback(
            "k3s exited several times on this server, and its etcd member is not a voter yet. Apply again",
        )
        .await
    }

    async fn no_response_error(&self, _: Duration, (): ()) -> K3sApplyError {
        if let Some(error) = self.context.private_network_down_error().await {
            return error;
        }
        self.not_ready_error_or_fallback("k3s is running on this server, but its etcd member did not become a voter in time. Check that the servers reach each other on their \
                     peer ports, and apply again")
            .await
    }

    /// Checks the connections between the members that were healthy in the last survey.
    async fn check_peer_connections(
        &self,
        _: Option<&BTreeSet<String>>,
        _: Option<Vec<String>>,
    ) -> Result<PeerConnectivity<Vec<String>, Vec<String>>, K3sApplyError> {
        let servers: Vec<String> = self.lock_last_survey().healthy_servers.iter().cloned().collect();
        let active_peers = active_peers_by_member(
            &etcd_client::query_etcd_metrics(self.context.connections, &self.context.server.cluster, &servers).await,
        );
        let reached = connectivity::peer_names(&active_peers, &self.lock_last_survey().server_names_by_member_id);
        let missing = connectivity::disconnected_pairs(&servers, &reached)
            .into_iter()
            .filter(|(from, _)| reached.contains_key(from));
        let mut missing: Vec<String> = missing.map(|(from, to)| format!("{from} is not connected to {to}")).collect();
        // All connections of an `outbound_only` server go through its links, and meet no firewall.
        let is_direct =
            |name: &str| self.context.topology.find_server(name).is_ok_and(|(_, server)| !server.outbound_only);
        if missing.is_empty()
            && self.context.prior_version.is_some()
            && is_direct(self.server_name())
            && let Some(etcd_client) = self.etcd_client().await
        {
            let others = servers.iter().filter(|name| is_direct(name)).cloned().collect();
            missing.extend(
                closed_peer_ports::find_closed_ports_of_member(&etcd_client, self.server_name(), &others)
                    .await
                    .iter()
                    .map(ToString::to_string),
            );
        }
        Ok(if missing.is_empty() {
            PeerConnectivity::Connected(servers.into_iter().filter(|name| !reached.contains_key(name)).collect())
        } else {
            PeerConnectivity::ConnectionsMissing(missing)
        })
    }

    async fn peers_not_connected_error(&self, _: Duration, missing: Vec<String>) -> K3sApplyError {
        if let Some(error) = self.context.private_network_down_error().await {
            return error;
        }
        let servers = self.lock_last_survey().healthy_servers.clone();
        let both_run = |from: &str, to: &str| servers.contains(from) && servers.contains(to);
        match self.etcd_client().await {
            Some(client) if closed_peer_ports::find_closed_ports(&client, both_run).await.is_empty() => {
                K3sApplyError::PeersRejected(missing)
            }
            _ => K3sApplyError::PeersNotConnected(missing),
        }
    }
}
