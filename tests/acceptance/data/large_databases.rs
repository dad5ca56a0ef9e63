//! The comparison of databases that are too large to hash at once. A slow disk makes 16 MB behave like a gigabyte.

use anyhow::{Result, bail, ensure};
use etcd_lab::{Lab, LabSpec};

use super::differing_data::corrupt_database_value;
use crate::disasters::snapshots::snapshot_hcl;
use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{eventually, move_leader_to, run_etcdctl, run_on, with_fake_program};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const DISK: &str = "/var/lib/etcd-members";
const NOT_COMPARED: &str = "data-not-compared";

fn lab_with_disks(name: &str) -> Result<Lab> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&HOSTS).start()?;
    for host in HOSTS {
        lab.mount_slow_disk(host, DISK, 1_000_000)?;
    }
    Ok(lab)
}

fn grown_cluster<'a>(lab: &'a Lab, hosts: &[&'a str], megabytes: u32) -> Result<Terraform<'a>> {
    let terraform = ClusterFixture::bootstrap(lab, hosts)?.terraform;
    move_leader_to(lab, hosts, "a1")?;
    // The small keys come last, so that later writes copy no page with a large value.
    let fill = format!(
        "set -e; head -c 1000000 /dev/urandom >/root/value
        for n in $(seq {megabytes}); do etcdctl-main put --command-timeout=1m /large/$n </root/value; done
        for n in $(seq 8); do etcdctl-main put /small/$n $(printf %02000d 0); done"
    );
    run_on(lab, "a1", &fill)?;
    Ok(terraform)
}

/// Evicts the database from memory. The system calls are `pidfd_open`, and `process_madvise` with `MADV_PAGEOUT`.
fn page_out(lab: &Lab, host: &str, read_bytes_per_second: u32) -> Result<()> {
    let script = r#"set -e; db=/var/lib/etcd-members/main/member/snap/db; pid=$(systemctl show -P MainPID etcd-main)
        grep -m 1 snap/db /proc/$pid/maps | PID=$pid perl -ne '/^(\w+)-/; $range = pack "QQ", hex $1, 1 << 28;
            syscall(440, syscall(434, $ENV{PID} + 0, 0), $range, 1, 21, 0) > 0 or die $!'
        dd if=$db iflag=nocache count=0 status=none; fincore -bno RES $db"#;
    let resident: u64 = run_on(lab, host, script)?.trim().parse()?;
    ensure!(resident < 4_000_000, "{host} keeps {resident} bytes in memory");
    lab.set_disk_read_limit(host, DISK, read_bytes_per_second)
}

fn request_roll(lab: &Lab, terraform: &Terraform<'_>) -> Result<()> {
    let rolled = Configuration::new(lab, &HOSTS, ETCD_VERSION)?.with_member("config", "{ snapshot-count = 7777 }");
    terraform.write_file("main.tf", &rolled.render())
}

/// When each host renewed its lease, and when its member stopped and started.
fn renewal_logs(lab: &Lab) -> Result<String> {
    let script = "journalctl -o short-precise _SYSTEMD_UNIT=renew.service + UNIT=etcd-main.service | cut -c -160";
    Ok(HOSTS.iter().map(|host| run_on(lab, host, script)).collect::<Result<Vec<_>>>()?.join("\n"))
}

fn renew_a_lease_on_each_host(lab: &Lab) -> Result<()> {
    for host in HOSTS {
        let script = format!(
            r#"set -e; lease=$(etcdctl-main lease grant 10 | cut -d ' ' -f 2); etcdctl-main put --lease=$lease /leased/{host} 1
            systemd-run --quiet --unit=renew sh -c "while sleep 1; do timeout 2 etcdctl-main lease keep-alive --once $lease; done""#
        );
        run_on(lab, host, &script)?;
    }
    Ok(())
}

fn assert_all_leases_live(lab: &Lab) -> Result<()> {
    let leased = run_etcdctl(lab, "a1", "get --prefix --keys-only /leased/")?;
    ensure!(
        leased.split_whitespace().count() == HOSTS.len(),
        "only these leases are left: {leased}\n{}",
        renewal_logs(lab)?
    );
    Ok(())
}

#[test]
fn leases_outlive_a_snapshot_and_a_roll_on_slow_disks() -> Result<()> {
    let lab = lab_with_disks("cold-leases")?;
    let terraform = grown_cluster(&lab, &HOSTS, 16)?;
    renew_a_lease_on_each_host(&lab)?;
    let writer = Writer::start(&lab, &HOSTS)?;
    let apply_cold = || {
        for host in HOSTS {
            page_out(&lab, host, 1_000_000)?;
            // A member reads its whole log when it starts.
            let evict_log = "for f in /var/lib/etcd-members/main/member/wal/*.wal; do dd if=$f iflag=nocache count=0 status=none; done";
            run_on(&lab, host, evict_log)?;
        }
        let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
        ensure!(!applied.warning_codes.contains(NOT_COMPARED), "{applied}");
        assert_all_leases_live(&lab)
    };
    terraform.write_file("snapshot.tf", &snapshot_hcl("path = \"saved.db\""))?;
    apply_cold()?;
    request_roll(&lab, &terraform)?;
    apply_cold()?;
    let report = writer.stop()?;
    eprintln!("the longest pause of all members: {:?}", report.longest_pause.length);
    report.assert_nothing_lost()
}

#[test]
fn leases_outlive_a_database_that_leaves_memory_before_its_hash() -> Result<()> {
    let lab = lab_with_disks("cold-again")?;
    let mut terraform = grown_cluster(&lab, &HOSTS, 16)?;
    renew_a_lease_on_each_host(&lab)?;
    // A renewal waits only if its member has writes to apply.
    let writer = Writer::start(&lab, &HOSTS)?;
    page_out(&lab, "b1", 1_000_000)?;
    terraform.write_file("snapshot.tf", &snapshot_hcl("path = \"saved.db\""))?;
    let log = terraform.log_everything();
    let running = terraform.start_in_background(&["apply", "-auto-approve", "-input=false"])?;
    eventually("the last database is being read", || {
        Ok(std::fs::read_to_string(&log)?.contains("b1: reading the database into memory"))
    })?;
    page_out(&lab, "a1", 1_000_000)?;
    running.wait()?.ok()?;
    assert_all_leases_live(&lab)?;
    writer.stop()?.assert_nothing_lost()
}

#[test]
fn the_peers_are_read_before_a_stopped_member_starts() -> Result<()> {
    let lab = lab_with_disks("cold-start")?;
    let mut terraform = grown_cluster(&lab, &HOSTS, 10)?;
    run_on(&lab, "b1", "systemctl stop etcd-main")?;
    let log = terraform.log_everything();
    terraform.apply()?;
    let log = std::fs::read_to_string(log)?;
    let is_read = HOSTS.map(|host| log.contains(&format!("{host}: reading the database into memory")));
    ensure!(is_read == [true, true, false] && !log.contains("was not read into memory"), "{is_read:?}");
    Ok(())
}

#[test]
fn the_others_are_compared_after_a_hash_times_out() -> Result<()> {
    let lab = lab_with_disks("cold-timeout")?;
    let terraform = grown_cluster(&lab, &HOSTS, 10)?;
    corrupt_database_value(&lab, "b1")?;
    page_out(&lab, "a2", 180_000)?;
    request_roll(&lab, &terraform)?;
    let refused = with_fake_program(&lab, "a2", "dd", "", || terraform.run_with_codes("apply", &[]))?;
    refused.expect_refusal("member-data-differs", &[NOT_COMPARED, "a2: its hash did not finish"]).map(drop)
}

#[test]
fn a_comparison_that_compactions_spoil_says_so() -> Result<()> {
    let lab = lab_with_disks("compacting")?;
    let terraform = grown_cluster(&lab, &HOSTS, 10)?;
    // etcd remembers its hash at a compacted revision. So this compacts at one that lasts only as long as a lock.
    let script =
        r#"while :; do etcdctl-main compact $(etcdctl-main lock busy printenv ETCD_LOCK_REV); sleep 0.2; done"#;
    lab.write_file("a1", "/root/compact", script.as_bytes())?;
    run_on(&lab, "a1", "systemd-run --quiet sh /root/compact")?;
    // The round trips leave time for a compaction between the hashes.
    lab.set_all_link_delays(etcd_lab::Delay::ms(150.0))?;
    // An apply doesn't warn if it happens to read all hashes between two compactions, or at the revision of a lock.
    for attempt in 1..=5 {
        terraform.write_file("snapshot.tf", &snapshot_hcl(&format!("path = \"saved-{attempt}.db\"")))?;
        let applied = terraform.run_with_codes("apply", &["-refresh=false"])?.expect_success()?;
        if applied.warning_codes.contains(NOT_COMPARED) {
            return applied.expect_warning(NOT_COMPARED, &["a compaction intervened"]).map(drop);
        }
    }
    bail!("no apply has warned")
}

#[test]
fn a_snapshot_of_a_very_large_database_compares_only_revisions() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("unhashed")).only_hosts(&HOSTS[..2]).start()?;
    let mut terraform = grown_cluster(&lab, &HOSTS[..2], 270)?;
    terraform.write_file("snapshot.tf", &snapshot_hcl("path = \"saved.db\""))?;
    let log = terraform.log_everything();
    terraform.apply()?;
    let log = std::fs::read_to_string(log)?;
    ensure!(log.contains("comparing only the members' revisions") && !log.contains("compared the members' data"));
    Ok(())
}

