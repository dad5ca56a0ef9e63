//! The servers of a cluster get their views and, if it is new, the right to found it. All servers are observed, and everything is decided,
//! before the first one is written to.

mod decide;
mod paths;
mod remove;
mod retire;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;

use super::cleanup::{CleanupBackend, Failure, Left};
use super::ports::Admin;
use super::session::Session;
use crate::core::membership::bootstrap::{self, ServerContents};
use crate::core::membership::k3s::{self, addresses::OldMemberRemovalError};
use crate::core::membership::preflight::{PreflightMeasurements, PreflightReport};
use crate::core::membership::rerouting::NewPathTest;
use crate::core::membership::server_location::{LocatedServer, LocationError, MachineIdentity};
use crate::core::membership::server_removal::{self, ServerRemovalDecision};

/// Performs the steps, on all servers at once. Its [`Admin`] asks the cluster as it was, and may need a certificate from [`Backend::observe`].
#[async_trait]
pub trait Backend: CleanupBackend + Admin<Error = String> {
    /// The answers of all servers.
    type Observations: Send + Sync;
    /// A snapshot that a cluster is founded from.
    type Snapshot: Send + Sync;

    /// Reads the snapshot that the cluster is to be founded from. `None` if it is to be founded empty. An error says why it can't be used.
    async fn read_snapshot(&self) -> Result<Option<Self::Snapshot>, String>;
    /// Observes all servers, also those that leave. The servers of [`Change::fresh`] and [`Change::moved`] listen for the preflight from now on.
    async fn observe(&self, leave: &BTreeSet<String>) -> Self::Observations;
    /// Extracts the facts that the decisions need.
    fn fleet(&self, look: &Self::Observations) -> ObservedFleet;
    /// Asks whether the member of another server answers at the new public address of one that moved.
    async fn find_misdirected_addresses(
        &self,
        look: &Self::Observations,
        staying: &Each,
    ) -> BTreeMap<String, Vec<LocationError>>;
    /// Observes these servers at the addresses that the state has of them. It leaves out one whose new machine turns out to have the data too.
    async fn observe_old_machines(&self, servers: &BTreeSet<String>) -> Each;
    /// Dials the pairs whose addresses change, and returns those whose old path works. The preflight has the pairs of the servers in `empty`.
    async fn try_new_paths(&self, look: &Self::Observations, empty: &BTreeSet<String>) -> Vec<NewPathTest>;
    /// Tries the network between the servers, and the disks of those that are `fresh`.
    async fn preflight(&self, look: &Self::Observations, fresh: &BTreeSet<String>) -> PreflightMeasurements;
    /// Removes the previous member of a server of [`Change::renewed`]. The default is for backends that renew none.
    async fn retire(&self, _survey: &Self::Survey, id: u64) -> Result<(), String> {
        Err(format!("the member {id:x} has a name, and needs no other address"))
    }
    /// Runs checks of the backend's own, last before the first write. Returns whether they pass. The backend keeps the reasons.
    async fn last_checks(&self) -> bool {
        true
    }
    /// Ends what listens for the preflight.
    async fn end_preflight(&self, look: &Self::Observations);
    /// Brings the snapshot to all servers. Returns those that it could not be brought to.
    async fn upload_snapshot(&self, snapshot: &Self::Snapshot) -> BTreeMap<String, String>;
    /// Writes the view of each server, with the right to found the cluster if there is one. Ends what listens for the preflight, if the
    /// servers were observed.
    async fn write(
        &self,
        look: Option<&Self::Observations>,
        permit: Option<Permit<'_, Self::Snapshot>>,
    ) -> BTreeMap<String, Result<(), Failure>>;
}

/// The right to found the cluster.
pub struct Permit<'a, S> {
    /// The servers that get it: all for etcd, one for k3s.
    pub initial_members: &'a BTreeSet<String>,
    /// The snapshot to found it from.
    pub snapshot: Option<&'a S>,
}

impl<S> Clone for Permit<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S> Copy for Permit<'_, S> {}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// For the decision on founding.
    pub holding: ServerContents,
    pub runs: bool,
    pub machine: MachineIdentity,
    /// Where data of a previous cluster of this name is, which was set aside.
    pub aside: Vec<String>,
}

impl Observed {
    /// Files of another cluster of the same name are no member's of the one with this token.
    pub fn compare_token(&mut self, own: &str) {
        if let Some(other) = self.holding.cluster_token.as_ref().filter(|token| *token != own) {
            self.holding.has_bootstrapped_marker = false;
            self.machine.other_cluster_token = Some(other.clone());
            self.machine.member_name = None;
        }
    }
}

/// The observed state of each server, or why it could not be observed.
pub type Each = BTreeMap<String, Result<Observed, String>>;

