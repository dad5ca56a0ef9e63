//! Recovery from quorum loss: the cluster continues from one survivor, as a new cluster. Every step is safe to repeat.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;

use super::cleanup::ServerFailure;
use crate::membership::recovery::{self, ObservedServer, RecoveryDecision, RecoveryRefusal, RecoveryRequest};

/// Performs the steps of a recovery from quorum loss, and makes no decisions. An error says why a step failed on the
/// survivor.
#[async_trait]
pub trait Backend: Sync {
    /// The process that has replayed the survivor's write-ahead log.
    type WalReplayProcess: Send;

    /// Observes all servers that the cluster had.
    async fn observe(&self, desired: &RecoveryRequest) -> BTreeMap<String, ObservedServer>;
    /// Permanently stops the members on these servers, and renames their data. Returns the servers on which that
    /// failed.
    async fn stop_members_and_rename_data(
        &self,
        desired: &RecoveryRequest,
        servers: &BTreeSet<String>,
    ) -> BTreeMap<String, ServerFailure>;
    /// Makes the survivor apply its write-ahead log to its database. After a crash, acknowledged writes may exist only
    /// in the log.
    async fn replay_survivor_wal(&self, desired: &RecoveryRequest) -> Result<Self::WalReplayProcess, String>;
    /// Creates a single-member cluster from the survivor's database, and starts it.
    async fn rebuild_from_survivor(
        &self,
        desired: &RecoveryRequest,
        reader: Self::WalReplayProcess,
    ) -> Result<(), String>;
    async fn wait_until_survivor_leads(&self, desired: &RecoveryRequest) -> Result<(), String>;
}

#[derive(Debug, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "recovery-")]
pub enum RecoveryError {
    /// Safety rules forbid the recovery, for the reasons given for each server. Nothing was changed.
    Refused(BTreeMap<String, Vec<RecoveryRefusal>>),
    /// The members on these servers could not be stopped, and may still be running. The survivor's data was not
    /// touched.
    #[strum(serialize = "not-fenced")]
    StoppingOldMembersFailed(BTreeMap<String, ServerFailure>),
    /// The snapshot of a rollback could not be restored. This attempt stopped no member.
    #[strum(serialize = "snapshot-not-restored")]
    RestoreFailed(String),
    /// A step failed on the survivor, or on the first server of a rollback.
    #[strum(serialize = "survivor-failed")]
    SurvivorStepFailed(String),
}

/// Recovers a cluster from quorum loss. The other members are stopped before the survivor continues, because together
/// with lost servers that come back they could form a quorum of the old cluster.
///
/// # Errors
///
/// [`RecoveryError`]. Another attempt continues where this one stopped.
pub async fn recover<B: Backend>(backend: &B, desired: &RecoveryRequest) -> Result<(), RecoveryError> {
    let others = match recovery::decide_recovery(desired, &backend.observe(desired).await) {
        RecoveryDecision::StopOtherMembersAndRecover(others) => others,
        RecoveryDecision::Refused(reasons) => return Err(RecoveryError::Refused(reasons)),
    };
    let reader = backend
        .replay_survivor_wal(desired)
        .await
        .map_err(RecoveryError::SurvivorStepFailed)?;
    let failed = backend.stop_members_and_rename_data(desired, &others).await;
    if !failed.is_empty() {
        return Err(RecoveryError::StoppingOldMembersFailed(failed));
    }
    backend
        .rebuild_from_survivor(desired, reader)
        .await
        .map_err(RecoveryError::SurvivorStepFailed)?;
    backend
        .wait_until_survivor_leads(desired)
        .await
        .map_err(RecoveryError::SurvivorStepFailed)
}
