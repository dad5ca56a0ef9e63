//! Performs the steps that create or update a k3s cluster. [`crate::core::reconcile::cluster`] decides which steps run,
//! and when.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::OnceLock;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::DecodedK3sCluster;
use super::cleanup::{
    K3sClusterCleanup, PriorK3sCluster, ServiceUsingAddressTranslation, find_service_using_translation,
    server_locations_and_machines,
};
use super::cluster_files::{OptionalClusterFiles, write_cluster_files};
use super::member_identity::member_identity_probe;
use crate::backend::k3s::etcd_client::close_stale_connections;
use crate::backend::k3s::observe::{self, K3sServerObservation};
use crate::config::distribution_wording::Distribution;
use crate::config::model::k3s::{DEFAULT_DATA_DIR, K3sClusterModel};
use crate::config::model::server::servers_with_changed_ssh_route;
use crate::core::membership::bootstrap::ClusterFilesOnServer;
use crate::core::membership::k3s::DatastoreState;
use crate::core::membership::member_list::MemberList;
use crate::core::membership::peers::address_change::NewPeerAddressTest;
use crate::core::membership::preflight::PreflightMeasurements;
use crate::core::membership::servers::location::{ServerWithObservedMachine, WrongMachineError};
use crate::core::reconcile::backend_traits::{Cause, EtcdAdmin};
use crate::core::reconcile::call_limits::DeadlineAndCancellation;
use crate::core::reconcile::cleanup::{CleanupBackend, CleanupReport, LeftoverMemberPolicy, ServerFailure};
use crate::core::reconcile::cluster::{
    self, Backend, BootstrapPermit, ClusterChange, ClusterKind, ObservedClusterServer, ObservedClusterServers,
};
use crate::core::topology::route_changes::{self, ChangedPeerRoute};
use crate::etcd::api::Member;
use crate::etcd::lock::Lock;
use crate::fleet::members::cluster_turn::take_cluster_lock;
use crate::fleet::members::member_list_changes::{self, retry_member_change_until_confirmed};
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::new_paths::NewPeerAddressTester;
use crate::fleet::servers::parallel::{ResultsByServer, errors_to_server_failures, run_on_each_server};
use crate::fleet::ssh_links::FailedSshLink;

pub(crate) struct K3sClusterBackend<'a> {
    pub prior_cluster_cleanup: K3sClusterCleanup<'a>,
    pub prior_cluster: Option<&'a PriorK3sCluster>,
    pub desired_cluster: &'a DecodedK3sCluster,
    /// The servers whose location changes. `None` if the cluster is new.
    pub servers_with_changed_location: Option<BTreeSet<String>>,
    /// See [`ClusterChange::k3s_servers_with_new_member_address`].
    pub readdressed_servers: BTreeSet<String>,
    pub failed_pre_write_check: OnceLock<FailedPreWriteCheck>,
    /// The last observation of each desired server that was reached.
    pub last_observations: Mutex<BTreeMap<String, K3sServerObservation>>,
}

/// The reason why the final checks refuse a change of a k3s cluster.
pub(crate) enum FailedPreWriteCheck {
    AddressTranslationInUse(ServiceUsingAddressTranslation),
    /// These servers can't reach the member addresses that they are to get.
    MemberAddressesFirewalled(BTreeMap<String, Ipv4Addr>),
    SshLinksDown(Vec<FailedSshLink>),
}

pub(crate) struct K3sServerObservations {
    desired_servers: ResultsByServer<K3sServerObservation>,
    removed_servers: ResultsByServer<K3sServerObservation>,
}

/// Converts the observations of k3s servers to the input of the cluster loop. `locations` supply the machines with the
/// names of their members.
fn to_decision_input(
    observations: &ResultsByServer<K3sServerObservation>,
    locations: &BTreeMap<String, ServerWithObservedMachine>,
) -> cluster::ObservationsByServer {
    let convert = |name: &String, observation: &K3sServerObservation| ObservedClusterServer {
        cluster_files: ClusterFilesOnServer {
            member_data_dir: matches!(
                observation.k3s_state.datastore_state,
                DatastoreState::EtcdData | DatastoreState::RemovedMemberData
            )
            .then(|| DEFAULT_DATA_DIR.to_owned()),
            ..ClusterFilesOnServer::default()
        },
        member_is_running: observation.k3s_state.is_running,
        machine: locations
            .get(name)
            .and_then(|location| location.responding_machine.as_ref())
            .unwrap_or(&observation.machine_identity)
            .clone(),
        moved_aside_data_dirs: observation.moved_aside_data_dirs.clone(),
    };
    let observations = observations.iter().map(|(name, observation)| match observation {
        Ok(observation) => (name.clone(), Ok(convert(name, observation))),
        Err(error) => (name.clone(), Err(error.to_string())),
    });
    observations.collect()
}

