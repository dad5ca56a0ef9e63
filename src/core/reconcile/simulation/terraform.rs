//! A model of Terraform and the blocks. It refreshes and plans like `blocks/resource/member.rs`,
//! `blocks/resource/cluster.rs` and `plan.rs`. It makes the calls in any order that Terraform may choose.

mod plan;
mod plan_checks;
mod provider_calls;
mod refresh;
mod state;
mod warnings;

use std::collections::BTreeMap;

use super::call_outcome::{CallError, CallOutcome};
use super::cluster::{self, AddressMistakes, ClusterResourceCall, observe_bootstrapped};
use super::etcd::Simulation;
use super::machine::{AddressesByServer, MemberSettings, PeerPorts, ServerId, ServerSet};
use super::member::MemberPlan;
use super::provider_process::ProviderProcess;
use crate::membership::bootstrap::phase::BootstrapPhase;
use crate::membership::leaving::DeleteReason;
use crate::membership::member::join_and_restart_order::PriorAndPlannedClusterSize;
use crate::membership::member::join_checks::JoinRefusal;
use crate::membership::terraform::object_id::TerraformObjectId;

pub(super) use state::TerraformState;
use state::{ClusterState, MemberResourceState};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Config {
    /// The value of `servers` in the cluster resource.
    pub servers: ServerSet,
    /// The servers in `for_each` of the member resource.
    pub member_servers: ServerSet,
    /// The settings that all members share. The peer port is set for each server in `peer_ports`.
    pub member_settings: MemberSettings,
    /// The port on which each member listens for peers. A server that is not in the map uses port 0.
    pub peer_ports: PeerPorts,
    pub address_mistakes: AddressMistakes,
}

impl Config {
    /// Returns the desired settings of this server's member, including its peer port.
    pub(super) fn settings_for(&self, server: ServerId) -> MemberSettings {
        MemberSettings { peer_port: self.peer_ports.get(&server).copied().unwrap_or_default(), ..self.member_settings }
    }

    pub(super) fn has_same_desired_state(&self, other: &Self) -> bool {
        (&self.member_servers, self.member_settings, self.all_peer_ports())
            == (&other.member_servers, other.member_settings, other.all_peer_ports())
    }

