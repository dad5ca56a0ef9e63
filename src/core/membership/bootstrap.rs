//! Decides whether a cluster may be bootstrapped. A second cluster under the name of an existing one is the worst that
//! this provider could do, so every server that is not plainly clean is refused.
#![doc = include_str!("bootstrap.md")]

use std::collections::{BTreeMap, BTreeSet};

pub mod accidental_rebootstrap;
pub mod initial_etcd_ids;
pub mod phase;
mod refusal;

pub use refusal::BootstrapRefusal;
pub(super) use refusal::port_in_use_message;

use super::quorum;
use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};

/// The observed state of one server of a cluster that is to be bootstrapped, before any change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedServer {
    /// The server could not be observed; the text is the reason.
    Unreachable(String),
    Reachable(ClusterFilesOnServer),
}

impl ObservedServer {
    /// The server's contents; `None` if it is unreachable or its data disk is not mounted, so that it is unknown
    /// whether it has data.
    pub(super) fn contents_if_observable(&self) -> Option<&ClusterFilesOnServer> {
        match self {
            ObservedServer::Reachable(files) if files.unmounted_mount_point.is_none() => Some(files),
            ObservedServer::Reachable(_) | ObservedServer::Unreachable(_) => None,
        }
    }
}

/// What a reachable server has of a cluster with this name: token, permit, data and markers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterFilesOnServer {
    /// The cluster token that is stored on the server, by an earlier run or by another cluster of this name.
    pub cluster_token: Option<ClusterTokenBuf>,
    /// Whether the token file exists, but is empty or truncated.
    pub token_file_is_damaged: bool,
    /// Whether the server has a bootstrap permit that was not used yet.
    pub has_bootstrap_permit: bool,
    /// The data directory that holds an etcd member's data, if one does.
    pub member_data_dir: Option<String>,
    /// The initial members that the server's bootstrap configuration lists; `None` unless its member is or was an
    /// initial member.
    pub initial_members: Option<BTreeSet<String>>,
    /// Whether the server has the marker that its member was once part of a quorum, in the cluster with its token. The
    /// marker outlives the data.
    pub has_bootstrapped_marker: bool,
    /// The ports that the member needs and another process uses, each with that process.
    pub ports_in_use: Vec<(u16, String)>,
    /// A mount point for the member's data at which nothing is mounted.
    pub unmounted_mount_point: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapDecision {
    /// Every server was reached and none holds data: write a bootstrap permit on each of these servers.
    IssueBootstrapPermits(Vec<String>),
    /// Permits are in place or members hold data, so no permits are issued.
    BootstrapAlreadyBegun,
    /// The bootstrap is refused, with the reasons for each server.
    Refused(BTreeMap<String, Vec<BootstrapRefusal>>),
}

/// Decides whether a new cluster may be bootstrapped. Permits go to all servers or to none.
pub fn decide_bootstrap(token: &ClusterToken, servers: &BTreeMap<String, ObservedServer>) -> BootstrapDecision {
    let mut refusals: BTreeMap<String, Vec<BootstrapRefusal>> = BTreeMap::new();
    for (name, observation) in servers {
        let reasons = match observation {
            ObservedServer::Unreachable(reason) => vec![BootstrapRefusal::Unreachable(reason.clone())],
            ObservedServer::Reachable(files) => refusals_for_server(token, files),
        };
        if !reasons.is_empty() {
            refusals.insert(name.clone(), reasons);
        }
    }
    if refusals.is_empty() {
        BootstrapDecision::IssueBootstrapPermits(servers.keys().cloned().collect())
    } else {
        BootstrapDecision::Refused(refusals)
    }
}

/// Whether any peer port differs from those that the permits were issued for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerPorts {
    Unchanged,
    Changed,
}

