//! How a member leaves: together with all others, alone, or not now. Quorum first.
//!
#![doc = include_str!("leaving.md")]

use std::collections::BTreeSet;
use std::fmt;

use super::quorum;
use super::remedy::Remedy;

/// One member as etcd's member list and the servers show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The name of its server, as its peer URL has it though no state of ours may know that server; or its ID where that says nothing.
    pub name: String,
    pub voter: bool,
    /// It answers, and knows a leader.
    pub healthy: bool,
    /// It never started, and is of a server that the cluster does not have any more: a founder that was given up.
    pub given_up: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteReason {
    /// For good.
    Gone,
    /// Another one is to come in its place, in the same run.
    Replaced,
}

/// The plan for a member's cluster, as far as Terraform had made it when it planned the member's delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterPlan {
    Stays,
    /// The cluster goes too, or nothing of the plan says that it stays.
    Goes,
    /// The run plans the cluster after the member.
    Unknown,
}

/// This run's plans for the cluster's servers.
#[derive(Clone, Copy, Debug)]
pub struct InThisRun<'a> {
    /// Whether the plan says that the cluster stays; `false` where that is not known.
    pub stays: bool,
    /// Those whose members are to leave for good, as far as it was said.
    pub leaving: &'a BTreeSet<String>,
    /// Those whose members are to be there, as far as it was said.
    pub coming: &'a BTreeSet<String>,
    /// Those that hold no member any more though the member list may have it, or one that rests, as far as they were looked at: an earlier
    /// run that was cut off has stopped them, or they have lost it. The server of the member that is to leave may be among them.
    pub gone: &'a BTreeSet<String>,
    /// Whether a member rests already. Then an earlier run has begun to end the cluster, and was cut off.
    pub ending: bool,
}

/// The decision about a member that is to leave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leaving {
    /// The cluster rests with it: stop it, without membership changes, and leave its data where it is. Only the cluster's delete knows that the data
    /// is no longer needed.
    Rest,
    /// The reconciler says this in place of [`Self::Rest`] if the cluster may stay: leave the member running. The delete of the cluster stops it.
    LeaveRunning,
    /// It is in the cluster no more: stop it.
    Gone,
    /// Remove it from the cluster through another member, then stop it.
    Remove,
    /// Remove a founder first that was given up: it counts for the quorum, and never voted.
    RemoveGivenUp,
    Refuse(LeavingRefusal),
}

#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "leaving-")]
pub enum LeavingRefusal {
    /// The members that would stay healthy are no quorum of those that would remain.
    #[strum(serialize = "breaks-quorum")]
    Quorum {
        /// Voters that would remain.
        voters: usize,
        healthy: usize,
    },
    /// No member answers, and others may still run.
    NoQuorum,
    /// It is the last one, and its cluster is to stay: a new member would find nothing to join.
    #[strum(serialize = "last-member")]
    LastOne,
    /// It is to be replaced, and no other server of its cluster runs.
    #[strum(serialize = "last-server")]
    LastServer,
    /// It is the last one, and the members of these servers are to be there, and have not joined yet.
    #[strum(serialize = "successors-pending")]
    Awaited {
        /// Their names.
        coming: Vec<String>,
    },
    /// The voters hold different data, and this member's may be right.
    #[strum(serialize = "data-differs")]
    Disagree(Box<super::consistency::Disagreement>),
}

impl LeavingRefusal {
    /// Whether it may well pass by itself: a leader is elected within seconds, and others of the same run may be on their way.
    pub fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::Quorum { .. } | Self::NoQuorum | Self::LastServer | Self::Awaited { .. } | Self::Disagree(_)
        )
    }
}

impl LeavingRefusal {
    /// Whether other members have to get healthy first.
    pub fn is_for_others(&self) -> bool {
        matches!(self, Self::Quorum { .. } | Self::NoQuorum)
    }
}

