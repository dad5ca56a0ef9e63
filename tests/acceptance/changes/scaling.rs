//! Members join and leave as the servers are edited, while a client writes through all of them.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::extent::TestExtent;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{assert_one_cluster, eventually, leader_host, leftovers, member_list, run_etcdctl};
use crate::harness::writer::Writer;
use crate::lab_prefix;

/// Makes Terraform call the provider one call at a time, so no call may wait for another call's work.
const PARALLELISM_1: &[&str] = &["-parallelism=1"];

impl<'a> ClusterFixture<'a> {
    /// Applies a configuration with members on `hosts` while a client writes, and checks the cluster and the writes.
    fn scale_to(&mut self, what: &str, hosts: &[&'a str], arguments: &[&str]) -> Result<()> {
        let writer = Writer::start(self.lab, &self.member_hosts)?;
        let configuration = Configuration::new(self.lab, hosts, ETCD_VERSION)?;
        self.terraform.write_file("main.tf", &configuration.render())?;
        for host in hosts.iter().filter(|host| !self.member_hosts.contains(host)) {
            writer.add_host(host);
        }
        for host in self.member_hosts.iter().filter(|host| !hosts.contains(host)) {
            writer.remove_host(host);
        }
        let begun = Instant::now();
        let mut command = vec!["apply", "-auto-approve", "-input=false", "-no-color"];
        command.extend(arguments);
        self.terraform.run(&command)?.ok().with_context(|| what.to_owned())?;
        let took = begun.elapsed();
        let left: Vec<&str> = self.member_hosts.iter().filter(|host| !hosts.contains(host)).copied().collect();
        self.member_hosts = hosts.to_vec();
        self.assert_healthy().with_context(|| what.to_owned())?;
        for host in left {
            let left = leftovers(self.lab, host)?;
            ensure!(left.is_empty(), "{what}: left on {host}: {left}");
        }
        let written = writer.stop()?;
        eprintln!("{what}: applied in {took:.1?}; {written}");
        written.assert_nothing_lost().with_context(|| what.to_owned())?;
        for host in hosts {
            ensure!(written.writes_by_host.contains_key(*host), "{what}: nothing was written through {host}");
        }
        Ok(())
    }
}

#[test]
fn three_become_five_and_three_again_without_the_leader() -> Result<()> {
    check_three_to_five_and_back("scale-five", 0.0)
}

#[test]
#[ignore = "by name: tests/slow at-a-distance"]
fn three_become_five_and_three_again_at_a_distance() -> Result<()> {
    check_three_to_five_and_back("scale-far", 50.0)
}

fn check_three_to_five_and_back(name: &str, one_way_ms: f64) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).start()?;
    lab.set_all_link_delays(Delay::ms(one_way_ms))?;
    let mut fixture = ClusterFixture::bootstrap(&lab, &["a1", "b1", "c1"])?;
    let five = ["a1", "a2", "b1", "b2", "c1"];
    let at = format!("at {} ms", 2.0 * one_way_ms);
    fixture.scale_to(&format!("3 to 5 {at}"), &five, &[])?;
    let leader = leader_host(&lab, &five)?;
    let also = if leader == "a1" { "b1" } else { "a1" };
    let stay: Vec<&str> = five.into_iter().filter(|host| *host != leader && *host != also).collect();
    fixture.scale_to(&format!("5 to 3 without the leader {leader} {at}"), &stay, &[])
}

#[test]
fn one_becomes_three_and_one_again() -> Result<()> {
    check_one_to_three_and_back("scale-one", TestExtent::Core)
}

#[test]
fn one_becomes_three_and_one_again_with_parallelism_1() -> Result<()> {
    check_one_to_three_and_back("scale-one-whole", TestExtent::Full)
}

fn check_one_to_three_and_back(name: &str, extent: TestExtent) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&["a1", "b1", "c1"]).start()?;
    let mut fixture = ClusterFixture::bootstrap(&lab, &["a1"])?;
    fixture.scale_to("1 to 3", &["a1", "b1", "c1"], &[])?;
    fixture.scale_to("3 to 1", &["b1"], &[])?;
    if extent == TestExtent::Core {
        return Ok(());
    }
    fixture.scale_to("1 to 3 one by one", &["a1", "b1", "c1"], PARALLELISM_1)?;
    fixture.scale_to("3 to 1 one by one", &["c1"], PARALLELISM_1)
}

