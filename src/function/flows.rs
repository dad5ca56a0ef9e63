//! Connections as data, for firewalls: `peer_flows`, `k3s_flows` and `access_flows`.
//!
//! A plan knows the keys of these maps before any machine exists, since they are made of names alone. An address may come later.

use std::collections::BTreeMap;

use super::{servers_parameter, topology, wrong};
use crate::plugin::block::{Function, FunctionError, Parameter};
use crate::plugin::schema::Type;
use crate::plugin::value::Value;
use crate::shared::k3s::API_PORT;
use crate::shared::model::server::{CLIENT_PORT, PEER_PORT};
use crate::topology::translation::ETCD_PORTS;
use crate::topology::{Address, LINK_PORT};

/// SSH's own port.
const SSH_PORT: i64 = 22;
/// The kubelet's port, and that of flannel's WireGuard. Source: <https://docs.k3s.io/installation/requirements>.
const KUBELET_PORT: i64 = 10250;
const WIREGUARD_PORT: i64 = 51820;

/// What listens on a server.
struct Service {
    /// The word for it in a flow's `purpose`.
    purpose: &'static str,
    protocol: &'static str,
    port: Port,
}

/// Where it listens.
enum Port {
    /// The same port on every server.
    Fixed(i64),
    /// An attribute of the server, with its default.
    Of(&'static [&'static str], i64),
}

impl Port {
    fn on(&self, server: &Value) -> Value {
        match self {
            Self::Fixed(port) => (*port).into(),
            Self::Of(names, default) => match server.at(names) {
                Value::Null => (*default).into(),
                port => port.clone(),
            },
        }
    }
}

const fn tcp(purpose: &'static str, port: Port) -> Service {
    Service {
        purpose,
        protocol: "tcp",
        port,
    }
}

const PEER: Service = tcp("peer", Port::Of(&["peer_port"], PEER_PORT));

/// The service to which servers that are `outbound_only` connect.
const LINK: Service = tcp("link", Port::Fixed(LINK_PORT as i64));

const K3S: [Service; 5] = [
    tcp("client", Port::Fixed(ETCD_PORTS[0] as i64)),
    tcp("peer", Port::Fixed(ETCD_PORTS[1] as i64)),
    tcp("kubernetes", Port::Fixed(API_PORT as i64)),
    tcp("kubelet", Port::Fixed(KUBELET_PORT)),
    Service {
        purpose: "wireguard",
        protocol: "udp",
        port: Port::Fixed(WIREGUARD_PORT),
    },
];

/// What others than the servers connect to.
const ACCESS: [Service; 3] = [
    tcp("client", Port::Of(&["client_port"], CLIENT_PORT)),
    tcp("kubernetes", Port::Fixed(API_PORT as i64)),
    tcp("ssh", Port::Of(&["ssh", "port"], SSH_PORT)),
];

/// `peer_flows(servers)`.
pub struct PeerFlows;

/// `k3s_flows(servers)`.
pub struct K3sFlows;

/// `access_flows(servers, sources)`.
pub struct AccessFlows;

impl Function for PeerFlows {
    fn name(&self) -> &'static str {
        "peer_flows"
    }

    fn summary(&self) -> &'static str {
        "The connections between the servers of a cluster, for firewalls"
    }

    fn description(&self) -> &'static str {
        "Returns a map with one entry for each connection that the members need. A plan knows its keys before any machine exists, so \
         `for_each` of a firewall rule can take it."
    }

    fn parameters(&self) -> Vec<Parameter> {
        vec![planned_servers()]
    }

    fn returns(&self) -> Type {
        flows_type()
    }

    fn call(&self, arguments: &[Value]) -> Result<Value, FunctionError> {
        between(arguments, &[PEER])
    }
}

