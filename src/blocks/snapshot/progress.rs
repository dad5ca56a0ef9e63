//! Follows the progress of a snapshot, for its messages and its time limit.

use std::fmt;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::core::reconcile::deadline::TimeLimit;

const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// What a snapshot waits for. A greater stage is further along.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Choosing,
    Comparing,
    Saving,
    Downloading { bytes: u64, total: u64 },
    Storing,
    Uploading { bytes: u64, total: u64 },
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, bytes, total) = match *self {
            Self::Choosing => return f.write_str("querying the members"),
            Self::Comparing => return f.write_str("comparing the members' data"),
            Self::Saving => return f.write_str("saving the snapshot on the server"),
            Self::Storing => return f.write_str("storing the snapshot"),
            Self::Downloading { bytes, total } => ("downloading", bytes, total),
            Self::Uploading { bytes, total } => ("uploading", bytes, total),
        };
        write!(f, "{verb} the snapshot: {:.1} of {:.1} MB", bytes as f64 / 1e6, total as f64 / 1e6)
    }
}

/// The furthest stage, and when it was reached.
pub(super) struct Progress(watch::Sender<(Stage, Instant)>);

impl Progress {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new((Stage::Choosing, Instant::now())))
    }

    pub(super) fn stage(&self) -> Stage {
        self.0.borrow().0
    }

    pub(super) fn advance(&self, stage: Stage) {
        if stage > self.stage() {
            self.0.send_replace((stage, Instant::now()));
        }
    }

    pub(super) fn advance_comparison(&self) {
        self.0.send_replace((Stage::Comparing, Instant::now()));
    }

    /// Reports the stage at intervals, and returns when the time is up.
    pub(super) async fn report_until_timeout(&self, limit: TimeLimit, report: &(dyn Fn(String) + Sync)) {
        let began_at = Instant::now();
        let deadline = || limit.deadline(began_at, self.0.borrow().1);
        while Instant::now() < deadline() {
            sleep_until(deadline().min(Instant::now() + REPORT_INTERVAL)).await;
            report(self.stage().to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_default_limit_begins_again_with_new_bytes() {
        let minute = Duration::from_secs(60);
        for (limit, minutes) in [(TimeLimit::Configured(minute * 10), 10), (TimeLimit::Default(minute * 10), 40)] {
            let progress = Progress::new();
            let began_at = Instant::now();
            let stall_after_half_an_hour = async {
                for bytes in 1..100_u64 {
                    tokio::time::sleep(minute).await;
                    progress.advance(Stage::Downloading { bytes: bytes.min(30), total: 100 });
                }
            };
            tokio::select! {
                () = stall_after_half_an_hour => {}
                () = progress.report_until_timeout(limit, &drop) => {}
            }
            assert_eq!(began_at.elapsed().as_secs() / 60, minutes);
        }
    }
}
