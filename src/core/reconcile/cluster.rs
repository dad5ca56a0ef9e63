//! The servers of a cluster get their views and, if it is new, the right to found it. All servers are observed, and everything is decided,
//! before the first one is written to.

mod address_changes;
mod decide;
mod old_members;
mod removed_servers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;

use super::cleanup::{CleanupBackend, CleanupOutcome, ServerFailure};
use super::ports::EtcdAdmin;
use super::session::Session;
use crate::core::membership::bootstrap::{self, ServerContents};
use crate::core::membership::k3s::{self, addresses::OldMemberRemovalError};
use crate::core::membership::preflight::{PreflightMeasurements, PreflightReport};
use crate::core::membership::rerouting::NewPathTest;
use crate::core::membership::server_location::{LocatedServer, LocationError, MachineIdentity};
use crate::core::membership::server_removal::{self, ServerRemovalDecision};

/// Performs the steps, on all servers at once. Its [`EtcdAdmin`] asks the cluster as it was, and may need a certificate from [`Backend::observe`].
#[async_trait]
pub trait Backend: CleanupBackend + EtcdAdmin<Error = String> {
    /// The answers of all servers.
    type Observations: Send + Sync;
    /// A snapshot that a cluster is founded from.
    type Snapshot: Send + Sync;

    /// Reads the snapshot that the cluster is to be founded from. `None` if it is to be founded empty. An error says why it can't be used.
    async fn read_snapshot(&self) -> Result<Option<Self::Snapshot>, String>;
    /// Observes all servers, also those that leave. The servers of [`ClusterChange::new_or_moved_servers`] and [`ClusterChange::servers_with_new_peer_port`] listen for the preflight from now on.
    async fn observe(&self, leave: &BTreeSet<String>) -> Self::Observations;
    /// Extracts the facts that the decisions need.
    fn observed_fleet(&self, look: &Self::Observations) -> ObservedFleet;
    /// Asks whether the member of another server answers at the new public address of one that moved.
    async fn find_misdirected_addresses(
        &self,
        look: &Self::Observations,
        staying: &ObservationsByServer,
    ) -> BTreeMap<String, Vec<LocationError>>;
    /// Observes these servers at the addresses that the state has of them. It leaves out one whose new machine turns out to have the data too.
    async fn observe_old_machines(&self, servers: &BTreeSet<String>) -> ObservationsByServer;
    /// Dials the pairs whose addresses change, and returns those whose old path works. The preflight has the pairs of the servers in `empty`.
    async fn probe_new_paths(&self, look: &Self::Observations, empty: &BTreeSet<String>) -> Vec<NewPathTest>;
    /// Tries the network between the servers, and the disks of those that are `fresh`.
    async fn preflight(&self, look: &Self::Observations, fresh: &BTreeSet<String>) -> PreflightMeasurements;
    /// Removes the previous member of a server of [`ClusterChange::readdressed_k3s_servers`]. The default is for backends that renew none.
    async fn remove_old_member(&self, _survey: &Self::Survey, id: u64) -> Result<(), String> {
        Err(format!("the member {id:x} has a name, and needs no other address"))
    }
    /// Runs checks of the backend's own, last before the first write. Returns whether they pass. The backend keeps the reasons.
    async fn run_final_checks(&self) -> bool {
        true
    }
    /// Ends what listens for the preflight.
    async fn stop_preflight_listeners(&self, look: &Self::Observations);
    /// Brings the snapshot to all servers. Returns those that it could not be brought to.
    async fn upload_snapshot(&self, snapshot: &Self::Snapshot) -> BTreeMap<String, String>;
    /// Writes the view of each server, with the right to found the cluster if there is one. Ends what listens for the preflight, if the
    /// servers were observed.
    async fn write_views_and_permits(
        &self,
        look: Option<&Self::Observations>,
        permit: Option<BootstrapPermit<'_, Self::Snapshot>>,
    ) -> BTreeMap<String, Result<(), ServerFailure>>;
}

/// The right to found the cluster.
pub struct BootstrapPermit<'a, S> {
    /// The servers that get it: all for etcd, one for k3s.
    pub initial_members: &'a BTreeSet<String>,
    /// The snapshot to found it from.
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
    /// For the decision on founding.
    pub contents: ServerContents,
    pub member_is_running: bool,
    pub machine: MachineIdentity,
    /// Where data of a previous cluster of this name is, which was set aside.
    pub moved_aside_data_dirs: Vec<String>,
}

