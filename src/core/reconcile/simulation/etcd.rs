//! The simulated clusters: starts, elections, commits, and etcd's refusals. The provider's operations are elsewhere.

mod addresses;
mod data_and_state_inconsistencies;
mod k3s;
mod membership_changes;
mod service_start;
mod survey;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use super::cluster_history::{ClusterHistory, MemberEntries, MemberId, initial_member_id, peer_port_bit, voters};
use super::machine::{DataFileState, Machine, MemberData, MemberSettings, ProcessState, ServerId};
use super::rng::SeededRng;
use crate::membership::join_checks::{self, JoinPreconditions, JoinRefusal};
use crate::membership::member::ClusterAndMemberId;
use crate::membership::quorum;
use crate::membership::terraform_object_id::TerraformObjectId;

pub(super) type InvariantViolation = String;

/// The default quota for the database size of a simulated member.
pub(super) const DEFAULT_QUOTA: u64 = 100;

/// The whole simulated state: all servers, and all clusters that were ever bootstrapped on them.
pub(super) struct Simulation {
    pub machines: Vec<Machine>,
    pub cluster_histories: Vec<ClusterHistory>,
    pub rng: SeededRng,
    pub injected_fault_count: usize,
    /// Whether something has happened that not all members have reacted to yet.
    pub members_have_events_to_process: bool,
    /// Whether the user is destroying the whole cluster, so that removing a member's data is allowed.
    pub is_destroying_cluster: bool,
    /// The servers whose members a delete left unchanged, because other Terraform objects own them.
    pub servers_spared_for_newer_owner: BTreeSet<ServerId>,
    /// The Terraform object that owns each member according to Terraform's state, by cluster, member ID and server.
    pub member_owners_in_terraform_state: BTreeMap<(usize, MemberId, ServerId), TerraformObjectId>,
    /// The tokens of the clusters in which a run has observed a quorum.
    pub tokens_with_observed_quorum: BTreeSet<u32>,
    /// The cluster and member IDs that Terraform's state had for each member when its server lost the token.
    pub state_ids_of_members_without_token: BTreeMap<ServerId, ClusterAndMemberId>,
    /// Two servers with a broken route between them.
    pub cut_pair: Option<(ServerId, ServerId)>,
    /// The servers that are not in the first network.
    pub servers_in_second_network: BTreeSet<ServerId>,
    /// The values of [`MemberSettings::options_generation`] with which etcd fails to start.
    pub option_values_that_fail_start: BTreeSet<u32>,
    /// The values of [`MemberSettings::options_generation`] that set half the default quota.
    pub option_values_with_half_quota: BTreeSet<u32>,
    pub database_size: u64,
    /// Whether the Terraform state that is being applied lacks the private keys of the CAs.
    pub lacks_ca_keys: bool,
    pub bootstraps_from_snapshot: bool,
    pub is_k3s: bool,
    /// The number of the CA in the Terraform state that is being applied.
    pub ca_generation: u32,
    /// Whether the cluster had three voters when the run was planned, and is to keep three members.
    pub must_keep_three_voters: bool,
    /// The Terraform objects that could not record their ownership in the cluster, for lack of a quorum. While such an
    /// object's server is down, no delete can know of it.
    pub owners_not_recorded_in_etcd: Vec<TerraformObjectId>,
    /// The provider processes that were killed. Their cluster locks expire by themselves.
    pub killed_provider_process_ids: Vec<u32>,
    next_member_id: MemberId,
    /// How often each kind of event has occurred. Tests use the counts to check that the scenarios exercise what they
    /// should.
    pub event_counts: BTreeMap<&'static str, usize>,
    /// The log of events that explains a failed scenario, or `None` if logging is off.
    pub event_log: Option<Vec<String>>,
    /// The first violation of an invariant, if there was one.
    pub first_violation: Option<InvariantViolation>,
}