    fn all_peer_ports(&self) -> PeerPorts {
        let ports = self.servers.iter().map(|server| (*server, self.settings_for(*server).peer_port));
        ports.collect()
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct RequestedMemberReplacements {
    pub members: ServerSet,
    /// Whether the successors of the replaced members are created before the old objects are deleted.
    pub create_before_destroy: bool,
    /// Whether the resource block of all members is renamed, without a `moved` block.
    pub renames_member_block: bool,
}

/// A call to the provider that Terraform has planned, and not started yet.
enum PlannedCall {
    DeleteMember(MemberDelete),
    Cluster(ClusterResourceCall),
    ApplyMember(ServerId, Box<MemberPlan>, MemberResourceState),
}

#[derive(Clone, Debug)]
struct MemberDelete {
    server: ServerId,
    delete_reason: DeleteReason,
    cluster_servers: ServerSet,
    terraform_object_id: TerraformObjectId,
    /// Whether the deleted object's resource block has left the configuration. Its delete and the create of a member in
    /// a block with another name then don't wait for each other.
    block_was_removed_from_config: bool,
    /// Whether this process has created a newer Terraform object for the same member.
    has_newer_terraform_object: bool,
}

/// A call to the provider that has returned, with the data that is needed to update Terraform's state.
enum CompletedCall {
    DeleteMember(MemberDelete),
    Cluster(cluster::ClusterCallResult),
    ApplyMember(ServerId, Box<MemberPlan>, MemberResourceState),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ActiveCall {
    DeleteMember { server: ServerId, is_orphan: bool },
    Cluster,
    ApplyMember,
}

pub(super) struct TerraformRun {
    pub state: TerraformState,
    /// Whether the cluster is bootstrapped, or `None` if that is unknown.
    is_bootstrapped: Option<bool>,
    planned_cluster: Option<ClusterState>,
    token: u32,
    processes: Vec<ProviderProcess>,
    parallelism: usize,
    /// Whether the run is `terraform destroy`, which refreshes in one provider process and plans in another.
    is_destroy_command: bool,
    pending_calls: Vec<PlannedCall>,
    active_calls: BTreeMap<usize, ActiveCall>,
    /// The replaced members whose successors are created before the old objects are deleted.
    create_before_destroy_members: ServerSet,
    last_call_id: usize,
    pub failed_calls: Vec<(Option<ServerId>, CallError)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PlanRefusal {
    AllServersReplaced,
    SkipsMinorVersion,
    UpgradeAndJoinNeedTwoApplies { running_minor: u64 },
    OutdatedState,
    JoinRefused(JoinRefusal),
}

impl TerraformRun {
    /// Removes from the plan all deletes and creates for the servers that have a deposed object.
    pub(super) fn drop_calls_for_deposed_members(&mut self) {
        let deposed: ServerSet = self.state.deposed_members.iter().map(|(server, _)| *server).collect();
        self.pending_calls.retain(|planned| match planned {
            PlannedCall::DeleteMember(delete) => !deposed.contains(&delete.server),
            PlannedCall::ApplyMember(server, ..) => !deposed.contains(server),
            PlannedCall::Cluster(_) => true,
        });
    }

    pub(super) fn has_no_pending_or_active_calls(&self) -> bool {
        self.pending_calls.is_empty() && self.active_calls.is_empty()
    }

    /// Interrupts Terraform: running calls are asked to stop, and no new ones begin.
    pub(super) fn interrupt(&mut self) {
        self.pending_calls.clear();
        for process in &self.processes {
            process.stop_token.cancel();
        }
    }

    /// Kills Terraform, and returns its state, which has the results of the completed calls only.
    pub(super) fn kill(self, simulation: &mut Simulation) -> TerraformState {
        simulation.killed_provider_process_ids.extend(self.processes.iter().map(|process| process.id));
        self.state
    }

    /// Whether any pending or active delete satisfies `predicate`. The predicate gets the delete's server,
    /// and whether its object is an orphan.
    fn has_unfinished_delete(&self, predicate: impl Fn(ServerId, bool) -> bool) -> bool {
        let pending = self.pending_calls.iter().filter_map(|planned| match planned {
            PlannedCall::DeleteMember(delete) => Some((delete.server, delete.block_was_removed_from_config)),
            _ => None,
        });
        let active = self.active_calls.values().filter_map(|active_call| match active_call {
            ActiveCall::DeleteMember { server, is_orphan } => Some((*server, *is_orphan)),
            _ => None,
        });
        pending.chain(active).any(|(server, is_orphan)| predicate(server, is_orphan))
    }

    /// Whether Terraform may start a planned call, because no call that it depends on is pending or active. As in
    /// Terraform 1.11 and 1.15, the cluster's update waits for the deletes of members whose block still exists, but not
    /// for those of orphans.
    fn dependencies_are_done(&self, planned: &PlannedCall) -> bool {
        let cluster_call_is_unfinished = || {
            let is_active = self.active_calls.values().any(|other_call| *other_call == ActiveCall::Cluster);
            is_active || self.pending_calls.iter().any(|other_call| matches!(other_call, PlannedCall::Cluster(_)))
        };
        match planned {
            PlannedCall::DeleteMember(..) => true,
            PlannedCall::Cluster(ClusterResourceCall::Update { .. }) => {
                !self.has_unfinished_delete(|_, is_orphan| !is_orphan)
            }
            PlannedCall::Cluster(_) => !self.has_unfinished_delete(|_, _| true),
            PlannedCall::ApplyMember(server, ..) => {
                !cluster_call_is_unfinished()
                    && !self.has_unfinished_delete(|deleted_server, is_orphan| deleted_server == *server && !is_orphan)
            }
        }
    }

    /// Skips the calls that wait for a failed delete.
    fn skip_calls_waiting_on_failed_delete(&mut self, delete: &MemberDelete) {
        let is_cluster_update =
            |planned: &PlannedCall| matches!(planned, PlannedCall::Cluster(ClusterResourceCall::Update { .. }));
        if !delete.block_was_removed_from_config || !self.pending_calls.iter().any(is_cluster_update) {
            self.skip_dependent_calls(|server| server == delete.server && !delete.block_was_removed_from_config);
        }
    }

    /// Skips the calls that depend on a failed delete or a failed change of the cluster.
    fn skip_dependent_calls(&mut self, is_dependent: impl Fn(ServerId) -> bool) {
        let cluster_call_is_pending =
            self.pending_calls.iter().any(|planned| matches!(planned, PlannedCall::Cluster(_)));
        self.pending_calls.retain(|planned| match planned {
            PlannedCall::DeleteMember(..) => true,
            PlannedCall::Cluster(_) => false,
            PlannedCall::ApplyMember(server, ..) => !cluster_call_is_pending && !is_dependent(*server),
        });
    }

    fn process_index_for(&self, server: Option<ServerId>) -> usize {
        server.map_or(0, |server| server % self.processes.len())
    }

    fn record_call_result(&mut self, call: CompletedCall, outcome: CallOutcome, simulation: &mut Simulation) {
        let server = match call {
            CompletedCall::DeleteMember(delete) => {
                match outcome {
                    CallOutcome::Done => self.state.remove_terraform_object(delete.server, &delete.terraform_object_id),
                    _ => self.skip_calls_waiting_on_failed_delete(&delete),
                }
                Some(delete.server)
            }
            CompletedCall::Cluster(result) => {
                self.record_cluster_result(result, &outcome);
                None
            }
            CompletedCall::ApplyMember(server, plan, mut planned) => {
                let is_down = matches!(outcome, CallOutcome::Failed(CallError::Unreachable))
                    && !simulation.machines[server].is_up;
                if is_down && self.changes_only_view(&plan) {
                    planned.has_unwritten_peer_addresses = true;
                    self.state.members.insert(server, planned);
                    simulation.log_event(|| format!("s{server} can't be reached, and only its view is to change"));
                    return;
                }
                self.record_member_result(server, planned, &outcome, simulation);
                Some(server)
            }
        };

        simulation.log_event(|| {
            format!("{}: {outcome:?}", server.map_or("cluster".to_owned(), |server| format!("s{server}")))
        });
        if let CallOutcome::Failed(error) = outcome {
            self.failed_calls.push((server, error));
        }
    }

    fn record_cluster_result(&mut self, result: cluster::ClusterCallResult, outcome: &CallOutcome) {
        let succeeded = matches!(outcome, CallOutcome::Done);
        if result.cleaned_up_tainted_cluster {
            self.state.cluster = None;
        }
        if succeeded || (result.wrote_to_servers && matches!(outcome, CallOutcome::Failed(_))) {
            let prior = std::mem::replace(&mut self.state.cluster, self.planned_cluster.clone());
            if let Some(cluster) = &mut self.state.cluster {
                cluster.complete_with(result, prior.as_ref());
                // Terraform taints a resource whose create failed, and creates it again.
                cluster.tainted = !succeeded && prior.is_none();
            }
        }
        if !succeeded {
            self.skip_dependent_calls(|_| true);
        }
    }

    fn changes_only_view(&self, plan: &MemberPlan) -> bool {
        self.state.members.get(&plan.server).is_some_and(|prior| {
            prior.settings == plan.settings
                && prior.is_running
                && prior.peer_connections_are_verified
                && (!prior.has_drift || prior.has_unwritten_peer_addresses)
        })
    }

    fn record_member_result(
        &mut self,
        server: ServerId,
        mut planned: MemberResourceState,
        outcome: &CallOutcome,
        simulation: &mut Simulation,
    ) {
        let deposed_index = if self.create_before_destroy_members.contains(&server) {
            self.state.newest_deposed_index(server)
        } else {
            None
        };
        match outcome {
            CallOutcome::Done => {
                if let Some(data) = simulation.machines[server].data {
                    let key = (data.cluster_index, data.member_id, server);
                    simulation.member_owners_in_terraform_state.insert(key, planned.terraform_object_id.clone());
                }
                self.state.members.insert(server, planned);
                if let Some(index) = deposed_index {
                    simulation.count_event("created before the delete");
                    let (_, predecessor) = &self.state.deposed_members[index];
                    self.pending_calls.push(PlannedCall::DeleteMember(MemberDelete {
                        has_newer_terraform_object: true,
                        ..predecessor.plan_delete(server, DeleteReason::PermanentRemoval)
                    }));
                }
            }
            CallOutcome::Interrupted { member_is_running: true } => {
                planned.peer_connections_are_verified = false;
                self.state.members.insert(server, planned);
            }
            // Terraform keeps the object before it.
            CallOutcome::Failed(_) | CallOutcome::Interrupted { .. } => {
                if let Some(index) = deposed_index {
                    let (_, predecessor) = self.state.deposed_members.remove(index);
                    self.state.members.insert(server, predecessor);
                }
            }
        }
    }
}
