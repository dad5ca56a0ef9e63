//! Parses what the two `clear.sh` report, which clean up a cluster of etcd or k3s from a server.

use super::mounts;
use crate::core::reconcile::cleanup::CleanupReport;
use crate::host::{Output, missing_mount, remote_text};

pub fn parse_cleanup_report(output: &Output) -> CleanupReport {
    CleanupReport {
        member_is_running: output.value("runs").is_some(),
        retained_data_dir: output.value("holds").map(str::to_owned),
        other_cluster_token: output.value("other").map(str::to_owned),
        other_member_name: output.value("anothers").map(remote_text::sanitize_name),
        kept_data_dir: output.value("kept").map(str::to_owned),
        blocking_mounts: mounts::parse_blocking_mounts(output),
        missing_mount: missing_mount::parse(output),
    }
}
