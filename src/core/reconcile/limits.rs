//! Until when a call of Terraform may go on.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// How long to wait for members that are not healthy, if a step needs them.
pub const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);

/// How long members that do not get well are left alone, before stale connections are closed, and between two times. A leader is elected
/// within two seconds.
const CLOSE_STALE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stopped on request")]
pub struct Interrupted;

/// The time of one call.
#[derive(Clone, Debug)]
pub struct CallLimits {
    /// The call must be done by then.
    pub deadline: Instant,
    /// Cancelled if Terraform asks to stop.
    pub stop_token: CancellationToken,
}

impl CallLimits {
    /// Waits.
    ///
    /// # Errors
    /// [`Interrupted`], as soon as Terraform asks for that.
    pub async fn pause(&self, time: Duration) -> Result<(), Interrupted> {
        tokio::select! {
            biased;
            () = self.stop_token.cancelled() => Err(Interrupted),
            () = tokio::time::sleep(time) => Ok(()),
        }
    }

    pub fn is_interrupted(&self) -> bool {
        self.stop_token.is_cancelled()
    }

    pub fn time_remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// Since when members have been waited for, or stale connections were last closed.
#[derive(Clone, Copy)]
pub struct StaleConnectionTimer(Instant);

impl StaleConnectionTimer {
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Closes stale connections, if the wait has been long enough.
    pub async fn run_if_due(&mut self, close_stale: impl Future<Output = ()>) {
        if self.0.elapsed() >= CLOSE_STALE_INTERVAL {
            close_stale.await;
            *self = Self::start();
        }
    }
}
