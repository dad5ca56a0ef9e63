//! The backend that creates or updates a cluster on simulated servers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use super::{
    AddressMistakes, ClusterResource, cluster_files_on_machine, crash_during_script, private_ip, server_names,
};
use crate::membership::k3s::ObservedServer;
use crate::membership::k3s::data_ownership::servers_identified_by_etcd_ca;
use crate::membership::member_list::MemberList;
use crate::membership::peers::address_change::NewPeerAddressTest;
use crate::membership::preflight::{self, DialOutcome, PeerPortDialTest, PreflightMeasurements};
use crate::membership::servers::location::{self, WrongMachineError};
use crate::reconcile::backend_traits::{Cause, EtcdAdmin};
use crate::reconcile::call_limits::DeadlineAndCancellation;
use crate::reconcile::cleanup::{CleanupBackend, CleanupReport, FailureCause, LeftoverMemberPolicy, ServerFailure};
use crate::reconcile::cluster::{
    Backend, BootstrapPermit, ClusterChange, ObservationsByServer, ObservedClusterServer, ObservedClusterServers,
};
use crate::reconcile::simulation::etcd::{MemberSurvey, Simulation};
use crate::reconcile::simulation::machine::{AddressesByServer, PeerPorts, ServerId, ServerSet};
use crate::reconcile::simulation::member_removal::HeldClusterLock;
use crate::reconcile::simulation::provider_process::server_name;

/// The simulated backend for one create or update of a cluster, with the cluster's desired servers and ports.
pub(super) struct SimulatedClusterBackend<'a> {
    pub cluster: &'a ClusterResource<'a>,
    pub servers: &'a ServerSet,
    pub peer_ports: &'a PeerPorts,
    pub address_mistakes: &'a AddressMistakes,
    pub change: &'a ClusterChange,
    /// Whether an observed server had a client certificate that the provider can borrow to query etcd.
    pub has_borrowed_client_certificate: AtomicBool,
}

impl CleanupBackend for SimulatedClusterBackend<'_> {
    async fn is_bootstrapped(&self) -> Option<bool> {
        self.cluster.is_bootstrapped().await
    }

    async fn remove_cluster_files(
        &self,
        names: &BTreeSet<String>,
        members: LeftoverMemberPolicy,
    ) -> BTreeMap<String, Result<CleanupReport, ServerFailure>> {
        self.cluster.remove_cluster_files(names, members).await
    }
}

impl EtcdAdmin for SimulatedClusterBackend<'_> {
    type MemberSurvey = MemberSurvey;
    type Lock = HeldClusterLock;
    type Error = Cause;

    async fn survey_members(&self, _: Option<&str>) -> Result<Option<MemberSurvey>, Cause> {
        self.cluster.simulation.simulate_latency().await;
        if !self.has_borrowed_client_certificate.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let simulation = self.cluster.simulation.lock();
        Ok(self.cluster.prior_state.and_then(|prior| simulation.survey_members(&prior.servers, ServerId::MAX)))
    }

    fn member_list(&self, survey: &MemberSurvey) -> MemberList {
        survey.to_member_list(self.cluster.prior_state.map_or(self.servers, |prior| &prior.servers))
    }

    async fn acquire_cluster_lock(
        &self,
        survey: &MemberSurvey,
        limits: &DeadlineAndCancellation,
    ) -> Result<HeldClusterLock, Cause> {
        let lock = self.cluster.simulation.acquire_cluster_lock(self.cluster.process, survey, limits).await;
        lock.map_err(|error| format!("{error:?}").into())
    }
}

