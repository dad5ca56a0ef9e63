//! A k3s server's configuration, and the files that are rendered from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;

pub(crate) use crate::config::schema::k3s::{K3sBinarySourceModel, K3sServerModel};
use crate::core::membership::k3s::cluster_wide_options::ClusterWideOptions;
use crate::core::topology::{K3sAddressTranslation, Server, ServerName, Topology};
use crate::etcd::yaml;

impl K3sServerModel {
    pub fn has_embedded_etcd(&self) -> bool {
        self.cluster.datastore.is_none()
    }

    pub fn runs_agent(&self) -> bool {
        let disabled = self.config.as_ref().and_then(|config| config.get("disable-agent"));
        disabled.is_none_or(|disabled| disabled != "true")
    }

    /// Whether `config` gives the API server the user's own configuration for encryption.
    fn has_own_encryption_provider(&self) -> bool {
        let arguments = self.config.iter().filter_map(|config| config.get("kube-apiserver-arg"));
        arguments
            .flat_map(|value| parse_json_array_or_single_value(value))
            .any(|argument| argument.trim_start_matches('-').starts_with("encryption-provider-config="))
    }

    /// The file with the cluster's agent token. Its name changes with the token, so the options tell which token a
    /// server runs with.
    pub fn agent_token_file(&self) -> Option<String> {
        let id = self.cluster.agent_token_id.as_ref()?;
        let id: String = id.chars().filter(char::is_ascii_alphanumeric).collect();
        Some(format!("{AGENT_TOKEN_FILE_PREFIX}{id}"))
    }

    /// Returns the name of the server's Kubernetes node.
    pub fn node_name(&self) -> &str {
        let configured = self.config.as_ref().and_then(|config| config.get("node-name"));
        configured.map_or(self.server.as_str(), String::as_str)
    }
}

/// Returns the path on the server of the k3s binary with this checksum.
pub(super) fn binary_path_for_checksum(sha256: &str) -> String {
    format!("/usr/local/lib/etcd-k3s/{}/k3s", sha256.get(..16).unwrap_or(sha256))
}

/// The k3s options that users can't set, each with the reason: the provider sets them, or they would break what it
/// does.
pub(crate) const RESERVED_OPTIONS_WITH_REASONS: &[(&str, &str)] = &[
    ("token", "the token comes from the cluster"),
    ("token-file", "the token comes from the cluster"),
    ("agent-token", "the agent token comes from `agent_token` of etcd_k3s_cluster"),
    ("agent-token-file", "the agent token comes from `agent_token` of etcd_k3s_cluster"),
    (
        "etcd-s3-secret-key",
        "options are visible in plans and in the state. Give k3s this secret in a Kubernetes Secret (etcd-s3-config-secret), or in a file of your own in \
         /etc/rancher/k3s/config.yaml.d",
    ),
    (
        "etcd-s3-session-token",
        "options are visible in plans and in the state. Give k3s this secret in a Kubernetes Secret (etcd-s3-config-secret), or in a file of your own in \
         /etc/rancher/k3s/config.yaml.d",
    ),
    ("server", "servers join through whichever server is up"),
    ("cluster-init", "the cluster is bootstrapped once, by the server that is created first"),
    (
        "cluster-reset",
        "k3s runs as a service, and this option is only for a single run: run `k3s server --cluster-reset` by hand",
    ),
    (
        "cluster-reset-restore-path",
        "k3s runs as a service, and this option is only for a single run: run `k3s server --cluster-reset` by hand",
    ),
    ("node-ip", "the node IP is always the address of the server's etcd member"),
    ("node-external-ip", "the external IP is always the server's public_address"),
    ("advertise-address", "the advertised address is derived from the server's addresses"),
    ("data-dir", "the data directory is always /var/lib/rancher/k3s"),
    ("config", "the configuration file is always /etc/rancher/k3s/config.yaml"),
    ("write-kubeconfig", "the kubeconfig is always written to /etc/rancher/k3s/k3s.yaml"),
    ("https-listen-port", "the API server's port is always 6443"),
    ("bind-address", "the server is reached at its private and its public address"),
    ("disable-etcd", "each server of this cluster runs etcd"),
    ("disable-apiserver", "every server runs the API server, so that other servers can join through it"),
    ("datastore-endpoint", "this option comes from the cluster's `datastore`"),
    ("datastore-cafile", "this option comes from the cluster's `datastore`"),
    ("datastore-certfile", "this option comes from the cluster's `datastore`"),
    ("datastore-keyfile", "this option comes from the cluster's `datastore`"),
    ("vpn-auth", "the VPN's addresses would replace the addresses that the provider translates"),
    ("vpn-auth-file", "the VPN's addresses would replace the addresses that the provider translates"),
];

