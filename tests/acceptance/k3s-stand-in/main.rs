//! Simulates `k3s server` in the acceptance tests: reads k3s' configuration files, makes the certificates that k3s
//! makes, starts a real etcd as k3s starts its own (addresses as URLs, ports, mutual TLS, times, learners), and
//! responds to joining servers at port 6443. There is no Kubernetes in it, but for the API server
//! that a test may install.

// It is a separate program, which prints to standard output.
#![allow(clippy::print_stdout)]

mod api_server;
mod certificates;
mod credentials;
mod etcd;
mod nodes;
mod snapshots;
mod supervisor;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use certificates::ClusterCas;
use etcd::{EmbeddedEtcd, StartMode};
use terraform_provider_etcd::etcd::yaml;

const SERVER_DIR: &str = "/var/lib/rancher/k3s/server";
/// The key with the token that the datastore is encrypted with.
const ROTATED_TOKEN_KEY: &str = "/stand-in/token";
const VERSION: &str = "v1.36.3+stand-in";

/// k3s' options, from its files.
struct Options(BTreeMap<String, Vec<String>>);

impl Options {
    fn read() -> Result<Self> {
        let mut files = vec!["/etc/rancher/k3s/config.yaml".into()];
        let mut parts: Vec<_> = fs::read_dir("/etc/rancher/k3s/config.yaml.d")
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|ending| ending == "yaml" || ending == "yml"))
            .collect();
        parts.sort();
        files.append(&mut parts);
        let mut all = BTreeMap::new();
        for file in files.iter().filter(|file| Path::new(file).exists()) {
            let text = fs::read_to_string(file)?;
            let parsed = yaml::parse_options(&text).with_context(|| format!("reading {}", file.display()))?;
            for (name, value) in parsed {
                let text = |value: &serde_json::Value| match value {
                    serde_json::Value::String(text) => text.clone(),
                    serde_json::Value::Null => String::new(),
                    other => other.to_string(),
                };
                let values = match &value {
                    serde_json::Value::Array(all) => all.iter().map(text).collect(),
                    one => vec![text(one)],
                };
                // The last one counts.
                all.insert(name, values);
            }
        }
        Ok(Self(all))
    }

    fn last_value(&self, name: &str) -> Option<&str> {
        Some(self.0.get(name)?.last()?.as_str())
    }

    fn all_values(&self, name: &str) -> Vec<String> {
        self.0.get(name).cloned().unwrap_or_default()
    }

    fn token(&self) -> Result<String> {
        // The file overrides `--token`.
        let Some(file) = self.last_value("token-file") else {
            return Ok(self.last_value("token").context("there is no token")?.to_owned());
        };
        Ok(fs::read_to_string(file).with_context(|| format!("reading {file}"))?.trim().to_owned())
    }
}

/// The options that k3s compares when a server joins, and whether `servicelb` is disabled.
type CriticalOptions = BTreeMap<String, String>;

fn critical_options(options: &Options) -> CriticalOptions {
    let names = [
        "cluster-cidr",
        "cluster-dns",
        "cluster-domain",
        "disable-cloud-controller",
        "disable-helm-controller",
        "disable-network-policy",
        "egress-selector-mode",
        "embedded-registry",
        "flannel-backend",
        "flannel-external-ip",
        "flannel-ipv6-masq",
        "secrets-encryption",
        "secrets-encryption-provider",
        "service-cidr",
    ];
    let mut all: CriticalOptions =
        names.iter().filter_map(|name| Some(((*name).to_owned(), options.last_value(name)?.to_owned()))).collect();
    let disabled = options.all_values("disable").iter().any(|one| one == "servicelb");
    all.insert("disable=servicelb".to_owned(), disabled.to_string());
    all
}

