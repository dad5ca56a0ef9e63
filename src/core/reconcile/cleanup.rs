//! Cleanup: removes a cluster's files from its servers.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster_change_turn::TimedOutWaitingForTurn;
use crate::membership::cluster_token::ClusterTokenBuf;

/// Observes the servers that Terraform's state lists for a cluster, and removes the cluster's files from them.
pub trait CleanupBackend: Sync {
    /// Whether the cluster was bootstrapped. Returns `None` if the reachable servers don't show it either way.
    fn is_bootstrapped(&self) -> impl Future<Output = Option<bool>> + Send;
    /// Removes the cluster's files from these servers, and returns the result for each, by server name. `policy` says
    /// how to treat a member that is still on a server.
    fn remove_cluster_files(
        &self,
        servers: &BTreeSet<String>,
        policy: LeftoverMemberPolicy,
    ) -> impl Future<Output = BTreeMap<String, Result<CleanupReport, ServerFailure>>> + Send;
}

/// Why a step failed on one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFailure {
    pub cause: FailureCause,
    /// The reason for the failure, as shown to the user.
    pub message: String,
}

/// Whether a step failed before, during or after the connection to its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureCause {
    /// The server was unreachable, so nothing was done on it.
    Unreachable,
    /// The connection was lost during the step, so it is unknown whether the step took effect.
    ConnectionLost,
    /// The step failed on a server that was reachable, or the provider can't connect to any server at all.
    StepFailed,
    /// The step failed because a file system is read-only, or gives I/O errors.
    DiskFailed,
}

impl FailureCause {
    /// Whether the server was unreachable, or the connection to it was lost.
    pub(super) fn is_connection_failure(self) -> bool {
        matches!(self, Self::Unreachable | Self::ConnectionLost)
    }
}

/// How a cleanup treats a member that is still on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeftoverMemberPolicy {
    /// Leave the server unchanged if its member is running or has data, because that member belongs to a bootstrapped
    /// cluster that continues to exist.
    RefuseIfRunningOrHasData,
    /// Leave the server unchanged if its member is running and a Terraform object owns it, because that member belongs
    /// to a bootstrapped cluster.
    RefuseIfRunningAndManaged,
    /// Stop the member, and move its data aside.
    StopAndMoveDataAside,
}

/// What the cleanup of one server did, and what it left in place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CleanupReport {
    /// Whether the cleanup left the server unchanged because a member of the cluster is running on it.
    pub blocked_by_running_member: bool,
    /// The location of a member's data, if the cleanup left the server unchanged because of that data.
    pub blocking_member_data_dir: Option<String>,
    /// The token of another cluster with the same name that is on the server. The cleanup did not touch that cluster's
    /// files.
    pub other_cluster_token: Option<ClusterTokenBuf>,
    /// The name of another server's member, if the files on this server belong to that member. The cleanup did not
    /// touch them.
    pub other_servers_member_name: Option<String>,
    /// The path at which the cleanup kept the member's data, if it kept any.
    pub preserved_data_path: Option<String>,
    /// The data that earlier deletes have moved aside, if this cleanup deleted the member's data.
    pub earlier_data_dirs: Vec<String>,
    /// The directory of scheduled snapshots, if it did not respond or could not be changed.
    pub untouched_snapshot_dir: Option<String>,
    /// The mounts below the directories that the cleanup would delete. If there are any, the cleanup changed nothing.
    pub blocking_mounts: Vec<String>,
    /// The mount point for the data, if nothing is mounted there. In that case the cleanup changed nothing.
    pub unmounted_data_mount_point: Option<String>,
}

impl CleanupReport {
    /// Whether the cleanup left the server unchanged, so that it still belongs to the cluster.
    fn server_is_still_in_cluster(&self) -> bool {
        self.blocked_by_running_member
            || self.blocking_member_data_dir.is_some()
            || !self.blocking_mounts.is_empty()
            || self.unmounted_data_mount_point.is_some()
    }

    /// Whether nothing of the cluster is left on the server.
    pub fn is_fully_cleaned(&self) -> bool {
        !self.server_is_still_in_cluster()
            && self.other_cluster_token.is_none()
            && self.other_servers_member_name.is_none()
    }
}

