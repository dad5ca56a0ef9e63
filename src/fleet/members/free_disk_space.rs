//! Measures the free disk space for a member's database.

use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::host::{Host, Script, ScriptOutput, ShellFragment};

pub(crate) const MEASURE_FREE_SPACE_SCRIPT: ShellFragment = ShellFragment::commands(include_str!("room.sh"), &[]);

/// The free space in bytes on the file system of the member's data directory. `None` if the server does not report it.
pub async fn free_bytes_on_data_disk(host: &Host, cluster: &str) -> Option<u64> {
    let script = Script::new("measuring the free space")
        .set("cluster", cluster)
        .include(READ_CONFIG_FUNCTIONS)
        .line(r#"locate_data "$cluster""#)
        .include(MEASURE_FREE_SPACE_SCRIPT);
    reported_bytes(&host.run_checked(&script).await.ok()?, "free")
}

/// The space in bytes that a new member would have in `data_dir`. With `deletes_data`, that includes the old member's.
pub async fn room_for_new_member(host: &Host, data_dir: &str, deletes_data: bool) -> Option<u64> {
    let mut script = Script::new("measuring the free space").set("data", data_dir).include(MEASURE_FREE_SPACE_SCRIPT);
    if deletes_data {
        script = script.line(r#"tell used "$(du -sk "$data/member" | cut -f 1)""#);
    }
    let output = host.run_checked(&script).await.ok()?;
    let freed = if deletes_data { reported_bytes(&output, "used")? } else { 0 };
    reported_bytes(&output, "free")?.checked_add(freed)
}

pub(crate) fn reported_bytes(output: &ScriptOutput, key: &str) -> Option<u64> {
    let kibibytes: u64 = output.value(key)?.parse().ok()?;
    kibibytes.checked_mul(1024)
}
