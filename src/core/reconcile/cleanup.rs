//! A cluster is taken off its servers.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;

use super::turn::Late;

/// Observes and clears the servers that the state lists for a cluster.
#[async_trait]
pub trait CleanupBackend: Sync {
    /// Whether the cluster was founded. `None` if the servers that were reached don't say.
    async fn is_bootstrapped(&self) -> Option<bool>;
    /// Takes away what the cluster has on these servers.
    async fn clean_up(
        &self,
        servers: &BTreeSet<String>,
        members: Members,
    ) -> BTreeMap<String, Result<CleanupReport, Failure>>;
}

/// Why a step failed on one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub cause: Cause,
    /// The reason, for the user.
    pub why: String,
}

/// How far a step came that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The server was not reached. Nothing was done there.
    Unreached,
    /// The connection was lost. The step was done, or it was not.
    CutOff,
    /// The server was reached, and the step failed there; or the provider can't connect to any server.
    Failed,
}

impl Cause {
    /// Whether the server was not reached, or no longer.
    pub(super) fn is_connection_failure(self) -> bool {
        self != Self::Failed
    }
}

/// How to treat a member on a server that is cleared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Members {
    /// The server is left as it is if its member runs or holds data: it is a member of a cluster that was founded, and that stays.
    Refuse,
    /// The server is left as it is if its member runs, and an object has that: it is a member of a cluster that was founded.
    RefuseRunning,
    /// The member is stopped, and its data kept aside.
    Take,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CleanupReport {
    /// A member of the cluster runs, and was to be left as it is.
    pub runs: bool,
    /// Its data, which was to be left as it is.
    pub holds: Option<String>,
    /// The token of another cluster of this name, which was left alone.
    pub other: Option<String>,
    /// The member of another server that the files there are of, which were left alone.
    pub anothers: Option<String>,
    /// Where data was kept.
    pub data_left_at: Option<String>,
    /// The mounts below the folders to delete. If there are any, this step changed nothing.
    pub mounted: Vec<String>,
    /// A mount point for the data at which nothing is mounted. This step changed nothing then.
    pub unmounted: Option<String>,
}

impl CleanupReport {
    /// Whether the server was left as it is, and is still the cluster's.
    fn remains(&self) -> bool {
        self.runs || self.holds.is_some() || !self.mounted.is_empty() || self.unmounted.is_some()
    }

    /// Whether nothing of the cluster is left there.
    pub fn is_gone(&self) -> bool {
        !self.remains() && self.other.is_none() && self.anothers.is_none()
    }
}

/// The outcome for a server that was to be cleared.
#[derive(Clone, Debug)]
pub enum Left {
    /// It was cleared, as far as this says.
    Ran(CleanupReport),
    /// It was not reached, and is left as it is.
    Behind(String),
    Failed(String),
    /// The leftover member there was not touched.
    Untouched(Untouched),
}

impl Left {
    /// Whether the server is still the cluster's.
    fn remains(&self) -> bool {
        match self {
            Self::Ran(cleared) => cleared.remains(),
            Self::Behind(_) => false,
            Self::Failed(_) | Self::Untouched(_) => true,
        }
    }
}

/// Those of the servers that are still the cluster's.
pub fn remaining(left: &[(String, Left)]) -> BTreeSet<String> {
    let remaining = left.iter().filter(|(_, left)| left.remains());
    remaining.map(|(name, _)| name.clone()).collect()
}

/// Why what is left of a member was not touched.
#[derive(Clone, Debug, thiserror::Error, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "server-removal-")]
pub enum Untouched {
    #[error("no quorum of the cluster answers anymore")]
    NoQuorum,
    /// The turn did not come.
    #[error(transparent)]
    #[strum(serialize = "turn-timeout")]
    Late(Late),
    #[error("{0}")]
    #[strum(serialize = "lock-failed")]
    Lock(String),
    /// The member list has the server again.
    #[error("a different Terraform run has added the server's member to the cluster again")]
    #[strum(serialize = "listed-again")]
    ListedAgain,
}

/// Takes the cluster off all of its servers.
pub async fn clean_up_all_servers<C: CleanupBackend>(backend: &C, servers: &BTreeSet<String>) -> Vec<(String, Left)> {
    let members = match backend.is_bootstrapped().await {
        Some(false) => Members::Take,
        Some(true) | None => Members::RefuseRunning,
    };
    clean_up_servers(backend, servers, members).await
}

/// Takes the cluster off some of its servers.
pub(super) async fn clean_up_servers<C: CleanupBackend>(
    backend: &C,
    servers: &BTreeSet<String>,
    members: Members,
) -> Vec<(String, Left)> {
    if servers.is_empty() {
        return Vec::new();
    }
    let cleared = backend.clean_up(servers, members).await.into_iter();
    let left = cleared.map(|(name, outcome)| {
        let left = match outcome {
            Ok(cleared) => Left::Ran(cleared),
            Err(failure) if failure.cause == Cause::Unreached => Left::Behind(failure.why),
            Err(failure) => Left::Failed(failure.why),
        };
        (name, left)
    });
    left.collect()
}