impl K3sClusterBackend<'_> {
    pub(crate) fn to_cluster_change(&self, permit_is_lost: bool) -> ClusterChange {
        ClusterChange {
            kind: match self.desired_cluster.member_address_translation {
                Some(_) => ClusterKind::K3s { needs_new_bootstrap_permit: permit_is_lost },
                None => ClusterKind::K3sWithoutEtcd,
            },
            token: self.desired_cluster.cluster.id().to_owned(),
            desired_servers: self.server_locations_and_machines(&ResultsByServer::new()),
            prior_state: self.prior_cluster.map(|prior| cluster::PriorClusterState {
                servers: prior.decoded_cluster.cluster.servers.keys().cloned().collect(),
                initial_members: BTreeSet::new(),
                needs_new_bootstrap_permits: permit_is_lost,
                is_recovering_from_quorum_loss: false,
            }),
            // k3s has no preflight of the network and the disks.
            new_or_moved_servers: BTreeSet::new(),
            servers_with_new_peer_port: BTreeSet::new(),
            changes_peer_addresses: !self.changed_peer_routes().is_empty(),
            servers_with_new_ssh_address: self
                .prior_cluster
                .iter()
                .flat_map(|prior| {
                    servers_with_changed_ssh_route(
                        &prior.decoded_cluster.cluster.servers,
                        &self.desired_cluster.cluster.servers,
                    )
                })
                .collect(),
            k3s_servers_with_new_member_address: self.readdressed_servers.clone(),
        }
    }

    /// Returns the directed pairs whose addresses change, except those over SSH links, which
    /// [`Self::check_before_writes_and_open_links`] tests.
    fn changed_peer_routes(&self) -> Vec<ChangedPeerRoute> {
        let prior = self.prior_cluster.map(|prior| &prior.decoded_cluster);
        let Some(prior) = prior.filter(|prior| prior.member_address_translation.is_some()) else {
            return Vec::new();
        };
        let mut routes = route_changes::changed_peer_routes(&prior.topology, &self.desired_cluster.topology);
        routes.retain(|route| !route.uses_ssh_link);
        routes
    }

    fn lock_observations(&self) -> MutexGuard<'_, BTreeMap<String, K3sServerObservation>> {
        self.last_observations.lock()
    }

    /// Returns the servers that can't take the nftables rules for pods, each with the reason.
    pub(crate) fn servers_unable_to_take_pod_nft_rules(&self) -> BTreeMap<String, String> {
        if self.desired_cluster.pod_address_translation.is_none() {
            return BTreeMap::new();
        }
        self.lock_observations()
            .iter()
            .filter_map(|(name, observation)| Some((name.clone(), observation.nftables_problem.clone()?)))
            .collect()
    }

    /// Whether the server's service for silent connections differs from the desired one. `true` for a server that has
    /// not been observed.
    fn has_reconnect_service_drift(&self, server: &str) -> bool {
        let desired = self.desired_cluster.desired_reconnect_service();
        self.lock_observations()
            .get(server)
            .is_none_or(|observed| desired.drift(&observed.reconnect_service_state).is_some())
    }

    fn connections(&self) -> &Connections {
        self.prior_cluster_cleanup.connections
    }

    fn server_locations_and_machines(
        &self,
        observed: &ResultsByServer<K3sServerObservation>,
    ) -> BTreeMap<String, ServerWithObservedMachine> {
        server_locations_and_machines(self.desired_cluster, self.prior_cluster, observed)
    }

    /// Returns the prior cluster's model with only the servers that this change removes.
    fn cluster_of_removed_servers(&self) -> K3sClusterModel {
        let mut cluster = self.prior_cluster_cleanup.cluster.clone();
        cluster.servers.retain(|name, _| !self.desired_cluster.cluster.servers.contains_key(name));
        cluster
    }

    /// Closes the SSH links of the servers that have left the cluster. `remaining` are the servers that have not left
    /// yet.
    pub(crate) async fn close_ssh_links_of_removed_servers(&self, remaining: &BTreeSet<String>) {
        if let Some(prior) = self.prior_cluster {
            self.desired_cluster
                .close_ssh_links_of_removed_servers(
                    self.connections(),
                    &prior.decoded_cluster,
                    self.prior_cluster_cleanup.connect_timeout,
                    remaining,
                )
                .await;
        }
    }

    /// Runs the final checks before any write, and returns the first that fails. The SSH links come last, since
    /// checking them creates them.
    async fn check_before_writes_and_open_links(&self) -> Option<FailedPreWriteCheck> {
        let prior_cluster = self.prior_cluster.map(|prior| &prior.decoded_cluster);
        let timeout = self.prior_cluster_cleanup.connect_timeout;
        if let Some(service) =
            find_service_using_translation(self.connections(), &self.cluster_of_removed_servers(), timeout).await
        {
            return Some(FailedPreWriteCheck::AddressTranslationInUse(service));
        }
        let blocked_addresses =
            self.desired_cluster.find_firewalled_member_addresses(self.connections(), prior_cluster, timeout).await;
        if !blocked_addresses.is_empty() {
            return Some(FailedPreWriteCheck::MemberAddressesFirewalled(blocked_addresses));
        }
        let failed_links =
            self.desired_cluster.create_ssh_links_or_restore_prior(self.connections(), prior_cluster, timeout).await;
        (!failed_links.is_empty()).then_some(FailedPreWriteCheck::SshLinksDown(failed_links))
    }

    async fn observe_servers(&self, cluster: &K3sClusterModel) -> ResultsByServer<K3sServerObservation> {
        run_on_each_server(
            self.connections(),
            &cluster.servers,
            self.prior_cluster_cleanup.connect_timeout,
            |name, host| async move {
                let observed = observe::observe(&host, &self.desired_cluster.cluster).await?;
                Ok(self.desired_cluster.flag_missing_nft_fib_kernel_module(name, observed))
            },
        )
        .await
    }
}

