//! Logging in: host keys, credentials, and becoming root.

use std::time::{Duration, Instant};

use terraform_provider_etcd::host::{
    BecomeRootError, ConnectError, ConnectOptions, Credential, HostKeyPolicy, LoginIdentity, RunError, Script, Secret,
    Sudo, UploadOutcome,
};

use etcd_lab::free_port;

use crate::sshd::{
    Agent, PASSWORD, Sshd, User, add_key_with_passphrase, hashed_known_hosts, make_key, run_checked, sign_user_key,
};
use crate::{connect, hosts, run_line, upload_of};

#[tokio::test]
async fn host_keys_are_checked_under_each_policy() {
    let server = Sshd::start("");
    let mut target = server.target();
    // Unknown: the key is shown, and accepted by another policy.
    target.host_key_policy = HostKeyPolicy::Strict { known_hosts: vec![server.path("not-there")], pinned_key: None };
    let error = connect(&target).await.expect_err("unknown");
    assert!(
        matches!(&error, ConnectError::HostKeyUnknown { presented_key: observed, .. } if observed.fingerprint() == server.fingerprint("ed25519")),
        "{error}"
    );
    target.host_key_policy = HostKeyPolicy::AcceptNew { known_hosts: Vec::new(), pinned_key: None };
    connect(&target).await.expect("accepted");
    // Pinned: only that is right, and never retried.
    let other = Sshd::start("");
    for policy in [
        HostKeyPolicy::Strict { known_hosts: Vec::new(), pinned_key: Some(other.host_key_line("ed25519")) },
        HostKeyPolicy::AcceptNew { known_hosts: Vec::new(), pinned_key: Some(other.host_key_line("ecdsa")) },
    ] {
        target.host_key_policy = policy;
        let started = Instant::now();
        let error = hosts()
            .connect(&target, ConnectOptions { timeout: Duration::from_secs(20), retry_until_timeout: true })
            .await
            .expect_err("changed");
        assert!(
            matches!(&error, ConnectError::HostKeyChanged { presented_key: observed, .. } if error.to_string().contains(&observed.fingerprint())),
            "{error}"
        );
        assert!(started.elapsed() < Duration::from_secs(15));
    }
    // In a hashed file, where only the key that the server wouldn't show by itself is known.
    for kind in ["ed25519", "ecdsa"] {
        target.host_key_policy =
            HostKeyPolicy::Strict { known_hosts: vec![hashed_known_hosts(&server, kind)], pinned_key: None };
        assert_eq!(connect(&target).await.expect("known").host_key().to_openssh_line(), server.host_key_line(kind));
    }
    let line = format!("@revoked * {}\n", server.host_key_line("ed25519"));
    std::fs::write(server.path("known_hosts"), line).expect("written");
    target.host_key_policy =
        HostKeyPolicy::AcceptNew { known_hosts: vec![server.path("known_hosts")], pinned_key: None };
    assert!(matches!(connect(&target).await, Err(ConnectError::HostKeyRevoked { .. })));
}

#[tokio::test]
async fn a_known_key_of_an_unsupported_type_is_neither_changed_nor_new() {
    let server = Sshd::start("");
    let mut target = server.target();
    let unsupported = "HOST ssh-mldsa-44 AAAADHNzaC1tbGRzYS00NAAAAAA=";
    target.host_key_policy =
        HostKeyPolicy::AcceptNew { known_hosts: vec![server.known_hosts(unsupported)], pinned_key: None };
    let error = connect(&target).await.expect_err("not accepted").to_string();
    let line = format!("[127.0.0.1]:{} {}", server.port, server.host_key_line("ed25519"));
    assert!(error.contains("no known key has a type") && error.contains(&line), "{error}");
    server.known_hosts(&format!("{unsupported}\n{line}"));
    connect(&target).await.expect("known");
}

