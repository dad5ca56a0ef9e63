//! A line that is too slow for a transfer of the database, and a disk that is too small for a defragmentation.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Builder, FileSystem};

use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, eventually, on, started, to_lead};
use crate::harness::scene::{Scene, VERSION};
use crate::prefix;

/// With a short log the leader sends its database.
pub(crate) const SHORT_LOG: &str = r#"{ "snapshot-count" = "5", "snapshot-catchup-entries" = "5" }"#;
pub(crate) const FILL: &str = "version; head -c 1000000 /dev/urandom >/tmp/value; for at in $(seq 40); do etcdctl put large/$at </tmp/value; done";

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_join_that_outlasts_its_timeout_reports_its_progress() -> Result<()> {
    let lab = Builder::standard(&prefix("slow-join")).only(&["a1", "b1"]).up()?;
    let of =
        |hosts: &[&str]| Ok::<_, anyhow::Error>(Configuration::new(&lab, hosts, VERSION)?.member("config", SHORT_LOG));
    let scene = Scene::bootstrap_with_config(&lab, &["a1"], &of(&["a1"])?)?;
    ctl(&lab, "a1", FILL)?;
    on(
        &lab,
        "a1",
        "tc qdisc add dev eth0 root handle 1: htb default 1; tc class add dev eth0 parent 1: classid 1:1 htb rate 4mbit",
    )?;
    let hasty = of(&["a1", "b1"])?.member("timeouts", r#"{ create = "45s" }"#);
    scene.terraform.write("main.tf", &hasty.render())?;
    let said = scene.terraform.coded("apply", &[])?;
    said.refused("member-transfer-unfinished", &["MB have arrived", "timeouts.create"])?;
    on(
        &lab,
        "a1",
        "tc class change dev eth0 parent 1: classid 1:1 htb rate 1gbit",
    )?;
    scene.terraform.converge(&hasty.render()).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_plan_reports_that_a_member_receives_the_database() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = Builder::standard(&prefix("slow-return")).only(&hosts).up()?;
    let configuration = Configuration::new(&lab, &hosts, VERSION)?.member("config", SHORT_LOG);
    let scene = Scene::bootstrap_with_config(&lab, &hosts, &configuration)?;
    to_lead(&lab, &hosts, "a1")?;
    on(&lab, "c1", "systemctl stop etcd-main")?;
    ctl(&lab, "a1", FILL)?;
    // Only the line to c1 is slow, so that the others keep their leader.
    let far = lab.public_address("c1")?.context("no address")?;
    let slow = format!(
        "set -e; tc qdisc add dev eth0 root handle 1: htb; tc class add dev eth0 parent 1: classid 1:1 htb rate 2mbit
        tc filter add dev eth0 parent 1: protocol ip u32 match ip dst {far} flowid 1:1"
    );
    on(&lab, "a1", &slow)?;
    on(&lab, "c1", "systemctl start --no-block etcd-main")?;
    eventually("the transfer begins", || {
        Ok(!on(&lab, "c1", "find /var/lib/etcd -path '*/snap/tmp*'")?.is_empty())
    })?;
    let said = scene
        .terraform
        .coded("plan", &[])?
        .warned("member-receiving-database", &["MB have arrived"])?;
    ensure!(!said.warnings.contains("member-unresponsive"), "{said}");
    let before = started(&lab, &hosts)?;
    on(&lab, "a1", "tc qdisc del dev eth0 root")?;
    scene.terraform.converge(&configuration.render())?;
    ensure!(started(&lab, &hosts)? == before, "a member was restarted");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_defragmentation_without_free_space_is_refused() -> Result<()> {
    let lab = Builder::standard(&prefix("no-room"))
        .only(&["a1"])
        .all_on(FileSystem::Ext4)
        .up()?;
    let scene = Scene::bootstrap(&lab, &["a1"])?;
    let terraform = &scene.terraform;
    terraform.write(
        "action.tf",
        "action \"etcd_defragment\" \"all\" {\n  config { cluster = etcd_cluster.main }\n}\n",
    )?;
    ctl(&lab, "a1", FILL)?;
    on(
        &lab,
        "a1",
        "fallocate -l $(($(df -Pk /var/lib | awk 'NR == 2 { print $4 }') - 20000))K /var/lib/filler",
    )?;
    let invoke = ["-invoke=action.etcd_defragment.all"];
    terraform
        .coded("apply", &invoke)?
        .refused("action-defragment-no-room", &["a1"])?;
    ensure!(!on(&lab, "a1", "ls /var/lib/etcd/main/member/snap")?.contains("db.tmp"));
    on(&lab, "a1", "rm /var/lib/filler")?;
    terraform.coded("apply", &invoke)?.ok().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn defragmentation_needs_free_space_only_for_the_compacted_database() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = Builder::standard(&prefix("just-room"))
        .only(&hosts)
        .all_on(FileSystem::Ext4)
        .up()?;
    let small =
        Configuration::new(&lab, &hosts, VERSION)?.member("config", r#"{ "quota-backend-bytes" = "40000000" }"#);
    let terraform = Scene::bootstrap_with_config(&lab, &hosts, &small)?.terraform;
    terraform.write(
        "action.tf",
        "action \"etcd_defragment\" \"all\" {\n  config { cluster = etcd_cluster.main }\n}\n\
         action \"etcd_compact\" \"all\" {\n  config {\n    cluster = etcd_cluster.main\n    keep = 1\n  }\n}\n",
    )?;
    ctl(
        &lab,
        "a1",
        "version; head -c 900000 /dev/urandom >/tmp/value; while etcdctl put large </tmp/value; do :; done",
    )?;
    for host in hosts {
        on(
            &lab,
            host,
            "fallocate -l $(($(df -Pk /var/lib | awk 'NR == 2 { print $4 }') - 75000))K /var/lib/filler",
        )?;
    }
    terraform.coded("apply", &["-invoke=action.etcd_compact.all"])?.ok()?;
    terraform
        .coded("apply", &["-invoke=action.etcd_defragment.all"])?
        .ok()?;
    for host in hosts {
        let size: u64 = on(&lab, host, "stat -c %s /var/lib/etcd/main/member/snap/db")?
            .trim()
            .parse()?;
        ensure!(size < 20_000_000, "the database on {host} still has {size} bytes");
    }
    Ok(())
}