impl CleanupBackend for K3sClusterBackend<'_> {
    async fn is_bootstrapped(&self) -> Option<bool> {
        self.prior_cluster_cleanup.is_bootstrapped().await
    }

    async fn remove_cluster_files(
        &self,
        servers: &BTreeSet<String>,
        policy: LeftoverMemberPolicy,
    ) -> BTreeMap<String, Result<CleanupReport, ServerFailure>> {
        self.prior_cluster_cleanup.remove_cluster_files(servers, policy).await
    }
}

impl EtcdAdmin for K3sClusterBackend<'_> {
    type MemberSurvey = Survey;
    type Lock = Lock;
    type Error = Cause;

    async fn survey_members(&self, _: Option<&str>) -> Result<Option<Survey>, Cause> {
        let Some(prior) = self.prior_cluster else {
            return Ok(None);
        };
        // A previous machine may still run, and must not count as the server's healthy member.
        let via_cluster =
            if self.readdressed_servers.is_empty() { &prior.decoded_cluster } else { self.desired_cluster };
        Ok(prior.survey_members(self.connections(), via_cluster).await)
    }

    /// Returns the member list without a server name for members that the state lacks. k3s lists its members by
    /// address, so a name in a peer URL identifies no server.
    fn member_list(&self, survey: &Survey) -> MemberList {
        let mut list = survey.member_list.clone();
        for entry in &mut list.entries {
            if !entry.server_is_in_terraform_state {
                entry.server = None;
            }
        }
        list
    }

    async fn acquire_cluster_lock(&self, survey: &Survey, limits: &DeadlineAndCancellation) -> Result<Lock, Cause> {
        Ok(take_cluster_lock(survey, limits.deadline.at(), Distribution::K3s).await?)
    }
}

