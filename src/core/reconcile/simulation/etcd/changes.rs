//! How the simulated etcd changes its member list or its leader.

use super::super::history::{Id, Listed, url, voters};
use super::super::machine::Server;
use super::Simulation;
use crate::core::membership::quorum;

impl Simulation {
    /// etcd's check for a new learner: a quorum must be connected, counting the new member (`isConnectedToQuorumAfterAddingNewMemberSince`).
    pub(crate) fn add_learner(&mut self, history: usize, server: Server, port: u8) -> bool {
        let of = &self.histories[history];
        let well = of.list().keys().filter(|id| self.is_well(history, **id)).count();
        let room = of.list().len() == 1 || well >= quorum(of.list().len() + 1);
        if of.list().values().any(|one| one.server == server) {
            return true;
        }
        if !room || of.list().values().any(|one| !one.voter) {
            return false;
        }
        self.next_id += 1;
        let id = self.next_id;
        let listed = Listed {
            server,
            urls: url(port),
            voter: false,
            started: false,
            by_address: false,
        };
        self.commit(history, |list| {
            list.insert(id, listed);
        })
    }

    /// A learner that has started and caught up becomes a voter.
    pub(crate) fn promote(&mut self, history: usize, id: Id) -> bool {
        let length = self.histories[history].length;
        let caught_up = self
            .running(history)
            .any(|(_, _, log)| log.id == id && log.length + 1 >= length);
        caught_up
            && self.commit(history, |list| {
                if let Some(own) = list.get_mut(&id) {
                    own.voter = true;
                }
            })
    }

    /// etcd's check for a removal (`mayRemoveMember`): enough started and active members must remain.
    pub(crate) fn remove(&mut self, history: usize, id: Id) -> bool {
        let of = &self.histories[history];
        let Some(own) = of.list().get(&id).copied() else {
            return true;
        };
        if own.voter {
            let rest: Vec<(Id, &Listed)> = voters(of.list()).filter(|(other, _)| *other != id).collect();
            let started = rest.iter().filter(|(_, one)| one.started).count();
            let well = rest.iter().filter(|(other, _)| self.is_well(history, *other)).count();
            if started < quorum(rest.len()) || (self.is_well(history, id) && well < quorum(rest.len())) {
                return false;
            }
        }
        let removed = self.commit(history, |list| {
            list.remove(&id);
        });
        if removed && self.histories[history].leader == Some(id) {
            self.histories[history].leader = None;
            self.unsettled = true;
        }
        removed
    }

    /// The leadership goes to another voter that is well, if there is one.
    pub(crate) fn move_leader(&mut self, history: usize, from: Id) {
        let list = self.histories[history].list();
        let others = voters(list)
            .map(|(id, _)| id)
            .filter(|id| *id != from && self.is_well(history, *id));
        let others: Vec<Id> = others.collect();
        // Now and then it does not come about.
        if self.commits_at(history).is_none() || others.is_empty() || self.chance.once_in(5) {
            return;
        }
        let to = others[self.chance.below(others.len())];
        let length = self.histories[history].length;
        for machine in &mut self.machines {
            if let Some(log) = machine
                .log
                .as_mut()
                .filter(|log| log.history == history && log.id == to)
            {
                log.length = length;
            }
        }
        self.histories[history].leader = Some(to);
        if self.commits_at(history).is_none() {
            // Those whose connections with it are stale don't elect it.
            self.histories[history].leader = Some(from);
        }
        // Those that it does not reach name the previous one, so a survey does not count them as healthy.
        let members: Vec<Server> = self.running(history).map(|(server, ..)| server).collect();
        for server in members {
            self.machines[server].knows_leader &= self.reaches_leader(history, server);
        }
        self.note("leader moved");
    }
}
