//! etcd's admin API. Each caller implements it, since each gets its certificate in another way and has its own errors.

use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

use crate::core::membership::consistency::DataDivergence;
use crate::core::membership::member_list::MemberList;
use crate::core::reconcile::limits::CallLimits;
use crate::core::reconcile::session::Session;
use crate::core::reconcile::turn::{ClusterLock, Turn};

#[async_trait]
pub trait EtcdAdmin: Sync {
    /// The members' answers, with a client for further requests.
    type Survey: Send + Sync;
    type Lock: ClusterLock;
    /// Why a step could not be performed.
    type Error: Send;

    /// Asks all members, on behalf of the member on `own`. `None` if no member of a quorum answers.
    async fn survey(&self, own: Option<&str>) -> Result<Option<Self::Survey>, Self::Error>;
    /// The member list that a quorum confirms.
    fn member_list(&self, survey: &Self::Survey) -> MemberList;
    async fn acquire_cluster_lock(&self, survey: &Self::Survey, limits: &CallLimits)
    -> Result<Self::Lock, Self::Error>;
    /// Moves the leadership away from the survey's own member, if it leads. A failure costs an election and nothing more.
    /// The default is for callers that survey for no member.
    async fn move_leader(&self, _survey: &Self::Survey) {}
    /// Compares the data of the voters that answer. `None` if they agree, or can't be compared. The default is for callers that restart and add no
    /// member, and remove none that runs.
    async fn compare_voter_data(&self, _survey: &Self::Survey) -> Option<DataDivergence> {
        None
    }
}

/// Not part of [`EtcdAdmin`], so that no action can remove a member.
#[async_trait]
pub trait RemoveMember: EtcdAdmin {
    /// Asks for a member's removal until the member list no longer has it.
    async fn remove(&self, survey: &Self::Survey, id: u64) -> Result<(), Self::Error>;
}

/// Surveys the members, and takes the cluster's lock for the turn. Without a quorum there is no lock, and no step runs that needs one.
///
/// If the lock is new, another process may just have changed the cluster. Then this surveys again, and runs `observe_again` at the same time.
///
/// # Errors
/// The one of the survey, the lock, or `observe_again`.
pub async fn survey_under_lock<A: EtcdAdmin>(
    admin: &A,
    turn: &mut Turn<A::Lock>,
    own: Option<&str>,
    limits: &CallLimits,
    observe_again: impl Future<Output = Result<(), A::Error>>,
) -> Result<Option<A::Survey>, A::Error> {
    let Some(early) = admin.survey(own).await? else {
        return Ok(None);
    };
    if !turn
        .ensure_cluster_lock(admin.acquire_cluster_lock(&early, limits))
        .await?
    {
        return Ok(Some(early));
    }
    let (survey, observed) = tokio::join!(admin.survey(own), observe_again);
    survey.and_then(|survey| observed.map(|()| survey))
}

/// The age from which a survey is no ground for a change.
const MAX_SURVEY_AGE: Duration = Duration::from_secs(2);

pub enum DataComparison {
    /// As far as is known, the listed members hold the same data.
    Same,
    Different(Box<DataDivergence>),
    /// The comparison took so long that the members have to be asked again.
    SurveyOutdated,
}

/// Compares the voters' data, once in a run. Hashing reads the whole database of each.
pub async fn compare_data_once<A: EtcdAdmin>(admin: &A, session: &Session, survey: &A::Survey) -> DataComparison {
    if !session.observations.has_compared_data() {
        let began = Instant::now();
        session
            .observations
            .record_data_comparison(admin.compare_voter_data(survey).await);
        if began.elapsed() > MAX_SURVEY_AGE {
            return DataComparison::SurveyOutdated;
        }
    }
    let found = session
        .observations
        .data_divergence()
        .filter(|found| found.persists_in_member_list(|id| admin.member_list(survey).contains_id(id)));
    found.map_or(DataComparison::Same, |found| DataComparison::Different(Box::new(found)))
}
