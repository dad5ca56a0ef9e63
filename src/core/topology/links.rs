//! Links: how to reach members behind carrier-grade NAT, or behind a firewall that lets nothing in.
//!
//! Such a server is `outbound_only`. It keeps an SSH connection to each *relay*, a server of another network that can be reached. The relay then
//! listens for the member at its own loopback. Two such servers of different networks reach each other through a relay.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;

use super::address::Endpoint;
use super::cluster::Topology;
use super::names::ServerName;
use super::server::{LINK_PORT, Server, address};

/// The ports of a k3s server that links lead to, each with the distance of its near end from `peer_port`.
const K3S_PORTS: [(u16, u16); 3] = [(2380, 0), (2379, 15_000), (6443, 20_000)];
/// The `peer_port`s whose near ends neither meet each other, nor k3s' ports, nor those that Linux gives to clients.
pub const K3S_NEAR_ENDS: RangeInclusive<u16> = 2384..=4999;
/// k3s itself listens at [`LINK_PORT`].
pub const K3S_LINK_PORT: u16 = 2383;

/// The traffic that the links of a cluster carry.
#[derive(Clone, Copy, Debug)]
pub enum Traffic<'a> {
    /// Connections to the peer port of a server that is `outbound_only`.
    Peers,
    /// All connections between such a k3s server and other networks, with the members' addresses. k3s' etcd wants the address of each peer in that peer's
    /// certificate. A carrier's address is in none, and the loopback address is in all.
    K3s(&'a BTreeMap<ServerName, Ipv4Addr>),
}

/// One server's part in the links.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Links {
    /// It is a relay: the servers that keep a link to it, with what they may do there.
    pub takes: BTreeMap<ServerName, Rights>,
    /// It keeps links to these relays, and its member is reached by them.
    pub keeps: BTreeMap<ServerName, Route>,
    /// The members that it reaches through a relay, each with its relays.
    pub reaches: BTreeMap<ServerName, BTreeMap<ServerName, Route>>,
    /// The places on its own loopback that lead to the peer ports of other members.
    pub near_ends: BTreeMap<ServerName, SocketAddr>,
}

/// A server's permissions at a relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rights {
    /// The ports of the relay's loopback at which it may listen.
    pub listen: BTreeSet<u16>,
    /// The members that it may connect to.
    pub open: BTreeSet<SocketAddr>,
}

/// One SSH connection to a relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The relay's address and port.
    pub at: Endpoint,
    /// Each place that listens at one end, with the place that the other end connects to.
    pub forwards: Vec<(SocketAddr, SocketAddr)>,
}

impl Traffic<'_> {
    /// The port at which relays take links.
    #[must_use]
    pub fn port(self) -> u16 {
        match self {
            Self::Peers => LINK_PORT,
            Self::K3s(_) => K3S_LINK_PORT,
        }
    }

    /// Whether connections of `viewer` to `peer` go through a link.
    #[must_use]
    pub fn is_linked(self, viewer: &Server, peer: &Server) -> bool {
        peer.is_linked_from(&viewer.network) || matches!(self, Self::K3s(_)) && viewer.is_linked_from(&peer.network)
    }

    /// Each near end of a server, with the place on that server that it leads to. The first one is for its peer port.
    #[must_use]
    pub fn ends(self, server: &Server) -> Vec<(SocketAddr, SocketAddr)> {
        let port = server.peer_port;
        let Self::K3s(members) = self else {
            return vec![(
                near_end(port),
                SocketAddr::new(server.private_address.to_canonical(), port),
            )];
        };
        // Servers that can be reached all have one port. So each gets a loopback address that is as stable as its member's.
        let near = match members
            .get(&server.name)
            .filter(|_| !server.outbound_only)
            .map(Ipv4Addr::octets)
        {
            Some([a, b, c, d]) => Ipv4Addr::new(127, (a ^ b) | 128, c, d),
            None => Ipv4Addr::LOCALHOST,
        };
        K3S_PORTS
            .map(|(own, distance)| ((near, port.saturating_add(distance)).into(), near_end(own)))
            .into()
    }

    /// The forwards that lead to `peer` through `relay`, if that one leads there.
    fn through(self, relay: &Server, peer: &Server) -> Option<Vec<(SocketAddr, SocketAddr)>> {
        let ends = self.ends(peer);
        if peer.is_linked_from(&relay.network) {
            return Some(ends.into_iter().map(|(near, _)| (near, near)).collect());
        }
        (relay.name == peer.name || matches!(self, Self::Peers)).then_some(ends)
    }
}

/// Each server's part in the links. Empty if all members can be reached.
#[must_use]
pub fn links(topology: &Topology, traffic: Traffic<'_>) -> BTreeMap<ServerName, Links> {
    let servers = || topology.servers().values();
    let mut all: BTreeMap<ServerName, Links> = BTreeMap::new();
    for own in servers().filter(|server| server.outbound_only) {
        for relay in servers().filter(|server| server.is_relay()) {
            let Ok(address) = address(own, relay) else { continue };
            let at = Endpoint {
                address,
                port: traffic.port(),
            };
            let route = |forwards| Route {
                at: at.clone(),
                forwards,
            };
            let (links, mut open) = (all.entry(own.name.clone()).or_default(), BTreeSet::new());
            for peer in servers().filter(|peer| traffic.is_linked(own, peer)) {
                let Some(forwards) = traffic.through(relay, peer) else {
                    continue;
                };
                open.extend(forwards.iter().map(|(_, far)| *far));
                links
                    .reaches
                    .entry(peer.name.clone())
                    .or_default()
                    .insert(relay.name.clone(), route(forwards));
            }
            if own.is_linked_from(&relay.network) {
                links.keeps.insert(relay.name.clone(), route(traffic.ends(own)));
            } else if open.is_empty() {
                continue;
            }
            let listen = traffic
                .ends(own)
                .into_iter()
                .map(|(near, _)| near.port())
                .chain(own.ssh_near_end())
                .collect();
            all.entry(relay.name.clone())
                .or_default()
                .takes
                .insert(own.name.clone(), Rights { listen, open });
        }
    }
    all.retain(|_, links| *links != Links::default());
    for viewer in servers() {
        let Some(links) = all.get_mut(&viewer.name) else {
            continue;
        };
        let linked = servers().filter(|peer| traffic.is_linked(viewer, peer));
        links.near_ends = linked
            .filter_map(|peer| Some((peer.name.clone(), traffic.ends(peer).first()?.0)))
            .collect();
    }
    all
}

