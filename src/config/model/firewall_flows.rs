//! The connections that a cluster needs, as data for firewalls.

use std::collections::BTreeMap;

use crate::config::declare::{attributes, object};
use crate::config::field::Field;
use crate::config::model::k3s::KUBERNETES_API_PORT;
use crate::config::model::server::{DEFAULT_CLIENT_PORT, DEFAULT_PEER_PORT};
use crate::config::schema::server::SERVER;
use crate::core::topology::k3s_address_translation::{K3S_ETCD_CLIENT_AND_PEER_PORTS, KUBELET_PORT, WIREGUARD_PORT};
use crate::core::topology::ssh_links::K3S_SSH_LINK_PORT;
use crate::core::topology::{IpOrDnsName, SSH_LINK_PORT};
use crate::plugin::codec::object_type_of_attributes;
use crate::plugin::schema::Type;
use crate::plugin::value::Value;

const SSH_PORT: i64 = 22;
/// flannel's default backend, which a cluster in one network has. Source:
/// <https://docs.k3s.io/installation/requirements>.
const VXLAN_PORT: i64 = 8472;
/// The address range of pods: k3s' default `cluster-cidr`.
const POD_CIDR: &str = "10.42.0.0/16";
/// The attribute that marks a node in `k3s_flows` as an agent, and so not a server of the cluster.
const K3S_AGENT_FLAG_ATTRIBUTE: &str = "agent";

/// A service that listens on a server.
pub(crate) struct ListeningService {
    /// The service's name, as a flow's `purpose` shows it.
    pub(crate) purpose_label: &'static str,
    protocol: &'static str,
    port: ServicePort,
}

enum ServicePort {
    /// A port that is the same on every server.
    Fixed(i64),
    /// The port is in this attribute of the server, or else is this default.
    FromServerAttributeOrDefault(Field<i64>, i64),
}

impl ServicePort {
    fn port_on_server(&self, server: &Value) -> Value {
        match self {
            Self::Fixed(port) => (*port).into(),
            Self::FromServerAttributeOrDefault(field, default) => match server.get(field) {
                Value::Null => (*default).into(),
                port => port.clone(),
            },
        }
    }
}

const fn tcp_service(purpose_label: &'static str, port: ServicePort) -> ListeningService {
    ListeningService {
        purpose_label,
        protocol: "tcp",
        port,
    }
}

pub(crate) const PEER_SERVICE: ListeningService = tcp_service(
    "peer",
    ServicePort::FromServerAttributeOrDefault(SERVER.peer_port(), DEFAULT_PEER_PORT),
);

/// The relay's SSH link service, to which `outbound_only` servers connect.
pub(crate) const SSH_LINK_SERVICE: ListeningService = tcp_service("link", ServicePort::Fixed(SSH_LINK_PORT as i64));

const K3S_SERVICES: [ListeningService; 6] = [
    tcp_service(
        SSH_LINK_SERVICE.purpose_label,
        ServicePort::Fixed(K3S_SSH_LINK_PORT as i64),
    ),
    tcp_service("client", ServicePort::Fixed(K3S_ETCD_CLIENT_AND_PEER_PORTS[0] as i64)),
    tcp_service("peer", ServicePort::Fixed(K3S_ETCD_CLIENT_AND_PEER_PORTS[1] as i64)),
    tcp_service("kubernetes", ServicePort::Fixed(KUBERNETES_API_PORT as i64)),
    tcp_service("kubelet", ServicePort::Fixed(KUBELET_PORT as i64)),
    ListeningService {
        purpose_label: "wireguard",
        protocol: "udp",
        port: ServicePort::Fixed(WIREGUARD_PORT as i64),
    },
];

/// The services of a node that its own pods connect to. They have separate purposes, since configurations index the
/// flows of one pair by purpose.
const NODE_SERVICES_USED_BY_PODS: [ListeningService; 2] = [
    tcp_service("pod-kubernetes", ServicePort::Fixed(KUBERNETES_API_PORT as i64)),
    tcp_service("pod-kubelet", ServicePort::Fixed(KUBELET_PORT as i64)),
];
/// The services that machines outside the cluster connect to.
pub(crate) const SERVICES_USED_FROM_OUTSIDE: [ListeningService; 3] = [
    tcp_service(
        "client",
        ServicePort::FromServerAttributeOrDefault(SERVER.client_port(), DEFAULT_CLIENT_PORT),
    ),
    tcp_service("kubernetes", ServicePort::Fixed(KUBERNETES_API_PORT as i64)),
    tcp_service(
        "ssh",
        ServicePort::FromServerAttributeOrDefault(SERVER.ssh().port(), SSH_PORT),
    ),
];

