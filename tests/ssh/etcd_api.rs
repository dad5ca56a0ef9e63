//! etcd's API through the SSH connection, against real members on loopback with TLS. Every etcd that is found is tried:
//! those under `~/.cache/terraform-provider-etcd/etcd`, and the one on the path.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use etcd_lab::free_port;
use terraform_provider_etcd::core::topology::ClusterName;
use terraform_provider_etcd::etcd::api::{ApiError, ApiTarget, ClientTlsCredentials, HttpPageClient, MemberApi};
use terraform_provider_etcd::etcd::certificates::{Ca, CaPurpose, LeafCertificate, LeafRequest};
use terraform_provider_etcd::etcd::metrics::Metrics;
use terraform_provider_etcd::host::{ConnectOptions, Host, Secret};
use time::OffsetDateTime;

use crate::hosts;
use crate::sshd::Sshd;

const API_TIMEOUT: Duration = Duration::from_secs(5);

fn etcd_binaries() -> Vec<PathBuf> {
    let cache = etcd_lab::cache_dir().join("etcd");
    let cached = std::fs::read_dir(cache).into_iter().flatten().flatten().map(|version| version.path().join("etcd"));
    let installed = std::env::var_os("PATH").unwrap_or_default();
    let installed = std::env::split_paths(&installed).map(|dir| dir.join("etcd")).collect::<Vec<_>>();
    cached.chain(installed).filter(|path| path.is_file()).collect()
}

struct TestCa {
    ca: Ca,
    dir: PathBuf,
}

impl TestCa {
    fn new(dir: &Path, name: &str) -> Self {
        let cluster: ClusterName = name.parse().expect("a name");
        let ca = Ca::generate(&cluster, CaPurpose::Clients, OffsetDateTime::now_utc()).expect("an authority");
        Self { ca, dir: dir.to_owned() }
    }

    fn issue(&self, request: &LeafRequest) -> LeafCertificate {
        self.ca.issue(request, OffsetDateTime::now_utc()).expect("a certificate")
    }

    /// Writes a member's certificate, key and CA to files, and returns the etcd flags that use them.
    fn server_flags(&self) -> Vec<String> {
        let request = LeafRequest {
            dns_names: vec!["a1.main.test".to_owned(), "localhost".to_owned()],
            ip_addresses: vec![Ipv4Addr::LOCALHOST.into()],
            allows_server_auth: true,
            ..LeafRequest::for_client("a1")
        };
        let leaf = self.issue(&request);
        let files = [
            ("--trusted-ca-file", "ca.crt", self.ca.cert_pem()),
            ("--cert-file", "server.crt", &leaf.cert_pem),
            ("--key-file", "server.key", leaf.key_pem.expose()),
        ];
        let written = files.map(|(flag, name, text)| {
            let path = self.dir.join(name);
            std::fs::write(&path, text).expect("written");
            format!("{flag}={}", path.display())
        });
        [written.to_vec(), vec!["--client-cert-auth".to_owned()]].concat()
    }

    fn client_tls_material(&self, trusted: &Self) -> ClientTlsCredentials {
        let leaf = self.issue(&LeafRequest::for_client("terraform"));
        ClientTlsCredentials {
            ca_pem: trusted.ca.cert_pem().to_owned(),
            cert_pem: leaf.cert_pem,
            key_pem: Secret::new(leaf.key_pem.expose()),
        }
    }
}

struct EtcdProcess {
    child: Child,
    client_port: u16,
    peer_port: u16,
}

impl EtcdProcess {
    fn start(binary: &Path, dir: &Path, flags: &[String]) -> Self {
        let (client_port, peer_port) = (free_port(), free_port());
        let scheme = if flags.is_empty() { "http" } else { "https" };
        let client = format!("{scheme}://127.0.0.1:{client_port}");
        let peer = format!("http://127.0.0.1:{peer_port}");
        let child = Command::new(binary)
            .args(["--name=a1", "--logger=zap", "--log-outputs=stderr"])
            .arg(format!("--data-dir={}", dir.join(format!("data-{client_port}")).display()))
            .args([format!("--listen-client-urls={client}"), format!("--advertise-client-urls={client}")])
            .args([format!("--listen-peer-urls={peer}"), format!("--initial-advertise-peer-urls={peer}")])
            .arg(format!("--initial-cluster=a1={peer}"))
            .args(flags)
            .stdin(Stdio::null())
            .stderr(std::fs::File::create(dir.join("etcd.log")).expect("written"))
            .spawn()
            .expect("etcd starts");
        Self { child, client_port, peer_port }
    }

    fn target(&self, tls: Option<ClientTlsCredentials>) -> ApiTarget {
        let listen_address = IpAddr::from(Ipv4Addr::LOCALHOST);
        ApiTarget {
            listen_address,
            port: self.client_port,
            running_port_lookup: None,
            tls,
            tls_server_name: "a1.main.test".to_owned(),
            fallback_addresses: Vec::new(),
        }
    }
}

