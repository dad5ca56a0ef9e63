//! Reconciles a cluster: writes each server's view of its peers and, for a new cluster, the bootstrap permits. All
//! servers are observed, and everything is decided, before the first server is written to.

mod address_changes;
mod checks_before_writes;
mod removed_servers;
mod replaced_machine_members;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::backend_traits::{Cause, EtcdAdmin};
use super::cleanup::{CleanupBackend, CleanupOutcome, ServerFailure};
use super::cluster_session::ClusterSession;
use crate::membership::bootstrap::{self, ClusterFilesOnServer};
use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};
use crate::membership::k3s;
use crate::membership::k3s::member_addresses::OldMemberRemovalError;
use crate::membership::peers::address_change::NewPeerAddressTest;
use crate::membership::preflight::{PreflightMeasurements, PreflightReport};
use crate::membership::servers::location::{MachineIdentity, ServerWithObservedMachine, WrongMachineError};
use crate::membership::servers::removal::{self, ServerRemovalDecision};

/// Performs the steps of creating or updating a cluster, on all servers at once. Its [`EtcdAdmin`] queries the cluster
/// as it was before the change, and may need a certificate from [`Backend::observe_and_start_test_listeners`].
pub trait Backend: CleanupBackend + EtcdAdmin<Error = Cause> {
    /// The raw results of observing all servers.
    type RawServerObservations: Send + Sync;
    /// A snapshot to bootstrap the cluster from.
    type Snapshot: Send + Sync;

    /// Reads the snapshot to bootstrap the cluster from. Returns `None` if the cluster is to start empty. An error says
    /// why the snapshot can't be used.
    fn read_snapshot(&self) -> impl Future<Output = Result<Option<Self::Snapshot>, Cause>> + Send;
    /// Observes all servers, including the `removed_servers`. Also starts the preflight's test
    /// listeners on the servers of [`ClusterChange::new_or_moved_servers`] and
    /// [`ClusterChange::servers_with_new_peer_port`].
    fn observe_and_start_test_listeners(
        &self,
        removed_servers: &BTreeSet<String>,
    ) -> impl Future<Output = Self::RawServerObservations> + Send;
    /// Extracts the facts that the decisions need from the raw observations of the servers.
    fn parse_server_observations(&self, observations: &Self::RawServerObservations) -> ObservedClusterServers;
    /// Returns the moved servers at whose new public address the member of a different server responds.
    fn find_addresses_of_wrong_members(
        &self,
        observations: &Self::RawServerObservations,
        desired_servers: &ObservationsByServer,
    ) -> impl Future<Output = BTreeMap<String, Vec<WrongMachineError>>> + Send;
    /// Observes these servers at their previous addresses, which are in Terraform's state. The result omits a server
    /// whose new machine turns out to have the data too.
    fn observe_old_machines(&self, servers: &BTreeSet<String>) -> impl Future<Output = ObservationsByServer> + Send;
    /// Dials each pair of servers whose address changes, and returns the results for the pairs whose old path works.
    /// Pairs with a server in `empty_servers` are left to the preflight.
    fn test_new_peer_addresses(
        &self,
        observations: &Self::RawServerObservations,
        empty_servers: &BTreeSet<String>,
    ) -> impl Future<Output = Vec<NewPeerAddressTest>> + Send;
    /// Tests the network between the servers, and the disks of the servers in `empty_servers`.
    fn collect_preflight_measurements(
        &self,
        observations: &Self::RawServerObservations,
        empty_servers: &BTreeSet<String>,
    ) -> impl Future<Output = PreflightMeasurements> + Send;
    /// Removes the previous member of a server in [`ClusterChange::k3s_servers_with_new_member_address`] from the
    /// member list. The default fails, and is for backends that never have such servers.
    fn remove_replaced_machines_member(
        &self,
        _survey: &Self::MemberSurvey,
        id: u64,
    ) -> impl Future<Output = Result<(), Cause>> + Send {
        async move { Err(format!("the member {id:x} has a name, and needs no other address").into()) }
    }
    /// Runs the backend's own checks, immediately before the first write. Returns whether they pass. The backend keeps
    /// the reasons for a failure.
    fn run_backend_checks_before_writes(&self) -> impl Future<Output = bool> + Send {
        async move { true }
    }
    /// Stops the test listeners that were started on the servers for the preflight.
    fn stop_preflight_listeners(&self, observations: &Self::RawServerObservations) -> impl Future<Output = ()> + Send;
    /// Uploads the snapshot to all servers. Returns the servers on which the upload failed, each with the reason.
    fn upload_snapshot(&self, snapshot: &Self::Snapshot) -> impl Future<Output = BTreeMap<String, String>> + Send;
    /// Writes each server's view of its peers, and the bootstrap permit if `permit` is given. Also stops the
    /// preflight's listeners, if the servers were observed.
    fn write_peer_addresses_and_permits(
        &self,
        observations: Option<&Self::RawServerObservations>,
        permit: Option<BootstrapPermit<'_, Self::Snapshot>>,
    ) -> impl Future<Output = BTreeMap<String, Result<(), ServerFailure>>> + Send;
}

