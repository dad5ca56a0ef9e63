//! The firewall on a server that others can't reach, and the commands that open it.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::{DialOutcome, PeerPortDialTest, PreflightMeasurements, ProbeOutput};

/// A program that filters a server's incoming connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Firewall {
    /// firewalld, the default firewall of Fedora and RHEL.
    Firewalld,
    /// ufw, the default firewall of Ubuntu.
    Ufw,
    /// Plain iptables rules, as in the images of Oracle Cloud.
    Iptables(SavedRules),
    /// nftables, with the family, table and name of a chain that drops by default.
    Nftables(String),
}

/// Where the rules of iptables come from at a boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SavedRules {
    /// From what `netfilter-persistent save` has stored.
    NetfilterPersistent,
    /// From this file, which has the rule that rejects everything.
    File(&'static str),
    Unknown,
}

/// The files of rules for IPv4 that [`Firewall::DETECT_SCRIPT`] looks into. Advice names no other path from a server.
const RULES_FILES: [&str; 3] = ["/etc/iptables/rules.v4", "/etc/sysconfig/iptables", "/etc/iptables/iptables.rules"];

impl Firewall {
    /// The script that detects a server's firewall. It changes nothing.
    pub const DETECT_SCRIPT: &str = include_str!("firewall.sh");

    /// The firewall that [`Self::DETECT_SCRIPT`] reported, if any.
    pub fn from_output(output: &dyn ProbeOutput) -> Option<Self> {
        Self::parse(output.value("firewall")?)
    }

    /// Parses a server's description of its firewall. A user may paste an nftables chain's name into a root shell, so
    /// only plain names are accepted.
    fn parse(text: &str) -> Option<Self> {
        const MAX_NAME_BYTES: usize = 64;
        let is_plain = |word: &&str| {
            word.starts_with(char::is_alphabetic)
                && word.len() <= MAX_NAME_BYTES
                && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
        };
        match text.splitn(4, ' ').collect::<Vec<_>>().as_slice() {
            ["firewalld"] => Some(Self::Firewalld),
            ["ufw"] => Some(Self::Ufw),
            ["iptables", "netfilter-persistent"] => Some(Self::Iptables(SavedRules::NetfilterPersistent)),
            ["iptables", file @ ..] => {
                let file = RULES_FILES.into_iter().find(|known| file == [*known]);
                Some(Self::Iptables(file.map_or(SavedRules::Unknown, SavedRules::File)))
            }
            ["nftables", chain @ ..] if chain.len() == 3 && chain.iter().all(is_plain) => {
                Some(Self::Nftables(chain.join(" ")))
            }
            _ => None,
        }
    }

    /// The command that opens `port` for `source` in this firewall, or for all addresses if there is no source.
    fn open_port_command(&self, source: Option<IpAddr>, port: u16) -> String {
        let Some(source) = source else {
            return match self {
                Self::Firewalld => format!("firewall-cmd --permanent --add-port={port}/tcp && firewall-cmd --reload"),
                Self::Ufw => format!("ufw allow {port}/tcp"),
                Self::Iptables(_) => format!("iptables -I INPUT {}", iptables_rule(None, port)),
                Self::Nftables(chain) => format!("nft insert rule {chain} tcp dport {port} accept"),
            };
        };
        let (version, ip) = if source.is_ipv4() { (4, "ip") } else { (6, "ip6") };
        match self {
            Self::Firewalld => format!(
                "firewall-cmd --permanent --add-rich-rule='rule family=ipv{version} source address={source} port port={port} protocol=tcp accept' \
                 && firewall-cmd --reload"
            ),
            Self::Ufw => format!("ufw allow proto tcp from {source} to any port {port}"),
            Self::Iptables(_) => format!("{ip}tables -I INPUT {}", iptables_rule(Some(source), port)),
            Self::Nftables(chain) => format!("nft insert rule {chain} {ip} saddr {source} tcp dport {port} accept"),
        }
    }
}

fn iptables_rule(source: Option<IpAddr>, port: u16) -> String {
    let source = source.map(|source| format!("-s {source} ")).unwrap_or_default();
    format!("{source}-p tcp --dport {port} -j ACCEPT")
}

impl PeerPortDialTest {
    /// The connection that a firewall may have blocked, as the source server, the destination server and the port.
    pub fn connection_firewall_may_block(&self) -> Option<(&str, &str, u16)> {
        match &self.outcome {
            DialOutcome::PortClosed(_) if !self.uses_ssh_link && !self.has_no_common_ip_family() => {
                Some((&self.from, &self.to, self.port))
            }
            DialOutcome::SshLinkDown { outbound_only_server, relay, port, .. } => {
                Some((outbound_only_server, relay, *port))
            }
            _ => None,
        }
    }