impl Backend for K3sClusterBackend<'_> {
    type RawServerObservations = K3sServerObservations;
    type Snapshot = Infallible;

    async fn read_snapshot(&self) -> Result<Option<Infallible>, Cause> {
        Ok(None)
    }

    async fn observe_and_start_test_listeners(&self, _: &BTreeSet<String>) -> K3sServerObservations {
        let removed_servers = self.cluster_of_removed_servers();
        let (mut desired_servers, removed_servers) =
            tokio::join!(self.observe_servers(&self.desired_cluster.cluster), self.observe_servers(&removed_servers));
        self.set_cluster_id_where_data_matches(&mut desired_servers).await;
        let reachable =
            desired_servers.iter().filter_map(|(name, observed)| Some((name.clone(), observed.as_ref().ok()?.clone())));
        self.lock_observations().extend(reachable);
        K3sServerObservations { desired_servers, removed_servers }
    }

    fn parse_server_observations(&self, observations: &K3sServerObservations) -> ObservedClusterServers {
        let locations = self.server_locations_and_machines(&observations.desired_servers);
        ObservedClusterServers {
            desired_servers: to_decision_input(&observations.desired_servers, &locations),
            removed_servers: to_decision_input(&observations.removed_servers, &locations),
            k3s_servers: observe::to_decision_input(&observations.desired_servers),
        }
    }

    async fn find_addresses_of_wrong_members(
        &self,
        observations: &K3sServerObservations,
        _: &cluster::ObservationsByServer,
    ) -> BTreeMap<String, Vec<WrongMachineError>> {
        let probe = member_identity_probe(
            self.connections(),
            self.desired_cluster,
            &self.server_locations_and_machines(&observations.desired_servers),
            &observations.desired_servers,
        );
        match probe.zip(self.servers_with_changed_location.as_ref()) {
            Some((probe, moved_servers)) => probe.find_addresses_of_wrong_members(moved_servers).await,
            None => BTreeMap::new(),
        }
    }

    async fn observe_old_machines(&self, names: &BTreeSet<String>) -> cluster::ObservationsByServer {
        let mut old_cluster = self.prior_cluster_cleanup.cluster.clone();
        old_cluster.servers.retain(|name, _| names.contains(name));
        let observed = self.observe_servers(&old_cluster).await;
        to_decision_input(&observed, &self.server_locations_and_machines(&observed))
    }

    async fn test_new_peer_addresses(
        &self,
        observations: &K3sServerObservations,
        _: &BTreeSet<String>,
    ) -> Vec<NewPeerAddressTest> {
        let locations = self.server_locations_and_machines(&observations.desired_servers);
        let tester = NewPeerAddressTester {
            prepare_dials: &std::convert::identity,
            connections: self.connections(),
            desired_servers: &self.desired_cluster.cluster.servers,
            topology: &self.desired_cluster.topology,
            interface_addresses_by_server: cluster::interface_addresses(&to_decision_input(
                &observations.desired_servers,
                &locations,
            )),
            member_identity_probe: member_identity_probe(
                self.connections(),
                self.desired_cluster,
                &locations,
                &observations.desired_servers,
            ),
            timeout: self.prior_cluster_cleanup.connect_timeout,
        };
        // A new machine has no member that could lose a path.
        let has_member = |name: &String| match observations.desired_servers.get(name) {
            Some(Ok(observation)) => observation.k3s_state.is_running,
            _ => true,
        };
        let mut routes = self.changed_peer_routes();
        routes.retain(|route| has_member(&route.from) && has_member(&route.to));
        match self.prior_cluster.and_then(|prior| prior.decoded_cluster.member_address_translation.as_ref()) {
            Some(rules) => super::new_paths::test(tester, rules, routes).await,
            None => Vec::new(),
        }
    }

    async fn collect_preflight_measurements(
        &self,
        _: &K3sServerObservations,
        _: &BTreeSet<String>,
    ) -> PreflightMeasurements {
        PreflightMeasurements::default()
    }

    async fn remove_replaced_machines_member(&self, survey: &Survey, id: u64) -> Result<(), Cause> {
        let connections = self.connections();
        let deadline = Instant::now() + self.prior_cluster_cleanup.connect_timeout;
        let translation =
            self.prior_cluster.and_then(|prior| prior.decoded_cluster.member_address_translation.as_ref());
        let close_stale = || {
            close_stale_connections(
                connections,
                &self.desired_cluster.cluster,
                translation,
                &survey.servers_by_member_id,
            )
        };
        close_stale().await;
        let is_removed = |members: &[Member]| members.iter().all(|member| member.id != id);
        let remove = || survey.responding_voter_api.member_remove(id, QUERY_TIMEOUT);
        let outcome = retry_member_change_until_confirmed(
            connections,
            deadline,
            &survey.responding_voter_apis,
            is_removed,
            remove,
            close_stale,
        )
        .await;
        outcome.map_err(|error| member_list_changes::removal_error_message(&error).into())
    }

    async fn run_backend_checks_before_writes(&self) -> bool {
        let Some(failure) = self.check_before_writes_and_open_links().await else {
            return true;
        };
        self.failed_pre_write_check.get_or_init(|| failure);
        false
    }

    async fn stop_preflight_listeners(&self, _: &K3sServerObservations) {}

    async fn upload_snapshot(&self, snapshot: &Infallible) -> BTreeMap<String, String> {
        match *snapshot {}
    }

    async fn write_peer_addresses_and_permits(
        &self,
        _: Option<&K3sServerObservations>,
        permit: Option<BootstrapPermit<'_, Infallible>>,
    ) -> BTreeMap<String, Result<(), ServerFailure>> {
        let without_rules = &self.servers_unable_to_take_pod_nft_rules();
        let write_agent_token_marker = self.desired_cluster.cluster.agent_token_id.is_some()
            || self.lock_observations().values().any(|observed| observed.has_or_had_agent_token);
        let results = run_on_each_server(
            self.connections(),
            &self.desired_cluster.cluster.servers,
            self.prior_cluster_cleanup.connect_timeout,
            |name, host| async move {
                let parts = OptionalClusterFiles {
                    write_nft_rules: !without_rules.contains_key(name),
                    write_bootstrap_permit: permit.is_some_and(|permit| permit.initial_members.contains(name)),
                    write_agent_token_marker,
                    update_reconnect_service: self.has_reconnect_service_drift(name),
                };
                write_cluster_files(&host, self.desired_cluster, name, parts).await
            },
        );
        errors_to_server_failures(results.await)
    }
}
