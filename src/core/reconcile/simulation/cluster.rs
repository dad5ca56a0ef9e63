//! Performs the steps of making, changing and destroying a cluster on simulated servers. The loop is the one that ships:
//! [`crate::core::reconcile::cluster`]. All servers are worked on at once, each at its own moment.

mod backend;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;

use super::call_outcome::{CallError, CallOutcome};
use super::etcd::Simulation;
use super::machine::{Machine, PeerPorts, ServerId, ServerSet};
use super::provider_process::{ProviderProcess, parse_server_names, server_name};
use super::shared::SharedSimulation;
use crate::core::membership::bootstrap::{ObservedServer, ServerContents, is_bootstrapped};
use crate::core::membership::bootstrap_phase::BootstrapPhase;
use crate::core::membership::{k3s, server_location};
use crate::core::reconcile::cleanup::{
    CleanupBackend, CleanupOutcome, CleanupReport, FailureCause, LeftoverMemberPolicy, ServerFailure,
    clean_up_all_servers, servers_still_in_cluster,
};
use crate::core::reconcile::cluster::{
    self, ClusterChange, ClusterKind, ClusterOutcome, PriorClusterState, reconcile_cluster,
};
use backend::SimulatedClusterBackend;

const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// A change of the cluster that was planned.
#[derive(Clone, Debug)]
pub(super) enum ClusterCall {
    /// Creates the cluster, after clearing the leftovers of a failed create.
    Create {
        peer_ports: PeerPorts,
        tainted_cluster: Option<PriorCluster>,
    },
    Update {
        peer_ports: PeerPorts,
        prior_state: PriorCluster,
        address_mistakes: AddressMistakes,
        /// Servers whose members are to have another port for peers.
        servers_with_new_peer_port: ServerSet,
    },
    Delete(PriorCluster),
}

/// The mistakes in the addresses of a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AddressMistakes {
    /// Two servers that got each other's addresses.
    pub swapped_servers: Option<(ServerId, ServerId)>,
    /// Servers whose peers can't reach their new addresses. The old ones still work.
    pub blocked_at_new_address: ServerSet,
    /// Servers whose new addresses lead to empty machines. The old machines still run.
    pub pointing_at_empty_machine: ServerSet,
}

impl AddressMistakes {
    /// The machine at whose address a server is.
    fn machine_reached_for(&self, server: ServerId) -> ServerId {
        match self.swapped_servers {
            Some((one, other)) if server == one => other,
            Some((one, other)) if server == other => one,
            _ => server,
        }
    }
}

/// The cluster as its state has it.
#[derive(Clone, Debug)]
pub(super) struct PriorCluster {
    pub token: u32,
    pub servers: ServerSet,
    pub initial_members: ServerSet,
    /// Whether the plan has seen that it is founded.
    pub is_bootstrapped: bool,
    /// Whether the refresh has seen that its permits are gone.
    pub needs_new_permits: bool,
    pub is_recovering: bool,
}

/// The outcome that goes into the state.
#[derive(Debug, Default)]
pub(super) struct ClusterCallResult {
    /// The leftovers of a failed create were cleared.
    pub cleaned_up_tainted: bool,
    pub wrote_to_servers: bool,
    pub is_bootstrapped: bool,
    pub needs_new_permits: bool,
    pub initial_members: Option<ServerSet>,
    /// Servers that don't have their view.
    pub servers_without_view: ServerSet,
    /// Servers that are still the cluster's.
    pub servers_still_in_cluster: ServerSet,
}

/// The servers in the form that the decision on founding takes.
pub(super) fn bootstrap_decision_input(
    world: &Simulation,
    servers: &ServerSet,
    ports: &PeerPorts,
) -> BTreeMap<String, ObservedServer> {
    let seen = |server: &ServerId| match &world.machines[*server] {
        machine if machine.is_up => ObservedServer::Reachable(server_contents(machine, ports)),
        _ => ObservedServer::Unreachable("down".to_owned()),
    };
    servers
        .iter()
        .map(|server| (server_name(*server), seen(server)))
        .collect()
}

fn server_contents(machine: &Machine, ports: &PeerPorts) -> ServerContents {
    ServerContents {
        cluster_token: machine.token.map(|token| token.to_string()),
        has_bootstrap_permit: machine.bootstrap_permit.is_some() && machine.bootstrap_permit_peers == *ports,
        member_data_dir: machine.data.map(|_| "data".to_owned()),
        initial_members: Some(machine.bootstrap_peers.keys().copied().map(server_name).collect())
            .filter(|founders: &BTreeSet<_>| !founders.is_empty()),
        has_bootstrapped_marker: machine.has_bootstrapped_marker,
        ports_in_use: Vec::new(),
        token_file_is_damaged: machine.has_damaged_token(),
        unmounted_mount_point: machine.missing_mount(),
    }
}

