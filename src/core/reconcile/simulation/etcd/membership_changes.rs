//! How the simulated etcd changes its member list or its leader.

use super::super::cluster_history::{MemberEntry, MemberId, peer_port_bit, voters};
use super::super::machine::ServerId;
use super::Simulation;
use crate::membership::quorum;

impl Simulation {
    /// Adds a learner, and returns whether it is in the member list afterward. As in etcd, a quorum must be connected,
    /// counting the new member (`isConnectedToQuorumAfterAddingNewMemberSince`).
    pub(crate) fn add_learner(&mut self, history: usize, server: ServerId, port: u8) -> bool {
        let of = &self.cluster_histories[history];
        let healthy = of
            .member_list()
            .keys()
            .filter(|id| self.is_healthy(history, **id))
            .count();
        let room = of.member_list().len() == 1 || healthy >= quorum(of.member_list().len() + 1);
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
            peer_port_bit_mask: peer_port_bit(port),
            is_voter: false,
            has_started: false,
            has_pre_adoption_peer_url: false,
        };
        self.commit_member_list_change(history, |list| {
            list.insert(id, listed);
        })
    }

    /// Promotes a learner to a voter if it is running and has caught up. Returns whether the promotion was committed.
    pub(crate) fn promote(&mut self, history: usize, id: MemberId) -> bool {
        let length = self.cluster_histories[history].committed_entries;
        let caught_up = self
            .running_members(history)
            .any(|(_, _, log)| log.member_id == id && log.log_length + 1 >= length);
        caught_up
            && self.commit_member_list_change(history, |list| {
                if let Some(own) = list.get_mut(&id) {
                    own.is_voter = true;
                }
            })
    }

    /// Removes a member, and returns whether it is absent from the member list afterward. As in etcd
    /// (`mayRemoveMember`), enough started and active members must remain.
    pub(crate) fn remove_member(&mut self, history: usize, id: MemberId) -> bool {
        let of = &self.cluster_histories[history];
        let Some(own) = of.member_list().get(&id).copied() else {
            return true;
        };
        if own.is_voter {
            let rest: Vec<(MemberId, &MemberEntry)> =
                voters(of.member_list()).filter(|(other, _)| *other != id).collect();
            let started = rest.iter().filter(|(_, one)| one.has_started).count();
            let healthy = rest
                .iter()
                .filter(|(other, _)| self.is_healthy(history, *other))
                .count();
            if started < quorum(rest.len()) || (self.is_healthy(history, id) && healthy < quorum(rest.len())) {
                return false;
            }
        }
        let removed = self.commit_member_list_change(history, |list| {
            list.remove(&id);
        });
        if removed && self.cluster_histories[history].leader == Some(id) {
            self.cluster_histories[history].leader = None;
            self.members_have_events_to_process = true;
        }
        removed
    }

    /// Transfers the leadership from the member `from` to a random healthy voter, if there is one. The transfer
    /// sometimes fails.
    pub(crate) fn move_leader(&mut self, history: usize, from: MemberId, may_lead: impl Fn(MemberId) -> bool) {
        let list = self.cluster_histories[history].member_list();
        let others = voters(list)
            .map(|(id, _)| id)
            .filter(|id| *id != from && may_lead(*id) && self.is_healthy(history, *id));
        let others: Vec<MemberId> = others.collect();
        // Sometimes the transfer fails.
        if self.leader_with_quorum(history).is_none() || others.is_empty() || self.rng.one_in(5) {
            return;
        }
        let to = others[self.rng.random_below(others.len())];
        let length = self.cluster_histories[history].committed_entries;
        for machine in &mut self.machines {
            if let Some(log) = machine
                .data
                .as_mut()
                .filter(|log| log.cluster_index == history && log.member_id == to)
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
