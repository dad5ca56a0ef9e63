//! The simulated clusters: starts, elections, commits, and etcd's refusals. The provider's operations are elsewhere.

mod addresses;
mod changes;
mod differences;
mod k3s;
mod starting;
mod survey;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use super::chance::Chance;
use super::history::{History, Id, List, initial_member_id, url, voters};
use super::machine::{Files, Log, Machine, MemberSettings, Process, Server};
use crate::core::membership::joining::{self, JoinPreconditions, JoinRefusal};
use crate::core::membership::member::ClusterAndMemberId;
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::membership::quorum;

pub(super) type Violation = String;

/// The usual quota of a member.
pub(super) const QUOTA: u64 = 100;

/// All servers, and all clusters that were ever founded on them.
pub(super) struct Simulation {
    pub machines: Vec<Machine>,
    pub histories: Vec<History>,
    pub chance: Chance,
    pub faults: usize,
    /// Whether something happened that not everybody has noticed.
    pub unsettled: bool,
    /// Whether the user wants all of it gone.
    pub teardown: bool,
    /// Servers whose members a delete left as they are, since they belong to other objects.
    pub left: BTreeSet<Server>,
    /// The object that each member belongs to by Terraform's state, by its cluster, ID and server.
    pub owners: BTreeMap<(usize, Id, Server), TerraformObjectId>,
    /// The tokens of the clusters whose quorum a run has seen.
    pub had_quorum: BTreeSet<u32>,
    /// The IDs that Terraform's state had of members when their servers lost the token.
    pub recorded: BTreeMap<Server, ClusterAndMemberId>,
    /// The servers that are not in the first network.
    pub outside: BTreeSet<Server>,
    /// Options that no etcd starts with.
    pub unfit: BTreeSet<u32>,
    /// Options with half the usual quota.
    pub small_quota: BTreeSet<u32>,
    /// The size of the database.
    pub database: u64,
    /// Whether the state that is applied lacks the keys of the CAs.
    pub lacks_keys: bool,
    /// Whether the cluster is to be founded from a snapshot.
    pub restores: bool,
    pub k3s: bool,
    /// The CA of the state that is applied.
    pub ca_generation: u32,
    /// Whether the cluster had three voters when the run was planned, and is to keep three members.
    pub keeps_three: bool,
    /// Objects that had no quorum to record their claim. While their server is down, no delete can know of them.
    pub unrecorded: Vec<TerraformObjectId>,
    /// The processes of the provider that were killed, whose locks end by themselves.
    pub killed: Vec<u32>,
    next_id: Id,
    /// How often each thing was seen, so that it is known that the stories are about something.
    pub event_counts: BTreeMap<&'static str, usize>,
    /// The log of events, to explain a story that failed.
    pub event_log: Option<Vec<String>>,
    /// The first thing that happened and must never be.
    pub violation: Option<Violation>,
}

/// The answers of all members (`fleet/members/survey.rs`).
#[derive(Clone, Debug)]
pub(super) struct Survey {
    pub history: usize,
    pub list: List,
    pub own: Option<Id>,
    pub leader: Option<Id>,
    /// The servers that answer with another server's member, and its ID.
    pub copies: BTreeMap<Server, Id>,
    /// Those that answer and know a leader, with their minor versions.
    pub healthy: BTreeMap<Id, u64>,
    /// Those that were not asked, and that the others are connected with.
    pub connected: BTreeSet<Id>,
    /// Whether all had noticed what happened before, and what had happened by then.
    pub settled: bool,
    pub faults: usize,
}

impl Simulation {
    pub(super) fn new(machines: usize, seed: u64) -> Self {
        Self {
            machines: vec![Machine::new(); machines],
            histories: Vec::new(),
            chance: Chance(seed),
            faults: 0,
            unsettled: false,
            teardown: false,
            left: BTreeSet::new(),
            owners: BTreeMap::new(),
            had_quorum: BTreeSet::new(),
            recorded: BTreeMap::new(),
            outside: BTreeSet::new(),
            unfit: BTreeSet::new(),
            small_quota: BTreeSet::new(),
            database: 1,
            lacks_keys: false,
            restores: false,
            k3s: false,
            ca_generation: 0,
            keeps_three: false,
            unrecorded: Vec::new(),
            killed: Vec::new(),
            next_id: 1000,
            event_counts: BTreeMap::new(),
            event_log: None,
            violation: None,
        }
    }

