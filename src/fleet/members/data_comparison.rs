//! Reads the revisions and hashes by which [`crate::core::membership::data::consistency`] compares the voters' data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;

use super::database_preload;
use super::etcd_client::EtcdClient;
use super::survey::{QUERY_TIMEOUT, Survey};
use super::voter_majority::is_voter_with_leader;
use super::warnings;
use crate::config::distribution_wording::Distribution;
use crate::core::membership::data::consistency::{
    AppliedIndexAndRevision, ClusterUnderDataComparison, DataDivergence, KeyValueHash, TRUSTED_MEMBER_VARIABLE,
    VoterDataSample, find_divergence,
};
use crate::core::membership::data::hash_coverage::{HashGap, MAX_BYTES_HASHED_TOGETHER, uncompared_voters};
use crate::core::reconcile::deadline::Deadline;
use crate::etcd::api::{ApiError, MemberApi, Status};

/// How long a member may take to hash its database.
const HASH_TIMEOUT: Duration = Duration::from_secs(45);

/// A server's name, with its member's API and status.
pub type RespondingMember = (String, MemberApi, Status);

pub fn progress_from_status(status: &Status) -> AppliedIndexAndRevision {
    AppliedIndexAndRevision { applied_index: status.raft_applied_index, revision: status.revision }
}

fn cluster_info_for_comparison(
    cluster: &str,
    distribution: Distribution,
    voter_count: usize,
) -> ClusterUnderDataComparison {
    let trusted = std::env::var(TRUSTED_MEMBER_VARIABLE).unwrap_or_default();
    let trusted = trusted.trim().split_once('/').filter(|(name, _)| *name == cluster);
    ClusterUnderDataComparison {
        name: cluster.to_owned(),
        is_k3s: matches!(distribution, Distribution::K3s),
        voter_count,
        server_with_trusted_data: trusted.map(|(_, server)| server.to_owned()),
    }
}

/// Reads each voter's revision linearizably, which must show every write that any member had applied before. Returns a
/// sample for each voter, which notes a revision that is too low, and the set of all revisions.
async fn read_linearizable_revisions(voters: &[&RespondingMember]) -> (Vec<VoterDataSample>, BTreeSet<i64>) {
    let highest_reported = voters.iter().map(|(.., status)| status.revision).max().unwrap_or(0);
    let read = join_all(voters.iter().map(|(_, api, _)| api.revision(QUERY_TIMEOUT))).await;
    let pairs = || voters.iter().zip(&read).map(|(voter, read)| (*voter, read.as_ref().ok().copied()));
    let samples = pairs().map(|((server, _, status), read)| VoterDataSample {
        member_id: status.member_id,
        server: server.clone(),
        stale_read_revision: read.filter(|revision| *revision < highest_reported),
        hash: None,
    });
    let revisions = pairs().map(|((.., status), read)| read.unwrap_or(status.revision));
    (samples.collect(), revisions.collect())
}

/// One comparison of the voters' hashes, which may take several readings.
struct HashComparison<'a> {
    etcd_client: &'a EtcdClient<'a>,
    voters: &'a [&'a RespondingMember],
    is_large: bool,
    servers_to_read_again: BTreeSet<String>,
    on_progress: &'a (dyn Fn() + Sync),
    /// The last reading, by server. It lacks a member that refused the call, or went down.
    hashes: BTreeMap<String, Result<KeyValueHash, HashGap>>,
}

impl HashComparison<'_> {
    /// Hashes each voter up to `revision`, and returns the revisions that they had meanwhile.
    async fn hash_all(&mut self, revision: i64) -> BTreeSet<i64> {
        // Such a member may still be paused by its first hash.
        self.hashes.retain(|_, hash| *hash == Err(HashGap::TimedOut));
        let mut voters = self.voters.to_vec();
        voters.retain(|(server, ..)| !self.hashes.contains_key(server));
        let mut current_revisions = BTreeSet::new();
        for group in voters.chunks(if self.is_large { 1 } else { self.voters.len() }) {
            for (server, _, status) in group {
                if self.servers_to_read_again.remove(server) {
                    database_preload::read(self.etcd_client, server, status, self.on_progress).await;
                }
            }
            let responses = join_all(group.iter().map(|(_, api, _)| api.hash_kv(revision, HASH_TIMEOUT))).await;
            (self.on_progress)();
            for ((server, _, status), response) in group.iter().zip(responses) {
                let hash = match response {
                    Ok(hash) => {
                        current_revisions.insert(hash.current_revision);
                        Ok(KeyValueHash {
                            etcd_version: status.version.clone(),
                            compact_revision: hash.compact_revision,
                            value: hash.hash,
                        })
                    }
                    Err(ApiError::Timeout { .. }) => Err(HashGap::TimedOut),
                    Err(error) if error.is_revision_compacted() => Err(HashGap::Compacted),
                    Err(_) => continue,
                };
                self.hashes.insert(server.clone(), hash);
            }
        }
        current_revisions
    }

    async fn is_compacted_at(&self, revision: i64) -> bool {
        let (_, api, _) = self.voters[0];
        let previous = api.get_key_entry("health", revision.saturating_sub(1), QUERY_TIMEOUT).await;
        previous.is_err_and(|error| error.is_revision_compacted())
    }

    async fn read_samples(&mut self) -> Vec<VoterDataSample> {
        let lowest = |revisions: &BTreeSet<i64>| revisions.first().copied().unwrap_or(0);
        let (mut samples, revisions) = read_linearizable_revisions(self.voters).await;
        // A quiet cluster may be compacted at its current revision. etcd returns the hash for that number from a cache,
        // and not at all after a restart. For revision 0 it reads its database. Any write spoils that reading, so for
        // a large database it is worth a round trip to ask.
        let hashes_current = revisions.len() == 1 && (!self.is_large || self.is_compacted_at(lowest(&revisions)).await);
        let current_revisions = self.hash_all(if hashes_current { 0 } else { lowest(&revisions) }).await;
        if hashes_current && current_revisions.len() > 1 {
            // A write came between the responses.
            let (_, revisions) = read_linearizable_revisions(self.voters).await;
            self.hash_all(lowest(&revisions)).await;
        }
        for sample in &mut samples {
            sample.hash = self.hashes.get(&sample.server).cloned().and_then(Result::ok);
        }
        samples
    }

    /// A difference counts only if a second reading shows one too, since a compaction may run during the first. A
    /// reading that a compaction has spoiled is repeated once.
    async fn run(&mut self, cluster: &ClusterUnderDataComparison) -> Option<DataDivergence> {
        let mut has_differed = false;
        let mut has_repeated = false;
        loop {
            let divergence = find_divergence(cluster.clone(), &self.read_samples().await);
            let is_spoiled = uncompared_voters(&self.hashes).values().any(|gap| *gap == HashGap::Compacted);
            if divergence.is_some() && !has_differed {
                has_differed = true;
            } else if divergence.is_none() && is_spoiled && !has_repeated {
                has_repeated = true;
            } else {
                return divergence;
            }
        }
    }
}