/// The responses of all members to one survey. It simulates `fleet/members/survey.rs`.
#[derive(Clone, Debug)]
pub(super) struct MemberSurvey {
    pub cluster_index: usize,
    pub member_list: MemberEntries,
    pub own_id: Option<MemberId>,
    pub leader: Option<MemberId>,
    pub cut_pair: Option<(ServerId, ServerId)>,
    /// The servers that respond as another server's member, each with that member's ID.
    pub servers_running_on_copied_data: BTreeMap<ServerId, MemberId>,
    /// The members that respond and know a leader, with their minor versions, by member ID.
    pub healthy_members: BTreeMap<MemberId, u64>,
    /// The members that the survey did not query, but that the other members are connected with.
    pub unqueried_connected_members: BTreeSet<MemberId>,
    /// Whether all members had reacted to all earlier events at the time of the survey.
    pub had_no_pending_events: bool,
    pub injected_fault_count_at_survey: usize,
}

impl Simulation {
    pub(super) fn new(machines: usize, seed: u64) -> Self {
        Self {
            machines: vec![Machine::new(); machines],
            cluster_histories: Vec::new(),
            rng: SeededRng(seed),
            injected_fault_count: 0,
            members_have_events_to_process: false,
            is_destroying_cluster: false,
            servers_spared_for_newer_owner: BTreeSet::new(),
            member_owners_in_terraform_state: BTreeMap::new(),
            tokens_with_observed_quorum: BTreeSet::new(),
            state_ids_of_members_without_token: BTreeMap::new(),
            cut_pair: None,
            servers_in_second_network: BTreeSet::new(),
            option_values_that_fail_start: BTreeSet::new(),
            option_values_with_half_quota: BTreeSet::new(),
            database_size: 1,
            lacks_ca_keys: false,
            bootstraps_from_snapshot: false,
            is_k3s: false,
            ca_generation: 0,
            must_keep_three_voters: false,
            owners_not_recorded_in_etcd: Vec::new(),
            killed_provider_process_ids: Vec::new(),
            next_member_id: 1000,
            event_counts: BTreeMap::new(),
            event_log: None,
            first_violation: None,
        }
    }

    /// Records the violation of an invariant. Only the first violation is kept.
    pub(super) fn record_violation(&mut self, violation: InvariantViolation) {
        self.first_violation.get_or_insert(violation);
    }

    /// Returns why a member with these settings can't join, or `None` if it can. A member that `has_certificates` does
    /// not need the CA keys.
    pub(super) fn join_refusal(&self, desired: MemberSettings, has_certificates: bool) -> Option<JoinRefusal> {
        let quota = |files: MemberSettings| {
            DEFAULT_QUOTA / (1 + u64::from(self.option_values_with_half_quota.contains(&files.options_generation)))
        };
        join_checks::join_refusal(&JoinPreconditions {
            has_ca_keys: Some(has_certificates || !self.lacks_ca_keys),
            largest_db_size: Some(self.database_size),
            joining_member_quota: Some(quota(desired)),
            min_existing_quota: self
                .machines
                .iter()
                .filter_map(Machine::running_settings)
                .map(quota)
                .min(),
        })
    }

    /// Whether the provider process holds the lock of the given cluster.
    pub(super) fn process_holds_cluster_lock(&self, history: usize, process: u32) -> bool {
        self.cluster_histories[history].process_holding_lock == Some(process)
    }

    /// Tries to acquire a cluster's lock for a provider process. Returns `false` if another process holds the lock, or
    /// if there is no quorum to grant it.
    pub(super) fn try_take_cluster_lock(&mut self, history: usize, process: u32) -> bool {
        if self.cluster_histories[history]
            .process_holding_lock
            .is_some_and(|holder| holder != process)
        {
            self.count_event("waited for the lock");
            return false;
        }
        if !self.commit_member_list_change(history, |_| {}) {
            return false;
        }
        self.cluster_histories[history].process_holding_lock = Some(process);
        true
    }

    /// Releases a cluster's lock, if the process holds it. In real etcd, a lock that can't be released for lack of a
    /// quorum lasts until its lease expires, as does the lock of a killed process.
    pub(super) fn release_cluster_lock(&mut self, history: usize, process: u32) {
        if self.process_holds_cluster_lock(history, process) {
            self.commit_member_list_change(history, |_| {});
            self.cluster_histories[history].process_holding_lock = None;
        }
    }

