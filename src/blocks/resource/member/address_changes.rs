//! Finds the addresses and ports of a member and its peers that differ from those in the state.

use std::collections::BTreeMap;

use super::drift;
use super::schema::MemberModel;
use crate::backend::etcd::member::peers::address_changes::{AddressChanges, peer_endpoints};
use crate::config::field::Field;
use crate::config::schema::member::MEMBER;
use crate::config::schema::server::SERVER;
use crate::core::topology::Topology;
use crate::etcd::urls;
use crate::plugin::value::Value;

/// Compares the planned topology with the prior state, and returns which peers have moved, whether the member itself
/// has, and which peer ports change.
pub(super) fn detect_address_changes(member: &MemberModel, topology: &Topology, prior: &Value) -> AddressChanges {
    let new_initial_cluster = topology
        .find_server(&member.server)
        .and_then(|(name, _)| topology.peer_addresses_used_by(name))
        .map(|view| view.initial_cluster_with_addresses)
        .unwrap_or_default();
    let new_peers = parse_peers(&new_initial_cluster);
    let old_peers = parse_peers(prior.known(MEMBER.initial_cluster()).unwrap_or_default());
    let address_changed = |name: &str, field: Field<String>, new_address: Option<&str>| {
        let old_server = prior.get(MEMBER.cluster().servers()).entry(name);
        !old_server.is_null() && old_server.known(field) != new_address
    };
    let private_changed = |name: &str| {
        member
            .cluster
            .servers
            .get(name)
            .is_some_and(|server| address_changed(name, SERVER.private_address(), Some(&server.private_address)))
    };

    let mut new_peer_endpoints = peer_endpoints(&member.server, topology);
    new_peer_endpoints.retain(|name, _| {
        let [old_host, new_host] = [&old_peers, &new_peers].map(|peers| peers.get(name.as_str()).map(|(host, _)| host));
        // Behind a NAT whose address stays, the machine's private address may have changed. A changed port is not a
        // move: etcd learns of it from the member list.
        old_host.is_some() && (old_host != new_host || private_changed(name))
    });
    let previous_ports_by_peer: BTreeMap<String, u16> = old_peers
        .into_iter()
        .filter_map(|(name, (_, port))| {
            let server = member.cluster.servers.get(name)?;
            (server.peer_port != port).then(|| (name.to_owned(), port))
        })
        .collect();
    let public_address = member.server_model().and_then(|server| server.public_address.as_deref());
    AddressChanges {
        new_peer_endpoints,
        own_address_changed: private_changed(&member.server)
            || address_changed(&member.server, SERVER.public_address(), public_address),
        listed_peer_url_may_differ: previous_ports_by_peer.contains_key(&member.server)
            || drift::has_peer_url_mismatch(prior),
        previous_ports_by_peer,
    }
}

/// The host and port of each member in an `initial-cluster`, by name.
fn parse_peers(initial_cluster: &str) -> BTreeMap<&str, (String, u16)> {
    initial_cluster
        .split(',')
        .filter_map(|entry| {
            let (name, url) = entry.split_once('=')?;
            Some((name, urls::host_and_port(url)?))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::topology::{ClusterName, Domain, NetworkName, Scheme, Server, ServerName};

    fn server(name: &str, network: &str, private: [u8; 4], public: [u8; 4]) -> Server {
        Server {
            name: ServerName::parse(name).unwrap(),
            network: NetworkName::parse(network).unwrap(),
            private_address: private.into(),
            public_address: Some(public.into()),
            egress_addresses: Vec::new(),
            outbound_only: false,
            ssh_link_forwards_own_sshd: false,
            peer_port: 2380,
            client_port: 2379,
        }
    }

    fn member_with_public_address(public: &str) -> MemberModel {
        let server = |name: &str, private: &str, public: &str| {
            serde_json::json!({
                "name": name, "network": "a", "private_address": private, "public_address": public,
                "peer_port": 2380, "client_port": 2379,
            })
        };
        let servers = [server("a1", "10.0.0.1", public), server("b0", "10.0.0.2", "203.0.113.7")];
        let cluster = serde_json::json!({ "name": "main", "servers": { "a1": servers[0], "b0": servers[1] } });
        let member = serde_json::json!({ "cluster": cluster, "server": "a1", "version": "3.6.14" });
        serde_json::from_value(member).unwrap()
    }

    #[test]
    fn only_existing_peers_count_as_moved() {
        let name = ClusterName::parse("main").unwrap();
        let domain = Domain::default_for_cluster(&name);
        let servers = vec![
            server("a1", "a", [10, 0, 0, 1], [203, 0, 113, 1]),
            server("a2", "a", [10, 0, 0, 2], [203, 0, 113, 2]),
            server("b0", "b", [10, 0, 0, 2], [203, 0, 113, 7]),
            server("b1", "b", [10, 0, 0, 1], [203, 0, 113, 9]),
            server("c1", "c", [10, 0, 0, 1], [203, 0, 113, 3]),
        ];
        let topology = Topology::new(name, domain, Scheme::Https, servers).unwrap();
        let before =
            "a1=https://10.0.0.9:2380,a2=https://10.0.0.2:2380,b0=https://203.0.113.7:2380,b1=https://203.0.113.8:2380";
        let prior = |public: &str| {
            let own = Value::object([("private_address", "10.0.0.1".into()), ("public_address", public.into())]);
            let servers = Value::object([("servers", Value::object([("a1", own)]))]);
            Value::object([("cluster", servers), ("initial_cluster", before.into())])
        };
        let found =
            detect_address_changes(&member_with_public_address("203.0.113.1"), &topology, &prior("203.0.113.1"));
        let expected = BTreeMap::from([("b1".to_owned(), std::net::SocketAddr::from(([203, 0, 113, 9], 2380)).into())]);
        assert_eq!(found.new_peer_endpoints, expected, "not a1 itself, not a2 that stayed, not c1 that is new");
        assert!(!found.own_address_changed);
        assert!(
            detect_address_changes(&member_with_public_address("203.0.113.1"), &topology, &prior("203.0.113.8"))
                .own_address_changed
        );
        assert!(
            detect_address_changes(&member_with_public_address("203.0.113.1"), &topology, &Value::Null).is_empty(),
            "a new member"
        );
    }
}
