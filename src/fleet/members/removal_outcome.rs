//! The outcomes, errors and messages of a member's removal, for both etcd and k3s.

use std::future::Future;
use std::time::Duration;

use super::cluster_turn::ClusterTurnError;
use super::etcd_client::EtcdClient;
use super::leader_transfer::transfer_leadership;
use super::member_list_changes::{self, UnconfirmedMemberListChange};
use super::survey::Survey;
use crate::config::distribution_wording::Distribution;
use crate::config::schema::member::MEMBER;
use crate::config::warnings;
use crate::core::membership::data::unmounted_disk;
use crate::core::membership::leaving::LeaveDecision;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::core::reconcile::member_removal::RemoveMemberError;
use crate::etcd::api::ApiError;
use crate::fleet::members::ownership_claim::MemberOwner;
use crate::fleet::servers::connections::ConnectionError;
use crate::fleet::servers::mounts;
use crate::host::{RunError, ScriptOutput};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

/// How long after the deadline a step may still return its own, more exact error.
const DEADLINE_GRACE_PERIOD: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub enum RemovalStepError {
    /// No connection to the server can be attempted, such as with an invalid SSH configuration.
    SshConnectionFailed(ConnectionError),
    /// The cluster's lock could not be taken.
    ClusterLockNotAcquired(ClusterTurnError),
    /// A file system is mounted in a directory that would be deleted; the text names it.
    MountBlocksDeletion(String),
    /// Nothing is mounted at this mount point, which is for the member's data.
    DataDiskUnmounted(String),
    /// A disk is mounted at this path inside the member's data.
    MountPointInsideData(String),
    /// The member list does not show the removal.
    RemovalNotConfirmed(UnconfirmedMemberListChange),
    /// The member's ownership claim could not be read from the cluster.
    OwnerLookupFailed(ApiError),
    ScriptFailed(RunError),
}

/// The state of a server after the delete of its member.
#[derive(Debug)]
pub enum RemovalOutcome {
    /// The member was removed, and there is nothing to report.
    Removed,
    /// The server was not reached. `is_still_in_member_list` is true if the member was not removed from the cluster's
    /// member list either.
    ServerUnreachable { is_still_in_member_list: bool, error: String },
    /// The member's files were not deleted, because of file systems at these mount points.
    FileDeletionBlockedByMounts(Vec<String>),
    /// The member has left its cluster, and its files stay on a failed disk. The text is the error.
    LeftOnFailedDisk(String),
    /// The member still runs, because its cluster may stay.
    LeftRunning,
    /// The last member is stopped, and its data stays.
    LastMemberStoppedWithDataKept,
}

impl RemovalOutcome {
    pub fn server_unreachable(decision: &LeaveDecision, error: &ConnectionError) -> Self {
        Self::ServerUnreachable {
            is_still_in_member_list: matches!(
                decision,
                LeaveDecision::StopAndKeepData | LeaveDecision::LeaveRunningForClusterDelete
            ),
            error: error.to_string(),
        }
    }

    /// The outcome of the script that deletes a member's files, from what it reported.
    pub fn from_output(output: &ScriptOutput) -> Self {
        let mounted = mounts::parse_blocking_mounts(output);
        if mounted.is_empty() { Self::Removed } else { Self::FileDeletionBlockedByMounts(mounted) }
    }
}

impl From<RunError> for RemovalStepError {
    fn from(error: RunError) -> Self {
        Self::ScriptFailed(error)
    }
}

/// Moves the leadership away from a member that leaves. A failure costs an election and nothing more.
pub async fn try_to_transfer_leadership(etcd_client: Option<&EtcdClient<'_>>, survey: &Survey) {
    let Some(etcd_client) = etcd_client else { return };
    if let Err(error) = transfer_leadership(etcd_client, survey).await {
        tracing::debug!(%error, "the leader could not be moved");
    }
}

/// The diagnostics of a delete that left `member_noun` running for another Terraform object. `reached`: whether its server was
/// reachable.
pub fn warnings_if_left_for_newer_owner(member_noun: &str, server: &str, reached: bool) -> Diagnostics {
    tracing::info!(server, "it belongs to a newer Terraform resource, and stays as it is");
    // At this late point, only this process or a server that is down can have named a successor. An object that this
    // process created is in the state.
    let owner = if reached { MemberOwner::NewerObjectInThisRun } else { MemberOwner::OtherTerraformObject };
    owner.left_running_warning(member_noun, server).into_iter().collect()
}

/// Whether the content of a server's claim file, `claim`, means that no Terraform object owns the member, because its
/// delete left it running. `leave_running` in `remove_member.sh` and `k3s/remove.sh` writes that, as a single token. So
/// every object treats the member as another's until it has claimed it.
pub fn claim_says_left_running(claim: &str) -> bool {
    claim.starts_with("left")
}

/// The Terraform object ID for an imported member, from the content of its server's claim file. `None` if no object
/// owns the member.
pub fn object_id_for_import(claim: &str) -> Option<TerraformObjectId> {
    TerraformObjectId::parse(claim).filter(|_| !claim_says_left_running(claim))
}

/// A warning that `what` still runs on `server`, since its cluster may stay. `None` if this run already gave it for the
/// cluster.
pub fn still_running_warning(
    session: &ClusterSession,
    member_noun: &str,
    server: &str,
    cluster: &str,
) -> Option<Diagnostic> {
    let is_first = session.once_per_run.mark_reported_if_first_in_run("members still run");
    is_first.then(|| warnings::members_still_run(member_noun, server, cluster))
}

