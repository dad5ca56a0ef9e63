//! Whether the voters hold the same data, and which changes are safe while they don't.
//!
//! etcd compares a member's data with its peers' at each start, and ends the member that starts, good or not. A member that joins copies the leader's
//! data. So a restart, a join or a removal can turn one damaged member into a damaged majority.

mod messages;

use std::collections::BTreeMap;

use super::quorum;

pub use messages::TRUSTED_MEMBER;

/// How far a member has come, by its status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub applied: u64,
    pub revision: i64,
}

/// Whether a member lacks more revisions than log entries, of which each makes one revision at most. Even a quiet cluster's log grows between two
/// statuses, since a request for the alarms is an entry. A status does not read both numbers at one instant, so this is no proof.
pub fn suggest_difference(positions: &[Position]) -> bool {
    let lags = |one: &Position, other: &Position| {
        one.revision
            .saturating_add_unsigned(other.applied.saturating_sub(one.applied))
            < other.revision
    };
    positions
        .iter()
        .any(|one| positions.iter().any(|other| lags(one, other)))
}

/// A hash of a member's keys up to the revision that all were asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hash {
    /// Releases of etcd hash deleted keys in different ways.
    pub version: String,
    pub compaction: i64,
    pub value: u32,
}

/// The answers of one voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    pub id: u64,
    pub server: String,
    /// The revision of a linearizable read, if it is lower than one that a member had reported before that read. The member has skipped writes then.
    pub behind: Option<i64>,
    pub hash: Option<Hash>,
}

/// Voters with the same data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Their servers, by the IDs of their members.
    pub members: BTreeMap<u64, String>,
    pub behind: Option<i64>,
}

/// The cluster that is compared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    pub cluster: String,
    pub is_k3s: bool,
    /// All voters, also those that do not answer.
    pub voters: usize,
    /// The server whose data the user has declared to be right.
    pub trusted: Option<String>,
}

/// Voters that hold different data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disagreement {
    subject: Subject,
    /// At least two, the largest first.
    groups: Vec<Group>,
}

/// `None` if the readings agree, or can't be compared.
pub fn compare(subject: Subject, readings: &[Reading]) -> Option<Disagreement> {
    let by_revision = grouped(readings.iter().collect(), |one| one.behind);
    let group = |readings: Vec<&Reading>| Group {
        behind: readings.first().and_then(|one| one.behind),
        members: readings.iter().map(|one| (one.id, one.server.clone())).collect(),
    };
    let mut groups: Vec<Group> = by_revision.into_iter().flat_map(by_hash).map(group).collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.members.len()));
    (groups.len() > 1).then_some(Disagreement { subject, groups })
}

fn grouped<'a, K: Ord>(readings: Vec<&'a Reading>, key: impl Fn(&'a Reading) -> K) -> Vec<Vec<&'a Reading>> {
    let mut groups: BTreeMap<K, Vec<&Reading>> = BTreeMap::new();
    for one in readings {
        groups.entry(key(one)).or_default().push(one);
    }
    groups.into_values().collect()
}

/// Hashes count only beside those of the same version and compaction. If such hashes differ, the other members are on no side.
fn by_hash(readings: Vec<&Reading>) -> Vec<Vec<&Reading>> {
    let hashed = readings.iter().copied().filter(|one| one.hash.is_some()).collect();
    let comparable = grouped(hashed, |one| {
        one.hash.as_ref().map(|hash| (&hash.version, hash.compaction))
    });
    let mut splits = comparable
        .into_iter()
        .map(|all| grouped(all, |one| one.hash.as_ref().map(|hash| hash.value)));
    splits.find(|split| split.len() > 1).unwrap_or_else(|| vec![readings])
}

impl Group {
    fn has(&self, server: &str) -> bool {
        self.members.values().any(|one| one == server)
    }
}

impl Disagreement {
    /// The group whose data counts: the one that the user trusts, or else a majority of all voters.
    fn right(&self) -> Option<&Group> {
        let trusted = self.subject.trusted.as_deref();
        let chosen = trusted.and_then(|server| self.groups.iter().find(|group| group.has(server)));
        chosen.or_else(|| {
            self.groups
                .first()
                .filter(|group| group.members.len() >= quorum(self.subject.voters))
        })
    }

    /// The servers whose data is probably wrong. Without a majority these are the ones that are behind.
    pub fn suspects(&self) -> Vec<&str> {
        let is_suspect = |group: &&Group| self.right().map_or(group.behind.is_some(), |right| right != *group);
        let groups = self.groups.iter().filter(is_suspect);
        groups
            .flat_map(|group| group.members.values())
            .map(String::as_str)
            .collect()
    }

    /// Whether a majority or the user says which data counts.
    pub fn is_decided(&self) -> bool {
        self.right().is_some()
    }

    pub fn is_suspect(&self, id: u64) -> bool {
        let server = self.groups.iter().find_map(|group| group.members.get(&id));
        server.is_some_and(|server| self.suspects().contains(&server.as_str()))
    }

    /// Whether the member list still has members of two groups.
    pub fn persists(&self, has: impl Fn(u64) -> bool) -> bool {
        let is_listed = |group: &&Group| group.members.keys().any(|id| has(*id));
        self.groups.iter().filter(is_listed).count() > 1
    }

    /// A member may leave if its data is not needed to outvote the others.
    pub fn allows_removal(&self, id: u64) -> bool {
        match self.right() {
            Some(right) => !right.members.contains_key(&id),
            None => self.groups.iter().all(|group| !group.members.contains_key(&id)),
        }
    }

    /// The successor of a suspect may join while a member with the right data leads.
    pub fn allows_join(&self, server: &str, leader: Option<u64>) -> bool {
        let leads = |right: &Group| leader.is_some_and(|leader| right.members.contains_key(&leader));
        self.right().is_some_and(leads) && self.suspects().contains(&server)
    }
}

#[cfg(test)]
mod tests;
