//! The member's plan, in the form that the decisions take.

use super::bring_up::BringUp;
use crate::core::membership::member::Desired;

impl BringUp<'_> {
    pub(super) fn desired(&self) -> Desired {
        Desired {
            token: self.member.cluster.token().to_owned(),
            founders: self.member.remaining_founders().len(),
            founder: self.member.is_founder(),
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
        let mut founders = self.member.founders();
        let waits = founders.len() == 1 && !self.member.is_founder() && !self.had_quorum;
        founders
            .pop_first()
            .filter(|_| waits && self.member.cluster.restored.is_some())
    }
}
