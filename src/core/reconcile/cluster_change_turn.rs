//! A member's turn, which serializes the changes of one cluster, both within this process and across processes.

use tokio::sync::OwnedMutexGuard;

use super::cluster_session::ClusterSession;
use super::deadline::Deadline;
use super::pauses::{PauseCounter, PauseWatch};

/// The cluster's lock, which keeps other provider processes from changing the cluster.
pub trait ClusterLock: Send + Sync {
    /// Whether the lock may have expired, so that another process may hold it.
    fn may_have_expired(&self) -> bool;
    fn release(self) -> impl Future<Output = ()> + Send;
}

/// The error for a deadline that passed while a member waited for its turn to change the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the timeout expired while the member waited for its turn, or for the check of large databases. The members of a cluster are changed one at a time"
)]
pub struct TimedOutWaitingForTurn;

/// One member's exclusive right to change the cluster. Release it with [`ClusterChangeTurn::release`]. If it is dropped
/// instead, the cluster's lock expires a little later.
pub struct ClusterChangeTurn<L> {
    _process_mutex_guard: OwnedMutexGuard<()>,
    cluster_lock: Option<L>,
    pauses: PauseCounter,
    since_lock_request: PauseWatch,
}

impl<L: ClusterLock> ClusterChangeTurn<L> {
    /// Waits until no other call in this process is changing the cluster, and takes the turn. The turn does not hold
    /// the cluster's lock yet.
    ///
    /// # Errors
    ///
    /// [`TimedOutWaitingForTurn`], if the deadline passes first.
    pub(crate) async fn wait_and_take(
        session: &ClusterSession,
        deadline: &Deadline,
    ) -> Result<Self, TimedOutWaitingForTurn> {
        let guard = tokio::select! {
            biased;
            guard = session.wait_for_turn_to_change_cluster() => guard,
            () = deadline.wait() => return Err(TimedOutWaitingForTurn),
        };
        let pauses = session.pauses.clone();
        Ok(Self { _process_mutex_guard: guard, cluster_lock: None, since_lock_request: pauses.watch(), pauses })
    }

    /// Whether the turn has the cluster's lock. After a pause it has not, since the lock learns of its expiry too late.
    pub(crate) fn holds_cluster_lock(&self) -> bool {
        self.cluster_lock.as_ref().is_some_and(|lock| !lock.may_have_expired()) && !self.since_lock_request.has_paused()
    }

    /// The watch over the lock, and over all that was observed under it.
    pub(crate) fn pause_watch(&self) -> &PauseWatch {
        &self.since_lock_request
    }

    pub(crate) fn new_pause_watch(&self) -> PauseWatch {
        self.pauses.watch()
    }

    /// Acquires the cluster's lock with `acquire`, unless the turn holds it already. Returns `true` if this call
    /// acquired it. In that case another process may just have changed the cluster, so all earlier observations of the
    /// cluster and of the member's server are outdated.
    ///
    /// # Errors
    ///
    /// The error of `acquire`.
    pub(crate) async fn acquire_cluster_lock_unless_held<E>(
        &mut self,
        acquire: impl Future<Output = Result<L, E>>,
    ) -> Result<bool, E> {
        if self.holds_cluster_lock() {
            return Ok(false);
        }
        // A lock that has outlasted a pause would be in the way of the new one.
        if self.since_lock_request.has_paused() {
            self.release_cluster_lock().await;
        }
        self.since_lock_request = self.pauses.watch();
        self.cluster_lock = Some(acquire.await?);
        Ok(true)
    }

    /// Releases the cluster's lock, but keeps the turn among the calls of this process.
    pub(crate) async fn release_cluster_lock(&mut self) {
        if let Some(lock) = self.cluster_lock.take() {
            lock.release().await;
        }
    }

    /// Releases the cluster's lock and the turn, so that the next waiting call can proceed.
    pub async fn release(mut self) {
        self.release_cluster_lock().await;
    }
}
