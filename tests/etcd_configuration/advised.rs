//! Every `config` that a page, an example or a message advises starts a real etcd of each version.

use std::collections::BTreeSet;

use terraform_provider_etcd::etcd::config::{known_options_table, user_options_in_config_file};

use super::*;

type Config = BTreeMap<String, String>;

/// The option of a text like `"snapshot-count" = "100"`. Names without a hyphen are also attributes.
fn option_in(line: &str) -> Option<(String, String)> {
    let plain = line.replace(['"', '\\', '`'], " ");
    let words: Vec<&str> = plain.split_whitespace().collect();
    let is_option = |key: &str| {
        key.contains('-')
            && known_options_table::find_option(key).is_some_and(|option| option.reserved_for_provider.is_none())
    };
    let found = words.windows(3).find(|three| is_option(three[0]) && three[1] == "=" && !three[2].contains('{'))?;
    Some((found[0].to_owned(), found[2].to_owned()))
}

/// Collects the advised etcd options from the files at or below `path`. Options on neighboring lines are one `config`.
fn collect_advised_configs(path: &Path, found: &mut BTreeSet<Config>) {
    for entry in std::fs::read_dir(path).into_iter().flatten().flatten() {
        collect_advised_configs(&entry.path(), found);
    }
    let text = std::fs::read_to_string(path).unwrap_or_default().replace("\\n", "\n");
    let options: Vec<_> = text.lines().take_while(|line| *line != "mod tests {").map(option_in).collect();
    found.extend(options.split(Option::is_none).map(|run| run.iter().flatten().cloned().collect()));
}

/// Starts a member with the options `extra`, waits until it serves, and returns its log.
fn start_and_read_log(version: &Version, binaries: &Path, extra: &Config) -> String {
    let dir = tempfile::tempdir().unwrap();
    let [peer, client] = [free_port(), free_port()].map(|port| format!("http://127.0.0.1:{port}"));
    let config = MemberConfig {
        name: "a1".into(),
        data_dir: dir.path().join("data"),
        initial_cluster: format!("a1={peer}"),
        listen_peer_urls: vec![peer.clone()],
        listen_client_urls: vec![client.clone()],
        initial_advertise_peer_urls: vec![peer],
        advertise_client_urls: vec![client],
        initial_cluster_state: InitialClusterState::New,
        initial_cluster_token: "main".into(),
        peer_tls: None,
        client_tls: None,
        crl_file: None,
        heartbeat_interval_ms: 10,
        election_timeout_ms: 100,
        extra_options: extra.clone(),
    };
    let (text, file, log) = (render(&config, version).unwrap(), dir.path().join("yaml"), dir.path().join("log"));
    assert_eq!(user_options_in_config_file(&text, version), *extra, "an import would read other options");
    std::fs::write(&file, text).unwrap();
    let (mut member, deadline) = (start_etcd(binaries, &file, &log), Instant::now() + Duration::from_secs(120));
    loop {
        let output = std::fs::read_to_string(&log).unwrap();
        if output.contains("serving client traffic") {
            return output;
        }
        assert!(
            member.0.try_wait().unwrap().is_none() && Instant::now() < deadline,
            "{version} with {extra:?}: {output}"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn every_advised_config_starts_every_version() {
    let mut advised = BTreeSet::from([Config::from([("auto-compaction-retention".into(), "8".into())])]);
    for place in ["README.md", "docs", "examples", "src"] {
        collect_advised_configs(&Path::new(env!("CARGO_MANIFEST_DIR")).join(place), &mut advised);
    }
    assert!(advised.len() > 6, "{advised:?}");
    for (version, binaries) in installed_etcd_versions() {
        // Only a member of 3.5 gets that advice.
        for config in
            advised.iter().filter(|config| !config.contains_key("enable-v2") || version.major_minor() == (3, 5))
        {
            let compacts =
                !start_and_read_log(&version, &binaries, config).contains(r#""auto-compaction-interval":"0s""#);
            let has_retention = config.get("auto-compaction-retention").is_some_and(|retention| retention != "0");
            assert_eq!(compacts, has_retention, "{version} with {config:?}");
        }
    }
}
