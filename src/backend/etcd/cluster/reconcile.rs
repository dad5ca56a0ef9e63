//! Performs the steps of making or changing a cluster. [`crate::core::reconcile::cluster`] says which and when.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;

use super::cleanup::{Before, Previous};
use super::observation::Observation;
use super::preflight::Preflight;
use super::restoring::Restoring;
use super::servers::{has_log, observe_and_borrow, prepare};
use crate::config::distribution::Distribution as Program;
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

/// A cluster that is made or changed.
pub(crate) struct ClusterBackend<'a> {
    connections: &'a Connections,
    pub cluster: &'a ClusterModel,
    pub topology: &'a Topology,
    /// The cluster as its state has it.
    previous: Option<Previous<'a>>,
    /// The servers that come, or are at another place now.
    fresh: BTreeSet<String>,
    /// Those whose members are to listen for peers at another port.
    moved: BTreeSet<String>,
    preflight: Preflight<'a>,
    linking: LinkReconciler<'a>,
    /// The links that did not come up, once all were made.
    down: OnceLock<Vec<FailedLink>>,
    /// The certificates that servers lent when they were last observed.
    lent: Mutex<Vec<BorrowedCertificate>>,
    within: Duration,
}

pub(crate) struct FleetObservations {
    staying: ResultsByServer<Observation>,
    leaving: ResultsByServer<Observation>,
}

fn observed(servers: &ResultsByServer<Observation>) -> cluster::ObservationsByServer {
    let seen = servers.iter().map(|(name, outcome)| {
        let seen = outcome.as_ref().map(Observation::observed);
        (name.clone(), seen.map_err(ToString::to_string))
    });
    seen.collect()
}

/// The keys of links are replaced together with the certificate authorities.
fn ca_rotation(cluster: &ClusterModel) -> Option<&str> {
    cluster.tls.as_ref()?.ca_rotation.as_deref()
}

impl<'a> ClusterBackend<'a> {
    pub(crate) fn new(
        connections: &'a Connections,
        (cluster, topology): (&'a ClusterModel, &'a Topology),
        previous: Option<Previous<'a>>,
        (fresh, moved): (BTreeSet<String>, BTreeSet<String>),
        timeout: Duration,
        nonce: String,
    ) -> Self {
        let before = previous
            .as_ref()
            .map(|previous| servers_with_links(&previous.before.topology));
        let kept = previous.as_ref().map(|previous| {
            crate::fleet::links::ssh_access::links_needed_for_cleanup(
                connections,
                &previous.before.cluster,
                &previous.before.topology,
                LinkTraffic::EtcdPeers,
                cluster,
            )
        });
        Self {
            linking: LinkReconciler {
                links_of_leaving_servers: kept.unwrap_or_default(),
                connections,
                cluster,
                topology,
                traffic: LinkTraffic::EtcdPeers,
                key_rotation: ca_rotation(cluster),
                previously_linked_servers: before.unwrap_or_default(),
                timeout,
            },
            down: OnceLock::new(),
            lent: Mutex::default(),
            preflight: Preflight::new(connections, cluster, topology, fresh.clone(), moved.clone(), nonce),
            connections,
            cluster,
            topology,
            previous,
            fresh,
            moved,
            within: timeout,
        }
    }

    /// The change for the loop.
    pub(crate) fn change(&self, is_recovering: bool) -> ClusterChange {
        let prior_state = self.before().map(|prior_state| cluster::PriorClusterState {
            servers: prior_state.cluster.servers.keys().cloned().collect(),
            initial_members: prior_state.cluster.initial_members(),
            needs_new_permits: prior_state.phase == BootstrapPhase::NeedsNewPermits,
            is_recovering,
        });
        ClusterChange {
            readdressed_k3s_servers: BTreeSet::new(),
            kind: ClusterKind::Etcd,
            token: self.cluster.token().to_owned(),
            servers: server_location::located_servers(self.topology, |name| self.fresh.contains(name), |_| None),
            prior_state,
            new_or_moved_servers: self.fresh.clone(),
            servers_with_new_peer_port: self.moved.clone(),
            changes_peer_addresses: !self.routes().is_empty(),
            servers_with_new_ssh_address: (self.before().iter())
                .flat_map(|prior_state| servers_with_new_ssh_route(&prior_state.cluster.servers, &self.cluster.servers))
                .collect(),
        }
    }

