//! Performs the steps that create or update a k3s cluster. [`crate::core::reconcile::cluster`] decides which steps run,
//! and when.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use async_trait::async_trait;
use tokio::time::Instant;

use super::DecodedK3sCluster;
use super::cleanup::{K3sClusterCleanup, PriorK3sCluster, TranslationUser, find_translation_user, locate_servers};
use super::member_identity::member_identifier;
use super::prepare::{OptionalWrites, write_cluster_files};
use crate::backend::k3s::etcd_client::close_stale_connections;
use crate::backend::k3s::observe::{self, K3sServerObservation};
use crate::config::distribution::Distribution;
use crate::config::model::k3s::{DEFAULT_DATA_DIR, K3sClusterModel};
use crate::config::model::server::servers_with_new_ssh_route;
use crate::core::membership::bootstrap::ServerContents;
use crate::core::membership::k3s::DatastoreState;
use crate::core::membership::member_list::MemberList;
use crate::core::membership::preflight::PreflightMeasurements;
use crate::core::membership::rerouting::NewPathTest;
use crate::core::membership::server_location::{LocatedServer, LocationError};
use crate::core::reconcile::cleanup::{CleanupBackend, CleanupReport, LeftoverMemberPolicy, ServerFailure};
use crate::core::reconcile::cluster::{
    self, Backend, BootstrapPermit, ClusterChange, ClusterKind, ObservedClusterServer, ObservedFleet,
};
use crate::core::reconcile::limits::CallLimits;
use crate::core::reconcile::ports::EtcdAdmin;
use crate::core::topology::routes::{self, ChangedRoute};
use crate::etcd::api::Member;
use crate::etcd::lock::Lock;
use crate::fleet::links::FailedLink;
use crate::fleet::members::list_changes::{self, change_list_until_confirmed};
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::members::turn::take_cluster_lock;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::new_paths::NewPathTester;
use crate::fleet::servers::parallel::{ResultsByServer, run_on_each_server, with_classified_failures};

pub(crate) struct K3sClusterBackend<'a> {
    pub prior_cleanup: K3sClusterCleanup<'a>,
    pub prior: Option<&'a PriorK3sCluster>,
    pub decoded: &'a DecodedK3sCluster,
    /// The servers whose location changes. `None` if the cluster is new.
    pub moved_servers: Option<BTreeSet<String>>,
    /// See [`ClusterChange::readdressed_k3s_servers`].
    pub readdressed_servers: BTreeSet<String>,
    pub failed_final_check: OnceLock<FailedCheck>,
    /// The last observation of each desired server that was reached.
    pub last_observations: Mutex<BTreeMap<String, K3sServerObservation>>,
}

/// The reason why the final checks refuse a change of a k3s cluster.
pub(crate) enum FailedCheck {
    TranslationInUse(TranslationUser),
    /// These servers can't reach the member addresses that they are to get.
    MemberAddressesBlocked(BTreeMap<String, Ipv4Addr>),
    LinksDown(Vec<FailedLink>),
}

pub(crate) struct FleetObservations {
    desired_servers: ResultsByServer<K3sServerObservation>,
    removed_servers: ResultsByServer<K3sServerObservation>,
}

/// Converts the observations of k3s servers to the input of the cluster loop. `places` supply the machines with the
/// names of their members.
fn to_decision_input(
    all: &ResultsByServer<K3sServerObservation>,
    places: &BTreeMap<String, LocatedServer>,
) -> cluster::ObservationsByServer {
    let observed = |name: &String, seen: &K3sServerObservation| ObservedClusterServer {
        contents: ServerContents {
            member_data_dir: matches!(
                seen.contents.data,
                DatastoreState::EtcdData | DatastoreState::RemovedMemberData
            )
            .then(|| DEFAULT_DATA_DIR.to_owned()),
            ..ServerContents::default()
        },
        member_is_running: seen.contents.is_running,
        machine: places
            .get(name)
            .and_then(|place| place.machine.as_ref())
            .unwrap_or(&seen.machine)
            .clone(),
        moved_aside_data_dirs: seen.moved_aside_data_dirs.clone(),
    };
    let all = all.iter().map(|(name, seen)| match seen {
        Ok(seen) => (name.clone(), Ok(observed(name, seen))),
        Err(error) => (name.clone(), Err(error.to_string())),
    });
    all.collect()
}

