//! Decides which k3s server bootstraps the cluster, which ones join, and when one may restart. k3s changes its embedded
//! etcd itself, and bootstraps whenever its options say so. So these decisions only choose its options.
#![doc = include_str!("k3s.md")]

use std::collections::BTreeMap;
use std::fmt;

use super::data::loss_advice::K3S_DATA_LOST_ADVICE;
use super::data::unmounted_disk;
use super::quorum;

pub mod certificate_renewal;
pub mod cluster_wide_options;
pub mod data_ownership;
pub mod declared_files;
pub mod exit_cause;
pub mod flannel;
pub mod join_ports;
pub mod member_addresses;
pub mod own_options;
pub mod start_requirements;
pub mod step;
pub mod tokens;
pub mod versions;

/// The state of etcd's data on a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum DatastoreState {
    #[default]
    Empty,
    /// The server has an etcd write-ahead log.
    EtcdData,
    /// The server has the data of a member that was removed from its cluster. k3s moves it aside at its next start.
    RemovedMemberData,
    /// The server has data at this path from a k3s that ran with a datastore other than etcd.
    NonEtcdDatastore(String),
}

impl DatastoreState {
    /// Whether the server has a member's data, even if that member was removed.
    fn has_etcd_data(&self) -> bool {
        matches!(self, Self::EtcdData | Self::RemovedMemberData)
    }
}

/// What a reachable server has of k3s: cluster ID, permit, data and process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct K3sStateOnServer {
    /// The ID of the k3s cluster that the server belongs to, whatever its name.
    pub cluster_id: Option<String>,
    /// The name of the k3s cluster that the server belongs to.
    pub cluster_name: String,
    /// Whether the server has the permit to bootstrap the cluster.
    pub has_bootstrap_permit: bool,
    /// Whether the server has the marker that its k3s was once ready in this cluster. The marker outlives the data.
    pub has_bootstrapped_marker: bool,
    pub datastore_state: DatastoreState,
    /// Whether k3s runs on the server, or is being started.
    pub is_running: bool,
    /// Describes a k3s on the server that this provider did not install, if there is one.
    pub foreign_k3s_description: Option<String>,
    /// What the server lacks for translating addresses, as a message.
    pub missing_nat_requirement: Option<String>,
    /// A mount point for k3s' data at which nothing is mounted.
    pub unmounted_mount_point: Option<String>,
}

/// The observed state of a k3s server, or the reason why it is unreachable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedServer {
    Reachable(K3sStateOnServer),
    Unreachable(String),
}

impl ObservedServer {
    /// The server's state; `None` if it is unreachable.
    pub(super) fn state(&self) -> Option<&K3sStateOnServer> {
        match self {
            Self::Reachable(state) => Some(state),
            Self::Unreachable(_) => None,
        }
    }
}

/// Why a server prevents a k3s cluster from being bootstrapped, or k3s from being started.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub enum K3sStartRefusal {
    #[strum(serialize = "k3s-unreached")]
    Unreachable(String),
    #[strum(serialize = "k3s-other-cluster")]
    BelongsToOtherCluster { name: String, id: String },
    /// The server holds etcd data that belongs to no cluster of this provider.
    #[strum(serialize = "k3s-unmanaged-data")]
    HasUnknownEtcdData,
    /// Nothing is mounted at this mount point, which is for k3s' data.
    #[strum(serialize = "k3s-disk-not-mounted")]
    DataDiskUnmounted(String),
    /// The server holds the data of a datastore other than etcd, at this path.
    #[strum(serialize = "k3s-other-datastore")]
    HasNonEtcdDatastore(String),
    /// The server has a k3s that was installed by other means.
    #[strum(serialize = "k3s-foreign-installation")]
    K3sInstalledByOtherMeans(String),
    /// The server lacks something that address translation needs. The text is the message.
    #[strum(serialize = "k3s-no-address-translation")]
    MissingNatRequirement(String),
    /// The provider plans with another value than this option of the server's own configuration has.
    #[strum(serialize = "k3s-option-overridden")]
    OwnOptionOverridden { own: Box<own_options::OwnOption>, default: String },
    /// The server's member was removed from the cluster, and no other server holds data.
    #[strum(serialize = "k3s-member-removed")]
    MemberRemovedAndNoOtherData,
    /// No server has data or the bootstrap permit.
    #[strum(serialize = "k3s-no-permit")]
    NoBootstrapPermit,
    /// The cluster resource has not written its ID and its address translation to the server.
    #[strum(serialize = "k3s-unprepared")]
    NotPreparedByClusterResource,
}

