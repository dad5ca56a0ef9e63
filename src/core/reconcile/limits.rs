//! Until when a call of Terraform may go on.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// How long to wait for members that are not healthy, if a step needs them.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// How long members that do not get well are left alone, before stale connections are closed, and between two times. A leader is elected
/// within two seconds.
const CLOSE_STALE_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stopped on request")]
pub struct Stopped;

/// The time of one call.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The call must be done by then.
    pub deadline: Instant,
    /// Cancelled if Terraform asks to stop.
    pub stop: CancellationToken,
}

impl Limits {
    /// Waits.
    ///
    /// # Errors
    /// [`Stopped`], as soon as Terraform asks for that.
    pub async fn pause(&self, time: Duration) -> Result<(), Stopped> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => Err(Stopped),
            () = tokio::time::sleep(time) => Ok(()),
        }
    }

    pub fn stopped(&self) -> bool {
        self.stop.is_cancelled()
    }

    pub fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// Since when members have been waited for, or stale connections were last closed.
#[derive(Clone, Copy)]
pub struct Waited(Instant);

impl Waited {
    pub fn from_now() -> Self {
        Self(Instant::now())
    }

    /// Closes stale connections, if the wait has been long enough.
    pub async fn run_if_due(&mut self, close_stale: impl Future<Output = ()>) {
        if self.0.elapsed() >= CLOSE_STALE_AFTER {
            close_stale.await;
            *self = Self::from_now();
        }
    }
}
