//! Whether a write passes. Heartbeats and reads are small, and have a stream of their own, so they can pass while the log's entries do not.
//!
//! The probe is the request for the alarms: it is an entry in the log, changes no revision, and passes while an alarm is raised.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::survey::QUERY_TIMEOUT;
use crate::core::reconcile::session::Session;
use crate::etcd::api::{Alarm, Api, ApiError};

/// Why a probe did not pass.
#[derive(Debug)]
pub enum Failure {
    /// A quorum confirms reads, and commits no entry.
    Stalled,
    /// A read failed too: there is no quorum, or this member is behind.
    Unreadable(ApiError),
    /// The member did not take the request, as a learner doesn't. That says nothing about the log.
    Refused,
}

/// Returns the alarms that are raised, by member ID.
///
/// # Errors
/// [`Failure`], after `within` at the latest.
pub async fn probe(api: &Api, within: Duration) -> Result<BTreeSet<(u64, Alarm)>, Failure> {
    write_twice(|left| api.alarms(left), |left| api.confirm_quorum(left), within).await
}

/// A late write proves nothing: etcd drops one that meets a change of leader, and a follower may be behind. So a read and another write follow it.
/// That read waits for a leader, and until this member has applied all that is committed.
async fn write_twice<T, W, R>(
    write: impl Fn(Duration) -> W,
    read: impl Fn(Duration) -> R,
    within: Duration,
) -> Result<T, Failure>
where
    W: Future<Output = Result<T, ApiError>>,
    R: Future<Output = Result<(), ApiError>>,
{
    let deadline = Instant::now() + within;
    let left = || deadline.saturating_duration_since(Instant::now());
    let failure = |error| match error {
        ApiError::Timeout { .. } => Failure::Stalled,
        _ => Failure::Refused,
    };
    let mut second = pin!(async {
        sleep(within / 2).await;
        read(left()).await.map_err(Failure::Unreadable)?;
        write(left()).await.map_err(failure)
    });
    tokio::select! {
        biased;
        first = write(within) => match first.map_err(failure) {
            Err(Failure::Stalled) => second.await,
            outcome => outcome,
        },
        outcome = &mut second => outcome,
    }
}

/// The probe of a refresh. It runs beside the first questions to a member, so it costs no round trip to a server.
pub struct Probing(AbortOnDropHandle<Option<Failure>>);

impl Probing {
    /// `None` if this run has begun one for the cluster already. The member that is connected first is the nearest, and has time to spare.
    pub fn begin(session: &Session, api: &Api) -> Option<Self> {
        session.once_per_run.should_report("write probe").then(|| {
            let api = api.clone();
            let probing = tokio::spawn(async move { probe(&api, QUERY_TIMEOUT).await.err() });
            Self(AbortOnDropHandle::new(probing))
        })
    }

    /// Waits for the probe. `None` if it passed.
    pub async fn failure(self) -> Option<Failure> {
        self.0.await.ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const WITHIN: Duration = Duration::from_secs(5);
    const NEVER: u64 = 60_000;

    async fn respond_after(ms: u64, waited: Duration) -> Result<(), ApiError> {
        let answer = tokio::time::timeout(waited, sleep(Duration::from_millis(ms))).await;
        answer.map_err(|_| ApiError::Timeout {
            member: "a1".to_owned(),
            call: "any".to_owned(),
            waited,
        })
    }

    /// The outcome and its time, if the two writes and the read take so many ms.
    async fn outcome(writes: [u64; 2], read: u64) -> (Result<(), Failure>, u128) {
        let (began, sent) = (Instant::now(), Cell::new(0));
        let write = |left| respond_after(writes[sent.replace(sent.get() + 1)], left);
        let outcome = write_twice(write, |left| respond_after(read, left), WITHIN).await;
        (outcome, began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn writes_stall_only_if_a_later_read_passes() {
        assert!(matches!(outcome([NEVER; 2], 10).await, (Err(Failure::Stalled), 5000)));
        let behind = outcome([NEVER; 2], NEVER).await;
        assert!(matches!(behind, (Err(Failure::Unreadable(_)), 5000)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_quick_a_slow_and_a_dropped_write_pass() {
        assert!(matches!(outcome([10, NEVER], NEVER).await, (Ok(()), 10)));
        assert!(matches!(outcome([4000; 2], 10).await, (Ok(()), 4000)));
        assert!(matches!(outcome([NEVER, 10], 1000).await, (Ok(()), 3510)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_no_stall_and_is_not_waited_for() {
        let began = Instant::now();
        let member = || "a1".to_owned();
        let refuse = |_| std::future::ready(Err::<(), _>(ApiError::NoLeader { member: member() }));
        let outcome = write_twice(refuse, |left| respond_after(10, left), WITHIN).await;
        assert!(matches!(outcome, Err(Failure::Refused)));
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}
