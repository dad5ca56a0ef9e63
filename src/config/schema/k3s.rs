//! The attributes of `etcd_k3s_cluster` and `etcd_k3s_server`.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::checks;
use super::cluster::CLUSTER;
use super::server::ServerModel;
use crate::config::schema::download_password::DOWNLOAD;
use crate::config::schema::timeouts::{self, TIMEOUTS, Timeouts};
use crate::etcd::release::Sha256Sum;
use crate::plugin::declare::attributes;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::schema::Attribute;
use crate::plugin::value::Value;

/// The pool unless the configuration has one.
pub const POOL: &str = "100.64.77.0/24";

attributes! {
    /// `etcd_k3s_cluster`, or the `cluster` of another block.
    #[derive(Clone, Debug, Deserialize)]
    pub struct K3sClusterModel as K3S_CLUSTER {
        /// Its name: lower case letters, digits and hyphens. Files and services on the servers carry it.
        pub name: String [required, requires_replace],
        /// Its servers by name: a map of `etcd_server` objects. Only IPv4 is translated, and ports are etcd's defaults.
        pub servers: BTreeMap<String, ServerModel> [required],
        /// An etcd outside of k3s, such as one of `etcd_member`s. Then k3s runs no etcd, no member's address is translated, and all servers are equal.
        /// Ports, files and members can change later. Another etcd is refused.
        pub datastore: Option<Datastore>,
        /// Addresses for members whose servers' private addresses are not unique. Nothing else in your networks may use them. Default:
        /// `100.64.77.0/24`.
        pool: String [default(POOL)],
        /// The secret that servers and agents join with. Default: random. To change it later, run `k3s token rotate` first.
        token: String [or_computed, use_state, sensitive],
        /// The same, never stored; every `etcd_k3s_server` needs it too then (Terraform 1.11 and later).
        token_wo: String [write_only, sensitive],
        /// A separate secret for agents, of at least 16 letters, digits, `-` and `_`. With it, agents join with `agent_join_token` of a server, and k3s
        /// no longer admits them with `join_token`. A change restarts the servers one at a time.
        agent_token: String [sensitive, check(agent_token)],
        /// A random name of the present `agent_token`, by which plans show a change of that secret. Null without an `agent_token`.
        pub agent_token_id: Option<String> [computed],
        /// Set it to `true` if agents are in other networks than the servers, now or later. The servers then advertise their public addresses, and pods
        /// use WireGuard, as if the servers were in several networks. A change restarts the servers of a cluster in one network.
        pub remote_agents: Option<bool>,
        /// Whether the provider sets `flannel-iface` on servers whose default route is not on the private network. Null for a cluster that was created
        /// by a release without this attribute, since its agents would stay on the other interface.
        pub private_flannel: Option<bool> [computed],
        /// Ports at which public addresses of the own network are translated to private ones. This is for routers without hairpin. Default:
        /// `[6443]`; RKE2 has 9345 too.
        join_ports: Vec<u16>,
        /// The service that starts after the addresses are set at boot. Default: `k3s.service`.
        pub service: Option<String> [default("k3s.service")],
        /// Any text, such as a date. Another text replaces the keys of the links to servers that are `outbound_only`.
        pub link_key_rotation: Option<String>,
        /// The cluster's random ID.
        pub id: Option<String> [computed, use_state],
        deletion_protection: bool [like(CLUSTER.deletion_protection().attribute())],
        /// The address of every server's etcd member, the same on every server. It does not change, since etcd has stored it. None with a
        /// `datastore`.
        addresses: BTreeMap<String, String> [computed],
        /// A digest of the nftables rules that are active on each server. It changes if the rules do, and is empty if none are active. With a
        /// `datastore` it is `unavailable` for a server without nftables.
        rules: BTreeMap<String, String> [computed],
        links: BTreeMap<String, Vec<String>> [like(CLUSTER.links().attribute())],
        /// The URL of each server for agents, `kubectl` and servers of other networks. A server that is `outbound_only` has none.
        urls: BTreeMap<String, String> [computed],
        /// The state of its founding. `prepared`: a server got the permit; the create ends with this, before k3s starts. `founded`: a refresh saw
        /// that a server had data, or may have had it on a machine that is gone. It is never founded again. `stranded`: no server ever got data,
        /// and the next apply issues a new permit.
        founding: String [computed, use_state],
        timeouts: Timeouts [like(CLUSTER.timeouts().attribute())],
    }

    /// The attribute `datastore`.
    #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
    pub struct Datastore as DATASTORE {
        /// The value of k3s' `datastore-endpoint`, such as the `client_url` of all members, with commas between them.
        pub endpoint: String [required],
        /// The authority that signed its certificate: a file on every server.
        pub ca_file: Option<String> [check(checks::path)],
        /// The client certificate that k3s shows: a file on every server.
        pub cert_file: Option<String> [check(checks::path)],
        /// The key of that certificate: a file on every server.
        pub key_file: Option<String> [check(checks::path)],
    }

    /// `etcd_k3s_server`.
    #[derive(Clone, Debug, Deserialize)]
    pub struct K3sServerModel as K3S_SERVER {
        /// Its cluster: `etcd_k3s_cluster.<name>`.
        pub cluster: K3sClusterModel [required, nested(cluster_inputs())],
        /// The server that it runs on: a key of the cluster's `servers`.
        pub server: String [required, requires_replace],
        /// Where k3s comes from: one of `host_path`, `upload`, or `url` with `sha256`. Another program restarts the servers one at a time, the
        /// leader last.
        pub install: Install [required],
        /// The version that `k3s --version` shows, such as `v1.36.3+k3s1`. A program of another version is refused. If the program was replaced on
        /// the server, the plan shows it.
        pub version: Option<String>,
        /// Options of `k3s server` by their names, without dashes in front, such as `{ "disable" = jsonencode(["traefik"]) }`. Lists are written
        /// with `jsonencode`.
        pub config: Option<BTreeMap<String, String>>,
        /// If the server is destroyed, `keep_data` (the default) renames `/var/lib/rancher/k3s`. `delete_data` deletes it.
        pub on_destroy: Option<String> [default("keep_data"), check(on_destroy)],
        /// The cluster's token, if the cluster does not keep it (`token_wo` there). Never stored.
        token_wo: String [write_only, sensitive],
        /// Cluster and server: `<cluster>/<server>`. Not known before k3s is there.
        id: String [computed, use_state],
        /// The program on the server.
        pub binary: Option<String> [computed, verbatim],
        /// The SHA-256 of that program, as the last apply left it. If it is replaced by other means, a plan warns, and the next apply restarts k3s.
        /// With `upload` and `url` the apply first installs the right program again.
        pub binary_sha256: Option<String> [computed],
        /// Its options, as they are on the server; the token is in a file of its own.
        configuration: String [computed, verbatim],
        /// The address of its etcd member. Null with a `datastore`.
        member_address: String [computed, use_state],
        /// The URL of its API server for `kubectl` and for agents of other networks. It has the public address, if the server has one.
        url: String [computed],
        /// The URL of its API server for agents of its own network. It has the private address.
        private_url: String [computed],
        /// The state of its service: `running`, `starting`, `stopped` or `failed`. `restart-pending`: k3s was started with another program, token,
        /// authority or other options. `learner`: its etcd does not vote yet. `removed`: its member was removed from the cluster by other means.
        /// `expired`: certificates of its etcd have ended. `copied`: it has the data of another server. `taken-over`: another Terraform object has
        /// it.
        service: String [computed],
        /// The version that runs.
        running_version: String [computed],
        /// The configuration with which `kubectl` reaches the cluster as its administrator, through this server.
        kubeconfig: String [computed, use_state, sensitive],
        /// The server token, with the checksum of the cluster's CA. A machine that has it can join as a server, read the CA keys and all secrets, and
        /// so control the whole cluster. Give agents `agent_join_token` instead. Null with `token_wo`.
        join_token: String [computed, use_state, sensitive, verbatim],
        /// The cluster's `agent_token`, with the checksum of the cluster's CA. It lets a machine join as an agent only. Null without an `agent_token`.
        agent_join_token: String [computed, use_state, sensitive, verbatim],
        timeouts: Timeouts [like(timeouts::attribute(&[
            (TIMEOUTS.create(), "How long it may take to start and become a voter. Default: `10m`."),
            (TIMEOUTS.update(), "How long a restart may take, waiting for its turn included. Default: `10m`."),
            (TIMEOUTS.delete(), "How long leaving may take. Default: `2m`."),
        ]))],
    }

    /// The attribute `install`.
    #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
    pub struct Install as INSTALL {
        /// The program `k3s` where it is on the server already. No other user than root may be able to change it.
        pub host_path: Option<String> [check(checks::path)],
        /// The program `k3s` beside Terraform, which is copied to the server.
        pub upload: Option<String> [check(checks::path)],
        /// The program `k3s` where the server fetches it itself.
        pub url: Option<String>,
        url_password_wo: String [like(DOWNLOAD.url_password_wo().attribute())],
        /// Its SHA-256 in hexadecimal. `url` needs it. A program with another one is refused.
        pub sha256: Option<String> [check(sha256)],
    }
}

