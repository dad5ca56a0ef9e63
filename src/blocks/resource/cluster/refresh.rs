//! Reads a cluster back from its servers.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterResource, ca_rotation_progress, planned_attributes, preflight_measurements, unfinished_rollback};
use crate::backend::etcd::cluster::observation::ServerObservation;
use crate::backend::etcd::cluster::refresh::observe_for_refresh;
use crate::backend::etcd::cluster::server_scripts::bootstrap_decision_input;
use crate::backend::etcd::cluster::{OBSERVE_CONNECT_TIMEOUT, unknown_hosts_entries};
use crate::blocks::ownership::bootstrap_status::record_refreshed_bootstrap_phase;
use crate::blocks::ownership::machine_replacement::{self, ServerContentsAtRefresh};
use crate::config::distribution_wording::Distribution;
use crate::config::model::bootstrap_phase::phase_from_state;
use crate::config::model::cluster::{self as model, ClusterModel};
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::schema::cluster::{CLUSTER, MEMBER_ADDRESSES};
use crate::core::topology::Topology;
use crate::etcd::layout::unit_name;
use crate::fleet::members::absent_members::{AbsentMembers, observe_absent_members};
use crate::fleet::members::borrow_certificate::{client_with_borrowed_certificate, note_revoked_certificates};
use crate::fleet::members::pre_adoption_service;
use crate::fleet::servers::parallel::ResultsByServer;
use crate::fleet::servers::unreachable::{self, UnobservedServer};
use crate::fleet::ssh_links;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::{Value, from_value};

impl ClusterResource {
    /// Queries the cluster in `state`, and returns the members that are down or unreachable.
    pub(super) async fn query_members_down(&self, state: &Value) -> AbsentMembers {
        let topology = model::topology(state, &Path::root(), &mut Diagnostics::new());
        let (Ok(cluster), Some(topology)) = (from_value::<ClusterModel>(&state.unknown_as_null()), topology) else {
            return AbsentMembers::default();
        };
        let etcd_client =
            client_with_borrowed_certificate(&self.connections, &cluster, &topology, OBSERVE_CONNECT_TIMEOUT)
                .await
                .ok();
        let unit = unit_name(topology.cluster_name());
        observe_absent_members(etcd_client.as_ref(), &self.connections, &cluster, &unit).await
    }

    /// Whether the previous service of an imported cluster may still run a member. Such a member's data is not in the
    /// provider's directories.
    async fn has_member_awaiting_adoption(
        &self,
        cluster: &ClusterModel,
        state: &Value,
        adopted_servers: &BTreeSet<String>,
    ) -> bool {
        let Some(service) = state.known(CLUSTER.adopted_from()) else {
            return false;
        };
        let may_have_member = |(name, server)| async move {
            let Ok(host) = self.connections.connect(server, OBSERVE_CONNECT_TIMEOUT).await else {
                return true;
            };
            let observation =
                pre_adoption_service::observe_pre_adoption_service(&host, &cluster.name, service, None).await;
            match observation {
                Ok(observation) => {
                    observation.may_have_data_awaiting_adoption(adopted_servers.contains::<String>(name))
                }
                Err(_) => true,
            }
        };
        let answers = futures::future::join_all(cluster.servers.iter().map(may_have_member)).await;
        answers.contains(&true)
    }

