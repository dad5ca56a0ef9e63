//! The calls of one run, as many at once as Terraform may make.

use std::cell::RefCell;

use futures::stream::{FuturesUnordered, StreamExt as _};

use super::super::call::Outcome;
use super::super::leave::{self, Leave};
use super::super::shared::Shared;
use super::super::turn::{Process, name};
use super::{ActiveCall, Delete, Made, Planned, Run};
use crate::core::membership::leaving::{ClusterPlan, DeleteReason};
use crate::core::membership::member_state::OtherClusterServers;
use crate::core::membership::object_id::is_superseded_by_newer_object;

/// Terraform plans so many members at once that it comes to their cluster in time.
const SEVERAL: usize = 4;

impl Run {
    /// Begins with one of the calls that may begin.
    fn begin(&mut self, world: &Shared) -> Option<(usize, Process, Planned)> {
        let ready: Vec<usize> = (0..self.todo.len())
            .filter(|at| self.may_begin(&self.todo[*at]))
            .collect();
        if ready.is_empty() || self.active.len() >= self.parallelism {
            return None;
        }
        let at = world.lock().chance.below(ready.len());
        let mut planned = self.todo.remove(ready[at]);
        let (active_call, server) = match &mut planned {
            Planned::Delete(delete) => (ActiveCall::Delete(delete.server, delete.orphan), Some(delete.server)),
            Planned::Cluster(_) => (ActiveCall::Cluster, None),
            Planned::Up(server, up, planned) => {
                // Fill in the founders, which the plan did not know yet.
                if let Some(cluster) = &self.state.cluster {
                    up.initial_members.clone_from(&cluster.initial_members);
                    planned.initial_members.clone_from(&cluster.initial_members);
                }
                if self.creates_first.contains(server)
                    && let Some(before) = self.state.members.remove(server)
                {
                    self.state.deposed.push((*server, before));
                }
                (ActiveCall::Up, Some(*server))
            }
        };
        self.next += 1;
        self.active.insert(self.next, active_call);
        Some((
            self.next,
            self.processes[self.process_index_for(server)].clone(),
            planned,
        ))
    }

    /// Makes all calls, as many at once as Terraform may.
    pub(crate) async fn drive(run: &RefCell<Self>, world: &Shared) {
        let mut calls = FuturesUnordered::new();
        loop {
            loop {
                let begun = run.borrow_mut().begin(world);
                let Some((number, process, planned)) = begun else { break };
                let plan = run.borrow().cluster_plan(&process, world);
                let token = run.borrow().token;
                calls.push(async move { (number, make(planned, &process, world, plan, token).await) });
            }
            let Some((number, (made, outcome))) = calls.next().await else {
                return;
            };
            let mut run = run.borrow_mut();
            run.active.remove(&number);
            run.conclude(made, outcome, &mut world.lock());
        }
    }

    /// The plan for the cluster when a member's delete was planned. Only the process that plans the cluster learns of it. With a low `-parallelism` it does
    /// so later.
    fn cluster_plan(&self, process: &Process, world: &Shared) -> ClusterPlan {
        let late = self.parallelism < SEVERAL && !self.destroys && world.lock().chance.once_in(2);
        match self.after {
            Some(_) if process.number == self.processes[0].number && !late => ClusterPlan::Stays,
            None if !late => ClusterPlan::MayBeDestroyed,
            _ => ClusterPlan::Unknown,
        }
    }
}

impl Delete {
    fn strangers(&self, world: &Shared, token: u32) -> OtherClusterServers {
        let world = world.lock();
        let standing = |server: &usize| (name(*server), world.machines[*server].member_state(token));
        OtherClusterServers::from_member_states(&self.servers.iter().map(standing).collect())
    }

    /// Whether the member's server says that it belongs to another object. One that is down says nothing.
    async fn has_successor(&self, world: &Shared, process: &Process, token: u32) -> bool {
        world.moment().await;
        let world = world.lock();
        if let Some(newest) = process.newest(self.server) {
            return newest != self.object;
        }
        let machine = &world.machines[self.server];
        machine.up
            && machine.token == Some(token)
            && is_superseded_by_newer_object(Some(&self.object), machine.object.as_ref())
    }
}

async fn make(
    planned: Planned,
    process: &Process,
    simulation: &Shared,
    plan: ClusterPlan,
    token: u32,
) -> (Made, Outcome) {
    simulation.moment().await;
    match planned {
        Planned::Delete(delete) => {
            let made = Made::Delete(delete.clone());
            if delete.delete_reason == DeleteReason::PermanentRemoval
                && (delete.superseded || delete.has_successor(simulation, process, token).await)
            {
                simulation.lock().note("left to its new object");
                if !delete.superseded {
                    simulation.lock().left.insert(delete.server);
                }
                return (made, Outcome::Done);
            }
            if delete.strangers(simulation, token).no_own_member_is_left {
                simulation.lock().note("left to another cluster");
                return (made, Outcome::Done);
            }
            let leave = Leave {
                simulation,
                process,
                server: delete.server,
                servers: &delete.servers,
                object: &delete.object,
                limits: process.limits(leave::DEADLINE),
            };
            (made, leave.run(delete.delete_reason, plan).await)
        }
        Planned::Cluster(establish) => {
            let (made, outcome) = establish.run(simulation, process, token).await;
            (Made::Cluster(made), outcome)
        }
        Planned::Up(server, up, planned) => {
            let outcome = up.run(simulation, process, token).await;
            (Made::Up(server, up, planned), outcome)
        }
    }
}
