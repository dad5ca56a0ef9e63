//! A member's turn: changes of one cluster go one after the other, in this process and in all others.

use async_trait::async_trait;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout_at};

use super::session::Session;

/// The cluster's lock, which keeps other processes away.
#[async_trait]
pub trait ClusterLock: Send + Sync {
    /// Whether another process may have it by now.
    fn is_lost(&self) -> bool;
    async fn release(self);
}

/// The turn did not come in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the timeout expired while the member waited for its turn. The members of a cluster are changed one at a time")]
pub struct TurnTimeout;

/// The turn. Give it back with [`Turn::end`]. If it is dropped, the cluster's lock expires a little later.
pub struct Turn<L> {
    _queue_guard: OwnedMutexGuard<()>,
    cluster_lock: Option<L>,
}

impl<L: ClusterLock> Turn<L> {
    /// Waits for the turn among the calls of this process.
    ///
    /// # Errors
    /// [`TurnTimeout`], if it does not come before the deadline.
    pub async fn take(session: &Session, deadline: Instant) -> Result<Self, TurnTimeout> {
        let place = timeout_at(deadline, session.wait_for_turn())
            .await
            .map_err(|_| TurnTimeout)?;
        Ok(Self {
            _queue_guard: place,
            cluster_lock: None,
        })
    }

    /// Whether the turn has the cluster's lock.
    pub fn holds_cluster_lock(&self) -> bool {
        self.cluster_lock.as_ref().is_some_and(|lock| !lock.is_lost())
    }

    /// Takes the cluster's lock too, if the turn does not have it. Returns whether it was taken now. Then another process may just have
    /// changed the cluster, and everything that was seen of it and of the member's server is old.
    ///
    /// # Errors
    /// The one of `take`.
    pub async fn ensure_cluster_lock<E>(&mut self, take: impl Future<Output = Result<L, E>>) -> Result<bool, E> {
        if self.holds_cluster_lock() {
            return Ok(false);
        }
        self.cluster_lock = Some(take.await?);
        Ok(true)
    }

    /// Gives the cluster's lock back, and keeps the place among the calls of this process.
    pub async fn release_cluster_lock(&mut self) {
        if let Some(lock) = self.cluster_lock.take() {
            lock.release().await;
        }
    }

    /// Gives the turn to the next one.
    pub async fn end(mut self) {
        self.release_cluster_lock().await;
    }
}
