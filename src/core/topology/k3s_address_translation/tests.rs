use proptest::prelude::*;

use super::*;
use crate::topology::tests::server;
use crate::topology::{Domain, Scheme};

fn topology(servers: Vec<Server>) -> Topology {
    let main = ClusterName::parse("main").unwrap();
    let domain = Domain::default_for_cluster(&main);
    Topology::new(main, domain, Scheme::Https, servers).unwrap()
}

fn pool() -> VirtualAddressPool {
    VirtualAddressPool::parse("100.64.77.0/24").unwrap()
}

fn server_name(text: &str) -> ServerName {
    ServerName::parse(text).unwrap()
}

fn assigned_addresses(pairs: &[(&str, &str)]) -> BTreeMap<ServerName, Ipv4Addr> {
    let pairs = pairs.iter().map(|(server, address)| (server_name(server), address.parse().unwrap()));
    pairs.collect()
}

fn servers_with_overlapping_ips() -> Vec<Server> {
    vec![
        server("a1", "a", "10.0.0.11", "203.0.113.11"),
        server("a2", "a", "10.0.0.12", "203.0.113.12"),
        server("b1", "b", "10.0.0.11", "203.0.113.21"),
        server("c1", "c", "192.168.7.31", "203.0.113.30"),
    ]
}

fn member_address_lines(translation: &K3sAddressTranslation) -> Vec<String> {
    let members = translation.member_addresses().iter();
    members.map(|(name, address)| format!("{name}={address}")).collect()
}

#[test]
fn a_unique_private_address_is_used_as_the_member_address() {
    let t = K3sAddressTranslation::new(&topology(servers_with_overlapping_ips()), pool(), &BTreeMap::new(), &[6443])
        .unwrap();
    assert_eq!(member_address_lines(&t), ["a1=100.64.77.1", "a2=10.0.0.12", "b1=100.64.77.2", "c1=192.168.7.31"]);
    insta::assert_snapshot!("of-a1", t.nft_ruleset(&server_name("a1")));
    insta::assert_snapshot!("of-a2", t.nft_ruleset(&server_name("a2")));
    insta::assert_snapshot!("of-c1", t.nft_ruleset(&server_name("c1")));
}

#[test]
fn assigned_addresses_stay_when_servers_are_added_removed_or_moved() {
    // b1 comes later: a1 keeps what etcd has stored, and b1 gets another one.
    let before = assigned_addresses(&[("a1", "10.0.0.11"), ("a2", "10.0.0.12")]);
    let t = K3sAddressTranslation::new(&topology(servers_with_overlapping_ips()), pool(), &before, &[6443]).unwrap();
    assert_eq!(member_address_lines(&t), ["a1=10.0.0.11", "a2=10.0.0.12", "b1=100.64.77.1", "c1=192.168.7.31"]);
    // a1's machine moves: its member stays where etcd has it.
    let mut servers = servers_with_overlapping_ips();
    servers[0].private_address = "10.0.0.99".parse().unwrap();
    let before = assigned_addresses(&[("a1", "10.0.0.11"), ("gone", "100.64.77.1")]);
    let t = K3sAddressTranslation::new(&topology(servers), pool(), &before, &[]).unwrap();
    // An address that has just become free is not reused.
    assert_eq!(member_address_lines(&t), ["a1=10.0.0.11", "a2=10.0.0.12", "b1=100.64.77.2", "c1=192.168.7.31"]);
    assert_eq!(t.virtual_member_address(&server_name("a1")), Some("10.0.0.11".parse().unwrap()));
    assert_eq!(t.virtual_member_address(&server_name("a2")), None);
}

#[test]
fn all_problems_are_reported() {
    let mut servers = servers_with_overlapping_ips();
    servers[1].peer_port = 2390;
    servers[3].private_address = "fd00::1".parse().unwrap();
    servers[3].public_address = Some("10.42.7.1".parse().unwrap());
    let reports = |pool: &str| {
        let errors = K3sAddressTranslation::new(
            &topology(servers.clone()),
            VirtualAddressPool::parse(pool).unwrap(),
            &BTreeMap::new(),
            &[],
        );
        let errors: Vec<_> = errors.unwrap_err().iter().map(ToString::to_string).collect();
        errors.join("\n")
    };
    insta::assert_snapshot!("problems", reports("10.42.0.0/20"));
    let small = K3sAddressTranslation::new(
        &topology(servers_with_overlapping_ips()),
        VirtualAddressPool::parse("100.64.77.0/30").unwrap(),
        &assigned_addresses(&[("x", "100.64.77.1")]),
        &[],
    );
    assert!(small.unwrap_err()[0].to_string().starts_with("the pool has no address left for server b1"));
    for wrong in ["100.64.77.0", "100.64.77.1/24", "fd00::/64", "10.0.0.0/4", "x/24"] {
        assert!(VirtualAddressPool::parse(wrong).is_err(), "{wrong}");
    }
}

