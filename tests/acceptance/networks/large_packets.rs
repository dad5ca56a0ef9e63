//! The leader's path drops large packets: heartbeats and reads pass, and no write does.

use anyhow::{Context, Result, ensure};
use etcd_lab::Builder;
use serde_json::{Value, json};

use crate::harness::configuration::{Configuration, STATUS};
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{ctl, eventually, leader, on, status, to_lead};
use crate::harness::scene::Scene;
use crate::prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// Reads the status, and refreshes no member.
fn read_status(scene: &Scene<'_>) -> Result<Value> {
    scene.terraform.coded("apply", &["-refresh=false"])?.ok()?;
    scene.terraform.attributes("data.etcd_cluster_status.main")
}

fn has_stall(seen: &Value) -> bool {
    let codes = seen["problem_codes"].as_array();
    codes.is_some_and(|codes| codes.contains(&json!("writes-stalled")))
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_leader_that_commits_no_write_is_reported_and_the_advice_leads_out() -> Result<()> {
    let lab = Builder::standard(&prefix("stalled")).only(&HOSTS).up()?;
    // Closing the stalled streams would hold up the heartbeats too, and an election would end the stall.
    let stock = Configuration::new(&lab, &HOSTS, CHOSEN)?.cluster("close_silent_connections", "false");
    let scene = Scene::bootstrap_with_config(&lab, &HOSTS, &stock)?;
    let terraform = &scene.terraform;
    terraform.write("status.tf", STATUS)?;
    to_lead(&lab, &HOSTS, "a1")?;
    let large = format!("--command-timeout=2s put large {}", "x".repeat(8000));

    // One follower that gets no entries is that member's problem.
    lab.drop_larger("a1", "c1", 1300)?;
    eventually("b1 completes the quorum", || Ok(ctl(&lab, "a1", &large).is_ok()))?;
    let revision = || ctl(&lab, "a1", "get none -w fields");
    let before = revision()?;
    let seen = read_status(&scene)?;
    ensure!(
        seen["members"]["c1"]["healthy"] == false && !has_stall(&seen),
        "{seen:#}"
    );
    let plan = terraform.coded("plan", &[])?.ok()?;
    ensure!(!plan.warnings.contains("writes-stalled"), "{plan}");
    ensure!(revision()? == before, "a probe changed the revision");
    lab.open_ports("c1")?;
    eventually("c1 has caught up", || Ok(ctl(&lab, "c1", "get none").is_ok()))?;

    for follower in ["b1", "c1"] {
        lab.drop_larger("a1", follower, 1300)?;
    }
    ensure!(ctl(&lab, "a1", &large).is_err(), "the large write passed");
    let seen = read_status(&scene)?;
    ensure!(seen["healthy"] == false && has_stall(&seen), "{seen:#}");
    ensure!(seen["has_quorum"] == true && seen["leader"] == "a1", "{seen:#}");
    let plan = terraform.coded("plan", &[])?;
    let text = plan.warned("writes-stalled", &["MTU", "disk", "as root on a1"])?.text();
    let command = text.split('`').find(|part| part.starts_with("systemctl"));
    let command = command.context("no command")?;
    ensure!(seen["problems"].to_string().contains(command), "{seen:#}");

    let successor = status(&lab, "b1")?.member_id;
    let moved = ctl(&lab, "a1", &format!("move-leader {successor:x}"));
    ensure!(moved.is_err() && leader(&lab, &HOSTS)? == "a1", "move-leader would do");
    on(&lab, "a1", command)?;
    eventually("the others take writes", || Ok(ctl(&lab, "b1", &large).is_ok()))?;
    for follower in ["b1", "c1"] {
        lab.open_ports(follower)?;
    }
    terraform.apply()?;
    eventually("the status is healthy", || Ok(read_status(&scene)?["healthy"] == true))
}
