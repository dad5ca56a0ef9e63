//! The outcome of a simulated Terraform call.

use crate::membership::member::{self, join_checks};
use crate::membership::servers::removal;
use crate::membership::{bootstrap, leaving};

#[derive(Debug)]
pub(super) enum CallOutcome {
    Done,
    /// Terraform asked the call to stop. `member_is_running` is true if the member's process has been started.
    Interrupted {
        member_is_running: bool,
    },
    Failed(CallError),
}

/// Why a simulated Terraform call failed, with as much detail as a user would get from the error message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CallError {
    Unreachable,
    TimedOut,
    /// Terraform asked to stop in the middle of a step.
    Interrupted,
    /// The service did not start, or exited during the wait for it.
    StartFailed,
    ExitedWhileStarting,
    /// Some members are not connected to each other.
    PeersNotConnected,
    /// Another member did not come back from its restart.
    OtherMembersRestartFailed,
    /// A member that is in no Terraform state is running on a server that was to be cleaned up.
    UnmanagedMemberBlocksCleanup,
    /// A server that was to be cleaned up has the data of a member that has not left the cluster.
    MemberDataBlocksCleanup,
    /// Servers may not be removed from the cluster's `servers`, for these reasons.
    ServerRemovalRefused(Vec<removal::ServerRemovalRefusal>),
    /// Any other error of the cluster's create, update or delete, as debug text.
    OtherClusterError(String),
    /// The decision code in `membership` refused the member's next step.
    MemberRefused(member::MemberRefusal),
    JoinRefused(join_checks::JoinRefusal),
    MemberRemovalRefused(leaving::LeavingRefusal),
    BootstrapRefused(Vec<bootstrap::BootstrapRefusal>),
}