impl K3sClusterBackend<'_> {
    pub(crate) fn cluster_change(&self, stranded: bool) -> ClusterChange {
        ClusterChange {
            kind: match self.decoded.translation {
                Some(_) => ClusterKind::K3s {
                    needs_new_permit: stranded,
                },
                None => ClusterKind::K3sWithoutEtcd,
            },
            token: self.decoded.cluster.id().to_owned(),
            servers: self.locate_servers(&ResultsByServer::new()),
            prior_state: self.prior.map(|before| cluster::PriorClusterState {
                servers: before.decoded.cluster.servers.keys().cloned().collect(),
                initial_members: BTreeSet::new(),
                needs_new_permits: stranded,
                is_recovering: false,
            }),
            // k3s has no preflight of the network and the disks.
            new_or_moved_servers: BTreeSet::new(),
            servers_with_new_peer_port: BTreeSet::new(),
            changes_peer_addresses: !self.changed_routes().is_empty(),
            servers_with_new_ssh_address: (self.prior.iter())
                .flat_map(|before| {
                    servers_with_new_ssh_route(&before.decoded.cluster.servers, &self.decoded.cluster.servers)
                })
                .collect(),
            readdressed_k3s_servers: self.readdressed_servers.clone(),
        }
    }

    /// Returns the directed pairs whose addresses change, except those over SSH links, which
    /// [`Self::first_failed_check`] tests.
    fn changed_routes(&self) -> Vec<ChangedRoute> {
        let Some((before, rules)) = self
            .prior
            .and_then(|before| Some((&before.decoded, before.decoded.translation.as_ref()?)))
        else {
            return Vec::new();
        };
        let mut routes = routes::changed_routes(&before.topology, &self.decoded.topology);
        routes.retain(|route| !route.uses_ssh_link);
        for route in &mut routes {
            // The present rules would send a connection to a member address along the old path, but only one to etcd's
            // ports.
            let is_translated = rules
                .member_addresses()
                .values()
                .any(|member| route.new_endpoint.address.ip() == Some((*member).into()));
            if let Some(port) = rules.join_ports().first().filter(|_| is_translated) {
                (route.old_endpoint.port, route.new_endpoint.port) = (*port, *port);
            }
        }
        routes
    }

    fn lock_observations(&self) -> MutexGuard<'_, BTreeMap<String, K3sServerObservation>> {
        self.last_observations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the servers that can't take the nftables rules for pods, each with the reason.
    pub(crate) fn servers_without_pod_rules(&self) -> BTreeMap<String, String> {
        let observed = self.lock_observations();
        let lacking = observed.iter().filter(|_| self.decoded.pod_translation.is_some());
        lacking
            .filter_map(|(name, observed)| Some((name.clone(), observed.nftables_problem.clone()?)))
            .collect()
    }

    /// Whether the server's service for silent connections differs from the desired one. `true` for a server that has
    /// not been observed.
    fn has_reconnect_drift(&self, server: &str) -> bool {
        let desired = self.decoded.reconnect_service();
        self.lock_observations()
            .get(server)
            .is_none_or(|observed| desired.drift(&observed.reconnect_service).is_some())
    }

    fn connections(&self) -> &Connections {
        self.prior_cleanup.connections
    }

    fn locate_servers(&self, observed: &ResultsByServer<K3sServerObservation>) -> BTreeMap<String, LocatedServer> {
        locate_servers(self.decoded, self.prior, observed)
    }

    /// Returns the prior cluster's model with only the servers that this change removes.
    fn cluster_of_removed_servers(&self) -> K3sClusterModel {
        let mut leaving = self.prior_cleanup.cluster.clone();
        leaving
            .servers
            .retain(|name, _| !self.decoded.cluster.servers.contains_key(name));
        leaving
    }

    /// Closes the SSH links of the servers that have left the cluster. `remaining` are the servers that have not left
    /// yet.
    pub(crate) async fn close_removed_servers_links(&self, remaining: &BTreeSet<String>) {
        if let Some(before) = self.prior {
            self.decoded
                .close_removed_servers_links(
                    self.connections(),
                    &before.decoded,
                    self.prior_cleanup.connect_timeout,
                    remaining,
                )
                .await;
        }
    }

    /// Runs the final checks before any write, and returns the first that fails. The SSH links come last, since
    /// checking them creates them.
    async fn first_failed_check(&self) -> Option<FailedCheck> {
        let (previous, within) = (
            self.prior.map(|before| &before.decoded),
            self.prior_cleanup.connect_timeout,
        );
        if let Some(service) =
            find_translation_user(self.connections(), &self.cluster_of_removed_servers(), within).await
        {
            return Some(FailedCheck::TranslationInUse(service));
        }
        let blocked = self
            .decoded
            .find_blocked_member_addresses(self.connections(), previous, within)
            .await;
        if !blocked.is_empty() {
            return Some(FailedCheck::MemberAddressesBlocked(blocked));
        }
        let down = self.decoded.create_links(self.connections(), previous, within).await;
        (!down.is_empty()).then_some(FailedCheck::LinksDown(down))
    }

    async fn observe_servers(&self, of: &K3sClusterModel) -> ResultsByServer<K3sServerObservation> {
        run_on_each_server(
            self.connections(),
            &of.servers,
            self.prior_cleanup.connect_timeout,
            false,
            |name, host| async move {
                let observed = observe::observe(&host, &self.decoded.cluster).await?;
                Ok(self.decoded.flag_missing_fib_module(name, observed))
            },
        )
        .await
    }
}