/// The source and destination of a firewall flow, without the service at the destination.
pub(crate) struct FlowEndpoints<'a> {
    pub(crate) source_name_and_server: (&'a str, &'a Value),
    pub(crate) destination_name_and_server: (&'a str, &'a Value),
    pub(crate) source_cidr: Value,
    pub(crate) destination_address: &'a Value,
}

impl FlowEndpoints<'_> {
    pub(crate) fn insert_flow_to_service(
        self,
        service: &ListeningService,
        source: &str,
        flows: &mut BTreeMap<String, Value>,
    ) {
        let key = format!(
            "{} {} from {source}",
            self.destination_name_and_server.0, service.purpose_label
        );
        let flow = object!(FLOW {
            from: self.source_name_and_server.0,
            from_network: self.source_name_and_server.1.get(SERVER.network()).clone(),
            to: self.destination_name_and_server.0,
            to_network: self.destination_name_and_server.1.get(SERVER.network()).clone(),
            source_cidr: self.source_cidr,
            address: self.destination_address.clone(),
            port: service.port.port_on_server(self.destination_name_and_server.1),
            protocol: service.protocol,
            purpose: service.purpose_label
        });
        flows.insert(key, flow);
    }
}

pub(crate) fn flow_map_terraform_type() -> Type {
    Type::Map(Box::new(object_type_of_attributes(&FLOW.attributes())))
}

/// The flows from every server to these services on every other server, as a Terraform map.
pub(crate) fn flows_between_servers(
    servers: &BTreeMap<String, Value>,
    services: &[ListeningService],
) -> Result<Value, String> {
    let mut flows = BTreeMap::new();
    for (to, server) in servers {
        for (from, other) in servers.iter().filter(|(from, _)| *from != to) {
            let same = server.get(SERVER.network()) == other.get(SERVER.network());
            let destination_address = server.get(if same {
                SERVER.private_address()
            } else {
                SERVER.public_address()
            });
            let Some(sources) = source_addresses(other, same) else {
                return Ok(Value::Unknown);
            };
            for (index, source) in sources.into_iter().enumerate() {
                let name = match index {
                    0 => from.clone(),
                    _ => format!("{from} ({})", index + 1),
                };
                // Other networks do not connect to an `outbound_only` server. It connects to the servers that can be
                // reached.
                let by_link = !same && is_outbound_only(server);
                let keeps =
                    is_outbound_only(other) && !is_outbound_only(server) && has_peers_in_other_networks(servers, other);
                let services = services.iter().filter(|service| {
                    if service.purpose_label == SSH_LINK_SERVICE.purpose_label {
                        keeps
                    } else {
                        !by_link
                    }
                });
                for service in services {
                    let flow = FlowEndpoints {
                        source_name_and_server: (from, other),
                        destination_name_and_server: (to, server),
                        source_cidr: match source.is_null() && is_outbound_only(other) {
                            true => "0.0.0.0/0".into(),
                            false => single_address_cidr(source)?,
                        },
                        destination_address,
                    };
                    flow.insert_flow_to_service(service, &name, &mut flows);
                }
            }
        }
    }
    Ok(Value::Map(flows))
}