/// For each server that is `outbound_only`: the servers that take its links.
#[must_use]
pub fn relays(topology: &Topology) -> BTreeMap<ServerName, Vec<ServerName>> {
    let all = links(topology, Traffic::Peers);
    let of = |name: &ServerName| {
        all.iter()
            .filter(|(_, links)| links.takes.contains_key(name))
            .map(|(relay, _)| relay.clone())
            .collect()
    };
    let outbound = topology.servers().values().filter(|server| server.outbound_only);
    outbound.map(|server| (server.name.clone(), of(&server.name))).collect()
}

/// The near end of a link, at the loopback of the server that dials.
#[must_use]
pub fn near_end(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::topology::{ClusterName, Domain, NetworkName, Scheme, TopologyError};

    fn server(name: &str, network: &str, port: u16, outbound_only: bool) -> Server {
        let number = name.as_bytes()[1] - b'0';
        Server {
            name: ServerName::parse(name).unwrap(),
            network: NetworkName::parse(network).unwrap(),
            private_address: IpAddr::from([10, 0, 0, number]),
            public_address: (!outbound_only).then(|| [203, 0, 113, network.as_bytes()[0]].into()),
            egress_addresses: Vec::new(),
            outbound_only,
            ssh_link: false,
            peer_port: port,
            client_port: 2379,
        }
    }

    fn topology(servers: Vec<Server>) -> Result<Topology, Vec<TopologyError>> {
        let cluster = ClusterName::parse("main").unwrap();
        let domain = Domain::default_for_cluster(&cluster);
        Topology::new(cluster, domain, Scheme::Https, servers)
    }

    fn name(text: &str) -> ServerName {
        ServerName::parse(text).unwrap()
    }

    #[test]
    fn a_server_behind_nat_keeps_a_link_to_each_other_network() {
        let all = topology(vec![
            server("a1", "a", 2380, false),
            server("b1", "b", 2390, true),
            server("c1", "c", 2380, false),
        ]);
        let all = all.unwrap();
        let view = |of: &str| all.view(&name(of)).unwrap().addresses[&name("b1")].to_string();
        assert_eq!([view("a1"), view("b1")], ["127.0.0.1", "10.0.0.1"]);
        let links = links(&all, Traffic::Peers);
        let b1 = &links[&name("b1")];
        assert_eq!(b1.keeps.keys().collect::<Vec<_>>(), [&name("a1"), &name("c1")]);
        assert!(b1.takes.is_empty() && b1.reaches.is_empty());
        let rights = &links[&name("a1")].takes[&name("b1")];
        assert_eq!((&rights.listen, rights.open.len()), (&BTreeSet::from([2390]), 0));
    }

    #[test]
    fn two_outbound_only_networks_meet_at_a_relay() {
        let all = topology(vec![
            server("a1", "a", 2380, false),
            server("b1", "b", 2390, true),
            server("c1", "c", 2391, true),
            server("c2", "c", 2392, true),
        ]);
        let links = links(&all.unwrap(), Traffic::Peers);
        let b1 = &links[&name("b1")];
        let path = &b1.reaches[&name("c1")];
        assert_eq!(path[&name("a1")].forwards, [(near_end(2391), near_end(2391))]);
        assert_eq!(b1.reaches.len(), 2);
        assert_eq!(
            links[&name("c1")].reaches.len(),
            1,
            "its neighbour is reached by private address"
        );
        let rights = &links[&name("a1")].takes[&name("b1")];
        assert_eq!(rights.open, BTreeSet::from([near_end(2391), near_end(2392)]));
    }

    #[test]
    fn a_relay_in_the_same_network_only_leads_on() {
        let all = topology(vec![
            server("a1", "a", 2380, false),
            server("a2", "a", 2393, true),
            server("b1", "b", 2390, true),
        ]);
        let links = links(&all.unwrap(), Traffic::Peers);
        let a2 = &links[&name("a2")];
        assert!(a2.keeps.is_empty(), "a1 reaches it by private address");
        assert_eq!(
            a2.reaches[&name("b1")][&name("a1")].at,
            SocketAddr::from(([10, 0, 0, 1], 2382)).into()
        );
        let far = &links[&name("b1")].reaches[&name("a2")][&name("a1")].forwards[0];
        assert_eq!(far.1, "10.0.0.2:2393".parse().unwrap());
    }

    #[test]
    fn a_port_conflict_or_a_missing_relay_is_refused() {
        let refused = |servers| {
            let errors = topology(servers).unwrap_err();
            errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
        };
        let same = refused(vec![server("a1", "a", 2380, false), server("b1", "b", 2380, true)]);
        assert!(
            same.contains("b1") && same.contains("peer_port") && same.contains("a1"),
            "{same}"
        );
        let none = refused(vec![server("a1", "a", 2381, true), server("b1", "b", 2390, true)]);
        assert!(none.contains("public_address"), "{none}");
    }
}
