//! What each refusal tells its reader to do. Nothing here sees the world. An arm quotes the words that it follows, and has no effect without them.

use crate::core::membership::bootstrap::BootstrapRefusal;
use crate::core::membership::k3s::NotNow;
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
    let remedies = [Remedy::PostponeRemoval, Remedy::DeclareMembers].into_iter();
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
        NoCluster | Quorum { .. } | TooFewHealthyToAddMember { .. } | Restart { .. } | Unsettled | NoQuorum => {
            start_members_advice()
        }
        DowngradeNotReady => vec![
            ("Bring back", UserAction::StartOthers),
            ("remove it from `servers`", UserAction::DropEmptyServers),
        ],
        Unrecognised => vec![("bring the other members back", UserAction::StartOthers)],
        StartedOnly => vec![
            ("Start the other members", UserAction::StartOthers),
            ("back as they were", UserAction::RevertSettings),
        ],
        JoinFirst { .. } => vec![
            ("revert that change", UserAction::RevertVersion),
            ("remove it from `servers`", UserAction::DropEmptyServers),
        ],
        Version { minor, last } => vec![("Set `version`", UserAction::SetVersion(last + u64::from(minor > last)))],
        Skew { minor, other } => vec![("Set `version`", UserAction::SetVersion((minor - 1).max(*other)))],
        JoinsApart { other, .. } => vec![("et `version`", UserAction::SetVersion(*other))],
        Unlisted => vec![("Stop the member's service", UserAction::Stop)],
        K3s(NotNow::Apart | NotNow::OtherAddress) => vec![("stop k3s", UserAction::Stop)],
        K3s(NotNow::UnresponsiveLearner) => vec![
            ("Repair that server", UserAction::StartOthers),
            ("remove it from the configuration", UserAction::DropEmptyServers),
        ],
        ForeignServiceStopped => vec![("Start that service", UserAction::StartOthers)],
        RestartFirst(closed) => vec![(
            "If that restart is refused too, remove the new servers",
            UserAction::PostponeJoins(closed.clone()),
        )],
        // No simulated server has such a disk.
        DiskInData(_) => vec![],
        Copied => vec![("copied or outdated data", UserAction::MendData)],
        // These say to apply again.
        JoinUnreachable | Rerouted | K3s(NotNow::InDoubt | NotNow::BootstrapInProgress(_)) => vec![],
        // Their causes have ended or are not simulated, so one that lasts is a circle.
        ForeignData | Unmounted(_) | RunsElsewhere | TokenGone | DataElsewhere(_) | OtherCluster(_) => vec![],
        PortTaken(..) | ClusterLost | Disagree(_) | CaExpired | NotImported | WalDeleted | UnstartedVoter(_) => {
            vec![]
        }
        K3s(NotNow::Differs(..) | NotNow::InTheWay(..)) => vec![],
    }
}

fn removal_refusal_advice(refusal: &LeavingRefusal) -> Quotes {
    use LeavingRefusal::*;
    match refusal {
        Quorum { .. } | NoQuorum => start_members_advice(),
        LastOne => vec![
            ("terraform state rm", UserAction::ForgetDeposed),
            ("remove this member in the next", UserAction::KeepServers),
        ],
        Awaited { .. } => vec![("If this member is down, put it back", UserAction::KeepIfDown)],
        LastServer | Disagree(_) => vec![],
    }
}

fn bootstrap_refusal_advice(refusal: &BootstrapRefusal) -> Quotes {
    use BootstrapRefusal::*;
    match refusal {
        PartlyBootstrapped { .. } => vec![("Put `servers` back", UserAction::RevertServers)],
        // The plan's warning has the recovery that it points to.
        PermitLost => vec![],
        K3s(_) => vec![("use a different server", UserAction::RevertServers)],
        Unreached(_) | HoldsData(_) | HoldsUnknownData(_) | Unmounted(_) | OtherCluster(_) | PortTaken(..) => vec![],
    }
}