impl ObservedClusterServer {
    /// Files of another cluster of the same name are no member's of the one with this token.
    pub fn flag_foreign_token(&mut self, own: &str) {
        if let Some(other) = self.contents.cluster_token.as_ref().filter(|token| *token != own) {
            self.contents.has_bootstrapped_marker = false;
            self.machine.other_cluster_token = Some(other.clone());
            self.machine.member_name = None;
        }
    }
}

/// The observed state of each server, or why it could not be observed.
pub type ObservationsByServer = BTreeMap<String, Result<ObservedClusterServer, String>>;

/// The addresses on the interfaces of each server that was reached.
pub fn interface_addresses(servers: &ObservationsByServer) -> BTreeMap<String, BTreeSet<IpAddr>> {
    let reached = servers
        .iter()
        .filter_map(|(name, seen)| Some((name.clone(), seen.as_ref().ok()?)));
    reached
        .map(|(name, seen)| (name, seen.machine.interface_addresses.clone()))
        .collect()
}

#[derive(Clone, Debug, Default)]
pub struct ObservedFleet {
    /// The servers that the cluster is to have.
    pub desired_servers: ObservationsByServer,
    /// Those that leave it.
    pub removed_servers: ObservationsByServer,
    /// The data and permits of k3s on the servers that stay. Empty for [`ClusterKind::Etcd`].
    pub k3s_servers: BTreeMap<String, k3s::ObservedServer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterKind {
    /// etcd as a service of its own. All servers found it together.
    Etcd,
    /// k3s with etcd in it. One server founds it.
    K3s {
        /// Whether a refresh saw that the permit is gone, and that no server has data.
        needs_new_permit: bool,
    },
    /// k3s with a `datastore`. It has no member list.
    K3sWithoutEtcd,
}

/// A cluster that is to be made or changed.
#[derive(Clone, Debug)]
pub struct ClusterChange {
    pub kind: ClusterKind,
    pub token: String,
    /// The servers that it is to have. Their machines are not known yet.
    pub servers: BTreeMap<String, LocatedServer>,
    /// The cluster as the state has it. `None` if it is new.
    pub prior_state: Option<PriorClusterState>,
    /// The servers that come, or are at another place now.
    pub new_or_moved_servers: BTreeSet<String>,
    /// Those whose members are to listen for peers at another port.
    pub servers_with_new_peer_port: BTreeSet<String>,
    /// Whether a server that stays is to dial another one at a new address.
    pub changes_peer_addresses: bool,
    /// The servers that stay, and that SSH reaches at another address. Their old machines may still run.
    pub servers_with_new_ssh_address: BTreeSet<String>,
    /// The new machines of a k3s cluster that get another member address than the previous ones had.
    pub readdressed_k3s_servers: BTreeSet<String>,
}

/// A cluster as its state has it.
#[derive(Clone, Debug)]
pub struct PriorClusterState {
    pub servers: BTreeSet<String>,
    /// The servers that found it, as far as its state knows.
    pub initial_members: BTreeSet<String>,
    /// Whether its state says that there never was a quorum.
    pub needs_new_permits: bool,
    /// Whether this change recovers it. Then no member list counts, and the user has accepted what is lost.
    pub is_recovering: bool,
}

/// Why the step changed nothing on any server.
#[derive(Clone, Debug, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "change-")]
pub enum ReconcileClusterError {
    #[strum(serialize = "snapshot-unusable")]
    SnapshotUnusable(String),
    /// Servers are at the machines or addresses of others.
    #[strum(serialize = "servers-misplaced")]
    WrongServerLocations(BTreeMap<String, Vec<LocationError>>),
    /// The cluster can't be founded.
    #[strum(serialize = "founding")]
    BootstrapRefused(BTreeMap<String, Vec<bootstrap::BootstrapRefusal>>),
    #[strum(serialize = "vacating")]
    ServerRemovalRefused(BTreeMap<String, server_removal::ServerRemovalRefusal>),
    /// The previous members of [`ClusterChange::readdressed_k3s_servers`] are still listed.
    #[strum(serialize = "previous-member-listed")]
    OldMembersNotRemoved(OldMemberRemovalError),
    /// These servers get the addresses of empty machines, while their old machines run members that the quorum needs.
    QuorumOnOldMachines(BTreeSet<String>),
    /// The members of these servers don't listen yet where their peers are to dial them.
    #[strum(serialize = "listeners-first")]
    NotListeningOnNewAddress(BTreeSet<String>),
    /// A path that works is to be replaced by one that does not.
    NewPathClosed(PreflightReport),
    /// The preflight refuses: see [`ClusterOutcome::preflight_report`] and [`Backend::run_final_checks`].
    #[strum(serialize = "preflight-failed")]
    PreflightFailed,
}

/// The outcome of creating or changing a cluster.
pub struct ClusterOutcome<S> {
    pub error: Option<ReconcileClusterError>,
    /// Whether anything was written on any server.
    pub wrote_to_servers: bool,
    /// Whether the cluster was seen to be founded, by whatever servers.
    pub is_bootstrapped: bool,
    /// Whether permits were due, and some server may not have got its own.
    pub needs_new_permits: bool,
    /// The servers that found it together. `None` if that was not to be decided.
    pub initial_members: Option<BTreeSet<String>>,
    /// Data of a previous cluster of this name, which the empty one that is founded now does not have.
    pub moved_aside_data_dirs: BTreeMap<String, Vec<String>>,
    pub preflight_measurements: PreflightMeasurements,
    pub preflight_report: PreflightReport,
    /// The snapshot that it is founded from, if it was brought to the servers.
    pub bootstrap_snapshot: Option<S>,
    /// Servers that the snapshot could not be brought to.
    pub failed_snapshot_uploads: BTreeMap<String, String>,
    /// Servers that were not reached, and may not have their view yet.
    pub unreachable_servers: BTreeMap<String, ServerFailure>,
    pub failed_writes: BTreeMap<String, ServerFailure>,
    /// The outcome for each server that leaves.
    pub cleanup_outcomes: Vec<(String, CleanupOutcome)>,
}

impl<S> Default for ClusterOutcome<S> {
    fn default() -> Self {
        Self {
            error: None,
            wrote_to_servers: false,
            is_bootstrapped: false,
            needs_new_permits: false,
            initial_members: None,
            moved_aside_data_dirs: BTreeMap::new(),
            preflight_measurements: PreflightMeasurements::default(),
            preflight_report: PreflightReport::default(),
            bootstrap_snapshot: None,
            failed_snapshot_uploads: BTreeMap::new(),
            unreachable_servers: BTreeMap::new(),
            failed_writes: BTreeMap::new(),
            cleanup_outcomes: Vec::new(),
        }
    }
}

/// Observes all servers, decides, tries the network and the disks, and only then writes: views and, if the cluster is to be founded, the right
/// to do so. Then it takes the cluster off the servers that leave. If only views are to be written, a server that can't be reached does not
/// keep the others from theirs. `within`: how long to wait for the cluster's lock.
pub async fn reconcile_cluster<B: Backend>(
    backend: &B,
    session: &Session,
    change: &ClusterChange,
    lock_timeout: Duration,
) -> ClusterOutcome<B::Snapshot> {
    let mut done = ClusterOutcome::default();
    let establishing = ClusterReconciler {
        backend,
        session,
        change,
        lock_timeout,
    };
    if let Err(obstacle) = establishing.run(&mut done).await {
        done.error = Some(obstacle);
        // Terraform has removed members before this step, so the error says how small the cluster is now.
        if done.is_bootstrapped {
            let survey = backend.survey(None).await.ok().flatten();
            session
                .observations
                .record_voter_count_at_failure(survey.map(|survey| backend.member_list(&survey).voter_count()));
        }
    }
    done
}

struct ClusterReconciler<'a, B> {
    backend: &'a B,
    session: &'a Session,
    change: &'a ClusterChange,
    lock_timeout: Duration,
}

