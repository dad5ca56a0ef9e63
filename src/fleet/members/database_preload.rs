//! Reads large databases into their servers' memory. etcd would fetch one page at a time for a hash, and apply no write
//! meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::etcd_client::EtcdClient;
use super::survey::{QUERY_TIMEOUT, Survey};
use crate::config::model::k3s::DEFAULT_DATA_DIR;
use crate::core::membership::data::hash_coverage::MAX_BYTES_HASHED_TOGETHER;
use crate::core::reconcile::deadline::Deadline;
use crate::etcd::api::{MemberApi, Status};
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::layout::unit_name;
use crate::host::{PRIVILEGE_FUNCTIONS, Script, ShellFragment};

const READ_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("database_preload.sh"), &[READ_CONFIG_FUNCTIONS, PRIVILEGE_FUNCTIONS]);
const READ_LOG_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("log_preload.sh"), &[READ_CONFIG_FUNCTIONS, PRIVILEGE_FUNCTIONS]);
const BLOCK_BYTES: u64 = 64 << 10;
/// Each part counts as progress. A slow disk keeps the first size, and a fast one gets larger parts to save round trips.
const SMALL_PART_BLOCKS: u64 = (64 << 20) / BLOCK_BYTES;
const LARGE_PART_BLOCKS: u64 = (512 << 20) / BLOCK_BYTES;
const FAST_PART_DURATION: Duration = Duration::from_secs(5);
const PART_TIMEOUT: Duration = Duration::from_secs(250);
/// The member reports the size, and could so keep a run busy for ever.
const MAX_READ_DURATION: Duration = Duration::from_secs(30 * 60);

pub fn is_needed(survey: &Survey) -> bool {
    survey.largest_database_size() > Some(MAX_BYTES_HASHED_TOGETHER)
}

/// Reads the databases of the voters beside the member that the survey is for, one server at a time. Of that member,
/// it reads the write-ahead log, which a start replays before the member serves any client.
pub async fn read_peers(etcd_client: &EtcdClient<'_>, survey: &Survey, deadline: &Deadline) {
    if !is_needed(survey) {
        return;
    }
    for (server, _, status) in &survey.healthy_members {
        if !status.is_learner && Some(status.member_id) != survey.member_list.own_id {
            read(etcd_client, server, status, &|| deadline.record_progress()).await;
        }
    }
    let own = survey.healthy_members.iter().find(|(.., status)| Some(status.member_id) == survey.member_list.own_id);
    if let Some((server, ..)) = own.filter(|_| !etcd_client.is_for_k3s()) {
        match Box::pin(read_log(etcd_client, server)).await {
            Ok(()) => deadline.record_progress(),
            Err(error) => tracing::warn!("{server}: the write-ahead log was not read into memory: {error}"),
        }
    }
}

async fn read_log(etcd_client: &EtcdClient<'_>, server: &str) -> anyhow::Result<()> {
    let host = etcd_client.connect_to_server(server, QUERY_TIMEOUT).await?;
    let cluster = etcd_client.topology().cluster_name();
    let script = Script::new("reading the write-ahead log into memory")
        .with_fixed_timeout(PART_TIMEOUT)
        .set("cluster", cluster.as_str())
        .set("unit", unit_name(cluster))
        .include(READ_LOG_SCRIPT);
    host.run_checked(&script).await?;
    Ok(())
}

/// Reads the voters' databases, one server at a time. Returns the servers that should read theirs again right before
/// its hash: while a slow disk is read, the other servers may drop pages that no process has used yet.
pub(super) async fn read_voters(
    etcd_client: &EtcdClient<'_>,
    voters: &[&(String, MemberApi, Status)],
    on_progress: &(dyn Fn() + Sync),
) -> BTreeSet<String> {
    let began_at = Instant::now();
    let mut servers = BTreeSet::new();
    for (server, _, status) in voters {
        if read(etcd_client, server, status, on_progress).await {
            servers.insert(server.clone());
        }
    }
    if began_at.elapsed() < FAST_PART_DURATION { BTreeSet::new() } else { servers }
}

/// Returns whether the whole database was read. A read that fails or is cut short only makes the hash slower, and a
/// hash that then times out has a warning.
pub(super) async fn read(
    etcd_client: &EtcdClient<'_>,
    server: &str,
    status: &Status,
    on_progress: &(dyn Fn() + Sync),
) -> bool {
    tracing::info!("{server}: reading the database into memory");
    let parts = Box::pin(read_parts(etcd_client, server, status.db_size.unwrap_or(0) / BLOCK_BYTES, on_progress));
    let outcome = timeout(MAX_READ_DURATION, parts).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    outcome.inspect_err(|error| tracing::warn!("{server}: the database was not read into memory: {error}")).is_ok()
}

async fn read_parts(
    etcd_client: &EtcdClient<'_>,
    server: &str,
    total_blocks: u64,
    on_progress: &(dyn Fn() + Sync),
) -> anyhow::Result<()> {
    let host = etcd_client.connect_to_server(server, QUERY_TIMEOUT).await?;
    let cluster = etcd_client.topology().cluster_name();
    let k3s_data = if etcd_client.is_for_k3s() { format!("{DEFAULT_DATA_DIR}/server/db/etcd") } else { String::new() };
    let mut first_block = 0;
    let mut part_blocks = SMALL_PART_BLOCKS;
    while first_block < total_blocks {
        let script = Script::new("reading the database into memory")
            .with_fixed_timeout(PART_TIMEOUT)
            .set("cluster", cluster.as_str())
            .set("unit", unit_name(cluster))
            .set("k3s_data", &k3s_data)
            .set("block_bytes", BLOCK_BYTES.to_string())
            .set("first_block", first_block.to_string())
            .set("blocks", part_blocks.min(total_blocks - first_block).to_string())
            .include(READ_SCRIPT);
        let began_at = Instant::now();
        host.run_checked(&script).await?;
        on_progress();
        first_block += part_blocks;
        part_blocks = if began_at.elapsed() < FAST_PART_DURATION { LARGE_PART_BLOCKS } else { SMALL_PART_BLOCKS };
    }
    Ok(())
}
