//! Decides which k3s server founds, which ones join, and when one may restart. k3s changes its embedded etcd itself, and founds whenever it is told
//! to. So these decisions only choose its instructions.
//!
#![doc = include_str!("k3s.md")]

use std::collections::BTreeMap;
use std::fmt;

use super::lost_cluster::K3S_DATA_LOST_ADVICE;
use super::{quorum, unmounted_disk};

pub mod addresses;
pub mod certificate_renewal;
pub mod data_ownership;
pub mod flannel;
pub mod requirements;
pub mod shared_options;
pub mod step;
pub mod tokens;
pub mod versions;

/// The state of etcd's data on a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum DatastoreState {
    #[default]
    Empty,
    /// A write-ahead log.
    EtcdData,
    /// That of a member that was removed from its cluster: k3s puts it away at its next start.
    RemovedMemberData,
    /// Something that is no etcd's: a k3s that ran before with another datastore.
    OtherDatastore(String),
}

/// A server that was reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerContents {
    /// The ID of the k3s cluster that it belongs to, of whatever name.
    pub cluster_id: Option<String>,
    /// That cluster's name.
    pub cluster_name: String,
    /// It holds the right to found the cluster.
    pub has_bootstrap_permit: bool,
    /// Its k3s was ready once, in this cluster. The mark outlives the data.
    pub has_bootstrapped_marker: bool,
    pub data: DatastoreState,
    /// k3s runs there, or is being started.
    pub is_running: bool,
    /// There is a k3s that this provider did not install.
    pub foreign_installation: Option<String>,
    /// A missing requirement for translating addresses.
    pub missing_nat_requirement: Option<String>,
    /// A mount point for its data at which nothing is mounted.
    pub unmounted_mount_point: Option<String>,
}

/// A server, as far as it was seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedServer {
    Reachable(ServerContents),
    Unreachable(String),
}

/// Why a server is in the way.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "k3s-")]
pub enum K3sRefusal {
    #[strum(serialize = "unreached")]
    Unreachable(String),
    OtherCluster {
        name: String,
        id: String,
    },
    /// It holds data of etcd's, and no cluster of this provider's.
    #[strum(serialize = "unmanaged-data")]
    HasUnknownEtcdData,
    /// Nothing is mounted at this mount point, which is for its data.
    #[strum(serialize = "disk-not-mounted")]
    DataDiskUnmounted(String),
    /// It holds data of another datastore.
    #[strum(serialize = "other-datastore")]
    HasOtherDatastore(String),
    /// The server has a k3s that was installed by other means.
    #[strum(serialize = "foreign-installation")]
    ForeignInstallation(String),
    /// It can't translate addresses.
    #[strum(serialize = "no-address-translation")]
    MissingNatRequirement(String),
    /// Its member was removed from the cluster, and no other server holds data.
    #[strum(serialize = "member-removed")]
    MemberRemoved,
    /// No server has data or the founding permit.
    #[strum(serialize = "no-permit")]
    NoBootstrapPermit,
    /// The cluster has not written its ID and its translation there.
    #[strum(serialize = "unprepared")]
    ServerNotPrepared,
}

