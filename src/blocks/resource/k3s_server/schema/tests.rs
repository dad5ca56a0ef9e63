use std::collections::BTreeMap;

use super::*;
use crate::backend::k3s::server::config_files::{K3sServerModel, infer_user_config, render_config};
use crate::config::model::k3s;
use crate::core::topology::{K3sAddressTranslation, Topology, VirtualAddressPool};
use crate::plugin::path::Path;
use crate::plugin::value::from_value;

fn server_with_config(config: &[(&str, &str)]) -> (K3sServerModel, Topology) {
    let place = |name: &str, network: &str, private: &str, public: &str| {
        Value::object([
            ("name", name.into()),
            ("network", network.into()),
            ("private_address", private.into()),
            ("public_address", public.into()),
            ("peer_port", 2380.into()),
            ("client_port", 2379.into()),
        ])
    };
    let cluster = Value::object([
        ("name", "main".into()),
        (
            "servers",
            Value::object([
                ("a1", place("a1", "a", "10.0.0.11", "203.0.113.11")),
                ("b1", place("b1", "b", "10.0.0.11", "203.0.113.21")),
            ]),
        ),
    ]);
    let topology = k3s::topology(&cluster, &Path::root(), &mut Diagnostics::new()).unwrap();
    let config = config.iter().map(|(name, value)| ((*name).to_owned(), Value::from(*value)));
    let block = Value::object([
        ("cluster", cluster),
        ("server", "b1".into()),
        ("install", Value::object([("host_path", "/opt/k3s".into())])),
        ("config", Value::Map(config.collect())),
    ]);
    (from_value(&block).unwrap(), topology)
}

#[test]
fn an_import_finds_the_options_that_were_set() {
    let written = |config: &[(&str, &str)]| {
        let (server, topology) = server_with_config(config);
        render_config(&server, &topology, None).unwrap()
    };
    let config = [
        ("disable", r#"["traefik","servicelb"]"#),
        ("flannel-backend", "none"),
        ("node-name", "first"),
        ("tls-san", "k3s.example"),
    ];
    let found = infer_user_config(&written(&config), &written(&[]));
    let set = config.iter().map(|(option, value)| ((*option).to_owned(), (*value).to_owned()));
    assert_eq!(found, set.collect());
    assert!(infer_user_config(&written(&[]), &written(&[])).is_empty());
}

#[test]
fn the_stored_defaults_encrypt_unless_config_decides() {
    let written = |is_stored: bool, config: &[(&str, &str)]| {
        let (mut server, _) = server_with_config(config);
        server.cluster.wireguard = is_stored.then_some(true);
        server.cluster.secrets_encryption = is_stored.then_some(true);
        let b1 =
            Value::object([("name", "b1".into()), ("network", "b".into()), ("private_address", "10.0.0.11".into())]);
        let cluster = Value::object([("name", "main".into()), ("servers", Value::object([("b1", b1)]))]);
        let one_network = k3s::topology(&cluster, &Path::root(), &mut Diagnostics::new()).unwrap();
        let text = render_config(&server, &one_network, None).unwrap();
        let lines = text.lines().filter(|line| line.starts_with("flannel-") || line.starts_with("secrets-"));
        Vec::from_iter(lines).join(", ").replace('"', "")
    };
    let both = "flannel-backend: wireguard-native, secrets-encryption: true";
    assert_eq!(written(true, &[]), both);
    assert_eq!(written(false, &[]), "");
    assert_eq!(
        written(true, &[("flannel-backend", "vxlan"), ("secrets-encryption", "false")]),
        "flannel-backend: vxlan, secrets-encryption: false"
    );
    for own in ["encryption-provider-config=/etc/e.yaml", r#"["v=1", "--encryption-provider-config=/etc/e.yaml"]"#] {
        assert_eq!(written(true, &[("kube-apiserver-arg", own)]), "flannel-backend: wireguard-native");
    }
    assert_eq!(written(true, &[("kube-apiserver-arg", "encryption-provider-config-automatic-reload=true")]), both);
}

#[test]
fn the_k3s_config_file_matches_its_snapshot() {
    let (server, topology) = server_with_config(&[
        ("disable", r#"["traefik","servicelb"]"#),
        ("tls-san", "k3s.example.org"),
        ("flannel-backend", "vxlan"),
    ]);
    let pool = VirtualAddressPool::parse(k3s::DEFAULT_VIRTUAL_ADDRESS_POOL).unwrap();
    let all = K3sAddressTranslation::new(&topology, pool, &BTreeMap::new(), &[]).unwrap();
    insta::assert_snapshot!(render_config(&server, &topology, Some(&all)).unwrap());
}

#[test]
fn options_that_the_provider_sets_are_refused() {
    let config = |option: &str| {
        Value::object([
            ("install", Value::object([("host_path", "/k3s".into())])),
            ("config", Value::object([(option, "x".into())])),
        ])
    };
    assert!(validate(&config("disable")).is_empty());
    for option in ["server", "cluster-init", "node-ip", "token", "agent-token", "server+", "No Option"] {
        assert!(validate(&config(option)).has_errors(), "{option}");
    }
    let both = Value::object([("install", Value::object([("host_path", "/k3s".into()), ("url", "x".into())]))]);
    assert_eq!(validate(&both).iter().count(), 2);
}

#[test]
fn without_install_the_version_must_name_a_release() {
    let refuses = |version: Value| validate(&Value::object([("version", version)])).has_errors();
    assert!(refuses(Value::Null) && refuses("v1.36".into()));
    assert!(!refuses("v1.36.3+k3s1".into()) && !refuses(Value::Unknown));
}

#[test]
fn dual_stack_ranges_are_refused_unless_k3s_has_them() {
    let with = |ranges: &str| {
        let (server, topology) = server_with_config(&[("cluster-cidr", ranges)]);
        super::super::DecodedK3sServer {
            embedded_etcd_as_cluster_model: server.cluster.embedded_etcd_as_cluster_model(),
            server,
            topology,
            address_translation: None,
            config_file_text: String::new(),
            api_url: String::new(),
            private_api_url: String::new(),
        }
    };
    let one = with("10.42.0.0/16");
    let two = with("10.42.0.0/16,fd00:42::/56");
    let refuses = |before, now| super::super::plan::dual_stack_error(before, now).is_some();
    assert!(refuses(None, &two));
    assert!(!refuses(None, &one) && !refuses(Some(&two), &two));
}
