//! The SSH routes that a cluster's plan changes, for the deletes of its members.
//!
//! Terraform deletes a member first, and gives that delete only the old state. If the member's server was the bastion
//! to another one and is dead, the other member would count as down, and the dead one could never leave.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use super::connections::Connections;
use crate::config::model::server::{ServerModel, servers_with_changed_ssh_route};
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::member::MEMBER;
use crate::config::schema::server::{SERVER, SshOverrides};
use crate::plugin::value::{Value, from_value, to_value};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

fn decode_servers(cluster: &Value) -> BTreeMap<String, ServerModel> {
    let has_known_route = |server: &Value| server.get(SERVER.ssh()).is_wholly_known();
    let servers = cluster.known(CLUSTER.servers()).into_iter().flatten().filter(|(_, server)| has_known_route(server));
    servers.filter_map(|(name, server)| Some((name.clone(), from_value(&server.unknown_as_null()).ok()?))).collect()
}

/// The changed routes. Each demands the host key of the state, so that it leads only to the same machine.
fn changed_routes(prior: &Value, planned: &Value) -> BTreeMap<String, SshOverrides> {
    let (prior, planned) = (decode_servers(prior), decode_servers(planned));
    let routes = servers_with_changed_ssh_route(&prior, &planned).into_iter().filter_map(|name| {
        let server = &planned[&name];
        let mut route = server.ssh.clone().unwrap_or_default();
        route.host.get_or_insert_with(|| server.default_ssh_address().to_owned());
        route.host_key = Some(prior[&name].host_key.clone()?);
        if let Some(bastion) = &mut route.bastion {
            bastion.host_key = bastion.host_key.take().or_else(|| server.bastion_host_key.clone());
        }
        Some((name, route))
    });
    routes.collect()
}

/// Records the routes that the plan of the cluster with this token changes.
pub fn record(connections: &Connections, token: &str, prior: &Value, planned: &Value) {
    connections.with_cluster_shared_state(token, |cluster| cluster.planned_routes = changed_routes(prior, planned));
}

pub fn recorded(connections: &Connections, token: &str) -> BTreeMap<String, SshOverrides> {
    connections.with_cluster_shared_state(token, |cluster| cluster.planned_routes.clone())
}

/// Returns the state of a member or a k3s server, with the planned route of each server that only this one leads to.
pub async fn with_working_routes(
    connections: &Connections,
    member: &Value,
    routes: &BTreeMap<String, SshOverrides>,
) -> Value {
    let mut servers = member.known(MEMBER.cluster().servers()).cloned().unwrap_or_default();
    let leads_in = |server: Value| async move {
        let Ok(server) = from_value::<ServerModel>(&server) else { return false };
        connections.connect(&server, CONNECT_TIMEOUT).await.is_ok()
    };
    let choices =
        routes.iter().filter_map(|(name, route)| {
            let stored = servers.get(name)?.clone();
            let mut planned = stored.clone();
            planned.set(SERVER.ssh().untyped(), to_value(route).ok()?);
            planned.set(SERVER.bastion_host_key(), Value::Null);
            Some(async move {
                (!leads_in(stored).await && leads_in(planned.clone()).await).then(|| (name.clone(), planned))
            })
        });
    let rerouted = Vec::from_iter(join_all(choices).await.into_iter().flatten());
    let mut member = member.clone();
    if !rerouted.is_empty() {
        servers.extend(rerouted);
        member.set(MEMBER.cluster().servers(), servers);
    }
    member
}
