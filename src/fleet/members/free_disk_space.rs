//! Measures the free disk space for a member's database.

use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::host::{Host, Script, ShellFragment};

const MEASURE_FREE_SPACE_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("room.sh"), &[READ_CONFIG_FUNCTIONS]);

/// The free space in bytes on the file system of the member's data directory. `None` if the server does not report it.
pub async fn free_bytes_on_data_disk(host: &Host, cluster: &str) -> Option<u64> {
    let script = Script::new("measuring the free space")
        .set("cluster", cluster)
        .include(MEASURE_FREE_SPACE_SCRIPT);
    let kibibytes: u64 = host.run_checked(&script).await.ok()?.value("free")?.parse().ok()?;
    kibibytes.checked_mul(1024)
}
