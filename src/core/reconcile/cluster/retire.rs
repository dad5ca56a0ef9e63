//! The previous members of new machines leave, while the state still has the addresses that identify them.

use std::future::ready;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Backend, ClusterReconciler};
use crate::core::membership::k3s::addresses::{OldMemberRemovalError, old_member_ids_to_remove};
use crate::core::reconcile::limits::Limits;
use crate::core::reconcile::ports::survey_under_lock;
use crate::core::reconcile::turn::Turn;

/// How long to wait for a quorum: the previous machine may have led.
const ELECTION: Duration = Duration::from_secs(20);
const AGAIN: Duration = Duration::from_secs(1);

impl<B: Backend> ClusterReconciler<'_, B> {
    pub(super) async fn retire(&self) -> Result<(), OldMemberRemovalError> {
        if self.change.renewed.is_empty() {
            return Ok(());
        }
        let (began, stop) = (Instant::now(), CancellationToken::new());
        let deadline = began + self.within;
        let limits = Limits { deadline, stop };
        loop {
            let turn = Turn::take(self.session, deadline).await;
            let mut turn = turn.map_err(|late| OldMemberRemovalError::Failed(late.to_string()))?;
            let outcome = self.retire_in(&mut turn, &limits).await;
            turn.end().await;
            let may_pass = matches!(
                outcome,
                Err(OldMemberRemovalError::NoQuorum | OldMemberRemovalError::TooFewHealthyVoters { .. })
            );
            if !may_pass || began.elapsed() >= ELECTION.min(self.within) {
                return outcome;
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    async fn retire_in(&self, turn: &mut Turn<B::Lock>, limits: &Limits) -> Result<(), OldMemberRemovalError> {
        let survey = survey_under_lock(self.backend, turn, None, limits, ready(Ok(()))).await;
        let survey = survey
            .map_err(OldMemberRemovalError::Failed)?
            .ok_or(OldMemberRemovalError::NoQuorum)?;
        for id in old_member_ids_to_remove(&self.backend.list(&survey), &self.change.renewed)? {
            self.backend
                .retire(&survey, id)
                .await
                .map_err(OldMemberRemovalError::Failed)?;
        }
        Ok(())
    }
}
