//! Machines get other private addresses while their members listen only on the previous ones.

use anyhow::{Context, Result, ensure};
use etcd_lab::{HostSpec, Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{
    assert_one_cluster, eventually, member_start_times, move_leader_to, run_etcdctl, run_on,
};
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "a2", "a3"];

fn single_network_lab(test: &str) -> Result<Lab> {
    let third = HostSpec::new("a3", "A", [10, 0, 0, 13]).one_to_one([203, 0, 113, 13]);
    LabSpec::standard(&lab_prefix(test)).with_host(third).only_hosts(&HOSTS).start()
}

/// The servers have only their present private addresses. Only SSH uses the public ones.
fn private_configuration(lab: &Lab) -> Result<Configuration> {
    let mut configuration = Configuration::new(lab, &HOSTS, ETCD_VERSION)?;
    for server in configuration.servers.values_mut() {
        let public = server.remove("public_address").context("no public address")?;
        server.insert("ssh".to_owned(), format!("{{ host = {public} }}"));
    }
    Ok(configuration)
}

/// Gives each host the address in 10.0.0.0/24 with this last byte.
fn move_hosts(lab: &Lab, moves: &[(&str, u8)]) -> Result<()> {
    // A second handle moves the hosts, since Terraform borrows the lab.
    let mut movers = Lab::attach(lab.prefix())?;
    moves.iter().try_for_each(|(host, last)| movers.set_private_address(host, [10, 0, 0, *last].into()))
}

/// Checks that one apply with the present addresses brings the cluster back, and restarts only the moved members.
fn apply_moves(fixture: &ClusterFixture<'_>, moves: &[(&str, u8)], options: &[&str]) -> Result<()> {
    let ClusterFixture { lab, terraform, .. } = fixture;
    let staying: Vec<&str> = HOSTS.into_iter().filter(|host| moves.iter().all(|(moved, _)| moved != host)).collect();
    let started = member_start_times(lab, &staying)?;
    terraform.write_file("main.tf", &private_configuration(&Lab::attach(lab.prefix())?)?.render())?;
    terraform.run_with_codes("apply", options)?.expect_success().with_context(|| format!("{moves:?} {options:?}"))?;
    ensure!(assert_one_cluster(lab, &HOSTS)? == fixture.cluster_id);
    ensure!(member_start_times(lab, &staying)? == started, "a member was restarted that has not moved");
    terraform.assert_empty_plan()
}

#[test]
fn one_apply_follows_a_majority_to_its_new_addresses() -> Result<()> {
    let lab = single_network_lab("lost-addresses")?;
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &private_configuration(&lab)?)?;
    let two = [("a2", 22), ("a3", 23)];
    move_hosts(&lab, &two)?;
    apply_moves(&fixture, &two, &[])?;

    let all = [("a1", 31), ("a2", 32), ("a3", 33)];
    move_hosts(&lab, &all)?;
    apply_moves(&fixture, &all, &["-parallelism=1"])
}

#[test]
fn a_quorum_of_members_on_lost_addresses_restarts_in_turns() -> Result<()> {
    let lab = single_network_lab("lost-quorate")?;
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &private_configuration(&lab)?)?;
    let moves = [("a2", 22), ("a3", 23)];
    // The kernel ends stale connections, by default after 15 minutes. The moved members then talk to a1 over their own.
    HOSTS.iter().try_for_each(|host| run_on(&lab, host, "echo 4 >/proc/sys/net/ipv4/tcp_retries2").map(drop))?;
    move_hosts(&lab, &moves)?;
    // The two moved members can't reach each other. If one of them led, the other would have no leader.
    move_leader_to(&lab, &HOSTS, "a1")?;
    eventually("the quorum is back", || Ok(HOSTS.iter().all(|host| run_etcdctl(&lab, host, "put k v").is_ok())))?;
    apply_moves(&fixture, &moves, &[])
}

#[test]
fn without_a_quorum_a_member_that_still_has_its_address_keeps_running() -> Result<()> {
    let lab = single_network_lab("lost-not")?;
    let configuration = private_configuration(&lab)?;
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &configuration)?.terraform;
    let started = member_start_times(&lab, &["a1"])?;
    lab.power_off_together(&["a2", "a3"])?;
    run_on(&lab, "a1", "ip address add 10.0.0.21/24 dev eth0")?;

    terraform.write_file("main.tf", &configuration.with_server("a1", "private_address", "\"10.0.0.21\"").render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-no-quorum", &[])?;
    ensure!(member_start_times(&lab, &["a1"])? == started && run_on(&lab, "a1", "pgrep -x etcd").is_ok());
    Ok(())
}
