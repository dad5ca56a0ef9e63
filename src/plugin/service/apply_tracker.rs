//! Tracks running applies, to detect where one Terraform run ends and the next begins in a process that serves several.
//! Terraform does not announce this. A refresh or the plan of a delete belongs to the next run if it begins after an
//! apply, and while no apply is running.

use std::sync::{Mutex, PoisonError};

use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(super) struct ApplyTracker {
    counters: Mutex<ApplyCounters>,
    apply_finished: Notify,
}

#[derive(Debug, Default)]
struct ApplyCounters {
    in_progress: usize,
    total_started: u64,
    has_applied_in_this_run: bool,
}

#[derive(Debug)]
pub(super) struct ApplyGuard<'a>(&'a ApplyTracker);

impl ApplyTracker {
    fn with_counters<T>(&self, use_them: impl FnOnce(&mut ApplyCounters) -> T) -> T {
        use_them(&mut self.counters.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Records the start of an apply. The apply ends when the returned guard is dropped.
    pub(super) fn begin_apply(&self) -> ApplyGuard<'_> {
        self.with_counters(|so_far| {
            so_far.in_progress += 1;
            so_far.total_started += 1;
            so_far.has_applied_in_this_run = true;
        });
        ApplyGuard(self)
    }

    /// Runs `read` while no apply is in progress. If an apply starts during the read, the read is repeated after it.
    pub(super) async fn read_while_no_apply_runs<F: Future>(&self, read: impl Fn() -> F) -> F::Output {
        loop {
            let ended = self.apply_finished.notified();
            let Some(begun) = self.with_counters(|so_far| (so_far.in_progress == 0).then_some(so_far.total_started))
            else {
                ended.await;
                continue;
            };
            let seen = read().await;
            if self.with_counters(|so_far| so_far.total_started == begun) {
                return seen;
            }
        }
    }

    /// Whether the refresh or delete plan that is beginning belongs to a new Terraform run. Returns `true` only once
    /// after each series of applies.
    pub(super) fn detect_new_run(&self) -> bool {
        self.with_counters(|so_far| so_far.in_progress == 0 && std::mem::take(&mut so_far.has_applied_in_this_run))
    }
}

impl Drop for ApplyGuard<'_> {
    fn drop(&mut self) {
        self.0.with_counters(|so_far| so_far.in_progress -= 1);
        self.0.apply_finished.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_read_sees_the_result_of_a_change_that_overlaps_it() {
        let pause = |seconds| tokio::time::sleep(std::time::Duration::from_secs(seconds));
        for (begins, lasts) in [(0, 9), (1, 1), (1, 9)] {
            let (changes, changed) = (ApplyTracker::default(), std::cell::Cell::new(false));
            let change = async {
                pause(begins).await;
                let _change = changes.begin_apply();
                pause(lasts).await;
                changed.set(true);
            };
            let read = changes.read_while_no_apply_runs(|| async { (changed.get(), pause(3).await).0 });
            assert!(tokio::join!(change, read).1, "{begins} {lasts}");
        }
    }

    #[test]
    fn a_run_begins_once_after_the_changes_of_the_one_before() {
        let changes = ApplyTracker::default();
        assert!(!changes.detect_new_run(), "the first one");
        let one = changes.begin_apply();
        // A deposed object is planned while others are changed.
        assert!(!changes.detect_new_run());
        let other = changes.begin_apply();
        drop(one);
        assert!(!changes.detect_new_run());
        drop(other);
        assert!(changes.detect_new_run());
        assert!(!changes.detect_new_run(), "the same one");
    }
}
