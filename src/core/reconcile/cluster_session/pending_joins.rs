//! The members that are to join in this run.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

#[derive(Default)]
pub struct PendingJoins {
    /// The joining members that are not waiting for the restart of another member.
    joins_not_waiting_for_restarts: Mutex<BTreeSet<String>>,
    /// Whether a call has changed the members, and has left their settling to a join that follows.
    is_settling_owed: Mutex<bool>,
}

impl PendingJoins {
    pub(crate) fn is_any_in_progress(&self) -> bool {
        !self.joins_not_waiting_for_restarts.lock().is_empty()
    }

    /// Whether a call that ends now has to settle the members, after its own change or an earlier one. The last join
    /// does that for all, since each one would undo it. The caller must no longer be marked as joining.
    pub(crate) fn take_turn_to_settle(&self, has_changed_members: bool) -> bool {
        let mut is_owed = self.is_settling_owed.lock();
        *is_owed |= has_changed_members;
        !self.is_any_in_progress() && std::mem::take(&mut is_owed)
    }

    /// Marks a member as joining until the returned guard is dropped.
    pub(crate) fn mark_member_as_joining(self: &Arc<Self>, member: &str) -> PendingJoinGuard {
        let guard = PendingJoinGuard { joins: Arc::clone(self), member: member.to_owned() };
        guard.resume();
        guard
    }
}

/// A guard that marks a member as joining until it is dropped.
pub struct PendingJoinGuard {
    joins: Arc<PendingJoins>,
    member: String,
}

impl PendingJoinGuard {
    /// Counts this join as in progress, so that restarts may wait for it.
    pub(crate) fn resume(&self) {
        self.joins.joins_not_waiting_for_restarts.lock().insert(self.member.clone());
    }

    /// Stops counting this join as in progress. While it waits for restarts, no restart may wait for it in turn.
    pub(crate) fn suspend(&self) {
        self.joins.joins_not_waiting_for_restarts.lock().remove(&self.member);
    }
}

impl Drop for PendingJoinGuard {
    fn drop(&mut self) {
        self.suspend();
    }
}