/// Extracts the password from a token, which is `K10<CA checksum>::server:<password>` or the password alone.
fn password_of_token(token: &str) -> &str {
    token.rsplit(':').next().unwrap_or(token)
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.first().map(String::as_str) {
        Some("--version") => {
            // A text in a file beside the program, or at its end, makes it another version.
            let program = std::env::current_exe()?;
            let bytes = fs::read(&program)?;
            let last = bytes.rsplit(|byte| *byte == b'\n').next().and_then(|line| line.strip_prefix(b"version:"));
            let own = last.map_or(VERSION.into(), String::from_utf8_lossy);
            let version = fs::read_to_string(program.with_extension("version")).unwrap_or_else(|_| own.into_owned());
            let called_as = std::path::PathBuf::from(std::env::args().next().unwrap_or_default());
            let name = called_as.file_name().unwrap_or_default().to_string_lossy();
            println!("{name} version {} (none)\ngo version none", version.trim());
            Ok(())
        }
        Some("server") => run_server(&arguments),
        Some("etcd-snapshot") => snapshots::save(),
        Some("kubectl") => nodes::kubectl(&arguments),
        Some("secrets-encrypt") => credentials::secrets_encrypt(arguments.get(1).context("no command")?),
        Some("token") => {
            let new = arguments.last().context("no token")?;
            etcd::local_etcdctl(&["put", ROTATED_TOKEN_KEY, new])?;
            Ok(fs::write(format!("{SERVER_DIR}/token"), ClusterCas::load()?.join_token(new) + "\n")?)
        }
        _ => bail!("this only plays `k3s server`"),
    }
}

/// The real k3s parses the file. This knows the typo that the tests make.
fn check_registries(text: String) -> Result<()> {
    match text.strip_prefix("configs ") {
        Some(rest) => bail!("yaml: line 1: cannot unmarshal !!str `{}` into registries.Registry", rest.trim()),
        None => Ok(()),
    }
}

