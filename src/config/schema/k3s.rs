//! The attributes of `etcd_k3s_cluster` and `etcd_k3s_server`.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::checks;
use super::cluster::CLUSTER;
use super::server::ServerModel;
use crate::config::declare::attributes;
use crate::config::schema::download_password::DOWNLOAD;
use crate::config::schema::timeouts::{self, TIMEOUTS, Timeouts};
use crate::core::membership::cluster_token::ClusterTokenBuf;
use crate::etcd::release::Sha256Sum;
use crate::host::Secret;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::schema::Attribute;
use crate::plugin::value::Value;

/// The `pool` that a new cluster gets, the range of the members' virtual addresses. It is reserved for benchmarks (RFC
/// 2544), so neither private networks nor Tailscale use it.
pub const DEFAULT_VIRTUAL_ADDRESS_POOL: &str = "198.18.77.0/24";

attributes! {
    /// The attributes of `etcd_k3s_cluster`, or the `cluster` argument of another block.
    #[derive(Clone, Debug, Deserialize)]
    pub struct K3sClusterModel as K3S_CLUSTER {
        /// The name of the cluster: lowercase letters, digits and hyphens. Can't be changed after the bootstrap.
        pub name: String [required, requires_replace],
        /// The servers of the cluster: a map of `etcd_server` objects by name. The provider translates only IPv4
        /// addresses, and uses etcd's default ports.
        pub servers: BTreeMap<String, ServerModel> [required],
        /// An external etcd for k3s, such as a cluster of `etcd_member` resources. Default: k3s runs its embedded etcd.
        pub datastore: Option<ExternalDatastoreModel>,
        /// The range of virtual addresses for etcd members. A member gets a virtual address if its server's private
        /// address is not unique in the cluster. Nothing else in your networks may use this range. If you remove the
        /// argument, the cluster keeps its range. Default: `198.18.77.0/24`.
        pool: String [optional_computed, use_state_for_unknown],
        /// The secret that servers and agents join with. To change it later, run `k3s token rotate` first. If you
        /// remove the argument, the cluster keeps its token. Default: random.
        token: String [optional_computed, use_state_for_unknown, sensitive, check(check_token)],
        /// Like `token`, but never stored. If you use it, also set `token_wo` of every `etcd_k3s_server`.
        token_wo: String [write_only, sensitive, check(check_token)],
        /// A separate secret for agents, of at least 16 letters, digits, `-` and `_`. If you set it, agents must join
        /// with the `agent_join_token` of an `etcd_k3s_server`, instead of its `join_token`. A change causes a rolling
        /// restart. Default: none.
        agent_token: String [sensitive, check(check_agent_token)],
        /// Internal. Changes with `agent_token`.
        pub agent_token_id: Option<String> [computed],
        /// Set it to true if any agent is, or will be, outside the servers' networks. The servers then advertise their
        /// public addresses, and pod traffic goes to those addresses. Changing this argument restarts k3s if all
        /// servers are in one network. Default: false.
        pub remote_agents: Option<bool>,
        // The option is set on servers whose default route is not on the private network. True for a new cluster.
        // Null means no, since agents would stay on the interface of the default route.
        /// Internal. Whether the provider may set `flannel-iface`.
        pub private_flannel: Option<bool> [computed],
        // True for a new cluster. With null, that default applies only to a cluster in several networks.
        /// Internal. Whether `flannel-backend` always defaults to `wireguard-native`.
        pub wireguard: Option<bool> [computed],
        /// Internal. Whether `secrets-encryption` defaults to `true`.
        pub secrets_encryption: Option<bool> [computed],
        /// The ports on which servers in the same network reach each other even if their router lacks hairpin NAT. For
        /// example, a1 and a2 share a network. When a1 connects to a2's public address on one of these ports, a rule on
        /// a1 redirects the connection to a2's private address. Default: `[6443]`.
        join_ports: Vec<u16>,
        /// The full name of the systemd unit that must wait at boot until the address translation is set up. Default:
        /// `k3s.service`.
        pub service: Option<String> [default("k3s.service"), check(check_service)],
        /// Any string, such as a date. Changing it rotates the keys of the SSH links of `outbound_only` servers.
        pub link_key_rotation: Option<String>,
        /// Whether a small service on each server closes etcd's peer connections that have stopped responding, for
        /// example because a NAT dropped them. The servers need `ss`. A change restarts no server. Default: true.
        pub close_silent_connections: Option<bool>,
        /// The cluster's random ID.
        pub id: Option<ClusterTokenBuf> [computed, use_state_for_unknown],
        deletion_protection: bool [with_schema_of(CLUSTER.deletion_protection().attribute())],
        /// The address by which all servers know each etcd member, by server name. With a `datastore`, there are none.
        addresses: BTreeMap<String, String> [computed],
        // Empty if no rules are active, or if the server's SSH links or its service for silent connections need an
        // apply. With a `datastore`, `unavailable` for a server without nftables.
        /// Internal. A digest of each server's active nftables rules. If a plan changes a server's digest, the apply
        /// updates or repairs that server's network setup.
        rules: BTreeMap<String, String> [computed],
        links: BTreeMap<String, Vec<String>> [with_schema_of(CLUSTER.links().attribute())],
        /// The URL at which agents, `kubectl` and servers in other networks reach each server. An `outbound_only`
        /// server has no URL.
        urls: BTreeMap<String, String> [computed],
        /// How far the bootstrap has come. `prepared` means that the servers are ready for the bootstrap. `founded`
        /// means that the cluster has been bootstrapped, or might have been. To protect its data, the provider never
        /// bootstraps it again. `stranded` means that the bootstrap failed, and the next apply tries again.
        founding: String [computed, use_state_for_unknown],
        timeouts: Timeouts [with_schema_of(timeouts::schema_for_operations(&[
            (TIMEOUTS.create(), "How long the create waits for servers to respond. Default: `1m`."),
            (TIMEOUTS.update(), "How long the update waits for servers to respond. Default: `1m`."),
            (TIMEOUTS.delete(), "How long the delete waits for servers to respond. Default: `20s`."),
        ]))],
    }

    /// The k3s cluster's attribute `datastore`: an external etcd that k3s uses instead of its embedded one.
    #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
    pub struct ExternalDatastoreModel as DATASTORE {
        /// The value of k3s' `datastore-endpoint`, such as the `client_url` of all members, separated by commas.
        pub endpoint: String [required],
        /// The path, on every server, of the CA certificate that signed the datastore's certificate.
        pub ca_file: Option<String> [check(check_datastore_file)],
        /// The path, on every server, of the client certificate that k3s presents to the datastore.
        pub cert_file: Option<String> [check(check_datastore_file)],
        /// The path, on every server, of the private key for `cert_file`.
        pub key_file: Option<String> [check(check_datastore_file)],
    }

    /// The attributes of `etcd_k3s_server`.
    #[derive(Clone, Debug, Deserialize)]
    pub struct K3sServerModel as K3S_SERVER {
        /// The k3s cluster: `etcd_k3s_cluster.<name>`.
        pub cluster: K3sClusterModel [required, nested(cluster_argument_attributes())],
        /// The server that k3s runs on: a key of the cluster's `servers`. A change replaces the resource.
        pub server: String [required, requires_replace],
        /// Where the k3s binary comes from: `host_path`, `upload`, or `url` with `sha256`. A different binary causes a
        /// rolling restart. Default: the server downloads the release of `version` from GitHub.
        pub install: Option<K3sBinarySourceModel>,
        /// The version of k3s, such as `v1.36.3+k3s1`. Required unless you set `install`.
        pub version: Option<String> [check(checks::check_not_empty_or_newline)],
        /// Options of `k3s server` by name, without leading dashes. Write lists with `jsonencode`, as in `{ "disable" =
        /// jsonencode(["traefik"]) }`. Default: none.
        config: Option<BTreeMap<String, String>>,
        /// Files to write into `/etc/rancher/k3s`, such as `registries.yaml`, as a map from name to contents. Each file
        /// can have up to 1 MiB. A change causes a rolling restart. Default: none.
        files: BTreeMap<String, String> [sensitive, check(check_files)],
        /// Arbitrary values. A change causes a rolling restart, for example to make k3s reread one of your files.
        restart_triggers: BTreeMap<String, String>,
        /// What a destroy or a replacement
        /// [does with the server's data](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/guides/k3s-operations.md#what-a-destroy-does-to-volumes).
        /// `keep_data` renames the database and leaves local volumes in place. If the rest of the cluster keeps
        /// running, `keep_data` still deletes k3s' tokens and private keys from this server. `delete_data` deletes
        /// `/var/lib/rancher/k3s`, including the local volumes, and `/var/lib/kubelet`. Default: `keep_data`.
        pub on_destroy: Option<String> [default("keep_data"), check(|value| checks::check_on_destroy(value, "keep_data", "delete_data"))],
        /// The cluster's token. Required if the `etcd_k3s_cluster` uses `token_wo`. Never stored.
        token_wo: String [write_only, sensitive, check(check_token)],
        /// The ID of the k3s server: `<cluster>/<server>`.
        id: String [computed, use_state_for_unknown],
        /// The path of the k3s binary on the server.
        pub binary: Option<String> [computed, verbatim],
        /// The SHA-256 of the k3s binary after the last apply.
        pub binary_sha256: Option<String> [computed],
        /// The options of k3s, as they are on the server.
        configuration: String [computed, sensitive, verbatim],
        /// Tells you in a plan which options of k3s change, since the plan hides `configuration`. Such a change
        /// restarts k3s.
        last_change: String [computed],
        /// The address of this server's etcd member. Null with a `datastore`.
        member_address: String [computed, use_state_for_unknown],
        /// The URL of the Kubernetes API server for `kubectl`, and for agents and servers in other networks. It uses
        /// the public address, if the server has one.
        url: String [computed],
        /// The URL of the Kubernetes API server for agents in the same network. It uses the private address.
        private_url: String [computed],
        /// The state of the k3s service: `running`, `starting`, `stopped`, `failed`, or one of the
        /// [states that need attention](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/resources/k3s_server.md#states-of-the-service).
        service: String [computed],
        /// The version of k3s that is running.
        running_version: String [computed],
        /// The kubeconfig that gives `kubectl` administrator access through this server. Null on an `outbound_only`
        /// server, which runs no API server.
        kubeconfig: String [computed, use_state_for_unknown, sensitive],
        /// The token for joining as a server. Whoever has it can read the CA keys and all secrets, and control the
        /// whole cluster. Give agents `agent_join_token` instead. Null if the cluster uses `token_wo`.
        join_token: String [computed, use_state_for_unknown, sensitive, verbatim],
        /// The token for joining as an agent only. Null unless the cluster has an `agent_token`.
        agent_join_token: String [computed, use_state_for_unknown, sensitive, verbatim],
        timeouts: Timeouts [with_schema_of(timeouts::schema_for_operations(&[
            (TIMEOUTS.create(), "How long k3s may take to start and become a voting member. Default: `10m` without progress."),
            (TIMEOUTS.update(), "How long a restart may take, including the wait for other servers that restart first. Default: `10m` without progress."),
            (TIMEOUTS.delete(), "How long the server may take to leave the cluster. Default: `2m`."),
        ]))],
    } + {
        /// The options that are set.
        #[serde(default, deserialize_with = "crate::plugin::value::without_null_elements")]
        pub config: Option<BTreeMap<String, String>>,
        /// The attribute of this name, in a type that does not print.
        pub files: Option<BTreeMap<String, Option<Secret>>>,
    }

    /// A k3s server's attribute `install`: where its k3s binary comes from.
    #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
    pub struct K3sBinarySourceModel as INSTALL {
        /// The path of a `k3s` binary that is already on the server.
        pub host_path: Option<String> [check(|value| checks::check_not_empty(value).or_else(|| checks::check_server_path(value)))],
        /// The path of a `k3s` binary on the machine that runs Terraform, which is copied to the server.
        pub upload: Option<String> [check(checks::check_upload_path)],
        /// The URL from which the server downloads the `k3s` binary.
        pub url: Option<String> [check(checks::check_not_empty)],
        url_password_wo: String [with_schema_of(DOWNLOAD.url_password_wo().attribute())],
        /// The SHA-256 of the `k3s` binary, in hexadecimal. Required with `url`.
        pub sha256: Option<String> [check(check_sha256)],
    }
}

