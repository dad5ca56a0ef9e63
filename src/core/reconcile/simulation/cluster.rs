//! Performs the steps of creating, updating and destroying a cluster on simulated servers, for the production loop in
//! [`crate::reconcile::cluster`]. All servers are worked on concurrently, each after its own random delay.

mod backend;
mod cleanup;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use futures::future::join_all;

use super::call_outcome::{CallError, CallOutcome};
use super::etcd::Simulation;
use super::machine::{Machine, PeerPorts, ServerId, ServerSet};
use super::provider_process::{ProviderProcess, parse_server_names, server_name};
use super::shared_simulation::SharedSimulation;
use crate::membership::bootstrap::phase::BootstrapPhase;
use crate::membership::bootstrap::{ClusterFilesOnServer, ObservedServer, is_bootstrapped};
use crate::membership::k3s;
use crate::membership::servers::location;
use crate::reconcile::cleanup::{FailureCause, ServerFailure, clean_up_all_servers, servers_still_in_cluster};
use crate::reconcile::cluster::{
    self, ClusterChange, ClusterKind, PriorClusterState, ReconcileClusterOutcome, reconcile_cluster,
};
use crate::reconcile::simulation::numbered_token;
use backend::SimulatedClusterBackend;
use cleanup::cleanup_call_outcome;

const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// A planned create, update or delete of the cluster resource.
#[derive(Clone, Debug)]
pub(super) enum ClusterResourceCall {
    /// Creates the cluster, after cleaning up the leftovers of a failed create.
    Create {
        peer_ports: PeerPorts,
        tainted_cluster_to_clean_up: Option<PriorCluster>,
    },
    Update {
        peer_ports: PeerPorts,
        prior_state: PriorCluster,
        address_mistakes: AddressMistakes,
        /// The servers whose members are to listen for peers on a different port.
        servers_with_new_peer_port: ServerSet,
    },
    Delete(PriorCluster),
}

/// The mistakes that the simulated user has made in the servers' addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AddressMistakes {
    /// Two servers that got each other's addresses.
    pub swapped_servers: Option<(ServerId, ServerId)>,
    /// Servers whose peers can't reach their new addresses. The old ones still work.
    pub servers_blocked_at_new_address: ServerSet,
    /// Servers whose new addresses lead to empty machines. The old machines still run.
    pub servers_pointing_at_empty_machine: ServerSet,
}

impl AddressMistakes {
    /// Returns the machine that the configured address of `server` leads to, which is a different one if the addresses
    /// were swapped.
    fn machine_reached_for(&self, server: ServerId) -> ServerId {
        match self.swapped_servers {
            Some((first, second)) if server == first => second,
            Some((first, second)) if server == second => first,
            _ => server,
        }
    }
}

/// The cluster as Terraform's state records it before the call.
#[derive(Clone, Debug)]
pub(super) struct PriorCluster {
    pub token: u32,
    pub servers: ServerSet,
    pub initial_members: ServerSet,
    /// Whether the plan observed that the cluster is bootstrapped.
    pub is_bootstrapped: bool,
    /// Whether the refresh found that the cluster's bootstrap permits are gone.
    pub needs_new_bootstrap_permits: bool,
    pub is_recovering_from_quorum_loss: bool,
}

/// The results of a call for the cluster resource that go into Terraform's state.
#[derive(Debug, Default)]
pub(super) struct ClusterCallResult {
    /// Whether the leftovers of a failed create were cleaned up.
    pub cleaned_up_tainted_cluster: bool,
    pub wrote_to_servers: bool,
    pub is_bootstrapped: bool,
    pub needs_new_bootstrap_permits: bool,
    pub initial_members: Option<ServerSet>,
    /// The servers on which the view of their peers could not be written.
    pub servers_with_unwritten_peer_addresses: ServerSet,
    /// The servers that were to be removed, but still belong to the cluster because their cleanup did not succeed.
    pub removed_servers_not_cleaned_up: ServerSet,
}