/// The one-time permission for servers to bootstrap the cluster.
pub struct BootstrapPermit<'a, S> {
    /// The servers that get the permit: all servers for etcd, and one for k3s.
    pub initial_members: &'a BTreeSet<String>,
    /// The snapshot to bootstrap the cluster from, or `None` for an empty cluster.
    pub snapshot: Option<&'a S>,
}

impl<S> Clone for BootstrapPermit<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S> Copy for BootstrapPermit<'_, S> {}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedClusterServer {
    /// The token, permit and data that the server has, which the bootstrap decision needs.
    pub cluster_files: ClusterFilesOnServer,
    pub member_is_running: bool,
    pub machine: MachineIdentity,
    /// The paths to which data of a previous cluster with this name was moved aside.
    pub moved_aside_data_dirs: Vec<String>,
}

impl ObservedClusterServer {
    /// If the server's token is not `cluster_token`, marks the server as part of another cluster with the same name, so
    /// that its files don't count as a member of this cluster.
    pub fn mark_as_other_cluster_unless_token_is(&mut self, cluster_token: &ClusterToken) {
        if let Some(other_token) = self.cluster_files.cluster_token.as_ref().filter(|token| *token != cluster_token) {
            self.cluster_files.has_bootstrapped_marker = false;
            self.machine.other_cluster_token = Some(other_token.clone());
            self.machine.installed_member_name = None;
        }
    }
}

/// The observed state of each server, or why it could not be observed, by server name.
pub type ObservationsByServer = BTreeMap<String, Result<ObservedClusterServer, String>>;

/// Returns the IP addresses on the network interfaces of each reachable server.
pub fn interface_addresses(servers: &ObservationsByServer) -> BTreeMap<String, BTreeSet<IpAddr>> {
    let reachable = servers.iter().filter_map(|(name, observation)| Some((name.clone(), observation.as_ref().ok()?)));
    reachable.map(|(name, observation)| (name, observation.machine.interface_addresses.clone())).collect()
}

#[derive(Clone, Debug, Default)]
pub struct ObservedClusterServers {
    /// The observations of the servers that the cluster is to have after the change, by name.
    pub desired_servers: ObservationsByServer,
    /// The observations of the servers that the change removes from the cluster.
    pub removed_servers: ObservationsByServer,
    /// The k3s data and permits on the desired servers, by name. Empty for [`ClusterKind::Etcd`].
    pub k3s_servers: BTreeMap<String, k3s::ObservedServer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterKind {
    /// Standalone etcd. All servers bootstrap the cluster together.
    Etcd,
    /// k3s with embedded etcd. One server bootstraps the cluster.
    K3s {
        /// Whether a refresh found that the bootstrap permit is gone and that no server has data.
        needs_new_bootstrap_permit: bool,
    },
    /// k3s with an external `datastore`, and therefore without a member list.
    K3sWithoutEtcd,
}

/// The planned creation or update of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterChange {
    pub kind: ClusterKind,
    pub token: ClusterTokenBuf,
    /// The servers that the cluster is to have, by name. Their `responding_machine` is not filled in yet.
    pub desired_servers: BTreeMap<String, ServerWithObservedMachine>,
    /// The cluster as Terraform's state records it, or `None` if the cluster is new.
    pub prior_state: Option<PriorClusterState>,
    /// The servers that are added to the cluster, or whose location has changed.
    pub new_or_moved_servers: BTreeSet<String>,
    /// The servers whose members are to listen for peers on a different port.
    pub servers_with_new_peer_port: BTreeSet<String>,
    /// Whether any remaining server is to dial another one at a new address.
    pub changes_peer_addresses: bool,
    /// The remaining servers whose SSH address changes. Their old machines may still be running.
    pub servers_with_new_ssh_address: BTreeSet<String>,
    /// The k3s servers whose replacement machine gets a different member address than the previous machine had.
    pub k3s_servers_with_new_member_address: BTreeSet<String>,
}