/// What the `cluster` of a block needs in addition, to reach the embedded etcd of a k3s cluster.
pub fn embedded_etcd_attributes() -> Vec<Attribute> {
    vec![
        K3S_CLUSTER.id().described_input_schema("The ID of the cluster."),
        K3S_CLUSTER.addresses().described_input_schema("The addresses of a k3s cluster's etcd members."),
    ]
}

fn cluster_argument_attributes() -> Vec<Attribute> {
    let token_description =
        "The token of the cluster. Write-only: it is stored only in the state of the `etcd_k3s_cluster`.";
    vec![
        K3S_CLUSTER.name().optional_input_schema().required(),
        K3S_CLUSTER.servers().attribute(),
        K3S_CLUSTER.datastore().attribute(),
        K3S_CLUSTER.pool().described_input_schema("The cluster's address range for members."),
        K3S_CLUSTER.id().described_input_schema("The ID of the cluster."),
        K3S_CLUSTER.token().described_input_schema(token_description).write_only().sensitive(),
        K3S_CLUSTER
            .agent_token()
            .described_input_schema("The agent token of the cluster. Write-only.")
            .write_only()
            .sensitive(),
        K3S_CLUSTER.agent_token_id().described_input_schema("The ID of the cluster's agent token."),
        K3S_CLUSTER.remote_agents().described_input_schema("Whether the cluster has agents in other networks."),
        K3S_CLUSTER.private_flannel().described_input_schema("Whether the provider sets `flannel-iface`."),
        K3S_CLUSTER.wireguard().described_input_schema("Whether flannel uses WireGuard even in one network."),
        K3S_CLUSTER.secrets_encryption().described_input_schema("Whether k3s encrypts Secrets by default."),
        K3S_CLUSTER.addresses().described_input_schema("The addresses of the cluster's etcd members."),
        K3S_CLUSTER
            .service()
            .described_input_schema("The service that starts after the address translation is set up."),
    ]
}

