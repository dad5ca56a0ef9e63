//! Maps each refusal to the actions that its message tells the user to take. Nothing here reads the simulation's state.
//! Each match arm quotes the part of the message that it follows, and has no effect if the message lacks that text.

use crate::membership::bootstrap::BootstrapRefusal;
use crate::membership::k3s::K3sChangeRefusal;
use crate::membership::leaving::LeavingRefusal;
use crate::membership::member::MemberRefusal;
use crate::membership::remedy::Remedy;
use crate::reconcile::simulation::call_outcome::CallError;
use crate::reconcile::simulation::terraform::PlanRefusal;

/// An action that the simulated user takes before the next apply, as an error message advises.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum UserAction {
    FollowRemedy(Remedy),
    /// Starts the services of the members that are down.
    StartStoppedMembers,
    /// Stops the service of the refused member.
    StopRefusedMember,
    SetVersion(u64),
    RevertVersion,
    /// Reverts the refused member to its previous port and version.
    RevertMemberPortAndVersion,
    /// Puts the servers that the plan removes back into the configuration, with their members.
    PutRemovedServersBackInConfig,
    PutServerBackInConfigIfDown,
    RevertServersToState,
    /// Removes the servers without a member from `servers`.
    RemoveServersWithoutMember,
    /// Removes the new servers from the configuration, if the next apply also fails to restart the named members.
    RemoveNewServersIfRestartFails(Vec<String>),
    /// Runs `terraform state rm` for the members that have a deposed object.
    StateRmMembersWithDeposedObject,
    /// Follows the advice about the data of the refused member.
    RepairRefusedMembersData,
    /// Stops and replaces the members on these servers, as the plan's warning advises.
    ReplaceWrongMembers(Vec<String>),
}

/// Returns the actions that a refused plan advises. The messages of these refusals are in `blocks`, so their text is
/// not checked here.
pub(super) fn actions_for_plan_refusal(refused: PlanRefusal) -> Vec<UserAction> {
    match refused {
        PlanRefusal::JoinRefused(refusal) => vec![UserAction::FollowRemedy(refusal.remedy())],
        PlanRefusal::SkipsMinorVersion => vec![UserAction::RevertVersion],
        // "Change the servers in one apply, and `version` in the next."
        PlanRefusal::UpgradeAndJoinNeedTwoApplies { running_minor } => vec![UserAction::SetVersion(running_minor)],
        PlanRefusal::AllServersReplaced => vec![UserAction::PutRemovedServersBackInConfig],
        // The user has no newer state.
        PlanRefusal::OutdatedState => vec![],
    }
}

pub(super) fn actions_for_apply_error(error: &CallError) -> Vec<UserAction> {
    match error {
        CallError::JoinRefused(refusal) => vec![UserAction::FollowRemedy(refusal.remedy())],
        CallError::MemberRefused(refusal) => {
            actions_whose_excerpt_is_in_message(refusal, member_refusal_actions_by_excerpt(refusal))
        }
        CallError::MemberRemovalRefused(refusal) => {
            actions_whose_excerpt_is_in_message(refusal, removal_refusal_actions_by_excerpt(refusal))
        }
        CallError::BootstrapRefused(refusals) => refusals
            .iter()
            .flat_map(|reason| {
                actions_whose_excerpt_is_in_message(reason, bootstrap_refusal_actions_by_excerpt(reason))
            })
            .collect(),
        CallError::ServerRemovalRefused(_)
        | CallError::UnmanagedMemberBlocksCleanup
        | CallError::MemberDataBlocksCleanup => {
            vec![UserAction::PutRemovedServersBackInConfig]
        }
        CallError::StartFailed | CallError::ExitedWhileStarting => vec![UserAction::RepairRefusedMembersData],
        // These say to apply again, after a repair of what no longer fails.
        CallError::Unreachable
        | CallError::TimedOut
        | CallError::Interrupted
        | CallError::PeersNotConnected
        | CallError::OtherMembersRestartFailed
        | CallError::OtherClusterError(_) => vec![],
    }
}

