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
/// flannel's backend `vxlan`, which a cluster in one network may have. Source:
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
    ListeningService { purpose_label, protocol: "tcp", port }
}

pub(crate) const PEER_SERVICE: ListeningService =
    tcp_service("peer", ServicePort::FromServerAttributeOrDefault(SERVER.peer_port(), DEFAULT_PEER_PORT));

/// The relay's SSH link service, to which `outbound_only` servers connect.
pub(crate) const SSH_LINK_SERVICE: ListeningService = tcp_service("link", ServicePort::Fixed(SSH_LINK_PORT as i64));

const K3S_SERVICES: [ListeningService; 6] = [
    tcp_service(SSH_LINK_SERVICE.purpose_label, ServicePort::Fixed(K3S_SSH_LINK_PORT as i64)),
    tcp_service("client", ServicePort::Fixed(K3S_ETCD_CLIENT_AND_PEER_PORTS[0] as i64)),
    tcp_service("peer", ServicePort::Fixed(K3S_ETCD_CLIENT_AND_PEER_PORTS[1] as i64)),
    tcp_service("kubernetes", ServicePort::Fixed(KUBERNETES_API_PORT as i64)),
    tcp_service("kubelet", ServicePort::Fixed(KUBELET_PORT as i64)),
    ListeningService { purpose_label: "wireguard", protocol: "udp", port: ServicePort::Fixed(WIREGUARD_PORT as i64) },
];

