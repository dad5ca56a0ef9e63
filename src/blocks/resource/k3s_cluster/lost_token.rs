//! Refuses to replace a lost cluster by one with a random token: the snapshots open only with the token in the state.

use super::refusals;
use crate::blocks::ownership::rebootstrap_protection::{K3S_RESOURCE_TYPES, to_planned_cluster};
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

const RESOURCE_TYPE: &str = K3S_RESOURCE_TYPES.cluster_resource_type;

/// Records that the refresh has found no data. No plan could: that of a tainted cluster does not get its state.
pub(super) fn record_lost_cluster(connections: &Connections, state: &Value) {
    if let Some(id) = state.known(K3S_CLUSTER.id())
        && state.known(K3S_CLUSTER.token()).is_some()
    {
        connections.with_planned_clusters(RESOURCE_TYPE, |clusters| {
            clusters.record_lost_with_stored_token(id, to_planned_cluster(state));
        });
    }
}

pub(super) fn check_create(connections: &Connections, config: &Value) -> Option<Diagnostic> {
    if !config.get(K3S_CLUSTER.token()).is_null() || !config.get(K3S_CLUSTER.token_wo()).is_null() {
        return None;
    }
    let lost_id = connections.with_planned_clusters(RESOURCE_TYPE, |clusters| {
        clusters.record_random_token_and_find_lost(to_planned_cluster(config))
    })??;
    Some(refusals::k3s_token_would_be_lost(&lost_id))
}

/// Terraform may plan a successor at another address before it refreshes the lost cluster.
pub(super) fn check_delete(connections: &Connections, prior: &Value) -> Option<Diagnostic> {
    let lost_id = prior.known(K3S_CLUSTER.id())?;
    let is_discarded =
        connections.with_planned_clusters(RESOURCE_TYPE, |clusters| clusters.discards_token_of(lost_id))?;
    is_discarded.then(|| refusals::k3s_token_would_be_lost(lost_id))
}
