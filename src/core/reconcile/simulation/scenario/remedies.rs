//! The user follows the remedies. Once the faults have ended, that has to reach a healthy cluster within [`MOST_APPLIES`], if one member has whole
//! data. k3s has no recovery, so it needs the data of a quorum.
//!
//! The user knows the configuration, the state, the messages, and what a command that a message names prints. There is one exception: once a message
//! names a server with copied data, `mend_copies` takes from the simulation whose data that is, and which of the two members runs. A real message has
//! the first, and `systemctl` shows the second. Only the judge, in [`super::ending`], knows more.

use super::advice::{self, UserAction};
use super::{End, Stage, wipe};
use crate::core::membership::member::MemberRefusal;
use crate::core::membership::member_state::{MemberState, StartFailure};
use crate::core::membership::recovery::RecoveryRefusal;
use crate::core::membership::remedy::Remedy;
use crate::core::reconcile::recover::RecoveryError;
use crate::core::reconcile::simulation::call::Why;
use crate::core::reconcile::simulation::etcd::Violation;
use crate::core::reconcile::simulation::machine::{Process, Server, Servers};
use crate::core::reconcile::simulation::terraform::State;
use crate::core::reconcile::simulation::turn::servers;

const MOST_APPLIES: usize = 10;

/// Whether the `last` apply said to apply again for the restart of the `closed` members, and one of them fails `now`.
fn is_restart_refused_too(closed: &[String], last: &End, now: &End) -> bool {
    let (End::Refused(last), End::Refused(now)) = (last, now) else {
        return false;
    };
    let closed = servers(closed);
    last.iter()
        .any(|(_, why)| matches!(why, Why::Member(MemberRefusal::PeersMustRestartFirst(_))))
        && now.iter().any(|(at, _)| at.is_some_and(|at| closed.contains(&at)))
}

impl Stage {
    /// Applies until the cluster is healthy. Returns the first refusal that the user had to act on.
    pub(super) async fn follow_remedies(&mut self) -> Result<Option<End>, Violation> {
        let (until, mut first, mut last) = (self.applies.get() + MOST_APPLIES, None, End::Converged);
        for _ in 0..3 * MOST_APPLIES {
            self.wait()?;
            let (config, token) = (self.config.clone(), self.state.token());
            self.follow_warnings().await?;
            let end = self.apply_once().await?;
            if self.applies.get() > until {
                break;
            }
            self.log_event(|| format!("the user reads {end:?}"));
            let deeds = match &end {
                End::Converged | End::ConvergedAfter(_) => {
                    return Ok(first.or((token != self.state.token()).then_some(End::Refused(Vec::new()))));
                }
                End::PlanRefused(refused) => vec![(None, advice::actions_for_plan_refusal(*refused))],
                End::Refused(all) => all
                    .iter()
                    .map(|(at, why)| (*at, advice::actions_for_apply_error(why)))
                    .collect(),
            };
            let mut followed = Vec::new();
            for (server, deeds) in deeds {
                for deed in deeds {
                    if matches!(&deed, UserAction::PostponeJoins(closed) if !is_restart_refused_too(closed, &last, &end))
                    {
                        continue;
                    }
                    // Several errors may name the same remedy.
                    if !(matches!(deed, UserAction::Follow(_)) && followed.contains(&deed)) {
                        followed.push(deed.clone());
                        self.carry_out(deed, server).await?;
                    }
                }
            }
            if !config.has_same_desired_state(&self.config) || token != self.state.token() {
                first.get_or_insert(end.clone());
            }
            last = end;
        }
        Err(self.describe_dead_end(&last))
    }

    /// The state as a plan shows it.
    fn refreshed(&self) -> State {
        let mut state = self.state.clone();
        state.refresh(&mut self.simulation());
        state
    }