impl Function for K3sFlows {
    fn name(&self) -> &'static str {
        "k3s_flows"
    }

    fn summary(&self) -> &'static str {
        "The connections between the servers of a k3s cluster, for firewalls"
    }

    fn description(&self) -> &'static str {
        "Returns the same as `peer_flows`, for the servers of an `etcd_k3s_cluster`: etcd, the Kubernetes API, the kubelet, and flannel's \
         WireGuard."
    }

    fn parameters(&self) -> Vec<Parameter> {
        vec![planned_servers()]
    }

    fn returns(&self) -> Type {
        flows_type()
    }

    fn call(&self, arguments: &[Value]) -> Result<Value, FunctionError> {
        between(arguments, &K3S)
    }
}

impl Function for AccessFlows {
    fn name(&self) -> &'static str {
        "access_flows"
    }

    fn summary(&self) -> &'static str {
        "The connections of clients and of SSH to the servers, for firewalls"
    }

    fn description(&self) -> &'static str {
        "Returns a map with one entry for each server and each address range that may connect to it. `peer_flows` has the connections \
         between the servers."
    }

    fn parameters(&self) -> Vec<Parameter> {
        vec![
            planned_servers(),
            Parameter {
                name: "sources",
                r#type: Type::Map(Box::new(Type::Map(Box::new(Type::String)))),
                description: "The address ranges that may connect, by purpose and name. The purposes are `ssh`, `client` and `kubernetes`.",
                may_be_unknown: true,
            },
        ]
    }

    fn returns(&self) -> Type {
        flows_type()
    }

    fn call(&self, arguments: &[Value]) -> Result<Value, FunctionError> {
        let [servers, sources] = arguments else {
            return Err(wrong(0, "two arguments are needed: servers and sources".into()));
        };
        let Some(servers) = checked(servers)? else {
            return Ok(Value::Unknown);
        };
        let Some(sources) = sources.as_map() else {
            return Ok(Value::Unknown);
        };
        let mut flows = BTreeMap::new();
        for (purpose, ranges) in sources {
            let Some(service) = ACCESS.iter().find(|service| service.purpose == purpose) else {
                let known: Vec<&str> = ACCESS.iter().map(|service| service.purpose).collect();
                let message = format!("{purpose:?} is no purpose: use one of {}", known.join(", "));
                return Err(wrong(1, message));
            };
            let Some(ranges) = ranges.as_map() else {
                return Ok(Value::Unknown);
            };
            for (to, server) in servers {
                for (source, range) in ranges {
                    let address = match server.get("public_address") {
                        Value::Null => server.get("private_address"),
                        public => public,
                    };
                    let flow = Flow {
                        from: (source, &Value::Null),
                        to: (to, server),
                        source_cidr: range.clone(),
                        address,
                    };
                    flow.add(service, source, &mut flows);
                }
            }
        }
        Ok(Value::Map(flows))
    }
}

/// One connection, without what listens at its end.
struct Flow<'a> {
    from: (&'a str, &'a Value),
    to: (&'a str, &'a Value),
    source_cidr: Value,
    address: &'a Value,
}

impl Flow<'_> {
    fn add(self, service: &Service, source: &str, flows: &mut BTreeMap<String, Value>) {
        let key = format!("{} {} from {source}", self.to.0, service.purpose);
        let flow = Value::object([
            ("from", self.from.0.into()),
            ("from_network", self.from.1.get("network").clone()),
            ("to", self.to.0.into()),
            ("to_network", self.to.1.get("network").clone()),
            ("source_cidr", self.source_cidr),
            ("address", self.address.clone()),
            ("port", service.port.on(self.to.1)),
            ("protocol", service.protocol.into()),
            ("purpose", service.purpose.into()),
        ]);
        flows.insert(key, flow);
    }
}

/// The servers before all of their addresses are known.
fn planned_servers() -> Parameter {
    Parameter {
        may_be_unknown: true,
        ..servers_parameter()
    }
}

fn flows_type() -> Type {
    let text = [
        "from",
        "from_network",
        "to",
        "to_network",
        "source_cidr",
        "address",
        "protocol",
        "purpose",
    ];
    let mut attributes: BTreeMap<String, Type> = text.map(|name| (name.to_owned(), Type::String)).into();
    attributes.insert("port".into(), Type::Number);
    Type::Map(Box::new(Type::Object(attributes)))
}

