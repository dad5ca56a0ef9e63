//! The networks and addresses of a running cluster are edited. Each new path is dialed before a hosts file gets it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use etcd_lab::{HostSpec, Lab, LabSpec};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::VERSION_WITH_ANY_SOURCE;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{assert_one_cluster, eventually, member_start_times, outgoing_peer_addresses, run_on};
use crate::harness::writer::Writer;
use crate::lab_prefix;

const PATH_CLOSED_CODE: &str = "change-new-path-closed";
const HOSTS_IN_THREE_SITES: [&str; 3] = ["a1", "b2", "c1"];
pub(crate) const HOSTS_IN_ONE_SITE: [&str; 3] = ["a1", "a2", "a3"];

fn hosts_files(lab: &Lab, hosts: &[&str]) -> Result<Vec<String>> {
    hosts.iter().map(|host| lab.read_file(host, "/etc/hosts")).collect()
}

pub(crate) fn set_on_each_server(
    configuration: Configuration,
    hosts: &[&str],
    name: &str,
    value: impl Fn(usize) -> String,
) -> Configuration {
    let set = |all: Configuration, (number, host): (usize, &&str)| {
        all.with_server(host, name, hcl_string(&value(number + 1)))
    };
    hosts.iter().enumerate().fold(configuration, set)
}

#[test]
fn merging_networks_is_refused_until_they_are_peered() -> Result<()> {
    let builder = LabSpec::standard(&lab_prefix("peering")).with_public_interfaces(&HOSTS_IN_THREE_SITES);
    let lab = builder.only_hosts(&HOSTS_IN_THREE_SITES).start()?;
    let apart = Configuration::new(&lab, &HOSTS_IN_THREE_SITES, VERSION_WITH_ANY_SOURCE)?;
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &HOSTS_IN_THREE_SITES, &apart)?;
    let before = hosts_files(&lab, &HOSTS_IN_THREE_SITES)?;
    let peered = set_on_each_server(apart.clone(), &HOSTS_IN_THREE_SITES, "network", |_| "one".to_owned());
    fixture.terraform.write_file("main.tf", &peered.render())?;
    let words = ["a1 b2 10.0.0.12:2380", "c1 a1 10.0.0.11:2380", "changed nothing"];
    fixture.terraform.run_with_codes("apply", &[])?.expect_refusal(PATH_CLOSED_CODE, &words)?;
    ensure!(hosts_files(&lab, &HOSTS_IN_THREE_SITES)? == before, "a hosts file was written");
    fixture.terraform.converge(&apart.render())?;
    fixture.assert_healthy()
}

#[test]
fn without_the_preflight_an_apply_that_ends_the_quorum_fails() -> Result<()> {
    let builder = LabSpec::standard(&lab_prefix("peering-off")).with_public_interfaces(&HOSTS_IN_THREE_SITES);
    let lab = builder.only_hosts(&HOSTS_IN_THREE_SITES).start()?;
    let apart = Configuration::new(&lab, &HOSTS_IN_THREE_SITES, VERSION_WITH_ANY_SOURCE)?
        .with_cluster("preflight", "{ peer_ports = false }")
        .with_member("timeouts", r#"{ update = "45s" }"#);
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &HOSTS_IN_THREE_SITES, &apart)?;
    let peered = set_on_each_server(apart.clone(), &HOSTS_IN_THREE_SITES, "network", |_| "one".to_owned());
    fixture.terraform.write_file("main.tf", &peered.render())?;
    let applied = fixture.terraform.run_with_codes("apply", &[])?;
    applied.expect_refusal("member-new-addresses-lost-quorum", &["previous addresses"])?;
    fixture.terraform.converge(&apart.render())?;
    fixture.assert_healthy()
}

