//! A server's configuration, and its conversion for the topology.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::config::field::Field;
use crate::config::schema::server::SERVER;
pub use crate::config::schema::server::{DEFAULT_CLIENT_PORT, DEFAULT_PEER_PORT, ServerModel};
use crate::core::topology::{AddressField, IpOrDnsName, NetworkName, Server, ServerField, ServerName};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::Value;

impl ServerModel {
    /// The address to connect to by SSH, unless `ssh.host` overrides it.
    pub fn default_ssh_address(&self) -> &str {
        self.public_address.as_deref().unwrap_or(&self.private_address)
    }
}

/// The servers in both maps whose SSH host, port or bastion differs. Their old machines can be distinguished from the
/// new ones.
pub fn servers_with_changed_ssh_route(
    before: &BTreeMap<String, ServerModel>,
    after: &BTreeMap<String, ServerModel>,
) -> BTreeSet<String> {
    let route = |server: &ServerModel| {
        let ssh = server.ssh.clone().unwrap_or_default();
        let host = ssh.host.unwrap_or_else(|| server.default_ssh_address().to_owned());
        (host, ssh.port, ssh.bastion.map(|bastion| (bastion.host, bastion.port)))
    };
    let changed_servers =
        after.iter().filter(|(name, new)| before.get(*name).is_some_and(|old| route(old) != route(new)));
    changed_servers.map(|(name, _)| name.clone()).collect()
}

/// The attribute of a server that a topology error refers to.
pub fn attribute_for_topology_field(field: ServerField) -> Field {
    match field {
        ServerField::Name => SERVER.name().untyped(),
        ServerField::Address(AddressField::Private) => SERVER.private_address().untyped(),
        ServerField::Address(AddressField::Public) => SERVER.public_address().untyped(),
        ServerField::Address(AddressField::Egress(_)) => SERVER.egress_addresses().untyped(),
        ServerField::PeerPort => SERVER.peer_port().untyped(),
        ServerField::ClientPort => SERVER.client_port().untyped(),
        ServerField::OutboundOnly => SERVER.outbound_only().untyped(),
    }
}

/// The attributes that determine where a server is and which host key it presents.
pub fn address_and_host_key_attributes() -> [Field; 6] {
    [
        SERVER.private_address().untyped(),
        SERVER.public_address().untyped(),
        SERVER.ssh().host().untyped(),
        SERVER.ssh().port().untyped(),
        SERVER.ssh().bastion().host().untyped(),
        SERVER.ssh().host_key().untyped(),
    ]
}

/// Whether the planned server may be a different machine than the prior one: its addresses, SSH route, host key,
/// `instance_id` or `machine_revision` change.
pub fn may_be_another_machine(prior: &Value, planned: &Value) -> bool {
    let differs = |field: &Field| prior.get(field) != planned.get(field);
    let has_moved =
        address_and_host_key_attributes().iter().any(differs) || differs(&SERVER.machine_revision().untyped());
    !prior.is_null() && (has_moved || has_another_instance_id(prior, planned))
}

/// Whether `instance_id` changes, by which the user declares a new machine. Only adding or removing the ID does not
/// count.
pub fn has_another_instance_id(prior: &Value, planned: &Value) -> bool {
    let before = prior.get(SERVER.instance_id());
    let after = planned.get(SERVER.instance_id());
    !before.is_null() && !after.is_null() && before != after
}

/// Whether `outbound_only` or `ssh_link` changes, so that other networks start or stop reaching the server through an
/// SSH link.
pub fn ssh_link_settings_change(prior: &Value, planned: &Value) -> bool {
    let is_enabled = |server: &Value, field: &Field<bool>| server.known(field) == Some(true);
    let fields = [SERVER.outbound_only(), SERVER.ssh_link()];
    !prior.is_null() && fields.iter().any(|field| is_enabled(prior, field) != is_enabled(planned, field))
}