/// The phase after a refresh.
pub(super) fn phase_after_refresh(
    world: &Simulation,
    phase: BootstrapPhase,
    token: u32,
    founders: &ServerSet,
    ports: &PeerPorts,
) -> BootstrapPhase {
    let (token, servers) = (token.to_string(), &ports.keys().copied().collect());
    match world.is_k3s {
        true => phase.refresh_k3s(&token, &world.observe_k3s_servers(servers)).phase,
        false => {
            phase
                .refresh_etcd(
                    &token,
                    &server_names(founders),
                    &bootstrap_decision_input(world, servers, ports),
                )
                .phase
        }
    }
}

/// Whether the cluster was founded, as far as its servers tell.
pub(super) fn observe_bootstrapped(
    world: &Simulation,
    token: u32,
    founders: &ServerSet,
    servers: &ServerSet,
) -> Option<bool> {
    if world.is_k3s {
        return k3s::is_bootstrapped(&world.observe_k3s_servers(servers));
    }
    is_bootstrapped(
        &token.to_string(),
        &server_names(founders),
        &bootstrap_decision_input(world, servers, &PeerPorts::new()),
    )
}

pub(super) fn server_names(servers: &ServerSet) -> BTreeSet<String> {
    servers.iter().copied().map(server_name).collect()
}

impl ClusterCall {
    pub(super) async fn apply(
        &self,
        simulation: &SharedSimulation,
        process: &ProviderProcess,
        token: u32,
    ) -> (ClusterCallResult, CallOutcome) {
        let on = |previous| ClusterResource::from_prior_state(previous, simulation, process);
        match self {
            Self::Delete(previous) => (ClusterCallResult::default(), on(previous).delete().await),
            Self::Create {
                peer_ports,
                tainted_cluster,
            } => {
                if let Some(previous) = tainted_cluster {
                    let outcome = on(previous).delete().await;
                    if !matches!(outcome, CallOutcome::Done) {
                        return (ClusterCallResult::default(), outcome);
                    }
                }
                let new = ClusterResource {
                    simulation,
                    process,
                    token,
                    prior_state: None,
                };
                let (made, outcome) = new
                    .create_or_update(peer_ports, &AddressMistakes::default(), &ServerSet::new())
                    .await;
                let tainted_cluster = tainted_cluster.is_some();
                (
                    ClusterCallResult {
                        cleaned_up_tainted: tainted_cluster,
                        ..made
                    },
                    outcome,
                )
            }
            Self::Update {
                peer_ports,
                prior_state,
                address_mistakes,
                servers_with_new_peer_port,
            } => {
                on(prior_state)
                    .create_or_update(peer_ports, address_mistakes, servers_with_new_peer_port)
                    .await
            }
        }
    }
}

struct ClusterResource<'a> {
    simulation: &'a SharedSimulation,
    process: &'a ProviderProcess,
    token: u32,
    prior_state: Option<&'a PriorCluster>,
}

impl<'a> ClusterResource<'a> {
    fn from_prior_state(
        previous: &'a PriorCluster,
        simulation: &'a SharedSimulation,
        process: &'a ProviderProcess,
    ) -> Self {
        Self {
            simulation,
            process,
            token: previous.token,
            prior_state: Some(previous),
        }
    }

    async fn delete(&self) -> CallOutcome {
        let servers = self.prior_state.map(|previous| server_names(&previous.servers));
        cleanup_call_outcome(&clean_up_all_servers(self, &servers.unwrap_or_default()).await)
    }

