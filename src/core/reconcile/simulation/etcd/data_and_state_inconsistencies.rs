//! Simulated inconsistencies: members whose data differs, and a Terraform state that is older than its cluster.

use super::super::cluster_history::voters;
use super::super::machine::{ServerId, ServerSet};
use super::super::provider_process::server_name;
use super::{MemberSurvey, Simulation};
use crate::membership::data_consistency::{
    ClusterUnderDataComparison, DataDivergence, KeyValueHash, VoterDataSample, find_divergence,
};
use crate::membership::outdated_state::{
    ServerTokenAndCas, TokensAndCasInStateOrConfig, find_outdated_state_evidence, keeps_unknown_servers_hosts_entry,
};

impl Simulation {
    /// Whether the cluster's leader has corrupt data. A joining member inherits the corruption, because it gets the
    /// leader's database.
    pub(super) fn is_leader_data_corrupt(&self, history: usize) -> bool {
        let leader = self.cluster_histories[history].leader;
        self.running_members(history)
            .any(|(_, _, log)| Some(log.member_id) == leader && log.has_corrupt_value)
    }

    /// Returns the servers of the active cluster's voters that have corrupt data, and the total number of voters.
    pub(crate) fn corrupt_voters_and_total(&self) -> (ServerSet, usize) {
        let lives = self
            .cluster_histories
            .iter()
            .filter(|of| of.ever_had_leader && !of.is_lost_or_destroyed);
        let all: Vec<ServerId> = lives
            .flat_map(|of| voters(of.member_list()))
            .map(|(_, one)| one.server)
            .collect();
        let is_damaged = |server: &&ServerId| self.machines[**server].data.is_some_and(|log| log.has_corrupt_value);
        (all.iter().filter(is_damaged).copied().collect(), all.len())
    }

    /// Compares the data hashes of the responding voters, like `fleet/members/data_comparison.rs`. Returns how the data
    /// diverges, or `None` if it agrees.
    pub(crate) fn find_voter_data_divergence(&self, survey: &MemberSurvey) -> Option<DataDivergence> {
        let answering = voters(&survey.member_list).filter(|(id, _)| survey.healthy_members.contains_key(id));
        let readings = answering.map(|(id, one)| VoterDataSample {
            member_id: id.into(),
            server: server_name(one.server),
            stale_read_revision: None,
            hash: self.machines[one.server].data_if_running().map(|log| KeyValueHash {
                etcd_version: survey.healthy_members[&id].to_string(),
                compact_revision: 0,
                value: log.has_corrupt_value.into(),
            }),
        });
        let subject = ClusterUnderDataComparison {
            voter_count: voters(&survey.member_list).count(),
            ..ClusterUnderDataComparison::default()
        };
        find_divergence(subject, &readings.collect::<Vec<_>>())
    }

    /// Whether the servers' tokens or CAs show that a Terraform state with this token and CA is outdated. It simulates
    /// `blocks/resource/cluster/outdated_state.rs`.
    pub(crate) fn servers_show_state_is_outdated(&self, token: u32, ca: u32, servers: &ServerSet) -> bool {
        let known = TokensAndCasInStateOrConfig {
            tokens: [token.to_string()].into(),
            cas: [ca.to_string()].into(),
        };
        let reached = servers
            .iter()
            .filter(|server| self.machines[**server].is_up)
            .map(|server| {
                let machine = &self.machines[*server];
                let trusted = || {
                    machine
                        .installed_settings
                        .iter()
                        .map(|_| machine.ca_generation.to_string())
                        .collect()
                };
                let shown = ServerTokenAndCas {
                    token: machine.token.map(|token| token.to_string()),
                    trusted_peer_and_client_cas: [trusted(), trusted()],
                };
                (server_name(*server), shown)
            });
        find_outdated_state_evidence(&known, &reached.collect()).is_some()
    }

    /// Whether the views keep the name of `server` although it is not among `known`, the servers of the state and the
    /// plan. It simulates `backend/etcd/cluster/unknown_hosts_entries.rs`.
    pub(crate) fn keeps_unknown_servers_hosts_entry(&self, server: ServerId, known: &ServerSet) -> bool {
        if self.is_k3s || known.contains(&server) {
            return false;
        }
        let list = self
            .survey_members(known, ServerId::MAX)
            .map(|survey| survey.to_member_list(known));
        keeps_unknown_servers_hosts_entry(&server_name(server), list.as_ref())
    }
}