impl fmt::Display for K3sStartRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(reason) => write!(f, "could not be reached, and may hold the cluster's data: {reason}"),
            Self::BelongsToOtherCluster { name, id } => write!(
                f,
                "belongs to the k3s cluster {name} with the ID {id}. First check that Terraform uses the right backend and workspace. If that is \
                 a different cluster, use a different server"
            ),
            Self::HasUnknownEtcdData => f.write_str(
                "holds etcd data in /var/lib/rancher/k3s/server/db, and nothing on the server says which cluster the \
                 data belongs to.\n\n\
                 1. If the data is on this server's own volume, shut down the machine that had the volume before, \
                 bring the other servers back, and apply again.\n\
                 2. Otherwise move the data aside. Run on the server as root:\n\n  aside=/var/lib/rancher/k3s.removed-$(date -u +%Y%m%dT%H%M%SZ)/server; \
                 mkdir -p -m 700 $aside; cd /var/lib/rancher/k3s/server && \
                 for own in tls/* cred/* token db/etcd/member db/etcd/name db/etcd/tombstone; do \
                 mkdir -p $aside/$(dirname $own); [ ! -e $own ] || mv -T $own $aside/$own; done\n\n\
                 3. If you need the data, see \"Recover data that was moved aside\" in the guide \"k3s operations\". \
                 If you don't need it, apply again",
            ),
            Self::DataDiskUnmounted(mount_point) => write!(f, "can't run k3s: {}", unmounted_disk::unmounted_disk_advice(mount_point)),
            Self::HasNonEtcdDatastore(path) => write!(
                f,
                "holds the data of a different k3s installation in {path}, which would become part of the new cluster. If you don't need that data, move \
                 it out of that directory, and apply again"
            ),
            Self::K3sInstalledByOtherMeans(description) => write!(
                f,
                "has a k3s that was installed by other means ({description}), and the provider does not adopt such an installation. Use a different server. If \
                 that k3s and its data are not needed anymore, delete both on the server with k3s-uninstall.sh, or on an agent with \
                 k3s-agent-uninstall.sh, and apply again"
            ),
            Self::MissingNatRequirement(description) => f.write_str(description),
            Self::OwnOptionOverridden { own, default } => write!(
                f,
                "sets {name} to {value:?} in {file}, but the provider plans with {default:?} for all servers. k3s was not started. To keep your value, \
                 put it into `config` of all etcd_k3s_servers:\n\n  {name:?} = {value:?}\n\nTo use the default, as the cluster's other servers may \
                 already do, remove the option from that file. Then apply again",
                file = own.file,
                name = own.name,
                value = own.value
            ),
            Self::MemberRemovedAndNoOtherData => f.write_str(
                "holds the data of a member that was removed from its cluster (/var/lib/rancher/k3s/server/db/etcd/tombstone). No other server holds data, \
                 so there is no cluster to join. This server's data may be the last copy, and was not changed. Bring the other servers back. If they are \
                 gone, restore a snapshot with k3s: see \"Recover from quorum loss\" in the guide \"k3s operations\"",
            ),
            Self::NotPreparedByClusterResource => f.write_str(
                "does not have the addresses of its cluster yet, so k3s was not started. Apply again, without `-target`: etcd_k3s_cluster \
                 writes them first",
            ),
            Self::NoBootstrapPermit => write!(
                f,
                "finds no server of its cluster that holds data, and the one-time bootstrap permit has been used. If the cluster has never run, run \
                 `systemctl stop k3s` on each server where k3s is still starting, and apply again: etcd_k3s_cluster issues a new permit if no server runs k3s or \
                 has data. If the cluster may have run, the provider never bootstraps it again \
                 automatically. {K3S_DATA_LOST_ADVICE}"
            ),
        }
    }
}

