//! Members that differ from each other, or from a state.

use super::super::history::voters;
use super::super::machine::{Server, Servers};
use super::super::turn::name;
use super::{Simulation, Survey};
use crate::core::membership::consistency::{
    ComparedCluster, DataDivergence, KeyValueHash, VoterDataSample, find_divergence,
};
use crate::core::membership::outdated_state::{
    KnownTokensAndCas, ServerTokenAndCas, find_outdated_state_evidence, keeps_hosts_file_entry,
};

impl Simulation {
    /// A member that joins gets the leader's database.
    pub(super) fn is_leader_damaged(&self, history: usize) -> bool {
        let leader = self.histories[history].leader;
        self.running(history)
            .any(|(_, _, log)| Some(log.id) == leader && log.damaged)
    }

    /// The voters of the cluster that lives: those with damaged data, and the number of all.
    pub(crate) fn damaged(&self) -> (Servers, usize) {
        let lives = self.histories.iter().filter(|of| of.led && !of.over);
        let all: Vec<Server> = lives
            .flat_map(|of| voters(of.list()))
            .map(|(_, one)| one.server)
            .collect();
        let is_damaged = |server: &&Server| self.machines[**server].log.is_some_and(|log| log.damaged);
        (all.iter().filter(is_damaged).copied().collect(), all.len())
    }

    /// `fleet/members/comparison.rs`.
    pub(crate) fn compare(&self, survey: &Survey) -> Option<DataDivergence> {
        let answering = voters(&survey.list).filter(|(id, _)| survey.healthy.contains_key(id));
        let readings = answering.map(|(id, one)| VoterDataSample {
            member_id: id.into(),
            server: name(one.server),
            stale_revision: None,
            hash: self.machines[one.server].running_log().map(|log| KeyValueHash {
                etcd_version: survey.healthy[&id].to_string(),
                compact_revision: 0,
                value: log.damaged.into(),
            }),
        });
        let subject = ComparedCluster {
            voter_count: voters(&survey.list).count(),
            ..ComparedCluster::default()
        };
        find_divergence(subject, &readings.collect::<Vec<_>>())
    }

    /// `blocks/resource/cluster/older.rs`.
    pub(crate) fn is_newer_than(&self, token: u32, authority: u32, servers: &Servers) -> bool {
        let known = KnownTokensAndCas {
            tokens: [token.to_string()].into(),
            cas: [authority.to_string()].into(),
        };
        let reached = servers
            .iter()
            .filter(|server| self.machines[**server].up)
            .map(|server| {
                let machine = &self.machines[*server];
                let trusted = || {
                    machine
                        .files
                        .iter()
                        .map(|_| machine.ca_generation.to_string())
                        .collect()
                };
                let shown = ServerTokenAndCas {
                    token: machine.token.map(|token| token.to_string()),
                    trusted_cas: [trusted(), trusted()],
                };
                (name(*server), shown)
            });
        find_outdated_state_evidence(&known, &reached.collect()).is_some()
    }

    /// `backend/etcd/cluster/strangers.rs`: whether the name of this server stays in the views. `known` are the servers of state and plan.
    pub(crate) fn keeps_hosts_file_entry(&self, server: Server, known: &Servers) -> bool {
        if self.k3s || known.contains(&server) {
            return false;
        }
        let list = self
            .survey(known, Server::MAX)
            .map(|survey| survey.to_member_list(known));
        keeps_hosts_file_entry(&name(server), list.as_ref())
    }
}
