//! sudo that records what its commands read and write.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use terraform_provider_etcd::host::root_shell::protocol::{ScriptFrame, ScriptStdin, root_shell_command};
use terraform_provider_etcd::host::{BecomeRootError, RunError, Script, Secret, SshTarget, Sudo};

use crate::sshd::{PASSWORD, Sshd, User, run_checked};
use crate::{connect, run_line};

fn target(server: &Sshd, user: &User, password: &str) -> SshTarget {
    let mut target = server.target();
    target.user.clone_from(&user.name);
    target.sudo = Sudo::Enabled { password: Some(Secret::from(password)) };
    target
}

/// The text of all files below `directory`.
fn recordings(directory: &Path) -> String {
    let mut text = String::new();
    for path in std::fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path()) {
        if path.is_dir() {
            text += &recordings(&path);
        } else {
            text += &String::from_utf8_lossy(&std::fs::read(&path).expect("readable"));
            text.push('\n');
        }
    }
    text
}

#[tokio::test]
async fn no_recording_has_the_password() {
    let server = Sshd::start("");
    for (name, rule, setting) in [
        ("usual", "ALL", "timestamp_timeout=5"),
        ("nopasswd", "NOPASSWD: ALL", "timestamp_timeout=5"),
        ("global", "ALL", "timestamp_type=global"),
        ("always", "ALL", "timestamp_timeout=0"),
    ] {
        let logs = tempfile::tempdir().expect("a folder");
        let record = format!("log_input, iolog_flush, !compress_io, iolog_dir={}", logs.path().display());
        let user = User::create(name, &format!("USER ALL=(ALL) {rule}\nDefaults:USER {setting}, {record}\n"));
        // The second login finds the timestamp of the first.
        for _ in 0..2 {
            let host = connect(&target(&server, &user, PASSWORD)).await.expect("connected");
            assert_eq!(run_line(&host, "id -u").await, "0", "{name}");
        }
        let recorded = recordings(logs.path());
        assert!(
            recorded.lines().any(|line| line.starts_with("terraform-provider-etcd-frame ")),
            "{name}: sudo has recorded no frame"
        );
        assert!(!recorded.contains(PASSWORD), "{name}: sudo has recorded the password");
    }
}

/// Gives the user a home, and bash as login shell, which reads this `.bashrc` for a command over SSH.
fn server_with_bashrc(user: &User, text: &str) -> (Sshd, tempfile::TempDir) {
    let home = tempfile::tempdir().expect("a folder");
    std::fs::write(home.path().join(".bashrc"), text).expect("written");
    let script = r#"usermod -s /bin/bash "$1" && chown -R "$1" "$2""#;
    run_checked(Command::new("sh").args(["-c", script, "sh", &user.name]).arg(home.path()));
    (Sshd::start(&format!("SetEnv HOME={}", home.path().display())), home)
}

#[tokio::test]
async fn a_traced_login_gets_root_and_records_no_password() {
    for (name, rule) in [("traced", "ALL"), ("tracednp", "NOPASSWD: ALL")] {
        let logs = tempfile::tempdir().expect("a folder");
        let record = format!("log_input, iolog_flush, !compress_io, iolog_dir={}", logs.path().display());
        let user = User::create(name, &format!("USER ALL=(ALL) {rule}\nDefaults:USER {record}\n"));
        let (server, _home) = server_with_bashrc(&user, "set -x");
        let host = connect(&target(&server, &user, PASSWORD)).await.expect("connected");
        assert_eq!(run_line(&host, "id -u").await, "0", "{name}");
        let recorded = recordings(logs.path());
        assert!(recorded.contains("terraform-provider-etcd-frame ") && !recorded.contains(PASSWORD), "{name}");
    }
}

#[tokio::test]
async fn a_wrapper_of_sudo_may_print_half_a_line_and_wait() {
    let user = User::create("wrapped", "USER ALL=(ALL) ALL\nDefaults:USER timestamp_timeout=0\n");
    let wrapper = r#"printf "Checking... " >&2; sleep 3; exec /usr/bin/sudo "$@""#;
    let (server, _home) = server_with_bashrc(
        &user,
        &format!("mkdir -p ~/bin; echo '#!/bin/sh\n{wrapper}' >~/bin/sudo; chmod +x ~/bin/sudo; PATH=~/bin:$PATH\n"),
    );
    let host = connect(&target(&server, &user, PASSWORD)).await.expect("connected");
    assert_eq!(run_line(&host, "id -u").await, "0");

    let host = connect(&target(&server, &user, "mistyped")).await.expect("connected");
    let error = host.run(&Script::new("who").line("id")).await.expect_err("a wrong password").to_string();
    assert!(error.contains("did not accept the password") && error.contains("faillock"), "{error}");
}

