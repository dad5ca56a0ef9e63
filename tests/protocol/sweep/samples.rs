//! Valid configurations of each block. The kept states supply what only servers could tell.

use std::sync::LazyLock;

use serde_json::{Value as Json, json};
use terraform_provider_etcd::plugin::codec::{decode_json_strictly, object_type_of_attributes};
use terraform_provider_etcd::plugin::private_state_format;
use terraform_provider_etcd::plugin::schema::Type;
use terraform_provider_etcd::plugin::value::{Value, to_value};

use super::calls::{self, Prior};
use crate::durations::{Block, BlockKind};

static KEPT_STATES: LazyLock<[Json; 2]> = LazyLock::new(|| {
    ["prefixes", "k3s-files"].map(|name| {
        let state = std::fs::read_to_string(etcd_lab::Fixture::unpack(name).join("terraform.tfstate")).unwrap();
        serde_json::from_str(&state).unwrap()
    })
});

const SHA256: &str = "95415016e398beb4c2d09b42a52fd86cc30361d9f212ca79f3bf7d2b3362fbd2";
const AGE_RECIPIENT: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
/// A file that exists. Nothing in a plan runs it.
const LOCAL_FILE: &str = "/bin/sh";
const LOCAL_DIRECTORY: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/sweep");

fn kept(type_name: &str) -> Json {
    let mut resources = KEPT_STATES.iter().flat_map(|state| state["resources"].as_array().unwrap());
    let resource = resources.find(|resource| resource["type"] == type_name);
    resource.map_or(Json::Null, |resource| resource["instances"][0]["attributes"].clone())
}

fn merged(base: &Json, more: &Json) -> Json {
    let mut all = base.clone();
    for (name, value) in more.as_object().unwrap() {
        all[name] = value.clone();
    }
    all
}

