//! Starts the newest etcd with the smallest values of each numeric option, and sends it the provider's requests. What
//! fails must be what `harm_of_option` predicts.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use etcd_client::DowngradeOptions;
use futures::StreamExt as _;
use terraform_provider_etcd::core::access::AuthApiRequest;
use terraform_provider_etcd::etcd::api::{ApiError, ApiTarget, MemberApi};
use terraform_provider_etcd::etcd::config::dry_run::to_dry_run_configuration;
use terraform_provider_etcd::etcd::config::harmful_values::{BlockedStep, harm_of_option};
use terraform_provider_etcd::etcd::config::known_options_table::{OPTIONS, OptionValueType};
use terraform_provider_etcd::etcd::config::{InitialClusterState, MemberConfig, QUOTA_OPTION, render};
use terraform_provider_etcd::etcd::lock::LOCK_TTL;
use terraform_provider_etcd::etcd::version::Version;
use terraform_provider_etcd::host::{ConnectOptions, Host, Secret, SshConnectionPool};
use tokio_util::sync::CancellationToken;

use crate::sshd::Sshd;
use crate::{ChildGuard, installed_etcd_versions, start_etcd};

const TIMEOUT: Duration = Duration::from_secs(20);
/// How long a request is repeated that etcd refuses until its members have connected or caught up.
const PATIENCE: Duration = Duration::from_secs(40);
const CONCURRENT_CLUSTERS: usize = 8;
const LOCK_KEY: &str = "terraform-provider-etcd/main/lock";

#[derive(Debug)]
enum Step {
    Start,
    Lock,
    Maintenance,
    Join,
    Rollback,
    KeysAndUsers,
}

/// A port below those that the kernel hands out, so that no connection takes it while a member restarts.
fn unused_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(21000);
    let mut ports = std::iter::repeat_with(|| NEXT.fetch_add(1, Ordering::Relaxed));
    ports.find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()).unwrap()
}

/// One option with one value, on a cluster of its own.
struct Case<'a> {
    host: &'a Host,
    version: &'a Version,
    binaries: &'a Path,
    option: (&'static str, &'static str),
    directory: tempfile::TempDir,
}

struct Member {
    config: MemberConfig,
    client_port: u16,
}

impl Member {
    fn peer_urls(&self) -> &[String] {
        &self.config.listen_peer_urls
    }
}

async fn repeat<T>(request: impl AsyncFn() -> Result<T, ApiError>) -> Result<T, ApiError> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match request().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(200)).await,
            result => return result,
        }
    }
}

impl Case<'_> {
    fn member(&self, name: &str, joins: Option<&Member>) -> Member {
        let client_port = unused_port();
        let [peer_url, client_url] = [unused_port(), client_port].map(|port| format!("http://127.0.0.1:{port}"));
        let others = joins.map_or(String::new(), |first| format!(",{}", first.config.initial_cluster));
        let config = MemberConfig {
            name: name.to_owned(),
            data_dir: self.directory.path().join(name),
            listen_peer_urls: vec![peer_url.clone()],
            listen_client_urls: vec![client_url.clone()],
            initial_advertise_peer_urls: vec![peer_url.clone()],
            advertise_client_urls: vec![client_url],
            initial_cluster: format!("{name}={peer_url}{others}"),
            initial_cluster_state: joins.map_or(InitialClusterState::New, |_| InitialClusterState::Existing),
            initial_cluster_token: "main-1".into(),
            peer_tls: None,
            client_tls: None,
            crl_file: None,
            heartbeat_interval_ms: 100,
            election_timeout_ms: 1000,
            extra_options: BTreeMap::from([(self.option.0.to_owned(), self.option.1.to_owned())]),
        };
        Member { config, client_port }
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    fn dry_run_refuses(&self) -> bool {
        let text = to_dry_run_configuration(&render(&self.member("a", None).config, self.version).unwrap());
        let mut etcd = Command::new(self.binaries.join("etcd"));
        let output = etcd.arg("--config-file").arg(self.write("check.yaml", &text)).output().unwrap();
        !String::from_utf8_lossy(&output.stderr).contains("cannot access data directory")
    }

    async fn start(&self, member: &Member) -> Result<(ChildGuard, MemberApi), ApiError> {
        let name = &member.config.name;
        let file = self.write(&format!("{name}.yaml"), &render(&member.config, self.version).unwrap());
        let process = start_etcd(self.binaries, &file, &file.with_extension("log"));
        let target = ApiTarget {
            listen_address: Ipv4Addr::LOCALHOST.into(),
            port: member.client_port,
            running_port_lookup: None,
            tls: None,
            tls_server_name: name.clone(),
            fallback_addresses: Vec::new(),
        };
        let api = repeat(async || {
            let api = MemberApi::connect(self.host, &target, TIMEOUT).await?;
            api.status(TIMEOUT).await.map(|_| api)
        });
        Ok((process, api.await?))
    }

    /// The first step that fails, with its error.
    async fn run(&self) -> Result<(), (Step, ApiError)> {
        let first = self.member("a", None);
        let (process, api) = self.start(&first).await.map_err(|error| (Step::Start, error))?;
        take_lock(&api).await.map_err(|error| (Step::Lock, error))?;
        drop(process);
        let (_process, api) = self.start(&first).await.map_err(|error| (Step::Start, error))?;
        maintain(&api).await.map_err(|error| (Step::Maintenance, error))?;
        self.add_and_remove_member(&first, &api).await.map_err(|error| (Step::Join, error))?;
        self.roll_back_version(&api).await.map_err(|error| (Step::Rollback, error))?;
        manage_keys_and_users(&api).await.map_err(|error| (Step::KeysAndUsers, error))
    }

    async fn add_and_remove_member(&self, first: &Member, api: &MemberApi) -> Result<(), ApiError> {
        let second = self.member("b", Some(first));
        let first_id = api.status(TIMEOUT).await?.member_id;
        let id = api.member_add_learner(second.peer_urls(), TIMEOUT).await?.id;
        let (_process, second_api) = self.start(&second).await?;
        repeat(async || api.member_promote(id, TIMEOUT).await).await?;
        repeat(async || api.member_update(id, second.peer_urls(), TIMEOUT).await).await?;
        repeat(async || api.move_leader(id, TIMEOUT).await).await?;
        repeat(async || second_api.move_leader(first_id, TIMEOUT).await).await?;
        repeat(async || api.member_remove(id, TIMEOUT).await).await
    }

    async fn roll_back_version(&self, api: &MemberApi) -> Result<(), ApiError> {
        let (major, minor) = self.version.major_minor();
        let target = format!("{major}.{}.0", minor - 1);
        repeat(async || api.downgrade(DowngradeOptions::Validate(target.clone()), TIMEOUT).await).await?;
        api.downgrade(DowngradeOptions::Enable(target), TIMEOUT).await?;
        repeat(async || api.downgrade(DowngradeOptions::Cancel, TIMEOUT).await).await
    }
}

