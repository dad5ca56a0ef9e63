//! Which member should lead. Every write waits for the leader's round trip to a majority.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::quorum;

/// Writes stop while a new leader catches up. The members are not asked at the same moment, so a busy cluster always shows some difference.
const NEARLY_CAUGHT_UP: u64 = 1000;
/// A move fails the writes in flight, which a smaller gain is not worth.
const NOTICEABLE_MS: u32 = 20;

/// What makes one server a better leader than another. The default prefers none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preference {
    /// The servers in `leader_networks`.
    pub servers: BTreeSet<String>,
    /// Each server's round trip to a majority in ms, as far as it is known.
    pub to_majority: BTreeMap<String, u32>,
}

/// A healthy voter that does not lead.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    pub id: u64,
    pub server: &'a str,
    pub applied: u64,
}

impl Preference {
    /// The ID of the next leader.
    pub fn successor(&self, mut candidates: Vec<Candidate<'_>>) -> Option<u64> {
        let most = candidates.iter().map(|one| one.applied).max()?;
        candidates.retain(|one| most - one.applied <= NEARLY_CAUGHT_UP);
        let distance = |one: &Candidate<'_>| self.to_majority.get(one.server);
        // A server that was not measured may be the nearest or the farthest.
        let are_measured = candidates.iter().all(|one| distance(one).is_some());
        let best = candidates.iter().max_by_key(|one| {
            let nearness = Reverse(distance(one).filter(|_| are_measured));
            (self.servers.contains(one.server), nearness, one.applied, one.id)
        });
        best.map(|one| one.id)
    }

    /// The round trips of both to a majority, if the user should know that `other` would be a much faster leader.
    pub fn far_leader(&self, leader: &str, other: &str) -> Option<(u32, u32)> {
        let (far, near) = (*self.to_majority.get(leader)?, *self.to_majority.get(other)?);
        (!self.servers.contains(leader) && is_far(far, near) && self.is_near(other)).then_some((far, near))
    }

    /// Whether this server may lead by `leader_networks`, and no other that may would be a much faster leader.
    pub fn is_near(&self, server: &str) -> bool {
        let may_lead = |name: &str| self.servers.is_empty() || self.servers.contains(name);
        let mut rivals = self.to_majority.iter().filter(|(name, _)| may_lead(name));
        let own = self.to_majority.get(server).filter(|_| may_lead(server));
        own.is_some_and(|own| !rivals.any(|(_, other)| is_far(*own, *other)))
    }
}

fn is_far(ms: u32, other: u32) -> bool {
    ms / 2 >= other && ms - other >= NOTICEABLE_MS
}

/// A voter's round trip to a majority, from its round trips to the other voters.
pub fn to_majority(voters: usize, mut round_trips: Vec<u32>) -> Option<u32> {
    round_trips.sort_unstable();
    round_trips.get(quorum(voters).checked_sub(2)?).copied()
}

/// Whether every quorum includes one of so many voters. No failure of servers then leaves a quorum without one of them, but a partition can still
/// keep a client from that one.
pub fn is_in_every_quorum(some: usize, voters: usize) -> bool {
    some + quorum(voters) > voters
}

#[cfg(test)]
mod tests {
    use super::*;

    fn preference(servers: &[&str], to_majority: &[(&str, u32)]) -> Preference {
        Preference {
            servers: servers.iter().map(ToString::to_string).collect(),
            to_majority: to_majority.iter().map(|(name, ms)| (name.to_string(), *ms)).collect(),
        }
    }

    #[test]
    fn a_successor_has_caught_up_is_preferred_and_is_near_in_this_order() {
        let chosen = |preference: Preference, applied| {
            let both = [(1, "b", applied), (2, "c", 9000)];
            preference.successor(
                both.map(|(id, server, applied)| Candidate { id, server, applied })
                    .into(),
            )
        };
        let measured = [("b", 10), ("c", 150)];
        assert_eq!(chosen(preference(&[], &measured), 8990), Some(1));
        assert_eq!(chosen(preference(&["c"], &measured), 9001), Some(2));
        assert_eq!(chosen(preference(&["b"], &measured), 100), Some(2));
        for known in [&measured[..0], &measured[..1], &measured[1..]] {
            assert_eq!(chosen(preference(&[], known), 9000), Some(2));
            assert_eq!(chosen(preference(&[], known), 9001), Some(1));
        }
    }

    #[test]
    fn a_far_leader_takes_twice_as_long_and_20_ms_more() {
        let far = |servers, a, c| preference(servers, &[("a", a), ("c", c)]).far_leader("c", "a");
        assert_eq!(far(&[], 20, 40), Some((40, 20)));
        assert_eq!(
            [
                far(&[], 1, 20),
                far(&[], 80, 159),
                far(&[], 150, 10),
                far(&["c"], 10, 150)
            ],
            [None; 4]
        );
    }

    #[test]
    fn a_move_is_advised_only_to_the_nearest_of_the_leader_networks() {
        let preference = preference(&["b", "d"], &[("a", 10), ("b", 40), ("c", 300), ("d", 100)]);
        let advised = ["a", "b", "d"].map(|other| preference.far_leader("c", other));
        assert_eq!(advised, [None, Some((300, 40)), None]);
    }

    #[test]
    fn a_majority_is_the_voter_and_its_nearest_peers() {
        assert_eq!(to_majority(3, vec![150, 10]), Some(10));
        assert_eq!(to_majority(5, vec![150, 11, 0, 10]), Some(10));
        assert_eq!(to_majority(1, vec![]), None);
        assert!(is_in_every_quorum(2, 3) && is_in_every_quorum(2, 4) && is_in_every_quorum(3, 5));
        assert!(!is_in_every_quorum(1, 3) && !is_in_every_quorum(2, 5) && !is_in_every_quorum(0, 1));
    }
}