impl ClusterChange {
    fn change_kind(&self, is_bootstrapped: bool) -> ChangeKind {
        let Some(prior) = &self.prior_state else {
            return ChangeKind::Bootstrap;
        };
        let may_need_permits = match self.kind {
            ClusterKind::Etcd => true,
            ClusterKind::K3s { needs_new_bootstrap_permit } => needs_new_bootstrap_permit,
            ClusterKind::K3sWithoutEtcd => false,
        };
        if may_need_permits && !is_bootstrapped && !prior.is_recovering_from_quorum_loss {
            ChangeKind::RetryBootstrap
        } else {
            ChangeKind::UpdatePeerAddresses
        }
    }

    fn removed_servers(&self) -> BTreeSet<String> {
        let prior_servers = self.prior_state.iter().flat_map(|prior| &prior.servers);
        prior_servers.filter(|name| !self.desired_servers.contains_key(*name)).cloned().collect()
    }

    /// Whether the desired servers have to be observed and checked, even if the cluster is bootstrapped.
    fn needs_checks(&self) -> bool {
        self.kind != ClusterKind::Etcd
            || !self.new_or_moved_servers.is_empty()
            || !self.servers_with_new_peer_port.is_empty()
            || self.changes_peer_addresses
    }
}

/// A cluster as Terraform's state records it before the change.
#[derive(Clone, Debug)]
pub struct PriorClusterState {
    pub servers: BTreeSet<String>,
    /// The servers that bootstrap the cluster, according to Terraform's state.
    pub initial_members: BTreeSet<String>,
    /// Whether Terraform's state says that the cluster never had a quorum, and needs new bootstrap permits.
    pub needs_new_bootstrap_permits: bool,
    /// Whether this change recovers the cluster from quorum loss. If so, the member list is ignored, and the user has
    /// accepted what is lost.
    pub is_recovering_from_quorum_loss: bool,
}

/// Why the creation or update of a cluster stopped before it changed anything on any server.
#[derive(Clone, Debug, strum::IntoStaticStr)]
pub enum ReconcileClusterError {
    #[strum(serialize = "change-snapshot-unusable")]
    SnapshotUnusable(String),
    /// The addresses of these servers lead to the machines of other servers, or are those of other servers.
    #[strum(serialize = "change-servers-misplaced")]
    AddressesLeadToWrongMachines(BTreeMap<String, Vec<WrongMachineError>>),
    /// The cluster can't be bootstrapped. The map has the reasons for each server.
    #[strum(serialize = "change-founding")]
    BootstrapRefused(BTreeMap<String, Vec<bootstrap::BootstrapRefusal>>),
    #[strum(serialize = "change-vacating")]
    ServerRemovalRefused(BTreeMap<String, removal::ServerRemovalRefusal>),
    /// The previous members of [`ClusterChange::k3s_servers_with_new_member_address`] could not be removed from the
    /// member list.
    #[strum(serialize = "change-previous-member-listed")]
    ReplacedMachineMembersNotRemoved(OldMemberRemovalError),
    /// The change gives these servers the addresses of empty machines, while their old machines still run members that
    /// the quorum needs.
    #[strum(serialize = "change-quorum-on-old-machines")]
    WouldAbandonQuorumOnOldMachines(BTreeSet<String>),
    /// The members of these servers don't listen yet on the addresses that their peers are to dial.
    #[strum(serialize = "change-listeners-first")]
    NotListeningOnNewAddress(BTreeSet<String>),
    /// The change would replace a working network path between two servers with one that does not work.
    #[strum(serialize = "change-new-path-closed")]
    NewPeerAddressUnreachable(PreflightReport),
    /// The preflight checks failed. The reasons are in [`ReconcileClusterOutcome::preflight_report`], or with the
    /// backend after [`Backend::run_backend_checks_before_writes`].
    #[strum(serialize = "change-preflight-failed")]
    PreflightFailed,
}

