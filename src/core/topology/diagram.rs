//! A diagram of which server dials which, and by which address: networks as boxes, servers in them, and round trips
//! between them.
//!
//! The address by which a server is dialed depends only on whether the other server is in its network. So the addresses
//! are on the server's card, and a line's color shows which one it uses. Labels on 42 directed pairs would be
//! unreadable.

mod layout;
mod mermaid;
mod svg;

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::names::ServerName;
use super::ssh_links::relays_by_outbound_only_server;
use super::validated_cluster::Topology;

#[derive(Debug, Clone, PartialEq)]
pub struct Diagram {
    pub title: String,
    /// The servers by network, both sorted by name.
    pub networks: BTreeMap<String, Vec<ServerNode>>,
    /// One edge for each unordered pair of servers.
    pub edges: Vec<Edge>,
}

/// A server in the diagram.
#[derive(Debug, Clone, PartialEq)]
pub struct ServerNode {
    pub name: String,
    /// The address at which servers of the same network dial this server.
    pub private_address: IpAddr,
    /// How other networks reach the server: its public address, or `via` and the names of its relays.
    pub public_address_label: Option<String>,
    /// The health of the server's member; `None` if it was not observed.
    pub health: Option<NodeHealth>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeHealth {
    /// The member is healthy, and is the leader.
    Leader,
    Healthy,
    /// The member is healthy, and doesn't vote.
    Learner,
    /// The member does not take part in the cluster.
    Down,
}

/// Two servers that dial each other.
#[derive(Debug, Clone, PartialEq)]
pub struct Edge {
    pub first_server: String,
    pub second_server: String,
    /// The longer of both round trips, in ms, where it is known.
    pub rtt_ms: Option<f64>,
    /// The directions in which the connection fails, each as (from, to).
    pub failing_directions: Vec<(String, String)>,
}

/// The observed state of the connection from one server to another.
#[derive(Debug, Clone, PartialEq)]
pub struct ObservedConnection {
    pub from: String,
    /// The server that `from` connects to.
    pub to: String,
    /// The round trip from `from` to `to` in ms, if it was measured.
    pub rtt_ms: Option<f64>,
    pub is_failing: bool,
}

impl Diagram {
    /// The diagram of a topology as it is configured, without observed health or round trips.
    #[must_use]
    pub fn from_topology(topology: &Topology, title: &str) -> Self {
        let relays = relays_by_outbound_only_server(topology);
        let mut networks: BTreeMap<String, Vec<ServerNode>> = BTreeMap::new();
        for (name, server) in topology.servers() {
            let public_address_label = match relays.get(name) {
                Some(relays) if !relays.is_empty() => {
                    let names: Vec<&str> = relays.iter().map(ServerName::as_str).collect();
                    Some(format!("via {}", names.join(", ")))
                }
                _ => server.public_address.as_ref().map(ToString::to_string),
            };
            let node = ServerNode {
                name: name.to_string(),
                private_address: server.private_address,
                public_address_label,
                health: None,
            };
            networks.entry(server.network.to_string()).or_default().push(node);
        }

        let names: Vec<String> = topology.servers().keys().map(ToString::to_string).collect();
        let edges = names.iter().enumerate().flat_map(|(index, first)| {
            names[index + 1..].iter().map(|second| Edge {
                first_server: first.clone(),
                second_server: second.clone(),
                rtt_ms: None,
                failing_directions: Vec::new(),
            })
        });
        Self { title: title.to_owned(), edges: edges.collect(), networks }
    }

    #[must_use]
    pub fn with_observations(
        mut self,
        health_by_server: &BTreeMap<String, NodeHealth>,
        pairs: &[ObservedConnection],
    ) -> Self {
        for node in self.networks.values_mut().flatten() {
            node.health = health_by_server.get(&node.name).copied();
        }
        for edge in &mut self.edges {
            let is_on_edge = |pair: &&ObservedConnection| {
                let direction = (pair.from.as_str(), pair.to.as_str());
                direction == (&edge.first_server, &edge.second_server)
                    || direction == (&edge.second_server, &edge.first_server)
            };
            let connections: Vec<&ObservedConnection> = pairs.iter().filter(is_on_edge).collect();
            edge.rtt_ms = connections.iter().filter_map(|pair| pair.rtt_ms).max_by(f64::total_cmp);
            let failures = connections.iter().filter(|pair| pair.is_failing);
            edge.failing_directions = failures.map(|pair| (pair.from.clone(), pair.to.clone())).collect();
        }
        self
    }

    #[must_use]
    pub fn to_mermaid(&self) -> String {
        mermaid::draw(self)
    }

    /// Renders the diagram as a self-contained SVG image, for light and dark pages.
    #[must_use]
    pub fn to_svg(&self) -> String {
        svg::draw(self)
    }

    /// The address at which the server `from` dials the server `to`.
    fn dialed_address(&self, to: &str, from: &str) -> Option<String> {
        let is_same_network = self.network_of_server(to)? == self.network_of_server(from)?;
        let node = self.networks.values().flatten().find(|node| node.name == to)?;
        if is_same_network { Some(node.private_address.to_string()) } else { node.public_address_label.clone() }
    }

    fn network_of_server(&self, server: &str) -> Option<&str> {
        let has_server = |nodes: &Vec<ServerNode>| nodes.iter().any(|node| node.name == server);
        let entry = self.networks.iter().find(|(_, nodes)| has_server(nodes));
        entry.map(|(network, _)| network.as_str())
    }

    /// Whether the server at either end of the edge is down. The edge then fails for that reason alone, and is not
    /// shown as a separate problem.
    fn either_server_is_down(&self, edge: &Edge) -> bool {
        let mut nodes = self.networks.values().flatten();
        nodes.any(|node| {
            node.health == Some(NodeHealth::Down) && (node.name == edge.first_server || node.name == edge.second_server)
        })
    }

    /// Whether both servers of the edge are in the same network.
    fn is_within_one_network(&self, edge: &Edge) -> bool {
        self.network_of_server(&edge.first_server) == self.network_of_server(&edge.second_server)
    }

    /// The label for the round trips between two networks, or within one, such as `38 to 41 ms`; `None` if none was
    /// measured.
    fn round_trip_label(&self, first: &str, second: &str) -> Option<String> {
        let edges = self.edges.iter().filter(|edge| {
            let ends = (self.network_of_server(&edge.first_server), self.network_of_server(&edge.second_server));
            ends == (Some(first), Some(second)) || ends == (Some(second), Some(first))
        });
        let times: Vec<f64> = edges.filter_map(|edge| edge.rtt_ms).collect();
        let shortest = format_milliseconds(times.iter().copied().min_by(f64::total_cmp)?);
        let longest = format_milliseconds(times.iter().copied().max_by(f64::total_cmp)?);
        Some(if shortest == longest { format!("{longest} ms") } else { format!("{shortest} to {longest} ms") })
    }
}

fn format_milliseconds(ms: f64) -> String {
    if ms < 10.0 { format!("{ms:.1}") } else { format!("{ms:.0}") }
}

#[cfg(test)]
mod tests;
