//! Imports this provider's k3s clusters and servers by reading them from the servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::server_list;
use crate::backend::k3s::server::config_files::AGENT_TOKEN_FILE_PREFIX;
use crate::backend::k3s::{REPORT_K3S_FACTS_FUNCTIONS, service_units};
use crate::blocks::import::import_id::ImportTarget;
use crate::blocks::import::{import_error, import_error_with_code, query_all_servers, with_pinned_host_keys};
use crate::config::declare::object;
use crate::config::model::k3s::DEFAULT_VIRTUAL_ADDRESS_POOL;
use crate::config::schema::k3s::{DATASTORE, K3S_CLUSTER};
use crate::config::schema::server::SERVER;
use crate::config::ssh_settings::PresentedHostKeys;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::etcd::yaml;
use crate::fleet::members::removal_outcome::object_id_for_import;
use crate::fleet::servers::connections::Connections;
use crate::host::{Script, Secret, ShellFragment};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

const READ_INSTALLED_K3S_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("k3s.sh"), &[REPORT_K3S_FACTS_FUNCTIONS]);

/// A k3s cluster as read from its servers.
pub(crate) struct ImportedK3sCluster {
    /// The attributes that `etcd_k3s_cluster` has and `etcd_k3s_server.cluster` takes from it.
    pub cluster_attributes: Value,
    pub servers: BTreeMap<String, ImportedK3sServer>,
}

/// A k3s server as read from its machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct ImportedK3sServer {
    ssh_host_keys: PresentedHostKeys,
    cluster_id: Option<String>,
    recorded_virtual_member_address: Option<Ipv4Addr>,
    /// Whether the member address is a former private address, which only such a server keeps out of ARP.
    has_address_outside_pool: bool,
    service_using_address_translation: Option<String>,
    server_token: Option<Secret>,
    agent_token: Option<Secret>,
    flannel_uses_private_network: bool,
    defaults_to_wireguard: bool,
    defaults_to_secrets_encryption: bool,
    /// The file of k3s options that this provider wrote on the server.
    pub k3s_options_yaml: Option<String>,
    /// The path of the k3s binary that the server starts.
    pub binary_path: Option<String>,
    /// The Terraform object that owns this k3s server.
    pub owning_terraform_object: Option<TerraformObjectId>,
    /// The token with which agents join through this server.
    pub join_token: Option<Secret>,
}

impl ImportedK3sServer {
    fn k3s_option(&self, name: &str) -> Option<String> {
        let options = yaml::parse_options(self.k3s_options_yaml.as_ref()?).ok()?;
        options.get(name)?.as_str().map(str::to_owned)
    }

    /// Returns the address of the server's etcd member: k3s' option `node-ip`, or else the address that the provider
    /// recorded on the server.
    fn member_address(&self) -> Option<Ipv4Addr> {
        let option = self.k3s_option("node-ip").and_then(|address| address.parse().ok());
        option.or(self.recorded_virtual_member_address)
    }

    fn agent_token_and_id(&self) -> Option<(String, String)> {
        let token = self.agent_token.as_ref()?.expose();
        let file = self.k3s_option("agent-token-file")?;
        let id = file.strip_prefix(AGENT_TOKEN_FILE_PREFIX)?;
        Some((token.to_owned(), id.to_owned()))
    }
}

/// Reads a k3s cluster that this provider created from all of its servers. Changes nothing.
///
/// # Errors
///
/// If it can't be imported.
pub(crate) async fn read_cluster(
    connections: &Connections,
    target: &ImportTarget,
) -> Result<ImportedK3sCluster, Diagnostics> {
    let name = &target.cluster_name;
    if target.pre_adoption_service.is_some() {
        let problem = "The import has adopted_from, but the provider can't adopt a k3s that was installed by other means. This step changed nothing on any \
            server. Leave adopted_from out if this provider installed k3s: the import then only reads the servers. If a different tool installed k3s, \
            remove the import and its resources from the configuration, and keep managing k3s with that tool.";
        return Err(import_error(name, problem));
    }

    let servers = query_all_servers(connections, name, &target.servers, |host| async move {
        let script = Script::new("reading back what the server knows of the k3s cluster")
            .set("cluster", name)
            .include(READ_INSTALLED_K3S_SCRIPT);
        let output = host.run_checked(&script).await?;
        let value = |key: &str| output.value(key).filter(|text| !text.is_empty()).map(str::to_owned);
        let secret = |key: &str| output.multiline_value(key).map(|text| Secret::new(text.trim()));
        Ok(ImportedK3sServer {
            ssh_host_keys: PresentedHostKeys::from_host_with_machine_revision(&host).await?,
            cluster_id: value("id"),
            recorded_virtual_member_address: value("address").and_then(|address| address.parse().ok()),
            has_address_outside_pool: value("outside-pool").is_some(),
            service_using_address_translation: value("service"),
            server_token: secret("token"),
            agent_token: secret("agent-token"),
            flannel_uses_private_network: value("private-flannel").is_some(),
            defaults_to_wireguard: value("wireguard").is_some(),
            defaults_to_secrets_encryption: value("secrets-encryption").is_some(),
            k3s_options_yaml: output.multiline_value("options").map(str::to_owned),
            binary_path: value("binary"),
            owning_terraform_object: output.value("object").and_then(object_id_for_import),
            join_token: secret("join-token"),
        })
    })
    .await?;

    let cluster_attributes = merge_into_cluster_attributes(name, &target.servers, &servers)
        .map_err(|problem| import_error_with_code("import-cluster-unusable", name, &problem))?;
    Ok(ImportedK3sCluster { cluster_attributes, servers })
}

