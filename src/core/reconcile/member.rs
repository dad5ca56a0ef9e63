//! Reconciles one member: observe, let [`crate::membership::member`] decide, perform one step, and observe again.
//! [`etcd`] and [`k3s`] share this loop, and add their own operations.

mod backend;
pub mod etcd;
mod join_and_restart_order;
pub mod k3s;
mod settling;
mod starts;
mod waiting;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

pub use backend::{Backend, PeerConnectivity};

use super::backend_traits::survey_members_under_cluster_lock;
use super::call_limits::{DeadlineAndCancellation, PEER_HEALTH_WAIT_TIMEOUT, RepairTimer};
use super::cluster_change_turn::{ClusterChangeTurn, TimedOutWaitingForTurn};
use super::cluster_session::{ClusterSession, PendingJoinGuard, PendingRestartGuard};
use super::idle_log::keep_log_moving;
use super::pauses::PauseWatch;
use super::start_watch::StartWatch;
use crate::membership::data::damage::DataDamage;
use crate::membership::member::{
    DataDirState, DesiredMember, MemberRefusal, MemberRunMemory, MemberServiceState, ObservedCluster, StartMode, Step,
};

/// How long to wait for unhealthy members that are not running, or whose servers are unreachable. It replaces the
/// longer [`PEER_HEALTH_WAIT_TIMEOUT`] for them.
const STOPPED_PEER_WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a step that is waiting for unhealthy members is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check whether other members have finished their restarts, or whether this member responds.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the members may take to connect to each other, in both directions, once this member responds.
const VERIFY_CONNECTIONS_TIMEOUT: Duration = Duration::from_secs(60);
/// The initial and the maximum pause between two checks of the peer connections. The pause grows because each check
/// connects to every member, and many clusters may be checked at once.
const VERIFY_CONNECTIONS_BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The maximum number of times that one run writes the files of a running member. Without a limit, a server that never
/// reports the files as correct would keep the loop going.
pub const MAX_INSTALL_ATTEMPTS: u8 = 3;
/// The desired state of one member, with the name of its server.
#[derive(Clone, Debug)]
pub struct DesiredMemberOnServer {
    pub server: String,
    pub member: DesiredMember,
}

/// The result of reconciling a member successfully.
pub struct ReconciledMember<B: Backend> {
    /// The last observed state of the member's server.
    pub server_observation: B::ServerObservation,
    /// The status that the member reported, or `None` if this run did not query it.
    pub status: Option<B::MemberStatus>,
    /// The result of verifying the member's peer connections, or `None` if this run did not verify them.
    pub peer_connection_verification: Option<B::PeerConnectionVerification>,
    /// Whether the server got new files for its bucket without a test, which must not delay a repair.
    pub has_untested_bucket: bool,
}

#[derive(Debug, strum::IntoStaticStr)]
pub enum ReconcileMemberError<E> {
    /// A safety rule forbids the next step. The second value describes what is wrong with the member's data, if that is
    /// the reason.
    #[strum(serialize = "member-refused")]
    Refused(MemberRefusal, Option<DataDamage>),
    /// The member on the named server did not come back from its restart in this run, so no other member is restarted.
    #[strum(serialize = "member-restarts-halted")]
    OtherMembersRestartFailed(String),
    /// The deadline passed while the member waited for its turn to change the cluster.
    #[strum(serialize = "member-turn-timeout")]
    TimedOutWaitingForTurn(TimedOutWaitingForTurn),
    /// Terraform asked the provider to stop. `member_is_running` is true if the member's process has been started.
    #[strum(serialize = "member-interrupted")]
    Interrupted { member_is_running: bool },
    #[strum(serialize = "member-step-failed")]
    StepFailed(E),
}

impl<E> ReconcileMemberError<E> {
    /// Returns the error code that users see. For a refusal, that is the refusal's own, more specific code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Refused(refusal, _) => refusal.into(),
            other => other.into(),
        }
    }
}

