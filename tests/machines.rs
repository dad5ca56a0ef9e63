//! What the demo and `tests/run` say on machines that can't run a lab. Scripts on the PATH play such a machine.
#![cfg(target_os = "linux")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

const MAC: &[(&str, &str)] = &[("uname", "echo Darwin")];
const NO_SUDO: &[(&str, &str)] = &[("id", "echo 1000")];
const ORDINARY_CONTAINER: &[(&str, &str)] = &[("id", "echo 0")];
const FAILING: [&str; 8] = ["apt-get", "cargo", "docker", "flock", "podman", "shellcheck", "sudo", "unshare"];

/// Runs a shell command with these programs, and returns its output. Panics unless it has this exit code.
fn run(command: &str, programs: &[(&str, &str)], code: i32) -> String {
    let home = tempfile::tempdir().unwrap();
    for (name, script) in FAILING.map(|name| (name, "exit 1")).iter().chain(programs) {
        let path = home.path().join(name);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let output = Command::new("/bin/sh")
        .args(["-c", &format!("{command} 2>&1")])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .env_clear()
        .env("HOME", home.path())
        .env("PATH", format!("{}:/usr/bin:/bin", home.path().display()))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert!(code == 0 || !home.path().join(".cache").exists(), "it began to work: {text}");
    text
}

#[test]
fn the_demo_names_the_container_before_it_builds() {
    for machine in [MAC, NO_SUDO, ORDINARY_CONTAINER] {
        assert!(run("examples/quickstart/run", machine, 1).contains("run --container"));
        assert!(run("examples/quickstart/run --help", machine, 0).contains("--keep"));
    }
}

#[test]
fn the_demo_refuses_a_missing_or_rootless_engine() {
    let demo = "examples/quickstart/run --container";
    assert!(run(demo, MAC, 1).contains("podman info"));
    for engine in [("docker", "echo '  rootless'"), ("podman", "echo '    rootless: true'")] {
        assert!(run(demo, &[engine], 1).contains("--rootful"));
    }
}

#[test]
fn a_run_without_privileges_lists_what_it_left_out() {
    let passing = [("cargo", "echo 'SKIPPED in one: it needs etcd'"), ("shellcheck", "true")];
    for machine in [NO_SUDO, ORDINARY_CONTAINER] {
        let machine = [machine, &passing].concat();
        let text = run("tests/run", &machine, 0);
        let (_, left_out) = text.split_once("LEFT OUT").expect(&text);
        for part in ["acceptance tests", "promtool", "need etcd", "sudo env"] {
            assert!(left_out.contains(part) && !text.contains("all passed"), "{text}");
        }
        for command in ["CI=true tests/run", "tests/run rolling"] {
            assert!(run(command, &machine, 1).contains("sudo env"));
        }
    }
}

/// `autocrlf=true` is the default of Git for Windows.
#[test]
fn a_clone_has_the_same_bytes_with_autocrlf() {
    let git = |arguments: &[&str]| Command::new("git").current_dir(env!("CARGO_MANIFEST_DIR")).args(arguments).output();
    if !etcd_lab::needs::prerequisite("a clone", git(&["rev-parse"]).is_ok_and(|output| output.status.success())) {
        return;
    }
    let checkouts = ["true", "false"].map(|setting| {
        let directory = tempfile::tempdir().unwrap();
        let (option, prefix) =
            (format!("core.autocrlf={setting}"), format!("--prefix={}/", directory.path().display()));
        assert!(git(&["-c", &option, "checkout-index", "--all", &prefix]).unwrap().status.success());
        directory
    });
    let files = String::from_utf8(git(&["ls-files", "-z"]).unwrap().stdout).unwrap();
    assert!(files.contains("proto/protoc.cmd"));
    for file in files.split_terminator('\0') {
        let [windows, other] = [0, 1].map(|index| fs::read(checkouts[index].path().join(file)).ok());
        assert!(windows == other, "{file}");
    }
}