/// The addresses on the interfaces of each server that was reached.
pub fn interfaces(servers: &Each) -> BTreeMap<String, BTreeSet<IpAddr>> {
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
    pub staying: Each,
    /// Those that leave it.
    pub leaving: Each,
    /// The data and permits of k3s on the servers that stay. Empty for [`Kind::Etcd`].
    pub k3s: BTreeMap<String, k3s::ObservedServer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// etcd as a service of its own. All servers found it together.
    Etcd,
    /// k3s with etcd in it. One server founds it.
    K3s {
        /// Whether a refresh saw that the permit is gone, and that no server has data.
        stranded: bool,
    },
    /// k3s with a `datastore`. It has no member list.
    K3sWithoutEtcd,
}

/// A cluster that is to be made or changed.
#[derive(Clone, Debug)]
pub struct Change {
    pub kind: Kind,
    pub token: String,
    /// The servers that it is to have. Their machines are not known yet.
    pub servers: BTreeMap<String, LocatedServer>,
    /// The cluster as the state has it. `None` if it is new.
    pub before: Option<Before>,
    /// The servers that come, or are at another place now.
    pub fresh: BTreeSet<String>,
    /// Those whose members are to listen for peers at another port.
    pub moved: BTreeSet<String>,
    /// Whether a server that stays is to dial another one at a new address.
    pub reroutes: bool,
    /// The servers that stay, and that SSH reaches at another address. Their old machines may still run.
    pub relocated: BTreeSet<String>,
    /// The new machines of a k3s cluster that get another member address than the previous ones had.
    pub renewed: BTreeSet<String>,
}

/// A cluster as its state has it.
#[derive(Clone, Debug)]
pub struct Before {
    pub servers: BTreeSet<String>,
    /// The servers that found it, as far as its state knows.
    pub initial_members: BTreeSet<String>,
    /// Whether its state says that there never was a quorum.
    pub stranded: bool,
    /// Whether this change recovers it. Then no member list counts, and the user has accepted what is lost.
    pub recovers: bool,
}

/// Why the step changed nothing on any server.
#[derive(Clone, Debug, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "change-")]
pub enum ReconcileClusterError {
    #[strum(serialize = "snapshot-unusable")]
    Snapshot(String),
    /// Servers are at the machines or addresses of others.
    #[strum(serialize = "servers-misplaced")]
    Misplaced(BTreeMap<String, Vec<LocationError>>),
    /// The cluster can't be founded.
    #[strum(serialize = "founding")]
    BootstrapRefused(BTreeMap<String, Vec<bootstrap::BootstrapRefusal>>),
    #[strum(serialize = "vacating")]
    ServerRemovalRefused(BTreeMap<String, server_removal::ServerRemovalRefusal>),
    /// The previous members of [`Change::renewed`] are still listed.
    #[strum(serialize = "previous-member-listed")]
    NotRetired(OldMemberRemovalError),
    /// These servers get the addresses of empty machines, while their old machines run members that the quorum needs.
    QuorumOnOldMachines(BTreeSet<String>),
    /// The members of these servers don't listen yet where their peers are to dial them.
    #[strum(serialize = "listeners-first")]
    ListenersFirst(BTreeSet<String>),
    /// A path that works is to be replaced by one that does not.
    NewPathClosed(PreflightReport),
    /// The preflight refuses: see [`ClusterOutcome::verdict`] and [`Backend::last_checks`].
    #[strum(serialize = "preflight-failed")]
    Preflight,
}

/// The outcome of creating or changing a cluster.
pub struct ClusterOutcome<S> {
    pub error: Option<ReconcileClusterError>,
    /// Whether anything was written on any server.
    pub wrote: bool,
    /// Whether the cluster was seen to be founded, by whatever servers.
    pub is_bootstrapped: bool,
    /// Whether permits were due, and some server may not have got its own.
    pub stranded: bool,
    /// The servers that found it together. `None` if that was not to be decided.
    pub initial_members: Option<BTreeSet<String>>,
    /// Data of a previous cluster of this name, which the empty one that is founded now does not have.
    pub aside: BTreeMap<String, Vec<String>>,
    pub findings: PreflightMeasurements,
    pub verdict: PreflightReport,
    /// The snapshot that it is founded from, if it was brought to the servers.
    pub restored: Option<S>,
    /// Servers that the snapshot could not be brought to.
    pub not_brought: BTreeMap<String, String>,
    /// Servers that were not reached, and may not have their view yet.
    pub unwritten: BTreeMap<String, Failure>,
    pub failed: BTreeMap<String, Failure>,
    /// The outcome for each server that leaves.
    pub left: Vec<(String, Left)>,
}

impl<S> Default for ClusterOutcome<S> {
    fn default() -> Self {
        Self {
            error: None,
            wrote: false,
            is_bootstrapped: false,
            stranded: false,
            initial_members: None,
            aside: BTreeMap::new(),
            findings: PreflightMeasurements::default(),
            verdict: PreflightReport::default(),
            restored: None,
            not_brought: BTreeMap::new(),
            unwritten: BTreeMap::new(),
            failed: BTreeMap::new(),
            left: Vec::new(),
        }
    }
}

