//! Terraform's state.

use std::collections::BTreeMap;

use super::{MemberDelete, PlannedCall};
use crate::core::membership::bootstrap_phase::BootstrapPhase;
use crate::core::membership::leaving::DeleteReason;
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::reconcile::simulation::cluster::PriorCluster;
use crate::core::reconcile::simulation::machine::{AddressesByServer, MemberSettings, PeerPorts, ServerId, ServerSet};

#[derive(Clone, Debug)]
pub(super) struct ClusterState {
    pub token: u32,
    pub servers: ServerSet,
    pub peer_ports: PeerPorts,
    pub addresses: AddressesByServer,
    pub initial_members: ServerSet,
    pub bootstrap_phase: BootstrapPhase,
    pub tainted: bool,
    /// A server's view is not what it should be.
    pub has_outdated_views: bool,
    /// The next change completes its recovery.
    pub is_recovering: bool,
}

#[derive(Clone, Debug)]
pub(super) struct MemberResourceState {
    pub object_id: TerraformObjectId,
    pub cluster_servers: ServerSet,
    pub peer_ports: PeerPorts,
    pub addresses: AddressesByServer,
    pub initial_members: ServerSet,
    pub settings: MemberSettings,
    pub running_minor_version: u64,
    pub is_running: bool,
    pub is_verified: bool,
    pub has_unwritten_view: bool,
    pub has_drift: bool,
    /// The refresh found another member's data.
    pub has_copied_data: bool,
    pub must_rejoin: bool,
    /// The configuration no longer has its block.
    pub is_orphan: bool,
    /// The member list has another peer URL of it.
    pub peer_url_differs: bool,
}

impl ClusterState {
    /// The cluster for its change. `founded`: whether the plan has seen that it is founded.
    pub(super) fn to_prior_cluster(&self, founded: Option<bool>) -> PriorCluster {
        PriorCluster {
            token: self.token,
            servers: self.servers.clone(),
            initial_members: self.initial_members.clone(),
            is_bootstrapped: founded == Some(true),
            needs_new_permits: self.bootstrap_phase == BootstrapPhase::NeedsNewPermits,
            is_recovering: self.is_recovering,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct TerraformState {
    pub(super) cluster: Option<ClusterState>,
    pub(super) members: BTreeMap<ServerId, MemberResourceState>,
    /// Objects whose successors are created first, and that are then deleted.
    pub(super) deposed: Vec<(ServerId, MemberResourceState)>,
    /// The cluster's CA.
    pub(crate) ca_generation: u32,
    /// It was imported without the keys of the CAs.
    pub(crate) lacks_ca_keys: bool,
}

impl TerraformState {
    /// Whether it has a cluster that is not to be made again.
    pub(crate) fn has_untainted_cluster(&self) -> bool {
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

    pub(crate) fn member_servers(&self) -> ServerSet {
        let deposed = self.deposed.iter().map(|(server, _)| *server);
        self.members.keys().copied().chain(deposed).collect()
    }

    /// Whether an object of the member on `server` has the `other` server in its cluster. A delete can only ask the servers that its object has.
    pub(crate) fn member_state_lists_server(&self, server: ServerId, other: ServerId) -> bool {
        let deposed = self.deposed.iter().filter(|(of, _)| *of == server).map(|(_, one)| one);
        deposed
            .chain(self.members.get(&server))
            .any(|one| one.cluster_servers.contains(&other))
    }

    /// The deletes of the objects that have successors.
    pub(super) fn deletes_of_deposed(&self) -> impl Iterator<Item = PlannedCall> {
        let deposed = self.deposed.iter();
        deposed.map(|(server, one)| PlannedCall::DeleteMember(one.plan_delete(*server, DeleteReason::PermanentRemoval)))
    }

    /// The newest of a server's objects that have successors.
    pub(super) fn newest_deposed_index(&self, server: ServerId) -> Option<usize> {
        self.deposed.iter().rposition(|(other, _)| *other == server)
    }

    pub(super) fn remove_object(&mut self, server: ServerId, object: &TerraformObjectId) {
        self.members
            .retain(|other, one| *other != server || one.object_id != *object);
        self.deposed
            .retain(|(other, one)| *other != server || one.object_id != *object);
    }

    pub(crate) fn is_bootstrapped(&self) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.bootstrap_phase == BootstrapPhase::Bootstrapped)
    }

    pub(crate) fn needs_new_permits(&self) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.bootstrap_phase == BootstrapPhase::NeedsNewPermits)
    }

    pub(crate) fn token(&self) -> Option<u32> {
        self.cluster.as_ref().map(|cluster| cluster.token)
    }

    /// The plan of a recovery: another token, one founder, and no members on the lost servers.
    pub(crate) fn record_recovery(&mut self, token: u32, survivor: ServerId, lost: &ServerSet) {
        self.members.retain(|server, _| !lost.contains(server));
        if let Some(cluster) = &mut self.cluster {
            (cluster.token, cluster.initial_members, cluster.bootstrap_phase) =
                (token, [survivor].into(), BootstrapPhase::Bootstrapped);
            (cluster.is_recovering, cluster.has_outdated_views) = (true, true);
        }
    }

    pub(crate) fn servers(&self) -> ServerSet {
        self.cluster
            .iter()
            .flat_map(|cluster| cluster.servers.clone())
            .collect()
    }

    pub(crate) fn peer_ports(&self) -> PeerPorts {
        let ports = self.cluster.as_ref().map(|cluster| cluster.peer_ports.clone());
        ports.unwrap_or_default()
    }

    /// The minor version that the member on this server runs, or the newest of all members that have data.
    pub(crate) fn running_minor_version(&self, on: Option<ServerId>) -> Option<u64> {
        let all = self.members.values().filter(|one| !one.must_rejoin);
        let own = on.and_then(|server| self.members.get(&server));
        Some(
            own.or(all.max_by_key(|one| one.running_minor_version))?
                .running_minor_version,
        )
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.cluster.is_none() && self.members.is_empty() && self.deposed.is_empty()
    }
}

impl MemberResourceState {
    /// Whether one of its cluster's servers has another address now.
    pub(super) fn has_outdated_addresses(&self, now: &AddressesByServer) -> bool {
        let before = |server| self.addresses.get(server);
        now.iter()
            .any(|(server, address)| before(server).is_some_and(|before| before != address))
    }

    pub(super) fn plan_delete(&self, server: ServerId, delete_reason: DeleteReason) -> MemberDelete {
        MemberDelete {
            server,
            delete_reason,
            cluster_servers: self.cluster_servers.clone(),
            object_id: self.object_id.clone(),
            is_orphan: self.is_orphan,
            is_superseded: false,
        }
    }
}
