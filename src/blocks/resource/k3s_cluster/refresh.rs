//! The refresh of a k3s cluster.

use std::collections::{BTreeMap, BTreeSet};

use super::warnings;
use super::{K3sClusterResource, OBSERVE_CONNECT_TIMEOUT, decode_cluster, lost_token, nft_rule_digests};
use crate::backend::k3s::cluster::DecodedK3sCluster;
use crate::backend::k3s::observe::{self, K3sServerObservation};
use crate::blocks::ownership::bootstrap_status::record_refreshed_bootstrap_phase;
use crate::blocks::ownership::machine_replacement::{self, ServerContentsAtRefresh};
use crate::config::distribution_wording::Distribution;
use crate::config::model::bootstrap_phase::phase_from_state;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::membership::k3s::DatastoreState;
use crate::etcd::reconnect;
use crate::fleet::members::warnings as member_warnings;
use crate::fleet::servers::parallel::{ResultsByServer, run_on_each_server};
use crate::fleet::servers::unreachable::{self, UnobservedServer};
use crate::fleet::ssh_links;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

impl K3sClusterResource {
    pub(super) async fn refresh(&self, mut state: Value, unwritten_servers: &BTreeSet<String>) -> (Value, Diagnostics) {
        let mut diagnostics = Diagnostics::new();
        let addresses = state.get(K3S_CLUSTER.addresses()).clone();
        let Some(decoded) = decode_cluster(&state, &addresses, &mut diagnostics) else {
            return (state, diagnostics);
        };

        let cluster = &decoded.cluster;
        let decoded = &decoded;
        let observations =
            run_on_each_server(&self.connections, &cluster.servers, OBSERVE_CONNECT_TIMEOUT, |name, host| async move {
                decoded.observe_server_and_ssh_links(&host, name).await
            })
            .await;

        let mut rules = state.known(K3S_CLUSTER.rules()).cloned().unwrap_or_default();
        let mut errors = BTreeMap::new();
        for (name, outcome) in &observations {
            match outcome {
                Ok(observation) => {
                    if decoded.opens_firewalld_until_apply(name, observation) {
                        diagnostics.push(crate::config::k3s::warnings::k3s_firewall_takes_effect(name));
                    }
                    let digest = match decoded.member_address_translation {
                        Some(_) => Some(member_rules_digest(decoded, name, observation, &mut diagnostics)),
                        None => pod_rules_digest(decoded, name, observation, &mut diagnostics),
                    };
                    if let Some(digest) = digest {
                        rules.insert(name.clone(), digest.into());
                    }
                }
                Err(error) => {
                    if unwritten_servers.contains(name) {
                        rules.insert(name.clone(), "".into());
                    }
                    let missing_information_sentence = "Keeping the last known state.".to_owned();
                    let server = UnobservedServer {
                        connections: &self.connections,
                        name,
                        server: cluster.servers.get(name),
                        missing_information_sentence,
                    };
                    diagnostics.append(server.report_and_record_error(error, &mut errors));
                }
            }
        }
        if let Some(error) =
            unreachable::refuse_if_all_unreachable(&self.connections, &cluster.name, &cluster.servers, &errors)
        {
            return (state, error.into());
        }

        state.set(K3S_CLUSTER.rules(), rules);
        state.set(K3S_CLUSTER.links(), ssh_links::links_attribute_value(&decoded.topology));
        diagnostics.append(self.record_member_data(decoded, &observations, unwritten_servers, &mut state));
        (state, diagnostics)
    }