/// The kind of change to make on the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangeKind {
    Bootstrap,
    /// Found a cluster that was not seen to be founded yet, if its servers have not done so.
    RetryBootstrap,
    UpdateViews,
}

/// The decisions that the writing steps follow.
struct WritePlan<S> {
    issues_permits: bool,
    snapshot: Option<S>,
    /// Whether members may have a vote.
    may_have_voters: bool,
    server_removals: BTreeMap<String, ServerRemovalDecision>,
}

impl<B: Backend> ClusterReconciler<'_, B> {
    async fn run(&self, done: &mut ClusterOutcome<B::Snapshot>) -> Result<(), ReconcileClusterError> {
        let before = self.change.prior_state.as_ref();
        let founded = match before {
            None => Some(false),
            Some(before) if before.is_recovering => None,
            Some(_) => self.backend.is_bootstrapped().await,
        };
        done.is_bootstrapped = founded == Some(true);
        let desired = match before {
            None => ChangeKind::Bootstrap,
            Some(before) if before.is_recovering || done.is_bootstrapped => ChangeKind::UpdateViews,
            Some(_) => match self.change.kind {
                ClusterKind::Etcd | ClusterKind::K3s { needs_new_permit: true } => ChangeKind::RetryBootstrap,
                ClusterKind::K3s {
                    needs_new_permit: false,
                }
                | ClusterKind::K3sWithoutEtcd => ChangeKind::UpdateViews,
            },
        };
        let mut snapshot = None;
        if desired == ChangeKind::Bootstrap {
            snapshot = self
                .backend
                .read_snapshot()
                .await
                .map_err(ReconcileClusterError::SnapshotUnusable)?;
        }
        let leave: BTreeSet<String> = before
            .iter()
            .flat_map(|before| before.servers.iter())
            .filter(|name| !self.change.servers.contains_key(*name))
            .cloned()
            .collect();
        if desired == ChangeKind::UpdateViews
            && self.change.kind == ClusterKind::Etcd
            && leave.is_empty()
            && self.change.new_or_moved_servers.is_empty()
            && self.change.servers_with_new_peer_port.is_empty()
            && !self.change.changes_peer_addresses
        {
            self.write_views_and_permits(desired, None, None, done).await;
            return Ok(());
        }
        let look = self.backend.observe(&leave).await;
        let decided = match self.decide((desired, founded), &look, snapshot, done).await {
            Ok(decided) => decided,
            Err(obstacle) => {
                self.backend.stop_preflight_listeners(&look).await;
                return Err(obstacle);
            }
        };
        if let Some(snapshot) = &decided.snapshot {
            // From here on there is something to take away again.
            done.wrote_to_servers = true;
            done.failed_snapshot_uploads = self.backend.upload_snapshot(snapshot).await;
        }
        if done.failed_snapshot_uploads.is_empty() {
            let snapshot = decided.snapshot.as_ref();
            let initial_members = &done.initial_members.clone().unwrap_or_default();
            let permit = decided.issues_permits.then_some(BootstrapPermit {
                initial_members,
                snapshot,
            });
            self.write_views_and_permits(desired, Some(&look), permit, done).await;
        } else {
            self.backend.stop_preflight_listeners(&look).await;
        }
        done.needs_new_permits =
            decided.issues_permits && !(done.failed_writes.is_empty() && done.failed_snapshot_uploads.is_empty());
        done.bootstrap_snapshot = decided.snapshot;
        done.cleanup_outcomes = self
            .clean_up_removed_servers(&decided.server_removals, decided.may_have_voters, &look)
            .await;
        Ok(())
    }

    /// Extracts the facts that the decisions need.
    fn observed_fleet(&self, look: &B::Observations) -> ObservedFleet {
        let mut fleet = self.backend.observed_fleet(look);
        for observed in fleet
            .desired_servers
            .values_mut()
            .chain(fleet.removed_servers.values_mut())
            .flatten()
        {
            observed.flag_foreign_token(&self.change.token);
        }
        fleet
    }

    async fn write_views_and_permits(
        &self,
        desired: ChangeKind,
        look: Option<&B::Observations>,
        permit: Option<BootstrapPermit<'_, B::Snapshot>>,
        done: &mut ClusterOutcome<B::Snapshot>,
    ) {
        done.wrote_to_servers = true;
        for (name, outcome) in self.backend.write_views_and_permits(look, permit).await {
            match outcome {
                Ok(()) => {}
                Err(failure) if desired == ChangeKind::UpdateViews && failure.cause.is_connection_failure() => {
                    done.unreachable_servers.insert(name, failure);
                }
                Err(failure) => drop(done.failed_writes.insert(name, failure)),
            }
        }
    }
}

#[cfg(test)]
mod tests;
