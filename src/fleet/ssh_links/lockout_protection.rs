//! Protects SSH access to servers that Terraform reaches through their own link. No change may close that link while it
//! is needed.

use std::collections::BTreeMap;

use crate::config::field::Field;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::{ServerModel, has_another_instance_id};
use crate::config::refusals;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::server::SERVER;
use crate::config::warnings;
use crate::core::topology::ssh_links::{RelayPermissions, SshLinkTraffic, ssh_links_by_server};
use crate::core::topology::{ServerName, Topology};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::{Value, from_value};

/// Links that stay open for leaving servers: for each relay, the servers whose links it accepts, with their
/// permissions.
pub(crate) type LinksKeptForLeavingServers = BTreeMap<ServerName, BTreeMap<ServerName, RelayPermissions>>;

/// A copy of a server's value. If it has `ssh_link`, its `ssh` also gets the host, port and bastion that result from
/// `ssh.config_file`.
fn with_resolved_ssh_route_if_linked(connections: &Connections, server: &Value) -> Value {
    let mut server = server.clone();
    if server.known(SERVER.ssh_link()) == Some(true) {
        resolve_ssh_route(connections, &mut server);
    }
    server
}

/// Sets a server's `ssh` to the host, port and bastion that the provider would connect through. Changes nothing while
/// its `ssh` has unknown values.
pub(crate) fn resolve_ssh_route(connections: &Connections, server: &mut Value) {
    let model = from_value(&server.unknown_as_null()).ok().filter(|_| server.get(SERVER.ssh()).is_wholly_known());
    let Some(target) = model.and_then(|model| connections.ssh_target(&model)) else {
        return;
    };
    let bastion = target.bastion.map(|bastion| bastion.host);
    server.set(SERVER.ssh(), Value::from_fields([(SERVER.ssh().host(), target.host.into())]));
    server.set(SERVER.ssh().port(), i64::from(target.port));
    server.set(SERVER.ssh().bastion(), Value::from_fields([(SERVER.ssh().bastion().host(), bastion.into())]));
}

/// Whether Terraform reaches this server through the server's own SSH link. `host` is the address that SSH connects to.
fn is_reached_through_own_ssh_link(server: &ServerModel, host: Option<&str>) -> bool {
    server.outbound_only == Some(true)
        && server.ssh_link == Some(true)
        && matches!(host, Some("127.0.0.1" | "localhost"))
}

/// The links of leaving servers that can only be cleaned up through those links. Relays keep accepting them until that
/// is done.
pub(crate) fn links_needed_for_cleanup(
    connections: &Connections,
    before: &ClusterModel,
    topology: &Topology,
    traffic: SshLinkTraffic<'_>,
    after: &ClusterModel,
) -> LinksKeptForLeavingServers {
    let uses_link = |server: &ServerModel| {
        is_reached_through_own_ssh_link(server, connections.ssh_target(server).map(|target| target.host).as_deref())
    };
    let is_needed = |name: &str| !after.servers.contains_key(name) && before.servers.get(name).is_some_and(uses_link);
    let mut kept = LinksKeptForLeavingServers::new();
    for (relay, mut links) in ssh_links_by_server(topology, traffic) {
        links.accepted_servers_with_permissions.retain(|outbound_server, _| is_needed(outbound_server.as_str()));
        if !links.accepted_servers_with_permissions.is_empty() && after.servers.contains_key(relay.as_str()) {
            kept.insert(relay, links.accepted_servers_with_permissions);
        }
    }
    kept
}

