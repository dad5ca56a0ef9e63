//! Performs the steps that create or update an etcd cluster. [`crate::core::reconcile::cluster`] decides which steps
//! run, and when.

mod removed_servers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::cleanup::{ClusterCleanup, PriorCluster};
use super::observation::ServerObservation;
use super::preflight::Preflight;
use super::restore::BootstrapSnapshot;
use super::server_scripts::{
    ClientCertificate, has_wal, observe_with_optional_certificate, write_peer_addresses_and_permit,
};
use super::unknown_hosts_entries::hosts_lines_of_possible_members;
use crate::config::distribution_wording::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::{ServerModel, servers_with_changed_ssh_route};
use crate::core::membership::bootstrap::phase::BootstrapPhase;
use crate::core::membership::member_list::MemberList;
use crate::core::membership::peers::address_change::{self, NewPeerAddressTest};
use crate::core::membership::preflight::{PreflightMeasurements, PreflightReport, evaluate_checks};
use crate::core::membership::servers::location::WrongMachineError;
use crate::core::reconcile::backend_traits::{Cause, EtcdAdmin};
use crate::core::reconcile::call_limits::DeadlineAndCancellation;
use crate::core::reconcile::cleanup::{
    CleanupBackend, CleanupReport, FailureCause, LeftoverMemberPolicy, ServerFailure,
};
use crate::core::reconcile::cluster::{
    self, Backend, BootstrapPermit, ClusterChange, ClusterKind, ObservedClusterServers,
};
use crate::core::topology::Topology;
use crate::core::topology::route_changes::{self, ChangedPeerRoute};
use crate::core::topology::ssh_links::SshLinkTraffic;
use crate::etcd::layout::choose_default_data_dir;
use crate::etcd::lock::Lock;
use crate::fleet::members::cluster_turn::take_cluster_lock;
use crate::fleet::members::etcd_client::{BorrowedClientCertificate, EtcdClient};
use crate::fleet::members::survey::{Survey, survey_cluster_for_member};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::machine_identity;
use crate::fleet::servers::new_paths::NewPeerAddressTester;
use crate::fleet::servers::parallel::{ResultsByServer, errors_to_server_failures, run_on_each_server};
use crate::fleet::servers::public_address_check::MemberIdentityProbe;
use crate::fleet::ssh_links::{self, FailedSshLink, SshLinkReconciler, servers_with_links};

/// The backend for one create or update of an etcd cluster: performs the steps of the cluster loop on real servers.
pub(crate) struct ClusterBackend<'a> {
    connections: &'a Connections,
    pub cluster: &'a ClusterModel,
    pub topology: &'a Topology,
    /// The cluster in the prior state, with the means to clean up its servers. `None` for a create.
    prior_cluster_cleanup: Option<ClusterCleanup<'a>>,
    /// The servers that are added to the cluster, or whose location changes.
    new_or_readdressed_servers: BTreeSet<String>,
    /// The servers whose members get a different peer port.
    servers_with_new_peer_port: BTreeSet<String>,
    preflight: Preflight<'a>,
    ssh_link_reconciler: SshLinkReconciler<'a>,
    /// The SSH links that did not come up. Set once all links have been created.
    failed_ssh_links: OnceLock<Vec<FailedSshLink>>,
    /// The client certificates that were borrowed from the servers during the last observation.
    borrowed_client_certificates: Mutex<Vec<BorrowedClientCertificate>>,
    /// The default data directory that the first observation suggests.
    default_data_dir: OnceLock<String>,
    connect_timeout: Duration,
}

pub(crate) struct ServerObservations {
    desired_servers: ResultsByServer<ServerObservation>,
    removed_servers: ResultsByServer<ServerObservation>,
}

fn to_decision_input(servers: &ResultsByServer<ServerObservation>) -> cluster::ObservationsByServer {
    let inputs = servers.iter().map(|(name, outcome)| {
        let input = outcome.as_ref().map(ServerObservation::to_decision_input);
        (name.clone(), input.map_err(ToString::to_string))
    });
    inputs.collect()
}

