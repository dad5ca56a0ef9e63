//! Members join and leave as the servers are edited, while a client writes through all of them.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Delay};

use crate::harness::configuration::Configuration;
use crate::harness::extent::Extent;
use crate::harness::outside::{ctl, eventually, leader, leftovers, member_list, one_cluster};
use crate::harness::scene::{Scene, VERSION};
use crate::harness::writer::Writer;
use crate::prefix;

/// One call at a time, so no call may wait for another call's work.
const ONE_BY_ONE: &[&str] = &["-parallelism=1"];

impl<'a> Scene<'a> {
    /// Applies a configuration with these servers while a client writes, and looks at everything.
    fn become_these(&mut self, what: &str, hosts: &[&'a str], arguments: &[&str]) -> Result<()> {
        let writer = Writer::start(self.lab, &self.hosts)?;
        let configuration = Configuration::new(self.lab, hosts, VERSION)?;
        self.terraform.write("main.tf", &configuration.render())?;
        for host in hosts.iter().filter(|host| !self.hosts.contains(host)) {
            writer.through(host);
        }
        for host in self.hosts.iter().filter(|host| !hosts.contains(host)) {
            writer.without(host);
        }
        let begun = Instant::now();
        let mut command = vec!["apply", "-auto-approve", "-input=false", "-no-color"];
        command.extend(arguments);
        self.terraform.run(&command)?.ok().with_context(|| what.to_owned())?;
        let took = begun.elapsed();
        let left: Vec<&str> = self
            .hosts
            .iter()
            .filter(|host| !hosts.contains(host))
            .copied()
            .collect();
        self.hosts = hosts.to_vec();
        self.is_whole().with_context(|| what.to_owned())?;
        for host in left {
            let left = leftovers(self.lab, host)?;
            ensure!(left.is_empty(), "{what}: left on {host}: {left}");
        }
        let written = writer.stop()?;
        eprintln!("{what}: applied in {took:.1?}; {written}");
        written.nothing_lost().with_context(|| what.to_owned())?;
        for host in hosts {
            ensure!(
                written.through.contains_key(*host),
                "{what}: nothing was written through {host}"
            );
        }
        Ok(())
    }
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn three_become_five_and_three_again_without_the_leader() -> Result<()> {
    check_three_to_five_and_back("scale-five", 0.0)
}

#[test]
#[ignore = "by name: tests/slow at-a-distance"]
fn three_become_five_and_three_again_at_a_distance() -> Result<()> {
    check_three_to_five_and_back("scale-far", 50.0)
}

fn check_three_to_five_and_back(name: &str, one_way: f64) -> Result<()> {
    let lab = Builder::standard(&prefix(name)).up()?;
    lab.wan_everywhere(Delay::ms(one_way))?;
    let mut scene = Scene::bootstrap(&lab, &["a1", "b1", "c1"])?;
    let five = ["a1", "a2", "b1", "b2", "c1"];
    let at = format!("at {} ms", 2.0 * one_way);
    scene.become_these(&format!("3 to 5 {at}"), &five, &[])?;
    let leader = leader(&lab, &five)?;
    let also = if leader == "a1" { "b1" } else { "a1" };
    let stay: Vec<&str> = five
        .into_iter()
        .filter(|host| *host != leader && *host != also)
        .collect();
    scene.become_these(&format!("5 to 3 without the leader {leader} {at}"), &stay, &[])
}

#[test]
fn one_becomes_three_and_one_again() -> Result<()> {
    one_and_three("scale-one", Extent::Core)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn one_becomes_three_and_one_again_call_by_call() -> Result<()> {
    one_and_three("scale-one-whole", Extent::Full)
}

fn one_and_three(name: &str, extent: Extent) -> Result<()> {
    let lab = Builder::standard(&prefix(name)).only(&["a1", "b1", "c1"]).up()?;
    let mut scene = Scene::bootstrap(&lab, &["a1"])?;
    scene.become_these("1 to 3", &["a1", "b1", "c1"], &[])?;
    scene.become_these("3 to 1", &["b1"], &[])?;
    if extent == Extent::Core {
        return Ok(());
    }
    scene.become_these("1 to 3 one by one", &["a1", "b1", "c1"], ONE_BY_ONE)?;
    scene.become_these("3 to 1 one by one", &["c1"], ONE_BY_ONE)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn two_go_and_two_come_in_one_apply() -> Result<()> {
    let lab = Builder::standard(&prefix("scale-two")).up()?;
    let mut scene = Scene::bootstrap(&lab, &["a1", "b1", "c1"])?;
    scene.become_these("b1 and c1 become a2 and b2", &["a1", "a2", "b2"], &[])?;
    scene.become_these(
        "a1 and a2 become b1 and c1, one by one",
        &["b1", "b2", "c1"],
        ONE_BY_ONE,
    )
}

/// Moves a cluster's only member to another server by editing only the members. Terraform deletes one and creates the other, in any order.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_last_member_does_not_leave_before_another_one_has_come() -> Result<()> {
    let lab = Builder::standard(&prefix("scale-last")).only(&["a1", "b1"]).up()?;
    let scene = Scene::bootstrap(&lab, &["a1"])?;
    ctl(&lab, "a1", "put kept yes")?;
    let on = |members: &[&str]| -> Result<String> {
        let configuration = Configuration::new(&lab, &["a1", "b1"], VERSION)?;
        Ok(configuration.members_on(members).render())
    };
    let is_whole = |host: &str| -> Result<()> {
        ensure!(
            one_cluster(&lab, &[host])? == scene.cluster,
            "{host} is of another cluster"
        );
        let kept = ctl(&lab, host, "get kept --print-value-only")?;
        ensure!(kept.trim() == "yes", "{host} has {kept:?}");
        ensure!(member_list(&lab, host)?.len() == 1);
        scene.terraform.nothing_to_do()
    };
    scene.terraform.configure(&on(&["a1"])?)?;
    scene.terraform.apply()?;
    scene.terraform.configure(&on(&["b1"])?)?;
    scene.terraform.apply().context("a1 becomes b1")?;
    is_whole("b1")?;

    // One at a time: whichever comes first, the cluster serves all the while, and the second apply is the last one.
    scene.terraform.configure(&on(&["a1"])?)?;
    let mut apply = vec!["apply", "-auto-approve", "-input=false", "-no-color"];
    apply.extend(ONE_BY_ONE);
    let said = scene.terraform.run(&apply)?;
    if !said.success() {
        ensure!(
            said.stderr.contains("Member b1 can't leave") && said.stderr.contains("is the last member of its"),
            "{}",
            said.stderr
        );
        one_cluster(&lab, &["a1", "b1"])?;
        scene.terraform.run(&apply)?.ok().context("b1 becomes a1")?;
    }
    is_whole("a1")?;

    // All members go, and their servers with them but one: no member would be left when the others come.
    scene.terraform.configure(&on(&["a1", "b1"])?)?;
    scene.terraform.apply().context("a1 and b1")?;
    scene.terraform.configure(&on(&[])?)?;
    let said = scene.terraform.apply_fails()?;
    ensure!(said.contains("Code: leaving-last-member"), "{said}");
    scene.terraform.configure(&on(&["a1", "b1"])?)?;
    scene.terraform.apply().context("a1 and b1 again")?;
    one_cluster(&lab, &["a1", "b1"])?;
    scene.terraform.destroy()?;
    ["a1", "b1"].iter().try_for_each(|host| {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
        Ok(())
    })
}

/// As that of an object that an interrupted run has left behind.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_member_leaves_by_a_state_from_before_others_came() -> Result<()> {
    let (few, all) = (["a1", "a2"], ["a1", "a2", "b1", "c1"]);
    let lab = Builder::standard(&prefix("older-state")).only(&all).up()?;
    let scene = Scene::bootstrap(&lab, &few)?;
    let state = scene.terraform.work().join("terraform.tfstate");
    let before = std::fs::read(&state)?;
    let of = |hosts: &[&str]| Ok::<_, anyhow::Error>(Configuration::new(&lab, hosts, VERSION)?.render());
    scene.terraform.write("main.tf", &of(&all)?)?;
    scene.terraform.apply()?;

    std::fs::write(&state, before)?;
    scene.terraform.write("main.tf", &of(&few)?)?;
    let leaves = [
        "destroy",
        "-auto-approve",
        "-no-color",
        "-target=etcd_member.this[\"a1\"]",
    ];
    scene.terraform.run(&leaves)?.ok()?;
    let left = member_list(&lab, "b1")?;
    ensure!(left.len() == 3, "{left:?}");
    eventually("the others go on", || Ok(ctl(&lab, "c1", "put key value").is_ok()))
}
