//! The round trips between a cluster's servers, as far as this process has seen them measured.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use super::locked;
use crate::core::membership::leadership::LeaderPreference;

#[derive(Default)]
pub struct Measurements {
    state: Mutex<MeasurementsState>,
}

#[derive(Default)]
struct MeasurementsState {
    round_trip: Option<Duration>,
    leader_preference: Option<LeaderPreference>,
    /// The round trips that preflights measured, in ms, by who dials whom.
    pairs: BTreeMap<(String, String), f64>,
}

impl Measurements {
    pub fn note_leader_preference(&self, preference: LeaderPreference) {
        locked(&self.state).leader_preference = Some(preference);
    }

    /// As the cluster's refresh or plan has it, which is newer than the states of its members.
    pub fn leader_preference(&self) -> Option<LeaderPreference> {
        locked(&self.state).leader_preference.clone()
    }

    /// Notes the longest round trip between servers of the cluster.
    pub fn note_round_trip(&self, round_trip: Duration) {
        locked(&self.state).round_trip = Some(round_trip);
    }

    /// The longest round trip between servers of the cluster, if this process saw it measured.
    pub fn round_trip(&self) -> Option<Duration> {
        locked(&self.state).round_trip
    }

    /// Notes the round trips between its servers, in ms, by who dials whom.
    pub fn note_pairs(&self, pairs: BTreeMap<(String, String), f64>) {
        locked(&self.state).pairs = pairs;
    }

    /// The same as the state of the cluster has them, if this process saw that.
    pub fn pairs(&self) -> BTreeMap<(String, String), f64> {
        locked(&self.state).pairs.clone()
    }
}
