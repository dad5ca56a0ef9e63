//! Cleans up the servers that are removed from a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Backend, ClusterReconciler};
use crate::membership::server_removal::ServerRemovalDecision;
use crate::reconcile::cleanup::{CleanupOutcome, CleanupSkipReason, LeftoverMemberPolicy, clean_up_servers};
use crate::reconcile::limits::CallLimits;
use crate::reconcile::ports::survey_under_lock;
use crate::reconcile::turn::Turn;

impl<B: Backend> ClusterReconciler<'_, B> {
    /// Cleans up each removed server as was decided, and returns the outcomes. `votes` is true if members of the
    /// cluster may be voters, in which case a leftover member is stopped only under the cluster's lock.
    pub(super) async fn clean_up_removed_servers(
        &self,
        removals: &BTreeMap<String, ServerRemovalDecision>,
        votes: bool,
        observations: &B::Observations,
    ) -> Vec<(String, CleanupOutcome)> {
        let decided = |decision: &ServerRemovalDecision| -> BTreeSet<String> {
            let decided = removals.iter().filter(|(_, one)| *one == decision);
            decided.map(|(name, _)| name.clone()).collect()
        };
        let mut left = clean_up_servers(
            self.backend,
            &decided(&ServerRemovalDecision::CleanUpIfEmpty),
            LeftoverMemberPolicy::RefuseIfRunningOrHasData,
        )
        .await;
        let remains = decided(&ServerRemovalDecision::StopAndMoveDataAside);
        if !votes {
            left.extend(clean_up_servers(self.backend, &remains, LeftoverMemberPolicy::StopAndMoveDataAside).await);
        } else if !remains.is_empty() {
            match self.lock_and_find_unlisted(&remains).await {
                Ok((turn, unlisted)) => {
                    left.extend(
                        clean_up_servers(self.backend, &unlisted, LeftoverMemberPolicy::StopAndMoveDataAside).await,
                    );
                    turn.end().await;
                    let listed = remains.difference(&unlisted);
                    left.extend(listed.map(|name| {
                        (
                            name.clone(),
                            CleanupOutcome::Skipped(CleanupSkipReason::MemberAddedAgain),
                        )
                    }));
                }
                Err(why) => left.extend(
                    remains
                        .into_iter()
                        .map(|name| (name, CleanupOutcome::Skipped(why.clone()))),
                ),
            }
        }
        let mut leaving = self.observed_fleet(observations).removed_servers;
        for name in decided(&ServerRemovalDecision::SkipUnreachable) {
            if let Some(Err(why)) = leaving.remove(&name) {
                left.push((name, CleanupOutcome::Unreachable(why)));
            }
        }
        left
    }

    /// Takes the cluster's lock, and reads the member list again. Returns the turn that holds the lock, and those of
    /// `servers` whose members are still not in the list.
    async fn lock_and_find_unlisted(
        &self,
        servers: &BTreeSet<String>,
    ) -> Result<(Turn<B::Lock>, BTreeSet<String>), CleanupSkipReason> {
        // Only the deadline ends the wait for a lock.
        let (deadline, stop_token) = (Instant::now() + self.lock_timeout, CancellationToken::new());
        let mut turn = Turn::take(self.session, deadline)
            .await
            .map_err(CleanupSkipReason::TurnTimedOut)?;
        let survey = survey_under_lock(
            self.backend,
            &mut turn,
            None,
            &CallLimits { deadline, stop_token },
            ready(Ok(())),
        )
        .await;
        let Some(survey) = survey.map_err(CleanupSkipReason::LockFailed)? else {
            turn.end().await;
            return Err(CleanupSkipReason::NoQuorum);
        };
        let list = self.backend.member_list(&survey);
        let unlisted = servers.iter().filter(|name| list.member_id_on_server(name).is_none());
        Ok((turn, unlisted.cloned().collect()))
    }
}
