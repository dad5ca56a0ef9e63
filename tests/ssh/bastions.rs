//! A bastion's credentials and host key, from the provider's configuration to the machine.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use terraform_provider_etcd::config::model::server::ServerModel;
use terraform_provider_etcd::config::ssh_settings::{PresentedHostKeys, SshConfig};
use terraform_provider_etcd::fleet::servers::connections::{ConnectionError, Connections};
use terraform_provider_etcd::host::{ConnectError, Host, HostKeyPolicy};
use terraform_provider_etcd::plugin::value::{Value, from_value};
use tokio_util::sync::CancellationToken;

use crate::sshd::{PASSWORD, Sshd, User};

type Attributes = Vec<(&'static str, Value)>;

fn object_value(entries: Attributes) -> Value {
    Value::Map(entries.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

fn connections(ssh: Attributes) -> Connections {
    let ssh: SshConfig = from_value(&object_value(ssh)).expect("a configuration");
    let connections = Connections::default();
    connections.configure(ssh, Some(BTreeMap::new()), false, CancellationToken::new());
    connections
}

fn path_value(path: PathBuf) -> Value {
    path.display().to_string().into()
}

fn server_model(at: &Sshd, bastion_host_key: Option<String>) -> ServerModel {
    let mut model: ServerModel = from_value(&Value::object([
        ("name", "a1".into()),
        ("network", "a".into()),
        ("private_address", "127.0.0.1".into()),
        ("peer_port", 2380.into()),
        ("client_port", 2379.into()),
        ("ssh", Value::object([("port", i64::from(at.port).into())])),
    ]))
    .expect("a server");
    model.bastion_host_key = bastion_host_key;
    model
}

async fn connect(connections: &Connections, server: &ServerModel) -> Result<Host, ConnectionError> {
    connections.connect(server, Duration::from_secs(15)).await
}

fn ssh_attributes(server: &Sshd, bastion: Attributes) -> Attributes {
    vec![
        ("user", "root".into()),
        ("private_key_file", path_value(server.path("user"))),
        ("known_hosts_file", path_value(server.path("none"))),
        ("host_key_checking", "accept_new".into()),
        ("bastion", object_value(bastion)),
    ]
}

#[tokio::test]
async fn a_password_goes_only_to_the_machine_that_it_is_for() {
    let log = "PasswordAuthentication yes\nKbdInteractiveAuthentication yes\nLogLevel DEBUG2";
    let (at, bastion) = (Sshd::start(log), Sshd::start(log));
    std::fs::copy(at.path("authorized_keys"), bastion.path("servers_keys")).expect("copied");
    let user = User::create("jump", "");
    let place = |more: Attributes| {
        let mut entries: Attributes = vec![
            ("host", "127.0.0.1".into()),
            ("port", i64::from(bastion.port).into()),
            ("user", user.name.as_str().into()),
        ];
        entries.extend(more);
        entries
    };
    let offered =
        |method: &str| bastion.has_logged(&["userauth-request", "ssh-connection", &format!("method {method}")]);
    // A key of its own, which the bastion doesn't take: neither the password nor the key of the servers follows.
    let key = path_value(at.path("host_ecdsa"));
    let mut entries = ssh_attributes(&at, place(vec![("private_key_file", key)]));
    entries.push(("password", PASSWORD.into()));
    let error = connect(&connections(entries), &server_model(&at, None)).await.expect_err("not let in").to_string();
    assert!(error.contains("its bastion") && error.matches("refused by the server").count() == 1, "{error}");
    assert!(
        offered("publickey") && !offered("password") && !offered("keyboard-interactive"),
        "{}",
        bastion.read("log")
    );
    // No credentials of its own: it gets the key, and still no password.
    let mut entries = ssh_attributes(&at, place(vec![]));
    entries.push(("password", PASSWORD.into()));
    assert!(connect(&connections(entries), &server_model(&at, None)).await.is_err());
    assert!(!offered("password") && !offered("keyboard-interactive"), "{}", bastion.read("log"));
    // A password of its own goes to it, and not to the servers.
    let entries = ssh_attributes(&at, place(vec![("password", PASSWORD.into())]));
    connect(&connections(entries), &server_model(&at, None)).await.expect("let in");
    assert!(offered("password"));
    assert!(!at.has_logged(&["method password"]), "{}", at.read("log"));
}

#[tokio::test]
async fn the_first_key_of_a_bastion_is_pinned() {
    let (at, bastion) = (Sshd::start(""), Sshd::start("LogLevel DEBUG1"));
    let place = |port: u16, more: Attributes| {
        let mut entries: Attributes = vec![("host", "127.0.0.1".into()), ("port", i64::from(port).into())];
        entries.extend(more);
        entries
    };
    let own_key = |of: &Sshd| ("private_key_file", path_value(of.path("user")));
    // The first run: any key is accepted, and what is to be pinned is known.
    let host = connect(
        &connections(ssh_attributes(&at, place(bastion.port, vec![own_key(&bastion)]))),
        &server_model(&at, None),
    )
    .await
    .expect("accept_new");
    let pin = PresentedHostKeys::from_host(&host).bastion_key.expect("it showed one");
    assert_eq!(pin, format!("[127.0.0.1]:{} {}", bastion.port, bastion.host_key_line("ed25519")));
    // A later run: the same one is right, and another one at its place is not.
    let entries = || ssh_attributes(&at, place(bastion.port, vec![own_key(&bastion)]));
    connect(&connections(entries()), &server_model(&at, Some(pin.clone()))).await.expect("the same");
    let port = bastion.port;
    drop(bastion);
    let bastion = Sshd::on_port(port, "LogLevel DEBUG1");
    let another = || ssh_attributes(&at, place(port, vec![own_key(&bastion)]));
    let error = match connect(&connections(another()), &server_model(&at, Some(pin.clone()))).await {
        Err(ConnectionError::SshConnectFailed(error)) => error,
        other => panic!("{other:?}"),
    };
    assert!(
        matches!(&error, ConnectError::BastionConnectionFailed { source, .. } if matches!(**source, ConnectError::HostKeyChanged { .. })),
        "{error}"
    );
    assert!(!bastion.has_logged(&["userauth-request"]), "{}", bastion.read("log"));
    // Within one run it is one bastion, whichever server is asked for.
    let both = connections(another());
    connect(&both, &server_model(&at, None)).await.expect("accept_new");
    assert!(connect(&both, &server_model(&at, Some(pin.clone()))).await.is_err());
    // A configured key wins. A bastion at another address counts as a different one.
    let output = vec![own_key(&bastion), ("host_key", bastion.host_key_line("ed25519").into())];
    connect(&connections(ssh_attributes(&at, place(port, output))), &server_model(&at, Some(pin.clone())))
        .await
        .expect("given");
    let elsewhere = Sshd::start("");
    let entries = ssh_attributes(&at, place(elsewhere.port, vec![own_key(&elsewhere)]));
    connect(&connections(entries), &server_model(&at, Some(pin))).await.expect("another bastion");
    // A pin that can't be read pins nothing, and is reported.
    let error = connect(&connections(another()), &server_model(&at, Some(bastion.host_key_line("ed25519")))).await;
    let error = error.expect_err("no name").to_string();
    assert!(error.contains("bastion_host_key"), "{error}");
}

fn target_behind_bastion(bastion: &Sshd, at: &Sshd, port: u16) -> terraform_provider_etcd::host::SshTarget {
    let mut target = at.target();
    (target.port, target.bastion) = (port, Some(Box::new(bastion.target())));
    target
}

#[tokio::test]
async fn the_unknown_key_of_a_bastion_belongs_into_the_bastion() {
    let (bastion, server) = (Sshd::start(""), Sshd::start(""));
    let mut target = target_behind_bastion(&bastion, &server, server.port);
    let first_hop = target.bastion.as_mut().expect("a bastion");
    first_hop.host_key_policy = HostKeyPolicy::Strict { known_hosts: Vec::new(), pinned_key: None };
    first_hop.host_key_config_location.is_bastion_key = true;
    let error = crate::connect(&target).await.expect_err("unknown").root_cause().to_string();
    assert!(error.contains("into `ssh.bastion`") && error.contains(&bastion.host_key_line("ed25519")), "{error}");
}

#[tokio::test]
async fn a_dead_server_does_not_block_its_bastion() {
    let (at, bastion) = (Sshd::start(""), Sshd::start(""));
    // Linux drops the packets for a listener whose queue is full.
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("bound");
    let dead = socket.listen(0).expect("it listens");
    let address = dead.local_addr().expect("an address");
    let _queued = std::net::TcpStream::connect(address).expect("connected");
    let (hosts, options) = (crate::hosts(), Default::default());
    let (dead, healthy) =
        (target_behind_bastion(&bastion, &at, address.port()), target_behind_bastion(&bastion, &at, at.port));
    let (dead, healthy) = tokio::join!(hosts.connect(&dead, options), hosts.connect(&healthy, options));
    assert!(matches!(dead, Err(ConnectError::BastionCannotReachServer { .. })), "{dead:?}");
    assert_eq!(crate::run_line(&healthy.expect("connected"), "echo yes").await.trim(), "yes");
}

#[tokio::test]
async fn a_relay_without_a_link_is_explained() {
    let relay = Sshd::start("");
    let refused = crate::connect(&target_behind_bastion(&relay, &relay, etcd_lab::free_port())).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("`ssh_link`")));
}
