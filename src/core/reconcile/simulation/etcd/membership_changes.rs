//! How the simulated etcd changes its member list or its leader.

use super::super::history::{MemberEntry, MemberId, peer_url_bit, voters};
use super::super::machine::ServerId;
use super::Simulation;
use crate::core::membership::quorum;

impl Simulation {
    /// etcd's check for a new learner: a quorum must be connected, counting the new member (`isConnectedToQuorumAfterAddingNewMemberSince`).
    pub(crate) fn add_learner(&mut self, history: usize, server: ServerId, port: u8) -> bool {
        let of = &self.cluster_histories[history];
        let well = of
            .member_list()
            .keys()
            .filter(|id| self.is_healthy(history, **id))
            .count();
        let room = of.member_list().len() == 1 || well >= quorum(of.member_list().len() + 1);
        if of.member_list().values().any(|one| one.server == server) {
            return true;
        }
        if !room || of.member_list().values().any(|one| !one.is_voter) {
            return false;
        }
        self.next_member_id += 1;
        let id = self.next_member_id;
        let listed = MemberEntry {
            server,
            peer_url_mask: peer_url_bit(port),
            is_voter: false,
            has_started: false,
            has_pre_adoption_url: false,
        };
        self.commit(history, |list| {
            list.insert(id, listed);
        })
    }

    /// A learner that has started and caught up becomes a voter.
    pub(crate) fn promote(&mut self, history: usize, id: MemberId) -> bool {
        let length = self.cluster_histories[history].committed_entries;
        let caught_up = self
            .running_members(history)
            .any(|(_, _, log)| log.member_id == id && log.log_length + 1 >= length);
        caught_up
            && self.commit(history, |list| {
                if let Some(own) = list.get_mut(&id) {
                    own.is_voter = true;
                }
            })
    }

    /// etcd's check for a removal (`mayRemoveMember`): enough started and active members must remain.
    pub(crate) fn remove_member(&mut self, history: usize, id: MemberId) -> bool {
        let of = &self.cluster_histories[history];
        let Some(own) = of.member_list().get(&id).copied() else {
            return true;
        };
        if own.is_voter {
            let rest: Vec<(MemberId, &MemberEntry)> =
                voters(of.member_list()).filter(|(other, _)| *other != id).collect();
            let started = rest.iter().filter(|(_, one)| one.has_started).count();
            let well = rest
                .iter()
                .filter(|(other, _)| self.is_healthy(history, *other))
                .count();
            if started < quorum(rest.len()) || (self.is_healthy(history, id) && well < quorum(rest.len())) {
                return false;
            }
        }
        let removed = self.commit(history, |list| {
            list.remove(&id);
        });
        if removed && self.cluster_histories[history].leader == Some(id) {
            self.cluster_histories[history].leader = None;
            self.has_unsettled_changes = true;
        }
        removed
    }

    /// The leadership goes to another voter that is well, if there is one.
    pub(crate) fn move_leader(&mut self, history: usize, from: MemberId) {
        let list = self.cluster_histories[history].member_list();
        let others = voters(list)
            .map(|(id, _)| id)
            .filter(|id| *id != from && self.is_healthy(history, *id));
        let others: Vec<MemberId> = others.collect();
        // Now and then it does not come about.
        if self.leader_with_quorum(history).is_none() || others.is_empty() || self.rng.one_in(5) {
            return;
        }
        let to = others[self.rng.random_below(others.len())];
        let length = self.cluster_histories[history].committed_entries;
        for machine in &mut self.machines {
            if let Some(log) = machine
                .data
                .as_mut()
                .filter(|log| log.history_index == history && log.member_id == to)
            {
                log.log_length = length;
            }
        }
        self.cluster_histories[history].leader = Some(to);
        if self.leader_with_quorum(history).is_none() {
            // Those whose connections with it are stale don't elect it.
            self.cluster_histories[history].leader = Some(from);
        }
        // Those that it does not reach name the previous one, so a survey does not count them as healthy.
        let members: Vec<ServerId> = self.running_members(history).map(|(server, ..)| server).collect();
        for server in members {
            self.machines[server].knows_leader &= self.reaches_leader(history, server);
        }
        self.count_event("leader moved");
    }
}
