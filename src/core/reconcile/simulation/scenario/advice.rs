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
    RevertSettings,
    /// Puts the servers that the plan removes back into the configuration, with their members.
    RestoreRemovedServers,
    RestoreServerIfDown,
    RevertServers,
    /// Removes the servers without a member from `servers`.
    RemoveServersWithoutMember,
    /// Removes the new servers from the configuration, if the next apply also fails to restart the named members.
    PostponeJoins(Vec<String>),
    /// Runs `terraform state rm` for the members that have a deposed object.
    RemoveDeposedFromState,
    /// Follows the advice about the data of the refused member.
    RepairData,
}

/// Returns the actions that a refused plan advises. The messages of these refusals are in `blocks`, so their text is
/// not checked here.
pub(super) fn actions_for_plan_refusal(refused: PlanRefusal) -> Vec<UserAction> {
    match refused {
        PlanRefusal::JoinRefused(refusal) => vec![UserAction::FollowRemedy(refusal.remedy())],
        PlanRefusal::VersionJumpTooLarge => vec![UserAction::RevertVersion],
        // "Change the servers in one apply, and `version` in the next."
        PlanRefusal::NeedsTwoApplies { running_minor } => vec![UserAction::SetVersion(running_minor)],
        PlanRefusal::AllServersReplaced => vec![UserAction::RestoreRemovedServers],
        // The user has no newer state.
        PlanRefusal::OutdatedState => vec![],
    }
}

pub(super) fn actions_for_apply_error(why: &CallError) -> Vec<UserAction> {
    match why {
        CallError::JoinRefused(refusal) => vec![UserAction::FollowRemedy(refusal.remedy())],
        CallError::MemberRefused(refusal) => actions_advised_by(refusal, member_refusal_advice(refusal)),
        CallError::MemberRemovalRefused(refusal) => actions_advised_by(refusal, removal_refusal_advice(refusal)),
        CallError::BootstrapRefused(all) => all
            .iter()
            .flat_map(|one| actions_advised_by(one, bootstrap_refusal_advice(one)))
            .collect(),
        CallError::ServerRemovalRefused(_) | CallError::MemberStillRunning | CallError::ServerStillHasData => {
            vec![UserAction::RestoreRemovedServers]
        }
        CallError::StartFailed | CallError::ExitedWhileStarting => vec![UserAction::RepairData],
        // These say to apply again, after a repair of what no longer fails.
        CallError::Unreachable
        | CallError::TimedOut
        | CallError::Interrupted
        | CallError::PeersNotConnected
        | CallError::EarlierRestartFailed
        | CallError::OtherClusterError(_) => vec![],
    }
}

