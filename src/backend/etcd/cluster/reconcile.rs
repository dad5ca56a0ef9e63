//! Performs the steps that create or update an etcd cluster. [`crate::core::reconcile::cluster`] decides which steps
//! run, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;

use super::cleanup::{ClusterCleanup, PriorCluster};
use super::observation::ServerObservation;
use super::preflight::Preflight;
use super::restore::BootstrapSnapshot;
use super::servers::{has_wal, observe_and_borrow_certificate, write_view_and_permit};
use crate::config::distribution::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::{ServerModel, servers_with_new_ssh_route};
use crate::core::membership::bootstrap_phase::BootstrapPhase;
use crate::core::membership::member_list::MemberList;
use crate::core::membership::preflight::{PreflightMeasurements, PreflightReport, evaluate_checks};
use crate::core::membership::rerouting::{self, NewPathTest};
use crate::core::membership::server_location::LocationError;
use crate::core::reconcile::cleanup::{
    CleanupBackend, CleanupReport, FailureCause, LeftoverMemberPolicy, ServerFailure,
};
use crate::core::reconcile::cluster::{self, Backend, BootstrapPermit, ClusterChange, ClusterKind, ObservedFleet};
use crate::core::reconcile::limits::CallLimits;
use crate::core::reconcile::ports::EtcdAdmin;
use crate::core::topology::Topology;
use crate::core::topology::links::LinkTraffic;
use crate::core::topology::routes::{self, ChangedRoute};
use crate::etcd::lock::Lock;
use crate::fleet::links::{self, FailedLink, LinkReconciler, servers_with_links};
use crate::fleet::members::etcd_client::{BorrowedCertificate, EtcdClient};
use crate::fleet::members::survey::{Survey, survey_for_member};
use crate::fleet::members::turn::take_cluster_lock;
use crate::fleet::servers::address_check::MemberIdentifier;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::new_paths::NewPathTester;
use crate::fleet::servers::parallel::{ResultsByServer, run_on_each_server, with_classified_failures};
use crate::fleet::servers::server_location;

/// The backend for one create or update of an etcd cluster: performs the steps of the cluster loop on real servers.
pub(crate) struct ClusterBackend<'a> {
    connections: &'a Connections,
    pub cluster: &'a ClusterModel,
    pub topology: &'a Topology,
    /// The cluster in the prior state, with the means to clean up its servers. `None` for a create.
    prior_cleanup: Option<ClusterCleanup<'a>>,
    /// The servers that are added to the cluster, or whose location changes.
    new_or_moved_servers: BTreeSet<String>,
    /// The servers whose members get a different peer port.
    servers_with_new_peer_port: BTreeSet<String>,
    preflight: Preflight<'a>,
    link_reconciler: LinkReconciler<'a>,
    /// The SSH links that did not come up. Set once all links have been created.
    failed_links: OnceLock<Vec<FailedLink>>,
    /// The client certificates that were borrowed from the servers during the last observation.
    borrowed_certificates: Mutex<Vec<BorrowedCertificate>>,
    connect_timeout: Duration,
}

pub(crate) struct FleetObservations {
    desired_servers: ResultsByServer<ServerObservation>,
    removed_servers: ResultsByServer<ServerObservation>,
}

fn to_decision_input(servers: &ResultsByServer<ServerObservation>) -> cluster::ObservationsByServer {
    let observed = servers.iter().map(|(name, outcome)| {
        let observed = outcome.as_ref().map(ServerObservation::to_decision_input);
        (name.clone(), observed.map_err(ToString::to_string))
    });
    observed.collect()
}

/// Returns `tls.ca_rotation`, which rotates the keys of the SSH links together with the CAs.
fn ca_rotation(cluster: &ClusterModel) -> Option<&str> {
    cluster.tls.as_ref()?.ca_rotation.as_deref()
}