#[test]
fn two_members_leave_and_two_join_in_one_apply() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("scale-two")).start()?;
    let mut fixture = ClusterFixture::bootstrap(&lab, &["a1", "b1", "c1"])?;
    fixture.scale_to("b1 and c1 become a2 and b2", &["a1", "a2", "b2"], &[])?;
    fixture.scale_to("a1 and a2 become b1 and c1, one by one", &["b1", "b2", "c1"], PARALLELISM_1)
}

/// Moves a cluster's only member to another server by editing only the members. Terraform deletes one and creates the
/// other, in any order.
#[test]
fn the_last_member_does_not_leave_before_another_one_has_joined() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("scale-last")).only_hosts(&["a1", "b1"]).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &["a1"])?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    let on = |members: &[&str]| -> Result<String> {
        let configuration = Configuration::new(&lab, &["a1", "b1"], ETCD_VERSION)?;
        Ok(configuration.members_on(members).render())
    };
    let is_whole = |host: &str| -> Result<()> {
        ensure!(assert_one_cluster(&lab, &[host])? == fixture.cluster_id, "{host} is of another cluster");
        let kept = run_etcdctl(&lab, host, "get kept --print-value-only")?;
        ensure!(kept.trim() == "yes", "{host} has {kept:?}");
        ensure!(member_list(&lab, host)?.len() == 1);
        fixture.terraform.assert_empty_plan()
    };
    fixture.terraform.write_config_and_init(&on(&["a1"])?)?;
    fixture.terraform.apply()?;
    fixture.terraform.write_config_and_init(&on(&["b1"])?)?;
    fixture.terraform.apply().context("a1 becomes b1")?;
    is_whole("b1")?;

    // One at a time: whichever comes first, the cluster serves all the while, and the second apply is the last one.
    fixture.terraform.write_config_and_init(&on(&["a1"])?)?;
    let mut apply = vec!["apply", "-auto-approve", "-input=false", "-no-color"];
    apply.extend(PARALLELISM_1);
    let output = fixture.terraform.run(&apply)?;
    if !output.success() {
        ensure!(
            output.stderr.contains("Member b1 can't leave") && output.stderr.contains("is the last member of its"),
            "{}",
            output.stderr
        );
        assert_one_cluster(&lab, &["a1", "b1"])?;
        fixture.terraform.run(&apply)?.ok().context("b1 becomes a1")?;
    }
    is_whole("a1")?;

    // All members go, and their servers with them but one: no member would be left when the others come.
    fixture.terraform.write_config_and_init(&on(&["a1", "b1"])?)?;
    fixture.terraform.apply().context("a1 and b1")?;
    fixture.terraform.write_config_and_init(&on(&[])?)?;
    let output = fixture.terraform.apply_expecting_failure()?;
    ensure!(output.contains("Code: leaving-last-member"), "{output}");
    fixture.terraform.write_config_and_init(&on(&["a1", "b1"])?)?;
    fixture.terraform.apply().context("a1 and b1 again")?;
    assert_one_cluster(&lab, &["a1", "b1"])?;
    fixture.terraform.destroy()?;
    ["a1", "b1"].iter().try_for_each(|host| {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
        Ok(())
    })
}

/// The outdated state is like that of an object that an interrupted run has left behind.
#[test]
fn a_member_leaves_with_a_state_from_before_others_joined() -> Result<()> {
    let (few, all) = (["a1", "a2"], ["a1", "a2", "b1", "c1"]);
    let lab = LabSpec::standard(&lab_prefix("older-state")).only_hosts(&all).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &few)?;
    let state = fixture.terraform.work_dir().join("terraform.tfstate");
    let before = std::fs::read(&state)?;
    let of = |hosts: &[&str]| Ok::<_, anyhow::Error>(Configuration::new(&lab, hosts, ETCD_VERSION)?.render());
    fixture.terraform.write_file("main.tf", &of(&all)?)?;
    fixture.terraform.apply()?;

    std::fs::write(&state, before)?;
    fixture.terraform.write_file("main.tf", &of(&few)?)?;
    let leaves = ["destroy", "-auto-approve", "-no-color", "-target=etcd_member.this[\"a1\"]"];
    fixture.terraform.run(&leaves)?.ok()?;
    let left = member_list(&lab, "b1")?;
    ensure!(left.len() == 3, "{left:?}");
    eventually("the others go on", || Ok(run_etcdctl(&lab, "c1", "put key value").is_ok()))
}
