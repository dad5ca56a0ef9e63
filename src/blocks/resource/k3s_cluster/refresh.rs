//! The refresh of a k3s cluster.

use std::collections::{BTreeMap, BTreeSet};

use super::warnings::Warning;
use super::{K3sClusterResource, READ, decoded, rules};
use crate::backend::k3s::observe;
use crate::blocks::ownership::bootstrapped::note_refresh;
use crate::blocks::ownership::replacing::{self, Holds};
use crate::config::distribution::Distribution;
use crate::config::model::bootstrap_phase::phase_from_state;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::membership::k3s::DatastoreState;
use crate::etcd::reconnect;
use crate::fleet::links;
use crate::fleet::members::warnings::MemberWarning;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::fleet::servers::unreachable::{self, UnobservedServer};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

impl K3sClusterResource {
    pub(super) async fn refresh(&self, mut state: Value, unwritten: &BTreeSet<String>) -> (Value, Diagnostics) {
        let mut diagnostics = Diagnostics::new();
        let assigned = state.get(K3S_CLUSTER.addresses()).clone();
        let Some(decoded) = decoded(&state, &assigned, &mut diagnostics) else {
            return (state, diagnostics);
        };
        let (cluster, decoded) = (&decoded.cluster, &decoded);
        let observed = run_on_each_server(
            &self.connections,
            &cluster.servers,
            READ,
            false,
            |name, host| async move { decoded.observe(&host, name).await },
        )
        .await;
        let mut rules = state.known(K3S_CLUSTER.rules()).cloned().unwrap_or_default();
        let mut unreached = BTreeMap::new();
        for (name, outcome) in &observed {
            match outcome {
                Ok(seen) if decoded.translation.is_some() => {
                    if let Some(address) = decoded.extra_address(name).filter(|_| seen.address_blocked) {
                        diagnostics.push(Warning::AddressBlocked { name, address }.into());
                    }
                    let mut drift = links::drift_warnings(name, &seen.stopped, seen.keys_due);
                    let (service, server) = (decoded.reconnect(), name.as_str());
                    let unit = reconnect::unit_name(&service.name);
                    if service.drift(&seen.reconnect).is_some() {
                        drift.push(Warning::ReconnectDrift { name, unit }.into());
                    } else if let Some(failure) = service.failure(&seen.reconnect) {
                        let distribution = Distribution::K3s;
                        diagnostics.push(
                            MemberWarning::SilentConnectionsNotClosed {
                                server,
                                unit,
                                failure,
                                distribution,
                            }
                            .into(),
                        );
                    }
                    // Without rules in the state, the plan has an update.
                    let active = seen.rules.as_deref().filter(|_| drift.is_empty()).unwrap_or_default();
                    diagnostics.extend(drift);
                    rules.insert(name.clone(), rules::digest(active).into());
                }
                Ok(seen) => match (&decoded.for_pods, &seen.no_nftables, &seen.rules) {
                    (Some(_), Some(why), _) => {
                        diagnostics.push(Warning::NoRulesForPods { name, why }.into());
                        rules.insert(name.clone(), rules::UNAVAILABLE.into());
                    }
                    (None, _, None) => {}
                    (_, _, active) => {
                        rules.insert(
                            name.clone(),
                            rules::digest(active.as_deref().unwrap_or_default()).into(),
                        );
                    }
                },
                Err(error) => {
                    if unwritten.contains(name) {
                        rules.insert(name.clone(), "".into());
                    }
                    let consequence = "Keeping the last known state.".to_owned();
                    let unseen = UnobservedServer {
                        connections: &self.connections,
                        name,
                        server: cluster.servers.get(name),
                        consequence,
                    };
                    diagnostics.append(unseen.report_and_record_error(error, &mut unreached));
                }
            }
        }
        if let Some(error) =
            unreachable::refuse_if_all_unreachable(&self.connections, &cluster.name, &cluster.servers, &unreached)
        {
            return (state, error.into());
        }
        state.set(K3S_CLUSTER.rules(), rules);
        state.set(K3S_CLUSTER.links(), links::links_attribute_value(&decoded.topology));
        let mut refreshed = phase_from_state(&state).refresh_k3s(cluster.id(), &observe::to_decision_input(&observed));
        // With a `datastore` no server has data.
        refreshed.all_data_is_lost &= decoded.translation.is_some();
        let session = self.connections.session(cluster.id());
        diagnostics.append(note_refresh(&session, Distribution::K3s, &mut state, refreshed));
        let machines = observed.iter().map(|(name, seen)| {
            let holds = seen.as_ref().map_or(Holds::Unknown, |seen| match &seen.holding {
                holding if holding.data == DatastoreState::EtcdData => Holds::Data,
                holding if holding.cluster_id.is_some() => Holds::Files,
                _ => Holds::Nothing,
            });
            (name.as_str(), holds)
        });
        if decoded.translation.is_some() {
            diagnostics.append(replacing::note_machines(&session, &state, unwritten, machines));
        }
        (state, diagnostics)
    }
}