/// The services of a node that its own pods connect to. They have separate purposes, since configurations index the
/// flows of one pair by purpose.
const NODE_SERVICES_USED_BY_PODS: [ListeningService; 2] = [
    tcp_service("pod-kubernetes", ServicePort::Fixed(KUBERNETES_API_PORT as i64)),
    tcp_service("pod-kubelet", ServicePort::Fixed(KUBELET_PORT as i64)),
];
/// The services that machines outside the cluster connect to.
pub(crate) const SERVICES_USED_FROM_OUTSIDE: [ListeningService; 3] = [
    tcp_service("client", ServicePort::FromServerAttributeOrDefault(SERVER.client_port(), DEFAULT_CLIENT_PORT)),
    tcp_service("kubernetes", ServicePort::Fixed(KUBERNETES_API_PORT as i64)),
    tcp_service("ssh", ServicePort::FromServerAttributeOrDefault(SERVER.ssh().port(), SSH_PORT)),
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
        source_label: &str,
        flows: &mut BTreeMap<String, Value>,
    ) {
        let (source_name, source_server) = self.source_name_and_server;
        let (destination_name, destination_server) = self.destination_name_and_server;
        let key = format!("{destination_name} {} from {source_label}", service.purpose_label);
        let flow = object!(FLOW {
            from: source_name,
            from_network: source_server.get(SERVER.network()).clone(),
            to: destination_name,
            to_network: destination_server.get(SERVER.network()).clone(),
            source_cidr: self.source_cidr,
            address: self.destination_address.clone(),
            port: service.port.port_on_server(destination_server),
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
    for (to, destination) in servers {
        for (from, source) in servers.iter().filter(|(from, _)| *from != to) {
            let same_network = destination.get(SERVER.network()) == source.get(SERVER.network());
            let destination_address =
                destination.get(if same_network { SERVER.private_address() } else { SERVER.public_address() });
            let Some(addresses) = source_addresses(source, same_network) else {
                return Ok(Value::Unknown);
            };
            for (index, address) in addresses.into_iter().enumerate() {
                let source_label = match index {
                    0 => from.clone(),
                    _ => format!("{from} ({})", index + 1),
                };
                for service in services.iter().filter(|service| connects_to(source, destination, service, servers)) {
                    let flow = FlowEndpoints {
                        source_name_and_server: (from, source),
                        destination_name_and_server: (to, destination),
                        source_cidr: match address.is_null() && is_outbound_only(source) {
                            true => "0.0.0.0/0".into(),
                            false => single_address_cidr(address)?,
                        },
                        destination_address,
                    };
                    flow.insert_flow_to_service(service, &source_label, &mut flows);
                }
            }
        }
    }
    Ok(Value::Map(flows))
}

/// Whether `source` connects to this service of `destination`. Other networks do not connect to an `outbound_only`
/// server: it keeps SSH links to the servers that can be reached.
fn connects_to(
    source: &Value,
    destination: &Value,
    service: &ListeningService,
    servers: &BTreeMap<String, Value>,
) -> bool {
    if service.purpose_label == SSH_LINK_SERVICE.purpose_label {
        is_outbound_only(source) && !is_outbound_only(destination) && has_peers_in_other_networks(servers, source)
    } else {
        !is_outbound_only(destination) || share_network([source, destination])
    }
}

fn share_network<'a>(servers: impl IntoIterator<Item = &'a Value>) -> bool {
    let networks: Vec<&Value> = servers.into_iter().map(|server| server.get(SERVER.network())).collect();
    networks.windows(2).all(|pair| pair[0] == pair[1])
}

fn is_agent(node: &Value) -> bool {
    *node.entry(K3S_AGENT_FLAG_ATTRIBUTE) == Value::from(true)
}

/// The flows between the nodes of a k3s cluster, and those from each node's own pods. `remote_agents` is the cluster's,
/// if the caller gave it.
pub(crate) fn flows_between_k3s_nodes(
    nodes: &BTreeMap<String, Value>,
    remote_agents: Option<bool>,
) -> Result<Value, String> {
    let servers_share_network = share_network(nodes.values().filter(|node| !is_agent(node)));
    let nodes_share_network = share_network(nodes.values());
    if remote_agents == Some(false) && servers_share_network && !nodes_share_network {
        return Err("an agent is in a different network than the servers, but remote_agents is false: set it to true in the options of this function \
            call and in etcd_k3s_cluster".into());
    }

    let is_one_network = nodes_share_network && remote_agents != Some(true);
    let mut services = Vec::from(K3S_SERVICES);
    if is_one_network {
        services.push(ListeningService {
            purpose_label: "vxlan",
            protocol: "udp",
            port: ServicePort::Fixed(VXLAN_PORT),
        });
    }
    let Value::Map(mut flows) = flows_between_servers(nodes, &services)? else {
        return Ok(Value::Unknown);
    };
    if nodes.values().any(|node| node.entry(K3S_AGENT_FLAG_ATTRIBUTE).is_unknown()) {
        return Ok(Value::Unknown);
    }

    insert_pod_flows(nodes, &mut flows);
    if !is_one_network {
        insert_public_agent_flows(nodes, &services, &mut flows)?;
    }
    flows.retain(|_, flow| k3s_uses_flow(flow, nodes));
    Ok(Value::Map(flows))
}

/// Adds the flows from each node's own pods to that node.
fn insert_pod_flows(nodes: &BTreeMap<String, Value>, flows: &mut BTreeMap<String, Value>) {
    for (name, node) in nodes {
        for service in &NODE_SERVICES_USED_BY_PODS {
            let flow = FlowEndpoints {
                source_name_and_server: (name, node),
                destination_name_and_server: (name, node),
                source_cidr: POD_CIDR.into(),
                destination_address: node.get(SERVER.private_address()),
            };
            flow.insert_flow_to_service(service, name, flows);
        }
    }
}

/// Adds the flows between the public addresses of an agent and of the other nodes in its network. An agent has no
/// translation: if there are several networks it dials public addresses, also those of its own network.
fn insert_public_agent_flows(
    nodes: &BTreeMap<String, Value>,
    services: &[ListeningService],
    flows: &mut BTreeMap<String, Value>,
) -> Result<(), String> {
    let public_nodes = nodes.iter().filter(|(_, node)| !node.get(SERVER.public_address()).is_null());
    for (to, destination) in public_nodes.clone() {
        for (from, source) in public_nodes.clone() {
            let involves_agent = is_agent(source) || is_agent(destination);
            if from == to || !involves_agent || !share_network([source, destination]) {
                continue;
            }
            for service in services.iter().filter(|service| service.purpose_label != SSH_LINK_SERVICE.purpose_label) {
                let flow = FlowEndpoints {
                    source_name_and_server: (from, source),
                    destination_name_and_server: (to, destination),
                    source_cidr: single_address_cidr(source.get(SERVER.public_address()))?,
                    destination_address: destination.get(SERVER.public_address()),
                };
                flow.insert_flow_to_service(service, &format!("{from} (public)"), flows);
            }
        }
    }
    Ok(())
}

/// Whether k3s makes the connections of this flow. An agent runs neither etcd nor an API server.
fn k3s_uses_flow(flow: &Value, nodes: &BTreeMap<String, Value>) -> bool {
    let source = flow.known(FLOW.from()).and_then(|name| nodes.get(name));
    let destination = flow.known(FLOW.to()).and_then(|name| nodes.get(name));
    // Across networks, etcd uses the links of an `outbound_only` server. It has no pods that would dial a kubelet.
    let is_linked =
        source.is_some_and(is_outbound_only) && flow.get(FLOW.from_network()) != flow.get(FLOW.to_network());
    match flow.known(FLOW.purpose()) {
        Some("client" | "peer" | "kubelet") if is_linked => false,
        Some("client" | "peer" | "link") => !source.is_some_and(is_agent) && !destination.is_some_and(is_agent),
        Some("kubernetes" | "pod-kubernetes") => !destination.is_some_and(is_agent),
        _ => true,
    }
}

pub(crate) fn is_outbound_only(server: &Value) -> bool {
    server.known(SERVER.outbound_only()) == Some(true)
}

/// Whether any of `servers` is in a different network than `server`.
fn has_peers_in_other_networks(servers: &BTreeMap<String, Value>, server: &Value) -> bool {
    servers.values().any(|other| other.get(SERVER.network()) != server.get(SERVER.network()))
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