/// The outcome of creating or changing a cluster.
pub struct ReconcileClusterOutcome<S> {
    pub error: Option<ReconcileClusterError>,
    /// Whether anything was written on any server.
    pub wrote_to_servers: bool,
    /// Whether the observations showed that the cluster is bootstrapped, no matter by which servers.
    pub is_bootstrapped: bool,
    /// Whether bootstrap permits were to be written, and some server may not have received its permit.
    pub needs_new_bootstrap_permits: bool,
    /// The servers that bootstrap the cluster together, or `None` if this change did not decide that.
    pub initial_members: Option<BTreeSet<String>>,
    /// For each server, the paths of a previous cluster's data that was moved aside. It is set only if an empty cluster
    /// of the same name is bootstrapped, which lacks that data.
    pub moved_aside_data_dirs: BTreeMap<String, Vec<String>>,
    pub preflight_measurements: PreflightMeasurements,
    pub preflight_report: PreflightReport,
    /// The snapshot that the cluster is bootstrapped from, if it was uploaded to the servers.
    pub bootstrap_snapshot: Option<S>,
    /// The servers on which the upload of the snapshot failed, each with the reason.
    pub failed_snapshot_uploads: BTreeMap<String, String>,
    /// The servers that were unreachable, and may not have their new view of their peers yet.
    pub unreachable_servers: BTreeMap<String, ServerFailure>,
    pub write_failures_by_server: BTreeMap<String, ServerFailure>,
    /// The outcome of the cleanup on each server that is removed from the cluster.
    pub removed_server_cleanup_outcomes: Vec<(String, CleanupOutcome)>,
}

impl<S> Default for ReconcileClusterOutcome<S> {
    fn default() -> Self {
        Self {
            error: None,
            wrote_to_servers: false,
            is_bootstrapped: false,
            needs_new_bootstrap_permits: false,
            initial_members: None,
            moved_aside_data_dirs: BTreeMap::new(),
            preflight_measurements: PreflightMeasurements::default(),
            preflight_report: PreflightReport::default(),
            bootstrap_snapshot: None,
            failed_snapshot_uploads: BTreeMap::new(),
            unreachable_servers: BTreeMap::new(),
            write_failures_by_server: BTreeMap::new(),
            removed_server_cleanup_outcomes: Vec::new(),
        }
    }
}

/// Creates or updates a cluster. It observes all servers, decides, and tests the network and the disks. Only then does
/// it write the views and, for a bootstrap, the permits. Last, it cleans up the servers that are removed.
///
/// If only views are to be written, an unreachable server does not keep the others from getting theirs. `lock_timeout`
/// is how long to wait for the cluster's lock.
pub async fn reconcile_cluster<B: Backend>(
    backend: &B,
    session: &ClusterSession,
    change: &ClusterChange,
    lock_timeout: Duration,
) -> ReconcileClusterOutcome<B::Snapshot> {
    let mut outcome = ReconcileClusterOutcome::default();
    let reconciler = ClusterReconciler { backend, session, change, lock_timeout };
    if let Err(error) = reconciler.run(&mut outcome).await {
        outcome.error = Some(error);
        // Terraform has removed members before this step, so the error says how small the cluster is now.
        if outcome.is_bootstrapped {
            let survey = backend.survey_members(None).await.ok().flatten();
            session
                .cluster_observations
                .record_voter_count_at_failed_step(survey.map(|survey| backend.member_list(&survey).voter_count()));
        }
    }
    outcome
}

struct ClusterReconciler<'a, B> {
    backend: &'a B,
    session: &'a ClusterSession,
    change: &'a ClusterChange,
    lock_timeout: Duration,
}

/// The kind of change to make on the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangeKind {
    Bootstrap,
    /// Bootstrap a cluster that is in the state but is not known to be bootstrapped, unless its servers have done so
    /// already.
    RetryBootstrap,
    UpdatePeerAddresses,
}

/// What the checks decided to write to the servers and to remove from them.
struct PlannedServerWrites<S> {
    issues_bootstrap_permits: bool,
    bootstrap_snapshot: Option<S>,
    /// Whether the cluster may be bootstrapped, so that its members may be voters.
    cluster_may_have_voters: bool,
    server_removals: BTreeMap<String, ServerRemovalDecision>,
}

