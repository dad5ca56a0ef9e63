use super::*;
use crate::core::membership::cluster_token::ClusterToken;

fn imported_member(token: Option<&ClusterToken>, peer_url: &str) -> ImportedMember {
    ImportedMember {
        ssh_host_keys: PresentedHostKeys {
            machine_revision: None,
            server_key: "ssh-ed25519 AAAA".into(),
            bastion_key: Some("bastion ssh-ed25519 BBBB".into()),
        },
        cluster_token: token.map(ClusterToken::to_owned),
        config_file_contents: Some(format!(
            "initial-advertise-peer-urls: \"{peer_url}\"\nheartbeat-interval: 150\nelection-timeout: 1500\n"
        )),
        ..ImportedMember::default()
    }
}

fn servers(names: &[&str]) -> Value {
    let servers = names.iter().map(|name| ((*name).to_owned(), Value::object([("name", (*name).into())])));
    Value::Map(servers.collect())
}

#[test]
fn the_cluster_is_built_from_what_its_servers_report() {
    let mut a1 = imported_member(Some(ClusterToken::new("t")), "https://a1.corp.example:2380");
    a1.ca_pems = BTreeMap::from([("peer-ca", "PEER".to_owned()), ("client-ca", "CLIENT".to_owned())]);
    // b1 joined later: it has no bootstrap configuration.
    let b1 = imported_member(Some(ClusterToken::new("t")), "https://b1.corp.example:2380");
    a1.bootstrap_config_file_contents =
        Some("initial-cluster: \"a2=https://a2.corp.example:2380,a1=https://a1.corp.example:2380\"\n".into());
    let members = BTreeMap::from([("a1".to_owned(), a1), ("b1".to_owned(), b1)]);
    let cluster = merge_into_cluster_attributes("main", &servers(&["a1", "b1"]), &members).unwrap();
    assert_eq!(cluster.get("domain").as_str(), Some("corp.example"));
    assert_eq!(cluster.get("heartbeat_interval").as_i64(), Some(150));
    assert_eq!(cluster.get("founders").as_list(), Some(&["a1".into(), "a2".into()][..]));
    let peer = cluster.at_path(&["certificate_authorities", "peer"]);
    assert_eq!(peer.get("certificate").as_str(), Some("PEER"));
    assert!(peer.get("private_key").is_null() && cluster.get("tls").is_null());
    assert_eq!(cluster.at_path(&["servers", "b1", "host_key"]).as_str(), Some("ssh-ed25519 AAAA"));
    assert_eq!(cluster.at_path(&["servers", "b1", "bastion_host_key"]).as_str(), Some("bastion ssh-ed25519 BBBB"));
}

#[test]
fn servers_that_do_not_form_one_cluster_are_refused_with_a_reason() {
    let said = |members: [(&str, ImportedMember); 2]| {
        let members = members.map(|(name, member)| (name.to_owned(), member));
        merge_into_cluster_attributes("main", &servers(&["a1", "b1"]), &members.into()).unwrap_err()
    };
    let url = "https://a1.main.etcd.internal:2380";
    let none = said([("a1", imported_member(None, url)), ("b1", imported_member(None, url))]);
    assert!(none.contains("created no cluster \"main\" there"), "{none}");
    let two = said([
        ("a1", imported_member(Some(ClusterToken::new("t")), url)),
        ("b1", imported_member(Some(ClusterToken::new("u")), url)),
    ]);
    assert!(two.contains("a1 has t, b1 has u"), "{two}");
    let literal = said([
        ("a1", imported_member(Some(ClusterToken::new("t")), "https://10.0.0.11:2380")),
        ("b1", ImportedMember::default()),
    ]);
    assert!(literal.contains("has the peer URL \"https://10.0.0.11:2380\""), "{literal}");
}
