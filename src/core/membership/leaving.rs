//! Decides how a member leaves its cluster: together with all others, alone, or not yet. Keeping the quorum has
//! priority.
#![doc = include_str!("leaving.md")]

use std::collections::BTreeSet;
use std::fmt;

use super::quorum;
use super::remedy::Remedy;

/// One member as etcd's member list and the servers show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedMember {
    /// The name of the member's server, from its peer URL, even if no state knows that server. It is the member's ID if
    /// the URL names no server.
    pub name: String,
    pub is_voter: bool,
    /// Whether the member responds and knows a leader.
    pub is_healthy: bool,
    /// Whether the member never started, and its server is no longer part of the cluster: an abandoned initial member.
    pub is_abandoned_initial_member: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteReason {
    /// The member leaves permanently.
    PermanentRemoval,
    /// A new member takes this one's place in the same run.
    Replacement,
}

/// Whether the plan keeps a member's cluster, as far as Terraform had planned that when it planned the member's delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlannedClusterOutcome {
    Stays,
    /// The cluster is destroyed too, or nothing in the plan shows that it stays.
    MayBeDestroyed,
    /// The run plans the cluster only after the member, so the cluster's plan is not known.
    Unknown,
}

/// This run's plans for the cluster's servers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlannedMembershipChanges<'a> {
    /// Whether the plan says that the cluster stays; `false` where that is not known.
    pub plan_keeps_cluster: bool,
    /// The servers whose members this run removes permanently, as far as that was announced.
    pub leaving_servers: &'a BTreeSet<String>,
    /// The servers whose members are to exist after this run, as far as that was announced.
    pub created_or_updated_servers: &'a BTreeSet<String>,
    /// The observed servers that have no member, or only one that was stopped for a teardown, although the member list
    /// may still have it: an interrupted run has stopped the member, or the server has lost it. The server of the
    /// leaving member may be among them.
    pub servers_without_member: &'a BTreeSet<String>,
    /// Whether an earlier run began to destroy the cluster and was interrupted, which shows in a member that is stopped
    /// and has the marker `resting`.
    pub earlier_destroy_was_interrupted: bool,
}

/// The decision about a member that is to leave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaveDecision {
    /// No member would remain: stop this one without changing the member list, and leave its data in place. Only the
    /// cluster's delete knows that the data is no longer needed.
    StopAndKeepData,
    /// Leave the member running; the cluster's delete stops it. The reconciler uses this in place of
    /// [`Self::StopAndKeepData`] if the cluster may stay.
    LeaveRunningForClusterDelete,
    /// The member is no longer in the member list: only stop it.
    StopAlreadyRemovedMember,
    /// Remove the member from the cluster through another member, then stop it.
    RemoveFromMemberListAndStop,
    /// First remove an initial member that never started and whose server has left: it counts for the quorum, and never
    /// voted.
    RemoveAbandonedMemberFirst,
    Refuse(LeavingRefusal),
}

#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub enum LeavingRefusal {
    /// The healthy voters that would remain are not a quorum of all remaining voters.
    #[strum(serialize = "leaving-breaks-quorum")]
    WouldLoseQuorum { remaining_voters: usize, healthy_remaining_voters: usize },
    /// No other voter reaches all that would remain.
    #[strum(serialize = "leaving-bridges-cut")]
    BridgesCut(super::peers::cuts::CutPair),
    /// No member responds, and other members may still be running.
    #[strum(serialize = "leaving-no-quorum")]
    NoQuorum,
    /// The member is the last one of a cluster that is to stay, so a new member would find nothing to join.
    #[strum(serialize = "leaving-last-member")]
    LastMemberOfRetainedCluster,
    /// The server is to be replaced, and no other server of its cluster runs.
    #[strum(serialize = "leaving-last-server")]
    WouldReplaceLastRunningServer,
    /// The member is the last one, and the members that are planned for other servers have not joined yet.
    #[strum(serialize = "leaving-successors-pending")]
    NewMembersNotJoinedYet {
        /// The names of the servers whose members have not joined yet.
        servers_not_joined_yet: Vec<String>,
    },
    /// The voters hold different data, and this member's may be right.
    #[strum(serialize = "leaving-data-differs")]
    VotersDataDiffers(Box<super::data::consistency::DataDivergence>),
}

impl LeavingRefusal {
    /// Whether the refusal may resolve by itself, so that a retry makes sense: a leader is elected within seconds, and
    /// other members of the same run may be starting.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::WouldLoseQuorum { .. }
                | Self::BridgesCut(_)
                | Self::NoQuorum
                | Self::WouldReplaceLastRunningServer
                | Self::NewMembersNotJoinedYet { .. }
                | Self::VotersDataDiffers(_)
        )
    }

    /// Whether the refusal lasts until other members are healthy.
    pub fn is_resolved_by_healthy_peers(&self) -> bool {
        matches!(self, Self::WouldLoseQuorum { .. } | Self::NoQuorum)
    }
}