    /// Something happened that must never be. The first one is kept.
    pub(super) fn violated(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    /// What stops a member with these options from joining. One that `has_certificates` needs no keys.
    pub(super) fn join_refusal(&self, wanted: MemberSettings, has_certificates: bool) -> Option<JoinRefusal> {
        let quota = |files: MemberSettings| QUOTA / (1 + u64::from(self.small_quota.contains(&files.options)));
        joining::join_refusal(&JoinPreconditions {
            has_ca_keys: Some(has_certificates || !self.lacks_keys),
            largest_db_size: Some(self.database),
            quota: Some(quota(wanted)),
            min_existing_quota: self.machines.iter().filter_map(Machine::files_run).map(quota).min(),
        })
    }

    /// Whether a process has the lock in a cluster.
    pub(super) fn has_lock(&self, history: usize, process: u32) -> bool {
        self.histories[history].lock == Some(process)
    }

    /// A process takes the lock in a cluster, which a quorum has to grant.
    pub(super) fn take_lock(&mut self, history: usize, process: u32) -> bool {
        if self.histories[history].lock.is_some_and(|holder| holder != process) {
            self.note("waited for the lock");
            return false;
        }
        if !self.commit(history, |_| {}) {
            return false;
        }
        self.histories[history].lock = Some(process);
        true
    }

    /// A process gives the lock back. Without a quorum it stays until its lease is over, and so does the lock of a process that was killed.
    pub(super) fn give_lock_back(&mut self, history: usize, process: u32) {
        if self.has_lock(history, process) {
            self.commit(history, |_| {});
            self.histories[history].lock = None;
        }
    }

    pub(super) fn note(&mut self, what: &'static str) {
        *self.event_counts.entry(what).or_default() += 1;
    }

    /// Logs an event, if logging is on.
    pub(super) fn log_event(&mut self, what: impl FnOnce() -> String) {
        if let Some(told) = &mut self.event_log {
            let what = what();
            // A waiting call says the same again and again.
            let recent = &told[told.len().saturating_sub(16)..];
            if !recent.contains(&what) {
                told.push(what);
            }
        }
    }

    /// Whether a server has the data of another server's member. The others dial that one, so the copy has no part in the cluster.
    pub(super) fn is_copy(&self, server: Server) -> bool {
        let log = self.machines[server].log.as_ref();
        let listed = log.and_then(|log| self.histories[log.history].list().get(&log.id));
        listed.is_some_and(|own| own.server != server)
    }

    /// The servers where members of a cluster run, with their logs.
    fn running(&self, history: usize) -> impl Iterator<Item = (Server, &Machine, &Log)> {
        let logs = self.machines.iter().enumerate();
        logs.filter_map(move |(server, machine)| {
            let log = machine.running_log().filter(|log| log.history == history)?;
            (!self.is_copy(server)).then_some((server, machine, log))
        })
    }

    /// Whether the etcd of a server runs, and the others dial it where it listens.
    pub(super) fn is_dialled(&self, server: Server) -> bool {
        let machine = &self.machines[server];
        let (Some(files), Some(log)) = (machine.files_run(), &machine.log) else {
            return false;
        };
        let of = &self.histories[log.history];
        // One that was removed is dialled by those that have not heard of it.
        let listed = of.list().get(&log.id).or_else(|| of.list_at(log.length).get(&log.id));
        listed.is_none_or(|own| own.server == server && own.is_dialled_at(files.port))
    }

    /// Those of them that the others dial where they listen.
    fn connected(&self, history: usize) -> impl Iterator<Item = (Server, &Machine, &Log)> {
        self.running(history).filter(|(server, ..)| self.is_dialled(*server))
    }

    /// Whether the etcd of one server and that of another one have connections.
    pub(super) fn are_connected(&self, one: Server, other: Server) -> bool {
        let is_cut = |from: Server, to: Server| {
            from != to && (self.machines[from].stale.contains(&to) || self.refuses(to, from))
        };
        self.machines[one].place == self.machines[other].place && !is_cut(one, other) && !is_cut(other, one)
    }

    /// The server of the leader, if it can commit.
    pub(super) fn commits_at(&self, history: usize) -> Option<Server> {
        let of = &self.histories[history];
        let leader = of.leader?;
        let leads = self.connected(history).find(|(_, _, log)| log.id == leader)?.0;
        let votes = self.connected(history).filter(|(server, _, log)| {
            self.are_connected(leads, *server) && of.list().get(&log.id).is_some_and(|listed| listed.voter)
        });
        (votes.count() >= of.quorum()).then_some(leads)
    }

    /// Whether a server reaches the leader of a cluster, and that can commit.
    pub(super) fn reaches_leader(&self, history: usize, server: Server) -> bool {
        self.commits_at(history)
            .is_some_and(|leads| self.are_connected(leads, server))
    }

    /// Commits an entry, if that can be. A quorum has it at once, the others now or later.
    pub(super) fn commit(&mut self, history: usize, change: impl FnOnce(&mut List)) -> bool {
        let Some(leads) = self.commits_at(history) else {
            return false;
        };
        let of = &self.histories[history];
        let (leader, needed) = (of.leader, of.quorum());
        let have: Vec<(Server, Id, bool)> = self
            .connected(history)
            .filter(|(server, ..)| self.are_connected(leads, *server))
            .filter_map(|(server, _, log)| Some((server, log.id, of.list().get(&log.id)?.voter)))
            .collect();
        let before = of.length;
        self.histories[history].append(change);
        let mut spare = have.iter().filter(|(_, _, voter)| *voter).count() - needed;
        for (server, id, voter) in have {
            let lags = Some(id) != leader && (!voter || spare > 0) && self.chance.once_in(3);
            if lags {
                spare -= usize::from(voter);
            } else if let Some(log) = &mut self.machines[server].log {
                log.length = before + 1;
            }
        }
        true
    }

    /// A client's write through any member that is part of a quorum.
    pub(super) fn write(&mut self) {
        for history in 0..self.histories.len() {
            if self.commit(history, |_| {}) {
                self.note("write");
            }
        }
    }

    /// Whether a member is well: it runs, knows a leader, and reaches it.
    pub(super) fn is_well(&self, history: usize, id: Id) -> bool {
        let mut running = self.connected(history).filter(|(_, _, log)| log.id == id);
        running.any(|(server, machine, _)| machine.knows_leader && self.reaches_leader(history, server))
    }

    /// Time passes: ends are noticed, leaders elected, logs sent, names said, and what crashed starts again.
    pub(super) fn settle(&mut self) -> Result<(), Violation> {
        for server in 0..self.machines.len() {
            if self.machines[server].process == Process::Crashed && self.machines[server].up {
                self.start(server)?;
            }
            // Silent connections end after a while.
            if !self.machines[server].stale.is_empty() && self.chance.once_in(4) {
                self.connect_again(server);
            }
        }
        for history in 0..self.histories.len() {
            self.elect(history)?;
            self.replicate(history);
            self.manage_learners(history);
            if self.histories[history]
                .lock
                .is_some_and(|lock| self.killed.contains(&lock))
                && self.chance.once_in(4)
            {
                self.histories[history].lock = None;
            }
        }
        self.versions()?;
        self.unsettled = false;
        Ok(())
    }

    /// Raft's election: a voter wins if it has at least as much of the log as a quorum of the voters that it knows of.
    fn elect(&mut self, history: usize) -> Result<(), Violation> {
        let of = &self.histories[history];
        let commits = self.commits_at(history).is_some();
        let running: Vec<(Server, Log)> = self.connected(history).map(|(server, _, log)| (server, *log)).collect();
        let mut best: Option<&(Server, Log)> = None;
        for candidate @ (server, log) in &running {
            // While a leader commits, no election is held. Only a candidate that lacks entries can break the rule below.
            if commits && log.length >= of.length {
                continue;
            }
            let list = of.list_at(log.length);
            if !list.get(&log.id).is_some_and(|own| own.voter) {
                continue;
            }
            let votes = running.iter().filter(|(there, other)| {
                self.are_connected(*server, *there)
                    && other.length <= log.length
                    && list.get(&other.id).is_some_and(|one| one.voter)
            });
            // Two that run with one ID have one vote.
            let votes: BTreeSet<Id> = votes.map(|(_, other)| other.id).collect();
            if votes.len() < quorum(voters(list).count()) {
                continue;
            }
            if log.length < of.length && !of.over {
                return Err(format!(
                    "s{server} can be elected with {} of {} acknowledged entries",
                    log.length, of.length
                ));
            }
            if best.is_none_or(|(_, best)| best.length < log.length) {
                best = Some(candidate);
            }
        }
        if commits {
            return Ok(());
        }
        let elected = best.map(|(_, log)| log.id);
        if let Some((server, log)) = best {
            self.log_event(|| format!("s{server} leads cluster {history} with {} entries", log.length));
        }
        self.histories[history].leader = elected;
        if elected.is_some() && !self.histories[history].led {
            self.histories[history].led = true;
            let others = self.histories.iter().enumerate();
            let mut others = others.filter(|(other, one)| *other != history && one.led && !one.over);
            if let Some((_, other)) = others.next() {
                let of = &self.histories[history];
                return Err(format!(
                    "a second cluster was founded: {:?} with token {} beside {:?} with token {}",
                    of.initial_members, of.token, other.initial_members, other.token
                ));
            }
        }
        Ok(())
    }

    /// The leader sends its log to the members that it reaches. Removed members exit, and new ones publish their names.
    fn replicate(&mut self, history: usize) {
        let leads = self.commits_at(history);
        let reached: Vec<bool> = (0..self.machines.len())
            .map(|server| leads.is_some_and(|leads| self.are_connected(leads, server)))
            .collect();
        let mut nameless = Vec::new();
        let mut removed = Vec::new();
        let of = &self.histories[history];
        for (server, machine) in self.machines.iter_mut().enumerate() {
            let Some(log) = machine.log.as_mut().filter(|log| log.history == history) else {
                continue;
            };
            let Process::Running(files) = machine.process else {
                continue;
            };
            let listed = of.list().get(&log.id);
            let copied = listed.is_some_and(|own| own.server != server);
            if listed.is_some_and(|own| !copied && !own.is_dialled_at(files.port)) {
                machine.knows_leader = false;
                continue;
            }
            machine.knows_leader = reached[server] && of.list().contains_key(&log.id);
            if reached[server] {
                match of.list().get(&log.id) {
                    None => removed.push(server),
                    Some(own) => {
                        log.length = of.length;
                        if !own.started && !copied {
                            nameless.push(log.id);
                        }
                    }
                }
            }
        }
        for server in removed {
            let process = if self.chance.once_in(2) {
                Process::Stopped
            } else {
                Process::Failed
            };
            self.machines[server].tombstone = self.k3s;
            self.machines[server].end(process);
        }
        self.agree_on_version(history);
        for id in nameless {
            self.commit(history, |list| {
                if let Some(own) = list.get_mut(&id) {
                    own.started = true;
                }
            });
        }
    }

    /// Voters that run are one minor version apart at most.
    fn versions(&self) -> Result<(), Violation> {
        for (history, of) in self.histories.iter().enumerate() {
            let minors = self
                .running(history)
                .filter_map(|(_, machine, log)| match machine.process {
                    Process::Running(wanted) if of.list().contains_key(&log.id) => Some(wanted.minor),
                    _ => None,
                });
            let minors: Vec<u64> = minors.collect();
            let (oldest, newest) = (minors.iter().min(), minors.iter().max());
            if oldest.zip(newest).is_some_and(|(oldest, newest)| newest - oldest > 1) {
                return Err(format!("members run minor versions {minors:?}"));
            }
        }
        Ok(())
    }
}
