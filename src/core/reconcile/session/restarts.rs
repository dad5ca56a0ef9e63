//! The members that wait for a restart in this run.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use super::lock_ignoring_poison;

#[derive(Default)]
pub struct PendingRestarts {
    state: Mutex<PendingRestartsState>,
}

#[derive(Default)]
struct PendingRestartsState {
    waiting_members: BTreeSet<String>,
    /// Those of them that let the others go first.
    yielding_members: BTreeSet<String>,
    /// The members whose programs are not on their servers yet.
    members_fetching_binary: BTreeSet<String>,
    /// The member that did not come back, or did not get its program.
    failed_member: Option<String>,
}

impl PendingRestarts {
    pub(super) fn clear_failed_member(&self) {
        lock_ignoring_poison(&self.state).failed_member = None;
    }

    /// Whether any member waits to be restarted.
    pub fn is_any_pending(&self) -> bool {
        !lock_ignoring_poison(&self.state).waiting_members.is_empty()
    }

    /// Whether members wait to be restarted, and this one is not one of them.
    pub fn are_only_others_pending(&self, member: &str) -> bool {
        let facts = lock_ignoring_poison(&self.state);
        !facts.waiting_members.is_empty() && !facts.waiting_members.contains(member)
    }

    /// A member waits to be restarted, as long as the result is kept.
    pub fn begin_waiting(self: &Arc<Self>, member: &str) -> RestartGuard {
        lock_ignoring_poison(&self.state)
            .waiting_members
            .insert(member.to_owned());
        RestartGuard {
            restarts: Arc::clone(self),
            member: member.to_owned(),
        }
    }

    /// A member's program is on its way, until the result is ended or dropped.
    pub fn begin_binary_fetch(self: &Arc<Self>, member: &str) -> BinaryFetchGuard {
        lock_ignoring_poison(&self.state)
            .members_fetching_binary
            .insert(member.to_owned());
        BinaryFetchGuard {
            restarts: Arc::clone(self),
            member: member.to_owned(),
        }
    }
}

/// A member whose program is on its way to its server.
pub struct BinaryFetchGuard {
    restarts: Arc<PendingRestarts>,
    member: String,
}

impl BinaryFetchGuard {
    /// With `failed`, no member is restarted in this run any more.
    pub fn finish(&self, failed: bool) {
        let mut facts = lock_ignoring_poison(&self.restarts.state);
        facts.members_fetching_binary.remove(&self.member);
        if failed {
            facts.failed_member = Some(self.member.clone());
        }
    }

    pub fn others_are_fetching(&self) -> bool {
        let facts = lock_ignoring_poison(&self.restarts.state);
        facts.members_fetching_binary.iter().any(|other| *other != self.member)
    }
}

impl Drop for BinaryFetchGuard {
    fn drop(&mut self) {
        self.finish(false);
    }
}

/// A member that waits to be restarted.
pub struct RestartGuard {
    restarts: Arc<PendingRestarts>,
    member: String,
}

impl RestartGuard {
    /// Whether other members wait too. Those that yield don't count: after an election, the old and the new leader would wait for each other.
    pub fn others_await_restart(&self) -> bool {
        let facts = lock_ignoring_poison(&self.restarts.state);
        let mut others = facts.waiting_members.difference(&facts.yielding_members);
        others.any(|other| *other != self.member)
    }

    pub fn set_yields_to_others(&self, yields: bool) {
        let mut facts = lock_ignoring_poison(&self.restarts.state);
        match yields {
            true => facts.yielding_members.insert(self.member.clone()),
            false => facts.yielding_members.remove(&self.member),
        };
    }

    /// The member that did not come back from its restart in this run, if there is one.
    pub fn failed_member(&self) -> Option<String> {
        lock_ignoring_poison(&self.restarts.state).failed_member.clone()
    }

    /// This one did not come back.
    pub fn record_failure(&self) {
        lock_ignoring_poison(&self.restarts.state).failed_member = Some(self.member.clone());
    }
}

impl Drop for RestartGuard {
    fn drop(&mut self) {
        self.set_yields_to_others(false);
        lock_ignoring_poison(&self.restarts.state)
            .waiting_members
            .remove(&self.member);
    }
}