/// Three hosts of one site with a public interface each. A tunnel gives them the addresses 172.16.0.N.
pub(crate) fn lab_with_tunnel(builder: LabSpec) -> Result<Lab> {
    let third = HostSpec::new("a3", "A", [10, 0, 0, 13]).one_to_one([203, 0, 113, 13]);
    let lab = builder.only_hosts(&["a1", "a2"]).with_host(third).with_public_interfaces(&HOSTS_IN_ONE_SITE).start()?;
    for (number, host) in (1..).zip(HOSTS_IN_ONE_SITE) {
        let tunnel = format!(
            "ip link add vpn type vxlan id 1 dstport 4789 dev eth0; ip address add 172.16.0.{number}/24 dev vpn; ip link set vpn up
            for peer in 11 12 13; do [ $peer = 1{number} ] || bridge fdb append 00:00:00:00:00:00 dev vpn dst 10.0.0.$peer; done"
        );
        run_on(&lab, host, &tunnel)?;
    }
    Ok(lab)
}

pub(crate) fn private_address(number: usize) -> String {
    format!("10.0.0.1{number}")
}

pub(crate) fn public_address(number: usize) -> String {
    format!("203.0.113.1{number}")
}

/// A configuration with one network, whose servers have only the tunnel's addresses.
pub(crate) fn config_on_tunnel(lab: &Lab) -> Result<Configuration> {
    let mut all = Configuration::new(lab, &HOSTS_IN_ONE_SITE, VERSION_WITH_ANY_SOURCE)?;
    for (number, host) in (1..).zip(HOSTS_IN_ONE_SITE) {
        let ssh = format!("{{ host = {:?} }}", public_address(number));
        all = all.without_server_argument(host, "public_address").with_server(host, "ssh", ssh);
    }
    Ok(set_on_each_server(all, &HOSTS_IN_ONE_SITE, "private_address", |number| format!("172.16.0.{number}")))
}

fn wait_until_a2_dials(lab: &Lab, addresses: [String; 2]) -> Result<()> {
    let desired: BTreeSet<IpAddr> = addresses.iter().map(|one| one.parse()).collect::<Result<_, _>>()?;
    eventually("a2 dials the new addresses", || Ok(outgoing_peer_addresses(lab, "a2")? == desired))
}

#[test]
fn a_vpn_is_left_in_the_two_steps_that_the_refusal_names() -> Result<()> {
    let lab = lab_with_tunnel(LabSpec::standard(&lab_prefix("leave-vpn")))?;
    let tunnel = config_on_tunnel(&lab)?;
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &HOSTS_IN_ONE_SITE, &tunnel)?.terraform;
    let before = (hosts_files(&lab, &HOSTS_IN_ONE_SITE)?, member_start_times(&lab, &HOSTS_IN_ONE_SITE)?);
    let widened = set_on_each_server(tunnel, &HOSTS_IN_ONE_SITE, "public_address", public_address);
    let real = set_on_each_server(widened.clone(), &HOSTS_IN_ONE_SITE, "private_address", private_address);
    let real = set_on_each_server(real, &HOSTS_IN_ONE_SITE, "network", |number| format!("site{number}"));
    terraform.write_file("main.tf", &real.render())?;

    let rule = "add table inet closed; add chain inet closed input { type filter hook input priority 0; }; \
                add rule inet closed input iifname eth1 tcp dport 2380 drop";
    run_on(&lab, "a3", &format!("nft '{rule}'"))?;
    let output =
        terraform.run_with_codes("apply", &[])?.expect_refusal(PATH_CLOSED_CODE, &["a1 a3 203.0.113.13:2380"])?;
    ensure!(!output.output.stderr.contains("203.0.113.12:2380"), "only a3 is closed: {output}");
    run_on(&lab, "a3", "nft delete table inet closed")?;

    let steps = ["add only the `public_address` of a1, a2, a3", "2. Make the remaining"];
    terraform.run_with_codes("apply", &[])?.expect_refusal("change-listeners-first", &steps)?;
    ensure!((hosts_files(&lab, &HOSTS_IN_ONE_SITE)?, member_start_times(&lab, &HOSTS_IN_ONE_SITE)?) == before);
    let listeners = run_on(&lab, "a1", "ss -Hltn 'sport = :2380'")?;
    ensure!(listeners.lines().count() == 1, "a temporary listener is left: {listeners}");

    terraform.converge(&widened.render())?;
    // It writes to the public addresses.
    let writer = Writer::start(&lab, &HOSTS_IN_ONE_SITE)?;
    terraform.converge(&real.render())?;
    wait_until_a2_dials(&lab, [public_address(1), public_address(3)])?;
    for host in HOSTS_IN_ONE_SITE {
        run_on(&lab, host, "ip link del vpn")?;
    }
    assert_one_cluster(&lab, &HOSTS_IN_ONE_SITE)?;
    let written = writer.stop()?;
    ensure!(written.lost_by_host.is_empty(), "{written}");
    Ok(())
}

