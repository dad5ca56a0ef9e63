//! Brings a member up: observe, let [`crate::core::membership::member`] decide, perform one step, and observe again. [`etcd`] and [`k3s`] share this loop,
//! and add their own operations.

mod backend;
pub mod etcd;
pub mod k3s;
mod order;
mod waiting;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

pub use backend::{Backend, Pairs};

use super::limits::{Limits, PATIENCE, Waited};
use super::ports::survey_under_lock;
use super::session::{Joining, Restarting, Session};
use super::turn::{Late, Turn};
use crate::core::membership::damage::DataDamage;
use crate::core::membership::member::{
    DataDirState, DesiredMember, MemberRefusal, MemberServiceState, ObservedCluster, RunMemory, StartMode, Step,
};

/// Replaces [`PATIENCE`] if the members that are not healthy do not run, or their servers are unreachable.
const SHORT_PATIENCE: Duration = Duration::from_secs(10);
/// How often to look again at members that are not healthy.
const AGAIN: Duration = Duration::from_secs(1);
/// How often to look whether others were restarted, or the member answers.
const SOON: Duration = Duration::from_millis(100);
/// How long the directed pairs may take to connect once the member answers.
const VERIFY: Duration = Duration::from_secs(60);
/// The first and the longest pause between two looks at the directed pairs. Each look is a connection to every member, and many clusters may be
/// looked at at once.
const VERIFY_BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// How often one run writes the files of a running member. A server that never reports them as right would keep the loop going.
pub const MOST_INSTALLS: u8 = 3;
/// How often one run starts a member with its data. A process that keeps exiting would keep the loop going.
const MOST_RESUMES: u8 = 2;

/// A member that is to be there.
#[derive(Clone, Debug)]
pub struct DesiredState {
    pub server: String,
    pub member: DesiredMember,
}

pub struct Up<B: Backend> {
    /// The last observed state of its server.
    pub observation: B::ServerObservation,
    /// Its own status, if it was asked.
    pub status: Option<B::Status>,
    /// The result of its verification, if this run verified it.
    pub verified: Option<B::Verified>,
}

#[derive(Debug, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "member-")]
pub enum ReconcileMemberError<E> {
    /// A rule forbids the next step. With what is wrong with the member's data, if that is the reason.
    Refused(MemberRefusal, Option<DataDamage>),
    /// The member of this server did not come back from its restart.
    #[strum(serialize = "restarts-halted")]
    Halted(String),
    /// Its turn did not come.
    #[strum(serialize = "turn-timeout")]
    Late(Late),
    /// Terraform asked to stop. `runs`: the member's process has been started.
    #[strum(serialize = "interrupted")]
    Stopped { runs: bool },
    #[strum(serialize = "step-failed")]
    Step(E),
}

impl<E> ReconcileMemberError<E> {
    /// A refusal has the more exact code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Refused(refusal, _) => refusal.into(),
            other => other.into(),
        }
    }
}

impl<E> From<E> for ReconcileMemberError<E> {
    fn from(error: E) -> Self {
        Self::Step(error)
    }
}

/// The ways in which a step can spread the damage of one member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Restart,
    Join,
}

/// The decisions and operations in which etcd and k3s differ.
#[async_trait]
trait Kind<B: Backend>: Send {
    type Operation: Debug + Send;
    /// Whether a connection between members may be missing until another member was restarted.
    const RESTARTS_RECONNECT: bool;
    /// Whether Terraform gets a state for a running member if it asks to stop.
    const HAS_STATE_IF_STOPPED: bool;
    /// Whether a sound member may exit during its start, and be started again.
    const MAY_END_WHILE_STARTING: bool;

    /// The effect of an operation on the other members, if it has one.
    fn effect(operation: &Self::Operation) -> Option<Effect>;

