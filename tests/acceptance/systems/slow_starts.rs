//! An etcd that needs minutes to start.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::disasters::lost_quorum::recovery_hcl;
use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{run_etcdctl, run_on};
use crate::lab_prefix;

/// Pauses each new etcd once it has read its log.
fn slow_down_starts(lab: &Lab, host: &str, seconds: u32) -> Result<()> {
    let script = format!(
        "journalctl -f -n 0 -o cat -u etcd-main | grep --line-buffered newRaft | while read -r _; do
           pid=$(cat /sys/fs/cgroup/system.slice/etcd-main.service/cgroup.procs || systemctl show --value -p MainPID etcd-main)
           kill -STOP $pid; sleep {seconds}; kill -CONT $pid
         done");
    lab.write_file(host, "/root/pause", script.as_bytes())?;
    run_on(lab, host, "systemd-run --quiet --nice=-20 --unit pause sh /root/pause").map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_roll_outlasts_the_default_limit_but_not_a_configured_one() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("slow-roll")).only_hosts(&hosts).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &hosts)?;
    for host in hosts {
        slow_down_starts(&lab, host, 110)?;
    }
    let changed = |count| {
        anyhow::Ok(
            Configuration::new(&lab, &hosts, ETCD_VERSION)?
                .with_member("config", format!("{{ snapshot-count = {count} }}")),
        )
    };
    fixture.terraform.converge(&changed(5000)?.render())?;

    fixture.terraform.write_file(
        "main.tf",
        &changed(6000)?.with_member("timeouts", r#"{ update = "25s" }"#).render(),
    )?;
    fixture
        .terraform
        .run_with_codes("apply", &[])?
        .expect_refusal("member-step-failed", &["may still be starting", "`timeouts.update`"])
        .map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_recovery_waits_for_a_slow_survivor() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("slow-survivor"))
        .only_hosts(&hosts)
        .start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &hosts)?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    lab.set_plugged("b1", false)?;

    // etcd waits for the lock on its database before it logs its index. The first start has logged the index 0.
    run_on(
        &lab,
        "a1",
        "systemd-run --quiet flock /var/lib/etcd/main/member/snap/db sleep 15",
    )?;
    let commands =
        PageSection::of_page("docs/guides/disaster-recovery.md", "Recover from quorum loss")?.next_block("shell")?;
    let printed = run_on(&lab, "a1", &commands.replace("sudo ", ""))?;
    ensure!(
        printed.contains("commit: ") && !printed.contains("commit: 0"),
        "{printed}"
    );

    slow_down_starts(&lab, "a1", 80)?;
    let recovered =
        Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_cluster("recovery", recovery_hcl("a1", &["b1"]));
    fixture.terraform.converge(&recovered.render())?;
    ensure!(run_etcdctl(&lab, "a1", "get kept")?.contains("yes"));
    Ok(())
}
