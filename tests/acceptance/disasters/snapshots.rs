//! Snapshots that are taken while a client writes, into files that etcd's own tools accept.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec, cache_dir, private_key_file};
use serde_json::Value;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{leader_host, member_status};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

pub(crate) const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// The HCL of an `etcd_snapshot` of the cluster `main`, with these further arguments.
pub(crate) fn snapshot_hcl(arguments: &str) -> String {
    format!(
        "resource \"etcd_snapshot\" \"main\" {{\n  cluster    = etcd_cluster.main\n  depends_on = [etcd_member.this]\n{arguments}\n}}\n"
    )
}

/// The status of a snapshot file according to etcdutl.
pub(crate) fn etcdutl_status(file: &Path) -> Result<Value> {
    let tool = cache_dir().join("etcd/3.6.16/etcdutl");
    let output = std::process::Command::new(tool).args(["snapshot", "status", "-w", "json"]).arg(file).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn sorted_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files: Vec<PathBuf> = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    files.sort();
    Ok(files)
}

fn check_snapshot_under_load(test: &str, terraform: &str, etcd: &str, hosts: &[&str]) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(test)).only_hosts(hosts).start()?;
    lab.set_all_link_delays(Delay::ms(10.0))?;
    let terraform = Terraform::new(&lab, terraform)?;
    let configuration = Configuration::new(&lab, hosts, etcd)?.render();
    terraform.write_config_and_init(&configuration)?;
    terraform.apply()?;
    let dir = terraform.work_dir().join("snapshots");
    let desired = |trigger: &str, keep: u32| {
        let arguments = format!(
            "directory = {}\nkeep = {keep}\ntriggers = {{ number = {} }}",
            hcl_string(&dir.display().to_string()),
            hcl_string(trigger)
        );
        configuration.clone() + &snapshot_hcl(&arguments)
    };
    let writer = Writer::start(&lab, hosts)?;
    let mut last = 0;
    for number in 1..=3 {
        let before = writer.acknowledged_count();
        let led = leader_host(&lab, hosts)?;
        terraform.write_file("main.tf", &desired(&number.to_string(), 2))?;
        let begun = Instant::now();
        terraform.apply()?;
        let taken = terraform.attributes("etcd_snapshot.main")?;
        let file = PathBuf::from(taken["file"].as_str().context("no file")?);
        let output = etcdutl_status(&file)?;
        ensure!(output["revision"] == taken["revision"], "{output} and {taken:#}");
        let revision = taken["revision"].as_u64().context("no revision")?;
        ensure!(revision > last && revision >= before, "{revision} after {last}, {before} written before");
        last = revision;
        let meta = fs::metadata(&file)?;
        ensure!(meta.permissions().mode() & 0o777 == 0o400 && taken["size"] == meta.len(), "{taken:#}");
        let leads = leader_host(&lab, hosts)?;
        // Another election may have come in between on a busy machine.
        ensure!(hosts.len() == 1 || led != leads || taken["member"] != leads, "taken from the leader: {taken:#}");
        ensure!(taken["etcd_version"] == etcd, "{taken:#}");
        ensure!(taken["cluster_id"] == format!("{:x}", member_status(&lab, "a1")?.cluster_id), "{taken:#}");
        terraform.assert_empty_plan()?;
        eprintln!("{test}: a snapshot of {} bytes, applied in {:.1?}", meta.len(), begun.elapsed());
    }
    let two = sorted_files(&dir)?;
    ensure!(two.len() == 2, "{two:?}");
    // How many stay is no reason for another one.
    terraform.write_file("main.tf", &desired("3", 1))?;
    terraform.apply()?;
    ensure!(sorted_files(&dir)? == two[1..], "{:?}", sorted_files(&dir)?);
    // A deleted snapshot is taken again.
    fs::remove_file(&two[1])?;
    terraform.apply()?;
    ensure!(sorted_files(&dir)?.len() == 1, "{:?}", sorted_files(&dir)?);
    let written = writer.stop()?;
    eprintln!("{test}: {written}");
    written.assert_nothing_lost()?;
    // Destroyed with everything else, the file stays.
    terraform.destroy()?;
    ensure!(sorted_files(&dir)?.len() == 1, "{:?}", sorted_files(&dir)?);
    let state = fs::read_to_string(terraform.work_dir().join("terraform.tfstate.backup"))?;
    let state: Value = serde_json::from_str(&state)?;
    let resources = state["resources"].as_array().context("no resources")?;
    let own = resources.iter().find(|one| one["type"] == "etcd_snapshot").context("no snapshot")?;
    ensure!(!own.to_string().contains("PRIVATE KEY"), "a private key is in its state");
    Ok(())
}

