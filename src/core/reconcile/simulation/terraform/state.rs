//! Terraform's state.

use std::collections::BTreeMap;

use super::{Delete, Planned};
use crate::core::membership::bootstrap_phase::BootstrapPhase;
use crate::core::membership::leaving::DeleteReason;
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::reconcile::simulation::cluster::Previous;
use crate::core::reconcile::simulation::machine::{Addresses, MemberSettings, Ports, Server, Servers};

#[derive(Clone, Debug)]
pub(super) struct ClusterState {
    pub token: u32,
    pub servers: Servers,
    pub ports: Ports,
    pub addresses: Addresses,
    pub initial_members: Servers,
    pub phase: BootstrapPhase,
    pub tainted: bool,
    /// A server's view is not what it should be.
    pub views_differ: bool,
    /// The next change completes its recovery.
    pub recovers: bool,
}

#[derive(Clone, Debug)]
pub(super) struct MemberState {
    pub object: TerraformObjectId,
    pub servers: Servers,
    pub ports: Ports,
    pub addresses: Addresses,
    pub initial_members: Servers,
    pub settings: MemberSettings,
    pub running_minor: u64,
    pub runs: bool,
    pub verified: bool,
    pub unreached: bool,
    pub drift: bool,
    /// The refresh found another member's data.
    pub copied: bool,
    pub joins_again: bool,
    /// The configuration no longer has its block.
    pub orphan: bool,
    /// The member list has another peer URL of it.
    pub other_url: bool,
}

impl ClusterState {
    /// The cluster for its change. `founded`: whether the plan has seen that it is founded.
    pub(super) fn previous(&self, founded: Option<bool>) -> Previous {
        Previous {
            token: self.token,
            servers: self.servers.clone(),
            initial_members: self.initial_members.clone(),
            is_bootstrapped: founded == Some(true),
            stranded: self.phase == BootstrapPhase::NeedsNewPermits,
            recovers: self.recovers,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    pub(super) cluster: Option<ClusterState>,
    pub(super) members: BTreeMap<Server, MemberState>,
    /// Objects whose successors are created first, and that are then deleted.
    pub(super) deposed: Vec<(Server, MemberState)>,
    /// The cluster's CA.
    pub(crate) ca_generation: u32,
    /// It was imported without the keys of the CAs.
    pub(crate) lacks_keys: bool,
}

impl State {
    /// Whether it has a cluster that is not to be made again.
    pub(crate) fn has_cluster(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| !cluster.tainted)
    }

    /// Whether an object is left to be deleted whose successor was created, or was about to be.
    pub(crate) fn has_deposed(&self) -> bool {
        !self.deposed.is_empty()
    }

    /// `terraform state rm` of each member that has such an object.
    pub(crate) fn remove_deposed(&mut self) {
        for (server, _) in std::mem::take(&mut self.deposed) {
            self.members.remove(&server);
        }
    }

    pub(crate) fn members(&self) -> Servers {
        let deposed = self.deposed.iter().map(|(server, _)| *server);
        self.members.keys().copied().chain(deposed).collect()
    }

    /// Whether an object of the member on `server` has the `other` server in its cluster. A delete can only ask the servers that its object has.
    pub(crate) fn knows(&self, server: Server, other: Server) -> bool {
        let deposed = self.deposed.iter().filter(|(of, _)| *of == server).map(|(_, one)| one);
        deposed
            .chain(self.members.get(&server))
            .any(|one| one.servers.contains(&other))
    }

    /// The deletes of the objects that have successors.
    pub(super) fn deletes_of_deposed(&self) -> impl Iterator<Item = Planned> {
        let deposed = self.deposed.iter();
        deposed.map(|(server, one)| Planned::Delete(one.delete(*server, DeleteReason::PermanentRemoval)))
    }

    /// The newest of a server's objects that have successors.
    pub(super) fn newest_deposed(&self, server: Server) -> Option<usize> {
        self.deposed.iter().rposition(|(other, _)| *other == server)
    }

    pub(super) fn forget(&mut self, server: Server, object: &TerraformObjectId) {
        self.members
            .retain(|other, one| *other != server || one.object != *object);
        self.deposed
            .retain(|(other, one)| *other != server || one.object != *object);
    }

    pub(crate) fn is_bootstrapped(&self) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.phase == BootstrapPhase::Bootstrapped)
    }

    pub(crate) fn is_stranded(&self) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.phase == BootstrapPhase::NeedsNewPermits)
    }

    pub(crate) fn token(&self) -> Option<u32> {
        self.cluster.as_ref().map(|cluster| cluster.token)
    }

    /// The plan of a recovery: another token, one founder, and no members on the lost servers.
    pub(crate) fn recover(&mut self, token: u32, survivor: Server, lost: &Servers) {
        self.members.retain(|server, _| !lost.contains(server));
        if let Some(cluster) = &mut self.cluster {
            (cluster.token, cluster.initial_members, cluster.phase) =
                (token, [survivor].into(), BootstrapPhase::Bootstrapped);
            (cluster.recovers, cluster.views_differ) = (true, true);
        }
    }

    pub(crate) fn servers(&self) -> Servers {
        self.cluster
            .iter()
            .flat_map(|cluster| cluster.servers.clone())
            .collect()
    }

    pub(crate) fn ports(&self) -> Ports {
        let ports = self.cluster.as_ref().map(|cluster| cluster.ports.clone());
        ports.unwrap_or_default()
    }

    /// The minor version that the member on this server runs, or the newest of all members that have data.
    pub(crate) fn minor(&self, on: Option<Server>) -> Option<u64> {
        let all = self.members.values().filter(|one| !one.joins_again);
        let own = on.and_then(|server| self.members.get(&server));
        Some(own.or(all.max_by_key(|one| one.running_minor))?.running_minor)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.cluster.is_none() && self.members.is_empty() && self.deposed.is_empty()
    }
}

impl MemberState {
    /// Whether one of its cluster's servers has another address now.
    pub(super) fn has_other_addresses(&self, now: &Addresses) -> bool {
        let before = |server| self.addresses.get(server);
        now.iter()
            .any(|(server, address)| before(server).is_some_and(|before| before != address))
    }

    pub(super) fn delete(&self, server: Server, delete_reason: DeleteReason) -> Delete {
        Delete {
            server,
            delete_reason,
            servers: self.servers.clone(),
            object: self.object.clone(),
            orphan: self.orphan,
            superseded: false,
        }
    }
}
