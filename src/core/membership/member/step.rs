//! The steps that bring a member up.

use super::MemberRefusal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartMode {
    /// With the permit, as a founder.
    Bootstrap,
    /// With the joining permit, as a member that was added.
    Join,
    /// With the data that it has.
    ResumeWithData,
    /// With the data and the files that it has. The change must wait: the desired version can't read its log, or the others don't know its desired
    /// peer URL.
    WithOldFiles,
    /// Restart the running member with its data, because the change needs that.
    Restart,
    /// Restart it unchanged, to write a raft snapshot. The desired version can't read the older log entries.
    RestartForRaftSnapshot,
    /// Not at all: it runs, and what changes needs no restart.
    KeepRunning,
}

/// The next step. `O` has the operations that only one kind of cluster knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<O = Operation> {
    /// An operation of this kind of cluster.
    Perform(O),
    /// Bring files into place and start etcd so.
    InstallAndStart(StartMode),
    /// See whether the cluster lives, and this member's entry in its member list.
    ObserveCluster,
    /// Give up the turn until the other members of this process were restarted: the leader is the last.
    LetOthersRestartFirst,
    MoveLeader,
    /// Keep aside the data of a member that was taken out of the cluster: it can't come back with it.
    MoveDataAside,
    /// Take the member that lost its data out of the member list.
    RemoveOldMember,
    /// Make a voter of another server's learner, which an earlier run left as it is.
    PromoteOtherLearner,
    /// Take another one out of the member list that never voted: a founder that was given up, or else another server's learner, which can
    /// join again.
    RemoveLeftoverMember,
    /// Make a voter of it, when it has caught up.
    PromoteToVoter,
    /// Wait until the member answers: enough founders run.
    AwaitHealth,
    /// The process runs, and no quorum can be expected before others are created too.
    LeaveRunning,
    /// Everybody runs: verify every directed pair.
    VerifyPeerConnections,
    /// It answers; another call verifies when the last one has started.
    Done,
    Refuse(MemberRefusal),
}

/// The operations that only etcd as a service of its own knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Bring new certificates into place in place of those that have ended, and change nothing else.
    RenewCertificates,
    /// Stop it, and start it with its data. Its certificate authority has ended, so members can't connect to each other.
    StopForExpiredCa,
    /// Add it to the member list, as a learner.
    AddLearner,
    /// Adopt it from its foreign service: stop it there, and start it with its data under its own.
    AdoptFromForeignService,
    /// Return it to its foreign service, with its present data.
    RevertAdoption,
    /// Make its name its peer URL in the member list.
    SetStablePeerUrl,
    /// Add the wanted peer URL to what the member list has of it: the others reach it before its restart and after.
    AddPeerUrl,
    /// Take its previous peer URLs out of the member list, once the others reach it at the wanted one.
    RemoveOldPeerUrls,
    /// Dial the peers that moved at their new addresses.
    RedialMovedPeers,
    CountStartedInitialMembers,
    /// Have etcd validate and begin the downgrade of the cluster to the wanted version.
    BeginDowngrade,
    /// End a downgrade that would keep the cluster below the wanted version.
    CancelDowngrade,
    /// Look at the cluster, and ask whether the member whose data the server has runs on another machine.
    QueryDataOwnership,
    /// Write the cluster's token, and give the data to the member's user. The server has no data, or the member's own.
    WriteClusterToken,
}
