//! Performs the steps of a k3s server's create or update. [`crate::core::reconcile::member`] decides which steps run,
//! and when.

mod k3s;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::OnceCell;

use super::apply_context::{K3sServerApply, K3sServerOutcome};
use super::binary::{K3sBinary, install_binary, upload_binary_early};
use super::errors::K3sApplyError;
use super::install::{self, K3sInstallation, StartPermit};
use crate::backend::k3s::{cluster_config_dir, etcd_client};
use crate::config::distribution::Distribution;
use crate::core::membership::consistency::DataDivergence;
use crate::core::membership::damage::DataDamage;
use crate::core::membership::member::{
    DataDirState, DesiredMember, ListedPeerUrls, MemberRefusal, MemberServiceState, ObservedMember, ReportedRole,
    StartMode,
};
use crate::core::membership::member_list::MemberList;
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::membership::pairs;
use crate::core::reconcile::limits::CallLimits;
use crate::core::reconcile::member::k3s::reconcile_member;
use crate::core::reconcile::member::{Backend, DesiredState, PeerConnectivity};
use crate::core::reconcile::ports::{EtcdAdmin, Fleet, RemoveMember};
use crate::core::reconcile::session::BinaryFetchGuard;
use crate::etcd::api::Member;
use crate::etcd::lock::Lock;
use crate::etcd::metrics::active_peers_by_member;
use crate::fleet::members::closed_ports;
use crate::fleet::members::data_comparison;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::ownership_claim::ClaimInEtcd;
use crate::fleet::members::removal_outcome::try_to_transfer_leadership;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey, survey_for_member};
use crate::fleet::members::turn::take_cluster_lock;
use crate::host::{Host, Script, Secret};

/// The pause after a survey in which the server's member did not respond. Each survey connects to all members.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// The backend of the member loop: one k3s server's apply, with the connection to that server.
struct K3sServerBackend<'a, 'b> {
    apply: &'a K3sServerApply<'b>,
    host: &'a Host,
    binary_fetch_guard: BinaryFetchGuard,
    binary: OnceCell<K3sBinary>,
    clock_checked: OnceCell<()>,
    last_survey: Mutex<LastSurvey>,
}

/// What the last queries of the other servers returned.
#[derive(Default)]
struct LastSurvey {
    /// The server to borrow a client certificate from: one with the cluster's data. A server without data may have
    /// certificates of another cluster.
    certificate_source_server: Option<String>,
    member_list_is_unconfirmed: bool,
    server_names_by_id: BTreeMap<u64, String>,
    healthy_servers: BTreeSet<String>,
}

impl K3sServerApply<'_> {
    /// Creates or updates the k3s server, until it runs as desired.
    ///
    /// # Errors
    ///
    /// If a step fails, or the change is refused.
    pub(crate) async fn run(&mut self) -> Result<K3sServerOutcome, K3sApplyError> {
        let session = self.session();
        session.member_changes.announce_incoming(&self.server.server);
        let binary_fetch_guard = session.restarts.begin_binary_fetch(&self.server.server);
        let host = self.connect_to_own_server().await?;
        self.deadline += upload_binary_early(&host, self.server)
            .await
            .inspect_err(|_| binary_fetch_guard.finish(true))?;
        let host = host.with_deadline(self.deadline);
        let backend = K3sServerBackend {
            binary_fetch_guard,
            apply: self,
            host: &host,
            binary: OnceCell::new(),
            clock_checked: OnceCell::new(),
            last_survey: Mutex::default(),
        };
        let desired = DesiredState {
            server: self.server.server.clone(),
            member: DesiredMember {
                cluster_token: self.server.cluster.id().to_owned(),
                cluster_size: self.cluster_size,
                ..DesiredMember::default()
            },
        };
        let limits = self.connections.call_limits(self.deadline)?;
        let unverified_servers = match Box::pin(reconcile_member(&backend, &session, &desired, &limits)).await {
            Ok(up) => up.verification.unwrap_or_default(),
            Err(error) => return Err(self.to_apply_error(error).await),
        };
        Ok(K3sServerOutcome {
            unverified_servers,
            installation: backend.observe().await?,
            binary: backend.ensure_binary_installed().await?.clone(),
        })
    }
}