/// Observes the simulated servers, in the form that the bootstrap decision takes.
pub(super) fn observe_servers_for_bootstrap(
    simulation: &Simulation,
    servers: &ServerSet,
    ports: &PeerPorts,
) -> BTreeMap<String, ObservedServer> {
    let observe = |server: &ServerId| match &simulation.machines[*server] {
        machine if machine.is_up => ObservedServer::Reachable(cluster_files_on_machine(machine, ports)),
        _ => ObservedServer::Unreachable("down".to_owned()),
    };
    servers.iter().map(|server| (server_name(*server), observe(server))).collect()
}

fn cluster_files_on_machine(machine: &Machine, ports: &PeerPorts) -> ClusterFilesOnServer {
    let bootstrap_peers = &machine.peers_in_bootstrap_config;
    ClusterFilesOnServer {
        cluster_token: machine.token.map(numbered_token),
        has_bootstrap_permit: machine.cluster_token_in_bootstrap_permit.is_some()
            && machine.bootstrap_permit_peers == *ports,
        member_data_dir: machine.data.map(|_| "data".to_owned()),
        initial_members: (!bootstrap_peers.is_empty())
            .then(|| bootstrap_peers.keys().copied().map(server_name).collect()),
        has_bootstrapped_marker: machine.has_bootstrapped_marker,
        ports_in_use: Vec::new(),
        token_file_is_damaged: machine.has_damaged_token(),
        unmounted_mount_point: machine.unmounted_data_mount_point(),
    }
}

/// Returns the cluster's bootstrap phase after a refresh has observed its servers.
pub(super) fn bootstrap_phase_after_refresh(
    simulation: &Simulation,
    phase: BootstrapPhase,
    token: u32,
    initial_members: &ServerSet,
    ports: &PeerPorts,
) -> BootstrapPhase {
    let token = numbered_token(token);
    let servers = &ports.keys().copied().collect();
    let state = if simulation.is_k3s {
        phase.refresh_from_k3s_servers(&token, &simulation.observe_k3s_servers(servers))
    } else {
        let observations = observe_servers_for_bootstrap(simulation, servers, ports);
        phase.refresh_from_etcd_servers(&token, &server_names(initial_members), &observations)
    };
    state.phase
}

/// Whether the cluster was bootstrapped, or `None` if its servers don't show it either way.
pub(super) fn observe_bootstrapped(
    simulation: &Simulation,
    token: u32,
    initial_members: &ServerSet,
    servers: &ServerSet,
) -> Option<bool> {
    if simulation.is_k3s {
        return k3s::is_bootstrapped(&simulation.observe_k3s_servers(servers));
    }
    is_bootstrapped(
        &numbered_token(token),
        &server_names(initial_members),
        &observe_servers_for_bootstrap(simulation, servers, &PeerPorts::new()),
    )
}

pub(super) fn server_names(servers: &ServerSet) -> BTreeSet<String> {
    servers.iter().copied().map(server_name).collect()
}

