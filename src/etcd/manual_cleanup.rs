//! The command with which a user removes, by hand, what this provider installed on a server that it could not reach.
//! The command moves the data aside.
//!
//! It names everything that a server can have, since a state may not know what this one has. A test compares it with
//! the provider's own cleanup.

use super::layout::{Layout, other_default_data_dir};
use super::{reconnect, restore, textfile_metrics};
use crate::host::hosts_file::{self, restore_watcher};
use crate::host::manual_commands;

/// The names of a member's auxiliary units, with `@` for `@<cluster>`. A timer is stopped before its service.
const AUXILIARY_UNIT_PATTERNS: [&str; 11] = [
    "etcd-hosts@.path",
    "etcd-hosts@.service",
    "etcd-leader@.timer",
    "etcd-leader@.service",
    "etcd-look-up@.timer",
    "etcd-look-up@.service",
    "etcd-reconnect@.service",
    "etcd-replaced@.service",
    "etcd-snapshot@.timer",
    "etcd-snapshot@.service",
    "etcd-snapshot-copy@.service",
];
/// The names of the services of SSH links. They are stopped last, since the user may be logged in through one.
const SSH_LINK_UNIT_PATTERNS: [&str; 2] = ["etcd-link*@.service", "etcd-reach-*@.service"];

fn unit_names_for_cluster(patterns: &[&str], cluster: &str) -> Vec<String> {
    patterns.iter().map(|pattern| pattern.replace('@', &format!("@{cluster}"))).collect()
}

/// The part of the cleanup command that removes the SSH links of this name, their keys, and their user if no other
/// links need it.
pub fn ssh_link_removal_command(name: &str) -> String {
    format!(
        "rm -rf --one-file-system /etc/etcd-links/{name}; {}; rmdir /etc/etcd-links 2>/dev/null && userdel etcd-link",
        manual_commands::stop_and_delete_units(&unit_names_for_cluster(&SSH_LINK_UNIT_PATTERNS, name))
    )
}

/// The shell command that removes a member from its server and moves its data aside. Afterward the server can be added
/// to the cluster again.
pub fn cleanup_command(layout: &Layout) -> String {
    manual_commands::steps_to_paste(&cleanup_steps(layout))
}

/// No step uses a variable of another step.
fn cleanup_steps(layout: &Layout) -> Vec<String> {
    let cluster = layout.cluster();
    let files = [
        layout.etc_dir().to_string(),
        layout.unit_file().to_string(),
        format!("/usr/bin/etcdctl-{cluster} /usr/local/bin/etcdctl-{cluster} /opt/bin/etcdctl-{cluster}"),
        restore::snapshot_upload_dir(cluster),
        textfile_metrics::all_files_glob(cluster),
        format!("/etc/sysctl.d/60-etcd-{cluster}.conf"),
    ];
    // The member there may have another data directory than the state knows. The data stays within it, since it may be
    // a disk of its own.
    let data_dir = layout.data_dir().as_str();
    let usual_dirs = [data_dir.to_owned()].into_iter().chain(other_default_data_dir(cluster.as_str(), data_dir));
    let move_data = format!(
        "d=$(grep -s ^data-dir: {} | cut -d '\"' -f 2); for d in ${{d:-{}}}; do [ ! -e $d/member ] || mv -T $d/member $d/member.removed-$(date -u +%Y%m%dT%H%M%SZ); done",
        layout.config_file(),
        Vec::from_iter(usual_dirs).join(" ")
    );
    // Without its files, the server would take its own mark in the snapshot directory for another server's.
    let etc = layout.etc_dir();
    let release_snapshots = format!(
        "m=$(grep -s ^directory= {etc}/scheduled-snapshot | cut -d = -f 2-)/.{cluster}.server; timeout 30 cmp -s {etc}/snapshot-folder $m && rm -f $m"
    );
    let stop_member = manual_commands::stop_and_disable_on_any_init_system(&[
        layout.unit_name(),
        restore_watcher::path_unit_name(cluster),
    ]);
    vec![
        // One line, so that an incomplete paste never moves the data of a running member.
        format!("{stop_member}; {move_data}"),
        manual_commands::stop_and_delete_units(&unit_names_for_cluster(&AUXILIARY_UNIT_PATTERNS, cluster.as_str())),
        release_snapshots,
        format!("rm -rf --one-file-system {}", files.join(" ")),
        format!("userdel {}", layout.system_user_name()),
        reconnect::manual_removal_command(cluster.as_str()),
        hosts_file::manual_removal_command(cluster),
        ssh_link_removal_command(cluster.as_str()),
        format!(
            "({}; {}) 2>/dev/null || true",
            manual_commands::DAEMON_RELOAD,
            manual_commands::reset_failed(&layout.unit_name())
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::topology::ClusterName;

    #[test]
    fn the_guide_has_the_same_command() {
        let guide = include_str!("../../docs/guides/restore.md");
        let command = cleanup_steps(&Layout::new(&ClusterName::parse("main").unwrap(), None).unwrap()).join("; ");
        assert!(guide.replace("\\\n  ", "").replace('\n', "; ").contains(&command), "{command}");
    }

    #[test]
    fn the_command_removes_what_the_providers_cleanup_removes() {
        let removal = [
            include_str!("../fleet/shell_fragments/remove_member.sh"),
            include_str!("../fleet/shell_fragments/scheduled_snapshots.sh"),
            include_str!("../fleet/shell_fragments/tcp_retries.sh"),
            include_str!("reconnect/remove.sh"),
            include_str!("../fleet/ssh_links/forget.sh"),
            include_str!("../host/hosts_file/look_up/forget.sh"),
        ];
        let removal = removal.concat().replace("$links_of", "main").replace("$1", "main");
        let command = cleanup_command(&Layout::new(&ClusterName::parse("main").unwrap(), None).unwrap());
        let words = removal.split(|character: char| character.is_whitespace() || "\";=()".contains(character));
        // Locks in /run, data and snapshots stay. Everything in the cluster's directory is removed with it.
        let stays = [
            "/run/",
            "/var/lib/etcd/",
            "/var/lib/etcd-members/",
            "/var/lib/etcd-snapshots/",
            "/etc/etcd/main/",
            "etcd-link-*",
        ];
        let own = words.filter(|word| (word.starts_with('/') || word.starts_with("etcd-")) && word.contains("main"));
        let own: Vec<&str> = own.filter(|word| !stays.iter().any(|start| word.starts_with(start))).collect();
        let missing: Vec<_> = own.iter().filter(|word| !command.contains(**word)).collect();
        assert!(own.len() > 10 && missing.is_empty(), "{missing:?} of {own:?}");
    }
}
