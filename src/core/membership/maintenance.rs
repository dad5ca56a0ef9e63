//! Decisions on maintenance: the order of defragmentation, leader transfer, compaction, and disarming alarms.

pub mod reboot;
pub mod snapshot;
pub mod stream_growth;

use std::collections::BTreeSet;
use std::fmt;

use super::leadership::{LeaderCandidate, LeaderPreference};
use super::peers::cuts::CutPair;
use super::{may_take_one_voter_offline, quorum};

/// How many log entries a member may lag before it may be receiving a snapshot: as many entries as etcd keeps for slow
/// followers (`SnapshotCatchUpEntries` in its `etcdserver/server.go`).
const SNAPSHOT_CATCH_UP_ENTRIES: u64 = 5000;

/// A member of the member list, with the status that it reported in the survey.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurveyedMember {
    pub id: u64,
    pub name: String,
    pub is_voter: bool,
    /// The member's status; `None` if it does not respond, or knows no leader.
    pub status: Option<VersionAndProgress>,
}

/// A member's version and raft progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionAndProgress {
    pub version: (u64, u64, u64),
    /// The index up to which the member has applied the log.
    pub applied_index: u64,
    /// The index up to which the log is committed, as far as the member knows.
    pub committed_index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DefragmentStep {
    /// Defragment the member with this ID.
    Defragment(u64),
    /// The leader, which has this ID, is next: move the leadership to another member first.
    MoveLeader(u64),
    Done,
    Refuse(DefragmentRefusal),
}

/// Why a maintenance action on a member is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DefragmentRefusal {
    Unresponsive(String),
    /// No other voter reaches all that would serve while the member on this server is defragmented.
    BridgesCut(String, CutPair),
    /// The cluster would have no quorum while this member is defragmented.
    WouldLoseQuorum {
        server: String,
        voters: usize,
        /// How many of the other voters are healthy.
        healthy_other_voters: usize,
        /// The voters that are not healthy.
        unhealthy_voters: Vec<String>,
    },
    /// The member lags so far that it may be receiving a snapshot, and its etcd version may lose data if it is
    /// defragmented then.
    MayBeReceivingSnapshot {
        server: String,
        /// How many log entries the member is behind.
        lag_entries: u64,
        version: (u64, u64, u64),
    },
}

impl fmt::Display for DefragmentRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BridgesCut(server, pair) => write!(f, "the member on {server} can't pause: {pair}"),
            Self::Unresponsive(name) => write!(
                f,
                "the member on {name} does not answer, or has no leader. Bring that member back, and run this action again"
            ),
            Self::WouldLoseQuorum { server, voters, healthy_other_voters, unhealthy_voters } => write!(
                f,
                "defragmenting the member on {server} would leave {healthy_other_voters} of {voters} voting members healthy, and {} are needed for a quorum. \
                 Bring back the members that are down ({}), and run this action again",
                quorum(*voters),
                unhealthy_voters.join(", ")
            ),
            Self::MayBeReceivingSnapshot { server, lag_entries, version: (major, minor, patch) } => write!(
                f,
                "the member on {server} is {lag_entries} entries behind, so it may be receiving a snapshot. If etcd {major}.{minor}.{patch} is defragmented during the \
                 transfer, it may damage its data (fixed in 3.5.23 and 3.6.5). Wait until the member has caught up, and run this action again"
            ),
        }
    }
}

/// Whether this etcd version may damage its data if it is defragmented while it applies a snapshot.
fn has_defragment_snapshot_bug(version: (u64, u64, u64)) -> bool {
    match version {
        (3, 5, patch) => patch < 23,
        (3, 6, patch) => patch < 5,
        (major, minor, _) => (major, minor) < (3, 5),
    }
}