    async fn create_or_update(
        &self,
        peer_ports: &PeerPorts,
        address_mistakes: &AddressMistakes,
        moved: &ServerSet,
    ) -> (ClusterCallResult, CallOutcome) {
        let servers: &ServerSet = &peer_ports.keys().copied().collect();
        let place = |server: &ServerId| {
            let place = server_location::LocatedServer {
                network: "A".to_owned(),
                private_address: private_ip(address_mistakes.machine_reached_for(*server)),
                public_address: None,
                is_new_or_moved: false,
                machine: None,
            };
            (server_name(*server), place)
        };
        let before = self.prior_state;
        let is_new = |server: &&ServerId| {
            before.is_none_or(|before| !before.servers.contains(*server))
                || address_mistakes.machine_reached_for(**server) != **server
                || address_mistakes.pointing_at_empty_machine.contains(*server)
        };
        let kind = match self.simulation.lock().is_k3s {
            true => ClusterKind::K3s {
                needs_new_permit: before.is_some_and(|before| before.needs_new_permits),
            },
            false => ClusterKind::Etcd,
        };
        let change = ClusterChange {
            kind,
            token: self.token.to_string(),
            servers: servers.iter().map(place).collect(),
            prior_state: before.map(|before| PriorClusterState {
                servers: server_names(&before.servers),
                initial_members: server_names(&before.initial_members),
                needs_new_permits: before.needs_new_permits,
                is_recovering: before.is_recovering,
            }),
            new_or_moved_servers: servers
                .iter()
                .filter(|server| kind == ClusterKind::Etcd && is_new(server))
                .copied()
                .map(server_name)
                .collect(),
            servers_with_new_peer_port: server_names(moved),
            changes_peer_addresses: !address_mistakes.blocked_at_new_address.is_empty()
                || self.has_new_address(servers),
            servers_with_new_ssh_address: server_names(&address_mistakes.pointing_at_empty_machine),
            readdressed_k3s_servers: self.readdressed_k3s_servers(servers),
        };
        let view = SimulatedClusterBackend {
            cluster: self,
            servers,
            peer_ports,
            address_mistakes,
            change: &change,
            has_borrowed_certificate: false.into(),
        };
        let done = reconcile_cluster(&view, &self.process.session, &change, LOCK_TIMEOUT).await;
        self.simulation.lock().record_cluster_outcome(&done);
        let outcome = match &done.error {
            Some(obstacle) => CallOutcome::Failed(to_call_error(obstacle)),
            None if !done.failed_writes.is_empty() || !done.failed_snapshot_uploads.is_empty() => {
                CallOutcome::Failed(CallError::Unreachable)
            }
            None => cleanup_call_outcome(&done.cleanup_outcomes),
        };
        (call_result(&done), outcome)
    }

    /// Whether one of these servers has an outdated address of another one.
    fn has_new_address(&self, servers: &ServerSet) -> bool {
        let world = self.simulation.lock();
        let now = world.addresses(servers);
        let mut views = servers.iter().flat_map(|server| &world.machines[*server].hosts_entries);
        self.prior_state.is_some() && views.any(|(other, address)| now.get(other).is_some_and(|now| now != address))
    }

    /// The empty machines of a k3s cluster. They have got other private addresses, unless the user would have to start servers by hand for that.
    fn readdressed_k3s_servers(&self, servers: &ServerSet) -> BTreeSet<String> {
        let world = self.simulation.lock();
        let Some(previous) = self.prior_state.filter(|_| world.is_k3s) else {
            return BTreeSet::new();
        };
        let is_empty = |server: &ServerId| {
            let machine = &world.machines[*server];
            machine.is_up && machine.data.is_none() && !machine.is_running() && machine.missing_mount().is_none()
        };
        let renewed = servers.intersection(&previous.servers).copied().filter(is_empty);
        let renewed = renewed.map(server_name).collect();
        let survey = world.survey(&previous.servers, ServerId::MAX);
        match survey
            .map(|survey| k3s::addresses::old_member_ids_to_remove(&survey.to_member_list(&previous.servers), &renewed))
        {
            Some(Ok(listed)) if !listed.is_empty() => renewed,
            _ => BTreeSet::new(),
        }
    }

    /// Does something on each server, at its own moment.
    async fn run_on_each_server<T>(
        &self,
        names: &BTreeSet<String>,
        places: &AddressMistakes,
        work: impl Fn(ServerId, &mut Simulation) -> Result<T, ServerFailure>,
    ) -> BTreeMap<String, Result<T, ServerFailure>> {
        let work = &work;
        let all = parse_server_names(names).into_iter().map(|server| async move {
            self.simulation.simulate_latency().await;
            let failed = |cause| ServerFailure {
                cause,
                message: "down".to_owned(),
            };
            if self.process.stop_token.is_cancelled() {
                return (server_name(server), Err(failed(FailureCause::StepFailed)));
            }
            let mut world = self.simulation.lock();
            let machine = places.machine_reached_for(server);
            let outcome = match world.machines[machine].is_up {
                true => work(machine, &mut world),
                false => Err(failed(FailureCause::Unreachable)),
            };
            (server_name(server), outcome)
        });
        join_all(all).await.into_iter().collect()
    }
}

/// The server goes down in the middle of a script.
fn crash_during_script(server: ServerId, world: &mut Simulation) -> ServerFailure {
    world.machines[server].go_down();
    world.fault_count += 1;
    world.has_unsettled_changes = true;
    ServerFailure {
        cause: FailureCause::ConnectionLost,
        message: "went down".to_owned(),
    }
}