impl<'a> ClusterBackend<'a> {
    pub(crate) fn new(
        connections: &'a Connections,
        (cluster, topology): (&'a ClusterModel, &'a Topology),
        previous: Option<ClusterCleanup<'a>>,
        (new_or_moved_servers, servers_with_new_peer_port): (BTreeSet<String>, BTreeSet<String>),
        within: Duration,
        nonce: String,
    ) -> Self {
        let before = previous
            .as_ref()
            .map(|previous| servers_with_links(&previous.prior.topology));
        let kept = previous.as_ref().map(|previous| {
            crate::fleet::links::ssh_access::links_needed_for_cleanup(
                connections,
                &previous.prior.cluster,
                &previous.prior.topology,
                LinkTraffic::EtcdPeers,
                cluster,
            )
        });
        Self {
            link_reconciler: LinkReconciler {
                links_of_leaving_servers: kept.unwrap_or_default(),
                connections,
                cluster,
                topology,
                traffic: LinkTraffic::EtcdPeers,
                key_rotation: ca_rotation(cluster),
                previously_linked_servers: before.unwrap_or_default(),
                timeout: within,
            },
            failed_links: OnceLock::new(),
            borrowed_certificates: Mutex::default(),
            preflight: Preflight::new(
                connections,
                cluster,
                topology,
                new_or_moved_servers.clone(),
                servers_with_new_peer_port.clone(),
                nonce,
            ),
            connections,
            cluster,
            topology,
            prior_cleanup: previous,
            new_or_moved_servers,
            servers_with_new_peer_port,
            connect_timeout: within,
        }
    }

    /// Describes this create or update as the input of the cluster loop.
    pub(crate) fn cluster_change(&self, is_recovering: bool) -> ClusterChange {
        let before = self.prior_cluster().map(|before| cluster::PriorClusterState {
            servers: before.cluster.servers.keys().cloned().collect(),
            initial_members: before.cluster.initial_members(),
            needs_new_permits: before.bootstrap_phase == BootstrapPhase::NeedsNewPermits,
            is_recovering,
        });
        ClusterChange {
            readdressed_k3s_servers: BTreeSet::new(),
            kind: ClusterKind::Etcd,
            token: self.cluster.token().to_owned(),
            servers: server_location::located_servers(
                self.topology,
                |name| self.new_or_moved_servers.contains(name),
                |_| None,
            ),
            prior_state: before,
            new_or_moved_servers: self.new_or_moved_servers.clone(),
            servers_with_new_peer_port: self.servers_with_new_peer_port.clone(),
            changes_peer_addresses: !self.changed_routes().is_empty(),
            servers_with_new_ssh_address: (self.prior_cluster().iter())
                .flat_map(|before| servers_with_new_ssh_route(&before.cluster.servers, &self.cluster.servers))
                .collect(),
        }
    }

    fn changed_routes(&self) -> Vec<ChangedRoute> {
        let before = self.prior_cluster().into_iter();
        before
            .flat_map(|before| routes::changed_routes(&before.topology, self.topology))
            .collect()
    }

