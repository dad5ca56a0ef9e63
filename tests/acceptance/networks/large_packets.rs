//! The leader's path drops large packets: heartbeats and reads pass, and no write does.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};
use serde_json::{Value, json};

use crate::harness::configuration::{Configuration, STATUS_HCL};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{eventually, leader_host, member_status, move_leader_to, run_etcdctl, run_on};
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// Bootstraps a cluster in which a stall lasts as long as the test needs. Once a stalled stream is closed, etcd sends
/// its entries on the stream of the heartbeats. That stream stalls too, and the follower loses its leader.
fn bootstrap_with_leader_a1(lab: &Lab, has_tls: bool) -> Result<ClusterFixture<'_>> {
    // etcd closes a stream whose send buffer is full. With the default size, that takes about a minute.
    run_on(lab, "a1", "echo 4096 4194304 4194304 >/proc/sys/net/ipv4/tcp_wmem")?;
    let stock = Configuration::new(lab, &HOSTS, TESTED_ETCD_VERSION)?
        .with_cluster("close_silent_connections", "false")
        .with_cluster("tls", format!("{{ enabled = {has_tls} }}"));
    let fixture = ClusterFixture::bootstrap_with_config(lab, &HOSTS, &stock)?;
    move_leader_to(lab, &HOSTS, "a1")?;
    Ok(fixture)
}

fn large_write() -> String {
    format!("--command-timeout=2s put large {}", "x".repeat(8000))
}

/// Reads the status, and refreshes no member.
fn read_status(fixture: &ClusterFixture<'_>) -> Result<Value> {
    fixture.terraform.run_with_codes("apply", &["-refresh=false"])?.expect_success()?;
    fixture.terraform.attributes("data.etcd_cluster_status.main")
}

fn reports_stalled_writes(observed: &Value) -> bool {
    let codes = observed["problem_codes"].as_array();
    codes.is_some_and(|codes| codes.contains(&json!("writes-stalled")))
}

#[test]
fn a_leader_that_commits_no_write_is_reported_and_the_advice_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("stalled")).only_hosts(&HOSTS).start()?;
    let fixture = bootstrap_with_leader_a1(&lab, true)?;
    let terraform = &fixture.terraform;
    terraform.write_file("status.tf", STATUS_HCL)?;
    let large = large_write();

    // One follower that gets no entries is that member's problem.
    lab.drop_large_packets("a1", "c1", 1300)?;
    eventually("b1 completes the quorum", || Ok(run_etcdctl(&lab, "a1", &large).is_ok()))?;
    let revision = || run_etcdctl(&lab, "a1", "get none -w fields");
    let before = revision()?;
    let observed = read_status(&fixture)?;
    ensure!(observed["members"]["c1"]["healthy"] == false && !reports_stalled_writes(&observed), "{observed:#}");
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
    ensure!(observed["healthy"] == false && reports_stalled_writes(&observed), "{observed:#}");
    ensure!(observed["has_quorum"] == true && observed["leader"] == "a1", "{observed:#}");
    let plan = terraform.run_with_codes("plan", &[])?;
    let text = plan.expect_warning("writes-stalled", &["MTU", "disk", "as root on a1"])?.flat_text();
    let command = text.split('`').find(|part| part.starts_with("systemctl"));
    let command = command.context("no command")?;
    ensure!(observed["problems"].to_string().contains(command), "{observed:#}");

    let successor = member_status(&lab, "b1")?.member_id;
    let moved = run_etcdctl(&lab, "a1", &format!("move-leader {successor:x}"));
    ensure!(moved.is_err() && leader_host(&lab, &HOSTS)? == "a1", "move-leader would do");
    run_on(&lab, "a1", command)?;
    eventually("the others take writes", || Ok(run_etcdctl(&lab, "b1", &large).is_ok()))?;
    for follower in ["b1", "c1"] {
        lab.open_ports(follower)?;
    }
    terraform.apply()?;
    eventually("the status is healthy", || Ok(read_status(&fixture)?["healthy"] == true))
}

#[test]
fn a_member_without_a_leader_does_not_hide_stalled_writes() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("stall-cut")).only_hosts(&HOSTS).start()?;
    let fixture = bootstrap_with_leader_a1(&lab, true)?;
    for site in ["A", "B"] {
        lab.cut_link(site, "C")?;
    }
    eventually("c1 has no leader", || Ok(run_etcdctl(&lab, "c1", "endpoint status -w json")?.contains("no leader")))?;
    // The member that is refreshed first sends the run's only probe.
    let plan_c1 = || fixture.terraform.run_with_codes("plan", &[r#"-target=etcd_member.this["c1"]"#]);
    let plan = plan_c1()?.expect_warning("member-cut-off", &[])?;
    ensure!(!plan.warning_codes.contains("writes-stalled"), "{plan}");

    lab.drop_large_packets("a1", "b1", 1300)?;
    ensure!(run_etcdctl(&lab, "a1", &large_write()).is_err(), "the large write passed");
    let plan = plan_c1()?.expect_warning("writes-stalled", &["from a1"])?;
    // b1 alone is no quorum.
    ensure!(!plan.flat_text().contains("systemctl stop"), "{plan}");
    Ok(())
}

#[test]
fn a_member_without_a_status_does_not_hide_stalled_writes() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("stall-mute")).only_hosts(&HOSTS).start()?;
    // Without TLS, the kernel completes a connection to a stopped process.
    let fixture = bootstrap_with_leader_a1(&lab, false)?;
    run_on(&lab, "c1", "systemctl kill -s STOP etcd-main")?;
    lab.drop_large_packets("a1", "b1", 1300)?;
    ensure!(run_etcdctl(&lab, "a1", &large_write()).is_err(), "the large write passed");
    fixture
        .terraform
        .run_with_codes("plan", &[r#"-target=etcd_member.this["c1"]"#])?
        .expect_warning("writes-stalled", &["from a1"])
        .map(drop)
}