/// Decides which member is defragmented next: one of the `servers` that is not in `done_ids`, in the order of their
/// names, with the leader last. A member serves no requests during its defragmentation, so the others must be a quorum,
/// as for a restart. The leadership is moved at most once.
pub(crate) fn next_defragment_step(
    members: &[SurveyedMember],
    leader: u64,
    servers: &BTreeSet<String>,
    done_ids: &BTreeSet<u64>,
    leader_move_was_tried: bool,
) -> DefragmentStep {
    let mut pending: Vec<&SurveyedMember> =
        members.iter().filter(|member| servers.contains(&member.name) && !done_ids.contains(&member.id)).collect();
    pending.sort_by_key(|member| (member.id == leader, member.name.clone()));
    let Some(next) = pending.first() else {
        return DefragmentStep::Done;
    };
    let Some(status) = &next.status else {
        return DefragmentStep::Refuse(DefragmentRefusal::Unresponsive(next.name.clone()));
    };

    let other_voters = || members.iter().filter(|member| member.is_voter && member.id != next.id);
    let healthy_other_voters = other_voters().filter(|member| member.status.is_some()).count();
    if next.is_voter && !may_take_one_voter_offline(other_voters().count() + 1, healthy_other_voters) {
        return DefragmentStep::Refuse(DefragmentRefusal::WouldLoseQuorum {
            server: next.name.clone(),
            voters: other_voters().count() + 1,
            healthy_other_voters,
            unhealthy_voters: other_voters()
                .filter(|member| member.status.is_none())
                .map(|member| member.name.clone())
                .collect(),
        });
    }

    let committed_index = members.iter().filter_map(|member| Some(member.status.as_ref()?.committed_index)).max();
    let lag_entries = committed_index.unwrap_or_default().saturating_sub(status.applied_index);
    if lag_entries > SNAPSHOT_CATCH_UP_ENTRIES && has_defragment_snapshot_bug(status.version) {
        return DefragmentStep::Refuse(DefragmentRefusal::MayBeReceivingSnapshot {
            server: next.name.clone(),
            lag_entries,
            version: status.version,
        });
    }

    if next.id == leader && healthy_other_voters > 0 && !leader_move_was_tried {
        return DefragmentStep::MoveLeader(leader);
    }
    DefragmentStep::Defragment(next.id)
}

/// Removes from `members` the followers that a peer has `lost` its connection to, if another healthy follower can lead.
pub fn exclude_disconnected_followers(members: &mut Vec<SurveyedMember>, leader: u64, lost: &BTreeSet<u64>) {
    let can_lead = |member: &SurveyedMember| {
        member.is_voter && member.id != leader && member.status.is_some() && !lost.contains(&member.id)
    };
    if members.iter().any(can_lead) {
        members.retain(can_lead);
    }
}

/// The ID of the next leader: the member that the user names, or else the best of the healthy followers. `None` if the
/// named member already leads.
///
/// # Errors
///
/// A message that explains why no member can lead.
pub fn choose_next_leader(
    members: &[SurveyedMember],
    leader: u64,
    requested_server: Option<&str>,
    preference: &LeaderPreference,
) -> Result<Option<u64>, String> {
    if let Some(name) = requested_server {
        let Some(member) = members.iter().find(|member| member.name == name) else {
            return Err(format!(
                "server {name} has no member in the member list. Name a server that has a voting member"
            ));
        };
        return match member {
            member if member.id == leader => Ok(None),
            member if !member.is_voter => Err(format!(
                "the member on {name} is a learner: it has no vote, so it cannot become the leader. Name a server that has a voting member"
            )),
            member if member.status.is_none() => Err(DefragmentRefusal::Unresponsive(name.to_owned()).to_string()),
            member => Ok(Some(member.id)),
        };
    }

    let candidates = members.iter().filter(|member| member.is_voter && member.id != leader);
    let candidates = candidates.filter_map(|member| {
        Some(LeaderCandidate {
            id: member.id,
            server: &member.name,
            applied_index: member.status.as_ref()?.applied_index,
        })
    });
    match preference.choose_successor(candidates.collect()) {
        Some(id) => Ok(Some(id)),
        None => Err("no voting member other than the leader answers, so no member can take over the leadership. Bring the other members back, and run this \
            action again".to_owned()),
    }
}

/// The history that a compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryToKeep {
    /// Keep everything from this revision on.
    FromRevision(i64),
    /// Keep this many of the newest revisions.
    LastRevisions(i64),
}

/// The revision to compact up to; `None` if there is nothing to drop.
///
/// # Errors
///
/// If the requested revision does not exist yet.
pub fn compaction_revision(current: i64, history: HistoryToKeep) -> Result<Option<i64>, String> {
    match history {
        HistoryToKeep::FromRevision(revision) if revision > current => Err(format!(
            "revision {revision} does not exist yet: the cluster is at revision {current}. Name that revision or an earlier one"
        )),
        HistoryToKeep::FromRevision(revision) => Ok((revision > 0).then_some(revision)),
        HistoryToKeep::LastRevisions(revisions) => {
            Ok(Some(current.saturating_sub(revisions)).filter(|revision| *revision > 0))
        }
    }
}

/// Checks that a database is below its quota again, so that its NOSPACE alarm may be disarmed.
///
/// # Errors
///
/// If the database still fills its quota.
pub fn check_db_is_below_quota(name: &str, size: u64, quota: u64) -> Result<(), String> {
    if quota > 0 && size >= quota {
        return Err(format!(
            "the database on {name} has {size} bytes, and its quota is {quota}. The next write would raise the NOSPACE alarm again. Free space first with \
             etcd_compact and then etcd_defragment. Or raise quota-backend-bytes in the members' config"
        ));
    }
    Ok(())
}