/// Observes all servers, decides, tries the network and the disks, and only then writes: views and, if the cluster is to be founded, the right
/// to do so. Then it takes the cluster off the servers that leave. If only views are to be written, a server that can't be reached does not
/// keep the others from theirs. `within`: how long to wait for the cluster's lock.
pub async fn reconcile_cluster<B: Backend>(
    backend: &B,
    session: &Session,
    change: &Change,
    within: Duration,
) -> ClusterOutcome<B::Snapshot> {
    let mut done = ClusterOutcome::default();
    let establishing = ClusterReconciler {
        backend,
        session,
        change,
        within,
    };
    if let Err(obstacle) = establishing.run(&mut done).await {
        done.error = Some(obstacle);
        // Terraform has removed members before this step, so the error says how small the cluster is now.
        if done.is_bootstrapped {
            let survey = backend.survey(None).await.ok().flatten();
            session
                .observations
                .note_voters(survey.map(|survey| backend.list(&survey).voter_count()));
        }
    }
    done
}

struct ClusterReconciler<'a, B> {
    backend: &'a B,
    session: &'a Session,
    change: &'a Change,
    within: Duration,
}

/// The kind of change to make on the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DesiredState {
    Bootstrap,
    /// Found a cluster that was not seen to be founded yet, if its servers have not done so.
    RetryBootstrap,
    Views,
}

/// The decisions that the writing steps follow.
struct Decided<S> {
    permits: bool,
    snapshot: Option<S>,
    /// Whether members may have a vote.
    votes: bool,
    server_removals: BTreeMap<String, ServerRemovalDecision>,
}

impl<B: Backend> ClusterReconciler<'_, B> {
    async fn run(&self, done: &mut ClusterOutcome<B::Snapshot>) -> Result<(), ReconcileClusterError> {
        let before = self.change.before.as_ref();
        let founded = match before {
            None => Some(false),
            Some(before) if before.recovers => None,
            Some(_) => self.backend.is_bootstrapped().await,
        };
        done.is_bootstrapped = founded == Some(true);
        let desired = match before {
            None => DesiredState::Bootstrap,
            Some(before) if before.recovers || done.is_bootstrapped => DesiredState::Views,
            Some(_) => match self.change.kind {
                Kind::Etcd | Kind::K3s { stranded: true } => DesiredState::RetryBootstrap,
                Kind::K3s { stranded: false } | Kind::K3sWithoutEtcd => DesiredState::Views,
            },
        };
        let mut snapshot = None;
        if desired == DesiredState::Bootstrap {
            snapshot = self
                .backend
                .read_snapshot()
                .await
                .map_err(ReconcileClusterError::Snapshot)?;
        }
        let leave: BTreeSet<String> = before
            .iter()
            .flat_map(|before| before.servers.iter())
            .filter(|name| !self.change.servers.contains_key(*name))
            .cloned()
            .collect();
        if desired == DesiredState::Views
            && self.change.kind == Kind::Etcd
            && leave.is_empty()
            && self.change.fresh.is_empty()
            && self.change.moved.is_empty()
            && !self.change.reroutes
        {
            self.write(desired, None, None, done).await;
            return Ok(());
        }
        let look = self.backend.observe(&leave).await;
        let decided = match self.decide((desired, founded), &look, snapshot, done).await {
            Ok(decided) => decided,
            Err(obstacle) => {
                self.backend.end_preflight(&look).await;
                return Err(obstacle);
            }
        };
        if let Some(snapshot) = &decided.snapshot {
            // From here on there is something to take away again.
            done.wrote = true;
            done.not_brought = self.backend.upload_snapshot(snapshot).await;
        }
        if done.not_brought.is_empty() {
            let snapshot = decided.snapshot.as_ref();
            let initial_members = &done.initial_members.clone().unwrap_or_default();
            let permit = decided.permits.then_some(Permit {
                initial_members,
                snapshot,
            });
            self.write(desired, Some(&look), permit, done).await;
        } else {
            self.backend.end_preflight(&look).await;
        }
        done.stranded = decided.permits && !(done.failed.is_empty() && done.not_brought.is_empty());
        done.restored = decided.snapshot;
        done.left = self.remove(&decided.server_removals, decided.votes, &look).await;
        Ok(())
    }

    /// Extracts the facts that the decisions need.
    fn fleet(&self, look: &B::Observations) -> ObservedFleet {
        let mut fleet = self.backend.fleet(look);
        for observed in fleet.staying.values_mut().chain(fleet.leaving.values_mut()).flatten() {
            observed.compare_token(&self.change.token);
        }
        fleet
    }

    async fn write(
        &self,
        desired: DesiredState,
        look: Option<&B::Observations>,
        permit: Option<Permit<'_, B::Snapshot>>,
        done: &mut ClusterOutcome<B::Snapshot>,
    ) {
        done.wrote = true;
        for (name, outcome) in self.backend.write(look, permit).await {
            match outcome {
                Ok(()) => {}
                Err(failure) if desired == DesiredState::Views && failure.cause.is_connection_failure() => {
                    done.unwritten.insert(name, failure);
                }
                Err(failure) => drop(done.failed.insert(name, failure)),
            }
        }
    }
}

#[cfg(test)]
mod tests;
