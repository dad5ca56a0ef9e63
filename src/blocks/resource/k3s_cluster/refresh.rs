//! The refresh of a k3s cluster.

use crate::fleet::servers::connections::ConnectMode;
use std::collections::{BTreeMap, BTreeSet};

use super::warnings::Warning;
use super::{K3sClusterResource, OBSERVE_CONNECT_TIMEOUT, decode_cluster, nft_rule_digests};
use crate::backend::k3s::observe;
use crate::blocks::ownership::bootstrap_status::record_refreshed_bootstrap_phase;
use crate::blocks::ownership::machine_replacement::{self, ServerContentsAtRefresh};
use crate::config::distribution_wording::Distribution;
use crate::config::model::bootstrap_phase::phase_from_state;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::membership::k3s::DatastoreState;
use crate::etcd::reconnect;
use crate::fleet::members::warnings::MemberWarning;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::fleet::servers::unreachable::{self, UnobservedServer};
use crate::fleet::ssh_links;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

impl K3sClusterResource {
    pub(super) async fn refresh(&self, mut state: Value, unwritten: &BTreeSet<String>) -> (Value, Diagnostics) {
        let mut diagnostics = Diagnostics::new();
        let assigned = state.get(K3S_CLUSTER.addresses()).clone();
        let Some(decoded) = decode_cluster(&state, &assigned, &mut diagnostics) else {
            return (state, diagnostics);
        };
        let cluster = &decoded.cluster;
        let decoded = &decoded;
        let observed = run_on_each_server(
            &self.connections,
            &cluster.servers,
            OBSERVE_CONNECT_TIMEOUT,
            ConnectMode::FailFast,
            |name, host| async move { decoded.observe_server_and_ssh_links(&host, name).await },
        )
        .await;
        let mut rules = state.known(K3S_CLUSTER.rules()).cloned().unwrap_or_default();
        let mut unreachable = BTreeMap::new();
        for (name, outcome) in &observed {
            match outcome {
                Ok(observed) if decoded.member_address_translation.is_some() => {
                    if let Some(address) = decoded
                        .virtual_member_address(name)
                        .filter(|_| observed.member_address_is_firewalled)
                    {
                        diagnostics.push(Warning::MemberAddressFirewalled { server: name, address }.into());
                    }
                    let mut drift = ssh_links::stopped_link_and_key_rotation_warnings(
                        name,
                        &observed.stopped_ssh_link_units,
                        observed.ssh_link_keys_need_rotation,
                    );
                    let service = decoded.desired_reconnect_service();
                    let server = name.as_str();
                    let unit = reconnect::unit_name(&service.unit_instance_name);
                    if service.drift(&observed.reconnect_service_state).is_some() {
                        drift.push(Warning::ReconnectServiceDrift { server: name, unit }.into());
                    } else if let Some(reconnect_service_failure) =
                        service.failure_that_apply_cannot_fix(&observed.reconnect_service_state)
                    {
                        let distribution = Distribution::K3s;
                        diagnostics.push(
                            MemberWarning::SilentConnectionsNotClosed {
                                server,
                                reconnect_unit_name: unit,
                                reconnect_service_failure,
                                distribution,
                            }
                            .into(),
                        );
                    }
                    // Without rules in the state, the plan has an update.
                    let active = observed
                        .active_nft_rules
                        .as_deref()
                        .filter(|_| drift.is_empty())
                        .unwrap_or_default();
                    diagnostics.extend(drift);
                    rules.insert(name.clone(), nft_rule_digests::short_rules_digest(active).into());
                }
                Ok(observed) => match (
                    &decoded.pod_address_translation,
                    &observed.nftables_problem,
                    &observed.active_nft_rules,
                ) {
                    (Some(_), Some(reason), _) => {
                        diagnostics.push(Warning::NoNftablesRulesForPods { server: name, reason }.into());
                        rules.insert(name.clone(), nft_rule_digests::NFTABLES_UNAVAILABLE_MARKER.into());
                    }
                    (None, _, None) => {}
                    (_, _, active) => {
                        rules.insert(
                            name.clone(),
                            nft_rule_digests::short_rules_digest(active.as_deref().unwrap_or_default()).into(),
                        );
                    }
                },
                Err(error) => {
                    if unwritten.contains(name) {
                        rules.insert(name.clone(), "".into());
                    }
                    let missing_information_sentence = "Keeping the last known state.".to_owned();
                    let unseen = UnobservedServer {
                        connections: &self.connections,
                        name,
                        server: cluster.servers.get(name),
                        missing_information_sentence,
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
        state.set(K3S_CLUSTER.rules(), rules);
        state.set(K3S_CLUSTER.links(), ssh_links::links_attribute_value(&decoded.topology));
        let mut refreshed =
            phase_from_state(&state).refresh_from_k3s_servers(cluster.id(), &observe::to_decision_input(&observed));
        // With a `datastore` no server has data.
        refreshed.all_data_is_lost &= decoded.member_address_translation.is_some();
        let session = self.connections.cluster_session(cluster.id());
        diagnostics.append(record_refreshed_bootstrap_phase(
            &session,
            Distribution::K3s,
            &mut state,
            refreshed,
        ));
        let machines = observed.iter().map(|(name, observed)| {
            let holds = observed
                .as_ref()
                .map_or(ServerContentsAtRefresh::Unreachable, |observed| {
                    match &observed.k3s_state {
                        holding if holding.datastore_state == DatastoreState::EtcdData => {
                            ServerContentsAtRefresh::MemberData
                        }
                        holding if holding.cluster_id.is_some() => ServerContentsAtRefresh::ClusterFilesWithoutData,
                        _ => ServerContentsAtRefresh::NoClusterFiles,
                    }
                });
            (name.as_str(), holds)
        });
        if decoded.member_address_translation.is_some() {
            diagnostics.append(machine_replacement::record_unavailable_servers(
                &session, &state, unwritten, machines,
            ));
        }
        (state, diagnostics)
    }
}