impl<E> From<E> for ReconcileMemberError<E> {
    fn from(error: E) -> Self {
        Self::StepFailed(error)
    }
}

/// The kinds of step that can spread one member's corrupt data to others, and so need a comparison of the voters' data
/// first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RestartOrJoin {
    Restart,
    Join,
}

/// The decisions and operations in which etcd and k3s differ.
trait EtcdOrK3sMemberLogic<B: Backend>: Send {
    type Operation: Debug + Send;
    /// Whether a connection between two members may stay down until another member has been restarted.
    const PEERS_MAY_NEED_RESTART_TO_RECONNECT: bool;
    /// Whether the provider returns a state for a running member when Terraform interrupts the call.
    const SAVES_TERRAFORM_STATE_IF_INTERRUPTED: bool;
    /// Whether a healthy member's process may exit during startup and be started again.
    const MAY_EXIT_WHILE_STARTING: bool;

    /// Returns whether an operation counts as a restart or as a join for the other members, or `None` if it is neither.
    fn classify_as_restart_or_join(operation: &Self::Operation) -> Option<RestartOrJoin>;

    /// Whether an operation stops the member's process.
    fn stops_member(operation: &Self::Operation) -> bool;

    /// How an operation starts the member, if it does.
    fn start_mode(_operation: &Self::Operation) -> Option<StartMode> {
        None
    }

    /// Gathers the observations that are still missing, and returns the next step as [`crate::membership`]
    /// decides it.
    fn observe_and_decide_next_step(
        &mut self,
        run: &mut MemberReconciler<'_, B>,
    ) -> impl Future<Output = Result<Step<Self::Operation>, ReconcileMemberError<B::Error>>> + Send;
    fn perform_operation(
        &mut self,
        run: &mut MemberReconciler<'_, B>,
        operation: Self::Operation,
    ) -> impl Future<Output = Result<(), ReconcileMemberError<B::Error>>> + Send;
}

fn stops_or_removes_member<B: Backend, K: EtcdOrK3sMemberLogic<B>>(step: &Step<K::Operation>) -> bool {
    match step {
        Step::InstallAndStart(mode) => mode.stops_process(),
        Step::PerformOperation(operation) => K::stops_member(operation),
        Step::MoveRemovedMemberDataAside | Step::RemoveMemberThatLostData | Step::RemoveAbandonedVoterOrLearner => true,
        _ => false,
    }
}

async fn reconcile_member<B: Backend, K: EtcdOrK3sMemberLogic<B>>(
    logic: K,
    backend: &B,
    session: &Arc<ClusterSession>,
    desired: &DesiredMemberOnServer,
    limits: &DeadlineAndCancellation,
) -> Result<ReconciledMember<B>, ReconcileMemberError<B::Error>> {
    let pause_watch = session.pauses.watch();
    let mut server_observation = backend.observe_server().await?;
    // The delete of another Terraform object may be removing this member: it began before this object was known.
    if session.member_changes.wait_for_removal_to_end(&desired.server).await {
        server_observation = backend.observe_server().await?;
    }
    let owner = backend.owning_terraform_object(&server_observation);
    let initial_state = backend.to_observed_member(&server_observation);
    let is_our_member = !initial_state.was_never_installed
        && initial_state.cluster_token.as_ref() == Some(&desired.member.cluster_token);
    let changed_owner = is_our_member && backend.record_owner_on_server(owner.as_ref()).await?;

    let mut run = MemberReconciler::new::<K>(backend, session, desired, limits, server_observation, pause_watch);
    let has_data = initial_state.data_dir_state == DataDirState::MemberData;
    if !has_data && initial_state.adoption_stage.is_none() {
        run.pending_join_guard = Some(session.pending_joins.mark_member_as_joining(&desired.server));
    }
    let outcome = run.reconcile(logic).await;

    run.record_result_in_session(outcome.is_ok());
    Box::pin(run.settle_after_changes(outcome.is_ok())).await;
    run.release_turn_and_cluster_lock().await;
    if outcome.is_err() && !has_data && initial_state.cluster_token_in_bootstrap_permit.is_none() {
        run.count_voters_after_failed_join().await;
    }
    if !run.leaves_terraform_state::<K, _>(&outcome) {
        backend.restore_previous_owner_on_server(owner.as_ref()).await;
    } else if changed_owner {
        // Also if Terraform asked to stop: the previous object may be deleted while the server is down.
        backend.record_owner_in_etcd(run.member_status.as_ref()).await;
    }
    Ok(ReconciledMember {
        peer_connection_verification: outcome?,
        server_observation: run.server_observation,
        status: run.member_status,
        has_untested_bucket: run.run_memory.gets_new_bucket_files && !run.run_memory.has_tested_bucket,
    })
}

