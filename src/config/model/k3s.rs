//! A k3s cluster as a configuration has it: `etcd_k3s_cluster`, and the `cluster` of `etcd_k3s_server`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use crate::config::declare::object;
use crate::config::model::cluster::{self, ClusterModel};
use crate::config::model::server;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::k3s::{DATASTORE, K3S_CLUSTER};
pub use crate::config::schema::k3s::{DEFAULT_VIRTUAL_ADDRESS_POOL, ExternalDatastoreModel, K3sClusterModel};
use crate::config::schema::server::SERVER;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::topology::{K3sAddressTranslation, Server, ServerName, Topology, VirtualAddressPool};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::Value;

pub const DEFAULT_DATA_DIR: &str = "/var/lib/rancher/k3s";
/// The port at which k3s listens for other servers, agents and `kubectl`.
pub const KUBERNETES_API_PORT: u16 = 6443;

/// Whether two values of `datastore` appear to be the same etcd cluster. They do if only ports and files differ, or if
/// members changed while at least one member and the CA file stay. The members of one cluster have names in one domain.
pub fn is_same_datastore(before: &Value, after: &Value) -> bool {
    if before.is_null() != after.is_null() {
        return false;
    }
    let old_hosts = endpoints_without_ports(before);
    let new_hosts = endpoints_without_ports(after);
    if old_hosts == new_hosts {
        return true;
    }

    let keeps_ca = before.known(DATASTORE.ca_file()).is_some()
        && before.get(DATASTORE.ca_file()) == after.get(DATASTORE.ca_file());
    let keeps_a_member = !old_hosts.is_disjoint(&new_hosts) && share_domain(&(&old_hosts | &new_hosts));
    // The endpoints of new servers may be unknown. Terraform plans again when it knows them.
    keeps_ca && (keeps_a_member || after.get(DATASTORE.endpoint()).is_unknown())
}

fn endpoints_without_ports(datastore: &Value) -> BTreeSet<&str> {
    let endpoints = datastore.known(DATASTORE.endpoint()).unwrap_or_default();
    endpoints
        .split(',')
        .map(str::trim)
        .map(|endpoint| match endpoint.rsplit_once(':') {
            Some((host, port)) if port.parse::<u16>().is_ok() => host,
            _ => endpoint,
        })
        .collect()
}

/// Whether all endpoints but the loopback address are HTTPS URLs with names in one domain.
fn share_domain(endpoints: &BTreeSet<&str>) -> bool {
    let mut domains = endpoints.iter().filter(|endpoint| **endpoint != "https://127.0.0.1").map(|endpoint| {
        let (_, domain) = endpoint.strip_prefix("https://")?.split_once('.')?;
        Some(domain)
    });
    let Some(first_domain) = domains.next().flatten() else {
        return false;
    };
    first_domain.contains(char::is_alphabetic) && domains.all(|domain| domain == Some(first_domain))
}

impl K3sClusterModel {
    /// The cluster's ID; empty only while it is not known yet.
    pub fn id(&self) -> &ClusterToken {
        self.id.as_deref().unwrap_or_default()
    }

    /// The name of the k3s service, which is started after the address translation is set up.
    pub fn service_name(&self) -> &str {
        self.service.as_deref().unwrap_or("k3s.service")
    }

    /// Whether nodes are in several networks. The options of flannel, the advertised addresses and the rules for pods
    /// follow from it.
    pub fn has_nodes_in_several_networks(&self, topology: &Topology) -> bool {
        topology.has_several_networks() || self.remote_agents == Some(true)
    }

    /// The k3s cluster's embedded etcd as a [`ClusterModel`] with only a name, servers and the ID, for code that etcd
    /// and k3s share. A client for it must reach members by address.
    pub fn embedded_etcd_as_cluster_model(&self) -> ClusterModel {
        ClusterModel {
            replaced_tokens: None,
            founded_empty_at: None,
            snapshot_series: None,
            default_data_dir: None,
            leader_networks: None,
            close_silent_connections: self.close_silent_connections,
            measured: None,
            name: format!("k3s-{}", self.name),
            servers: self.servers.clone(),
            token: self.id.clone(),
            tls: None,
            heartbeat_interval: None,
            election_timeout: None,
            founders: None,
            certificate_authorities: None,
            preflight: None,
            restore: None,
            restored: None,
            adopted_from: None,
            advertise_to_clients: None,
        }
    }
}

