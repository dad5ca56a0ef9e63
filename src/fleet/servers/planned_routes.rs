//! The SSH routes that a cluster's plan changes, for the deletes of its members.
//!
//! Terraform deletes a member first, and gives that delete only the old state. If the member's server was the bastion
//! to another one and is dead, the other member would count as down, and the dead one could never leave.

use std::collections::BTreeMap;
use std::time::Duration;

use super::connections::Connections;
use super::route_choice::{changed_routes_with_stored_host_keys, rerouted_servers};
use crate::config::model::server::ServerModel;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::member::MEMBER;
use crate::config::schema::server::{SERVER, SshOverrides};
use crate::core::membership::cluster_token::ClusterToken;
use crate::plugin::value::{Value, from_value, to_value};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

fn decode_servers(cluster: &Value) -> BTreeMap<String, ServerModel> {
    let has_known_route = |server: &Value| server.get(SERVER.ssh()).is_wholly_known();
    let servers = cluster.known(CLUSTER.servers()).into_iter().flatten().filter(|(_, server)| has_known_route(server));
    servers.filter_map(|(name, server)| Some((name.clone(), from_value(&server.unknown_as_null()).ok()?))).collect()
}

/// Records the routes that the plan of the cluster with this token changes.
pub fn record(connections: &Connections, token: &ClusterToken, prior: &Value, planned: &Value) {
    let routes = changed_routes_with_stored_host_keys(&decode_servers(prior), &decode_servers(planned));
    connections.with_cluster_shared_state(token, |cluster| cluster.planned_routes = routes);
}

pub fn recorded(connections: &Connections, token: &ClusterToken) -> BTreeMap<String, SshOverrides> {
    connections.with_cluster_shared_state(token, |cluster| cluster.planned_routes.clone())
}

/// Returns the state of a member or a k3s server, with the planned route of each server that only this one leads to.
pub async fn with_working_routes(
    connections: &Connections,
    member: &Value,
    routes: &BTreeMap<String, SshOverrides>,
) -> Value {
    let stored = decode_servers(member.get(MEMBER.cluster()));
    let rerouted = rerouted_servers(connections, &stored, routes, CONNECT_TIMEOUT).await;
    let mut member = member.clone();
    if rerouted.is_empty() {
        return member;
    }
    let mut servers = member.known(MEMBER.cluster().servers()).cloned().unwrap_or_default();
    for (name, server) in &mut servers {
        if let Some(route) = rerouted.get(name).and_then(|rerouted| to_value(&rerouted.ssh).ok()) {
            server.set(SERVER.ssh().untyped(), route);
            server.set(SERVER.bastion_host_key(), Value::Null);
        }
    }
    member.set(MEMBER.cluster().servers(), servers);
    member
}