#[test]
fn a_snapshot_is_taken_while_a_client_writes() -> Result<()> {
    check_snapshot_under_load("snapshot", "1.11", TESTED_ETCD_VERSION, &HOSTS[..1])
}

#[test]
fn a_snapshot_of_the_oldest_etcd_is_taken_by_the_newest_terraform() -> Result<()> {
    check_snapshot_under_load("snapshot-old", "1.15", "3.4.23", &HOSTS)
}

#[test]
fn a_failed_snapshot_names_its_cause_and_keeps_the_last_one() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("snapshot-place")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &["a1"], "3.7.5")?.render();
    terraform.write_config_and_init(&(configuration.clone() + &snapshot_hcl("path = \"/proc/none/main.db\"")))?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(output.contains("No snapshot of the cluster main was taken") && output.contains("/proc/none"), "{output}");
    // If no member responds, no snapshot is taken either, and the existing one stays.
    let path = terraform.work_dir().join("main.db");
    let desired = |trigger: &str| {
        let path = hcl_string(&path.display().to_string());
        configuration.clone()
            + &snapshot_hcl(&format!("path = {path}\n triggers = {{ now = {} }}", hcl_string(trigger)))
    };
    terraform.write_file("main.tf", &desired("1"))?;
    terraform.apply()?;
    let before = fs::read(&path)?;
    lab.exec("a1", "systemctl stop etcd-main; systemctl disable etcd-main")?.ok()?;
    terraform.write_file("main.tf", &desired("2"))?;
    // Of the snapshot alone: an apply of everything would start the member first.
    let planned = terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", "-refresh=false"])?;
    ensure!(!planned.success(), "it was taken from nobody: {}", planned.stdout);
    ensure!(planned.stderr.contains("None of the cluster's members responds"), "{}", planned.stderr);
    ensure!(fs::read(&path)? == before, "the snapshot before was touched");
    lab.exec("a1", "systemctl start etcd-main")?.ok()?;
    terraform.apply()?;
    Ok(())
}

#[test]
fn a_snapshot_is_taken_before_a_change_of_version() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("snapshot-action")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let dir = terraform.work_dir().join("snapshots");
    let desired = |version: &str| {
        let configuration =
            Configuration::new(&lab, &HOSTS, version)?.with_member("version", "terraform_data.version.output");
        let action = format!(
            r#"
action "etcd_snapshot" "main" {{
  config {{
    cluster   = etcd_cluster.main
    directory = {}
    keep      = 1
  }}
}}
resource "terraform_data" "version" {{
  input = {}
  lifecycle {{
    action_trigger {{
      events  = [before_update]
      actions = [action.etcd_snapshot.main]
    }}
  }}
}}
"#,
            hcl_string(&dir.display().to_string()),
            hcl_string(version)
        );
        Ok::<_, anyhow::Error>(configuration.render() + &action)
    };
    terraform.write_config_and_init(&desired("3.5.30")?)?;
    terraform.apply()?;
    ensure!(!dir.exists(), "taken without a reason");
    terraform.write_file("main.tf", &desired("3.6.16")?)?;
    let output = terraform.apply()?;
    ensure!(output.contains("taking the snapshot from the member on"), "{output}");
    let one = sorted_files(&dir)?;
    ensure!(one.len() == 1, "{one:?}");
    etcdutl_status(&one[0])?;
    ensure!(member_status(&lab, "a1")?.version == "3.6.16", "not upgraded");
    // By hand, and the one before goes.
    let invoke = ["apply", "-auto-approve", "-input=false", "-no-color", "-invoke=action.etcd_snapshot.main"];
    let output = terraform.run(&invoke)?.ok()?;
    ensure!(output.contains("revision") && output.contains("deleted the old snapshot"), "{output}");
    ensure!(sorted_files(&dir)?.len() == 1 && sorted_files(&dir)? != one, "{:?}", sorted_files(&dir)?);
    Ok(())
}

