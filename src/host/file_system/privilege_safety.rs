//! Keeps root from running or touching files that other users could have planted.

use crate::host::ShellFragment;

/// Shell functions that drop root's privileges, check who can write to a path, and take locks: `without_root`,
/// `as_owner`, `others_write`, `alone_on`.
pub const PRIVILEGE_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("../privilege.sh"), &[]);

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::installed_shells_for_tests;
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
    use std::path::{Path, PathBuf};
    use std::process::{Command, Output};

    fn run_with_privilege_functions(shell: &[&str], text: &str, arguments: &[&Path]) -> Output {
        let mut command = Command::new(shell[0]);
        command.args(&shell[1..]).arg("-euc").arg(format!("{PRIVILEGE_FUNCTIONS}{text}")).arg("sh");
        command.args(arguments).output().expect("the shell runs")
    }

    fn stdout_of_success(output: &Output) -> String {
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// A test directory whose parents only root can write to, unlike those of a temporary directory.
    struct DirWithRootOnlyParents(PathBuf);

    impl DirWithRootOnlyParents {
        fn new(name: &str) -> Option<Self> {
            if !etcd_lab::needs::root_privileges() {
                return None;
            }
            let path = PathBuf::from(format!("/usr/local/lib/provider-test-{name}-{}", std::process::id()));
            fs::create_dir_all(path.join("a/b")).expect("made");
            fs::write(path.join("a/b/program"), "#!/bin/sh\nid -u\n").expect("written");
            for each in ["a", "a/b", "a/b/program"] {
                fs::set_permissions(path.join(each), fs::Permissions::from_mode(0o755)).expect("set");
            }
            Some(Self(path))
        }

        fn join(&self, below: &str) -> PathBuf {
            self.0.join(below)
        }
    }

    impl Drop for DirWithRootOnlyParents {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.0).ok();
        }
    }

    #[test]
    fn the_first_path_that_others_can_write_is_named() {
        let Some(rooted) = DirWithRootOnlyParents::new("path") else {
            return;
        };
        let program = rooted.join("a/b/program");
        let loose = |path: &Path| {
            let answers = installed_shells_for_tests()
                .map(|shell| stdout_of_success(&run_with_privilege_functions(shell, "others_write \"$1\"", &[path])));
            let answers: Vec<String> = answers.collect();
            assert!(answers.iter().all(|answer| *answer == answers[0]), "{answers:?}");
            answers[0].clone()
        };
        let mode = |below: &str, mode: u32| {
            fs::set_permissions(rooted.join(below), fs::Permissions::from_mode(mode)).expect("set");
        };
        assert_eq!(loose(&program), "");
        for (below, bits, usual) in [("a", 0o775, 0o755), ("a/b", 0o777, 0o755), ("a/b/program", 0o757, 0o755)] {
            mode(below, bits);
            assert_eq!(loose(&program), format!("{} root:root {bits:o}", rooted.join(below).display()));
            mode(below, usual);
        }
        for below in ["a", "a/b", "a/b/program"] {
            chown(rooted.join(below), Some(65534), None).expect("root may");
            assert_eq!(loose(&program), format!("{} nobody:root 755", rooted.join(below).display()));
            chown(rooted.join(below), Some(0), None).expect("root may");
        }
        // Links count as what they lead to, and as the folders that they are in.
        symlink("b/../b/program", rooted.join("a/relative")).expect("made");
        symlink(rooted.join("a/relative"), rooted.join("link")).expect("made");
        assert_eq!(loose(&rooted.join("link")), "");
        mode("a/b", 0o777);
        assert_eq!(loose(&rooted.join("link")), format!("{} root:root 777", rooted.join("a/b").display()));
        mode("a/b", 0o755);
        symlink("/tmp/elsewhere", rooted.join("out")).expect("made");
        assert_eq!(loose(&rooted.join("out")), "/tmp root:root 1777");
        symlink("loop", rooted.join("loop")).expect("made");
        assert!(loose(&rooted.join("loop")).contains("/loop root:root"));
        // Behind a link `..` leads elsewhere.
        fs::create_dir_all(rooted.join("deep/er")).expect("made");
        fs::write(rooted.join("deep/x"), "").expect("written");
        fs::write(rooted.join("x"), "").expect("written");
        mode("deep/x", 0o777);
        symlink("deep/er", rooted.join("aside")).expect("made");
        let odd = rooted.join("aside/../x");
        assert_eq!(loose(&odd), format!("{} root:root 777", rooted.join("deep/x").display()));
        assert_eq!(loose(&rooted.join("a//./b/../b/program")), "");
        symlink("b\n/program", rooted.join("a/line")).expect("made");
        assert_ne!(loose(&rooted.join("a/line")), "");
        // A path that does not exist yet is judged by its parent folders.
        assert_eq!(loose(&rooted.join("a/none/at/all")), "");
        mode("a", 0o777);
        assert_eq!(loose(&rooted.join("a/none/at/all")), format!("{} root:root 777", rooted.join("a").display()));
        mode("a", 0o755);
        // Where it can't be told it is not root's.
        let blind = PRIVILEGE_FUNCTIONS.text().replace("find \"$@\"", "no-such-find \"$@\"");
        let ran =
            Command::new("sh").arg("-euc").arg(format!("{blind}others_write \"$1\"")).arg("sh").arg(&program).output();
        assert!(stdout_of_success(&ran.expect("it runs")).contains("can't be looked at"));
    }

    #[test]
    fn commands_of_another_user_do_not_run_as_root() {
        if DirWithRootOnlyParents::new("user").is_none() {
            return;
        }
        for shell in installed_shells_for_tests() {
            let answer = |text: &str| stdout_of_success(&run_with_privilege_functions(shell, text, &[]));
            assert_eq!(answer("as_user nobody 5 sh -c 'id -u; id -g; id -G'"), "65534\n65534\n65534", "{shell:?}");
            assert_eq!(answer("without_root 65534 65534 4,5 5 id -G"), "65534 4 5", "{shell:?}");
            let text = "as_user nobody 5 cat /etc/shadow 2>/dev/null && echo read; as_user nobody 5 grep NoNewPrivs: /proc/self/status | cut -f 2";
            assert_eq!(answer(text), "1", "{shell:?}");
            assert_eq!(answer("as_user nobody 1 sleep 20 || echo ended"), "ended", "{shell:?}");
            // Never as root, also where that is what is asked for.
            for none in ["0 0 ''", "'' '' ''", "root root ''", "65534x 1 ''"] {
                assert_eq!(
                    answer(&format!("without_root {none} 5 id -u 2>/dev/null || echo refused")),
                    "refused",
                    "{none}"
                );
            }
            assert_eq!(answer("as_user root 5 id -u 2>/dev/null || echo refused"), "refused", "{shell:?}");
            assert_eq!(answer("as_user no-such-user 5 id -u 2>/dev/null || echo refused"), "refused", "{shell:?}");
            // It has nothing of the lock, nor of root's environment.
            let text = "exec 9>/dev/null; SECRET=1; export SECRET; as_user nobody 5 sh -c 'ls /proc/self/fd | grep -c 9; env | grep -c SECRET'";
            assert_eq!(answer(&format!("{text} || true")), "0\n0", "{shell:?}");
        }
    }

    #[test]
    fn running_as_a_process_user_never_runs_as_root() {
        use std::os::unix::process::CommandExt as _;
        if !etcd_lab::needs::root_privileges() {
            return;
        }
        for (uid, answer) in [(65534, "65534"), (0, "refused")] {
            let mut command = Command::new("sleep");
            let mut child = command.arg("60").uid(uid).gid(uid).spawn().expect("it runs");
            let text = format!("as_process {} 5 id -u 2>/dev/null || echo refused", child.id());
            assert_eq!(stdout_of_success(&run_with_privilege_functions(&["sh"], &text, &[])), answer);
            child.kill().expect("it ends");
            child.wait().expect("it ended");
        }
        // One whose real user is another than the one as which it may act, as that of a program like su.
        let mut command = Command::new("python3");
        command.args(["-c", "import os; os.setresuid(65534, 0, 0); print(1, flush=True); input()"]);
        let pipes = command.stdin(std::process::Stdio::piped()).stdout(std::process::Stdio::piped());
        if !etcd_lab::needs::program("python3") {
            return;
        }
        let mut child = pipes.spawn().expect("it starts");
        let mut ready = [0; 1];
        std::io::Read::read_exact(child.stdout.as_mut().expect("piped"), &mut ready).expect("it says so");
        let text = format!("as_process {} 5 id -u 2>/dev/null || echo refused", child.id());
        assert_eq!(stdout_of_success(&run_with_privilege_functions(&["sh"], &text, &[])), "refused");
        drop(child.stdin.take());
        child.wait().expect("it ends");
    }

    #[test]
    fn a_lock_is_owned_by_root_and_times_out() {
        let folder = tempfile::tempdir().expect("a folder");
        let text = "umask 022; locks=$1; alone_on main 1; ( exec 9>&-; alone_on main 1 ) 2>&1 || echo \"code $?\"; exec 9>&-; alone_on main 1; echo held";
        for shell in installed_shells_for_tests() {
            let said = stdout_of_success(&run_with_privilege_functions(shell, text, &[folder.path()]));
            assert!(
                said.starts_with("another Terraform run has held a lock on this server for 1 s"),
                "{shell:?}: {said}"
            );
            assert!(said.ends_with("code 75\nheld"), "{shell:?}: {said}");
            let lock = folder.path().join("terraform-provider-etcd.main.lock");
            let mode = fs::metadata(lock).expect("there").permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
    }
}
