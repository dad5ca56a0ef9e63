//! What a configuration says about a k3s server, and the files that follow from it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;

use serde::Deserialize;

use crate::etcd::yaml;
use crate::membership::k3s::shared::Shared;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::{Attribute, Schema, Type};
use crate::plugin::value::Value;
use crate::shared::k3s::model::{self, K3sClusterModel};
use crate::shared::model::cluster::text_map;
use crate::shared::model::download_password;
use crate::shared::model::reference::remember_cluster;
use crate::shared::model::timeouts;
use crate::topology::{Server, ServerName, Topology, Translation};

/// A server as plan and state have it; everything known that is needed.
#[derive(Clone, Debug, Deserialize)]
pub struct K3sServerModel {
    /// Its cluster.
    pub cluster: K3sClusterModel,
    /// The name of its server.
    pub server: String,
    /// What `k3s --version` is to say.
    #[serde(default)]
    pub version: Option<String>,
    /// Where the program comes from.
    pub install: Install,
    /// Further options.
    #[serde(default)]
    pub config: Option<BTreeMap<String, String>>,
    /// What becomes of the data when it is destroyed.
    #[serde(default)]
    pub on_destroy: Option<String>,
    /// The program on the server.
    #[serde(default)]
    pub binary: Option<String>,
    /// Its SHA-256, as the last apply left it.
    #[serde(default)]
    pub binary_sha256: Option<String>,
}

/// The attribute `install`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Install {
    /// A file on the server.
    pub host_path: Option<String>,
    /// A local file.
    pub upload: Option<String>,
    /// What the server fetches.
    pub url: Option<String>,
    /// The checksum that it must have.
    pub sha256: Option<String>,
}

impl K3sServerModel {
    /// Whether k3s runs etcd.
    pub fn has_etcd(&self) -> bool {
        self.cluster.datastore.is_none()
    }

    /// Whether it runs pods.
    pub fn has_agent(&self) -> bool {
        let off = self.config.as_ref().and_then(|config| config.get("disable-agent"));
        off.is_none_or(|off| off != "true")
    }

    /// The name of its Kubernetes node.
    pub fn node(&self) -> &str {
        let named = self.config.as_ref().and_then(|config| config.get("node-name"));
        named.map_or(self.server.as_str(), String::as_str)
    }
}

/// Where the program is on the server, for this checksum.
pub fn installed_at(sha256: &str) -> String {
    format!("/usr/local/lib/etcd-k3s/{}/k3s", sha256.get(..16).unwrap_or(sha256))
}

/// Options that this provider sets, or that would break what it does.
const OWNED: &[(&str, &str)] = &[
    ("token", "it comes from the cluster"),
    ("token-file", "the token comes from the cluster"),
    ("agent-token", "agents join with the cluster's token"),
    ("agent-token-file", "agents join with the cluster's token"),
    (
        "etcd-s3-secret-key",
        "plans and state show options; k3s takes it from a Secret (etcd-s3-config-secret), or from a file of yours in /etc/rancher/k3s/config.yaml.d",
    ),
    (
        "etcd-s3-session-token",
        "plans and state show options; k3s takes it from a Secret (etcd-s3-config-secret), or from a file of yours in /etc/rancher/k3s/config.yaml.d",
    ),
    ("server", "servers join through whichever server is up"),
    (
        "cluster-init",
        "the cluster is founded once, by the server that is created first",
    ),
    (
        "cluster-reset",
        "it is no option for a service; run `k3s server --cluster-reset` by hand",
    ),
    (
        "cluster-reset-restore-path",
        "it is no option for a service; run `k3s server --cluster-reset` by hand",
    ),
    ("node-ip", "it is the address of the server's etcd member"),
    ("node-external-ip", "it is the server's public_address"),
    ("advertise-address", "it follows from the server's addresses"),
    ("data-dir", "it is /var/lib/rancher/k3s"),
    ("config", "it is /etc/rancher/k3s/config.yaml"),
    ("write-kubeconfig", "it is /etc/rancher/k3s/k3s.yaml"),
    ("https-listen-port", "it is 6443"),
    (
        "bind-address",
        "the server is reached at its private and its public address",
    ),
    ("disable-etcd", "each server of this cluster runs etcd"),
    ("disable-apiserver", "the server could not be joined through"),
    ("datastore-endpoint", "it comes from the cluster's `datastore`"),
    ("datastore-cafile", "it comes from the cluster's `datastore`"),
    ("datastore-certfile", "it comes from the cluster's `datastore`"),
    ("datastore-keyfile", "it comes from the cluster's `datastore`"),
    ("vpn-auth", "addresses would be those of the VPN"),
    ("vpn-auth-file", "addresses would be those of the VPN"),
];