    /// Completes the observed state, and asks [`crate::core::membership`] for the next step.
    async fn decide(&mut self, run: &mut Run<'_, B>) -> Result<Step<Self::Operation>, ReconcileMemberError<B::Error>>;
    async fn perform(
        &mut self,
        run: &mut Run<'_, B>,
        operation: Self::Operation,
    ) -> Result<(), ReconcileMemberError<B::Error>>;
}

async fn reconcile_member<B: Backend, K: Kind<B>>(
    kind: K,
    backend: &B,
    session: &Arc<Session>,
    desired: &DesiredState,
    limits: &Limits,
) -> Result<Up<B>, ReconcileMemberError<B::Error>> {
    let mut observation = backend.observe().await?;
    // The delete of another object may be at work on it: it began before this one was known.
    if session.departures.until_not_removing(&desired.server).await {
        observation = backend.observe().await?;
    }
    let owner = backend.owner(&observation);
    let there = backend.observed(&observation);
    let ours = !there.was_never_installed && there.cluster_token.as_ref() == Some(&desired.member.cluster_token);
    let claimed = ours && backend.claim(owner.as_ref()).await?;
    let memory = RunMemory {
        copied_data_damage: backend.copied(&observation, None),
        ..RunMemory::default()
    };
    let mut run = Run {
        backend,
        session,
        desired,
        limits,
        observation,
        memory,
        status: None,
        survey: None,
        scope: None,
        turn: None,
        restarting: None,
        joining: (there.data != DataDirState::MemberData && there.adoption.is_none())
            .then(|| session.joins.begin(&desired.server)),
        last_hope: None,
        restarted: false,
        began_empty: false,
        installs: 0,
        resumes: 0,
        may_resume: !K::MAY_END_WHILE_STARTING,
        others_checked: None,
        patience: None,
    };
    let outcome = run.reconcile(kind).await;
    if let (Err(_), true, Some(restarting)) = (&outcome, run.restarted, &run.restarting) {
        restarting.fail();
    }
    session.member_failures.note_end(&desired.server, outcome.is_ok());
    run.end_turn().await;
    // The old member may have left in this run, so the error says how small the cluster is now.
    if outcome.is_err()
        && there.data != DataDirState::MemberData
        && there.bootstrap_permit_token.is_none()
        && !limits.stopped()
    {
        let survey = backend.survey(None).await.ok().flatten();
        session
            .observations
            .note_voters(survey.map(|survey| backend.list(&survey).voter_count()));
    }
    let stays = match &outcome {
        Ok(_) => true,
        Err(ReconcileMemberError::Stopped { runs: true }) => K::HAS_STATE_IF_STOPPED,
        Err(ReconcileMemberError::Step(error)) => backend.left_running(error),
        Err(_) => false,
    };
    if !stays {
        backend.restore_owner(owner.as_ref()).await;
    } else if claimed {
        // Also if Terraform asked to stop: the delete of the object before it may come when the server is down.
        backend.record_owner_in_cluster(run.status.as_ref()).await;
    }
    let verified = outcome?;
    Ok(Up {
        observation: run.observation,
        status: run.status,
        verified,
    })
}

/// One run, with what it has and remembers.
struct Run<'a, B: Backend> {
    backend: &'a B,
    session: &'a Arc<Session>,
    desired: &'a DesiredState,
    limits: &'a Limits,
    observation: B::ServerObservation,
    memory: RunMemory,
    status: Option<B::Status>,
    /// The survey from this member's turn. It is valid for one change of the member list.
    survey: Option<B::Survey>,
    /// The servers whose members answered before: those are to be connected afterwards.
    scope: Option<BTreeSet<String>>,
    /// Held from the first look that a change rests on to the end of that change.
    turn: Option<Turn<B::Lock>>,
    /// Says to the others of this process that the member waits to be restarted.
    restarting: Option<Restarting>,
    /// Says to them that it is to join.
    joining: Option<Joining>,
    /// When the run last saw another call at work that it waits for.
    last_hope: Option<Instant>,
    restarted: bool,
    /// The run started it without data, so it has no other member's.
    began_empty: bool,
    installs: u8,
    resumes: u8,
    /// Whether an exit of the member leads to a start. A process that keeps exiting may have run at the first look.
    may_resume: bool,
    /// When the run began to wait for a quorum, or last looked whether one can come about.
    others_checked: Option<Instant>,
    patience: Option<Patience>,
}

/// Until when a refusal that may pass is waited for.
struct Patience {
    until: Instant,
    waited: Waited,
}