    fn routes(&self) -> Vec<ChangedRoute> {
        let before = self.before().into_iter();
        before
            .flat_map(|before| routes::changed_routes(&before.topology, self.topology))
            .collect()
    }

    /// `None` without TLS.
    fn member_identifier(&self, staying: &cluster::ObservationsByServer) -> Option<MemberIdentifier<'a>> {
        let authorities = self.before()?.cluster.certificate_authorities.as_ref()?;
        let topology = self.topology;
        let names = topology.servers().keys();
        let reached = staying.iter().filter_map(|(name, seen)| {
            let seen = seen.as_ref().ok()?;
            Some((
                name.clone(),
                seen.member_is_running && seen.machine.member_name.as_ref() == Some(name),
            ))
        });
        Some(MemberIdentifier {
            connections: self.connections,
            servers: &self.cluster.servers,
            topology,
            peer_ca_pem: authorities.peer.trusted_pem(),
            servers_by_certificate_name: names
                .map(|name| (topology.domain().stable_name(name), name.to_string()))
                .collect(),
            is_running_by_reachable_server: reached.collect(),
        })
    }

    /// Tries out the servers that come, and leaves nothing there. For a change that begins with something that can't be taken back.
    pub(crate) async fn try_out(&self) -> PreflightReport {
        let look = Backend::observe(self, &BTreeSet::new()).await;
        let findings = Backend::preflight(self, &look, &self.fresh).await;
        self.stop_preflight_listeners(&look).await;
        evaluate_checks(&findings)
    }

    pub(crate) fn before(&self) -> Option<&'a Before> {
        self.previous.as_ref().map(|previous| previous.before)
    }

    /// These servers as the state has them.
    fn old_servers(&self, names: &BTreeSet<String>) -> BTreeMap<String, ServerModel> {
        let servers = self.before().map(|before| before.cluster.servers.clone());
        let mut servers = servers.unwrap_or_default();
        servers.retain(|name, _| names.contains(name));
        servers
    }

    /// Makes the links, once for a change.
    async fn link(&self) -> &[FailedLink] {
        if self.down.get().is_none() {
            let down = self.linking.reconcile().await;
            let _ = self.down.set(down);
        }
        self.down.get().map_or(&[], Vec::as_slice)
    }

    /// Ends the links of the servers that have left. `remaining` are those that have not.
    pub(crate) async fn end_links(&self, remaining: &BTreeSet<String>) {
        self.linking.close_links_of_removed_servers(remaining).await;
    }

    /// Puts the links back as they were.
    async fn unlink(&self) {
        if self.down.get().is_none() {
            return;
        }
        let before = self.before();
        let stays = |name: &str| before.is_some_and(|before| before.cluster.servers.contains_key(name));
        self.linking.remove_from_servers(|name| !stays(name)).await;
        if let Some(before) = before {
            let previous = LinkReconciler {
                cluster: &before.cluster,
                topology: &before.topology,
                key_rotation: ca_rotation(&before.cluster),
                previously_linked_servers: servers_with_links(self.topology),
                links_of_leaving_servers: BTreeMap::new(),
                ..self.linking
            };
            previous.reconcile().await;
        }
    }

    async fn observe_servers(
        &self,
        servers: &BTreeMap<String, ServerModel>,
        preflight: Option<&Preflight<'_>>,
        borrow: bool,
    ) -> ResultsByServer<Observation> {
        let topology = self.topology;
        let observed = run_on_each_server(self.connections, servers, self.within, false, |name, host| async move {
            if let Some(preflight) = preflight {
                preflight.keep_listening(&host, name);
            }
            observe_and_borrow(&host, topology, name, preflight, borrow).await
        });
        observed.await
    }
}

