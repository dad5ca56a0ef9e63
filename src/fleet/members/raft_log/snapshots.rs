//! Reads the raft snapshots of running members on their servers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use crate::etcd::binary_version::BINARY_VERSION_FUNCTIONS;
use crate::etcd::layout::unit_name;
use crate::etcd::raft_snapshot::{METADATA_BYTES, REPORT_FUNCTION, WHOLE_FILE_BYTES};
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::survey::QUERY_TIMEOUT;
use crate::host::{Script, ScriptOutput, ShellFragment};

const READ_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("snapshots.sh"), &[REPORT_FUNCTION, BINARY_VERSION_FUNCTIONS]);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Twice as many as etcd keeps by default.
const MAX_WHOLE_FILES: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    NewestMetadata,
    /// The whole files, and etcd's version.
    AllFiles,
}

/// Returns the script's output for each of these servers on which it ran.
pub(super) async fn read_snapshots(
    etcd_client: &EtcdClient<'_>,
    servers: &[String],
    extent: Extent,
) -> BTreeMap<String, ScriptOutput> {
    let cluster = etcd_client.topology().cluster_name();
    let (files, bytes) = match extent {
        Extent::NewestMetadata => (1, METADATA_BYTES),
        Extent::AllFiles => (MAX_WHOLE_FILES, WHOLE_FILE_BYTES),
    };
    let script = &Script::new("reading the member's raft snapshots")
        .with_fixed_timeout(READ_TIMEOUT)
        .set("cluster", cluster.as_str())
        .set("unit", unit_name(cluster))
        .set("files", files.to_string())
        .set("bytes", bytes.to_string())
        .set_flag("with_version", extent == Extent::AllFiles)
        .include(READ_SCRIPT);
    let outputs = servers.iter().map(|server| async move {
        let host = etcd_client.connect_to_server(server, QUERY_TIMEOUT).await.ok()?;
        Some((server.clone(), host.run_checked(script).await.ok()?))
    });
    join_all(outputs).await.into_iter().flatten().collect()
}
