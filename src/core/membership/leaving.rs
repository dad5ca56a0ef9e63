//! How a member leaves: together with all others, alone, or not now. Quorum first.
//!
#![doc = include_str!("leaving.md")]

use std::collections::BTreeSet;
use std::fmt;

use super::quorum;
use super::remedy::Remedy;

/// One member as etcd's member list and the servers show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedMember {
    /// The name of its server, as its peer URL has it though no state of ours may know that server; or its ID where that says nothing.
    pub name: String,
    pub is_voter: bool,
    /// It answers, and knows a leader.
    pub is_healthy: bool,
    /// It never started, and is of a server that the cluster does not have any more: a founder that was given up.
    pub is_abandoned: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteReason {
    /// For good.
    PermanentRemoval,
    /// Another one is to come in its place, in the same run.
    Replacement,
}

/// The plan for a member's cluster, as far as Terraform had made it when it planned the member's delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterPlan {
    Stays,
    /// The cluster goes too, or nothing of the plan says that it stays.
    MayBeDestroyed,
    /// The run plans the cluster after the member.
    Unknown,
}

/// This run's plans for the cluster's servers.
#[derive(Clone, Copy, Debug)]
pub struct PlannedMembership<'a> {
    /// Whether the plan says that the cluster stays; `false` where that is not known.
    pub cluster_stays: bool,
    /// Those whose members are to leave for good, as far as it was said.
    pub leaving_servers: &'a BTreeSet<String>,
    /// Those whose members are to be there, as far as it was said.
    pub incoming_servers: &'a BTreeSet<String>,
    /// Those that hold no member any more though the member list may have it, or one that rests, as far as they were looked at: an earlier
    /// run that was cut off has stopped them, or they have lost it. The server of the member that is to leave may be among them.
    pub servers_without_member: &'a BTreeSet<String>,
    /// Whether a member rests already. Then an earlier run has begun to end the cluster, and was cut off.
    pub teardown_has_begun: bool,
}

/// The decision about a member that is to leave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaveDecision {
    /// The cluster rests with it: stop it, without membership changes, and leave its data where it is. Only the cluster's delete knows that the data
    /// is no longer needed.
    StopAndKeepData,
    /// The reconciler says this in place of [`Self::StopAndKeepData`] if the cluster may stay: leave the member running. The delete of the cluster stops it.
    LeaveRunning,
    /// It is in the cluster no more: stop it.
    AlreadyRemoved,
    /// Remove it from the cluster through another member, then stop it.
    RemoveAndStop,
    /// Remove a founder first that was given up: it counts for the quorum, and never voted.
    RemoveAbandonedMemberFirst,
    Refuse(LeavingRefusal),
}

#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "leaving-")]
pub enum LeavingRefusal {
    /// The members that would stay healthy are no quorum of those that would remain.
    #[strum(serialize = "breaks-quorum")]
    WouldLoseQuorum {
        /// Voters that would remain.
        remaining_voters: usize,
        healthy: usize,
    },
    /// No member answers, and others may still run.
    NoQuorum,
    /// It is the last one, and its cluster is to stay: a new member would find nothing to join.
    #[strum(serialize = "last-member")]
    LastMember,
    /// It is to be replaced, and no other server of its cluster runs.
    #[strum(serialize = "last-server")]
    LastRunningServer,
    /// It is the last one, and the members of these servers are to be there, and have not joined yet.
    #[strum(serialize = "successors-pending")]
    OthersNotJoinedYet {
        /// Their names.
        incoming_servers: Vec<String>,
    },
    /// The voters hold different data, and this member's may be right.
    #[strum(serialize = "data-differs")]
    DataDiffers(Box<super::consistency::DataDivergence>),
}

impl LeavingRefusal {
    /// Whether it may well pass by itself: a leader is elected within seconds, and others of the same run may be on their way.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::WouldLoseQuorum { .. }
                | Self::NoQuorum
                | Self::LastRunningServer
                | Self::OthersNotJoinedYet { .. }
                | Self::DataDiffers(_)
        )
    }
}

