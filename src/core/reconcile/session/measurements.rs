//! The round trips between a cluster's servers, as far as this process has seen them measured.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use super::lock_ignoring_poison;
use crate::core::membership::leadership::LeaderPreference;

#[derive(Default)]
pub struct Measurements {
    state: Mutex<MeasurementsState>,
}

#[derive(Default)]
struct MeasurementsState {
    max_round_trip: Option<Duration>,
    leader_preference: Option<LeaderPreference>,
    /// The round trips that preflights measured, in ms, by who dials whom.
    round_trips_ms: BTreeMap<(String, String), f64>,
}

impl Measurements {
    pub fn record_leader_preference(&self, preference: LeaderPreference) {
        lock_ignoring_poison(&self.state).leader_preference = Some(preference);
    }

    /// As the cluster's refresh or plan has it, which is newer than the states of its members.
    pub fn leader_preference(&self) -> Option<LeaderPreference> {
        lock_ignoring_poison(&self.state).leader_preference.clone()
    }

    /// Notes the longest round trip between servers of the cluster.
    pub fn record_max_round_trip(&self, round_trip: Duration) {
        lock_ignoring_poison(&self.state).max_round_trip = Some(round_trip);
    }

    /// The longest round trip between servers of the cluster, if this process saw it measured.
    pub fn max_round_trip(&self) -> Option<Duration> {
        lock_ignoring_poison(&self.state).max_round_trip
    }

    /// Notes the round trips between its servers, in ms, by who dials whom.
    pub fn record_round_trips_ms(&self, pairs: BTreeMap<(String, String), f64>) {
        lock_ignoring_poison(&self.state).round_trips_ms = pairs;
    }

    /// The same as the state of the cluster has them, if this process saw that.
    pub fn round_trips_ms(&self) -> BTreeMap<(String, String), f64> {
        lock_ignoring_poison(&self.state).round_trips_ms.clone()
    }
}
