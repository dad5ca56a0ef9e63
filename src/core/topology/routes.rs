//! The directed pairs of servers that two layouts of one cluster connect in different ways.

use super::address::Endpoint;
use super::cluster::Topology;
use super::server::Server;

/// Where one server dials another one's member, before and after a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub from: String,
    pub to: String,
    pub old: Endpoint,
    pub new: Endpoint,
    /// Whether `new` is the near end of an SSH link.
    pub is_linked: bool,
}

/// The pairs of both layouts that get another address or port. The near end of a link hides the addresses, so such a pair counts if either server changes.
pub fn changed(before: &Topology, after: &Topology) -> Vec<Route> {
    let route = |from: &Server, to: &Server| {
        let (from_name, to_name) = (from.name.as_str(), to.name.as_str());
        let old = before.dials(from_name, to_name).ok()?;
        let new = after.dials(from_name, to_name).ok()?;
        let is_linked = to.is_linked_from(&from.network);
        let has_moved = |server: &Server| {
            let old = before.servers().get(&server.name);
            old.is_some_and(|old| {
                (old.private_address, &old.public_address) != (server.private_address, &server.public_address)
            })
        };
        (old != new || (is_linked && (has_moved(from) || has_moved(to)))).then(|| Route {
            from: from_name.to_owned(),
            to: to_name.to_owned(),
            old,
            new,
            is_linked,
        })
    };
    let servers = || after.servers().values();
    let pairs = servers().flat_map(|from| servers().map(move |to| (from, to)));
    pairs
        .filter(|(from, to)| from.name != to.name)
        .filter_map(|(from, to)| route(from, to))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::topology::{ClusterName, Domain, NetworkName, Scheme, ServerName};

    fn layout(networks: [&str; 3], edit: impl Fn(&mut [Server])) -> Topology {
        let server = |(number, network): (u8, &str)| Server {
            name: ServerName::parse(&format!("s{number}")).unwrap(),
            network: NetworkName::parse(network).unwrap(),
            private_address: [10, 0, 0, number].into(),
            public_address: Some([203, 0, 113, number].into()),
            egress_addresses: Vec::new(),
            outbound_only: false,
            ssh_link: false,
            peer_port: 2390 + u16::from(number),
            client_port: 2379,
        };
        let mut servers: Vec<Server> = (1..).zip(networks).map(server).collect();
        edit(&mut servers);
        let name = ClusterName::parse("main").unwrap();
        Topology::new(name.clone(), Domain::default_for_cluster(&name), Scheme::Https, servers).unwrap()
    }

    fn pairs(before: &Topology, after: &Topology) -> Vec<String> {
        let routes = changed(before, after).into_iter();
        routes.map(|route| format!("{}>{}", route.from, route.to)).collect()
    }

    #[test]
    fn only_pairs_with_another_address_change() {
        let apart = layout(["a", "b", "c"], |_| {});
        assert!(pairs(&apart, &layout(["x", "y", "z"], |_| {})).is_empty());
        assert_eq!(pairs(&apart, &layout(["a", "a", "c"], |_| {})), ["s1>s2", "s2>s1"]);
        let private = layout(["a", "b", "c"], |all| all[0].private_address = [10, 0, 0, 9].into());
        assert!(pairs(&apart, &private).is_empty());
    }

    #[test]
    fn a_link_changes_with_the_address_of_its_relay() {
        let home = |all: &mut [Server]| all[2].outbound_only = true;
        let moved = layout(["a", "a", "c"], |all| {
            home(all);
            all[0].public_address = Some([203, 0, 113, 9].into());
        });
        assert_eq!(pairs(&layout(["a", "a", "c"], home), &moved), ["s1>s3", "s3>s1"]);
    }
}