type ActionsByMessageExcerpt = Vec<(&'static str, UserAction)>;

fn actions_whose_excerpt_is_in_message(refusal: &impl ToString, actions: ActionsByMessageExcerpt) -> Vec<UserAction> {
    let text = refusal.to_string();
    let matches = actions.into_iter().filter(|(excerpt, _)| text.contains(excerpt));
    let remedies = [Remedy::RepairOthersBeforeRemoval, Remedy::AddResourcesForUnmanagedVoters].into_iter();
    let remedies = remedies.filter(|remedy| text.contains(&remedy.to_string()));
    matches.map(|(_, action)| action).chain(remedies.map(UserAction::FollowRemedy)).collect()
}

fn start_members_actions_by_excerpt() -> ActionsByMessageExcerpt {
    vec![("Bring ", UserAction::StartStoppedMembers)]
}

fn member_refusal_actions_by_excerpt(refusal: &MemberRefusal) -> ActionsByMessageExcerpt {
    use MemberRefusal::*;
    match refusal {
        NoClusterToJoin
        | NoQuorumToRemoveOldMember { .. }
        | TooFewHealthyToAddMember { .. }
        | RestartWouldLoseQuorum { .. }
        | OldPeerUrlStillListed
        | NoQuorumForRestart => start_members_actions_by_excerpt(),
        DowngradeNotReady => vec![
            ("Bring back", UserAction::StartStoppedMembers),
            ("remove it from `servers`", UserAction::RemoveServersWithoutMember),
        ],
        DataIdsDifferAndNoQuorum => vec![("bring the other members back", UserAction::StartStoppedMembers)],
        StartedUnchangedWithoutQuorum => vec![
            ("Start the other members", UserAction::StartStoppedMembers),
            ("back as they were", UserAction::RevertMemberPortAndVersion),
        ],
        NewMembersMustJoinBeforeRestart { .. } => vec![
            ("revert that change", UserAction::RevertVersion),
            ("remove it from `servers`", UserAction::RemoveServersWithoutMember),
        ],
        DataVersionIncompatible { desired_minor, last_run_minor } => {
            vec![("Set `version`", UserAction::SetVersion(last_run_minor + u64::from(desired_minor > last_run_minor)))]
        }
        VersionSkew { desired_minor, other_members_minor } => {
            vec![("Set `version`", UserAction::SetVersion((desired_minor - 1).max(*other_members_minor)))]
        }
        JoinVersionMismatch { other_members_minor, .. } => {
            vec![("et `version`", UserAction::SetVersion(*other_members_minor))]
        }
        OthersCountWrongVoters(servers) => {
            vec![("follow its warning", UserAction::ReplaceWrongMembers(servers.clone()))]
        }
        RunningButNotInMemberList => vec![("Stop the member's service", UserAction::StopRefusedMember)],
        K3s(K3sChangeRefusal::SplitBrain | K3sChangeRefusal::ListedAtOtherAddress) => {
            vec![("stop k3s", UserAction::StopRefusedMember)]
        }
        K3s(K3sChangeRefusal::UnresponsiveLearner) => vec![
            ("Repair that server", UserAction::StartStoppedMembers),
            ("remove it from the configuration", UserAction::RemoveServersWithoutMember),
        ],
        ForeignServiceStopped => vec![("Start that service", UserAction::StartStoppedMembers)],
        PeersMustRestartFirst(peers) => vec![(
            "If that restart is refused too, remove the new servers",
            UserAction::RemoveNewServersIfRestartFails(peers.clone()),
        )],
        // No simulated server has such a disk.
        MountPointInsideData(_) => vec![],
        DataCopiedBetweenServers => vec![("copied or outdated data", UserAction::RepairRefusedMembersData)],
        // These say to apply again.
        NoPeerToJoinThrough
        | QuorumLostAtNewAddresses
        | K3s(K3sChangeRefusal::MemberListUnconfirmedByMajority | K3sChangeRefusal::BootstrapInProgress(_)) => vec![],
        // Their causes have ended or are not simulated, so one that lasts is a dead end.
        ForeignFilesInDataDir
        | DataDiskUnmounted(_)
        | RunsOnOtherMachine
        | TokenAndIdsUnreadable
        | DataInOtherDirectory(_)
        | VotersOfOtherCluster(_)
        | BelongsToOtherCluster(_) => vec![],
        PortInUse(..)
        | BridgesCut(_)
        | AllDataLost
        | VotersDataDiffers(_)
        | ExpiredCaWithVersionOrPortChange
        | ForeignMemberNotImported
        | WalDeleted
        | K3s(K3sChangeRefusal::PortsClosed(_) | K3sChangeRefusal::LeaderCertificatesExpired(_))
        | ManuallyAddedVoterNeverStarted(_) => {
            vec![]
        }
        K3s(K3sChangeRefusal::ClusterWideOptionsDiffer(..) | K3sChangeRefusal::StartRefusedBecauseOfServer(..)) => {
            vec![]
        }
    }
}

fn removal_refusal_actions_by_excerpt(refusal: &LeavingRefusal) -> ActionsByMessageExcerpt {
    use LeavingRefusal::*;
    match refusal {
        WouldLoseQuorum { .. } | NoQuorum => start_members_actions_by_excerpt(),
        // The route is repaired when the faults end.
        BridgesCut(_) => vec![],
        LastMemberOfRetainedCluster => vec![
            ("terraform state rm", UserAction::StateRmMembersWithDeposedObject),
            ("remove this member in the next", UserAction::PutRemovedServersBackInConfig),
        ],
        NewMembersNotJoinedYet { .. } => {
            vec![("If this member is down, put it back", UserAction::PutServerBackInConfigIfDown)]
        }
        WouldReplaceLastRunningServer | VotersDataDiffers(_) => vec![],
    }
}

fn bootstrap_refusal_actions_by_excerpt(refusal: &BootstrapRefusal) -> ActionsByMessageExcerpt {
    use BootstrapRefusal::*;
    match refusal {
        PartlyBootstrapped { .. } => vec![("Put `servers` back", UserAction::RevertServersToState)],
        // The plan's warning has the recovery that it points to.
        BootstrapPermitLost => vec![],
        K3s(_) => vec![("use a different server", UserAction::RevertServersToState)],
        Unreachable(_)
        | HasMemberData(_)
        | HasUnknownClusterData(_)
        | DataDiskUnmounted(_)
        | BelongsToOtherCluster(_)
        | PortInUse(..) => vec![],
    }
}
