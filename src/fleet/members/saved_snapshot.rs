//! Saves a snapshot on a member's server for its download. etcd's read transaction then lasts only as long as the local
//! copy takes, however slow the network is.

use anyhow::{Context as _, Result, ensure};

use super::etcd_client::EtcdClient;
use super::survey::QUERY_TIMEOUT;
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::host::{Download, PRIVILEGE_FUNCTIONS, SEND_FUNCTIONS, Script, ShellFragment};

/// The space that the copy has to leave to etcd.
const RESERVE_MIB: u64 = 512;
const SAVE_AND_SEND_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("saved_snapshot.sh"),
    &[READ_CONFIG_FUNCTIONS, PRIVILEGE_FUNCTIONS, SEND_FUNCTIONS],
);

/// Begins to save and download the snapshot. An error says why the server can't save it.
pub async fn save(etcd_client: &EtcdClient<'_>, cluster: &str, server: &str, db_size: Option<u64>) -> Result<Download> {
    let size_mib = db_size.context("the member did not report the size of its database")?.div_ceil(1 << 20);
    // The database may grow between its status and the snapshot.
    let max_bytes = (size_mib + RESERVE_MIB / 2).saturating_mul(1 << 20);
    let script = Script::new("saving a snapshot")
        .set("cluster", cluster)
        .set("size_mib", size_mib.to_string())
        .set("reserve_mib", RESERVE_MIB.to_string())
        .set("max_bytes", max_bytes.to_string())
        .include(SAVE_AND_SEND_SCRIPT);
    let host = etcd_client.connect_to_server(server, QUERY_TIMEOUT).await?;
    let download = host.download(&script).await?;
    ensure!(download.size() <= max_bytes, "its snapshot has {} bytes, far more than its status said", download.size());
    Ok(download)
}
