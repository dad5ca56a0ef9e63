//! The nftables rules that implement a server's address translation.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use super::hairpin_nat::{HairpinRules, KUBE_API_PORT, request_rewrite};
use super::{
    K3S_ETCD_CLIENT_AND_PEER_PORTS, K3sAddressTranslation, KUBELET_PORT, PrivateAndPublicIpv4, WIREGUARD_PORT,
    ipv4_addresses,
};
use crate::topology::names::ServerName;

/// The set of the sources whose first packet has passed the server's firewall.
const ADMITTED_SET: &str =
    "\tset admitted { type ipv4_addr . ipv4_addr . inet_service; size 4096; flags dynamic,timeout; timeout 1m; }\n";
const ADMITTED_KEY: &str = "ip saddr . ip daddr . tcp dport";
/// Matches a public address that is on a router, and not on an interface of the server.
const IS_NOT_LOCAL: &str = "fib daddr type != local";
/// Matches the packets of the server's own pods, on flannel's bridge.
const IS_FROM_POD: &str = "iifname \"cni0\"";

/// Whose incoming connections a server translates. firewalld accepts each translated connection before it looks at its
/// zones (firewalld#556).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sources {
    /// The other servers, and those whom the firewall has admitted.
    Admitted,
    /// The other servers, and the server's own pods.
    Servers,
    All,
}

/// Whether these rules keep a translation from opening a port. Rules that translate nothing incoming have no need to.
#[must_use]
pub fn defers_to_firewall(ruleset: &str) -> bool {
    ruleset.contains(ADMITTED_SET) || ruleset.contains(IS_NOT_LOCAL)
}

struct Chain {
    name: &'static str,
    hook: &'static str,
    rules: Vec<String>,
}

impl K3sAddressTranslation {
    /// A server's NAT rules as input for `nft -f`: one transaction, which replaces the existing rules.
    #[must_use]
    pub fn nft_ruleset(&self, viewer: &ServerName) -> String {
        self.render(viewer, Sources::Admitted)
    }

    /// The rules for a kernel without `fib` or dynamic sets, unless firewalld runs.
    #[must_use]
    pub fn basic_nft_ruleset(&self, viewer: &ServerName) -> String {
        self.render(viewer, Sources::All)
    }

    /// The rules for a kernel without `fib` or dynamic sets, where firewalld runs.
    #[must_use]
    pub fn servers_only_nft_ruleset(&self, viewer: &ServerName) -> String {
        self.render(viewer, Sources::Servers)
    }

    /// The rules that keep a member address outside the pool out of ARP, where Linux would claim it on every
    /// interface. Empty if the server has none. They are apart from the others, since a kernel may lack their family.
    #[must_use]
    pub fn arp_nft_ruleset(&self, viewer: &ServerName) -> String {
        let ips = self.servers.get(viewer).and_then(ipv4_addresses);
        let (Some(address), Some(PrivateAndPublicIpv4 { private, .. })) =
            (self.member_address_outside_pool(viewer), ips)
        else {
            return String::new();
        };
        let table = self.nft_table();
        // A request is rewritten, since the server needs its answer.
        format!(
            "add table arp {table}\ndelete table arp {table}\ntable arp {table} {{\n\
             \tchain output {{\n\t\ttype filter hook output priority 0; policy accept;\n\
             \t\tarp operation reply arp saddr ip {address} drop\n\
             \t\tarp saddr ip {address} arp saddr ip set {private}\n\t}}\n}}\n"
        )
    }

