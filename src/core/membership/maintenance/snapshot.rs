//! Decides which member a snapshot is taken from, and which snapshots are kept.

use std::fmt;
use std::time::Duration;

/// How many log entries a member may lag behind the most advanced one, and still count as caught up.
const MAX_SNAPSHOT_SOURCE_LAG_ENTRIES: u64 = 5000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotSourceCandidate {
    pub name: String,
    pub has_leader: bool,
    pub is_leader: bool,
    pub is_voter: bool,
    /// Whether the member's server is `outbound_only`, and so probably has a thin uplink.
    pub is_outbound_only: bool,
    /// Whether an alarm, or a comparison with the others, shows that the member's data is corrupt.
    pub is_corrupt: bool,
    /// The index of the newest log entry that the member has applied.
    pub applied_index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub enum SnapshotRefusal {
    #[strum(serialize = "snapshot-no-member-answers")]
    NoMemberResponds,
    /// None of these responding members knows a leader, so their data may be stale.
    #[strum(serialize = "snapshot-no-quorum")]
    NoQuorum(Vec<String>),
    /// All responding members, which are named here, have corrupt data.
    #[strum(serialize = "snapshot-corrupt")]
    AllMembersCorrupt(Vec<String>),
    /// The member that the user named does not respond.
    #[strum(serialize = "snapshot-member-unresponsive")]
    RequestedMemberUnresponsive(String),
}

impl fmt::Display for SnapshotRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SnapshotRefusal::NoMemberResponds => {
                f.write_str("none of the cluster's members responds. Start them, and try again: a member that has just started responds only once a \
                    quorum is running. If most members are permanently lost, see the guide \"Recover from quorum loss\"")
            }
            SnapshotRefusal::NoQuorum(names) => write!(
                f,
                "none of the members that respond ({}) has a leader, so their data may be older than the data of the other members. To take the snapshot \
                 from one of them anyway, name it in `member`",
                names.join(", ")
            ),
            SnapshotRefusal::AllMembersCorrupt(names) => write!(
                f,
                "etcd reports that the data of every member that responds is corrupt ({}). To take the snapshot from one of them anyway, name it in `member`",
                names.join(", ")
            ),
            SnapshotRefusal::RequestedMemberUnresponsive(name) => write!(
                f,
                "the member on {name}, which `member` names, does not answer. Name a different member, or remove `member`"
            ),
        }
    }
}

/// Chooses the member to take a snapshot from: a voter that has caught up and does not lead, since the leader has the
/// most work. A member that the user names is taken without these checks.
///
/// # Errors
///
/// If no member's data can be trusted to be current.
pub fn choose_snapshot_source_member<'c>(
    candidates: &'c [SnapshotSourceCandidate],
    requested: Option<&str>,
) -> Result<&'c SnapshotSourceCandidate, SnapshotRefusal> {
    if let Some(requested) = requested {
        let member = candidates.iter().find(|candidate| candidate.name == requested);
        return member.ok_or_else(|| SnapshotRefusal::RequestedMemberUnresponsive(requested.to_owned()));
    }
    let names = || candidates.iter().map(|candidate| candidate.name.clone()).collect();
    if candidates.is_empty() {
        return Err(SnapshotRefusal::NoMemberResponds);
    }
    if candidates.iter().all(|candidate| candidate.is_corrupt) {
        return Err(SnapshotRefusal::AllMembersCorrupt(names()));
    }

    let newest_index = candidates.iter().map(|candidate| candidate.applied_index).max().unwrap_or(0);
    let eligible = candidates.iter().filter(|candidate| candidate.has_leader && !candidate.is_corrupt);
    let best = eligible.min_by_key(|candidate| {
        let lags = newest_index.saturating_sub(candidate.applied_index) > MAX_SNAPSHOT_SOURCE_LAG_ENTRIES;
        (lags, !candidate.is_voter, candidate.is_outbound_only, candidate.is_leader, &candidate.name)
    });
    best.ok_or_else(|| SnapshotRefusal::NoQuorum(names()))
}

/// The limits on how many snapshots are kept, and for how long. A snapshot is deleted if it exceeds either limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    pub max_count: Option<usize>,
    pub max_age: Option<Duration>,
}

