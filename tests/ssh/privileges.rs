//! How a user becomes root on a machine that has doas and no sudo. Needs `doas`.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use terraform_provider_etcd::host::Sudo;
use terraform_provider_etcd::host::root_shell::protocol::{ScriptFrame, ScriptStdin, root_shell_command};

/// The output of the root shell under these `rules` for doas, in a mount namespace that hides sudo.
fn root_shell_output(rules: &str) -> Output {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("doas.conf");
    std::fs::write(&file, rules).expect("written");
    let hidden = "for sudo in /usr/bin/sudo /bin/sudo; do [ ! -e $sudo ] || mount --bind /dev/null $sudo; done; \
                  touch /etc/doas.conf; mount --bind \"$0\" /etc/doas.conf; exec setpriv --reuid 65534 --regid 65534 --clear-groups sh -c \"$1\"";
    let mut shell = Command::new("unshare")
        .args(["--mount", "--propagation", "private", "sh", "-euc", hidden])
        .arg(&file)
        .arg(root_shell_command(&Sudo::Enabled { password: None }))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("unshare runs");
    let script = ScriptFrame::new(7).encode("id -u", ScriptStdin::Empty);
    let mut stdin = shell.stdin.take().expect("piped");
    // A shell that ended takes nothing.
    let _ = stdin.write_all(&[b"\n".as_slice(), &script].concat());
    drop(stdin);
    shell.wait_with_output().expect("it ends")
}

#[test]
fn doas_gives_root_where_there_is_no_sudo() {
    let allowed = root_shell_output("permit nopass nobody as root\n");
    let output = String::from_utf8_lossy(&allowed.stdout);
    assert!(output.lines().any(|line| line == "0"), "{allowed:?}");
    for rules in ["permit nobody as root\n", "deny nobody\n"] {
        let refused = root_shell_output(rules);
        let output = String::from_utf8_lossy(&refused.stderr);
        assert!(output.contains("doas: ") && refused.stdout.is_empty(), "{refused:?}");
    }
}
