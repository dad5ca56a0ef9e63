//! Simulated inconsistencies: members whose data differs, and a Terraform state that is older than its cluster.

use super::super::cluster_history::voters;
use super::super::machine::{ServerId, ServerSet};
use super::super::provider_process::server_name;
use super::{MemberSurvey, Simulation};
use crate::membership::data::consistency::{
    ClusterUnderDataComparison, DataDivergence, KeyValueHash, VoterDataSample, find_divergence,
};
use crate::membership::terraform::outdated_state::{
    ServerTokenAndCas, TokensAndCasInStateOrConfig, find_outdated_state_evidence, keeps_unknown_servers_hosts_entry,
};
use crate::reconcile::simulation::numbered_token;

impl Simulation {
    /// Whether the cluster's leader has corrupt data. A joining member inherits the corruption, because it gets the
    /// leader's database.
    pub(super) fn is_leader_data_corrupt(&self, cluster_index: usize) -> bool {
        let leader = self.cluster_histories[cluster_index].leader;
        self.running_members(cluster_index).any(|(_, _, data)| Some(data.member_id) == leader && data.has_corrupt_value)
    }

    /// Returns the servers of the active cluster's voters that have corrupt data, and the total number of voters.
    pub(crate) fn corrupt_voters_and_total(&self) -> (ServerSet, usize) {
        let active_clusters = self.cluster_histories.iter().filter(|history| history.is_active());
        let voter_servers: Vec<ServerId> =
            active_clusters.flat_map(|history| voters(history.member_list())).map(|(_, entry)| entry.server).collect();
        let is_damaged = |server: &&ServerId| self.machines[**server].data.is_some_and(|data| data.has_corrupt_value);
        (voter_servers.iter().filter(is_damaged).copied().collect(), voter_servers.len())
    }

    /// Compares the data hashes of the responding voters, like `fleet/members/data_comparison.rs`. Returns how the data
    /// diverges, or `None` if it agrees.
    pub(crate) fn find_voter_data_divergence(&self, survey: &MemberSurvey) -> Option<DataDivergence> {
        let healthy_voters = voters(&survey.member_list).filter(|(id, _)| survey.healthy_members.contains_key(id));
        let samples = healthy_voters.map(|(id, entry)| VoterDataSample {
            member_id: id.into(),
            server: server_name(entry.server),
            stale_read_revision: None,
            hash: self.machines[entry.server].data_if_running().map(|data| KeyValueHash {
                etcd_version: survey.healthy_members[&id].to_string(),
                compact_revision: 0,
                value: data.has_corrupt_value.into(),
            }),
        });
        let cluster = ClusterUnderDataComparison {
            voter_count: voters(&survey.member_list).count(),
            ..ClusterUnderDataComparison::default()
        };
        find_divergence(cluster, &samples.collect::<Vec<_>>())
    }

    /// Whether the servers' tokens or CAs show that a Terraform state with this token and CA is outdated. It simulates
    /// `blocks/resource/cluster/outdated_state.rs`.
    pub(crate) fn servers_show_state_is_outdated(&self, token: u32, ca: u32, servers: &ServerSet) -> bool {
        let expected =
            TokensAndCasInStateOrConfig { tokens: [numbered_token(token)].into(), cas: [ca.to_string()].into() };
        let reachable = servers.iter().filter(|server| self.machines[**server].is_up).map(|server| {
            let machine = &self.machines[*server];
            let trusted_cas = || machine.installed_settings.iter().map(|_| machine.ca_generation.to_string()).collect();
            let token_and_cas = ServerTokenAndCas {
                token: machine.token.map(numbered_token),
                trusted_peer_and_client_cas: [trusted_cas(), trusted_cas()],
            };
            (server_name(*server), token_and_cas)
        });
        find_outdated_state_evidence(&expected, &reachable.collect()).is_some()
    }

    /// Whether the views keep the name of `server` although it is not among `known_servers`, the servers of the state
    /// and the plan. It simulates `backend/etcd/cluster/unknown_hosts_entries.rs`.
    pub(crate) fn keeps_unknown_servers_hosts_entry(&self, server: ServerId, known_servers: &ServerSet) -> bool {
        if self.is_k3s || known_servers.contains(&server) {
            return false;
        }
        let list = self.survey_members(known_servers, ServerId::MAX).map(|survey| survey.to_member_list(known_servers));
        keeps_unknown_servers_hosts_entry(&server_name(server), list.as_ref())
    }
}