#[tokio::test]
async fn a_user_with_some_commands_is_told_to_allow_all() {
    let server = Sshd::start("");
    let user = User::create("limited", "USER ALL=(ALL) /usr/bin/id\n");
    let host = connect(&target(&server, &user, PASSWORD)).await.expect("connected");
    let error = host.run(&Script::new("who").line("id")).await.expect_err("no root shell").to_string();
    assert!(error.contains("only some commands") && error.contains("`ALL`"), "{error}");
    assert!(!error.contains("NOPASSWD") && !error.contains("noexec") && !error.contains("tpe:"), "{error}");
}

/// A PAM service whose module asks with its own words, and counts each password that it gets. Removed when dropped.
struct OwnPrompt {
    service: String,
    directory: tempfile::TempDir,
}

impl OwnPrompt {
    fn create(name: &str) -> Self {
        let directory = tempfile::tempdir().expect("a folder");
        let service = format!("etcdtest-{name}-{}", std::process::id());
        let tries = directory.path().join("tries");
        // pam_stress asks "STRESS Password: ", and leaves the answer for pam_unix.
        let stack = format!(
            "auth optional pam_stress.so\nauth [success=done default=ignore] pam_unix.so use_first_pass nodelay\n\
             auth optional pam_exec.so quiet expose_authtok log={} /bin/cat\nauth requisite pam_deny.so\n\
             account required pam_permit.so\nsession required pam_permit.so\n",
            tries.display()
        );
        std::fs::write(format!("/etc/pam.d/{service}"), stack).expect("written");
        Self { service, directory }
    }
}

impl Drop for OwnPrompt {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(format!("/etc/pam.d/{}", self.service));
    }
}

#[tokio::test]
async fn a_module_with_its_own_prompt_gets_the_password_once() {
    let server = Sshd::start("");
    for (name, setting) in [("ours", "passprompt_override"), ("theirs", "!passprompt_override")] {
        let pam = OwnPrompt::create(name);
        let defaults = format!("{setting}, timestamp_timeout=0, pam_service={}", pam.service);
        let user = User::create(name, &format!("USER ALL=(ALL) ALL\nDefaults:USER {defaults}\n"));
        let host = connect(&target(&server, &user, PASSWORD)).await.expect("connected");
        assert_eq!(run_line(&host, "id -u").await, "0", "{name}");

        let host = connect(&target(&server, &user, "mistyped")).await.expect("connected");
        let result = host.run(&Script::new("who").line("id")).await;
        let is_wrong = matches!(&result, Err(RunError::BecomeRoot { source: BecomeRootError::SudoPasswordWrong, .. }));
        assert!(is_wrong, "{name}: {result:?}");
        let tries = std::fs::read_to_string(pam.directory.path().join("tries")).expect("a failed try");
        assert_eq!(tries.matches("mistyped").count(), 1, "{name}: {tries}");
    }
}

/// The reader is slow, so that sudo's buffers are full when the sender has written its last byte.
#[test]
fn a_download_is_whole_if_sudo_records_the_output() {
    const SIZE: usize = 1 << 20;
    let directory = tempfile::tempdir().expect("a folder");
    let record = format!("log_output, iolog_dir={}", directory.path().join("logs").display());
    let user = User::create("output", &format!("USER ALL=(ALL) NOPASSWD: ALL\nDefaults:USER {record}\n"));
    let file = directory.path().join("file");
    std::fs::write(&file, vec![0; SIZE]).expect("written");
    let script = format!(
        "tell() {{ :; }}; stall_seconds=120 writer=none\n{}\nexec 7<{}; send_file {SIZE}",
        include_str!("../../src/host/connection/send.sh"),
        file.display()
    );
    let mut shell = Command::new("setpriv")
        .args(["--reuid", &user.name, "--regid", &user.name, "--clear-groups", "sh", "-c"])
        .arg(root_shell_command(&Sudo::Enabled { password: None }))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("setpriv runs");
    let (mut stdin, mut stdout) = (shell.stdin.take().expect("piped"), shell.stdout.take().expect("piped"));
    let frame = ScriptFrame::new(7).encode(&script, ScriptStdin::RemainingChannelInput);
    stdin.write_all(&[&frame[..], b"plain\n"].concat()).expect("sent");

    let mut received = 0;
    let mut chunk = [0; 16 << 10];
    while received < SIZE {
        let count = stdout.read(&mut chunk).expect("readable");
        assert!(count > 0, "the output ended after {received} of {SIZE} bytes");
        received += chunk[..count].iter().filter(|byte| **byte == 0).count();
        std::thread::sleep(Duration::from_millis(30));
    }
    drop(stdin);
    assert!(shell.wait().expect("the sender ends with its input").success());
}