impl fmt::Display for K3sRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(why) => write!(f, "could not be reached, and may hold the cluster's data: {why}"),
            Self::OtherCluster { name, id } => write!(
                f,
                "belongs to the k3s cluster {name} with the ID {id}. First check that Terraform uses the right backend and workspace. If that is \
                 a different cluster, use a different server"
            ),
            Self::HasUnknownEtcdData => f.write_str(
                "holds etcd data in /var/lib/rancher/k3s/server/db, and nothing on the server says which cluster the data belongs to. If the data is on \
                 this server's own volume, shut down the machine that had the volume before, bring the other servers back, and apply again. Otherwise \
                 move the data aside. Run on the server as root:\n  aside=/var/lib/rancher/k3s.removed-$(date -u +%Y%m%dT%H%M%SZ)/server; \
                 mkdir -p $aside; cd /var/lib/rancher/k3s/server && for own in tls cred token db; do [ ! -e $own ] || mv $own $aside; done\nIf \
                 you need the data, see \"Recover data that was moved aside\" in the guide \"k3s operations\". If you don't need it, apply again",
            ),
            Self::DataDiskUnmounted(point) => write!(f, "can't run k3s: {}", unmounted_disk::advice(point)),
            Self::HasOtherDatastore(path) => write!(
                f,
                "holds the data of a different k3s installation in {path}, which would become part of the new cluster. If you don't need that data, move \
                 it out of that directory, and apply again"
            ),
            Self::ForeignInstallation(what) => write!(
                f,
                "has a k3s that was installed by other means ({what}), and the provider does not adopt such an installation. Use a different server. If \
                 that k3s and its data are not needed anymore, delete both on the server with k3s-uninstall.sh, and apply again"
            ),
            Self::MissingNatRequirement(what) => f.write_str(what),
            Self::MemberRemoved => f.write_str(
                "holds the data of a member that was removed from its cluster (/var/lib/rancher/k3s/server/db/etcd/tombstone). No other server holds data, \
                 so there is no cluster to join. This server's data may be the last copy, and was not changed. Bring the other servers back. If they are \
                 gone, restore a snapshot with k3s: see \"Recover from quorum loss\" in the guide \"k3s operations\"",
            ),
            Self::ServerNotPrepared => f.write_str(
                "does not have the addresses of its cluster yet, so k3s was not started. Apply again, without `-target`: etcd_k3s_cluster \
                 writes them first",
            ),
            Self::NoBootstrapPermit => write!(
                f,
                "finds no server of its cluster that holds data, and the one-time bootstrap permit has been used. If the cluster has never run, apply \
                 again: etcd_k3s_cluster issues a new permit if no server has data. If the cluster may have run, the provider never bootstraps it again \
                 automatically. {K3S_DATA_LOST_ADVICE}"
            ),
        }
    }
}

/// Whether a new cluster may be founded on these servers: on all or on none. The server that gets the permit is the first by name; the
/// permit moves if another one is created before it.
///
/// # Errors
/// The servers that are in the way, and why.
pub fn choose_bootstrap_server(
    id: &str,
    servers: &BTreeMap<String, ObservedServer>,
) -> Result<String, BTreeMap<String, K3sRefusal>> {
    let mut refused = BTreeMap::new();
    for (name, seen) in servers {
        let refusal = match seen {
            ObservedServer::Unreachable(why) => Some(K3sRefusal::Unreachable(why.clone())),
            ObservedServer::Reachable(holding) => refusal_for_server(id, holding).or(match &holding.data {
                DatastoreState::EtcdData | DatastoreState::RemovedMemberData => Some(K3sRefusal::HasUnknownEtcdData),
                _ => None,
            }),
        };
        refused.extend(refusal.map(|refusal| (name.clone(), refusal)));
    }
    match servers.keys().next() {
        Some(first) if refused.is_empty() => Ok(first.clone()),
        _ => Err(refused),
    }
}

/// The servers that a cluster can't have. If it `is_new`, all servers have to be reached.
pub fn refusals_by_server(
    id: &str,
    servers: &BTreeMap<String, ObservedServer>,
    is_new: bool,
) -> BTreeMap<String, K3sRefusal> {
    let refusal = |seen: &ObservedServer| match seen {
        // A missing disk keeps only its own server from starting, unless the cluster is to be founded.
        ObservedServer::Reachable(holding) => {
            refusal_for_server(id, holding).filter(|why| is_new || !matches!(why, K3sRefusal::DataDiskUnmounted(_)))
        }
        ObservedServer::Unreachable(why) => is_new.then(|| K3sRefusal::Unreachable(why.clone())),
    };
    servers
        .iter()
        .filter_map(|(name, seen)| Some((name.clone(), refusal(seen)?)))
        .collect()
}

