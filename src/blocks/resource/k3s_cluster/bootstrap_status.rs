//! Whether a k3s cluster was founded. Its state may be from before: a create ends before its servers start.

use super::{K3sClusterResource, decode_model};
use crate::backend::k3s::cluster::cleanup::query_bootstrapped;
use crate::blocks::ownership::bootstrapped::observed_bootstrapped;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::plugin::field::Field;
use crate::plugin::value::Value;

impl K3sClusterResource {
    /// Whether the cluster was founded, for a plan. The servers are asked if it may hang on that. `None` if they don't say.
    pub(super) async fn is_bootstrapped_for_plan(&self, prior: &Value, planned: &Value) -> Option<bool> {
        match observed_bootstrapped(&self.connections, prior, K3S_CLUSTER.id()) {
            None if plan_depends_on_bootstrap(prior, planned) => {
                query_bootstrapped(&self.connections, &decode_model(prior).ok()?).await
            }
            seen => seen,
        }
    }
}

/// Whether a plan changes anything that hangs on whether the cluster is founded.
pub(super) fn plan_depends_on_bootstrap(prior: &Value, planned: &Value) -> bool {
    let changed = |name: &Field| prior.get(name) != planned.get(name);
    [
        K3S_CLUSTER.name().untyped(),
        K3S_CLUSTER.token().untyped(),
        K3S_CLUSTER.datastore().untyped(),
        K3S_CLUSTER.servers().untyped(),
    ]
    .iter()
    .any(changed)
}