    /// Writes the bootstrap phase into the state, and records for the plan which servers have no data. Returns the
    /// warnings about lost data.
    fn record_member_data(
        &self,
        decoded: &DecodedK3sCluster,
        observations: &ResultsByServer<K3sServerObservation>,
        unwritten_servers: &BTreeSet<String>,
        state: &mut Value,
    ) -> Diagnostics {
        let id = decoded.cluster.id();
        let has_embedded_etcd = decoded.member_address_translation.is_some();
        let mut bootstrap =
            phase_from_state(state).refresh_from_k3s_servers(id, &observe::to_decision_input(observations));
        // With a `datastore` no server has data.
        bootstrap.all_data_is_lost &= has_embedded_etcd;
        if bootstrap.all_data_is_lost {
            lost_token::record_lost_cluster(&self.connections, state);
        }

        let session = self.connections.cluster_session(id);
        let mut warnings = record_refreshed_bootstrap_phase(&session, Distribution::K3s, state, bootstrap);
        if has_embedded_etcd {
            let contents =
                observations.iter().map(|(name, result)| (name.as_str(), server_contents(result.as_ref().ok())));
            warnings.append(machine_replacement::record_unavailable_servers(
                &session,
                state,
                unwritten_servers,
                contents,
            ));
        }
        warnings
    }
}

/// A server's entry in `rules`, with embedded etcd. Adds the warnings about its firewall, links and reconnect service.
fn member_rules_digest(
    decoded: &DecodedK3sCluster,
    server: &str,
    observation: &K3sServerObservation,
    diagnostics: &mut Diagnostics,
) -> String {
    if observation.member_address_is_firewalled
        && let Some(address) = decoded.virtual_member_address(server)
    {
        diagnostics.push(warnings::k3s_address_blocked(server, address));
    }

    let mut drift_warnings = ssh_links::stopped_link_and_key_rotation_warnings(
        server,
        &observation.stopped_ssh_link_units,
        observation.ssh_link_keys_need_rotation,
    );
    let service = decoded.desired_reconnect_service();
    let unit = reconnect::unit_name(&service.unit_instance_name);
    if service.drift(&observation.reconnect_service_state).is_some() {
        drift_warnings.push(warnings::k3s_reconnect_drift(server, unit));
    } else if let Some(reconnect_service_failure) =
        service.failure_that_apply_cannot_fix(&observation.reconnect_service_state)
    {
        let distribution = Distribution::K3s;
        diagnostics.push(member_warnings::silent_connections_not_closed(
            server,
            unit,
            reconnect_service_failure,
            distribution,
        ));
    }

    if !drift_warnings.is_empty() {
        diagnostics.extend(drift_warnings);
        // Without rules in the state, the plan has an update.
        return String::new();
    }
    nft_rule_digests::short_rules_digest(observation.active_nft_rules.as_deref().unwrap_or_default())
}

/// A server's entry in `rules`, with a `datastore`. `None` if the server neither needs nor has rules.
fn pod_rules_digest(
    decoded: &DecodedK3sCluster,
    server: &str,
    observation: &K3sServerObservation,
    diagnostics: &mut Diagnostics,
) -> Option<String> {
    let active_rules = observation.active_nft_rules.as_deref();
    if decoded.pod_address_translation.is_none() {
        return active_rules.map(nft_rule_digests::short_rules_digest);
    }
    if let Some(reason) = &observation.nftables_problem {
        diagnostics.push(warnings::k3s_no_rules_for_pods(server, reason));
        return Some(nft_rule_digests::NFTABLES_UNAVAILABLE_MARKER.to_owned());
    }
    Some(nft_rule_digests::short_rules_digest(active_rules.unwrap_or_default()))
}

fn server_contents(observation: Option<&K3sServerObservation>) -> ServerContentsAtRefresh {
    match observation.map(|observation| &observation.k3s_state) {
        None => ServerContentsAtRefresh::Unreachable,
        Some(k3s) if k3s.datastore_state == DatastoreState::EtcdData => ServerContentsAtRefresh::MemberData,
        Some(k3s) if k3s.cluster_id.is_some() => ServerContentsAtRefresh::ClusterFilesWithoutData,
        Some(_) => ServerContentsAtRefresh::NoClusterFiles,
    }
}
