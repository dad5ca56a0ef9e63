//! Parses what the two `clear.sh` report, which clean up a cluster of etcd or k3s from a server.

use super::mounts;
use crate::core::reconcile::cleanup::CleanupReport;
use crate::host::file_system::missing_mount;
use crate::host::{ScriptOutput, server_text_sanitizing};

pub fn parse_cleanup_report(output: &ScriptOutput) -> CleanupReport {
    CleanupReport {
        blocked_by_running_member: output.value("runs").is_some(),
        blocking_member_data_dir: output.value("holds").map(str::to_owned),
        other_cluster_token: output.value("other").map(Into::into),
        other_servers_member_name: output.value("anothers").map(server_text_sanitizing::sanitize_name),
        untouched_snapshot_dir: output.value("snapshots-left").map(str::to_owned),
        preserved_data_path: output.value("kept").map(str::to_owned),
        earlier_data_dirs: output.values("aside").map(str::to_owned).collect(),
        blocking_mounts: mounts::parse_blocking_mounts(output),
        unmounted_data_mount_point: missing_mount::reported_missing_mount_point(output),
    }
}
