//! The loops of actions that pause one member after the other. Each step has the cluster's turn, and rests on a survey from within it.

pub mod defragment;
pub mod restart;

use std::future::ready;
use std::time::Duration;

use super::limits::{Limits, Stopped};
use super::ports::{Admin, survey_under_lock};
use super::session::Session;
use super::turn::{Late, Turn};
use crate::core::membership::maintenance::MaintenanceRefusal;
use crate::core::membership::member::MemberRefusal;

/// How long after the deadline the wait for the lock may take to name its holder.
const GRACE: Duration = Duration::from_secs(5);

/// Why an action ends early. Its completed steps stay.
#[derive(Debug, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "action-")]
pub enum MaintenanceError<E> {
    /// No member of a quorum answers.
    NoQuorum,
    /// The turn did not come.
    #[strum(serialize = "turn-timeout")]
    Late(Late),
    /// Its time ended before the next step.
    Timeout,
    #[strum(serialize = "interrupted")]
    Stopped,
    /// A rule forbids the restart of this server's member.
    #[strum(serialize = "refused")]
    Refused {
        server: String,
        refusal: MemberRefusal,
        /// The servers whose members are not healthy.
        down: Vec<String>,
    },
    /// An apply has to finish a change of the member list before this server's member restarts.
    #[strum(serialize = "change-unfinished")]
    Unfinished(String),
    /// A rule forbids the next defragmentation.
    #[strum(serialize = "defragment-unsafe")]
    Unsafe(MaintenanceRefusal),
    /// The disk of this server has fewer bytes free than a defragmentation needs.
    #[strum(serialize = "defragment-no-room")]
    NotEnoughFreeSpace { server: String, free: u64, needed: u64 },
    #[strum(serialize = "step-failed")]
    Step(E),
}

impl<E> MaintenanceError<E> {
    /// A refusal has the more exact code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Refused { refusal, .. } => refusal.into(),
            other => other.into(),
        }
    }
}

impl<E> From<Stopped> for MaintenanceError<E> {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

/// Takes the turn and the lock, and surveys the members. No other call restarts or removes a member until the turn ends.
///
/// # Errors
/// If there is no quorum, or the turn does not come in time.
pub async fn take_turn<B: Admin>(
    backend: &B,
    session: &Session,
    own: Option<&str>,
    limits: &Limits,
) -> Result<(Turn<B::Lock>, B::Survey), MaintenanceError<B::Error>> {
    let taken = async {
        let mut turn = Turn::take(session, limits.deadline)
            .await
            .map_err(MaintenanceError::Late)?;
        let survey = survey_under_lock(backend, &mut turn, own, limits, ready(Ok(()))).await;
        let Some(survey) = survey.map_err(MaintenanceError::Step)? else {
            turn.end().await;
            return Err(MaintenanceError::NoQuorum);
        };
        Ok((turn, survey))
    };
    tokio::select! {
        biased;
        paused = limits.pause(limits.remaining() + GRACE) => Err(paused.map_or(MaintenanceError::Stopped, |()| MaintenanceError::Timeout)),
        taken = taken => taken,
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use tokio::time::Instant;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::core::membership::member_list::MemberList;
    use crate::core::reconcile::turn::Lock;

    /// A cluster whose members never answer.
    struct Silent;

    #[async_trait]
    impl Lock for Silent {
        fn is_lost(&self) -> bool {
            false
        }

        async fn release(self) {}
    }

    #[async_trait]
    impl Admin for Silent {
        type Survey = MemberList;
        type Lock = Self;
        type Error = ();

        async fn survey(&self, _: Option<&str>) -> Result<Option<MemberList>, ()> {
            std::future::pending().await
        }

        fn list(&self, survey: &MemberList) -> MemberList {
            survey.clone()
        }

        async fn lock(&self, _: &MemberList, _: &Limits) -> Result<Self, ()> {
            Ok(Self)
        }

        async fn move_leader(&self, _: &MemberList) {}
    }

    #[tokio::test(start_paused = true)]
    async fn an_expired_deadline_is_reported_as_a_timeout_not_an_interruption() {
        let limits = Limits {
            deadline: Instant::now() + Duration::from_secs(60),
            stop: CancellationToken::new(),
        };
        let session = Session::default();
        let code = async || {
            take_turn(&Silent, &session, None, &limits)
                .await
                .err()
                .map(|why| why.code())
        };
        assert_eq!(code().await, Some("action-timeout"));
        limits.stop.cancel();
        assert_eq!(code().await, Some("action-interrupted"));
    }
}