impl ClusterResourceCall {
    pub(super) async fn apply(
        &self,
        simulation: &SharedSimulation,
        process: &ProviderProcess,
        token: u32,
    ) -> (ClusterCallResult, CallOutcome) {
        let resource_for = |prior| ClusterResource::from_prior_state(prior, simulation, process);
        match self {
            Self::Delete(prior) => (ClusterCallResult::default(), resource_for(prior).delete().await),
            Self::Create { peer_ports, tainted_cluster_to_clean_up: tainted_cluster } => {
                if let Some(prior) = tainted_cluster {
                    let outcome = resource_for(prior).delete().await;
                    if !matches!(outcome, CallOutcome::Done) {
                        return (ClusterCallResult::default(), outcome);
                    }
                }
                let resource = ClusterResource { simulation, process, token, prior_state: None };
                let (mut result, outcome) =
                    resource.create_or_update(peer_ports, &AddressMistakes::default(), &ServerSet::new()).await;
                result.cleaned_up_tainted_cluster = tainted_cluster.is_some();
                (result, outcome)
            }
            Self::Update { peer_ports, prior_state, address_mistakes, servers_with_new_peer_port } => {
                resource_for(prior_state)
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
        prior: &'a PriorCluster,
        simulation: &'a SharedSimulation,
        process: &'a ProviderProcess,
    ) -> Self {
        Self { simulation, process, token: prior.token, prior_state: Some(prior) }
    }

    async fn delete(&self) -> CallOutcome {
        let servers = self.prior_state.map(|prior| server_names(&prior.servers));
        cleanup_call_outcome(&clean_up_all_servers(self, &servers.unwrap_or_default()).await)
    }

    async fn create_or_update(
        &self,
        peer_ports: &PeerPorts,
        address_mistakes: &AddressMistakes,
        servers_with_new_port: &ServerSet,
    ) -> (ClusterCallResult, CallOutcome) {
        let servers: &ServerSet = &peer_ports.keys().copied().collect();
        let change = self.to_cluster_change(servers, address_mistakes, servers_with_new_port);
        let backend = SimulatedClusterBackend {
            cluster: self,
            servers,
            peer_ports,
            address_mistakes,
            change: &change,
            has_borrowed_client_certificate: false.into(),
        };
        let result = reconcile_cluster(&backend, &self.process.session, &change, LOCK_TIMEOUT).await;
        self.simulation.lock().log_and_count_cluster_outcome(&result);
        let outcome = match &result.error {
            Some(error) => CallOutcome::Failed(to_call_error(error)),
            None if !result.write_failures_by_server.is_empty() || !result.failed_snapshot_uploads.is_empty() => {
                CallOutcome::Failed(CallError::Unreachable)
            }
            None => cleanup_call_outcome(&result.removed_server_cleanup_outcomes),
        };
        (to_cluster_call_result(&result), outcome)
    }

    fn to_cluster_change(
        &self,
        servers: &ServerSet,
        address_mistakes: &AddressMistakes,
        servers_with_new_port: &ServerSet,
    ) -> ClusterChange {
        let locate = |server: &ServerId| {
            let location = location::ServerWithObservedMachine {
                network: "A".to_owned(),
                private_address: private_ip(address_mistakes.machine_reached_for(*server)),
                public_address: None,
                is_new_or_moved: false,
                responding_machine: None,
            };
            (server_name(*server), location)
        };
        let prior = self.prior_state;
        let is_new = |server: &&ServerId| {
            prior.is_none_or(|prior| !prior.servers.contains(*server))
                || address_mistakes.machine_reached_for(**server) != **server
                || address_mistakes.servers_pointing_at_empty_machine.contains(*server)
        };
        let kind = if self.simulation.lock().is_k3s {
            ClusterKind::K3s {
                needs_new_bootstrap_permit: prior.is_some_and(|prior| prior.needs_new_bootstrap_permits),
            }
        } else {
            ClusterKind::Etcd
        };

        ClusterChange {
            kind,
            token: numbered_token(self.token),
            desired_servers: servers.iter().map(locate).collect(),
            prior_state: prior.map(|prior| PriorClusterState {
                servers: server_names(&prior.servers),
                initial_members: server_names(&prior.initial_members),
                needs_new_bootstrap_permits: prior.needs_new_bootstrap_permits,
                is_recovering_from_quorum_loss: prior.is_recovering_from_quorum_loss,
            }),
            new_or_moved_servers: servers
                .iter()
                .filter(|server| kind == ClusterKind::Etcd && is_new(server))
                .copied()
                .map(server_name)
                .collect(),
            servers_with_new_peer_port: server_names(servers_with_new_port),
            changes_peer_addresses: !address_mistakes.servers_blocked_at_new_address.is_empty()
                || self.any_has_outdated_peer_address(servers),
            servers_with_new_ssh_address: server_names(&address_mistakes.servers_pointing_at_empty_machine),
            k3s_servers_with_new_member_address: self.k3s_servers_with_new_member_address(servers),
        }
    }

    /// Whether one of these servers has an outdated address for another one in its view.
    fn any_has_outdated_peer_address(&self, servers: &ServerSet) -> bool {
        let simulation = self.simulation.lock();
        let current = simulation.current_addresses_of(servers);
        let mut views = servers.iter().flat_map(|server| &simulation.machines[*server].hosts_entries);
        self.prior_state.is_some()
            && views.any(|(other, address)| current.get(other).is_some_and(|current| current != address))
    }

    /// Returns the empty machines of a k3s cluster, which the simulation treats as having new private addresses.
    /// Returns none if the user would have to start servers by hand for that change.
    fn k3s_servers_with_new_member_address(&self, servers: &ServerSet) -> BTreeSet<String> {
        let simulation = self.simulation.lock();
        let Some(prior) = self.prior_state.filter(|_| simulation.is_k3s) else {
            return BTreeSet::new();
        };
        let is_empty = |server: &ServerId| {
            let machine = &simulation.machines[*server];
            machine.is_up
                && machine.data.is_none()
                && !machine.is_running()
                && machine.unmounted_data_mount_point().is_none()
        };
        let replaced_servers = servers.intersection(&prior.servers).copied().filter(is_empty);
        let replaced_servers = replaced_servers.map(server_name).collect();

        let survey = simulation.survey_members(&prior.servers, ServerId::MAX);
        match survey.map(|survey| {
            k3s::member_addresses::old_member_ids_to_remove(&survey.to_member_list(&prior.servers), &replaced_servers)
        }) {
            Some(Ok(old_ids)) if !old_ids.is_empty() => replaced_servers,
            _ => BTreeSet::new(),
        }
    }

    /// Runs `work` on each named server, after a random delay for each, and returns the results. It fails for a server
    /// that is down.
    async fn run_on_each_server<T>(
        &self,
        names: &BTreeSet<String>,
        mistakes: &AddressMistakes,
        work: impl Fn(ServerId, &mut Simulation) -> Result<T, ServerFailure>,
    ) -> BTreeMap<String, Result<T, ServerFailure>> {
        let work = &work;
        let tasks = parse_server_names(names).into_iter().map(|server| async move {
            self.simulation.simulate_latency().await;
            let failure = |cause| ServerFailure { cause, message: "down".to_owned() };
            if self.process.stop_token.is_cancelled() {
                return (server_name(server), Err(failure(FailureCause::StepFailed)));
            }
            let mut simulation = self.simulation.lock();
            let machine = mistakes.machine_reached_for(server);
            let outcome = if simulation.machines[machine].is_up {
                work(machine, &mut simulation)
            } else {
                Err(failure(FailureCause::Unreachable))
            };
            (server_name(server), outcome)
        });
        join_all(tasks).await.into_iter().collect()
    }
}

/// Takes the server down in the middle of a script, and returns the failure that the provider would see.
fn crash_during_script(server: ServerId, simulation: &mut Simulation) -> ServerFailure {
    simulation.machines[server].power_off();
    simulation.injected_fault_count += 1;
    simulation.members_have_events_to_process = true;
    ServerFailure { cause: FailureCause::ConnectionLost, message: "went down".to_owned() }
}

fn private_ip(server: ServerId) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, u8::try_from(server).unwrap_or(u8::MAX)).into()
}