type ActionsByQuote = Vec<(&'static str, UserAction)>;

fn actions_advised_by(refusal: &impl ToString, quotes: ActionsByQuote) -> Vec<UserAction> {
    let text = refusal.to_string();
    let found = quotes.into_iter().filter(|(words, _)| text.contains(words));
    let remedies = [Remedy::PostponeRemoval, Remedy::AddMemberResources].into_iter();
    let remedies = remedies.filter(|remedy| text.contains(&remedy.to_string()));
    found
        .map(|(_, action)| action)
        .chain(remedies.map(UserAction::FollowRemedy))
        .collect()
}

fn start_members_advice() -> ActionsByQuote {
    vec![("Bring ", UserAction::StartStoppedMembers)]
}

fn member_refusal_advice(refusal: &MemberRefusal) -> ActionsByQuote {
    use MemberRefusal::*;
    match refusal {
        NoClusterToJoin
        | NoQuorumToRemoveOldMember { .. }
        | TooFewHealthyToAddMember { .. }
        | RestartWouldLoseQuorum { .. }
        | OldPeerUrlStillListed
        | NoQuorum => start_members_advice(),
        DowngradeNotReady => vec![
            ("Bring back", UserAction::StartStoppedMembers),
            ("remove it from `servers`", UserAction::RemoveServersWithoutMember),
        ],
        UnrecognizedData => vec![("bring the other members back", UserAction::StartStoppedMembers)],
        StartedWithOldSettings => vec![
            ("Start the other members", UserAction::StartStoppedMembers),
            ("back as they were", UserAction::RevertSettings),
        ],
        OthersMustJoinFirst { .. } => vec![
            ("revert that change", UserAction::RevertVersion),
            ("remove it from `servers`", UserAction::RemoveServersWithoutMember),
        ],
        DataVersionIncompatible {
            desired_minor,
            last_minor,
        } => vec![(
            "Set `version`",
            UserAction::SetVersion(last_minor + u64::from(desired_minor > last_minor)),
        )],
        VersionSkew {
            desired_minor,
            other_minor,
        } => vec![(
            "Set `version`",
            UserAction::SetVersion((desired_minor - 1).max(*other_minor)),
        )],
        JoinVersionMismatch { other_minor, .. } => vec![("et `version`", UserAction::SetVersion(*other_minor))],
        RunningButNotListed => vec![("Stop the member's service", UserAction::StopRefusedMember)],
        K3s(K3sChangeRefusal::SplitBrain | K3sChangeRefusal::ListedAtOtherAddress) => {
            vec![("stop k3s", UserAction::StopRefusedMember)]
        }
        K3s(K3sChangeRefusal::UnresponsiveLearner) => vec![
            ("Repair that server", UserAction::StartStoppedMembers),
            (
                "remove it from the configuration",
                UserAction::RemoveServersWithoutMember,
            ),
        ],
        ForeignServiceStopped => vec![("Start that service", UserAction::StartStoppedMembers)],
        PeersMustRestartFirst(closed) => vec![(
            "If that restart is refused too, remove the new servers",
            UserAction::PostponeJoins(closed.clone()),
        )],
        // No simulated server has such a disk.
        MountPointInsideData(_) => vec![],
        CopiedData => vec![("copied or outdated data", UserAction::RepairData)],
        // These say to apply again.
        NoPeerToJoinThrough
        | QuorumLostAtNewAddresses
        | K3s(K3sChangeRefusal::MemberListUnconfirmed | K3sChangeRefusal::BootstrapInProgress(_)) => vec![],
        // Their causes have ended or are not simulated, so one that lasts is a dead end.
        ForeignData
        | DataDiskUnmounted(_)
        | RunsOnOtherMachine
        | TokenAndIdsUnreadable
        | DataInOtherDirectory(_)
        | OtherCluster(_) => vec![],
        PortInUse(..) | AllDataLost | DataDiffers(_) | CaExpired | NotImported | WalDeleted | UnstartedVoter(_) => {
            vec![]
        }
        K3s(K3sChangeRefusal::SharedOptionsDiffer(..) | K3sChangeRefusal::BlockedByServer(..)) => vec![],
    }
}

fn removal_refusal_advice(refusal: &LeavingRefusal) -> ActionsByQuote {
    use LeavingRefusal::*;
    match refusal {
        WouldLoseQuorum { .. } | NoQuorum => start_members_advice(),
        LastMember => vec![
            ("terraform state rm", UserAction::RemoveDeposedFromState),
            ("remove this member in the next", UserAction::RestoreRemovedServers),
        ],
        OthersNotJoinedYet { .. } => vec![("If this member is down, put it back", UserAction::RestoreServerIfDown)],
        LastRunningServer | DataDiffers(_) => vec![],
    }
}

fn bootstrap_refusal_advice(refusal: &BootstrapRefusal) -> ActionsByQuote {
    use BootstrapRefusal::*;
    match refusal {
        PartlyBootstrapped { .. } => vec![("Put `servers` back", UserAction::RevertServers)],
        // The plan's warning has the recovery that it points to.
        PermitLost => vec![],
        K3s(_) => vec![("use a different server", UserAction::RevertServers)],
        Unreachable(_)
        | HasMemberData(_)
        | HasUnknownClusterData(_)
        | DataDiskUnmounted(_)
        | OtherCluster(_)
        | PortInUse(..) => vec![],
    }
}
