//! etcd's admin API. Each caller implements it, since each gets its certificate in another way and has its own errors.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::Instant;

use super::raft_log::RaftLog;
use crate::membership::data::consistency::DataDivergence;
use crate::membership::member_list::MemberList;
use crate::reconcile::call_limits::DeadlineAndCancellation;
use crate::reconcile::cluster_change_turn::{ClusterChangeTurn, ClusterLock, TimedOutWaitingForTurn};
use crate::reconcile::cluster_session::ClusterSession;
use crate::reconcile::deadline::Deadline;

pub trait EtcdAdmin: Sync {
    /// The members' responses to a survey, with a client for further requests.
    type MemberSurvey: Send + Sync;
    type Lock: ClusterLock;
    /// Why a step could not be performed.
    type Error: Send;

    /// Queries all members at once, on behalf of the member on the server `own_server`. Returns `None` if no member
    /// that is part of a quorum responds.
    fn survey_members(
        &self,
        own_server: Option<&str>,
    ) -> impl Future<Output = Result<Option<Self::MemberSurvey>, Self::Error>> + Send;
    /// Adds the pairs that don't reach each other to a survey. The default observes none, and is for callers that never
    /// interrupt a healthy member.
    fn observe_cuts(&self, _survey: &mut Self::MemberSurvey) -> impl Future<Output = ()> + Send {
        async move {}
    }
    /// Returns the member list from a survey, which a quorum has confirmed.
    fn member_list(&self, survey: &Self::MemberSurvey) -> MemberList;
    fn acquire_cluster_lock(
        &self,
        survey: &Self::MemberSurvey,
        limits: &DeadlineAndCancellation,
    ) -> impl Future<Output = Result<Self::Lock, Self::Error>> + Send;
    /// Transfers the leadership away from the member that the survey was made for, if that member is the leader. A
    /// failure only costs an election. The default does nothing, and is for callers that survey on behalf of no member.
    fn move_leader_away_from_own_member(&self, _survey: &Self::MemberSurvey) -> impl Future<Output = ()> + Send {
        async move {}
    }
    /// Moves the leadership to one of [`MemberList::rescuers`]. The leader timer can't do that while a call holds the
    /// lock. The default does nothing, and is for k3s, which has no timer, and for callers that wait for no member.
    fn rescue_stranded_member(&self) -> impl Future<Output = ()> + Send {
        async move {}
    }

    /// The access to the members' logs. The default has none, and is for callers that start and remove no member.
    fn raft_log(&self) -> impl Future<Output = Option<impl RaftLog>> + Send {
        async move { None::<Infallible> }
    }
    /// Whether members of etcd 3.6 are to be settled. k3s needs none of that: it has one initial member, and a fixed
    /// `snapshot-count`.
    fn settles_members(&self) -> bool {
        false
    }

    /// Compares the data of the responding voters, and returns how it diverges. Returns `None` if the voters agree, or
    /// can't be compared. The default compares nothing, and is for callers that never restart or add a member, or
    /// remove a running one.
    fn find_voter_data_divergence(
        &self,
        _survey: &Self::MemberSurvey,
        _deadline: &Deadline,
    ) -> impl Future<Output = Option<DataDivergence>> + Send {
        async move { None }
    }

    /// Brings the large databases of the other voters into their servers' memory. They all hash them when the member
    /// that the survey was made for starts. The default does nothing, and is for callers that start no member.
    fn read_peer_databases(
        &self,
        _survey: &Self::MemberSurvey,
        _deadline: &Deadline,
    ) -> impl Future<Output = ()> + Send {
        async move {}
    }
}

