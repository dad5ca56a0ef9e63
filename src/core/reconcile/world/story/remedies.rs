//! The user follows the remedies. Once the faults have ended, that has to reach a healthy cluster within [`MOST_APPLIES`], if one member has whole
//! data. k3s and adopted clusters have no recovery, so they need the data of a quorum.

use std::collections::BTreeMap;

use super::{End, SERVERS, Stage, wipe};
use crate::core::membership::k3s::NotNow;
use crate::core::membership::leaving::LeavingRefusal;
use crate::core::membership::member::MemberRefusal;
use crate::core::membership::recovery::RecoveryRefusal;
use crate::core::membership::remedy::Remedy;
use crate::core::membership::standing::Standing;
use crate::core::reconcile::recover::Obstacle;
use crate::core::reconcile::world::call::Why;
use crate::core::reconcile::world::etcd::Violation;
use crate::core::reconcile::world::machine::{Server, Servers};
use crate::core::reconcile::world::terraform::PlanRefused;
use crate::core::reconcile::world::turn::{name, servers};

const MOST_APPLIES: usize = 10;

impl Stage {
    /// Whether the remedies have to lead out.
    pub(super) fn has_way_out(&self) -> bool {
        let can_recover = !self.world().k3s && !self.adopted;
        self.can_live() || (can_recover && self.survivor(&self.state.servers()).is_some())
    }

    /// The listed member among these that has the most of the log, as the guide has the user choose it.
    fn survivor(&self, among: &Servers) -> Option<Server> {
        let world = self.world();
        let length = |server: Server| {
            let log = world.machines[server].whole_log()?;
            let of = &world.histories[log.history];
            let is_member = of.list().get(&log.id).is_some_and(|own| own.server == server);
            (of.led && !of.over && is_member && log.length > 0).then_some((log.length, server))
        };
        among
            .iter()
            .filter_map(|server| length(*server))
            .max()
            .map(|(_, server)| server)
    }

    /// Applies until the cluster is healthy. Returns the first refusal that the user had to act on.
    pub(super) async fn follow_remedies(&mut self) -> Result<Option<End>, Violation> {
        let (until, mut first, mut last) = (self.applies.get() + MOST_APPLIES, None, None);
        for _ in 0..3 * MOST_APPLIES {
            self.wait()?;
            let (config, token) = (self.config.clone(), self.state.token());
            self.follow_warnings(last.is_some() && config.asks_the_same(&self.as_it_was()))
                .await?;
            let end = match self.apply_once().await? {
                End::Converged if self.applies.get() <= until => {
                    return Ok(first.or((token != self.state.token()).then_some(End::Refused(Vec::new()))));
                }
                end if self.applies.get() > until => {
                    return Err(format!("the remedies take too long: {last:?}, {end:?}"));
                }
                End::Refused(failed) if failed.is_empty() => End::Refused(failed),
                end => {
                    self.follow(&end, last.as_ref() == Some(&end)).await?;
                    last = Some(end.clone());
                    end
                }
            };
            if !config.asks_the_same(&self.config) || token != self.state.token() {
                first.get_or_insert(end);
            }
        }
        Err(format!("the remedies lead in a circle: {last:?}"))
    }

    fn standings(&self) -> BTreeMap<String, Standing> {
        let (world, token) = (self.world(), self.state.token().unwrap_or_default());
        let standing = |server: Server| (name(server), world.machines[server].standing(token));
        self.state.servers().into_iter().map(standing).collect()
    }

    /// What a plan says of a lost quorum, and of damaged or copied data. `has_tried`: an apply with all members has failed already.
    async fn follow_warnings(&mut self, has_tried: bool) -> Result<(), Violation> {
        self.mend_copies().await?;
        let standings = self.standings();
        if !standings.values().any(|standing| *standing == Standing::Serves) {
            return match Remedy::for_quorum("main", "/data", &standings) {
                Remedy::Recover { survivors, .. } if !self.can_live() => {
                    self.follow_recovery(&servers(&survivors), false).await
                }
                // Members that the list no longer has look like votes. The refusals of the apply point to a recovery then.
                _ if has_tried && !self.can_live() => self.follow_recovery(&self.state.servers(), true).await,
                _ => Ok(()),
            };
        }
        let damaged = standings
            .into_iter()
            .filter(|(_, standing)| standing.has_damaged_files());
        for server in servers(&damaged.map(|(name, _)| name).collect::<Vec<_>>()) {
            if self.state.members().contains(&server) && self.config.members.contains(&server) {
                self.replace(server, "member that can't start replaced").await?;
            } else if self.config.members.contains(&server) {
                // `Remedy::MoveAway`.
                wipe(&mut self.world(), server);
            }
        }
        Ok(())
    }

    /// `may_move`: the user may have to move data by hand, as `RecoveryRefusal::Quorum` says. A recovery that a plan has advised needs no such step.
    async fn follow_recovery(&mut self, among: &Servers, may_move: bool) -> Result<(), Violation> {
        let Some(survivor) = self.survivor(among) else {
            return Ok(());
        };
        let mut outcome = self.recover_from(survivor).await?;
        let is_quorum = |refusal: &RecoveryRefusal| matches!(refusal, RecoveryRefusal::Quorum { .. });
        if may_move && matches!(&outcome, Err(Obstacle::Refused(all)) if all.values().flatten().any(is_quorum)) {
            self.world().note("data moved by hand");
            for other in self.state.servers().into_iter().filter(|other| *other != survivor) {
                wipe(&mut self.world(), other);
            }
            outcome = self.recover_from(survivor).await?;
        }
        match outcome {
            Ok(()) => Ok(()),
            // An apply repairs its files.
            Err(Obstacle::Survivor(_)) => Ok(()),
            Err(Obstacle::Refused(all))
                if all
                    .values()
                    .flatten()
                    .all(|one| matches!(one, RecoveryRefusal::SurvivorCannotStart(_))) =>
            {
                Ok(())
            }
            Err(obstacle) => Err(format!("the advised recovery fails: {obstacle:?}")),
        }
    }

