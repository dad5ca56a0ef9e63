//! The cluster is taken off the servers that leave it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Backend, ClusterReconciler};
use crate::core::membership::server_removal::ServerRemovalDecision;
use crate::core::reconcile::cleanup::{Left, Members, Untouched, clean_up_servers};
use crate::core::reconcile::limits::Limits;
use crate::core::reconcile::ports::survey_under_lock;
use crate::core::reconcile::turn::Turn;

impl<B: Backend> ClusterReconciler<'_, B> {
    /// `votes`: whether members of the cluster may have a vote.
    pub(super) async fn remove(
        &self,
        vacating: &BTreeMap<String, ServerRemovalDecision>,
        votes: bool,
        look: &B::Observations,
    ) -> Vec<(String, Left)> {
        let decided = |decision: &ServerRemovalDecision| -> BTreeSet<String> {
            let decided = vacating.iter().filter(|(_, one)| *one == decision);
            decided.map(|(name, _)| name.clone()).collect()
        };
        let mut left = clean_up_servers(
            self.backend,
            &decided(&ServerRemovalDecision::CleanUpIfEmpty),
            Members::Refuse,
        )
        .await;
        let remains = decided(&ServerRemovalDecision::StopAndMoveDataAside);
        if !votes {
            left.extend(clean_up_servers(self.backend, &remains, Members::Take).await);
        } else if !remains.is_empty() {
            match self.unlisted(&remains).await {
                Ok((turn, unlisted)) => {
                    left.extend(clean_up_servers(self.backend, &unlisted, Members::Take).await);
                    turn.end().await;
                    let listed = remains.difference(&unlisted);
                    left.extend(listed.map(|name| (name.clone(), Left::Untouched(Untouched::ListedAgain))));
                }
                Err(why) => left.extend(remains.into_iter().map(|name| (name, Left::Untouched(why.clone())))),
            }
        }
        let mut leaving = self.fleet(look).leaving;
        for name in decided(&ServerRemovalDecision::SkipUnreachable) {
            if let Some(Err(why)) = leaving.remove(&name) {
                left.push((name, Left::Behind(why)));
            }
        }
        left
    }

    /// Waits for the cluster's lock, and looks at the member list again. Returns those of the servers whose members it still does not have.
    async fn unlisted(&self, servers: &BTreeSet<String>) -> Result<(Turn<B::Lock>, BTreeSet<String>), Untouched> {
        // Only the deadline ends the wait for a lock.
        let (deadline, stop) = (Instant::now() + self.within, CancellationToken::new());
        let mut turn = Turn::take(self.session, deadline).await.map_err(Untouched::Late)?;
        let survey = survey_under_lock(self.backend, &mut turn, None, &Limits { deadline, stop }, ready(Ok(()))).await;
        let Some(survey) = survey.map_err(Untouched::Lock)? else {
            turn.end().await;
            return Err(Untouched::NoQuorum);
        };
        let list = self.backend.list(&survey);
        let unlisted = servers.iter().filter(|name| list.member_id_on_server(name).is_none());
        Ok((turn, unlisted.cloned().collect()))
    }
}
