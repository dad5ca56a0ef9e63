//! A member leaves: out of its cluster first, then off its server.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use async_trait::async_trait;

use super::limits::{Limits, Stopped};
use super::ports::{Compared, Fleet, RemoveMember, UnusedServers, compare_once, survey_under_lock};
use super::session::{Removing, Session};
use super::turn::{Late, Turn};
use crate::core::membership::leaving::{
    ClusterPlan, DeleteReason, LeaveDecision, LeavingRefusal, PlannedMembership, decide_leave,
};
use crate::core::membership::member_list::MemberList;

/// How long to wait for other members of the cluster that are to be destroyed in the same run, before this one begins to leave alone. Terraform asks
/// for them at the same time unless it may do only one thing at once. Later deletes count too: the wait only saves changes of the member list.
const TOGETHER: Duration = Duration::from_millis(300);
/// How long creates may come after the deletes of all members. It is less than [`TOGETHER`], after which a member leaves alone.
const CREATES: Duration = Duration::from_millis(200);
/// How long to wait for a quorum that is not there at first: the member that left last may have led.
const PATIENCE: Duration = Duration::from_secs(20);
/// How long to wait for another server that is being replaced: k3s takes half a minute to be ready. With `-parallelism=1` it does not come meanwhile.
const REPLACING: Duration = Duration::from_secs(60);
/// How often to look again.
const AGAIN: Duration = Duration::from_secs(1);

/// Performs the steps for one member.
#[async_trait]
pub trait Backend: RemoveMember + Fleet {
    type Outcome: Send;

    /// Connects to the member's server. A server that does not answer is no error: its member leaves all the same.
    async fn connect(&self) -> Result<(), Self::Error>;
    /// The member waits, as this may pass by itself.
    fn report_wait(&self, refusal: &LeavingRefusal);
    /// Whether another object of Terraform's has the member by now: this process has made one, or the cluster knows of one. A member's own server
    /// was asked before, if it was reached.
    async fn has_successor(&self, survey: Option<&Self::Survey>) -> Result<bool, Self::Error>;
    /// Looks whether the member could be taken off its server afterwards. If `must_rename`, its data may not stay in place.
    async fn check_removable(&self, must_rename: bool) -> Result<(), Self::Error>;
    /// Takes the member off its server, stops it there ([`LeaveDecision::StopAndKeepData`]), or notes there that no object has it ([`LeaveDecision::LeaveRunning`]).
    async fn remove_from_server(&self, how: &LeaveDecision) -> Result<Self::Outcome, Self::Error>;
}

/// The member that leaves, and the plans for it and its cluster.
#[derive(Clone, Debug)]
pub struct DesiredState {
    pub server: String,
    /// The servers of its cluster, as its state has them.
    pub servers: BTreeSet<String>,
    /// Whether another member is to come in its place.
    pub delete_reason: DeleteReason,
    pub cluster: ClusterPlan,
}

#[derive(Debug, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "leaving-")]
pub enum RemoveMemberError<E> {
    Refused(LeavingRefusal),
    /// Its turn did not come.
    #[strum(serialize = "turn-timeout")]
    Late(Late),
    #[strum(serialize = "interrupted")]
    Stopped,
    /// The member belongs to another object of Terraform's, and stays as it is.
    Superseded,
    #[strum(serialize = "step-failed")]
    Step(E),
}

impl<E> RemoveMemberError<E> {
    /// A refusal has the more exact code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Refused(refusal) => refusal.into(),
            other => other.into(),
        }
    }
}