impl Retention {
    /// The snapshots that exceed the limits, out of a list with their ages that has the oldest first. The newest
    /// snapshot is always kept.
    pub fn snapshots_to_delete<T>(self, oldest_first: Vec<(Duration, T)>) -> Vec<T> {
        let newer_count = (1..oldest_first.len()).rev();
        let is_expired = |newer_count, age| {
            self.max_count.is_some_and(|max_count| newer_count >= max_count)
                || self.max_age.is_some_and(|max_age| age > max_age)
        };
        newer_count
            .zip(oldest_first)
            .filter_map(|(newer_count, (age, snapshot))| is_expired(newer_count, age).then_some(snapshot))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn candidate(name: &str, is_leader: bool, applied_index: u64) -> SnapshotSourceCandidate {
        SnapshotSourceCandidate {
            name: name.to_owned(),
            has_leader: true,
            is_leader,
            is_voter: true,
            is_outbound_only: false,
            is_corrupt: false,
            applied_index,
        }
    }

    #[test]
    fn an_outbound_only_server_is_the_last_choice_among_current_voters() {
        let home = SnapshotSourceCandidate { is_outbound_only: true, ..candidate("a", false, 9000) };
        let chosen = |other| choose_snapshot_source_member(&[home.clone(), other], None).unwrap().name.clone();
        assert_eq!(chosen(candidate("b", true, 9000)), "b");
        assert_eq!(chosen(candidate("b", false, 1)), "a");
    }

    #[test]
    fn a_follower_that_has_caught_up_is_chosen() {
        let chosen = |candidates: &[SnapshotSourceCandidate]| {
            choose_snapshot_source_member(candidates, None).map(|one| one.name.clone())
        };
        let all = [candidate("a", true, 9000), candidate("b", false, 100), candidate("c", false, 8990)];
        assert_eq!(chosen(&all).unwrap(), "c");
        assert_eq!(chosen(&all[..2]).unwrap(), "a", "one that lags is worse than the leader");
        assert_eq!(chosen(&[]), Err(SnapshotRefusal::NoMemberResponds));
        let mut alone = candidate("a", false, 5);
        alone.has_leader = false;
        assert_eq!(chosen(std::slice::from_ref(&alone)), Err(SnapshotRefusal::NoQuorum(vec!["a".to_owned()])));
        assert_eq!(choose_snapshot_source_member(std::slice::from_ref(&alone), Some("a")).unwrap().name, "a");
        assert_eq!(
            choose_snapshot_source_member(&[alone], Some("b")),
            Err(SnapshotRefusal::RequestedMemberUnresponsive("b".to_owned()))
        );
    }

    proptest! {
        #[test]
        fn a_member_that_may_be_old_or_corrupt_is_never_chosen(
            observation in prop::collection::vec((any::<bool>(), any::<bool>(), any::<bool>(), any::<bool>(), 0u64..20_000), 0..8)
        ) {
            let all: Vec<SnapshotSourceCandidate> = observation.into_iter().enumerate().map(|(at, (has_leader, leads, is_voter, is_corrupt, applied_index))| SnapshotSourceCandidate {
                name: format!("s{at}"), has_leader, is_leader: leads && has_leader, is_voter, is_outbound_only: false, is_corrupt, applied_index,
            }).collect();
            let fit = all.iter().any(|one| one.has_leader && !one.is_corrupt);
            match choose_snapshot_source_member(&all, None) {
                Ok(one) => prop_assert!(one.has_leader && !one.is_corrupt),
                Err(_) => prop_assert!(!fit),
            }
        }

        #[test]
        fn retention_keeps_the_newest_snapshots(count in 0u64..20, keep in 1u64..25, most in 0u64..30) {
            let ages: Vec<u64> = (5..5 + count).rev().collect();
            let retention = Retention { max_count: usize::try_from(keep).ok(), max_age: Some(Duration::from_secs(most)) };
            let gone = retention.snapshots_to_delete(ages.iter().map(|age| (Duration::from_secs(*age), *age)).collect());
            let stay = keep.min(most.saturating_sub(4)).max(1);
            prop_assert_eq!(gone, (5 + stay..5 + count).rev().collect::<Vec<_>>());
        }
    }
}
