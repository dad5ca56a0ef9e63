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
        }
    }
}
