//! Reconciles one member: observe, let [`crate::membership::member`] decide, perform one step, and observe again.
//! [`etcd`] and [`k3s`] share this loop, and add their own operations.

mod backend;
pub mod etcd;
pub mod k3s;
mod ordering;
mod waiting;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

pub use backend::{Backend, PeerConnectivity};

use super::limits::{CallLimits, HEALTH_TIMEOUT, StaleConnectionTimer};
use super::ports::survey_under_lock;
use super::session::{JoinGuard, RestartGuard, Session};
use super::turn::{Turn, TurnTimeout};
use crate::membership::damage::DataDamage;
use crate::membership::member::{
    DataDirState, DesiredMember, MemberRefusal, MemberServiceState, ObservedCluster, RunMemory, StartMode, Step,
};

/// How long to wait for unhealthy members that are not running, or whose servers are unreachable. It replaces the
/// longer [`HEALTH_TIMEOUT`] for them.
const SHORT_HEALTH_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a step that is waiting for unhealthy members is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check whether other members have finished their restarts, or whether this member responds.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the members may take to connect to each other, in both directions, once this member responds.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);
/// The initial and the maximum pause between two checks of the peer connections. The pause grows because each check
/// connects to every member, and many clusters may be checked at once.
const VERIFY_BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The maximum number of times that one run writes the files of a running member. Without a limit, a server that never
/// reports the files as correct would keep the loop going.
pub const MAX_INSTALL_ATTEMPTS: u8 = 3;
/// The maximum number of times that one run starts a member with its existing data. Without a limit, a process that
/// keeps exiting would keep the loop going.
const MAX_RESUME_ATTEMPTS: u8 = 2;

/// The desired state of one member, with the name of its server.
#[derive(Clone, Debug)]
pub struct DesiredState {
    pub server: String,
    pub member: DesiredMember,
}

/// The result of reconciling a member successfully.
pub struct ReconciledMember<B: Backend> {
    /// The last observed state of the member's server.
    pub observation: B::ServerObservation,
    /// The status that the member reported, or `None` if this run did not query it.
    pub status: Option<B::Status>,
    /// The result of verifying the member's peer connections, or `None` if this run did not verify them.
    pub verification: Option<B::Verification>,
}

#[derive(Debug, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "member-")]
pub enum ReconcileMemberError<E> {
    /// A safety rule forbids the next step. The second value describes what is wrong with the member's data, if that is
    /// the reason.
    Refused(MemberRefusal, Option<DataDamage>),
    /// The member on the named server did not come back from its restart in this run, so no other member is restarted.
    #[strum(serialize = "restarts-halted")]
    EarlierRestartFailed(String),
    /// The deadline passed while the member waited for its turn to change the cluster.
    #[strum(serialize = "turn-timeout")]
    TurnTimedOut(TurnTimeout),
    /// Terraform asked the provider to stop. `is_running` is true if the member's process has been started.
    #[strum(serialize = "interrupted")]
    Interrupted { is_running: bool },
    #[strum(serialize = "step-failed")]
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
enum DisruptiveEffect {
    Restart,
    Join,
}

/// The decisions and operations in which etcd and k3s differ.
#[async_trait]
trait MemberKind<B: Backend>: Send {
    type Operation: Debug + Send;
    /// Whether a connection between two members may stay down until another member has been restarted.
    const PEERS_RECONNECT_ON_RESTART: bool;
    /// Whether the provider returns a state for a running member when Terraform interrupts the call.
    const SAVES_STATE_IF_INTERRUPTED: bool;
    /// Whether a healthy member's process may exit during startup and be started again.
    const MAY_EXIT_WHILE_STARTING: bool;

    /// Returns whether an operation counts as a restart or as a join for the other members, or `None` if it is neither.
    fn disruptive_effect(operation: &Self::Operation) -> Option<DisruptiveEffect>;