#[async_trait]
impl CleanupBackend for K3sClusterBackend<'_> {
    async fn is_bootstrapped(&self) -> Option<bool> {
        self.prior_cleanup.is_bootstrapped().await
    }

    async fn clean_up(
        &self,
        servers: &BTreeSet<String>,
        members: LeftoverMemberPolicy,
    ) -> BTreeMap<String, Result<CleanupReport, ServerFailure>> {
        self.prior_cleanup.clean_up(servers, members).await
    }
}

#[async_trait]
impl EtcdAdmin for K3sClusterBackend<'_> {
    type Survey = Survey;
    type Lock = Lock;
    type Error = String;

    async fn survey(&self, _: Option<&str>) -> Result<Option<Survey>, String> {
        let Some(before) = self.prior else { return Ok(None) };
        // A previous machine may still run, and must not count as the server's healthy member.
        let through = if self.readdressed_servers.is_empty() {
            &before.decoded
        } else {
            self.decoded
        };
        Ok(before.survey_members(self.connections(), through).await)
    }

    /// Returns the member list without a server name for members that the state lacks. k3s lists its members by
    /// address, so a name in a peer URL identifies no server.
    fn member_list(&self, survey: &Survey) -> MemberList {
        let mut list = survey.member_list.clone();
        list.entries
            .iter_mut()
            .filter(|one| !one.server_is_in_state)
            .for_each(|one| one.server = None);
        list
    }

    async fn acquire_cluster_lock(&self, survey: &Survey, limits: &CallLimits) -> Result<Lock, String> {
        let lock = take_cluster_lock(survey, limits.deadline, Distribution::K3s).await;
        lock.map_err(|error| error.to_string())
    }
}