/// Refuses or warns if a plan removes or changes a relay that is Terraform's bastion for a server that it reaches
/// through a link.
pub(crate) fn check_relays_used_as_bastion_stay(
    connections: &Connections,
    prior: &Value,
    planned: &Value,
) -> Diagnostics {
    let (Some(before), Some(after)) = (prior.known(CLUSTER.servers()), planned.known(CLUSTER.servers())) else {
        return Diagnostics::new();
    };
    let [before, after]: [BTreeMap<String, Value>; 2] = [before, after].map(|servers| {
        servers
            .iter()
            .map(|(name, server)| (name.clone(), with_resolved_ssh_route_if_linked(connections, server)))
            .collect()
    });
    let uses_link = |server: &Value| {
        from_value(&server.unknown_as_null())
            .is_ok_and(|model| is_reached_through_own_ssh_link(&model, server.known(SERVER.ssh().host())))
    };
    let bastion_of = |server: &Value| match server.get(SERVER.ssh().bastion().host()) {
        Value::Null => connections.bastion_host().into(),
        host => host.clone(),
    };
    let differs = |name: &String, field: Field<String>| {
        after.get(name).map(|planned_server| planned_server.get(field)) != Some(before[name].get(field))
    };
    let is_cut =
        |name: &String| differs(name, SERVER.public_address()) || has_another_instance_id(&before[name], &after[name]);
    let is_in_doubt = |name: &String| differs(name, SERVER.machine_revision()) || differs(name, SERVER.host_key());
    let mut diagnostics = Diagnostics::new();
    for (outbound_only_server, server) in
        after.iter().filter(|(name, server)| before.contains_key(*name) && uses_link(server))
    {
        let relays = before.iter().filter(|(_, relay)| {
            relay.known(SERVER.outbound_only()) != Some(true)
                && relay.get(SERVER.network()) != server.get(SERVER.network())
        });
        let relays: Vec<(&String, &str)> =
            relays.filter_map(|(name, relay)| Some((name, relay.known(SERVER.public_address())?))).collect();
        let old_bastion = bastion_of(&before[outbound_only_server]);
        let new_bastion = bastion_of(server);
        let is_bastion = |(name, address): &&(&String, &str)| {
            let follows = after
                .get(*name)
                .is_some_and(|planned_server| *planned_server.get(SERVER.public_address()) == new_bastion);
            new_bastion.as_str() == Some(*address)
                || (old_bastion.as_str() == Some(*address) && (follows || new_bastion.is_unknown()))
        };
        let Some((relay_server, _)) = relays.iter().find(is_bastion) else {
            continue;
        };
        let others = relays.iter().filter(|(name, _)| name != relay_server && !is_cut(name) && !is_in_doubt(name));
        let others: Vec<String> = others.map(|(name, address)| format!("{name} ({address})")).collect();
        let advice = match others.as_slice() {
            [] => {
                format!(
                    "No other relay has an SSH link from that server. Remove `ssh` from server {outbound_only_server}, and apply from inside that server's network"
                )
            }
            others => format!(
                "These relays keep their SSH link from that server: {}. Set `ssh.bastion.host` of server {outbound_only_server} to one of these addresses, and apply",
                others.join(", ")
            ),
        };
        if is_cut(relay_server) {
            diagnostics.push(refusals::bastion_relay_changed(outbound_only_server, relay_server, advice));
        } else if is_in_doubt(relay_server) {
            diagnostics.push(warnings::bastion_relay_may_change(outbound_only_server, relay_server, advice));
        }
    }
    diagnostics
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster_with_linked_server(bastion: Value, change: impl FnOnce(&mut BTreeMap<String, Value>)) -> Value {
        let server = |name: &str, public: Option<&str>| {
            Value::object([
                ("name", name.into()),
                ("network", name.into()),
                ("private_address", "10.0.0.1".into()),
                ("public_address", public.into()),
                ("instance_id", "i-1".into()),
                ("peer_port", 2380.into()),
                ("client_port", 2379.into()),
            ])
        };
        let mut home = server("home", None);
        home.set("outbound_only", true);
        home.set("ssh_link", true);
        home.set("ssh", Value::object([("host", "127.0.0.1".into()), ("bastion", Value::object([("host", bastion)]))]));
        let servers =
            [("a1", server("a1", Some("192.0.2.1"))), ("b1", server("b1", Some("192.0.2.2"))), ("home", home)];
        let mut servers = servers.map(|(name, server)| (name.to_owned(), server)).into();
        change(&mut servers);
        Value::object([("servers", Value::Map(servers))])
    }

    #[test]
    fn changing_the_bastion_relay_of_a_linked_server_is_reported() {
        let prior = cluster_with_linked_server("192.0.2.1".into(), |_| ());
        let diagnostics = |bastion: Value, attribute: &'static str| {
            let planned = cluster_with_linked_server(bastion, |servers| match attribute {
                "" => drop(servers.remove("a1")),
                name => servers.get_mut("a1").unwrap().set(name, Value::Unknown),
            });
            let diagnostics =
                check_relays_used_as_bastion_stay(&Connections::default(), &prior, &planned).into_iter().next()?;
            assert!(diagnostics.detail.contains("b1 (192.0.2.2)"), "{diagnostics:?}");
            diagnostics.code
        };
        let same = || Value::from("192.0.2.1");
        assert_eq!(diagnostics(same(), ""), Some("bastion-relay-changed"));
        assert_eq!(diagnostics(same(), "instance_id"), Some("bastion-relay-changed"));
        assert_eq!(diagnostics(Value::Unknown, "public_address"), Some("bastion-relay-changed"));
        assert_eq!(diagnostics(same(), "machine_revision"), Some("bastion-relay-may-change"));
        assert_eq!(diagnostics(same(), "client_port"), None);
        assert_eq!(diagnostics("192.0.2.2".into(), ""), None);
    }
}