/// The first configuration of the block, and what each of the others changes in it.
fn samples(block: &Block) -> (Json, Vec<Json>) {
    let added_by_upgrade = json!({ "default_data_dir": "/var/lib/etcd/main", "snapshot_series": "0fa9c2d1" });
    let cluster = merged(&kept("etcd_cluster"), &added_by_upgrade);
    let k3s = kept("etcd_k3s_cluster");
    let host_key = &cluster["servers"]["a1"]["host_key"];
    let peer_ca = &cluster["certificate_authorities"]["peer"];
    let client_ca = &cluster["certificate_authorities"]["client"];
    let ssh = json!({ "host": "192.0.2.1", "port": 22, "user": "admin", "host_key": host_key });
    let ssh = merged(&ssh, &json!({ "bastion": merged(&ssh, &json!({ "host": "192.0.2.2" })) }));
    let server_extras = json!({ "ssh": ssh, "egress_addresses": ["198.51.100.1"], "instance_id": "i-1" });
    let with_extras = |servers: &Json| merged(servers, &json!({ "a1": merged(&servers["a1"], &server_extras) }));
    let timeouts = json!({ "create": "5m", "update": "5m", "delete": "5m" });
    let download = json!({ "url": "https://me@example.com/file", "url_password_wo": "secret", "sha256": SHA256 });
    let sources = [json!({ "upload": LOCAL_FILE }), download];
    let snapshot = json!({ "cluster": cluster, "path": format!("{LOCAL_DIRECTORY}/one.db") });
    let snapshots = json!({
        "path": null, "directory": LOCAL_DIRECTORY, "keep": 3, "max_age": "30d",
    });

    match (block.name, block.kind) {
        ("provider", _) => {
            let login = json!({ "user": "admin", "port": 22, "password": "secret", "known_hosts_file": "/dev/null" });
            let bastion = merged(&login, &json!({ "host": "192.0.2.2", "host_key": host_key }));
            let more = json!({
                "bastion": bastion, "config_file": "/dev/null", "host_key_checking": "strict", "connect_timeout": "30s",
                "keep_alive": "10s", "sudo": { "password": "secret" },
            });
            let keys =
                json!({ "peer_private_key": peer_ca["private_key"], "client_private_key": client_ca["private_key"] });
            let s3 = json!({
                "endpoint": "https://example.com", "region": "eu-west-1", "access_key": "id", "secret_key": "secret",
                "session_token": "secret", "ca_certificate": peer_ca["certificate"],
            });
            let first = json!({
                "ssh": merged(&login, &more), "accepted_warnings": ["without-tls"], "s3": s3,
                "certificate_authorities": { "main": keys },
            });
            (first, vec![json!({ "ssh": { "private_key": peer_ca["private_key"] } })])
        }
        ("etcd_server", _) => {
            let first = json!({
                "name": "a1", "network": "A", "private_address": "10.0.0.11", "public_address": "203.0.113.11",
                "timeouts": timeouts,
            });
            (merged(&first, &server_extras), vec![])
        }
        ("etcd_cluster", BlockKind::List) => (json!({ "servers": with_extras(&cluster["servers"]) }), vec![]),
        ("etcd_cluster", _) => (
            json!({
                "name": "main", "servers": with_extras(&cluster["servers"]), "leader_networks": ["B"], "timeouts": timeouts,
                "preflight": { "data_dir": "/srv/etcd" },
                "tls": { "ca_rotation": "1", "revoked": ["3e30446d"], "certificate_lifetime": "365d", "extra_names": ["etcd.example.com"] },
            }),
            vec![
                json!({
                    "token": "mine", "domain": "etcd.example.com", "advertise_to_clients": "names",
                    "heartbeat_interval": 200, "election_timeout": 2000,
                }),
                json!({ "tls": { "peer_ca_certificate": peer_ca["certificate"], "client_ca_certificate": client_ca["certificate"] } }),
                json!({ "tls": { "enabled": false } }),
                json!({ "restore": { "snapshot_file": format!("{LOCAL_DIRECTORY}/one.db"), "bump_revision": 1000 } }),
                json!({
                    "servers": { "a1": cluster["servers"]["a1"] },
                    "leader_networks": null,
                    "recovery": {
                        "survivor": "a1", "lost": ["b1", "c1"],
                        "accept_data_loss": "Recover main from a1, and lose the writes that only b1, c1 had",
                    },
                }),
            ],
        ),
        ("etcd_member", _) => {
            let s3 = json!({
                "endpoint": "https://example.com", "bucket": "backups", "region": "eu-west-1", "folder": "etcd",
                "access_key": "id", "secret_key_wo": "secret", "keep": 3, "max_age": "30d",
                "age_recipients": [AGE_RECIPIENT], "ca_certificate": peer_ca["certificate"],
            });
            let first = json!({
                "cluster": cluster, "server": "a1", "version": "3.6.16", "binary": { "host_path": "/opt/etcd" },
                "data_dir": "/srv/etcd", "config": { "quota-backend-bytes": "4294967296" }, "on_destroy": "keep_data",
                "renew_before": "30d", "metrics": { "listen": "private", "port": 2381 }, "timeouts": timeouts,
                "snapshots": { "schedule": "hourly", "keep": 3, "directory": "/srv/snapshots", "s3": s3 },
                "peer_ca_private_key_wo": peer_ca["private_key"], "client_ca_private_key_wo": client_ca["private_key"],
            });
            (first, sources.map(|binary| json!({ "binary": binary })).into())
        }
        ("etcd_k3s_cluster", _) => (
            json!({
                "name": "main", "servers": with_extras(&k3s["servers"]), "pool": k3s["pool"], "token": "mine",
                "agent_token": k3s["agent_token"], "join_ports": [6443], "service": "k3s.service",
                "link_key_rotation": "1", "timeouts": timeouts,
            }),
            vec![
                json!({ "token": null, "token_wo": "mine" }),
                json!({ "datastore": {
                    "endpoint": "https://127.0.0.1:2379", "ca_file": "/etc/ca.crt", "cert_file": "/etc/k3s.crt",
                    "key_file": "/etc/k3s.key",
                } }),
            ],
        ),
        ("etcd_k3s_server", _) => (
            json!({
                "cluster": k3s, "server": "a1", "version": "v1.36.3+k3s1", "install": { "host_path": "/opt/k3s" },
                "config": { "cluster-domain": "example.com" }, "files": { "registries.yaml": "mirrors: {}" },
                "restart_triggers": { "reason": "1" }, "on_destroy": "keep_data", "token_wo": k3s["token"],
                "timeouts": timeouts,
            }),
            sources.map(|install| json!({ "install": install })).into(),
        ),
        ("etcd_k3s_kubeconfig", _) => (json!({ "cluster": k3s, "server": "a1" }), vec![]),
        ("etcd_snapshot", BlockKind::Resource) => {
            let more = json!({ "triggers": { "reason": "1" }, "on_destroy": "keep", "timeouts": timeouts });
            (merged(&snapshot, &more), vec![snapshots])
        }
        ("etcd_snapshot", _) => (snapshot, vec![snapshots]),
        ("etcd_snapshots", _) => (json!({ "directory": LOCAL_DIRECTORY, "cluster_name": "main" }), vec![]),
        ("etcd_key", _) => (
            json!({ "cluster": cluster, "key": "/app/motd", "value": "hello" }),
            vec![
                json!({ "value": null, "value_base64": "aGVsbG8=" }),
                json!({ "value": null, "value_wo": "hello", "value_wo_version": 1 }),
                json!({ "value": null, "value_base64_wo": "aGVsbG8=", "value_wo_version": 1 }),
            ],
        ),
        ("etcd_key_prefix", _) => (
            json!({ "cluster": cluster, "prefix": "/app/", "values": { "a": "hello" }, "values_base64": { "b": "aGVsbG8=" } }),
            vec![],
        ),
        ("etcd_keys", _) => {
            (json!({ "cluster": cluster, "key": "/app/motd" }), vec![json!({ "key": null, "prefix": "/app/" })])
        }
        ("etcd_role", _) => (
            json!({ "cluster": cluster, "name": "app", "permissions": [{ "access": "read", "prefix": "/app/" }] }),
            vec![json!({ "permissions": [{ "access": "read", "key": "a", "range_end": "b" }] })],
        ),
        ("etcd_user", _) => (
            json!({ "cluster": cluster, "name": "app", "roles": ["app"], "password_wo": "secret", "password_wo_version": 1 }),
            vec![],
        ),
        ("etcd_client_certificate", _) => (
            json!({ "cluster": cluster, "common_name": "app", "lifetime": "90d", "renew_before": "30d" }),
            vec![
                json!({ "client_ca_private_key_wo": client_ca["private_key"], "client_ca_private_key": client_ca["private_key"] }),
            ],
        ),
        ("etcd_compact", _) => (json!({ "cluster": cluster, "keep": 100, "timeout": "5m" }), vec![]),
        _ => (json!({ "cluster": cluster, "timeout": "1s" }), vec![json!({ "servers": ["a1"], "server": "a1" })]),
    }
}

