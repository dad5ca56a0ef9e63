//! The peers that a member has to connect to again.

use std::collections::BTreeMap;

use crate::core::topology::{Endpoint, Topology};

/// The connections that a member has to open again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Moved {
    /// The peers that it dials at another address than before, by name, and where.
    pub peers: BTreeMap<String, Endpoint>,
    /// Those of them that may be at their previous port still, or at the wanted one already, and their previous ports.
    pub previous_ports: BTreeMap<String, u16>,
    /// Whether its own address changed. Connections from the old address, or through a NAT with it, may be stale.
    pub itself: bool,
    /// Whether the member list may have another peer URL of it than the wanted one.
    pub peer_url: bool,
}

impl Moved {
    pub(crate) fn is_nothing(&self) -> bool {
        self.peers.is_empty() && !self.itself
    }
}

/// Where the member dials its peers.
pub(crate) fn dialled(member: &str, topology: &Topology) -> BTreeMap<String, Endpoint> {
    let peers = topology.servers().keys().map(ToString::to_string);
    let peers = peers.filter(|name| name != member);
    peers
        .filter_map(|name| Some((name.clone(), topology.peer_endpoint_from(member, &name).ok()?)))
        .collect()
}
