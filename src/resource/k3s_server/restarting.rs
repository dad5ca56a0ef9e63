//! What runs is restarted: in its turn if a quorum answers. Without one, what a restart can mend is mended at once.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::bring_up::{BringUp, Next};
use super::errors::BringUpError;
use super::install::{self, Installed, Permit};
use crate::host::{Host, Script};
use crate::membership::k3s::{Other, Restart, makes_quorum, restart};
use crate::reconcile::session::Restarting;
use crate::shared::k3s::{directory, etcd_client};
use crate::shared::members::hand_over::hand_over;
use crate::shared::members::turn::Turn;
use crate::shared::servers::each::on_each;

const QUESTION: Duration = Duration::from_secs(15);

impl BringUp<'_> {
    /// What changed needs a restart, which waits for its turn and for the others' health.
    pub(super) async fn restart(
        &self,
        host: &Host,
        (binary, seen): (&str, &Installed),
        turn: &mut Turn,
        waiting: Option<&Restarting>,
        moved: &mut bool,
    ) -> Result<Next, BringUpError> {
        if let Some(failed) = waiting.and_then(Restarting::failed) {
            return Err(self.not_now(format!(
                "{failed} did not come back from its own restart, and one at a time is enough"
            )));
        }
        if self.translation.is_some() {
            let tls = etcd_client::borrowed(self.connections, &self.server.cluster, &self.server.server).await;
            let Some(survey) = self.survey(tls.as_ref()).await else {
                // Without valid certificates no quorum can answer, and only a restart brings them.
                return match seen.ended.is_empty() {
                    true => {
                        self.yield_or("no server of the cluster answers as one whose etcd has a leader")
                            .await
                    }
                    false => self.begin_without_quorum(host, binary).await,
                };
            };
            let Some(survey) = self.locked(survey, tls.as_ref(), turn).await? else {
                return Ok(Next::Yield);
            };
            if let Some(next) = self.unlisted((host, seen), &survey, tls.as_ref(), turn).await? {
                return Ok(next);
            }
            let (_, others) = self.standing(&survey);
            let others_wait = waiting.is_some_and(Restarting::others_wait);
            match restart(others, survey.list.leads(), others_wait, *moved) {
                Restart::Now => {}
                Restart::LetOthersFirst => return Ok(Next::Yield),
                Restart::MoveLeader => {
                    *moved = true;
                    if let Some(etcd_client) = self.etcd_client(tls.as_ref())
                        && let Err(error) = hand_over(&etcd_client, &survey).await
                    {
                        // It costs an election and nothing more.
                        tracing::debug!(%error, "the leader could not be moved");
                    }
                    return Ok(Next::Again);
                }
                // The others may be silent for the same reason.
                Restart::Refuse(_) if !seen.ended.is_empty() && self.others().await.contains(&Other::Expired) => {
                    return self.begin_without_quorum(host, binary).await;
                }
                Restart::Refuse(why) => return self.yield_or(&why.to_string()).await,
            }
        }
        let outcome = async {
            self.begin(host, binary, None, &Permit::None).await?;
            self.until_ready(host).await?;
            match self.translation {
                Some(_) => self.until_voter(host, None).await,
                None => Ok(Next::Done),
            }
        };
        let outcome = outcome.await;
        if let (Err(_), Some(waiting)) = (&outcome, waiting) {
            waiting.fail();
        }
        outcome
    }

    /// Starts it with its data while no quorum answers. The last one that makes the quorum waits for it.
    pub(super) async fn begin_without_quorum(&self, host: &Host, binary: &str) -> Result<Next, BringUpError> {
        if self.in_doubt.load(Ordering::Relaxed) {
            let why = "the cluster has a quorum, and most of its members did not give the same member list in time";
            return self.yield_or(why).await;
        }
        self.begin(host, binary, None, &Permit::None).await?;
        if !makes_quorum(self.server.cluster.servers.len(), &self.others().await) {
            let script = Script::new("noting that k3s was started")
                .set("etc", directory(&self.server.cluster.name))
                .line("rm -f \"$etc/restart-pending\"");
            host.run_checked(&script).await?;
            return Ok(Next::Done);
        }
        self.until_ready(host).await?;
        self.until_voter(host, None).await
    }

    /// The other servers that were reached and have k3s.
    async fn others(&self) -> Vec<Other> {
        let servers = &self.server.cluster.servers;
        let looked = on_each(self.connections, servers, QUESTION, false, |_, host| async move {
            install::look(&host, self.server, "").await
        })
        .await;
        let others = { looked.iter() }.filter(|(name, _)| **name != self.server.server);
        let there = others.filter_map(|(_, seen)| seen.as_ref().ok().filter(|seen| !seen.is_nothing()));
        let how = |seen: &Installed| match (seen.runs(), seen.ended.is_empty()) {
            (false, _) => Other::Stopped,
            (true, false) => Other::Expired,
            (true, true) => Other::Well,
        };
        there.map(how).collect()
    }
}
