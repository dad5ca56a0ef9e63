//! A network link that is too slow for a transfer of the database, and a disk that is too small for a defragmentation.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{FileSystem, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{eventually, member_start_times, move_leader_to, run_etcdctl, run_on};
use crate::lab_prefix;

/// etcd options that keep the raft log short, so that the leader sends its database to a member that is behind.
pub(crate) const SHORT_LOG_CONFIG: &str = r#"{ "snapshot-count" = "5", "snapshot-catchup-entries" = "5" }"#;
pub(crate) const FILL_DATABASE_COMMANDS: &str = "version; head -c 1000000 /dev/urandom >/tmp/value; for at in $(seq 40); do etcdctl put large/$at </tmp/value; done";

#[test]
fn a_join_that_outlasts_its_timeout_reports_its_progress() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("slow-join")).only_hosts(&["a1", "b1"]).start()?;
    let of = |hosts: &[&str]| {
        Ok::<_, anyhow::Error>(Configuration::new(&lab, hosts, ETCD_VERSION)?.with_member("config", SHORT_LOG_CONFIG))
    };
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &["a1"], &of(&["a1"])?)?;
    run_etcdctl(&lab, "a1", FILL_DATABASE_COMMANDS)?;
    run_on(
        &lab,
        "a1",
        "tc qdisc add dev eth0 root handle 1: htb default 1; tc class add dev eth0 parent 1: classid 1:1 htb rate 4mbit",
    )?;
    let hasty = of(&["a1", "b1"])?.with_member("timeouts", r#"{ create = "45s" }"#);
    fixture.terraform.write_file("main.tf", &hasty.render())?;
    let output = fixture.terraform.run_with_codes("apply", &[])?;
    output.expect_refusal("member-transfer-unfinished", &["MB have arrived", "timeouts.create"])?;
    run_on(&lab, "a1", "tc class change dev eth0 parent 1: classid 1:1 htb rate 1gbit")?;
    fixture.terraform.converge(&hasty.render()).map(drop)
}

#[test]
fn a_plan_reports_that_a_member_receives_the_database() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("slow-return")).only_hosts(&hosts).start()?;
    let configuration = Configuration::new(&lab, &hosts, ETCD_VERSION)?.with_member("config", SHORT_LOG_CONFIG);
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &hosts, &configuration)?;
    move_leader_to(&lab, &hosts, "a1")?;
    run_on(&lab, "c1", "systemctl stop etcd-main")?;
    run_etcdctl(&lab, "a1", FILL_DATABASE_COMMANDS)?;
    // Only the line to c1 is slow, so that the others keep their leader.
    let far = lab.public_address("c1")?.context("no address")?;
    let slow = format!(
        "set -e; tc qdisc add dev eth0 root handle 1: htb; tc class add dev eth0 parent 1: classid 1:1 htb rate 2mbit
        tc filter add dev eth0 parent 1: protocol ip u32 match ip dst {far} flowid 1:1"
    );
    run_on(&lab, "a1", &slow)?;
    run_on(&lab, "c1", "systemctl start --no-block etcd-main")?;
    eventually("the transfer begins", || {
        Ok(!run_on(&lab, "c1", "find /var/lib/etcd-members -path '*/snap/tmp*'")?.is_empty())
    })?;
    let output = fixture
        .terraform
        .run_with_codes("plan", &[])?
        .expect_warning("member-receiving-database", &["MB have arrived"])?;
    ensure!(!output.warning_codes.contains("member-unresponsive"), "{output}");
    let before = member_start_times(&lab, &hosts)?;
    run_on(&lab, "a1", "tc qdisc del dev eth0 root")?;
    fixture.terraform.converge(&configuration.render())?;
    ensure!(member_start_times(&lab, &hosts)? == before, "a member was restarted");
    Ok(())
}

#[test]
fn a_defragmentation_without_free_space_is_refused() -> Result<()> {
    let lab =
        LabSpec::standard(&lab_prefix("no-room")).only_hosts(&["a1"]).with_disk_on_all(FileSystem::Ext4).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &["a1"])?;
    let terraform = &fixture.terraform;
    terraform.write_file(
        "action.tf",
        "action \"etcd_defragment\" \"all\" {\n  config { cluster = etcd_cluster.main }\n}\n",
    )?;
    run_etcdctl(&lab, "a1", FILL_DATABASE_COMMANDS)?;
    run_on(&lab, "a1", "fallocate -l $(($(df -Pk /var/lib | awk 'NR == 2 { print $4 }') - 20000))K /var/lib/filler")?;
    let invoke = ["-invoke=action.etcd_defragment.all"];
    terraform.run_with_codes("apply", &invoke)?.expect_refusal("action-defragment-no-room", &["a1"])?;
    ensure!(!run_on(&lab, "a1", "ls /var/lib/etcd-members/main/member/snap")?.contains("db.tmp"));
    run_on(&lab, "a1", "rm /var/lib/filler")?;
    terraform.run_with_codes("apply", &invoke)?.expect_success().map(drop)
}

#[test]
fn defragmentation_needs_free_space_only_for_the_compacted_database() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab =
        LabSpec::standard(&lab_prefix("just-room")).only_hosts(&hosts).with_disk_on_all(FileSystem::Ext4).start()?;
    let small = Configuration::new(&lab, &hosts, ETCD_VERSION)?
        .with_member("config", r#"{ "quota-backend-bytes" = "40000000" }"#);
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &hosts, &small)?.terraform;
    terraform.write_file(
        "action.tf",
        "action \"etcd_defragment\" \"all\" {\n  config { cluster = etcd_cluster.main }\n}\n\
         action \"etcd_compact\" \"all\" {\n  config {\n    cluster = etcd_cluster.main\n    keep = 1\n  }\n}\n",
    )?;
    run_etcdctl(
        &lab,
        "a1",
        "version; head -c 900000 /dev/urandom >/tmp/value; while etcdctl put large </tmp/value; do :; done",
    )?;
    for host in hosts {
        run_on(
            &lab,
            host,
            "fallocate -l $(($(df -Pk /var/lib | awk 'NR == 2 { print $4 }') - 75000))K /var/lib/filler",
        )?;
    }
    terraform.run_with_codes("apply", &["-invoke=action.etcd_compact.all"])?.expect_success()?;
    terraform.run_with_codes("apply", &["-invoke=action.etcd_defragment.all"])?.expect_success()?;
    for host in hosts {
        let size: u64 = run_on(&lab, host, "stat -c %s /var/lib/etcd-members/main/member/snap/db")?.trim().parse()?;
        ensure!(size < 20_000_000, "the database on {host} still has {size} bytes");
    }
    Ok(())
}