    /// Does what the messages say. `again`: the last apply ended the same way.
    async fn follow(&mut self, end: &End, again: bool) -> Result<(), Violation> {
        self.tell(|| format!("the user reads {end:?}"));
        let failed = match end {
            End::PlanRefused(PlanRefused::Join(refusal)) => return self.follow_remedy(&refusal.remedy()).await,
            // An upgrade has begun, and can't be taken back. So the change of the servers comes second.
            End::PlanRefused(PlanRefused::TwoApplies) if again => {
                self.config = self.as_it_was();
                return Ok(());
            }
            End::PlanRefused(PlanRefused::Version | PlanRefused::TwoApplies) => {
                self.revert_version();
                return Ok(());
            }
            End::PlanRefused(PlanRefused::AllServersReplaced | PlanRefused::OlderState) => {
                self.config = self.as_it_was();
                return Ok(());
            }
            End::Refused(failed) => failed,
            End::Converged | End::ConvergedAfter(_) => return Ok(()),
        };
        for (_, why) in failed {
            match why {
                Why::Join(refusal) => return self.follow_remedy(&refusal.remedy()).await,
                Why::Member(
                    MemberRefusal::JoinFirst { blocks_join: true, .. }
                    | MemberRefusal::JoinsApart { .. }
                    | MemberRefusal::Skew { .. }
                    | MemberRefusal::Version { .. },
                ) => self.revert_version(),
                Why::Leaving(LeavingRefusal::LastOne) if self.state.has_deposed() => self.state.remove_deposed(),
                // These say to apply again first.
                Why::Member(MemberRefusal::JoinFirst { .. } | MemberRefusal::K3s(NotNow::InDoubt))
                | Why::Pairs
                | Why::Late
                | Why::Halted
                    if !again => {}
                // The plan that follows says what is wrong with its data.
                Why::NotStarted | Why::EndedWhileStarting | Why::Member(MemberRefusal::Copied) if !again => {}
                // All others say to bring members back, or to put their servers back.
                _ => self.config = self.as_it_was(),
            }
        }
        if again {
            self.mend_others_first().await?;
        }
        Ok(())
    }

    async fn follow_remedy(&mut self, remedy: &Remedy) -> Result<(), Violation> {
        match remedy {
            Remedy::RaiseQuota { .. } => {
                self.world().note("quota raised");
                self.config.wanted.options += 1;
            }
            Remedy::RotateCas => {
                // "Change nothing else." The first and the last step restart the members.
                let desired = self.config.clone();
                self.config = self.as_it_was();
                self.config.members = &self.config.members & &self.refreshed_members();
                self.config.servers.clone_from(&self.config.members);
                for restarts in [1, 0, 1] {
                    self.config.wanted.options += restarts;
                    self.applies.set(self.applies.get() + usize::from(restarts == 0));
                    match self.apply_once().await? {
                        End::Refused(failed) if !failed.is_empty() => return Ok(()),
                        End::PlanRefused(_) => return Ok(()),
                        _ => self.wait()?,
                    }
                }
                self.world().note("CAs rotated");
                self.state.lacks_keys = false;
                (self.config.servers, self.config.members) = (desired.servers, desired.members);
            }
            other => return Err(format!("a join is refused with {other:?}")),
        }
        Ok(())
    }

    fn refreshed_members(&self) -> Servers {
        let world = self.world();
        let members = self.state.members().into_iter();
        members.filter(|server| !world.machines[*server].is_empty()).collect()
    }

    /// The version that the members' data has.
    fn revert_version(&mut self) {
        let minor = {
            let world = self.world();
            let listed = world.listed().into_iter().map(|server| &world.machines[server]);
            let with_data = listed.filter(|machine| machine.whole_log().is_some());
            with_data
                .filter_map(|machine| Some(machine.files_run().or(machine.files)?.minor))
                .max()
        };
        self.config.wanted.minor = minor.unwrap_or(self.config.wanted.minor);
    }

    /// The configuration with all members back, at the ports that they had.
    fn as_it_was(&self) -> super::Config {
        let (world, mut config) = (self.world(), self.config.clone());
        let holds_member = |server: &Server| {
            world.machines[*server]
                .log
                .is_some_and(|log| !world.histories[log.history].over)
        };
        let mut all: Servers = (0..SERVERS).filter(holds_member).collect();
        all.extend(
            world
                .listed()
                .into_iter()
                .chain(self.state.members())
                .chain(self.state.servers()),
        );
        config.ports = self.state.ports();
        // Options that stopped a member are mended before its port changes, as `MemberRefusal::StartedOnly` advises.
        for server in all.iter().filter(|server| !world.machines[**server].runs()) {
            if let Some(files) = world.machines[*server].files {
                config.ports.insert(*server, files.port);
            }
        }
        (config.servers, config.members) = (all.clone(), all);
        config
    }
}
