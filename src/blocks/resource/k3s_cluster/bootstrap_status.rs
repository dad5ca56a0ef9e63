//! Whether a k3s cluster was bootstrapped. Its state may predate the bootstrap, since a create ends before the servers
//! start.

use super::{K3sClusterResource, decode_model};
use crate::backend::k3s::cluster::cleanup::query_is_bootstrapped;
use crate::blocks::ownership::bootstrap_status::bootstrapped_per_state_or_refresh;
use crate::config::field::Field;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::plugin::value::Value;

impl K3sClusterResource {
    /// Whether the cluster was bootstrapped. If the state and the refresh leave that open and the plan depends on it,
    /// the servers are queried. `None` if it stays unknown.
    pub(super) async fn is_bootstrapped_for_plan(&self, prior: &Value, planned: &Value) -> Option<bool> {
        match bootstrapped_per_state_or_refresh(&self.connections, prior, K3S_CLUSTER.id()) {
            None if plan_depends_on_bootstrap(prior, planned) => {
                query_is_bootstrapped(&self.connections, &decode_model(prior).ok()?).await
            }
            bootstrapped => bootstrapped,
        }
    }
}

/// Whether the plan changes an attribute whose handling depends on whether the cluster is bootstrapped: its name,
/// token, datastore or servers.
pub(super) fn plan_depends_on_bootstrap(prior: &Value, planned: &Value) -> bool {
    let changes = |field: &Field| prior.get(field) != planned.get(field);
    [
        K3S_CLUSTER.name().untyped(),
        K3S_CLUSTER.token().untyped(),
        K3S_CLUSTER.datastore().untyped(),
        K3S_CLUSTER.servers().untyped(),
    ]
    .iter()
    .any(changes)
}
