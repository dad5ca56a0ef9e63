//! The advice in the warnings of a plan, as `fleet/members/member_states.rs` chooses it.

use std::collections::BTreeMap;

use super::TerraformState;
use crate::core::membership::member_state::MemberState;
use crate::core::membership::remedy::Remedy;
use crate::core::membership::voters;
use crate::core::reconcile::simulation::etcd::Simulation;
use crate::core::reconcile::simulation::history::MemberId;
use crate::core::reconcile::simulation::machine::{ServerId, ServerSet};
use crate::core::reconcile::simulation::provider_process::server_name;

impl TerraformState {
    /// The way back to a quorum, if there is none.
    pub(crate) fn quorum_remedy(&self, world: &Simulation) -> Option<Remedy> {
        let token = self.token()?;
        let standing = |server: ServerId| (server_name(server), world.machines[server].member_state(token));
        let standings: BTreeMap<_, _> = self.servers().into_iter().map(standing).collect();
        if standings.values().any(|standing| *standing == MemberState::Serving) {
            return None;
        }
        let says = |server: ServerId| Some((server_name(server), world.query_membership_report(server)?));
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
    pub(crate) fn unknown_voters(
        &self,
        world: &Simulation,
        configured: &ServerSet,
    ) -> Vec<(usize, MemberId, ServerId)> {
        let refreshed = self.members.keys().map(|server| &world.machines[*server]);
        let Some(log) = refreshed
            .filter(|one| one.knows_leader)
            .find_map(|one| one.data_if_running())
        else {
            return Vec::new();
        };
        let known = &self.servers() | configured;
        let list = world.cluster_histories[log.history_index].member_list().iter();
        list.filter(|(_, one)| one.is_voter && one.has_started && !known.contains(&one.server))
            .map(|(id, one)| (log.history_index, *id, one.server))
            .collect()
    }

    /// The repair of damaged files on this server, unless the advice is to wait for a quorum.
    pub(crate) fn damaged_data_remedy(&self, world: &Simulation, at: ServerId) -> Option<Remedy> {
        let is_damaged = world.machines[at].member_state(self.token()?).has_damaged_files();
        let (server, service_unit, data_dir) = (server_name(at), String::new(), String::new());
        (is_damaged && self.quorum_remedy(world).is_none()).then(|| match self.members.contains_key(&at) {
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