impl<'b> K3sServerBackend<'_, 'b> {
    fn server_name(&self) -> &str {
        &self.apply.server.server
    }

    fn config_dir(&self) -> String {
        cluster_config_dir(&self.apply.server.cluster.name)
    }

    fn lock_last_survey(&self) -> MutexGuard<'_, LastSurvey> {
        self.last_survey.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the server's k3s binary. The first call installs it.
    async fn ensure_binary_installed(&self) -> Result<&K3sBinary, K3sApplyError> {
        self.binary
            .get_or_try_init(|| install_binary(self.host, self.apply.server, self.apply.time_remaining()))
            .await
    }

    /// Installs the server's k3s binary. A server that runs a different binary then waits until the other servers of
    /// this run have theirs, so that no restart begins if one of them gets none.
    async fn install_binary_and_await_others(&self, observed: &K3sInstallation) -> Result<&K3sBinary, K3sApplyError> {
        let program = self.ensure_binary_installed().await;
        self.binary_fetch_guard
            .finish(program.is_err() && observed.is_running());
        let program = program?;
        let is_new = observed.is_running() && observed.binary_path.as_ref() != Some(&program.path);
        while is_new && self.binary_fetch_guard.others_are_fetching() && self.apply.time_remaining() > POLL_INTERVAL {
            self.apply.connections.sleep_unless_stopped(POLL_INTERVAL).await?;
        }
        Ok(program)
    }

    async fn etcd_client(&self) -> Option<EtcdClient<'b>> {
        self.apply.translation?;
        let lender = self.lock_last_survey().certificate_source_server.clone();
        let tls = etcd_client::borrow_certificate(
            self.apply.connections,
            &self.apply.server.cluster,
            lender.as_deref().unwrap_or(self.server_name()),
        )
        .await;
        self.apply.etcd_client(tls.as_ref())
    }

    /// Returns the error with k3s' log if k3s does not become ready, and else an error with the message `otherwise`.
    async fn not_ready_error_or(&self, otherwise: &str) -> K3sApplyError {
        let error = self.apply.wait_until_ready(self.host).await.err();
        error.unwrap_or_else(|| self.apply.not_changed_error(otherwise.to_owned()))
    }
}

#[async_trait]
impl EtcdAdmin for K3sServerBackend<'_, '_> {
    type Survey = Survey;
    type Lock = Lock;
    type Error = K3sApplyError;

    async fn survey(&self, own: Option<&str>) -> Result<Option<Survey>, K3sApplyError> {
        self.lock_last_survey().member_list_is_unconfirmed = false;
        let Some(etcd_client) = self.etcd_client().await else {
            return Ok(None);
        };
        let survey = survey_for_member(&etcd_client, own.unwrap_or_default(), None, self.apply.topology).await;
        let mut last = self.lock_last_survey();
        last.member_list_is_unconfirmed = etcd_client.is_member_list_in_doubt();
        if let Some(survey) = &survey {
            (last.server_names_by_id, last.healthy_servers) = (
                survey.servers_by_member_id.clone(),
                survey.member_list.healthy_servers(),
            );
        }
        Ok(survey)
    }

    /// Returns the member list without etcd versions: these follow the version of k3s, which has its own rules.
    fn member_list(&self, survey: &Survey) -> MemberList {
        let mut list = survey.member_list.clone();
        list.entries.iter_mut().for_each(|one| one.minor_version = None);
        list
    }

    async fn acquire_cluster_lock(&self, survey: &Survey, limits: &CallLimits) -> Result<Lock, K3sApplyError> {
        let server = self.server_name().to_owned();
        take_cluster_lock(survey, limits.deadline, Distribution::K3s)
            .await
            .map_err(|source| K3sApplyError::TurnNotAcquired { server, source })
    }

    async fn compare_voter_data(&self, survey: &Survey) -> Option<DataDivergence> {
        data_comparison::compare_surveyed_voters(survey, Distribution::K3s).await
    }

    async fn move_leader(&self, survey: &Survey) {
        try_to_transfer_leadership(self.etcd_client().await.as_ref(), survey).await;
    }
}

#[async_trait]
impl RemoveMember for K3sServerBackend<'_, '_> {
    /// Removes the server's own previous member from the member list, and moves its leftover files aside. No other
    /// member is ever removed here.
    async fn remove(&self, survey: &Survey, id: u64) -> Result<(), K3sApplyError> {
        let script = install::cancel_join_script(&self.apply.server.cluster.name);
        self.host.run_checked(&script).await?;
        let gone = |members: &[Member]| members.iter().all(|one| one.id != id);
        let remove = || survey.api.member_remove(id, QUERY_TIMEOUT);
        self.apply
            .change_list_until_confirmed("removing the old member", survey, gone, remove)
            .await?;
        self.apply.move_leftovers_aside(self.host).await
    }
}

#[async_trait]
impl Fleet for K3sServerBackend<'_, '_> {
    async fn close_stale_connections(&self, survey: Option<&Survey>) {
        let names = survey.map_or_else(
            || self.lock_last_survey().server_names_by_id.clone(),
            |survey| survey.servers_by_member_id.clone(),
        );
        self.apply.close_stale_connections(&names).await;
    }