/// Decides on the bootstrap of a cluster whose permits were already issued, since an apply may have been interrupted
/// anywhere. `initial_members` are the servers that the permits were issued for, `servers` the desired ones, and
/// `removed` the initial members that are no longer desired.
///
/// Permits are issued again only while no server holds data. They are valid for exactly the servers and peer ports that
/// they were issued for: members that start with different ones would form different clusters.
pub(crate) fn decide_resumed_bootstrap(
    token: &ClusterToken,
    initial_members: &BTreeSet<String>,
    servers: &BTreeMap<String, ObservedServer>,
    removed: &BTreeMap<String, ObservedServer>,
    peer_ports: PeerPorts,
) -> BootstrapDecision {
    let mut all_servers = servers.values().chain(removed.values());
    if all_servers.any(|observation| has_bootstrapped_marker_for(observation, token)) {
        return BootstrapDecision::BootstrapAlreadyBegun;
    }
    if peer_ports == PeerPorts::Changed || !servers.keys().eq(initial_members) {
        return decide_bootstrap_with_changed_peers(token, initial_members, servers, removed);
    }

    let observable: BTreeMap<&String, &ClusterFilesOnServer> =
        servers.iter().filter_map(|(name, observation)| Some((name, observation.contents_if_observable()?))).collect();
    let with_data = observable.values().filter(|files| files.member_data_dir.is_some()).count();
    let without_permit: Vec<&String> = observable
        .iter()
        .filter(|(_, files)| files.member_data_dir.is_none() && !files.has_bootstrap_permit)
        .map(|(name, _)| *name)
        .collect();
    if without_permit.is_empty() || with_data >= quorum(servers.len()) {
        return BootstrapDecision::BootstrapAlreadyBegun;
    }
    if with_data == 0 {
        return decide_bootstrap(token, servers);
    }

    // Permits that are still there may bring the quorum; only what can never come about is refused.
    let possible_voters =
        observable.values().filter(|files| files.member_data_dir.is_some() || files.has_bootstrap_permit).count();
    let unreachable = servers.len() - observable.len();
    if possible_voters + unreachable >= quorum(servers.len()) {
        return BootstrapDecision::BootstrapAlreadyBegun;
    }
    BootstrapDecision::Refused(
        without_permit.into_iter().map(|name| (name.clone(), vec![BootstrapRefusal::BootstrapPermitLost])).collect(),
    )
}

/// Decides on a bootstrap whose desired servers or peer ports differ from those that the permits were issued for.
fn decide_bootstrap_with_changed_peers(
    token: &ClusterToken,
    initial_members: &BTreeSet<String>,
    servers: &BTreeMap<String, ObservedServer>,
    removed: &BTreeMap<String, ObservedServer>,
) -> BootstrapDecision {
    let all_servers = || servers.iter().chain(removed);
    if initial_quorum_has_data(initial_members, all_servers())
        || quorum_of_own_initial_list_has_data(token, all_servers())
    {
        return BootstrapDecision::BootstrapAlreadyBegun;
    }
    let mut refusals: BTreeMap<String, Vec<BootstrapRefusal>> = BTreeMap::new();
    let mut started_members = Vec::new();
    for (name, observation) in all_servers() {
        match observation {
            ObservedServer::Unreachable(reason) => {
                refusals.insert(name.clone(), vec![BootstrapRefusal::Unreachable(reason.clone())]);
            }
            ObservedServer::Reachable(files) if files.member_data_dir.is_some() && initial_members.contains(name) => {
                started_members.push(name.clone())
            }
            ObservedServer::Reachable(ClusterFilesOnServer { unmounted_mount_point: Some(mount_point), .. }) => {
                refusals.insert(name.clone(), vec![BootstrapRefusal::DataDiskUnmounted(mount_point.clone())]);
            }
            ObservedServer::Reachable(_) => {}
        }
    }

    let refusal = BootstrapRefusal::PartlyBootstrapped {
        started_count: started_members.len(),
        initial_member_count: initial_members.len(),
    };
    refusals.extend(started_members.into_iter().map(|name| (name, vec![refusal.clone()])));
    if refusals.is_empty() { decide_bootstrap(token, servers) } else { BootstrapDecision::Refused(refusals) }
}

