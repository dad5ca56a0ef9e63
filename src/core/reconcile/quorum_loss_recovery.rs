//! Recovery from quorum loss: the cluster continues from one survivor, as a new cluster. Every step is safe to repeat.

use std::collections::{BTreeMap, BTreeSet};

use super::backend_traits::Cause;
use super::cleanup::ServerFailure;
use super::pauses::PauseCounter;
use crate::membership::recovery::best_survivor::{CommitIndexes, OtherMembers};
use crate::membership::recovery::{self, ObservedServer, RecoveryDecision, RecoveryRefusal, RecoveryRequest};

/// Performs the steps of a recovery from quorum loss, and makes no decisions. An error says why a step failed on the
/// survivor.
pub trait Backend: Sync {
    /// The process that has replayed the survivor's write-ahead log.
    type WalReplayProcess: Send;

    /// Observes all servers that the cluster had.
    fn observe(&self, request: &RecoveryRequest) -> impl Future<Output = BTreeMap<String, ObservedServer>> + Send;
    /// Permanently stops the members on these servers, and renames their data. Returns the servers on which that
    /// failed.
    fn stop_members_and_rename_data(
        &self,
        request: &RecoveryRequest,
        servers: &BTreeSet<String>,
    ) -> impl Future<Output = BTreeMap<String, ServerFailure>> + Send;
    /// Starts the members on these servers like the survivor, and returns the commit index in the log of each.
    fn start_and_read_commit_indexes(
        &self,
        request: &RecoveryRequest,
        servers: &BTreeSet<String>,
    ) -> impl Future<Output = BTreeMap<String, Result<u64, StepError>>> + Send;
    /// Makes the survivor apply its write-ahead log to its database. After a crash, acknowledged writes may exist only
    /// in the log.
    fn replay_survivor_wal(
        &self,
        request: &RecoveryRequest,
    ) -> impl Future<Output = Result<WalReplay<Self::WalReplayProcess>, StepError>> + Send;
    /// Creates a single-member cluster from the survivor's database, and starts it.
    fn rebuild_from_survivor(
        &self,
        request: &RecoveryRequest,
        replay: Self::WalReplayProcess,
    ) -> impl Future<Output = Result<(), StepError>> + Send;
    fn wait_until_survivor_leads(
        &self,
        request: &RecoveryRequest,
    ) -> impl Future<Output = Result<(), StepError>> + Send;
}

/// A finished replay of the survivor's write-ahead log.
pub struct WalReplay<P> {
    pub process: P,
    /// `None` if an earlier attempt has rebuilt the data, so that nothing was replayed.
    pub commit_index: Option<u64>,
}

/// Why a step of a recovery or a rollback failed on the first server of the new cluster.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error(
        "its member was started to replay its write-ahead log, but does not respond: {0}. `timeouts.update` of the etcd_cluster sets how long to wait"
    )]
    ReplayUnresponsive(Cause),
    #[error(
        "its member is still replaying its write-ahead log: {0}. `timeouts.update` of the etcd_cluster sets how long to wait"
    )]
    ReplayTimedOut(recovery::LogReplayProgress),
    #[error(
        "its member was started with the recovered data, but did not become the leader: {0}. `timeouts.update` of the etcd_cluster sets how long to wait"
    )]
    NotLeader(Cause),
    /// An error of the backend, such as a failed connection or script.
    #[error(transparent)]
    Backend(Cause),
}

impl StepError {
    pub fn backend(cause: impl Into<Cause>) -> Self {
        Self::Backend(cause.into())
    }
}

#[derive(Debug, strum::IntoStaticStr)]
pub enum RecoveryError {
    /// Safety rules forbid the recovery, for the reasons given for each server. No data was moved.
    #[strum(serialize = "recovery-refused")]
    Refused(BTreeMap<String, Vec<RecoveryRefusal>>),
    /// The members on these servers could not be stopped, and may still be running. The survivor's data was not
    /// touched.
    #[strum(serialize = "recovery-not-fenced")]
    StoppingOldMembersFailed(BTreeMap<String, ServerFailure>),
    /// The snapshot of a rollback could not be restored. This attempt stopped no member.
    #[strum(serialize = "recovery-snapshot-not-restored")]
    RestoreFailed(StepError),
    /// A step failed on the survivor, or on the first server of a rollback.
    #[strum(serialize = "recovery-survivor-failed")]
    SurvivorStepFailed(StepError),
}

/// Recovers a cluster from quorum loss. The other members are stopped before the survivor continues, because together
/// with lost servers that come back they could form a quorum of the old cluster.
///
/// # Errors
///
/// [`RecoveryError`]. Another attempt continues where this one stopped.
pub async fn recover<B: Backend>(
    backend: &B,
    request: &RecoveryRequest,
    pauses: &PauseCounter,
) -> Result<(), RecoveryError> {
    let mut finished_replay = None;
    let mut indexes = CommitIndexes::default();
    // A pause outdates the decision, but not the replay or an index.
    let (other_servers, replay) = loop {
        let watch = pauses.watch();
        let servers = backend.observe(request).await;
        let other_servers = match recovery::decide_recovery(request, &servers) {
            RecoveryDecision::StopOtherMembersAndRecover(other_servers) => other_servers,
            RecoveryDecision::Refused(reasons) => return Err(RecoveryError::Refused(reasons)),
        };
        if watch.has_paused() {
            continue;
        }
        indexes.record_statuses(&servers);
        let mut others = OtherMembers::of(request, &servers);
        for (server, result) in backend.start_and_read_commit_indexes(request, &others.to_start(&indexes)).await {
            match result {
                Ok(index) => indexes.record(&server, index),
                Err(error) => others.record_failure(server, error.to_string()),
            }
        }
        if watch.has_paused() {
            continue;
        }
        others.check(&request.survivor, &indexes).map_err(RecoveryError::Refused)?;

        let replay = match finished_replay.take() {
            Some(replay) => replay,
            None => backend.replay_survivor_wal(request).await.map_err(RecoveryError::SurvivorStepFailed)?,
        };
        if let Some(index) = replay.commit_index {
            indexes.record(&request.survivor, index);
        }
        others.check(&request.survivor, &indexes).map_err(RecoveryError::Refused)?;
        if !watch.has_paused() {
            break (other_servers, replay);
        }
        finished_replay = Some(replay);
    };
    let failures = backend.stop_members_and_rename_data(request, &other_servers).await;
    if !failures.is_empty() {
        return Err(RecoveryError::StoppingOldMembersFailed(failures));
    }
    backend.rebuild_from_survivor(request, replay.process).await.map_err(RecoveryError::SurvivorStepFailed)?;
    backend.wait_until_survivor_leads(request).await.map_err(RecoveryError::SurvivorStepFailed)
}

#[cfg(test)]
mod tests;
