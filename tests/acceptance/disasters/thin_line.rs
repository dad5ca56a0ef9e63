//! Snapshots of a grown database over a thin line.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etcd_lab::{FileSystem, Lab, LabSpec, System};

use super::snapshots::{etcdutl_status, peak_memory_kib, snapshot_hcl, time_etcdctl_snapshot_over_ssh};
use crate::harness::background_terraform::BackgroundTerraform;
use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{eventually, run_etcdctl, run_on, wait_until};
use crate::harness::rng::SeededRng;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const INVOKE: &str = "-invoke=action.etcd_snapshot.now";

fn lab_with_disk(name: &str) -> Result<Lab> {
    LabSpec::standard(&lab_prefix(name)).only_hosts(&["a1"]).with_disk_on_all(FileSystem::Ext4).start()
}

/// A megabyte of objects that differ in their random IDs.
pub(super) fn compressible_value() -> String {
    let mut rng = SeededRng::with_seed(1);
    let mut id = |parts: usize| {
        (0..parts).map(|_| format!("{:04x}", (rng.fraction() * 65536.0) as u16)).collect::<Vec<_>>().concat()
    };
    let mut text = String::new();
    while text.len() < 1_000_000 {
        text += &format!(
            r#"{{"apiVersion":"v1","kind":"Pod","metadata":{{"name":"web-{}","namespace":"default","uid":"{}"}},"spec":{{"restartPolicy":"Always","dnsPolicy":"ClusterFirst"}},"status":{{"phase":"Running","containerID":"{}"}}}}"#,
            id(2),
            id(8),
            id(8)
        );
    }
    text
}

fn write_action(terraform: &Terraform<'_>, arguments: &str) -> Result<()> {
    let config = format!("cluster = etcd_cluster.main\npath = \"saved.db\"\n{arguments}");
    terraform.write_file("action.tf", &format!("action \"etcd_snapshot\" \"now\" {{\nconfig {{\n{config}\n}}\n}}\n"))
}

/// One member whose database has no free pages, and 10 MB left below its quota.
fn grown_cluster(lab: &Lab, megabytes: u32) -> Result<Terraform<'_>> {
    let terraform = Terraform::new(lab, "1.15")?;
    let configuration = Configuration::new(lab, &["a1"], ETCD_VERSION)?;
    write_action(&terraform, "")?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    lab.write_file("a1", "/root/value", compressible_value().as_bytes())?;
    // The small keys come last, so that later writes copy no page with a large value.
    let fill = format!(
        "set -e; for n in $(seq {megabytes}); do etcdctl-main put /large/$n </root/value; done
        for n in $(seq 8); do etcdctl-main put /small/$n $(printf %02000d 0); done; etcdctl-main defrag --command-timeout=1m"
    );
    run_on(lab, "a1", &fill)?;
    let quota = format!("{{ quota-backend-bytes = {} }}", database_size(lab)? + 10_000_000);
    terraform.write_file("main.tf", &configuration.with_member("config", quota).render())?;
    terraform.apply()?;
    Ok(terraform)
}

pub(super) fn limit_uplink(lab: &Lab, rate: &str) -> Result<()> {
    let script = format!(
        "tc qdisc add dev eth0 root handle 1: htb default 1; tc class replace dev eth0 parent 1: classid 1:1 htb rate {rate}"
    );
    run_on(lab, "a1", &script).map(drop)
}

fn keep_writing(lab: &Lab) -> Result<()> {
    run_on(lab, "a1", "systemd-run --quiet --unit writer sh -c 'while sleep 0.05; do etcdctl-main put /busy 1; done'")
        .map(drop)
}

fn database_size(lab: &Lab) -> Result<u64> {
    let fields = run_etcdctl(lab, "a1", "endpoint status -w fields | sed -n 's/^\"DBSize\" : //p'")?;
    Ok(fields.trim().parse()?)
}

fn has_open_copy(lab: &Lab) -> Result<bool> {
    Ok(lab.exec("a1", "ls -l /proc/[0-9]*/fd | grep -q 'copy (deleted)'")?.success())
}

fn begin_download(lab: &Lab, terraform: &Terraform<'_>) -> Result<BackgroundTerraform> {
    let running = terraform.start_in_background(&["apply", "-auto-approve", "-input=false", "-lock=false", INVOKE])?;
    eventually("the server compresses its copy", || {
        Ok(has_open_copy(lab)? && lab.exec("a1", "grep -qx gzip /proc/[0-9]*/comm")?.success())
    })?;
    Ok(running)
}

#[test]
fn a_slow_snapshot_does_not_grow_the_database() -> Result<()> {
    let lab = lab_with_disk("thin-saved")?;
    let terraform = grown_cluster(&lab, 25)?;
    limit_uplink(&lab, "2mbit")?;
    keep_writing(&lab)?;
    let before = database_size(&lab)?;
    let saved = terraform.run_with_codes("apply", &[INVOKE])?.expect_success()?;
    let growth = database_size(&lab)? - before;
    ensure!(growth < 2_000_000, "the database has grown by {growth} bytes: {saved}");
    ensure!(saved.flat_text().contains("downloading the snapshot: "), "{saved}");
    etcdutl_status(&terraform.work_dir().join("saved.db"))?;
    write_action(&terraform, "timeout = \"8s\"")?;
    terraform.run_with_codes("apply", &[INVOKE])?.expect_refusal("snapshot-timeout", &["`timeout`"])?;
    eventually("the copy is gone", || Ok(!has_open_copy(&lab)?))?;
    write_action(&terraform, "timeout = \"10m\"")?;
    terraform.run_with_codes("apply", &[INVOKE])?.expect_success().map(drop)
}

