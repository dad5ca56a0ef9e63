//! The world as all calls share it, and its time. The test clock pauses while any task can run, then jumps to the next timer. So hours pass in
//! milliseconds, always in the same order.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::etcd::{Simulation, Survey};
use super::history::MemberId;
use super::machine::ServerSet;

#[derive(Clone)]
pub(super) struct SharedSimulation(Arc<Mutex<Simulation>>);

impl SharedSimulation {
    pub(super) fn new(world: Simulation) -> Self {
        Self(Arc::new(Mutex::new(world)))
    }

    /// Not to be held while anything is awaited.
    pub(super) fn lock(&self) -> MutexGuard<'_, Simulation> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// So long as a script or a question takes: some milliseconds, now and then a second.
    pub(super) async fn simulate_latency(&self) {
        let time = self.lock().rng.random_duration(2, 9);
        tokio::time::sleep(time).await;
    }

    pub(super) async fn move_leader(&self, survey: &Survey, from: Option<MemberId>) {
        self.simulate_latency().await;
        if let Some(from) = from {
            self.lock().move_leader(survey.history_index, from);
        }
    }

    /// Closes the stale connections of these servers.
    pub(super) async fn close_stale_connections(&self, servers: &ServerSet) {
        self.simulate_latency().await;
        let mut world = self.lock();
        for server in servers {
            if world.machines[*server].is_up {
                world.reconnect_to_peers(*server);
            }
        }
    }

    /// Runs the world's background events until an invariant breaks.
    pub(super) async fn run_background_events(&self) {
        loop {
            let time = self.lock().rng.random_duration(2, 13);
            tokio::time::sleep(time).await;
            let mut world = self.lock();
            if let Err(violation) = world.run_background_step() {
                world.record_violation(violation);
            }
            if world.rng.one_in(2) {
                world.simulate_client_write();
            }
            if world.first_violation.is_some() {
                return;
            }
        }
    }
}

/// A time of the story.
pub(super) fn time_of_step(step: usize) -> Duration {
    Duration::from_millis(20 * step as u64)
}
