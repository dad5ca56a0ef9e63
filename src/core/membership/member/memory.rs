//! A run's memory of one member. It begins empty, and ends with the run: the next one observes again.

use super::{ClusterVersions, DesiredMember, DowngradePath, ObservedCluster, OwnershipEvidence, ReportedRole};
use crate::membership::damage::DataDamage;

/// What the current run has learned about one member, and which operations it has completed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunMemory {
    /// The cluster as its other members report it. It is reset to `None` by every change.
    pub cluster: Option<ObservedCluster>,
    pub reported_role: Option<ReportedRole>,
    /// Whether this run has started the member for its adoption, and has not changed its peer URL yet.
    pub adoption_handover_done: bool,
    /// How many initial members had started when they were counted, this one included.
    pub initial_members_started: Option<usize>,
    /// Set if the member has another server's data, or another server runs with a copy of this member's data.
    pub copied_data_damage: Option<DataDamage>,
    /// Whether the member's log holds entries that the desired version of etcd can't read; `None` until that was
    /// checked.
    pub has_unreadable_log_entries: Option<bool>,
    /// Whether other members of this process wait to be restarted.
    pub others_await_restart: bool,
    /// Whether new members can't join until this member has restarted, for a reason other than its version.
    pub restart_must_precede_joins: bool,
    /// The servers whose running members refuse connections from a member that is to join. The list is valid for one
    /// decision.
    pub servers_refusing_connections: Vec<String>,
    /// Whether the run started the member with its existing files, because no quorum responded.
    pub started_with_old_files: bool,
    /// How often the run tried to move the leadership away from this member.
    pub leader_move_attempts: u8,
    /// Whether the member's connections have to be verified, because the run started it or changed its peer URL.
    pub needs_verification: bool,
    /// Whether the run restarted the member or had it join. The cluster exists then, and the initial members need not
    /// be counted.
    pub cluster_is_known_to_exist: bool,
    /// Whether the run added a second peer URL for the member to the member list. The previous one still has to be
    /// removed.
    pub added_peer_url: bool,
    /// Whether the member has reconnected to the peers whose addresses changed.
    pub redialed_moved_peers: bool,
    /// What other machines reported about data that has no cluster token. It is valid as long as `cluster` is.
    pub ownership_evidence: Option<OwnershipEvidence>,
    /// Whether the run accepted data that came from another machine. That data may be a copy from an earlier time.
    pub accepted_moved_data: bool,
    /// Whether the leader has shown that the member's data is a copy from an earlier time.
    pub data_is_stale: bool,
    /// The member's current minor version of etcd, if the desired one is one higher or lower.
    pub previous_minor_version: Option<u64>,
    /// The versions that the members report, if [`Self::previous_minor_version`] is set. They are valid as long as
    /// `cluster` is.
    pub reported_versions: Option<ClusterVersions>,
    /// Whether the run has begun or canceled a downgrade of the cluster.
    pub began_or_canceled_downgrade: bool,
}

impl RunMemory {
    /// What the member needs in order to go back one minor version; `None` if that is not the desired change.
    pub(super) fn downgrade_path(&self, desired: &DesiredMember) -> Option<DowngradePath> {
        let versions = self
            .reported_versions
            .as_ref()
            .filter(|_| self.previous_minor_version == Some(desired.minor_version + 1))?;
        Some(versions.downgrade_path(desired.minor_version, desired.allows_downgrade))
    }
}
