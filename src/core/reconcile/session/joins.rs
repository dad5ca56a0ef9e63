//! The members that are to join in this run.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use super::lock_ignoring_poison;

#[derive(Default)]
pub struct PendingJoins {
    /// The joining members that are not waiting for the restart of another member.
    unblocked_members: Mutex<BTreeSet<String>>,
}

impl PendingJoins {
    pub(crate) fn is_any_in_progress(&self) -> bool {
        !lock_ignoring_poison(&self.unblocked_members).is_empty()
    }

    /// Marks a member as joining until the returned guard is dropped.
    pub(crate) fn begin(self: &Arc<Self>, member: &str) -> JoinGuard {
        let joining = JoinGuard {
            joins: Arc::clone(self),
            member: member.to_owned(),
        };
        joining.set_blocked(false);
        joining
    }
}

/// A guard that marks a member as joining until it is dropped.
pub struct JoinGuard {
    joins: Arc<PendingJoins>,
    member: String,
}

impl JoinGuard {
    /// Sets whether this join is blocked by pending restarts. A blocked join does not count as in progress, so that no
    /// restart waits for it in turn.
    pub(crate) fn set_blocked(&self, is_held_up: bool) {
        let mut under_way = lock_ignoring_poison(&self.joins.unblocked_members);
        match is_held_up {
            true => under_way.remove(&self.member),
            false => under_way.insert(self.member.clone()),
        };
    }
}

impl Drop for JoinGuard {
    fn drop(&mut self) {
        self.set_blocked(true);
    }
}
