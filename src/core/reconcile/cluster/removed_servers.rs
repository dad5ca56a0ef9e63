//! Cleans up the servers that are removed from a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Backend, ClusterReconciler};
use crate::membership::server_removal::ServerRemovalDecision;
use crate::reconcile::backend_traits::survey_members_under_cluster_lock;
use crate::reconcile::call_limits::DeadlineAndCancellation;
use crate::reconcile::cleanup::{CleanupOutcome, CleanupSkipReason, LeftoverMemberPolicy, clean_up_servers};
use crate::reconcile::cluster_change_turn::ClusterChangeTurn;

impl<B: Backend> ClusterReconciler<'_, B> {
    /// Cleans up each removed server as was decided, and returns the outcomes. `votes` is true if members of the
    /// cluster may be voters, in which case a leftover member is stopped only under the cluster's lock.
    pub(super) async fn clean_up_removed_servers(
        &self,
        removals: &BTreeMap<String, ServerRemovalDecision>,
        votes: bool,
        observations: &B::RawServerObservations,
    ) -> Vec<(String, CleanupOutcome)> {
        let decided = |decision: &ServerRemovalDecision| -> BTreeSet<String> {
            let decided = removals.iter().filter(|(_, one)| *one == decision);
            decided.map(|(name, _)| name.clone()).collect()
        };
        let mut left = clean_up_servers(
            self.backend,
            &decided(&ServerRemovalDecision::CleanUpUnlessMemberAppears),
            LeftoverMemberPolicy::RefuseIfRunningOrHasData,
        )
        .await;
        let remains = decided(&ServerRemovalDecision::StopAndMoveDataAside);
        if !votes {
            left.extend(clean_up_servers(self.backend, &remains, LeftoverMemberPolicy::StopAndMoveDataAside).await);
        } else if !remains.is_empty() {
            match self.lock_and_recheck_members_are_removed(&remains).await {
                Ok((turn, unlisted)) => {
                    left.extend(
                        clean_up_servers(self.backend, &unlisted, LeftoverMemberPolicy::StopAndMoveDataAside).await,
                    );
                    turn.release().await;
                    let listed = remains.difference(&unlisted);
                    left.extend(listed.map(|name| {
                        (
                            name.clone(),
                            CleanupOutcome::Skipped(CleanupSkipReason::MemberAddedAgainByOtherRun),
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
        let mut leaving = self.parse_and_mark_other_cluster_servers(observations).removed_servers;
        for name in decided(&ServerRemovalDecision::SkipUnreachable) {
            if let Some(Err(why)) = leaving.remove(&name) {
                left.push((name, CleanupOutcome::Unreachable(why)));
            }
        }
        left
    }

    /// Takes the cluster's lock, and reads the member list again. Returns the turn that holds the lock, and those of
    /// `servers` whose members are still not in the list.
    async fn lock_and_recheck_members_are_removed(
        &self,
        servers: &BTreeSet<String>,
    ) -> Result<(ClusterChangeTurn<B::Lock>, BTreeSet<String>), CleanupSkipReason> {
        // Only the deadline ends the wait for a lock.
        let deadline = Instant::now() + self.lock_timeout;
        let stop_token = CancellationToken::new();
        let mut turn = ClusterChangeTurn::wait_and_take(self.session, deadline)
            .await
            .map_err(CleanupSkipReason::TimedOutWaitingForTurn)?;
        let survey = survey_members_under_cluster_lock(
            self.backend,
            &mut turn,
            None,
            &DeadlineAndCancellation { deadline, stop_token },
            ready(Ok(())),
        )
        .await;
        let Some(survey) = survey.map_err(CleanupSkipReason::ClusterLockFailed)? else {
            turn.release().await;
            return Err(CleanupSkipReason::NoQuorum);
        };
        let list = self.backend.member_list(&survey);
        let unlisted = servers.iter().filter(|name| list.member_id_on_server(name).is_none());
        Ok((turn, unlisted.cloned().collect()))
    }
}