#[tokio::test]
async fn each_kind_of_credential_logs_in_or_explains_its_failure() {
    let server = Sshd::start("PasswordAuthentication yes");
    let other = Sshd::start("");
    let mut target = server.target();
    target.credentials = vec![
        other.user_key(),
        Credential::Agent { preferred_keys: Vec::new(), socket: Some(server.path("no-agent")), allowed_keys: None },
    ];
    let error = connect(&target).await.expect_err("refused").to_string();
    assert!(
        error.contains("private key: refused")
            && error.contains("agent:")
            && error.contains("accepts: publickey,password"),
        "{error}"
    );
    target.credentials = Vec::new();
    assert!(connect(&target).await.expect_err("refused").to_string().contains("no credentials were given"));
    target.credentials =
        vec![Credential::PrivateKey { key: Secret::new("nonsense"), passphrase: None, certificates: Vec::new() }];
    // No waiting makes a text a key: the retries for new machines do not apply.
    let began = Instant::now();
    let patient = ConnectOptions { timeout: Duration::from_secs(60), retry_until_timeout: true };
    let error = hosts().connect(&target, patient).await.expect_err("refused").to_string();
    assert!(error.contains("is the private key complete") && error.contains("no usable credentials"), "{error}");
    assert!(began.elapsed() < Duration::from_secs(30), "{:?}", began.elapsed());
    for kind in ["ed25519", "rsa", "ecdsa"] {
        let key = Secret::new(add_key_with_passphrase(&server, kind, kind, "open sesame"));
        target.credentials =
            vec![Credential::PrivateKey { key: key.clone(), passphrase: None, certificates: Vec::new() }];
        assert!(connect(&target).await.is_err(), "{kind} without passphrase");
        target.credentials = vec![
            other.user_key(),
            Credential::PrivateKey { key, passphrase: Some(Secret::new("open sesame")), certificates: Vec::new() },
        ];
        connect(&target).await.unwrap_or_else(|error| panic!("{kind}: {error}"));
    }
    let user = User::create("pw", "");
    target.user = user.name.clone();
    target.credentials = vec![Credential::Password(Secret::new("wrong"))];
    assert!(matches!(connect(&target).await, Err(ConnectError::Authentication { .. })));
    target.credentials = vec![Credential::Password(Secret::new(PASSWORD))];
    connect(&target).await.expect("the password is right");
}

#[tokio::test]
async fn a_user_becomes_root_as_far_as_sudoers_allows() {
    let server = Sshd::start("");
    let free = User::create("free", "USER ALL=(ALL) NOPASSWD: ALL\n");
    let asked = User::create("asked", "USER ALL=(ALL) ALL\nDefaults:USER timestamp_timeout=0\n");
    let none = User::create("none", "");
    let noexec = User::create("noexec", "USER ALL=(ALL) NOPASSWD: NOEXEC: ALL\n");
    let some = User::create("some", "USER ALL=(ALL) NOPASSWD: /usr/bin/id\n");
    let tty = User::create("tty", "USER ALL=(ALL) NOPASSWD: ALL\nDefaults:USER requiretty\n");
    let with = |password: Option<&str>| Sudo::Enabled { password: password.map(Secret::from) };
    let cases = [
        (&free, with(None), None),
        (&free, with(Some(PASSWORD)), None),
        (&free, Sudo::Disabled, Some(BecomeRootError::SudoDisabled)),
        (&asked, with(Some(PASSWORD)), None),
        (&asked, with(None), Some(BecomeRootError::SudoPasswordNeeded)),
        (&asked, with(Some("wrong")), Some(BecomeRootError::SudoPasswordWrong)),
        (&none, with(None), Some(BecomeRootError::SudoPasswordNeeded)),
        (&some, with(None), Some(BecomeRootError::SudoLimitedToSomeCommands)),
        (&noexec, with(None), Some(BecomeRootError::SudoNoExec)),
        (&noexec, with(Some(PASSWORD)), Some(BecomeRootError::SudoNoExec)),
        (&tty, with(None), Some(BecomeRootError::SudoNeedsTerminal)),
    ];
    for (user, sudo, expected) in cases {
        let mut target = server.target();
        target.user.clone_from(&user.name);
        target.sudo = sudo;
        let host = connect(&target).await.expect("connected");
        let started = Instant::now();
        let result = host.run_checked(&Script::new("who").line("id -u; echo \"$LC_ALL\"")).await;
        match (result, &expected) {
            (Ok(output), None) => {
                assert_eq!(output.stdout, "0\nC\n");
                assert_eq!(run_line(&host, "echo again").await, "again");
                let bytes = vec![7; 100_000];
                std::fs::write(server.path("bytes"), &bytes).expect("written");
                let upload = upload_of(&server, "bytes", &bytes);
                assert_eq!(host.upload(&upload).await.expect("sent"), UploadOutcome::Sent { bytes: 100_000 });
                std::fs::remove_file(&upload.remote_path).expect("there");
            }
            (Err(RunError::BecomeRoot { source, .. }), Some(expected)) => assert_eq!(&source, expected),
            (result, expected) => panic!("{:?}: {result:?} instead of {expected:?}", target.sudo),
        }
        assert!(started.elapsed() < Duration::from_secs(30), "it hung");
    }
    let mut target = server.target();
    target.user.clone_from(&none.name);
    target.sudo = with(Some(PASSWORD));
    let result = connect(&target).await.expect("connected").run(&Script::new("who").line("id")).await;
    assert!(
        matches!(&result, Err(RunError::BecomeRoot { source: BecomeRootError::NoSudoRights { .. }, .. })),
        "{result:?}"
    );
}

