//! The member list that a quorum confirms, with what the members themselves say. All decisions about members rest on it.

use std::collections::BTreeSet;

use super::leaving::ListedMember;
use super::member::{ClusterWithLeader, ListedPeerUrls, MemberListStatus, OtherLearner};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberListEntry {
    pub id: u64,
    /// Its server: as the state knows it, or else as its peer URL names it in the cluster's own domain.
    pub server: Option<String>,
    /// Whether the state has that server.
    pub server_is_in_state: bool,
    /// Whether it is listed at a peer URL that the other servers have no address for, as after a start by hand.
    pub has_foreign_peer_url: bool,
    pub is_voter: bool,
    /// Whether it has said its name to the others.
    pub has_started: bool,
    /// Whether it answers, and follows the leader.
    pub is_healthy: bool,
    /// The minor version that it says it runs: 5 for etcd 3.5.
    pub minor_version: Option<u64>,
}

impl MemberListEntry {
    /// Whether it never started, and the cluster does not have its server any more.
    pub fn is_abandoned(&self) -> bool {
        self.server.is_some() && !self.server_is_in_state && !self.has_started
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberList {
    pub entries: Vec<MemberListEntry>,
    /// The ID of the member that asks, if it is listed.
    pub own_id: Option<u64>,
    pub leader_id: Option<u64>,
}

impl MemberList {
    pub fn contains_id(&self, id: u64) -> bool {
        self.entries.iter().any(|one| one.id == id)
    }

    pub fn voter_count(&self) -> usize {
        self.entries.iter().filter(|one| one.is_voter).count()
    }

    pub fn member_id_on_server(&self, server: &str) -> Option<u64> {
        let found = self.entries.iter().rfind(|one| one.server.as_deref() == Some(server));
        found.map(|one| one.id)
    }

    pub fn own_entry(&self) -> Option<&MemberListEntry> {
        self.entries.iter().find(|one| Some(one.id) == self.own_id)
    }

    pub fn other_entries(&self) -> impl Iterator<Item = &MemberListEntry> {
        self.entries.iter().filter(|one| Some(one.id) != self.own_id)
    }

    pub fn own_member_is_leader(&self) -> bool {
        self.own_id.is_some() && self.own_id == self.leader_id
    }

    /// A founder that never started, and whose server the cluster does not have any more.
    pub fn abandoned_voter(&self) -> Option<&MemberListEntry> {
        self.entries.iter().find(|one| one.is_voter && one.is_abandoned())
    }

    /// A learner of another server. It keeps the next one from being added, and an earlier run that was cut off has left it: the holder
    /// of the lock is the only one that changes members now.
    pub fn other_learner(&self) -> Option<&MemberListEntry> {
        self.other_entries()
            .find(|one| !one.is_voter && (one.server_is_in_state || one.is_abandoned()))
    }

    /// The member that a run removes because it never voted: a founder that was given up, or else another server's learner.
    pub fn leftover_member_to_remove(&self) -> Option<&MemberListEntry> {
        self.abandoned_voter().or_else(|| self.other_learner())
    }

    pub fn healthy_servers(&self) -> BTreeSet<String> {
        let healthy = self
            .entries
            .iter()
            .filter(|one| one.is_healthy && one.server_is_in_state);
        healthy.filter_map(|one| one.server.clone()).collect()
    }

    /// The servers whose members are listed and not healthy.
    pub fn unhealthy_servers(&self) -> Vec<String> {
        let unhealthy = self.entries.iter().filter(|one| !one.is_healthy);
        unhealthy.filter_map(|one| one.server.clone()).collect()
    }

    /// The oldest and the newest minor version among the other members that answer.
    pub fn minor_version_range(&self) -> Option<(u64, u64)> {
        let minors = || {
            self.other_entries()
                .filter(|one| one.is_healthy)
                .filter_map(|one| one.minor_version)
        };
        Some((minors().min()?, minors().max()?))
    }

    /// The facts for the next step of the member that asks. `peer_url`: the one that the list has of it. `data`: the ID in its data, if that was read.
    /// A restored backup can bring back the data of a removed member, while the list has the member that replaced it.
    pub fn to_cluster_with_leader(&self, listed_peer_urls: ListedPeerUrls, data: Option<u64>) -> ClusterWithLeader {
        let others = || self.other_entries().filter(|one| one.is_voter);
        let removed = data.is_some_and(|id| !self.contains_id(id));
        ClusterWithLeader {
            own_status: match self.own_entry().filter(|_| !removed) {
                None => MemberListStatus::NotListed,
                Some(own) if !own.has_started => MemberListStatus::Unstarted,
                Some(own) if !own.is_voter => MemberListStatus::Learner,
                Some(_) => MemberListStatus::Voter,
            },
            other_voters: others().count(),
            healthy_other_voters: others().filter(|one| one.is_healthy).count(),
            this_member_leads: self.own_member_is_leader(),
            minor_version_range: self.minor_version_range(),
            other_learner: self.other_learner().map(|one| match one.is_healthy {
                true => OtherLearner::Healthy,
                false => OtherLearner::Down,
            }),
            has_abandoned_voter: self.abandoned_voter().is_some(),
            unstarted_voter_id: others()
                .find(|one| !one.has_started && one.server.is_none())
                .map(|one| one.id),
            no_peer_url_names_a_server: self.other_entries().next().is_some()
                && self
                    .other_entries()
                    .all(|one| one.server.is_none() || one.has_foreign_peer_url),
            listed_peer_urls,
        }
    }

    /// The members in the form that the decision on leaving takes.
    pub fn listed_members(&self) -> Vec<ListedMember> {
        let peer = |one: &MemberListEntry| ListedMember {
            name: one.server.clone().unwrap_or_else(|| format!("{:x}", one.id)),
            is_voter: one.is_voter,
            is_healthy: one.is_healthy,
            is_abandoned: one.is_abandoned(),
        };
        self.entries.iter().map(peer).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: u64, server: Option<&str>) -> MemberListEntry {
        MemberListEntry {
            id,
            server: server.map(str::to_owned),
            server_is_in_state: true,
            has_foreign_peer_url: false,
            is_voter: true,
            has_started: true,
            is_healthy: true,
            minor_version: Some(5),
        }
    }

    #[test]
    fn the_list_shows_the_leader_and_the_running_versions() {
        let mut list = MemberList {
            entries: vec![entry(1, Some("a1")), entry(2, Some("b1")), entry(3, None)],
            own_id: Some(1),
            leader_id: Some(1),
        };
        list.entries[2].minor_version = Some(6);
        let lives = list.to_cluster_with_leader(ListedPeerUrls::OnlyDesired, Some(1));
        assert_eq!(
            (lives.own_status, lives.other_voters, lives.healthy_other_voters),
            (MemberListStatus::Voter, 2, 2)
        );
        assert_eq!(
            list.to_cluster_with_leader(ListedPeerUrls::OnlyDesired, Some(4))
                .own_status,
            MemberListStatus::NotListed
        );
        assert!(lives.this_member_leads && !lives.has_abandoned_voter && lives.other_learner.is_none());
        assert_eq!(lives.minor_version_range, Some((5, 6)));
        list.entries[2].is_healthy = false;
        assert_eq!(
            list.to_cluster_with_leader(ListedPeerUrls::OnlyDesired, None)
                .minor_version_range,
            Some((5, 5))
        );
        // The state does not know the server of the last one, and its peer URL names none.
        assert_eq!(list.listed_members()[2].name, "3");
        assert!(!lives.no_peer_url_names_a_server);
        list.entries[1].server = None;
        assert!(
            list.to_cluster_with_leader(ListedPeerUrls::OnlyDesired, None)
                .no_peer_url_names_a_server
        );
        list.own_id = None;
        assert!(!list.own_member_is_leader());
    }

    #[test]
    fn an_abandoned_voter_is_removed_before_a_leftover_learner() {
        let learner = MemberListEntry {
            is_voter: false,
            ..entry(2, Some("b1"))
        };
        let given_up = MemberListEntry {
            server_is_in_state: false,
            has_foreign_peer_url: false,
            has_started: false,
            ..entry(3, Some("c1"))
        };
        let mut list = MemberList {
            entries: vec![entry(1, Some("a1")), learner, given_up],
            own_id: Some(1),
            leader_id: Some(1),
        };
        assert_eq!(list.leftover_member_to_remove().map(|one| one.id), Some(3));
        assert_eq!(list.other_learner().map(|one| one.id), Some(2));
        assert!(list.listed_members()[2].is_abandoned);
        // The provider never removes a member whose peer URL is outside the cluster's domain.
        list.entries[2].server = None;
        assert_eq!(list.leftover_member_to_remove().map(|one| one.id), Some(2));
    }
}
