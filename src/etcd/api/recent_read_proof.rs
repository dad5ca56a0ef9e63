//! Whether a member's own data is recent enough for a refresh, which then needs one round trip instead of three.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::ambient::pauses;

/// A member that answers a linearizable read has every write from before the read began.
const PROOF_LIFETIME: Duration = Duration::from_secs(5);

/// When the last successful linearizable read on a connection began, and the number of pauses until then. The clock
/// stops while a laptop sleeps.
#[derive(Clone, Default)]
pub(super) struct RecentReadProof(Arc<Mutex<Option<(Instant, u64)>>>);

impl RecentReadProof {
    pub(super) async fn prove_by<T, E>(&self, linearizable_read: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let began = (Instant::now(), pauses::count());
        let answer = linearizable_read.await?;
        let mut last = self.0.lock();
        *last = (*last).max(Some(began));
        Ok(answer)
    }

    pub(super) fn is_proved(&self) -> bool {
        self.0.lock().is_some_and(|(began, pauses)| began.elapsed() < PROOF_LIFETIME && pauses == pauses::count())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_proof_lasts_five_seconds_from_the_start_of_its_read() {
        let recent_read_proof = RecentReadProof::default();
        assert!(
            recent_read_proof.prove_by(async { Err::<(), ()>(()) }).await.is_err() && !recent_read_proof.is_proved()
        );
        let slow_read = async {
            sleep(Duration::from_secs(4)).await;
            Ok::<(), ()>(())
        };
        assert!(recent_read_proof.prove_by(slow_read).await.is_ok() && recent_read_proof.is_proved());
        sleep(Duration::from_secs(1)).await;
        assert!(!recent_read_proof.is_proved());
    }
}
