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
pub(super) enum Deed {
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
pub(super) fn of_plan(refused: PlanRefused) -> Vec<Deed> {
    match refused {
        PlanRefused::Join(refusal) => vec![Deed::Follow(refusal.remedy())],
        PlanRefused::Version => vec![Deed::RevertVersion],
        // "Change the servers in one apply, and `version` in the next."
        PlanRefused::TwoApplies { running_minor } => vec![Deed::SetVersion(running_minor)],
        PlanRefused::AllServersReplaced => vec![Deed::KeepServers],
        // The user has no newer state.
        PlanRefused::OlderState => vec![],
    }
}

pub(super) fn of_apply(why: &Why) -> Vec<Deed> {
    match why {
        Why::Join(refusal) => vec![Deed::Follow(refusal.remedy())],
        Why::Member(refusal) => actions_advised_by(refusal, of_member(refusal)),
        Why::Leaving(refusal) => actions_advised_by(refusal, of_leaving(refusal)),
        Why::BootstrapRefused(all) => all
            .iter()
            .flat_map(|one| actions_advised_by(one, bootstrap_refusal_advice(one)))
            .collect(),
        Why::ServerRemovalRefused(_) | Why::StillInUse | Why::HoldsData => vec![Deed::KeepServers],
        Why::NotStarted | Why::EndedWhileStarting => vec![Deed::MendData],
        // These say to apply again, after a repair of what no longer fails.
        Why::Unreached | Why::Late | Why::Stopped | Why::Pairs | Why::Halted | Why::Cluster(_) => vec![],
    }
}

type Quotes = Vec<(&'static str, Deed)>;

fn actions_advised_by(refusal: &impl ToString, quotes: Quotes) -> Vec<Deed> {
    let text = refusal.to_string();
    let found = quotes.into_iter().filter(|(words, _)| text.contains(words));
    let remedies = [Remedy::PostponeRemoval, Remedy::DeclareMembers].into_iter();
    let remedies = remedies.filter(|remedy| text.contains(&remedy.to_string()));
    found.map(|(_, deed)| deed).chain(remedies.map(Deed::Follow)).collect()
}

fn start_members_advice() -> Quotes {
    vec![("Bring ", Deed::StartOthers)]
}

fn of_member(refusal: &MemberRefusal) -> Quotes {
    use MemberRefusal::*;
    match refusal {
        NoCluster | Quorum { .. } | TooFewHealthyToAddMember { .. } | Restart { .. } | Unsettled | NoQuorum => {
            start_members_advice()
        }
        DowngradeNotReady => vec![
            ("Bring back", Deed::StartOthers),
            ("remove it from `servers`", Deed::DropEmptyServers),
        ],
        Unrecognised => vec![("bring the other members back", Deed::StartOthers)],
        StartedOnly => vec![
            ("Start the other members", Deed::StartOthers),
            ("back as they were", Deed::RevertSettings),
        ],
        JoinFirst { .. } => vec![
            ("revert that change", Deed::RevertVersion),
            ("remove it from `servers`", Deed::DropEmptyServers),
        ],
        Version { minor, last } => vec![("Set `version`", Deed::SetVersion(last + u64::from(minor > last)))],
        Skew { minor, other } => vec![("Set `version`", Deed::SetVersion((minor - 1).max(*other)))],
        JoinsApart { other, .. } => vec![("et `version`", Deed::SetVersion(*other))],
        Unlisted => vec![("Stop the member's service", Deed::Stop)],
        K3s(NotNow::Apart | NotNow::OtherAddress) => vec![("stop k3s", Deed::Stop)],
        K3s(NotNow::UnresponsiveLearner) => vec![
            ("Repair that server", Deed::StartOthers),
            ("remove it from the configuration", Deed::DropEmptyServers),
        ],
        ForeignServiceStopped => vec![("Start that service", Deed::StartOthers)],
        RestartFirst(closed) => vec![(
            "If that restart is refused too, remove the new servers",
            Deed::PostponeJoins(closed.clone()),
        )],
        // No simulated server has such a disk.
        DiskInData(_) => vec![],
        Copied => vec![("copied or outdated data", Deed::MendData)],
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

fn of_leaving(refusal: &LeavingRefusal) -> Quotes {
    use LeavingRefusal::*;
    match refusal {
        Quorum { .. } | NoQuorum => start_members_advice(),
        LastOne => vec![
            ("terraform state rm", Deed::ForgetDeposed),
            ("remove this member in the next", Deed::KeepServers),
        ],
        Awaited { .. } => vec![("If this member is down, put it back", Deed::KeepIfDown)],
        LastServer | Disagree(_) => vec![],
    }
}

fn bootstrap_refusal_advice(refusal: &BootstrapRefusal) -> Quotes {
    use BootstrapRefusal::*;
    match refusal {
        PartlyBootstrapped { .. } => vec![("Put `servers` back", Deed::RevertServers)],
        // The plan's warning has the recovery that it points to.
        PermitLost => vec![],
        K3s(_) => vec![("use a different server", Deed::RevertServers)],
        Unreached(_) | HoldsData(_) | HoldsUnknownData(_) | Unmounted(_) | OtherCluster(_) | PortTaken(..) => vec![],
    }
}
