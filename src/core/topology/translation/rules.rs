//! The rules of nftables that make a server's translation.

use std::fmt::Write as _;
use std::net::Ipv4Addr;

use super::hairpin::{API_PORT, Hairpin};
use super::{ETCD_PORTS, KUBELET_PORT, Place, Translation, WIREGUARD_PORT, place};
use crate::core::topology::names::ServerName;

impl Translation {
    /// A server's rules, for `nft -f`: one transaction, which replaces those that there are.
    #[must_use]
    pub fn nft(&self, viewer: &ServerName) -> String {
        let table = self.table();
        let mut text = format!("add table ip {table}\ndelete table ip {table}\ntable ip {table} {{\n");
        let (mut hairpin, mut direct) = (Hairpin::default(), Vec::new());
        let own = self
            .servers
            .get(viewer)
            .and_then(place)
            .filter(|_| self.join_ports.contains(&API_PORT));
        for ((private, public), own) in self.neighbours(viewer).into_iter().zip(own.iter().cycle()) {
            hairpin.add(own.private, private, public);
            direct.push(format!(
                "ip daddr {public} tcp dport {} dnat to {private}",
                ports(&[API_PORT, KUBELET_PORT])
            ));
        }
        // The translations run before other NAT rules, so that those can't redirect a member's traffic.
        for (chain, hook, rules) in [
            (
                "output",
                "nat hook output priority -110",
                [self.outgoing(viewer), direct.clone()].concat(),
            ),
            (
                "prerouting",
                "nat hook prerouting priority -110",
                [self.incoming(viewer), direct].concat(),
            ),
            (
                "postrouting",
                "nat hook postrouting priority 90",
                [self.sources(viewer), hairpin.sources].concat(),
            ),
            ("own_source", "nat hook input priority 90", hairpin.own_source),
            ("pods", "filter hook prerouting priority -90", hairpin.requests.clone()),
            ("host_pods", "route hook output priority -90", hairpin.requests),
            ("answers", "filter hook prerouting priority -310", hairpin.answers),
            ("own_answers", "filter hook output priority -310", hairpin.own_answers),
            ("tracked", "filter hook prerouting priority -150", hairpin.tracked),
        ] {
            if rules.is_empty() {
                continue;
            }
            let _ = writeln!(text, "\tchain {chain} {{\n\t\ttype {hook}; policy accept;");
            for rule in rules {
                let _ = writeln!(text, "\t\t{rule}");
            }
            text.push_str("\t}\n");
        }
        text.push_str("}\n");
        text
    }

    /// The private and the public address of each server of the viewer's network that has two, the viewer included.
    fn neighbours(&self, viewer: &ServerName) -> Vec<(Ipv4Addr, Ipv4Addr)> {
        let network = self.servers.get(viewer).map(|server| &server.network);
        let near = self
            .servers
            .values()
            .filter(|server| Some(&server.network) == network && !server.outbound_only);
        let both = near
            .filter_map(place)
            .filter_map(|place| Some((place.private, place.public?)));
        both.filter(|(private, public)| private != public).collect()
    }

    /// To each member the way that this server has to it, and past a router without hairpin to the servers of its own network.
    fn outgoing(&self, viewer: &ServerName) -> Vec<String> {
        let mut rules = Vec::new();
        for (name, target) in self.targets(viewer) {
            let Some(member) = self.members.get(&name) else {
                continue;
            };
            let pair = self.servers.get(viewer).zip(self.servers.get(&name));
            if let Some((_, peer)) = pair.filter(|(from, peer)| self.traffic().is_linked(from, peer)) {
                let ends = self.traffic().ends(peer).into_iter();
                rules.extend(
                    ends.map(|(near, own)| format!("ip daddr {member} tcp dport {} dnat to {near}", own.port())),
                );
            } else if *member != target {
                rules.push(format!(
                    "ip daddr {member} tcp dport {} dnat to {target}",
                    ports(&ETCD_PORTS)
                ));
            }
        }
        let network = self.servers.get(viewer).map(|server| &server.network);
        for server in self.servers.values().filter(|server| Some(&server.network) == network) {
            let Some(Place {
                private,
                public: Some(public),
            }) = place(server)
            else {
                continue;
            };
            if public != private && server.name != *viewer {
                rules.push(format!(
                    "ip daddr {public} udp dport {WIREGUARD_PORT} dnat to {private}"
                ));
            }
            if public != private && !self.join_ports.is_empty() {
                rules.push(format!(
                    "ip daddr {public} tcp dport {} dnat to {private}",
                    ports(&self.join_ports)
                ));
            }
        }
        rules
    }

    /// The rules that send the server's incoming connections to its member's address.
    fn incoming(&self, viewer: &ServerName) -> Vec<String> {
        let Some((own, place)) = self.own_address(viewer).zip(self.servers.get(viewer).and_then(place)) else {
            return Vec::new();
        };
        vec![format!(
            "ip daddr {} tcp dport {} dnat to {own}",
            place.private,
            ports(&ETCD_PORTS)
        )]
    }

    /// A connection that was on its way somewhere else may have got the address of another interface: within the network it comes from the
    /// private one, which is in the certificate.
    fn sources(&self, viewer: &ServerName) -> Vec<String> {
        let Some((own, network)) = self
            .servers
            .get(viewer)
            .and_then(|one| Some((place(one)?.private, &one.network)))
        else {
            return Vec::new();
        };
        let mut rules = Vec::new();
        for (name, server) in &self.servers {
            let (Some(place), Some(member)) = (place(server), self.members.get(name)) else {
                continue;
            };
            if name != viewer && server.network == *network && *member != place.private {
                rules.push(format!(
                    "ip daddr {} ct status dnat tcp dport {} snat to {own}",
                    place.private,
                    ports(&ETCD_PORTS)
                ));
            }
        }
        rules
    }
}

fn ports(ports: &[u16]) -> String {
    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    format!("{{ {} }}", ports.join(", "))
}
