//! Detects a disk that should be mounted but is not. An empty mount point proves nothing about the data on its disk.

use crate::host::ShellFragment;
use crate::host::{ScriptOutput, server_text_sanitizing};

/// Shell functions that detect an unmounted disk: `missing_mount FOLDER`, and `tell_missing_mount FOLDER` and
/// `lacks_mount FOLDER`, whose report [`reported_missing_mount_point`] decodes.
pub const SHELL_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("missing_mount.sh"), &[]);

/// Returns the mount point that a script reported as not mounted, if any.
pub fn reported_missing_mount_point(output: &ScriptOutput) -> Option<String> {
    output.value("unmounted").map(server_text_sanitizing::to_single_line)
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::host::installed_shells_for_tests;

    /// Returns what `missing_mount` prints for `/data/member` in a temporary directory, with these mount points in
    /// fstab and in units.
    fn run_missing_mount(prepare: &str, fstab: &str, unit: &str) -> String {
        let said = installed_shells_for_tests().map(|shell| {
            let folder = tempfile::tempdir().expect("a folder");
            let root = folder.path().canonicalize().expect("it is there").display().to_string();
            std::fs::write(format!("{root}/fstab"), fstab.replace('@', &root)).expect("a file");
            let functions = SHELL_FUNCTIONS.text().replace("/etc/fstab", "fstab");
            let script =
                format!("{functions}mount_units() {{ echo '{unit}'; }}\n{prepare}\nmissing_mount @/data/member");
            let script = script.replace('@', &root);
            let mut command = Command::new(shell[0]);
            let output = command.args(&shell[1..]).args(["-euc", &script]).current_dir(&root).output();
            let output = output.expect("it runs");
            assert!(output.status.success(), "{shell:?}: {output:?}");
            String::from_utf8_lossy(&output.stdout).trim().replace(&root, "@")
        });
        let said: Vec<String> = said.collect();
        assert!(said.iter().all(|one| *one == said[0]), "{said:?}");
        said[0].clone()
    }

    #[test]
    fn a_missing_mount_above_or_below_the_directory_is_found() {
        assert_eq!(run_missing_mount("mkdir data", "LABEL=x @/data/ xfs nofail 0 2\n", ""), "@/data");
        assert_eq!(run_missing_mount("", "LABEL=x\t@/data\txfs\tnoauto\n", ""), "@/data");
        assert_eq!(run_missing_mount("", "", "@/data/member/wal"), "@/data/member/wal");
    }

    #[test]
    fn a_missing_mount_is_found_through_a_symlink() {
        let fstab = "LABEL=x @/a\\040disk xfs nofail\n";
        assert_eq!(run_missing_mount("ln -s 'a disk/etcd/main' data", fstab, ""), "@/a disk");
        assert_eq!(run_missing_mount("ln -s data data", fstab, ""), "");
    }

    #[test]
    fn unrelated_fstab_lines_are_ignored() {
        let fstab = "LABEL=r / ext4 defaults\n#LABEL=x @/data xfs\nLABEL=s none swap sw\n\nLABEL=y @/dat xfs\nLABEL=z @/data/backup xfs\n";
        assert_eq!(run_missing_mount("mkdir data", fstab, ""), "");
        if cfg!(target_os = "linux") {
            assert_eq!(run_missing_mount("ln -s /proc/etcd data", "proc /proc proc defaults\n", ""), "");
        }
    }
}
