//! The files and services that links consist of, and the keys in them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use crate::core::topology::links::{RelayConnection, ServerLinks, link_local_end};
use crate::core::topology::{Server, ServerName};
use crate::host::FileSpec;
use crate::host::sandbox::Sandbox;
use crate::host::unit::{self, NETWORK_ONLINE_TARGET, RestartPolicy, StartedWhen, unit_path};

/// The directory on a server with the keys and settings of SSH links.
pub(super) const LINKS_DIR: &str = "/etc/etcd-links";

#[derive(Clone, Debug, Default)]
pub(super) struct ReportedLinkKeys {
    /// The server's public keys for opening links: the one in use and, during a rotation, the next one.
    pub client_keys: Vec<String>,
    pub host_keys: Vec<String>,
    /// The keys of other servers that this one already trusts, by key file and server name.
    pub trusted_keys: BTreeMap<(TrustFile, String), Vec<String>>,
    pub missing_command: Option<String>,
    /// Another process that already listens at the relay port, if there is one.
    pub port_holder: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TrustFile {
    AuthorizedKeys,
    KnownHosts,
}

/// Validates and normalizes an `ssh-ed25519` public key, the only kind that links use. `None` for any other text.
pub(super) fn parse_ed25519_public_key(text: &str) -> Option<String> {
    let base64 = text.trim().strip_prefix("ssh-ed25519 ")?;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte);
    (base64.len() == 68 && base64.bytes().all(plain)).then(|| format!("ssh-ed25519 {base64}"))
}

/// Parses `authorized_keys` or `known_hosts` into keys by server name. The name is a line's last field in
/// `authorized_keys`, and its first in `known_hosts`.
pub(super) fn parse_keys_by_server(text: &str, kind: TrustFile) -> BTreeMap<(TrustFile, String), Vec<String>> {
    let keys = text.lines().filter_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (name, key) = match (kind, words.as_slice()) {
            (TrustFile::AuthorizedKeys, [.., of, key, name]) | (TrustFile::KnownHosts, [name, of, key]) => {
                (*name, format!("{of} {key}"))
            }
            _ => return None,
        };
        Some((
            (kind, ServerName::parse(name).ok()?.to_string()),
            parse_ed25519_public_key(&key)?,
        ))
    });
    let mut all: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for (of, key) in keys {
        all.entry(of).or_default().push(key);
    }
    all
}

/// A systemd service that opens or accepts SSH links.
pub(super) struct LinkUnit {
    pub name: String,
    description: String,
    script_arguments: String,
}

impl LinkUnit {
    pub(super) fn unit_file(&self, cluster: &str) -> FileSpec {
        FileSpec::owned_by_root(unit_path(&self.name), 0o644, self.render(cluster))
    }

    fn render(&self, cluster: &str) -> String {
        unit::Unit::service(&self.description, StartedWhen::Forked)
            .with_short_header()
            .after(&[NETWORK_ONLINE_TARGET])
            .wants(&[NETWORK_ONLINE_TARGET])
            .without_start_limit()
            .user("etcd-link")
            .exec_start(format!("/bin/sh {LINKS_DIR}/{cluster}/run {}", self.script_arguments))
            .reload_by_signal()
            .restart(RestartPolicy::Always, "1")
            .sandbox(&Sandbox::default())
            .start_at_boot()
            .to_string()
    }
}

