//! Real etcd of every minor version that is at hand, started from the files that are rendered for it.
//!
//! The binaries are looked for in `$ETCD_BINARIES` or `~/.cache/terraform-provider-etcd/etcd`, in directories named
//! after their versions. Versions that aren't there are not tried.

mod advised;
mod alerts;
mod option_sweep;
#[path = "../ssh/sshd.rs"]
#[expect(dead_code, reason = "the tests of SSH use the rest")]
mod sshd;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use etcd_lab::free_port;
use terraform_provider_etcd::core::topology::{ClusterName, Domain, NetworkName, Scheme, Server, ServerName, Topology};
use terraform_provider_etcd::etcd::certificates::{
    Ca, CaPurpose, LeafCertificate, LeafRequest, RevocationList, parse_revocation_entry,
};
use terraform_provider_etcd::etcd::config::known_options_table::{EtcdOption, OPTIONS, OptionValueType};
use terraform_provider_etcd::etcd::config::{ClientTlsFiles, InitialClusterState, MemberConfig, PeerTlsFiles, render};
use terraform_provider_etcd::etcd::version::Version;
use time::OffsetDateTime;

fn installed_etcd_versions() -> Vec<(Version, PathBuf)> {
    let dir = std::env::var_os("ETCD_BINARIES").map_or_else(|| etcd_lab::cache_dir().join("etcd"), PathBuf::from);
    let mut found = Vec::new();
    for entry in std::fs::read_dir(&dir).into_iter().flatten().flatten() {
        let version = Version::parse(&entry.file_name().to_string_lossy());
        if let Ok(version) = version
            && entry.path().join("etcd").is_file()
        {
            found.push((version, entry.path()));
        }
    }
    etcd_lab::needs::prerequisite("etcd", !found.is_empty());
    found.sort();
    found
}

/// A process that ends with the test.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn write_leaf(dir: &Path, name: &str, leaf: &LeafCertificate) -> (PathBuf, PathBuf) {
    let paths = (dir.join(format!("{name}.crt")), dir.join(format!("{name}.key")));
    std::fs::write(&paths.0, &leaf.cert_pem).unwrap();
    std::fs::write(&paths.1, leaf.key_pem.expose()).unwrap();
    paths
}

fn start_etcd(binaries: &Path, config: &Path, log: &Path) -> ChildGuard {
    let log = std::fs::File::create(log).unwrap();
    let child = Command::new(binaries.join("etcd"))
        .arg("--config-file")
        .arg(config)
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .unwrap();
    ChildGuard(child)
}

fn etcdctl(binaries: &Path, dir: &Path, port: u16, args: &[&str]) -> Result<String, String> {
    etcdctl_as("operator", binaries, dir, port, args)
}

/// Whether the member at `port` accepts a peer that presents this certificate.
fn accepts_peer_certificate(dir: &Path, certificate: &str, port: u16) -> bool {
    let file = |ending: &str| dir.join(format!("{certificate}.{ending}"));
    let asked = Command::new("curl")
        .args(["-sk", "--noproxy", "*", "--http1.1", "-o", "/dev/null", "-w", "%{http_code}"])
        .arg("--cert")
        .arg(file("crt"))
        .arg("--key")
        .arg(file("key"))
        .arg(format!("https://127.0.0.1:{port}/members"))
        .output()
        .unwrap();
    asked.stdout == b"200"
}