impl SimulatedClusterBackend<'_> {
    /// Observes the named servers. Those in `empty_servers` appear empty, because their addresses lead to new machines.
    async fn observe_servers(&self, names: &BTreeSet<String>, empty_servers: &ServerSet) -> ObservationsByServer {
        let observe = |server: ServerId, simulation: &mut Simulation| {
            if empty_servers.contains(&server) {
                return Ok(ObservedClusterServer::default());
            }
            let machine = &simulation.machines[server];
            let mut cluster_files = cluster_files_on_machine(machine, self.peer_ports);
            if machine.is_peer_port_taken
                && (!machine.is_running() || self.change.servers_with_new_peer_port.contains(&server_name(server)))
            {
                cluster_files.ports_in_use.push((2380, "nginx".to_owned()));
            }
            Ok(ObservedClusterServer {
                cluster_files,
                member_is_running: machine.is_running(),
                machine: location::MachineIdentity {
                    system_id: Some(format!("machine {server}")),
                    installed_member_name: machine.installed_settings.map(|_| server_name(server)),
                    other_cluster_token: None,
                    interface_addresses: BTreeSet::from([private_ip(server)]),
                },
                moved_aside_data_dirs: Vec::new(),
            })
        };
        let results = self.cluster.run_on_each_server(names, self.address_mistakes, observe).await.into_iter();
        results.map(|(name, observation)| (name, observation.map_err(|failure| failure.message))).collect()
    }

    fn check_write_invariants(
        &self,
        observations: Option<&ObservedClusterServers>,
        permit: Option<BootstrapPermit<'_, ()>>,
    ) {
        let mut simulation = self.cluster.simulation.lock();
        let prior = self.cluster.prior_state.map(|prior| &prior.servers);
        if let Err(violation) =
            simulation.check_peer_address_write_invariants(self.change, observations, permit.is_some(), prior)
        {
            simulation.record_violation(violation);
        }
        if !self.address_mistakes.servers_blocked_at_new_address.is_empty()
            || !self.address_mistakes.servers_pointing_at_empty_machine.is_empty()
        {
            simulation.record_violation(format!("views are written with {:?}", self.address_mistakes));
        }
    }

    /// The hosts entries that a server is to have, with those of unknown servers that may have members.
    fn desired_view(
        &self,
        simulation: &Simulation,
        server: ServerId,
        permit: Option<BootstrapPermit<'_, ()>>,
    ) -> AddressesByServer {
        let mut view = simulation.current_addresses_of(self.servers);
        if let Some(prior) =
            self.cluster.prior_state.filter(|prior| permit.is_none() && !prior.is_recovering_from_quorum_loss)
        {
            let known_servers = &prior.servers | self.servers;
            view.extend(
                simulation.machines[server]
                    .hosts_entries
                    .iter()
                    .filter(|(other, _)| simulation.keeps_unknown_servers_hosts_entry(**other, &known_servers)),
            );
        }
        view
    }

    fn write_on_server(
        &self,
        simulation: &mut Simulation,
        server: ServerId,
        permit: Option<BootstrapPermit<'_, ()>>,
    ) -> Result<(), ServerFailure> {
        let token = self.cluster.token;
        let view = self.desired_view(simulation, server, permit);
        let machine = &mut simulation.machines[server];
        if std::mem::take(&mut machine.is_disk_full) {
            simulation.count_event("view not written");
            return Err(ServerFailure { cause: FailureCause::StepFailed, message: "its disk is full".to_owned() });
        }
        machine.hosts_entries = view;
        if simulation.is_k3s {
            machine.token = Some(token);
        }

        let permit = permit.filter(|permit| {
            permit.initial_members.contains(&server_name(self.address_mistakes.machine_reached_for(server)))
        });
        if permit.is_some() {
            if machine.data.is_some() {
                // `not_founded.sh`: another run has bootstrapped it meanwhile.
                return Err(ServerFailure { cause: FailureCause::StepFailed, message: "started meanwhile".to_owned() });
            }
            machine.token = Some(token);
        }
        if std::mem::take(&mut machine.crashes_in_next_script) {
            return Err(crash_during_script(server, simulation));
        }

        if let Some(permit) = permit {
            if let Err(violation) = simulation.check_bootstrap_invariants(token, self.peer_ports) {
                simulation.record_violation(violation);
            }
            let has_leases = permit.snapshot.is_some() && !simulation.is_k3s;
            simulation.tokens_with_restored_leases.extend(has_leases.then_some(token));
            let machine = &mut simulation.machines[server];
            machine.bootstraps_from_snapshot = permit.snapshot.is_some();
            machine.lists_restored_leases = has_leases;
            machine.peers_in_bootstrap_config.clear();
            machine.has_bootstrapped_marker = false;
            machine.cluster_token_in_bootstrap_permit = Some(token);
            machine.bootstrap_permit_peers.clone_from(self.peer_ports);
        }
        Ok(())
    }
}

