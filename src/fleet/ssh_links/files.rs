//! The files and services that links consist of, and the keys in them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use crate::core::topology::ssh_links::{SshLinksOfServer, SshRelayConnection, ssh_link_loopback_endpoint};
use crate::core::topology::{Server, ServerName};
use crate::host::FileToWrite;
use crate::host::sandbox::Sandbox;
use crate::host::unit_file_builder::{self, NETWORK_ONLINE_TARGET, RestartPolicy, StartedWhen, unit_path};

/// The directory on a server with the keys and settings of SSH links.
pub(super) const SSH_LINKS_CONFIG_DIR: &str = "/etc/etcd-links";

#[derive(Clone, Debug, Default)]
pub(super) struct ReportedSshLinkKeys {
    /// The server's public keys for opening links: the one in use and, during a rotation, the next one.
    pub own_client_public_keys: Vec<String>,
    pub own_host_public_keys: Vec<String>,
    /// The keys of other servers that this one already trusts, by key file and server name.
    pub trusted_keys_by_file_and_server: BTreeMap<(SshTrustFile, String), Vec<String>>,
    pub missing_required_command: Option<String>,
    /// Another process that already listens at the relay port, if there is one.
    pub other_process_on_relay_port: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SshTrustFile {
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
pub(super) fn parse_keys_by_server(text: &str, kind: SshTrustFile) -> BTreeMap<(SshTrustFile, String), Vec<String>> {
    let keys = text.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (name, key) = match (kind, fields.as_slice()) {
            (SshTrustFile::AuthorizedKeys, [.., algorithm, key, name])
            | (SshTrustFile::KnownHosts, [name, algorithm, key]) => (*name, format!("{algorithm} {key}")),
            _ => return None,
        };
        Some(((kind, ServerName::parse(name).ok()?.to_string()), parse_ed25519_public_key(&key)?))
    });
    let mut keys_by_server: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for (owner, key) in keys {
        keys_by_server.entry(owner).or_default().push(key);
    }
    keys_by_server
}

/// A systemd service that opens or accepts SSH links.
pub(super) struct SshLinkServiceUnit {
    pub name: String,
    description: String,
    script_arguments: String,
}

impl SshLinkServiceUnit {
    pub(super) fn unit_file(&self, cluster: &str) -> FileToWrite {
        FileToWrite::owned_by_root(unit_path(&self.name), 0o644, self.render(cluster))
    }

    fn render(&self, cluster: &str) -> String {
        unit_file_builder::Unit::service(&self.description, StartedWhen::Forked)
            .with_short_header_comment()
            .after(&[NETWORK_ONLINE_TARGET])
            .wants(&[NETWORK_ONLINE_TARGET])
            .without_start_limit()
            .user("etcd-link")
            .exec_start(format!("/bin/sh {SSH_LINKS_CONFIG_DIR}/{cluster}/run {}", self.script_arguments))
            .reload_by_sighup()
            .restart(RestartPolicy::Always, "1")
            .sandbox(&Sandbox::default())
            .start_at_boot()
            .to_string()
    }
}

/// The link services that one server needs.
pub(super) fn ssh_link_units_for_server(
    cluster: &str,
    links: &SshLinksOfServer,
    server: &Server,
) -> Vec<SshLinkServiceUnit> {
    let route = |relay: &ServerName, SshRelayConnection { relay_endpoint, forwards }: &SshRelayConnection| {
        let forwards: Vec<String> = forwards.iter().map(|(listen, to)| format!("{listen}:{to}")).collect();
        format!(" {relay},{},{},{}", relay_endpoint.address, relay_endpoint.port, forwards.join("+"))
    };
    let ssh = server
        .forwarded_sshd_port_on_relay()
        .map(|port| format!(" {}:[{}]", ssh_link_loopback_endpoint(port), server.private_address.to_canonical()))
        .unwrap_or_default();
    let mut units = Vec::new();
    if !links.accepted_servers_with_permissions.is_empty() {
        units.push(SshLinkServiceUnit {
            name: format!("etcd-links@{cluster}.service"),
            description: format!("Takes links of the etcd cluster {cluster}"),
            script_arguments: "serve".to_owned(),
        });
    }
    for (relay, relay_route) in &links.connections_to_relays {
        units.push(SshLinkServiceUnit {
            name: link_to_relay_unit_name(cluster, relay.as_str()),
            description: format!("Link of the etcd cluster {cluster} to {relay}"),
            script_arguments: format!("keep{}{ssh}", route(relay, relay_route)),
        });
    }
    for (peer, routes) in &links.peers_reached_via_relays {
        let routes: String = routes.iter().map(|(relay, connection)| route(relay, connection)).collect();
        units.push(SshLinkServiceUnit {
            name: link_to_peer_unit_name(cluster, peer.as_str()),
            description: format!("Way of the etcd cluster {cluster} to {peer}"),
            script_arguments: format!("reach{routes}"),
        });
    }
    units
}

