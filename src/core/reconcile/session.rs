//! This process's memory of one cluster between calls of Terraform. Terraform creates, changes and deletes members by
//! separate calls, in any order, and at the same time.

mod joins;
mod measurements;
mod member_changes;
mod member_failures;
mod observations;
mod once_per_run;
mod plans;
mod restarts;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::OwnedMutexGuard;

pub use joins::{JoinGuard, PendingJoins};
pub use measurements::Measurements;
pub use member_changes::{MemberChanges, RemovalGuard};
pub use member_failures::MemberFailures;
pub use observations::RunObservations;
pub use once_per_run::OncePerRun;
pub use plans::{PlannedRestore, SharedPlanInfo};
pub use restarts::BinaryFetchGuard;
pub use restarts::{PendingRestarts, RestartGuard};

/// The state that all Terraform calls for one cluster share within this process.
#[derive(Default)]
pub struct Session {
    turn_queue: Arc<tokio::sync::Mutex<()>>,
    pub member_changes: MemberChanges,
    pub plans: SharedPlanInfo,
    pub restarts: Arc<PendingRestarts>,
    pub joins: Arc<PendingJoins>,
    pub member_failures: MemberFailures,
    pub observations: RunObservations,
    pub measurements: Measurements,
    pub once_per_run: OncePerRun,
}

impl Session {
    /// Resets the session for another Terraform run in this process. It forgets what the previous run announced, and
    /// keeps the measured round-trip times.
    pub fn begin_run(&self) {
        self.member_changes.clear();
        self.plans.clear();
        self.restarts.clear_failed_member();
        self.member_failures.clear();
        self.observations.clear();
        self.once_per_run.clear();
    }

    /// Waits in the queue of this process's calls. The holder of the returned guard may change the cluster's members.
    pub(crate) async fn wait_for_turn(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.turn_queue).lock_owned().await
    }

    /// Returns the guard that allows changes of the cluster's members, or `None` if another call in this process holds
    /// it.
    #[cfg(test)]
    pub(crate) fn try_take_turn(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.turn_queue).try_lock_owned().ok()
    }
}

fn lock_ignoring_poison<T>(facts: &Mutex<T>) -> MutexGuard<'_, T> {
    facts.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
