//! What this run has observed on the cluster's servers.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use crate::membership::data::consistency::{AppliedIndexAndRevision, DataDivergence};
use crate::membership::servers::machine_replacement::UnavailableServers;
use crate::membership::terraform::outdated_state::ServerTokenAndCas;

#[derive(Default)]
pub struct ClusterObservationsOfRun {
    state: Mutex<ClusterObservationsOfRunState>,
}

#[derive(Default)]
struct ClusterObservationsOfRunState {
    is_bootstrapped: Option<bool>,
    bootstrapped_cluster_lost_all_data: bool,
    /// The servers that the refresh found without data, unreachable or down. It is `None` in a process that has not
    /// refreshed.
    unavailable_servers: Option<UnavailableServers>,
    progress_by_server: BTreeMap<String, AppliedIndexAndRevision>,
    has_compared_voter_data: bool,
    data_divergence: Option<DataDivergence>,
    tokens_and_cas_by_server: BTreeMap<String, ServerTokenAndCas>,
    servers_in_cluster_state_and_plan: Option<BTreeSet<String>>,
    /// Whether the refresh reached all servers, and found a member's data on none of them.
    no_server_has_data: bool,
    refresh_found_no_quorum: bool,
    is_rolling_back: bool,
    has_bootstrapped_k3s: bool,
    was_any_member_removed: bool,
    had_quorum_before_peer_address_change: bool,
    voter_count_at_last_failed_step: Option<usize>,
}

impl ClusterObservationsOfRun {
    /// Forgets all observations, except that the cluster is bootstrapped, which never changes back.
    pub(super) fn clear_except_bootstrapped(&self) {
        let mut state = self.state.lock();
        *state = ClusterObservationsOfRunState {
            is_bootstrapped: state.is_bootstrapped.filter(|bootstrapped| *bootstrapped),
            ..ClusterObservationsOfRunState::default()
        };
    }

    /// Records that a rollback has begun to end the cluster with this token.
    pub fn record_rolling_back(&self) {
        self.state.lock().is_rolling_back = true;
    }

    /// Whether a rollback has begun to end this cluster. Its members are then down on purpose, and need no advice.
    pub fn is_rolling_back(&self) -> bool {
        self.state.lock().is_rolling_back
    }

    pub(crate) fn record_k3s_bootstrap(&self) {
        self.state.lock().has_bootstrapped_k3s = true;
    }

    /// Whether this run has started the first k3s server of the cluster, which so holds nothing of a user's yet.
    pub fn has_bootstrapped_k3s(&self) -> bool {
        self.state.lock().has_bootstrapped_k3s
    }

    pub fn record_member_was_removed(&self) {
        self.state.lock().was_any_member_removed = true;
    }

    /// Whether this run has removed a member, or the state knows of a removed one. The member list can't show that.
    pub fn was_any_member_removed(&self) -> bool {
        self.state.lock().was_any_member_removed
    }

    /// Records whether the cluster was observed to be bootstrapped.
    pub fn record_bootstrapped(&self, bootstrapped: bool) {
        self.state.lock().is_bootstrapped = Some(bootstrapped);
    }

    /// Whether the cluster is bootstrapped, according to this run's observations of its servers. Returns `None` if none
    /// was recorded.
    pub fn is_bootstrapped(&self) -> Option<bool> {
        self.state.lock().is_bootstrapped
    }

    pub fn record_unavailable_servers(&self, servers: UnavailableServers) {
        self.state.lock().unavailable_servers = Some(servers);
    }

    /// Returns the servers that this run's refresh found without data, unreachable or down, or `None` if this process
    /// has not refreshed.
    pub fn unavailable_servers(&self) -> Option<UnavailableServers> {
        self.state.lock().unavailable_servers.clone()
    }

    /// Records a member's applied index and revision. Returns the progress of all members that were recorded so far.
    pub fn record_progress_and_return_all(
        &self,
        server: &str,
        position: AppliedIndexAndRevision,
    ) -> Vec<AppliedIndexAndRevision> {
        let positions = &mut self.state.lock().progress_by_server;
        positions.insert(server.to_owned(), position);
        positions.values().copied().collect()
    }

    pub(crate) fn record_data_comparison(&self, divergence: Option<DataDivergence>) {
        let mut state = self.state.lock();
        state.has_compared_voter_data = true;
        state.data_divergence = divergence;
    }

    /// Whether this run has compared the members' data, or has tried to.
    pub(crate) fn has_compared_voter_data(&self) -> bool {
        self.state.lock().has_compared_voter_data
    }

    pub fn data_divergence(&self) -> Option<DataDivergence> {
        self.state.lock().data_divergence.clone()
    }

    pub fn record_tokens_and_cas(&self, by_server: BTreeMap<String, ServerTokenAndCas>) {
        self.state.lock().tokens_and_cas_by_server = by_server;
    }

    /// The token and the trusted CAs of each server that this run's refresh has reached, by server name.
    pub fn tokens_and_cas_by_server(&self) -> BTreeMap<String, ServerTokenAndCas> {
        self.state.lock().tokens_and_cas_by_server.clone()
    }

    pub fn record_servers_in_state_and_plan(&self, servers: BTreeSet<String>) {
        self.state.lock().servers_in_cluster_state_and_plan = Some(servers);
    }

    /// Returns the servers in the cluster's state and plan, if they were recorded. The list in a member's own state may
    /// be older.
    pub fn servers_in_cluster_state_and_plan(&self) -> Option<BTreeSet<String>> {
        self.state.lock().servers_in_cluster_state_and_plan.clone()
    }

    pub fn record_all_data_lost(&self, is_lost: bool) {
        self.state.lock().bootstrapped_cluster_lost_all_data = is_lost;
    }

    /// Whether this run's refresh reached all servers of a bootstrapped cluster, and found data on none of them.
    pub fn bootstrapped_cluster_lost_all_data(&self) -> bool {
        self.state.lock().bootstrapped_cluster_lost_all_data
    }

    pub fn record_no_quorum(&self) {
        self.state.lock().refresh_found_no_quorum = true;
    }

    /// Whether a member's refresh in this run found that the cluster has no quorum.
    pub fn refresh_found_no_quorum(&self) -> bool {
        self.state.lock().refresh_found_no_quorum
    }

    pub(crate) fn record_quorum_before_peer_address_change(&self) {
        self.state.lock().had_quorum_before_peer_address_change = true;
    }

    /// Whether this run observed a quorum before it pointed members at new peer addresses.
    pub(crate) fn had_quorum_before_peer_address_change(&self) -> bool {
        self.state.lock().had_quorum_before_peer_address_change
    }

    pub(crate) fn record_voter_count_at_failed_step(&self, voters: Option<usize>) {
        self.state.lock().voter_count_at_last_failed_step = voters;
    }

    /// Returns the number of voters when a step of this run last failed, or `None` if no quorum responded then.
    pub fn voter_count_at_last_failed_step(&self) -> Option<usize> {
        self.state.lock().voter_count_at_last_failed_step
    }

    pub fn record_no_server_has_data(&self, no_data: bool) {
        self.state.lock().no_server_has_data = no_data;
    }

    /// Whether this run's refresh found that no server has data, regardless of whether the cluster was bootstrapped.
    pub fn no_server_has_data(&self) -> bool {
        self.state.lock().no_server_has_data
    }
}