/// Compares the voters' revisions and hashes, and warns of those that it had to leave out.
async fn compare_hashes(
    etcd_client: &EtcdClient<'_>,
    voters: &[&RespondingMember],
    voter_count: usize,
    on_progress: &(dyn Fn() + Sync),
) -> Option<DataDivergence> {
    if voters.len() < 2 {
        return None;
    }
    let began = tokio::time::Instant::now();
    let is_large = voters.iter().any(|(.., status)| status.db_size > Some(MAX_BYTES_HASHED_TOGETHER));
    let servers_to_read_again =
        if is_large { database_preload::read_voters(etcd_client, voters, on_progress).await } else { BTreeSet::new() };
    let distribution = if etcd_client.is_for_k3s() { Distribution::K3s } else { Distribution::Etcd };
    let cluster = cluster_info_for_comparison(&etcd_client.cluster.name, distribution, voter_count);
    let mut comparison =
        HashComparison { etcd_client, voters, is_large, servers_to_read_again, on_progress, hashes: BTreeMap::new() };
    let divergence = comparison.run(&cluster).await;
    let millis = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    tracing::debug!(millis, "compared the members' data");

    let gaps = uncompared_voters(&comparison.hashes);
    if !gaps.is_empty() {
        let warning = warnings::data_not_compared(&cluster.name, gaps, distribution);
        etcd_client.connections.warn_after_change(warning);
    }
    divergence
}

/// Compares the revisions and hashes of a survey's voters.
pub async fn compare_surveyed_voters(
    etcd_client: &EtcdClient<'_>,
    survey: &Survey,
    deadline: &Deadline,
) -> Option<DataDivergence> {
    let voters: Vec<&RespondingMember> =
        survey.healthy_members.iter().filter(|(.., status)| is_voter_with_leader(status)).collect();
    let voter_count = survey.voter_servers_for_fallback_lock.voter_count;
    Box::pin(compare_hashes(etcd_client, &voters, voter_count, &|| deadline.record_progress())).await
}

/// Compares the revisions and hashes of the voters among these members.
pub async fn compare_responding_voters(
    etcd_client: &EtcdClient<'_>,
    responses: &[RespondingMember],
    on_progress: &(dyn Fn() + Sync),
) -> Option<DataDivergence> {
    let server_count = etcd_client.topology().servers().len();
    Box::pin(compare_hashes(etcd_client, &voters_with_same_leader(responses), server_count, on_progress)).await
}

/// The voters that report the same leader as the first one. The other part of a split cluster is left out, since it has
/// its own warning.
fn voters_with_same_leader(responses: &[RespondingMember]) -> Vec<&RespondingMember> {
    let mut voters: Vec<&RespondingMember> =
        responses.iter().filter(|(.., status)| is_voter_with_leader(status)).collect();
    let leader = voters.first().map(|(.., status)| status.leader_id);
    voters.retain(|(.., status)| Some(status.leader_id) == leader);
    voters
}

/// Compares only the voters' revisions, and makes no query if their statuses have the same revision. `server_count` is the
/// size of the cluster.
pub async fn compare_revisions_only(
    responses: &[RespondingMember],
    cluster: &str,
    distribution: Distribution,
    server_count: usize,
) -> Option<DataDivergence> {
    let voters = voters_with_same_leader(responses);
    let revisions: BTreeSet<i64> = voters.iter().map(|(.., status)| status.revision).collect();
    if revisions.len() < 2 {
        return None;
    }
    find_divergence(
        cluster_info_for_comparison(cluster, distribution, server_count),
        &read_linearizable_revisions(&voters).await.0,
    )
}

/// Queries the members on these servers for fresh statuses, and compares their revisions as [`compare_revisions_only`]
/// does.
pub async fn query_and_compare_revisions(
    etcd_client: &EtcdClient<'_>,
    servers: &[String],
    cluster: &str,
    distribution: Distribution,
) -> Option<DataDivergence> {
    let responses = etcd_client.query_statuses(servers, QUERY_TIMEOUT).await;
    compare_revisions_only(&responses, cluster, distribution, servers.len()).await
}
