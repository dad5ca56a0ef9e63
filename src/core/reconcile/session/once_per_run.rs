//! What is said or done once in a run, by the first call that comes to it.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::lock_ignoring_poison;

#[derive(Default)]
pub struct OncePerRun {
    state: Mutex<OncePerRunState>,
}

#[derive(Default)]
struct OncePerRunState {
    /// The first member that was not changed because others were missing.
    first_refused_member: Option<String>,
    reported_messages: BTreeSet<String>,
    /// The servers on which this run has left the mark that the cluster was founded, or does.
    servers_marked_bootstrapped: BTreeSet<String>,
}

impl OncePerRun {
    pub(super) fn clear(&self) {
        *lock_ignoring_poison(&self.state) = OncePerRunState::default();
    }

    /// Notes that a member was not changed because others were missing. Returns the first such member of the cluster, if that is another one.
    pub fn record_refusal(&self, member: &str) -> Option<String> {
        let mut facts = lock_ignoring_poison(&self.state);
        let first = facts.first_refused_member.get_or_insert_with(|| member.to_owned());
        (first != member).then(|| first.clone())
    }

    /// Takes the right to say this of the cluster. Returns `false` if another call has it.
    pub fn should_report(&self, what: &str) -> bool {
        lock_ignoring_poison(&self.state)
            .reported_messages
            .insert(what.to_owned())
    }

    /// Takes the task of marking the server as one of a founded cluster. Returns `false` if another call has it.
    pub fn reserve_bootstrap_marker(&self, server: &str) -> bool {
        lock_ignoring_poison(&self.state)
            .servers_marked_bootstrapped
            .insert(server.to_owned())
    }

    /// The server was not marked.
    pub fn release_bootstrap_marker(&self, server: &str) {
        lock_ignoring_poison(&self.state)
            .servers_marked_bootstrapped
            .remove(server);
    }
}