impl LeavingRefusal {
    /// Whether other members have to get healthy first.
    pub fn needs_healthy_peers(&self) -> bool {
        matches!(self, Self::WouldLoseQuorum { .. } | Self::NoQuorum)
    }
}

impl fmt::Display for LeavingRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LeavingRefusal::DataDiffers(disagreement) => disagreement.fmt(f),
            LeavingRefusal::WouldLoseQuorum { remaining_voters, healthy } => write!(
                f,
                "without this member, {healthy} of {remaining_voters} voting members would be healthy, and {} are needed for a quorum. Bring the other members \
                 back. If their servers are permanently lost, remove those servers from the configuration. {} Then apply again",
                quorum(*remaining_voters), Remedy::PostponeRemoval
            ),
            LeavingRefusal::NoQuorum => write!(f,
                "no member that responds has a leader, and a member can only be removed while the cluster has a quorum. Bring a quorum back, and apply \
                 again. {} If most members are permanently lost, see \"Recover from quorum loss\" in the guide \"Disaster recovery\", or for k3s in the \
                 guide \"k3s operations\".\n\nTo destroy the whole cluster, destroy the cluster's resource in the same run. If the cluster's bootstrap was \
                 interrupted, run `terraform apply` with all members first", Remedy::PostponeRemoval
            ),
            LeavingRefusal::LastMember => f.write_str(
                "this is the last member of its cluster, and the cluster is not being destroyed. Without this member, new members would have nothing to \
                 join. To move the cluster, add the new members in one apply, and remove this member in the next. To destroy the cluster, remove its \
                 resource in the same run.\n\nIf the plan deletes a deposed object, run `terraform state rm` for this member, and apply: the new object \
                 takes over the running member",
            ),
            LeavingRefusal::LastRunningServer => f.write_str("this server is to be replaced, but no other server of its cluster is running"),
            LeavingRefusal::OthersNotJoinedYet { incoming_servers } => write!(
                f,
                "this is the last member of its cluster, so removing it would destroy the cluster. The members that are to remain ({}) have not joined \
                 yet. Fix the errors that are reported for those members, and apply again. If this member is down, put it back into \
                 the configuration first: the apply then repairs it, so that the others can join",
                incoming_servers.join(", ")
            ),
        }
    }
}

/// Decides how `name` leaves. `members` is the member list that a quorum confirmed, if any. `others_run`: a member that stays is running, or its
/// server is unreachable.
///
/// No cluster ends here. Terraform says which members stay member by member, in any order, and that the cluster is to end is not
/// said to its members at all.
pub fn decide_leave(
    name: &str,
    fate: DeleteReason,
    run: &PlannedMembership<'_>,
    members: Option<&[ListedMember]>,
    others_run: bool,
) -> LeaveDecision {
    let Some(members) = members else {
        // A cluster that was being ended gets no quorum any more, and what rests keeps its data.
        return if others_run && !run.teardown_has_begun {
            LeaveDecision::Refuse(LeavingRefusal::NoQuorum)
        } else {
            decide_for_last_member(name, fate, run)
        };
    };
    let Some(own) = members.iter().find(|peer| peer.name == name) else {
        return LeaveDecision::AlreadyRemoved;
    };
    let others: Vec<&ListedMember> = members.iter().filter(|peer| peer.name != name).collect();
    if others.is_empty() {
        return decide_for_last_member(name, fate, run);
    }
    // No remaining member would need a quorum.
    let goes = |peer: &&ListedMember| {
        run.leaving_servers.contains(&peer.name) || run.servers_without_member.contains(&peer.name)
    };
    let ends = fate == DeleteReason::PermanentRemoval && run.incoming_servers.is_empty() && !run.cluster_stays;
    if ends && others.iter().all(goes) {
        return LeaveDecision::StopAndKeepData;
    }
    let remaining_voters = others.iter().filter(|peer| peer.is_voter).count();
    let healthy = others.iter().filter(|peer| peer.is_voter && peer.is_healthy).count();
    // One that is gone had no part in the quorum that confirms the list, and its absence takes nothing from that. A member that can't be
    // asked does not matter then: a member may have joined that the state of this one does not know.
    // A member that another run left running counts as gone, and still votes.
    let had_a_vote = own.is_voter && (own.is_healthy || !run.servers_without_member.contains(name));
    if had_a_vote && healthy < quorum(remaining_voters) {
        let given_up = others.iter().any(|peer| peer.is_voter && peer.is_abandoned);
        if given_up && healthy + usize::from(own.is_healthy) >= quorum(remaining_voters) {
            return LeaveDecision::RemoveAbandonedMemberFirst;
        }
        return LeaveDecision::Refuse(LeavingRefusal::WouldLoseQuorum {
            remaining_voters,
            healthy,
        });
    }
    LeaveDecision::RemoveAndStop
}

