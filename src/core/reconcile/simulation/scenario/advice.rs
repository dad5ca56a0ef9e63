//! What each refusal tells its reader to do. Nothing here sees the world. An arm quotes the words that it follows, and has no effect without them.

use crate::core::membership::bootstrap::BootstrapRefusal;
use crate::core::membership::k3s::K3sChangeRefusal;
use crate::core::membership::leaving::LeavingRefusal;
use crate::core::membership::member::MemberRefusal;
use crate::core::membership::remedy::Remedy;
use crate::core::reconcile::simulation::call::Why;
use crate::core::reconcile::simulation::terraform::PlanRefused;

/// What the user does before the next apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum UserAction {
    Follow(Remedy),
    /// Starts the services of the members that are down.
    StartOthers,
    /// Stops the service of the refused member.
    Stop,
    SetVersion(u64),
    RevertVersion,
    /// Gives the refused member the port and the version that it had.
    RevertSettings,
    /// Puts the servers that the plan removes back, with members.
    KeepServers,
    KeepIfDown,
    RevertServers,
    /// Removes the servers without a member from `servers`.
    DropEmptyServers,
    /// Removes the new servers, if the next apply does not restart these members either.
    PostponeJoins(Vec<String>),
    /// `terraform state rm` of the members with a deposed object.
    ForgetDeposed,
    /// Follows the advice about the data of the refused member.
    MendData,
}

/// The texts of these are in `blocks`.
pub(super) fn actions_for_plan_refusal(refused: PlanRefused) -> Vec<UserAction> {
    match refused {
        PlanRefused::Join(refusal) => vec![UserAction::Follow(refusal.remedy())],
        PlanRefused::Version => vec![UserAction::RevertVersion],
        // "Change the servers in one apply, and `version` in the next."
        PlanRefused::TwoApplies { running_minor } => vec![UserAction::SetVersion(running_minor)],
        PlanRefused::AllServersReplaced => vec![UserAction::KeepServers],
        // The user has no newer state.
        PlanRefused::OlderState => vec![],
    }
}

pub(super) fn actions_for_apply_error(why: &Why) -> Vec<UserAction> {
    match why {
        Why::Join(refusal) => vec![UserAction::Follow(refusal.remedy())],
        Why::Member(refusal) => actions_advised_by(refusal, member_refusal_advice(refusal)),
        Why::Leaving(refusal) => actions_advised_by(refusal, removal_refusal_advice(refusal)),
        Why::BootstrapRefused(all) => all
            .iter()
            .flat_map(|one| actions_advised_by(one, bootstrap_refusal_advice(one)))
            .collect(),
        Why::ServerRemovalRefused(_) | Why::StillInUse | Why::HoldsData => vec![UserAction::KeepServers],
        Why::NotStarted | Why::EndedWhileStarting => vec![UserAction::MendData],
        // These say to apply again, after a repair of what no longer fails.
        Why::Unreached | Why::Late | Why::Stopped | Why::Pairs | Why::Halted | Why::Cluster(_) => vec![],
    }
}

type Quotes = Vec<(&'static str, UserAction)>;

fn actions_advised_by(refusal: &impl ToString, quotes: Quotes) -> Vec<UserAction> {
    let text = refusal.to_string();
    let found = quotes.into_iter().filter(|(words, _)| text.contains(words));
    let remedies = [Remedy::PostponeRemoval, Remedy::AddMemberResources].into_iter();
    let remedies = remedies.filter(|remedy| text.contains(&remedy.to_string()));
    found
        .map(|(_, deed)| deed)
        .chain(remedies.map(UserAction::Follow))
        .collect()
}

fn start_members_advice() -> Quotes {
    vec![("Bring ", UserAction::StartOthers)]
}

fn member_refusal_advice(refusal: &MemberRefusal) -> Quotes {
    use MemberRefusal::*;
    match refusal {
        NoClusterToJoin
        | NoQuorumToRemoveOldMember { .. }
        | TooFewHealthyToAddMember { .. }
        | RestartWouldLoseQuorum { .. }
        | OldPeerUrlStillListed
        | NoQuorum => start_members_advice(),
        DowngradeNotReady => vec![
            ("Bring back", UserAction::StartOthers),
            ("remove it from `servers`", UserAction::DropEmptyServers),
        ],
        UnrecognizedData => vec![("bring the other members back", UserAction::StartOthers)],
        StartedWithOldSettings => vec![
            ("Start the other members", UserAction::StartOthers),
            ("back as they were", UserAction::RevertSettings),
        ],
        OthersMustJoinFirst { .. } => vec![
            ("revert that change", UserAction::RevertVersion),
            ("remove it from `servers`", UserAction::DropEmptyServers),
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
        RunningButNotListed => vec![("Stop the member's service", UserAction::Stop)],
        K3s(K3sChangeRefusal::SplitBrain | K3sChangeRefusal::ListedAtOtherAddress) => {
            vec![("stop k3s", UserAction::Stop)]
        }
        K3s(K3sChangeRefusal::UnresponsiveLearner) => vec![
            ("Repair that server", UserAction::StartOthers),
            ("remove it from the configuration", UserAction::DropEmptyServers),
        ],
        ForeignServiceStopped => vec![("Start that service", UserAction::StartOthers)],
        PeersMustRestartFirst(closed) => vec![(
            "If that restart is refused too, remove the new servers",
            UserAction::PostponeJoins(closed.clone()),
        )],
        // No simulated server has such a disk.
        MountPointInsideData(_) => vec![],
        CopiedData => vec![("copied or outdated data", UserAction::MendData)],
        // These say to apply again.
        NoPeerToJoinThrough
        | QuorumLostAtNewAddresses
        | K3s(K3sChangeRefusal::MemberListUnconfirmed | K3sChangeRefusal::BootstrapInProgress(_)) => vec![],
        // Their causes have ended or are not simulated, so one that lasts is a circle.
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

fn removal_refusal_advice(refusal: &LeavingRefusal) -> Quotes {
    use LeavingRefusal::*;
    match refusal {
        WouldLoseQuorum { .. } | NoQuorum => start_members_advice(),
        LastMember => vec![
            ("terraform state rm", UserAction::ForgetDeposed),
            ("remove this member in the next", UserAction::KeepServers),
        ],
        OthersNotJoinedYet { .. } => vec![("If this member is down, put it back", UserAction::KeepIfDown)],
        LastRunningServer | DataDiffers(_) => vec![],
    }
}

fn bootstrap_refusal_advice(refusal: &BootstrapRefusal) -> Quotes {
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