/// Renders the file with k3s' options, without secrets. `None` if the server is not in the topology.
pub(crate) fn render_config(
    server: &K3sServerModel,
    topology: &Topology,
    translation: Option<&K3sAddressTranslation>,
) -> Option<String> {
    let name = ServerName::parse(&server.server).ok()?;
    let machine = topology.servers().get(&name)?;
    let (node_ip, addresses): (String, Vec<IpAddr>) = match translation {
        Some(translation) => {
            (translation.member_addresses().get(&name)?.to_string(), translation.subject_alternative_names(&name))
        }
        None => (
            machine.private_address.to_string(),
            std::iter::once(machine.private_address).chain(machine.public_ip()).collect(),
        ),
    };

    let mut options = default_options(server, machine, topology, node_ip);
    let mut tls_names: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    for (option, value) in server.config.iter().flatten() {
        let mut values = parse_json_array_or_single_value(value);
        if option == "tls-san" {
            values.retain(|value| !tls_names.contains(value));
            tls_names.extend(values);
        } else {
            options.insert(option.clone(), values);
        }
    }
    options.insert("tls-san".to_owned(), tls_names);

    if machine.outbound_only {
        let taints = options.entry("node-taint".to_owned()).or_default();
        let etcd_taint = "node-role.kubernetes.io/etcd=true:NoExecute".to_owned();
        if !taints.contains(&etcd_taint) {
            taints.push(etcd_taint);
        }
    }
    let needs_advertise_address = match machine.public_ip() {
        // k3s would advertise the public address to pods and agents, which are all in this network.
        Some(_) => !ClusterWideOptions::from_config(&options).has_value("flannel-external-ip", "true"),
        // It would advertise the member address, which no network routes.
        None => {
            !machine.outbound_only
                && translation.is_some_and(|translation| translation.virtual_member_address(&name).is_some())
        }
    };
    if needs_advertise_address {
        options.insert("advertise-address".to_owned(), vec![machine.private_address.to_string()]);
    }
    Some(render_yaml(&options))
}

/// The options that the provider sets before it adds the user's.
fn default_options(
    server: &K3sServerModel,
    machine: &Server,
    topology: &Topology,
    node_ip: String,
) -> BTreeMap<String, Vec<String>> {
    let mut options: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut set = |option: &str, value: String| {
        options.insert(option.to_owned(), vec![value]);
    };
    set("node-name", server.node_name().to_owned());
    set("node-ip", node_ip);
    set("token-file", TOKEN_FILE.to_owned());
    if let Some(file) = server.agent_token_file() {
        set("agent-token-file", file);
    }
    if let Some(public) = machine.public_ip() {
        set("node-external-ip", public.to_string());
    }
    if machine.outbound_only {
        // Pods and agents could not reach it. k3s calls this a dedicated etcd node
        // (https://docs.k3s.io/installation/server-roles).
        for part in ["disable-apiserver", "disable-controller-manager", "disable-scheduler"] {
            set(part, "true".to_owned());
        }
    }
    // These options are equal on all servers, whatever their addresses: k3s refuses the join of a server on which they
    // differ.
    let spans_networks = server.cluster.has_nodes_in_several_networks(topology);
    if spans_networks {
        set("flannel-external-ip", "true".to_owned());
    }
    if spans_networks || server.cluster.wireguard == Some(true) {
        set("flannel-backend", "wireguard-native".to_owned());
    }
    if server.cluster.secrets_encryption == Some(true) && !server.has_own_encryption_provider() {
        set("secrets-encryption", "true".to_owned());
    }
    if let Some(datastore) = &server.cluster.datastore {
        set("datastore-endpoint", datastore.endpoint.clone());
        for (option, file) in [
            ("datastore-cafile", &datastore.ca_file),
            ("datastore-certfile", &datastore.cert_file),
            ("datastore-keyfile", &datastore.key_file),
        ] {
            if let Some(file) = file {
                set(option, file.clone());
            }
        }
    }
    options
}

