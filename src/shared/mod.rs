//! The code that more than one block uses. It uses no block, and no block uses another one.
//!
//! `scripts` has shell functions that the scripts of several blocks include.

pub mod access;
pub mod client_certificate;
pub(crate) mod import;
pub mod k3s;
pub mod linking;
pub mod members;
pub mod model;
pub mod ownership;
pub(crate) mod refusals;
pub mod schema;
pub mod servers;
pub mod snapshot;
pub(crate) mod warnings;

/// The shell functions `whole_line FILE` and `names_another FILE TOKEN`.
pub const TOKEN: &str = include_str!("scripts/token.sh");

/// The shell function `remove_member`, with the functions that it calls. Needs `host::PRIVILEGE` and `host::MOUNTS`.
pub const REMOVE_MEMBER: &str = concat!(
    include_str!("scripts/binaries.sh"),
    include_str!("scripts/tcp_retries.sh"),
    include_str!("../etcd/command.sh"),
    include_str!("../etcd/config/value.sh"),
    include_str!("../etcd/snapshot/name.sh"),
    include_str!("scripts/scheduled_snapshots.sh"),
    include_str!("scripts/put_data_aside.sh"),
    include_str!("scripts/remove_member.sh"),
);

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::host::{ANSWERS, DISK, MOUNTS, PRIVILEGE};

    /// A process of the member's user waits until root has reached the first file. Then it swaps the folder for a link to `/var/lib/other`.
    const ATTACK: &str = r#"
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
        if !etcd_lab::needs::root() || !etcd_lab::needs::program("busybox") {
            return;
        }
        let script = format!("{ANSWERS}{DISK}{PRIVILEGE}{MOUNTS}{REMOVE_MEMBER}{ATTACK}");
        for (step, left) in [
            ("delete_data /var/lib/above/data nobody", ""),
            ("put_data_aside main /var/lib/above/data nobody 1", "data.removed-1\n"),
        ] {
            // If others can write to the folder above, the scripts take another way.
            for mode in ["755", "777"] {
                let mut command = Command::new("unshare");
                command.args(["--mount", "--propagation", "private", "sh", "-euc", &script]);
                let output = command.env("step", step).env("mode", mode).output().expect("it runs");
                let said = String::from_utf8_lossy(&output.stdout);
                assert_eq!(said, format!("{left}3000\n"), "{step}, {mode}: {output:?}");
            }
        }
    }
}