impl<B: Backend> ClusterReconciler<'_, B> {
    async fn run(&self, outcome: &mut ReconcileClusterOutcome<B::Snapshot>) -> Result<(), ReconcileClusterError> {
        let bootstrapped = match &self.change.prior_state {
            None => Some(false),
            Some(prior) if prior.is_recovering_from_quorum_loss => None,
            Some(_) => self.backend.is_bootstrapped().await,
        };
        outcome.is_bootstrapped = bootstrapped == Some(true);
        let kind = self.change.change_kind(outcome.is_bootstrapped);
        let mut snapshot = None;
        if kind == ChangeKind::Bootstrap {
            snapshot = self
                .backend
                .read_snapshot()
                .await
                .map_err(|error| ReconcileClusterError::SnapshotUnusable(error.to_string()))?;
        }

        let removed_servers = self.change.removed_servers();
        if kind == ChangeKind::UpdatePeerAddresses && removed_servers.is_empty() && !self.change.needs_checks() {
            self.write_peer_addresses_and_permits(kind, None, None, outcome).await;
            return Ok(());
        }

        let observations = self.backend.observe_and_start_test_listeners(&removed_servers).await;
        let writes = match self.run_checks_and_plan_writes(kind, bootstrapped, &observations, snapshot, outcome).await {
            Ok(writes) => writes,
            Err(error) => {
                self.backend.stop_preflight_listeners(&observations).await;
                return Err(error);
            }
        };
        self.perform_writes(kind, writes, &observations, outcome).await;
        Ok(())
    }

    /// Uploads the snapshot, writes the views and permits, and cleans up the servers that are removed.
    async fn perform_writes(
        &self,
        kind: ChangeKind,
        writes: PlannedServerWrites<B::Snapshot>,
        observations: &B::RawServerObservations,
        outcome: &mut ReconcileClusterOutcome<B::Snapshot>,
    ) {
        if let Some(snapshot) = &writes.bootstrap_snapshot {
            // From here on, the servers have files that a destroy must remove.
            outcome.wrote_to_servers = true;
            outcome.failed_snapshot_uploads = self.backend.upload_snapshot(snapshot).await;
        }
        if outcome.failed_snapshot_uploads.is_empty() {
            let snapshot = writes.bootstrap_snapshot.as_ref();
            let initial_members = &outcome.initial_members.clone().unwrap_or_default();
            let permit = writes.issues_bootstrap_permits.then_some(BootstrapPermit { initial_members, snapshot });
            self.write_peer_addresses_and_permits(kind, Some(observations), permit, outcome).await;
        } else {
            self.backend.stop_preflight_listeners(observations).await;
        }

        outcome.needs_new_bootstrap_permits = writes.issues_bootstrap_permits
            && !(outcome.write_failures_by_server.is_empty() && outcome.failed_snapshot_uploads.is_empty());
        outcome.bootstrap_snapshot = writes.bootstrap_snapshot;
        outcome.removed_server_cleanup_outcomes =
            self.clean_up_removed_servers(&writes.server_removals, writes.cluster_may_have_voters, observations).await;
    }

    /// Extracts the facts that the decisions need from the raw observations, and flags the servers that have another
    /// cluster's token.
    fn parse_and_mark_other_cluster_servers(&self, observations: &B::RawServerObservations) -> ObservedClusterServers {
        let mut servers = self.backend.parse_server_observations(observations);
        for server in servers.desired_servers.values_mut().chain(servers.removed_servers.values_mut()).flatten() {
            server.mark_as_other_cluster_unless_token_is(&self.change.token);
        }
        servers
    }

    async fn write_peer_addresses_and_permits(
        &self,
        kind: ChangeKind,
        observations: Option<&B::RawServerObservations>,
        permit: Option<BootstrapPermit<'_, B::Snapshot>>,
        outcome: &mut ReconcileClusterOutcome<B::Snapshot>,
    ) {
        outcome.wrote_to_servers = true;
        let results = self.backend.write_peer_addresses_and_permits(observations, permit).await;
        for (name, result) in results {
            match result {
                Ok(()) => {}
                Err(failure) if kind == ChangeKind::UpdatePeerAddresses && failure.cause.is_connection_failure() => {
                    outcome.unreachable_servers.insert(name, failure);
                }
                Err(failure) => {
                    outcome.write_failures_by_server.insert(name, failure);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