/// The state of the loop that reconciles one member: its inputs, its latest observations, and its counters.
struct MemberReconciler<'a, B: Backend> {
    backend: &'a B,
    session: &'a Arc<ClusterSession>,
    desired: &'a DesiredMemberOnServer,
    limits: &'a DeadlineAndCancellation,
    server_observation: B::ServerObservation,
    /// Started before the oldest observation that the next step relies on.
    pause_watch: PauseWatch,
    run_memory: MemberRunMemory,
    member_status: Option<B::MemberStatus>,
    /// The survey from this member's turn. It is valid for one change of the member list.
    member_survey: Option<B::MemberSurvey>,
    /// The servers whose members responded to the last survey. The final verification requires connections between
    /// these members.
    servers_to_verify_connections_with: Option<BTreeSet<String>>,
    /// This member's turn to change the cluster. It is held from the first survey that a change relies on until that
    /// change is complete.
    cluster_change_turn: Option<ClusterChangeTurn<B::Lock>>,
    /// While set, the other calls in this process see that this member is waiting for a restart.
    pending_restart_guard: Option<PendingRestartGuard>,
    /// While set, the other calls in this process see that this member is about to join.
    pending_join_guard: Option<PendingJoinGuard>,
    /// When the loop last saw activity of another member's join or restart that it is waiting for.
    last_awaited_join_or_restart_at: Option<Instant>,
    has_had_turn: bool,
    has_read_peer_databases: bool,
    settling: settling::SettlingMemory,
    rescue_timer: RepairTimer,
    has_restarted: bool,
    /// Whether this run started the member without data, in which case it can't have a copy of another member's data.
    started_without_data: bool,
    install_attempts: u8,
    starts_with_existing_data: u8,
    /// Whether the loop starts the member if its process exits, instead of failing. A process that keeps exiting may
    /// have been running at the first observation.
    may_start_again_if_process_exits: bool,
    /// When the loop began to wait for a quorum, or last checked whether a quorum is still possible.
    last_quorum_possible_check_at: Option<Instant>,
    transient_refusal_timers: Option<TransientRefusalTimers>,
}

/// The timers of a wait for a temporary refusal to clear.
struct TransientRefusalTimers {
    deadline: Instant,
    stale_connection_timer: RepairTimer,
}

impl<'a, B: Backend> MemberReconciler<'a, B> {
    fn new<K: EtcdOrK3sMemberLogic<B>>(
        backend: &'a B,
        session: &'a Arc<ClusterSession>,
        desired: &'a DesiredMemberOnServer,
        limits: &'a DeadlineAndCancellation,
        server_observation: B::ServerObservation,
        pause_watch: PauseWatch,
    ) -> Self {
        let run_memory = MemberRunMemory {
            copied_data_damage: backend.detect_copied_data(&server_observation, None),
            ..MemberRunMemory::default()
        };
        Self {
            backend,
            session,
            desired,
            limits,
            server_observation,
            pause_watch,
            run_memory,
            member_status: None,
            member_survey: None,
            servers_to_verify_connections_with: None,
            cluster_change_turn: None,
            pending_restart_guard: None,
            pending_join_guard: None,
            last_awaited_join_or_restart_at: None,
            has_had_turn: false,
            has_read_peer_databases: false,
            settling: settling::SettlingMemory::default(),
            rescue_timer: RepairTimer::start(),
            has_restarted: false,
            started_without_data: false,
            install_attempts: 0,
            starts_with_existing_data: 0,
            may_start_again_if_process_exits: !K::MAY_EXIT_WHILE_STARTING,
            last_quorum_possible_check_at: None,
            transient_refusal_timers: None,
        }
    }

