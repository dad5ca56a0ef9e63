//! The members that wait for a restart in this run.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use super::locked;

#[derive(Default)]
pub struct Restarts {
    state: Mutex<PendingRestartsState>,
}

#[derive(Default)]
struct PendingRestartsState {
    waiting: BTreeSet<String>,
    /// Those of them that let the others go first.
    yielding: BTreeSet<String>,
    /// The members whose programs are not on their servers yet.
    fetching: BTreeSet<String>,
    /// The member that did not come back, or did not get its program.
    failed: Option<String>,
}

impl Restarts {
    pub(super) fn forget_failure(&self) {
        locked(&self.state).failed = None;
    }

    /// Whether any member waits to be restarted.
    pub fn any_waits(&self) -> bool {
        !locked(&self.state).waiting.is_empty()
    }

    /// Whether members wait to be restarted, and this one is not one of them.
    pub fn only_others_wait(&self, member: &str) -> bool {
        let facts = locked(&self.state);
        !facts.waiting.is_empty() && !facts.waiting.contains(member)
    }

    /// A member waits to be restarted, as long as the result is kept.
    pub fn begin_waiting(self: &Arc<Self>, member: &str) -> Restarting {
        locked(&self.state).waiting.insert(member.to_owned());
        Restarting {
            restarts: Arc::clone(self),
            member: member.to_owned(),
        }
    }

    /// A member's program is on its way, until the result is ended or dropped.
    pub fn begin_fetching(self: &Arc<Self>, member: &str) -> Fetching {
        locked(&self.state).fetching.insert(member.to_owned());
        Fetching {
            restarts: Arc::clone(self),
            member: member.to_owned(),
        }
    }
}

/// A member whose program is on its way to its server.
pub struct Fetching {
    restarts: Arc<Restarts>,
    member: String,
}

impl Fetching {
    /// With `failed`, no member is restarted in this run any more.
    pub fn end(&self, failed: bool) {
        let mut facts = locked(&self.restarts.state);
        facts.fetching.remove(&self.member);
        if failed {
            facts.failed = Some(self.member.clone());
        }
    }

    pub fn others_fetch(&self) -> bool {
        let facts = locked(&self.restarts.state);
        facts.fetching.iter().any(|other| *other != self.member)
    }
}

impl Drop for Fetching {
    fn drop(&mut self) {
        self.end(false);
    }
}

/// A member that waits to be restarted.
pub struct Restarting {
    restarts: Arc<Restarts>,
    member: String,
}

impl Restarting {
    /// Whether other members wait too. Those that yield don't count: after an election, the old and the new leader would wait for each other.
    pub fn others_wait(&self) -> bool {
        let facts = locked(&self.restarts.state);
        let mut others = facts.waiting.difference(&facts.yielding);
        others.any(|other| *other != self.member)
    }

    pub fn set_yielding(&self, yields: bool) {
        let mut facts = locked(&self.restarts.state);
        match yields {
            true => facts.yielding.insert(self.member.clone()),
            false => facts.yielding.remove(&self.member),
        };
    }

    /// The member that did not come back from its restart in this run, if there is one.
    pub fn failed(&self) -> Option<String> {
        locked(&self.restarts.state).failed.clone()
    }

    /// This one did not come back.
    pub fn fail(&self) {
        locked(&self.restarts.state).failed = Some(self.member.clone());
    }
}

impl Drop for Restarting {
    fn drop(&mut self) {
        self.set_yielding(false);
        locked(&self.restarts.state).waiting.remove(&self.member);
    }
}