/// Whether an unfounded cluster lost its permit: all servers answered, and none runs or has data or a permit.
pub fn bootstrap_permit_is_lost(servers: &BTreeMap<String, ObservedServer>) -> bool {
    servers.values().all(|seen| match seen {
        ObservedServer::Reachable(holding) if holding.unmounted_mount_point.is_some() => false,
        ObservedServer::Reachable(holding) => {
            holding.data == DatastoreState::Empty
                && !holding.has_bootstrap_permit
                && !holding.is_running
                && !holding.has_bootstrapped_marker
        }
        ObservedServer::Unreachable(_) => false,
    })
}

/// Whether any server holds the cluster's data.
pub fn any_server_has_data(servers: &BTreeMap<String, ObservedServer>) -> bool {
    servers
        .values()
        .any(|seen| matches!(seen, ObservedServer::Reachable(holding) if matches!(holding.data, DatastoreState::EtcdData | DatastoreState::RemovedMemberData)))
}

/// Whether the cluster was founded, as far as its servers tell: `None` if one of them was not reached, and could make the difference.
pub fn is_bootstrapped(servers: &BTreeMap<String, ObservedServer>) -> Option<bool> {
    let marked =
        |seen: &ObservedServer| matches!(seen, ObservedServer::Reachable(holding) if holding.has_bootstrapped_marker);
    if any_server_has_data(servers) || servers.values().any(marked) {
        return Some(true);
    }
    let reached = |seen: &ObservedServer| matches!(seen, ObservedServer::Reachable(holding) if holding.unmounted_mount_point.is_none());
    servers.values().all(reached).then_some(false)
}

/// The refusals that apply to both new and existing servers.
fn refusal_for_server(id: &str, holding: &ServerContents) -> Option<K3sRefusal> {
    if let Some(other) = holding.cluster_id.as_ref().filter(|other| *other != id) {
        return Some(K3sRefusal::OtherCluster {
            name: holding.cluster_name.clone(),
            id: other.clone(),
        });
    }
    if let Some(foreign) = &holding.foreign_installation {
        return Some(K3sRefusal::ForeignInstallation(foreign.clone()));
    }
    if let DatastoreState::OtherDatastore(path) = &holding.data {
        return Some(K3sRefusal::HasOtherDatastore(path.clone()));
    }
    if holding.cluster_id.is_none()
        && matches!(
            holding.data,
            DatastoreState::EtcdData | DatastoreState::RemovedMemberData
        )
    {
        return Some(K3sRefusal::HasUnknownEtcdData);
    }
    let unmounted = holding.unmounted_mount_point.clone().map(K3sRefusal::DataDiskUnmounted);
    holding
        .missing_nat_requirement
        .clone()
        .map(K3sRefusal::MissingNatRequirement)
        .or(unmounted)
}

/// How a server is to be started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartDecision {
    /// With the data that it has, if it is in the member list still.
    ResumeWithData,
    /// Without the data that it has: its member was removed. That data is kept aside first.
    MoveDataAside,
    /// As the first one of its cluster, with the permit that this server holds.
    Bootstrap(String),
    /// Through one of these servers, which hold the cluster's data.
    JoinThrough(Vec<String>),
    /// Not yet: the server that founds is being started.
    WaitForBootstrap(String),
    Refuse(String, K3sRefusal),
}

