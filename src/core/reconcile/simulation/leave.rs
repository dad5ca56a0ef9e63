//! Performs the steps of a member's leaving on simulated servers. The loop is the one that ships: [`crate::core::reconcile::leave`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

use super::call::{Outcome, Why};
use super::etcd::{Simulation, Survey, Violation};
use super::machine::{Machine, Server, Servers};
use super::shared::Shared;
use super::turn::{Process, name, own_server, servers};
use crate::core::membership::leaving::{ClusterPlan, DeleteReason, LeaveDecision, LeavingRefusal};
use crate::core::membership::member_list::{MemberList, MemberListEntry};
use crate::core::membership::object_id::{TerraformObjectId, is_superseded_by_newer_object};
use crate::core::reconcile::leave::{Backend, DesiredState, RemoveMemberError, leave};
use crate::core::reconcile::limits::Limits;
use crate::core::reconcile::list_change::{Unconfirmed, until_confirmed};
use crate::core::reconcile::ports::{Admin, Fleet, RemoveMember, UnusedServers};
use crate::core::reconcile::turn::Lock;

pub(super) const DEADLINE: Duration = Duration::from_secs(300);

pub(super) struct Leave<'a> {
    pub simulation: &'a Shared,
    pub process: &'a Process,
    pub server: Server,
    /// The cluster as the member's state has it.
    pub servers: &'a Servers,
    /// The object of Terraform's that is deleted.
    pub object: &'a TerraformObjectId,
    pub limits: Limits,
}

impl Leave<'_> {
    /// Takes it out of its cluster, and off its server.
    pub(super) async fn run(&self, delete_reason: DeleteReason, cluster: ClusterPlan) -> Outcome {
        let desired = DesiredState {
            server: name(self.server),
            servers: self.servers.iter().copied().map(name).collect(),
            delete_reason,
            cluster,
        };
        match leave(self, &self.process.session, &desired, &self.limits).await {
            Ok(()) => Outcome::Done,
            Err(RemoveMemberError::Refused(refusal)) => Outcome::Failed(Why::Leaving(refusal)),
            Err(RemoveMemberError::Late(_)) => Outcome::Failed(Why::Late),
            Err(RemoveMemberError::Stopped) => Outcome::Stopped { runs: false },
            Err(RemoveMemberError::Superseded) => Outcome::Done,
            Err(RemoveMemberError::Step(why)) => Outcome::Failed(why),
        }
    }
}

impl Process {
    pub(super) fn limits(&self, within: Duration) -> Limits {
        Limits {
            deadline: Instant::now() + within,
            stop: self.stop.clone(),
        }
    }
}

impl Survey {
    /// The servers by the IDs of their members.
    pub(super) fn names(&self) -> BTreeMap<u64, String> {
        let names = self.list.iter().map(|(id, one)| (u64::from(*id), name(one.server)));
        names.collect()
    }

    /// The list as a state that has these servers sees it.
    pub(super) fn to_member_list(&self, servers: &Servers) -> MemberList {
        let entry = |(id, one): (&u32, &super::history::Listed)| MemberListEntry {
            id: u64::from(*id),
            server: Some(name(one.server)),
            server_is_in_state: servers.contains(&one.server),
            has_foreign_peer_url: false,
            is_voter: one.voter,
            has_started: one.started,
            is_healthy: self.healthy.contains_key(id) || self.connected.contains(id),
            minor_version: self.healthy.get(id).copied(),
        };
        MemberList {
            entries: self.list.iter().map(entry).collect(),
            own_id: self.own.map(u64::from),
            leader_id: self.leader.map(u64::from),
        }
    }
}

pub(super) struct HeldLock {
    simulation: Shared,
    history: usize,
    process: u32,
}

#[async_trait]
impl Lock for HeldLock {
    fn is_lost(&self) -> bool {
        !self.simulation.lock().has_lock(self.history, self.process)
    }

    async fn release(self) {
        self.simulation.moment().await;
        self.simulation.lock().give_lock_back(self.history, self.process);
    }
}

