//! The member's plan, in the form that the decisions take.

use super::apply_context::MemberApply;
use crate::core::membership::member::Desired;

impl MemberApply<'_> {
    pub(super) fn desired(&self) -> Desired {
        Desired {
            token: self.member.cluster.token().to_owned(),
            initial_member_count: self.member.remaining_initial_members().len(),
            is_initial_member: self.member.is_initial_member(),
            verify: self.verify,
            minor: self.version.number().1,
            may_downgrade: self.member.allow_downgrade == Some(true),
            peers_moved: !self.moved.is_nothing(),
            peer_url_differs: self.moved.peer_url,
            ids: self.expected_ids(),
            size: self.size,
            first_member: self.first_member(),
        }
    }

    /// The server on which a rollback has the cluster begin, as long as this member has not been part of that cluster.
    pub(super) fn first_member(&self) -> Option<String> {
        let mut founders = self.member.initial_members();
        let waits = founders.len() == 1 && !self.member.is_initial_member() && !self.had_quorum;
        founders
            .pop_first()
            .filter(|_| waits && self.member.cluster.restored.is_some())
    }
}
