//! Rollback: abandons a cluster, and starts a new one from a snapshot. Every step is safe to repeat.
//! [`crate::membership::recovery::snapshot_rollback`] has the protocol.

use std::collections::BTreeMap;

use super::cleanup::ServerFailure;
use super::pauses::{PauseCounter, PauseWatch};
use super::quorum_loss_recovery::{RecoveryError, StepError};
use crate::membership::recovery::snapshot_rollback::{
    self, ObservedServers, RestoringMemberStatus, RollbackPlan, RollbackRecordOnServer, RollbackRequest,
};

/// Performs the steps of a rollback to a snapshot, and makes no decisions. An error says why a step failed on the first
/// server of the new cluster.
pub trait Backend: Sync {
    fn observe(&self, rollback: &RollbackRequest) -> impl Future<Output = ObservedServers> + Send;
    /// Uploads the snapshot to the first server of the new cluster.
    fn upload_snapshot(&self, record: &RollbackRecordOnServer) -> impl Future<Output = Result<(), StepError>> + Send;
    /// Restores the snapshot next to the data of the first member, which keeps running.
    fn restore_snapshot(&self, record: &RollbackRecordOnServer) -> impl Future<Output = Result<(), StepError>> + Send;
    /// Writes the rollback's record on the servers, permanently stops their members, and renames their data. Returns
    /// the servers on which that failed.
    fn stop_members_and_rename_data(
        &self,
        plan: &RollbackPlan,
    ) -> impl Future<Output = BTreeMap<String, ServerFailure>> + Send;
    /// Starts the first member with the restored data, and waits until it has a leader.
    fn start_restored_member(
        &self,
        record: &RollbackRecordOnServer,
    ) -> impl Future<Output = Result<(), StepError>> + Send;
    /// Writes the permit that lets the first server bootstrap a single-member cluster from the snapshot.
    fn issue_bootstrap_permit(
        &self,
        record: &RollbackRecordOnServer,
    ) -> impl Future<Output = Result<(), StepError>> + Send;
}

#[derive(Debug)]
pub struct RollbackFailure {
    pub error: RecoveryError,
    /// Whether an earlier attempt had begun to stop the members.
    pub had_begun: bool,
}

/// Rolls a cluster back to a snapshot, and returns the record that was written on its servers.
///
/// # Errors
///
/// [`RollbackFailure`]. Another attempt continues where this one stopped.
pub async fn roll_back_to_snapshot<B: Backend>(
    backend: &B,
    rollback: &RollbackRequest,
    pauses: &PauseCounter,
) -> Result<RollbackRecordOnServer, RollbackFailure> {
    loop {
        let watch = pauses.watch();
        let observed = backend.observe(rollback).await;
        if let Some(outcome) = attempt(backend, rollback, &observed, &watch).await.transpose() {
            return outcome.map_err(|error| RollbackFailure { error, had_begun: observed.has_begun(rollback) });
        }
    }
}

/// Returns `None` if a pause has outdated `observed` before a member was stopped.
async fn attempt<B: Backend>(
    backend: &B,
    rollback: &RollbackRequest,
    observed: &ObservedServers,
    watch: &PauseWatch,
) -> Result<Option<RollbackRecordOnServer>, RecoveryError> {
    let plan = snapshot_rollback::decide_rollback(rollback, observed).map_err(RecoveryError::Refused)?;
    let record = &plan.record;
    if plan.restoring_member_status != RestoringMemberStatus::SnapshotAlreadyRestored {
        backend.upload_snapshot(record).await.map_err(RecoveryError::RestoreFailed)?;
    }
    if plan.restoring_member_status == RestoringMemberStatus::AlreadyInstalled {
        backend.restore_snapshot(record).await.map_err(RecoveryError::RestoreFailed)?;
    }
    if watch.has_paused() {
        return Ok(None);
    }
    let failures = backend.stop_members_and_rename_data(&plan).await;
    if !failures.is_empty() {
        return Err(RecoveryError::StoppingOldMembersFailed(failures));
    }
    match plan.restoring_member_status {
        RestoringMemberStatus::AlreadyInstalled => {
            backend.start_restored_member(record).await.map_err(RecoveryError::SurvivorStepFailed)?
        }
        RestoringMemberStatus::NotYetInstalled => {
            backend.issue_bootstrap_permit(record).await.map_err(RecoveryError::SurvivorStepFailed)?
        }
        // The member's own apply comes next. Only that can repair what keeps it from starting, and it reports a
        // failure.
        RestoringMemberStatus::SnapshotAlreadyRestored => drop(backend.start_restored_member(record).await),
    }
    Ok(Some(plan.record))
}