/// Whether a quorum of the initial members was observed to hold data. From then on, the member list defines the
/// cluster.
pub(crate) fn initial_quorum_has_data<'a>(
    initial_members: &BTreeSet<String>,
    servers: impl Iterator<Item = (&'a String, &'a ObservedServer)>,
) -> bool {
    let with_data = servers.filter(|(name, observation)| {
        initial_members.contains(*name)
            && observation.contents_if_observable().is_some_and(|files| files.member_data_dir.is_some())
    });
    with_data.count() >= quorum(initial_members.len())
}

/// Whether a server has the marker that the cluster with this token was bootstrapped. Such a cluster is never
/// bootstrapped again, whatever has become of its data.
fn has_bootstrapped_marker_for(observation: &ObservedServer, token: &ClusterToken) -> bool {
    let ObservedServer::Reachable(files) = observation else {
        return false;
    };
    files.has_bootstrapped_marker && files.cluster_token.as_ref().is_none_or(|stored| stored == token)
}

/// Whether the servers show that the cluster was bootstrapped; `None` if that depends on servers that could not be
/// observed.
pub fn is_bootstrapped(
    token: &ClusterToken,
    initial_members: &BTreeSet<String>,
    servers: &BTreeMap<String, ObservedServer>,
) -> Option<bool> {
    if initial_quorum_has_data(initial_members, servers.iter())
        || servers.values().any(|observation| has_bootstrapped_marker_for(observation, token))
    {
        return Some(true);
    }
    let is_any_unobservable = servers.values().any(|observation| observation.contents_if_observable().is_none());
    let lacks_initial_member = initial_members.iter().any(|name| !servers.contains_key(name));
    (!is_any_unobservable && !lacks_initial_member).then_some(false)
}

/// Whether the servers hold the data of a quorum of the initial members that their own files list. This detects a
/// bootstrap by an earlier run, with initial members that the state does not know.
fn quorum_of_own_initial_list_has_data<'a>(
    token: &ClusterToken,
    servers: impl Iterator<Item = (&'a String, &'a ObservedServer)>,
) -> bool {
    let initial_lists = servers.filter_map(|(name, observation)| {
        let files = observation.contents_if_observable()?;
        let has_our_data = files.member_data_dir.is_some() && files.cluster_token.as_deref() == Some(token);
        has_our_data.then_some((name, files.initial_members.as_ref()?))
    });
    let initial_lists: BTreeMap<&String, &BTreeSet<String>> = initial_lists.collect();
    initial_lists.values().any(|initial_members| {
        let started =
            initial_lists.iter().filter(|(name, list)| initial_members.contains(**name) && *list == initial_members);
        started.count() >= quorum(initial_members.len())
    })
}

fn refusals_for_server(token: &ClusterToken, files: &ClusterFilesOnServer) -> Vec<BootstrapRefusal> {
    let mut reasons = Vec::from_iter(files.unmounted_mount_point.clone().map(BootstrapRefusal::DataDiskUnmounted));
    // A token without data is what an interrupted run leaves behind, and harmless; with data it is a cluster.
    match (&files.cluster_token, &files.member_data_dir) {
        (Some(other_token), Some(_)) if other_token != token => {
            reasons.push(BootstrapRefusal::BelongsToOtherCluster(other_token.clone()))
        }
        (Some(_), Some(directory)) => reasons.push(BootstrapRefusal::HasMemberData(directory.clone())),
        (None, Some(directory)) => reasons.push(BootstrapRefusal::HasUnknownClusterData(directory.clone())),
        _ => {}
    }
    // With data there, the port is most likely the same member's: one reason is enough.
    if reasons.is_empty() {
        reasons.extend(
            files.ports_in_use.iter().map(|(port, process)| BootstrapRefusal::PortInUse(*port, process.clone())),
        );
    }
    reasons
}

#[cfg(test)]
mod tests;
