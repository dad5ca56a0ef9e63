//! The deadline and the cancellation of one Terraform call.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::deadline::Deadline;

/// How long to wait for unhealthy members to recover, if a step needs them.
pub(crate) const PEER_HEALTH_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for unhealthy members before a repair is tried, and between two such attempts. For
/// comparison, a leader is elected within two seconds.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stopped on request")]
pub struct Interrupted;

/// The deadline of one Terraform call, and the token that signals its cancellation.
#[derive(Clone, Debug)]
pub struct DeadlineAndCancellation {
    /// The time by which the Terraform call must be complete.
    pub deadline: Deadline,
    /// Cancelled if Terraform asks to stop.
    pub stop_token: CancellationToken,
}

impl DeadlineAndCancellation {
    /// Sleeps for `duration`.
    ///
    /// # Errors
    ///
    /// [`Interrupted`], as soon as Terraform asks the provider to stop.
    pub(crate) async fn sleep_unless_interrupted(&self, duration: Duration) -> Result<(), Interrupted> {
        tokio::select! {
            biased;
            () = self.stop_token.cancelled() => Err(Interrupted),
            () = tokio::time::sleep(duration) => Ok(()),
        }
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.stop_token.is_cancelled()
    }

    pub fn time_remaining(&self) -> Duration {
        self.deadline.time_remaining()
    }
}

/// Paces a repair during a wait for members: closing stale connections, or moving the leader.
#[derive(Clone, Copy)]
pub(crate) struct RepairTimer(Instant);

impl RepairTimer {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    /// Runs `repair` and restarts the timer, if [`REPAIR_INTERVAL`] has passed.
    pub(crate) async fn run_if_due(&mut self, repair: impl Future<Output = ()>) {
        if self.0.elapsed() >= REPAIR_INTERVAL {
            repair.await;
            *self = Self::start();
        }
    }
}
