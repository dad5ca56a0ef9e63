//! Whether a cluster was bootstrapped, for the blocks of both etcd and k3s. A cluster's state may be older than its
//! bootstrap, since its create ends before its members start.

use crate::config::distribution_wording::Distribution;
use crate::config::field::Field;
use crate::config::model::bootstrap_phase::{
    PHASE_BOOTSTRAPPED, PHASE_NEEDS_NEW_PERMITS, PHASE_PERMITS_ISSUED, set_phase,
};
use crate::config::schema::cluster::CLUSTER;
use crate::config::token_attribute::TokenAttribute;
use crate::config::warnings;
use crate::core::membership::bootstrap::phase::RefreshedBootstrapState;
use crate::core::reconcile::cluster::ReconcileClusterOutcome;
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// Writes the bootstrap phase that a refresh found into the state, and records it in the session for the plan. Returns
/// a warning if all data is lost.
pub fn record_refreshed_bootstrap_phase(
    session: &ClusterSession,
    distribution: Distribution,
    state: &mut Value,
    bootstrap: RefreshedBootstrapState,
) -> Diagnostics {
    set_phase(state, bootstrap.phase);
    if let Some(bootstrapped) = bootstrap.is_bootstrapped {
        session.cluster_observations.record_bootstrapped(bootstrapped);
    }
    session.cluster_observations.record_all_data_lost(bootstrap.all_data_is_lost);
    let cluster_name = state.known(CLUSTER.name()).unwrap_or_default();
    let warning = bootstrap.all_data_is_lost.then(|| warnings::cluster_lost(distribution, cluster_name));
    warning.into_iter().collect()
}

/// Writes the bootstrap phase after a create or update into the state. A phase that the plan knew stays, unless the
/// servers need new permits.
pub fn set_applied_bootstrap_phase<S>(state: &mut Value, outcome: &ReconcileClusterOutcome<S>) {
    if outcome.needs_new_bootstrap_permits {
        state.set(CLUSTER.founding(), PHASE_NEEDS_NEW_PERMITS);
    } else if state.get(CLUSTER.founding()).is_unknown() {
        let phase = if outcome.is_bootstrapped { PHASE_BOOTSTRAPPED } else { PHASE_PERMITS_ISSUED };
        state.set(CLUSTER.founding(), phase);
    }
}

/// Whether this run's refresh found no data of the cluster on any server. A new cluster may then take its place.
pub fn refresh_found_all_data_lost(
    connections: &Connections,
    cluster: &Value,
    id_field: Field<TokenAttribute>,
) -> bool {
    let session = cluster.known(id_field).map(|token| connections.cluster_session(token));
    session.is_some_and(|session| session.cluster_observations.bootstrapped_cluster_lost_all_data())
}

/// Returns whether the cluster of a state was bootstrapped, according to the state or to this run's observations of its
/// servers. `None` if unknown. `id_field` is the attribute with the cluster's token or ID.
pub fn bootstrapped_per_state_or_refresh(
    connections: &Connections,
    prior: &Value,
    id_field: Field<TokenAttribute>,
) -> Option<bool> {
    bootstrapped_per_state(prior)
        .or_else(|| connections.cluster_session(prior.known(id_field)?).cluster_observations.is_bootstrapped())
}

/// Returns whether the cluster was bootstrapped, or `None` if the state alone does not settle that. A null state means
/// that it was not.
pub fn bootstrapped_per_state(prior: &Value) -> Option<bool> {
    if prior.is_null() {
        return Some(false);
    }
    is_bootstrapped_in_state(prior).then_some(true)
}

/// Whether the state records the cluster as bootstrapped. If not, the cluster may still have been bootstrapped after
/// the state was written.
pub fn is_bootstrapped_in_state(state: &Value) -> bool {
    state.known(CLUSTER.founding()) == Some(PHASE_BOOTSTRAPPED)
}

/// Returns the prior state with its bootstrap phase updated to what is known. A cluster that may have been bootstrapped
/// counts as bootstrapped.
pub fn with_known_bootstrap_phase(prior: &Value, bootstrapped: Option<bool>) -> Value {
    let mut state = prior.clone();
    if !prior.is_null() && bootstrapped != Some(false) {
        state.set(CLUSTER.founding(), PHASE_BOOTSTRAPPED);
    }
    state
}