/// Combines what the servers reported into the cluster's attributes. The error says why they are not one cluster.
fn merge_into_cluster_attributes(
    name: &str,
    configured_servers: &Value,
    servers: &BTreeMap<String, ImportedK3sServer>,
) -> Result<Value, String> {
    let id = shared_cluster_id(name, servers)?;
    let Some(token) = servers.values().find_map(|server| server.server_token.as_ref()) else {
        return Err(format!(
            "None of the servers {} has the k3s installation or the token of this cluster. If k3s never ran there, no data is lost: run this command \
             on each server, and then `terraform apply` without an import.\n\n  {}",
            server_list(servers),
            service_units::manual_cleanup_command(name)
        ));
    };

    let datastore = datastore_attribute(servers);
    let mut addresses = BTreeMap::new();
    for (server, installation) in servers {
        if datastore.is_null()
            && let Some(address) = installation.member_address()
        {
            addresses.insert(server.clone(), address);
        }
    }
    let service = servers.values().find_map(|server| server.service_using_address_translation.clone());
    let (agent_token, agent_token_id) = servers.values().find_map(ImportedK3sServer::agent_token_and_id).unzip();

    Ok(object!(K3S_CLUSTER {
        agent_token,
        agent_token_id,
        remote_agents: has_remote_agents(configured_servers, servers).then_some(true),
        private_flannel: servers.values().any(|server| server.flannel_uses_private_network).then_some(true),
        wireguard: servers.values().any(|server| server.defaults_to_wireguard).then_some(true),
        secrets_encryption: servers.values().any(|server| server.defaults_to_secrets_encryption).then_some(true),
        name,
        servers: with_pinned_host_keys(
            configured_servers,
            servers.iter().map(|(server, installation)| (server, &installation.ssh_host_keys))
        ),
        datastore,
        pool: infer_member_address_pool(configured_servers, servers),
        token: token.expose(),
        id,
        service: service.unwrap_or_else(|| "k3s.service".to_owned()),
        addresses: Value::Map(
            addresses.into_iter().map(|(server, address)| (server, address.to_string().into())).collect(),
        )
    }))
}

/// The one cluster ID that the servers have. The error is the explanation for the user.
fn shared_cluster_id(name: &str, servers: &BTreeMap<String, ImportedK3sServer>) -> Result<String, String> {
    let ids: BTreeSet<&String> = servers.values().filter_map(|server| server.cluster_id.as_ref()).collect();
    match ids.into_iter().collect::<Vec<_>>()[..] {
        [id] => Ok(id.clone()),
        [] => Err(format!(
            "None of the servers {} has /etc/etcd-k3s/{name}/id, so this provider created no k3s cluster {name:?} there. To create a new \
             cluster, run `terraform apply` without an import. The provider can't adopt a k3s that was installed by other means.",
            server_list(servers)
        )),
        _ => {
            let descriptions = servers.iter().filter_map(|(server, installation)| {
                Some(format!("{server} has {}", installation.cluster_id.as_ref()?))
            });
            Err(format!(
                "The servers belong to different k3s clusters of this name: {}. List only the servers of one cluster in `servers` of the import.",
                descriptions.collect::<Vec<_>>().join(", ")
            ))
        }
    }
}

/// The value of a k3s option on the first server that has it.
fn find_option(servers: &BTreeMap<String, ImportedK3sServer>, name: &str) -> Option<String> {
    servers.values().find_map(|server| server.k3s_option(name))
}