    /// The source address to allow in a firewall rule; `None` unless at least two are expected. A single expected
    /// source is the private address of a server in another network, whose public address is unknown or changes.
    pub(super) fn source_for_firewall_rule(&self) -> Option<IpAddr> {
        match self.expected_sources.as_slice() {
            [first, _, ..] => Some(*first),
            _ => None,
        }
    }

    /// Whether the dialing server has no address of the same family (IPv4 or IPv6) as the address that it dials.
    pub(super) fn has_no_common_ip_family(&self) -> bool {
        if self.uses_ssh_link || self.expected_sources.is_empty() {
            return false;
        }
        let Ok(target) = self.dialed_endpoint.parse::<SocketAddr>() else {
            return false;
        };
        self.expected_sources.iter().all(|source| source.is_ipv4() != target.is_ipv4())
    }
}

/// A server's firewall, with the connections that it may have blocked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuspectFirewall {
    server: String,
    firewall: Firewall,
    blocked_sources_and_ports: BTreeSet<(Option<IpAddr>, u16)>,
}

pub(super) fn suspect_firewalls(measurements: &PreflightMeasurements) -> Vec<SuspectFirewall> {
    let source = |from: &str, to: &str| {
        let pair = measurements.pairs.iter().find(|pair| pair.from == from && pair.to == to);
        pair.and_then(PeerPortDialTest::source_for_firewall_rule)
    };
    let suspects = measurements.firewalls_by_server.iter().map(|(server, firewall)| {
        let connections = measurements.pairs.iter().filter_map(PeerPortDialTest::connection_firewall_may_block);
        SuspectFirewall {
            server: server.clone(),
            firewall: firewall.clone(),
            blocked_sources_and_ports: connections
                .filter(|(_, to, _)| to == server)
                .map(|(from, to, port)| (source(from, to), port))
                .collect(),
        }
    });
    suspects.filter(|suspect| !suspect.blocked_sources_and_ports.is_empty()).collect()
}

impl SuspectFirewall {
    /// The commands that make the new rules survive a reboot. `None` if they are not known.
    fn commands_to_keep_rules(&self) -> Option<Vec<String>> {
        match self.firewall {
            Firewall::Firewalld | Firewall::Ufw => Some(Vec::new()),
            Firewall::Iptables(SavedRules::NetfilterPersistent) => Some(vec!["netfilter-persistent save".to_owned()]),
            Firewall::Iptables(SavedRules::File(file)) => {
                let insert = |(source, port): &(Option<IpAddr>, u16)| {
                    let rule = iptables_rule(*source, *port);
                    let command = format!("sed -i -E '/^-A INPUT -j (DROP|REJECT)/i -A INPUT {rule}' {file}");
                    source.is_none_or(|source| source.is_ipv4()).then_some(command)
                };
                self.blocked_sources_and_ports.iter().map(insert).collect()
            }
            Firewall::Iptables(SavedRules::Unknown) | Firewall::Nftables(_) => None,
        }
    }
}

impl std::fmt::Display for SuspectFirewall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = match self.firewall {
            Firewall::Firewalld => "firewalld",
            Firewall::Ufw => "ufw",
            Firewall::Iptables(_) => "iptables",
            Firewall::Nftables(_) => "nftables",
        };
        writeln!(f, "Server {} filters connections with {name}. To open the port there, run as root:\n", self.server)?;
        for (source, port) in &self.blocked_sources_and_ports {
            writeln!(f, "  {}", self.firewall.open_port_command(*source, *port))?;
        }
        let commands_to_keep_rules = self.commands_to_keep_rules();
        for command in commands_to_keep_rules.iter().flatten() {
            writeln!(f, "  {command}")?;
        }
        if self.blocked_sources_and_ports.iter().any(|(source, _)| source.is_none()) {
            writeln!(
                f,
                "\nA command without a source opens the port for all addresses, because the source address of one server is unknown. The port accepts \
                 only the cluster's own keys."
            )?;
        }
        if commands_to_keep_rules.is_none() {
            writeln!(f, "\nAlso add this to the firewall rules that the server loads at boot.")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_cannot_inject_commands_into_the_advice() {
        assert!(Firewall::parse("nftables inet filter input").is_some());
        assert_eq!(Firewall::parse("iptables /etc/shadow"), Some(Firewall::Iptables(SavedRules::Unknown)));
        for hostile in
            ["nftables inet filter input;id", "nftables inet filter input accept", "nftables -f a b", "ufw; id"]
        {
            assert_eq!(Firewall::parse(hostile), None, "{hostile}");
        }
    }
}
