//! The members that did not come up in this run, for the members that wait for them.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::lock_ignoring_poison;

#[derive(Default)]
pub struct MemberFailures {
    state: Mutex<MemberFailuresState>,
}

#[derive(Default)]
struct MemberFailuresState {
    failed_members: BTreeSet<String>,
    overdue_member: Option<String>,
}

impl MemberFailures {
    pub(super) fn clear(&self) {
        *lock_ignoring_poison(&self.state) = MemberFailuresState::default();
    }

    /// The member has the turn, and has not become healthy in the usual time.
    pub fn record_overdue(&self, member: &str) {
        lock_ignoring_poison(&self.state)
            .overdue_member
            .get_or_insert_with(|| member.to_owned());
    }

    /// The call that brings this member up has ended.
    pub fn record_reconcile_result(&self, member: &str, is_up: bool) {
        let mut facts = lock_ignoring_poison(&self.state);
        if is_up {
            facts.failed_members.remove(member);
            facts.overdue_member.take_if(|overdue| overdue == member);
        } else {
            facts.failed_members.insert(member.to_owned());
        }
    }

    /// The first member that kept the turn for long, and has not come up since.
    pub fn overdue_member(&self) -> Option<String> {
        lock_ignoring_poison(&self.state).overdue_member.clone()
    }

    /// The members whose calls have failed.
    pub fn failed_members(&self) -> BTreeSet<String> {
        lock_ignoring_poison(&self.state).failed_members.clone()
    }
}
