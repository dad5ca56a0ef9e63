//! The networks and addresses of a running cluster are edited. Each new path is dialed before a hosts file gets it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, HostSpec, Lab};

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::etcd_version::WITH_ANY_SOURCE;
use crate::harness::outside::{dialled, eventually, on, one_cluster, started};
use crate::harness::scene::Scene;
use crate::harness::writer::Writer;
use crate::prefix;

const CLOSED: &str = "change-new-path-closed";
const APART: [&str; 3] = ["a1", "b2", "c1"];
const TOGETHER: [&str; 3] = ["a1", "a2", "a3"];

fn hosts_files(lab: &Lab, hosts: &[&str]) -> Result<Vec<String>> {
    hosts.iter().map(|host| lab.read_file(host, "/etc/hosts")).collect()
}

fn each(configuration: Configuration, hosts: &[&str], name: &str, value: impl Fn(usize) -> String) -> Configuration {
    let set = |all: Configuration, (number, host): (usize, &&str)| all.server(host, name, quoted(&value(number + 1)));
    hosts.iter().enumerate().fold(configuration, set)
}

#[test]
fn one_network_name_waits_for_the_peering() -> Result<()> {
    let builder = Builder::standard(&prefix("peering")).two_interfaces(&APART);
    let lab = builder.only(&APART).up()?;
    let apart = Configuration::new(&lab, &APART, WITH_ANY_SOURCE)?;
    let scene = Scene::bootstrap_with_config(&lab, &APART, &apart)?;
    let before = hosts_files(&lab, &APART)?;
    let peered = each(apart.clone(), &APART, "network", |_| "one".to_owned());
    scene.terraform.write("main.tf", &peered.render())?;
    let words = ["a1 b2 10.0.0.12:2380", "c1 a1 10.0.0.11:2380", "changed nothing"];
    scene.terraform.coded("apply", &[])?.refused(CLOSED, &words)?;
    ensure!(hosts_files(&lab, &APART)? == before, "a hosts file was written");
    scene.terraform.converge(&apart.render())?;
    scene.is_whole()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn without_the_preflight_an_apply_that_ends_the_quorum_fails() -> Result<()> {
    let builder = Builder::standard(&prefix("peering-off")).two_interfaces(&APART);
    let lab = builder.only(&APART).up()?;
    let apart = Configuration::new(&lab, &APART, WITH_ANY_SOURCE)?
        .cluster("preflight", "{ peer_ports = false }")
        .member("timeouts", r#"{ update = "45s" }"#);
    let scene = Scene::bootstrap_with_config(&lab, &APART, &apart)?;
    let peered = each(apart.clone(), &APART, "network", |_| "one".to_owned());
    scene.terraform.write("main.tf", &peered.render())?;
    let applied = scene.terraform.coded("apply", &[])?;
    applied.refused("member-new-addresses-lost-quorum", &["previous addresses"])?;
    scene.terraform.converge(&apart.render())?;
    scene.is_whole()
}

/// Three hosts of one site with a public interface each. A tunnel gives them the addresses 172.16.0.N.
fn with_tunnel(builder: Builder) -> Result<Lab> {
    let third = HostSpec::new("a3", "A", [10, 0, 0, 13]).one_to_one([203, 0, 113, 13]);
    let lab = builder.only(&["a1", "a2"]).host(third).two_interfaces(&TOGETHER).up()?;
    for (number, host) in (1..).zip(TOGETHER) {
        let tunnel = format!(
            "ip link add vpn type vxlan id 1 dstport 4789 dev eth0; ip address add 172.16.0.{number}/24 dev vpn; ip link set vpn up
            for peer in 11 12 13; do [ $peer = 1{number} ] || bridge fdb append 00:00:00:00:00:00 dev vpn dst 10.0.0.$peer; done"
        );
        on(&lab, host, &tunnel)?;
    }
    Ok(lab)
}

fn private(number: usize) -> String {
    format!("10.0.0.1{number}")
}

fn public(number: usize) -> String {
    format!("203.0.113.1{number}")
}

/// One network with only the tunnel's addresses.
fn on_the_tunnel(lab: &Lab) -> Result<Configuration> {
    let mut all = Configuration::new(lab, &TOGETHER, WITH_ANY_SOURCE)?;
    for (number, host) in (1..).zip(TOGETHER) {
        let ssh = format!("{{ host = {:?} }}", public(number));
        all = all.without(host, "public_address").server(host, "ssh", ssh);
    }
    Ok(each(all, &TOGETHER, "private_address", |number| {
        format!("172.16.0.{number}")
    }))
}

fn a2_dials(lab: &Lab, addresses: [String; 2]) -> Result<()> {
    let wanted: BTreeSet<IpAddr> = addresses.iter().map(|one| one.parse()).collect::<Result<_, _>>()?;
    eventually("a2 dials the new addresses", || Ok(dialled(lab, "a2")? == wanted))
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_vpn_is_left_in_the_two_steps_that_the_refusal_names() -> Result<()> {
    let lab = with_tunnel(Builder::standard(&prefix("leave-vpn")))?;
    let tunnel = on_the_tunnel(&lab)?;
    let terraform = Scene::bootstrap_with_config(&lab, &TOGETHER, &tunnel)?.terraform;
    let before = (hosts_files(&lab, &TOGETHER)?, started(&lab, &TOGETHER)?);
    let widened = each(tunnel, &TOGETHER, "public_address", public);
    let real = each(widened.clone(), &TOGETHER, "private_address", private);
    let real = each(real, &TOGETHER, "network", |number| format!("site{number}"));
    terraform.write("main.tf", &real.render())?;

    let rule = "add table inet closed; add chain inet closed input { type filter hook input priority 0; }; \
                add rule inet closed input iifname eth1 tcp dport 2380 drop";
    on(&lab, "a3", &format!("nft '{rule}'"))?;
    let said = terraform
        .coded("apply", &[])?
        .refused(CLOSED, &["a1 a3 203.0.113.13:2380"])?;
    ensure!(
        !said.output.stderr.contains("203.0.113.12:2380"),
        "only a3 is closed: {said}"
    );
    on(&lab, "a3", "nft delete table inet closed")?;

    let steps = ["add only the `public_address` of a1, a2, a3", "2. Make the remaining"];
    terraform
        .coded("apply", &[])?
        .refused("change-listeners-first", &steps)?;
    ensure!((hosts_files(&lab, &TOGETHER)?, started(&lab, &TOGETHER)?) == before);
    let listeners = on(&lab, "a1", "ss -Hltn 'sport = :2380'")?;
    ensure!(
        listeners.lines().count() == 1,
        "a temporary listener is left: {listeners}"
    );

    terraform.converge(&widened.render())?;
    // It writes to the public addresses.
    let writer = Writer::start(&lab, &TOGETHER)?;
    terraform.converge(&real.render())?;
    a2_dials(&lab, [public(1), public(3)])?;
    for host in TOGETHER {
        on(&lab, host, "ip link del vpn")?;
    }
    one_cluster(&lab, &TOGETHER)?;
    let written = writer.stop()?;
    ensure!(written.lost.is_empty(), "{written}");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn edits_with_working_paths_take_one_apply_each() -> Result<()> {
    let lab = with_tunnel(Builder::standard(&prefix("edits")).dual_stack())?;
    let tunnel = on_the_tunnel(&lab)?;
    let terraform = Scene::bootstrap_with_config(&lab, &TOGETHER, &tunnel)?.terraform;
    let apply = |what: &'static str, edited: &Configuration| terraform.converge(&edited.render()).context(what);

    let one_moved = tunnel.clone().server("a1", "private_address", quoted(&private(1)));
    apply("a new private address without a public one", &one_moved)?;
    a2_dials(&lab, [private(1), "172.16.0.3".to_owned()])?;

    let widened = each(one_moved, &TOGETHER, "public_address", public);
    let renamed = each(widened, &TOGETHER, "network", |_| "renamed".to_owned());
    apply("a renamed network", &renamed)?;
    let apart = each(renamed, &TOGETHER, "network", |number| format!("site{number}"));
    let apart = each(apart, &TOGETHER, "private_address", private);
    apply("three networks", &apart)?;

    let six: Vec<String> = TOGETHER
        .iter()
        .map(|host| Ok(lab.ipv6(host)?.context("no IPv6")?.public.to_string()))
        .collect::<Result<_>>()?;
    let on_ipv6 = each(apart.clone(), &TOGETHER, "public_address", |number| {
        six[number - 1].clone()
    });
    apply("IPv4 to IPv6", &on_ipv6)?;
    a2_dials(&lab, [six[0].clone(), six[2].clone()])?;

    let own_port = apart.server("a3", "peer_port", "2390");
    apply("IPv6 to IPv4, with another port", &own_port)?;
    apply("outbound_only", &own_port.clone().server("a3", "outbound_only", "true"))?;
    apply("no longer outbound_only", &own_port)?;

    for host in TOGETHER {
        on(
            &lab,
            host,
            &format!("echo '{} first.example.net' >>/etc/hosts", public(1)),
        )?;
    }
    apply(
        "a DNS name",
        &own_port.server("a1", "public_address", quoted("first.example.net")),
    )?;
    apply("back to one network", &tunnel)?;
    a2_dials(&lab, ["172.16.0.1".to_owned(), "172.16.0.3".to_owned()])
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_link_that_does_not_come_up_replaces_no_path() -> Result<()> {
    let builder = Builder::standard(&prefix("edit-link")).two_interfaces(&["a1", "b1", "b2"]);
    let hosts = ["a1", "b1", "b2"];
    let lab = builder.only(&hosts).up()?;
    let direct = Configuration::new(&lab, &hosts, WITH_ANY_SOURCE)?.server("a1", "peer_port", "2390");
    let terraform = Scene::bootstrap_with_config(&lab, &hosts, &direct)?.terraform;
    let before = hosts_files(&lab, &hosts)?;
    lab.close_port("a1", "b1", 2382)?;
    let outbound = direct.server("a1", "outbound_only", "true");
    terraform.write("main.tf", &outbound.render())?;
    terraform
        .coded("apply", &[])?
        .refused(CLOSED, &["TCP from a1 to b1 port 2382"])?;
    ensure!(hosts_files(&lab, &hosts)? == before, "a hosts file was written");
    lab.open_ports("b1")?;
    terraform.converge(&outbound.render()).map(drop)
}