/// The block's valid configurations. As in Terraform, the attributes that a schema lacks are dropped.
pub(super) fn configurations(block: &Block) -> Vec<Value> {
    std::fs::create_dir_all(LOCAL_DIRECTORY).unwrap();
    let r#type = object_type_of_attributes(&block.schema.attributes);
    let (first, changes) = samples(block);
    let all = [first.clone()].into_iter().chain(changes.iter().map(|change| merged(&first, change)));
    all.map(|config| decode_json_strictly(&narrowed(&config, &r#type), &r#type).unwrap()).collect()
}

fn narrowed(value: &Json, r#type: &Type) -> Json {
    let Some(entries) = value.as_object() else { return value.clone() };
    let entries = entries.iter().filter_map(|(name, part)| {
        let part_type = match r#type {
            Type::Object(types) => types.get(name)?,
            Type::Map(element) => element,
            other => other,
        };
        Some((name.clone(), narrowed(part, part_type)))
    });
    Json::Object(entries.collect())
}

/// The state that a create of this configuration would leave. `None` if it can't be created.
pub(super) async fn state_after_create(block: &Block, config: &Value) -> Option<Prior> {
    if block.kind != BlockKind::Resource {
        return None;
    }
    let plan = calls::plan(block, &Prior::default(), config).await.ok()?;
    // Only the write-only `cluster` stays. The rest belongs to the plan of a create.
    let (remembered, _) = private_state_format::decode(&plan.private);
    let results = match block.name {
        "etcd_snapshot" => json!({
            "id": SHA256, "sha256": SHA256, "file": format!("{LOCAL_DIRECTORY}/one.db"), "revision": 1, "size": 1,
            "member": "a1", "cluster_id": "1", "etcd_version": "3.6.16", "taken_at": "2026-01-01T00:00:00Z",
        }),
        name => kept(name),
    };
    let state = with_results(&plan.state, &to_value(&results).unwrap());
    Some(Prior { state, private: private_state_format::encode(&remembered, b"") })
}

fn with_results(planned: &Value, results: &Value) -> Value {
    match planned {
        Value::Unknown => results.clone(),
        Value::Map(entries) => {
            Value::Map(entries.iter().map(|(key, one)| (key.clone(), with_results(one, results.entry(key)))).collect())
        }
        known => known.unknown_as_null(),
    }
}
