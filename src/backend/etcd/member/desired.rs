//! Converts the member's plan to the input of the decisions in `core`.

use super::DecodedMember;
use super::apply_context::MemberApplyContext;
use crate::core::membership::member::DesiredMember;
use crate::core::membership::settling::FIRST_HEALING_VERSION;

impl MemberApplyContext<'_> {
    pub(super) fn desired_member(&self) -> DesiredMember {
        let DecodedMember { member, version, .. } = self.decoded;
        DesiredMember {
            cluster_token: member.cluster.token().to_owned(),
            initial_member_count: member.remaining_initial_members().len(),
            is_initial_member: member.is_initial_member(),
            verify_peer_connections: self.plan.verify_peer_connections,
            minor_version: version.major_minor().1,
            allows_downgrade: member.allow_downgrade == Some(true),
            has_scheduled_snapshots: member.configured_snapshots().is_some(),
            has_revocation_list: member.cluster.tls_enabled(),
            snapshot_count: member
                .config
                .iter()
                .flatten()
                .find(|(option, _)| *option == "snapshot-count")
                .and_then(|(_, count)| count.parse().ok()),
            heals_wrong_voters: version.major_minor_patch() >= FIRST_HEALING_VERSION,
            was_found_unsettled: self.plan.was_found_unsettled,
            peer_addresses_changed: !self.address_changes.is_empty(),
            listed_peer_url_may_differ: self.address_changes.listed_peer_url_may_differ,
            expected_cluster_and_member_id: self.expected_cluster_and_member_id(),
            prior_and_planned_cluster_size: self.plan.prior_and_planned_cluster_size,
            other_server_restoring_snapshot: self.other_server_restoring_snapshot(),
        }
    }

    /// Returns the server whose member starts the cluster after a rollback. `None` without a rollback, on that server
    /// itself, or once this member has been part of the restored cluster.
    pub(super) fn other_server_restoring_snapshot(&self) -> Option<String> {
        let member = &self.decoded.member;
        let mut initial_members = member.initial_members();
        let waits = initial_members.len() == 1 && !member.is_initial_member() && !self.was_ever_in_quorum;
        initial_members.pop_first().filter(|_| waits && member.cluster.restored.is_some())
    }
}