/// Builds the topology of a k3s cluster block, or of a server's `cluster`. `None` while a needed value is unknown, or
/// if there are errors.
pub fn topology(block: &Value, path: &Path, diagnostics: &mut Diagnostics) -> Option<Topology> {
    // Members of k3s have no DNS names, so the domain doesn't matter.
    let as_cluster = object!(CLUSTER {
        name: block.get(K3S_CLUSTER.name()).clone(),
        servers: block.get(K3S_CLUSTER.servers()).clone()
    });
    let topology = cluster::topology(&as_cluster, path, diagnostics)?;
    if let Some(refusal) = refuse_unsupported_server(block, &topology, path) {
        diagnostics.push(refusal);
        return None;
    }
    let needed = [
        K3S_CLUSTER.remote_agents().untyped(),
        K3S_CLUSTER.join_ports().untyped(),
        K3S_CLUSTER.datastore().endpoint().untyped(),
    ];
    needed.iter().all(|field| block.get(field).is_wholly_known()).then_some(topology)
}

/// Refuses the first server that could run an etcd member, but not k3s.
fn refuse_unsupported_server(block: &Value, topology: &Topology, path: &Path) -> Option<Diagnostic> {
    let server_path = |server: &Server| path.join(K3S_CLUSTER.servers()).key(server.name.as_str());
    let servers = || topology.servers().values();

    if let Some(server) = servers().find(|server| server.outbound_only)
        && has_embedded_etcd(block) == Some(false)
    {
        let detail = "Pods and agents can't reach an API server on an outbound_only server. With a `datastore`, run only an etcd_member on this \
            server, and leave the server out of the k3s cluster.";
        let summary = "A k3s cluster with a datastore can't have an outbound_only server";
        return Some(Diagnostic::error(summary, detail).at(server_path(server).join(SERVER.outbound_only())));
    }

    if let Some(server) = servers().find(|server| server.public_dns_name().is_some()) {
        let detail =
            "The public_address of a k3s server must be an IP address, because Kubernetes passes it to nodes and pods.";
        let summary = "A k3s server can't have a DNS name as public_address";
        return Some(Diagnostic::error(summary, detail).at(server_path(server).join(SERVER.public_address())));
    }

    if block.known(K3S_CLUSTER.remote_agents()) == Some(true)
        && let Some(server) = servers().find(|server| !server.outbound_only && server.public_ip().is_none())
    {
        let detail = format!(
            "With `remote_agents`, agents of other networks connect to every server. Give server {} a public_address.",
            server.name
        );
        let summary = "Remote agents can't reach a server";
        return Some(Diagnostic::error(summary, detail).at(server_path(server).join(SERVER.public_address())));
    }

    None
}

/// Whether a block's `cluster` is an `etcd_k3s_cluster`.
pub fn is_k3s_cluster(cluster: &Value) -> bool {
    cluster.as_map().is_some() && !cluster.get(K3S_CLUSTER.pool()).is_null()
}

/// Whether k3s runs etcd itself; `None` while that is not known.
pub fn has_embedded_etcd(block: &Value) -> Option<bool> {
    match block.get(K3S_CLUSTER.datastore()) {
        Value::Unknown => None,
        datastore => Some(datastore.is_null()),
    }
}