/// Checks that a new cluster may be bootstrapped on all these servers, and returns the server that gets the permit: the
/// first by name. The permit moves if another server is created before that one.
///
/// # Errors
///
/// The servers that prevent the bootstrap, each with the reason.
pub fn choose_bootstrap_server(
    id: &str,
    servers: &BTreeMap<String, ObservedServer>,
) -> Result<String, BTreeMap<String, K3sStartRefusal>> {
    let mut refusals = BTreeMap::new();
    for (name, observation) in servers {
        let refusal = match observation {
            ObservedServer::Unreachable(reason) => Some(K3sStartRefusal::Unreachable(reason.clone())),
            ObservedServer::Reachable(state) => {
                let has_data = state.datastore_state.has_etcd_data();
                refusal_for_server(id, state).or(has_data.then_some(K3sStartRefusal::HasUnknownEtcdData))
            }
        };
        refusals.extend(refusal.map(|refusal| (name.clone(), refusal)));
    }
    match servers.keys().next() {
        Some(first) if refusals.is_empty() => Ok(first.clone()),
        _ => Err(refusals),
    }
}

/// The servers that can't be part of the cluster, each with the reason. If the cluster `is_new`, all servers have to be
/// reachable.
pub(crate) fn refusals_by_server(
    id: &str,
    servers: &BTreeMap<String, ObservedServer>,
    is_new: bool,
) -> BTreeMap<String, K3sStartRefusal> {
    let refusal = |observation: &ObservedServer| match observation {
        // A missing disk keeps only its own server from starting, unless the cluster is to be bootstrapped.
        ObservedServer::Reachable(state) => refusal_for_server(id, state)
            .filter(|reason| is_new || !matches!(reason, K3sStartRefusal::DataDiskUnmounted(_))),
        ObservedServer::Unreachable(reason) => is_new.then(|| K3sStartRefusal::Unreachable(reason.clone())),
    };
    servers.iter().filter_map(|(name, observation)| Some((name.clone(), refusal(observation)?))).collect()
}

/// Whether a cluster lost its permit before its bootstrap: all servers responded, and none runs k3s or has data or a
/// permit.
pub(crate) fn bootstrap_permit_is_lost(servers: &BTreeMap<String, ObservedServer>) -> bool {
    servers.values().all(|observation| match observation {
        ObservedServer::Reachable(state) if state.unmounted_mount_point.is_some() => false,
        ObservedServer::Reachable(state) => {
            state.datastore_state == DatastoreState::Empty
                && !state.has_bootstrap_permit
                && !state.is_running
                && !state.has_bootstrapped_marker
        }
        ObservedServer::Unreachable(_) => false,
    })
}

/// Whether any server holds the cluster's data.
pub(crate) fn any_server_has_data(servers: &BTreeMap<String, ObservedServer>) -> bool {
    servers.values().filter_map(ObservedServer::state).any(|state| state.datastore_state.has_etcd_data())
}

/// Whether the servers show that the cluster was bootstrapped; `None` if that depends on a server that could not be
/// observed.
pub fn is_bootstrapped(servers: &BTreeMap<String, ObservedServer>) -> Option<bool> {
    let states = || servers.values().map(ObservedServer::state);
    if any_server_has_data(servers) || states().flatten().any(|state| state.has_bootstrapped_marker) {
        return Some(true);
    }
    let all_are_observable = states().all(|state| state.is_some_and(|state| state.unmounted_mount_point.is_none()));
    all_are_observable.then_some(false)
}

/// The reason, if any, why a server can't be part of the cluster with this ID. It applies to new and existing servers
/// alike.
fn refusal_for_server(id: &str, state: &K3sStateOnServer) -> Option<K3sStartRefusal> {
    if let Some(other_id) = state.cluster_id.as_ref().filter(|other_id| *other_id != id) {
        return Some(K3sStartRefusal::BelongsToOtherCluster { name: state.cluster_name.clone(), id: other_id.clone() });
    }
    if let Some(description) = &state.foreign_k3s_description {
        return Some(K3sStartRefusal::K3sInstalledByOtherMeans(description.clone()));
    }
    if let DatastoreState::NonEtcdDatastore(path) = &state.datastore_state {
        return Some(K3sStartRefusal::HasNonEtcdDatastore(path.clone()));
    }
    if state.cluster_id.is_none() && state.datastore_state.has_etcd_data() {
        return Some(K3sStartRefusal::HasUnknownEtcdData);
    }
    if let Some(requirement) = &state.missing_nat_requirement {
        return Some(K3sStartRefusal::MissingNatRequirement(requirement.clone()));
    }
    state.unmounted_mount_point.clone().map(K3sStartRefusal::DataDiskUnmounted)
}

