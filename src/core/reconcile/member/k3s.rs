//! The operations that are specific to k3s.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{
    DesiredMemberOnServer, EtcdOrK3sMemberLogic, MemberReconciler, RETRY_INTERVAL, ReconcileMemberError,
    ReconciledMember, RestartOrJoin,
};
use crate::membership::k3s::K3sChangeRefusal;
use crate::membership::k3s::cluster_wide_options::{ClusterWideOptions, check_join_options};
use crate::membership::k3s::join_ports::{ClosedPorts, PortDial};
use crate::membership::k3s::step::{K3sServerFacts, NotInMemberListReason, Operation, StartProgress, Step, next_step};
use crate::membership::k3s::{ObservedServer, OtherServerState};
use crate::membership::member::{DataDirState, MemberRefusal, MemberServiceState, StartMode};
use crate::reconcile::backend_traits::EtcdAdmin;
use crate::reconcile::call_limits::DeadlineAndCancellation;
use crate::reconcile::cluster_session::ClusterSession;
use crate::reconcile::idle_log::keep_log_moving;

/// The observed state of all servers of a k3s cluster, by server name.
pub struct ObservedK3sServers {
    /// The data and the bootstrap permit on each server, by its name.
    pub servers: BTreeMap<String, ObservedServer>,
    /// Each server's values of the options that must be the same on all servers.
    pub cluster_wide_options_by_server: BTreeMap<String, ClusterWideOptions>,
}

/// The operations on the cluster's other servers that only k3s needs.
pub trait K3sClusterServers: EtcdAdmin {
    fn observe_all_servers(&self) -> impl Future<Output = ObservedK3sServers> + Send;
    /// Returns the state of each other server that is reachable and has k3s installed.
    fn observe_other_servers(&self) -> impl Future<Output = Vec<OtherServerState>> + Send;
    /// Dials the ports that a join needs on these servers, from the joining one.
    fn dial_ports(&self, servers: &BTreeSet<String>) -> impl Future<Output = Vec<PortDial>> + Send;
    /// Warns of ports that are closed although the server can join.
    fn report_closed_ports(&self, _closed: &ClosedPorts) {}
    /// Whether this other server is known to have an expired certificate for its etcd's peers.
    fn has_expired_peer_certificate(&self, _server: &str) -> impl Future<Output = bool> + Send {
        async move { false }
    }
    /// Removes the bootstrap permit from the server `holder`. Returns whether the permit was still there.
    fn remove_bootstrap_permit_from(&self, holder: &str) -> impl Future<Output = Result<bool, Self::Error>> + Send;
}

