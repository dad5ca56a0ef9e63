//! The advice in the warnings of a plan, as `fleet/members/down.rs` chooses it.

use std::collections::BTreeMap;

use super::State;
use crate::core::membership::member_state::MemberState;
use crate::core::membership::remedy::Remedy;
use crate::core::membership::voters;
use crate::core::reconcile::simulation::etcd::Simulation;
use crate::core::reconcile::simulation::history::Id;
use crate::core::reconcile::simulation::machine::{Server, Servers};
use crate::core::reconcile::simulation::turn::name;

impl State {
    /// The way back to a quorum, if there is none.
    pub(crate) fn way_to_quorum(&self, world: &Simulation) -> Option<Remedy> {
        let token = self.token()?;
        let standing = |server: Server| (name(server), world.machines[server].member_state(token));
        let standings: BTreeMap<_, _> = self.servers().into_iter().map(standing).collect();
        if standings.values().any(|standing| *standing == MemberState::Serving) {
            return None;
        }
        let says = |server: Server| Some((name(server), world.query_membership_report(server)?));
        let said = self.servers().into_iter().filter_map(says).collect();
        let all = || standings.keys().cloned();
        let with_data = all().filter(|name| standings[name].has_data_to_vote_with()).collect();
        let voters = voters::voters_for_quorum_check(all().collect(), &with_data, &said)
            .into_iter()
            .map(|name| {
                let standing = standings.get(&name).cloned();
                (name, standing.unwrap_or(MemberState::Unreachable))
            });
        Some(Remedy::to_regain_quorum("main", "/data", &voters.collect()))
    }

    /// `of_strangers` of `fleet/members/health_checks.rs`: started voters in neither the state nor the configuration, each with its history.
    pub(crate) fn unknown_voters(&self, world: &Simulation, configured: &Servers) -> Vec<(usize, Id, Server)> {
        let refreshed = self.members.keys().map(|server| &world.machines[*server]);
        let Some(log) = refreshed
            .filter(|one| one.knows_leader)
            .find_map(|one| one.running_log())
        else {
            return Vec::new();
        };
        let known = &self.servers() | configured;
        let list = world.histories[log.history].list().iter();
        list.filter(|(_, one)| one.voter && one.started && !known.contains(&one.server))
            .map(|(id, one)| (log.history, *id, one.server))
            .collect()
    }

    /// The repair of damaged files on this server, unless the advice is to wait for a quorum.
    pub(crate) fn way_to_data(&self, world: &Simulation, at: Server) -> Option<Remedy> {
        let is_damaged = world.machines[at].member_state(self.token()?).has_damaged_files();
        let (server, service_unit, data_dir) = (name(at), String::new(), String::new());
        (is_damaged && self.way_to_quorum(world).is_none()).then(|| match self.members.contains_key(&at) {
            true => Remedy::ReplaceMember {
                resource_type: "",
                server,
            },
            false => Remedy::MoveDataAsideByHand {
                server,
                service_unit,
                data_dir,
            },
        })
    }
}