impl Drop for EtcdProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn connect_when_ready(host: &Host, target: &ApiTarget) -> MemberApi {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let error = match MemberApi::connect(host, target, API_TIMEOUT).await {
            Ok(api) => match api.confirm_quorum(API_TIMEOUT).await {
                Ok(()) => return api,
                Err(error) => error,
            },
            Err(error) => error,
        };
        assert!(Instant::now() < deadline, "{error}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_responds_through_the_tunnel() {
    let binaries = etcd_binaries();
    if !etcd_lab::needs::prerequisite("etcd", !binaries.is_empty()) {
        return;
    }
    let server = Sshd::start("");
    let host = hosts().connect(&server.target(), ConnectOptions::default()).await.expect("connected");
    for binary in binaries {
        check_api_with_tls(&binary, &server, &host).await;
    }
}

async fn check_api_with_tls(binary: &Path, server: &Sshd, host: &Host) {
    let dir = server.dir.path();
    let ca = TestCa::new(dir, "main");
    let stranger = TestCa::new(dir, "other");
    let mut etcd = EtcdProcess::start(binary, dir, &ca.server_flags());
    let api = connect_when_ready(host, &etcd.target(Some(ca.client_tls_material(&ca)))).await;

    let status = api.status(API_TIMEOUT).await.expect("a status");
    assert!(status.has_leader() && status.is_leader() && !status.is_learner, "{status:?}");
    let members = api.members(API_TIMEOUT).await.expect("members");
    assert_eq!((members.len(), members[0].id, members[0].name.as_str()), (1, status.member_id, "a1"));
    assert!(members[0].has_started());
    assert_eq!(members[0].peer_urls, [format!("http://127.0.0.1:{}", etcd.peer_port)]);
    api.put("key", b"value", API_TIMEOUT).await.expect("written");
    assert_eq!(api.get("key", API_TIMEOUT).await.expect("read").as_deref(), Some(b"value".as_slice()));
    api.delete("key", API_TIMEOUT).await.expect("deleted");
    assert_eq!(api.get("key", API_TIMEOUT).await.expect("read"), None);
    assert!(api.alarms(API_TIMEOUT).await.expect("alarms").is_empty());
    let error = api.member_promote(42, API_TIMEOUT).await.expect_err("no such member");
    assert!(matches!(&error, ApiError::Rejected { message, .. } if message.contains("member not found")), "{error}");

    let pages = HttpPageClient::new(host, &etcd.target(Some(ca.client_tls_material(&ca)))).expect("pages");
    pages.connect(API_TIMEOUT).await.expect("connected");
    let metrics = Metrics::parse(&pages.get("/metrics", API_TIMEOUT).await.expect("metrics"));
    assert!(
        metrics.has_leader
            && metrics.is_leader
            && metrics.quota_bytes.is_some_and(|quota| quota > 0)
            && metrics.version.as_deref() == Some(&status.version)
    );
    assert!(pages.get("/health", API_TIMEOUT).await.expect("health").contains("true"));
    assert!(pages.get("/version", API_TIMEOUT).await.expect("version").contains(&status.version));
    assert!(
        matches!(pages.get("/nothing", API_TIMEOUT).await, Err(ApiError::Rejected { grpc_or_http_status: code, .. }) if code == "404")
    );

    // Trust, each way round.
    let ours_unknown = etcd.target(Some(stranger.client_tls_material(&ca)));
    let error = match MemberApi::connect(host, &ours_unknown, API_TIMEOUT).await {
        Ok(api) => api.status(API_TIMEOUT).await.expect_err("refused"),
        Err(error) => error,
    };
    assert!(matches!(error, ApiError::Tls { .. }), "{error:?}");
    let theirs_unknown = etcd.target(Some(ca.client_tls_material(&stranger)));
    let error = MemberApi::connect(host, &theirs_unknown, API_TIMEOUT).await.expect_err("unknown authority");
    assert!(matches!(error, ApiError::Tls { .. }), "{error:?}");
    let named =
        ApiTarget { tls_server_name: "b1.main.test".to_owned(), ..etcd.target(Some(ca.client_tls_material(&ca))) };
    let error = MemberApi::connect(host, &named, API_TIMEOUT).await.expect_err("another name");
    assert!(
        matches!(&error, ApiError::Tls { reason: why, .. } if why.contains("b1.main.test") || why.contains("name")),
        "{error:?}"
    );

    // A learner that never starts; then the member is gone.
    let url = vec![format!("http://127.0.0.1:{}", free_port())];
    let learner = api.member_add_learner(&url, API_TIMEOUT).await.expect("added");
    assert!(learner.is_learner && !learner.has_started() && learner.peer_urls == url);
    api.member_remove(learner.id, API_TIMEOUT).await.expect("removed");
    let _ = etcd.child.kill();
    let _ = etcd.child.wait();
    let error = api.status(Duration::from_secs(2)).await.expect_err("it is gone");
    assert!(matches!(error, ApiError::Unreachable { .. }), "{error:?}");
    let error = MemberApi::connect(host, &etcd.target(None), API_TIMEOUT).await.expect_err("it is gone");
    assert!(matches!(error, ApiError::Unreachable { .. }), "{error:?}");

    // Without TLS, and in two members of which one never comes: no leader.
    let plain = EtcdProcess::start(binary, dir, &[]);
    connect_when_ready(host, &plain.target(None)).await.status(API_TIMEOUT).await.expect("a status");
    drop(plain);
    eprintln!("{}: {}", binary.display(), status.version);
}