/// The file with k3s' options, without secrets. `None` where the server is none of the topology's.
pub fn configuration(
    server: &K3sServerModel,
    topology: &Topology,
    translation: Option<&Translation>,
) -> Option<String> {
    let name = ServerName::parse(&server.server).ok()?;
    let place = topology.servers().get(&name)?;
    let own = match translation {
        Some(all) => all.members().get(&name)?.to_string(),
        None => place.private_address.to_string(),
    };
    let mut options: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut set = |option: &str, value: String| {
        options.insert(option.to_owned(), vec![value]);
    };
    set("node-name", server.node().to_owned());
    set("node-ip", own);
    set("token-file", TOKEN.to_owned());
    if let Some(public) = place.public_ip() {
        set("node-external-ip", public.to_string());
    }
    if place.outbound_only {
        // Pods and agents could not reach it. k3s calls this a dedicated etcd node (https://docs.k3s.io/installation/server-roles).
        for part in ["disable-apiserver", "disable-controller-manager", "disable-scheduler"] {
            set(part, "true".to_owned());
        }
    }
    // The same on all servers, whatever addresses they have: k3s has none join that differs.
    if topology.servers().values().any(|other| other.network != place.network) {
        set("flannel-external-ip", "true".to_owned());
        set("flannel-backend", "wireguard-native".to_owned());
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
    let own = |place: &Server| { [Some(place.private_address), place.public_ip()].into_iter().flatten() }.collect();
    let names: Vec<IpAddr> = translation.map_or_else(|| own(place), |all| all.subject_alternative_names(&name));
    let mut names: Vec<String> = names.iter().map(ToString::to_string).collect();
    for (option, value) in server.config.iter().flatten() {
        let values = listed(value);
        if option == "tls-san" {
            names.extend(
                values
                    .into_iter()
                    .filter(|one| !names.contains(one))
                    .collect::<Vec<_>>(),
            );
        } else {
            options.insert(option.clone(), values);
        }
    }
    if place.outbound_only {
        let (taints, own) = (
            options.entry("node-taint".to_owned()).or_default(),
            "node-role.kubernetes.io/etcd=true:NoExecute".to_owned(),
        );
        if !taints.contains(&own) {
            taints.push(own);
        }
    }
    options.insert("tls-san".to_owned(), names);
    let mut text = String::from("# Managed by Terraform.\n");
    for (option, values) in options {
        match values.as_slice() {
            [one] if option != "tls-san" => {
                let _ = writeln!(text, "{option}: {}", yaml(one));
            }
            all => {
                let _ = writeln!(text, "{option}:");
                for one in all {
                    let _ = writeln!(text, "- {}", yaml(one));
                }
            }
        }
    }
    Some(text)
}

/// Where the token is.
pub const TOKEN: &str = "/etc/rancher/k3s/etcd-k3s.token";
/// Where the options are.
pub const CONFIGURATION: &str = "/etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml";

/// What of a file of options all servers must have alike.
pub fn shared(configuration: &str) -> Shared {
    Shared::of(&read(configuration))
}

fn read(configuration: &str) -> BTreeMap<String, Vec<String>> {
    let options = yaml::options(configuration).unwrap_or_default();
    let text = |value: &serde_json::Value| match value {
        serde_json::Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let options = options.iter().map(|(option, value)| {
        let values = match value {
            serde_json::Value::Array(all) => all.iter().map(text).collect(),
            one => vec![text(one)],
        };
        (option.clone(), values)
    });
    options.collect()
}

/// The `config` of a server with this file of options. `plain` is the file that the server would have without a `config`.
pub fn further_options(configuration: &str, plain: &str) -> BTreeMap<String, String> {
    let plain = read(plain);
    let owned = |option: &str| OWNED.iter().any(|(owned, _)| *owned == option);
    let further = read(configuration).into_iter().filter_map(|(option, mut values)| {
        let before = plain.get(&option);
        if option == "tls-san" {
            values.retain(|value| before.is_none_or(|before| !before.contains(value)));
        }
        if owned(&option) || values.is_empty() || before == Some(&values) {
            return None;
        }
        let text = match values.as_slice() {
            [one] => one.clone(),
            all => serde_json::Value::from(all).to_string(),
        };
        Some((option, text))
    });
    further.collect()
}

/// The elements of a list in JSON, or the text itself.
fn listed(value: &str) -> Vec<String> {
    let Ok(serde_json::Value::Array(all)) = serde_json::from_str(value) else {
        return vec![value.to_owned()];
    };
    let text = |one: &serde_json::Value| match one {
        serde_json::Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    all.iter().map(text).collect()
}

/// A text in YAML: what JSON makes of it.
fn yaml(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// The schema.
pub fn schema() -> Schema {
    let mut cluster = model::shared_attributes();
    cluster.extend([
        Attribute::string("pool").describe("Its pool of addresses."),
        Attribute::string("id").describe("Its ID."),
        Attribute::string("token")
            .write_only()
            .sensitive()
            .describe("Its token. Write-only: it is in the cluster's state and in no other."),
        text_map("addresses").describe("The addresses of its members."),
        Attribute::string("service").describe("The service that is started after the translation."),
    ]);
    let computed = |name| Attribute::string(name).computed();
    Schema {
        version: 0,
        description: "A k3s server, with the etcd in it or with one outside of it.",
        attributes: remember_cluster(vec![
            Attribute::object("cluster", cluster).required().describe("Its cluster: `etcd_k3s_cluster.<name>`."),
            Attribute::string("server")
                .required()
                .requires_replace()
                .describe("The server that it runs on: a key of the cluster's `servers`."),
            Attribute::object(
                "install",
                vec![
                    Attribute::string("host_path").describe("The program `k3s` where it is on the server already. No other user than root may be able to change it."),
                    Attribute::string("upload").describe("The program `k3s` beside Terraform, which is copied to the server."),
                    Attribute::string("url").describe("The program `k3s` where the server fetches it itself."),
                    download_password::attribute(),
                    Attribute::string("sha256").describe("Its SHA-256 in hexadecimal. `url` needs it. A program with another one is refused."),
                ],
            )
            .required()
            .describe(
                "Where k3s comes from: one of `host_path`, `upload`, or `url` with `sha256`. Another program restarts the servers one at a time, \
                 the leader last.",
            ),
            Attribute::string("version").describe(
                "The version that `k3s --version` shows, such as `v1.36.3+k3s1`. A program of another version is refused. If the program was \
                 replaced on the server, the plan shows it.",
            ),
            Attribute::map("config", Type::String).describe(
                "Options of `k3s server` by their names, without dashes in front, such as `{ \"disable\" = jsonencode([\"traefik\"]) }`. Lists \
                 are written with `jsonencode`.",
            ),
            Attribute::string("on_destroy").default("keep_data").describe(
                "If the server is destroyed, `keep_data` (the default) renames `/var/lib/rancher/k3s`. `delete_data` deletes \
                 it.",
            ),
            Attribute::string("token_wo").write_only().sensitive().describe(
                "The cluster's token, if the cluster does not keep it (`token_wo` there). Never stored.",
            ),
            computed("id").use_state().describe("Cluster and server: `<cluster>/<server>`. Not known before k3s is there."),
            computed("binary").describe("The program on the server."),
            computed("binary_sha256").describe(
                "The SHA-256 of that program, as the last apply left it. If it is replaced by other means, a plan warns, and the next apply \
                 restarts k3s. With `upload` and `url` the apply first installs the right program again.",
            ),
            computed("configuration").describe("Its options, as they are on the server; the token is in a file of its own."),
            computed("member_address").use_state().describe("The address of its etcd member. Null with a `datastore`."),
            computed("url").describe("The URL at which agents, `kubectl` and other servers reach it."),
            computed("service").describe("The state of its service: `running`, `starting`, `stopped` or `failed`. `restart-pending`: k3s was started with \
                another program, token, authority or other options. `learner`: its etcd does not vote \
                yet. `removed`: its member was removed from the cluster by other means. `expired`: certificates of its etcd have ended. \
                `copied`: it has the data of another server. `taken-over`: another Terraform object has it."),
            computed("running_version").describe("The version that runs."),
            computed("kubeconfig").use_state().sensitive().describe("The configuration with which `kubectl` reaches the cluster as its \
                administrator, through this server."),
            computed("join_token").use_state().sensitive().describe(
                "The token for agents, which also tells them the cluster's certificate authority. Null with `token_wo`.",
            ),
            timeouts::attribute(&[
                ("create", "How long it may take to start and become a voter. Default: `10m`."),
                ("update", "How long a restart may take, waiting for its turn included. Default: `10m`."),
                ("delete", "How long leaving may take. Default: `2m`."),
            ]),
        ]),
    }
}

/// What the configuration alone tells.
pub fn validate(config: &Value) -> Diagnostics {
    let mut diagnostics = timeouts::validate(config);
    let at = Path::of("install");
    let given = |name: &str| !config.at(&["install", name]).is_null();
    let ways = { ["host_path", "upload", "url"].into_iter() }
        .filter(|way| given(way))
        .count();
    let install = config.get("install");
    if install.as_map().is_some() && ways != 1 {
        let detail = "Give one of host_path, upload, or url with sha256.";
        diagnostics.push(Diagnostic::error("Where does k3s come from?", detail).at(at.clone()));
    }
    diagnostics.append(download_password::validate(install, &at));
    if given("url") && !given("sha256") {
        let detail = "The server compares the program with sha256 before it runs it.";
        diagnostics.push(Diagnostic::error("url needs sha256", detail).at(at.attribute("sha256")));
    }
    if let Some(sum) = config.at(&["install", "sha256"]).as_str()
        && let Err(error) = crate::etcd::release::Sha256Sum::parse(sum)
    {
        diagnostics.push(Diagnostic::error("Invalid sha256", error.to_string()).at(at.attribute("sha256")));
    }
    for (option, value) in config.get("config").as_map().into_iter().flatten() {
        let at = Path::of("config").key(option);
        let plain = option.trim_end_matches('+');
        if let Some((_, why)) = OWNED.iter().find(|(owned, _)| *owned == plain) {
            diagnostics
                .push(Diagnostic::error(format!("{plain} can't be set"), format!("In this provider {why}.")).at(at));
        } else if plain != option
            || !option
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        {
            let detail = format!(
                "{option:?} is no option of k3s: write its name as in `k3s server --help`, without dashes in front."
            );
            diagnostics.push(Diagnostic::error("Invalid option", detail).at(at));
        } else if plain == "etcd-arg" && value.as_str().is_some_and(|value| value.contains("force-new-cluster")) {
            let detail = "force-new-cluster makes a second cluster of the data at every start.";
            diagnostics.push(Diagnostic::error("Invalid option", detail).at(at));
        }
    }
    if let Some(mode) = config.get("on_destroy").as_str()
        && !["keep_data", "delete_data"].contains(&mode)
    {
        let detail = format!("{mode:?} is neither keep_data nor delete_data.");
        diagnostics.push(Diagnostic::error("Invalid on_destroy", detail).at(Path::of("on_destroy")));
    }
    diagnostics
}

#[cfg(test)]
mod tests;