    async fn reconcile<K: EtcdOrK3sMemberLogic<B>>(
        &mut self,
        mut logic: K,
    ) -> Result<Option<B::PeerConnectionVerification>, ReconcileMemberError<B::Error>> {
        let backend = self.backend;
        loop {
            if self.limits.is_interrupted() {
                return Err(self.interrupted_error());
            }
            let step = logic.observe_and_decide_next_step(self).await?;
            tracing::debug!(server = self.desired.server, ?step, "next step");
            let Some(step) = self.clear_step::<K>(step).await? else {
                continue;
            };

            match step {
                Step::VerifyPeerConnections => {
                    return self.verify_peer_connections::<K>().await.map(Some);
                }
                Step::FinishWithoutAwaitingQuorum | Step::Done => return Ok(None),
                Step::Refuse(refusal @ MemberRefusal::NewMembersMustJoinBeforeRestart { .. }) => {
                    self.wait_for_pending_joins(refusal).await?
                }
                Step::Refuse(
                    refusal @ (MemberRefusal::JoinVersionMismatch { .. } | MemberRefusal::PeersMustRestartFirst(_)),
                ) => self.wait_for_pending_restarts(refusal).await?,
                Step::Refuse(refusal) => self.sleep_if_transient_or_else_refuse(refusal).await?,
                Step::ObserveCluster => self.lock_cluster_and_survey_members().await?,
                Step::LetOthersRestartFirst => self.let_others_restart_first().await?,
                Step::AwaitHealth => {
                    let outcome = self.wait_until_healthy_beside_moving_log().await;
                    self.rejoin_if_exit_was_for_stale_data(outcome).await?;
                }
                Step::PerformOperation(operation) => logic.perform_operation(self, operation).await?,
                Step::InstallAndStart(mode) => self.perform_start_step::<K>(mode).await?,
                Step::MoveRemovedMemberDataAside => self.move_data_aside().await?,
                Step::MoveLeader => {
                    if let Some(survey) = self.consume_member_survey() {
                        backend.move_leader_away_from_own_member(&survey).await;
                    }
                    self.run_memory.leader_move_attempts += 1;
                }
                Step::RemoveMemberThatLostData | Step::PromoteOtherLearner | Step::RemoveAbandonedVoterOrLearner => {
                    self.perform_member_list_step(step).await?
                }
                Step::PromoteToVoter => {
                    self.log("catching up to become a voter");
                    self.lock_cluster_and_survey_members().await?;
                    self.perform_member_list_step(step).await?;
                    self.run_memory.reported_role = None;
                }
            }
        }
    }

    /// Runs the checks that etcd and k3s need right before a restart, a start or a join. Returns the step to perform, or
    /// `None` if it has to be decided again.
    async fn clear_step<K: EtcdOrK3sMemberLogic<B>>(
        &mut self,
        step: Step<K::Operation>,
    ) -> Result<Option<Step<K::Operation>>, ReconcileMemberError<B::Error>> {
        let Some(step) = self.refuse_step_if_voters_data_differs::<K>(step).await? else {
            return Ok(None);
        };
        if Box::pin(self.settle_before_restart::<K>(&step)).await? || self.prepare_peers_for_start::<K>(&step).await? {
            return Ok(None);
        }
        if stops_or_removes_member::<B, K>(&step) && self.pause_watch.has_paused() {
            self.observe_again_after_pause().await?;
            return Ok(None);
        }
        Ok(Some(step))
    }