/// The outcome of trying to clean up one server.
#[derive(Clone, Debug)]
pub enum CleanupOutcome {
    /// The cleanup ran on the server. The report says what it removed and what it left in place.
    Ran(CleanupReport),
    /// The server was unreachable, and keeps the cluster's files. The text is the reason.
    Unreachable(String),
    /// The server's disk has failed, and its member may still run. The text is the error.
    DiskFailed(String),
    /// The server keeps the cluster's files on its failed disk, and has no member of the cluster.
    LeftOnFailedDisk(String),
    Failed(String),
    /// The cleanup of the server was skipped, so its leftover member was not touched.
    Skipped(CleanupSkipReason),
}

impl CleanupOutcome {
    /// Whether the server still belongs to the cluster after the attempted cleanup.
    fn server_is_still_in_cluster(&self) -> bool {
        match self {
            Self::Ran(report) => report.server_is_still_in_cluster(),
            Self::Unreachable(_) | Self::LeftOnFailedDisk(_) => false,
            Self::DiskFailed(_) | Self::Failed(_) | Self::Skipped(_) => true,
        }
    }
}

/// Returns the names of the servers that still belong to the cluster after their attempted cleanup.
pub fn servers_still_in_cluster(outcomes: &[(String, CleanupOutcome)]) -> BTreeSet<String> {
    let remaining = outcomes.iter().filter(|(_, outcome)| outcome.server_is_still_in_cluster());
    remaining.map(|(name, _)| name.clone()).collect()
}

/// Why the cleanup skipped a server that has a leftover member.
#[derive(Clone, Debug, thiserror::Error, strum::IntoStaticStr)]
pub enum CleanupSkipReason {
    #[error("no quorum of the cluster answers anymore")]
    #[strum(serialize = "server-removal-no-quorum")]
    NoQuorum,
    /// The deadline passed during the wait for the turn to change the cluster.
    #[error(transparent)]
    #[strum(serialize = "server-removal-turn-timeout")]
    TimedOutWaitingForTurn(TimedOutWaitingForTurn),
    #[error("{0}")]
    #[strum(serialize = "server-removal-lock-failed")]
    ClusterLockFailed(String),
    /// The server's member is in the member list again, because another run added it.
    #[error("a different Terraform run has added the server's member to the cluster again")]
    #[strum(serialize = "server-removal-listed-again")]
    MemberAddedAgainByOtherRun,
}

/// Removes the cluster's files from all of its servers, and returns the outcome for each. Running members are stopped
/// only if the cluster was never bootstrapped.
pub async fn clean_up_all_servers<C: CleanupBackend>(
    backend: &C,
    servers: &BTreeSet<String>,
) -> Vec<(String, CleanupOutcome)> {
    let policy = match backend.is_bootstrapped().await {
        Some(false) => LeftoverMemberPolicy::StopAndMoveDataAside,
        Some(true) | None => LeftoverMemberPolicy::RefuseIfRunningAndManaged,
    };
    clean_up_servers(backend, servers, policy).await
}

/// Removes the cluster's files from the given servers, and returns the outcome for each.
pub(super) async fn clean_up_servers<C: CleanupBackend>(
    backend: &C,
    servers: &BTreeSet<String>,
    policy: LeftoverMemberPolicy,
) -> Vec<(String, CleanupOutcome)> {
    if servers.is_empty() {
        return Vec::new();
    }
    let results = backend.remove_cluster_files(servers, policy).await.into_iter();
    let outcomes = results.map(|(name, result)| {
        let outcome = match result {
            Ok(report) => CleanupOutcome::Ran(report),
            Err(failure) if failure.cause == FailureCause::Unreachable => CleanupOutcome::Unreachable(failure.message),
            Err(failure) if failure.cause == FailureCause::DiskFailed => CleanupOutcome::DiskFailed(failure.message),
            Err(failure) => CleanupOutcome::Failed(failure.message),
        };
        (name, outcome)
    });
    outcomes.collect()
}

/// Like [`clean_up_servers`], for servers that have no member of the cluster. A failed disk does not keep them in it.
pub(super) async fn clean_up_vacated_servers<C: CleanupBackend>(
    backend: &C,
    servers: &BTreeSet<String>,
    policy: LeftoverMemberPolicy,
) -> Vec<(String, CleanupOutcome)> {
    let give_up = |(name, outcome)| match outcome {
        CleanupOutcome::DiskFailed(error) => (name, CleanupOutcome::LeftOnFailedDisk(error)),
        other => (name, other),
    };
    clean_up_servers(backend, servers, policy).await.into_iter().map(give_up).collect()
}