    /// Observes all servers, and returns the state with the peer addresses that each server really has, the bootstrap
    /// phase and the progress of a CA rotation.
    pub(super) async fn refresh(
        &self,
        cluster: &ClusterModel,
        topology: &Topology,
        mut state: Value,
        private: &mut ClusterPrivateState,
    ) -> (Value, Diagnostics) {
        if !private.servers_removed_by_updates.is_empty() {
            self.connections.cluster_session(cluster.token()).cluster_observations.record_member_was_removed();
        }
        note_revoked_certificates(&self.connections, &state);
        let observations = self.observe_servers(cluster, topology, &state).await;
        let mut members = state.known(CLUSTER.members()).cloned().unwrap_or_default();
        let unwritten_servers = &private.servers_with_unwritten_peer_addresses;
        let mut diagnostics = match self.refresh_peers(cluster, &observations, unwritten_servers, &mut members) {
            Ok(warnings) => warnings,
            Err(error) => return (state, error.into()),
        };

        set_derived_attributes(&mut state, topology, members);
        preflight_measurements::record_round_trips_and_leader_preference(&self.connections, &state);
        record_finished_adoptions(cluster, &observations, private);

        let data_warnings = self.record_member_data(cluster, &observations, private, &mut state).await;
        let reached_servers: Vec<&ServerObservation> = observations.values().flatten().collect();
        super::certificate_revocation::refresh_revoked_certificates(&mut state, private, &reached_servers);
        note_revoked_certificates(&self.connections, &state);
        if !unfinished_rollback::detect(&self.connections, cluster.token(), &reached_servers) {
            diagnostics.append(data_warnings);
        }

        diagnostics.extend(
            ca_rotation_progress::advance_ca_rotation_if_step_done(&self.connections, cluster, &mut state).await,
        );
        (state, diagnostics)
    }

    /// Observes all servers. Entries of their hosts files that may belong to members outside the state are left out.
    async fn observe_servers(
        &self,
        cluster: &ClusterModel,
        topology: &Topology,
        state: &Value,
    ) -> ResultsByServer<ServerObservation> {
        let cluster_with_cas: Option<ClusterModel> = from_value(&state.unknown_as_null()).ok();
        let cluster = cluster_with_cas.as_ref().unwrap_or(cluster);
        let mut observations = observe_for_refresh(&self.connections, cluster, topology, phase_from_state(state)).await;

        let host_names = observations
            .values()
            .flatten()
            .flat_map(|observation| observation.peer_addresses_in_hosts_file.keys().cloned())
            .collect();
        let possible_members =
            unknown_hosts_entries::host_names_of_possible_members(&self.connections, cluster, topology, host_names)
                .await;
        for observation in observations.values_mut().flatten() {
            observation.peer_addresses_in_hosts_file.retain(|name, _| !possible_members.contains(name));
        }
        observations
    }

    /// Sets `peers` of each of `members` to what its server has, and returns the diagnostics about single servers.
    /// Fails if no server was reached. An empty `peers` makes the next plan show an update.
    fn refresh_peers(
        &self,
        cluster: &ClusterModel,
        observations: &ResultsByServer<ServerObservation>,
        unwritten_servers: &BTreeSet<String>,
        members: &mut BTreeMap<String, Value>,
    ) -> Result<Diagnostics, Diagnostic> {
        let mut set_peers = |name: &str, peers: String| {
            if let Some(member) = members.get_mut(name) {
                member.set(MEMBER_ADDRESSES.peers(), peers);
            }
        };
        let mut diagnostics = Diagnostics::new();
        let mut errors = BTreeMap::new();
        for (name, result) in observations {
            match result {
                Ok(observation) => {
                    let link_warnings = ssh_links::stopped_link_and_key_rotation_warnings(
                        name,
                        &observation.stopped_link_and_dns_units,
                        observation.ssh_link_keys_need_rotation,
                    );
                    let peers = planned_attributes::format_peer_addresses(&observation.peer_addresses_in_hosts_file);
                    set_peers(name, if link_warnings.is_empty() { peers } else { String::new() });
                    diagnostics.extend(link_warnings);
                }
                Err(error) => {
                    let consequence = if unwritten_servers.contains(name) {
                        set_peers(name, String::new());
                        "The server does not have the current peer addresses yet."
                    } else {
                        "Keeping the last known state."
                    };
                    let server = UnobservedServer {
                        connections: &self.connections,
                        name,
                        server: cluster.servers.get(name),
                        missing_information_sentence: consequence.to_owned(),
                    };
                    diagnostics.append(server.report_and_record_error(error, &mut errors));
                }
            }
        }

        match unreachable::refuse_if_all_unreachable(&self.connections, &cluster.name, &cluster.servers, &errors) {
            Some(refusal) => Err(refusal),
            None => Ok(diagnostics),
        }
    }

