//! Which servers get a new member address. The address belongs to the member, so a new machine does not inherit it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::{Data, Holding};
use crate::core::membership::member_list::MemberList;
use crate::core::membership::quorum;

/// What a server that was reached has of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occupancy {
    Empty,
    /// With the address in its options. A new machine with an old volume has no options.
    Member(Option<Ipv4Addr>),
}

impl Occupancy {
    pub fn from_contents(holding: &Holding, node_ip: Option<Ipv4Addr>) -> Self {
        match holding.data == Data::Empty && !holding.runs && holding.unmounted.is_none() {
            true => Self::Empty,
            false => Self::Member(node_ip),
        }
    }
}

/// The addresses that stay, of those that a state has `stored`. The other servers get new ones. `moved` have another private address than in that state.
pub fn staying(
    stored: &BTreeMap<String, Ipv4Addr>,
    moved: &BTreeSet<String>,
    reached: &BTreeMap<String, Occupancy>,
) -> BTreeMap<String, Ipv4Addr> {
    let mut staying = stored.clone();
    // The data may come back on volumes, or be that of another program than k3s.
    if reached.values().all(|one| *one == Occupancy::Empty) {
        return staying;
    }
    for name in moved {
        match reached.get(name) {
            Some(Occupancy::Empty) => drop(staying.remove(name)),
            // The run in which it joined has not stored its state.
            Some(Occupancy::Member(Some(own))) if !staying.values().any(|other| other == own) => {
                staying.insert(name.clone(), *own);
            }
            _ => {}
        }
    }
    staying
}

/// Why the previous members of new machines can't be removed now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotRetired {
    #[error("no quorum of the cluster responds")]
    NoQuorum,
    #[error("{} of the {others} other voters have to be healthy, and only {healthy} are", quorum(*.others))]
    Quorum { others: usize, healthy: usize },
    #[error("another run has just started a member on server {0}")]
    MemberStillResponds(String),
    #[error("{0}")]
    Failed(String),
}

/// The IDs of the members that the previous machines of these servers had.
///
/// # Errors
/// If their removal would not leave a healthy quorum.
pub fn to_retire(list: &MemberList, renewed: &BTreeSet<String>) -> Result<Vec<u64>, NotRetired> {
    let previous = || {
        let listed = list.entries.iter();
        listed.filter(|one| one.server.as_ref().is_some_and(|name| renewed.contains(name)))
    };
    if let Some(name) = previous().find(|one| one.healthy).and_then(|one| one.server.clone()) {
        return Err(NotRetired::MemberStillResponds(name));
    }
    let voters = || list.entries.iter().filter(|one| one.voter);
    let (others, healthy) = (
        voters().count().saturating_sub(1),
        voters().filter(|one| one.healthy).count(),
    );
    // The first removal needs the most.
    if previous().any(|one| one.voter) && healthy < quorum(others) {
        return Err(NotRetired::Quorum { others, healthy });
    }
    Ok(previous().map(|one| one.id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::membership::member_list::Entry;

    fn address(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, last)
    }

    /// The address of `a2` after its private address has changed.
    fn address_after_move(a1: Occupancy, a2: Option<Occupancy>) -> Option<Ipv4Addr> {
        let stored = BTreeMap::from([("a1".to_owned(), address(11)), ("a2".to_owned(), address(12))]);
        let mut reached = BTreeMap::from([("a1".to_owned(), a1)]);
        reached.extend(a2.map(|a2| ("a2".to_owned(), a2)));
        let staying = staying(&stored, &BTreeSet::from(["a2".to_owned()]), &reached);
        assert_eq!(staying["a1"], address(11));
        staying.get("a2").copied()
    }

    #[test]
    fn only_a_reached_machine_without_data_gets_a_new_address() {
        let member = |last| Occupancy::Member(Some(address(last)));
        assert_eq!(address_after_move(member(11), Some(Occupancy::Empty)), None);
        for kept in [None, Some(Occupancy::Member(None)), Some(member(12)), Some(member(11))] {
            assert_eq!(address_after_move(member(11), kept), Some(address(12)), "{kept:?}");
        }
        assert_eq!(
            address_after_move(Occupancy::Empty, Some(Occupancy::Empty)),
            Some(address(12))
        );
    }

    #[test]
    fn a_machine_that_has_joined_is_believed_over_an_older_state() {
        let joined = Occupancy::Member(Some(address(13)));
        assert_eq!(
            address_after_move(Occupancy::Member(None), Some(joined)),
            Some(address(13))
        );
    }

    #[test]
    fn previous_members_leave_only_beside_a_healthy_quorum() {
        let retire = |healthy: &[bool], renewed: &[&str]| {
            let entries = healthy.iter().zip(0..).map(|(healthy, id)| Entry {
                id,
                server: Some(format!("s{id}")),
                known: true,
                has_foreign_url: false,
                voter: true,
                started: true,
                healthy: *healthy,
                minor: None,
            });
            let list = MemberList {
                entries: entries.collect(),
                ..MemberList::default()
            };
            to_retire(&list, &renewed.iter().map(|name| (*name).to_owned()).collect())
        };
        assert_eq!(retire(&[true, true, false], &["s2"]), Ok(vec![2]));
        assert_eq!(retire(&[true, true, true, false, false], &["s3", "s4"]), Ok(vec![3, 4]));
        assert_eq!(retire(&[true, true], &["s2"]), Ok(vec![]));
        let weak = NotRetired::Quorum { others: 2, healthy: 1 };
        assert_eq!(retire(&[true, false, false], &["s2"]), Err(weak));
        assert_eq!(
            retire(&[true; 3], &["s2"]),
            Err(NotRetired::MemberStillResponds("s2".to_owned()))
        );
    }
}