/// Builds the address translation of a k3s cluster block, keeping the member addresses that are already `assigned`.
/// `None` while the pool is unknown, or if there are errors.
pub fn build_virtual_address_translation(
    block: &Value,
    topology: &Topology,
    assigned: &Value,
    path: &Path,
    diagnostics: &mut Diagnostics,
) -> Option<K3sAddressTranslation> {
    let pool = match block.get(K3S_CLUSTER.pool()) {
        Value::Unknown => return None,
        pool => VirtualAddressPool::parse(pool.as_str().unwrap_or(DEFAULT_VIRTUAL_ADDRESS_POOL)),
    };
    let pool = match pool {
        Ok(pool) => pool,
        Err(error) => {
            diagnostics.push(Diagnostic::error("Invalid pool", error.to_string()).at(path.join(K3S_CLUSTER.pool())));
            return None;
        }
    };
    let assigned: BTreeMap<ServerName, Ipv4Addr> = assigned
        .as_map()
        .into_iter()
        .flatten()
        .filter_map(|(name, address)| Some((ServerName::parse(name).ok()?, address.as_str()?.parse().ok()?)))
        .collect();
    let ports = join_ports_or_default(block);
    match K3sAddressTranslation::new(topology, pool, &assigned, &ports) {
        Ok(translation) => Some(translation),
        Err(errors) => {
            for error in errors {
                let error_path = match error.server_and_field() {
                    None => path.join(K3S_CLUSTER.pool()),
                    Some((server, field)) => path
                        .join(K3S_CLUSTER.servers())
                        .key(server.as_str())
                        .join(server::attribute_for_topology_field(field)),
                };
                let summary = "The member addresses of these servers can't be translated";
                diagnostics.push(Diagnostic::error(summary, error.to_string()).at(error_path));
            }
            None
        }
    }
}

pub fn join_ports_or_default(block: &Value) -> Vec<u16> {
    match block.known(K3S_CLUSTER.join_ports()) {
        Some(ports) => ports.iter().filter_map(|port| u16::try_from(port.as_i64()?).ok()).collect(),
        None => vec![KUBERNETES_API_PORT],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_port_is_the_same_datastore() {
        let at = |endpoint: &str| Value::object([("endpoint", endpoint.into())]);
        let before = at("https://127.0.0.1:2379");
        for (same, after) in [
            (true, at("https://127.0.0.1:2389")),
            (true, at("https://127.0.0.1:2379, https://127.0.0.1:2389")),
            (false, at("https://10.0.0.2:2379")),
            (false, at("postgres://k3s@127.0.0.1:5432/k3s")),
            (false, Value::Null),
        ] {
            assert_eq!(is_same_datastore(&before, &after), same);
        }
    }

    #[test]
    fn changed_members_under_one_ca_are_the_same_datastore() {
        let at =
            |endpoint: Value, authority: &str| Value::object([("endpoint", endpoint), ("ca_file", authority.into())]);
        let before = at("https://a1.main:2379,https://b1.main:2379".into(), "ca");
        for (same, after) in [
            (true, at("https://a1.main:2379,https://c1.main:2379".into(), "ca")),
            (false, at("https://a1.main:2379,https://x1.other:2379".into(), "ca")),
            (true, at(Value::Unknown, "ca")),
            (false, at("https://a1.main:2379,https://c1.main:2379".into(), "other")),
            (false, at("https://a1.main:2379,http://c1.main:2379".into(), "ca")),
            (false, at("https://a1.other:2379".into(), "ca")),
        ] {
            assert_eq!(is_same_datastore(&before, &after), same, "{after:?}");
        }
    }

    #[test]
    fn datastore_rules_out_outbound_only_servers() {
        let server = |name: &str, more: Vec<(&'static str, Value)>| {
            let mut server = Value::object([
                ("name", name.into()),
                ("network", name.into()),
                ("private_address", "10.0.0.1".into()),
            ]);
            for (attribute, value) in more {
                server.set(attribute, value);
            }
            server
        };
        let home = server("b1", vec![("outbound_only", true.into()), ("peer_port", 2390.into())]);
        let office = server("a1", vec![("public_address", "203.0.113.1".into())]);
        let servers = Value::object([("a1", office), ("b1", home)]);
        let cluster = Value::object([
            ("name", "main".into()),
            ("servers", servers),
            ("datastore", Value::object([("endpoint", "x".into())])),
        ]);
        let mut diagnostics = Diagnostics::new();
        assert!(topology(&cluster, &Path::root(), &mut diagnostics).is_none());
        let reported: Vec<&str> = diagnostics.iter().map(|one| one.summary.as_str()).collect();
        assert_eq!(reported, ["A k3s cluster with a datastore can't have an outbound_only server"]);
    }
}
