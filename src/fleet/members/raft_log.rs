//! Reads and extends the members' raft logs. [`crate::core::membership::settling`] explains why.
//!
//! The request that lists the alarms serves as an empty entry: it changes no revision, and succeeds during an alarm.

mod snapshots;
pub(crate) mod warnings;
pub(crate) mod wrong_members;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::task::JoinSet;

use super::etcd_client::EtcdClient;
use super::survey::QUERY_TIMEOUT;
use super::voter_majority::is_voter_with_leader;
use crate::core::membership::settling::{ObservedSnapshots, WrongVoters};
use crate::core::reconcile::backend_traits::{LogPosition, RaftLog, SettlingFinding};
use crate::etcd::raft_snapshot;
use crate::fleet::servers::parallel::root_only_one_line_file;
use crate::host::Script;
use snapshots::{Extent, read_snapshots};

/// How long one of many simultaneous entries may take.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct MemberRaftLog<'a>(EtcdClient<'a>);

impl<'a> MemberRaftLog<'a> {
    pub(crate) fn new(etcd_client: &EtcdClient<'a>) -> Self {
        Self(etcd_client.share())
    }

    async fn store_finding(&self, server: &str, finding: &WrongVoters) -> anyhow::Result<()> {
        let path = format!("/etc/etcd/{}/wrong-voters", self.0.cluster.name);
        let file = root_only_one_line_file(path, &serde_json::to_string(finding)?);
        let script = Script::new("noting that the member counts other voters").write_file(&file);
        self.0.connect_to_server(server, QUERY_TIMEOUT).await?.run_checked(&script).await?;
        Ok(())
    }

    async fn record_finding(&self, finding: SettlingFinding) {
        let cluster = &self.0.cluster.name;
        let warning = match finding {
            SettlingFinding::Wrong(findings) => {
                for (server, finding) in &findings {
                    // Without the file, the next apply finds the same again.
                    if let Err(error) = self.store_finding(server, finding).await {
                        tracing::warn!("{server}: {error}");
                    }
                }
                wrong_members::warning(&self.0, findings.into_keys().collect()).await
            }
            SettlingFinding::CountTooHigh { server, count } => warnings::count_too_high(&self.0, &server, count),
            SettlingFinding::Unfinished(servers) => Some(warnings::member_not_settled(cluster, servers)),
        };
        if let Some(warning) = warning {
            self.0.connections.warn_after_change(warning);
        }
    }
}

impl RaftLog for MemberRaftLog<'_> {
    async fn observe_snapshots(&self, servers: &[String]) -> BTreeMap<String, ObservedSnapshots> {
        let outputs = read_snapshots(&self.0, servers, Extent::NewestMetadata).boxed().await.into_iter();
        outputs.filter_map(|(server, output)| Some((server, raft_snapshot::reported_snapshots(&output)?))).collect()
    }

    async fn positions(&self, servers: &[String]) -> BTreeMap<String, LogPosition> {
        let responses = self.0.query_statuses(servers, QUERY_TIMEOUT).boxed().await.into_iter();
        let positions = responses.filter(|(.., status)| status.has_leader()).map(|(server, _, status)| {
            let position = LogPosition {
                cluster_id: status.cluster_id,
                committed_index: status.raft_index,
                applied_index: status.raft_applied_index,
            };
            (server, position)
        });
        positions.collect()
    }

    async fn append_empty_entries(&self, voters: &[String], count: u64) {
        let connect =
            |server| async move { self.0.member_api(server, QUERY_TIMEOUT).await.ok()?.for_bursts().await.ok() };
        let apis = join_all(voters.iter().map(|server| connect(server))).boxed().await;
        let apis: Vec<_> = apis.into_iter().flatten().collect();
        let mut requests = JoinSet::new();
        for (_, api) in (0..count).zip(apis.into_iter().cycle()) {
            requests.spawn(async move { api.alarms(ENTRY_TIMEOUT).await });
        }
        // The log's index shows how many were committed.
        requests.join_all().await;
    }

    async fn append_empty_entry_beside(&self, server: &str) {
        let others = self.0.cluster.servers.keys().filter(|name| *name != server);
        let mut responses: FuturesUnordered<_> =
            others.map(|name| self.0.query_status(name, QUERY_TIMEOUT).boxed()).collect();
        while let Some(response) = responses.next().await {
            if let Ok((api, status)) = response
                && is_voter_with_leader(&status)
            {
                drop(responses);
                let _ = api.alarms(QUERY_TIMEOUT).await;
                return;
            }
        }
    }

    async fn record(&self, finding: SettlingFinding) {
        self.record_finding(finding).boxed().await;
    }
}
