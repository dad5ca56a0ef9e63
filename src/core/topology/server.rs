//! One server, and the one rule that says by which address it is dialled.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::address::Address;
use super::error::ViewError;
use super::names::{HostName, NetworkName, ServerName};

/// One machine, as the user describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    /// Its name, and that of the member on it.
    pub name: ServerName,
    /// The network it is in. Servers of one network reach each other by private address.
    pub network: NetworkName,
    /// Its address in its own network; on one of its interfaces.
    pub private_address: IpAddr,
    /// The address by which servers of other networks reach it, often on a router in front of it.
    pub public_address: Option<Address>,
    /// The addresses that its outgoing connections come from where they differ from the above. Only etcd 3.4 needs
    /// them, as subject alternative names.
    pub egress_addresses: Vec<IpAddr>,
    /// Whether servers of other networks can't open connections to its member. It keeps links to them then (see [`super::links`]).
    pub outbound_only: bool,
    /// Whether its links lead to its SSH server too.
    pub link_forwards_ssh: bool,
    /// The TCP port of its peer URL (etcd's default: 2380).
    pub peer_port: u16,
    /// The TCP port of its client URL (etcd's default: 2379).
    pub client_port: u16,
}

/// The port at which a server takes links of others.
pub const LINK_PORT: u16 = 2382;

impl Server {
    /// Its public address, if that is no name.
    #[must_use]
    pub fn public_ip(&self) -> Option<IpAddr> {
        self.public_address.as_ref().and_then(Address::ip)
    }

    /// Its public address, if that is a name. The address behind it may change.
    #[must_use]
    pub fn public_dns_name(&self) -> Option<&HostName> {
        self.public_address.as_ref().and_then(Address::dns_name)
    }

    /// Whether others can keep links to this server.
    #[must_use]
    pub fn is_relay(&self) -> bool {
        !self.outbound_only && self.public_address.is_some()
    }

    /// The loopback address at which its member answers.
    #[must_use]
    pub fn loopback_address(&self) -> IpAddr {
        if self.private_address.is_ipv6() {
            IpAddr::from(std::net::Ipv6Addr::LOCALHOST)
        } else {
            IpAddr::from(std::net::Ipv4Addr::LOCALHOST)
        }
    }

    /// All addresses of the machine: `::` takes IPv4 connections as well, so it is right for servers that have both.
    #[must_use]
    pub fn wildcard_address(&self) -> IpAddr {
        let v6 = self.private_address.is_ipv6() || self.public_ip().is_some_and(|address| address.is_ipv6());
        if v6 {
            IpAddr::from(std::net::Ipv6Addr::UNSPECIFIED)
        } else {
            IpAddr::from(std::net::Ipv4Addr::UNSPECIFIED)
        }
    }

    /// Where its member listens for peers. A public address may be one of the machine's own or a NAT's in front, so a
    /// server that has one listens on all its addresses; certificates keep strangers out.
    #[must_use]
    pub fn peer_listen_address(&self) -> SocketAddr {
        let address = if self.public_address.is_some() {
            self.wildcard_address()
        } else {
            self.private_address
        };
        SocketAddr::new(address, self.peer_port)
    }

    /// The port of a relay's loopback that leads to its SSH server, if its links do.
    #[must_use]
    pub fn ssh_port_on_relay(&self) -> Option<u16> {
        let port = self.peer_port;
        let near = port.checked_add(10_000).unwrap_or_else(|| port - 10_000);
        (self.outbound_only && self.link_forwards_ssh).then_some(near)
    }

    /// Whether servers of `network` reach its member through a link that it keeps.
    #[must_use]
    pub fn is_reached_by_link_from(&self, network: &NetworkName) -> bool {
        self.outbound_only && *network != self.network
    }

    /// The address by which servers of `network` dial this one: private within its own network, else public. The near end of a link is at
    /// the loopback of the one that dials.
    #[must_use]
    pub fn address_from_network(&self, network: &NetworkName) -> Option<Address> {
        if *network == self.network {
            Some(self.private_address.to_canonical().into())
        } else if self.outbound_only {
            Some(Ipv4Addr::LOCALHOST.into())
        } else {
            self.public_address.as_ref().map(Address::to_canonical)
        }
    }
}

/// The address by which `viewer` dials `peer`: itself and the servers of its own network by private address,
/// everybody else by public address.
///
/// # Errors
/// [`ViewError::NoPublicAddress`] if `peer` is in another network and has no public address.
pub fn peer_address(viewer: &Server, peer: &Server) -> Result<Address, ViewError> {
    peer.address_from_network(&viewer.network)
        .ok_or_else(|| ViewError::NoPublicAddress {
            viewer: viewer.name.clone(),
            peer: peer.name.clone(),
        })
}
