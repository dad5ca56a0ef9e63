//! A run's memory of one member. It begins empty, and ends with the run: the next one observes again.

use super::{Cluster, Desired, Inquiry, ReportedRole, Versions, WayBack};
use crate::core::membership::damage::Damage;

/// The answers and completed operations of this run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// The cluster as its other members see it. It is forgotten with every change.
    pub cluster: Option<Cluster>,
    pub reported_role: Option<ReportedRole>,
    /// This run has started it for its adoption, and has not changed its peer URL yet.
    pub handed_over: bool,
    /// How many founding members had started when they were counted, this one included.
    pub initial_members_started: Option<usize>,
    /// Set if the member has another server's data, or another server runs with this member's data.
    pub copied: Option<Damage>,
    /// Whether its log holds entries that the wanted version of etcd can't read, once that was looked at.
    pub old_entries: Option<bool>,
    /// Whether other members of this process wait to be restarted.
    pub others_wait: bool,
    /// Whether new members can't join before its restart, for another reason than its version.
    pub precedes_joins: bool,
    /// The servers whose running members refuse connections from one that is to join. It counts for one decision.
    pub closed: Vec<String>,
    /// The run started it with the files that it had, because no quorum answered.
    pub started_as_it_was: bool,
    /// How often the run tried to move the leadership away from this member.
    pub leader_moves: u8,
    /// The run started it, or gave it another peer URL: its connections have to be verified.
    pub to_be_verified: bool,
    /// The run restarted it, or had it join: the cluster is there, and founders need not be counted.
    pub has_cluster: bool,
    /// The run gave it one more peer URL in the member list. The previous one has to go.
    pub added_url: bool,
    /// It has connected again to the peers that moved.
    pub redialled: bool,
    /// The answers about data without a token. They count as long as `cluster` does.
    pub inquiry: Option<Inquiry>,
    /// The run accepted data that came from another machine. It may be a copy from an earlier time.
    pub returned: bool,
    /// The leader has shown that this data is such a copy.
    pub stale: bool,
    /// The minor version that the member has, if the wanted one is next to it.
    pub changes_from: Option<u64>,
    /// The members' answers about their versions, if [`Self::changes_from`] is set. They count as long as `cluster` does.
    pub versions: Option<Versions>,
    /// The run has begun or cancelled a downgrade of the cluster.
    pub downgrade_set: bool,
}

impl Memory {
    /// `None` unless the member is to go back one minor version.
    pub(super) fn way_back(&self, desired: &Desired) -> Option<WayBack> {
        let versions = self
            .versions
            .as_ref()
            .filter(|_| self.changes_from == Some(desired.minor + 1))?;
        Some(versions.way_back(desired.minor, desired.may_downgrade))
    }
}
