//! Whether a cluster was bootstrapped. Its state may predate the bootstrap, since a create ends before the members
//! start.

use super::refusals;
use super::{ClusterResource, decode_without_cas};
use crate::backend::etcd::cluster::cleanup::PriorCluster;
use crate::blocks::ownership::bootstrap_status::{bootstrapped_per_state_or_refresh, refresh_found_all_data_lost};
use crate::blocks::ownership::server_removal::decode_prior;
use crate::config::field::Field;
use crate::config::model::bootstrap_phase::phase_from_state;
use crate::config::model::cluster as model;
use crate::config::schema::cluster::CLUSTER;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::{Value, from_value};

impl ClusterResource {
    /// Whether the cluster was bootstrapped. If the state and the refresh leave that open and the plan depends on it,
    /// the servers are queried. `None` if it stays unknown.
    pub(super) async fn is_bootstrapped_for_plan(&self, prior: &Value, planned: &Value) -> Option<bool> {
        match bootstrapped_per_state_or_refresh(&self.connections, prior, CLUSTER.token()) {
            None if plan_depends_on_bootstrap(prior, planned) => {
                let prior_cluster = PriorCluster {
                    cluster: decode_without_cas(prior).ok()?,
                    topology: model::topology(prior, &Path::root(), &mut Diagnostics::new())?,
                    bootstrap_phase: phase_from_state(prior),
                };
                prior_cluster.query_is_bootstrapped(&self.connections).await
            }
            bootstrapped => bootstrapped,
        }
    }

    /// Refuses a new cluster that has the token of a cluster whose data is lost. It would have the same IDs, and
    /// neither clients nor old members could distinguish the two.
    pub(super) fn check_lost_clusters_token_not_reused(&self, prior: &Value, planned: &Value) -> Diagnostics {
        if prior.is_null() && refresh_found_all_data_lost(&self.connections, planned, CLUSTER.token()) {
            refusals::cluster_token_reused().into()
        } else {
            Diagnostics::new()
        }
    }
}

/// Whether the plan changes an attribute whose handling depends on whether the cluster is bootstrapped, such as its
/// name, token or servers.
pub(super) fn plan_depends_on_bootstrap(prior: &Value, planned: &Value) -> bool {
    let changes = |field: &Field| prior.get(field) != planned.get(field);
    [
        CLUSTER.name().untyped(),
        CLUSTER.token().untyped(),
        CLUSTER.domain().untyped(),
        CLUSTER.tls().untyped(),
        CLUSTER.servers().untyped(),
        CLUSTER.restore().untyped(),
    ]
    .iter()
    .any(changes)
}

/// Decodes the cluster in the prior state. `None` if there is no prior state.
///
/// # Errors
///
/// If the state can't be read, so that an existing cluster is never mistaken for a new one.
pub(super) fn decode_prior_state(prior: &Value) -> Result<Option<PriorCluster>, Diagnostics> {
    decode_prior(prior, |causes| {
        let topology = model::topology(prior, &Path::root(), causes)?;
        let cluster = from_value(&prior.unknown_as_null())
            .map_err(|error| causes.push(Diagnostic::error("Invalid value", error.to_string())))
            .ok()?;
        Some(PriorCluster { cluster, topology, bootstrap_phase: phase_from_state(prior) })
    })
}
