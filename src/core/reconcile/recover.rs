//! A cluster that lost its quorum continues from one survivor, as a new cluster. Every step is safe to repeat.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;

use super::cleanup::ServerFailure;
use crate::core::membership::recovery::{self, ObservedServer, RecoveryDecision, RecoveryRefusal, RecoveryRequest};

/// Performs the steps. It decides nothing. An error says why a step failed on the survivor.
#[async_trait]
pub trait Backend: Sync {
    /// The process that has read the survivor's log.
    type LogReplayProcess: Send;

    /// Observes all servers that the cluster had.
    async fn observe(&self, wanted: &RecoveryRequest) -> BTreeMap<String, ObservedServer>;
    /// Stops these members for good, and renames their data. Returns the servers on which that failed.
    async fn fence(&self, wanted: &RecoveryRequest, servers: &BTreeSet<String>) -> BTreeMap<String, ServerFailure>;
    /// Has the survivor apply its log to its database. After a crash, acknowledged writes may be in the log alone.
    async fn replay_survivor_log(&self, wanted: &RecoveryRequest) -> Result<Self::LogReplayProcess, String>;
    /// Makes a cluster of one from the survivor's database, and starts it.
    async fn rebuild_from_survivor(
        &self,
        wanted: &RecoveryRequest,
        reader: Self::LogReplayProcess,
    ) -> Result<(), String>;
    /// Waits until the survivor is the leader.
    async fn wait_until_survivor_leads(&self, wanted: &RecoveryRequest) -> Result<(), String>;
}

#[derive(Debug, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "recovery-")]
pub enum RecoveryError {
    /// Rules forbid it. This step changed nothing.
    Refused(BTreeMap<String, Vec<RecoveryRefusal>>),
    /// These members may still run. The survivor's data was not touched.
    #[strum(serialize = "not-fenced")]
    FencingFailed(BTreeMap<String, ServerFailure>),
    /// The snapshot of a rollback could not be restored. No member was stopped.
    #[strum(serialize = "snapshot-not-restored")]
    RestoreFailed(String),
    /// A step failed on the survivor, or on the first server of a rollback.
    #[strum(serialize = "survivor-failed")]
    SurvivorStepFailed(String),
}

/// Recovers a cluster. The other members stop before the survivor goes on: with lost servers that come back, they could make a quorum of the old cluster.
///
/// # Errors
/// [`RecoveryError`]; another try continues from there.
pub async fn recover<B: Backend>(backend: &B, wanted: &RecoveryRequest) -> Result<(), RecoveryError> {
    let others = match recovery::decide_recovery(wanted, &backend.observe(wanted).await) {
        RecoveryDecision::Proceed(others) => others,
        RecoveryDecision::Refused(reasons) => return Err(RecoveryError::Refused(reasons)),
    };
    let reader = backend
        .replay_survivor_log(wanted)
        .await
        .map_err(RecoveryError::SurvivorStepFailed)?;
    let failed = backend.fence(wanted, &others).await;
    if !failed.is_empty() {
        return Err(RecoveryError::FencingFailed(failed));
    }
    backend
        .rebuild_from_survivor(wanted, reader)
        .await
        .map_err(RecoveryError::SurvivorStepFailed)?;
    backend
        .wait_until_survivor_leads(wanted)
        .await
        .map_err(RecoveryError::SurvivorStepFailed)
}