    /// Gathers the observations that are still missing, and returns the next step as [`crate::membership`]
    /// decides it.
    async fn decide(
        &mut self,
        run: &mut MemberReconciler<'_, B>,
    ) -> Result<Step<Self::Operation>, ReconcileMemberError<B::Error>>;
    async fn perform(
        &mut self,
        run: &mut MemberReconciler<'_, B>,
        operation: Self::Operation,
    ) -> Result<(), ReconcileMemberError<B::Error>>;
}

async fn reconcile_member<B: Backend, K: MemberKind<B>>(
    kind: K,
    backend: &B,
    session: &Arc<Session>,
    desired: &DesiredState,
    limits: &CallLimits,
) -> Result<ReconciledMember<B>, ReconcileMemberError<B::Error>> {
    let mut observation = backend.observe().await?;
    // The delete of another Terraform object may be removing this member: it began before this object was known.
    if session.member_changes.wait_for_removal_to_end(&desired.server).await {
        observation = backend.observe().await?;
    }
    let owner = backend.owning_object(&observation);
    let there = backend.decision_input(&observation);
    let ours = !there.was_never_installed && there.cluster_token.as_ref() == Some(&desired.member.cluster_token);
    let claimed = ours && backend.claim_ownership(owner.as_ref()).await?;
    let run_memory = RunMemory {
        copied_data_damage: backend.detect_copied_data(&observation, None),
        ..RunMemory::default()
    };
    let mut run = MemberReconciler {
        backend,
        session,
        desired,
        limits,
        observation,
        run_memory,
        status: None,
        survey: None,
        servers_to_verify: None,
        turn: None,
        pending_restart: None,
        pending_join: (there.data != DataDirState::MemberData && there.adoption.is_none())
            .then(|| session.joins.begin(&desired.server)),
        last_peer_activity_at: None,
        has_restarted: false,
        started_without_data: false,
        install_attempts: 0,
        resume_attempts: 0,
        may_start_after_exit: !K::MAY_EXIT_WHILE_STARTING,
        quorum_checked_at: None,
        refusal_wait: None,
    };
    let outcome = run.reconcile(kind).await;
    if let (Err(_), true, Some(restarting)) = (&outcome, run.has_restarted, &run.pending_restart) {
        restarting.record_failure();
    }
    session
        .member_failures
        .record_reconcile_result(&desired.server, outcome.is_ok());
    run.end_turn().await;
    // The old member may have left in this run, so the error says how small the cluster is now.
    if outcome.is_err()
        && there.data != DataDirState::MemberData
        && there.bootstrap_permit_token.is_none()
        && !limits.is_interrupted()
    {
        let survey = backend.survey(None).await.ok().flatten();
        session
            .observations
            .record_voter_count_at_failure(survey.map(|survey| backend.member_list(&survey).voter_count()));
    }
    let stays = match &outcome {
        Ok(_) => true,
        Err(ReconcileMemberError::Interrupted { is_running: true }) => K::SAVES_STATE_IF_INTERRUPTED,
        Err(ReconcileMemberError::StepFailed(error)) => backend.was_interrupted_while_running(error),
        Err(_) => false,
    };
    if !stays {
        backend.restore_owner(owner.as_ref()).await;
    } else if claimed {
        // Also if Terraform asked to stop: the previous object may be deleted while the server is down.
        backend.record_owner_in_cluster(run.status.as_ref()).await;
    }
    let verification = outcome?;
    Ok(ReconciledMember {
        observation: run.observation,
        status: run.status,
        verification,
    })
}

/// The state of the loop that reconciles one member: its inputs, its latest observations, and its counters.
struct MemberReconciler<'a, B: Backend> {
    backend: &'a B,
    session: &'a Arc<Session>,
    desired: &'a DesiredState,
    limits: &'a CallLimits,
    observation: B::ServerObservation,
    run_memory: RunMemory,
    status: Option<B::Status>,
    /// The survey from this member's turn. It is valid for one change of the member list.
    survey: Option<B::Survey>,
    /// The servers whose members responded to the last survey. The final verification requires connections between
    /// these members.
    servers_to_verify: Option<BTreeSet<String>>,
    /// This member's turn to change the cluster. It is held from the first survey that a change relies on until that
    /// change is complete.
    turn: Option<Turn<B::Lock>>,
    /// While set, the other calls in this process see that this member is waiting for a restart.
    pending_restart: Option<RestartGuard>,
    /// While set, the other calls in this process see that this member is about to join.
    pending_join: Option<JoinGuard>,
    /// When the loop last saw activity of another member's join or restart that it is waiting for.
    last_peer_activity_at: Option<Instant>,
    has_restarted: bool,
    /// Whether this run started the member without data, in which case it can't have a copy of another member's data.
    started_without_data: bool,
    install_attempts: u8,
    resume_attempts: u8,
    /// Whether the loop starts the member if its process exits, instead of failing. A process that keeps exiting may
    /// have been running at the first observation.
    may_start_after_exit: bool,
    /// When the loop began to wait for a quorum, or last checked whether a quorum is still possible.
    quorum_checked_at: Option<Instant>,
    refusal_wait: Option<RefusalWait>,
}

