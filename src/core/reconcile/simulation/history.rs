//! A model of one cluster's replicated log: its length and its member lists. It has only committed entries, so a leader without all of it has lost
//! writes.

use std::collections::BTreeMap;

use super::machine::{PeerPorts, ServerId};
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::membership::quorum;

pub(super) type MemberId = u32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MemberEntry {
    /// The server of its peer URL.
    pub server: ServerId,
    /// Its peer URLs, by their ports: one bit each.
    pub peer_url_mask: u16,
    pub is_voter: bool,
    /// Whether it has said its name.
    pub has_started: bool,
    /// Whether its peer URL is still the address from before its adoption.
    pub has_pre_adoption_url: bool,
}

/// The peer URL with this port.
pub(super) fn peer_url_bit(port: u8) -> u16 {
    1 << port
}

impl MemberEntry {
    /// Whether the others dial it at this port.
    pub(super) fn has_peer_port(&self, port: u8) -> bool {
        self.peer_url_mask & peer_url_bit(port) != 0
    }
}

pub(super) type MemberEntries = BTreeMap<MemberId, MemberEntry>;

pub(super) fn voters(list: &MemberEntries) -> impl Iterator<Item = (MemberId, &MemberEntry)> {
    list.iter().filter(|(_, one)| one.is_voter).map(|(id, one)| (*id, one))
}

#[derive(Debug)]
pub(super) struct ClusterHistory {
    /// The token that it was founded with, and the peer URLs: both make its ID.
    pub token: u32,
    pub initial_members: PeerPorts,
    /// The member lists, each from a length of the log on.
    member_lists: Vec<(usize, MemberEntries)>,
    /// How many entries are committed.
    pub committed_entries: usize,
    /// The leader, if it still leads.
    pub leader: Option<MemberId>,
    /// Whether it ever had a leader.
    pub ever_had_leader: bool,
    /// Whether nothing is left of it, by accident or on request.
    pub is_defunct: bool,
    /// The minor version whose format its members' data has, once a leader has set it.
    pub storage_minor_version: Option<u64>,
    /// The minor version that it is being downgraded to.
    pub downgrade_target: Option<u64>,
    /// The process that has the lock in it.
    pub lock_holder: Option<u32>,
    /// The objects of Terraform's that members belong to, as far as the cluster was told.
    pub recorded_owners: BTreeMap<(MemberId, ServerId), TerraformObjectId>,
}

impl ClusterHistory {
    /// One that is founded now.
    pub(super) fn new(token: u32, founders: &PeerPorts) -> Self {
        let founder = |(server, port): (&ServerId, &u8)| {
            let listed = MemberEntry {
                server: *server,
                peer_url_mask: peer_url_bit(*port),
                is_voter: true,
                has_started: false,
                has_pre_adoption_url: false,
            };
            (initial_member_id(*server), listed)
        };
        Self {
            token,
            initial_members: founders.clone(),
            member_lists: vec![(1, founders.iter().map(founder).collect())],
            committed_entries: 1,
            leader: None,
            ever_had_leader: false,
            is_defunct: false,
            storage_minor_version: None,
            downgrade_target: None,
            lock_holder: None,
            recorded_owners: BTreeMap::new(),
        }
    }

    /// The member list that a member with so much of the log uses.
    pub(super) fn member_list_at(&self, length: usize) -> &MemberEntries {
        let known = self.member_lists.iter().rev().find(|(from, _)| *from <= length);
        &known.unwrap_or(&self.member_lists[0]).1
    }

    pub(super) fn member_list(&self) -> &MemberEntries {
        &self.member_lists[self.member_lists.len() - 1].1
    }

    /// How many voters are a quorum.
    pub(super) fn quorum_size(&self) -> usize {
        quorum(voters(self.member_list()).count())
    }

    pub(super) fn append_entry(&mut self, change: impl FnOnce(&mut MemberEntries)) {
        self.committed_entries += 1;
        let mut list = self.member_list().clone();
        change(&mut list);
        if list != *self.member_list() {
            self.member_lists.push((self.committed_entries, list));
        }
    }
}

/// The ID that a founder has.
pub(super) fn initial_member_id(server: ServerId) -> MemberId {
    MemberId::try_from(server).unwrap_or(MemberId::MAX)
}
