//! A run's memory of one member. It begins empty, and ends with the run: the next one observes again.

use super::{ClusterVersions, DesiredMember, DowngradePath, ObservedCluster, OwnershipEvidence, ReportedRole};
use crate::core::membership::damage::DataDamage;

/// The answers and completed operations of this run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunMemory {
    /// The cluster as its other members see it. It is forgotten with every change.
    pub cluster: Option<ObservedCluster>,
    pub reported_role: Option<ReportedRole>,
    /// This run has started it for its adoption, and has not changed its peer URL yet.
    pub adoption_handover_done: bool,
    /// How many founding members had started when they were counted, this one included.
    pub initial_members_started: Option<usize>,
    /// Set if the member has another server's data, or another server runs with this member's data.
    pub copied_data_damage: Option<DataDamage>,
    /// Whether its log holds entries that the wanted version of etcd can't read, once that was looked at.
    pub has_unreadable_log_entries: Option<bool>,
    /// Whether other members of this process wait to be restarted.
    pub others_await_restart: bool,
    /// Whether new members can't join before its restart, for another reason than its version.
    pub restart_must_precede_joins: bool,
    /// The servers whose running members refuse connections from one that is to join. It counts for one decision.
    pub servers_refusing_connections: Vec<String>,
    /// The run started it with the files that it had, because no quorum answered.
    pub started_with_old_files: bool,
    /// How often the run tried to move the leadership away from this member.
    pub leader_move_attempts: u8,
    /// The run started it, or gave it another peer URL: its connections have to be verified.
    pub needs_verification: bool,
    /// The run restarted it, or had it join: the cluster is there, and founders need not be counted.
    pub cluster_is_known_to_exist: bool,
    /// The run gave it one more peer URL in the member list. The previous one has to go.
    pub added_peer_url: bool,
    /// It has connected again to the peers that moved.
    pub redialed_moved_peers: bool,
    /// The answers about data without a token. They count as long as `cluster` does.
    pub ownership_evidence: Option<OwnershipEvidence>,
    /// The run accepted data that came from another machine. It may be a copy from an earlier time.
    pub accepted_moved_data: bool,
    /// The leader has shown that this data is such a copy.
    pub data_is_stale: bool,
    /// The minor version that the member has, if the wanted one is next to it.
    pub previous_minor_version: Option<u64>,
    /// The members' answers about their versions, if [`Self::previous_minor_version`] is set. They count as long as `cluster` does.
    pub reported_versions: Option<ClusterVersions>,
    /// The run has begun or cancelled a downgrade of the cluster.
    pub began_or_canceled_downgrade: bool,
}

impl RunMemory {
    /// `None` unless the member is to go back one minor version.
    pub(super) fn downgrade_path(&self, desired: &DesiredMember) -> Option<DowngradePath> {
        let versions = self
            .reported_versions
            .as_ref()
            .filter(|_| self.previous_minor_version == Some(desired.minor_version + 1))?;
        Some(versions.downgrade_path(desired.minor_version, desired.allows_downgrade))
    }
}