impl Shared {
    /// Asks etcd for a change of the member list. `ask` returns whether etcd made it. Now and then an answer is lost.
    pub(super) async fn until_listed<M: Future<Output = ()>>(
        &self,
        limits: &Limits,
        ask: impl Fn(&mut Simulation) -> Result<bool, Violation>,
        close_stale: impl Fn() -> M,
    ) -> Result<(), Why> {
        let made = AtomicBool::new(false);
        let request = || async {
            self.moment().await;
            let mut world = self.lock();
            let done = ask(&mut world).map_err(|violation| world.violated(violation))?;
            made.fetch_or(done, Ordering::Relaxed);
            (done && !world.chance.once_in(8)).then_some(()).ok_or(())
        };
        let is_listed = |_| async {
            (!self.lock().chance.once_in(8))
                .then(|| made.load(Ordering::Relaxed))
                .ok_or(())
        };
        until_confirmed(limits, request, is_listed, close_stale)
            .await
            .map_err(|error| match error {
                Unconfirmed::Stopped => Why::Stopped,
                Unconfirmed::Late(_) => Why::Late,
            })
    }

    /// Takes the lock of the cluster that was surveyed, or waits for it.
    pub(super) async fn take_lock(&self, process: &Process, survey: &Survey, limits: &Limits) -> Result<HeldLock, Why> {
        loop {
            self.moment().await;
            if self.lock().take_lock(survey.history, process.number) {
                return Ok(HeldLock {
                    simulation: self.clone(),
                    history: survey.history,
                    process: process.number,
                });
            }
            if Instant::now() >= limits.deadline {
                return Err(Why::Late);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

#[async_trait]
impl Admin for Leave<'_> {
    type Survey = Survey;
    type Lock = HeldLock;
    type Error = Why;

    /// Asked with a certificate that is borrowed from any server that has one.
    async fn survey(&self, own: Option<&str>) -> Result<Option<Survey>, Why> {
        self.simulation.moment().await;
        let world = self.simulation.lock();
        let mut asked = self.servers.iter().map(|server| &world.machines[*server]);
        if !asked.any(|machine| machine.up && machine.files.is_some()) {
            return Ok(None);
        }
        Ok(world.survey(self.servers, own_server(own)))
    }

    fn list(&self, survey: &Survey) -> MemberList {
        survey.to_member_list(self.servers)
    }

    async fn lock(&self, survey: &Survey, limits: &Limits) -> Result<HeldLock, Why> {
        self.simulation.take_lock(self.process, survey, limits).await
    }

    async fn compare(&self, survey: &Survey) -> Option<crate::core::membership::consistency::DataDivergence> {
        self.simulation.lock().compare(survey)
    }

    async fn move_leader(&self, survey: &Survey) {
        let leading = survey.own.filter(|_| survey.own == survey.leader);
        self.simulation.move_leader(survey, leading).await;
    }
}

#[async_trait]
impl RemoveMember for Leave<'_> {
    async fn remove(&self, survey: &Survey, id: u64) -> Result<(), Why> {
        let id = u32::try_from(id).unwrap_or(u32::MAX);
        self.simulation.lock().stop_joining(self.server);
        let remove = |world: &mut Simulation| {
            world.log_event(|| format!("s{} has {id} removed from {:?}", self.server, survey.list.keys()));
            let locked = world.has_lock(survey.history, self.process.number);
            if let Err(violation) = world.may_remove(survey.history, id, survey, locked) {
                world.violated(violation);
            }
            let owner = world.owners.get(&(survey.history, id, self.server)).cloned();
            let owner = owner.filter(|owner| !world.unrecorded.contains(owner));
            if survey.own == Some(id) && is_superseded_by_newer_object(Some(self.object), owner.as_ref()) {
                world.violated(format!(
                    "the member of s{} is removed for an object that it does not belong to",
                    self.server
                ));
            }
            Ok(world.remove(survey.history, id))
        };
        self.simulation.until_listed(&self.limits, remove, || async {}).await
    }
}

#[async_trait]
impl Fleet for Leave<'_> {
    async fn close_stale_connections(&self, _: Option<&Survey>) {}

    async fn unused_servers(&self, asked: &BTreeSet<String>) -> UnusedServers {
        self.simulation.moment().await;
        let world = self.simulation.lock();
        let holds_none = |machine: &Machine| {
            machine.up && (machine.left_running || (!machine.runs() && (machine.log.is_none() || machine.resting)))
        };
        let without = servers(asked)
            .into_iter()
            .filter(|one| holds_none(&world.machines[*one]));
        let without: Servers = without.collect();
        UnusedServers {
            rests: without.iter().any(|one| world.machines[*one].resting),
            servers: without.into_iter().map(name).collect(),
        }
    }
}

#[async_trait]
impl Backend for Leave<'_> {
    type Outcome = ();