fn to_cluster_call_result(outcome: &ReconcileClusterOutcome<()>) -> ClusterCallResult {
    let unwritten = outcome.unreachable_servers.keys().chain(outcome.write_failures_by_server.keys());
    ClusterCallResult {
        cleaned_up_tainted_cluster: false,
        wrote_to_servers: outcome.wrote_to_servers,
        is_bootstrapped: outcome.is_bootstrapped,
        needs_new_bootstrap_permits: outcome.needs_new_bootstrap_permits,
        initial_members: outcome.initial_members.as_ref().map(parse_server_names),
        servers_with_unwritten_peer_addresses: parse_server_names(unwritten),
        removed_servers_not_cleaned_up: parse_server_names(&servers_still_in_cluster(
            &outcome.removed_server_cleanup_outcomes,
        )),
    }
}

fn to_call_error(error: &cluster::ReconcileClusterError) -> CallError {
    match error {
        cluster::ReconcileClusterError::BootstrapRefused(reasons) => {
            CallError::BootstrapRefused(reasons.values().flatten().cloned().collect())
        }
        cluster::ReconcileClusterError::ServerRemovalRefused(refused) => {
            CallError::ServerRemovalRefused(refused.values().cloned().collect())
        }
        error => CallError::OtherClusterError(format!("{error:?}")),
    }
}