#[test]
fn a_snapshot_arrives_while_a_slow_disk_is_read() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("cold-snapshot")).only_hosts(&["a1"]).start()?;
    lab.mount_slow_disk("a1", DISK, 1_000_000)?;
    let terraform = grown_cluster(&lab, &["a1"], 24)?;
    terraform.write_file("snapshot.tf", &snapshot_hcl("path = \"saved.db\""))?;
    let begin_download = || {
        page_out(&lab, "a1", 1_000_000)?;
        let running = terraform.start_in_background(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
        eventually("bytes arrive while etcdctl runs", || {
            let has_bytes = std::fs::metadata(terraform.work_dir().join(".saved.db.partial"))?.len() > 0;
            Ok(has_bytes && lab.exec("a1", "grep -qx etcdctl /proc/[0-9]*/comm")?.success())
        })?;
        anyhow::Ok(running)
    };
    begin_download()?.wait()?.ok()?;

    std::fs::remove_file(terraform.work_dir().join("saved.db"))?;
    let running = begin_download()?;
    run_on(&lab, "a1", "kill -9 $(grep -lx etcdctl /proc/[0-9]*/comm | cut -d / -f 3)")?;
    let failed = running.wait()?;
    ensure!(failed.stderr.contains("No snapshot") && !terraform.work_dir().join("saved.db").exists(), "{failed:?}");
    Ok(())
}
