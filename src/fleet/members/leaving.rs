//! The errors and messages of a member's leaving, for both etcd and k3s.

use std::time::Duration;

use super::etcd_client::EtcdClient;
use super::hand_over::hand_over;
use super::list_changes::Unlisted;
use super::survey::Survey;
use super::turn::TurnError;
use crate::config::distribution::Distribution;
use crate::config::refusals::Code;
use crate::config::schema::member::MEMBER;
use crate::config::warnings::Warning;
use crate::core::membership::leaving::LeaveDecision;
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::membership::unmounted_disk;
use crate::core::reconcile::leave::RemoveMemberError;
use crate::core::reconcile::session::Session;
use crate::etcd::api::ApiError;
use crate::fleet::members::claim::Owner;
use crate::fleet::servers::connections::ConnectionError;
use crate::fleet::servers::mounted;
use crate::host::{Output, RunError};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

/// How long a step that ran into the deadline gets to give its own, more exact error.
const OWN_ERROR: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub enum StepError {
    /// The server can't be asked for.
    Connections(ConnectionError),
    /// The cluster's lock could not be taken.
    Turn(TurnError),
    /// Something is mounted in a folder that would be deleted; the text says which.
    Mounted(String),
    /// Nothing is mounted at this mount point, which is for the member's data.
    Unmounted(String),
    /// A disk is mounted at this place inside the data.
    DiskInData(String),
    /// The member list does not show the change.
    Unlisted(Unlisted),
    /// The cluster does not say to which object the member belongs.
    Owner(ApiError),
    Run(RunError),
}

/// The state of a server after its member left.
#[derive(Debug)]
pub enum Departed {
    /// Nothing is left to say.
    Gone,
    /// The server was not reached. `was_last`: the member is still in its member list.
    Unreached { was_last: bool, error: String },
    /// These mounts kept the files from being deleted.
    Mounted(Vec<String>),
    /// The member still runs, because its cluster may stay.
    Runs,
    /// The last member is stopped, and its data stays.
    Rests,
}

impl Departed {
    pub fn unreached(how: &LeaveDecision, error: &ConnectionError) -> Self {
        Self::Unreached {
            was_last: matches!(how, LeaveDecision::StopAndKeepData | LeaveDecision::LeaveRunning),
            error: error.to_string(),
        }
    }

    /// The outcome of a script that deletes files.
    pub fn from_output(output: &Output) -> Self {
        let mounted = mounted::read(output);
        if mounted.is_empty() {
            Self::Gone
        } else {
            Self::Mounted(mounted)
        }
    }
}

impl From<RunError> for StepError {
    fn from(error: RunError) -> Self {
        Self::Run(error)
    }
}

/// Moves the leadership away from a member that leaves. A failure costs an election and nothing more.
pub async fn try_to_hand_over(etcd_client: Option<&EtcdClient<'_>>, survey: &Survey) {
    let Some(etcd_client) = etcd_client else { return };
    if let Err(error) = hand_over(etcd_client, survey).await {
        tracing::debug!(%error, "the leader could not be moved");
    }
}

/// The diagnostics of a delete that left `what` running for another Terraform object. `reached`: whether its server was reachable.
pub fn left_to_successor(what: &str, server: &str, reached: bool) -> Diagnostics {
    tracing::info!(server, "it belongs to a newer Terraform resource, and stays as it is");
    // Only this process or a server that is down can have said so late. An object that this process made is in the state.
    let owner = if reached { Owner::Successor } else { Owner::Another };
    owner.remark(what, server).into_iter().collect()
}

/// Whether the file `object` of a server says that no object has the member there: its delete left it running. `leave_running` in
/// `remove_member.sh` and `k3s/remove.sh` writes that, as one word. So every object takes the member for another one's until it has claimed it.
pub fn was_left_running(object: &str) -> bool {
    object.starts_with("left")
}

/// The object of a member that is imported, as its server has it.
pub fn imported(object: &str) -> Option<TerraformObjectId> {
    TerraformObjectId::parse(object).filter(|_| !was_left_running(object))
}

