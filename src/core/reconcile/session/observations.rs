//! What this run has seen on the cluster's servers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use super::locked;
use crate::core::membership::consistency::{DataDivergence, MemberProgress};
use crate::core::membership::machine_replacement::UnavailableServers;
use crate::core::membership::outdated_state::ServerTokenAndCas;

#[derive(Default)]
pub struct RunObservations {
    state: Mutex<RunObservationsState>,
}

#[derive(Default)]
struct RunObservationsState {
    is_bootstrapped: Option<bool>,
    all_data_gone: bool,
    /// `None` in a process that has not refreshed.
    absent: Option<UnavailableServers>,
    positions: BTreeMap<String, MemberProgress>,
    compared: bool,
    disagreement: Option<DataDivergence>,
    shown: BTreeMap<String, ServerTokenAndCas>,
    servers: Option<BTreeSet<String>>,
    /// The refresh has reached all servers, and none has a member's data.
    no_data: bool,
    no_quorum: bool,
    had_quorum: bool,
    voters: Option<usize>,
}

impl RunObservations {
    /// A cluster that is founded stays so.
    pub(super) fn clear(&self) {
        let mut facts = locked(&self.state);
        *facts = RunObservationsState {
            is_bootstrapped: facts.is_bootstrapped.filter(|founded| *founded),
            ..RunObservationsState::default()
        };
    }

    /// Notes whether the cluster was seen to be founded.
    pub fn record_bootstrapped(&self, founded: bool) {
        locked(&self.state).is_bootstrapped = Some(founded);
    }

    /// Whether the cluster was founded, as far as this run has seen its servers.
    pub fn is_bootstrapped(&self) -> Option<bool> {
        locked(&self.state).is_bootstrapped
    }

    pub fn note_absent(&self, absent: UnavailableServers) {
        locked(&self.state).absent = Some(absent);
    }

    /// The servers that this run's refresh found without data, or did not reach.
    pub fn absent(&self) -> Option<UnavailableServers> {
        locked(&self.state).absent.clone()
    }

    /// Notes how far a member has come. Returns that of all members so far.
    pub fn note_position(&self, server: &str, position: MemberProgress) -> Vec<MemberProgress> {
        let positions = &mut locked(&self.state).positions;
        positions.insert(server.to_owned(), position);
        positions.values().copied().collect()
    }

    pub fn note_comparison(&self, disagreement: Option<DataDivergence>) {
        let mut facts = locked(&self.state);
        (facts.compared, facts.disagreement) = (true, disagreement);
    }

    /// Whether this run has compared the members' data, or has tried to.
    pub fn has_compared(&self) -> bool {
        locked(&self.state).compared
    }

    pub fn disagreement(&self) -> Option<DataDivergence> {
        locked(&self.state).disagreement.clone()
    }

    pub fn note_shown(&self, shown: BTreeMap<String, ServerTokenAndCas>) {
        locked(&self.state).shown = shown;
    }

    /// The tokens and CAs of the servers that this run's refresh has reached.
    pub fn shown(&self) -> BTreeMap<String, ServerTokenAndCas> {
        locked(&self.state).shown.clone()
    }

    pub fn note_servers(&self, servers: BTreeSet<String>) {
        locked(&self.state).servers = Some(servers);
    }

    /// The servers in the cluster's state and plan. A member's own state may be older.
    pub fn servers(&self) -> Option<BTreeSet<String>> {
        locked(&self.state).servers.clone()
    }

    pub fn note_all_data_gone(&self, gone: bool) {
        locked(&self.state).all_data_gone = gone;
    }

    /// Whether this run's refresh reached all servers of the founded cluster, and found no data.
    pub fn is_all_data_gone(&self) -> bool {
        locked(&self.state).all_data_gone
    }

    pub fn note_no_quorum(&self) {
        locked(&self.state).no_quorum = true;
    }

    /// Whether a member's refresh in this run found that the cluster has no quorum.
    pub fn has_no_quorum(&self) -> bool {
        locked(&self.state).no_quorum
    }

    pub fn note_quorum_before_rerouting(&self) {
        locked(&self.state).had_quorum = true;
    }

    /// Whether this run saw a quorum before it sent members to new addresses.
    pub fn had_quorum_before_rerouting(&self) -> bool {
        locked(&self.state).had_quorum
    }

    pub fn note_voters(&self, voters: Option<usize>) {
        locked(&self.state).voters = voters;
    }

    /// How many members voted when a step of this run last failed, if a quorum answered.
    pub fn voters(&self) -> Option<usize> {
        locked(&self.state).voters
    }

    pub fn note_no_data(&self, no_data: bool) {
        locked(&self.state).no_data = no_data;
    }

    /// Whether this run's refresh has seen that no server has data, whether the cluster was founded or not.
    pub fn has_no_data(&self) -> bool {
        locked(&self.state).no_data
    }
}