/// The flows between the nodes of a k3s cluster, and those from each node's own pods. `remote_agents` is the cluster's,
/// if the caller gave it.
pub(crate) fn flows_between_k3s_nodes(
    nodes: &BTreeMap<String, Value>,
    remote_agents: Option<bool>,
) -> Result<Value, String> {
    let share_network = |with_agents: bool| {
        let counted = nodes
            .values()
            .filter(|node| with_agents || *node.entry(K3S_AGENT_FLAG_ATTRIBUTE) != Value::from(true));
        let networks: Vec<&Value> = counted.map(|node| node.get(SERVER.network())).collect();
        networks.windows(2).all(|pair| pair.first() == pair.last())
    };
    if remote_agents == Some(false) && share_network(false) && !share_network(true) {
        return Err("an agent is in a different network than the servers, but remote_agents is false: set it to true in the options of this function \
            call and in etcd_k3s_cluster".into());
    }
    let is_one_network = share_network(true) && remote_agents != Some(true);
    let vxlan = ListeningService {
        purpose_label: "vxlan",
        protocol: "udp",
        port: ServicePort::Fixed(VXLAN_PORT),
    };
    let services: Vec<ListeningService> = K3S_SERVICES
        .into_iter()
        .chain(is_one_network.then_some(vxlan))
        .collect();
    let is_known = nodes
        .values()
        .all(|node| !node.entry(K3S_AGENT_FLAG_ATTRIBUTE).is_unknown());
    let (Value::Map(mut flows), true) = (flows_between_servers(nodes, &services)?, is_known) else {
        return Ok(Value::Unknown);
    };
    let is_agent = |name: &str| {
        nodes
            .get(name)
            .is_some_and(|node| *node.entry(K3S_AGENT_FLAG_ATTRIBUTE) == Value::from(true))
    };
    for (to, node) in nodes {
        for service in &NODE_SERVICES_USED_BY_PODS {
            let flow = FlowEndpoints {
                source_name_and_server: (to, node),
                destination_name_and_server: (to, node),
                source_cidr: POD_CIDR.into(),
                destination_address: node.get(SERVER.private_address()),
            };
            flow.insert_flow_to_service(service, to, &mut flows);
        }
        // An agent has no translation: across networks it dials public addresses, also those of its own network.
        let is_near = |(from, other): &(&String, &Value)| {
            let has_public = [node, *other]
                .iter()
                .all(|one| !one.get(SERVER.public_address()).is_null());
            let same = other.get(SERVER.network()) == node.get(SERVER.network());
            *from != to && same && has_public && !is_one_network && (is_agent(from) || is_agent(to))
        };
        for (from, other) in nodes.iter().filter(is_near) {
            for service in services
                .iter()
                .filter(|service| service.purpose_label != SSH_LINK_SERVICE.purpose_label)
            {
                let flow = FlowEndpoints {
                    source_name_and_server: (from, other),
                    destination_name_and_server: (to, node),
                    source_cidr: single_address_cidr(other.get(SERVER.public_address()))?,
                    destination_address: node.get(SERVER.public_address()),
                };
                flow.insert_flow_to_service(service, &format!("{from} (public)"), &mut flows);
            }
        }
    }
    flows.retain(|_, flow| {
        let [from, to] = [FLOW.from(), FLOW.to()].map(|end| flow.known(end).is_some_and(is_agent));
        // Across networks, etcd uses the links of an `outbound_only` server. It has no pods that would dial a kubelet.
        let source = flow.known(FLOW.from()).and_then(|name| nodes.get(name));
        let is_linked =
            source.is_some_and(is_outbound_only) && flow.get(FLOW.from_network()) != flow.get(FLOW.to_network());
        match flow.known(FLOW.purpose()) {
            Some("client" | "peer" | "kubelet") if is_linked => false,
            Some("client" | "peer" | "link") => !from && !to,
            Some("kubernetes" | "pod-kubernetes") => !to,
            _ => true,
        }
    });
    Ok(Value::Map(flows))
}

pub(crate) fn is_outbound_only(server: &Value) -> bool {
    server.known(SERVER.outbound_only()) == Some(true)
}

/// Whether any of `servers` is in a different network than `server`.
fn has_peers_in_other_networks(servers: &BTreeMap<String, Value>, server: &Value) -> bool {
    servers
        .values()
        .any(|other| other.get(SERVER.network()) != server.get(SERVER.network()))
}

/// The addresses that a server's connections come from. `None` if it is not known how many there are.
fn source_addresses(server: &Value, same_network: bool) -> Option<Vec<&Value>> {
    if same_network {
        return Some(vec![server.get(SERVER.private_address())]);
    }
    match server.get(SERVER.egress_addresses()) {
        Value::Unknown => None,
        Value::List(egress) if !egress.is_empty() => Some(egress.iter().collect()),
        // Carriers change the addresses of their customers.
        _ if is_outbound_only(server) && server.get(SERVER.public_address()).is_null() => Some(vec![&Value::Null]),
        _ => Some(vec![server.get(SERVER.public_address())]),
    }
}

/// The CIDR range that holds just this address, or `0.0.0.0/0` for a DNS name.
fn single_address_cidr(address: &Value) -> Result<Value, String> {
    let Some(text) = address.as_str() else {
        return Ok(address.clone());
    };
    let address: IpOrDnsName = text.parse()?;
    // The address behind a name changes.
    let Some(address) = address.to_canonical().ip() else {
        return Ok("0.0.0.0/0".into());
    };
    let bits = if address.is_ipv4() { 32 } else { 128 };
    Ok(format!("{address}/{bits}").into())
}

attributes! {
    /// A firewall flow as the provider's functions return it to Terraform.
    pub(crate) struct FirewallFlowModel as FLOW {
        from: String,
        from_network: String,
        to: String,
        to_network: String,
        source_cidr: String,
        address: String,
        protocol: String,
        purpose: String,
        port: i64,
    }
}
