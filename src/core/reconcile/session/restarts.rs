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
    /// The waiting members that let the other members restart first.
    yielding_members: BTreeSet<String>,
    /// The members whose binaries are still being transferred to their servers.
    members_fetching_binary: BTreeSet<String>,
    /// The member that did not come back from its restart, or whose binary could not be fetched.
    failed_member: Option<String>,
}

impl PendingRestarts {
    pub(super) fn clear_failed_member(&self) {
        lock_ignoring_poison(&self.state).failed_member = None;
    }

    /// Whether any member waits to be restarted.
    pub(crate) fn is_any_pending(&self) -> bool {
        !lock_ignoring_poison(&self.state).waiting_members.is_empty()
    }

    /// Whether some members are waiting for a restart, and `member` is not one of them.
    pub(crate) fn are_only_others_pending(&self, member: &str) -> bool {
        let facts = lock_ignoring_poison(&self.state);
        !facts.waiting_members.is_empty() && !facts.waiting_members.contains(member)
    }

    /// Marks a member as waiting for a restart until the returned guard is dropped.
    pub(crate) fn begin_waiting(self: &Arc<Self>, member: &str) -> RestartGuard {
        lock_ignoring_poison(&self.state)
            .waiting_members
            .insert(member.to_owned());
        RestartGuard {
            restarts: Arc::clone(self),
            member: member.to_owned(),
        }
    }

    /// Marks a member as fetching its binary until the returned guard is finished or dropped.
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

/// A guard that marks a member whose binary is being transferred to its server.
pub struct BinaryFetchGuard {
    restarts: Arc<PendingRestarts>,
    member: String,
}

impl BinaryFetchGuard {
    /// Marks the transfer of the binary as finished. If `failed` is true, no further member is restarted in this run.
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

/// A guard that marks a member as waiting for a restart until it is dropped.
pub struct RestartGuard {
    restarts: Arc<PendingRestarts>,
    member: String,
}

impl RestartGuard {
    /// Whether other members are waiting for a restart too. Members that yield don't count, or else the old and the new
    /// leader would wait for each other after an election.
    pub(crate) fn others_await_restart(&self) -> bool {
        let facts = lock_ignoring_poison(&self.restarts.state);
        let mut others = facts.waiting_members.difference(&facts.yielding_members);
        others.any(|other| *other != self.member)
    }

    pub(crate) fn set_yields_to_others(&self, yields: bool) {
        let mut facts = lock_ignoring_poison(&self.restarts.state);
        match yields {
            true => facts.yielding_members.insert(self.member.clone()),
            false => facts.yielding_members.remove(&self.member),
        };
    }

    /// The member that did not come back from its restart in this run, if there is one.
    pub(crate) fn failed_member(&self) -> Option<String> {
        lock_ignoring_poison(&self.restarts.state).failed_member.clone()
    }

    /// Records that this member did not come back from its restart.
    pub(crate) fn record_failure(&self) {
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
