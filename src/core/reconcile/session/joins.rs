//! The members that are to join in this run.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use super::lock_ignoring_poison;

#[derive(Default)]
pub struct PendingJoins {
    /// Those that wait for no restart of another member.
    unblocked_members: Mutex<BTreeSet<String>>,
}

impl PendingJoins {
    pub fn is_any_in_progress(&self) -> bool {
        !lock_ignoring_poison(&self.unblocked_members).is_empty()
    }

    /// A member is to join, as long as the result is kept.
    pub fn begin(self: &Arc<Self>, member: &str) -> JoinGuard {
        let joining = JoinGuard {
            joins: Arc::clone(self),
            member: member.to_owned(),
        };
        joining.set_blocked(false);
        joining
    }
}

/// A member that is to join.
pub struct JoinGuard {
    joins: Arc<PendingJoins>,
    member: String,
}

impl JoinGuard {
    /// A join that is held up waits for restarts, so no restart may wait for it.
    pub fn set_blocked(&self, is_held_up: bool) {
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
