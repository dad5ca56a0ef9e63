//! The snapshot that a plan bootstraps a cluster from. The plans of its members follow in the same process, and check
//! their settings against it.

use crate::config::schema::cluster::CLUSTER;
use crate::core::reconcile::cluster_session::PlannedRestore;
use crate::fleet::servers::connections::Connections;
use crate::plugin::value::Value;

/// The key of the session that holds a cluster's planned restore. It consists of the names of the cluster and its
/// servers, since a new cluster has no token yet.
fn planned_restore_session_key(cluster: &Value) -> Option<String> {
    let servers: Vec<&str> = cluster.known(CLUSTER.servers())?.keys().map(String::as_str).collect();
    Some(format!("restore {} {}", cluster.known(CLUSTER.name())?, servers.join(" ")))
}

pub fn record_planned_restore(connections: &Connections, cluster: &Value, restore: Option<PlannedRestore>) {
    if let Some(key) = planned_restore_session_key(cluster) {
        connections.session_without_token(&key).shared_plan_info.record_planned_restore(restore);
    }
}

pub fn planned_restore(connections: &Connections, cluster: &Value) -> Option<PlannedRestore> {
    connections.session_without_token(&planned_restore_session_key(cluster)?).shared_plan_info.planned_restore()
}