    pub(super) fn count_event(&mut self, what: &'static str) {
        *self.event_counts.entry(what).or_default() += 1;
    }

    /// Logs an event, if logging is on.
    pub(super) fn log_event(&mut self, what: impl FnOnce() -> String) {
        if let Some(told) = &mut self.event_log {
            let what = what();
            // A waiting call logs the same line repeatedly.
            let recent = &told[told.len().saturating_sub(16)..];
            if !recent.contains(&what) {
                told.push(what);
            }
        }
    }

    /// Whether a server has a copy of the data of another server's member. The peers dial the original server, so the
    /// copy takes no part in the cluster.
    pub(super) fn has_copied_data(&self, server: ServerId) -> bool {
        let log = self.machines[server].data.as_ref();
        let listed = log.and_then(|log| {
            self.cluster_histories[log.cluster_index]
                .member_list()
                .get(&log.member_id)
        });
        listed.is_some_and(|own| own.server != server)
    }

    /// Returns the servers on which members of a cluster are running, with their machines and logs. Servers with copied
    /// data are left out.
    fn running_members(&self, history: usize) -> impl Iterator<Item = (ServerId, &Machine, &MemberData)> {
        let logs = self.machines.iter().enumerate();
        logs.filter_map(move |(server, machine)| {
            let log = machine.data_if_running().filter(|log| log.cluster_index == history)?;
            (!self.has_copied_data(server)).then_some((server, machine, log))
        })
    }

    /// Whether etcd is running on the server, and listens on the port at which its peers dial it.
    pub(super) fn listens_where_peers_dial(&self, server: ServerId) -> bool {
        let machine = &self.machines[server];
        let (Some(files), Some(log)) = (machine.running_settings(), &machine.data) else {
            return false;
        };
        let of = &self.cluster_histories[log.cluster_index];
        // One that was removed is dialed by those that have not heard of it.
        let listed = of
            .member_list()
            .get(&log.member_id)
            .or_else(|| of.member_list_at_log_length(log.log_length).get(&log.member_id));
        listed.is_none_or(|own| own.server == server && own.has_peer_port(files.peer_port))
    }

    /// Returns the running members of a cluster that listen on the port at which their peers dial them.
    fn dialable_members(&self, history: usize) -> impl Iterator<Item = (ServerId, &Machine, &MemberData)> {
        self.running_members(history)
            .filter(|(server, ..)| self.listens_where_peers_dial(*server))
    }

    /// Whether the etcd processes on two servers can communicate in both directions.
    pub(super) fn are_connected(&self, one: ServerId, other: ServerId) -> bool {
        let is_cut = |from: ServerId, to: ServerId| {
            from != to
                && (self.machines[from].peers_with_stale_connections.contains(&to)
                    || self.cut_pair == Some((from, to))
                    || self.refuses_connection_from(to, from))
        };
        self.machines[one].network_partition == self.machines[other].network_partition
            && !is_cut(one, other)
            && !is_cut(other, one)
    }

    /// Returns the server of the cluster's leader, or `None` if there is no leader that is connected to a quorum.
    pub(super) fn leader_with_quorum(&self, history: usize) -> Option<ServerId> {
        let of = &self.cluster_histories[history];
        let leader = of.leader?;
        let leads = self
            .dialable_members(history)
            .find(|(_, _, log)| log.member_id == leader)?
            .0;
        let votes = self.dialable_members(history).filter(|(server, _, log)| {
            self.are_connected(leads, *server)
                && of
                    .member_list()
                    .get(&log.member_id)
                    .is_some_and(|listed| listed.is_voter)
        });
        (votes.count() >= of.quorum_size()).then_some(leads)
    }

    /// Whether a server is connected to the cluster's leader, and that leader has a quorum.
    pub(super) fn reaches_leader(&self, history: usize, server: ServerId) -> bool {
        self.leader_with_quorum(history)
            .is_some_and(|leads| self.are_connected(leads, server))
    }

