//! Addresses for an etcd that knows its peers by IP address alone, as the one in k3s does: names can't give it a view, so what it dials is
//! translated underneath.
//!
//! Every member has one address that all servers use. It is the private one if that is unique, or else a virtual one from a pool. On each server,
//! connections to a member's address are sent to the address by which this server reaches it.

mod hairpin;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::cluster::Topology;
use super::error::{AddressField, ServerField};
use super::links::{K3S_OUTBOUND_PEER_PORT_RANGE, LinkTraffic};
use super::names::{ClusterName, ServerName};
use super::server::Server;

/// The ports of an embedded etcd: for clients and for peers. They can't be changed there.
pub const ETCD_PORTS: [u16; 2] = [2379, 2380];

pub const WIREGUARD_PORT: u16 = 51_820;
/// metrics-server dials it at the public address of each node.
pub const KUBELET_PORT: u16 = 10_250;

/// Ranges that k3s gives to pods and services unless told otherwise.
const DEFAULT_POD_AND_SERVICE_CIDRS: [&str; 2] = ["10.42.0.0/16", "10.43.0.0/16"];

/// A range of addresses for members whose servers' own addresses are not unique.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VirtualAddressPool {
    network_address: u32,
    prefix_length: u8,
}

impl VirtualAddressPool {
    /// Reads a range such as `100.64.77.0/24`.
    ///
    /// # Errors
    /// [`TranslationError::InvalidPool`].
    pub fn parse(text: &str) -> Result<Self, TranslationError> {
        let bad = |reason| TranslationError::InvalidPool {
            text: text.to_owned(),
            reason,
        };
        let (address, prefix_length) = text.split_once('/').ok_or(bad("it has no /"))?;
        let address: Ipv4Addr = address.parse().map_err(|_| bad("it is not an IPv4 range"))?;
        let prefix_length: u8 = prefix_length
            .parse()
            .map_err(|_| bad("its prefix length is not a number"))?;
        if !(8..=30).contains(&prefix_length) {
            return Err(bad("its prefix length has to be between 8 and 30"));
        }
        let pool = Self {
            network_address: u32::from(address),
            prefix_length,
        };
        if pool.network_address & pool.host_mask() != 0 {
            return Err(bad("its address is not the first address of the range"));
        }
        Ok(pool)
    }

    fn host_mask(self) -> u32 {
        u32::MAX >> self.prefix_length
    }

    #[must_use]
    pub fn contains(self, address: Ipv4Addr) -> bool {
        u32::from(address) & !self.host_mask() == self.network_address
    }

    fn overlaps(self, other: Self) -> bool {
        self.contains(Ipv4Addr::from(other.network_address)) || other.contains(Ipv4Addr::from(self.network_address))
    }

    /// Its addresses, without the first and the last, which are no machine's.
    fn host_addresses(self) -> impl Iterator<Item = Ipv4Addr> {
        (self.network_address + 1..self.network_address + self.host_mask()).map(Ipv4Addr::from)
    }
}

/// Why the addresses of a set of servers can't be translated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TranslationError {
    /// The pool is no range.
    #[error("{text:?} is not a valid pool of virtual addresses: {reason}. Write a range such as \"100.64.77.0/24\"")]
    InvalidPool { text: String, reason: &'static str },
    /// Pods or services have these addresses.
    #[error(
        "the pool overlaps {range}, which k3s gives to pods and services. Choose a pool that nothing else in your networks uses"
    )]
    PoolOverlapsKubernetesRange { range: &'static str },
    #[error(
        "the pool has no address left for server {server}. Give the cluster a larger pool. The other servers keep their addresses"
    )]
    PoolExhausted { server: ServerName },
    #[error(
        "server {server}: {address} is not an IPv4 address, and only IPv4 addresses can be translated. Give the server an IPv4 address"
    )]
    NotIpv4 {
        server: ServerName,
        field: AddressField,
        address: IpAddr,
    },
    /// A server's own address is in the pool.
    #[error("server {server}: {address} is in the pool of virtual addresses; choose a different pool")]
    ServerAddressInPool {
        server: ServerName,
        field: AddressField,
        address: IpAddr,
    },
    /// The near ends of a server's links would meet other ports.
    #[error("server {server} is outbound_only: give it a peer_port from {} to {}", K3S_OUTBOUND_PEER_PORT_RANGE.start(), K3S_OUTBOUND_PEER_PORT_RANGE.end())]
    PeerPortOutOfLinkRange { server: ServerName },
    /// No server can take its links.
    #[error(
        "server {server} is outbound_only: it needs a relay for its SSH link. Add a server that is not outbound_only in a different network"
    )]
    NoRelay { server: ServerName },
    /// The embedded etcd has its ports and no others.
    #[error(
        "server {server}: the embedded etcd of k3s always uses port 2379 for clients and 2380 for peers, so port {port} can't be used. Leave that port at \
         its default"
    )]
    UnsupportedPort {
        server: ServerName,
        field: ServerField,
        port: u16,
    },
}