/// The error diagnostic for a failed delete of the member on `server`.
pub fn delete_error(distribution: Distribution, server: &str, detail: String) -> Diagnostic {
    let summary = match distribution {
        Distribution::Etcd => format!("Member {server} can't leave the cluster"),
        Distribution::K3s => format!("k3s server {server} can't leave the cluster"),
    };
    Diagnostic::error(summary, detail).at(MEMBER.server())
}

/// Runs a delete, and fails it once it exceeds its timeout. A script on a server whose disk hangs would otherwise get
/// its own, longer limit. Every step of a delete is safe to interrupt, and the next delete continues.
pub async fn with_delete_timeout(
    distribution: Distribution,
    server: &str,
    time_limit: Duration,
    delete: impl Future<Output = Diagnostics>,
) -> Diagnostics {
    tokio::time::timeout(time_limit + DEADLINE_GRACE_PERIOD, delete).await.unwrap_or_else(|_| {
        let detail = format!(
            "The delete did not finish within timeouts.delete ({}). A server accepts connections but does not complete a step, as when its disk \
             hangs. The member may already be out of the cluster. Repair server {server} or power it off, and run the same Terraform command again: a \
             server that is off does not block its removal. If the server is only slow, raise timeouts.delete.",
            humantime::format_duration(time_limit)
        );
        Diagnostics::from(delete_error(distribution, server, detail)).with_default_code("delete-timed-out")
    })
}

fn failed_disk_message(error: &dyn std::fmt::Display) -> String {
    format!(
        "{error}\n\nThe server's disk is read-only or has failed, so its service could start again, and its data and keys remain. Power the server \
         off, and run the same Terraform command again. Or repair the disk first. See \"A read-only or failed disk\" in the guide \"Troubleshooting\"."
    )
}

/// The error of a cluster's delete for a server whose disk has failed.
pub fn failed_disk_error(server: &str, error: &str) -> Diagnostic {
    Diagnostic::refusal(
        "server-disk-failed",
        format!("Server {server} could not be cleaned up"),
        failed_disk_message(&error),
    )
}

/// The diagnostic code for the message of [`error_message`].
pub fn error_code(error: &RemoveMemberError<RemovalStepError>) -> &'static str {
    match error {
        RemoveMemberError::StepFailed(
            RemovalStepError::MountBlocksDeletion(_) | RemovalStepError::MountPointInsideData(_),
        ) => "server-has-mounts",
        RemoveMemberError::StepFailed(RemovalStepError::DataDiskUnmounted(_)) => "server-disk-not-mounted",
        RemoveMemberError::StepFailed(RemovalStepError::ScriptFailed(error)) if error.is_disk_failure() => {
            "server-disk-failed"
        }
        other => other.code(),
    }
}

/// The message that explains why a member was not removed, and what to do.
pub fn error_message(error: &RemoveMemberError<RemovalStepError>) -> String {
    let retry_message = |error: &dyn std::fmt::Display| {
        format!("This step changed nothing: {error}. Try again, or raise timeouts.delete.")
    };
    match error {
        RemoveMemberError::Refused(refusal) => format!("This step changed nothing: {refusal}."),
        RemoveMemberError::TimedOutWaitingForTurn(timeout) => retry_message(timeout),
        RemoveMemberError::Interrupted => ConnectionError::Interrupted.to_string(),
        RemoveMemberError::OwnedByNewerTerraformObject => {
            "This step changed nothing: the member is owned by a different Terraform resource.".to_owned()
        }
        RemoveMemberError::StepFailed(RemovalStepError::ClusterLockNotAcquired(error)) => retry_message(error),
        RemoveMemberError::StepFailed(RemovalStepError::SshConnectionFailed(error)) => error.to_string(),
        RemoveMemberError::StepFailed(RemovalStepError::MountBlocksDeletion(detail)) => detail.clone(),
        RemoveMemberError::StepFailed(RemovalStepError::MountPointInsideData(mount_point)) => {
            format!(
                "This step changed nothing: {}.",
                crate::core::membership::data::inner_mount::mount_inside_data_advice(mount_point)
            )
        }
        RemoveMemberError::StepFailed(RemovalStepError::DataDiskUnmounted(mount_point)) => {
            format!("This step changed nothing: {}.", unmounted_disk::unmounted_disk_advice(mount_point))
        }
        RemoveMemberError::StepFailed(RemovalStepError::RemovalNotConfirmed(unconfirmed)) => {
            member_list_changes::removal_error_message(unconfirmed)
        }
        RemoveMemberError::StepFailed(RemovalStepError::OwnerLookupFailed(error)) => {
            format!(
                "This step changed nothing. The ownership record, which says which Terraform resource owns the member, could not be read from the cluster \
                 ({error}). That read needs a quorum: if the cluster has just lost it, bring it back. Then apply again."
            )
        }
        RemoveMemberError::StepFailed(RemovalStepError::ScriptFailed(error)) if error.is_disk_failure() => {
            failed_disk_message(error)
        }
        RemoveMemberError::StepFailed(RemovalStepError::ScriptFailed(error)) => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_have_one_code_before_and_after_the_removal() {
        let before = error_code(&RemoveMemberError::StepFailed(RemovalStepError::MountBlocksDeletion(String::new())));
        assert_eq!(before, "server-has-mounts");
        assert_eq!(mounts::with_blocking_mounts_error_code(Diagnostic::error("", "")).code, Some(before));
        assert_eq!(error_code(&RemoveMemberError::Interrupted), "leaving-interrupted");
    }
}
