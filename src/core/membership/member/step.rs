//! The steps that bring a member up.

use super::MemberRefusal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// With the permit, as a founder.
    Bootstrap,
    /// With the joining permit, as a member that was added.
    Join,
    /// With the data that it has.
    Resume,
    /// With the data and the files that it has. The change must wait: the desired version can't read its log, or the others don't know its desired
    /// peer URL.
    AsItIs,
    /// Restart the running member with its data, because the change needs that.
    Restart,
    /// Restart it unchanged, to write a raft snapshot. The desired version can't read the older log entries.
    Snapshot,
    /// Not at all: it runs, and what changes needs no restart.
    No,
}

/// The next step. `O` has the operations that only one kind of cluster knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<O = Operation> {
    /// An operation of this kind of cluster.
    Perform(O),
    /// Bring files into place and start etcd so.
    Install(Start),
    /// See whether the cluster lives, and this member's entry in its member list.
    ObserveCluster,
    /// Give up the turn until the other members of this process were restarted: the leader is the last.
    LetOthersFirst,
    MoveLeader,
    /// Keep aside the data of a member that was taken out of the cluster: it can't come back with it.
    SetAside,
    /// Take the member that lost its data out of the member list.
    RemoveOld,
    /// Make a voter of another server's learner, which an earlier run left as it is.
    PromoteOther,
    /// Take another one out of the member list that never voted: a founder that was given up, or else another server's learner, which can
    /// join again.
    RemoveOther,
    /// Make a voter of it, when it has caught up.
    Promote,
    /// Wait until the member answers: enough founders run.
    AwaitHealth,
    /// The process runs, and no quorum can be expected before others are created too.
    Leave,
    /// Everybody runs: verify every directed pair.
    Verify,
    /// It answers; another call verifies when the last one has started.
    Done,
    Refuse(MemberRefusal),
}

/// The operations that only etcd as a service of its own knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Bring new certificates into place in place of those that have ended, and change nothing else.
    Renew,
    /// Stop it, and start it with its data. Its certificate authority has ended, so members can't connect to each other.
    Stop,
    /// Add it to the member list, as a learner.
    AddLearner,
    /// Adopt it from its foreign service: stop it there, and start it with its data under its own.
    Adopt,
    /// Return it to its foreign service, with its present data.
    GoBack,
    /// Make its name its peer URL in the member list.
    Rename,
    /// Add the wanted peer URL to what the member list has of it: the others reach it before its restart and after.
    AddUrl,
    /// Take its previous peer URLs out of the member list, once the others reach it at the wanted one.
    SettleUrl,
    /// Dial the peers that moved at their new addresses.
    Redial,
    CountStartedInitialMembers,
    /// Have etcd validate and begin the downgrade of the cluster to the wanted version.
    BeginDowngrade,
    /// End a downgrade that would keep the cluster below the wanted version.
    CancelDowngrade,
    /// Look at the cluster, and ask whether the member whose data the server has runs on another machine.
    Inquire,
    /// Write the cluster's token, and give the data to the member's user. The server has no data, or the member's own.
    WriteToken,
}