/// Refuses an agent token that is short or not plain: k3s reads a text with colons or a dot as another kind of token,
/// and trims white space.
fn check_agent_token(value: &Value) -> Option<Diagnostic> {
    let token = value.as_str()?;
    let is_plain = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let detail = "An agent token has at least 16 characters, all of them letters, digits, `-` or `_`, and does not begin with `K10`. \
                  `openssl rand -hex 32` prints such a token. If the token comes from a file, remove the trailing newline with `trimspace`.";
    (!is_plain || token.len() < 16 || token.starts_with("K10"))
        .then(|| Diagnostic::error("Invalid agent_token", detail))
}

pub const MAX_FILE_BYTES: usize = 1 << 20;

/// Why `files` can't have this name.
pub fn file_name_problem(name: &str) -> Option<String> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-+:@".contains(&byte));
    if name.len() > 200 || name.contains('\n') {
        // It may be a text with a password.
        Some(
            "A key has several lines, or over 200 characters. Use a file's name as the key, and its text as the value."
                .to_owned(),
        )
    } else if !is_plain || ["", ".", ".."].contains(&name) {
        Some(format!(
            "{name:?} is not a plain file name. Use ASCII letters, digits and `._-+:@`, without a directory: all files go into /etc/rancher/k3s."
        ))
    } else if ["config.yaml", "config.yaml.d", "k3s.yaml"].contains(&name) || name.starts_with("etcd-k3s.") {
        Some(format!(
            "{name:?} belongs to k3s or to the provider. Use another name, or set options of k3s in `config`."
        ))
    } else {
        None
    }
}

