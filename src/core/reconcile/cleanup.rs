//! A cluster is taken off its servers.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;

use super::turn::TurnTimeout;

/// Observes and clears the servers that the state lists for a cluster.
#[async_trait]
pub trait CleanupBackend: Sync {
    /// Whether the cluster was founded. `None` if the servers that were reached don't say.
    async fn is_bootstrapped(&self) -> Option<bool>;
    /// Takes away what the cluster has on these servers.
    async fn clean_up(
        &self,
        servers: &BTreeSet<String>,
        members: LeftoverMemberPolicy,
    ) -> BTreeMap<String, Result<CleanupReport, ServerFailure>>;
}

/// Why a step failed on one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFailure {
    pub cause: FailureCause,
    /// The reason, for the user.
    pub message: String,
}

/// How far a step came that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureCause {
    /// The server was not reached. Nothing was done there.
    Unreachable,
    /// The connection was lost. The step was done, or it was not.
    ConnectionLost,
    /// The server was reached, and the step failed there; or the provider can't connect to any server.
    StepFailed,
}

impl FailureCause {
    /// Whether the server was not reached, or no longer.
    pub(super) fn is_connection_failure(self) -> bool {
        self != Self::StepFailed
    }
}

/// How to treat a member on a server that is cleared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeftoverMemberPolicy {
    /// The server is left as it is if its member runs or holds data: it is a member of a cluster that was founded, and that stays.
    RefuseIfRunningOrHasData,
    /// The server is left as it is if its member runs, and an object has that: it is a member of a cluster that was founded.
    RefuseIfRunning,
    /// The member is stopped, and its data kept aside.
    StopAndMoveDataAside,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CleanupReport {
    /// A member of the cluster runs, and was to be left as it is.
    pub member_is_running: bool,
    /// Its data, which was to be left as it is.
    pub retained_data_dir: Option<String>,
    /// The token of another cluster of this name, which was left alone.
    pub other_cluster_token: Option<String>,
    /// The member of another server that the files there are of, which were left alone.
    pub other_member_name: Option<String>,
    /// Where data was kept.
    pub kept_data_dir: Option<String>,
    /// The mounts below the folders to delete. If there are any, this step changed nothing.
    pub blocking_mounts: Vec<String>,
    /// A mount point for the data at which nothing is mounted. This step changed nothing then.
    pub missing_mount: Option<String>,
}

impl CleanupReport {
    /// Whether the server was left as it is, and is still the cluster's.
    fn is_still_in_cluster(&self) -> bool {
        self.member_is_running
            || self.retained_data_dir.is_some()
            || !self.blocking_mounts.is_empty()
            || self.missing_mount.is_some()
    }

    /// Whether nothing of the cluster is left there.
    pub fn is_fully_cleaned(&self) -> bool {
        !self.is_still_in_cluster() && self.other_cluster_token.is_none() && self.other_member_name.is_none()
    }
}

/// The outcome for a server that was to be cleared.
#[derive(Clone, Debug)]
pub enum CleanupOutcome {
    /// It was cleared, as far as this says.
    Ran(CleanupReport),
    /// It was not reached, and is left as it is.
    Unreachable(String),
    Failed(String),
    /// The leftover member there was not touched.
    Skipped(CleanupSkipReason),
}

impl CleanupOutcome {
    /// Whether the server is still the cluster's.
    fn is_still_in_cluster(&self) -> bool {
        match self {
            Self::Ran(cleared) => cleared.is_still_in_cluster(),
            Self::Unreachable(_) => false,
            Self::Failed(_) | Self::Skipped(_) => true,
        }
    }
}

/// Those of the servers that are still the cluster's.
pub fn servers_still_in_cluster(left: &[(String, CleanupOutcome)]) -> BTreeSet<String> {
    let remaining = left.iter().filter(|(_, left)| left.is_still_in_cluster());
    remaining.map(|(name, _)| name.clone()).collect()
}

/// Why what is left of a member was not touched.
#[derive(Clone, Debug, thiserror::Error, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "server-removal-")]
pub enum CleanupSkipReason {
    #[error("no quorum of the cluster answers anymore")]
    NoQuorum,
    /// The turn did not come.
    #[error(transparent)]
    #[strum(serialize = "turn-timeout")]
    TurnTimedOut(TurnTimeout),
    #[error("{0}")]
    #[strum(serialize = "lock-failed")]
    LockFailed(String),
    /// The member list has the server again.
    #[error("a different Terraform run has added the server's member to the cluster again")]
    #[strum(serialize = "listed-again")]
    MemberAddedAgain,
}

/// Takes the cluster off all of its servers.
pub async fn clean_up_all_servers<C: CleanupBackend>(
    backend: &C,
    servers: &BTreeSet<String>,
) -> Vec<(String, CleanupOutcome)> {
    let members = match backend.is_bootstrapped().await {
        Some(false) => LeftoverMemberPolicy::StopAndMoveDataAside,
        Some(true) | None => LeftoverMemberPolicy::RefuseIfRunning,
    };
    clean_up_servers(backend, servers, members).await
}

/// Takes the cluster off some of its servers.
pub(super) async fn clean_up_servers<C: CleanupBackend>(
    backend: &C,
    servers: &BTreeSet<String>,
    members: LeftoverMemberPolicy,
) -> Vec<(String, CleanupOutcome)> {
    if servers.is_empty() {
        return Vec::new();
    }
    let cleared = backend.clean_up(servers, members).await.into_iter();
    let left = cleared.map(|(name, outcome)| {
        let left = match outcome {
            Ok(cleared) => CleanupOutcome::Ran(cleared),
            Err(failure) if failure.cause == FailureCause::Unreachable => CleanupOutcome::Unreachable(failure.message),
            Err(failure) => CleanupOutcome::Failed(failure.message),
        };
        (name, left)
    });
    left.collect()
}