/// How k3s is to be started on a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StartDecision {
    /// Start with the existing data, if the server's member is still in the member list.
    ResumeWithData,
    /// Move the server's data aside before the start, because its member was removed.
    MoveRemovedMemberDataAside,
    /// Start as the cluster's first server, with the bootstrap permit that the named server holds.
    BootstrapWithPermitFrom(String),
    /// Join through one of these servers, which hold the cluster's data.
    JoinThrough(Vec<String>),
    /// Wait, because the named server is bootstrapping the cluster.
    WaitForBootstrapBy(String),
    /// Refuse the start, because of the named server.
    Refuse(String, K3sStartRefusal),
}

/// Decides how k3s is started on the server `name`. It bootstraps the cluster only if all servers responded and none
/// has data.
pub(crate) fn decide_start(id: &str, name: &str, servers: &BTreeMap<String, ObservedServer>) -> StartDecision {
    let own_state = match servers.get(name) {
        Some(ObservedServer::Reachable(own_state)) => own_state,
        Some(ObservedServer::Unreachable(reason)) => {
            return StartDecision::Refuse(name.to_owned(), K3sStartRefusal::Unreachable(reason.clone()));
        }
        None => return StartDecision::Refuse(name.to_owned(), K3sStartRefusal::NoBootstrapPermit),
    };
    if let Some(refusal) = refusal_for_server(id, own_state) {
        return StartDecision::Refuse(name.to_owned(), refusal);
    }
    if own_state.cluster_id.is_none() {
        return StartDecision::Refuse(name.to_owned(), K3sStartRefusal::NotPreparedByClusterResource);
    }
    if own_state.datastore_state == DatastoreState::EtcdData {
        return StartDecision::ResumeWithData;
    }

    let with_data: Vec<String> = reachable_peers(name, servers)
        .filter(|(_, state)| {
            state.cluster_id.as_deref() == Some(id) && state.datastore_state == DatastoreState::EtcdData
        })
        .map(|(peer, _)| peer.clone())
        .collect();
    if !with_data.is_empty() {
        return match own_state.datastore_state {
            DatastoreState::RemovedMemberData => StartDecision::MoveRemovedMemberDataAside,
            _ => StartDecision::JoinThrough(with_data),
        };
    }
    decide_start_without_data(id, name, own_state, servers)
}

/// The reachable servers other than `name`.
fn reachable_peers<'a>(
    name: &str,
    servers: &'a BTreeMap<String, ObservedServer>,
) -> impl Iterator<Item = (&'a String, &'a K3sStateOnServer)> {
    let peers = servers.iter().filter(move |(peer, _)| *peer != name);
    peers.filter_map(|(peer, observation)| Some((peer, observation.state()?)))
}

/// Decides how k3s is started on the server `name` if no reachable server has the data of a member.
fn decide_start_without_data(
    id: &str,
    name: &str,
    own_state: &K3sStateOnServer,
    servers: &BTreeMap<String, ObservedServer>,
) -> StartDecision {
    for (peer, observation) in servers {
        let refusal = match observation {
            ObservedServer::Unreachable(reason) => Some(K3sStartRefusal::Unreachable(reason.clone())),
            ObservedServer::Reachable(state) => refusal_for_server(id, state),
        };
        if let Some(refusal) = refusal {
            return StartDecision::Refuse(peer.clone(), refusal);
        }
    }
    // Where a member was removed there was a cluster, whatever became of the others.
    let was_removed = |state: &K3sStateOnServer| state.datastore_state == DatastoreState::RemovedMemberData;
    if let Some((peer, _)) = servers.iter().find(|(_, observation)| observation.state().is_some_and(was_removed)) {
        return StartDecision::Refuse(peer.clone(), K3sStartRefusal::MemberRemovedAndNoOtherData);
    }

    if own_state.has_bootstrap_permit {
        return StartDecision::BootstrapWithPermitFrom(name.to_owned());
    }
    if let Some((peer, _)) = reachable_peers(name, servers)
        .find(|(_, state)| state.cluster_id.as_deref() == Some(id) && state.has_bootstrap_permit)
    {
        return StartDecision::BootstrapWithPermitFrom(peer.clone());
    }
    // In a cluster that was bootstrapped, a k3s without data only tries to join.
    match reachable_peers(name, servers).find(|(_, state)| state.is_running && is_bootstrapped(servers) != Some(true)) {
        Some((peer, _)) => StartDecision::WaitForBootstrapBy(peer.clone()),
        None => StartDecision::Refuse(name.to_owned(), K3sStartRefusal::NoBootstrapPermit),
    }
}