/// Whether two servers are known to be at the same location: the same SSH route, or the same private address in one
/// network.
pub fn share_ssh_route_or_private_address(server: &Value, other: &Value) -> bool {
    let shares = |field: Field<String>| server.known(field).is_some() && server.known(field) == other.known(field);
    let shares_route = known_ssh_route(server).is_some_and(|route| known_ssh_route(other) == Some(route));
    shares_route || (shares(SERVER.network()) && shares(SERVER.private_address()))
}

#[derive(PartialEq)]
struct SshRoute<'a> {
    host: &'a str,
    port: Option<i64>,
    bastion_host: Option<&'a str>,
}

/// How SSH reaches a server. `None` while a part of that is unknown.
fn known_ssh_route(server: &Value) -> Option<SshRoute<'_>> {
    let host = server.get(SERVER.ssh().host());
    let public_address = server.get(SERVER.public_address());
    let port = server.get(SERVER.ssh().port());
    let bastion_host = server.get(SERVER.ssh().bastion().host());
    if [host, public_address, port, bastion_host].into_iter().any(Value::is_unknown) {
        return None;
    }
    let private_address = server.known(SERVER.private_address());
    Some(SshRoute {
        host: host.as_str().or(public_address.as_str()).or(private_address)?,
        port: port.as_i64(),
        bastion_host: bastion_host.as_str(),
    })
}

/// A server's addresses as text for a message, in the syntax of the configuration.
pub fn describe_addresses(server: &ServerModel) -> String {
    let mut text = format!("private_address = \"{}\"", server.private_address);
    if let Some(public) = &server.public_address {
        text.push_str(&format!(", public_address = \"{public}\""));
    }
    if let Some(host) = server.ssh.as_ref().and_then(|ssh| ssh.host.as_ref()) {
        text.push_str(&format!(", ssh.host = \"{host}\""));
    }
    text
}

/// The planned `bastion_host_key` of a server that does not move: unknown if its bastion changes, and else the prior
/// value, even null, so that unrelated changes make nothing unknown.
pub fn planned_bastion_host_key(prior: &Value, planned: &Value) -> Value {
    let bastion = SERVER.ssh().bastion();
    if prior.get(bastion) == planned.get(bastion) {
        prior.get(SERVER.bastion_host_key()).clone()
    } else {
        Value::Unknown
    }
}

/// Converts a server's value, which may have unknowns, to the topology's [`Server`]. `None` if a needed value is
/// unknown or invalid; errors are reported on the attributes below `path`.
pub fn to_topology_server(server_value: &Value, path: &Path, diagnostics: &mut Diagnostics) -> Option<Server> {
    let mut parser = ServerFieldParser { server_value, path, diagnostics, all_known_and_valid: true };
    let name = parser.parse(SERVER.name(), ServerName::parse);
    let network = parser.parse(SERVER.network(), NetworkName::parse);
    let private_address = parser.parse(SERVER.private_address(), parse_address);
    let public_address = parser.parse(SERVER.public_address(), str::parse);
    let egress_addresses = parser.parse_addresses(SERVER.egress_addresses());
    let outbound_only = parser.parse_bool(SERVER.outbound_only());
    let ssh_link_forwards_own_sshd = parser.parse_bool(SERVER.ssh_link());
    let peer_port = parser.parse_port(SERVER.peer_port(), DEFAULT_PEER_PORT);
    let client_port = parser.parse_port(SERVER.client_port(), DEFAULT_CLIENT_PORT);
    if !parser.all_known_and_valid {
        return None;
    }
    Some(Server {
        name: name?,
        network: network?,
        private_address: private_address?,
        public_address,
        egress_addresses,
        outbound_only,
        ssh_link_forwards_own_sshd,
        peer_port: peer_port?,
        client_port: client_port?,
    })
}

fn parse_address(text: &str) -> Result<IpAddr, String> {
    text.parse().map_err(|_| {
        IpOrDnsName::suggest_correction(text).unwrap_or_else(|| format!("{text:?} is not an IPv4 or IPv6 address"))
    })
}

