//! The loops of the maintenance actions, which interrupt one member at a time. Each step holds the cluster's turn, and
//! relies on a survey that was made during that turn.

pub mod defragment;
pub mod restart;

use std::future::ready;
use std::time::Duration;

use super::backend_traits::{EtcdAdmin, survey_members_under_cluster_lock};
use super::call_limits::{DeadlineAndCancellation, Interrupted};
use super::cluster_change_turn::{ClusterChangeTurn, TimedOutWaitingForTurn};
use super::cluster_session::ClusterSession;
use crate::membership::maintenance::DefragmentRefusal;
use crate::membership::member::MemberRefusal;

/// The extra time after the deadline in which the wait for the lock can still fail with an error that names the lock's
/// holder.
const LOCK_WAIT_GRACE_AFTER_DEADLINE: Duration = Duration::from_secs(5);

/// Why a maintenance action ended early. The steps that it completed are not undone.
#[derive(Debug, strum::IntoStaticStr)]
pub enum MaintenanceError<E> {
    /// No member that is part of a quorum responds.
    #[strum(serialize = "action-no-quorum")]
    NoQuorum,
    /// The deadline passed during the wait for the turn to change the cluster.
    #[strum(serialize = "action-turn-timeout")]
    TimedOutWaitingForTurn(TimedOutWaitingForTurn),
    /// The action's timeout expired before its next step.
    #[strum(serialize = "action-timeout")]
    Timeout,
    #[strum(serialize = "action-interrupted")]
    Interrupted,
    /// A rule forbids the restart of this server's member.
    #[strum(serialize = "action-refused")]
    RestartRefused {
        server: String,
        refusal: MemberRefusal,
        /// The servers whose members are not healthy.
        unhealthy_servers: Vec<String>,
    },
    /// The member on this server can't be restarted until an apply has finished a change of the member list.
    #[strum(serialize = "action-change-unfinished")]
    MembershipChangePending(String),
    /// A safety rule forbids the defragmentation of the next member.
    #[strum(serialize = "action-defragment-unsafe")]
    DefragmentRefused(DefragmentRefusal),
    /// The disk of this server has fewer bytes free than a defragmentation needs.
    #[strum(serialize = "action-defragment-no-room")]
    NotEnoughFreeSpace { server: String, free_bytes: u64, needed_bytes: u64 },
    #[strum(serialize = "action-step-failed")]
    StepFailed(E),
}

impl<E> MaintenanceError<E> {
    /// Returns the error code that users see. For a refused restart, that is the refusal's own, more specific code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::RestartRefused { refusal, .. } => refusal.into(),
            other => other.into(),
        }
    }
}

impl<E> From<Interrupted> for MaintenanceError<E> {
    fn from(_: Interrupted) -> Self {
        Self::Interrupted
    }
}

/// Takes the turn and the lock, and surveys the members. No other call restarts or removes a member until the turn
/// ends.
///
/// # Errors
/// If there is no quorum, or the turn does not come in time.
pub async fn lock_cluster_and_survey_members<B: EtcdAdmin>(
    backend: &B,
    session: &ClusterSession,
    own_server: Option<&str>,
    limits: &DeadlineAndCancellation,
) -> Result<(ClusterChangeTurn<B::Lock>, B::MemberSurvey), MaintenanceError<B::Error>> {
    let lock_and_survey = async {
        let mut turn = ClusterChangeTurn::wait_and_take(session, &limits.deadline)
            .await
            .map_err(MaintenanceError::TimedOutWaitingForTurn)?;
        let survey = survey_members_under_cluster_lock(backend, &mut turn, own_server, limits, ready(Ok(()))).await;
        let Some(survey) = survey.map_err(MaintenanceError::StepFailed)? else {
            turn.release().await;
            return Err(MaintenanceError::NoQuorum);
        };
        Ok((turn, survey))
    };
    let timeout = limits.time_remaining() + LOCK_WAIT_GRACE_AFTER_DEADLINE;
    tokio::select! {
        biased;
        sleep = limits.sleep_unless_interrupted(timeout) => match sleep {
            Ok(()) => Err(MaintenanceError::Timeout),
            Err(Interrupted) => Err(MaintenanceError::Interrupted),
        },
        result = lock_and_survey => result,
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::membership::member_list::MemberList;
    use crate::reconcile::cluster_change_turn::ClusterLock;

    /// A fake cluster whose members never respond.
    struct UnresponsiveCluster;

    impl ClusterLock for UnresponsiveCluster {
        fn may_have_expired(&self) -> bool {
            false
        }

        async fn release(self) {}
    }

    impl EtcdAdmin for UnresponsiveCluster {
        type MemberSurvey = MemberList;
        type Lock = Self;
        type Error = ();

        async fn survey_members(&self, _: Option<&str>) -> Result<Option<MemberList>, ()> {
            std::future::pending().await
        }

        fn member_list(&self, survey: &MemberList) -> MemberList {
            survey.clone()
        }

        async fn acquire_cluster_lock(&self, _: &MemberList, _: &DeadlineAndCancellation) -> Result<Self, ()> {
            Ok(Self)
        }

        async fn move_leader_away_from_own_member(&self, _: &MemberList) {}
    }

    #[tokio::test(start_paused = true)]
    async fn an_expired_deadline_is_reported_as_a_timeout_not_an_interruption() {
        let limits = DeadlineAndCancellation {
            deadline: (Instant::now() + Duration::from_secs(60)).into(),
            stop_token: CancellationToken::new(),
        };
        let session = ClusterSession::default();
        let code = async || {
            lock_cluster_and_survey_members(&UnresponsiveCluster, &session, None, &limits)
                .await
                .err()
                .map(|why| why.code())
        };
        assert_eq!(code().await, Some("action-timeout"));
        limits.stop_token.cancel();
        assert_eq!(code().await, Some("action-interrupted"));
    }
}
