//! This process's memory of one cluster between calls of Terraform. Terraform creates, changes and deletes members by separate calls, in any order,
//! and at the same time.

mod departures;
mod joins;
mod measurements;
mod member_failures;
mod observations;
mod once;
mod plans;
mod restarts;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::OwnedMutexGuard;

pub use departures::{Departures, Removing};
pub use joins::{Joining, Joins};
pub use measurements::Measurements;
pub use member_failures::MemberFailures;
pub use observations::RunObservations;
pub use once::Once;
pub use plans::{Plans, Restore};
pub use restarts::Fetching;
pub use restarts::{Restarting, Restarts};

#[derive(Default)]
pub struct Session {
    line: Arc<tokio::sync::Mutex<()>>,
    pub departures: Departures,
    pub plans: Plans,
    pub restarts: Arc<Restarts>,
    pub joins: Arc<Joins>,
    pub member_failures: MemberFailures,
    pub observations: RunObservations,
    pub measured: Measurements,
    pub once: Once,
}

impl Session {
    /// Begins another run of Terraform in this process. Forgets the last run's announcements, and keeps its measurements.
    pub fn begin_run(&self) {
        self.departures.clear();
        self.plans.clear();
        self.restarts.forget_failure();
        self.member_failures.clear();
        self.observations.clear();
        self.once.clear();
    }

    /// Waits for the place in line: its holder may change the cluster's members.
    pub async fn line_up(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.line).lock_owned().await
    }

    /// Takes the place in line, if it is free.
    #[cfg(test)]
    pub fn try_line_up(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.line).try_lock_owned().ok()
    }
}

fn locked<T>(facts: &Mutex<T>) -> MutexGuard<'_, T> {
    facts.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
