//! The peers that a member has to connect to again.

use std::collections::BTreeMap;

use crate::core::topology::{Endpoint, Topology};

/// The connections that a member has to open again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AddressChanges {
    /// The peers that it dials at another address than before, by name, and where.
    pub moved_peers: BTreeMap<String, Endpoint>,
    /// Those of them that may be at their previous port still, or at the wanted one already, and their previous ports.
    pub previous_peer_ports: BTreeMap<String, u16>,
    /// Whether its own address changed. Connections from the old address, or through a NAT with it, may be stale.
    pub own_address_changed: bool,
    /// Whether the member list may have another peer URL of it than the wanted one.
    pub listed_peer_url_may_differ: bool,
}

impl AddressChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.moved_peers.is_empty() && !self.own_address_changed
    }
}

/// Where the member dials its peers.
pub(crate) fn peer_endpoints(member: &str, topology: &Topology) -> BTreeMap<String, Endpoint> {
    let peers = topology.servers().keys().map(ToString::to_string);
    let peers = peers.filter(|name| name != member);
    peers
        .filter_map(|name| Some((name.clone(), topology.peer_endpoint_from(member, &name).ok()?)))
        .collect()
}
