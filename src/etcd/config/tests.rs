use super::*;

pub(crate) fn sample_member_config() -> MemberConfig {
    let pki = PathBuf::from("/etc/etcd/main/pki");
    MemberConfig {
        name: "a1".into(),
        data_dir: "/var/lib/etcd/main".into(),
        listen_peer_urls: vec!["https://10.0.0.11:2380".into()],
        listen_client_urls: vec!["https://10.0.0.11:2379".into(), "https://127.0.0.1:2379".into()],
        initial_advertise_peer_urls: vec!["https://a1.main.etcd.internal:2380".into()],
        advertise_client_urls: vec!["https://a1.main.etcd.internal:2379".into()],
        initial_cluster: "a1=https://10.0.0.11:2380,b1=https://203.0.113.21:2380".into(),
        initial_cluster_state: InitialClusterState::Existing,
        initial_cluster_token: "main-6f1c".into(),
        peer_tls: Some(PeerTlsFiles {
            cert_file: pki.join("peer.crt"),
            key_file: pki.join("peer.key"),
            outgoing_cert_file: pki.join("peer-client.crt"),
            outgoing_key_file: pki.join("peer-client.key"),
            trusted_ca_file: pki.join("peer-ca.crt"),
        }),
        client_tls: Some(ClientTlsFiles {
            cert_file: pki.join("server.crt"),
            key_file: pki.join("server.key"),
            trusted_ca_file: pki.join("client-ca.crt"),
        }),
        crl_file: None,
        heartbeat_interval_ms: 100,
        election_timeout_ms: 1000,
        extra_options: BTreeMap::new(),
    }
}

fn render_with_options(version: &str, extra: &[(&str, &str)]) -> String {
    let mut config = sample_member_config();
    config.extra_options = extra.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    render(&config, &Version::parse(version).unwrap()).unwrap()
}

#[test]
fn each_minor_version_renders_its_own_config_file() {
    for version in ["3.4.23", "3.5.33", "3.6.14", "3.7.1"] {
        insta::assert_snapshot!(format!("etcd-{}", &version[..3]), render_with_options(version, &[]));
    }
}

/// A changed file restarts users' members, so no byte of these snapshots may change unless that is intended.
#[test]
fn every_option_renders_as_in_the_snapshots() {
    for version in ["3.4.23", "3.5.33", "3.6.14", "3.7.1"] {
        let minor = Version::parse(version).unwrap().nearest_known_minor();
        let mut config = sample_member_config();
        config.name = "näme \"'\\\t\u{1f600}\u{7f}\u{2028}".into();
        config.crl_file = Some("/etc/etcd/main/pki/revoked.crl".into());
        let read = known_options_table::OPTIONS.iter().filter(|option| option.is_user_settable_in(minor));
        let given = read.map(|option| {
            let value = match option.value_type {
                known_options_table::OptionValueType::Bool => "false",
                known_options_table::OptionValueType::Integer => "18446744073709551615",
                known_options_table::OptionValueType::Text => "it's a: \"text\" # no",
                known_options_table::OptionValueType::Duration => "1h30m0.5s",
                known_options_table::OptionValueType::List => "one, \"two\",,- three",
                known_options_table::OptionValueType::Section => unreachable!("users set no section"),
            };
            (option.key.to_owned(), value.to_owned())
        });
        config.extra_options = given.collect();
        let file = render(&config, &Version::parse(version).unwrap()).unwrap();
        insta::assert_snapshot!(format!("every-option-{}", &version[..3]), file);
    }
    let newer = [("a", "-5"), ("b", "true"), ("c", "0x10"), ("d", "1.5"), ("e", "")];
    insta::assert_snapshot!("every-option-of-a-newer-one", render_with_options("3.9.0", &newer));
}

