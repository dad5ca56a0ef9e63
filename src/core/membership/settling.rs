//! Whether a member of etcd 3.6 keeps its voters through any restart.
//!
#![doc = include_str!("settling.md")]

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::bootstrap::initial_etcd_ids::{ClusterId, MemberId, initial_cluster_id};
use super::member_list::MemberList;
use super::quorum;

/// The minor version of etcd whose members have to be settled.
pub const AFFECTED_MINOR: u64 = 6;
/// The first version that takes its voters from the database.
pub const FIRST_HEALING_VERSION: (u64, u64, u64) = (3, 7, 3);
/// The highest `snapshot-count` for which the provider appends entries. It is the default of etcd 3.5.
pub const MAX_SNAPSHOT_COUNT: u64 = 100_000;

/// The number of log entries between two raft snapshots. etcd takes 0 for its default.
pub fn effective_snapshot_count(configured: Option<u64>, minor_version: u64) -> u64 {
    let default = if minor_version < 6 { 100_000 } else { 10_000 };
    configured.filter(|count| *count > 0).unwrap_or(default)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftRole {
    Voter,
    Learner,
}

/// The voters and learners, by member ID.
pub type RaftRoles = BTreeMap<u64, RaftRole>;

impl RaftRole {
    pub fn new(is_learner: bool) -> Self {
        if is_learner { Self::Learner } else { Self::Voter }
    }
}

impl MemberList {
    pub fn raft_roles(&self) -> RaftRoles {
        self.entries.iter().map(|entry| (entry.id, RaftRole::new(!entry.is_voter))).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftSnapshot {
    /// The index of the last log entry that the snapshot covers.
    pub index: u64,
    pub roles: RaftRoles,
}

/// The finding that a member is wrong. It is stored on the member's server, as JSON.
///
/// It never has to be withdrawn: no ID returns to an earlier role, so a healed member can't show these errors again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongVoters {
    /// The index of the snapshot that showed it. An earlier snapshot is only the newest one after a repair.
    index: u64,
    /// The roles that differed from the member list. `None` is for a listed member that the snapshot lacks.
    errors: BTreeMap<u64, Option<RaftRole>>,
}

impl WrongVoters {
    /// Compares a snapshot that was taken after the last change of the `listed` members. `None` if it is right.
    pub(crate) fn find(snapshot: &RaftSnapshot, listed: &RaftRoles) -> Option<Self> {
        let roles = snapshot.roles.keys().chain(listed.keys()).map(|id| (*id, snapshot.roles.get(id).copied()));
        let errors: BTreeMap<_, _> = roles.filter(|(id, role)| role.as_ref() != listed.get(id)).collect();
        (!errors.is_empty()).then_some(Self { index: snapshot.index, errors })
    }

    fn is_repeated_by(&self, later: &Self) -> bool {
        later.index >= self.index && later.errors.iter().any(|(id, role)| self.errors.get(id) == Some(role))
    }
}

/// What a running member's server shows of its raft snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedSnapshots {
    pub newest: Option<RaftSnapshot>,
    /// The `snapshot-count` in the configuration that the process was started with.
    pub configured_count: Option<u64>,
    pub earlier_finding: Option<WrongVoters>,
}

/// The members that a snapshot is compared with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CurrentMembers {
    pub roles: RaftRoles,
    pub cluster_id: u64,
    /// A member that was added and removed again leaves the initial members, and two changes in the log.
    pub any_was_removed: bool,
}

impl CurrentMembers {
    fn never_changed(&self) -> bool {
        let ids: Vec<MemberId> = self.roles.keys().copied().map(MemberId).collect();
        !self.any_was_removed && initial_cluster_id(&ids) == ClusterId(self.cluster_id)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettlingState {
    Settled,
    /// A restart may give the member old voters, until this many entries have been appended.
    Unsettled {
        entries: u64,
    },
    /// The member is unsettled, and its `snapshot-count` is above [`MAX_SNAPSHOT_COUNT`].
    CountTooHigh(u64),
    Wrong,
}

impl SettlingState {
    pub(crate) fn unsettled(snapshot_count: u64) -> Self {
        match snapshot_count {
            ..=MAX_SNAPSHOT_COUNT => Self::Unsettled { entries: snapshot_count + 1 },
            _ => Self::CountTooHigh(snapshot_count),
        }
    }
}

impl ObservedSnapshots {
    /// Judges a member that runs this minor version of etcd.
    pub fn settling_state(&self, minor_version: u64, members: &CurrentMembers) -> SettlingState {
        let unsettled = SettlingState::unsettled(effective_snapshot_count(self.configured_count, minor_version));
        let Some(snapshot) = &self.newest else {
            return if members.never_changed() { SettlingState::Settled } else { unsettled };
        };
        match WrongVoters::find(snapshot, &members.roles) {
            None => SettlingState::Settled,
            // A later version has healed the member, but not its snapshot, which a downgrade would start from.
            Some(_) if minor_version <= AFFECTED_MINOR && self.shows_wrong_member(&members.roles) => {
                SettlingState::Wrong
            }
            Some(_) => unsettled,
        }
    }

    /// Whether the newest snapshot repeats an error that an earlier run has found.
    fn shows_wrong_member(&self, listed: &RaftRoles) -> bool {
        let difference = self.newest.as_ref().and_then(|snapshot| WrongVoters::find(snapshot, listed));
        difference
            .zip(self.earlier_finding.as_ref())
            .is_some_and(|(difference, earlier)| earlier.is_repeated_by(&difference))
    }
}

/// How to get rid of wrong members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WrongMembersRepair {
    /// Stop the members on these servers in this order, and replace them. A wrong leader is first, since it passes its
    /// voters on to each member that joins.
    Replace(Vec<String>),
    /// Too few members would remain for that. All members have to start again from earlier snapshots.
    DropBadSnapshots,
}

impl WrongMembersRepair {
    /// Adds the servers of all further wrong members to `wrong`, and chooses the repair. `observed` has the members that
    /// run, and `has_bad_snapshot` says whether one would start from a snapshot with other voters.
    pub fn find(
        list: &MemberList,
        observed: &BTreeMap<String, ObservedSnapshots>,
        has_bad_snapshot: impl Fn(&str) -> bool,
        wrong: &mut BTreeSet<String>,
    ) -> Self {
        let (suspects, right): (BTreeSet<_>, _) = observed.keys().cloned().partition(|server| has_bad_snapshot(server));
        wrong.extend(suspects.into_iter().filter(|server| observed[server].shows_wrong_member(&list.raft_roles())));
        Self::choose(list, wrong, &right)
    }

    /// Chooses the repair. `right` has the servers whose members run, and have no bad snapshot.
    fn choose(list: &MemberList, wrong: &BTreeSet<String>, right: &BTreeSet<String>) -> Self {
        let voters = list.entries.iter().filter(|entry| entry.is_voter).filter_map(|entry| entry.server.as_ref());
        if voters.filter(|server| right.contains(*server) && !wrong.contains(*server)).count()
            < quorum(list.voter_count())
        {
            return Self::DropBadSnapshots;
        }
        let mut servers = Vec::from_iter(wrong.iter().cloned());
        servers.sort_by_key(|server| list.member_id_on_server(server) != list.leader_id);
        Self::Replace(servers)
    }
}

#[cfg(test)]
mod tests;