/// Returns `tls.ca_rotation`, which rotates the keys of the SSH links together with the CAs.
fn ca_rotation_trigger(cluster: &ClusterModel) -> Option<&str> {
    cluster.tls.as_ref()?.ca_rotation.as_deref()
}

/// Describes an SSH link that is down as a failure of its `outbound_only` server.
fn link_failure(link: &FailedSshLink) -> ServerFailure {
    let message = if link.may_be_blocked_by_firewall {
        format!("the member on {} can't be reached from {}: {}", link.target_server, link.source_server, link.reason)
    } else {
        format!(
            "the SSH link from {} to {} does not work: {}",
            link.outbound_only_server, link.relay_server, link.reason
        )
    };
    ServerFailure { cause: FailureCause::StepFailed, message }
}

/// The servers that a change affects in a way that has to be tested first.
pub(crate) struct ChangedServers {
    pub new_or_readdressed_servers: BTreeSet<String>,
    pub servers_with_new_peer_port: BTreeSet<String>,
}

impl<'a> ClusterBackend<'a> {
    pub(crate) fn new(
        connections: &'a Connections,
        cluster: &'a ClusterModel,
        topology: &'a Topology,
        cleanup: Option<ClusterCleanup<'a>>,
        changed: ChangedServers,
        timeout: Duration,
        nonce: String,
    ) -> Self {
        let ChangedServers { new_or_readdressed_servers, servers_with_new_peer_port } = changed;
        let servers_with_prior_ssh_links =
            cleanup.as_ref().map(|cleanup| servers_with_links(&cleanup.prior_cluster.topology));
        let links_to_keep = cleanup.as_ref().map(|cleanup| {
            crate::fleet::ssh_links::lockout_protection::links_needed_for_cleanup(
                connections,
                &cleanup.prior_cluster.cluster,
                &cleanup.prior_cluster.topology,
                SshLinkTraffic::EtcdPeers,
                cluster,
            )
        });
        Self {
            ssh_link_reconciler: SshLinkReconciler {
                links_of_leaving_servers: links_to_keep.unwrap_or_default(),
                connections,
                cluster,
                topology,
                tunneled_traffic: SshLinkTraffic::EtcdPeers,
                key_rotation_trigger: ca_rotation_trigger(cluster),
                servers_with_prior_ssh_links: servers_with_prior_ssh_links.unwrap_or_default(),
                timeout,
            },
            failed_ssh_links: OnceLock::new(),
            default_data_dir: OnceLock::new(),
            borrowed_client_certificates: Mutex::default(),
            preflight: Preflight::new(
                connections,
                cluster,
                topology,
                new_or_readdressed_servers.clone(),
                servers_with_new_peer_port.clone(),
                nonce,
            ),
            connections,
            cluster,
            topology,
            prior_cluster_cleanup: cleanup,
            new_or_readdressed_servers,
            servers_with_new_peer_port,
            connect_timeout: timeout,
        }
    }

    /// Describes this create or update as the input of the cluster loop.
    pub(crate) fn to_cluster_change(&self, is_recovering_from_quorum_loss: bool) -> ClusterChange {
        let prior_state = self.prior_cluster().map(|prior| cluster::PriorClusterState {
            servers: prior.cluster.servers.keys().cloned().collect(),
            initial_members: prior.cluster.initial_member_servers(),
            needs_new_bootstrap_permits: prior.bootstrap_phase == BootstrapPhase::NeedsNewBootstrapPermits,
            is_recovering_from_quorum_loss,
        });
        ClusterChange {
            k3s_servers_with_new_member_address: BTreeSet::new(),
            kind: ClusterKind::Etcd,
            token: self.cluster.token().to_owned(),
            desired_servers: machine_identity::server_locations_and_machines(
                self.topology,
                |name| self.new_or_readdressed_servers.contains(name),
                |_| None,
            ),
            prior_state,
            new_or_moved_servers: self.new_or_readdressed_servers.clone(),
            servers_with_new_peer_port: self.servers_with_new_peer_port.clone(),
            changes_peer_addresses: !self.changed_peer_routes().is_empty(),
            servers_with_new_ssh_address: self
                .prior_cluster()
                .iter()
                .flat_map(|prior| servers_with_changed_ssh_route(&prior.cluster.servers, &self.cluster.servers))
                .collect(),
        }
    }