    /// Returns the probe that identifies by its peer certificate which member responds at an address. `None` for a new
    /// cluster, or without TLS.
    fn member_identifier(&self, staying: &cluster::ObservationsByServer) -> Option<MemberIdentifier<'a>> {
        let cas = self.prior_cluster()?.cluster.certificate_authorities.as_ref()?;
        let topology = self.topology;
        let names = topology.servers().keys();
        let reached = staying.iter().filter_map(|(name, observed)| {
            let observed = observed.as_ref().ok()?;
            Some((
                name.clone(),
                observed.member_is_running && observed.machine.member_name.as_ref() == Some(name),
            ))
        });
        Some(MemberIdentifier {
            connections: self.connections,
            servers: &self.cluster.servers,
            topology,
            peer_ca_pem: cas.peer.trusted_pem(),
            servers_by_certificate_name: names
                .map(|name| (topology.domain().stable_name(name), name.to_string()))
                .collect(),
            is_running_by_reachable_server: reached.collect(),
        })
    }

    /// Runs the preflight on the new servers, and leaves nothing on them. Use it before a change whose first step can't
    /// be undone.
    pub(crate) async fn preflight_new_servers(&self) -> PreflightReport {
        let look = Backend::observe(self, &BTreeSet::new()).await;
        let findings = Backend::preflight(self, &look, &self.new_or_moved_servers).await;
        self.stop_preflight_listeners(&look).await;
        evaluate_checks(&findings)
    }

    pub(crate) fn prior_cluster(&self) -> Option<&'a PriorCluster> {
        self.prior_cleanup.as_ref().map(|previous| previous.prior)
    }

    /// Returns the named servers as the prior state has them.
    fn prior_server_models(&self, names: &BTreeSet<String>) -> BTreeMap<String, ServerModel> {
        let servers = self.prior_cluster().map(|before| before.cluster.servers.clone());
        let mut servers = servers.unwrap_or_default();
        servers.retain(|name, _| names.contains(name));
        servers
    }

    /// Creates the SSH links on the first call, and returns those that did not come up.
    async fn create_links_once(&self) -> &[FailedLink] {
        if self.failed_links.get().is_none() {
            let down = self.link_reconciler.reconcile().await;
            let _ = self.failed_links.set(down);
        }
        self.failed_links.get().map_or(&[], Vec::as_slice)
    }

    /// Closes the SSH links of the servers that have left the cluster. `remaining` are the servers that have not left
    /// yet.
    pub(crate) async fn close_removed_servers_links(&self, remaining: &BTreeSet<String>) {
        self.link_reconciler.close_links_of_removed_servers(remaining).await;
    }

    /// Restores the SSH links of the prior state, if this change has created new ones.
    async fn restore_prior_links(&self) {
        if self.failed_links.get().is_none() {
            return;
        }
        let before = self.prior_cluster();
        let stays = |name: &str| before.is_some_and(|before| before.cluster.servers.contains_key(name));
        self.link_reconciler.remove_from_servers(|name| !stays(name)).await;
        if let Some(before) = before {
            let previous = LinkReconciler {
                cluster: &before.cluster,
                topology: &before.topology,
                key_rotation: ca_rotation(&before.cluster),
                previously_linked_servers: servers_with_links(self.topology),
                links_of_leaving_servers: BTreeMap::new(),
                ..self.link_reconciler
            };
            previous.reconcile().await;
        }
    }

    async fn observe_servers(
        &self,
        servers: &BTreeMap<String, ServerModel>,
        preflight: Option<&Preflight<'_>>,
        borrow: bool,
    ) -> ResultsByServer<ServerObservation> {
        let topology = self.topology;
        let observed = run_on_each_server(
            self.connections,
            servers,
            self.connect_timeout,
            false,
            |name, host| async move {
                if let Some(preflight) = preflight {
                    preflight.keep_listener_alive(&host, name);
                }
                observe_and_borrow_certificate(&host, topology, name, preflight, borrow).await
            },
        );
        observed.await
    }
}

#[async_trait]
impl CleanupBackend for ClusterBackend<'_> {
    async fn is_bootstrapped(&self) -> Option<bool> {
        match &self.prior_cleanup {
            Some(previous) => previous.is_bootstrapped().await,
            None => Some(false),
        }
    }

    async fn clean_up(
        &self,
        servers: &BTreeSet<String>,
        members: LeftoverMemberPolicy,
    ) -> BTreeMap<String, Result<CleanupReport, ServerFailure>> {
        match &self.prior_cleanup {
            Some(previous) => previous.clean_up(servers, members).await,
            None => BTreeMap::new(),
        }
    }
}