/// Every cloud image responds to a root login with a forced command, and `root` is the default user.
#[tokio::test]
async fn the_output_of_a_forced_command_is_reported() {
    let advice = "Please login as the user \"ubuntu\" rather than the user \"root\".";
    for (command, says) in [(format!("echo '{advice}'; sleep 0.1"), advice), ("exit 1".to_owned(), "~/.bashrc")] {
        let server = Sshd::start(&format!("ForceCommand {command}"));
        let host = connect(&server.target()).await.expect("connected");
        let error = host.run(&Script::new("who").line("id")).await.expect_err("no shell");
        assert!(error.to_string().contains(says), "{error}");
    }
}

#[tokio::test]
async fn a_connection_is_retried_while_a_machine_boots() {
    let port = free_port();
    let first = Sshd::on_port(port, "");
    let mut target = first.target();
    target.host_key_policy = HostKeyPolicy::AcceptNew { known_hosts: Vec::new(), pinned_key: None };
    drop(first);
    let starting = tokio::task::spawn_blocking(move || {
        std::thread::sleep(Duration::from_secs(1));
        Sshd::on_port(port, "")
    });
    // The key isn't the new server's: the server refuses the login, which may pass with a new machine.
    let error = hosts()
        .connect(&target, ConnectOptions { timeout: Duration::from_secs(6), retry_until_timeout: true })
        .await
        .expect_err("never let in");
    assert!(
        matches!(&error, ConnectError::RetriesExhausted { reason, .. } if matches!(**reason, ConnectError::Authentication { .. })),
        "{error}"
    );
    let server = starting.await.expect("started");
    target.credentials = vec![server.user_key()];
    connect(&target).await.expect("connected");
    target.port = free_port();
    let error = connect(&target).await.expect_err("nobody listens");
    assert!(matches!(error, ConnectError::Unreachable { .. }), "{error}");
}

/// The server trusts a CA and no key, so that it accepts only a certificate.
#[tokio::test]
async fn a_certificate_in_an_agent_logs_in() {
    let server = Sshd::start("TrustedUserCAKeys FOLDER/authority.pub\nAuthorizedKeysFile none");
    make_key(&server.path("authority"), "ed25519", "");
    for kind in ["ed25519", "ecdsa", "rsa"] {
        let key = server.path(&format!("for_{kind}"));
        make_key(&key, kind, "");
        let mut target = server.target();
        for certified in [false, true] {
            if certified {
                sign_user_key(&server.path("authority"), &key, "root");
            }
            let dir = tempfile::tempdir().expect("a folder");
            let agent = Agent::start(dir.path(), std::slice::from_ref(&key));
            target.credentials = vec![Credential::Agent {
                preferred_keys: Vec::new(),
                socket: Some(agent.socket.clone()),
                allowed_keys: None,
            }];
            let connected = connect(&target).await;
            // libssh2 does not bring RSA's across.
            let opens = certified && kind != "rsa";
            assert_eq!(connected.is_ok(), opens, "{kind}: {:?}", connected.err());
        }
    }
}

#[tokio::test]
async fn an_agent_with_more_than_8_kib_of_keys_logs_in() {
    let server = Sshd::start("MaxAuthTries 20");
    let other_key = |number: usize| {
        let key = server.path(&format!("other_{number}"));
        let options = ["-q", "-t", "ed25519", "-N", "", "-C", &"c".repeat(1000), "-f"];
        run_checked(std::process::Command::new("ssh-keygen").args(options).arg(&key));
        key
    };
    let keys: Vec<_> = (0..9).map(other_key).chain([server.path("user")]).collect();
    let dir = tempfile::tempdir().expect("a folder");
    let agent = Agent::start(dir.path(), &keys);
    let mut target = server.target();
    for allowed_keys in [None, LoginIdentity::from_public_key(&server.read("user.pub")).map(|key| vec![key])] {
        let socket = Some(agent.socket.clone());
        target.credentials = vec![Credential::Agent { preferred_keys: Vec::new(), socket, allowed_keys }];
        connect(&target).await.expect("logged in");
    }
}