fn check_files(value: &Value) -> Option<Diagnostic> {
    let problems = value.as_map()?.iter().filter_map(|(name, text)| {
        let is_too_large = text.as_str().is_some_and(|text| text.len() > MAX_FILE_BYTES);
        file_name_problem(name).or_else(|| {
            is_too_large.then(|| format!("{name:?} is larger than 1 MiB. Copy it to the servers by other means."))
        })
    });
    let problems: Vec<String> = problems.collect();
    (!problems.is_empty()).then(|| Diagnostic::error("Invalid files", problems.join("\n")))
}

/// The name goes into a unit file of root's. systemd ignores a dependency on a name without its type.
fn check_service(value: &Value) -> Option<Diagnostic> {
    let name = value.as_str()?;
    let stem = [".service", ".socket", ".target"].into_iter().find_map(|suffix| name.strip_suffix(suffix));
    let is_unit_name = name.len() <= 255
        && stem.is_some_and(|stem| !stem.is_empty() && !stem.starts_with(['-', '@']) && !stem.ends_with('@'))
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || br":-_.@\".contains(&byte));
    let detail = format!(
        "{name:?} is not the name of one systemd service. Write the full name, such as \"rke2-server.service\"."
    );
    (!is_unit_name).then(|| Diagnostic::error("Invalid service", detail))
}

fn check_token(value: &Value) -> Option<Diagnostic> {
    let detail = "An empty token gives the servers no secret to join with. For a new cluster, set a secret, or `null` for a random token. For a \
        running cluster, set the token that k3s has made, which is in /var/lib/rancher/k3s/server/token on each server.";
    value.as_str()?.trim().is_empty().then(|| Diagnostic::error("The k3s token is empty", detail))
}

/// Checks a file of `datastore`. k3s takes an empty path for none.
fn check_datastore_file(value: &Value) -> Option<Diagnostic> {
    value.as_str().filter(|path| !path.is_empty())?;
    checks::check_not_file_contents(value)
        .or_else(|| checks::check_not_empty_or_newline(value))
        .or_else(|| checks::check_server_path(value))
}

fn check_sha256(value: &Value) -> Option<Diagnostic> {
    let error = Sha256Sum::parse(value.as_str()?).err()?;
    Some(Diagnostic::error("Invalid sha256", error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::schema::member::MEMBER;

    #[test]
    fn shared_attributes_have_the_same_names_as_for_etcd() {
        assert_eq!(K3S_CLUSTER.name(), CLUSTER.name());
        assert_eq!(K3S_CLUSTER.servers(), CLUSTER.servers());
        assert_eq!(K3S_CLUSTER.founding(), CLUSTER.founding());
        assert_eq!(K3S_CLUSTER.deletion_protection(), CLUSTER.deletion_protection());
        assert_eq!(K3S_SERVER.cluster(), MEMBER.cluster());
        assert_eq!(K3S_SERVER.server(), MEMBER.server());
        assert_eq!(K3S_SERVER.service(), MEMBER.service());
    }
}