    /// What a plan says of a lost quorum, and of the data of the members that it refreshes.
    async fn follow_warnings(&mut self) -> Result<(), Violation> {
        for server in self.state.members() {
            self.mend_data(server).await?;
        }
        let Some(remedy) = self.state.way_to_quorum(&self.simulation()) else {
            self.remove_unknown_voters();
            return Ok(());
        };
        // `cluster-lost`: "If the configuration has further servers, apply first".
        if remedy == Remedy::RestoreFromSnapshot && !self.config.servers.is_subset(&self.state.servers()) {
            return Ok(());
        }
        if remedy.creates_new_cluster() {
            self.judge_recovery()?;
        }
        self.follow(&remedy).await
    }

    /// `unknown-voters`: "If such a member is gone for good, remove it with `etcdctl member remove`".
    fn remove_unknown_voters(&self) {
        let mut world = self.simulation();
        for (history, id, server) in self.state.unknown_voters(&world, &self.config.servers) {
            // The user logs in there, and sees whether a member is left.
            if world.machines[server].whole_log().is_none() {
                world.remove(history, id);
            }
        }
    }

    async fn mend_data(&mut self, server: Server) -> Result<(), Violation> {
        self.mend_copies(&[server].into()).await?;
        let Some(remedy) = self.state.way_to_data(&self.simulation(), server) else {
            return Ok(());
        };
        self.follow(&remedy).await
    }

    /// `refused` is the server that the message is about.
    async fn carry_out(&mut self, deed: UserAction, refused: Option<Server>) -> Result<(), Violation> {
        let server = refused.ok_or_else(|| format!("{deed:?} names no server"));
        match deed {
            UserAction::Follow(remedy) => self.follow(&remedy).await?,
            UserAction::MendData => self.mend_data(server?).await?,
            UserAction::Stop => self.simulation().machines[server?].end(Process::Stopped),
            UserAction::StartOthers => {
                let mut world = self.simulation();
                for server in self.state.servers() {
                    if world.machines[server].member_state(self.state.token().unwrap_or_default())
                        == MemberState::Stopped
                    {
                        world.start(server)?;
                    }
                }
            }
            UserAction::SetVersion(minor) => self.config.member_settings.minor = minor,
            UserAction::RevertVersion => {
                self.config.member_settings.minor = self
                    .refreshed()
                    .minor(refused)
                    .unwrap_or(self.config.member_settings.minor)
            }
            UserAction::RevertSettings => {
                let server = server?;
                // The user wrote these settings, and the error shows whether the member fails with them.
                let machine = self.simulation().machines[server].clone();
                if let Some(files) = machine.files.filter(|_| !machine.runs()) {
                    self.config.ports.insert(server, files.port);
                    self.config.member_settings.minor = files.minor;
                }
            }
            UserAction::KeepServers => {
                let removed = &(&self.state.servers() - &self.config.servers) | &self.state.members();
                self.config.servers.extend(&removed);
                self.config.members.extend(removed);
            }
            UserAction::KeepIfDown => {
                // The plan warns of a member that is down.
                let down = Some(server?).filter(|at| !self.simulation().machines[*at].runs());
                self.config.servers.extend(down);
                self.config.members.extend(down);
            }
            UserAction::RevertServers => self.revert_servers(),
            UserAction::DropEmptyServers => self.config.servers.clone_from(&self.config.members),
            UserAction::PostponeJoins(_) => {
                let new = &self.config.members - &self.state.members();
                self.config.servers.retain(|server| !new.contains(server));
                self.config.members.retain(|server| !new.contains(server));
            }
            UserAction::ForgetDeposed => self.state.remove_deposed(),
        }
        Ok(())
    }

    /// The user knows the previous port from an earlier configuration.
    fn revert_port(&mut self, server: Server) {
        let files = self.simulation().machines[server].files;
        self.config.ports.extend(files.map(|files| (server, files.port)));
    }

    fn revert_servers(&mut self) {
        let all = &self.state.servers() | &self.state.members();
        (self.config.servers, self.config.members) = (all.clone(), all);
        self.config.ports = self.state.ports();
    }

