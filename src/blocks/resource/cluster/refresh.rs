//! Reads a cluster back from its servers.

use super::*;
use crate::backend::etcd::cluster::observation::ServerObservation;
use crate::backend::etcd::cluster::unknown_hosts_entries;
use crate::etcd::layout::unit_name;
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::foreign_service;
use crate::fleet::members::member_states::{DownMember, observe_member_states};

impl ClusterResource {
    /// Queries the cluster in `state`, and returns the members that are down.
    pub(super) async fn members_down(&self, state: &Value) -> Vec<DownMember> {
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
    async fn awaits_adoption(&self, cluster: &ClusterModel, state: &Value, adopted: &BTreeSet<String>) -> bool {
        let Some(service) = state.known(CLUSTER.adopted_from()) else {
            return false;
        };
        let has_no_member = |(name, server)| async move {
            let Ok(host) = self.connections.connect(server, OBSERVE_CONNECT_TIMEOUT, false).await else {
                return false;
            };
            let observation = foreign_service::observe_foreign_service(&host, &cluster.name, service, None).await;
            observation.is_ok_and(|observation| !observation.awaits_adoption(adopted.contains::<String>(name)))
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
        let unwritten = &private.unwritten_servers;
        let with_cas: Option<ClusterModel> = from_value(&state.unknown_as_null()).ok();
        let asked = with_cas.as_ref().unwrap_or(cluster);
        let mut observed = observe_for_refresh(&self.connections, asked, topology, phase_from_state(&state)).await;
        let names = observed
            .values()
            .flatten()
            .flat_map(|observed| observed.peer_addresses.keys().cloned())
            .collect();
        let kept = unknown_hosts_entries::host_names_to_keep(&self.connections, asked, topology, names).await;
        for seen in observed.values_mut().flatten() {
            seen.peer_addresses.retain(|name, _| !kept.contains(name));
        }
        let mut diagnostics = Diagnostics::new();
        let mut unreachable = BTreeMap::new();
        let mut members = state.known(CLUSTER.members()).cloned().unwrap_or_default();
        for (name, outcome) in &observed {
            match outcome {
                Ok(observation) => {
                    let mut peers = plan::format_peer_addresses(&observation.peer_addresses);
                    for warning in links::drift_warnings(
                        name,
                        &observation.stopped_connectivity_units,
                        observation.link_keys_need_rotation,
                    ) {
                        diagnostics.push(warning);
                        peers.clear();
                    }
                    if let Some(member) = members.get_mut(name) {
                        member.set(VIEW.peers(), peers);
                    }
                }
                Err(error) => {
                    let taken = if unwritten.contains(name) {
                        // Nothing else would make the next plan show that this server is still to be written to.
                        if let Some(member) = members.get_mut(name) {
                            member.set(VIEW.peers(), "");
                        }
                        "The server does not have the current peer addresses yet."
                    } else {
                        "Keeping the last known state."
                    };
                    let unseen = UnobservedServer {
                        connections: &self.connections,
                        name,
                        server: cluster.servers.get(name),
                        consequence: taken.to_owned(),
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
        let desired = plan::members_attribute(topology);
        for (name, member) in &mut members {
            member.set(VIEW.addresses(), desired.entry(name).get(VIEW.addresses()).clone());
        }
        state.set(CLUSTER.members(), members);
        endpoints::set_endpoint_attributes(&mut state, Some(topology));
        measurements::set_majority_round_trips(&mut state, topology);
        state.set(CLUSTER.failure_domains(), failure_domains::attribute_value(topology));
        state.set(CLUSTER.links(), links::links_attribute_value(topology));
        measurements::record_in_session(&self.connections, &state);
        let has_own_member = observed.iter().filter(|(_, observed)| {
            let is_own = |observed: &ServerObservation| {
                !observed.adoption_is_unfinished && observed.contents.cluster_token.as_deref() == Some(cluster.token())
            };
            cluster.adopted_from.is_some() && observed.as_ref().is_ok_and(is_own)
        });
        private
            .adopted_servers
            .extend(has_own_member.map(|(name, _)| name.clone()));
        let mut refreshed = phase_from_state(&state).refresh_etcd(
            cluster.token(),
            &cluster.initial_members(),
            &bootstrap_decision_input(&observed),
        );
        let awaits_adoption =
            refreshed.all_data_is_lost && self.awaits_adoption(cluster, &state, &private.adopted_servers).await;
        refreshed.all_data_is_lost &= !awaits_adoption;
        let session = self.connections.session(cluster.token());
        diagnostics.append(record_refreshed_phase(
            &session,
            Distribution::Etcd,
            &mut state,
            refreshed,
        ));
        let shown = observed
            .iter()
            .filter_map(|(name, observed)| Some((name.clone(), observed.as_ref().ok()?.token_and_cas())));
        session.observations.record_tokens_and_cas(shown.collect());
        session.observations.record_no_server_has_data(
            !awaits_adoption
                && observed.values().all(|observed| {
                    observed
                        .as_ref()
                        .is_ok_and(|observed| observed.contents.member_data_dir.is_none())
                }),
        );
        let machines = observed.iter().map(|(name, observed)| {
            let holds = observed
                .as_ref()
                .map_or(RefreshedContents::Unreachable, |observed| match &observed.contents {
                    holding if holding.member_data_dir.is_some() => RefreshedContents::MemberData,
                    holding if holding.cluster_token.is_some() || !observed.peer_addresses.is_empty() => {
                        RefreshedContents::FilesWithoutData
                    }
                    _ => RefreshedContents::NoClusterFiles,
                });
            (name.as_str(), holds)
        });
        let of_new_machines = machine_replacement::record_unavailable_servers(&session, &state, unwritten, machines);
        if !awaits_adoption {
            diagnostics.append(of_new_machines);
        }
        rotation_progress::advance_rotation(&self.connections, cluster, &mut state).await;
        (state, diagnostics)
    }
}