impl<B: Backend> Run<'_, B> {
    async fn reconcile<K: Kind<B>>(
        &mut self,
        mut kind: K,
    ) -> Result<Option<B::Verified>, ReconcileMemberError<B::Error>> {
        let backend = self.backend;
        loop {
            if self.limits.stopped() {
                return Err(self.stopped());
            }
            let step = kind.decide(self).await?;
            tracing::debug!(server = self.desired.server, ?step, "next step");
            let Some(step) = self.unless_data_differs::<K>(step).await else {
                continue;
            };
            match step {
                Step::VerifyPeerConnections => return self.verify(K::RESTARTS_RECONNECT).await.map(Some),
                Step::LeaveRunning | Step::Done => return Ok(None),
                Step::Refuse(refusal @ MemberRefusal::OthersMustJoinFirst { .. }) => {
                    self.let_joins_first(refusal).await?
                }
                Step::Refuse(
                    refusal @ (MemberRefusal::JoinVersionMismatch { .. } | MemberRefusal::PeersMustRestartFirst(_)),
                ) => self.let_restarts_first(refusal).await?,
                Step::Refuse(refusal) => self.wait_or_refuse(refusal).await?,
                Step::ObserveCluster => self.take_turn_and_survey().await?,
                Step::LetOthersRestartFirst => self.let_others_first().await?,
                Step::AwaitHealth => {
                    let answered = self.await_health().await;
                    self.unless_stale(answered).await?;
                }
                Step::Perform(operation) => kind.perform(self, operation).await?,
                // It has ended after its restart. Another start would give the turn to the next member, as if this one were well.
                Step::InstallAndStart(StartMode::ResumeWithData) if self.restarted && !K::MAY_END_WHILE_STARTING => {
                    return Err(backend.exited_error().await.into());
                }
                Step::InstallAndStart(StartMode::ResumeWithData | StartMode::WithOldFiles)
                    if self.resumes >= MOST_RESUMES && !K::MAY_END_WHILE_STARTING =>
                {
                    let exited = backend.exited_error().await;
                    self.unless_stale(Err(exited.into())).await?;
                }
                Step::InstallAndStart(start) => {
                    // It changes no list, and others that are to make the quorum may wait for their turn.
                    if matches!(start, StartMode::ResumeWithData | StartMode::WithOldFiles) {
                        self.end_turn().await;
                    }
                    if start == StartMode::Join {
                        self.await_lists().await?;
                    }
                    let started = self.install(start).await;
                    self.unless_stale(started).await?;
                }
                Step::MoveDataAside => {
                    backend.set_aside().await?;
                    self.observation = backend.observe().await?;
                    (
                        self.memory.cluster,
                        self.memory.accepted_moved_data,
                        self.memory.data_is_stale,
                    ) = (None, false, false);
                }
                Step::MoveLeader => {
                    if let Some(survey) = self.use_survey() {
                        backend.move_leader(&survey).await;
                    }
                    self.memory.leader_move_attempts += 1;
                }
                Step::RemoveOldMember | Step::PromoteOtherLearner | Step::RemoveLeftoverMember => {
                    self.change_list(step).await?
                }
                Step::PromoteToVoter => {
                    self.take_turn_and_survey().await?;
                    self.change_list(step).await?;
                    self.memory.reported_role = None;
                }
            }
        }
    }

    /// Only the leader knows how much of the log a member has acknowledged. If data from another machine has less, etcd ends at the leader's
    /// first heartbeat. That is no failure of the run: the member joins again.
    async fn unless_stale(
        &mut self,
        outcome: Result<(), ReconcileMemberError<B::Error>>,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        if !matches!(outcome, Err(ReconcileMemberError::Step(_)))
            || !self.memory.accepted_moved_data
            || !self.backend.was_set_back().await
        {
            return outcome;
        }
        (self.memory.cluster, self.memory.data_is_stale) = (None, true);
        Ok(())
    }

    /// The survey for one change. The next change needs a new one.
    fn use_survey(&mut self) -> Option<B::Survey> {
        self.memory.cluster = None;
        self.survey.take()
    }

    /// Tells the other members of this process that this one waits for its restart.
    fn announce_restart(&mut self) {
        if self.restarting.is_none() {
            self.restarting = Some(self.session.restarts.begin_waiting(&self.desired.server));
        }
    }

    fn others_wait(&self) -> bool {
        self.restarting.as_ref().is_some_and(Restarting::others_wait)
    }

    async fn install(&mut self, start: StartMode) -> Result<(), ReconcileMemberError<B::Error>> {
        self.installs += u8::from(matches!(start, StartMode::KeepRunning | StartMode::Restart));
        if self.installs > MOST_INSTALLS {
            return Err(self.backend.still_differs_error(&self.observation).into());
        }
        match start {
            StartMode::Restart | StartMode::RestartForRaftSnapshot => self.may_restart()?,
            StartMode::Bootstrap | StartMode::Join => self.began_empty = true,
            StartMode::ResumeWithData | StartMode::WithOldFiles => self.resumes = self.resumes.saturating_add(1),
            StartMode::KeepRunning => {}
        }
        self.may_resume &= start == StartMode::KeepRunning;
        let survey = self.survey.take();
        self.observation = self.backend.install(&self.observation, start, survey.as_ref()).await?;
        let memory = &mut self.memory;
        match start {
            // The same entries are looked for again, now that it can be made to write a snapshot.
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

    /// After a member that did not come back no other one is restarted.
    fn may_restart(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        self.check_no_restart_failed()?;
        self.restarted = true;
        Ok(())
    }

    fn check_no_restart_failed(&self) -> Result<(), ReconcileMemberError<B::Error>> {
        let failed = self.restarting.as_ref().and_then(Restarting::failed);
        failed.map_or(Ok(()), |failed| Err(ReconcileMemberError::Halted(failed)))
    }

    async fn change_list<O: Send>(&mut self, step: Step<O>) -> Result<(), ReconcileMemberError<B::Error>> {
        let Some(survey) = &self.use_survey() else {
            return Ok(());
        };
        let (backend, list) = (self.backend, self.backend.list(survey));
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
            (Step::PromoteOtherLearner, .., Some(other)) => backend.promote(survey, other.id).await?,
            (Step::PromoteToVoter, Some(own), ..) => backend.promote(survey, own).await?,
            _ => {}
        }
        Ok(())
    }
}