#[test]
fn edits_with_working_paths_take_one_apply_each() -> Result<()> {
    let lab = lab_with_tunnel(LabSpec::standard(&lab_prefix("edits")).dual_stack())?;
    let tunnel = config_on_tunnel(&lab)?;
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &HOSTS_IN_ONE_SITE, &tunnel)?.terraform;
    let apply = |what: &'static str, edited: &Configuration| terraform.converge(&edited.render()).context(what);

    let one_moved = tunnel.clone().with_server("a1", "private_address", hcl_string(&private_address(1)));
    apply("a new private address without a public one", &one_moved)?;
    wait_until_a2_dials(&lab, [private_address(1), "172.16.0.3".to_owned()])?;

    let widened = set_on_each_server(one_moved, &HOSTS_IN_ONE_SITE, "public_address", public_address);
    let renamed = set_on_each_server(widened, &HOSTS_IN_ONE_SITE, "network", |_| "renamed".to_owned());
    apply("a renamed network", &renamed)?;
    let apart = set_on_each_server(renamed, &HOSTS_IN_ONE_SITE, "network", |number| format!("site{number}"));
    let apart = set_on_each_server(apart, &HOSTS_IN_ONE_SITE, "private_address", private_address);
    apply("three networks", &apart)?;

    let six: Vec<String> = HOSTS_IN_ONE_SITE
        .iter()
        .map(|host| Ok(lab.ipv6(host)?.context("no IPv6")?.public.to_string()))
        .collect::<Result<_>>()?;
    let on_ipv6 =
        set_on_each_server(apart.clone(), &HOSTS_IN_ONE_SITE, "public_address", |number| six[number - 1].clone());
    apply("IPv4 to IPv6", &on_ipv6)?;
    wait_until_a2_dials(&lab, [six[0].clone(), six[2].clone()])?;

    let own_port = apart.with_server("a3", "peer_port", "2390");
    apply("IPv6 to IPv4, with another port", &own_port)?;
    apply("outbound_only", &own_port.clone().with_server("a3", "outbound_only", "true"))?;
    apply("no longer outbound_only", &own_port)?;

    for host in HOSTS_IN_ONE_SITE {
        run_on(&lab, host, &format!("echo '{} first.example.net' >>/etc/hosts", public_address(1)))?;
    }
    apply("a DNS name", &own_port.with_server("a1", "public_address", hcl_string("first.example.net")))?;
    apply("back to one network", &tunnel)?;
    wait_until_a2_dials(&lab, ["172.16.0.1".to_owned(), "172.16.0.3".to_owned()])
}

#[test]
fn a_link_that_does_not_come_up_replaces_no_path() -> Result<()> {
    let builder = LabSpec::standard(&lab_prefix("edit-link")).with_public_interfaces(&["a1", "b1", "b2"]);
    let hosts = ["a1", "b1", "b2"];
    let lab = builder.only_hosts(&hosts).start()?;
    let direct = Configuration::new(&lab, &hosts, VERSION_WITH_ANY_SOURCE)?.with_server("a1", "peer_port", "2390");
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &hosts, &direct)?.terraform;
    let before = hosts_files(&lab, &hosts)?;
    lab.close_port("a1", "b1", 2382)?;
    let outbound = direct.with_server("a1", "outbound_only", "true");
    terraform.write_file("main.tf", &outbound.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal(PATH_CLOSED_CODE, &["TCP from a1 to b1 port 2382"])?;
    ensure!(hosts_files(&lab, &hosts)? == before, "a hosts file was written");
    lab.open_ports("b1")?;
    terraform.converge(&outbound.render()).map(drop)
}
