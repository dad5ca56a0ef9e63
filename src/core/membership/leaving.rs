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

#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "leaving-")]
pub enum LeavingRefusal {
    /// The healthy voters that would remain are not a quorum of all remaining voters.
    #[strum(serialize = "breaks-quorum")]
    WouldLoseQuorum {
        remaining_voters: usize,
        healthy_remaining_voters: usize,
    },
    /// No other voter reaches all that would remain.
    BridgesCut(super::cuts::CutPair),
    /// No member responds, and other members may still be running.
    NoQuorum,
    /// The member is the last one of a cluster that is to stay, so a new member would find nothing to join.
    #[strum(serialize = "last-member")]
    LastMemberOfRetainedCluster,
    /// The server is to be replaced, and no other server of its cluster runs.
    #[strum(serialize = "last-server")]
    WouldReplaceLastRunningServer,
    /// The member is the last one, and the members that are planned for other servers have not joined yet.
    #[strum(serialize = "successors-pending")]
    NewMembersNotJoinedYet {
        /// The names of the servers whose members have not joined yet.
        servers_not_joined_yet: Vec<String>,
    },
    /// The voters hold different data, and this member's may be right.
    #[strum(serialize = "data-differs")]
    VotersDataDiffers(Box<super::data_consistency::DataDivergence>),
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
}

impl LeavingRefusal {
    /// Whether the refusal lasts until other members are healthy.
    pub fn is_resolved_by_healthy_peers(&self) -> bool {
        matches!(self, Self::WouldLoseQuorum { .. } | Self::NoQuorum)
    }
}

impl fmt::Display for LeavingRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LeavingRefusal::BridgesCut(pair) => pair.fmt(f),
            LeavingRefusal::VotersDataDiffers(disagreement) => disagreement.fmt(f),
            LeavingRefusal::WouldLoseQuorum { remaining_voters, healthy_remaining_voters } => write!(
                f,
                "without this member, {healthy_remaining_voters} of {remaining_voters} voting members would be healthy, and {} are needed for a quorum. Bring the other members \
                 back. If their servers are permanently lost, remove those servers from the configuration. {} Then apply again",
                quorum(*remaining_voters), Remedy::RepairOthersBeforeRemoval
            ),
            LeavingRefusal::NoQuorum => write!(f,
                "no member that responds has a leader, and a member can only be removed while the cluster has a quorum. Bring a quorum back, and apply \
                 again. {} If most members are permanently lost, see \"Recover from quorum loss\" in the guide \"Disaster recovery\", or for k3s in the \
                 guide \"k3s operations\".\n\nTo destroy the whole cluster, destroy the cluster's resource in the same run. If the cluster's bootstrap was \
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
    run: &PlannedMembershipChanges<'_>,
    members: Option<&[ListedMember]>,
    others_run: bool,
) -> LeaveDecision {
    let Some(members) = members else {
        // A cluster whose teardown has begun gets no quorum again, and a member that is stopped for it keeps its data.
        return if others_run && !run.earlier_destroy_was_interrupted {
            LeaveDecision::Refuse(LeavingRefusal::NoQuorum)
        } else {
            decide_for_last_member(name, delete_reason, run)
        };
    };
    let Some(own) = members.iter().find(|peer| peer.name == name) else {
        return LeaveDecision::StopAlreadyRemovedMember;
    };
    let others: Vec<&ListedMember> = members.iter().filter(|peer| peer.name != name).collect();
    if others.is_empty() {
        return decide_for_last_member(name, delete_reason, run);
    }
    // No remaining member would need a quorum.
    let goes = |peer: &&ListedMember| {
        run.leaving_servers.contains(&peer.name) || run.servers_without_member.contains(&peer.name)
    };
    let ends = delete_reason == DeleteReason::PermanentRemoval
        && run.created_or_updated_servers.is_empty()
        && !run.plan_keeps_cluster;
    if ends && others.iter().all(goes) {
        return LeaveDecision::StopAndKeepData;
    }
    let remaining_voters = others.iter().filter(|peer| peer.is_voter).count();
    let healthy_remaining_voters = others.iter().filter(|peer| peer.is_voter && peer.is_healthy).count();
    // A member that is gone had no part in the quorum that confirmed the list, so removing it takes nothing from that
    // quorum. A member that can't be queried does not matter then: one may have joined that this member's state does
    // not know. A member that another run left running counts as gone, but still votes.
    let had_a_vote = own.is_voter && (own.is_healthy || !run.servers_without_member.contains(name));
    if had_a_vote && healthy_remaining_voters < quorum(remaining_voters) {
        let given_up = others
            .iter()
            .any(|peer| peer.is_voter && peer.is_abandoned_initial_member);
        if given_up && healthy_remaining_voters + usize::from(own.is_healthy) >= quorum(remaining_voters) {
            return LeaveDecision::RemoveAbandonedMemberFirst;
        }
        return LeaveDecision::Refuse(LeavingRefusal::WouldLoseQuorum {
            remaining_voters,
            healthy_remaining_voters,
        });
    }
    LeaveDecision::RemoveFromMemberListAndStop
}

