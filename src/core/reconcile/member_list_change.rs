//! Repeats a change of the member list until a quorum confirms it.

use std::fmt::Debug;
use std::time::Duration;

use super::limits::{CallLimits, StaleConnectionTimer};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Why the member list does not show a change.
#[derive(Debug)]
pub enum UnconfirmedChange<E> {
    Interrupted,
    /// The time is up. With the error of the last try, if it had one.
    TimedOut(Option<E>),
}

/// A change may time out and still be made. etcd also refuses some for a while: peers must have been connected for 5 s, and a learner must have caught
/// up. So only `is_listed` counts, which is told whether etcd accepted the request. If that takes long, `close_stale` closes stale connections.
///
/// # Errors
/// [`UnconfirmedChange`]. The change may have been made.
pub async fn retry_until_confirmed<E: Debug, A, L, M>(
    limits: &CallLimits,
    ask: impl Fn() -> A,
    is_listed: impl Fn(bool) -> L,
    close_stale: impl Fn() -> M,
) -> Result<(), UnconfirmedChange<E>>
where
    A: Future<Output = Result<(), E>>,
    L: Future<Output = Result<bool, E>>,
    M: Future<Output = ()>,
{
    let mut waited = StaleConnectionTimer::start();
    loop {
        let asked = ask().await;
        let last = match (is_listed(asked.is_ok()).await, asked) {
            (Ok(true), _) => return Ok(()),
            (_, Err(error)) | (Err(error), Ok(())) => Some(error),
            (Ok(false), Ok(())) => None,
        };
        if limits.time_remaining().is_zero() {
            return Err(UnconfirmedChange::TimedOut(last));
        }
        tracing::info!(?last, "waiting for the member list to change");
        waited.run_if_due(close_stale()).await;
        limits
            .pause(RETRY_INTERVAL)
            .await
            .map_err(|_| UnconfirmedChange::Interrupted)?;
    }
}
