//! Determines the etcd version of a binary on a server, without root running a file that another user could have put
//! there.

use crate::host::{PRIVILEGE_FUNCTIONS, ShellFragment};

/// The shell functions `version_of`, `version_of_process`, `known_program` and `loose_program`, which identify an etcd
/// binary safely. They need [`PRIVILEGE_FUNCTIONS`].
pub const BINARY_VERSION_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("program.sh"), &[PRIVILEGE_FUNCTIONS]);

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::PRIVILEGE_FUNCTIONS;
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
    use std::os::unix::process::CommandExt as _;
    use std::path::{Path, PathBuf};
    use std::process::{Child, Command};

    struct RemoveDirOnDrop(PathBuf);

    impl Drop for RemoveDirOnDrop {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.0).ok();
        }
    }

    /// Installs a fake etcd in a directory of root's. It prints a version whose patch number is the ID of the user that
    /// ran it. `None` if the test does not run as root.
    fn install_fake_etcd(name: &str) -> Option<(RemoveDirOnDrop, PathBuf)> {
        if !etcd_lab::needs::root_privileges() {
            return None;
        }
        let dir = PathBuf::from(format!("/usr/local/lib/provider-test-{name}-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("made");
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).expect("set");
        let path = dir.join("etcd");
        fs::write(&path, "#!/bin/sh\necho \"etcd Version: 3.6.$(id -u)\"\n").expect("written");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("set");
        Some((RemoveDirOnDrop(dir), path))
    }

    fn run_shell_for_stdout(text: &str, argument: &Path) -> String {
        let script = format!("{PRIVILEGE_FUNCTIONS}{BINARY_VERSION_FUNCTIONS}{text}");
        let ran = Command::new("sh").arg("-euc").arg(script).arg("sh").arg(argument).output();
        let ran = ran.expect("the shell runs");
        assert!(ran.status.success(), "{ran:?}");
        String::from_utf8_lossy(&ran.stdout).trim().to_owned()
    }

    #[test]
    fn a_binary_runs_unprivileged_and_only_if_root_owns_it() {
        let Some((dir, program)) = install_fake_etcd("asked") else {
            return;
        };
        assert_eq!(run_shell_for_stdout("version_of \"$1\"", &program), "3.6.65534");
        fs::write(dir.0.join("etcdctl"), "").expect("written");
        assert_eq!(run_shell_for_stdout("loose_program \"$1\"", &program), "");
        chown(dir.0.join("etcdctl"), Some(65534), None).expect("root may");
        assert!(run_shell_for_stdout("loose_program \"$1\"", &program).contains("/etcdctl nobody:root"));
        let ran = dir.0.join("ran");
        fs::write(&program, format!("#!/bin/sh\n: >{}\necho etcd Version: 3.6.1\n", ran.display())).expect("written");
        fs::set_permissions(&dir.0, fs::Permissions::from_mode(0o777)).expect("set");
        assert_eq!(run_shell_for_stdout("version_of \"$1\"", &program), "");
        assert!(!ran.exists(), "it was run");
    }

    /// The process runs as an unprivileged user, and its file was deleted. Its binary must never run as root.
    #[test]
    fn the_binary_of_a_process_runs_as_that_process_user() {
        let Some((dir, _)) = install_fake_etcd("process") else {
            return;
        };
        for (uid, expected) in [(65534, "65534"), (0, "65534")] {
            let copy = dir.0.join("sh");
            fs::copy("/bin/sh", &copy).expect("copied");
            fs::set_permissions(&copy, fs::Permissions::from_mode(0o755)).expect("set");
            let mut command = Command::new(&copy);
            let mut child: Child = command
                .arg("-c")
                .arg("read -r line")
                .uid(uid)
                .gid(uid)
                .stdin(std::process::Stdio::piped())
                .spawn()
                .expect("it runs");
            fs::remove_file(&copy).expect("removed");
            // The shell that the process runs prints who runs it, in place of a version.
            let text = BINARY_VERSION_FUNCTIONS.text().replace("--version", "-c 'id -u'")
                + "version_said() { cat; }; version_of_process \"$1\"";
            let id = child.id().to_string();
            let response = run_shell_for_stdout(&text, Path::new(&id));
            drop(child.stdin.take());
            child.wait().expect("it ends");
            assert_eq!(response, expected, "uid {uid}");
        }
    }

    /// The binary's leftover processes don't block the script, and its output is bounded.
    #[test]
    fn the_wait_for_a_binary_is_limited() {
        let Some((_folder, program)) = install_fake_etcd("slow") else {
            return;
        };
        fs::write(&program, "#!/bin/sh\necho etcd Version: 3.6.1\nsetsid sleep 30 &\nexec cat /dev/zero\n")
            .expect("written");
        let began = std::time::Instant::now();
        assert_eq!(run_shell_for_stdout("version_of \"$1\"", &program), "3.6.1");
        assert!(began.elapsed() < std::time::Duration::from_secs(15), "{:?}", began.elapsed());
    }

    /// A different file with the same size and modification time counts as a different binary.
    #[test]
    fn a_binary_is_cached_until_its_file_changes() {
        let Some((dir, program)) = install_fake_etcd("known") else {
            return;
        };
        let run = dir.0.join("runs");
        let write = |version: &str| {
            let text = format!("#!/bin/sh\necho x >>{}\necho etcd Version: {version}\n", run.display());
            let age = fs::metadata(&program).and_then(|of| of.modified()).expect("there");
            fs::write(&program, text).expect("written");
            let file = fs::File::options().write(true).open(&program).expect("opened");
            file.set_modified(age).expect("set");
        };
        fs::write(&run, "").expect("written");
        fs::set_permissions(&run, fs::Permissions::from_mode(0o666)).expect("set");
        let cache = dir.0.join("kept");
        let ask = format!("known_program \"$1\" {}; echo \"$version $sum\"", cache.display());
        write("3.6.1");
        let first = run_shell_for_stdout(&ask, &program);
        assert!(first.starts_with("3.6.1 ") && first.len() == "3.6.1 ".len() + 64, "{first}");
        assert_eq!(run_shell_for_stdout(&ask, &program), first);
        assert_eq!(fs::read_to_string(&run).expect("there"), "x\n", "it was run again");
        let changed = |of: &Path| {
            let of = fs::metadata(of).expect("there");
            (of.ctime(), of.ctime_nsec())
        };
        let before = changed(&program);
        while changed(&program) == before {
            write("3.6.2");
        }
        let second = run_shell_for_stdout(&ask, &program);
        assert!(second.starts_with("3.6.2 ") && second[6..] != first[6..], "{second}");
    }

    #[test]
    fn a_deferred_checksum_is_computed_only_for_the_same_file() {
        let Some((dir, program)) = install_fake_etcd("skipped") else {
            return;
        };
        let cache = dir.0.join("cache");
        let ask = |skip: &str| {
            let text = format!("known_program \"$1\" {} {skip}; echo \"$version $sum\"", cache.display());
            run_shell_for_stdout(&text, &program)
        };
        let with_sum =
            |version: &str| format!("{version} {}", &run_shell_for_stdout("sha256sum \"$1\"", &program)[..64]);
        assert_eq!(ask("yes"), "3.6.65534");
        assert_eq!(ask(""), with_sum("3.6.65534"));
        assert_eq!(ask("yes"), with_sum("3.6.65534"));
        fs::write(&program, "#!/bin/sh\necho etcd Version: 3.7.1\n").expect("written");
        assert_eq!(ask("yes"), "3.7.1");
        assert_eq!(ask(""), with_sum("3.7.1"));
    }

    #[test]
    fn an_old_etcd_on_arm64_is_allowed_to_run() {
        let Some((_folder, program)) = install_fake_etcd("arm") else {
            return;
        };
        let text = "#!/bin/sh\n[ \"$ETCD_UNSUPPORTED_ARCH\" = arm64 ] && echo etcd Version: 3.4.23\n";
        fs::write(&program, text).expect("written");
        assert_eq!(run_shell_for_stdout("uname() { echo aarch64; }; version_of \"$1\"", &program), "3.4.23");
    }

    #[test]
    fn only_a_valid_version_is_accepted() {
        for (text, version) in [
            ("etcd Version: 3.5.30\\nGit SHA: x", "3.5.30"),
            ("etcd Version: 3.5.30; rm -rf /", ""),
            ("etcd Version: \\033[2J", ""),
            ("3.5.30", ""),
        ] {
            let text = format!("printf '{text}\n' | version_said");
            assert_eq!(run_shell_for_stdout(&text, Path::new("")), version);
        }
    }
}
