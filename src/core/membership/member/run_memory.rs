//! A run's memory of one member. It begins empty, and ends with the run: the next one observes again.

use super::{ClusterVersions, DataOwnershipEvidence, DesiredMember, DowngradeReadiness, ObservedCluster, ReportedRole};
use crate::membership::cluster_token::ClusterTokenBuf;
use crate::membership::data::damage::DataDamage;
use crate::membership::peers::cuts::CutPair;

/// What the current run has learned about one member, and which operations it has completed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRunMemory {
    /// The cluster as its other members report it; `None` until it was observed, and again after every change.
    pub observed_cluster: Option<ObservedCluster>,
    /// The token that the servers of all responding voters have in place of the desired one.
    pub other_token_of_voters: Option<ClusterTokenBuf>,
    pub has_read_tokens_of_voters: bool,
    /// A cut pair that only this member connects. It is observed together with the cluster.
    pub bridged_pair: Option<CutPair>,
    pub reported_role: Option<ReportedRole>,
    /// Whether this run has started the member for its adoption, and has not changed its peer URL yet.
    pub started_for_adoption_with_old_url: bool,
    /// How many initial members had started when they were counted, this one included; `None` until they were counted.
    pub initial_members_started: Option<usize>,
    /// Set if the member has another server's data, or another server runs with a copy of this member's data.
    pub copied_data_damage: Option<DataDamage>,
    /// Whether the member's log holds entries that the desired version of etcd can't read; `None` until that was
    /// checked.
    pub log_is_unreadable_by_desired_version: Option<bool>,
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
    pub must_verify_peer_connections: bool,
    /// Whether the run restarted the member or had it join. The cluster exists then, and the initial members need not
    /// be counted.
    pub cluster_is_known_to_exist: bool,
    /// Whether the run added a second peer URL for the member to the member list. The previous one still has to be
    /// removed.
    pub added_second_peer_url: bool,
    /// Whether the member has reconnected to the peers whose addresses changed.
    pub redialed_peers_at_new_addresses: bool,
    /// What other machines reported about data that has no cluster token. It is valid as long as `observed_cluster` is.
    pub data_ownership_evidence: Option<DataOwnershipEvidence>,
    /// Whether the run accepted data that came from another machine. That data may be a copy from an earlier time.
    pub accepted_data_from_other_machine: bool,
    /// Whether the leader has shown that the member's data is a copy from an earlier time.
    pub data_lacks_acknowledged_entries: bool,
    /// The member's current minor version of etcd, if the desired one is one higher or lower.
    pub minor_version_before_change: Option<u64>,
    /// The versions that the members report, if [`Self::minor_version_before_change`] is set. They are valid as long as
    /// `observed_cluster` is.
    pub reported_versions: Option<ClusterVersions>,
    /// Whether the run has begun or canceled a downgrade of the cluster.
    pub began_or_canceled_downgrade: bool,
    /// Whether this member has tried the snapshot before an upgrade, or another one has taken it in this run.
    pub upgrade_snapshot_is_done: bool,
    /// Whether an observation of this run found that the server gets new files for its bucket.
    pub gets_new_bucket_files: bool,
    pub has_tested_bucket: bool,
    pub has_read_revocations_of_peers: bool,
    pub has_revoked_restored_leases: bool,
}

impl MemberRunMemory {
    /// What the member needs in order to go back one minor version; `None` if that is not the desired change.
    pub(super) fn downgrade_readiness(&self, desired: &DesiredMember) -> Option<DowngradeReadiness> {
        if self.minor_version_before_change != Some(desired.minor_version + 1) {
            return None;
        }
        let versions = self.reported_versions.as_ref()?;
        Some(versions.downgrade_readiness(desired.minor_version, desired.allows_downgrade))
    }
}