/// Runs `k3s server`. With `--cluster-reset`, turns the data into that of a cluster of one and exits.
fn run_server(arguments: &[String]) -> Result<()> {
    let mut options = Options::read()?;
    for flag in arguments.iter().filter_map(|one| one.strip_prefix("--")) {
        let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
        options.0.insert(name.to_owned(), vec![value.to_owned()]);
    }
    // The real k3s checks all names. This is the typo that the tests make.
    if options.0.remove("secret-encryption").is_some() {
        eprintln!(r#"level=warning msg="Unknown flag --secret-encryption found in config.yaml, skipping\n""#);
    }
    if options.last_value("node-taint") == Some("") {
        bail!("invalid taint spec");
    }
    while let Ok(Err(error)) = fs::read_to_string("/etc/rancher/k3s/registries.yaml").map(check_registries) {
        eprintln!(r#"level=info msg="Waiting to retrieve agent configuration; server is not ready: {error}""#);
        std::thread::sleep(Duration::from_secs(5));
    }
    let reset = options.last_value("cluster-reset").is_some();
    let restored = snapshots::restore(&options)?;
    fs::create_dir_all(format!("{SERVER_DIR}/db"))?;
    if let Some(endpoint) = options.last_value("datastore-endpoint") {
        return run_with_datastore(&options, endpoint);
    }
    let own = options.last_value("node-ip").context("no node-ip")?.to_owned();
    let token = options.token()?;
    let node = options.last_value("node-name").context("no node-name")?;
    let was_removed = move_aside_removed_member_data()?;
    let has_log =
        fs::read_dir(format!("{SERVER_DIR}/db/etcd/member/wal")).is_ok_and(|mut files| files.next().is_some());
    let kept = fs::read_to_string(format!("{SERVER_DIR}/token")).unwrap_or_default();
    let kept = if has_log { kept } else { String::new() };
    ensure!(
        !reset || (has_log && options.last_value("server").is_none()),
        "level=fatal cannot perform cluster-reset while server URL is set - remove server from configuration before resetting"
    );
    let critical = critical_options(&options);
    let mut initial = StartMode::Existing(String::new());
    let (cas, join) = match options.last_value("server") {
        _ if reset => {
            initial = StartMode::ForceNew;
            (ClusterCas::load().or_else(|_| ClusterCas::generate())?, None)
        }
        _ if has_log => (ClusterCas::load()?, None),
        Some(url) => {
            supervisor::compare_critical_options(url, &token, &credentials::agent_password(&options)?, &critical)?;
            (supervisor::fetch_cas(url, &token)?, Some(url))
        }
        // As older releases do, without a message.
        None if options.last_value("cluster-init") == Some("true") || was_removed => {
            initial = StartMode::New;
            (ClusterCas::load().or_else(|_| ClusterCas::generate())?, None)
        }
        None => {
            fs::write(format!("{SERVER_DIR}/db/state.db"), "")?;
            bail!("without etcd's data, server and cluster-init this would be a cluster of its own, in SQLite");
        }
    };
    let mut names = vec!["127.0.0.1".to_owned(), "localhost".to_owned(), own.clone(), node.to_owned()];
    names.extend(options.all_values("tls-san"));
    names.extend(options.all_values("node-external-ip"));
    cas.issue_server_certificates(&names)?;
    let etcd = EmbeddedEtcd::new(node, &own)?;
    if let Some(url) = join {
        initial = StartMode::Existing(etcd.join_as_learner(|| supervisor::fetch_members(url, &token))?);
    }
    let removed = Arc::new(AtomicBool::new(false));
    let mut child = etcd.start(&initial, &removed)?;
    let etcd = Arc::new(etcd);
    supervisor::start(&options, Some(Arc::clone(&etcd)))?;
    api_server::write_kubeconfig()?;
    let mut ready = false;
    let mut rounds = 0u32;
    loop {
        if let Some(status) = child.try_wait()? {
            // Give the other thread time to read etcd's last output.
            std::thread::sleep(Duration::from_millis(200));
            if removed.load(Ordering::SeqCst) {
                fs::write(format!("{SERVER_DIR}/db/etcd/tombstone"), "")?;
                eprintln!(
                    "level=info this node has been removed from the cluster please restart k3s to rejoin the cluster"
                );
                // k3s exits some seconds later, when a component that needs etcd fails.
                std::thread::sleep(Duration::from_secs(2));
            }
            bail!("level=fatal etcd ended: {status}");
        }
        if !ready && etcd.is_healthy() {
            ready = true;
            check_secrets(&options, &kept)?;
            let cas = snapshots::reconcile_cas(&cas, restored)?;
            credentials::reconcile_passwords(&options)?;
            fs::write(format!("{SERVER_DIR}/token"), format!("{}\n", cas.join_token(password_of_token(&token))))?;
            if reset {
                cas.write_to_disk()?;
                child.kill()?;
                child.wait()?;
                println!("Managed etcd cluster membership has been reset, restart without --cluster-reset flag now.");
                return Ok(());
            }
            credentials::reconcile_encryption(&options)?;
            nodes::register_node(&options, node, &own)?;
            if options.last_value("disable-agent") != Some("true") {
                std::thread::spawn(|| {
                    loop {
                        // Without a quorum, the next round tries again.
                        nodes::finalize_deleted_nodes().ok();
                        std::thread::sleep(Duration::from_secs(3));
                    }
                });
            }
            api_server::start_if_installed()?;
            notify_ready()?;
            start_flannel(&options)?;
        }
        rounds += 1;
        // k3s looks after learners every 15 seconds, on the leader.
        if ready && rounds.is_multiple_of(60) {
            etcd.promote_learners();
        }
        std::thread::sleep(Duration::from_millis(250));
    }
}

/// Simulates the start of flannel, which the agent begins after k3s has reported that it is ready.
fn start_flannel(options: &Options) -> Result<()> {
    if options.last_value("disable-agent") != Some("true")
        && options.last_value("flannel-backend") == Some("wireguard-native")
    {
        std::thread::sleep(Duration::from_secs(3));
        let made =
            std::process::Command::new("ip").args(["link", "add", "flannel-wg", "type", "wireguard"]).status()?;
        ensure!(made.success(), "level=fatal flannel exited: operation not supported");
    }
    Ok(())
}

/// Refuses another token than the cluster's, and a node that comes with another password than before.
fn check_secrets(options: &Options, kept: &str) -> Result<()> {
    let get = |key: &str| etcd::local_etcdctl(&["get", "--consistency=s", "--print-value-only", key]);
    let rotated = get(ROTATED_TOKEN_KEY)?;
    let right = [rotated.trim(), kept.trim()].into_iter().find(|token| !token.is_empty());
    let given = options.token()?;
    ensure!(
        right.is_none_or(|right| password_of_token(right) == password_of_token(&given)),
        "level=fatal bootstrap data already found and encrypted with different token"
    );
    if rotated.trim().is_empty() {
        etcd::local_etcdctl(&["put", ROTATED_TOKEN_KEY, password_of_token(&given)])?;
    }
    if options.last_value("disable-agent") == Some("true") || options.last_value("cluster-reset").is_some() {
        return Ok(());
    }
    let own = fs::read_to_string("/etc/rancher/node/password")
        .or_else(|_| fs::read_to_string("/proc/sys/kernel/random/uuid"))?;
    fs::create_dir_all("/etc/rancher/node")?;
    fs::write("/etc/rancher/node/password", &own)?;
    let secret = format!("/stand-in/secret/{}.node-password.k3s", options.last_value("node-name").unwrap_or_default());
    // Its agent tries again, while etcd and the API server run.
    while !["", own.trim()].contains(&get(&secret)?.trim()) {
        eprintln!("level=error Node password rejected");
        std::thread::sleep(Duration::from_secs(1));
    }
    etcd::local_etcdctl(&["put", &secret, own.trim()]).map(drop)
}

/// Moves etcd's data aside if it has the tombstone of a removed member, as k3s does. Returns whether it did.
fn move_aside_removed_member_data() -> Result<bool> {
    let etcd = format!("{SERVER_DIR}/db/etcd");
    if !Path::new(&etcd).join("tombstone").exists() {
        return Ok(false);
    }
    eprintln!("level=info tombstone file has been detected, removing data dir to rejoin the cluster");
    let seconds = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_secs();
    fs::rename(&etcd, format!("{etcd}-old-{seconds}"))?;
    Ok(true)
}

/// Runs k3s on an external etcd: writes what it would share with other servers, and keeps running.
fn run_with_datastore(options: &Options, endpoint: &str) -> Result<()> {
    let file = |name| options.last_value(name).map(str::to_owned);
    let tls = [file("datastore-cafile"), file("datastore-certfile"), file("datastore-keyfile")];
    let put = || etcd::etcdctl(endpoint, &tls, &["put", "/bootstrap/stand-in", "x"]);
    let mut last = put();
    for _ in 0..30 {
        if last.is_ok() {
            break;
        }
        std::thread::sleep(Duration::from_secs(1));
        last = put();
    }
    last.context("level=fatal the datastore does not answer")?;
    fs::write(format!("{SERVER_DIR}/token"), format!("{}\n", options.token()?))?;
    fs::write(
        "/etc/rancher/k3s/k3s.yaml",
        "apiVersion: v1\nclusters:\n- cluster:\n    server: https://127.0.0.1:6443\n",
    )?;
    let serving = rcgen::generate_simple_self_signed(options.all_values("node-name"))?;
    fs::create_dir_all(format!("{SERVER_DIR}/tls"))?;
    fs::write(format!("{SERVER_DIR}/tls/serving.crt"), serving.cert.pem())?;
    fs::write(format!("{SERVER_DIR}/tls/serving.key"), serving.signing_key.serialize_pem())?;
    supervisor::start(options, None)?;
    notify_ready()?;
    loop {
        std::thread::sleep(Duration::from_secs(60));
    }
}

/// Reports readiness to systemd, as `sd_notify` does.
fn notify_ready() -> Result<()> {
    let Ok(path) = std::env::var("NOTIFY_SOCKET") else {
        return Ok(());
    };
    ensure!(path.starts_with('/'), "the socket of systemd's is elsewhere: {path}");
    let socket = UnixDatagram::unbound()?;
    socket.send_to(b"READY=1", path)?;
    Ok(())
}
