//! Whether a cluster may be rolled back to a snapshot, and on which server the new cluster begins.
//!
//! A rollback is a recovery whose data comes from a snapshot, so it may end a cluster that has a quorum. Its token follows from the old one.
//!
//! 1. The snapshot is brought to the first server. If a member is installed there, the snapshot is restored next to its data. Nothing has stopped yet.
//! 2. Each server gets the [`Record`]. Its member stops for good, its data is renamed, and it gets the new token.
//! 3. The first member starts with the restored data. If none is installed, its server gets a permit to bootstrap alone from the snapshot.
//!
//! The other members join. Once a server has data under the new token, a later attempt restores nothing, and accepts only the recorded snapshot.

use std::collections::{BTreeMap, BTreeSet};

use super::member_state::Cause;
use super::recovery::{BUMP, Holding, ObservedServer, RecoveryRefusal, admit};

/// The bytes that a new member's write-ahead log takes: etcd allocates two files of 64 MB.
const LOG_SIZE: u64 = 128_000_000;

/// The rollback that the user asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rollback {
    /// The token of the cluster that is given up.
    pub before: String,
    /// The token of the new cluster.
    pub after: String,
    /// The servers that are said to be gone for good.
    pub lost: BTreeSet<String>,
    pub snapshot: Snapshot,
    /// A revision that the old cluster has had, by its state.
    pub known_revision: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub sha256: String,
    /// In bytes.
    pub size: u64,
    pub revision: i64,
    /// The oldest minor version of etcd that reads it, if the snapshot says.
    pub needs_minor: Option<u64>,
}

/// What a rollback writes on each server before it stops the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The token of the new cluster.
    pub token: String,
    /// The snapshot's checksum.
    pub sha256: String,
    /// The highest revision that the old cluster is known to have had. Its data can't be asked after the rename.
    pub old_revision: i64,
    /// The server on which the new cluster begins.
    pub first: String,
}

/// A member's program and options, as its server has them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Installed {
    pub minor: u64,
    /// In bytes.
    pub quota: u64,
}

/// What a rollback needs to know of a reached server, beyond what a recovery does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerFacts {
    /// `None` if no member could start there without its own apply.
    pub installed: Option<Installed>,
    /// The bytes that are free for its data.
    pub free: Option<u64>,
    /// The revision in the database of a stopped member.
    pub revision: Option<i64>,
    pub record: Option<Record>,
    /// The server has new addresses, and a machine at the old ones has data of the old cluster.
    pub old_machine_has_data: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// The planned servers, the lost ones, and the voters that the state lacks.
    pub servers: BTreeMap<String, ObservedServer>,
    pub facts: BTreeMap<String, ServerFacts>,
}

/// How the first member of the new cluster gets its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstMember {
    /// It is installed. The rollback restores the snapshot, and starts it.
    Installed,
    /// Its own apply installs it, and restores the snapshot.
    New,
    /// An earlier attempt has restored the snapshot.
    Restored,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Steps {
    /// The servers whose members stop for good.
    pub fence: BTreeSet<String>,
    pub first: FirstMember,
    pub record: Record,
}

impl Record {
    /// The revision at which the new cluster begins.
    pub fn new_revision(&self) -> i64 {
        self.old_revision.saturating_add(BUMP)
    }
}

type Refusals = BTreeMap<String, Vec<RecoveryRefusal>>;

/// A server that was reached, and may take part.
struct Reached<'a> {
    name: &'a String,
    holding: &'a Holding,
    facts: &'a ServerFacts,
}

impl Reached<'_> {
    fn has_data_for_token(&self, token: &str) -> bool {
        self.holding.member.data && self.holding.member.token.as_deref() == Some(token)
    }

    fn record_for_token(&self, token: &str) -> Option<&Record> {
        self.facts.record.as_ref().filter(|record| record.token == token)
    }

    /// Its installation, unless more than its data keeps the member from starting.
    fn startable(&self) -> Option<Installed> {
        let starts = matches!(self.holding.member.failure, None | Some(Cause::Damaged(_)));
        self.facts.installed.filter(|_| starts)
    }
}