fn private_ip(server: ServerId) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, u8::try_from(server).unwrap_or(u8::MAX)).into()
}

fn call_result(done: &ClusterOutcome<()>) -> ClusterCallResult {
    let unwritten = done.unreachable_servers.keys().chain(done.failed_writes.keys());
    ClusterCallResult {
        cleaned_up_tainted: false,
        wrote_to_servers: done.wrote_to_servers,
        is_bootstrapped: done.is_bootstrapped,
        needs_new_permits: done.needs_new_permits,
        initial_members: done.initial_members.as_ref().map(parse_server_names),
        servers_without_view: parse_server_names(unwritten),
        servers_still_in_cluster: parse_server_names(&servers_still_in_cluster(&done.cleanup_outcomes)),
    }
}

fn to_call_error(obstacle: &cluster::ReconcileClusterError) -> CallError {
    match obstacle {
        cluster::ReconcileClusterError::BootstrapRefused(reasons) => {
            CallError::BootstrapRefused(reasons.values().flatten().cloned().collect())
        }
        cluster::ReconcileClusterError::ServerRemovalRefused(refused) => {
            CallError::ServerRemovalRefused(refused.values().cloned().collect())
        }
        obstacle => CallError::OtherClusterError(format!("{obstacle:?}")),
    }
}

/// How it came out that the cluster was taken off servers.
fn cleanup_call_outcome(left: &[(String, CleanupOutcome)]) -> CallOutcome {
    let why = left.iter().find_map(|(_, left)| match left {
        CleanupOutcome::Ran(cleared) if cleared.member_is_running => Some(CallError::MemberStillRunning),
        CleanupOutcome::Ran(cleared) if cleared.retained_data_dir.is_some() => Some(CallError::ServerStillHasData),
        CleanupOutcome::Ran(_) | CleanupOutcome::Unreachable(_) => None,
        CleanupOutcome::Failed(_) => Some(CallError::Unreachable),
        CleanupOutcome::Skipped(why) => Some(CallError::OtherClusterError(format!("{why:?}"))),
    });
    why.map_or(CallOutcome::Done, CallOutcome::Failed)
}

#[async_trait]
impl CleanupBackend for ClusterResource<'_> {
    async fn is_bootstrapped(&self) -> Option<bool> {
        self.simulation.simulate_latency().await;
        match self.prior_state {
            None => Some(false),
            Some(previous) if previous.is_bootstrapped => Some(true),
            Some(previous) => observe_bootstrapped(
                &self.simulation.lock(),
                self.token,
                &previous.initial_members,
                &previous.servers,
            ),
        }
    }

    /// `clear.sh` on each server.
    async fn clean_up(
        &self,
        names: &BTreeSet<String>,
        members: LeftoverMemberPolicy,
    ) -> BTreeMap<String, Result<CleanupReport, ServerFailure>> {
        let token = self.token;
        let clear = |server: ServerId, world: &mut Simulation| {
            let machine = &world.machines[server];
            let mut cleared = CleanupReport::default();
            if let Some(other) = machine.token.filter(|other| *other != token) {
                cleared.other_cluster_token = Some(other.to_string());
                return Ok(cleared);
            }
            if members == LeftoverMemberPolicy::RefuseIfRunning && machine.left_running {
                world.machines[server].stop_and_keep_data();
            }
            let machine = &world.machines[server];
            if members != LeftoverMemberPolicy::StopAndMoveDataAside && machine.is_running() {
                cleared.member_is_running = true;
                return Ok(cleared);
            }
            let needed = members == LeftoverMemberPolicy::RefuseIfRunning
                && machine.has_bootstrapped_marker
                && !machine.is_stopped_with_data;
            if (members == LeftoverMemberPolicy::RefuseIfRunningOrHasData || needed) && machine.data.is_some() {
                cleared.retained_data_dir = Some("data".to_owned());
                return Ok(cleared);
            }
            let cut = std::mem::take(&mut world.machines[server].crashes_in_next_script);
            if !cut || world.rng.one_in(2) {
                if let Err(violation) = world.check_data_removal_invariants(server) {
                    world.record_violation(violation);
                }
                world.machines[server].clean_up_cluster();
            }
            if cut {
                world.count_event("cut off while it was cleared");
                return Err(crash_during_script(server, world));
            }
            Ok(cleared)
        };
        self.run_on_each_server(names, &AddressMistakes::default(), clear).await
    }
}
