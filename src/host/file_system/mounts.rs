//! Finds mounts below directories, and deletes without crossing them.

use crate::host::ShellFragment;

/// Shell functions that find mounts and delete without crossing them: `mounts`, `decode`, `nothing_mounted_below`,
/// `delete_trees`, `close_folders`. They need [`crate::host::VALUE_REPORTING_SHELL_FUNCTIONS`], which every script has.
pub const MOUNT_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("../mounts.sh"), &[]);

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::{DISK_SYNC_FUNCTIONS, VALUE_REPORTING_SHELL_FUNCTIONS, installed_shells_for_tests};
    use std::process::{Command, Output};

    /// Runs the shell text in a private mount namespace, once in each installed shell. Runs nothing without root.
    fn run_in_each_shell(text: &str) -> Vec<Output> {
        if !etcd_lab::needs::root_privileges() {
            return Vec::new();
        }
        let run = |shell: &[&str]| {
            let folder = tempfile::tempdir().expect("a folder");
            let mut command = Command::new("unshare");
            command.args(["--mount", "--propagation", "private"]).args(shell);
            command
                .args([
                    "-euc",
                    &format!(
                        "cd \"$1\"\n{VALUE_REPORTING_SHELL_FUNCTIONS}{DISK_SYNC_FUNCTIONS}{MOUNT_FUNCTIONS}{text}"
                    ),
                    "sh",
                ])
                .arg(folder.path());
            command.output().expect("it runs")
        };
        installed_shells_for_tests().map(run).collect()
    }

    fn stdout_of_success(output: &Output) -> String {
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// The kernel escapes special characters in mount points, and the functions must decode them.
    #[test]
    fn odd_names_of_mount_points_are_read() {
        if !etcd_lab::needs::program("mount") {
            return;
        }
        let text = "
            mkdir -p 'tree/a 1' 'tree/a\\040' tree/plain other 'tree 2/x'
            odd=$(printf 'tree/line\\nend\\t0401.'); odd=${odd%.}; mkdir \"$odd\"
            for point in 'tree/a 1' 'tree/a\\040' \"$odd\" tree/plain other 'tree 2/x'; do mount -t tmpfs tmpfs \"$point\"; done
            ln -s tree link
            mounts below link 'tree 2' tree/plain nothing/there | while IFS= read -r point; do decode \"$point\"; printf '<%s>' \"${decoded#\"$PWD\"/}\"; done
            mounts at tree/plain; mounts at link
            nothing_mounted_below other; if nothing_mounted_below link; then echo wrong; fi";
        for output in run_in_each_shell(text) {
            let said = stdout_of_success(&output);
            assert!(said.starts_with("<tree/plain><tree/line\nend\t0401><tree/a\\040><tree/a 1><tree 2/x>"), "{said}");
            assert_eq!(said.matches("mounted[]").count(), 4, "{said}");
            assert!(said.contains("/tree/plain\n") && !said.contains("wrong"), "{said}");
        }
    }

    /// A bind mount of the same file system is no other device: `--one-file-system` alone would go through it.
    #[test]
    fn nothing_is_deleted_through_a_mount() {
        if !etcd_lab::needs::program("mount") {
            return;
        }
        let text = "
            mkdir -p volume tree/deep/point gone/x disk/lost+found; echo kept >volume/file; touch tree/file
            mount --bind volume tree/deep/point
            ( delete_trees gone tree 2>said ) || echo refused; grep -q 'Nothing was deleted' said
            cat volume/file; ls gone tree
            umount tree/deep/point; delete_trees gone tree nothing/there; ls -d gone tree 2>/dev/null || true
            mount -t tmpfs tmpfs disk; mkdir -p disk/lost+found disk/a/b; touch disk/.c; delete_trees disk; ls -A disk";
        for output in run_in_each_shell(text) {
            assert_eq!(stdout_of_success(&output), "refused\nkept\ngone:\nx\n\ntree:\ndeep\nfile\nlost+found\n");
        }
    }
}
