//! What each block says of a k3s cluster, and which `files` a k3s server takes.

use terraform_provider_etcd::plugin::value::Value;
use terraform_provider_etcd::provider::provider;

use crate::client::{client_for, summaries};
use crate::durations::{blocks, minimal_config_with, validation_diagnostics};

const INCOMPLETE: &str = "cluster-argument-incomplete";

/// Each block with a `cluster`, and what its refusal of a k3s cluster names. `None` if it works with one.
const BLOCKS: &[(&str, Option<&str>)] = &[
    ("etcd_auth", Some("kubeconfig")),
    ("etcd_client_certificate", Some("kubeconfig")),
    ("etcd_client_certificate", Some("kubeconfig")),
    ("etcd_cluster_status", None),
    ("etcd_compact", Some("restart_triggers")),
    ("etcd_defragment", Some("restart_triggers")),
    ("etcd_disarm_alarms", Some("restart_triggers")),
    ("etcd_k3s_kubeconfig", None),
    ("etcd_k3s_server", None),
    ("etcd_key", Some("kubeconfig")),
    ("etcd_key_prefix", Some("kubeconfig")),
    ("etcd_keys", Some("kubeconfig")),
    ("etcd_member", Some("etcd_k3s_server")),
    ("etcd_move_leader", None),
    ("etcd_restart", Some("restart_triggers")),
    ("etcd_role", Some("kubeconfig")),
    ("etcd_snapshot", Some("k3s etcd-snapshot save")),
    ("etcd_snapshot", Some("k3s etcd-snapshot save")),
    ("etcd_tunnel", Some("kubeconfig")),
    ("etcd_user", Some("kubeconfig")),
];

#[tokio::test]
async fn every_block_works_with_a_k3s_cluster_or_refuses_it() {
    let mut client = client_for(provider()).await;
    let mut blocks = blocks();
    blocks.retain(|block| block.schema.attributes.iter().any(|one| one.name == "cluster"));
    blocks.sort_by_key(|block| block.name);
    assert_eq!(Vec::from_iter(blocks.iter().map(|block| block.name)), Vec::from_iter(BLOCKS.iter().map(|row| row.0)));
    for (block, (name, alternative)) in blocks.iter().zip(BLOCKS) {
        let with = |path: &[&str]| minimal_config_with(&block.schema.attributes, path, "100.64.77.0/24");
        let mut said = async |config: &Value| format!("{:?}", validation_diagnostics(&mut client, block, config).await);
        let mut config = with(&["cluster", "pool"]);
        let of_embedded = said(&config).await;
        assert_eq!(of_embedded.contains("k3s-cluster-unsupported"), alternative.is_some(), "{name}: {of_embedded}");
        assert!(of_embedded.contains(alternative.unwrap_or_default()), "{name}: {of_embedded}");
        assert!(!of_embedded.contains(INCOMPLETE), "{name}: {of_embedded}");
        assert!(!said(&with(&["cluster", "name"])).await.contains("k3s-cluster-"), "{name}");
        if !name.starts_with("etcd_k3s_") {
            let mut cluster = config.entry("cluster").clone();
            // Terraform validates first with unknown attributes, and an error there would hide the plan's refusal.
            cluster.set_entry("datastore", Value::Unknown);
            config.set_entry("cluster", cluster.clone());
            assert!(!said(&config).await.contains(INCOMPLETE), "{name}");

            cluster.set_entry("datastore", Value::object([("ca_file", Value::Null)]));
            config.set_entry("cluster", cluster);
            let of_external = said(&config).await;
            assert!(
                of_external.contains("k3s-cluster-has-datastore") && !of_external.contains("unsupported"),
                "{name}: {of_external}"
            );
            assert_eq!(of_external.contains(INCOMPLETE), ["etcd_member", "etcd_snapshot"].contains(name), "{name}");
        }
    }
}

#[tokio::test]
async fn files_have_plain_names_of_their_own_and_a_limit() {
    let mut client = client_for(provider()).await;
    let block = blocks().into_iter().find(|block| block.name == "etcd_k3s_server").unwrap();
    let refused = [
        "",
        ".",
        "..",
        "../x",
        "/etc/x",
        "a/b",
        "a b",
        "a\nb",
        "config.yaml",
        "config.yaml.d",
        "k3s.yaml",
        "etcd-k3s.token",
    ];
    let taken = ["registries.yaml", "mirror:5000.crt", ".env", "-", "etcd-k3s-ca.crt"];
    let names = refused.map(|name| (name, 1, true)).into_iter().chain(taken.map(|name| (name, 0, false)));
    for (name, size, is_refused) in names.chain([("large", 1 << 20, false), ("large", (1 << 20) + 1, true)]) {
        let config =
            minimal_config_with(&block.schema.attributes, &["files"], Value::object([(name, "x".repeat(size).into())]));
        let said = validation_diagnostics(&mut client, &block, &config).await;
        assert_eq!(summaries(&said).contains(&"Invalid files"), is_refused, "{name:?} of {size} bytes");
    }
}

#[tokio::test]
async fn service_is_the_name_of_one_unit() {
    let mut client = client_for(provider()).await;
    let block = blocks().into_iter().find(|block| block.name == "etcd_k3s_cluster").unwrap();
    let refused =
        ["k3s.service\nWants=other.service", "a.service b.service", "k3s", ".service", "-k.service", "%n.service"];
    let taken = ["k3s.service", "rke2-server.service", r"k3s@a\x2db.service", "cluster.target"];
    for name in refused.into_iter().chain(taken) {
        let config = minimal_config_with(&block.schema.attributes, &["service"], name);
        let said = validation_diagnostics(&mut client, &block, &config).await;
        assert_eq!(summaries(&said).contains(&"Invalid service"), refused.contains(&name), "{name:?}");
    }
}
