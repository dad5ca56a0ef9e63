//! The calls of one run, as many at once as Terraform may make.

use std::cell::RefCell;

use futures::stream::{FuturesUnordered, StreamExt as _};

use super::super::call_outcome::CallOutcome;
use super::super::leave::{self, RemovalBackend};
use super::super::provider_process::{ProviderProcess, server_name};
use super::super::shared::SharedSimulation;
use super::{ActiveCall, CompletedCall, MemberDelete, PlannedCall, TerraformRun};
use crate::core::membership::leaving::{ClusterPlan, DeleteReason};
use crate::core::membership::member_state::OtherClusterServers;
use crate::core::membership::object_id::is_superseded_by_newer_object;

/// Terraform plans so many members at once that it comes to their cluster in time.
const MIN_PARALLELISM_FOR_TIMELY_PLAN: usize = 4;

impl TerraformRun {
    /// Begins with one of the calls that may begin.
    fn start_next_call(&mut self, world: &SharedSimulation) -> Option<(usize, ProviderProcess, PlannedCall)> {
        let ready: Vec<usize> = (0..self.pending_calls.len())
            .filter(|at| self.dependencies_are_done(&self.pending_calls[*at]))
            .collect();
        if ready.is_empty() || self.active_calls.len() >= self.parallelism {
            return None;
        }
        let at = world.lock().rng.random_below(ready.len());
        let mut planned = self.pending_calls.remove(ready[at]);
        let (active_call, server) = match &mut planned {
            PlannedCall::DeleteMember(delete) => (
                ActiveCall::DeleteMember(delete.server, delete.is_orphan),
                Some(delete.server),
            ),
            PlannedCall::Cluster(_) => (ActiveCall::Cluster, None),
            PlannedCall::ApplyMember(server, up, planned) => {
                // Fill in the founders, which the plan did not know yet.
                if let Some(cluster) = &self.state.cluster {
                    up.initial_members.clone_from(&cluster.initial_members);
                    planned.initial_members.clone_from(&cluster.initial_members);
                }
                if self.create_before_destroy.contains(server)
                    && let Some(before) = self.state.members.remove(server)
                {
                    self.state.deposed.push((*server, before));
                }
                (ActiveCall::ApplyMember, Some(*server))
            }
        };
        self.last_call_id += 1;
        self.active_calls.insert(self.last_call_id, active_call);
        Some((
            self.last_call_id,
            self.processes[self.process_index_for(server)].clone(),
            planned,
        ))
    }

    /// Makes all calls, as many at once as Terraform may.
    pub(crate) async fn run_all_calls(run: &RefCell<Self>, world: &SharedSimulation) {
        let mut calls = FuturesUnordered::new();
        loop {
            loop {
                let begun = run.borrow_mut().start_next_call(world);
                let Some((number, process, planned)) = begun else { break };
                let plan = run.borrow().cluster_plan_known_to(&process, world);
                let token = run.borrow().token;
                calls.push(async move { (number, execute_call(planned, &process, world, plan, token).await) });
            }
            let Some((number, (made, outcome))) = calls.next().await else {
                return;
            };
            let mut run = run.borrow_mut();
            run.active_calls.remove(&number);
            run.record_call_result(made, outcome, &mut world.lock());
        }
    }

    /// The plan for the cluster when a member's delete was planned. Only the process that plans the cluster learns of it. With a low `-parallelism` it does
    /// so later.
    fn cluster_plan_known_to(&self, process: &ProviderProcess, world: &SharedSimulation) -> ClusterPlan {
        let late = self.parallelism < MIN_PARALLELISM_FOR_TIMELY_PLAN
            && !self.is_destroy_command
            && world.lock().rng.one_in(2);
        match self.planned_cluster {
            Some(_) if process.id == self.processes[0].id && !late => ClusterPlan::Stays,
            None if !late => ClusterPlan::MayBeDestroyed,
            _ => ClusterPlan::Unknown,
        }
    }
}

impl MemberDelete {
    fn other_cluster_servers(&self, world: &SharedSimulation, token: u32) -> OtherClusterServers {
        let world = world.lock();
        let standing = |server: &usize| (server_name(*server), world.machines[*server].member_state(token));
        OtherClusterServers::from_member_states(&self.cluster_servers.iter().map(standing).collect())
    }

    /// Whether the member's server says that it belongs to another object. One that is down says nothing.
    async fn has_successor(&self, world: &SharedSimulation, process: &ProviderProcess, token: u32) -> bool {
        world.simulate_latency().await;
        let world = world.lock();
        if let Some(newest) = process.newest_object(self.server) {
            return newest != self.object_id;
        }
        let machine = &world.machines[self.server];
        machine.is_up
            && machine.token == Some(token)
            && is_superseded_by_newer_object(Some(&self.object_id), machine.owning_object.as_ref())
    }
}

async fn execute_call(
    planned: PlannedCall,
    process: &ProviderProcess,
    simulation: &SharedSimulation,
    plan: ClusterPlan,
    token: u32,
) -> (CompletedCall, CallOutcome) {
    simulation.simulate_latency().await;
    match planned {
        PlannedCall::DeleteMember(delete) => {
            let made = CompletedCall::DeleteMember(delete.clone());
            if delete.delete_reason == DeleteReason::PermanentRemoval
                && (delete.is_superseded || delete.has_successor(simulation, process, token).await)
            {
                simulation.lock().count_event("left to its new object");
                if !delete.is_superseded {
                    simulation.lock().servers_skipped_by_delete.insert(delete.server);
                }
                return (made, CallOutcome::Done);
            }
            if delete.other_cluster_servers(simulation, token).no_own_member_is_left {
                simulation.lock().count_event("left to another cluster");
                return (made, CallOutcome::Done);
            }
            let leave = RemovalBackend {
                simulation,
                process,
                server: delete.server,
                cluster_servers: &delete.cluster_servers,
                object_id: &delete.object_id,
                limits: process.limits_with_timeout(leave::CALL_TIMEOUT),
            };
            (made, leave.run(delete.delete_reason, plan).await)
        }
        PlannedCall::Cluster(establish) => {
            let (made, outcome) = establish.apply(simulation, process, token).await;
            (CompletedCall::Cluster(made), outcome)
        }
        PlannedCall::ApplyMember(server, up, planned) => {
            let outcome = up.apply(simulation, process, token).await;
            (CompletedCall::ApplyMember(server, up, planned), outcome)
        }
    }
}