impl fmt::Display for LeavingRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LeavingRefusal::Disagree(disagreement) => disagreement.fmt(f),
            LeavingRefusal::Quorum { voters, healthy } => write!(
                f,
                "without this member, {healthy} of {voters} voting members would be healthy, and {} are needed for a quorum. Bring the other members \
                 back. If their servers are permanently lost, remove those servers from the configuration. {} Then apply again",
                quorum(*voters), Remedy::PostponeRemoval
            ),
            LeavingRefusal::NoQuorum => write!(f,
                "no member that responds has a leader, and a member can only be removed while the cluster has a quorum. Bring a quorum back, and apply \
                 again. {} If most members are permanently lost, see \"Recover from quorum loss\" in the guide \"Disaster recovery\", or for k3s in the \
                 guide \"k3s operations\".\n\nTo destroy the whole cluster, destroy the cluster's resource in the same run. If the cluster's bootstrap was \
                 interrupted, run `terraform apply` with all members first", Remedy::PostponeRemoval
            ),
            LeavingRefusal::LastOne => f.write_str(
                "this is the last member of its cluster, and the cluster is not being destroyed. Without this member, new members would have nothing to \
                 join. To move the cluster, add the new members in one apply, and remove this member in the next. To destroy the cluster, remove its \
                 resource in the same run.\n\nIf the plan deletes a deposed object, run `terraform state rm` for this member, and apply: the new object \
                 takes over the running member",
            ),
            LeavingRefusal::LastServer => f.write_str("this server is to be replaced, but no other server of its cluster is running"),
            LeavingRefusal::Awaited { coming } => write!(
                f,
                "this is the last member of its cluster, so removing it would destroy the cluster. The members that are to remain ({}) have not joined \
                 yet. Fix the errors that are reported for those members, and apply again. If this member is down, put it back into \
                 the configuration first: the apply then repairs it, so that the others can join",
                coming.join(", ")
            ),
        }
    }
}

/// Decides how `name` leaves. `members` is the member list that a quorum confirmed, if any. `others_run`: a member that stays is running, or its
/// server is unreachable.
///
/// No cluster ends here. Terraform says which members stay member by member, in any order, and that the cluster is to end is not
/// said to its members at all.
pub fn decide(
    name: &str,
    fate: DeleteReason,
    run: &InThisRun<'_>,
    members: Option<&[Peer]>,
    others_run: bool,
) -> Leaving {
    let Some(members) = members else {
        // A cluster that was being ended gets no quorum any more, and what rests keeps its data.
        return if others_run && !run.ending {
            Leaving::Refuse(LeavingRefusal::NoQuorum)
        } else {
            rest(name, fate, run)
        };
    };
    let Some(own) = members.iter().find(|peer| peer.name == name) else {
        return Leaving::Gone;
    };
    let others: Vec<&Peer> = members.iter().filter(|peer| peer.name != name).collect();
    if others.is_empty() {
        return rest(name, fate, run);
    }
    // No remaining member would need a quorum.
    let goes = |peer: &&Peer| run.leaving.contains(&peer.name) || run.gone.contains(&peer.name);
    let ends = fate == DeleteReason::Gone && run.coming.is_empty() && !run.stays;
    if ends && others.iter().all(goes) {
        return Leaving::Rest;
    }
    let voters = others.iter().filter(|peer| peer.voter).count();
    let healthy = others.iter().filter(|peer| peer.voter && peer.healthy).count();
    // One that is gone had no part in the quorum that confirms the list, and its absence takes nothing from that. A member that can't be
    // asked does not matter then: a member may have joined that the state of this one does not know.
    // A member that another run left running counts as gone, and still votes.
    let had_a_vote = own.voter && (own.healthy || !run.gone.contains(name));
    if had_a_vote && healthy < quorum(voters) {
        let given_up = others.iter().any(|peer| peer.voter && peer.given_up);
        if given_up && healthy + usize::from(own.healthy) >= quorum(voters) {
            return Leaving::RemoveGivenUp;
        }
        return Leaving::Refuse(LeavingRefusal::Quorum { voters, healthy });
    }
    Leaving::Remove
}

