//! This process's memory of one cluster between calls of Terraform. Terraform creates, changes and deletes members by
//! separate calls, in any order, and at the same time.

mod member_changes;
mod member_failures;
mod member_plans;
mod observations;
mod once_per_run;
mod pending_joins;
mod pending_restarts;
mod round_trips_and_leader_preference;
mod shared_plan_info;

use std::sync::Arc;

use tokio::sync::OwnedMutexGuard;

use super::deadline::ProgressClock;
use super::pauses::PauseCounter;
use crate::access::certificate_names::PlannedCertificateNames;

pub use member_changes::{MemberChangesOfRun, RemovalInProgressGuard};
pub use member_failures::MemberFailures;
pub use member_plans::MemberPlansOfRun;
pub use observations::ClusterObservationsOfRun;
pub use once_per_run::OncePerRunTracker;
pub use pending_joins::{PendingJoinGuard, PendingJoins};
pub use pending_restarts::BinaryFetchGuard;
pub use pending_restarts::{PendingRestartGuard, PendingRestarts};
pub use round_trips_and_leader_preference::RoundTripsAndLeaderPreference;
pub use shared_plan_info::{MemberInState, PlannedRestore, SharedPlanInfo};

/// The state that all Terraform calls for one cluster share within this process.
#[derive(Default)]
pub struct ClusterSession {
    cluster_change_mutex: Arc<tokio::sync::Mutex<()>>,
    pub member_plans: MemberPlansOfRun,
    pub member_changes: MemberChangesOfRun,
    pub shared_plan_info: SharedPlanInfo,
    pub pending_restarts: Arc<PendingRestarts>,
    pub pending_joins: Arc<PendingJoins>,
    pub member_failures: MemberFailures,
    pub cluster_observations: ClusterObservationsOfRun,
    pub round_trip_measurements: RoundTripsAndLeaderPreference,
    pub once_per_run: OncePerRunTracker,
    /// A client certificate lacks the cluster's token, so its session is found by its CA.
    pub certificate_names: PlannedCertificateNames,
    pub progress: ProgressClock,
    pub pauses: PauseCounter,
}

impl ClusterSession {
    pub fn new(pauses: PauseCounter) -> Self {
        Self { pauses, ..Self::default() }
    }

    /// Resets the session for another Terraform run in this process. It forgets what the previous run announced, and
    /// keeps the measured round-trip times.
    pub fn reset_for_new_terraform_run(&self) {
        self.member_plans.clear();
        self.member_changes.clear();
        self.shared_plan_info.clear();
        self.pending_restarts.clear_failed_restart();
        self.member_failures.clear();
        self.cluster_observations.clear_except_bootstrapped();
        self.once_per_run.clear();
        self.certificate_names.clear();
    }

    /// Waits in the queue of this process's calls. The holder of the returned guard may change the cluster's members.
    pub(crate) async fn wait_for_turn_to_change_cluster(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.cluster_change_mutex).lock_owned().await
    }

    /// Returns the guard that allows changes of the cluster's members, or `None` if another call in this process holds
    /// it.
    #[cfg(test)]
    pub(crate) fn try_take_turn_to_change_cluster(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.cluster_change_mutex).try_lock_owned().ok()
    }
}

#[cfg(test)]
mod tests;
