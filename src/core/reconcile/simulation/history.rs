//! A model of one cluster's replicated log: its length and its member lists. It has only committed entries, so a leader without all of it has lost
//! writes.

use std::collections::BTreeMap;

use super::machine::{Ports, Server};
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::membership::quorum;

pub(super) type Id = u32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    /// The server of its peer URL.
    pub server: Server,
    /// Its peer URLs, by their ports: one bit each.
    pub urls: u16,
    pub voter: bool,
    /// Whether it has said its name.
    pub started: bool,
    /// Whether its peer URL is still the address from before its adoption.
    pub by_address: bool,
}

/// The peer URL with this port.
pub(super) fn url(port: u8) -> u16 {
    1 << port
}

impl Listed {
    /// Whether the others dial it at this port.
    pub(super) fn is_dialled_at(&self, port: u8) -> bool {
        self.urls & url(port) != 0
    }
}

pub(super) type List = BTreeMap<Id, Listed>;

pub(super) fn voters(list: &List) -> impl Iterator<Item = (Id, &Listed)> {
    list.iter().filter(|(_, one)| one.voter).map(|(id, one)| (*id, one))
}

#[derive(Debug)]
pub(super) struct History {
    /// The token that it was founded with, and the peer URLs: both make its ID.
    pub token: u32,
    pub initial_members: Ports,
    /// The member lists, each from a length of the log on.
    lists: Vec<(usize, List)>,
    /// How many entries are committed.
    pub length: usize,
    /// The leader, if it still leads.
    pub leader: Option<Id>,
    /// Whether it ever had a leader.
    pub led: bool,
    /// Whether nothing is left of it, by accident or on request.
    pub over: bool,
    /// The minor version whose format its members' data has, once a leader has set it.
    pub version: Option<u64>,
    /// The minor version that it is being downgraded to.
    pub downgrade: Option<u64>,
    /// The process that has the lock in it.
    pub lock: Option<u32>,
    /// The objects of Terraform's that members belong to, as far as the cluster was told.
    pub objects: BTreeMap<(Id, Server), TerraformObjectId>,
}

impl History {
    /// One that is founded now.
    pub(super) fn new(token: u32, founders: &Ports) -> Self {
        let founder = |(server, port): (&Server, &u8)| {
            let listed = Listed {
                server: *server,
                urls: url(*port),
                voter: true,
                started: false,
                by_address: false,
            };
            (initial_member_id(*server), listed)
        };
        Self {
            token,
            initial_members: founders.clone(),
            lists: vec![(1, founders.iter().map(founder).collect())],
            length: 1,
            leader: None,
            led: false,
            over: false,
            version: None,
            downgrade: None,
            lock: None,
            objects: BTreeMap::new(),
        }
    }

    /// The member list that a member with so much of the log uses.
    pub(super) fn list_at(&self, length: usize) -> &List {
        let known = self.lists.iter().rev().find(|(from, _)| *from <= length);
        &known.unwrap_or(&self.lists[0]).1
    }

    pub(super) fn list(&self) -> &List {
        &self.lists[self.lists.len() - 1].1
    }

    /// How many voters are a quorum.
    pub(super) fn quorum(&self) -> usize {
        quorum(voters(self.list()).count())
    }

    pub(super) fn append(&mut self, change: impl FnOnce(&mut List)) {
        self.length += 1;
        let mut list = self.list().clone();
        change(&mut list);
        if list != *self.list() {
            self.lists.push((self.length, list));
        }
    }
}

/// The ID that a founder has.
pub(super) fn initial_member_id(server: Server) -> Id {
    Id::try_from(server).unwrap_or(Id::MAX)
}