/// Decides for the case that no member of the cluster would remain.
fn rest(name: &str, fate: DeleteReason, run: &InThisRun<'_>) -> Leaving {
    let coming: Vec<String> = run.coming.iter().filter(|other| *other != name).cloned().collect();
    if !coming.is_empty() {
        Leaving::Refuse(LeavingRefusal::Awaited { coming })
    } else if fate == DeleteReason::Replaced || run.stays {
        Leaving::Refuse(LeavingRefusal::LastOne)
    } else {
        Leaving::Rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn peers(healthy: &[bool]) -> Vec<Peer> {
        healthy
            .iter()
            .enumerate()
            .map(|(number, healthy)| Peer {
                name: format!("s{number}"),
                voter: true,
                healthy: *healthy,
                given_up: false,
            })
            .collect()
    }

    fn lacks(healthy: usize) -> Leaving {
        Leaving::Refuse(LeavingRefusal::Quorum { voters: 2, healthy })
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// Where `leaving` go and `coming` are to be there.
    fn decided(
        name: &str,
        fate: DeleteReason,
        (leaving, coming, stays): (&[&str], &[&str], bool),
        members: Option<&[Peer]>,
        others_run: bool,
    ) -> Leaving {
        let run = InThisRun {
            stays,
            leaving: &names(leaving),
            coming: &names(coming),
            gone: &BTreeSet::new(),
            ending: false,
        };
        decide(name, fate, &run, members, others_run)
    }

    /// And nothing is known of the others.
    fn alone(name: &str, members: Option<&[Peer]>, others_run: bool) -> Leaving {
        decided(name, DeleteReason::Gone, (&[name], &[], false), members, others_run)
    }

    #[test]
    fn all_together_need_no_membership_changes() {
        let all: &[&str] = &["s0", "s1", "s2"];
        let members = peers(&[true, false, false]);
        let decided = |fate| decided("s0", fate, (all, &[], false), Some(&members), true);
        assert_eq!(decided(DeleteReason::Gone), Leaving::Rest);
        // One that comes again does not leave with those that go for good.
        let refused = lacks(0);
        assert_eq!(decided(DeleteReason::Replaced), refused);
    }

    #[test]
    fn a_quorum_that_would_break_is_refused_with_the_arithmetic() {
        let Leaving::Refuse(refusal) = alone("s0", Some(&peers(&[true, true, false])), true) else {
            panic!()
        };
        assert!(
            refusal
                .to_string()
                .starts_with("without this member, 1 of 2 voting members would be healthy, and 2 are needed")
        );
    }

    #[test]
    fn a_dead_one_goes_while_the_others_are_a_quorum() {
        assert_eq!(alone("s0", Some(&peers(&[false, true, true])), true), Leaving::Remove);
        assert_eq!(alone("s0", None, true), Leaving::Refuse(LeavingRefusal::NoQuorum));
    }

    #[test]
    fn one_after_the_other_down_to_none() {
        assert_eq!(alone("s0", Some(&peers(&[true, true, true])), true), Leaving::Remove);
        assert_eq!(alone("s0", Some(&peers(&[true, true])), true), Leaving::Remove);
        assert_eq!(alone("s0", Some(&peers(&[true])), true), Leaving::Rest);
        assert_eq!(alone("s9", Some(&peers(&[true])), true), Leaving::Gone);
        assert_eq!(alone("s0", None, false), Leaving::Rest);
    }

    /// Seen in the simulation: two processes, and a destroy that was killed three times. Each of the last two members waited for the other.
    #[test]
    fn a_cluster_that_was_being_ended_needs_no_quorum_to_end() {
        let decided = |stays, coming: &[&str]| {
            let run = InThisRun {
                stays,
                leaving: &names(&["s0"]),
                coming: &names(coming),
                gone: &names(&["s1", "s2"]),
                ending: true,
            };
            decide("s0", DeleteReason::Gone, &run, None, true)
        };
        assert_eq!(decided(false, &[]), Leaving::Rest);
        assert_eq!(decided(true, &[]), Leaving::Refuse(LeavingRefusal::LastOne));
        assert!(matches!(
            decided(false, &["s1"]),
            Leaving::Refuse(LeavingRefusal::Awaited { .. })
        ));
    }

    #[test]
    fn an_abandoned_initial_member_is_removed_first() {
        let mut members = peers(&[true, true, false]);
        members[2].given_up = true;
        assert_eq!(alone("s0", Some(&members), true), Leaving::RemoveGivenUp);
        members[1].healthy = false;
        let refused = lacks(0);
        assert_eq!(alone("s0", Some(&members), true), refused);
    }

    #[test]
    fn the_last_one_is_not_replaced() {
        let refused = Leaving::Refuse(LeavingRefusal::LastOne);
        let decided =
            |members: Option<&[Peer]>| decided("s0", DeleteReason::Replaced, (&[], &[], false), members, false);
        assert_eq!(decided(Some(&peers(&[true]))), refused);
        assert_eq!(decided(None), refused);
    }

    #[test]
    fn the_last_one_waits_for_those_that_come() {
        let last = |coming: &[&str], stays, members: Option<&[Peer]>| {
            decided("s0", DeleteReason::Gone, (&["s0"], coming, stays), members, false)
        };
        let one = peers(&[true]);
        let awaited = Leaving::Refuse(LeavingRefusal::Awaited {
            coming: vec!["s1".to_owned()],
        });
        assert_eq!(last(&["s1"], false, Some(&one)), awaited, "s1 comes, and finds it");
        assert_eq!(last(&["s1"], true, None), awaited);
        assert_eq!(last(&[], true, Some(&one)), Leaving::Refuse(LeavingRefusal::LastOne));
        assert_eq!(last(&[], false, Some(&one)), Leaving::Rest);
        assert_eq!(last(&[], false, None), Leaving::Rest);
        // All that there are leave, and the cluster stays: one after the other.
        let three = peers(&[true, true, true]);
        let all: &[&str] = &["s0", "s1", "s2"];
        let of_three =
            |coming: &[&str], stays| decided("s0", DeleteReason::Gone, (all, coming, stays), Some(&three), true);
        assert_eq!(of_three(&["s3"], false), Leaving::Remove);
        assert_eq!(of_three(&[], true), Leaving::Remove);
        assert_eq!(of_three(&[], false), Leaving::Rest);
    }

    #[test]
    fn a_teardown_that_was_cut_off_goes_on_and_touches_no_data() {
        let (leaving, gone) = (names(&["s1", "s2"]), names(&["s0"]));
        let no_servers = BTreeSet::new();
        let members = peers(&[false, true, true]);
        let decided = |gone| {
            let run = InThisRun {
                stays: false,
                leaving: &leaving,
                coming: &no_servers,
                gone,
                ending: false,
            };
            decide("s1", DeleteReason::Gone, &run, Some(&members), true)
        };
        assert_eq!(decided(&no_servers), lacks(1));
        // s0 may as well have lost its data, and be wanted.
        assert_eq!(decided(&gone), Leaving::Rest);
    }

    #[test]
    fn a_member_without_data_leaves_even_if_others_cannot_be_queried() {
        // s2 has joined since, and the state of s0 does not know its server.
        let members = peers(&[false, true, false]);
        let no_servers = BTreeSet::new();
        let decided = |gone: &BTreeSet<String>, members: Option<&[Peer]>| {
            let run = InThisRun {
                stays: false,
                leaving: &names(&["s0"]),
                coming: &no_servers,
                gone,
                ending: false,
            };
            decide("s0", DeleteReason::Gone, &run, members, true)
        };
        let refused = lacks(1);
        assert_eq!(decided(&no_servers, Some(&members)), refused);
        assert_eq!(decided(&names(&["s0"]), Some(&members)), Leaving::Remove);
        // That another one has lost its data makes up for nothing.
        assert_eq!(decided(&names(&["s2"]), Some(&members)), refused);
        // Without a member list, nothing is confirmed.
        assert_eq!(
            decided(&names(&["s0"]), None),
            Leaving::Refuse(LeavingRefusal::NoQuorum)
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
            stays in any::<bool>(),
            replaced in any::<bool>(),
        ) {
            let members = peers(&healthy);
            let name = format!("s{who}");
            let named = |numbers: BTreeSet<usize>| -> BTreeSet<String> {
                numbers.into_iter().map(|number| format!("s{number}")).collect()
            };
            let (mut leaving, mut coming) = (named(leaving), named(coming));
            leaving.retain(|server| !coming.contains(server));
            coming.remove(&name);
            let fate = if replaced { DeleteReason::Replaced } else { DeleteReason::Gone };
            if !replaced {
                leaving.insert(name.clone());
            }
            let gone = named(gone);
            let run = InThisRun { stays, leaving: &leaving, coming: &coming, gone: &gone, ending: false };
            let rest: Vec<_> = members.iter().filter(|peer| peer.name != name).collect();
            match decide(&name, fate, &run, Some(&members), true) {
                Leaving::Remove => {
                    let healthy = rest.iter().filter(|peer| peer.healthy).count();
                    prop_assert!(healthy >= quorum(rest.len()) || gone.contains(&name));
                }
                Leaving::Rest => {
                    prop_assert!(!replaced && !stays && coming.is_empty());
                    prop_assert!(rest.iter().all(|peer| leaving.contains(&peer.name) || gone.contains(&peer.name)));
                }
                Leaving::RemoveGivenUp => prop_assert!(false, "no member was given up"),
                Leaving::LeaveRunning => prop_assert!(false, "the reconciler makes that of `Rest`"),
                Leaving::Gone => prop_assert!(who >= healthy.len()),
                Leaving::Refuse(_) => {}
            }
        }
    }

    #[test]
    fn a_voter_that_was_left_running_is_not_removed_at_the_cost_of_the_quorum() {
        let peer = |name: &str, healthy| Peer {
            name: name.to_owned(),
            voter: true,
            healthy,
            given_up: false,
        };
        let (none, own) = (BTreeSet::new(), BTreeSet::from(["a".to_owned()]));
        let run = InThisRun {
            stays: true,
            leaving: &own,
            coming: &none,
            gone: &own,
            ending: false,
        };
        let members = [peer("a", true), peer("b", true), peer("c", false)];
        assert_eq!(
            decide("a", DeleteReason::Gone, &run, Some(&members), true),
            Leaving::Refuse(LeavingRefusal::Quorum { voters: 2, healthy: 1 })
        );
    }
}