/// The state of another k3s server, which matters when a server is started or restarted without a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherServerState {
    /// k3s runs, and other servers can connect to its etcd.
    Running,
    Stopped,
    /// k3s runs, and certificates of its etcd have expired.
    CertificatesExpired,
}

/// Whether starting this server completes a quorum, so that the run waits for it to get ready. If other servers have to
/// be started too, only the last one waits. `servers` counts all servers of the cluster, and `others` has the reachable
/// ones.
pub(crate) fn start_completes_quorum(servers: usize, others: &[OtherServerState]) -> bool {
    others.iter().all(|state| *state == OtherServerState::Running) && others.len() + 1 >= quorum(servers)
}

/// The reasons for refusing to change a server that apply only to k3s.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum K3sChangeRefusal {
    /// The server's etcd forms a separate cluster.
    #[error(
        "split brain: etcd runs on this server, but is not in the member list of the other servers. It forms a separate cluster, with data that the \
         other servers don't have. If you need that data, save it on this server with `k3s etcd-snapshot save`. Then run `systemctl stop k3s` on this \
         server, and apply again. The apply moves the data aside, and the server joins the other servers"
    )]
    SplitBrain,
    #[error(
        "another server was added as a learner (it has no vote yet), and does not respond. etcd allows only one learner at a time. k3s removes a learner \
         after five minutes without progress, so apply again then. If that server can't join, remove it from the configuration"
    )]
    UnresponsiveLearner,
    /// The server is to be restarted, but the member list has its name at a different address.
    #[error(
        "the member list has this server's name at a different address, and the server's etcd does not respond as that member. Run `systemctl stop k3s` \
         on this server, and apply again. The apply starts k3s with its existing data"
    )]
    ListedAtOtherAddress,
    /// There is a quorum, and no member list that most members confirm.
    #[error(
        "the cluster has a quorum, but a majority of its members did not report the same member list in time. Usually a member is slow, or another run is \
         changing the list. Check that Terraform reaches all servers, and apply again"
    )]
    MemberListUnconfirmedByMajority,
    #[error(
        "k3s was not started, because the server reached no running server on these ports until the time limit:\n\n{0}\nOpen TCP 2379, 2380 and 6443 \
         between all servers, as in \"Ports\" in the guide \"k3s setup\", and apply again"
    )]
    PortsClosed(join_ports::ClosedPorts),
    /// The named server leads with expired certificates, and another one can't connect to it.
    #[error(
        "the certificates of the leader {0} have expired, so a server that has restarted can't connect to it. The provider does not restart a member \
         that the quorum needs. Check that the process `k3s` runs on all other servers. Then run `sudo systemctl restart k3s` on {0}, and apply again. \
         Writes pause until the members have elected a new leader"
    )]
    LeaderCertificatesExpired(String),
    /// The named server is bootstrapping the cluster, and is not ready yet.
    #[error(
        "server {0} is bootstrapping the cluster, and is not ready yet. Apply again when k3s is ready on that server"
    )]
    BootstrapInProgress(String),
    /// The named server runs with different values for options that all servers must share.
    #[error("server {0} has different k3s options")]
    ClusterWideOptionsDiffer(String, Vec<cluster_wide_options::OptionDifference>),
    #[error("server {0} {1}")]
    StartRefusedBecauseOfServer(String, K3sStartRefusal),
}

#[cfg(test)]
mod tests;
