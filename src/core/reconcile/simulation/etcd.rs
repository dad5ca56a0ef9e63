//! The simulated clusters: starts, elections, commits, and etcd's refusals. The provider's operations are elsewhere.

mod addresses;
mod data_and_state_inconsistencies;
mod k3s;
mod membership_changes;
mod raft;
mod service_start;
mod survey;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::cluster_history::{ClusterHistory, MemberEntries, MemberId, initial_member_id, peer_port_bit, voters};
use super::machine::{DataFileState, Machine, MemberData, MemberSettings, ProcessState, ServerId};
use super::rng::SeededRng;
use crate::membership::member::ClusterAndMemberId;
use crate::membership::member::join_checks::{self, JoinPreconditions, JoinRefusal};
use crate::membership::quorum;
use crate::membership::terraform::object_id::TerraformObjectId;
use crate::reconcile::pauses::PauseCounter;

pub(super) type InvariantViolation = String;

/// The default quota for the database size of a simulated member.
pub(super) const DEFAULT_QUOTA: u64 = 100;

/// Members that join get IDs above this one, which no initial member has.
const JOINED_MEMBER_ID_BASE: MemberId = 1000;
/// How many of the last lines of the log are not repeated.
const DEDUPLICATED_LOG_LINES: usize = 16;

/// The whole simulated state: all servers, and all clusters that were ever bootstrapped on them.
pub(super) struct Simulation {
    pub machines: Vec<Machine>,
    pub cluster_histories: Vec<ClusterHistory>,
    pub rng: SeededRng,
    pub injected_fault_count: usize,
    /// How often the machine that runs Terraform has slept.
    pause_count: Arc<AtomicU64>,
    pub pauses_in_long_steps: bool,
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
    /// The free space on each disk, or `None` if there is plenty.
    pub room_for_new_members: Option<u64>,
    /// Whether the Terraform state that is being applied lacks the private keys of the CAs.
    pub lacks_ca_keys: bool,
    pub bootstraps_from_snapshot: bool,
    /// The tokens of the restored clusters that still have the leases of their snapshot.
    pub tokens_with_restored_leases: BTreeSet<u32>,
    /// The Terraform objects whose delete has removed a member, and has not revoked its certificates yet.
    pub objects_with_unrevoked_certificates: Vec<TerraformObjectId>,
    pub is_k3s: bool,
    /// Whether the log begins with a lower cluster version, after which a start of etcd 3.6 saves a snapshot.
    pub has_late_initial_member: bool,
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
    pub pause_count_at_survey: u64,
}