#[async_trait]
impl EtcdAdmin for ClusterBackend<'_> {
    type Survey = Survey;
    type Lock = Lock;
    type Error = String;

    async fn survey(&self, _: Option<&str>) -> Result<Option<Survey>, String> {
        let Some(before) = self.prior_cluster() else {
            return Ok(None);
        };
        let borrowed = self
            .borrowed_certificates
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let borrow = |borrowed: Option<BorrowedCertificate>| {
            EtcdClient::with_borrowed_certificate(self.connections, &before.cluster, &before.topology, borrowed)
        };
        let etcd_client = borrowed.into_iter().find_map(|borrowed| borrow(Some(borrowed)));
        let Some(etcd_client) = etcd_client.or_else(|| borrow(None)) else {
            return Ok(None);
        };
        Ok(survey_for_member(&etcd_client, "", None, &before.topology).await)
    }

    fn member_list(&self, survey: &Survey) -> MemberList {
        survey.member_list.clone()
    }

    async fn acquire_cluster_lock(&self, survey: &Survey, limits: &CallLimits) -> Result<Lock, String> {
        let lock = take_cluster_lock(survey, limits.deadline, Distribution::Etcd).await;
        lock.map_err(|error| error.to_string())
    }
}

#[async_trait]
impl Backend for ClusterBackend<'_> {
    type Observations = FleetObservations;
    type Snapshot = BootstrapSnapshot;

    async fn read_snapshot(&self) -> Result<Option<BootstrapSnapshot>, String> {
        BootstrapSnapshot::fetch(&self.connections.snapshot_stores(), self.cluster).await
    }

    async fn observe(&self, leave: &BTreeSet<String>) -> FleetObservations {
        let leaving = self.prior_server_models(leave);
        let borrow = !leave.is_empty();
        let (mut desired_servers, leaving) = tokio::join!(
            self.observe_servers(&self.cluster.servers, Some(&self.preflight), borrow),
            self.observe_servers(&leaving, None, borrow)
        );
        self.preflight.drop_disabled_port_findings(&mut desired_servers);
        let observed = desired_servers.values().chain(leaving.values()).flatten();
        let borrowed = observed
            .filter_map(|observed| observed.borrowed_certificate.clone())
            .collect();
        *self
            .borrowed_certificates
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = borrowed;
        FleetObservations {
            desired_servers,
            removed_servers: leaving,
        }
    }

    fn observed_fleet(&self, look: &FleetObservations) -> ObservedFleet {
        ObservedFleet {
            k3s_servers: BTreeMap::new(),
            desired_servers: to_decision_input(&look.desired_servers),
            removed_servers: to_decision_input(&look.removed_servers),
        }
    }

    async fn find_misdirected_addresses(
        &self,
        _: &Self::Observations,
        staying: &cluster::ObservationsByServer,
    ) -> BTreeMap<String, Vec<LocationError>> {
        match self.member_identifier(staying) {
            Some(responding) => responding.find_misdirected_addresses(&self.new_or_moved_servers).await,
            None => BTreeMap::new(),
        }
    }

    async fn observe_old_machines(&self, names: &BTreeSet<String>) -> cluster::ObservationsByServer {
        let mut old = self
            .observe_servers(&self.prior_server_models(names), None, false)
            .await;
        // A new machine may have the member's volume, in a data directory that only the old machine's files name.
        let (mut new, old_data) = (self.cluster.servers.clone(), &old);
        new.retain(|name, _| names.contains(name));
        let has_data = run_on_each_server(
            self.connections,
            &new,
            self.connect_timeout,
            false,
            |name, host| async move {
                match old_data
                    .get(name)
                    .and_then(|observed| observed.as_ref().ok()?.contents.member_data_dir.as_ref())
                {
                    Some(data) => has_wal(&host, data).await,
                    None => Ok(false),
                }
            },
        );
        let has_data = has_data.await;
        old.retain(|name, _| !matches!(has_data.get(name), Some(Ok(true))));
        to_decision_input(&old)
    }

    async fn probe_new_paths(&self, look: &FleetObservations, empty: &BTreeSet<String>) -> Vec<NewPathTest> {
        if !self.cluster.preflight.clone().unwrap_or_default().tests_peer_ports() {
            return Vec::new();
        }
        let mut routes = self.changed_routes();
        routes.retain(|route| {
            !empty.contains(&route.from)
                && !empty.contains(&route.to)
                && !self.servers_with_new_peer_port.contains(&route.to)
        });
        let staying = to_decision_input(&look.desired_servers);
        let new_paths = NewPathTester {
            connections: self.connections,
            servers: &self.cluster.servers,
            topology: self.topology,
            interface_addresses: cluster::interface_addresses(&staying),
            member_identifier: self.member_identifier(&staying),
            timeout: self.connect_timeout,
        };
        let mut paths = new_paths.test_routes(&routes).await;
        // Making the new links ends the old ones, so that comes last.
        if paths.iter().any(|path| path.pair.uses_ssh_link) && !rerouting::report_failed_paths(&paths).has_errors() {
            links::mark_pairs_with_failed_links(
                self.create_links_once().await,
                paths.iter_mut().map(|path| &mut path.pair),
            );
        }
        paths
    }

    async fn preflight(&self, look: &FleetObservations, fresh: &BTreeSet<String>) -> PreflightMeasurements {
        let started = Instant::now();
        let down = self.create_links_once().await;
        let findings = self
            .preflight
            .dial_and_measure(&look.desired_servers, fresh, down, self.connect_timeout)
            .await;
        let millis = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        tracing::debug!(millis, servers = self.cluster.servers.len(), "preflight");
        findings
    }

    async fn stop_preflight_listeners(&self, look: &FleetObservations) {
        tokio::join!(
            self.preflight
                .stop_listeners(&look.desired_servers, self.connect_timeout),
            self.restore_prior_links()
        );
    }

    async fn upload_snapshot(&self, snapshot: &BootstrapSnapshot) -> BTreeMap<String, String> {
        snapshot
            .upload_to_all_servers(self.connections, self.cluster, self.connect_timeout)
            .await
    }

    async fn write_views_and_permits(
        &self,
        look: Option<&FleetObservations>,
        permit: Option<BootstrapPermit<'_, BootstrapSnapshot>>,
    ) -> BTreeMap<String, Result<(), ServerFailure>> {
        let (cluster, topology) = (self.cluster, self.topology);
        let preflight = look.map(|_| &self.preflight);
        let order = permit
            .as_ref()
            .and_then(|permit| Some(permit.snapshot?.restore_instructions(cluster, topology)));
        let permit = permit.map(|permit| BootstrapPermit {
            initial_members: permit.initial_members,
            snapshot: order.as_ref(),
        });
        let down = self.create_links_once().await;
        // A new bootstrap and a recovery make a new member list.
        let kept = &match self
            .prior_cluster()
            .filter(|before| permit.is_none() && before.cluster.token() == cluster.token())
        {
            Some(before) => {
                super::unknown_hosts_entries::hosts_lines_to_keep(
                    self.connections,
                    (cluster, topology),
                    before,
                    self.connect_timeout,
                )
                .await
            }
            None => BTreeMap::new(),
        };
        let written = run_on_each_server(
            self.connections,
            &cluster.servers,
            self.connect_timeout,
            false,
            |name, host| async move {
                let kept = kept.get(name).map_or(&[][..], Vec::as_slice);
                write_view_and_permit(&host, topology, name, cluster.token(), permit, preflight, kept).await
            },
        );
        let mut written = with_classified_failures(written.await);
        for link in down {
            let why = format!(
                "the SSH link from {} to {} does not work: {}",
                link.outbound_server, link.relay, link.reason
            );
            let why = match link.may_be_blocked {
                true => format!(
                    "the member on {} can't be reached from {}: {}",
                    link.unreachable_server, link.source_server, link.reason
                ),
                false => why,
            };
            let failure = ServerFailure {
                cause: FailureCause::StepFailed,
                message: why,
            };
            written.insert(link.outbound_server.clone(), Err(failure));
        }
        written
    }
}