#[async_trait]
impl Backend for K3sClusterBackend<'_> {
    type Observations = FleetObservations;
    type Snapshot = Infallible;

    async fn read_snapshot(&self) -> Result<Option<Infallible>, String> {
        Ok(None)
    }

    async fn observe(&self, _: &BTreeSet<String>) -> FleetObservations {
        let leaving = self.cluster_of_removed_servers();
        let (mut desired_servers, leaving) = tokio::join!(
            self.observe_servers(&self.decoded.cluster),
            self.observe_servers(&leaving)
        );
        self.recognize_own_data(&mut desired_servers).await;
        let reached = desired_servers
            .iter()
            .filter_map(|(name, observed)| Some((name.clone(), observed.as_ref().ok()?.clone())));
        self.lock_observations().extend(reached);
        FleetObservations {
            desired_servers,
            removed_servers: leaving,
        }
    }

    fn observed_fleet(&self, look: &FleetObservations) -> ObservedFleet {
        let places = self.locate_servers(&look.desired_servers);
        ObservedFleet {
            desired_servers: to_decision_input(&look.desired_servers, &places),
            removed_servers: to_decision_input(&look.removed_servers, &places),
            k3s_servers: observe::to_decision_input(&look.desired_servers),
        }
    }

    async fn find_misdirected_addresses(
        &self,
        look: &FleetObservations,
        _: &cluster::ObservationsByServer,
    ) -> BTreeMap<String, Vec<LocationError>> {
        let responding = member_identifier(
            self.connections(),
            self.decoded,
            &self.locate_servers(&look.desired_servers),
            &look.desired_servers,
        );
        match responding.zip(self.moved_servers.as_ref()) {
            Some((responding, moved)) => responding.find_misdirected_addresses(moved).await,
            None => BTreeMap::new(),
        }
    }

    async fn observe_old_machines(&self, names: &BTreeSet<String>) -> cluster::ObservationsByServer {
        let mut old = self.prior_cleanup.cluster.clone();
        old.servers.retain(|name, _| names.contains(name));
        let observed = self.observe_servers(&old).await;
        to_decision_input(&observed, &self.locate_servers(&observed))
    }

    async fn probe_new_paths(&self, look: &FleetObservations, _: &BTreeSet<String>) -> Vec<NewPathTest> {
        let places = self.locate_servers(&look.desired_servers);
        let new_paths = NewPathTester {
            connections: self.connections(),
            servers: &self.decoded.cluster.servers,
            topology: &self.decoded.topology,
            interface_addresses: cluster::interface_addresses(&to_decision_input(&look.desired_servers, &places)),
            member_identifier: member_identifier(self.connections(), self.decoded, &places, &look.desired_servers),
            timeout: self.prior_cleanup.connect_timeout,
        };
        // A new machine has no member that could lose a path.
        let has_member = |name: &String| !matches!(look.desired_servers.get(name), Some(Ok(observed)) if !observed.contents.is_running);
        let mut routes = self.changed_routes();
        routes.retain(|route| has_member(&route.from) && has_member(&route.to));
        new_paths.test_routes(&routes).await
    }

    async fn preflight(&self, _: &FleetObservations, _: &BTreeSet<String>) -> PreflightMeasurements {
        PreflightMeasurements::default()
    }

    async fn remove_old_member(&self, survey: &Survey, id: u64) -> Result<(), String> {
        let (connections, deadline) = (self.connections(), Instant::now() + self.prior_cleanup.connect_timeout);
        let stored = self.prior.and_then(|before| before.decoded.translation.as_ref());
        let close_stale =
            || close_stale_connections(connections, &self.decoded.cluster, stored, &survey.servers_by_member_id);
        close_stale().await;
        let gone = |members: &[Member]| members.iter().all(|one| one.id != id);
        let remove = || survey.api.member_remove(id, QUERY_TIMEOUT);
        let outcome =
            change_list_until_confirmed(connections, deadline, &survey.voter_apis, gone, remove, close_stale).await;
        outcome.map_err(|unlisted| list_changes::removal_error_message(&unlisted))
    }

    async fn run_final_checks(&self) -> bool {
        let failed = self.first_failed_check().await;
        failed
            .map(|failed| self.failed_final_check.get_or_init(|| failed))
            .is_none()
    }

    async fn stop_preflight_listeners(&self, _: &FleetObservations) {}

    async fn upload_snapshot(&self, snapshot: &Infallible) -> BTreeMap<String, String> {
        match *snapshot {}
    }

    async fn write_views_and_permits(
        &self,
        _: Option<&FleetObservations>,
        permit: Option<BootstrapPermit<'_, Infallible>>,
    ) -> BTreeMap<String, Result<(), ServerFailure>> {
        let without_rules = &self.servers_without_pod_rules();
        let agent_token_marker = self.decoded.cluster.agent_token_id.is_some()
            || self
                .lock_observations()
                .values()
                .any(|observed| observed.had_agent_token);
        let written = run_on_each_server(
            self.connections(),
            &self.decoded.cluster.servers,
            self.prior_cleanup.connect_timeout,
            false,
            |name, host| async move {
                let parts = OptionalWrites {
                    nft_rules: !without_rules.contains_key(name),
                    bootstrap_permit: permit.is_some_and(|permit| permit.initial_members.contains(name)),
                    agent_token_marker,
                    update_reconnect_service: self.has_reconnect_drift(name),
                };
                write_cluster_files(&host, self.decoded, name, parts).await
            },
        );
        with_classified_failures(written.await)
    }
}