/// A warning that `what` still runs on `server` since its cluster may stay. None if this process gave it for the cluster before.
pub fn still_runs(session: &Session, what: &str, server: &str, cluster: &str) -> Option<Diagnostic> {
    let first = session.once_per_run.should_report("members still run");
    first.then(|| Warning::MembersStillRun { what, server, cluster }.into())
}

/// The error of a delete.
pub fn failed(kind: Distribution, server: &str, detail: String) -> Diagnostic {
    let summary = match kind {
        Distribution::Etcd => format!("Member {server} can't leave the cluster"),
        Distribution::K3s => format!("k3s server {server} can't leave the cluster"),
    };
    Diagnostic::error(summary, detail).at(MEMBER.server())
}

/// Ends a delete that takes longer than `within`. A script on a server whose disk hangs would otherwise get its own, longer limit. Every step of a
/// delete may be cut off, and the next one continues.
pub async fn in_time(
    kind: Distribution,
    server: &str,
    within: Duration,
    delete: impl Future<Output = Diagnostics>,
) -> Diagnostics {
    tokio::time::timeout(within + OWN_ERROR, delete).await.unwrap_or_else(|_| {
        let detail = format!(
            "The delete did not finish within timeouts.delete ({}). A server accepts connections but does not complete a step, as when its disk \
             hangs. The member may already be out of the cluster. Repair server {server} or power it off, and run the same Terraform command again: a \
             server that is off does not block its removal. If the server is only slow, raise timeouts.delete.",
            humantime::format_duration(within)
        );
        Diagnostics::from(failed(kind, server, detail)).with_default_code(Code::DeleteTimedOut.into())
    })
}

/// The code for the text of [`explain`].
pub fn code(obstacle: &RemoveMemberError<StepError>) -> &'static str {
    match obstacle {
        RemoveMemberError::StepFailed(StepError::Mounted(_) | StepError::DiskInData(_)) => Code::ServerHasMounts.into(),
        RemoveMemberError::StepFailed(StepError::Unmounted(_)) => Code::ServerDiskNotMounted.into(),
        other => other.code(),
    }
}

/// Says why a member did not leave, and what to do.
pub fn explain(obstacle: &RemoveMemberError<StepError>) -> String {
    let turn = |error: &dyn std::fmt::Display| {
        format!("This step changed nothing: {error}. Try again, or raise timeouts.delete.")
    };
    match obstacle {
        RemoveMemberError::Refused(refusal) => format!("This step changed nothing: {refusal}."),
        RemoveMemberError::TurnTimedOut(late) => turn(late),
        RemoveMemberError::Interrupted => ConnectionError::Stopped.to_string(),
        RemoveMemberError::Superseded => {
            "This step changed nothing: the member is owned by a different Terraform resource.".to_owned()
        }
        RemoveMemberError::StepFailed(StepError::Turn(error)) => turn(error),
        RemoveMemberError::StepFailed(StepError::Connections(error)) => error.to_string(),
        RemoveMemberError::StepFailed(StepError::Mounted(detail)) => detail.clone(),
        RemoveMemberError::StepFailed(StepError::DiskInData(point)) => {
            format!(
                "This step changed nothing: {}.",
                crate::core::membership::nested_mount::advice(point)
            )
        }
        RemoveMemberError::StepFailed(StepError::Unmounted(point)) => {
            format!("This step changed nothing: {}.", unmounted_disk::advice(point))
        }
        RemoveMemberError::StepFailed(StepError::Unlisted(unlisted)) => unlisted.removal_error_message(),
        RemoveMemberError::StepFailed(StepError::Owner(error)) => {
            format!(
                "This step changed nothing. The ownership record, which says which Terraform resource owns the member, could not be read from the cluster \
                 ({error}). Apply again."
            )
        }
        RemoveMemberError::StepFailed(StepError::Run(error)) => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_have_one_code_before_and_after_the_removal() {
        let before = code(&RemoveMemberError::StepFailed(StepError::Mounted(String::new())));
        assert_eq!(before, "server-has-mounts");
        assert_eq!(mounted::coded(Diagnostic::error("", "")).code, Some(before));
        assert_eq!(code(&RemoveMemberError::Interrupted), "leaving-interrupted");
    }
}