async fn take_lock(api: &MemberApi) -> Result<(), ApiError> {
    repeat(async || api.confirm_quorum(TIMEOUT).await).await?;
    tokio::try_join!(api.members(TIMEOUT), api.alarms(TIMEOUT))?;
    let lease = api.lease_grant(LOCK_TTL, TIMEOUT).await?;
    api.create_leased_key(LOCK_KEY, "terraform-provider-etcd on a (process 1)", lease, TIMEOUT).await?;
    api.lease_keep_alive(lease, TIMEOUT).await?;
    api.lease_revoke(lease, TIMEOUT).await
}

async fn maintain(api: &MemberApi) -> Result<(), ApiError> {
    for value in [b"1", b"2", b"3"] {
        repeat(async || api.put("key", value, TIMEOUT).await).await?;
    }
    let revision = api.revision(TIMEOUT).await?;
    api.hash_kv(revision, TIMEOUT).await?;
    api.force_backend_commit(TIMEOUT).await?;
    api.compact(revision, true, TIMEOUT).await?;
    api.defragment(TIMEOUT).await?;
    let mut snapshot = api.snapshot(TIMEOUT).await?;
    while snapshot.next_chunk().await?.is_some() {
        // The lock is renewed while a snapshot is read.
        api.status(TIMEOUT).await?;
    }
    Ok(())
}

async fn manage_keys_and_users(api: &MemberApi) -> Result<(), ApiError> {
    api.compare_and_swap(&[("new", 0)], &[("new", Some(b"value"))], TIMEOUT).await?;
    api.list_keys(b"a", b"z", TIMEOUT).await?;
    let (root, password) = (|| "root".to_owned(), Secret::new("password"));
    for call in [
        AuthApiRequest::AddRole(root()),
        AuthApiRequest::AddUser { user: root(), has_password: true },
        AuthApiRequest::GrantRole { user: root(), role: root() },
        AuthApiRequest::ChangePassword(root()),
        AuthApiRequest::EnableAuth,
    ] {
        api.perform_auth_call(&call, Some(&password), TIMEOUT).await?;
    }
    api.try_login("root", &password, TIMEOUT).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plan_knows_each_value_that_blocks_a_step() {
    let (version, binaries) = installed_etcd_versions().pop().unwrap();
    let server = Sshd::start("");
    let options = ConnectOptions { timeout: TIMEOUT, retry_until_timeout: false };
    let pool = SshConnectionPool::new(CancellationToken::new());
    let host = pool.connect(&server.target(), options).await.unwrap();

    let settable = OPTIONS.iter().filter(|option| option.is_user_settable_in(version.nearest_known_minor()));
    // The quota has a check of its own, against the size of the data.
    let options = settable.filter(|option| option.key != QUOTA_OPTION).flat_map(|option| {
        let values: &[&str] = match option.value_type {
            OptionValueType::Integer => &["0", "1"],
            OptionValueType::Duration => &["0", "1s"],
            _ => &[],
        };
        values.iter().map(|value| (option.key, *value))
    });
    let options = [("max-request-bytes", "128"), ("max-request-bytes", "1024")].into_iter().chain(options);
    let mismatches = options.map(async |option| {
        let directory = tempfile::tempdir().unwrap();
        let case = Case { host: &host, version: &version, binaries: &binaries, option, directory };
        let failure = if case.dry_run_refuses() { None } else { case.run().await.err() };
        let predicted = harm_of_option(option.0, option.1).map(|harm| harm.blocked_step);
        let is_predicted = matches!(
            (predicted, failure.as_ref().map(|(step, _)| step)),
            (None, None)
                | (Some(BlockedStep::Lock), Some(Step::Start | Step::Lock))
                | (Some(BlockedStep::Join), Some(Step::Join))
        );
        (!is_predicted).then(|| format!("{option:?}: predicted {predicted:?}, seen {failure:?}"))
    });
    let mismatches: Vec<_> = futures::stream::iter(mismatches).buffer_unordered(CONCURRENT_CLUSTERS).collect().await;
    let mismatches: Vec<String> = mismatches.into_iter().flatten().collect();
    assert!(mismatches.is_empty(), "etcd {version}:\n{}", mismatches.join("\n"));
}