    async fn connect(&self) -> Result<(), Why> {
        self.simulation.moment().await;
        Ok(())
    }

    fn report_wait(&self, refusal: &LeavingRefusal) {
        let mut world = self.simulation.lock();
        world.log_event(|| format!("s{} waits: {refusal:?}", self.server));
        if matches!(refusal, LeavingRefusal::OthersNotJoinedYet { .. }) {
            world.note("waited for a successor");
        }
    }

    /// Its own server was asked before, if it is up.
    async fn has_successor(&self, survey: Option<&Survey>) -> Result<bool, Why> {
        self.simulation.moment().await;
        if let Some(newest) = self.process.newest(self.server) {
            return Ok(newest != *self.object);
        }
        let mut world = self.simulation.lock();
        let Some((history, id)) = survey.and_then(|survey| Some((survey.history, survey.own?))) else {
            return Ok(false);
        };
        let known = world.histories[history].objects.get(&(id, self.server));
        let other = !world.machines[self.server].up && is_superseded_by_newer_object(Some(self.object), known);
        if other {
            world.note("left to the object that the cluster knows");
            world.left.insert(self.server);
        }
        Ok(other)
    }

    async fn check_removable(&self, _: bool) -> Result<(), Why> {
        Ok(())
    }

    async fn remove_from_server(&self, how: &LeaveDecision) -> Result<(), Why> {
        self.simulation.moment().await;
        let mut world = self.simulation.lock();
        world.log_event(|| format!("s{} off its server: {how:?}", self.server));
        if *how == LeaveDecision::LeaveRunning && world.machines[self.server].runs() {
            world.note("left running");
            world.machines[self.server].give_to(None);
            world.machines[self.server].left_running = true;
            // Its object is gone, so the delete of a deposed one takes the member from no other object.
            world.owners.retain(|_, owner| owner != self.object);
        } else if matches!(how, LeaveDecision::StopAndKeepData | LeaveDecision::LeaveRunning) {
            let everyone: BTreeSet<String> = self.servers.iter().copied().map(name).collect();
            let together = self.process.session.departures.all_leave(&everyone);
            world.note(if together { "stopped together" } else { "left to rest" });
            // No turn is taken for it: the member that has one may have looked before.
            world.faults += 1;
            rest(&mut world, self.server);
        } else {
            take_off(&mut world, self.server);
            let machine = &mut world.machines[self.server];
            machine.has_bootstrapped_marker |= machine.up && *how == LeaveDecision::RemoveAndStop;
        }
        Ok(())
    }
}

/// Stopped, with its data where it is.
fn rest(world: &mut Simulation, server: Server) {
    let machine = &mut world.machines[server];
    if machine.up {
        machine.rest();
    }
    world.unsettled = true;
}

/// A server that can't be reached is left as it is, with a warning.
fn take_off(world: &mut Simulation, server: Server) {
    if world.listed().contains(&server) {
        world.violated(format!("s{server} has left, and is in the member list"));
    }
    if world.machines[server].up {
        if let Err(violation) = world.may_take_data(server) {
            world.violated(violation);
        }
        world.machines[server].remove_member();
    }
}