/// Performs the operations that are specific to k3s. Implementations do the I/O and make no decisions.
pub trait Backend: super::Backend + K3sClusterServers {
    /// Returns the number of k3s servers that run embedded etcd, which is 0 with an external `datastore`.
    fn etcd_member_count(&self) -> usize;
    /// The desired values of the options that all servers must share.
    fn desired_cluster_wide_options(&self) -> ClusterWideOptions;
    /// Whether the server's current values of the options that all servers must share differ from the desired ones.
    fn changes_cluster_wide_options(&self, _observation: &Self::ServerObservation) -> bool {
        false
    }
    /// Puts the k3s binary and the token on the server, and then observes the server. This is slow, and does not need
    /// the turn.
    fn install_binary_and_token_then_observe(
        &self,
        observation: &Self::ServerObservation,
    ) -> impl Future<Output = Result<Self::ServerObservation, Self::Error>> + Send;
    /// Fails if the desired k3s version is too far from that of a running server. Also deletes the node password of a
    /// previous machine with this server's name.
    fn check_version_and_reset_node_password(
        &self,
        observation: &Self::ServerObservation,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// The reason why the member list lacks this server, if it does.
    fn not_in_member_list_reason(&self, survey: &Self::MemberSurvey) -> NotInMemberListReason;
    /// Whether the last survey found a quorum, but no member list that a majority of the members confirms.
    fn is_member_list_unconfirmed(&self) -> bool;
    /// Waits until k3s reports that it is ready, and marks the server as part of a bootstrapped cluster.
    fn wait_until_ready_and_mark_bootstrapped(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Records on the server that k3s was started with its current files. Fails if k3s has exited.
    fn record_started_with_current_files(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Creates or updates a k3s server until it matches its desired state.
///
/// # Errors
///
/// [`ReconcileMemberError`]. Another attempt continues where this one stopped.
pub async fn reconcile_member<B: Backend>(
    backend: &B,
    session: &Arc<ClusterSession>,
    desired: &DesiredMemberOnServer,
    limits: &DeadlineAndCancellation,
) -> Result<ReconciledMember<B>, ReconcileMemberError<B::Error>> {
    let next_step_inputs = K3sServerFacts {
        server: desired.server.clone(),
        etcd_server_count: backend.etcd_member_count(),
        ..K3sServerFacts::default()
    };
    super::reconcile_member(
        K3sMemberLogic { next_step_inputs, has_fetched_binary: false },
        backend,
        session,
        desired,
        limits,
    )
    .await
}

struct K3sMemberLogic {
    next_step_inputs: K3sServerFacts,
    has_fetched_binary: bool,
}

impl<B: Backend> EtcdOrK3sMemberLogic<B> for K3sMemberLogic {
    type Operation = Operation;
    // A server whose address changed keeps its stale connections until its restart.
    const PEERS_MAY_NEED_RESTART_TO_RECONNECT: bool = true;
    const SAVES_TERRAFORM_STATE_IF_INTERRUPTED: bool = false;
    const MAY_EXIT_WHILE_STARTING: bool = true;

    fn start_mode(operation: &Operation) -> Option<StartMode> {
        match operation {
            Operation::InstallAndStart(mode, _) => Some(*mode),
            _ => None,
        }
    }

    fn stops_member(operation: &Operation) -> bool {
        matches!(operation, Operation::InstallAndStart(mode, _) if mode.stops_process())
    }

    fn classify_as_restart_or_join(operation: &Operation) -> Option<RestartOrJoin> {
        match operation {
            // Expired certificates are renewed whatever the data is.
            Operation::InstallAndStart(StartMode::Restart, StartProgress::Started) => Some(RestartOrJoin::Restart),
            Operation::InstallAndStart(StartMode::Join, _) => Some(RestartOrJoin::Join),
            _ => None,
        }
    }

    async fn observe_and_decide_next_step(
        &mut self,
        run: &mut MemberReconciler<'_, B>,
    ) -> Result<Step, ReconcileMemberError<B::Error>> {
        let backend = run.backend;
        let facts = &mut self.next_step_inputs;
        if !self.has_fetched_binary {
            self.has_fetched_binary = true;
            run.server_observation = backend.install_binary_and_token_then_observe(&run.server_observation).await?;
        }

        let observed = backend.to_observed_member(&run.server_observation);
        if facts.start_progress == StartProgress::NotStarted {
            let needs_restart = observed.restart_needed
                && observed.service_state == MemberServiceState::Running
                && observed.data_dir_state == DataDirState::MemberData;
            if needs_restart {
                run.announce_pending_restart();
            } else {
                // The leader must not wait for it: to join, it may have to wait for the leader's restart.
                run.pending_restart_guard = None;
            }
        }

        run.run_memory.others_await_restart = run.others_await_restart();
        run.run_memory.restart_must_precede_joins = backend.changes_cluster_wide_options(&run.server_observation);
        facts.not_in_member_list_reason =
            run.member_survey.as_ref().map(|survey| backend.not_in_member_list_reason(survey)).unwrap_or_default();
        facts.has_other_learner = run
            .member_survey
            .as_ref()
            .is_some_and(|survey| backend.member_list(survey).other_entries().any(|entry| !entry.is_voter));
        facts.cluster_is_new = run.session.cluster_observations.has_bootstrapped_k3s();
        facts.member_list_is_unconfirmed = backend.is_member_list_unconfirmed();
        Ok(next_step(&observed, &run.run_memory, &run.desired.member, facts))
    }

    async fn perform_operation(
        &mut self,
        run: &mut MemberReconciler<'_, B>,
        operation: Operation,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        let backend = run.backend;
        let facts = &mut self.next_step_inputs;
        match operation {
            Operation::TakeTurnAndSurveyMembers => take_turn_and_survey(run, facts).await?,
            Operation::DialRunningServers => {
                let mut running = run.servers_to_verify_connections_with.clone().unwrap_or_default();
                running.remove(&facts.server);
                facts.port_dials = Some(backend.dial_ports(&running).await);
            }
            Operation::ObserveAllServers => observe_all_servers(run, facts).await,
            Operation::CheckOthersAreRunning => facts.other_server_states = Some(backend.observe_other_servers().await),
            Operation::TakeClusterLockAndSurveyMembers => {
                let prior_state = backend.to_observed_member(&run.server_observation);
                run.lock_cluster_and_survey_members().await?;
                run.server_observation = backend.observe_server().await?;
                facts.member_list_was_read_under_lock = true;
                // Another run was at work, or k3s has joined by itself.
                if backend.to_observed_member(&run.server_observation).data_dir_state != prior_state.data_dir_state {
                    run.run_memory.observed_cluster = None;
                }
            }
            Operation::BootstrapWithPermitFrom(holder) => {
                run.run_memory.observed_cluster = None;
                if backend.remove_bootstrap_permit_from(&holder).await? {
                    run.install_and_start(StartMode::Bootstrap).await?;
                    run.session.cluster_observations.record_k3s_bootstrap();
                    facts.start_progress = StartProgress::Joining;
                }
            }
            Operation::EndTurn => {
                run.release_turn_and_cluster_lock().await;
                facts.start_progress = StartProgress::Started;
            }
            Operation::InstallAndStart(mode, progress) => {
                if let Some(closed) = ClosedPorts::among(facts.port_dials.iter().flatten()) {
                    backend.report_closed_ports(&closed);
                }
                if run.install_and_start(mode).await? {
                    facts.start_progress = progress;
                }
                facts.other_server_states = None;
            }
            Operation::AwaitReady => {
                let ready = backend.wait_until_ready_and_mark_bootstrapped();
                Box::pin(keep_log_moving(backend, &facts.server, ready)).await?;
                facts.start_progress = StartProgress::Ready;
            }
            Operation::RecordStartedWithCurrentFiles => {
                backend.record_started_with_current_files().await?;
                facts.start_progress = StartProgress::LeftRunningBeforeReady;
            }
            Operation::YieldTurnToOtherServers(refusal) => {
                if let K3sChangeRefusal::PortsClosed(closed) = &refusal {
                    run.log(&format!("waiting for closed ports: {}", closed.to_string().trim().replace("\n ", ";")));
                }
                run.mark_join_waiting_for_restarts();
                run.release_turn_and_cluster_lock().await;
                if run.limits.time_remaining() <= RETRY_INTERVAL * 2 {
                    return Err(ReconcileMemberError::Refused(MemberRefusal::K3s(refusal), None));
                }
                facts.times_yielded_to_other_servers = facts.times_yielded_to_other_servers.saturating_add(1);
                run.sleep(RETRY_INTERVAL).await?;
            }
        }
        Ok(())
    }
}

/// Takes the turn, observes the server and the members, and forgets what was observed of the other servers.
async fn take_turn_and_survey<B: Backend>(
    run: &mut MemberReconciler<'_, B>,
    facts: &mut K3sServerFacts,
) -> Result<(), ReconcileMemberError<B::Error>> {
    let backend = run.backend;
    let closed_ports = facts.port_dials.take().as_deref().and_then(ClosedPorts::preventing_join);
    run.wait_for_turn_to_change_cluster().await.map_err(|error| match (error, closed_ports) {
        // Several servers may take turns in waiting for their ports.
        (ReconcileMemberError::TimedOutWaitingForTurn(_), Some(closed)) => {
            ReconcileMemberError::Refused(MemberRefusal::K3s(K3sChangeRefusal::PortsClosed(closed)), None)
        }
        (error, _) => error,
    })?;
    run.server_observation = backend.observe_server().await?;
    backend.check_version_and_reset_node_password(&run.server_observation).await?;
    let survey = backend.survey_members(Some(facts.server.as_str())).await?;
    run.record_member_survey(survey.as_ref());
    run.member_survey = survey;
    facts.expired_leader = find_expired_leader(run).await;
    facts.observed_servers = None;
    facts.other_server_states = None;
    facts.join_options_check = None;
    facts.member_list_was_read_under_lock = false;
    Ok(())
}

/// A leader keeps its connections when its certificates expire, but gets no new ones.
async fn find_expired_leader<B: Backend>(run: &MemberReconciler<'_, B>) -> Option<String> {
    let list = run.backend.member_list(run.member_survey.as_ref()?);
    if list.own_entry()?.is_healthy || run.backend.to_observed_member(&run.server_observation).certificate_has_expired {
        return None;
    }
    let leader =
        list.other_entries().find(|entry| Some(entry.id) == list.leader_id && !entry.is_healthy)?.server.clone()?;
    run.backend.has_expired_peer_certificate(&leader).await.then_some(leader)
}

/// Observes all servers, and compares this server's shared options with those of the healthy ones.
async fn observe_all_servers<B: Backend>(run: &MemberReconciler<'_, B>, facts: &mut K3sServerFacts) {
    let backend = run.backend;
    let mut observed = backend.observe_all_servers().await;
    let is_healthy =
        |name: &String| run.servers_to_verify_connections_with.as_ref().is_some_and(|scope| scope.contains(name));
    observed.cluster_wide_options_by_server.retain(|name, _| *name != facts.server && is_healthy(name));
    facts.join_options_check = Some(check_join_options(
        &backend.desired_cluster_wide_options(),
        &observed.cluster_wide_options_by_server,
        run.session.pending_restarts.is_any_pending(),
    ));
    facts.observed_servers = Some(observed.servers);
}
