//! Actions on a running cluster, while a client writes: their output, and their effects as seen from outside.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};
use serde_json::Value;

use crate::changes::two_applies::LOCK_KEY;
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::extent::TestExtent;
use crate::harness::observe::{assert_one_cluster, eventually, leader_host, member_start_times, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

const ACTIONS_HCL: &str = r#"
variable "leader" { default = "a1" }
variable "revision" { default = null }
variable "timeout" { default = null }
action "etcd_defragment" "all" {
  config { cluster = etcd_cluster.main }
}
action "etcd_move_leader" "to" {
  config {
    cluster = etcd_cluster.main
    server  = var.leader
  }
}
action "etcd_compact" "history" {
  config {
    cluster  = etcd_cluster.main
    keep     = var.revision == null ? 10 : null
    revision = var.revision
    timeout  = var.timeout
  }
}
action "etcd_disarm_alarms" "all" {
  config { cluster = etcd_cluster.main }
}
action "etcd_restart" "all" {
  config {
    cluster = etcd_cluster.main
    timeout = "3m"
  }
}
"#;

/// Invokes an action, and returns its output.
pub(crate) fn invoke(terraform: &Terraform<'_>, action: &str, more: &[&str]) -> Result<String> {
    let invoked = format!("-invoke=action.{action}");
    let mut arguments = vec!["apply", "-auto-approve", "-input=false", "-no-color", &invoked];
    arguments.extend(more);
    let output = terraform.run(&arguments)?.ok().with_context(|| action.to_owned())?;
    eprintln!("{output}");
    Ok(output)
}

/// Invokes an action that must fail, and returns its error on one line.
fn action_error(terraform: &Terraform<'_>, action: &str, more: &[&str]) -> Result<String> {
    let invoked = format!("-invoke=action.{action}");
    let mut arguments = vec!["apply", "-auto-approve", "-input=false", "-no-color", &invoked];
    arguments.extend(more);
    let output = terraform.run(&arguments)?;
    ensure!(!output.success(), "{action} succeeded:\n{}", output.stdout);
    let words = output.stderr.replace(['│', '╷', '╵'], " ");
    Ok(words.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// The size of a member's database, in bytes.
fn database_size(lab: &Lab, host: &str) -> Result<u64> {
    let text = run_etcdctl(lab, host, "endpoint status -w json")?;
    let value: Value = serde_json::from_str(&text)?;
    value[0]["Status"]["dbSize"].as_u64().context("no size")
}

#[test]
fn actions_keep_a_cluster_healthy_while_it_is_written_to() -> Result<()> {
    check_maintenance_actions("actions", TestExtent::Core)
}

#[test]
fn actions_spare_the_quorum_while_a_member_is_down() -> Result<()> {
    check_maintenance_actions("actions-whole", TestExtent::Full)
}

fn check_maintenance_actions(name: &str, extent: TestExtent) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?;
    terraform.write_config_and_init(&(configuration.render() + ACTIONS_HCL))?;
    terraform.apply()?;
    // Values that supersede each other: the space of all but the last can be won.
    let junk = "head -c 900000 /dev/urandom | base64 -w 0 | etcdctl put junk >/dev/null";
    for _ in 0..12 {
        run_etcdctl(&lab, "b1", &format!("version >/dev/null; {junk}"))?;
    }
    let before: Vec<u64> = HOSTS.iter().map(|host| database_size(&lab, host)).collect::<Result<_>>()?;
    let writer = Writer::start(&lab, &HOSTS)?;

    run_etcdctl(&lab, "a1", &format!("put {LOCK_KEY} 'a colleague'"))?;
    let locked = action_error(&terraform, "etcd_compact.history", &["-var=timeout=15s"])?;
    ensure!(locked.contains("a colleague holds the cluster lock"), "{locked}");
    run_etcdctl(&lab, "a1", &format!("del {LOCK_KEY}"))?;
    let future = action_error(&terraform, "etcd_compact.history", &["-var=revision=900000"])?;
    ensure!(future.contains("revision 900000 does not exist yet"), "{future}");
    let said = invoke(&terraform, "etcd_compact.history", &[])?;
    ensure!(said.contains("compacted the history before revision"), "{said}");

    let said = invoke(&terraform, "etcd_defragment.all", &[])?;
    for (host, before) in HOSTS.iter().zip(before) {
        ensure!(said.contains(&format!("{host}: ")), "{said}");
        let after = database_size(&lab, host)?;
        ensure!(after < before / 2, "{host} had {before} bytes and has {after}");
    }
    ensure!(said.contains("MiB freed on 3 members"), "{said}");

    for &next in extent.pick(&["b1", "a1"][..], &["b1", "c1", "a1"][..]) {
        let said = invoke(&terraform, "etcd_move_leader.to", &[&format!("-var=leader={next}")])?;
        let moved = said.contains("the leadership moved from") && said.contains(&format!(" to {next}"));
        ensure!(moved || said.contains(&format!("{next} is already the leader")), "{said}");
        ensure!(leader_host(&lab, &HOSTS)? == next, "{next} does not lead");
    }

    let before = member_start_times(&lab, &HOSTS)?;
    let said = invoke(&terraform, "etcd_restart.all", &[])?;
    ensure!(said.matches(" is back after ").count() == 3, "{said}");
    let after = member_start_times(&lab, &HOSTS)?;
    for host in HOSTS {
        ensure!(before[host] != after[host], "{host} was not restarted");
    }
    let last = after.iter().max_by_key(|(_, time)| **time).map(|(host, _)| host.as_str());
    ensure!(last == Some("a1"), "{last:?} was restarted last, and a1 led");

    let said = invoke(&terraform, "etcd_disarm_alarms.all", &[])?;
    ensure!(said.contains("no alarm is raised"), "{said}");

    let written = writer.stop()?;
    eprintln!("{written}");
    written.assert_nothing_lost()?;
    assert_one_cluster(&lab, &HOSTS)?;
    terraform.assert_empty_plan()?;
    if extent == TestExtent::Core {
        return Ok(());
    }

    // With one down the others are all that the quorum has.
    lab.exec("c1", "systemctl stop etcd-main.service")?.ok()?;
    eventually("a leader is left", || Ok(["a1", "b1"].contains(&leader_host(&lab, &["a1", "b1"])?)))?;
    let before = member_start_times(&lab, &["a1", "b1"])?;
    for (action, more) in [("etcd_defragment.all", "-var=leader=a1"), ("etcd_restart.all", "-var=leader=a1")] {
        let why = action_error(&terraform, action, &[more])?;
        ensure!(why.contains("1 of 3") && why.contains("c1") && why.contains("Code: "), "{action}: {why}");
    }
    ensure!(member_start_times(&lab, &["a1", "b1"])? == before, "a member was restarted all the same");
    // It waits for the others to come back, and no longer when it is told to stop.
    let words = ["apply", "-auto-approve", "-input=false", "-no-color", "-invoke=action.etcd_restart.all"];
    let running = terraform.start_in_background(&words)?;
    eventually("it has its turn", || {
        Ok(run_etcdctl(&lab, "a1", "get --prefix --keys-only terraform-provider-etcd/")?.contains("lock"))
    })?;
    let begun = Instant::now();
    running.interrupt()?;
    let output = running.wait()?;
    ensure!(output.stderr.contains("The action was stopped on request"), "{}{}", output.stdout, output.stderr);
    ensure!(begun.elapsed() < Duration::from_secs(30), "it took {:?} to stop", begun.elapsed());

    let why = action_error(&terraform, "etcd_move_leader.to", &["-var=leader=c1"])?;
    ensure!(why.contains("the member on c1 does not answer"), "{why}");
    Ok(())
}