#[async_trait]
impl CleanupBackend for ClusterBackend<'_> {
    async fn is_bootstrapped(&self) -> Option<bool> {
        match &self.previous {
            Some(previous) => previous.is_bootstrapped().await,
            None => Some(false),
        }
    }

    async fn clean_up(
        &self,
        servers: &BTreeSet<String>,
        members: LeftoverMemberPolicy,
    ) -> BTreeMap<String, Result<CleanupReport, ServerFailure>> {
        match &self.previous {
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
        let Some(before) = self.before() else { return Ok(None) };
        let lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let borrow = |lent: Option<BorrowedCertificate>| {
            EtcdClient::with_borrowed_certificate(self.connections, &before.cluster, &before.topology, lent)
        };
        let etcd_client = lent.into_iter().find_map(|lent| borrow(Some(lent)));
        let Some(etcd_client) = etcd_client.or_else(|| borrow(None)) else {
            return Ok(None);
        };
        Ok(survey_for_member(&etcd_client, "", None, &before.topology).await)
    }

    fn member_list(&self, survey: &Survey) -> MemberList {
        survey.member_list.clone()
    }

    async fn acquire_cluster_lock(&self, survey: &Survey, limits: &CallLimits) -> Result<Lock, String> {
        let lock = take_cluster_lock(survey, limits.deadline, Program::Etcd).await;
        lock.map_err(|error| error.to_string())
    }
}

