//! An etcd that needs minutes to start.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::disasters::lost_quorum::recovery_hcl;
use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{run_etcdctl, run_on};
use crate::lab_prefix;

/// Pauses the next etcd once it has read its log.
fn pause_next_start(lab: &Lab, host: &str, seconds: u32) -> Result<()> {
    let script = format!(
        "journalctl -f -n 0 -o cat -u etcd-main | {{
           grep -q newRaft; systemctl kill -s STOP etcd-main; sleep {seconds}; systemctl kill -s CONT etcd-main
         }}"
    );
    run_on(lab, host, &format!("systemd-run --quiet sh -c '{script}'")).map(drop)
}

/// Takes the lock on the database when etcd exits. The next etcd waits for it before it reads its log.
fn delay_next_start(lab: &Lab, host: &str, seconds: u32) -> Result<()> {
    run_on(lab, host, &format!("systemd-run --quiet flock /var/lib/etcd-members/main/member/snap/db sleep {seconds}"))
        .map(drop)
}

#[test]
fn a_roll_outlasts_the_default_limit_but_not_a_configured_one() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("slow-roll")).only_hosts(&hosts).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &hosts)?;
    for host in hosts {
        delay_next_start(&lab, host, 110)?;
    }
    let changed = |count| {
        anyhow::Ok(
            Configuration::new(&lab, &hosts, ETCD_VERSION)?
                .with_member("config", format!("{{ snapshot-count = {count} }}")),
        )
    };
    fixture.terraform.converge(&changed(5000)?.render())?;

    for host in hosts {
        delay_next_start(&lab, host, 110)?;
    }

    fixture
        .terraform
        .write_file("main.tf", &changed(6000)?.with_member("timeouts", r#"{ update = "25s" }"#).render())?;
    fixture
        .terraform
        .run_with_codes("apply", &[])?
        .expect_refusal("member-step-failed", &["may still be starting", "`timeouts.update`"])
        .map(drop)
}

#[test]
fn a_recovery_waits_for_a_slow_survivor() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("slow-survivor")).only_hosts(&hosts).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &hosts)?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    lab.set_plugged("b1", false)?;

    pause_next_start(&lab, "a1", 80)?;
    let recovered =
        Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_cluster("recovery", recovery_hcl("a1", &["b1"]));
    fixture.terraform.converge(&recovered.render())?;
    ensure!(run_etcdctl(&lab, "a1", "get kept")?.contains("yes"));
    Ok(())
}

#[test]
fn a_start_that_hangs_beside_a_growing_leader_ends_at_the_default_limit() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("hung-start")).only_hosts(&hosts).start()?;
    let terraform = ClusterFixture::bootstrap(&lab, &hosts)?.terraform;
    // From this size on, etcd allocates 16 MB ahead.
    run_on(
        &lab,
        "a1",
        "for n in $(seq 18); do head -c 1000000 /dev/zero | etcdctl-main put /large/$n; done; etcdctl-main defrag",
    )?;
    run_on(
        &lab,
        "a1",
        "systemd-run --quiet sh -c 'while sleep 3; do head -c 50000 /dev/zero | etcdctl-main put /busy; done'",
    )?;
    // An apply that still waits then succeeds.
    delay_next_start(&lab, "b1", 480)?;
    let changed = Configuration::new(&lab, &hosts, ETCD_VERSION)?
        .with_member("config", r#"each.key == "b1" ? { snapshot-count = 5000 } : null"#);
    terraform.write_file("main.tf", &changed.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-step-failed", &["`timeouts.update`"]).map(drop)
}

#[test]
fn a_member_waits_for_the_slow_peer_that_its_quorum_needs() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("slow-peer")).only_hosts(&hosts).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &hosts)?;
    hosts.iter().try_for_each(|host| run_on(&lab, host, "systemctl stop etcd-main").map(drop))?;
    delay_next_start(&lab, "b1", 335)?;
    // So no call of the apply watches this start.
    run_on(&lab, "b1", "systemctl start --no-block etcd-main")?;
    // etcd handles this signal and does nothing, so it seems to compute while it waits.
    let work = "sleep 80; timeout 25 sh -c \"while kill -URG $(pgrep -x etcd); do :; done\"";
    lab.write_file("b1", "/root/work", work.as_bytes())?;
    run_on(&lab, "b1", "systemd-run --quiet sh /root/work")?;
    fixture.terraform.run_with_codes("apply", &["-target=etcd_member.this[\"a1\"]"])?.expect_success()?;
    fixture.assert_healthy()
}