/// The timers of a wait for a temporary refusal to clear.
struct RefusalWait {
    deadline: Instant,
    stale_timer: StaleConnectionTimer,
}

impl<B: Backend> MemberReconciler<'_, B> {
    async fn reconcile<K: MemberKind<B>>(
        &mut self,
        mut kind: K,
    ) -> Result<Option<B::Verification>, ReconcileMemberError<B::Error>> {
        let backend = self.backend;
        loop {
            if self.limits.is_interrupted() {
                return Err(self.interrupted_error());
            }
            let step = kind.decide(self).await?;
            tracing::debug!(server = self.desired.server, ?step, "next step");
            let Some(step) = self.refuse_if_data_differs::<K>(step).await else {
                continue;
            };
            match step {
                Step::VerifyPeerConnections => {
                    return self
                        .verify_peer_connections(K::PEERS_RECONNECT_ON_RESTART)
                        .await
                        .map(Some);
                }
                Step::LeaveRunning | Step::Done => return Ok(None),
                Step::Refuse(refusal @ MemberRefusal::OthersMustJoinFirst { .. }) => {
                    self.wait_for_pending_joins(refusal).await?
                }
                Step::Refuse(
                    refusal @ (MemberRefusal::JoinVersionMismatch { .. } | MemberRefusal::PeersMustRestartFirst(_)),
                ) => self.wait_for_pending_restarts(refusal).await?,
                Step::Refuse(refusal) => self.wait_out_refusal(refusal).await?,
                Step::ObserveCluster => self.take_turn_and_survey().await?,
                Step::LetOthersRestartFirst => self.let_others_restart_first().await?,
                Step::AwaitHealth => {
                    let answered = self.wait_until_healthy().await;
                    self.tolerate_stale_data_exit(answered).await?;
                }
                Step::Perform(operation) => kind.perform(self, operation).await?,
                // It exited after its restart. Another start would give the turn to the next member, as if this one
                // were healthy.
                Step::InstallAndStart(StartMode::ResumeWithData)
                    if self.has_restarted && !K::MAY_EXIT_WHILE_STARTING =>
                {
                    return Err(backend.exited_error().await.into());
                }
                Step::InstallAndStart(StartMode::ResumeWithData | StartMode::WithOldFiles)
                    if self.resume_attempts >= MAX_RESUME_ATTEMPTS && !K::MAY_EXIT_WHILE_STARTING =>
                {
                    let exited = backend.exited_error().await;
                    self.tolerate_stale_data_exit(Err(exited.into())).await?;
                }
                Step::InstallAndStart(start) => {
                    // It changes no list, and others that are to make the quorum may wait for their turn.
                    if matches!(start, StartMode::ResumeWithData | StartMode::WithOldFiles) {
                        self.end_turn().await;
                    }
                    if start == StartMode::Join {
                        self.wait_for_current_member_lists().await?;
                    }
                    let started = self.install_and_start(start).await;
                    self.tolerate_stale_data_exit(started).await?;
                }
                Step::MoveDataAside => {
                    backend.move_data_aside().await?;
                    self.observation = backend.observe().await?;
                    (
                        self.run_memory.cluster,
                        self.run_memory.accepted_moved_data,
                        self.run_memory.data_is_stale,
                    ) = (None, false, false);
                }
                Step::MoveLeader => {
                    if let Some(survey) = self.take_survey() {
                        backend.move_leader(&survey).await;
                    }
                    self.run_memory.leader_move_attempts += 1;
                }
                Step::RemoveOldMember | Step::PromoteOtherLearner | Step::RemoveLeftoverMember => {
                    self.change_member_list(step).await?
                }
                Step::PromoteToVoter => {
                    self.take_turn_and_survey().await?;
                    self.change_member_list(step).await?;
                    self.run_memory.reported_role = None;
                }
            }
        }
    }

    /// Returns `outcome`, but turns a failed start into `Ok` if etcd exited because the data on a new machine is stale.
    /// The member then joins again.
    ///
    /// Only the leader knows how much of the log a member has acknowledged. If data from another machine has less, etcd
    /// exits at the leader's first heartbeat.
    async fn tolerate_stale_data_exit(
        &mut self,
        outcome: Result<(), ReconcileMemberError<B::Error>>,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        if !matches!(outcome, Err(ReconcileMemberError::StepFailed(_)))
            || !self.run_memory.accepted_moved_data
            || !self.backend.exited_with_stale_log().await
        {
            return outcome;
        }
        (self.run_memory.cluster, self.run_memory.data_is_stale) = (None, true);
        Ok(())
    }

    /// Removes the stored survey and returns it. A survey is valid for one change, so the next change needs a new one.
    fn take_survey(&mut self) -> Option<B::Survey> {
        self.run_memory.cluster = None;
        self.survey.take()
    }

    /// Tells the other members of this process that this one waits for its restart.
    fn announce_restart(&mut self) {
        if self.pending_restart.is_none() {
            self.pending_restart = Some(self.session.restarts.begin_waiting(&self.desired.server));
        }
    }

    fn others_await_restart(&self) -> bool {
        self.pending_restart
            .as_ref()
            .is_some_and(RestartGuard::others_await_restart)
    }

    async fn install_and_start(&mut self, start: StartMode) -> Result<(), ReconcileMemberError<B::Error>> {
        self.install_attempts += u8::from(matches!(start, StartMode::KeepRunning | StartMode::Restart));
        if self.install_attempts > MAX_INSTALL_ATTEMPTS {
            return Err(self.backend.persistent_drift_error(&self.observation).into());
        }
        match start {
            StartMode::Restart | StartMode::RestartForRaftSnapshot => self.begin_restart()?,
            StartMode::Bootstrap | StartMode::Join => self.started_without_data = true,
            StartMode::ResumeWithData | StartMode::WithOldFiles => {
                self.resume_attempts = self.resume_attempts.saturating_add(1)
            }
            StartMode::KeepRunning => {}
        }
        self.may_start_after_exit &= start == StartMode::KeepRunning;
        let survey = self.survey.take();
        self.observation = self
            .backend
            .install_and_start(&self.observation, start, survey.as_ref())
            .await?;
        let memory = &mut self.run_memory;
        match start {
            // The log is checked for old entries again, since the running member can be made to write a snapshot.
            StartMode::WithOldFiles => {
                (memory.has_unreadable_log_entries, memory.started_with_old_files) = (None, true)
            }
            StartMode::RestartForRaftSnapshot => memory.has_unreadable_log_entries = Some(false),
            StartMode::Restart | StartMode::ResumeWithData => memory.previous_minor_version = None,
            _ => {}
        }
        // The state records the verification of an earlier start, perhaps on another machine.
        memory.needs_verification |= start != StartMode::KeepRunning;
        memory.cluster_is_known_to_exist |= matches!(
            start,
            StartMode::Restart | StartMode::RestartForRaftSnapshot | StartMode::Join
        );
        (memory.cluster, memory.reported_role) = (None, None);
        Ok(())
    }

    /// Records that this run restarts the member. Fails if another member did not come back from its restart, since no
    /// further member is restarted after that.
    fn begin_restart(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        self.check_no_restart_failed()?;
        self.has_restarted = true;
        Ok(())
    }

    fn check_no_restart_failed(&self) -> Result<(), ReconcileMemberError<B::Error>> {
        let failed = self.pending_restart.as_ref().and_then(RestartGuard::failed_member);
        failed.map_or(Ok(()), |failed| Err(ReconcileMemberError::EarlierRestartFailed(failed)))
    }

    async fn change_member_list<O: Send>(&mut self, step: Step<O>) -> Result<(), ReconcileMemberError<B::Error>> {
        let Some(survey) = &self.take_survey() else {
            return Ok(());
        };
        let (backend, list) = (self.backend, self.backend.member_list(survey));
        match (
            step,
            list.own_id,
            list.leftover_member_to_remove(),
            list.other_learner(),
        ) {
            (Step::RemoveOldMember, Some(own), ..) => {
                backend.disconnect_member(survey).await;
                backend.remove(survey, own).await?;
            }
            (Step::RemoveLeftoverMember, _, Some(other), _) => backend.remove(survey, other.id).await?,
            (Step::PromoteOtherLearner, .., Some(other)) => backend.promote_to_voter(survey, other.id).await?,
            (Step::PromoteToVoter, Some(own), ..) => backend.promote_to_voter(survey, own).await?,
            _ => {}
        }
        Ok(())
    }
}
