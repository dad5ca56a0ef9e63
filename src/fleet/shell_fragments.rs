//! Shell functions for a cluster's files on a server.

use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::snapshot::name;
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::etcd::{etcdctl_wrapper, reconnect};
use crate::host::file_system::faults;
use crate::host::{MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, ShellFragment};

/// The shell functions `whole_line FILE` and `names_another FILE TOKEN`, which read the cluster token in a file and
/// compare it.
pub const CLUSTER_TOKEN_FILE_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("shell_fragments/token.sh"), &[]);
pub const AWAIT_FIRST_START_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("shell_fragments/await_start.sh"), &[HAS_WAL_FUNCTION]);
pub const REPORT_FILE_AS_PROCESS_USER_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("shell_fragments/process_file.sh"), &[PRIVILEGE_FUNCTIONS]);
pub const BINARY_OWNERSHIP_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("shell_fragments/binaries.sh"), &[]);
pub const SCHEDULED_SNAPSHOT_FUNCTIONS: ShellFragment = ShellFragment::functions(
    include_str!("shell_fragments/scheduled_snapshots.sh"),
    &[name::SNAPSHOT_NAME_FUNCTIONS, faults::SHELL_FUNCTIONS],
);
pub const REMOVE_LEADER_TIMER_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("shell_fragments/leader_timer.sh"), &[]);
pub const REPORT_BOOTSTRAP_PERMIT_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("shell_fragments/permit.sh"), &[]);
pub const REPORT_CLIENT_CERT_AND_KEY_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("shell_fragments/lend.sh"), &[]);
pub const CHOSEN_DISK_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("shell_fragments/chosen_disk.sh"), &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS]);
pub const MOVE_DATA_ASIDE_FUNCTION: ShellFragment = ShellFragment::functions(
    include_str!("shell_fragments/put_data_aside.sh"),
    &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, CHOSEN_DISK_FUNCTION],
);
pub const REPORT_REMOVED_DATA_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("shell_fragments/removed_data.sh"), &[]);
pub const TCP_RETRIES_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("shell_fragments/tcp_retries.sh"), &[]);
pub const REMOVE_MEMBER_FUNCTIONS: ShellFragment = ShellFragment::functions(
    include_str!("shell_fragments/remove_member.sh"),
    &[
        MOUNT_FUNCTIONS,
        PRIVILEGE_FUNCTIONS,
        etcdctl_wrapper::WRAPPER_SYMLINK_SHELL_FUNCTIONS,
        READ_CONFIG_FUNCTIONS,
        BINARY_OWNERSHIP_FUNCTIONS,
        MOVE_DATA_ASIDE_FUNCTION,
        SCHEDULED_SNAPSHOT_FUNCTIONS,
        REMOVE_LEADER_TIMER_FUNCTION,
        reconnect::REMOVE_SERVICE_SHELL_FUNCTION,
        TCP_RETRIES_FUNCTIONS,
    ],
);
pub const KEY_FILE_IS_COMPLETE_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("shell_fragments/whole_key.sh"), &[]);
pub const END_MEMBER_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("shell_fragments/end_member.sh"), &[READ_CONFIG_FUNCTIONS]);
pub const START_MEMBER_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("shell_fragments/start.sh"), &[HAS_WAL_FUNCTION, END_MEMBER_FUNCTION]);
pub const REPORT_STOPPED_UNITS_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("shell_fragments/stopped.sh"), &[]);

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::host::{DISK_SYNC_FUNCTIONS, Script, VALUE_REPORTING_SHELL_FUNCTIONS};

    /// A process of the member's user waits until root has reached the first file. Then it swaps the directory for a
    /// symbolic link to `/var/lib/other`.
    const SYMLINK_RACE_SCRIPT: &str = r#"
        mount -t tmpfs -o mode=755 tmpfs /var/lib
        cd /var/lib
        mkdir -p tools other above/data/member/wal
        chmod "$mode" above
        for tool in rm chown chmod find; do ln -s "$(command -v busybox)" "tools/$tool"; done
        for folder in other above/data/member/wal; do (cd "$folder"; seq 3000 | xargs touch); done
        chown -R nobody above/data
        chown -R daemon other
        first=wal/$(ls -f above/data/member/wal | grep -v '^\.' | head -n 1)
        swap="touch ready; while [ -O $first ]; do :; done; mv wal gone && ln -s /var/lib/other wal"
        (cd above/data/member; as_user nobody 60 sh -c "$swap") &
        until [ -e above/data/member/ready ]; do sleep 0.01; done
        (PATH=/var/lib/tools:$PATH; $step) >&2 || echo failed
        wait
        ls above
        find other -type f -user daemon | wc -l"#;

    #[test]
    fn busybox_follows_no_link_that_the_members_user_swaps_in() {
        if !etcd_lab::needs::root_privileges() || !etcd_lab::needs::program("busybox") {
            return;
        }
        let script = format!(
            "{VALUE_REPORTING_SHELL_FUNCTIONS}{DISK_SYNC_FUNCTIONS}{}{SYMLINK_RACE_SCRIPT}",
            Script::new("").include(REMOVE_MEMBER_FUNCTIONS).render_without_shared_functions()
        );
        for (step, left) in [
            ("delete_data /var/lib/above/data nobody", ""),
            ("put_data_aside main /var/lib/above/data nobody 1", "data.removed-1\n"),
        ] {
            // If others can write to the parent directory, the scripts use another method.
            for mode in ["755", "777"] {
                let mut command = Command::new("unshare");
                command.args(["--mount", "--propagation", "private", "sh", "-euc", &script]);
                let output = command.env("step", step).env("mode", mode).output().expect("it runs");
                let reported = String::from_utf8_lossy(&output.stdout);
                assert_eq!(reported, format!("{left}3000\n"), "{step}, {mode}: {output:?}");
            }
        }
    }
}
