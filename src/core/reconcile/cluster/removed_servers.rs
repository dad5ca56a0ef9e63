//! Cleans up the servers that are removed from a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Backend, ClusterReconciler};
use crate::membership::servers::removal::ServerRemovalDecision;
use crate::reconcile::backend_traits::survey_members_under_cluster_lock;
use crate::reconcile::call_limits::DeadlineAndCancellation;
use crate::reconcile::cleanup::{
    CleanupOutcome, CleanupSkipReason, LeftoverMemberPolicy, clean_up_servers, clean_up_vacated_servers,
};
use crate::reconcile::cluster_change_turn::ClusterChangeTurn;

impl<B: Backend> ClusterReconciler<'_, B> {
    /// Cleans up each removed server as was decided, and returns the outcomes. `may_have_voters` is true if members of
    /// the cluster may be voters, in which case a leftover member is stopped only under the cluster's lock.
    pub(super) async fn clean_up_removed_servers(
        &self,
        removals: &BTreeMap<String, ServerRemovalDecision>,
        may_have_voters: bool,
        observations: &B::RawServerObservations,
    ) -> Vec<(String, CleanupOutcome)> {
        let servers_with = |decision: &ServerRemovalDecision| -> BTreeSet<String> {
            removals.iter().filter(|(_, removal)| *removal == decision).map(|(name, _)| name.clone()).collect()
        };
        let mut outcomes = clean_up_vacated_servers(
            self.backend,
            &servers_with(&ServerRemovalDecision::CleanUpUnlessMemberAppears),
            LeftoverMemberPolicy::RefuseIfRunningOrHasData,
        )
        .await;

        let with_leftovers = servers_with(&ServerRemovalDecision::StopAndMoveDataAside);
        if !may_have_voters {
            outcomes.extend(
                clean_up_servers(self.backend, &with_leftovers, LeftoverMemberPolicy::StopAndMoveDataAside).await,
            );
        } else if !with_leftovers.is_empty() {
            outcomes.extend(self.stop_unlisted_members(&with_leftovers).await);
        }

        let mut removed_servers = self.parse_and_mark_other_cluster_servers(observations).removed_servers;
        for name in servers_with(&ServerRemovalDecision::SkipUnreachable) {
            if let Some(Err(reason)) = removed_servers.remove(&name) {
                outcomes.push((name, CleanupOutcome::Unreachable(reason)));
            }
        }
        // Terraform deletes a machine before it updates the cluster. A vacated one has nothing that is worth a warning.
        let vacated = self.session.member_changes.vacated_servers();
        outcomes
            .retain(|(name, outcome)| !(vacated.contains(name) && matches!(outcome, CleanupOutcome::Unreachable(_))));
        outcomes
    }

    /// Cleans up servers with leftover members under the cluster's lock, unless those members are listed again.
    async fn stop_unlisted_members(&self, servers: &BTreeSet<String>) -> Vec<(String, CleanupOutcome)> {
        let skip = |name: &String, reason| (name.clone(), CleanupOutcome::Skipped(reason));
        let (turn, unlisted) = match self.lock_and_recheck_members_are_removed(servers).await {
            Ok(turn_and_servers) => turn_and_servers,
            Err(reason) => return servers.iter().map(|name| skip(name, reason.clone())).collect(),
        };
        let mut outcomes =
            clean_up_vacated_servers(self.backend, &unlisted, LeftoverMemberPolicy::StopAndMoveDataAside).await;
        turn.release().await;
        for name in servers.difference(&unlisted) {
            outcomes.push(skip(name, CleanupSkipReason::MemberAddedAgainByOtherRun));
        }
        outcomes
    }

    /// Takes the cluster's lock, and reads the member list again. Returns the turn that holds the lock, and those of
    /// `servers` whose members are still not in the list.
    async fn lock_and_recheck_members_are_removed(
        &self,
        servers: &BTreeSet<String>,
    ) -> Result<(ClusterChangeTurn<B::Lock>, BTreeSet<String>), CleanupSkipReason> {
        // Only the deadline ends the wait for a lock.
        let deadline = (Instant::now() + self.lock_timeout).into();
        let stop_token = CancellationToken::new();
        let mut turn = ClusterChangeTurn::wait_and_take(self.session, &deadline)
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
        let survey = survey.map_err(|error| CleanupSkipReason::ClusterLockFailed(error.to_string()))?;
        let Some(survey) = survey else {
            turn.release().await;
            return Err(CleanupSkipReason::NoQuorum);
        };
        let list = self.backend.member_list(&survey);
        let unlisted = servers.iter().filter(|name| list.member_id_on_server(name).is_none());
        Ok((turn, unlisted.cloned().collect()))
    }
}
