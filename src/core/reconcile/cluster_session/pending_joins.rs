//! The members that are to join in this run.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use super::lock_ignoring_poison;

#[derive(Default)]
pub struct PendingJoins {
    /// The joining members that are not waiting for the restart of another member.
    joins_not_waiting_for_restarts: Mutex<BTreeSet<String>>,
}

impl PendingJoins {
    pub(crate) fn is_any_in_progress(&self) -> bool {
        !lock_ignoring_poison(&self.joins_not_waiting_for_restarts).is_empty()
    }

    /// Marks a member as joining until the returned guard is dropped.
    pub(crate) fn mark_member_as_joining(self: &Arc<Self>, member: &str) -> PendingJoinGuard {
        let joining = PendingJoinGuard {
            joins: Arc::clone(self),
            member: member.to_owned(),
        };
        joining.set_waiting_for_restarts(false);
        joining
    }
}

/// A guard that marks a member as joining until it is dropped.
pub struct PendingJoinGuard {
    joins: Arc<PendingJoins>,
    member: String,
}

impl PendingJoinGuard {
    /// Sets whether this join is blocked by pending restarts. A blocked join does not count as in progress, so that no
    /// restart waits for it in turn.
    pub(crate) fn set_waiting_for_restarts(&self, is_held_up: bool) {
        let mut under_way = lock_ignoring_poison(&self.joins.joins_not_waiting_for_restarts);
        match is_held_up {
            true => under_way.remove(&self.member),
            false => under_way.insert(self.member.clone()),
        };
    }
}

impl Drop for PendingJoinGuard {
    fn drop(&mut self) {
        self.set_waiting_for_restarts(true);
    }
}
