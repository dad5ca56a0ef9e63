//! Address translation (NAT) for an etcd that knows its peers only by IP address, as the one in k3s does. DNS names
//! can't give each server its own view, so the addresses that etcd dials are translated instead.
//!
//! Every member has one address that all servers use. It is the private one if that is unique, or else a virtual one
//! from a pool. On each server, connections to a member's address are sent to the address by which this server reaches
//! it.

mod hairpin_nat;
mod nftables_rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;

use super::error::{AddressField, ServerField};
use super::names::{ClusterName, ServerName};
use super::server::Server;
use super::ssh_links::{K3S_OUTBOUND_ONLY_PEER_PORT_RANGE, SshLinkTraffic};
use super::validated_cluster::Topology;
pub use nftables_rules::defers_to_firewall;

/// The client port and the peer port of k3s' embedded etcd. They can't be changed.
pub const K3S_ETCD_CLIENT_AND_PEER_PORTS: [u16; 2] = [2379, 2380];

pub const WIREGUARD_PORT: u16 = 51_820;
/// The kubelet's port, which metrics-server dials at the public address of each node.
pub const KUBELET_PORT: u16 = 10_250;

/// The address ranges that k3s gives to pods and services by default.
const DEFAULT_POD_AND_SERVICE_CIDRS: [&str; 2] = ["10.42.0.0/16", "10.43.0.0/16"];

/// A range of addresses for members whose servers' own addresses are not unique.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VirtualAddressPool(Ipv4Net);

impl VirtualAddressPool {
    /// Parses a range such as `198.18.77.0/24`.
    ///
    /// # Errors
    /// [`TranslationError::InvalidPool`].
    pub fn parse(text: &str) -> Result<Self, TranslationError> {
        let invalid = |reason| TranslationError::InvalidPool { text: text.to_owned(), reason };
        let range: Ipv4Net = text.parse().map_err(|_| invalid("it is not an IPv4 range with a prefix length"))?;
        if !(8..=30).contains(&range.prefix_len()) {
            return Err(invalid("its prefix length has to be between 8 and 30"));
        }
        if range != range.trunc() {
            return Err(invalid("its address is not the first address of the range"));
        }
        Ok(Self(range))
    }

    #[must_use]
    pub fn contains(self, address: Ipv4Addr) -> bool {
        self.0.contains(&address)
    }

    fn overlaps(self, other: Self) -> bool {
        self.0.contains(&other.0) || other.0.contains(&self.0)
    }
}

/// Why the addresses of a set of servers can't be translated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TranslationError {
    /// The pool is not a valid IPv4 range.
    #[error("{text:?} is not a valid pool of virtual addresses: {reason}. Write a range such as \"198.18.77.0/24\"")]
    InvalidPool { text: String, reason: &'static str },
    /// The pool overlaps a range that k3s gives to pods or services.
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
    NotIpv4 { server: ServerName, field: AddressField, address: IpAddr },
    /// A server's own address is in the pool.
    #[error("server {server}: {address} is in the pool of virtual addresses; choose a different pool")]
    ServerAddressInPool { server: ServerName, field: AddressField, address: IpAddr },
    /// The `peer_port` of an `outbound_only` server would make the local ends of its links collide with other ports.
    #[error("server {server} is outbound_only: give it a peer_port from {} to {}", K3S_OUTBOUND_ONLY_PEER_PORT_RANGE.start(), K3S_OUTBOUND_ONLY_PEER_PORT_RANGE.end())]
    OutboundOnlyPeerPortOutOfRange { server: ServerName },
    /// No server can act as the relay for this `outbound_only` server.
    #[error(
        "server {server} is outbound_only: it needs a relay for its SSH link. Add a server that is not outbound_only in a different network"
    )]
    NoSshRelay { server: ServerName },
    /// The server has a peer port or client port other than the fixed ones of k3s' embedded etcd.
    #[error(
        "server {server}: the embedded etcd of k3s always uses port 2379 for clients and 2380 for peers, so port {port} can't be used. Leave that port at \
         its default"
    )]
    NonDefaultEtcdPort { server: ServerName, field: ServerField, port: u16 },
}

impl TranslationError {
    /// The server and the field that the error is about; `None` if it is about the pool.
    #[must_use]
    pub fn server_and_field(&self) -> Option<(&ServerName, ServerField)> {
        match self {
            Self::InvalidPool { .. } | Self::PoolOverlapsKubernetesRange { .. } | Self::PoolExhausted { .. } => None,
            Self::NotIpv4 { server, field, .. } | Self::ServerAddressInPool { server, field, .. } => {
                Some((server, ServerField::Address(*field)))
            }
            Self::OutboundOnlyPeerPortOutOfRange { server } => Some((server, ServerField::PeerPort)),
            Self::NoSshRelay { server } => Some((server, ServerField::OutboundOnly)),
            Self::NonDefaultEtcdPort { server, field, .. } => Some((server, *field)),
        }
    }
}