#[test]
fn a_member_without_a_client_certificate_still_sends_a_snapshot() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("thin-borrowed")).only_hosts(&hosts).start()?;
    let terraform = ClusterFixture::bootstrap(&lab, &hosts)?.terraform;
    run_on(&lab, "b1", "rm $(find /etc/etcd/main -name 'operator.*')")?;
    write_action(&terraform, "member = \"b1\"")?;
    terraform.run_with_codes("apply", &[INVOKE])?.expect_warning("snapshot-streamed", &["b1"])?;
    etcdutl_status(&terraform.work_dir().join("saved.db")).map(drop)
}

#[test]
fn a_stream_stops_before_the_quota_but_not_under_an_alarm() -> Result<()> {
    let lab = lab_with_disk("thin-stream")?;
    let terraform = grown_cluster(&lab, 25)?;
    run_on(&lab, "a1", "fallocate -l $(($(df -Pk /var/lib | awk 'NR == 2 { print $4 }') - 400000))K /var/lib/filler")?;
    limit_uplink(&lab, "1mbit")?;
    keep_writing(&lab)?;
    terraform
        .run_with_codes("apply", &[INVOKE])?
        .expect_refusal("snapshot-fills-database", &["512 MiB have to stay free"])?;
    run_etcdctl(&lab, "a1", "put /still-writable 1")?;

    limit_uplink(&lab, "40mbit")?;
    run_on(&lab, "a1", "systemctl stop writer; while etcdctl-main put /full </root/value; do :; done")?;
    terraform.run_with_codes("apply", &[INVOKE])?.expect_warning("snapshot-streamed", &["defragmentation"])?;
    run_on(&lab, "a1", "rm /var/lib/filler")?;
    let saved = terraform.run_with_codes("apply", &[INVOKE])?.expect_success()?;
    ensure!(!saved.warning_codes.contains("snapshot-streamed"), "{saved}");
    Ok(())
}

#[test]
fn an_interrupted_download_leaves_no_copy() -> Result<()> {
    let lab = lab_with_disk("thin-crash")?;
    let terraform = grown_cluster(&lab, 25)?;
    limit_uplink(&lab, "500kbit")?;
    let mut running = begin_download(&lab, &terraform)?;
    run_etcdctl(&lab, "a1", "defrag --command-timeout=30s")?;
    running.kill_provider()?;
    running.wait()?;
    eventually("the copy is gone", || Ok(!has_open_copy(&lab)?))?;

    let running = begin_download(&lab, &terraform)?;
    lab.set_plugged("a1", false)?;
    wait_until("the sender gives up", Duration::from_secs(240), || Ok(!has_open_copy(&lab)?))?;
    lab.set_plugged("a1", true)?;
    ensure!(!running.wait()?.success());

    let running = begin_download(&lab, &terraform)?;
    lab.power_cycle("a1")?;
    ensure!(!running.wait()?.success() && !terraform.work_dir().join("saved.db").exists());
    let copies = run_on(&lab, "a1", "find /var/lib/etcd-members -path '*download*' -type f -size +0")?;
    ensure!(copies.is_empty(), "{copies}");
    Ok(())
}

#[test]
fn each_etcd_version_saves_its_snapshot_on_the_server() -> Result<()> {
    for (version, system) in [("3.4.23", System::Debian12), ("3.5.30", System::Debian12), ("3.7.5", System::OpenRc)] {
        let lab =
            LabSpec::standard(&lab_prefix("thin-versions")).only_hosts(&["a1"]).with_system("a1", system).start()?;
        let terraform = Terraform::new(&lab, "1.15")?;
        terraform.write_config_and_init(
            &(Configuration::new(&lab, &["a1"], version)?.render() + &snapshot_hcl("path = \"saved.db\"")),
        )?;
        let saved = terraform.run_with_codes("apply", &[])?.expect_success()?;
        ensure!(!saved.warning_codes.contains("snapshot-streamed"), "{version}: {saved}");
    }
    Ok(())
}

#[test]
#[ignore = "a measurement: tests/slow thin-line"]
fn how_long_a_snapshot_takes_on_a_thin_line() -> Result<()> {
    let lab = lab_with_disk("thin-timed")?;
    let terraform = grown_cluster(&lab, 50)?;
    limit_uplink(&lab, "10mbit")?;
    for options in ["", "-C"] {
        let time = time_etcdctl_snapshot_over_ssh(&lab, &terraform.work_dir(), options)?;
        eprintln!("etcdctl through ssh -L {options}: {time:.1?}");
    }
    terraform.write_file("action.tf", &snapshot_hcl("path = \"ours.db\""))?;
    terraform.run_with_codes("plan", &["-out=plan"])?.expect_success()?;
    let began = Instant::now();
    let mut running = terraform.start_in_background(&["apply", "-input=false", "plan"])?;
    let mut peak_kib = 0;
    while !running.has_ended()? {
        peak_kib = running.provider_pids().into_iter().filter_map(peak_memory_kib).fold(peak_kib, u64::max);
        std::thread::sleep(Duration::from_millis(50));
    }
    running.wait()?.ok()?;
    eprintln!("terraform apply: {:.1?}, with {peak_kib} KiB in the provider", began.elapsed());
    etcdutl_status(&terraform.work_dir().join("ours.db")).map(drop)
}