#[test]
fn user_options_override_defaults_and_feature_gates_are_merged() {
    let file = render_with_options(
        "3.6.14",
        &[
            ("feature-gates", "StopGRPCServiceOnDefrag=true,InitialCorruptCheck=false"),
            ("auto-compaction-retention", "8h"),
            ("quota-backend-bytes", "4294967296"),
        ],
    );
    assert!(
        file.contains(
            "feature-gates: \"CompactHashCheck=true,InitialCorruptCheck=false,StopGRPCServiceOnDefrag=true\"\n\
         auto-compaction-retention: \"8h\"\nquota-backend-bytes: 4294967296\n"
        ),
        "{file}"
    );
    let file = render_with_options("3.4.23", &[("pre-vote", "false"), ("auto-compaction-retention", "1")]);
    assert!(file.contains("pre-vote: false\n"), "{file}");
    assert!(file.contains("auto-compaction-retention: \"1\"\n"), "{file}");
}

#[test]
fn options_that_etcd_refuses_are_refused_here() {
    let mut config = sample_member_config();
    config.listen_peer_urls = vec!["https://a1.main.etcd.internal:2380".into(), "https://[fd00::1]:2380".into()];
    config.listen_client_urls = vec!["http://localhost:2379".into(), "10.0.0.1:2379".into()];
    config.election_timeout_ms = 400;
    config.extra_options = [("snapshot_count".to_owned(), "5".to_owned())].into();
    let errors = render(&config, &Version::parse("3.6.14").unwrap()).unwrap_err();
    let reported: Vec<String> = errors.iter().map(ToString::to_string).collect();
    insta::assert_snapshot!(reported.join("\n"));
}

#[test]
fn strings_stay_strings_for_a_yaml_1_1_parser() {
    for name in ["no", "on", "2001-01-01", "0b1", "a\"b\\c: #"] {
        let mut config = sample_member_config();
        config.name = name.to_owned();
        let file = render(&config, &Version::parse("3.4.23").unwrap()).unwrap();
        let quoted = serde_json::to_string(name).unwrap();
        assert!(file.contains(&format!("\nname: {quoted}\n")), "{file}");
        let read = crate::etcd::yaml::parse_options(&file).unwrap();
        assert_eq!(read["name"], Value::from(name));
        assert_eq!(read["log-outputs"], Value::Array(vec!["stderr".into()]));
        assert_eq!(read["peer-transport-security"]["client-cert-auth"], Value::from(true));
    }
}

#[test]
fn the_users_options_are_read_back() {
    for version in ["3.4.23", "3.5.33", "3.6.14", "3.7.1"] {
        let mut given = vec![
            ("auto-compaction-mode", "periodic"),
            ("auto-compaction-retention", "8h"),
            ("cipher-suites", "TLS_AES_128_GCM_SHA256,TLS_AES_256_GCM_SHA384"),
            ("quota-backend-bytes", "4294967296"),
            ("backend-batch-interval", "150ms"),
        ];
        if version >= "3.6" {
            given.push(("feature-gates", "InitialCorruptCheck=false,StopGRPCServiceOnDefrag=true"));
        }
        let file = render_with_options(version, &given);
        let read = user_options_in_config_file(&file, &Version::parse(version).unwrap());
        let given = given.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(read, given.collect(), "{file}");
        assert!(
            user_options_in_config_file(&render_with_options(version, &[]), &Version::parse(version).unwrap())
                .is_empty()
        );
    }
}

#[test]
fn a_file_and_its_json_have_the_same_options() {
    let file = render_with_options("3.6.14", &[("cipher-suites", "A,B"), ("quota-backend-bytes", "4294967296")]);
    for file in [file.replace('\n', "\r\n"), format!("{file}odd: \"\\e\\x7f\\N: # \\\"\"\n")] {
        let json = options_as_json(&file);
        assert!(serde_json::from_str::<Value>(&json).is_ok(), "{json}");
        assert_eq!(options_as_json(&json), json);
        assert!(!needs_restart::is_restart_needed(&file, &json));
    }
    assert_eq!(options_as_json("name: [a1"), "name: [a1");
}

#[test]
fn only_the_initial_corrupt_check_is_switched_off() {
    let text = |is_on| {
        format!(
            "experimental-initial-corrupt-check: {is_on}\nfeature-gates: \"CompactHashCheck=true,InitialCorruptCheck={is_on}\"\n\
             data-dir: \"/InitialCorruptCheck=true\"\n"
        )
    };
    assert_eq!(without_initial_corrupt_check(&text(true)), text(false));
}