/// How the server `name` is to be started. It founds only if all servers answered and none has data.
pub fn decide_start(id: &str, name: &str, servers: &BTreeMap<String, ObservedServer>) -> StartDecision {
    let own = match servers.get(name) {
        Some(ObservedServer::Reachable(own)) => own,
        Some(ObservedServer::Unreachable(why)) => {
            return StartDecision::Refuse(name.to_owned(), K3sRefusal::Unreachable(why.clone()));
        }
        None => return StartDecision::Refuse(name.to_owned(), K3sRefusal::NoBootstrapPermit),
    };
    if let Some(refusal) = refusal_for_server(id, own) {
        return StartDecision::Refuse(name.to_owned(), refusal);
    }
    if own.cluster_id.is_none() {
        return StartDecision::Refuse(name.to_owned(), K3sRefusal::ServerNotPrepared);
    }
    if own.data == DatastoreState::EtcdData {
        return StartDecision::ResumeWithData;
    }
    let reached = || {
        servers.iter().filter_map(|(other, seen)| match seen {
            ObservedServer::Reachable(holding) if other != name => Some((other, holding)),
            _ => None,
        })
    };
    let ours = |holding: &ServerContents| holding.cluster_id.as_deref() == Some(id);
    let with_data: Vec<String> = reached()
        .filter(|(_, holding)| ours(holding) && holding.data == DatastoreState::EtcdData)
        .map(|(other, _)| other.clone())
        .collect();
    if !with_data.is_empty() {
        return match own.data {
            DatastoreState::RemovedMemberData => StartDecision::MoveDataAside,
            _ => StartDecision::JoinThrough(with_data),
        };
    }
    for (other, seen) in servers {
        let refusal = match seen {
            ObservedServer::Unreachable(why) => Some(K3sRefusal::Unreachable(why.clone())),
            ObservedServer::Reachable(holding) => refusal_for_server(id, holding),
        };
        if let Some(refusal) = refusal {
            return StartDecision::Refuse(other.clone(), refusal);
        }
    }
    // Where a member was removed there was a cluster, whatever became of the others.
    let removed = |seen: &ObservedServer| matches!(seen, ObservedServer::Reachable(holding) if holding.data == DatastoreState::RemovedMemberData);
    if let Some((other, _)) = servers.iter().find(|(_, seen)| removed(seen)) {
        return StartDecision::Refuse(other.clone(), K3sRefusal::MemberRemoved);
    }
    if own.has_bootstrap_permit {
        return StartDecision::Bootstrap(name.to_owned());
    }
    if let Some((other, _)) = reached().find(|(_, holding)| ours(holding) && holding.has_bootstrap_permit) {
        return StartDecision::Bootstrap(other.clone());
    }
    // In a cluster that was founded, a k3s without data only tries to join.
    match reached().find(|(_, holding)| holding.is_running && is_bootstrapped(servers) != Some(true)) {
        Some((other, _)) => StartDecision::WaitForBootstrap(other.clone()),
        None => StartDecision::Refuse(name.to_owned(), K3sRefusal::NoBootstrapPermit),
    }
}

/// Another server with k3s on it, where a server is started or restarted without a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherServerState {
    /// It runs, and others can connect to its etcd.
    Running,
    Stopped,
    /// It runs, and certificates of its etcd have ended.
    CertificatesExpired,
}

/// Whether a server that is started without a quorum makes one, so that it waits for that. If others have to be started too they come after
/// it, and the last one waits. `servers` counts all of the cluster's, and `others` has those that were reached.
pub fn start_completes_quorum(servers: usize, others: &[OtherServerState]) -> bool {
    others.iter().all(|one| *one == OtherServerState::Running) && others.len() + 1 >= quorum(servers)
}

/// The reasons against a change of a server that only k3s has.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum K3sChangeRefusal {
    /// Its etcd is a cluster of its own.
    #[error(
        "split brain: etcd runs on this server, but is not in the member list of the other servers. It forms a separate cluster, with data that the \
         other servers don't have. If you need that data, save it on this server with `k3s etcd-snapshot save`. Then run `systemctl stop k3s` on this \
         server, and apply again. The apply moves the data aside, and the server joins the other servers"
    )]
    SplitBrain,
    #[error(
        "another server was added as a learner (it has no vote yet), and does not respond. etcd allows only one learner at a time. Repair that server, \
         or remove it from the configuration"
    )]
    UnresponsiveLearner,
    /// It is to be restarted, and is listed only by its name.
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
    MemberListUnconfirmed,
    /// This other server is being started as the first one.
    #[error(
        "server {0} is bootstrapping the cluster, and is not ready yet. Apply again when k3s is ready on that server"
    )]
    BootstrapInProgress(String),
    /// This server runs with other options, of those that all servers must share.
    #[error("server {0} has different k3s options")]
    SharedOptionsDiffer(String, Vec<shared_options::OptionDifference>),
    #[error("server {0} {1}")]
    BlockedByServer(String, K3sRefusal),
}

#[cfg(test)]
mod tests;
