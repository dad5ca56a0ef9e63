//! The servers in a cluster's state and plan, for the keys, users, roles and snapshots that keep a copy of them.

use super::connections::Connections;
use crate::config::schema::cluster::CLUSTER;
use crate::plugin::block::OriginalMap;
use crate::plugin::value::Value;

fn with_servers<T>(
    connections: &Connections,
    cluster: &Value,
    access: impl FnOnce(&mut OriginalMap) -> T,
) -> Option<T> {
    let token = cluster.known(CLUSTER.token())?;
    Some(connections.with_cluster_shared_state(token, |cluster| access(&mut cluster.original_servers)))
}

pub fn record_refresh(connections: &Connections, state: &Value) {
    with_servers(connections, state, |servers| servers.refreshed = Some(state.get(CLUSTER.servers()).clone()));
}

/// Lets the copies wait for their next refresh, unless the plan removes a server that this run has not reached. Such a
/// server may be stolen, so that not even a removed block may dial it again.
pub fn record_plan(connections: &Connections, prior: &Value, planned: &Value) {
    let Some(token) = prior.known(CLUSTER.token()) else { return };
    let reached = connections.cluster_session(token).cluster_observations.tokens_and_cas_by_server();
    let planned_servers = planned.get(CLUSTER.servers());
    let mut names = prior.known(CLUSTER.servers()).into_iter().flatten().map(|(name, _)| name);
    let can_wait = names.all(|name| reached.contains_key(name) || !planned_servers.entry(name).is_null());
    with_servers(connections, prior, |servers| servers.planned = can_wait.then(|| planned_servers.clone()));
}

/// Called when the cluster's update begins. Terraform then plans only those blocks again whose plan had a change, and
/// each of them has to take the whole new cluster.
pub fn forget(connections: &Connections, prior: &Value) {
    with_servers(connections, prior, std::mem::take);
}

/// What this run knows of the servers of the cluster that has the token of `copy`.
pub fn recorded(connections: &Connections, copy: &Value) -> OriginalMap {
    with_servers(connections, copy, |servers| servers.clone()).unwrap_or_default()
}