pub(super) fn link_to_relay_unit_name(cluster: &str, relay: &str) -> String {
    format!("etcd-link-{relay}@{cluster}.service")
}

pub(super) fn link_to_peer_unit_name(cluster: &str, peer: &str) -> String {
    format!("etcd-reach-{peer}@{cluster}.service")
}

/// The settings of a relay's sshd. It does not run as root, and allows only the forwarding that links need.
pub(super) fn render_relay_sshd_config(cluster: &str, port: u16, links: &SshLinksOfServer) -> String {
    // Either all servers that open links may connect to others, or none: see the test.
    let targets: BTreeSet<String> = links
        .accepted_servers_with_permissions
        .values()
        .flat_map(|permissions| permissions.allowed_connect_targets.iter().map(ToString::to_string))
        .collect();
    let targets = match targets.is_empty() {
        true => "none".to_owned(),
        false => targets.into_iter().collect::<Vec<_>>().join(" "),
    };
    format!(
        "# Managed by Terraform.\nPort {port}\nHostKey {SSH_LINKS_CONFIG_DIR}/{cluster}/host_key\nAuthorizedKeysFile {SSH_LINKS_CONFIG_DIR}/{cluster}/authorized_keys\n\
         AllowUsers etcd-link\nAuthenticationMethods publickey\nPasswordAuthentication no\nKbdInteractiveAuthentication no\nUsePAM no\n\
         PermitTTY no\nPermitUserRC no\nForceCommand /bin/false\nX11Forwarding no\nAllowAgentForwarding no\nAllowStreamLocalForwarding no\n\
         AllowTcpForwarding yes\nGatewayPorts no\nPermitOpen {targets}\nClientAliveInterval 1\nClientAliveCountMax 5\nLoginGraceTime 20\n\
         PidFile none\nUseDNS no\n"
    )
}

/// The text of a relay's `authorized_keys`: the keys that it accepts, each with its permissions.
pub(super) fn render_relay_authorized_keys(links: &SshLinksOfServer, key: impl Fn(&str) -> Vec<String>) -> String {
    links.accepted_servers_with_permissions.iter().fold(String::new(), |mut text, (name, permissions)| {
        for key in key(name.as_str()) {
            text.push_str("restrict,port-forwarding");
            for port in &permissions.allowed_listen_ports {
                let _ = write!(text, ",permitlisten=\"{}\"", ssh_link_loopback_endpoint(*port));
            }
            for target in &permissions.allowed_connect_targets {
                let _ = write!(text, ",permitopen=\"{target}\"");
            }
            let _ = writeln!(text, " {key} {name}");
        }
        text
    })
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::service_unit::assert_exposure_at_most;

    #[test]
    fn systemd_rates_a_link_service_as_well_sandboxed() {
        let unit = SshLinkServiceUnit {
            name: "etcd-links@main.service".to_owned(),
            description: "Takes links of the etcd cluster main".to_owned(),
            script_arguments: "serve".to_owned(),
        };
        assert_exposure_at_most(1.9, &unit.render("main"));
        insta::assert_snapshot!("unit", unit.render("main") + "(end)");
    }
}