/// The address to which a chain of `rules` redirects etcd connections to the address `to`, if it does.
fn dnat_target(rules: &str, chain: &str, to: &str) -> Option<String> {
    let mut here = false;
    for line in rules.lines().map(str::trim) {
        if let Some(rest) = line.strip_prefix("chain ") {
            here = rest.starts_with(chain);
        }
        if here
            && let Some((_, rest)) = line.split_once("ip daddr ")
            && rest.starts_with(&format!("{to} tcp dport {{ 2379, 2380 }} dnat to "))
        {
            return rest.rsplit(' ').next().map(str::to_owned);
        }
    }
    None
}

prop_compose! {
    fn any_servers()(places in prop::collection::vec((0u8..3, 1u8..6), 1..7)) -> Vec<Server> {
        let mut observation = BTreeSet::new();
        let places = places.into_iter().filter(|place| observation.insert(*place));
        let one = |(number, (network, host)): (usize, (u8, u8))| server(
            &format!("s{number}"),
            &format!("n{network}"),
            &format!("10.0.0.{host}"),
            &format!("203.0.113.{}", u32::from(network) * 16 + u32::from(host)),
        );
        places.enumerate().map(one).collect()
    }
}

proptest! {
    /// Addresses are unique and stable. Every server reaches every member at the address that the member knows as its
    /// own.
    #[test]
    fn each_server_is_reached_by_an_address_of_its_own(all in any_servers(), first in 1usize..7) {
        let some: Vec<Server> = all.iter().take(first).cloned().collect();
        let before = K3sAddressTranslation::new(&topology(some), pool(), &BTreeMap::new(), &[6443]).unwrap();
        let t = K3sAddressTranslation::new(&topology(all.clone()), pool(), before.member_addresses(), &[6443]).unwrap();
        for (name, address) in before.member_addresses() {
            prop_assert_eq!(t.member_addresses().get(name), Some(address));
        }
        let distinct: BTreeSet<_> = t.member_addresses().values().collect();
        prop_assert_eq!(distinct.len(), all.len());
        prop_assert_eq!(&t, &K3sAddressTranslation::new(&topology(all.clone()), pool(), t.member_addresses(), &[6443]).unwrap());
        for from in &all {
            for to in all.iter().filter(|to| to.name != from.name) {
                let member = t.member_addresses()[&to.name].to_string();
                let arrives = dnat_target(&t.nft_ruleset(&from.name), "output", &member).unwrap_or_else(|| member.clone());
                let near = to.network == from.network;
                let right = if near { to.private_address } else { to.public_ip().unwrap() };
                prop_assert_eq!(&arrives, &right.to_string(), "from {} to {}", from.name, to.name);
                // A router in front has made the private address of a public one.
                let inside = to.private_address.to_string();
                let heard = dnat_target(&t.nft_ruleset(&to.name), "prerouting", &inside).unwrap_or(inside);
                prop_assert_eq!(&heard, &member);
            }
            // Its own address is not sent anywhere.
            let own = t.member_addresses()[&from.name].to_string();
            prop_assert_eq!(dnat_target(&t.nft_ruleset(&from.name), "output", &own), None);
        }
    }
}

#[test]
fn only_an_old_private_address_is_kept_out_of_arp() {
    let assigned = assigned_addresses(&[("a2", "10.0.0.99")]);
    let translation =
        K3sAddressTranslation::new(&topology(servers_with_overlapping_ips()), pool(), &assigned, &[]).unwrap();
    let rules = |name| translation.arp_nft_ruleset(&server_name(name));
    assert!(rules("a2").contains("arp saddr ip 10.0.0.99 arp saddr ip set 10.0.0.12"));
    assert_eq!([rules("a1"), rules("c1")], ["", ""], "an address of the pool, and a private one");
}
