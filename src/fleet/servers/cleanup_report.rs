//! Decodes the answers of the two `clear.sh`, which take a cluster of etcd or k3s off a server.

use super::mounted;
use crate::core::reconcile::cleanup::CleanupReport;
use crate::host::{Output, missing_mount, remote_text};

pub fn read(output: &Output) -> CleanupReport {
    CleanupReport {
        runs: output.value("runs").is_some(),
        holds: output.value("holds").map(str::to_owned),
        other: output.value("other").map(str::to_owned),
        anothers: output.value("anothers").map(remote_text::name),
        data_left_at: output.value("kept").map(str::to_owned),
        mounted: mounted::read(output),
        unmounted: missing_mount::read(output),
    }
}
