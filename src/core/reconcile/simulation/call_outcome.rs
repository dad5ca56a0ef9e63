//! How a call of Terraform's comes out.

use crate::core::membership::{bootstrap, joining, leaving, member, server_removal};

#[derive(Debug)]
pub(super) enum CallOutcome {
    Done,
    /// Stopped on request. `runs`: the member's process has been started.
    Interrupted {
        is_running: bool,
    },
    Failed(CallError),
}

/// Why a call failed, as a user would read it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CallError {
    Unreachable,
    TimedOut,
    /// Terraform asked to stop in the middle of a step.
    Interrupted,
    /// The service did not start, or ended while it was waited for.
    StartFailed,
    ExitedWhileStarting,
    /// Not all directed pairs are connected.
    PeersNotConnected,
    /// Another member did not come back from its restart.
    EarlierRestartFailed,
    /// A member that no state knows of runs where the cluster is to go.
    MemberStillRunning,
    /// Data of a member that did not leave is on a server that is to go.
    ServerStillHasData,
    /// Servers may not leave the map.
    ServerRemovalRefused(Vec<server_removal::ServerRemovalRefusal>),
    /// Something else is in the way of the cluster.
    OtherClusterError(String),
    /// A refusal by the decisions in `membership`.
    MemberRefused(member::MemberRefusal),
    JoinRefused(joining::JoinRefusal),
    MemberRemovalRefused(leaving::LeavingRefusal),
    BootstrapRefused(Vec<bootstrap::BootstrapRefusal>),
}
