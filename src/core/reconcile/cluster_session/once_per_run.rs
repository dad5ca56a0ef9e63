//! The messages and tasks that happen only once in a Terraform run, in the first call that reaches them.

use std::collections::BTreeSet;

use parking_lot::Mutex;

#[derive(Default)]
pub struct OncePerRunTracker {
    state: Mutex<OncePerRunTrackerState>,
}

#[derive(Default)]
struct OncePerRunTrackerState {
    /// The first member whose change was refused in this run because other members were missing.
    first_member_refused_for_down_peers: Option<String>,
    reported_message_keys: BTreeSet<String>,
    /// The servers on which this run has written, or is writing, the marker that the cluster was bootstrapped.
    servers_marked_bootstrapped: BTreeSet<String>,
    has_snapshot_before_upgrade: bool,
    has_settled_unobserved_member: bool,
}

impl OncePerRunTracker {
    pub(super) fn clear(&self) {
        *self.state.lock() = OncePerRunTrackerState::default();
    }

    /// Records that a member's change was refused because other members were missing. Returns the first member of the
    /// cluster that was refused for this reason, unless that is this member.
    pub fn record_refusal_and_get_earlier_member(&self, member: &str) -> Option<String> {
        let mut state = self.state.lock();
        let first = state.first_member_refused_for_down_peers.get_or_insert_with(|| member.to_owned());
        (first != member).then(|| first.clone())
    }

    /// Returns `true` for the first call in a run with this `key`, and `false` after that, so that a message about
    /// the cluster is reported only once.
    pub fn mark_reported_if_first_in_run(&self, key: &str) -> bool {
        self.state.lock().reported_message_keys.insert(key.to_owned())
    }

    /// Leaves the task with this `key` to the next call.
    pub fn unmark(&self, key: &str) {
        self.state.lock().reported_message_keys.remove(key);
    }

    pub(crate) fn record_snapshot_before_upgrade(&self) {
        self.state.lock().has_snapshot_before_upgrade = true;
    }

    /// Whether a member has taken the snapshot that precedes a minor upgrade.
    pub(crate) fn has_snapshot_before_upgrade(&self) -> bool {
        self.state.lock().has_snapshot_before_upgrade
    }

    /// Reserves the task of settling a member whose raft snapshots can't be read. Returns `false` if another call has
    /// reserved it.
    pub(crate) fn reserve_settling_unobserved_member(&self) -> bool {
        !std::mem::replace(&mut self.state.lock().has_settled_unobserved_member, true)
    }

    /// Reserves the task of writing the marker on `server` that the cluster was bootstrapped. Returns `false` if
    /// another call has reserved it.
    pub fn reserve_writing_bootstrapped_marker(&self, server: &str) -> bool {
        self.state.lock().servers_marked_bootstrapped.insert(server.to_owned())
    }

    /// Releases the task of writing the bootstrap marker on `server` after it was not written, so that another call can
    /// try.
    pub fn release_bootstrapped_marker_reservation(&self, server: &str) {
        self.state.lock().servers_marked_bootstrapped.remove(server);
    }
}
