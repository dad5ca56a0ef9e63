//! The steps that reconcile a member.

use super::MemberRefusal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartMode {
    /// Start as an initial member, with the bootstrap permit.
    Bootstrap,
    /// Start with a join permit, as a member that was added to the member list.
    Join,
    /// Start the stopped member with its existing data.
    ResumeWithData,
    /// Start with the existing data and files. The change must wait: the desired version can't read the member's log,
    /// or the others don't know its desired peer URL.
    ResumeWithOldFiles,
    /// Restart the running member with its data, because the change needs that.
    Restart,
    /// Restart the member unchanged, to make it write a raft snapshot. The desired version can't read the older log
    /// entries.
    RestartToWriteRaftSnapshot,
    /// Don't start or restart the member: it runs, and the change needs no restart.
    KeepRunning,
}

impl StartMode {
    pub fn stops_process(self) -> bool {
        matches!(self, Self::Restart | Self::RestartToWriteRaftSnapshot)
    }
}

/// The next step in reconciling a member. `O` has the operations that are specific to etcd or to k3s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<O = Operation> {
    /// Perform an operation that is specific to etcd or to k3s.
    PerformOperation(O),
    /// Install the files, and start etcd in this mode.
    InstallAndStart(StartMode),
    /// Observe whether the cluster has a leader, and this member's entry in the member list.
    ObserveCluster,
    /// Give up the cluster's turn until the other members of this process have restarted, so that the leader restarts
    /// last.
    LetOthersRestartFirst,
    MoveLeader,
    /// Move aside the data of a member that was removed from the cluster, since it can't rejoin with that data.
    MoveRemovedMemberDataAside,
    /// Remove the member that lost its data from the member list.
    RemoveMemberThatLostData,
    /// Promote another server's learner, which an earlier run left behind, to a voter.
    PromoteOtherLearner,
    /// Remove another member that never voted from the member list: an abandoned initial member, or else another
    /// server's learner, which can join again.
    RemoveAbandonedVoterOrLearner,
    /// Promote this member from learner to voter, once it has caught up.
    PromoteToVoter,
    /// Wait until the member responds, which it can because enough initial members run.
    AwaitHealth,
    /// Return without waiting: the process runs, and no quorum can be expected until other members are created too.
    FinishWithoutAwaitingQuorum,
    /// All members run: verify that every directed pair is connected.
    VerifyPeerConnections,
    /// The member responds, and nothing is left to do. The call that starts the last member verifies the connections.
    Done,
    Refuse(MemberRefusal),
}

/// The operations that exist only for standalone etcd, and not for k3s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Replace the expired certificates with new ones, and change nothing else.
    RenewExpiredCertificates,
    /// Stop the member, so that it is then started with its data. Its CA has expired, so members can't connect to each
    /// other.
    StopForExpiredCa,
    /// Stop the member, so that it is then started with its data. No peer can dial it, and the cluster has no quorum.
    StopForLostAddress,
    /// Add the member to the member list as a learner.
    AddLearner,
    /// Stop the member in its foreign service, and start it with its data under the provider's service.
    AdoptFromForeignService,
    /// Return the member to its foreign service, with its current data.
    RevertAdoption,
    /// Change an adopted member's peer URL in the member list to the one with its stable name.
    SetStableNamePeerUrl,
    /// Add the desired peer URL to the member's entry in the member list, so that the others reach it before and after
    /// its restart.
    AddPeerUrl,
    /// Remove the member's previous peer URLs from the member list, once the others reach it at the desired one.
    RemoveOldPeerUrls,
    /// Dial the peers that moved at their new addresses.
    RedialPeersAtNewAddresses,
    CountStartedInitialMembers,
    /// Write a test object to the bucket that the server is about to get, and fail if that does not work.
    TestBucket,
    /// Ask the other servers which certificates were revoked since the refresh, so that a joining member refuses them.
    ReadRevocationsOfPeers,
    /// Revoke the short leases of the snapshot that the cluster was restored from, so that no outdated lock is held.
    RevokeRestoredLeases,
    /// Have etcd validate and begin the downgrade of the cluster to the desired version.
    BeginDowngrade,
    /// End a downgrade that would keep the cluster below the desired version.
    CancelDowngrade,
    /// Have the server take one of its scheduled snapshots now, and wait for it.
    TakeSnapshotBeforeUpgrade,
    /// Observe the cluster, and query whether the member whose data is on this server runs on another machine.
    QueryDataOwnership,
    /// Write the cluster's token, and give the data to the member's user. The server has no data, or the member's own.
    WriteClusterToken,
}

impl Step {
    /// Whether the step takes the surveyed member list for that of the member's own cluster. A recovered cluster has
    /// the same name and CAs, so only its servers' tokens tell it apart.
    pub(crate) fn relies_on_member_list(&self) -> bool {
        matches!(
            self,
            Self::MoveRemovedMemberDataAside
                | Self::RemoveMemberThatLostData
                | Self::PromoteOtherLearner
                | Self::RemoveAbandonedVoterOrLearner
                | Self::PerformOperation(Operation::AddLearner)
                | Self::InstallAndStart(StartMode::Join)
        )
    }
}
