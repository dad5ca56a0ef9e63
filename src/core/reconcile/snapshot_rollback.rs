//! Rollback: abandons a cluster, and starts a new one from a snapshot. Every step is safe to repeat.
//! [`crate::membership::recovery::snapshot_rollback`] has the protocol.

use std::collections::BTreeMap;

use super::cleanup::ServerFailure;
use super::pauses::PauseCounter;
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
    /// Restores the snapshot next to the data of the first member, which keeps running, and revokes its short leases.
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
    let mut staged = None;
    // A pause outdates the decision, but not the staged snapshot.
    loop {
        let watch = pauses.watch();
        let observed = backend.observe(rollback).await;
        let failure = |error| RollbackFailure { error, had_begun: observed.has_begun(rollback) };
        let plan = snapshot_rollback::decide_rollback(rollback, &observed, staged.as_ref())
            .map_err(|refusals| failure(RecoveryError::Refused(refusals)))?;
        if plan.needs_staging {
            stage(backend, &plan).await.map_err(|error| failure(RecoveryError::RestoreFailed(error)))?;
            staged = Some(plan.clone());
        }
        if !watch.has_paused() {
            return replace_old_cluster(backend, plan).await.map_err(failure);
        }
    }
}

/// Brings the snapshot to the first server. No member stops yet.
async fn stage<B: Backend>(backend: &B, plan: &RollbackPlan) -> Result<(), StepError> {
    backend.upload_snapshot(&plan.record).await?;
    if plan.restoring_member_status == RestoringMemberStatus::AlreadyInstalled {
        backend.restore_snapshot(&plan.record).await?;
    }
    Ok(())
}

async fn replace_old_cluster<B: Backend>(
    backend: &B,
    plan: RollbackPlan,
) -> Result<RollbackRecordOnServer, RecoveryError> {
    let record = &plan.record;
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
    Ok(plan.record)
}