    /// The servers of the state are back already, so these are voters that it lacks. "If servers are permanently lost", the guide's recovery applies.
    async fn recover_if_voters_lost(&mut self, named: Servers) -> Result<(), Violation> {
        // The user logs in there, and sees whether a member is left.
        let is_lost = |server: &Server| self.simulation().machines[*server].whole_log().is_none();
        if self.simulation().k3s || !named.iter().all(is_lost) {
            return Ok(());
        }
        self.judge_recovery()?;
        self.recover_by_guide(self.state.servers(), named).await
    }

    async fn recover_by_guide(&mut self, survivors: Servers, lost: Servers) -> Result<(), Violation> {
        // The guide's command prints the commit index of a member that can read its log.
        let index = |server: &Server| self.simulation().machines[*server].whole_log().map(|log| log.length);
        let survivor = survivors.into_iter().max_by_key(index).ok_or("no survivor is named")?;
        let cannot_start = |one: &_| matches!(one, RecoveryRefusal::SurvivorCannotStart(_));
        match self.recover_from(survivor, lost).await? {
            // An apply corrects what keeps the survivor from starting.
            Ok(()) | Err(RecoveryError::Survivor(_)) => {}
            Err(RecoveryError::Refused(all)) if all.values().flatten().all(cannot_start) => {}
            Err(obstacle) => return Err(format!("the advised recovery fails: {obstacle:?}")),
        }
        Ok(())
    }

    async fn follow(&mut self, remedy: &Remedy) -> Result<(), Violation> {
        self.log_event(|| format!("the user follows {remedy:?}"));
        match remedy {
            Remedy::RepairMember {
                server,
                cause: StartFailure::ExitsForUnknownReason,
            } => servers([server]).into_iter().for_each(|at| self.revert_port(at)),
            // All servers are back and connected, and the configuration has no option that stops a member.
            Remedy::ApplyToStartMembers | Remedy::RepairPeerConnections | Remedy::RepairMember { .. } => {}
            Remedy::BringServersBack { servers: named } => self.recover_if_voters_lost(servers(named)).await?,
            Remedy::AddMemberResources => self.config.members.clone_from(&self.config.servers),
            Remedy::PostponeRemoval => {
                self.revert_servers();
                self.mend_others_first().await?;
            }
            Remedy::ReplaceMember { server, .. } => {
                for server in &servers([server]) & &self.config.members {
                    self.replace(server, "member that can't start replaced").await?;
                }
            }
            Remedy::MoveDataAsideByHand { server, .. } => servers([server])
                .into_iter()
                .for_each(|at| wipe(&mut self.simulation(), at)),
            Remedy::RecoverFromSurvivor {
                survivors,
                lost_servers,
                ..
            } => self.recover_by_guide(servers(survivors), servers(lost_servers)).await?,
            Remedy::RaiseQuota { .. } => {
                self.simulation().note("quota raised");
                self.config.member_settings.options += 1;
            }
            Remedy::RotateCas => {
                // "Change nothing else." The first and the last step restart the members.
                let desired = self.config.clone();
                self.revert_servers();
                self.config.members = self.refreshed().members();
                self.config.servers.clone_from(&self.config.members);
                for restarts in [1, 0, 1] {
                    self.config.member_settings.options += restarts;
                    self.applies.set(self.applies.get() + usize::from(restarts == 0));
                    match self.apply_once().await? {
                        End::Refused(failed) if !failed.is_empty() => return Ok(()),
                        End::PlanRefused(_) => return Ok(()),
                        _ => self.wait()?,
                    }
                }
                self.simulation().note("CAs rotated");
                self.state.lacks_keys = false;
                (self.config.servers, self.config.members) = (desired.servers, desired.members);
            }
            // The user has no snapshot, and no story raises the alarm.
            Remedy::RestoreFromSnapshot | Remedy::RestoreFromDatabaseFile { .. } | Remedy::StopCorruptMember { .. } => {
            }
        }
        Ok(())
    }
}