    async fn missing_members_stay_down(&self, refusal: &MemberRefusal, incoming_servers: &BTreeSet<String>) -> bool {
        tracing::info!(server = self.server_name(), ?refusal, "waiting for other servers");
        let down = self.apply.other_members_down().await;
        !down.is_empty() && down.iter().all(|one| one.will_stay_down(incoming_servers))
    }
}

#[async_trait]
impl Backend for K3sServerBackend<'_, '_> {
    type ServerObservation = K3sInstallation;
    type Status = ReportedRole;
    type NotReadyReason = ();
    /// The servers whose connections were not verified, because they returned no metrics.
    type Verification = Vec<String>;
    type MissingConnections = Vec<String>;

    async fn observe(&self) -> Result<K3sInstallation, K3sApplyError> {
        // The checksum of the binary is needed only before it may be replaced.
        let program = self
            .apply
            .expected_binary_and_checksum
            .filter(|_| !self.binary.initialized());
        let observed =
            install::observe_installation(self.host, self.apply.server, program.map_or("", |(path, _)| path)).await?;
        let check = || Box::pin(self.apply.check_clock(self.host, &observed));
        self.clock_checked.get_or_try_init(check).await?;
        Ok(observed)
    }

    fn decision_input(&self, observed: &K3sInstallation) -> ObservedMember {
        let K3sServerApply {
            server, configuration, ..
        } = self.apply;
        let has_another_agent_token =
            observed.agent_token.as_ref().map(Secret::expose) != self.apply.agent_token.map(Secret::expose);
        ObservedMember {
            nested_mount_point: None,
            was_never_installed: observed.was_never_installed(),
            data: if observed.member_was_removed {
                DataDirState::RemovedMemberData
            } else if observed.runs_without_wal {
                DataDirState::WalDeleted
            } else if observed.has_data || !server.has_embedded_etcd() {
                DataDirState::MemberData
            } else {
                DataDirState::Empty
            },
            service: if observed.is_running() {
                MemberServiceState::Running
            } else {
                MemberServiceState::Stopped
            },
            restart_needed: self.binary.get().is_some_and(|program| {
                observed.needs_restart(server, configuration, &program.path)
                    || (observed.is_running() && has_another_agent_token)
            }),
            certificate_has_expired: !observed.expired_certificates.is_empty(),
            ..ObservedMember::needing_restart(server.cluster.id())
        }
    }

    fn owning_object(&self, observed: &K3sInstallation) -> Option<TerraformObjectId> {
        observed.owning_object.clone()
    }

    async fn claim_ownership(&self, now: Option<&TerraformObjectId>) -> Result<bool, K3sApplyError> {
        Ok(self
            .apply
            .ownership_claim
            .take_ownership(self.host, &self.config_dir(), now)
            .await?)
    }

    async fn record_owner_in_cluster(&self, _: Option<&ReportedRole>) {
        if let Ok(Some(survey)) = self.survey(Some(self.server_name())).await
            && let Some(id) = survey.member_list.own_id
        {
            let in_cluster = ClaimInEtcd {
                cluster: &self.apply.server.cluster.name,
                server: self.server_name(),
            };
            in_cluster
                .record_owner(&survey.api, id, self.apply.ownership_claim.object_id())
                .await;
        }
    }

    async fn restore_owner(&self, before: Option<&TerraformObjectId>) {
        self.apply
            .ownership_claim
            .restore_previous_owner(self.host, &self.config_dir(), before)
            .await;
    }

    fn was_interrupted_while_running(&self, _: &K3sApplyError) -> bool {
        false
    }

    fn listed_peer_urls(&self, _: &Survey) -> ListedPeerUrls {
        ListedPeerUrls::OnlyDesired
    }

    fn member_id_in_data(&self, observed: &K3sInstallation) -> Option<u64> {
        observed.member_id_in_data.filter(|_| !observed.is_running())
    }

    fn detect_copied_data(&self, observed: &K3sInstallation, survey: Option<&Survey>) -> Option<DataDamage> {
        survey?.detect_own_data_damage((self.server_name(), observed.is_running()), observed.member_id_in_data)
    }

    fn persistent_drift_error(&self, _: &K3sInstallation) -> K3sApplyError {
        self.apply.not_changed_error(
            "its files still differ from the configuration after each time that the provider writes them. Check whether another program changes the files, \
             and apply again".to_owned(),
        )
    }

    async fn install_and_start(
        &self,
        observed: &K3sInstallation,
        start: StartMode,
        survey: Option<&Survey>,
    ) -> Result<K3sInstallation, K3sApplyError> {
        let program = self.ensure_binary_installed().await?;
        let (token, permit) = match (start, survey) {
            (StartMode::Bootstrap, _) if self.apply.server.has_embedded_etcd() => {
                (self.apply.token.cloned(), StartPermit::Bootstrap)
            }
            (StartMode::Bootstrap, _) => (self.apply.token.cloned(), StartPermit::None),
            (StartMode::Join, Some(survey)) => {
                self.apply.delete_stale_node(survey).await?;
                let (url, token) = self.apply.join_url_and_token(survey).await?;
                (Some(token), StartPermit::Join(url))
            }
            // A new machine has the old data volume.
            (StartMode::ResumeWithData, _) if observed.was_never_installed() => {
                (self.apply.token.cloned(), StartPermit::None)
            }
            _ => (None, StartPermit::None),
        };
        self.apply
            .install_and_start(self.host, observed, &program.path, token.as_ref(), &permit)
            .await?;
        self.observe().await
    }