/// Decides for the case that no member of the cluster would remain.
fn decide_for_last_member(name: &str, fate: DeleteReason, run: &PlannedMembership<'_>) -> LeaveDecision {
    let incoming_servers: Vec<String> = run
        .incoming_servers
        .iter()
        .filter(|other| *other != name)
        .cloned()
        .collect();
    if !incoming_servers.is_empty() {
        LeaveDecision::Refuse(LeavingRefusal::OthersNotJoinedYet { incoming_servers })
    } else if fate == DeleteReason::Replacement || run.cluster_stays {
        LeaveDecision::Refuse(LeavingRefusal::LastMember)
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
                is_abandoned: false,
            })
            .collect()
    }

    fn quorum_refusal(healthy: usize) -> LeaveDecision {
        LeaveDecision::Refuse(LeavingRefusal::WouldLoseQuorum {
            remaining_voters: 2,
            healthy,
        })
    }

    fn name_set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// Where `leaving` go and `coming` are to be there.
    fn decide_with_plan(
        name: &str,
        fate: DeleteReason,
        (leaving, coming, cluster_stays): (&[&str], &[&str], bool),
        members: Option<&[ListedMember]>,
        others_run: bool,
    ) -> LeaveDecision {
        let run = PlannedMembership {
            cluster_stays,
            leaving_servers: &name_set(leaving),
            incoming_servers: &name_set(coming),
            servers_without_member: &BTreeSet::new(),
            teardown_has_begun: false,
        };
        decide_leave(name, fate, &run, members, others_run)
    }

    /// And nothing is known of the others.
    fn decide_leaving_alone(name: &str, members: Option<&[ListedMember]>, others_run: bool) -> LeaveDecision {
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
        let decided = |fate| decide_with_plan("s0", fate, (all, &[], false), Some(&members), true);
        assert_eq!(decided(DeleteReason::PermanentRemoval), LeaveDecision::StopAndKeepData);
        // One that comes again does not leave with those that go for good.
        let refused = quorum_refusal(0);
        assert_eq!(decided(DeleteReason::Replacement), refused);
    }

    #[test]
    fn a_removal_that_breaks_the_quorum_is_refused_with_the_counts() {
        let LeaveDecision::Refuse(refusal) =
            decide_leaving_alone("s0", Some(&voters_with_health(&[true, true, false])), true)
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
            decide_leaving_alone("s0", Some(&voters_with_health(&[false, true, true])), true),
            LeaveDecision::RemoveAndStop
        );
        assert_eq!(
            decide_leaving_alone("s0", None, true),
            LeaveDecision::Refuse(LeavingRefusal::NoQuorum)
        );
    }

    #[test]
    fn members_can_leave_one_by_one_until_none_is_left() {
        assert_eq!(
            decide_leaving_alone("s0", Some(&voters_with_health(&[true, true, true])), true),
            LeaveDecision::RemoveAndStop
        );
        assert_eq!(
            decide_leaving_alone("s0", Some(&voters_with_health(&[true, true])), true),
            LeaveDecision::RemoveAndStop
        );
        assert_eq!(
            decide_leaving_alone("s0", Some(&voters_with_health(&[true])), true),
            LeaveDecision::StopAndKeepData
        );
        assert_eq!(
            decide_leaving_alone("s9", Some(&voters_with_health(&[true])), true),
            LeaveDecision::AlreadyRemoved
        );
        assert_eq!(decide_leaving_alone("s0", None, false), LeaveDecision::StopAndKeepData);
    }

    /// Seen in the simulation: two processes, and a destroy that was killed three times. Each of the last two members waited for the other.
    #[test]
    fn an_interrupted_teardown_needs_no_quorum_to_finish() {
        let decided = |cluster_stays, coming: &[&str]| {
            let run = PlannedMembership {
                cluster_stays,
                leaving_servers: &name_set(&["s0"]),
                incoming_servers: &name_set(coming),
                servers_without_member: &name_set(&["s1", "s2"]),
                teardown_has_begun: true,
            };
            decide_leave("s0", DeleteReason::PermanentRemoval, &run, None, true)
        };
        assert_eq!(decided(false, &[]), LeaveDecision::StopAndKeepData);
        assert_eq!(decided(true, &[]), LeaveDecision::Refuse(LeavingRefusal::LastMember));
        assert!(matches!(
            decided(false, &["s1"]),
            LeaveDecision::Refuse(LeavingRefusal::OthersNotJoinedYet { .. })
        ));
    }

    #[test]
    fn an_abandoned_initial_member_is_removed_first() {
        let mut members = voters_with_health(&[true, true, false]);
        members[2].is_abandoned = true;
        assert_eq!(
            decide_leaving_alone("s0", Some(&members), true),
            LeaveDecision::RemoveAbandonedMemberFirst
        );
        members[1].is_healthy = false;
        let refused = quorum_refusal(0);
        assert_eq!(decide_leaving_alone("s0", Some(&members), true), refused);
    }

    #[test]
    fn the_last_member_is_not_replaced() {
        let refused = LeaveDecision::Refuse(LeavingRefusal::LastMember);
        let decided = |members: Option<&[ListedMember]>| {
            decide_with_plan("s0", DeleteReason::Replacement, (&[], &[], false), members, false)
        };
        assert_eq!(decided(Some(&voters_with_health(&[true]))), refused);
        assert_eq!(decided(None), refused);
    }

    #[test]
    fn the_last_member_waits_for_incoming_members() {
        let last = |coming: &[&str], stays, members: Option<&[ListedMember]>| {
            decide_with_plan(
                "s0",
                DeleteReason::PermanentRemoval,
                (&["s0"], coming, stays),
                members,
                false,
            )
        };
        let one = voters_with_health(&[true]);
        let awaited = LeaveDecision::Refuse(LeavingRefusal::OthersNotJoinedYet {
            incoming_servers: vec!["s1".to_owned()],
        });
        assert_eq!(last(&["s1"], false, Some(&one)), awaited, "s1 comes, and finds it");
        assert_eq!(last(&["s1"], true, None), awaited);
        assert_eq!(
            last(&[], true, Some(&one)),
            LeaveDecision::Refuse(LeavingRefusal::LastMember)
        );
        assert_eq!(last(&[], false, Some(&one)), LeaveDecision::StopAndKeepData);
        assert_eq!(last(&[], false, None), LeaveDecision::StopAndKeepData);
        // All that there are leave, and the cluster stays: one after the other.
        let three = voters_with_health(&[true, true, true]);
        let all: &[&str] = &["s0", "s1", "s2"];
        let of_three = |coming: &[&str], stays| {
            decide_with_plan(
                "s0",
                DeleteReason::PermanentRemoval,
                (all, coming, stays),
                Some(&three),
                true,
            )
        };
        assert_eq!(of_three(&["s3"], false), LeaveDecision::RemoveAndStop);
        assert_eq!(of_three(&[], true), LeaveDecision::RemoveAndStop);
        assert_eq!(of_three(&[], false), LeaveDecision::StopAndKeepData);
    }

    #[test]
    fn an_interrupted_teardown_continues_and_touches_no_data() {
        let (leaving, servers_without_member) = (name_set(&["s1", "s2"]), name_set(&["s0"]));
        let no_servers = BTreeSet::new();
        let members = voters_with_health(&[false, true, true]);
        let decided = |servers_without_member| {
            let run = PlannedMembership {
                cluster_stays: false,
                leaving_servers: &leaving,
                incoming_servers: &no_servers,
                servers_without_member,
                teardown_has_begun: false,
            };
            decide_leave("s1", DeleteReason::PermanentRemoval, &run, Some(&members), true)
        };
        assert_eq!(decided(&no_servers), quorum_refusal(1));
        // s0 may as well have lost its data, and be wanted.
        assert_eq!(decided(&servers_without_member), LeaveDecision::StopAndKeepData);
    }

    #[test]
    fn a_member_without_data_leaves_even_if_others_cannot_be_queried() {
        // s2 has joined since, and the state of s0 does not know its server.
        let members = voters_with_health(&[false, true, false]);
        let no_servers = BTreeSet::new();
        let decided = |servers_without_member: &BTreeSet<String>, members: Option<&[ListedMember]>| {
            let run = PlannedMembership {
                cluster_stays: false,
                leaving_servers: &name_set(&["s0"]),
                incoming_servers: &no_servers,
                servers_without_member,
                teardown_has_begun: false,
            };
            decide_leave("s0", DeleteReason::PermanentRemoval, &run, members, true)
        };
        let refused = quorum_refusal(1);
        assert_eq!(decided(&no_servers, Some(&members)), refused);
        assert_eq!(
            decided(&name_set(&["s0"]), Some(&members)),
            LeaveDecision::RemoveAndStop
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
            coming in prop::collection::btree_set(0usize..10, 0..2),
            gone in prop::collection::btree_set(0usize..9, 0..3),
            cluster_stays in any::<bool>(),
            replaced in any::<bool>(),
        ) {
            let members = voters_with_health(&healthy);
            let name = format!("s{who}");
            let named = |numbers: BTreeSet<usize>| -> BTreeSet<String> {
                numbers.into_iter().map(|number| format!("s{number}")).collect()
            };
            let (mut leaving, mut coming) = (named(leaving), named(coming));
            leaving.retain(|server| !coming.contains(server));
            coming.remove(&name);
            let fate = if replaced { DeleteReason::Replacement } else { DeleteReason::PermanentRemoval };
            if !replaced {
                leaving.insert(name.clone());
            }
            let gone = named(gone);
            let run = PlannedMembership { cluster_stays, leaving_servers: &leaving, incoming_servers: &coming, servers_without_member: &gone, teardown_has_begun: false };
            let rest: Vec<_> = members.iter().filter(|peer| peer.name != name).collect();
            match decide_leave(&name, fate, &run, Some(&members), true) {
                LeaveDecision::RemoveAndStop => {
                    let healthy = rest.iter().filter(|peer| peer.is_healthy).count();
                    prop_assert!(healthy >= quorum(rest.len()) || gone.contains(&name));
                }
                LeaveDecision::StopAndKeepData => {
                    prop_assert!(!replaced && !cluster_stays && coming.is_empty());
                    prop_assert!(rest.iter().all(|peer| leaving.contains(&peer.name) || gone.contains(&peer.name)));
                }
                LeaveDecision::RemoveAbandonedMemberFirst => prop_assert!(false, "no member was given up"),
                LeaveDecision::LeaveRunning => prop_assert!(false, "the reconciler makes that of `Rest`"),
                LeaveDecision::AlreadyRemoved => prop_assert!(who >= healthy.len()),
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
            is_abandoned: false,
        };
        let (none, own) = (BTreeSet::new(), BTreeSet::from(["a".to_owned()]));
        let run = PlannedMembership {
            cluster_stays: true,
            leaving_servers: &own,
            incoming_servers: &none,
            servers_without_member: &own,
            teardown_has_begun: false,
        };
        let members = [peer("a", true), peer("b", true), peer("c", false)];
        assert_eq!(
            decide_leave("a", DeleteReason::PermanentRemoval, &run, Some(&members), true),
            LeaveDecision::Refuse(LeavingRefusal::WouldLoseQuorum {
                remaining_voters: 2,
                healthy: 1
            })
        );
    }
}
