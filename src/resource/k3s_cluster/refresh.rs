//! The refresh of a k3s cluster.

use std::collections::{BTreeMap, BTreeSet};

use super::{FOUNDED, K3sClusterResource, PREPARED, READ, STRANDED, decoded, rules};
use crate::membership::k3s::{is_stranded, known};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;
use crate::shared::k3s::observe;
use crate::shared::linking;
use crate::shared::schema::k3s::K3S_CLUSTER;
use crate::shared::servers::blind::{self, Unseen};
use crate::shared::servers::each::on_each;

impl K3sClusterResource {
    pub(super) async fn refresh(&self, mut state: Value, unwritten: &BTreeSet<String>) -> (Value, Diagnostics) {
        let mut diagnostics = Diagnostics::new();
        let assigned = state.get(K3S_CLUSTER.addresses()).clone();
        let Some(decoded) = decoded(&state, &assigned, &mut diagnostics) else {
            return (state, diagnostics);
        };
        let (cluster, decoded) = (&decoded.cluster, &decoded);
        let observed = on_each(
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
                    let drift = linking::drift(name, &seen.stopped, seen.keys_due);
                    // Without rules in the state, the plan has an update.
                    let active = seen.rules.as_deref().filter(|_| drift.is_empty()).unwrap_or_default();
                    diagnostics.append(drift.into_iter().collect());
                    rules.insert(name.clone(), rules::digest(active).into());
                }
                Ok(_) => {}
                Err(error) => {
                    if unwritten.contains(name) {
                        rules.insert(name.clone(), "".into());
                    }
                    let what = "Keeping the last known state.".to_owned();
                    let unseen = Unseen {
                        connections: &self.connections,
                        name,
                        server: cluster.servers.get(name),
                        what,
                    };
                    diagnostics.append(unseen.note(error, &mut unreached));
                }
            }
        }
        if let Some(error) = blind::refuse(&self.connections, &cluster.name, &cluster.servers, &unreached) {
            return (state, error.into());
        }
        state.set(K3S_CLUSTER.rules(), rules);
        state.set(K3S_CLUSTER.links(), linking::value(&decoded.topology));
        let servers = observe::seen(&observed);
        let founded = known(&servers);
        if let Some(founded) = founded {
            self.connections.session(cluster.id()).saw_founded(founded);
        }
        if founded == Some(true) {
            // The first refresh after a create finds nothing changed.
            if state.known(K3S_CLUSTER.founding()) != Some(PREPARED) {
                state.set(K3S_CLUSTER.founding(), FOUNDED);
            }
        } else if state.known(K3S_CLUSTER.founding()) != Some(FOUNDED) && is_stranded(&servers) {
            state.set(K3S_CLUSTER.founding(), STRANDED);
        }
        (state, diagnostics)
    }
}