impl Simulation {
    pub(super) fn new(machines: usize, seed: u64) -> Self {
        Self {
            machines: vec![Machine::new(); machines],
            cluster_histories: Vec::new(),
            rng: SeededRng(seed),
            injected_fault_count: 0,
            pause_count: Arc::default(),
            pauses_in_long_steps: false,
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
            room_for_new_members: None,
            lacks_ca_keys: false,
            bootstraps_from_snapshot: false,
            tokens_with_restored_leases: BTreeSet::new(),
            objects_with_unrevoked_certificates: Vec::new(),
            is_k3s: false,
            has_late_initial_member: false,
            ca_generation: 0,
            must_keep_three_voters: false,
            owners_not_recorded_in_etcd: Vec::new(),
            killed_provider_process_ids: Vec::new(),
            next_member_id: JOINED_MEMBER_ID_BASE,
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
    pub(super) fn join_refusal(&self, new_settings: MemberSettings, has_certificates: bool) -> Option<JoinRefusal> {
        let quota = |settings: MemberSettings| {
            let is_halved = self.option_values_with_half_quota.contains(&settings.options_generation);
            if is_halved { DEFAULT_QUOTA / 2 } else { DEFAULT_QUOTA }
        };
        join_checks::join_refusal(&JoinPreconditions {
            has_ca_keys: Some(has_certificates || !self.lacks_ca_keys),
            largest_db_size: Some(self.database_size),
            free_bytes: self.room_for_new_members,
            joining_member_quota: Some(quota(new_settings)),
            min_existing_quota: self.machines.iter().filter_map(Machine::running_settings).map(quota).min(),
        })
    }

    /// Whether the provider process holds the lock of the given cluster.
    pub(super) fn process_holds_cluster_lock(&self, cluster_index: usize, process: u32) -> bool {
        self.cluster_histories[cluster_index].process_holding_lock == Some(process)
    }

    /// Tries to acquire a cluster's lock for a provider process. Returns `false` if another process holds the lock, or
    /// if there is no quorum to grant it.
    pub(super) fn try_take_cluster_lock(&mut self, cluster_index: usize, process: u32) -> bool {
        if self.cluster_histories[cluster_index].process_holding_lock.is_some_and(|holder| holder != process) {
            self.count_event("waited for the lock");
            return false;
        }
        if !self.commit_member_list_change(cluster_index, |_| {}) {
            return false;
        }
        self.cluster_histories[cluster_index].process_holding_lock = Some(process);
        true
    }

    /// Releases a cluster's lock, if the process holds it. In real etcd, a lock that can't be released for lack of a
    /// quorum lasts until its lease expires, as does the lock of a killed process.
    pub(super) fn release_cluster_lock(&mut self, cluster_index: usize, process: u32) {
        if self.process_holds_cluster_lock(cluster_index, process) {
            self.commit_member_list_change(cluster_index, |_| {});
            self.cluster_histories[cluster_index].process_holding_lock = None;
        }
    }

    /// Counts a step that takes as long as its data is large.
    pub(super) fn run_long_step(&mut self, event: &'static str) {
        self.count_event(event);
        if self.pauses_in_long_steps {
            self.pause_providers();
        }
    }

    /// Pauses all processes of the provider for so long that their locks expire. Their clocks skip that time.
    pub(super) fn pause_providers(&mut self) {
        self.pause_count.fetch_add(1, Ordering::Relaxed);
        for history in &mut self.cluster_histories {
            history.process_holding_lock = None;
        }
    }

    pub(super) fn pause_count(&self) -> u64 {
        self.pause_count.load(Ordering::Relaxed)
    }

    pub(super) fn pause_counter(&self) -> PauseCounter {
        let count = Arc::clone(&self.pause_count);
        PauseCounter::new(move || count.load(Ordering::Relaxed))
    }

    /// Whether a process may act on a survey. A request that is under way may outlast its lock, by a pause.
    pub(super) fn has_turn(&self, survey: &MemberSurvey, process: u32) -> bool {
        self.process_holds_cluster_lock(survey.cluster_index, process)
            || survey.pause_count_at_survey != self.pause_count()
    }

    pub(super) fn count_event(&mut self, event: &'static str) {
        *self.event_counts.entry(event).or_default() += 1;
    }

    /// Logs an event, if logging is on.
    pub(super) fn log_event(&mut self, describe: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.event_log {
            let line = describe();
            // A waiting call logs the same line repeatedly.
            let recent = &lines[lines.len().saturating_sub(DEDUPLICATED_LOG_LINES)..];
            if !recent.contains(&line) {
                lines.push(line);
            }
        }
    }

    /// Whether a server has a copy of the data of another server's member. The peers dial the original server, so the
    /// copy takes no part in the cluster.
    pub(super) fn has_copied_data(&self, server: ServerId) -> bool {
        let data = self.machines[server].data.as_ref();
        let listed =
            data.and_then(|data| self.cluster_histories[data.cluster_index].member_list().get(&data.member_id));
        listed.is_some_and(|entry| entry.server != server)
    }

    /// Returns the servers on which members of a cluster are running, with their machines and logs. Servers with copied
    /// data are left out.
    fn running_members(&self, cluster_index: usize) -> impl Iterator<Item = (ServerId, &Machine, &MemberData)> {
        let machines = self.machines.iter().enumerate();
        machines.filter_map(move |(server, machine)| {
            let data = machine.data_if_running().filter(|data| data.cluster_index == cluster_index)?;
            (!self.has_copied_data(server)).then_some((server, machine, data))
        })
    }

    /// Whether etcd is running on the server, and listens on the port at which its peers dial it.
    pub(super) fn listens_where_peers_dial(&self, server: ServerId) -> bool {
        let machine = &self.machines[server];
        let (Some(settings), Some(data)) = (machine.running_settings(), &machine.data) else {
            return false;
        };
        let history = &self.cluster_histories[data.cluster_index];
        // One that was removed is dialed by those that have not heard of it.
        let listed = history
            .member_list()
            .get(&data.member_id)
            .or_else(|| history.member_list_at_log_length(data.log_length).get(&data.member_id));
        listed.is_none_or(|entry| entry.server == server && entry.has_peer_port(settings.peer_port))
    }

    /// Returns the running members of a cluster that listen on the port at which their peers dial them.
    fn dialable_members(&self, cluster_index: usize) -> impl Iterator<Item = (ServerId, &Machine, &MemberData)> {
        self.running_members(cluster_index).filter(|(server, ..)| self.listens_where_peers_dial(*server))
    }

    /// Whether the etcd processes on two servers can communicate in both directions.
    pub(super) fn are_connected(&self, first: ServerId, second: ServerId) -> bool {
        let is_cut = |from: ServerId, to: ServerId| {
            from != to
                && (self.machines[from].peers_with_stale_connections.contains(&to)
                    || self.machines[to].listens_on_lost_address
                    || self.cut_pair == Some((from, to))
                    || self.refuses_connection_from(to, from))
        };
        self.machines[first].network_partition == self.machines[second].network_partition
            && !is_cut(first, second)
            && !is_cut(second, first)
    }

    /// Returns the server of the cluster's leader, or `None` if there is no leader that is connected to a quorum.
    pub(super) fn leader_with_quorum(&self, cluster_index: usize) -> Option<ServerId> {
        let history = &self.cluster_histories[cluster_index];
        let leader = history.leader?;
        let (leader_server, ..) = self.dialable_members(cluster_index).find(|(_, _, data)| data.member_id == leader)?;
        let votes = self.dialable_members(cluster_index).filter(|(server, _, data)| {
            self.are_connected(leader_server, *server)
                && history.member_list().get(&data.member_id).is_some_and(|listed| listed.is_voter)
        });
        (votes.count() >= history.quorum_size()).then_some(leader_server)
    }

    /// Whether a server is connected to the cluster's leader, and that leader has a quorum.
    pub(super) fn reaches_leader(&self, cluster_index: usize, server: ServerId) -> bool {
        self.leader_with_quorum(cluster_index).is_some_and(|leader_server| self.are_connected(leader_server, server))
    }

    /// Commits a log entry that applies `change` to the member list. Returns `false` if no leader has a quorum. A
    /// quorum gets the entry at once, and the other members may lag behind.
    pub(super) fn commit_member_list_change(
        &mut self,
        cluster_index: usize,
        change: impl FnOnce(&mut MemberEntries),
    ) -> bool {
        let Some(leader_server) = self.leader_with_quorum(cluster_index) else {
            return false;
        };
        let history = &self.cluster_histories[cluster_index];
        let leader = history.leader;
        let quorum_size = history.quorum_size();
        let recipients: Vec<(ServerId, MemberId, bool)> = self
            .dialable_members(cluster_index)
            .filter(|(server, ..)| self.are_connected(leader_server, *server))
            .filter_map(|(server, _, data)| {
                Some((server, data.member_id, history.member_list().get(&data.member_id)?.is_voter))
            })
            .collect();
        let prior_length = history.committed_entries;
        self.cluster_histories[cluster_index].append_entry(change);

        let mut spare_voters = recipients.iter().filter(|(_, _, is_voter)| *is_voter).count() - quorum_size;
        for (server, id, is_voter) in recipients {
            let lags = Some(id) != leader && (!is_voter || spare_voters > 0) && self.rng.one_in(3);
            if lags {
                spare_voters -= usize::from(is_voter);
            } else if let Some(data) = &mut self.machines[server].data {
                data.log_length = prior_length + 1;
            }
        }
        true
    }

    /// Simulates a client's write in each cluster that has a quorum.
    pub(super) fn simulate_client_write(&mut self) {
        for cluster_index in 0..self.cluster_histories.len() {
            if self.commit_member_list_change(cluster_index, |_| {}) {
                self.count_event("write");
            }
        }
    }

    /// Whether a member is healthy: it is running, knows a leader, and is connected to that leader.
    pub(super) fn is_healthy(&self, cluster_index: usize, id: MemberId) -> bool {
        let mut running = self.dialable_members(cluster_index).filter(|(_, _, data)| data.member_id == id);
        running.any(|(server, machine, _)| machine.knows_leader && self.reaches_leader(cluster_index, server))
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
        for cluster_index in 0..self.cluster_histories.len() {
            self.elect_leader(cluster_index)?;
            self.replicate_log(cluster_index);
            self.maybe_promote_k3s_learner(cluster_index);
            if self.cluster_histories[cluster_index]
                .process_holding_lock
                .is_some_and(|holder| self.killed_provider_process_ids.contains(&holder))
                && self.rng.one_in(4)
            {
                self.cluster_histories[cluster_index].process_holding_lock = None;
            }
        }
        self.take_due_raft_snapshots();
        self.check_version_skew()?;
        self.members_have_events_to_process = false;
        Ok(())
    }

    /// Checks the invariant that running members are at most one minor version apart.
    fn check_version_skew(&self) -> Result<(), InvariantViolation> {
        for (cluster_index, history) in self.cluster_histories.iter().enumerate() {
            let minors =
                self.running_members(cluster_index).filter_map(|(_, machine, data)| match machine.process_state {
                    ProcessState::Running(settings) if history.member_list().contains_key(&data.member_id) => {
                        Some(settings.minor_version)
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
