//! A member without `snapshots` takes one each day, and that is never in the way.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{leftovers, member_start_times, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::takeover::adoption::{import_blocks, import_by_id};

const TAKE_AND_COUNT: &str = "systemctl start etcd-snapshot@main && ls /var/lib/etcd-snapshots/main | wc -l";
const STATUS_HCL: &str = r#"
data "etcd_cluster_status" "main" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_member.this]
}
output "healthy" { value = data.etcd_cluster_status.main.healthy }
"#;

#[test]
fn the_default_arrives_as_drift_survives_an_import_and_can_be_turned_off() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("daily")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?;
    let is_null = || anyhow::Ok(terraform.attributes("etcd_member.this[\"a1\"]")?["snapshots"].is_null());
    terraform.converge(&cluster.render())?;
    ensure!(is_null()? && run_on(&lab, "a1", TAKE_AND_COUNT)? == "1");
    let started = member_start_times(&lab, &hosts)?;

    // That is what a server has after an upgrade of the provider.
    run_on(
        &lab,
        "a1",
        "systemctl disable --now etcd-snapshot@main.timer; rm /etc/systemd/system/etcd-snapshot@* /etc/etcd/main/scheduled-snapshot",
    )?;
    ensure!(terraform.converge(&cluster.render())?.contains("no restart"));
    run_on(&lab, "a1", "systemctl is-active etcd-snapshot@main.timer")?;

    terraform.delete_state()?;
    terraform.converge(&(cluster.render() + &import_blocks(&lab, "etcd_member.this", import_by_id)?))?;
    ensure!(is_null()?);

    terraform.converge(&cluster.with_member("snapshots", "{ schedule = \"never\" }").render())?;
    ensure!(!leftovers(&lab, "a1")?.contains("etcd-snapshot@"), "the timer stays");
    run_on(&lab, "a1", "ls /var/lib/etcd-snapshots/main/*.db")?;
    ensure!(member_start_times(&lab, &hosts)? == started, "a member restarted");
    Ok(())
}

#[test]
fn where_the_default_cannot_work_a_plan_warns_once_and_nothing_fails() -> Result<()> {
    let hosts = ["a1", "a2"];
    let lab = LabSpec::standard(&lab_prefix("daily-not")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    run_on(&lab, "a1", "mkdir /var/lib/etcd-members; mount -t tmpfs -o mode=755 volume /var/lib/etcd-members")?;
    run_on(&lab, "a2", "touch /var/lib/etcd-snapshots")?;
    let cluster = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?;
    terraform.converge(&(cluster.render() + STATUS_HCL))?;
    let plan = || terraform.run_with_codes("plan", &[])?.expect_success();
    let warned = plan()?.expect_warning("no-default-snapshots", &["set `snapshots`"])?;
    ensure!(warned.flat_text().matches("takes no daily snapshots").count() == 1, "{warned}");

    run_on(&lab, "a2", "rm /var/lib/etcd-snapshots")?;
    run_on(&lab, "a1", "mkdir -p /var/lib/etcd-snapshots/main")?;
    terraform.apply()?;
    plan()?.expect_warning("no-default-snapshots", &["a1", "another file system"])?;
    ensure!(run_on(&lab, "a1", TAKE_AND_COUNT)? == "0" && run_on(&lab, "a2", TAKE_AND_COUNT)? == "1");
    ensure!(terraform.output_value("healthy")? == true);

    terraform.converge(&cluster.with_member("snapshots", "{ schedule = \"yearly\" }").render())?;
    ensure!(!plan()?.warning_codes.contains("no-default-snapshots"));
    run_on(&lab, "a1", "ls /var/lib/etcd-snapshots/main/*.db").map(drop)
}
