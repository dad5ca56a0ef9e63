//! What is said or done once in a run, by the first call that comes to it.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::locked;

#[derive(Default)]
pub struct Once {
    state: Mutex<OncePerRunState>,
}

#[derive(Default)]
struct OncePerRunState {
    /// The first member that was not changed because others were missing.
    refused: Option<String>,
    reported_messages: BTreeSet<String>,
    /// The servers on which this run has left the mark that the cluster was founded, or does.
    marked: BTreeSet<String>,
}

impl Once {
    pub(super) fn clear(&self) {
        *locked(&self.state) = OncePerRunState::default();
    }

    /// Notes that a member was not changed because others were missing. Returns the first such member of the cluster, if that is another one.
    pub fn note_refusal(&self, member: &str) -> Option<String> {
        let mut facts = locked(&self.state);
        let first = facts.refused.get_or_insert_with(|| member.to_owned());
        (first != member).then(|| first.clone())
    }

    /// Takes the right to say this of the cluster. Returns `false` if another call has it.
    pub fn claim_message(&self, what: &str) -> bool {
        locked(&self.state).reported_messages.insert(what.to_owned())
    }

    /// Takes the task of marking the server as one of a founded cluster. Returns `false` if another call has it.
    pub fn claim_mark(&self, server: &str) -> bool {
        locked(&self.state).marked.insert(server.to_owned())
    }

    /// The server was not marked.
    pub fn release_mark(&self, server: &str) {
        locked(&self.state).marked.remove(server);
    }
}