    fn changed_peer_routes(&self) -> Vec<ChangedPeerRoute> {
        match self.prior_cluster() {
            Some(prior) => route_changes::changed_peer_routes(&prior.topology, self.topology),
            None => Vec::new(),
        }
    }

    /// Returns the probe that identifies by its peer certificate which member responds at an address. `None` for a new
    /// cluster, or without TLS.
    fn member_identity_probe(
        &self,
        desired_servers: &cluster::ObservationsByServer,
    ) -> Option<MemberIdentityProbe<'a>> {
        let cas = self.prior_cluster()?.cluster.certificate_authorities.as_ref()?;
        let topology = self.topology;
        let names = topology.servers().keys();
        let member_runs = desired_servers.iter().filter_map(|(name, observation)| {
            let observation = observation.as_ref().ok()?;
            Some((
                name.clone(),
                observation.member_is_running && observation.machine.installed_member_name.as_ref() == Some(name),
            ))
        });
        Some(MemberIdentityProbe {
            connections: self.connections,
            desired_servers: &self.cluster.servers,
            topology,
            peer_ca_pem: cas.peer.trusted_certificates_pem(),
            servers_by_certificate_name: names
                .map(|name| (topology.domain().stable_dns_name_of(name), name.to_string()))
                .collect(),
            member_runs_by_reachable_server: member_runs.collect(),
        })
    }

    /// Runs the preflight on the new servers, and leaves nothing on them. Use it before a change whose first step can't
    /// be undone.
    pub(crate) async fn preflight_new_servers(&self) -> PreflightReport {
        let observations = Backend::observe_and_start_test_listeners(self, &BTreeSet::new()).await;
        let measurements =
            Backend::collect_preflight_measurements(self, &observations, &self.new_or_readdressed_servers).await;
        self.stop_preflight_listeners(&observations).await;
        evaluate_checks(&measurements)
    }

    pub(crate) fn default_data_dir(&self) -> Option<&str> {
        self.default_data_dir.get().map(String::as_str)
    }

    pub(crate) fn prior_cluster(&self) -> Option<&'a PriorCluster> {
        self.prior_cluster_cleanup.as_ref().map(|cleanup| cleanup.prior_cluster)
    }

    /// Returns the named servers as the prior state has them.
    fn prior_server_models(&self, names: &BTreeSet<String>) -> BTreeMap<String, ServerModel> {
        let servers = self.prior_cluster().map(|prior| prior.cluster.servers.clone());
        let mut servers = servers.unwrap_or_default();
        servers.retain(|name, _| names.contains(name));
        servers
    }

    /// Creates the SSH links on the first call, and returns those that did not come up.
    async fn create_ssh_links_once(&self) -> &[FailedSshLink] {
        if self.failed_ssh_links.get().is_none() {
            let failed_links = self.ssh_link_reconciler.reconcile().await;
            let _ = self.failed_ssh_links.set(failed_links);
        }
        self.failed_ssh_links.get().map_or(&[], Vec::as_slice)
    }

    /// Closes the SSH links of the servers that have left the cluster. `remaining` are the servers that have not left
    /// yet.
    pub(crate) async fn close_ssh_links_of_removed_servers(&self, remaining: &BTreeSet<String>) {
        self.ssh_link_reconciler.close_links_of_removed_servers(remaining).await;
    }

    /// Restores the SSH links of the prior state, if this change has created new ones.
    async fn restore_prior_ssh_links(&self) {
        if self.failed_ssh_links.get().is_none() {
            return;
        }
        let prior = self.prior_cluster();
        let stays = |name: &str| prior.is_some_and(|prior| prior.cluster.servers.contains_key(name));
        self.ssh_link_reconciler.remove_from_servers(|name| !stays(name)).await;
        if let Some(prior) = prior {
            let prior_links = SshLinkReconciler {
                cluster: &prior.cluster,
                topology: &prior.topology,
                key_rotation_trigger: ca_rotation_trigger(&prior.cluster),
                servers_with_prior_ssh_links: servers_with_links(self.topology),
                links_of_leaving_servers: BTreeMap::new(),
                ..self.ssh_link_reconciler
            };
            prior_links.reconcile().await;
        }
    }

    async fn observe_servers(
        &self,
        servers: &BTreeMap<String, ServerModel>,
        preflight: Option<&Preflight<'_>>,
        certificate: ClientCertificate,
    ) -> ResultsByServer<ServerObservation> {
        let topology = self.topology;
        let observations =
            run_on_each_server(self.connections, servers, self.connect_timeout, |name, host| async move {
                if let Some(preflight) = preflight {
                    preflight.keep_listener_alive(&host, name);
                }
                observe_with_optional_certificate(&host, topology, name, preflight, certificate).await
            });
        observations.await
    }
}