    /// Commits a log entry that applies `change` to the member list. Returns `false` if no leader has a quorum. A
    /// quorum gets the entry at once, and the other members may lag behind.
    pub(super) fn commit_member_list_change(
        &mut self,
        history: usize,
        change: impl FnOnce(&mut MemberEntries),
    ) -> bool {
        let Some(leads) = self.leader_with_quorum(history) else {
            return false;
        };
        let of = &self.cluster_histories[history];
        let leader = of.leader;
        let needed = of.quorum_size();
        let have: Vec<(ServerId, MemberId, bool)> = self
            .dialable_members(history)
            .filter(|(server, ..)| self.are_connected(leads, *server))
            .filter_map(|(server, _, log)| {
                Some((server, log.member_id, of.member_list().get(&log.member_id)?.is_voter))
            })
            .collect();
        let before = of.committed_entries;
        self.cluster_histories[history].append_entry(change);
        let mut spare = have.iter().filter(|(_, _, voter)| *voter).count() - needed;
        for (server, id, voter) in have {
            let lags = Some(id) != leader && (!voter || spare > 0) && self.rng.one_in(3);
            if lags {
                spare -= usize::from(voter);
            } else if let Some(log) = &mut self.machines[server].data {
                log.log_length = before + 1;
            }
        }
        true
    }

    /// Simulates a client's write in each cluster that has a quorum.
    pub(super) fn simulate_client_write(&mut self) {
        for history in 0..self.cluster_histories.len() {
            if self.commit_member_list_change(history, |_| {}) {
                self.count_event("write");
            }
        }
    }

    /// Whether a member is healthy: it is running, knows a leader, and is connected to that leader.
    pub(super) fn is_healthy(&self, history: usize, id: MemberId) -> bool {
        let mut running = self.dialable_members(history).filter(|(_, _, log)| log.member_id == id);
        running.any(|(server, machine, _)| machine.knows_leader && self.reaches_leader(history, server))
    }

    /// Simulates the passing of time: crashed members restart, failures are detected, leaders are elected, logs are
    /// replicated, and new members publish their names.
    pub(super) fn run_background_step(&mut self) -> Result<(), InvariantViolation> {
        for server in 0..self.machines.len() {
            if self.machines[server].process_state == ProcessState::CrashedAwaitingRestart
                && self.machines[server].is_up
            {
                self.start_service(server)?;
            }
            // Silent connections end after a while.
            if !self.machines[server].peers_with_stale_connections.is_empty() && self.rng.one_in(4) {
                self.reconnect_to_peers(server);
            }
        }
        for history in 0..self.cluster_histories.len() {
            self.elect_leader(history)?;
            self.replicate_log(history);
            self.maybe_promote_k3s_learner(history);
            if self.cluster_histories[history]
                .process_holding_lock
                .is_some_and(|lock| self.killed_provider_process_ids.contains(&lock))
                && self.rng.one_in(4)
            {
                self.cluster_histories[history].process_holding_lock = None;
            }
        }
        self.check_version_skew()?;
        self.members_have_events_to_process = false;
        Ok(())
    }