/// Simulates `backend/k3s/cluster/data_ownership.rs`: marks the servers whose data belongs to this cluster, as shown by
/// its CA. Each simulated cluster has its own CA.
fn identify_k3s_servers_by_etcd_ca(
    simulation: &Simulation,
    token: u32,
    servers: &mut BTreeMap<String, ObservedServer>,
) {
    let cas: BTreeMap<String, String> = simulation
        .machines
        .iter()
        .enumerate()
        .filter_map(|(server, machine)| Some((server_name(server), machine.data?.cluster_index.to_string())))
        .collect();
    let reachable = servers.iter().filter_map(|(name, observation)| match observation {
        ObservedServer::Reachable(state) => Some((name.as_str(), (state, cas.get(name).map(String::as_str)))),
        ObservedServer::Unreachable(_) => None,
    });
    let identified = servers_identified_by_etcd_ca(&token.to_string(), servers.len(), &reachable.collect());
    for name in identified.into_iter().map(str::to_owned).collect::<Vec<_>>() {
        if let Some(ObservedServer::Reachable(state)) = servers.get_mut(&name) {
            state.cluster_id = Some(token.to_string());
        }
    }
}

impl Backend for SimulatedClusterBackend<'_> {
    type RawServerObservations = ObservedClusterServers;
    type Snapshot = ();

    async fn read_snapshot(&self) -> Result<Option<()>, Cause> {
        Ok(self.cluster.simulation.lock().bootstraps_from_snapshot.then_some(()))
    }

    async fn observe_and_start_test_listeners(&self, removed_names: &BTreeSet<String>) -> ObservedClusterServers {
        let observe = |names| self.observe_servers(names, &self.address_mistakes.servers_pointing_at_empty_machine);
        let desired_servers = server_names(self.servers);
        let (desired_servers, removed_servers) = tokio::join!(observe(&desired_servers), observe(removed_names));
        let mut k3s_servers = self.cluster.simulation.lock().observe_k3s_servers(self.servers);
        for (name, _) in desired_servers.iter().filter(|(_, observation)| observation.is_err()) {
            k3s_servers.insert(name.clone(), ObservedServer::Unreachable("down".to_owned()));
        }
        if self.cluster.prior_state.is_some() {
            identify_k3s_servers_by_etcd_ca(&self.cluster.simulation.lock(), self.cluster.token, &mut k3s_servers);
        }
        let has_certificate = desired_servers
            .values()
            .chain(removed_servers.values())
            .flatten()
            .any(|observation| observation.machine.installed_member_name.is_some());
        self.has_borrowed_client_certificate.store(has_certificate, Ordering::Relaxed);
        ObservedClusterServers { desired_servers, removed_servers, k3s_servers }
    }

    fn parse_server_observations(&self, observations: &ObservedClusterServers) -> ObservedClusterServers {
        observations.clone()
    }

    async fn find_addresses_of_wrong_members(
        &self,
        _: &Self::RawServerObservations,
        _: &ObservationsByServer,
    ) -> BTreeMap<String, Vec<WrongMachineError>> {
        BTreeMap::new()
    }

    async fn observe_old_machines(&self, names: &BTreeSet<String>) -> ObservationsByServer {
        self.observe_servers(names, &ServerSet::new()).await
    }

    /// Returns only the paths to [`AddressMistakes::servers_blocked_at_new_address`]. After any other change of an
    /// address, the old path no longer works.
    async fn test_new_peer_addresses(
        &self,
        _: &ObservedClusterServers,
        _: &BTreeSet<String>,
    ) -> Vec<NewPeerAddressTest> {
        self.cluster.simulation.simulate_latency().await;
        let simulation = self.cluster.simulation.lock();
        let pairs = self
            .servers
            .iter()
            .flat_map(|from| self.address_mistakes.servers_blocked_at_new_address.iter().map(move |to| (*from, *to)));
        let working_pairs = pairs.filter(|(from, to)| {
            from != to && simulation.machines[*to].is_running() && simulation.are_connected(*from, *to)
        });
        let failed_test = |(from, to)| NewPeerAddressTest {
            dial_test: PeerPortDialTest {
                from: server_name(from),
                to: server_name(to),
                dialed_endpoint: private_ip(to).to_string(),
                port: 2380,
                private_ip_may_be_at_other_site: false,
                uses_ssh_link: false,
                expected_sources: Vec::new(),
                outcome: DialOutcome::PortClosed("no answer".to_owned()),
            },
            target_listens_only_after_restart: false,
        };
        working_pairs.map(failed_test).collect()
    }

    async fn collect_preflight_measurements(
        &self,
        observations: &ObservedClusterServers,
        empty_servers: &BTreeSet<String>,
    ) -> PreflightMeasurements {
        self.cluster.simulation.simulate_latency().await;
        let is_checked =
            |name: &&String| empty_servers.contains(*name) || self.change.servers_with_new_peer_port.contains(*name);
        let servers = observations.desired_servers.iter().filter(|(name, _)| is_checked(name));
        let servers = servers.filter_map(|(name, observation)| {
            let measurements = preflight::ServerMeasurements {
                ports_in_use: observation.as_ref().ok()?.cluster_files.ports_in_use.clone(),
                ..preflight::ServerMeasurements::default()
            };
            Some((name.clone(), measurements))
        });
        PreflightMeasurements { servers: servers.collect(), ..PreflightMeasurements::default() }
    }

    async fn remove_replaced_machines_member(&self, survey: &MemberSurvey, id: u64) -> Result<(), Cause> {
        self.cluster.simulation.lock().check_no_pause_since(Some(survey));
        self.cluster.simulation.simulate_latency().await;
        let mut simulation = self.cluster.simulation.lock();
        let id = u32::try_from(id).unwrap_or(u32::MAX);
        let holds_lock = simulation.has_turn(survey, self.cluster.process.id);
        if let Err(violation) = simulation.check_removal_invariants(survey.cluster_index, id, survey, holds_lock) {
            simulation.record_violation(violation);
        }
        simulation.count_event("previous member retired");
        if !simulation.remove_member(survey.cluster_index, id) {
            return Err("".into());
        }
        Ok(())
    }

    async fn stop_preflight_listeners(&self, _: &ObservedClusterServers) {}

    async fn upload_snapshot(&self, _: &()) -> BTreeMap<String, String> {
        let upload = |server: ServerId, simulation: &mut Simulation| {
            simulation.machines[server].has_uploaded_snapshot = true;
            Ok(())
        };
        let results = self
            .cluster
            .run_on_each_server(&server_names(self.servers), self.address_mistakes, upload)
            .await
            .into_iter();
        results.filter_map(|(name, result)| Some((name, result.err()?.message))).collect()
    }

    /// Simulates the script that writes the view and the bootstrap permit on each server.
    async fn write_peer_addresses_and_permits(
        &self,
        observations: Option<&ObservedClusterServers>,
        permit: Option<BootstrapPermit<'_, ()>>,
    ) -> BTreeMap<String, Result<(), ServerFailure>> {
        self.check_write_invariants(observations, permit);
        let write = |server, simulation: &mut Simulation| self.write_on_server(simulation, server, permit);
        self.cluster.run_on_each_server(&server_names(self.servers), self.address_mistakes, write).await
    }
}