/// The most memory that a process has had, in KiB.
pub(crate) fn peak_memory_kib(process: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Measures how long `etcdctl snapshot save` takes through `ssh -L`, for comparison with the provider.
pub(super) fn time_etcdctl_snapshot_over_ssh(lab: &Lab, dir: &Path, ssh_options: &str) -> Result<Duration> {
    for (name, file) in [("ca.crt", "client-ca.crt"), ("client.crt", "server.crt"), ("client.key", "server.key")] {
        fs::write(dir.join(name), lab.read_file("a1", &format!("/etc/etcd/main/pki/{file}"))?)?;
    }
    let script = format!(
        "ssh {ssh_options} -i {key} -o UserKnownHostsFile={known} -o StrictHostKeyChecking=yes -o ExitOnForwardFailure=yes -N -L 23790:127.0.0.1:2379 admin@{address} &
        tunnel=$!
        trap 'kill $tunnel' EXIT
        until ss -Hltn 'sport = :23790' | grep -q .; do sleep 0.05; done
        begun=$(date +%s%N)
        {etcdctl} --endpoints=https://127.0.0.1:23790 --cacert=ca.crt --cert=client.crt --key=client.key --command-timeout=10m snapshot save saved.db >/dev/null 2>&1 || exit 1
        echo $(( ($(date +%s%N) - begun) / 1000000 ))",
        key = private_key_file().display(),
        known = lab.known_hosts_file().display(),
        address = lab.public_address("a1")?.context("a1 has no public address")?,
        etcdctl = cache_dir().join("etcd/3.6.16/etcdctl").display(),
    );
    let output = lab.controller_command("sh").args(["-c", &script]).current_dir(dir).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let millis = String::from_utf8_lossy(&output.stdout).trim().parse()?;
    Ok(Duration::from_millis(millis))
}

#[test]
#[ignore = "a measurement: run it by name with --ignored, and with a provider of the release profile in ACCEPTANCE_PROVIDER"]
fn how_long_a_gibibyte_takes() -> Result<()> {
    measure_snapshot(1024, 0.0, 64)
}

#[test]
#[ignore = "a measurement: run it by name with --ignored, and with the provider of ./install in ACCEPTANCE_PROVIDER"]
fn how_long_a_distant_snapshot_takes() -> Result<()> {
    // The unoptimized code alone takes 25 MiB more.
    measure_snapshot(143, 100.0, 89)
}

#[test]
#[ignore = "a measurement: tests/slow fast-line"]
fn how_long_a_near_snapshot_takes() -> Result<()> {
    measure_snapshot(143, 0.0, 89)
}

fn measure_snapshot(mebibytes: u32, round_trip_ms: f64, max_memory_mib: u64) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("snapshot-large")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?
        .with_member("config", "{ \"quota-backend-bytes\" = \"4294967296\" }")
        .render();
    terraform.write_config_and_init(&configuration)?;
    terraform.apply()?;
    lab.exec("a1", "head -c 1048000 /dev/urandom | base64 -w 0 | head -c 1048000 >/tmp/value")?.ok()?;
    for at in 0..mebibytes {
        crate::harness::observe::run_etcdctl(&lab, "a1", &format!("put large/{at} </tmp/value"))?;
    }
    lab.set_all_link_delays(etcd_lab::Delay::ms(round_trip_ms / 2.0))?;
    let path = terraform.work_dir().join("large.db");
    let mut table = Vec::new();
    for round in 0..3 {
        let theirs = time_etcdctl_snapshot_over_ssh(&lab, &terraform.work_dir(), "")?;
        let arguments =
            format!("path = {}\ntriggers = {{ round = \"{round}\" }}", hcl_string(&path.display().to_string()));
        terraform.write_file("main.tf", &(configuration.clone() + &snapshot_hcl(&arguments)))?;
        let plan = ["plan", "-input=false", "-no-color", "-refresh=false", "-out=saved.plan"];
        terraform.run(&plan)?.ok()?;
        let begun = Instant::now();
        let mut running = terraform.start_in_background(&["apply", "-input=false", "-no-color", "saved.plan"])?;
        let mut peak = 0;
        while !running.has_ended()? {
            peak = running.provider_pids().into_iter().filter_map(peak_memory_kib).max().unwrap_or(0).max(peak);
            std::thread::sleep(Duration::from_millis(20));
        }
        running.wait()?.ok()?;
        let ours = begun.elapsed();
        let size = fs::metadata(&path)?.len();
        eprintln!(
            "{size} bytes: etcdctl through ssh -L {theirs:.1?}, terraform apply {ours:.1?}, the provider's peak {peak} KiB"
        );
        table.push((theirs, ours, peak));
    }
    etcdutl_status(&path)?;
    let best = |all: Vec<Duration>| all.into_iter().min().unwrap_or_default();
    let theirs = best(table.iter().map(|row| row.0).collect());
    let ours = best(table.iter().map(|row| row.1).collect());
    let peak = table.iter().map(|row| row.2).max().unwrap_or(0);
    eprintln!("best of three: {theirs:.1?} and {ours:.1?}, {:.2} times", ours.as_secs_f64() / theirs.as_secs_f64());
    ensure!(peak < max_memory_mib * 1024, "the provider took {peak} KiB");
    Ok(())
}