/// The member addresses of a k3s cluster's servers, from which each server's NAT rules are computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct K3sAddressTranslation {
    cluster_name: ClusterName,
    servers: BTreeMap<ServerName, Server>,
    member_addresses: BTreeMap<ServerName, Ipv4Addr>,
    /// `None` with a `datastore`.
    pool: Option<VirtualAddressPool>,
    join_ports: Vec<u16>,
}

/// A server's private and public IPv4 address.
struct PrivateAndPublicIpv4 {
    private: Ipv4Addr,
    public: Option<Ipv4Addr>,
}

impl K3sAddressTranslation {
    /// Assigns an address to every server's member. `assigned` has all earlier assignments, which are kept because etcd
    /// has stored them. An address that has just become free is not reused.
    ///
    /// # Errors
    ///
    /// All problems, not only the first.
    pub fn new(
        topology: &Topology,
        pool: VirtualAddressPool,
        assigned: &BTreeMap<ServerName, Ipv4Addr>,
        join_ports: &[u16],
    ) -> Result<Self, Vec<TranslationError>> {
        let servers = topology.servers();
        check_translatable(servers, pool)?;
        let member_addresses = assign_member_addresses(servers, pool, assigned)?;
        Ok(Self {
            cluster_name: topology.cluster_name().clone(),
            servers: servers.clone(),
            member_addresses,
            pool: Some(pool),
            join_ports: join_ports.to_vec(),
        })
    }

    /// The translation for a k3s cluster with a `datastore`. It has no etcd members, so only the rules for pods and
    /// flannel remain.
    #[must_use]
    pub fn for_external_datastore(topology: &Topology, join_ports: &[u16]) -> Self {
        Self {
            cluster_name: topology.cluster_name().clone(),
            servers: topology.servers().clone(),
            member_addresses: BTreeMap::new(),
            pool: None,
            join_ports: join_ports.to_vec(),
        }
    }

    /// The address of each server's member, by server name. All servers use the same addresses.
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
    pub fn ssh_link_traffic(&self) -> SshLinkTraffic<'_> {
        SshLinkTraffic::K3sWithMemberAddresses(&self.member_addresses)
    }

    /// The name of each server, keyed by its member's peer URL as etcd has it.
    #[must_use]
    pub fn servers_by_peer_url(&self) -> BTreeMap<String, String> {
        let urls = self.member_addresses.iter();
        urls.map(|(name, address)| (format!("https://{address}:2380"), name.to_string())).collect()
    }

    /// The virtual address that a server needs in addition to its private one; `None` if its member uses the private
    /// address.
    #[must_use]
    pub fn virtual_member_address(&self, server: &ServerName) -> Option<Ipv4Addr> {
        let ips = ipv4_addresses(self.servers.get(server)?)?;
        let member = *self.member_addresses.get(server)?;
        (member != ips.private).then_some(member)
    }

    /// The server's virtual address if that is outside the pool, as its former private address is. Another device may
    /// have it.
    #[must_use]
    pub fn member_address_outside_pool(&self, server: &ServerName) -> Option<Ipv4Addr> {
        self.virtual_member_address(server).filter(|address| self.pool.is_some_and(|pool| !pool.contains(*address)))
    }

    /// The servers whose member address is the private address of a neighbor in the same network, each with that
    /// neighbor and the address. Such a server takes the neighbor's packets for its own.
    #[must_use]
    pub fn servers_using_a_neighbors_private_ip(&self) -> Vec<(&ServerName, &ServerName, Ipv4Addr)> {
        let conflicts = self.servers.iter().filter_map(|(name, server)| {
            let address = self.virtual_member_address(name)?;
            let mut neighbors = self.servers.values().filter(|other| other.network == server.network);
            let neighbor = neighbors.find(|other| as_ipv4(other.private_address) == Some(address))?;
            Some((name, &neighbor.name, address))
        });
        conflicts.collect()
    }

    /// The real address at which `viewer` reaches each member, by server. For the viewer itself, it is its member
    /// address.
    #[must_use]
    pub fn real_member_addresses_seen_from(&self, viewer: &ServerName) -> BTreeMap<ServerName, Ipv4Addr> {
        let Some(from) = self.servers.get(viewer) else {
            return BTreeMap::new();
        };
        let target = |(name, server): (&ServerName, &Server)| {
            if name == viewer {
                return Some((name.clone(), *self.member_addresses.get(name)?));
            }
            Some((name.clone(), as_ipv4(server.address_dialed_from_network(&from.network)?.ip()?)?))
        };
        self.servers.iter().filter_map(target).collect()
    }

    /// The extra IP addresses for a server's certificates: its private, public and egress addresses, which peers see as
    /// source or destination.
    #[must_use]
    pub fn subject_alternative_names(&self, server: &ServerName) -> Vec<IpAddr> {
        let Some(config) = self.servers.get(server) else {
            return Vec::new();
        };
        let mut names = vec![config.private_address];
        for address in config.public_ip().into_iter().chain(config.egress_addresses.iter().copied()) {
            if !names.contains(&address) {
                names.push(address);
            }
        }
        names
    }

    /// The name of the nftables table that holds a server's rules.
    #[must_use]
    pub fn nft_table(&self) -> String {
        nft_table_name(&self.cluster_name)
    }
}