/// Decides the steps of a rollback.
///
/// # Errors
/// The reasons against it, for each server.
pub fn decide(rollback: &Rollback, observed: &Observed) -> Result<Steps, Refusals> {
    let (mut refused, mut reached, none) = (Refusals::new(), Vec::new(), ServerFacts::default());
    let mut refuse = |name: &String, refusal| refused.entry(name.clone()).or_default().push(refusal);
    for (name, seen) in &observed.servers {
        let facts = observed.facts.get(name).unwrap_or(&none);
        match admit(seen, rollback.lost.contains(name), [&rollback.before, &rollback.after]) {
            Ok(_) if facts.old_machine_has_data => refuse(name, RecoveryRefusal::OldMachineResponds),
            Ok(holding) => reached.extend(holding.map(|holding| Reached { name, holding, facts })),
            Err(refusal) => refuse(name, refusal),
        }
    }
    let (begun, old): (Vec<&Reached>, Vec<&Reached>) =
        reached.iter().partition(|one| one.has_data_for_token(&rollback.after));
    let steps = match begun.first() {
        Some(_) => resume(rollback, &begun, &old, &mut refuse),
        None => {
            for name in rollback
                .lost
                .iter()
                .filter(|name| !observed.servers.contains_key(*name))
            {
                refuse(name, RecoveryRefusal::UnknownServer);
            }
            begin(rollback, &old, &mut refuse)
        }
    };
    steps.filter(|_| refused.is_empty()).ok_or(refused)
}

fn begin(rollback: &Rollback, all: &[&Reached], refuse: &mut impl FnMut(&String, RecoveryRefusal)) -> Option<Steps> {
    let Snapshot { size, needs_minor, .. } = rollback.snapshot;
    for one in all {
        let needed = size.saturating_add(LOG_SIZE);
        if let Some(free) = one.facts.free.filter(|free| *free < needed) {
            refuse(one.name, RecoveryRefusal::NotEnoughFreeSpace { free, needed });
        }
    }
    let first = all.iter().min_by_key(|one| {
        let sight = &one.holding.member;
        (one.startable().is_none(), !sight.has_leader, !sight.runs)
    })?;
    if let Some(Installed { minor, quota }) = first.startable() {
        if let Some(needs) = needs_minor.filter(|needs| minor < *needs) {
            refuse(first.name, RecoveryRefusal::VersionTooOld { minor, needs });
        }
        if quota <= size {
            refuse(first.name, RecoveryRefusal::QuotaTooSmall { quota, size });
        }
    }
    let revisions = all.iter().flat_map(|one| {
        let recorded = one.record_for_token(&rollback.after).map(|record| record.old_revision);
        [one.holding.revision, one.facts.revision, recorded]
    });
    let known = rollback.known_revision.max(rollback.snapshot.revision);
    Some(Steps {
        fence: all.iter().map(|one| one.name.clone()).collect(),
        first: first.startable().map_or(FirstMember::New, |_| FirstMember::Installed),
        record: Record {
            token: rollback.after.clone(),
            sha256: rollback.snapshot.sha256.clone(),
            old_revision: revisions.flatten().fold(known, i64::max),
            first: first.name.clone(),
        },
    })
}

/// `begun` have data of the new cluster.
fn resume(
    rollback: &Rollback,
    begun: &[&Reached],
    others: &[&Reached],
    refuse: &mut impl FnMut(&String, RecoveryRefusal),
) -> Option<Steps> {
    let record = begun.iter().find_map(|one| one.record_for_token(&rollback.after));
    let Some(record) = record.filter(|record| record.sha256 == rollback.snapshot.sha256) else {
        let sha256 = record.map(|record| record.sha256.clone());
        refuse(begun.first()?.name, RecoveryRefusal::OtherSnapshot(sha256));
        return None;
    };
    // A member that is joining the new cluster keeps its permit.
    let is_old = |one: &&&Reached| one.holding.member.token.as_ref() != Some(&rollback.after);
    Some(Steps {
        fence: others.iter().filter(is_old).map(|one| one.name.clone()).collect(),
        first: FirstMember::Restored,
        record: record.clone(),
    })
}

#[cfg(test)]
mod tests;