    async fn move_data_aside(&self) -> Result<(), K3sApplyError> {
        self.apply.move_data_aside(self.host).await
    }

    /// Promotes a learner to a voter. k3s promotes learners too, every 15 seconds.
    async fn promote_to_voter(&self, survey: &Survey, id: u64) -> Result<(), K3sApplyError> {
        let votes = |members: &[Member]| members.iter().any(|one| one.id == id && !one.is_learner);
        self.apply
            .change_list_until_confirmed("promoting a learner", survey, votes, || {
                survey.api.member_promote(id, QUERY_TIMEOUT)
            })
            .await
    }

    /// Returns the role of the server's member in a survey. There is no check that it has caught up, since a k3s that
    /// is ready has.
    async fn query_status(&self, _: bool) -> Result<Result<ReportedRole, ()>, K3sApplyError> {
        let survey = self.survey(Some(self.server_name())).await?;
        match survey.and_then(|survey| survey.member_list.own_entry().cloned()) {
            Some(own) if own.is_voter && own.is_healthy => Ok(Ok(ReportedRole::Voter)),
            Some(own) if !own.is_voter && own.has_started => Ok(Ok(ReportedRole::Learner)),
            _ => Ok(self
                .apply
                .connections
                .sleep_unless_stopped(POLL_INTERVAL)
                .await
                .map(Err)?),
        }
    }

    fn reported_role(&self, status: &ReportedRole) -> ReportedRole {
        *status
    }

    /// Always returns `None`: the status comes from a survey, which ignores the response of a member with copied data.
    async fn detect_wrong_identity(&self, _: &ReportedRole) -> Option<DataDamage> {
        None
    }

    async fn is_running(&self) -> Result<bool, K3sApplyError> {
        let script = Script::new("waiting for k3s")
            .line("tell unit.ActiveState \"$(service_value ActiveState k3s.service)\"")
            .line("tell unit.NRestarts \"$(service_value NRestarts k3s.service)\"");
        Ok(!install::service_has_failed(&self.host.run_checked(&script).await?))
    }

    async fn exited_error(&self) -> K3sApplyError {
        self.not_ready_error_or(
            "k3s exited several times on this server, and its etcd member is not a voter yet. Apply again",
        )
        .await
    }

    async fn no_response_error(&self, _: Duration, (): ()) -> K3sApplyError {
        if let Some(error) = self.apply.private_network_down_error().await {
            return error;
        }
        self.not_ready_error_or("k3s is running on this server, but its etcd member did not become a voter in time. Check that the servers reach each other on their \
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
        let connected = active_peers_by_member(
            &etcd_client::metrics_of(self.apply.connections, &self.apply.server.cluster, &servers).await,
        );
        let reached = pairs::connected_peers_by_name(&connected, &self.lock_last_survey().server_names_by_id);
        let missing = pairs::disconnected_pairs(&servers, &reached)
            .into_iter()
            .filter(|(from, _)| reached.contains_key(from));
        let mut missing: Vec<String> = missing
            .map(|(from, to)| format!("{from} is not connected to {to}"))
            .collect();
        // All connections of an `outbound_only` server go through its links, and meet no firewall.
        let is_direct = |name: &str| {
            self.apply
                .topology
                .find_server(name)
                .is_ok_and(|(_, one)| !one.outbound_only)
        };
        if missing.is_empty()
            && self.apply.prior_version.is_some()
            && is_direct(self.server_name())
            && let Some(etcd_client) = self.etcd_client().await
        {
            let others = servers.iter().filter(|name| is_direct(name)).cloned().collect();
            missing.extend(
                closed_ports::find_closed_ports_of_member(&etcd_client, self.server_name(), &others)
                    .await
                    .iter()
                    .map(ToString::to_string),
            );
        }
        Ok(if missing.is_empty() {
            PeerConnectivity::Connected(servers.into_iter().filter(|name| !reached.contains_key(name)).collect())
        } else {
            PeerConnectivity::Missing(missing)
        })
    }

    async fn not_connected_error(&self, _: Duration, missing: Vec<String>) -> K3sApplyError {
        self.apply
            .private_network_down_error()
            .await
            .unwrap_or(K3sApplyError::PeersNotConnected(missing))
    }
}