fn etcdctl_as(user: &str, binaries: &Path, dir: &Path, port: u16, args: &[&str]) -> Result<String, String> {
    let output = Command::new(binaries.join("etcdctl"))
        .env("ETCDCTL_API", "3")
        .arg(format!("--endpoints=https://localhost:{port}"))
        .arg(format!("--cacert={}", dir.join("client-ca.crt").display()))
        .arg(format!("--cert={}", dir.join(format!("{user}.crt")).display()))
        .arg(format!("--key={}", dir.join(format!("{user}.key")).display()))
        .arg("--command-timeout=2s")
        .args(args)
        .output()
        .unwrap();
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

fn wait_until_healthy(binaries: &Path, dir: &Path, port: u16, log: &Path, member: &mut ChildGuard) {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let response = etcdctl(binaries, dir, port, &["endpoint", "health"]);
        if response.is_ok() {
            return;
        }
        let ended = member.0.try_wait().unwrap();
        if ended.is_some() || Instant::now() > deadline {
            let log = std::fs::read_to_string(log).unwrap_or_default();
            panic!("{response:?} {ended:?}\n{log}");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn etcd_starts_from_the_rendered_files() {
    for (version, path) in installed_etcd_versions() {
        bootstrap_and_restart(&version, &path);
        eprintln!("etcd {version}: founded from the name form, restarted from the asymmetric form");
    }
}

fn bootstrap_and_restart(version: &Version, binaries: &Path) {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path();
    let cluster = ClusterName::parse("main").unwrap();
    let domain = Domain::default_for_cluster(&cluster);
    // Documentation addresses: the topology takes no loopback address, and the real listeners are set below.
    let server = Server {
        name: ServerName::parse("no").unwrap(),
        network: NetworkName::parse("a").unwrap(),
        private_address: "192.0.2.1".parse().unwrap(),
        public_address: None,
        egress_addresses: Vec::new(),
        outbound_only: false,
        ssh_link_forwards_own_sshd: false,
        peer_port: free_port(),
        client_port: free_port(),
    };
    let topology = Topology::new(cluster.clone(), domain.clone(), Scheme::Https, vec![server.clone()]).unwrap();
    let now = OffsetDateTime::now_utc();
    let peers = Ca::generate(&cluster, CaPurpose::Peers, now).unwrap();
    let clients = Ca::generate(&cluster, CaPurpose::Clients, now).unwrap();
    std::fs::write(folder.join("peer-ca.crt"), peers.cert_pem()).unwrap();
    std::fs::write(folder.join("client-ca.crt"), clients.cert_pem()).unwrap();
    let issue = |ca: &Ca, name: &str, request: &LeafRequest| write_leaf(folder, name, &ca.issue(request, now).unwrap());
    let peer = issue(&peers, "peer", &LeafRequest::for_incoming_peers(&server, &domain, version.nearest_known_minor()));
    let peer_client = issue(&peers, "peer-client", &LeafRequest::for_outgoing_peers(&server.name));
    let client_facing = issue(&clients, "server", &LeafRequest::for_serving_clients(&server, &domain));
    issue(&clients, "operator", &LeafRequest::for_client("terraform"));
    // The certificates of a stolen server.
    issue(&clients, "stolen", &LeafRequest::for_client("root"));
    issue(&peers, "stolen-peer", &LeafRequest::for_client("stolen"));
    let [deleted, configured] = ["stolen", "stolen-peer"].map(|name| {
        let pem = std::fs::read_to_string(folder.join(format!("{name}.crt"))).unwrap();
        parse_revocation_entry(&pem).unwrap().remove(0)
    });
    let revoked = folder.join("revoked.crl");
    let list = RevocationList { configured: [configured].into(), deleted: [deleted].into() };
    std::fs::write(&revoked, list.to_der().unwrap()).unwrap();

    let standing = MemberConfig {
        name: server.name.to_string(),
        data_dir: folder.join("data"),
        listen_peer_urls: vec![format!("https://127.0.0.1:{}", server.peer_port)],
        listen_client_urls: vec![format!("https://127.0.0.1:{}", server.client_port)],
        initial_advertise_peer_urls: vec![topology.stable_peer_url(&server.name).unwrap()],
        advertise_client_urls: vec![topology.stable_client_url(&server.name).unwrap()],
        initial_cluster: topology.peer_addresses_used_by(&server.name).unwrap().initial_cluster_with_addresses,
        initial_cluster_state: InitialClusterState::Existing,
        initial_cluster_token: "main-1".into(),
        peer_tls: Some(PeerTlsFiles {
            cert_file: peer.0,
            key_file: peer.1,
            outgoing_cert_file: peer_client.0,
            outgoing_key_file: peer_client.1,
            trusted_ca_file: folder.join("peer-ca.crt"),
        }),
        client_tls: Some(ClientTlsFiles {
            cert_file: client_facing.0,
            key_file: client_facing.1,
            trusted_ca_file: folder.join("client-ca.crt"),
        }),
        crl_file: Some(revoked),
        heartbeat_interval_ms: 150,
        election_timeout_ms: 1500,
        extra_options: BTreeMap::from(
            [
                ("quota-backend-bytes", "4294967296"),
                ("auto-compaction-retention", "1"),
                ("grpc-keepalive-min-time", "5s"),
                ("max-txn-ops", "256"),
                ("log-level", "debug"),
                ("enable-pprof", "true"),
            ]
            .map(|(key, value)| (key.to_owned(), value.to_owned())),
        ),
    };
    let mut founding = standing.clone();
    founding.initial_cluster = topology.initial_cluster_with_stable_names();
    founding.initial_cluster_state = InitialClusterState::New;
    founding.crl_file = None;

    for (step, config) in [("founding", &founding), ("standing", &standing)] {
        let path = folder.join(format!("{step}.yaml"));
        std::fs::write(&path, render(config, version).unwrap()).unwrap();
        let log = folder.join(format!("{step}.log"));
        let mut member = start_etcd(binaries, &path, &log);
        wait_until_healthy(binaries, folder, server.client_port, &log, &mut member);
        if step == "founding" {
            etcdctl(binaries, folder, server.client_port, &["put", "k", "v"]).unwrap();
        } else {
            let got = etcdctl(binaries, folder, server.client_port, &["get", "k", "--print-value-only"]);
            assert_eq!(got.as_deref().map(str::trim), Ok("v"));
        }
        let accepts = step == "founding";
        let client = etcdctl_as("stolen", binaries, folder, server.client_port, &["get", "k"]);
        assert_eq!(client.is_ok(), accepts, "{version}, {step}: {client:?}");
        assert_eq!(accepts_peer_certificate(folder, "stolen-peer", server.peer_port), accepts, "{version}, {step}");
        assert!(accepts_peer_certificate(folder, "peer-client", server.peer_port), "{version}, {step}");
        let members = etcdctl(binaries, folder, server.client_port, &["member", "list"]).unwrap();
        assert!(
            members.contains(&format!("started, no, {}", topology.stable_peer_url(&server.name).unwrap())),
            "{members}"
        );
        let output = std::fs::read_to_string(&log).unwrap();
        assert!(output.contains("\"level\":\"debug\""), "the log is JSON at the level that was asked for: {output}");
    }
}

/// etcd's output for a configuration file. The port is invalid, so etcd exits before it does anything.
fn etcd_output_for_config(binaries: &Path, dir: &Path, options: &str) -> String {
    let file = dir.join("asked.yaml");
    std::fs::write(&file, format!("{options}listen-peer-urls: \"::\"\n")).unwrap();
    let output = Command::new(binaries.join("etcd")).arg("--config-file").arg(&file).output().unwrap();
    assert!(!output.status.success(), "etcd started with {options}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// The Go type that etcd reads the option into; `None` if it ignores the option. A value of a wrong type makes etcd
/// name the right one.
fn go_type_of_option(binaries: &Path, dir: &Path, section: &str, option: &EtcdOption) -> Option<String> {
    let wrong = if option.value_type == OptionValueType::Section { "text" } else { "{}" };
    let output = etcd_output_for_config(binaries, dir, &format!("{section}{}: {wrong}\n", option.key));
    let (_, found) = output.split_once("cannot unmarshal")?;
    let (_, found) = found.split_once(&format!("{} of type ", option.key))?;
    let end = found.find(['"', ' ', '\n']).unwrap_or(found.len());
    Some(found[..end].trim_end_matches('.').to_owned())
}

fn is_flag(binaries: &Path, key: &str) -> bool {
    let output = Command::new(binaries.join("etcd")).args([&format!("--{key}=1"), "--version"]).output().unwrap();
    !String::from_utf8_lossy(&output.stderr).contains("flag provided but not defined")
}

/// Compares every option of the provider's option table with every installed etcd version.
#[test]
fn etcd_has_the_options_of_the_table() {
    std::thread::scope(|scope| {
        for (version, binaries) in installed_etcd_versions() {
            scope.spawn(move || {
                let dir = tempfile::tempdir().unwrap();
                let wrong: Vec<String> = OPTIONS
                    .iter()
                    .filter_map(|option| table_mismatch(&version, &binaries, dir.path(), option))
                    .collect();
                assert!(wrong.is_empty(), "etcd {version}:\n{}", wrong.join("\n"));
            });
        }
    });
}

/// Describes how the option table differs from this etcd for one option. `None` if they agree.
fn table_mismatch(version: &Version, binaries: &Path, dir: &Path, option: &EtcdOption) -> Option<String> {
    let (key, expected) = (option.key, option.exists_in_minor(version.nearest_known_minor()));
    let in_file = go_type_of_option(binaries, dir, "", option);
    if option.reserved_for_provider.is_some() {
        let there = in_file.is_some()
            || is_flag(binaries, key)
            || go_type_of_option(binaries, dir, "peer-transport-security:\n  ", option).is_some();
        return (there != expected).then(|| format!("{key}: there {there}, expected {expected}"));
    }
    let fits = |found: &str| match option.value_type {
        OptionValueType::Bool => found == "bool",
        OptionValueType::Integer => found.starts_with("int") || found.starts_with("uint"),
        OptionValueType::Duration => found == "time.Duration",
        OptionValueType::List => found == "[]string",
        OptionValueType::Text => found == "string" || found.ends_with("Enum"),
        OptionValueType::Section => false,
    };
    match &in_file {
        Some(found) if expected && fits(found) => None,
        None if !expected => None,
        found => Some(format!("{key}: {found:?}, expected {expected} and {:?}", option.value_type)),
    }
}

/// The alerts of `examples/monitoring` are about metrics that every version has.
#[test]
fn alerts_are_about_metrics_that_there_are() {
    let rules = include_str!("../../examples/monitoring/etcd.rules.yml");
    let words = rules.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let desired: std::collections::BTreeSet<&str> = words
        .filter(|word| word.starts_with("etcd_") && word.len() > 20)
        // The provider writes these.
        .filter(|word| !word.starts_with("etcd_certificate_") && !word.starts_with("etcd_snapshot_"))
        .collect();
    assert!(desired.len() > 5, "{desired:?}");
    for (version, binaries) in installed_etcd_versions() {
        let dir = tempfile::tempdir().unwrap();
        let ports: Vec<u16> = (0..4).map(|_| free_port()).collect();
        let url = |index: usize| format!("http://127.0.0.1:{}", ports[index]);
        let cluster = format!("a={},b={}", url(0), url(1));
        let members = ["a", "b"].into_iter().enumerate().map(|(index, name)| {
            let child = Command::new(binaries.join("etcd"))
                .args(["--name", name, "--initial-cluster", &cluster])
                .args(["--listen-peer-urls", &url(index), "--initial-advertise-peer-urls", &url(index)])
                .args(["--listen-client-urls", &url(index + 2), "--advertise-client-urls", &url(index + 2)])
                .arg("--data-dir")
                .arg(dir.path().join(name))
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn();
            ChildGuard(child.unwrap())
        });
        let _members: Vec<ChildGuard> = members.collect();
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let page =
                Command::new("curl").args(["-s", "--noproxy", "*", &format!("{}/metrics", url(2))]).output().unwrap();
            let page = String::from_utf8_lossy(&page.stdout).into_owned();
            let missing: Vec<&&str> = desired.iter().filter(|metric| !page.contains(**metric)).collect();
            if missing.is_empty() {
                break;
            }
            assert!(Instant::now() < deadline, "etcd {version} has no {missing:?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}
