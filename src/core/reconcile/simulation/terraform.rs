//! A model of Terraform and the blocks. It refreshes and plans like `blocks/resource/member/mod.rs`,
//! `blocks/resource/cluster/mod.rs` and `plan.rs`. It makes the calls in any order that Terraform may choose.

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
use crate::membership::bootstrap_phase::BootstrapPhase;
use crate::membership::join_and_restart_order::PriorAndPlannedClusterSize;
use crate::membership::join_checks::JoinRefusal;
use crate::membership::leaving::DeleteReason;
use crate::membership::terraform_object_id::TerraformObjectId;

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
        MemberSettings {
            peer_port: self.peer_ports.get(&server).copied().unwrap_or_default(),
            ..self.member_settings
        }
    }

    pub(super) fn has_same_desired_state(&self, other: &Self) -> bool {
        (&self.member_servers, self.member_settings, self.all_peer_ports())
            == (&other.member_servers, other.member_settings, other.all_peer_ports())
    }

    fn all_peer_ports(&self) -> PeerPorts {
        let ports = self
            .servers
            .iter()
            .map(|server| (*server, self.settings_for(*server).peer_port));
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
    /// The delete of the member on a server is in progress. The flag is true if its Terraform object is an orphan.
    DeleteMember(ServerId, bool),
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
    /// Refreshes the state, and plans an apply of `config`, or a destroy if `config` is `None`. `token` is used only if
    /// a new cluster is created.
    pub(super) fn plan(
        simulation: &mut Simulation,
        state: &TerraformState,
        config: Option<&Config>,
        replace: &RequestedMemberReplacements,
        token: u32,
        (processes, parallelism): (usize, usize),
    ) -> Result<Self, PlanRefusal> {
        let mut state = state.clone();
        state.refresh(simulation);
        // Another run may have made members that this state does not have.
        let logs = state
            .members
            .iter()
            .filter_map(|(server, one)| Some((simulation.machines[*server].data?, *server, one)));
        simulation.member_owners_in_terraform_state = logs
            .map(|(log, server, one)| {
                (
                    (log.cluster_index, log.member_id, server),
                    one.terraform_object_id.clone(),
                )
            })
            .collect();
        let addresses =
            simulation.current_addresses_of(&config.map(|config| config.servers.clone()).unwrap_or_default());
        let is_bootstrapped = state
            .cluster
            .as_ref()
            .and_then(|cluster| match cluster.bootstrap_phase {
                BootstrapPhase::Bootstrapped => Some(true),
                _ => observe_bootstrapped(simulation, cluster.token, &cluster.initial_members, &cluster.servers),
            });
        if replace.renames_member_block {
            let before = std::mem::take(&mut state.members).into_iter();
            let before = before.map(|(server, one)| {
                (
                    server,
                    MemberResourceState {
                        block_was_removed_from_config: true,
                        ..one
                    },
                )
            });
            state.deposed_members.extend(before);
        }
        state.check_plan(simulation, config, &replace.members)?;
        let first = token * 8;
        let mut run = Self {
            token: state.cluster.as_ref().map_or(token, |cluster| cluster.token),
            state,
            is_bootstrapped,
            planned_cluster: None,
            processes: (0..processes)
                .map(|number| ProviderProcess::new(first + number as u32))
                .collect(),
            parallelism,
            is_destroy_command: config.is_none() && simulation.rng.one_in(2),
            pending_calls: Vec::new(),
            active_calls: BTreeMap::new(),
            create_before_destroy_members: Some(&replace.members)
                .filter(|_| replace.create_before_destroy)
                .cloned()
                .unwrap_or_default(),
            last_call_id: 0,
            failed_calls: Vec::new(),
        };
        match config {
            None => run.plan_destroy(),
            Some(config) => run.plan_apply(config, addresses, &replace.members, token)?,
        }
        Ok(run)
    }

    fn plan_destroy(&mut self) {
        let members = self.state.members.iter();
        let members = members
            .map(|(server, one)| PlannedCall::DeleteMember(one.plan_delete(*server, DeleteReason::PermanentRemoval)));
        self.pending_calls = members.chain(self.state.planned_deletes_of_deposed_members()).collect();
        if let Some(cluster) = &self.state.cluster {
            let previous = cluster.to_prior_cluster(self.is_bootstrapped);
            self.pending_calls
                .push(PlannedCall::Cluster(ClusterResourceCall::Delete(previous)));
        }
    }

    fn plan_apply(
        &mut self,
        config: &Config,
        addresses: AddressesByServer,
        replace: &ServerSet,
        token: u32,
    ) -> Result<(), PlanRefusal> {
        let after = self.plan_cluster(config, addresses, token)?;
        self.pending_calls
            .extend(self.state.planned_deletes_of_deposed_members());
        for (server, one) in &self.state.members {
            let delete_reason = match (config.member_servers.contains(server), replace.contains(server)) {
                (false, _) => DeleteReason::PermanentRemoval,
                (true, true) if !self.create_before_destroy_members.contains(server) => DeleteReason::Replacement,
                (true, _) => continue,
            };
            self.pending_calls
                .push(PlannedCall::DeleteMember(one.plan_delete(*server, delete_reason)));
        }
        for server in &config.member_servers {
            let prior = self.state.members.get(server).filter(|_| !replace.contains(server));
            let settings = config.settings_for(*server);
            let fresh = || TerraformObjectId::parse(&format!("{token}on{server}")).expect("one text");
            let terraform_object_id = prior.map_or_else(fresh, |prior| prior.terraform_object_id.clone());
            let planned = MemberResourceState {
                terraform_object_id: terraform_object_id.clone(),
                cluster_servers: after.servers.clone(),
                peer_ports: after.peer_ports.clone(),
                addresses: after.addresses.clone(),
                initial_members: after.initial_members.clone(),
                settings,
                running_minor_version: config.member_settings.minor_version,
                is_running: true,
                peer_connections_are_verified: true,
                has_unwritten_peer_addresses: false,
                has_drift: false,
                has_copied_data: false,
                must_rejoin_without_data: false,
                block_was_removed_from_config: false,
                listed_peer_url_differs: false,
            };
            let mut must_verify_peer_connections = true;
            if let Some(prior) = prior {
                let same = prior.peer_ports == planned.peer_ports
                    && prior.initial_members == planned.initial_members
                    && prior.addresses == planned.addresses;
                if same
                    && prior.settings == planned.settings
                    && prior.is_running
                    && prior.peer_connections_are_verified
                    && !prior.has_drift
                {
                    continue;
                }
                if config
                    .member_settings
                    .minor_version
                    .abs_diff(prior.running_minor_version)
                    > 1
                {
                    return Err(PlanRefusal::SkipsMinorVersion);
                }
                must_verify_peer_connections =
                    !(prior.is_running && prior.peer_connections_are_verified) || prior.must_rejoin_without_data;
            }
            let up = MemberPlan {
                server: *server,
                cluster_servers: after.servers.clone(),
                peer_ports: after.peer_ports.clone(),
                initial_members: after.initial_members.clone(),
                settings,
                exists_in_state: prior.is_some(),
                terraform_object_id,
                must_verify_peer_connections,
                listed_peer_url_may_differ: prior.is_some_and(|prior| {
                    prior.settings.peer_port != settings.peer_port || prior.listed_peer_url_differs
                }),
                peer_addresses_changed: prior.is_some_and(|prior| prior.has_outdated_addresses(&after.addresses)),
                prior_and_planned_cluster_size: PriorAndPlannedClusterSize {
                    prior_servers: prior.map_or(&after.servers, |prior| &prior.cluster_servers).len(),
                    planned_servers: after.servers.len(),
                },
                may_have_copied_data: prior.is_some_and(|prior| prior.has_copied_data),
            };
            self.pending_calls
                .push(PlannedCall::ApplyMember(*server, Box::new(up), planned));
        }
        self.planned_cluster = Some(after);
        Ok(())
    }

    /// Plans the call for the cluster resource, like `blocks/resource/cluster/planned_attributes.rs`, and returns the cluster's
    /// planned state.
    fn plan_cluster(
        &mut self,
        config: &Config,
        addresses: AddressesByServer,
        token: u32,
    ) -> Result<ClusterState, PlanRefusal> {
        let fresh = ClusterState {
            token,
            servers: config.servers.clone(),
            peer_ports: config.all_peer_ports(),
            addresses,
            initial_members: config.servers.clone(),
            bootstrap_phase: BootstrapPhase::BootstrapPermitsIssued,
            tainted: false,
            has_outdated_peer_addresses: false,
            is_recovering_from_quorum_loss: false,
        };
        let before = self.state.cluster.clone();
        let Some(before) = before.clone().filter(|before| !before.tainted) else {
            self.token = token;
            // Terraform first deletes a resource whose create failed.
            self.pending_calls
                .push(PlannedCall::Cluster(ClusterResourceCall::Create {
                    peer_ports: config.all_peer_ports(),
                    tainted_cluster_to_clean_up: before.map(|before| before.to_prior_cluster(self.is_bootstrapped)),
                }));
            return Ok(fresh);
        };
        if self.is_bootstrapped != Some(false)
            && !before.is_recovering_from_quorum_loss
            && before.servers.is_disjoint(&config.servers)
        {
            return Err(PlanRefusal::AllServersReplaced);
        }
        let moved = before.peer_ports != fresh.peer_ports || before.addresses != fresh.addresses;
        let changed = moved || config.address_mistakes != AddressMistakes::default();
        let bootstrapped = self.is_bootstrapped == Some(true);
        let updates = changed
            || before.bootstrap_phase == BootstrapPhase::NeedsNewBootstrapPermits
            || before.has_outdated_peer_addresses;
        let after = ClusterState {
            token: before.token,
            initial_members: before.initial_members.clone(),
            bootstrap_phase: match before.bootstrap_phase {
                BootstrapPhase::BootstrapPermitsIssued | BootstrapPhase::NeedsNewBootstrapPermits
                    if !(bootstrapped && updates) =>
                {
                    BootstrapPhase::BootstrapPermitsIssued
                }
                _ => BootstrapPhase::Bootstrapped,
            },
            ..fresh
        };
        if updates {
            let other_port =
                |(server, port): &(&ServerId, &u8)| before.peer_ports.get(server).is_some_and(|other| other != *port);
            let moved = after.peer_ports.iter().filter(other_port).map(|(server, _)| *server);
            self.pending_calls
                .push(PlannedCall::Cluster(ClusterResourceCall::Update {
                    peer_ports: config.all_peer_ports(),
                    prior_state: before.to_prior_cluster(self.is_bootstrapped),
                    address_mistakes: config.address_mistakes.clone(),
                    servers_with_new_peer_port: moved.collect(),
                }));
        }
        Ok(after)
    }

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
        self.processes.iter().for_each(|process| process.stop_token.cancel());
    }

    /// Kills Terraform, and returns its state, which has the results of the completed calls only.
    pub(super) fn kill(self, simulation: &mut Simulation) -> TerraformState {
        simulation
            .killed_provider_process_ids
            .extend(self.processes.iter().map(|process| process.id));
        self.state
    }

    /// Whether any pending or active delete satisfies the predicate `which`. The predicate gets the delete's server,
    /// and whether its object is an orphan.
    fn has_unfinished_delete(&self, which: impl Fn(ServerId, bool) -> bool) -> bool {
        let todo = self.pending_calls.iter().filter_map(|planned| match planned {
            PlannedCall::DeleteMember(delete) => Some((delete.server, delete.block_was_removed_from_config)),
            _ => None,
        });
        let active = self.active_calls.values().filter_map(|active_call| match active_call {
            ActiveCall::DeleteMember(server, orphan) => Some((*server, *orphan)),
            _ => None,
        });
        todo.chain(active).any(|(server, orphan)| which(server, orphan))
    }

    /// Whether Terraform may start a planned call, because no call that it depends on is pending or active. As in
    /// Terraform 1.11 and 1.15, the cluster's update waits for the deletes of members whose block still exists, but not
    /// for those of orphans.
    fn dependencies_are_done(&self, planned: &PlannedCall) -> bool {
        let cluster = || {
            let goes = self.active_calls.values().any(|one| *one == ActiveCall::Cluster);
            goes || self
                .pending_calls
                .iter()
                .any(|one| matches!(one, PlannedCall::Cluster(_)))
        };
        match planned {
            PlannedCall::DeleteMember(..) => true,
            PlannedCall::Cluster(ClusterResourceCall::Update { .. }) => {
                !self.has_unfinished_delete(|_, orphan| !orphan)
            }
            PlannedCall::Cluster(_) => !self.has_unfinished_delete(|_, _| true),
            PlannedCall::ApplyMember(server, ..) => {
                !cluster() && !self.has_unfinished_delete(|of, orphan| of == *server && !orphan)
            }
        }
    }

    /// Skips the calls that wait for a failed delete.
    fn skip_calls_waiting_on_failed_delete(&mut self, delete: &MemberDelete) {
        let updates =
            |planned: &PlannedCall| matches!(planned, PlannedCall::Cluster(ClusterResourceCall::Update { .. }));
        if !delete.block_was_removed_from_config || !self.pending_calls.iter().any(updates) {
            self.skip_dependent_calls(|server| server == delete.server && !delete.block_was_removed_from_config);
        }
    }

    /// Skips the calls that depend on a failed delete or a failed change of the cluster.
    fn skip_dependent_calls(&mut self, rests_on_it: impl Fn(ServerId) -> bool) {
        let cluster = self
            .pending_calls
            .iter()
            .any(|planned| matches!(planned, PlannedCall::Cluster(_)));
        self.pending_calls.retain(|planned| match planned {
            PlannedCall::DeleteMember(..) => true,
            PlannedCall::Cluster(_) => false,
            PlannedCall::ApplyMember(server, ..) => !cluster && !rests_on_it(*server),
        });
    }

    fn process_index_for(&self, server: Option<ServerId>) -> usize {
        server.map_or(0, |server| server % self.processes.len())
    }

    fn record_call_result(&mut self, done: CompletedCall, outcome: CallOutcome, simulation: &mut Simulation) {
        let healthy = matches!(outcome, CallOutcome::Done);
        let failed = match &outcome {
            CallOutcome::Failed(why) => Some(why.clone()),
            _ => None,
        };
        let server = match &done {
            CompletedCall::DeleteMember(MemberDelete { server, .. }) | CompletedCall::ApplyMember(server, ..) => {
                Some(*server)
            }
            CompletedCall::Cluster(_) => None,
        };
        match done {
            CompletedCall::DeleteMember(delete) if healthy => self
                .state
                .remove_terraform_object(delete.server, &delete.terraform_object_id),
            CompletedCall::DeleteMember(delete) => self.skip_calls_waiting_on_failed_delete(&delete),
            CompletedCall::Cluster(made) => {
                if made.cleaned_up_tainted_cluster {
                    self.state.cluster = None;
                }
                if healthy || (made.wrote_to_servers && matches!(outcome, CallOutcome::Failed(_))) {
                    let prior = std::mem::replace(&mut self.state.cluster, self.planned_cluster.clone());
                    if let Some(cluster) = &mut self.state.cluster {
                        let changed = prior
                            .as_ref()
                            .is_none_or(|prior| prior.peer_ports != cluster.peer_ports);
                        // The plan left open what only the servers know.
                        if changed {
                            cluster.initial_members =
                                made.initial_members.unwrap_or_else(|| cluster.initial_members.clone());
                            cluster.bootstrap_phase = if made.is_bootstrapped {
                                BootstrapPhase::Bootstrapped
                            } else {
                                cluster.bootstrap_phase
                            };
                        }
                        if made.needs_new_bootstrap_permits {
                            cluster.bootstrap_phase = BootstrapPhase::NeedsNewBootstrapPermits;
                        }
                        cluster.servers.extend(&made.removed_servers_not_cleaned_up);
                        let remaining = prior.iter().flat_map(|prior| &prior.peer_ports);
                        let remaining =
                            remaining.filter(|(server, _)| made.removed_servers_not_cleaned_up.contains(server));
                        cluster
                            .peer_ports
                            .extend(remaining.map(|(server, port)| (*server, *port)));
                        let remaining = prior.iter().flat_map(|prior| &prior.addresses);
                        let remaining =
                            remaining.filter(|(server, _)| made.removed_servers_not_cleaned_up.contains(server));
                        cluster
                            .addresses
                            .extend(remaining.map(|(server, address)| (*server, *address)));
                        cluster.has_outdated_peer_addresses = !made.servers_with_unwritten_peer_addresses.is_empty();
                        // Terraform taints a resource whose create failed, and creates it again.
                        cluster.tainted = !healthy && prior.is_none();
                    }
                }
                if !healthy {
                    self.skip_dependent_calls(|_| true);
                }
            }
            CompletedCall::ApplyMember(server, up, mut planned) => {
                let prior = self.state.members.get(&server);
                let views_only = prior.is_some_and(|prior| {
                    prior.settings == up.settings
                        && prior.is_running
                        && prior.peer_connections_are_verified
                        && (!prior.has_drift || prior.has_unwritten_peer_addresses)
                });
                let deposed = self.state.newest_deposed_index(server);
                let deposed = deposed.filter(|_| self.create_before_destroy_members.contains(&server));
                match &outcome {
                    CallOutcome::Done => {
                        if let Some(log) = simulation.machines[server].data {
                            let of = (log.cluster_index, log.member_id, server);
                            simulation
                                .member_owners_in_terraform_state
                                .insert(of, planned.terraform_object_id.clone());
                        }
                        self.state.members.insert(server, planned);
                        if let Some(at) = deposed {
                            simulation.count_event("created before the delete");
                            let delete = self.state.deposed_members[at]
                                .1
                                .plan_delete(server, DeleteReason::PermanentRemoval);
                            self.pending_calls.push(PlannedCall::DeleteMember(MemberDelete {
                                has_newer_terraform_object: true,
                                ..delete
                            }));
                        }
                    }
                    CallOutcome::Interrupted {
                        member_is_running: true,
                    } => {
                        planned.peer_connections_are_verified = false;
                        self.state.members.insert(server, planned);
                    }
                    CallOutcome::Failed(CallError::Unreachable) if views_only && !simulation.machines[server].is_up => {
                        planned.has_unwritten_peer_addresses = true;
                        self.state.members.insert(server, planned);
                        simulation.log_event(|| format!("s{server} can't be reached, and only its view is to change"));
                        return;
                    }
                    // Terraform keeps the object before it.
                    CallOutcome::Failed(_)
                    | CallOutcome::Interrupted {
                        member_is_running: false,
                    } if deposed.is_some() => {
                        let restored = deposed.map(|at| self.state.deposed_members.remove(at));
                        self.state.members.extend(restored);
                    }
                    _ => {}
                }
            }
        }
        simulation.log_event(|| {
            format!(
                "{}: {outcome:?}",
                server.map_or("cluster".to_owned(), |server| format!("s{server}"))
            )
        });
        self.failed_calls.extend(failed.map(|why| (server, why)));
    }
}