#[tokio::test]
async fn a_server_may_require_both_a_key_and_a_password() {
    let server = Sshd::start("PasswordAuthentication yes\nAuthenticationMethods publickey,password");
    // The server reads the keys as the user.
    std::fs::set_permissions(server.dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("opened");
    let user = User::create("both", "");
    let mut target = server.target();
    target.user.clone_from(&user.name);
    let error = connect(&target).await.expect_err("a password is missing");
    assert!(!error.is_retryable(), "{error}");
    let error = error.to_string();
    assert!(error.contains("private key: accepted") && error.contains("accepts: password"), "{error}");
    target.credentials.push(Credential::Password(Secret::new(PASSWORD)));
    connect(&target).await.expect("both");
}

#[tokio::test]
async fn a_login_that_ends_after_too_many_keys_counts_as_refused() {
    let server = Sshd::start("MaxAuthTries 3");
    let keys: Vec<_> = (0..6).map(|number| server.path(&format!("wrong{number}"))).collect();
    keys.iter().for_each(|key| make_key(key, "ed25519", ""));
    let _agent = Agent::start(server.dir.path(), &keys);
    let mut target = server.target();
    target.credentials =
        vec![Credential::Agent { preferred_keys: Vec::new(), socket: Some(server.path("agent")), allowed_keys: None }];
    let error = connect(&target).await.expect_err("no key fits");
    assert!(error.is_login_or_host_key_refusal() && error.to_string().contains("identities_only"), "{error}");
}

#[tokio::test]
async fn a_bastion_that_leads_nowhere_is_named() {
    let inner = Sshd::start("");
    let (closed, with_shell) =
        (Sshd::start("DisableForwarding yes\nForceCommand /bin/false"), Sshd::start("DisableForwarding yes"));
    let mut target = inner.target();
    target.bastion = Some(Box::new(closed.target()));
    let error = connect(&target).await.expect_err("no way");
    assert!(
        matches!(error, ConnectError::BastionForbidsForwarding { .. }) && !error.is_login_or_host_key_refusal(),
        "{error}"
    );

    // A machine behind a bastion with a shell may still be starting.
    target.bastion = Some(Box::new(with_shell.target()));
    target.port = free_port();
    let error = connect(&target).await.expect_err("nothing listens");
    assert!(matches!(error, ConnectError::BastionCannotReachServer { .. }), "{error}");
}

#[tokio::test]
async fn one_prohibited_address_blocks_no_other() {
    let (allowed, other) = (Sshd::start(""), Sshd::start(""));
    let bastion = Sshd::start(&format!("PermitOpen 127.0.0.1:{}\nForceCommand /bin/false", allowed.port));
    let (hosts, options) = (hosts(), ConnectOptions { timeout: Duration::from_secs(15), retry_until_timeout: false });
    for (server, opens) in [(&other, false), (&allowed, true)] {
        let mut target = server.target();
        target.bastion = Some(Box::new(bastion.target()));
        let connected = hosts.connect(&target, options).await;
        assert_eq!(connected.is_ok(), opens, "{:?}", connected.err());
    }
}

/// An agent such as 1Password's waits for the user's approval before it answers.
#[tokio::test]
async fn a_silent_agent_is_named() {
    let server = Sshd::start("");
    let _agent = std::os::unix::net::UnixListener::bind(server.path("silent")).expect("a socket");
    let mut target = server.target();
    target.credentials =
        vec![Credential::Agent { socket: Some(server.path("silent")), preferred_keys: Vec::new(), allowed_keys: None }];
    let options = ConnectOptions { timeout: Duration::from_secs(5), retry_until_timeout: false };
    let error = hosts().connect(&target, options).await.expect_err("no approval").to_string();
    assert!(error.contains("SSH agent"), "{error}");

    let silent_server = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    target.port = silent_server.local_addr().expect("bound").port();
    let error = hosts().connect(&target, options).await.expect_err("no answer").to_string();
    assert!(error.contains("no answer") && !error.contains("agent"), "{error}");
}

/// The test runs itself again, as a process that can use up its files.
#[tokio::test]
async fn a_lack_of_files_is_named() {
    if std::env::var_os("OUT_OF_FILES_TEST").is_none() {
        let mut test = std::process::Command::new("sh");
        test.args(["-c", r#"ulimit -n 128; exec "$0" a_lack_of_files_is_named"#]).arg(std::env::current_exe().unwrap());
        let ran = test.env("OUT_OF_FILES_TEST", "yes").output().expect("it runs");
        assert!(ran.status.success() && String::from_utf8_lossy(&ran.stdout).contains("1 passed"), "{ran:?}");
        return;
    }
    let server = Sshd::start("");
    let target = server.target();
    for free in 0..6 {
        let mut files: Vec<_> = std::iter::from_fn(|| std::fs::File::open("/dev/null").ok()).collect();
        files.truncate(files.len() - free);
        let error = connect(&target).await.expect_err("too few files");
        drop(files);
        assert!(matches!(error, ConnectError::OutOfFiles { .. }), "{free}: {error}");
    }
}
