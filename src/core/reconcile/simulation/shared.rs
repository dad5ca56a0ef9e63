//! The world as all calls share it, and its time. The test clock pauses while any task can run, then jumps to the next timer. So hours pass in
//! milliseconds, always in the same order.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::etcd::{Simulation, Survey};
use super::history::Id;
use super::machine::Servers;

#[derive(Clone)]
pub(super) struct Shared(Arc<Mutex<Simulation>>);

impl Shared {
    pub(super) fn new(world: Simulation) -> Self {
        Self(Arc::new(Mutex::new(world)))
    }

    /// Not to be held while anything is awaited.
    pub(super) fn lock(&self) -> MutexGuard<'_, Simulation> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// So long as a script or a question takes: some milliseconds, now and then a second.
    pub(super) async fn moment(&self) {
        let time = self.lock().chance.duration(2, 9);
        tokio::time::sleep(time).await;
    }

    pub(super) async fn move_leader(&self, survey: &Survey, from: Option<Id>) {
        self.moment().await;
        if let Some(from) = from {
            self.lock().move_leader(survey.history, from);
        }
    }

    /// Closes the stale connections of these servers.
    pub(super) async fn close_stale_connections(&self, servers: &Servers) {
        self.moment().await;
        let mut world = self.lock();
        for server in servers {
            if world.machines[*server].up {
                world.connect_again(*server);
            }
        }
    }

    /// Runs the world's background events until an invariant breaks.
    pub(super) async fn nature(&self) {
        loop {
            let time = self.lock().chance.duration(2, 13);
            tokio::time::sleep(time).await;
            let mut world = self.lock();
            if let Err(violation) = world.settle() {
                world.violated(violation);
            }
            if world.chance.once_in(2) {
                world.write();
            }
            if world.violation.is_some() {
                return;
            }
        }
    }
}

/// A time of the story.
pub(super) fn at(step: usize) -> Duration {
    Duration::from_millis(20 * step as u64)
}