    /// Tells the other calls of this process how the loop has ended.
    fn record_result_in_session(&self, has_succeeded: bool) {
        if has_succeeded {
            self.limits.deadline.record_progress();
        } else if let Some(restart_guard) = self.pending_restart_guard.as_ref().filter(|_| self.has_restarted) {
            restart_guard.record_own_restart_failed();
        }
        self.session.member_failures.record_reconcile_result(&self.desired.server, has_succeeded);
    }

    /// The old member may have left in this run, so the error says how small the cluster is now.
    async fn count_voters_after_failed_join(&mut self) {
        if !self.limits.is_interrupted() {
            let survey = self.backend.survey_members(None).await.ok().flatten();
            let voters = survey.map(|survey| self.backend.member_list(&survey).voter_count());
            self.session.cluster_observations.record_voter_count_at_failed_step(voters);
        }
    }

    /// Whether Terraform gets a state for the member after this outcome, so that its object stays the owner.
    fn leaves_terraform_state<K: EtcdOrK3sMemberLogic<B>, T>(
        &self,
        outcome: &Result<T, ReconcileMemberError<B::Error>>,
    ) -> bool {
        match outcome {
            Ok(_) => true,
            Err(ReconcileMemberError::Interrupted { member_is_running: true }) => {
                K::SAVES_TERRAFORM_STATE_IF_INTERRUPTED
            }
            Err(ReconcileMemberError::StepFailed(error)) => self.backend.is_interrupt_with_member_running(error),
            Err(_) => false,
        }
    }

    /// Forgets the survey, so that the next decision needs a new one, and observes the server.
    async fn observe_again_after_pause(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        self.log("observing again, since the provider was paused");
        self.pause_watch = self.session.pauses.watch();
        self.consume_member_survey();
        self.transient_refusal_timers = None;
        self.server_observation = self.backend.observe_server().await?;
        Ok(())
    }

    async fn move_data_aside(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        self.log("moving its old data aside");
        self.backend.stop_and_move_data_aside().await?;
        self.server_observation = self.backend.observe_server().await?;
        self.run_memory.observed_cluster = None;
        self.run_memory.accepted_data_from_other_machine = false;
        self.run_memory.data_lacks_acknowledged_entries = false;
        Ok(())
    }

    /// Logs an event that an operator waits for.
    fn log(&self, event: &str) {
        tracing::info!("{}: {event}", self.desired.server);
    }

    /// Removes the stored survey and returns it. A survey is valid for one change, so the next change needs a new one.
    fn consume_member_survey(&mut self) -> Option<B::MemberSurvey> {
        self.run_memory.observed_cluster = None;
        self.member_survey.take()
    }

    async fn perform_member_list_step<O: Send>(&mut self, step: Step<O>) -> Result<(), ReconcileMemberError<B::Error>> {
        let Some(survey) = &self.consume_member_survey() else {
            return Ok(());
        };
        let backend = self.backend;
        let list = self.backend.member_list(survey);
        self.record_member_list_change(&step, &list);
        match (step, list.own_id) {
            (Step::RemoveMemberThatLostData, Some(own_id)) => {
                backend.disconnect_peers_from_silent_member(survey).await;
                if !self.pause_watch.has_paused() {
                    backend.remove_from_member_list(survey, own_id).await?;
                }
            }
            (Step::PromoteToVoter, Some(own_id)) => backend.promote_to_voter(survey, own_id).await?,
            (Step::RemoveAbandonedVoterOrLearner, _) => {
                if let Some(member) = list.abandoned_voter_or_other_learner() {
                    backend.remove_from_member_list(survey, member.id).await?;
                }
            }
            (Step::PromoteOtherLearner, _) => {
                if let Some(learner) = list.learner_of_other_server() {
                    backend.promote_to_voter(survey, learner.id).await?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}