impl<E> From<Stopped> for RemoveMemberError<E> {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

/// Takes a member out of its cluster, and off its server.
///
/// # Errors
/// [`RemoveMemberError`]; another try goes on from there.
pub async fn leave<B: Backend>(
    backend: &B,
    session: &Session,
    desired: &DesiredState,
    limits: &Limits,
) -> Result<B::Outcome, RemoveMemberError<B::Error>> {
    let departure = Departure {
        backend,
        session,
        desired,
        limits,
    };
    departure.run().await
}

/// Takes something off its server that is in no member list.
///
/// # Errors
/// [`RemoveMemberError`]; another try goes on from there.
pub async fn leave_without_etcd<B: Backend>(
    backend: &B,
    session: &Session,
    desired: &DesiredState,
    limits: &Limits,
) -> Result<B::Outcome, RemoveMemberError<B::Error>> {
    if desired.delete_reason == DeleteReason::PermanentRemoval {
        session.departures.announce_leaving(&desired.server);
    }
    backend.connect().await.map_err(RemoveMemberError::Step)?;
    if desired.delete_reason == DeleteReason::PermanentRemoval {
        limits.pause(CREATES).await?;
    }
    let _removing = session.departures.begin_removal(&desired.server);
    if desired.delete_reason == DeleteReason::PermanentRemoval
        && backend.has_successor(None).await.map_err(RemoveMemberError::Step)?
    {
        return Err(RemoveMemberError::Superseded);
    }
    let turn = match desired.delete_reason {
        DeleteReason::PermanentRemoval => None,
        DeleteReason::Replacement => Some(turn_with_others(backend, session, desired, limits).await?),
    };
    let is_last =
        desired.delete_reason == DeleteReason::PermanentRemoval && session.departures.all_leave(&desired.servers);
    let how = match desired.cluster {
        ClusterPlan::Unknown if is_last => LeaveDecision::LeaveRunning,
        _ => LeaveDecision::AlreadyRemoved,
    };
    let outcome = backend.remove_from_server(&how).await.map_err(RemoveMemberError::Step);
    if let Some(turn) = turn {
        turn.end().await;
    }
    outcome
}

/// The turn for taking something off a server that is to be replaced. It waits a while for another server of its cluster to run. All successors may come
/// after all deletes, and then only a pause is at stake.
async fn turn_with_others<B: Backend>(
    backend: &B,
    session: &Session,
    desired: &DesiredState,
    limits: &Limits,
) -> Result<Turn<B::Lock>, RemoveMemberError<B::Error>> {
    let others = desired.servers.iter().filter(|name| **name != desired.server);
    let others: BTreeSet<String> = others.cloned().collect();
    let until = tokio::time::Instant::now() + REPLACING;
    loop {
        let turn = Turn::take(session, limits.deadline)
            .await
            .map_err(RemoveMemberError::Late)?;
        let without = backend.unused_servers(&desired.servers).await.servers;
        // If this one does not run either, there is nothing to keep.
        let is_last = !others.is_empty() && without.is_superset(&others) && !without.contains(&desired.server);
        if !is_last || tokio::time::Instant::now() + AGAIN >= until.min(limits.deadline) {
            return Ok(turn);
        }
        turn.end().await;
        backend.report_wait(&LeavingRefusal::LastRunningServer);
        limits.pause(AGAIN).await?;
    }
}

struct Departure<'a, B> {
    backend: &'a B,
    session: &'a Session,
    desired: &'a DesiredState,
    limits: &'a Limits,
}

/// How a member begins to leave.
enum Way<L> {
    /// All members of the cluster leave: there is nothing to wait for.
    Together,
    /// It has its turn.
    Alone(Turn<L>),
}