    /// Simulates Raft's election: a voter wins if its log is at least as long as those of a quorum of the voters in its
    /// member list. Fails if the winner could lack committed entries, or if a second cluster gets a leader.
    fn elect_leader(&mut self, history: usize) -> Result<(), InvariantViolation> {
        let of = &self.cluster_histories[history];
        let commits = self.leader_with_quorum(history).is_some();
        let running: Vec<(ServerId, MemberData)> = self
            .dialable_members(history)
            .map(|(server, _, log)| (server, *log))
            .collect();
        let mut best: Option<&(ServerId, MemberData)> = None;
        for candidate @ (server, log) in &running {
            // While a leader commits, no election is held. Only a candidate that lacks entries can break the rule
            // below.
            if commits && log.log_length >= of.committed_entries {
                continue;
            }
            let list = of.member_list_at_log_length(log.log_length);
            if !list.get(&log.member_id).is_some_and(|own| own.is_voter) {
                continue;
            }
            let votes = running.iter().filter(|(there, other)| {
                self.are_connected(*server, *there)
                    && other.log_length <= log.log_length
                    && list.get(&other.member_id).is_some_and(|one| one.is_voter)
            });
            // Two that run with one ID have one vote.
            let votes: BTreeSet<MemberId> = votes.map(|(_, other)| other.member_id).collect();
            if votes.len() < quorum(voters(list).count()) {
                continue;
            }
            if log.log_length < of.committed_entries && !of.is_lost_or_destroyed {
                return Err(format!(
                    "s{server} can be elected with {} of {} acknowledged entries",
                    log.log_length, of.committed_entries
                ));
            }
            if best.is_none_or(|(_, best)| best.log_length < log.log_length) {
                best = Some(candidate);
            }
        }
        if commits {
            return Ok(());
        }
        let elected = best.map(|(_, log)| log.member_id);
        if let Some((server, log)) = best {
            self.log_event(|| format!("s{server} leads cluster {history} with {} entries", log.log_length));
        }
        self.cluster_histories[history].leader = elected;
        if elected.is_some() && !self.cluster_histories[history].ever_had_leader {
            self.cluster_histories[history].ever_had_leader = true;
            let others = self.cluster_histories.iter().enumerate();
            let mut others =
                others.filter(|(other, one)| *other != history && one.ever_had_leader && !one.is_lost_or_destroyed);
            if let Some((_, other)) = others.next() {
                let of = &self.cluster_histories[history];
                return Err(format!(
                    "a second cluster was founded: {:?} with token {} beside {:?} with token {}",
                    of.initial_members, of.token, other.initial_members, other.token
                ));
            }
        }
        Ok(())
    }

    /// Simulates log replication: the leader sends its log to the members that it reaches. Removed members exit, and
    /// new members publish their names.
    fn replicate_log(&mut self, history: usize) {
        let leads = self.leader_with_quorum(history);
        let reached: Vec<bool> = (0..self.machines.len())
            .map(|server| leads.is_some_and(|leads| self.are_connected(leads, server)))
            .collect();
        let mut nameless = Vec::new();
        let mut removed = Vec::new();
        let of = &self.cluster_histories[history];
        for (server, machine) in self.machines.iter_mut().enumerate() {
            let Some(log) = machine.data.as_mut().filter(|log| log.cluster_index == history) else {
                continue;
            };
            let ProcessState::Running(files) = machine.process_state else {
                continue;
            };
            let listed = of.member_list().get(&log.member_id);
            let copied = listed.is_some_and(|own| own.server != server);
            if listed.is_some_and(|own| !copied && !own.has_peer_port(files.peer_port)) {
                machine.knows_leader = false;
                continue;
            }
            machine.knows_leader = reached[server] && of.member_list().contains_key(&log.member_id);
            if reached[server] {
                match of.member_list().get(&log.member_id) {
                    None => removed.push(server),
                    Some(own) => {
                        log.log_length = of.committed_entries;
                        if !own.has_started && !copied {
                            nameless.push(log.member_id);
                        }
                    }
                }
            }
        }
        for server in removed {
            let process = if self.rng.one_in(2) {
                ProcessState::Stopped
            } else {
                ProcessState::FailedWithoutRestart
            };
            self.machines[server].k3s_marked_member_as_removed = self.is_k3s;
            self.machines[server].set_process_state(process);
        }
        self.update_cluster_version(history);
        for id in nameless {
            self.commit_member_list_change(history, |list| {
                if let Some(own) = list.get_mut(&id) {
                    own.has_started = true;
                }
            });
        }
    }

    /// Checks the invariant that running members are at most one minor version apart.
    fn check_version_skew(&self) -> Result<(), InvariantViolation> {
        for (history, of) in self.cluster_histories.iter().enumerate() {
            let minors = self
                .running_members(history)
                .filter_map(|(_, machine, log)| match machine.process_state {
                    ProcessState::Running(desired) if of.member_list().contains_key(&log.member_id) => {
                        Some(desired.minor_version)
                    }
                    _ => None,
                });
            let minors: Vec<u64> = minors.collect();
            let oldest = minors.iter().min();
            let newest = minors.iter().max();
            if oldest.zip(newest).is_some_and(|(oldest, newest)| newest - oldest > 1) {
                return Err(format!("members run minor versions {minors:?}"));
            }
        }
        Ok(())
    }
}
