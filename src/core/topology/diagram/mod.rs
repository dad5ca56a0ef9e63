//! A picture of who dials whom by which address: networks as boxes, servers in them, round trips between them. PURE.
//!
//! By which address a server is dialled depends on nothing but whether the other one is in its network. So the addresses are on the server's card,
//! and a line's colour says which one it uses. Labels on 42 directed pairs would be unreadable.

mod layout;
mod mermaid;
mod svg;

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::cluster::Topology;
use super::links::relays;
use super::names::ServerName;

#[derive(Debug, Clone, PartialEq)]
pub struct Diagram {
    pub title: String,
    /// The servers by network, both sorted by name.
    pub networks: BTreeMap<String, Vec<Place>>,
    /// Every pair once.
    pub edges: Vec<Edge>,
}

/// A server in the picture.
#[derive(Debug, Clone, PartialEq)]
pub struct Place {
    pub name: String,
    /// The address for its own network.
    pub private: IpAddr,
    /// How other networks reach it: its address, or the servers that take its edges.
    pub public: Option<String>,
    /// Its member's health; `None` if it was not observed.
    pub condition: Option<Condition>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// It takes part, and leads.
    Leader,
    Healthy,
    /// It takes part, and doesn't vote.
    Learner,
    /// It does not take part.
    Down,
}

/// Two servers that dial each other.
#[derive(Debug, Clone, PartialEq)]
pub struct Edge {
    pub one: String,
    pub other: String,
    /// The longer of both round trips, in ms, where it is known.
    pub rtt_ms: Option<f64>,
    /// The directions that are dead, each as who dials whom.
    pub dead: Vec<(String, String)>,
}

/// The observed state of one directed pair.
#[derive(Debug, Clone, PartialEq)]
pub struct ObservedConnection {
    pub from: String,
    /// The server that it connects to.
    pub to: String,
    /// The round trip in ms, where it is known.
    pub rtt_ms: Option<f64>,
    pub dead: bool,
}

impl Diagram {
    /// The picture of a topology as it is meant to be.
    #[must_use]
    pub fn from_topology(topology: &Topology, title: &str) -> Self {
        let relays = relays(topology);
        let mut networks: BTreeMap<String, Vec<Place>> = BTreeMap::new();
        for (name, server) in topology.servers() {
            networks.entry(server.network.to_string()).or_default().push(Place {
                name: name.to_string(),
                private: server.private_address,
                public: match relays.get(name).filter(|relays| !relays.is_empty()) {
                    Some(relays) => Some(format!(
                        "via {}",
                        relays.iter().map(ServerName::as_str).collect::<Vec<_>>().join(", ")
                    )),
                    None => server.public_address.as_ref().map(ToString::to_string),
                },
                condition: None,
            });
        }
        let names: Vec<String> = topology.servers().keys().map(ToString::to_string).collect();
        let edges = names.iter().enumerate().flat_map(|(at, one)| {
            names[at + 1..].iter().map(|other| Edge {
                one: one.clone(),
                other: other.clone(),
                rtt_ms: None,
                dead: Vec::new(),
            })
        });
        Self {
            title: title.to_owned(),
            edges: edges.collect(),
            networks,
        }
    }

    #[must_use]
    pub fn with_observations(mut self, conditions: &BTreeMap<String, Condition>, pairs: &[ObservedConnection]) -> Self {
        for place in self.networks.values_mut().flatten() {
            place.condition = conditions.get(&place.name).copied();
        }
        for edge in &mut self.edges {
            let ends = |pair: &&ObservedConnection| {
                let way = (pair.from.as_str(), pair.to.as_str());
                way == (&edge.one, &edge.other) || way == (&edge.other, &edge.one)
            };
            let both: Vec<&ObservedConnection> = pairs.iter().filter(ends).collect();
            edge.rtt_ms = both.iter().filter_map(|pair| pair.rtt_ms).max_by(f64::total_cmp);
            let dead = both.iter().filter(|pair| pair.dead);
            edge.dead = dead.map(|pair| (pair.from.clone(), pair.to.clone())).collect();
        }
        self
    }

    #[must_use]
    pub fn mermaid(&self) -> String {
        mermaid::draw(self)
    }

    /// As an SVG image that needs nothing else, for light and dark pages.
    #[must_use]
    pub fn svg(&self) -> String {
        svg::draw(self)
    }

    /// The address by which a server is dialled by this other one.
    fn address(&self, of: &str, by: &str) -> Option<String> {
        let inside = self.network_of(of)? == self.network_of(by)?;
        let place = self.networks.values().flatten().find(|place| place.name == of)?;
        if inside {
            Some(place.private.to_string())
        } else {
            place.public.clone()
        }
    }

    fn network_of(&self, server: &str) -> Option<&str> {
        let holds = |places: &Vec<Place>| places.iter().any(|place| place.name == server);
        let found = self.networks.iter().find(|(_, places)| holds(places));
        found.map(|(network, _)| network.as_str())
    }

    /// Whether one of the ends is down: its edges are then gone with it, which is no news.
    fn is_gone(&self, edge: &Edge) -> bool {
        let mut places = self.networks.values().flatten();
        places.any(|place| {
            place.condition == Some(Condition::Down) && (place.name == edge.one || place.name == edge.other)
        })
    }

    /// Whether both ends are in one network.
    fn is_inside(&self, edge: &Edge) -> bool {
        self.network_of(&edge.one) == self.network_of(&edge.other)
    }

    /// The round trips between two networks (or within one) as a text; `None` where none is known.
    fn round_trips(&self, one: &str, other: &str) -> Option<String> {
        let between = self.edges.iter().filter(|edge| {
            let ends = (self.network_of(&edge.one), self.network_of(&edge.other));
            ends == (Some(one), Some(other)) || ends == (Some(other), Some(one))
        });
        let times: Vec<f64> = between.filter_map(|edge| edge.rtt_ms).collect();
        let least = milliseconds(times.iter().copied().min_by(f64::total_cmp)?);
        let most = milliseconds(times.iter().copied().max_by(f64::total_cmp)?);
        Some(if least == most {
            format!("{most} ms")
        } else {
            format!("{least} to {most} ms")
        })
    }
}

fn milliseconds(ms: f64) -> String {
    if ms < 10.0 {
        format!("{ms:.1}")
    } else {
        format!("{ms:.0}")
    }
}

#[cfg(test)]
mod tests;
