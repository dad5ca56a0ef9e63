//! The leader's path drops large packets: heartbeats and reads pass, and no write does.

use anyhow::{Context, Result, ensure};
use etcd_lab::LabSpec;
use serde_json::{Value, json};

use crate::harness::configuration::{Configuration, STATUS_HCL};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{eventually, leader_host, member_status, move_leader_to, run_etcdctl, run_on};
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// Reads the status, and refreshes no member.
fn read_status(fixture: &ClusterFixture<'_>) -> Result<Value> {
    fixture
        .terraform
        .run_with_codes("apply", &["-refresh=false"])?
        .expect_success()?;
    fixture.terraform.attributes("data.etcd_cluster_status.main")
}

fn reports_stalled_writes(observed: &Value) -> bool {
    let codes = observed["problem_codes"].as_array();
    codes.is_some_and(|codes| codes.contains(&json!("writes-stalled")))
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_leader_that_commits_no_write_is_reported_and_the_advice_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("stalled")).only_hosts(&HOSTS).start()?;
    // Closing the stalled streams would hold up the heartbeats too, and an election would end the stall.
    let stock =
        Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?.with_cluster("close_silent_connections", "false");
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &stock)?;
    let terraform = &fixture.terraform;
    terraform.write_file("status.tf", STATUS_HCL)?;
    move_leader_to(&lab, &HOSTS, "a1")?;
    let large = format!("--command-timeout=2s put large {}", "x".repeat(8000));

    // One follower that gets no entries is that member's problem.
    lab.drop_large_packets("a1", "c1", 1300)?;
    eventually(
        "b1 completes the quorum",
        || Ok(run_etcdctl(&lab, "a1", &large).is_ok()),
    )?;
    let revision = || run_etcdctl(&lab, "a1", "get none -w fields");
    let before = revision()?;
    let observed = read_status(&fixture)?;
    ensure!(
        observed["members"]["c1"]["healthy"] == false && !reports_stalled_writes(&observed),
        "{observed:#}"
    );
    let plan = terraform.run_with_codes("plan", &[])?.expect_success()?;
    ensure!(!plan.warning_codes.contains("writes-stalled"), "{plan}");
    ensure!(revision()? == before, "a probe changed the revision");
    lab.open_ports("c1")?;
    eventually("c1 has caught up", || Ok(run_etcdctl(&lab, "c1", "get none").is_ok()))?;

    for follower in ["b1", "c1"] {
        lab.drop_large_packets("a1", follower, 1300)?;
    }
    ensure!(run_etcdctl(&lab, "a1", &large).is_err(), "the large write passed");
    let observed = read_status(&fixture)?;
    ensure!(
        observed["healthy"] == false && reports_stalled_writes(&observed),
        "{observed:#}"
    );
    ensure!(
        observed["has_quorum"] == true && observed["leader"] == "a1",
        "{observed:#}"
    );
    let plan = terraform.run_with_codes("plan", &[])?;
    let text = plan
        .expect_warning("writes-stalled", &["MTU", "disk", "as root on a1"])?
        .flat_text();
    let command = text.split('`').find(|part| part.starts_with("systemctl"));
    let command = command.context("no command")?;
    ensure!(observed["problems"].to_string().contains(command), "{observed:#}");

    let successor = member_status(&lab, "b1")?.member_id;
    let moved = run_etcdctl(&lab, "a1", &format!("move-leader {successor:x}"));
    ensure!(
        moved.is_err() && leader_host(&lab, &HOSTS)? == "a1",
        "move-leader would do"
    );
    run_on(&lab, "a1", command)?;
    eventually("the others take writes", || Ok(run_etcdctl(&lab, "b1", &large).is_ok()))?;
    for follower in ["b1", "c1"] {
        lab.open_ports(follower)?;
    }
    terraform.apply()?;
    eventually(
        "the status is healthy",
        || Ok(read_status(&fixture)?["healthy"] == true),
    )
}
