//! Where one run of Terraform's ends and the next one begins, in a process that does several. Nothing says so: a refresh, or the plan of a
//! delete, while nothing is being changed and after something was, is of the next one.

use std::sync::{Mutex, PoisonError};

use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(super) struct Changes {
    so_far: Mutex<SoFar>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct SoFar {
    under_way: usize,
    begun: u64,
    were_made: bool,
}

#[derive(Debug)]
pub(super) struct Change<'a>(&'a Changes);

impl Changes {
    fn with<T>(&self, use_them: impl FnOnce(&mut SoFar) -> T) -> T {
        use_them(&mut self.so_far.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// A change begins, and ends when this is dropped.
    pub(super) fn begin(&self) -> Change<'_> {
        self.with(|so_far| {
            so_far.under_way += 1;
            so_far.begun += 1;
            so_far.were_made = true;
        });
        Change(self)
    }

    /// Reads while nothing is being changed. If a change begins meanwhile, it reads again after that.
    pub(super) async fn between<F: Future>(&self, read: impl Fn() -> F) -> F::Output {
        loop {
            let ended = self.ended.notified();
            let Some(begun) = self.with(|so_far| (so_far.under_way == 0).then_some(so_far.begun)) else {
                ended.await;
                continue;
            };
            let seen = read().await;
            if self.with(|so_far| so_far.begun == begun) {
                return seen;
            }
        }
    }

    /// Whether what begins now, a refresh or the plan of a delete, is the beginning of another run.
    pub(super) fn are_over(&self) -> bool {
        self.with(|so_far| so_far.under_way == 0 && std::mem::take(&mut so_far.were_made))
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        self.0.with(|so_far| so_far.under_way -= 1);
        self.0.ended.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_read_sees_the_result_of_a_change_that_overlaps_it() {
        let pause = |seconds| tokio::time::sleep(std::time::Duration::from_secs(seconds));
        for (begins, lasts) in [(0, 9), (1, 1), (1, 9)] {
            let (changes, changed) = (Changes::default(), std::cell::Cell::new(false));
            let change = async {
                pause(begins).await;
                let _change = changes.begin();
                pause(lasts).await;
                changed.set(true);
            };
            let read = changes.between(|| async { (changed.get(), pause(3).await).0 });
            assert!(tokio::join!(change, read).1, "{begins} {lasts}");
        }
    }

    #[test]
    fn a_run_begins_once_after_the_changes_of_the_one_before() {
        let changes = Changes::default();
        assert!(!changes.are_over(), "the first one");
        let one = changes.begin();
        // A deposed object is planned while others are changed.
        assert!(!changes.are_over());
        let other = changes.begin();
        drop(one);
        assert!(!changes.are_over());
        drop(other);
        assert!(changes.are_over());
        assert!(!changes.are_over(), "the same one");
    }
}