/// The name of a cluster's nftables table. No cluster's name has an underscore, so no two clusters share a table.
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

fn ipv4_addresses(server: &Server) -> Option<PrivateAndPublicIpv4> {
    Some(PrivateAndPublicIpv4 {
        private: as_ipv4(server.private_address)?,
        public: server.public_ip().and_then(as_ipv4),
    })
}

fn check_translatable(
    servers: &BTreeMap<ServerName, Server>,
    pool: VirtualAddressPool,
) -> Result<(), Vec<TranslationError>> {
    let mut errors = Vec::new();
    for range in DEFAULT_POD_AND_SERVICE_CIDRS {
        if VirtualAddressPool::parse(range).is_ok_and(|range| range.overlaps(pool)) {
            errors.push(TranslationError::PoolOverlapsKubernetesRange { range });
        }
    }

    for server in servers.values() {
        check_server_is_translatable(server, pool, &mut errors);
        if server.outbound_only
            && !servers.values().any(|other| other.can_be_ssh_relay() && other.network != server.network)
        {
            errors.push(TranslationError::NoSshRelay { server: server.name.clone() });
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(())
}

/// Gives each member its earlier address, or else its server's private one if that is unique, or one from the pool.
fn assign_member_addresses(
    servers: &BTreeMap<ServerName, Server>,
    pool: VirtualAddressPool,
    assigned: &BTreeMap<ServerName, Ipv4Addr>,
) -> Result<BTreeMap<ServerName, Ipv4Addr>, Vec<TranslationError>> {
    let private_ip_of = |server: &Server| ipv4_addresses(server).map(|ips| ips.private);
    let mut taken: BTreeSet<Ipv4Addr> = assigned.values().copied().collect();
    for ips in servers.values().filter_map(ipv4_addresses) {
        taken.insert(ips.private);
        taken.extend(ips.public);
    }

    let mut errors = Vec::new();
    let mut member_addresses = BTreeMap::new();
    for (name, server) in servers {
        let Some(private_ip) = private_ip_of(server) else {
            continue;
        };
        let is_shared = servers
            .iter()
            .any(|(other, other_server)| other != name && private_ip_of(other_server) == Some(private_ip))
            || assigned.iter().any(|(other, address)| other != name && *address == private_ip);
        let address = match assigned.get(name) {
            Some(address) => Some(*address),
            None if !is_shared => Some(private_ip),
            None => pool.0.hosts().find(|address| !taken.contains(address)),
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
    Ok(member_addresses)
}

fn check_server_is_translatable(server: &Server, pool: VirtualAddressPool, errors: &mut Vec<TranslationError>) {
    let addresses = [(AddressField::Private, Some(server.private_address)), (AddressField::Public, server.public_ip())];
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

    let [client, peer] = K3S_ETCD_CLIENT_AND_PEER_PORTS;
    for (field, port, fixed_port) in
        [(ServerField::PeerPort, server.peer_port, peer), (ServerField::ClientPort, server.client_port, client)]
    {
        if server.outbound_only && field == ServerField::PeerPort {
            if !K3S_OUTBOUND_ONLY_PEER_PORT_RANGE.contains(&port) {
                errors.push(TranslationError::OutboundOnlyPeerPortOutOfRange { server: server.name.clone() });
            }
        } else if port != fixed_port {
            let server = server.name.clone();
            errors.push(TranslationError::NonDefaultEtcdPort { server, field, port });
        }
    }
}

#[cfg(test)]
mod tests;
