//! Chooses between a server's SSH route in the state and its configured one.
//!
//! The stored route comes first, since it leads to the machine that has the member. The configured route may lead to a
//! new machine under the old name, so it counts only with a proof that the machine is the same.

use std::collections::BTreeMap;
use std::future::ready;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;

use super::connections::Connections;
use crate::config::model::server::{ServerModel, servers_with_changed_ssh_route};
use crate::config::schema::server::SshOverrides;
use crate::host::Host;

/// The route that leads to a server's machine.
pub enum RouteChoice {
    Stored,
    Configured,
    /// The text says what is wrong with each route.
    Neither(String),
}

/// Chooses the route of each server whose route differs between `stored` and `configured`. `prove` gets the machine on
/// a configured route, and fails with the reason if it is not that server's own.
pub async fn choose_routes<'a, F>(
    connections: &'a Connections,
    stored: &'a BTreeMap<String, ServerModel>,
    configured: &'a BTreeMap<String, ServerModel>,
    time_limit: Duration,
    prove: impl Fn(&'a str, Host) -> F,
) -> BTreeMap<String, RouteChoice>
where
    F: Future<Output = Result<(), String>>,
{
    let route = |server: &ServerModel| {
        (connections.ssh_target(server), server.host_key.clone(), server.bastion_host_key.clone())
    };
    let prove = &prove;
    let mut choices = Vec::new();
    for (name, stored) in stored {
        let Some(configured) = configured.get(name).filter(|configured| route(configured) != route(stored)) else {
            continue;
        };
        choices.push(async move {
            let Err(stored_error) = connections.connect(stored, time_limit).boxed().await else {
                return (name.clone(), RouteChoice::Stored);
            };
            let proof = match connections.connect(configured, time_limit).boxed().await {
                Ok(host) => prove(name, host).await,
                Err(error) => Err(error.to_string()),
            };
            let choice = match proof {
                Ok(()) => RouteChoice::Configured,
                Err(cause) => RouteChoice::Neither(format!("{stored_error}. As the server is configured now, {cause}")),
            };
            (name.clone(), choice)
        });
    }
    join_all(choices).await.into_iter().collect()
}

/// Returns the configured routes that differ from the stored ones. Each demands the host key of the state, so that it
/// leads only to the same machine.
pub fn changed_routes_with_stored_host_keys(
    stored: &BTreeMap<String, ServerModel>,
    configured: &BTreeMap<String, ServerModel>,
) -> BTreeMap<String, SshOverrides> {
    let routes = servers_with_changed_ssh_route(stored, configured).into_iter().filter_map(|name| {
        let server = &configured[&name];
        let stored_key = stored[&name].host_key.as_ref()?;
        // A failed attempt would record that the new machine denies access.
        if server.host_key.as_ref().is_some_and(|key| key != stored_key) {
            return None;
        }
        let mut route = server.ssh.clone().unwrap_or_default();
        route.host.get_or_insert_with(|| server.default_ssh_address().to_owned());
        route.host_key = Some(stored_key.clone());
        if let Some(bastion) = &mut route.bastion {
            bastion.host_key = bastion.host_key.take().or_else(|| server.bastion_host_key.clone());
        }
        Some((name, route))
    });
    routes.collect()
}

/// Returns those of the `stored` servers that only their new route leads to, each with that route. `routes` come from
/// [`changed_routes_with_stored_host_keys`], so the login is the proof.
pub async fn rerouted_servers(
    connections: &Connections,
    stored: &BTreeMap<String, ServerModel>,
    routes: &BTreeMap<String, SshOverrides>,
    time_limit: Duration,
) -> BTreeMap<String, ServerModel> {
    let mut servers = stored.clone();
    for (name, server) in &mut servers {
        if let Some(route) = routes.get(name) {
            server.ssh = Some(route.clone());
            server.bastion_host_key = None;
        }
    }
    let choices = choose_routes(connections, stored, &servers, time_limit, |_, _| ready(Ok(()))).await;
    servers.retain(|name, _| matches!(choices.get(name), Some(RouteChoice::Configured)));
    servers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugin::value::{Value, from_value};

    fn behind_bastion(port: i64, host_key: Option<&str>) -> BTreeMap<String, ServerModel> {
        let bastion = Value::object([("host", "192.0.2.1".into()), ("port", port.into())]);
        let server = Value::object([
            ("name", "a".into()),
            ("network", "A".into()),
            ("private_address", "192.0.2.2".into()),
            ("peer_port", 2380.into()),
            ("client_port", 2379.into()),
            ("host_key", host_key.into()),
            ("ssh", Value::object([("bastion", bastion)])),
        ]);
        BTreeMap::from([("a".to_owned(), from_value(&server).unwrap())])
    }

    #[test]
    fn a_changed_route_demands_the_stored_key_unless_the_machine_is_known_to_be_new() {
        for (stored_key, port, configured_key, demanded_key) in [
            (Some("old"), 2202, Some("old"), Some("old")),
            (Some("old"), 2202, None, Some("old")),
            (Some("old"), 2202, Some("new"), None),
            (Some("old"), 2201, Some("old"), None),
            (None, 2202, Some("new"), None),
        ] {
            let (stored, configured) = (behind_bastion(2201, stored_key), behind_bastion(port, configured_key));
            let routes = changed_routes_with_stored_host_keys(&stored, &configured);
            assert_eq!(routes.get("a").map(|route| route.host_key.as_deref().unwrap()), demanded_key);
        }
    }
}