/// The member ID in a CORRUPT alarm when no majority agrees, so that etcd can't determine whose data is right
/// (`etcdserver/corrupt.go`, etcd 3.5 and later).
pub const CORRUPT_ALARM_UNKNOWN_MEMBER_ID: u64 = 0;

/// The listed members with a CORRUPT alarm that keep `own_id` from being restarted, removed or added. The result is
/// empty if `own_id` is corrupt itself, since its replacement fetches the data of the others. If it is
/// [`CORRUPT_ALARM_UNKNOWN_MEMBER_ID`], no member may be disturbed: any of them may have the only correct data.
#[must_use]
pub fn corrupt_members_blocking_change(corrupt_ids: &[u64], listed_ids: &[u64], own_id: Option<u64>) -> Vec<u64> {
    if corrupt_ids.contains(&CORRUPT_ALARM_UNKNOWN_MEMBER_ID) {
        return vec![CORRUPT_ALARM_UNKNOWN_MEMBER_ID];
    }
    if own_id.is_some_and(|own_id| corrupt_ids.contains(&own_id)) {
        return Vec::new();
    }
    corrupt_ids.iter().copied().filter(|id| listed_ids.contains(id)).collect()
}

/// The free bytes that a defragmentation needs. etcd writes a copy of all that is in use, and may need a new file of 64
/// MB for its log meanwhile.
pub fn free_bytes_to_defragment(in_use: u64) -> u64 {
    const WAL_FILE_BYTES: u64 = 64_000_000;
    let margin = in_use / 10;
    in_use.saturating_add(margin).saturating_add(WAL_FILE_BYTES)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn with_a_corrupt_alarm_only_corrupt_members_may_be_changed() {
        assert_eq!(corrupt_members_blocking_change(&[1], &[1, 2, 3], Some(2)), [1]);
        assert_eq!(corrupt_members_blocking_change(&[1], &[1, 2, 3], Some(1)), Vec::<u64>::new());
        assert_eq!(corrupt_members_blocking_change(&[1], &[1, 2, 3], None), [1]);
        // The member was removed, and another one is to join.
        assert_eq!(corrupt_members_blocking_change(&[1], &[2, 3], None), Vec::<u64>::new());
        assert_eq!(corrupt_members_blocking_change(&[0, 1], &[1, 2, 3], Some(1)), [CORRUPT_ALARM_UNKNOWN_MEMBER_ID]);
    }

    fn member(id: u64, is_voter: bool, version: Option<(u64, u64, u64)>) -> SurveyedMember {
        SurveyedMember {
            id,
            name: format!("s{id}"),
            is_voter,
            status: version.map(|version| VersionAndProgress {
                version,
                applied_index: 10_000,
                committed_index: 10_000,
            }),
        }
    }

    fn member_names(members: &[SurveyedMember]) -> BTreeSet<String> {
        members.iter().map(|one| one.name.clone()).collect()
    }

    const RECENT_VERSION: Option<(u64, u64, u64)> = Some((3, 6, 16));

    #[test]
    fn a_disconnected_follower_leads_only_as_the_last_resort() {
        let next = |lost: &[u64]| {
            let mut members =
                vec![member(1, true, RECENT_VERSION), member(2, true, RECENT_VERSION), member(3, true, RECENT_VERSION)];
            exclude_disconnected_followers(&mut members, 1, &lost.iter().copied().collect());
            choose_next_leader(&members, 1, None, &LeaderPreference::default())
        };
        assert_eq!([next(&[]), next(&[3]), next(&[2, 3])], [3, 2, 3].map(|id| Ok(Some(id))));
    }

    #[test]
    fn the_leader_is_defragmented_last_after_a_leader_move() {
        let members =
            [member(1, true, RECENT_VERSION), member(2, true, RECENT_VERSION), member(3, true, RECENT_VERSION)];
        let mut done = BTreeSet::new();
        let desired = member_names(&members);
        assert_eq!(next_defragment_step(&members, 1, &desired, &done, false), DefragmentStep::Defragment(2));
        done.insert(2);
        assert_eq!(next_defragment_step(&members, 1, &desired, &done, false), DefragmentStep::Defragment(3));
        done.insert(3);
        assert_eq!(next_defragment_step(&members, 1, &desired, &done, false), DefragmentStep::MoveLeader(1));
        assert_eq!(next_defragment_step(&members, 2, &desired, &done, true), DefragmentStep::Defragment(1));
        done.insert(1);
        assert_eq!(next_defragment_step(&members, 2, &desired, &done, true), DefragmentStep::Done);
    }

    #[test]
    fn a_member_is_not_defragmented_if_its_pause_costs_the_quorum() {
        let members = [member(1, true, RECENT_VERSION), member(2, true, RECENT_VERSION), member(3, true, None)];
        let refused = next_defragment_step(&members, 1, &member_names(&members), &BTreeSet::new(), false);
        let DefragmentStep::Refuse(why @ DefragmentRefusal::WouldLoseQuorum { .. }) = refused else {
            panic!("{refused:?}")
        };
        assert!(why.to_string().contains("(s3)"), "{why}");
    }

    #[test]
    fn a_lagging_member_with_the_snapshot_bug_is_not_defragmented() {
        let mut members =
            vec![member(1, true, RECENT_VERSION), member(2, true, Some((3, 5, 22))), member(3, true, RECENT_VERSION)];
        let desired = ["s2".to_owned()].into();
        let next = |members: &[SurveyedMember]| next_defragment_step(members, 1, &desired, &BTreeSet::new(), false);
        assert_eq!(next(&members), DefragmentStep::Defragment(2));
        if let Some(report) = &mut members[1].status {
            report.applied_index = 100;
        }
        assert!(matches!(
            next(&members),
            DefragmentStep::Refuse(DefragmentRefusal::MayBeReceivingSnapshot { lag_entries: 9900, .. })
        ));
        if let Some(report) = &mut members[1].status {
            report.version = (3, 5, 23);
        }
        assert_eq!(next(&members), DefragmentStep::Defragment(2));
    }

    #[test]
    fn only_a_healthy_voter_may_become_the_leader() {
        let mut members = vec![
            member(1, true, RECENT_VERSION),
            member(2, true, RECENT_VERSION),
            member(3, false, RECENT_VERSION),
            member(4, true, None),
        ];
        if let Some(report) = &mut members[0].status {
            report.applied_index = 9;
        }
        let successor =
            |members, leader, desired| choose_next_leader(members, leader, desired, &LeaderPreference::default());
        assert_eq!(successor(&members, 2, None), Ok(Some(1)));
        assert_eq!(successor(&members, 1, None), Ok(Some(2)));
        assert_eq!(successor(&members, 1, Some("s1")), Ok(None));
        assert!(successor(&members, 1, Some("s3")).is_err_and(|why| why.contains("learner")));
        assert!(successor(&members, 1, Some("s4")).is_err_and(|why| why.contains("does not answer")));
        assert!(successor(&members, 1, Some("s9")).is_err());
    }

    #[test]
    fn compaction_refuses_a_future_revision() {
        assert_eq!(compaction_revision(100, HistoryToKeep::FromRevision(90)), Ok(Some(90)));
        assert_eq!(compaction_revision(100, HistoryToKeep::FromRevision(100)), Ok(Some(100)));
        assert!(compaction_revision(100, HistoryToKeep::FromRevision(101)).is_err());
        assert_eq!(compaction_revision(100, HistoryToKeep::LastRevisions(30)), Ok(Some(70)));
        assert_eq!(compaction_revision(100, HistoryToKeep::LastRevisions(100)), Ok(None));
    }

    #[test]
    fn an_alarm_stays_while_the_database_fills_its_quota() {
        assert!(check_db_is_below_quota("a1", 100, 100).is_err());
        assert!(check_db_is_below_quota("a1", 99, 100).is_ok());
    }

    proptest! {
        /// Whichever members are down, a defragmentation never leaves fewer healthy voters than a quorum, except in a
        /// cluster of one or two voters.
        #[test]
        fn defragmentation_always_keeps_a_quorum(voters in 1_usize..8, down in proptest::collection::btree_set(0_u64..8, 0..8), leader in 0_u64..8) {
            let voters = u64::try_from(voters).unwrap_or_default();
            let leader = leader % voters;
            let members: Vec<SurveyedMember> = (0..voters)
                .map(|id| member(id, true, RECENT_VERSION.filter(|_| !down.contains(&id) || id == leader)))
                .collect();
            let healthy = |without: u64| members.iter().filter(|one| one.id != without && one.status.is_some()).count();
            let mut done = BTreeSet::new();
            loop {
                match next_defragment_step(&members, leader, &member_names(&members), &done, true) {
                    DefragmentStep::Defragment(id) => {
                        let unavoidable = members.len() <= 2 && healthy(id) + 1 == members.len();
                        prop_assert!(healthy(id) >= quorum(members.len()) || unavoidable);
                        prop_assert!(id != leader || done.len() + 1 == members.len(), "the leader before others");
                        prop_assert!(done.insert(id), "twice");
                    }
                    DefragmentStep::Refuse(_) => break,
                    DefragmentStep::Done => {
                        prop_assert_eq!(done.len(), members.len());
                        break;
                    }
                    DefragmentStep::MoveLeader(_) => prop_assert!(false, "it was moved"),
                }
            }
        }
    }
}