fn render_yaml(options: &BTreeMap<String, Vec<String>>) -> String {
    let mut text = String::from("# Managed by Terraform.\n");
    for (option, values) in options {
        if let [value] = values.as_slice()
            && option != "tls-san"
        {
            let _ = writeln!(text, "{option}: {}", quote_yaml(value));
        } else if values.is_empty() {
            // k3s would make one empty value of a null.
            let _ = writeln!(text, "{option}: []");
        } else {
            let _ = writeln!(text, "{option}:");
            for value in values {
                let _ = writeln!(text, "- {}", quote_yaml(value));
            }
        }
    }
    text
}

pub(super) const TOKEN_FILE: &str = "/etc/rancher/k3s/etcd-k3s.token";
/// The start of the path of each agent token file. The token's ID follows it.
pub(crate) const AGENT_TOKEN_FILE_PREFIX: &str = "/etc/rancher/k3s/etcd-k3s.agent-token.";
pub(super) const CONFIG_FILE: &str = "/etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml";

/// Returns the options of a k3s configuration file that must be equal on all servers.
pub(crate) fn parse_cluster_wide_options(configuration: &str) -> ClusterWideOptions {
    ClusterWideOptions::from_config(&parse_options(configuration))
}

/// The names of the options in which two configuration files differ.
pub(crate) fn changed_option_names(before: &str, after: &str) -> Vec<String> {
    let (before, after) = (parse_options(before), parse_options(after));
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let changed = names.into_iter().filter(|name| before.get(*name) != after.get(*name));
    changed.cloned().collect()
}

pub(super) fn parse_options(configuration: &str) -> BTreeMap<String, Vec<String>> {
    let options = yaml::parse_options(configuration).unwrap_or_default();
    let options = options.iter().map(|(option, value)| {
        let values = match value {
            serde_json::Value::Array(items) => items.iter().map(value_text).collect(),
            scalar => vec![value_text(scalar)],
        };
        (option.clone(), values)
    });
    options.collect()
}

/// Infers the attribute `config` of a server from its k3s configuration file. `defaults` is the file that the server would
/// have without a `config`.
pub(crate) fn infer_user_config(configuration: &str, defaults: &str) -> BTreeMap<String, String> {
    let defaults = parse_options(defaults);
    let is_reserved = |option: &str| RESERVED_OPTIONS_WITH_REASONS.iter().any(|(reserved, _)| *reserved == option);
    let user_options = parse_options(configuration).into_iter().filter_map(|(option, mut values)| {
        let default = defaults.get(&option);
        if option == "tls-san" {
            values.retain(|value| default.is_none_or(|default| !default.contains(value)));
        }
        if is_reserved(&option) || (values.is_empty() && option == "tls-san") || default == Some(&values) {
            return None;
        }
        let text = match values.as_slice() {
            [single] => single.clone(),
            several => serde_json::Value::from(several).to_string(),
        };
        Some((option, text))
    });
    user_options.collect()
}

/// Returns the elements of `value` if it is a JSON array, or else `value` as the only element.
fn parse_json_array_or_single_value(value: &str) -> Vec<String> {
    match serde_json::from_str(value) {
        Ok(serde_json::Value::Array(items)) => items.iter().map(value_text).collect(),
        _ => vec![value.to_owned()],
    }
}

/// A value as an option's text: a string has no quotes.
fn value_text(value: &serde_json::Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Quotes a text for YAML, as a JSON string.
fn quote_yaml(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
