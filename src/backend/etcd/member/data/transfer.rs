//! The transfer of the leader's database to a member that joins, or that was away for long.

use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::host::{Host, Script, ShellFragment};

const TRANSFER_PROGRESS_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("transfer.sh"), &[READ_CONFIG_FUNCTIONS]);

/// Returns how many bytes of the leader's database the member has received, or `None` if no transfer is running.
pub(crate) async fn received_database_bytes(host: &Host, cluster: &str) -> Option<u64> {
    let script = Script::new("looking for a transfer of the database")
        .set("cluster", cluster)
        .include(TRANSFER_PROGRESS_SCRIPT);
    host.run_checked(&script).await.ok()?.value("arrived")?.parse().ok()
}
