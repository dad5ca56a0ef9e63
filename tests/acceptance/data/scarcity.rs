//! A line that is too slow for a join, and a disk that is too small for a defragmentation.

use anyhow::{Result, ensure};
use etcd_lab::{Builder, FileSystem};

use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, on};
use crate::harness::scene::{Scene, VERSION};
use crate::prefix;

const FILL: &str = "version; head -c 1000000 /dev/urandom >/tmp/value; for at in $(seq 40); do etcdctl put large/$at </tmp/value; done";

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_join_that_outlasts_its_timeout_says_how_far_it_is() -> Result<()> {
    let lab = Builder::standard(&prefix("slow-join")).only(&["a1", "b1"]).up()?;
    // With a short log the leader sends its database.
    let short = r#"{ "snapshot-count" = "5", "snapshot-catchup-entries" = "5" }"#;
    let of = |hosts: &[&str]| Ok::<_, anyhow::Error>(Configuration::new(&lab, hosts, VERSION)?.member("config", short));
    let scene = Scene::found_as(&lab, &["a1"], &of(&["a1"])?)?;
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
fn a_defragmentation_without_room_is_refused() -> Result<()> {
    let lab = Builder::standard(&prefix("no-room"))
        .only(&["a1"])
        .all_on(FileSystem::Ext4)
        .up()?;
    let scene = Scene::found(&lab, &["a1"])?;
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
fn a_full_database_is_defragmented_in_the_room_that_its_compaction_needs() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = Builder::standard(&prefix("just-room"))
        .only(&hosts)
        .all_on(FileSystem::Ext4)
        .up()?;
    let small =
        Configuration::new(&lab, &hosts, VERSION)?.member("config", r#"{ "quota-backend-bytes" = "40000000" }"#);
    let terraform = Scene::found_as(&lab, &hosts, &small)?.terraform;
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
