//! How a call of Terraform's comes out.

use crate::core::membership::{bootstrap, joining, leaving, member, server_removal};

#[derive(Debug)]
pub(super) enum Outcome {
    Done,
    /// Stopped on request. `runs`: the member's process has been started.
    Stopped {
        runs: bool,
    },
    Failed(Why),
}

/// Why a call failed, as a user would read it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Why {
    Unreached,
    Late,
    /// Terraform asked to stop in the middle of a step.
    Stopped,
    /// The service did not start, or ended while it was waited for.
    NotStarted,
    EndedWhileStarting,
    /// Not all directed pairs are connected.
    Pairs,
    /// Another member did not come back from its restart.
    Halted,
    /// A member that no state knows of runs where the cluster is to go.
    StillInUse,
    /// Data of a member that did not leave is on a server that is to go.
    HoldsData,
    /// Servers may not leave the map.
    ServerRemovalRefused(Vec<server_removal::ServerRemovalRefusal>),
    /// Something else is in the way of the cluster.
    Cluster(String),
    /// A refusal by the decisions in `membership`.
    Member(member::MemberRefusal),
    Join(joining::JoinRefusal),
    Leaving(leaving::LeavingRefusal),
    BootstrapRefused(Vec<bootstrap::BootstrapRefusal>),
}
