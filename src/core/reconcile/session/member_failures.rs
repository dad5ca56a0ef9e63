//! The members that did not come up in this run, for the members that wait for them.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::locked;

#[derive(Default)]
pub struct MemberFailures {
    state: Mutex<MemberFailuresState>,
}

#[derive(Default)]
struct MemberFailuresState {
    failed: BTreeSet<String>,
    overdue: Option<String>,
}

impl MemberFailures {
    pub(super) fn clear(&self) {
        *locked(&self.state) = MemberFailuresState::default();
    }

    /// The member has the turn, and has not become healthy in the usual time.
    pub fn note_overdue(&self, member: &str) {
        locked(&self.state).overdue.get_or_insert_with(|| member.to_owned());
    }

    /// The call that brings this member up has ended.
    pub fn note_end(&self, member: &str, is_up: bool) {
        let mut facts = locked(&self.state);
        if is_up {
            facts.failed.remove(member);
            facts.overdue.take_if(|overdue| overdue == member);
        } else {
            facts.failed.insert(member.to_owned());
        }
    }

    /// The first member that kept the turn for long, and has not come up since.
    pub fn overdue(&self) -> Option<String> {
        locked(&self.state).overdue.clone()
    }

    /// The members whose calls have failed.
    pub fn failed(&self) -> BTreeSet<String> {
        locked(&self.state).failed.clone()
    }
}