#[async_trait]
impl Backend for ClusterBackend<'_> {
    type Observations = FleetObservations;
    type Snapshot = Restoring;

    async fn read_snapshot(&self) -> Result<Option<Restoring>, String> {
        Restoring::read(&self.connections.snapshot_stores(), self.cluster).await
    }

    async fn observe(&self, leave: &BTreeSet<String>) -> FleetObservations {
        let leaving = self.old_servers(leave);
        let borrow = !leave.is_empty();
        let (mut staying, leaving) = tokio::join!(
            self.observe_servers(&self.cluster.servers, Some(&self.preflight), borrow),
            self.observe_servers(&leaving, None, borrow)
        );
        self.preflight.forget(&mut staying);
        let observed = staying.values().chain(leaving.values()).flatten();
        let lent = observed.filter_map(|seen| seen.lent.clone()).collect();
        *self.lent.lock().unwrap_or_else(PoisonError::into_inner) = lent;
        FleetObservations { staying, leaving }
    }

    fn observed_fleet(&self, look: &FleetObservations) -> ObservedFleet {
        ObservedFleet {
            k3s_servers: BTreeMap::new(),
            desired_servers: observed(&look.staying),
            removed_servers: observed(&look.leaving),
        }
    }

    async fn find_misdirected_addresses(
        &self,
        _: &Self::Observations,
        staying: &cluster::ObservationsByServer,
    ) -> BTreeMap<String, Vec<LocationError>> {
        match self.member_identifier(staying) {
            Some(answering) => answering.find_misdirected_addresses(&self.fresh).await,
            None => BTreeMap::new(),
        }
    }

    async fn observe_old_machines(&self, names: &BTreeSet<String>) -> cluster::ObservationsByServer {
        let mut old = self.observe_servers(&self.old_servers(names), None, false).await;
        // A new machine may have the member's volume, in a data directory that only the old machine's files name.
        let (mut new, old_data) = (self.cluster.servers.clone(), &old);
        new.retain(|name, _| names.contains(name));
        let has_data = run_on_each_server(self.connections, &new, self.within, false, |name, host| async move {
            match old_data
                .get(name)
                .and_then(|seen| seen.as_ref().ok()?.holding.member_data_dir.as_ref())
            {
                Some(data) => has_log(&host, data).await,
                None => Ok(false),
            }
        });
        let has_data = has_data.await;
        old.retain(|name, _| !matches!(has_data.get(name), Some(Ok(true))));
        observed(&old)
    }

    async fn probe_new_paths(&self, look: &FleetObservations, empty: &BTreeSet<String>) -> Vec<NewPathTest> {
        if !self.cluster.preflight.clone().unwrap_or_default().tests_peer_ports() {
            return Vec::new();
        }
        let mut routes = self.routes();
        routes.retain(|route| {
            !empty.contains(&route.from) && !empty.contains(&route.to) && !self.moved.contains(&route.to)
        });
        let staying = observed(&look.staying);
        let new_paths = NewPathTester {
            connections: self.connections,
            servers: &self.cluster.servers,
            topology: self.topology,
            interface_addresses: cluster::interface_addresses(&staying),
            member_identifier: self.member_identifier(&staying),
            timeout: self.within,
        };
        let mut paths = new_paths.test_routes(&routes).await;
        // Making the new links ends the old ones, so that comes last.
        if paths.iter().any(|path| path.pair.uses_ssh_link) && !rerouting::report_failed_paths(&paths).has_errors() {
            links::mark_pairs_with_failed_links(self.link().await, paths.iter_mut().map(|path| &mut path.pair));
        }
        paths
    }

    async fn preflight(&self, look: &FleetObservations, fresh: &BTreeSet<String>) -> PreflightMeasurements {
        let started = Instant::now();
        let down = self.link().await;
        let findings = self.preflight.run(&look.staying, fresh, down, self.within).await;
        let millis = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        tracing::debug!(millis, servers = self.cluster.servers.len(), "preflight");
        findings
    }

    async fn stop_preflight_listeners(&self, look: &FleetObservations) {
        tokio::join!(self.preflight.end(&look.staying, self.within), self.unlink());
    }

    async fn upload_snapshot(&self, snapshot: &Restoring) -> BTreeMap<String, String> {
        snapshot
            .upload_to_all_servers(self.connections, self.cluster, self.within)
            .await
    }

    async fn write_views_and_permits(
        &self,
        look: Option<&FleetObservations>,
        permit: Option<BootstrapPermit<'_, Restoring>>,
    ) -> BTreeMap<String, Result<(), ServerFailure>> {
        let (cluster, topology) = (self.cluster, self.topology);
        let preflight = look.map(|_| &self.preflight);
        let order = permit
            .as_ref()
            .and_then(|permit| Some(permit.snapshot?.order(cluster, topology)));
        let permit = permit.map(|permit| BootstrapPermit {
            initial_members: permit.initial_members,
            snapshot: order.as_ref(),
        });
        let down = self.link().await;
        // A new bootstrap and a recovery make a new member list.
        let kept = &match self
            .before()
            .filter(|before| permit.is_none() && before.cluster.token() == cluster.token())
        {
            Some(before) => super::strangers::lines(self.connections, (cluster, topology), before, self.within).await,
            None => BTreeMap::new(),
        };
        let written = run_on_each_server(
            self.connections,
            &cluster.servers,
            self.within,
            false,
            |name, host| async move {
                let kept = kept.get(name).map_or(&[][..], Vec::as_slice);
                prepare(&host, topology, name, cluster.token(), permit, preflight, kept).await
            },
        );
        let mut written = with_classified_failures(written.await);
        for link in down {
            let message = format!(
                "the SSH link from {} to {} does not work: {}",
                link.outbound_server, link.relay, link.reason
            );
            let message = match link.may_be_blocked {
                true => format!(
                    "the member on {} can't be reached from {}: {}",
                    link.unreachable_server, link.source_server, link.reason
                ),
                false => message,
            };
            let failure = ServerFailure {
                cause: FailureCause::StepFailed,
                message,
            };
            written.insert(link.outbound_server.clone(), Err(failure));
        }
        written
    }
}