struct ServerFieldParser<'a> {
    server_value: &'a Value,
    path: &'a Path,
    diagnostics: &'a mut Diagnostics,
    all_known_and_valid: bool,
}

impl ServerFieldParser<'_> {
    fn parse<T, E: ToString>(&mut self, field: Field<String>, parse: impl Fn(&str) -> Result<T, E>) -> Option<T> {
        let value = self.server_value.get(field);
        self.all_known_and_valid &= !value.is_unknown();
        match parse(value.as_str()?) {
            Ok(parsed) => Some(parsed),
            Err(problem) => {
                self.report_error(self.path.join(field), problem.to_string());
                None
            }
        }
    }

    fn parse_addresses(&mut self, field: Field<Vec<Value>>) -> Vec<IpAddr> {
        let value = self.server_value.get(field);
        self.all_known_and_valid &= value.is_wholly_known();
        let mut addresses = Vec::new();
        for (position, item) in (0i64..).zip(value.as_list().unwrap_or_default()) {
            match item.as_str().map(parse_address) {
                Some(Ok(address)) => addresses.push(address),
                Some(Err(problem)) => self.report_error(self.path.join(field).index(position), problem),
                None => {}
            }
        }
        addresses
    }

    fn parse_bool(&mut self, field: Field<bool>) -> bool {
        let value = self.server_value.get(field);
        self.all_known_and_valid &= !value.is_unknown();
        value.as_bool() == Some(true)
    }

    fn parse_port(&mut self, field: Field<i64>, default: i64) -> Option<u16> {
        let value = self.server_value.get(field);
        self.all_known_and_valid &= !value.is_unknown();
        let number = match value {
            Value::Null => Some(default),
            Value::Unknown => return None,
            // Terraform's numbers may be fractions, or too large for an `i64`.
            number => number.as_i64(),
        };
        let port = number.and_then(|number| u16::try_from(number).ok()).filter(|port| *port > 0);
        if port.is_none() {
            let number = number.map_or("this number".to_owned(), |number| number.to_string());
            self.report_error(
                self.path.join(field),
                format!("{number} is not a port: it has to be between 1 and 65535"),
            );
        }
        port
    }

    fn report_error(&mut self, path: Path, problem: String) {
        self.all_known_and_valid = false;
        self.diagnostics.push(Diagnostic::error("Invalid server", problem).at(path));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_address_may_be_another_machine_but_a_new_user_is_not() {
        let server = |address: &str, user: &str| {
            Value::object([("private_address", address.into()), ("ssh", Value::object([("user", user.into())]))])
        };
        let before = server("10.0.0.1", "admin");
        assert!(may_be_another_machine(&before, &server("10.0.0.2", "admin")));
        assert!(!may_be_another_machine(&before, &server("10.0.0.1", "root")));
        assert!(!may_be_another_machine(&Value::Null, &before));
    }

    #[test]
    fn bastion_key_stays_in_the_plan_unless_the_bastion_changes() {
        let server = |bastion: Value, pinned: Value, port: i64| {
            Value::object([
                ("client_port", port.into()),
                ("ssh", Value::object([("bastion", bastion)])),
                ("bastion_host_key", pinned),
            ])
        };
        let door = |key: &str| Value::object([("host", "door".into()), ("host_key", key.into())]);
        let before = server(door("one"), "door one".into(), 2379);
        let same = server(door("one"), Value::Unknown, 2378);
        assert_eq!(planned_bastion_host_key(&before, &same), "door one".into());
        let other = server(door("two"), Value::Unknown, 2379);
        assert_eq!(planned_bastion_host_key(&before, &other), Value::Unknown);
        let none = server(Value::Null, Value::Null, 2379);
        assert_eq!(planned_bastion_host_key(&none, &server(Value::Null, Value::Unknown, 1)), Value::Null);
    }
}