/// Every server connects to every other one.
fn between(arguments: &[Value], services: &[Service]) -> Result<Value, FunctionError> {
    let [servers] = arguments else {
        return Err(wrong(0, "one argument is needed: servers".into()));
    };
    let Some(servers) = checked(servers)? else {
        return Ok(Value::Unknown);
    };
    let mut flows = BTreeMap::new();
    for (to, server) in servers {
        for (from, other) in servers.iter().filter(|(from, _)| *from != to) {
            let same = server.get("network") == other.get("network");
            let address = server.get(if same { "private_address" } else { "public_address" });
            let Some(sources) = sources(other, same) else {
                return Ok(Value::Unknown);
            };
            for (index, source) in sources.into_iter().enumerate() {
                let name = match index {
                    0 => from.clone(),
                    _ => format!("{from} ({})", index + 1),
                };
                // Other networks do not connect to an `outbound_only` server. It connects to the servers that can be reached.
                let by_link = !same && is_outbound_only(server);
                let keeps = is_outbound_only(other) && !is_outbound_only(server) && needs_link(servers, other);
                let services = services.iter().filter(|_| !by_link);
                for service in services.chain(keeps.then_some(&LINK)) {
                    let flow = Flow {
                        from: (from, other),
                        to: (to, server),
                        source_cidr: match source.is_null() && is_outbound_only(other) {
                            true => "0.0.0.0/0".into(),
                            false => cidr(source)?,
                        },
                        address,
                    };
                    flow.add(service, &name, &mut flows);
                }
            }
        }
    }
    Ok(Value::Map(flows))
}

fn is_outbound_only(server: &Value) -> bool {
    server.get("outbound_only").as_bool() == Some(true)
}

/// Whether there are servers in other networks than this one's.
fn needs_link(servers: &BTreeMap<String, Value>, server: &Value) -> bool {
    servers
        .values()
        .any(|other| other.get("network") != server.get("network"))
}

/// The addresses that a server's connections come from. `None` if it is not known how many there are.
fn sources(server: &Value, same_network: bool) -> Option<Vec<&Value>> {
    if same_network {
        return Some(vec![server.get("private_address")]);
    }
    match server.get("egress_addresses") {
        Value::Unknown => None,
        Value::List(egress) if !egress.is_empty() => Some(egress.iter().collect()),
        // Carriers change the addresses of their customers.
        _ if is_outbound_only(server) && server.get("public_address").is_null() => Some(vec![&Value::Null]),
        _ => Some(vec![server.get("public_address")]),
    }
}

/// The range of one address.
fn cidr(address: &Value) -> Result<Value, FunctionError> {
    let Some(text) = address.as_str() else {
        return Ok(address.clone());
    };
    let address: Address = text.parse().map_err(|problem| wrong(0, problem))?;
    // The address behind a name changes.
    let Some(address) = address.canonical().ip() else {
        return Ok("0.0.0.0/0".into());
    };
    let bits = if address.is_ipv4() { 32 } else { 128 };
    Ok(format!("{address}/{bits}").into())
}

/// The servers by name, if their networks are known. What else is known of them is checked as a cluster's servers are.
fn checked(servers: &Value) -> Result<Option<&BTreeMap<String, Value>>, FunctionError> {
    if servers.is_unknown() {
        return Ok(None);
    }
    let entries = servers.as_map().into_iter().flatten();
    if entries.map(|(_, server)| server).any(Value::is_unknown) {
        return Ok(None);
    }
    topology(servers)?;
    let Some(entries) = servers.as_map() else {
        return Ok(None);
    };
    if entries.values().any(|server| server.get("network").is_unknown()) {
        return Ok(None);
    }
    for (name, server) in entries {
        let elsewhere = entries
            .iter()
            .find(|(_, other)| other.get("network") != server.get("network"));
        if let (Some((viewer, _)), Value::Null, false) =
            (elsewhere, server.get("public_address"), is_outbound_only(server))
        {
            let message = format!("the server {name:?} has no public_address, and {viewer} is in another network");
            return Err(wrong(0, message));
        }
    }
    Ok(Some(entries))
}

#[cfg(test)]
mod tests;