/// Removes members from the member list. This trait is separate from [`EtcdAdmin`], so that no Terraform action can
/// remove a member.
pub trait RemoveMember: EtcdAdmin {
    /// Requests the removal of a member, and retries until the member list no longer has it.
    fn remove_from_member_list(
        &self,
        survey: &Self::MemberSurvey,
        id: u64,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Surveys the members, and adds the cluster's lock to the turn. Returns `None` without a quorum: there is no lock
/// then, and no step runs that needs one.
///
/// If the lock was just acquired, another process may have changed the cluster. In that case this surveys again, and
/// runs `observe_again` at the same time. If the process was paused meanwhile, this begins again.
///
/// # Errors
///
/// The error of the survey, of the lock, or of `observe_again`.
pub async fn survey_members_under_cluster_lock<A: EtcdAdmin>(
    admin: &A,
    turn: &mut ClusterChangeTurn<A::Lock>,
    own_server: Option<&str>,
    limits: &DeadlineAndCancellation,
    observe_again: impl Future<Output = Result<(), A::Error>>,
) -> Result<Option<A::MemberSurvey>, A::Error> {
    let mut observe_again = Some(observe_again);
    loop {
        let watch = turn.new_pause_watch();
        let outcome = lock_and_survey(admin, turn, own_server, limits, &mut observe_again).await;
        // A pause may also be why a request has failed.
        let has_to_end = outcome.is_err() && (limits.is_interrupted() || limits.deadline.has_passed());
        if !watch.has_paused() || has_to_end {
            return outcome;
        }
    }
}

async fn lock_and_survey<A: EtcdAdmin>(
    admin: &A,
    turn: &mut ClusterChangeTurn<A::Lock>,
    own_server: Option<&str>,
    limits: &DeadlineAndCancellation,
    observe_again: &mut Option<impl Future<Output = Result<(), A::Error>>>,
) -> Result<Option<A::MemberSurvey>, A::Error> {
    let Some(first_survey) = admin.survey_members(own_server).await? else {
        return Ok(None);
    };
    let is_lock_new = turn.acquire_cluster_lock_unless_held(admin.acquire_cluster_lock(&first_survey, limits)).await?;
    if !is_lock_new {
        return Ok(Some(with_cuts(admin, first_survey).await));
    }

    let survey_again = async {
        Ok(match admin.survey_members(own_server).await? {
            Some(survey) => Some(with_cuts(admin, survey).await),
            None => None,
        })
    };
    let observe_again = async {
        match observe_again.take() {
            Some(observe) => observe.await,
            None => Ok(()),
        }
    };
    let (survey, observation) = tokio::join!(survey_again, observe_again);
    let survey = survey?;
    observation?;
    Ok(survey)
}

async fn with_cuts<A: EtcdAdmin>(admin: &A, mut survey: A::MemberSurvey) -> A::MemberSurvey {
    admin.observe_cuts(&mut survey).await;
    survey
}

/// The age beyond which a survey is too old to base a change on.
const MAX_MEMBER_SURVEY_AGE: Duration = Duration::from_secs(2);

pub enum VoterDataComparison {
    /// No difference is known between the data of the listed members.
    Same,
    Different(Box<DataDivergence>),
    /// The comparison took so long that the members have to be surveyed again.
    TookTooLongForMemberSurvey,
}

/// Compares the voters' data, at most once in a Terraform run, because hashing reads each voter's whole database. Later
/// calls reuse the result.
pub async fn compare_voter_data_once_per_run<A: EtcdAdmin>(
    admin: &A,
    session: &ClusterSession,
    survey: &A::MemberSurvey,
    limits: &DeadlineAndCancellation,
) -> Result<VoterDataComparison, TimedOutWaitingForTurn> {
    if !session.cluster_observations.has_compared_voter_data() {
        let compare = async {
            let divergence = admin.find_voter_data_divergence(survey, &limits.deadline).await;
            session.cluster_observations.record_data_comparison(divergence);
        };
        if outdates_survey(compare, limits).await? {
            return Ok(VoterDataComparison::TookTooLongForMemberSurvey);
        }
    }

    let is_listed = |id| admin.member_list(survey).contains_id(id);
    Ok(match session.cluster_observations.data_divergence() {
        Some(divergence) if divergence.differing_members_are_still_listed(is_listed) => {
            VoterDataComparison::Different(Box::new(divergence))
        }
        _ => VoterDataComparison::Same,
    })
}

/// Runs `work` on the members' databases. Returns whether the caller has to begin its step again, because its survey has
/// become too old, or Terraform asks to stop.
pub(crate) async fn outdates_survey(
    work: impl Future<Output = ()>,
    limits: &DeadlineAndCancellation,
) -> Result<bool, TimedOutWaitingForTurn> {
    let started_at = Instant::now();
    tokio::select! {
        biased;
        () = work => Ok(started_at.elapsed() > MAX_MEMBER_SURVEY_AGE),
        () = limits.stop_token.cancelled() => Ok(true),
        () = limits.deadline.wait() => Err(TimedOutWaitingForTurn),
    }
}