/// The link services that one server needs.
pub(super) fn link_units(cluster: &str, links: &ServerLinks, server: &Server) -> Vec<LinkUnit> {
    let route = |relay: &ServerName,
                 RelayConnection {
                     relay_endpoint,
                     forwards,
                 }: &RelayConnection| {
        let forwards: Vec<String> = forwards.iter().map(|(listen, to)| format!("{listen}:{to}")).collect();
        format!(
            " {relay},{},{},{}",
            relay_endpoint.address,
            relay_endpoint.port,
            forwards.join("+")
        )
    };
    let ssh = server
        .ssh_port_on_relay()
        .map(|port| format!(" {}:[{}]", link_local_end(port), server.private_address.to_canonical()))
        .unwrap_or_default();
    let mut units = Vec::new();
    if !links.accepted_from.is_empty() {
        units.push(LinkUnit {
            name: format!("etcd-links@{cluster}.service"),
            description: format!("Takes links of the etcd cluster {cluster}"),
            script_arguments: "serve".to_owned(),
        });
    }
    for (relay, relay_route) in &links.opened_to_relays {
        units.push(LinkUnit {
            name: relay_link_unit_name(cluster, relay.as_str()),
            description: format!("Link of the etcd cluster {cluster} to {relay}"),
            script_arguments: format!("keep{}{ssh}", route(relay, relay_route)),
        });
    }
    for (peer, routes) in &links.peers_via_relays {
        let routes: String = routes.iter().map(|(relay, one)| route(relay, one)).collect();
        units.push(LinkUnit {
            name: peer_route_unit_name(cluster, peer.as_str()),
            description: format!("Way of the etcd cluster {cluster} to {peer}"),
            script_arguments: format!("reach{routes}"),
        });
    }
    units
}

pub(super) fn relay_link_unit_name(cluster: &str, relay: &str) -> String {
    format!("etcd-link-{relay}@{cluster}.service")
}

pub(super) fn peer_route_unit_name(cluster: &str, peer: &str) -> String {
    format!("etcd-reach-{peer}@{cluster}.service")
}

/// The settings of a relay's sshd. It does not run as root, and allows only the forwarding that links need.
pub(super) fn sshd_config(cluster: &str, port: u16, links: &ServerLinks) -> String {
    // Either all servers that open links may connect to others, or none: see the test.
    let open: BTreeSet<String> = links
        .accepted_from
        .values()
        .flat_map(|rights| rights.connect_targets.iter().map(ToString::to_string))
        .collect();
    let open = match open.is_empty() {
        true => "none".to_owned(),
        false => open.into_iter().collect::<Vec<_>>().join(" "),
    };
    format!(
        "# Managed by Terraform.\nPort {port}\nHostKey {LINKS_DIR}/{cluster}/host_key\nAuthorizedKeysFile {LINKS_DIR}/{cluster}/authorized_keys\n\
         AllowUsers etcd-link\nAuthenticationMethods publickey\nPasswordAuthentication no\nKbdInteractiveAuthentication no\nUsePAM no\n\
         PermitTTY no\nPermitUserRC no\nForceCommand /bin/false\nX11Forwarding no\nAllowAgentForwarding no\nAllowStreamLocalForwarding no\n\
         AllowTcpForwarding yes\nGatewayPorts no\nPermitOpen {open}\nClientAliveInterval 1\nClientAliveCountMax 5\nLoginGraceTime 20\n\
         PidFile none\nUseDNS no\n"
    )
}

/// The text of a relay's `authorized_keys`: the keys that it accepts, each with its permissions.
pub(super) fn authorized_keys(links: &ServerLinks, key: impl Fn(&str) -> Vec<String>) -> String {
    links
        .accepted_from
        .iter()
        .fold(String::new(), |mut text, (name, rights)| {
            for key in key(name.as_str()) {
                text.push_str("restrict,port-forwarding");
                for port in &rights.listen_ports {
                    let _ = write!(text, ",permitlisten=\"{}\"", link_local_end(*port));
                }
                for place in &rights.connect_targets {
                    let _ = write!(text, ",permitopen=\"{place}\"");
                }
                let _ = writeln!(text, " {key} {name}");
            }
            text
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::unit::assert_exposure_at_most;

    #[test]
    fn systemd_rates_a_link_service_as_well_sandboxed() {
        let unit = LinkUnit {
            name: "etcd-links@main.service".to_owned(),
            description: "Takes links of the etcd cluster main".to_owned(),
            script_arguments: "serve".to_owned(),
        };
        assert_exposure_at_most(1.9, &unit.render("main"));
        insta::assert_snapshot!("unit", unit.render("main") + "(end)");
    }
}