fn cluster_inputs() -> Vec<Attribute> {
    let token = "Its token. Write-only: it is in the cluster's state and in no other.";
    vec![
        K3S_CLUSTER.name().as_input().required(),
        K3S_CLUSTER.servers().attribute(),
        K3S_CLUSTER.datastore().attribute(),
        K3S_CLUSTER.pool().input("Its pool of addresses."),
        K3S_CLUSTER.id().input("Its ID."),
        K3S_CLUSTER.token().input(token).write_only().sensitive(),
        K3S_CLUSTER
            .agent_token()
            .input("Its agent token. Write-only.")
            .write_only()
            .sensitive(),
        K3S_CLUSTER.agent_token_id().input("The name of its agent token."),
        K3S_CLUSTER
            .remote_agents()
            .input("Whether it has agents in other networks."),
        K3S_CLUSTER
            .private_flannel()
            .input("Whether the provider sets `flannel-iface`."),
        K3S_CLUSTER.addresses().input("The addresses of its members."),
        K3S_CLUSTER
            .service()
            .input("The service that is started after the translation."),
    ]
}

/// k3s reads a text with colons or a dot as another kind of token, and trims white space.
fn agent_token(value: &Value) -> Option<Diagnostic> {
    let token = value.as_str()?;
    let is_plain = token
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let detail = "An agent token has at least 16 characters, all of them letters, digits, `-` or `_`, and does not begin with `K10`. \
                  `openssl rand -hex 32` prints such a token. If the token comes from a file, remove the line end with `trimspace`.";
    (!is_plain || token.len() < 16 || token.starts_with("K10"))
        .then(|| Diagnostic::error("Invalid agent_token", detail))
}

fn on_destroy(value: &Value) -> Option<Diagnostic> {
    let mode = value.as_str()?;
    let detail = format!("{mode:?} is neither keep_data nor delete_data.");
    (!["keep_data", "delete_data"].contains(&mode)).then(|| Diagnostic::error("Invalid on_destroy", detail))
}

fn sha256(value: &Value) -> Option<Diagnostic> {
    let error = Sha256Sum::parse(value.as_str()?).err()?;
    Some(Diagnostic::error("Invalid sha256", error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::schema::member::MEMBER;

    #[test]
    fn shared_code_finds_these_attributes_by_the_fields_of_etcd() {
        assert_eq!(K3S_CLUSTER.name(), CLUSTER.name());
        assert_eq!(K3S_CLUSTER.servers(), CLUSTER.servers());
        assert_eq!(K3S_CLUSTER.founding(), CLUSTER.founding());
        assert_eq!(K3S_CLUSTER.deletion_protection(), CLUSTER.deletion_protection());
        assert_eq!(K3S_SERVER.cluster(), MEMBER.cluster());
        assert_eq!(K3S_SERVER.server(), MEMBER.server());
        assert_eq!(K3S_SERVER.service(), MEMBER.service());
    }
}