impl Backend for ClusterBackend<'_> {
    type RawServerObservations = ServerObservations;
    type Snapshot = BootstrapSnapshot;

    async fn read_snapshot(&self) -> Result<Option<BootstrapSnapshot>, Cause> {
        Ok(BootstrapSnapshot::fetch(&self.connections.snapshot_stores(), self.cluster).await?)
    }

    async fn observe_and_start_test_listeners(&self, removed_names: &BTreeSet<String>) -> ServerObservations {
        let removed_servers = self.prior_server_models(removed_names);
        let certificate = if removed_names.is_empty() { ClientCertificate::Skip } else { ClientCertificate::Borrow };
        let (mut desired_servers, removed_servers) = tokio::join!(
            self.observe_servers(&self.cluster.servers, Some(&self.preflight), certificate),
            self.observe_servers(&removed_servers, None, certificate)
        );
        self.preflight.clear_ports_in_use_if_check_is_off(&mut desired_servers);
        let data_dirs = desired_servers.values().flatten().map(|server| server.data_dir.as_str());
        self.default_data_dir.get_or_init(|| choose_default_data_dir(&self.cluster.name, data_dirs));
        let observed = desired_servers.values().chain(removed_servers.values()).flatten();
        let certificates = observed.filter_map(|observed| observed.borrowed_client_certificate.clone()).collect();
        *self.borrowed_client_certificates.lock() = certificates;
        ServerObservations { desired_servers, removed_servers }
    }

    fn parse_server_observations(&self, observations: &ServerObservations) -> ObservedClusterServers {
        ObservedClusterServers {
            k3s_servers: BTreeMap::new(),
            desired_servers: to_decision_input(&observations.desired_servers),
            removed_servers: to_decision_input(&observations.removed_servers),
        }
    }

    async fn find_addresses_of_wrong_members(
        &self,
        _: &Self::RawServerObservations,
        desired_servers: &cluster::ObservationsByServer,
    ) -> BTreeMap<String, Vec<WrongMachineError>> {
        match self.member_identity_probe(desired_servers) {
            Some(probe) => probe.find_addresses_of_wrong_members(&self.new_or_readdressed_servers).await,
            None => BTreeMap::new(),
        }
    }

    async fn observe_old_machines(&self, names: &BTreeSet<String>) -> cluster::ObservationsByServer {
        let mut old_machines =
            self.observe_servers(&self.prior_server_models(names), None, ClientCertificate::Skip).await;
        // A new machine may have the member's volume, in a data directory that only the old machine's files name.
        let mut new_machines = self.cluster.servers.clone();
        let old_observations = &old_machines;
        new_machines.retain(|name, _| names.contains(name));
        let has_data =
            run_on_each_server(self.connections, &new_machines, self.connect_timeout, |name, host| async move {
                match old_observations
                    .get(name)
                    .and_then(|observation| observation.as_ref().ok()?.cluster_files.member_data_dir.as_ref())
                {
                    Some(data_dir) => has_wal(&host, data_dir).await,
                    None => Ok(false),
                }
            })
            .await;
        old_machines.retain(|name, _| !matches!(has_data.get(name), Some(Ok(true))));
        to_decision_input(&old_machines)
    }

    async fn test_new_peer_addresses(
        &self,
        observations: &ServerObservations,
        empty_servers: &BTreeSet<String>,
    ) -> Vec<NewPeerAddressTest> {
        if !self.cluster.preflight.clone().unwrap_or_default().tests_peer_ports() {
            return Vec::new();
        }
        let mut routes = self.changed_peer_routes();
        routes.retain(|route| {
            !empty_servers.contains(&route.from)
                && !empty_servers.contains(&route.to)
                && !self.servers_with_new_peer_port.contains(&route.to)
        });
        let desired_servers = to_decision_input(&observations.desired_servers);
        let tester = NewPeerAddressTester {
            prepare_dials: &std::convert::identity,
            connections: self.connections,
            desired_servers: &self.cluster.servers,
            topology: self.topology,
            interface_addresses_by_server: cluster::interface_addresses(&desired_servers),
            member_identity_probe: self.member_identity_probe(&desired_servers),
            timeout: self.connect_timeout,
        };
        let mut paths = tester.test_routes(&routes).await;
        // Making the new links ends the old ones, so that comes last.
        if paths.iter().any(|path| path.dial_test.uses_ssh_link)
            && !address_change::report_unreachable_new_addresses(&paths).has_errors()
        {
            ssh_links::mark_dialed_pairs_with_failed_links(
                self.create_ssh_links_once().await,
                paths.iter_mut().map(|path| &mut path.dial_test),
            );
        }
        paths
    }

    async fn collect_preflight_measurements(
        &self,
        observations: &ServerObservations,
        empty_servers: &BTreeSet<String>,
    ) -> PreflightMeasurements {
        tracing::info!("testing the connections between the servers");
        let started_at = Instant::now();
        let failed_links = self.create_ssh_links_once().await;
        let measurements = self
            .preflight
            .dial_peers_and_collect_measurements(
                &observations.desired_servers,
                empty_servers,
                failed_links,
                self.connect_timeout,
            )
            .await;
        let millis = u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        tracing::debug!(millis, servers = self.cluster.servers.len(), "preflight");
        measurements
    }

    async fn stop_preflight_listeners(&self, observations: &ServerObservations) {
        tokio::join!(
            self.preflight.stop_listeners(&observations.desired_servers, self.connect_timeout),
            self.restore_prior_ssh_links()
        );
    }

    async fn upload_snapshot(&self, snapshot: &BootstrapSnapshot) -> BTreeMap<String, String> {
        snapshot
            .upload_to_all_servers(self.connections, self.cluster, self.topology.cluster_name(), self.connect_timeout)
            .await
    }

    async fn write_peer_addresses_and_permits(
        &self,
        observations: Option<&ServerObservations>,
        permit: Option<BootstrapPermit<'_, BootstrapSnapshot>>,
    ) -> BTreeMap<String, Result<(), ServerFailure>> {
        let cluster = self.cluster;
        let topology = self.topology;
        let preflight = observations.map(|_| &self.preflight);
        let snapshot = permit.as_ref().and_then(|permit| permit.snapshot);
        let restore =
            snapshot.map(|snapshot| (snapshot.restore_instructions(cluster, topology), snapshot.short_leases()));
        let permit = permit
            .map(|permit| BootstrapPermit { initial_members: permit.initial_members, snapshot: restore.as_ref() });
        let failed_links = self.create_ssh_links_once().await;
        // A new bootstrap and a recovery make a new member list.
        let extra_lines = &match self.prior_cluster() {
            Some(prior) if permit.is_none() && prior.cluster.token() == cluster.token() => {
                hosts_lines_of_possible_members(self.connections, cluster, topology, prior, self.connect_timeout).await
            }
            _ => BTreeMap::new(),
        };

        let results =
            run_on_each_server(self.connections, &cluster.servers, self.connect_timeout, |name, host| async move {
                let extra_lines = extra_lines.get(name).map_or(&[][..], Vec::as_slice);
                write_peer_addresses_and_permit(&host, topology, name, cluster.token(), permit, preflight, extra_lines)
                    .await
            });
        let mut results = errors_to_server_failures(results.await);
        for link in failed_links {
            results.insert(link.outbound_only_server.clone(), Err(link_failure(link)));
        }
        results
    }
}