    /// Writes the bootstrap phase into the state, and records for the plan what each server has of the cluster. Returns
    /// the warnings about lost data.
    async fn record_member_data(
        &self,
        cluster: &ClusterModel,
        observations: &ResultsByServer<ServerObservation>,
        private: &ClusterPrivateState,
        state: &mut Value,
    ) -> Diagnostics {
        let mut bootstrap = phase_from_state(state).refresh_from_etcd_servers(
            cluster.token(),
            &cluster.initial_member_servers(),
            &bootstrap_decision_input(observations),
        );
        let awaits_adoption = bootstrap.all_data_is_lost
            && self.has_member_awaiting_adoption(cluster, state, &private.servers_done_with_adoption).await;
        bootstrap.all_data_is_lost &= !awaits_adoption;
        let session = self.connections.cluster_session(cluster.token());
        let mut warnings = record_refreshed_bootstrap_phase(&session, Distribution::Etcd, state, bootstrap);

        let tokens_and_cas = observations
            .iter()
            .filter_map(|(name, result)| Some((name.clone(), result.as_ref().ok()?.token_and_cas())))
            .collect();
        session.cluster_observations.record_tokens_and_cas(tokens_and_cas);

        let lacks_data = |server: &ServerObservation| server.cluster_files.member_data_dir.is_none();
        let all_lack_data = observations.values().all(|result| result.as_ref().is_ok_and(lacks_data));
        session.cluster_observations.record_no_server_has_data(all_lack_data && !awaits_adoption);

        let contents = observations.iter().map(|(name, result)| (name.as_str(), server_contents(result.as_ref().ok())));
        let unwritten_servers = &private.servers_with_unwritten_peer_addresses;
        let new_machine_warnings =
            machine_replacement::record_unavailable_servers(&session, state, unwritten_servers, contents);
        if !awaits_adoption {
            warnings.append(new_machine_warnings);
        }
        warnings
    }
}

/// Derives the attributes that follow from the topology again. Of the refreshed `members`, only `addresses` is derived.
fn set_derived_attributes(state: &mut Value, topology: &Topology, mut members: BTreeMap<String, Value>) {
    planned_attributes::set_topology_attributes(state, Some(topology));
    for (name, member) in &mut members {
        let addresses = state.get(CLUSTER.members()).entry(name).get(MEMBER_ADDRESSES.addresses());
        member.set(MEMBER_ADDRESSES.addresses(), addresses.clone());
    }
    state.set(CLUSTER.members(), members);
    preflight_measurements::set_majority_round_trips(state, topology);
}

fn record_finished_adoptions(
    cluster: &ClusterModel,
    observations: &ResultsByServer<ServerObservation>,
    private: &mut ClusterPrivateState,
) {
    if cluster.adopted_from.is_none() {
        return;
    }
    for (name, result) in observations {
        if let Ok(observation) = result
            && !observation.adoption_is_unfinished
            && observation.cluster_files.cluster_token.as_deref() == Some(cluster.token())
        {
            private.servers_done_with_adoption.insert(name.clone());
        }
    }
}

fn server_contents(observation: Option<&ServerObservation>) -> ServerContentsAtRefresh {
    let Some(observation) = observation else {
        return ServerContentsAtRefresh::Unreachable;
    };
    let files = &observation.cluster_files;
    if files.member_data_dir.is_some() {
        ServerContentsAtRefresh::MemberData
    } else if files.cluster_token.is_some() || !observation.peer_addresses_in_hosts_file.is_empty() {
        ServerContentsAtRefresh::ClusterFilesWithoutData
    } else {
        ServerContentsAtRefresh::NoClusterFiles
    }
}