fn datastore_attribute(servers: &BTreeMap<String, ImportedK3sServer>) -> Value {
    let Some(endpoint) = find_option(servers, "datastore-endpoint") else {
        return Value::Null;
    };
    object!(DATASTORE {
        endpoint,
        ca_file: find_option(servers, "datastore-cafile"),
        cert_file: find_option(servers, "datastore-certfile"),
        key_file: find_option(servers, "datastore-keyfile")
    })
}

fn has_remote_agents(configured_servers: &Value, servers: &BTreeMap<String, ImportedK3sServer>) -> bool {
    // In one network, these two options are what `remote_agents` leaves.
    let networks: BTreeSet<Option<&str>> =
        servers.keys().map(|server| configured_servers.entry(server).known(SERVER.network())).collect();
    networks.len() == 1
        && find_option(servers, "flannel-external-ip").as_deref() == Some("true")
        && find_option(servers, "flannel-backend").as_deref() == Some("wireguard-native")
}

/// Infers the attribute `pool` from a member address that was taken from it. No server records the prefix length, so it
/// is assumed to be 24. A cluster that uses no such address gets the default.
fn infer_member_address_pool(configured_servers: &Value, servers: &BTreeMap<String, ImportedK3sServer>) -> String {
    let from_pool = servers.iter().find_map(|(name, server)| {
        let private_address = configured_servers.entry(name).known(SERVER.private_address());
        let is_embedded = server.k3s_option("datastore-endpoint").is_none();
        let address = server.member_address().filter(|_| is_embedded && !server.has_address_outside_pool)?;
        (private_address != Some(&address.to_string())).then_some(address)
    });
    match from_pool.map(|address| address.octets()) {
        Some([a, b, c, _]) => format!("{a}.{b}.{c}.0/24"),
        None => DEFAULT_VIRTUAL_ADDRESS_POOL.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers_sharing_an_address() -> Value {
        let server = |private: &str| Value::object([("private_address", private.into())]);
        Value::object([("a1", server("10.0.0.11")), ("b1", server("10.0.0.11"))])
    }

    fn imported_server(id: &str, address: &str) -> ImportedK3sServer {
        ImportedK3sServer {
            cluster_id: Some(id.to_owned()),
            server_token: Some(Secret::new("secret")),
            k3s_options_yaml: Some(format!("node-ip: \"{address}\"\n")),
            ..ImportedK3sServer::default()
        }
    }

    #[test]
    fn members_keep_their_addresses() {
        let servers = |other: &str| {
            BTreeMap::from([
                ("a1".to_owned(), imported_server("x", "10.0.0.11")),
                ("b1".to_owned(), imported_server("x", other)),
            ])
        };
        let cluster =
            merge_into_cluster_attributes("main", &servers_sharing_an_address(), &servers("100.64.77.1")).unwrap();
        assert_eq!(cluster.at_path(&["addresses", "b1"]).as_str(), Some("100.64.77.1"));
        assert_eq!(cluster.get("pool").as_str(), Some("100.64.77.0/24"));
        let cluster =
            merge_into_cluster_attributes("main", &servers_sharing_an_address(), &servers("100.65.3.1")).unwrap();
        assert_eq!(cluster.get("pool").as_str(), Some("100.65.3.0/24"));
        assert!(cluster.get("datastore").is_null());
    }

    #[test]
    fn a_former_private_address_is_not_taken_for_the_pool() {
        let moved = ImportedK3sServer { has_address_outside_pool: true, ..imported_server("x", "10.9.0.11") };
        for (address, pool) in [("100.64.77.1", "100.64.77.0/24"), ("10.0.0.11", DEFAULT_VIRTUAL_ADDRESS_POOL)] {
            let servers =
                BTreeMap::from([("a1".to_owned(), moved.clone()), ("b1".to_owned(), imported_server("x", address))]);
            assert_eq!(infer_member_address_pool(&servers_sharing_an_address(), &servers), pool);
        }
    }

    #[test]
    fn servers_that_do_not_form_one_cluster_are_refused() {
        let none = BTreeMap::from([("a1".to_owned(), ImportedK3sServer::default())]);
        assert!(
            merge_into_cluster_attributes("main", &servers_sharing_an_address(), &none)
                .unwrap_err()
                .contains("created no k3s cluster")
        );
        let two = BTreeMap::from([
            ("a1".to_owned(), imported_server("x", "10.0.0.11")),
            ("b1".to_owned(), imported_server("y", "100.64.77.1")),
        ]);
        assert!(
            merge_into_cluster_attributes("main", &servers_sharing_an_address(), &two)
                .unwrap_err()
                .contains("a1 has x, b1 has y")
        );
    }
}