/// Decides how a member leaves if no member of the cluster would remain.
fn decide_for_last_member(
    name: &str,
    delete_reason: DeleteReason,
    run: &PlannedMembershipChanges<'_>,
) -> LeaveDecision {
    let servers_not_joined_yet: Vec<String> = run
        .created_or_updated_servers
        .iter()
        .filter(|other| *other != name)
        .cloned()
        .collect();
    if !servers_not_joined_yet.is_empty() {
        LeaveDecision::Refuse(LeavingRefusal::NewMembersNotJoinedYet { servers_not_joined_yet })
    } else if delete_reason == DeleteReason::Replacement || run.plan_keeps_cluster {
        LeaveDecision::Refuse(LeavingRefusal::LastMemberOfRetainedCluster)
    } else {
        LeaveDecision::StopAndKeepData
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn voters_with_health(healthy: &[bool]) -> Vec<ListedMember> {
        healthy
            .iter()
            .enumerate()
            .map(|(number, healthy)| ListedMember {
                name: format!("s{number}"),
                is_voter: true,
                is_healthy: *healthy,
                is_abandoned_initial_member: false,
            })
            .collect()
    }

    fn would_lose_quorum_decision(healthy_remaining_voters: usize) -> LeaveDecision {
        LeaveDecision::Refuse(LeavingRefusal::WouldLoseQuorum {
            remaining_voters: 2,
            healthy_remaining_voters,
        })
    }

    fn name_set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// The decision in a run that removes the members of the first list of servers, and creates or updates those of the
    /// second.
    fn decide_with_plan(
        name: &str,
        delete_reason: DeleteReason,
        (leaving, incoming_servers, plan_keeps_cluster): (&[&str], &[&str], bool),
        members: Option<&[ListedMember]>,
        others_run: bool,
    ) -> LeaveDecision {
        let run = PlannedMembershipChanges {
            plan_keeps_cluster,
            leaving_servers: &name_set(leaving),
            created_or_updated_servers: &name_set(incoming_servers),
            servers_without_member: &BTreeSet::new(),
            earlier_destroy_was_interrupted: false,
        };
        decide_leave(name, delete_reason, &run, members, others_run)
    }

    /// The decision for a member that leaves permanently, in a run with no known plans for the other members.
    fn decide_single_permanent_removal(
        name: &str,
        members: Option<&[ListedMember]>,
        others_run: bool,
    ) -> LeaveDecision {
        decide_with_plan(
            name,
            DeleteReason::PermanentRemoval,
            (&[name], &[], false),
            members,
            others_run,
        )
    }

    #[test]
    fn members_that_all_leave_need_no_membership_changes() {
        let all: &[&str] = &["s0", "s1", "s2"];
        let members = voters_with_health(&[true, false, false]);
        let decided = |delete_reason| decide_with_plan("s0", delete_reason, (all, &[], false), Some(&members), true);
        assert_eq!(decided(DeleteReason::PermanentRemoval), LeaveDecision::StopAndKeepData);
        // A member that is replaced does not leave with those that leave permanently.
        let refused = would_lose_quorum_decision(0);
        assert_eq!(decided(DeleteReason::Replacement), refused);
    }

    #[test]
    fn a_removal_that_breaks_the_quorum_is_refused_with_the_counts() {
        let LeaveDecision::Refuse(refusal) =
            decide_single_permanent_removal("s0", Some(&voters_with_health(&[true, true, false])), true)
        else {
            panic!()
        };
        assert!(
            refusal
                .to_string()
                .starts_with("without this member, 1 of 2 voting members would be healthy, and 2 are needed")
        );
    }

    #[test]
    fn a_dead_member_is_removed_while_the_others_are_a_quorum() {
        assert_eq!(
            decide_single_permanent_removal("s0", Some(&voters_with_health(&[false, true, true])), true),
            LeaveDecision::RemoveFromMemberListAndStop
        );
        assert_eq!(
            decide_single_permanent_removal("s0", None, true),
            LeaveDecision::Refuse(LeavingRefusal::NoQuorum)
        );
    }

    #[test]
    fn members_can_leave_one_by_one_until_none_is_left() {
        assert_eq!(
            decide_single_permanent_removal("s0", Some(&voters_with_health(&[true, true, true])), true),
            LeaveDecision::RemoveFromMemberListAndStop
        );
        assert_eq!(
            decide_single_permanent_removal("s0", Some(&voters_with_health(&[true, true])), true),
            LeaveDecision::RemoveFromMemberListAndStop
        );
        assert_eq!(
            decide_single_permanent_removal("s0", Some(&voters_with_health(&[true])), true),
            LeaveDecision::StopAndKeepData
        );
        assert_eq!(
            decide_single_permanent_removal("s9", Some(&voters_with_health(&[true])), true),
            LeaveDecision::StopAlreadyRemovedMember
        );
        assert_eq!(
            decide_single_permanent_removal("s0", None, false),
            LeaveDecision::StopAndKeepData
        );
    }

    /// The simulation found this case with two processes and a destroy that was killed three times: each of the last
    /// two members waited for the other.
    #[test]
    fn an_interrupted_teardown_needs_no_quorum_to_finish() {
        let decided = |plan_keeps_cluster, incoming_servers: &[&str]| {
            let run = PlannedMembershipChanges {
                plan_keeps_cluster,
                leaving_servers: &name_set(&["s0"]),
                created_or_updated_servers: &name_set(incoming_servers),
                servers_without_member: &name_set(&["s1", "s2"]),
                earlier_destroy_was_interrupted: true,
            };
            decide_leave("s0", DeleteReason::PermanentRemoval, &run, None, true)
        };
        assert_eq!(decided(false, &[]), LeaveDecision::StopAndKeepData);
        assert_eq!(
            decided(true, &[]),
            LeaveDecision::Refuse(LeavingRefusal::LastMemberOfRetainedCluster)
        );
        assert!(matches!(
            decided(false, &["s1"]),
            LeaveDecision::Refuse(LeavingRefusal::NewMembersNotJoinedYet { .. })
        ));
    }

    #[test]
    fn an_abandoned_initial_member_is_removed_first() {
        let mut members = voters_with_health(&[true, true, false]);
        members[2].is_abandoned_initial_member = true;
        assert_eq!(
            decide_single_permanent_removal("s0", Some(&members), true),
            LeaveDecision::RemoveAbandonedMemberFirst
        );
        members[1].is_healthy = false;
        let refused = would_lose_quorum_decision(0);
        assert_eq!(decide_single_permanent_removal("s0", Some(&members), true), refused);
    }

    #[test]
    fn the_last_member_is_not_replaced() {
        let refused = LeaveDecision::Refuse(LeavingRefusal::LastMemberOfRetainedCluster);
        let decided = |members: Option<&[ListedMember]>| {
            decide_with_plan("s0", DeleteReason::Replacement, (&[], &[], false), members, false)
        };
        assert_eq!(decided(Some(&voters_with_health(&[true]))), refused);
        assert_eq!(decided(None), refused);
    }

    #[test]
    fn the_last_member_waits_for_incoming_members() {
        let last = |incoming_servers: &[&str], stays, members: Option<&[ListedMember]>| {
            decide_with_plan(
                "s0",
                DeleteReason::PermanentRemoval,
                (&["s0"], incoming_servers, stays),
                members,
                false,
            )
        };
        let one = voters_with_health(&[true]);
        let awaited = LeaveDecision::Refuse(LeavingRefusal::NewMembersNotJoinedYet {
            servers_not_joined_yet: vec!["s1".to_owned()],
        });
        assert_eq!(last(&["s1"], false, Some(&one)), awaited, "s1 comes, and finds it");
        assert_eq!(last(&["s1"], true, None), awaited);
        assert_eq!(
            last(&[], true, Some(&one)),
            LeaveDecision::Refuse(LeavingRefusal::LastMemberOfRetainedCluster)
        );
        assert_eq!(last(&[], false, Some(&one)), LeaveDecision::StopAndKeepData);
        assert_eq!(last(&[], false, None), LeaveDecision::StopAndKeepData);
        // All that there are leave, and the cluster stays: one after the other.
        let three = voters_with_health(&[true, true, true]);
        let all: &[&str] = &["s0", "s1", "s2"];
        let of_three = |incoming_servers: &[&str], stays| {
            decide_with_plan(
                "s0",
                DeleteReason::PermanentRemoval,
                (all, incoming_servers, stays),
                Some(&three),
                true,
            )
        };
        assert_eq!(of_three(&["s3"], false), LeaveDecision::RemoveFromMemberListAndStop);
        assert_eq!(of_three(&[], true), LeaveDecision::RemoveFromMemberListAndStop);
        assert_eq!(of_three(&[], false), LeaveDecision::StopAndKeepData);
    }

    #[test]
    fn an_interrupted_teardown_continues_and_touches_no_data() {
        let leaving = name_set(&["s1", "s2"]);
        let gone = name_set(&["s0"]);
        let no_servers = BTreeSet::new();
        let members = voters_with_health(&[false, true, true]);
        let decided = |gone| {
            let run = PlannedMembershipChanges {
                plan_keeps_cluster: false,
                leaving_servers: &leaving,
                created_or_updated_servers: &no_servers,
                servers_without_member: gone,
                earlier_destroy_was_interrupted: false,
            };
            decide_leave("s1", DeleteReason::PermanentRemoval, &run, Some(&members), true)
        };
        assert_eq!(decided(&no_servers), would_lose_quorum_decision(1));
        // s0 may as well have lost its data, and be desired.
        assert_eq!(decided(&gone), LeaveDecision::StopAndKeepData);
    }

    #[test]
    fn a_member_without_data_leaves_even_if_others_cannot_be_queried() {
        // s2 has joined since, and the state of s0 does not know its server.
        let members = voters_with_health(&[false, true, false]);
        let no_servers = BTreeSet::new();
        let decided = |servers_without_member: &BTreeSet<String>, members: Option<&[ListedMember]>| {
            let run = PlannedMembershipChanges {
                plan_keeps_cluster: false,
                leaving_servers: &name_set(&["s0"]),
                created_or_updated_servers: &no_servers,
                servers_without_member,
                earlier_destroy_was_interrupted: false,
            };
            decide_leave("s0", DeleteReason::PermanentRemoval, &run, members, true)
        };
        let refused = would_lose_quorum_decision(1);
        assert_eq!(decided(&no_servers, Some(&members)), refused);
        assert_eq!(
            decided(&name_set(&["s0"]), Some(&members)),
            LeaveDecision::RemoveFromMemberListAndStop
        );
        // That another one has lost its data makes up for nothing.
        assert_eq!(decided(&name_set(&["s2"]), Some(&members)), refused);
        // Without a member list, nothing is confirmed.
        assert_eq!(
            decided(&name_set(&["s0"]), None),
            LeaveDecision::Refuse(LeavingRefusal::NoQuorum)
        );
    }

    proptest! {
        /// However many leave, the remaining members are a quorum after every single step, unless all leave.
        #[test]
        fn the_remaining_members_are_a_quorum(
            healthy in prop::collection::vec(any::<bool>(), 1..9),
            who in 0usize..9,
            leaving in prop::collection::btree_set(0usize..9, 0..9),
            incoming_servers in prop::collection::btree_set(0usize..10, 0..2),
            gone in prop::collection::btree_set(0usize..9, 0..3),
            plan_keeps_cluster in any::<bool>(),
            replaced in any::<bool>(),
        ) {
            let members = voters_with_health(&healthy);
            let name = format!("s{who}");
            let named = |numbers: BTreeSet<usize>| -> BTreeSet<String> {
                numbers.into_iter().map(|number| format!("s{number}")).collect()
            };
            let (mut leaving, mut incoming_servers) = (named(leaving), named(incoming_servers));
            leaving.retain(|server| !incoming_servers.contains(server));
            incoming_servers.remove(&name);
            let delete_reason = if replaced { DeleteReason::Replacement } else { DeleteReason::PermanentRemoval };
            if !replaced {
                leaving.insert(name.clone());
            }
            let gone = named(gone);
            let run = PlannedMembershipChanges { plan_keeps_cluster, leaving_servers: &leaving, created_or_updated_servers: &incoming_servers, servers_without_member: &gone, earlier_destroy_was_interrupted: false };
            let rest: Vec<_> = members.iter().filter(|peer| peer.name != name).collect();
            match decide_leave(&name, delete_reason, &run, Some(&members), true) {
                LeaveDecision::RemoveFromMemberListAndStop => {
                    let healthy = rest.iter().filter(|peer| peer.is_healthy).count();
                    prop_assert!(healthy >= quorum(rest.len()) || gone.contains(&name));
                }
                LeaveDecision::StopAndKeepData => {
                    prop_assert!(!replaced && !plan_keeps_cluster && incoming_servers.is_empty());
                    prop_assert!(rest.iter().all(|peer| leaving.contains(&peer.name) || gone.contains(&peer.name)));
                }
                LeaveDecision::RemoveAbandonedMemberFirst => prop_assert!(false, "no member was given up"),
                LeaveDecision::LeaveRunningForClusterDelete => prop_assert!(false, "the reconciler makes that of `Rest`"),
                LeaveDecision::StopAlreadyRemovedMember => prop_assert!(who >= healthy.len()),
                LeaveDecision::Refuse(_) => {}
            }
        }
    }

    #[test]
    fn a_voter_that_was_left_running_is_not_removed_at_the_cost_of_the_quorum() {
        let peer = |name: &str, is_healthy| ListedMember {
            name: name.to_owned(),
            is_voter: true,
            is_healthy,
            is_abandoned_initial_member: false,
        };
        let none = BTreeSet::new();
        let own = BTreeSet::from(["a".to_owned()]);
        let run = PlannedMembershipChanges {
            plan_keeps_cluster: true,
            leaving_servers: &own,
            created_or_updated_servers: &none,
            servers_without_member: &own,
            earlier_destroy_was_interrupted: false,
        };
        let members = [peer("a", true), peer("b", true), peer("c", false)];
        assert_eq!(
            decide_leave("a", DeleteReason::PermanentRemoval, &run, Some(&members), true),
            LeaveDecision::Refuse(LeavingRefusal::WouldLoseQuorum {
                remaining_voters: 2,
                healthy_remaining_voters: 1
            })
        );
    }
}
