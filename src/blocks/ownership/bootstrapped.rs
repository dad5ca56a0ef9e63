//! Whether a cluster was founded, as the blocks of etcd and of k3s have it in common. The state of a cluster may be from before: a create ends
//! before its members start.

use crate::config::distribution::Distribution;
use crate::config::model::bootstrap_phase::{BOOTSTRAPPED, set_phase};
use crate::config::schema::cluster::CLUSTER;
use crate::config::warnings::SharedWarning;
use crate::core::membership::bootstrap_phase::RefreshedBootstrapState;
use crate::core::reconcile::session::Session;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::field::Field;
use crate::plugin::value::Value;

/// Writes what a refresh concluded into the state, and keeps it for the plan.
pub fn record_refreshed_phase(
    session: &Session,
    distribution: Distribution,
    state: &mut Value,
    refreshed: RefreshedBootstrapState,
) -> Diagnostics {
    set_phase(state, refreshed.phase);
    if let Some(founded) = refreshed.is_bootstrapped {
        session.observations.record_bootstrapped(founded);
    }
    session.observations.record_all_data_lost(refreshed.all_data_is_lost);
    let cluster_name = state.known(CLUSTER.name()).unwrap_or_default();
    let warning = refreshed.all_data_is_lost.then(|| {
        Diagnostic::from(SharedWarning::ClusterDataLost {
            distribution,
            cluster_name,
        })
    });
    warning.into_iter().collect()
}

/// Whether this run's refresh found no data of the cluster on any server. A new cluster may then take its place.
pub fn is_all_data_lost(connections: &Connections, cluster: &Value, identity: Field<String>) -> bool {
    let session = cluster.known(identity).map(|token| connections.session(token));
    session.is_some_and(|session| session.observations.is_all_data_lost())
}

/// Whether the cluster of a state was founded, as far as this run has seen its servers. `identity` is the attribute that tells it from others.
pub fn observed_bootstrapped(connections: &Connections, prior: &Value, identity: Field<String>) -> Option<bool> {
    bootstrapped_per_state(prior).or_else(|| {
        connections
            .session(prior.known(identity)?)
            .observations
            .is_bootstrapped()
    })
}

/// The same, if the state alone settles it.
pub fn bootstrapped_per_state(prior: &Value) -> Option<bool> {
    if prior.is_null() {
        return Some(false);
    }
    is_bootstrapped_in_state(prior).then_some(true)
}

/// If this is false, the cluster may still have been founded after the state was written.
pub fn is_bootstrapped_in_state(state: &Value) -> bool {
    state.known(CLUSTER.founding()) == Some(BOOTSTRAPPED)
}

/// A state with what is known of its founding by now. A cluster that may have been founded counts as founded.
pub fn with_known_bootstrap_phase(prior: &Value, founded: Option<bool>) -> Value {
    let mut known = prior.clone();
    if !prior.is_null() && founded != Some(false) {
        known.set(CLUSTER.founding(), BOOTSTRAPPED);
    }
    known
}