impl fmt::Display for LeavingRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LeavingRefusal::BridgesCut(pair) => pair.fmt(f),
            LeavingRefusal::VotersDataDiffers(divergence) => divergence.fmt(f),
            LeavingRefusal::WouldLoseQuorum { remaining_voters, healthy_remaining_voters } => write!(
                f,
                "without this member, {healthy_remaining_voters} of {remaining_voters} voting members would be healthy, and {} are needed for a quorum. Bring the other members \
                 back. If their servers are permanently lost, remove those servers from the configuration. {} Then apply again",
                quorum(*remaining_voters), Remedy::RepairOthersBeforeRemoval
            ),
            LeavingRefusal::NoQuorum => write!(f,
                "no member that responds has a leader, and a member can only be removed while the cluster has a quorum. Bring a quorum back, and apply \
                 again. {} If most members are permanently lost, see the guide \"Recover from quorum loss\", or for k3s \
                 \"Recover from quorum loss\" in the guide \"k3s operations\".\n\nTo destroy the whole cluster, destroy the cluster's resource in the same run. If the cluster's bootstrap was \
                 interrupted, run `terraform apply` with all members first", Remedy::RepairOthersBeforeRemoval
            ),
            LeavingRefusal::LastMemberOfRetainedCluster => f.write_str(
                "this is the last member of its cluster, and the cluster is not being destroyed. Without this member, new members would have nothing to \
                 join. To move the cluster, add the new members in one apply, and remove this member in the next. To destroy the cluster, remove its \
                 resource in the same run.\n\nIf the plan deletes a deposed object, run `terraform state rm` for this member, and apply: the new object \
                 takes over the running member",
            ),
            LeavingRefusal::WouldReplaceLastRunningServer => f.write_str("this server is to be replaced, but no other server of its cluster is running"),
            LeavingRefusal::NewMembersNotJoinedYet { servers_not_joined_yet } => write!(
                f,
                "this is the last member of its cluster, so removing it would destroy the cluster. The members that are to remain ({}) have not joined \
                 yet. Fix the errors that are reported for those members, and apply again. If this member is down, put it back into \
                 the configuration first: the apply then repairs it, so that the others can join",
                servers_not_joined_yet.join(", ")
            ),
        }
    }
}

/// Decides how the member on the server `name` leaves. `members` is the member list that a quorum confirmed, if any.
/// `others_run`: a member that stays is running, or its server is unreachable.
///
/// This decision never destroys a cluster. Terraform reveals which members stay one at a time and in any order, and
/// never tells the members that the cluster is destroyed.
pub(crate) fn decide_leave(
    name: &str,
    delete_reason: DeleteReason,
    changes: &PlannedMembershipChanges<'_>,
    members: Option<&[ListedMember]>,
    others_run: bool,
) -> LeaveDecision {
    let Some(members) = members else {
        // A cluster whose teardown has begun gets no quorum again, and a member that is stopped for it keeps its data.
        return if others_run && !changes.earlier_destroy_was_interrupted {
            LeaveDecision::Refuse(LeavingRefusal::NoQuorum)
        } else {
            decide_for_last_member(name, delete_reason, changes)
        };
    };
    let Some(member) = members.iter().find(|peer| peer.name == name) else {
        return LeaveDecision::StopAlreadyRemovedMember;
    };
    let others: Vec<&ListedMember> = members.iter().filter(|peer| peer.name != name).collect();
    if others.is_empty() {
        return decide_for_last_member(name, delete_reason, changes);
    }

    // No remaining member would need a quorum.
    let is_leaving = |peer: &&ListedMember| {
        changes.leaving_servers.contains(&peer.name) || changes.servers_without_member.contains(&peer.name)
    };
    let cluster_may_end = delete_reason == DeleteReason::PermanentRemoval
        && changes.created_or_updated_servers.is_empty()
        && !changes.plan_keeps_cluster;
    if cluster_may_end && others.iter().all(is_leaving) {
        return LeaveDecision::StopAndKeepData;
    }

    let remaining_voters = others.iter().filter(|peer| peer.is_voter).count();
    let healthy_remaining_voters = others.iter().filter(|peer| peer.is_voter && peer.is_healthy).count();
    // A member that is gone had no part in the quorum that confirmed the list, so removing it takes nothing from that
    // quorum. A member that can't be queried does not matter then: one may have joined that this member's state does
    // not know. A member that another run left running counts as gone, but still votes.
    let had_a_vote = member.is_voter && (member.is_healthy || !changes.servers_without_member.contains(name));
    if had_a_vote && healthy_remaining_voters < quorum(remaining_voters) {
        let has_abandoned_voter = others.iter().any(|peer| peer.is_voter && peer.is_abandoned_initial_member);
        if has_abandoned_voter && healthy_remaining_voters + usize::from(member.is_healthy) >= quorum(remaining_voters)
        {
            return LeaveDecision::RemoveAbandonedMemberFirst;
        }
        return LeaveDecision::Refuse(LeavingRefusal::WouldLoseQuorum { remaining_voters, healthy_remaining_voters });
    }
    LeaveDecision::RemoveFromMemberListAndStop
}

/// Decides how a member leaves if no member of the cluster would remain.
fn decide_for_last_member(
    name: &str,
    delete_reason: DeleteReason,
    changes: &PlannedMembershipChanges<'_>,
) -> LeaveDecision {
    let servers_not_joined_yet: Vec<String> =
        changes.created_or_updated_servers.iter().filter(|other| *other != name).cloned().collect();
    if !servers_not_joined_yet.is_empty() {
        LeaveDecision::Refuse(LeavingRefusal::NewMembersNotJoinedYet { servers_not_joined_yet })
    } else if delete_reason == DeleteReason::Replacement || changes.plan_keeps_cluster {
        LeaveDecision::Refuse(LeavingRefusal::LastMemberOfRetainedCluster)
    } else {
        LeaveDecision::StopAndKeepData
    }
}

#[cfg(test)]
mod tests;
