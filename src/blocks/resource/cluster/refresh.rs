//! Reads a cluster back from its servers.

use super::*;
use crate::backend::etcd::cluster::observation::ServerObservation;
use crate::backend::etcd::cluster::unknown_hosts_entries;
use crate::etcd::layout::unit_name;
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::member_states::{DownMember, observe_member_states};
use crate::fleet::members::pre_adoption_service;
use crate::fleet::servers::connections::ConnectMode;

impl ClusterResource {
    /// Queries the cluster in `state`, and returns the members that are down.
    pub(super) async fn query_members_down(&self, state: &Value) -> Vec<DownMember> {
        let topology = model::topology(state, &Path::root(), &mut Diagnostics::new());
        let (Ok(cluster), Some(topology)) = (from_value::<ClusterModel>(&state.unknown_as_null()), topology) else {
            return Vec::new();
        };
        let etcd_client =
            client_with_borrowed_certificate(&self.connections, &cluster, &topology, OBSERVE_CONNECT_TIMEOUT)
                .await
                .ok();
        let unit = unit_name(topology.cluster_name());
        observe_member_states(etcd_client.as_ref(), &self.connections, &cluster, &unit)
            .await
            .down_members
    }

    /// Whether the previous service of an imported cluster may still run a member. Such a member's data is not in the
    /// provider's directories.
    async fn has_member_awaiting_adoption(
        &self,
        cluster: &ClusterModel,
        state: &Value,
        adopted: &BTreeSet<String>,
    ) -> bool {
        let Some(service) = state.known(CLUSTER.adopted_from()) else {
            return false;
        };
        let has_no_member = |(name, server)| async move {
            let Ok(host) = self
                .connections
                .connect(server, OBSERVE_CONNECT_TIMEOUT, ConnectMode::FailFast)
                .await
            else {
                return false;
            };
            let observation =
                pre_adoption_service::observe_pre_adoption_service(&host, &cluster.name, service, None).await;
            observation
                .is_ok_and(|observation| !observation.may_have_data_awaiting_adoption(adopted.contains::<String>(name)))
        };
        let responses = futures::future::join_all(cluster.servers.iter().map(has_no_member)).await;
        responses.contains(&false)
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
        let unwritten = &private.servers_with_unwritten_peer_addresses;
        let with_cas: Option<ClusterModel> = from_value(&state.unknown_as_null()).ok();
        let asked = with_cas.as_ref().unwrap_or(cluster);
        let mut observed = observe_for_refresh(&self.connections, asked, topology, phase_from_state(&state)).await;
        let names = observed
            .values()
            .flatten()
            .flat_map(|observed| observed.peer_addresses_in_hosts_file.keys().cloned())
            .collect();
        let kept =
            unknown_hosts_entries::host_names_of_possible_members(&self.connections, asked, topology, names).await;
        for seen in observed.values_mut().flatten() {
            seen.peer_addresses_in_hosts_file.retain(|name, _| !kept.contains(name));
        }
        let mut diagnostics = Diagnostics::new();
        let mut unreachable = BTreeMap::new();
        let mut members = state.known(CLUSTER.members()).cloned().unwrap_or_default();
        for (name, outcome) in &observed {
            match outcome {
                Ok(observation) => {
                    let mut peers =
                        planned_attributes::format_peer_addresses(&observation.peer_addresses_in_hosts_file);
                    for warning in ssh_links::stopped_link_and_key_rotation_warnings(
                        name,
                        &observation.stopped_link_and_dns_units,
                        observation.ssh_link_keys_need_rotation,
                    ) {
                        diagnostics.push(warning);
                        peers.clear();
                    }
                    if let Some(member) = members.get_mut(name) {
                        member.set(MEMBER_ADDRESSES.peers(), peers);
                    }
                }
                Err(error) => {
                    let taken = if unwritten.contains(name) {
                        // Nothing else would make the next plan show that this server is still to be written to.
                        if let Some(member) = members.get_mut(name) {
                            member.set(MEMBER_ADDRESSES.peers(), "");
                        }
                        "The server does not have the current peer addresses yet."
                    } else {
                        "Keeping the last known state."
                    };
                    let unseen = UnobservedServer {
                        connections: &self.connections,
                        name,
                        server: cluster.servers.get(name),
                        missing_information_sentence: taken.to_owned(),
                    };
                    diagnostics.append(unseen.report_and_record_error(error, &mut unreachable));
                }
            }
        }
        if let Some(error) =
            unreachable::refuse_if_all_unreachable(&self.connections, &cluster.name, &cluster.servers, &unreachable)
        {
            return (state, error.into());
        }
        let desired = planned_attributes::members_attribute(topology);
        for (name, member) in &mut members {
            member.set(
                MEMBER_ADDRESSES.addresses(),
                desired.entry(name).get(MEMBER_ADDRESSES.addresses()).clone(),
            );
        }
        state.set(CLUSTER.members(), members);
        endpoints::set_endpoint_attributes(&mut state, Some(topology));
        preflight_measurements::set_majority_round_trips(&mut state, topology);
        state.set(
            CLUSTER.failure_domains(),
            failure_domains::failure_domains_value(topology),
        );
        state.set(CLUSTER.links(), ssh_links::links_attribute_value(topology));
        preflight_measurements::record_round_trips_and_leader_preference(&self.connections, &state);
        let has_own_member = observed.iter().filter(|(_, observed)| {
            let is_own = |observed: &ServerObservation| {
                !observed.adoption_is_unfinished
                    && observed.cluster_files.cluster_token.as_deref() == Some(cluster.token())
            };
            cluster.adopted_from.is_some() && observed.as_ref().is_ok_and(is_own)
        });
        private
            .servers_done_with_adoption
            .extend(has_own_member.map(|(name, _)| name.clone()));
        let mut refreshed = phase_from_state(&state).refresh_from_etcd_servers(
            cluster.token(),
            &cluster.initial_member_servers(),
            &bootstrap_decision_input(&observed),
        );
        let awaits_adoption = refreshed.all_data_is_lost
            && self
                .has_member_awaiting_adoption(cluster, &state, &private.servers_done_with_adoption)
                .await;
        refreshed.all_data_is_lost &= !awaits_adoption;
        let session = self.connections.cluster_session(cluster.token());
        let mut data_warnings = record_refreshed_bootstrap_phase(&session, Distribution::Etcd, &mut state, refreshed);
        let shown = observed
            .iter()
            .filter_map(|(name, observed)| Some((name.clone(), observed.as_ref().ok()?.token_and_cas())));
        session.cluster_observations.record_tokens_and_cas(shown.collect());
        session.cluster_observations.record_no_server_has_data(
            !awaits_adoption
                && observed.values().all(|observed| {
                    observed
                        .as_ref()
                        .is_ok_and(|observed| observed.cluster_files.member_data_dir.is_none())
                }),
        );
        let machines = observed.iter().map(|(name, observed)| {
            let holds = observed
                .as_ref()
                .map_or(ServerContentsAtRefresh::Unreachable, |observed| {
                    match &observed.cluster_files {
                        holding if holding.member_data_dir.is_some() => ServerContentsAtRefresh::MemberData,
                        holding
                            if holding.cluster_token.is_some() || !observed.peer_addresses_in_hosts_file.is_empty() =>
                        {
                            ServerContentsAtRefresh::ClusterFilesWithoutData
                        }
                        _ => ServerContentsAtRefresh::NoClusterFiles,
                    }
                });
            (name.as_str(), holds)
        });
        let of_new_machines = machine_replacement::record_unavailable_servers(&session, &state, unwritten, machines);
        if !awaits_adoption {
            data_warnings.append(of_new_machines);
        }
        let reached: Vec<&ServerObservation> = observed.values().flatten().collect();
        if !super::unfinished_rollback::detect(&self.connections, cluster.token(), &reached) {
            diagnostics.append(data_warnings);
        }
        ca_rotation_progress::advance_ca_rotation_if_step_done(&self.connections, cluster, &mut state).await;
        (state, diagnostics)
    }
}