    fn render(&self, viewer: &ServerName, sources: Sources) -> String {
        let table = self.nft_table();
        let mut text = format!("add table ip {table}\ndelete table ip {table}\ntable ip {table} {{\n");
        if sources == Sources::Admitted && !self.incoming_translations(viewer).is_empty() {
            text.push_str(ADMITTED_SET);
        }
        for Chain { name: chain, hook, rules } in self.chains(viewer, sources) {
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
        // Plans compare only this text, so it has to change with the rules for ARP.
        if let Some(address) = self.member_address_outside_pool(viewer) {
            let _ = writeln!(text, "# arp-rules.nft hides {address}.");
        }
        text
    }

    fn chains(&self, viewer: &ServerName, sources: Sources) -> Vec<Chain> {
        let mut hairpin = HairpinRules::default();
        let mut direct_rules = Vec::new();
        let mut pod_rules = Vec::new();
        let (mut incoming_rules, admission_rules) = self.incoming_etcd_rules(viewer, sources);
        if self.join_ports.contains(&KUBE_API_PORT)
            && let Some(viewer_ips) = self.servers.get(viewer).and_then(ipv4_addresses)
        {
            for (private, public) in self.private_and_public_ips_in_own_network(viewer) {
                hairpin.add_rules_for_api_server(viewer_ips.private, private, public);
                let ports = nft_port_set(&[KUBE_API_PORT, KUBELET_PORT]);
                let direct_rule = format!("ip daddr {public} tcp dport {ports} dnat to {private}");
                let rewrite = request_rewrite(private);
                if sources == Sources::Servers && private == viewer_ips.private {
                    incoming_rules.extend(self.only_from_servers(viewer, &direct_rule));
                    incoming_rules.push(format!("{IS_FROM_POD} {direct_rule}"));
                    pod_rules.push(format!("{IS_FROM_POD} ip daddr {public} {rewrite}"));
                } else if sources == Sources::Admitted && private == viewer_ips.private {
                    // k3s listens at all addresses, so other clients of an interface's address need no translation.
                    incoming_rules.extend(self.only_from_servers(viewer, &direct_rule));
                    incoming_rules
                        .push(format!("ip daddr {public} tcp dport {ports} {IS_NOT_LOCAL} dnat to {private}"));
                    pod_rules.push(format!("ip daddr {public} {IS_NOT_LOCAL} {rewrite}"));
                } else {
                    incoming_rules.push(direct_rule.clone());
                    pod_rules.push(format!("ip daddr {public} {rewrite}"));
                }
                direct_rules.push(direct_rule);
            }
        }

        let chain = |name, hook, rules| Chain { name, hook, rules };
        // The translations run before other NAT rules, so that those can't redirect a member's traffic.
        vec![
            chain("output", "nat hook output priority -110", [self.outgoing_dnat_rules(viewer), direct_rules].concat()),
            chain("prerouting", "nat hook prerouting priority -110", incoming_rules),
            chain(
                "postrouting",
                "nat hook postrouting priority 90",
                [self.same_network_snat_rules(viewer), hairpin.snat_rules, self.outgoing_interface_snat_rules(viewer)]
                    .concat(),
            ),
            chain("own_source", "nat hook input priority 90", hairpin.snat_rules_for_own_api_server),
            chain("pods", "filter hook prerouting priority -90", pod_rules),
            chain("host_pods", "route hook output priority -90", hairpin.request_rewrite_rules),
            chain("answers", "filter hook prerouting priority -310", hairpin.reply_rewrite_rules),
            chain("own_answers", "filter hook output priority -310", hairpin.own_api_server_reply_rewrite_rules),
            chain("tracked", "filter hook prerouting priority -150", hairpin.after_conntrack_rules),
            // It runs after the firewall.
            chain("admit", "filter hook input priority 200", admission_rules),
        ]
    }

    /// The private and the public address of each server of the viewer's network that has two, the viewer included.
    fn private_and_public_ips_in_own_network(&self, viewer: &ServerName) -> Vec<(Ipv4Addr, Ipv4Addr)> {
        let network = self.servers.get(viewer).map(|server| &server.network);
        let neighbors =
            self.servers.values().filter(|server| Some(&server.network) == network && !server.outbound_only);
        let ip_pairs = neighbors.filter_map(ipv4_addresses).filter_map(|ips| Some((ips.private, ips.public?)));
        ip_pairs.filter(|(private, public)| private != public).collect()
    }

    /// The rules that redirect a server's outgoing connections: from each member address to the address by which this
    /// server reaches that member, and from the public to the private addresses of its own network, whose router may
    /// lack hairpin NAT.
    fn outgoing_dnat_rules(&self, viewer: &ServerName) -> Vec<String> {
        let mut rules = Vec::new();
        for (name, target) in self.real_member_addresses_seen_from(viewer) {
            let Some(member) = self.member_addresses.get(&name) else {
                continue;
            };
            if let (Some(from), Some(peer)) = (self.servers.get(viewer), self.servers.get(&name))
                && self.ssh_link_traffic().goes_through_ssh_link(from, peer)
            {
                let forwards = self.ssh_link_traffic().forwards_to_server(peer).into_iter();
                rules.extend(forwards.map(|(local_end, destination)| {
                    format!("ip daddr {member} tcp dport {} dnat to {local_end}", destination.port())
                }));
            } else if *member != target {
                rules.push(format!(
                    "ip daddr {member} tcp dport {} dnat to {target}",
                    nft_port_set(&K3S_ETCD_CLIENT_AND_PEER_PORTS)
                ));
            }
        }

        let network = self.servers.get(viewer).map(|server| &server.network);
        for server in self.servers.values().filter(|server| Some(&server.network) == network) {
            let Some(PrivateAndPublicIpv4 { private, public: Some(public) }) = ipv4_addresses(server) else {
                continue;
            };
            if public != private && server.name != *viewer {
                rules.push(format!("ip daddr {public} udp dport {WIREGUARD_PORT} dnat to {private}"));
            }
            if public != private && !self.join_ports.is_empty() {
                rules.push(format!("ip daddr {public} tcp dport {} dnat to {private}", nft_port_set(&self.join_ports)));
            }
        }
        rules
    }

    /// Limits a rule to the addresses from which the other servers connect. `None` if there are none.
    fn only_from_servers(&self, viewer: &ServerName, rule: &str) -> Option<String> {
        let network = &self.servers.get(viewer)?.network;
        let addresses = self.servers.values().filter(|other| other.name != *viewer).flat_map(|other| {
            let private = (other.network == *network).then_some(other.private_address);
            // An `outbound_only` server comes through its link, and may share its carrier's address with strangers.
            let public =
                other.egress_addresses.iter().copied().chain(other.public_ip()).filter(|_| !other.outbound_only);
            public.chain(private)
        });
        let addresses: BTreeSet<String> =
            addresses.filter(IpAddr::is_ipv4).map(|address| address.to_string()).collect();
        (!addresses.is_empty()).then(|| format!("ip saddr {{ {} }} {rule}", Vec::from_iter(addresses).join(", ")))
    }

    /// The rules that send incoming connections to the member's address, and those that admit a source. The first packet
    /// of an unknown source meets the firewall untranslated. If it passes, it is dropped, and its repetition is translated.
    fn incoming_etcd_rules(&self, viewer: &ServerName, sources: Sources) -> (Vec<String>, Vec<String>) {
        let mut translations = Vec::new();
        let mut admissions = Vec::new();
        for (address, member) in self.incoming_translations(viewer) {
            let to_etcd = format!("ip daddr {address} tcp dport {}", nft_port_set(&K3S_ETCD_CLIENT_AND_PEER_PORTS));
            let translation = format!("{to_etcd} dnat to {member}");
            if sources == Sources::All {
                translations.push(translation);
                continue;
            }
            translations.extend(self.only_from_servers(viewer, &translation));
            if sources == Sources::Servers {
                continue;
            }
            translations.push(format!("{to_etcd} {ADMITTED_KEY} @admitted dnat to {member}"));
            admissions.push(format!("iif != \"lo\" {to_etcd} ct state new add @admitted {{ {ADMITTED_KEY} }} drop"));
        }
        (translations, admissions)
    }

    /// Each address at which connections for the server's member arrive, with the member's address, if they differ.
    fn incoming_translations(&self, viewer: &ServerName) -> Vec<(Ipv4Addr, Ipv4Addr)> {
        let (Some(member), Some(server)) = (self.member_addresses.get(viewer), self.servers.get(viewer)) else {
            return Vec::new();
        };
        let Some(ips) = ipv4_addresses(server) else {
            return Vec::new();
        };
        // Without NAT, other networks' packets arrive with the public address, at which k3s' etcd does not listen.
        let is_dialed = !server.outbound_only && self.servers.values().any(|other| other.network != server.network);
        let public = ips.public.filter(|public| is_dialed && *public != ips.private);
        let addresses = [Some(ips.private), public].into_iter().flatten();
        addresses.filter(|address| address != member).map(|address| (address, *member)).collect()
    }

    /// The rules that give a translated connection the source address of the interface that it leaves by. The kernel
    /// chooses a source before the destination is translated. On a server with a public and a private interface the
    /// connection then leaves by the other interface, and clouds drop packets with a source that is not the
    /// interface's.
    fn outgoing_interface_snat_rules(&self, viewer: &ServerName) -> Vec<String> {
        let Some(viewer_ip) = self.servers.get(viewer).and_then(|config| Some(ipv4_addresses(config)?.private)) else {
            return Vec::new();
        };
        let neighbors =
            self.private_and_public_ips_in_own_network(viewer).into_iter().filter(|(private, _)| *private != viewer_ip);
        let mut rules: Vec<String> = neighbors
            .map(|(private, public)| format!("ip daddr {private} ct original ip daddr {public} snat to {viewer_ip}"))
            .collect();
        rules.extend(self.nat_targets_in_other_networks(viewer).into_iter().map(|target| {
            format!(
                "ip daddr {target} ct status dnat tcp dport {} fib saddr . oif type != local masquerade",
                nft_port_set(&K3S_ETCD_CLIENT_AND_PEER_PORTS)
            )
        }));
        rules
    }

    /// The addresses in other networks to which the server translates member addresses.
    fn nat_targets_in_other_networks(&self, viewer: &ServerName) -> Vec<Ipv4Addr> {
        let Some(server) = self.servers.get(viewer).filter(|server| ipv4_addresses(server).is_some()) else {
            return Vec::new();
        };
        let is_in_other_network = |name: &ServerName| {
            self.servers.get(name).is_some_and(|peer| {
                peer.network != server.network && !self.ssh_link_traffic().goes_through_ssh_link(server, peer)
            })
        };
        self.real_member_addresses_seen_from(viewer)
            .into_iter()
            .filter(|(name, target)| {
                is_in_other_network(name) && self.member_addresses.get(name).is_some_and(|member| member != target)
            })
            .map(|(_, target)| target)
            .collect()
    }

    /// Whether the server's rules need the kernel's module `nft_fib_ipv4`.
    #[must_use]
    pub fn needs_nft_fib_module(&self, viewer: &ServerName) -> bool {
        !self.nat_targets_in_other_networks(viewer).is_empty()
    }

    /// The rules that give translated connections within the network the server's private address as their source,
    /// since that is in its certificate. Before the translation, the kernel may have chosen the address of another
    /// interface.
    fn same_network_snat_rules(&self, viewer: &ServerName) -> Vec<String> {
        let Some((viewer_ip, network)) =
            self.servers.get(viewer).and_then(|config| Some((ipv4_addresses(config)?.private, &config.network)))
        else {
            return Vec::new();
        };
        let mut rules = Vec::new();
        for (name, server) in &self.servers {
            let (Some(ips), Some(member)) = (ipv4_addresses(server), self.member_addresses.get(name)) else {
                continue;
            };
            if name != viewer && server.network == *network && *member != ips.private {
                rules.push(format!(
                    "ip daddr {} ct status dnat tcp dport {} snat to {viewer_ip}",
                    ips.private,
                    nft_port_set(&K3S_ETCD_CLIENT_AND_PEER_PORTS)
                ));
            }
        }
        rules
    }
}

fn nft_port_set(ports: &[u16]) -> String {
    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    format!("{{ {} }}", ports.join(", "))
}