impl<B: Backend> Departure<'_, B> {
    async fn run(&self) -> Result<B::Outcome, RemoveMemberError<B::Error>> {
        // Said before the server is reached, which takes some servers longer than others. No other call may take this member for one that
        // stays.
        if self.desired.delete_reason == DeleteReason::PermanentRemoval {
            self.session.departures.announce_leaving(&self.desired.server);
        }
        self.backend.connect().await.map_err(RemoveMemberError::Step)?;
        let mut removing = None;
        let (mut how, turn) = self.remove_from_cluster(&mut removing).await?;
        if how == LeaveDecision::StopAndKeepData && self.desired.cluster == ClusterPlan::Unknown {
            how = LeaveDecision::LeaveRunning;
        }
        let outcome = self
            .backend
            .remove_from_server(&how)
            .await
            .map_err(RemoveMemberError::Step);
        if let Some(turn) = turn {
            turn.end().await;
        }
        outcome
    }

    /// Takes the member out of the cluster, if it is in it and others stay. Says what was decided. The turn goes on until the member is
    /// off its server: another process may want a member there.
    async fn remove_from_cluster<'s>(
        &'s self,
        removing: &mut Option<Removing<'s>>,
    ) -> Result<(LeaveDecision, Option<Turn<B::Lock>>), RemoveMemberError<B::Error>> {
        let mut wait = Wait::default();
        loop {
            let mut turn = match self.way().await? {
                Way::Together => {
                    *removing = Some(self.session.departures.begin_removal(&self.desired.server));
                    if self
                        .backend
                        .has_successor(None)
                        .await
                        .map_err(RemoveMemberError::Step)?
                    {
                        return Err(RemoveMemberError::Superseded);
                    }
                    return Ok((LeaveDecision::StopAndKeepData, None));
                }
                Way::Alone(turn) => turn,
            };
            // Said before it is asked whether the member has a successor: a create that comes later waits.
            *removing = Some(self.session.departures.begin_removal(&self.desired.server));
            match self.alone(&mut turn).await {
                Ok(Some(LeaveDecision::Refuse(refusal))) => {
                    turn.end().await;
                    if !refusal.is_transient() || !wait.continues(&refusal, self.limits) {
                        return Err(RemoveMemberError::Refused(refusal));
                    }
                    *removing = None;
                    self.backend.report_wait(&refusal);
                    self.limits.pause(AGAIN).await?;
                }
                // The lock has to be given back while there is a quorum. The next one of this process looks when this member is stopped.
                Ok(Some(LeaveDecision::StopAndKeepData)) => {
                    turn.unlock().await;
                    return Ok((LeaveDecision::StopAndKeepData, Some(turn)));
                }
                // The cluster has changed, so it is decided again.
                Ok(Some(LeaveDecision::RemoveAbandonedMemberFirst) | None) => {
                    turn.end().await;
                    *removing = None;
                }
                Ok(Some(how)) => return Ok((how, Some(turn))),
                Err(RemoveMemberError::Superseded) => {
                    turn.end().await;
                    return Err(RemoveMemberError::Superseded);
                }
                Err(obstacle) => {
                    turn.end().await;
                    // The others may have been told to leave meanwhile, and what needs a quorum gets none any more.
                    if self.may_go_together()
                        && (self.session.departures.all_leave(&self.desired.servers) || self.rests_with_others())
                    {
                        return Ok((LeaveDecision::StopAndKeepData, None));
                    }
                    return Err(obstacle);
                }
            }
        }
    }

    /// Waits for this member's turn, or for all others to leave too.
    async fn way(&self) -> Result<Way<B::Lock>, RemoveMemberError<B::Error>> {
        let alone = async {
            if self.desired.delete_reason == DeleteReason::PermanentRemoval {
                self.limits.pause(TOGETHER).await?;
            }
            let turn = Turn::take(self.session, self.limits.deadline).await;
            turn.map_err(RemoveMemberError::Late)
        };
        let together = async {
            match self.may_go_together() {
                true => loop {
                    self.session.departures.until_all_leave(&self.desired.servers).await;
                    // Creates of the same members begin at the same time, if only their resource has another name.
                    tokio::time::sleep(CREATES).await;
                    if self.may_go_together() && self.session.departures.all_leave(&self.desired.servers) {
                        break;
                    }
                    if !self.may_go_together() {
                        std::future::pending::<()>().await;
                    }
                },
                false => std::future::pending().await,
            }
        };
        let way = tokio::select! {
            biased;
            () = together => Way::Together,
            turn = alone => Way::Alone(turn?),
        };
        if self.limits.stopped() {
            return Err(RemoveMemberError::Stopped);
        }
        Ok(way)
    }

    fn may_go_together(&self) -> bool {
        self.desired.delete_reason == DeleteReason::PermanentRemoval && !self.stays()
    }

    /// Whether the cluster stays, by the plan, or by what this process was asked for since.
    fn stays(&self) -> bool {
        self.desired.cluster == ClusterPlan::Stays || self.session.plans.cluster_stays()
    }

    async fn alone(&self, turn: &mut Turn<B::Lock>) -> Result<Option<LeaveDecision>, RemoveMemberError<B::Error>> {
        let own = Some(self.desired.server.as_str());
        let survey = survey_under_lock(self.backend, turn, own, self.limits, ready(Ok(()))).await;
        let survey = survey.map_err(RemoveMemberError::Step)?;
        if self.desired.delete_reason == DeleteReason::PermanentRemoval {
            let successor = self.backend.has_successor(survey.as_ref()).await;
            if successor.map_err(RemoveMemberError::Step)? {
                return Err(RemoveMemberError::Superseded);
            }
        }
        let list = survey.as_ref().map(|survey| self.backend.list(survey));
        let decision = match self.decide(list.as_ref()).await {
            LeaveDecision::Refuse(LeavingRefusal::NoQuorum) if self.rests_with_others() => {
                LeaveDecision::StopAndKeepData
            }
            decision => decision,
        };
        tracing::debug!(server = self.desired.server, ?decision, "leaving");
        let (Some(survey), Some(list)) = (&survey, &list) else {
            return Ok(Some(decision));
        };
        match &decision {
            LeaveDecision::StopAndKeepData => self.session.departures.note_ending(list),
            LeaveDecision::RemoveAbandonedMemberFirst => {
                if let Some(other) = list.abandoned_voter() {
                    self.remove(survey, other.id).await?;
                }
            }
            LeaveDecision::RemoveAndStop => {
                // A destroy needs no data, and a member that is down outvotes no damage.
                let running = list.own_entry().filter(|own| own.is_voter && own.is_healthy);
                // The delete of a replacement is told nothing of the cluster's plan.
                let is_destroyed = self.desired.cluster == ClusterPlan::MayBeDestroyed && self.may_go_together();
                if let Some(own) = running.filter(|_| !is_destroyed) {
                    match compare_once(self.backend, self.session, survey).await {
                        Compared::Different(found) if !found.allows_removal(own.id) => {
                            return Ok(Some(LeaveDecision::Refuse(LeavingRefusal::DataDiffers(found))));
                        }
                        Compared::SurveyOutdated => return Ok(None),
                        Compared::Same | Compared::Different(_) => {}
                    }
                }
                let removable = self.backend.check_removable(!self.may_go_together()).await;
                removable.map_err(RemoveMemberError::Step)?;
                self.backend.move_leader(survey).await;
                // The others were seen to reach this leader. They may not reach each other.
                if list.own_member_is_leader() {
                    let now = self.backend.survey(own).await.map_err(RemoveMemberError::Step)?;
                    let now = now.map(|survey| self.backend.list(&survey));
                    match self.decide(now.as_ref()).await {
                        LeaveDecision::RemoveAndStop => {}
                        refusal @ LeaveDecision::Refuse(_) => return Ok(Some(refusal)),
                        _ => return Ok(None),
                    }
                }
                self.backend.disconnect_member(survey).await;
                if let Some(id) = list.own_id {
                    self.remove(survey, id).await?;
                }
            }
            _ => {}
        }
        Ok(Some(decision))
    }

    /// Whether others of this run rest already, which took the quorum. A quorum had confirmed the list by which they do.
    fn rests_with_others(&self) -> bool {
        let ending = self.session.departures.ending();
        ending
            .is_some_and(|list| self.decided(Some(&list), &UnusedServers::default()) == LeaveDecision::StopAndKeepData)
    }

    fn decided(&self, list: Option<&MemberList>, without: &UnusedServers) -> LeaveDecision {
        let leaving = self.session.departures.leaving();
        let run = PlannedMembership {
            cluster_stays: self.stays(),
            leaving_servers: &leaving,
            incoming_servers: &self.session.departures.coming(),
            servers_without_member: &without.servers,
            teardown_has_begun: without.rests,
        };
        let mut others = self.desired.servers.difference(&leaving);
        let others_run = others.any(|name| *name != self.desired.server && !without.servers.contains(name));
        let peers = list.map(MemberList::listed_members);
        decide_leave(
            &self.desired.server,
            self.desired.delete_reason,
            &run,
            peers.as_deref(),
            others_run,
        )
    }

    /// The servers are looked at only if the decision needs more than the member list.
    async fn decide(&self, list: Option<&MemberList>) -> LeaveDecision {
        let decision = self.decided(list, &UnusedServers::default());
        if !matches!(
            decision,
            LeaveDecision::Refuse(LeavingRefusal::WouldLoseQuorum { .. } | LeavingRefusal::NoQuorum)
        ) {
            return decision;
        }
        self.decided(list, &self.backend.unused_servers(&self.desired.servers).await)
    }

    async fn remove(&self, survey: &B::Survey, id: u64) -> Result<(), RemoveMemberError<B::Error>> {
        self.backend.remove(survey, id).await.map_err(RemoveMemberError::Step)
    }
}

/// How long a refusal is waited for that may pass by itself.
#[derive(Default)]
struct Wait {
    until: Option<tokio::time::Instant>,
}

impl Wait {
    fn continues(&mut self, refusal: &LeavingRefusal, limits: &Limits) -> bool {
        let now = tokio::time::Instant::now();
        let until = *self.until.get_or_insert(now + PATIENCE);
        match refusal {
            // The members that are to join need turns of their own for that, and time.
            LeavingRefusal::OthersNotJoinedYet { .. } => now + AGAIN < limits.deadline,
            _ => now + AGAIN < until.min(limits.deadline),
        }
    }
}