impl TranslationError {
    /// The server and the field that it is about, where there is one.
    #[must_use]
    pub fn server_and_field(&self) -> Option<(&ServerName, ServerField)> {
        match self {
            Self::InvalidPool { .. } | Self::PoolOverlapsKubernetesRange { .. } | Self::PoolExhausted { .. } => None,
            Self::NotIpv4 { server, field, .. } | Self::ServerAddressInPool { server, field, .. } => {
                Some((server, ServerField::Address(*field)))
            }
            Self::PeerPortOutOfLinkRange { server } => Some((server, ServerField::PeerPort)),
            Self::NoRelay { server } => Some((server, ServerField::OutboundOnly)),
            Self::UnsupportedPort { server, field, .. } => Some((server, *field)),
        }
    }
}

/// The members' addresses of a set of servers, and what each server makes of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressTranslation {
    cluster_name: ClusterName,
    servers: BTreeMap<ServerName, Server>,
    member_addresses: BTreeMap<ServerName, Ipv4Addr>,
    join_ports: Vec<u16>,
}

/// A server's addresses of IPv4.
struct Ipv4Addresses {
    private: Ipv4Addr,
    public: Option<Ipv4Addr>,
}

impl AddressTranslation {
    /// Gives every server's member its address. `assigned` has all earlier assignments, which stay because etcd has stored them. An address that has just
    /// become free is not reused.
    ///
    /// # Errors
    /// All problems that there are.
    pub fn new(
        topology: &Topology,
        pool: VirtualAddressPool,
        assigned: &BTreeMap<ServerName, Ipv4Addr>,
        join_ports: &[u16],
    ) -> Result<Self, Vec<TranslationError>> {
        let mut errors = Vec::new();
        for range in DEFAULT_POD_AND_SERVICE_CIDRS {
            if VirtualAddressPool::parse(range).is_ok_and(|range| range.overlaps(pool)) {
                errors.push(TranslationError::PoolOverlapsKubernetesRange { range });
            }
        }
        let servers = topology.servers();
        for server in servers.values() {
            check_server_is_translatable(server, pool, &mut errors);
            if server.outbound_only
                && !servers
                    .values()
                    .any(|other| other.is_relay() && other.network != server.network)
            {
                errors.push(TranslationError::NoRelay {
                    server: server.name.clone(),
                });
            }
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        let private = |server: &Server| ipv4_addresses(server).map(|place| place.private);
        let mut taken: BTreeSet<Ipv4Addr> = assigned.values().copied().collect();
        for server in servers.values() {
            taken.extend(
                ipv4_addresses(server)
                    .into_iter()
                    .flat_map(|place| [Some(place.private), place.public])
                    .flatten(),
            );
        }
        let mut member_addresses = BTreeMap::new();
        for (name, server) in servers {
            let Some(own) = private(server) else { continue };
            let shared = servers
                .iter()
                .any(|(other, one)| other != name && private(one) == Some(own))
                || assigned.iter().any(|(other, address)| other != name && *address == own);
            let address = match assigned.get(name) {
                Some(address) => Some(*address),
                None if !shared => Some(own),
                None => pool.host_addresses().find(|address| !taken.contains(address)),
            };
            match address {
                Some(address) => {
                    taken.insert(address);
                    member_addresses.insert(name.clone(), address);
                }
                None => errors.push(TranslationError::PoolExhausted { server: name.clone() }),
            }
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        Ok(Self {
            cluster_name: topology.cluster_name().clone(),
            servers: servers.clone(),
            member_addresses,
            join_ports: join_ports.to_vec(),
        })
    }

    /// For a k3s with a `datastore`. It has no members, so only the rules for pods and flannel remain.
    #[must_use]
    pub fn without_members(topology: &Topology, join_ports: &[u16]) -> Self {
        Self {
            cluster_name: topology.cluster_name().clone(),
            servers: topology.servers().clone(),
            member_addresses: BTreeMap::new(),
            join_ports: join_ports.to_vec(),
        }
    }

    /// The address of every server's member, the same for everybody.
    #[must_use]
    pub fn member_addresses(&self) -> &BTreeMap<ServerName, Ipv4Addr> {
        &self.member_addresses
    }

    /// The ports through which servers and agents join.
    #[must_use]
    pub fn join_ports(&self) -> &[u16] {
        &self.join_ports
    }

    #[must_use]
    pub fn link_traffic(&self) -> LinkTraffic<'_> {
        LinkTraffic::K3s(&self.member_addresses)
    }

    /// The peer URL of every server's member, as etcd has it.
    #[must_use]
    pub fn servers_by_peer_url(&self) -> BTreeMap<String, String> {
        let urls = self.member_addresses.iter();
        urls.map(|(name, address)| (format!("https://{address}:2380"), name.to_string()))
            .collect()
    }

    /// The extra address that a server needs, if its member's address is not its private one.
    #[must_use]
    pub fn extra_member_address(&self, server: &ServerName) -> Option<Ipv4Addr> {
        let place = ipv4_addresses(self.servers.get(server)?)?;
        let member = *self.member_addresses.get(server)?;
        (member != place.private).then_some(member)
    }

    /// Each server whose member address is the private address of a neighbour, with that neighbour. It takes the neighbour's packets for its own.
    #[must_use]
    pub fn servers_shadowing_a_neighbor(&self) -> Vec<(&ServerName, &ServerName, Ipv4Addr)> {
        let shadowed = self.servers.iter().filter_map(|(name, server)| {
            let address = self.extra_member_address(name)?;
            let mut near = self.servers.values().filter(|other| other.network == server.network);
            let neighbour = near.find(|other| as_ipv4(other.private_address) == Some(address))?;
            Some((name, &neighbour.name, address))
        });
        shadowed.collect()
    }

    /// The addresses that `viewer` reaches the members at, by their servers. Its own is its member's.
    #[must_use]
    pub fn nat_targets(&self, viewer: &ServerName) -> BTreeMap<ServerName, Ipv4Addr> {
        let Some(from) = self.servers.get(viewer) else {
            return BTreeMap::new();
        };
        let target = |(name, server): (&ServerName, &Server)| {
            if name == viewer {
                return Some((name.clone(), *self.member_addresses.get(name)?));
            }
            Some((
                name.clone(),
                as_ipv4(server.address_from_network(&from.network)?.ip()?)?,
            ))
        };
        self.servers.iter().filter_map(target).collect()
    }

    /// The extra addresses in a server's certificates: the visible sources and destinations of its connections.
    #[must_use]
    pub fn subject_alternative_names(&self, server: &ServerName) -> Vec<IpAddr> {
        let Some(one) = self.servers.get(server) else {
            return Vec::new();
        };
        let mut names = vec![one.private_address];
        for address in one.public_ip().into_iter().chain(one.egress_addresses.iter().copied()) {
            if !names.contains(&address) {
                names.push(address);
            }
        }
        names
    }

    /// The name of the table that holds a server's rules.
    #[must_use]
    pub fn nft_table(&self) -> String {
        nft_table_name(&self.cluster_name)
    }
}

/// The name of a cluster's table. No cluster's name has an underscore, so no two clusters have one table.
#[must_use]
pub fn nft_table_name(cluster: &ClusterName) -> String {
    format!("etcd_k3s_{}", cluster.as_str().replace('-', "_"))
}

fn as_ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address.to_canonical() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

fn ipv4_addresses(server: &Server) -> Option<Ipv4Addresses> {
    Some(Ipv4Addresses {
        private: as_ipv4(server.private_address)?,
        public: server.public_ip().and_then(as_ipv4),
    })
}

fn check_server_is_translatable(server: &Server, pool: VirtualAddressPool, errors: &mut Vec<TranslationError>) {
    let addresses = [
        (AddressField::Private, Some(server.private_address)),
        (AddressField::Public, server.public_ip()),
    ];
    for (field, address) in addresses {
        let Some(address) = address else { continue };
        let server = server.name.clone();
        match as_ipv4(address) {
            None => errors.push(TranslationError::NotIpv4 { server, field, address }),
            Some(v4) if pool.contains(v4) => {
                errors.push(TranslationError::ServerAddressInPool { server, field, address })
            }
            Some(_) => {}
        }
    }
    let [client, peer] = ETCD_PORTS;
    for (field, port, fixed) in [
        (ServerField::PeerPort, server.peer_port, peer),
        (ServerField::ClientPort, server.client_port, client),
    ] {
        if server.outbound_only && field == ServerField::PeerPort {
            if !K3S_OUTBOUND_PEER_PORT_RANGE.contains(&port) {
                errors.push(TranslationError::PeerPortOutOfLinkRange {
                    server: server.name.clone(),
                });
            }
        } else if port != fixed {
            let server = server.name.clone();
            errors.push(TranslationError::UnsupportedPort { server, field, port });
        }
    }
}

#[cfg(test)]
mod tests;
