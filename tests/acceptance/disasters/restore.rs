//! A cluster is bootstrapped from a snapshot, on other servers, and no member of the old one can join it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec};

use crate::disasters::snapshots::{HOSTS, snapshot_hcl};
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::{TESTED_ETCD_VERSION, VERSION_WITH_BUMP_REVISION};
use crate::harness::extent::TestExtent;
use crate::harness::fingerprint::HostFingerprints;
use crate::harness::observe::{
    assert_one_cluster, eventually, member_list, member_start_times, member_status, run_etcdctl, run_on,
};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;
use crate::scripts::flows::{RESTORE, Recording};
use crate::security::access::{ACCESS_CONTROL_HCL, assert_access_control_works, install_writer_certificate};

const RESTORE_HOSTS: [&str; 3] = ["a2", "b2", "c1"];

/// The HCL value of `restore` for this snapshot file, followed by the arguments in `more`.
pub(crate) fn restore_hcl(file: &Path, more: &str) -> String {
    format!("{{ snapshot_file = {}{more} }}", hcl_string(&file.display().to_string()))
}

/// The keys that a writer wrote, as the member on this host has them at `revision`, or at present for `None`.
fn written_keys(lab: &Lab, host: &str, revision: Option<u64>) -> Result<BTreeSet<String>> {
    let at = revision.map_or(String::new(), |revision| format!(" --rev={revision}"));
    let text = run_etcdctl(lab, host, &format!("get --prefix --keys-only{at} written/"))?;
    Ok(text.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect())
}

/// Bootstraps a cluster, and takes a snapshot while a client writes. Returns the snapshot, its revision, the keys at
/// that revision, and the cluster's ID. `more`: further configuration, such as [`ACCESS_CONTROL_HCL`].
pub(crate) fn bootstrap_and_snapshot(
    lab: &Lab,
    terraform: &Terraform<'_>,
    etcd: &str,
    more: &str,
) -> Result<(PathBuf, u64, BTreeSet<String>, u64)> {
    let path = terraform.work_dir().join("main.db");
    let configuration = Configuration::new(lab, &HOSTS, etcd)?.render() + more;
    terraform.write_config_and_init(&configuration)?;
    terraform.apply()?;
    if more == ACCESS_CONTROL_HCL {
        install_writer_certificate(lab, terraform, &HOSTS)?;
    }
    let writer = Writer::start(lab, &HOSTS)?;
    let arguments = format!("path = {}", hcl_string(&path.display().to_string()));
    terraform.write_file("main.tf", &(configuration + &snapshot_hcl(&arguments)))?;
    terraform.apply()?;
    let taken = terraform.attributes("etcd_snapshot.main")?;
    let revision = taken["revision"].as_u64().context("no revision")?;
    let before = written_keys(lab, "a1", Some(revision))?;
    let after = writer.acknowledged_count();
    eventually("more is written after it", || Ok(writer.acknowledged_count() > after + 10))?;
    writer.stop()?.assert_nothing_lost()?;
    ensure!(before.len() > 10, "hardly anything was written: {}", before.len());
    ensure!(written_keys(lab, "a1", None)?.len() > before.len(), "nothing was written after it");
    Ok((path, revision, before, member_status(lab, "a1")?.cluster_id))
}

fn assert_only_the_first_start_skips_the_comparison(lab: &Lab, etcd: &str) -> Result<()> {
    let log = "journalctl -u etcd-main -o short-unix";
    let seconds = "awk '!began { began = $1 } /ready to serve client/ { print $1 - began; exit }'";
    eprintln!("the first start on a2 took {} s", run_on(lab, "a2", &format!("{log} -q | {seconds}"))?.trim());
    let has_compared = || anyhow::Ok(run_on(lab, "a2", log)?.contains("starting initial corruption check"));
    ensure!(!has_compared()?);
    if etcd.starts_with("3.4.") {
        return Ok(());
    }
    run_on(lab, "a2", "systemctl restart etcd-main")?;
    eventually("an ordinary start compares the data", has_compared)?;
    eventually("the member is back", || Ok(assert_one_cluster(lab, &RESTORE_HOSTS).is_ok()))
}

/// Restores a snapshot of a lost cluster on other servers. If `access` is set, access control is on in the snapshot.
fn check_restore_on_other_servers(
    test: &str,
    terraform: &str,
    etcd: &str,
    bump: Option<u64>,
    access: bool,
    extent: TestExtent,
) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(test)).start()?;
    lab.set_all_link_delays(Delay::ms(10.0))?;
    let first = Terraform::new(&lab, terraform)?;
    let also = if access { ACCESS_CONTROL_HCL } else { "" };
    let (file, revision, before, old) = bootstrap_and_snapshot(&lab, &first, etcd, also)?;
    // All of its servers are destroyed; a1 is only switched off, and comes back to life later.
    lab.power_off("a1")?;
    lab.power_off("b1")?;
    lab.exec("c1", "systemctl disable --now etcd-main; rm -rf /var/lib/etcd-members /etc/etcd /etc/systemd/system/etcd-main.service; systemctl daemon-reload")?
        .ok()?;

    let mut second = Terraform::new(&lab, terraform)?;
    let recording = Recording::start(&mut second)?;
    let more = bump.map_or(String::new(), |bump| format!(", bump_revision = {bump}"));
    let configuration =
        Configuration::new(&lab, &RESTORE_HOSTS, etcd)?.with_cluster("restore", restore_hcl(&file, &more));
    second.write_config_and_init(&(configuration.render() + also))?;
    let plan = second.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(plan.contains(&format!("revision = {revision}")), "the plan does not say what it is: {plan}");
    second.apply()?;
    let new = assert_one_cluster(&lab, &RESTORE_HOSTS)?;
    ensure!(new != old, "it has the old one's ID");
    assert_only_the_first_start_skips_the_comparison(&lab, etcd)?;
    for host in RESTORE_HOSTS {
        ensure!(written_keys(&lab, host, None)? == before, "{host} does not hold what the snapshot holds");
        let left = lab.exec(
            host,
            "ls -A /var/lib/etcd-members/main /var/lib/etcd-restore /etc/etcd/main/restore 2>&1 | grep -v 'cannot access'",
        )?;
        ensure!(!left.stdout.contains("restoring") && !left.stdout.contains("snapshot.db"), "{}", left.stdout);
    }
    let ids: BTreeSet<u64> = member_list(&lab, "a2")?.iter().map(|member| member.id).collect();
    for host in RESTORE_HOSTS {
        let state = second.attributes(&format!("etcd_member.this[{host:?}]"))?;
        let id = u64::from_str_radix(state["member_id"].as_str().context("no ID")?, 16)?;
        ensure!(ids.contains(&id), "the state has {id:x}");
    }
    second.assert_empty_plan()?;
    if access {
        install_writer_certificate(&lab, &second, &RESTORE_HOSTS)?;
        assert_access_control_works(&lab, &second, "b2", etcd)?;
    }
    if let Some(bump) = bump.or(Some(1_000_000_000)).filter(|bump| *bump > 0) {
        let text = run_etcdctl(&lab, "a2", "endpoint status -w json")?;
        let value: serde_json::Value = serde_json::from_str(&text)?;
        let now = value[0]["Status"]["header"]["revision"].as_u64().context("no revision")?;
        ensure!(now >= revision + bump, "the revision is {now}, of {revision} and {bump}");
        ensure!(written_keys(&lab, "a2", Some(revision)).is_err(), "a watcher would not notice");
    }

    if extent == TestExtent::Full {
        // An old member that comes back to life stays what it was: alone, without a quorum.
        lab.power_on("a1")?;
        eventually("the old member runs", || Ok(lab.exec("a1", "pgrep -x etcd")?.success()))?;
        let writer = Writer::start(&lab, &RESTORE_HOSTS)?;
        let begun = writer.acknowledged_count();
        eventually("the new cluster goes on beside it", || Ok(writer.acknowledged_count() > begun + 200))?;
        writer.stop()?.assert_nothing_lost()?;
        ensure!(assert_one_cluster(&lab, &RESTORE_HOSTS)? == new, "another cluster");
        ensure!(member_list(&lab, "a2")?.len() == 3, "{:?}", member_list(&lab, "a2")?);
        ensure!(run_etcdctl(&lab, "a1", "put old 1").is_err(), "the old member takes writes");
    }

    // After the bootstrap, the snapshot file is no longer needed.
    fs::remove_file(&file)?;
    second.assert_empty_plan()?;
    // And members are changed as ever.
    let mut configuration = Configuration::new(&lab, &RESTORE_HOSTS, etcd)?;
    if access {
        configuration = configuration.with_member("config", "{ \"snapshot-count\" = \"20000\" }");
    }
    let before = member_start_times(&lab, &RESTORE_HOSTS)?;
    second.write_file("main.tf", &(configuration.render() + also))?;
    second.apply()?;
    ensure!((member_start_times(&lab, &RESTORE_HOSTS)? != before) == access, "{before:?}");
    ensure!(assert_one_cluster(&lab, &RESTORE_HOSTS)? == new, "another cluster");
    if access {
        assert_access_control_works(&lab, &second, "b2", etcd)?;
    }
    second.assert_empty_plan()?;
    if extent == TestExtent::Core {
        recording.compare(&lab, &[RESTORE])?;
    }
    Ok(())
}

#[test]
fn a_lost_cluster_comes_back_elsewhere() -> Result<()> {
    check_restore_on_other_servers(
        "restore",
        "1.11",
        VERSION_WITH_BUMP_REVISION,
        Some(1_000_000),
        false,
        TestExtent::Core,
    )
}

#[test]
fn a_lost_cluster_of_the_oldest_etcd_comes_back_elsewhere() -> Result<()> {
    check_restore_on_other_servers("restore-old", "1.15", "3.4.23", Some(0), true, TestExtent::Full)
}

#[test]
fn a_lost_cluster_of_the_newest_etcd_comes_back_elsewhere() -> Result<()> {
    check_restore_on_other_servers("restore-new", "1.15", "3.7.5", None, true, TestExtent::Full)
}

#[test]
fn a_damaged_snapshot_is_refused_before_anything_is_touched() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("restore-bad")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let (file, ..) = bootstrap_and_snapshot(&lab, &terraform, TESTED_ETCD_VERSION, "")?;
    let kept = lab.known_hosts_file().with_file_name("kept.db");
    fs::copy(&file, &kept)?;
    terraform.destroy()?;
    HOSTS.iter().try_for_each(|host| lab.exec(host, "rm -rf /var/lib/etcd-members")?.ok().map(drop))?;
    let whole = fs::read(&kept)?;
    let before = HostFingerprints::take(&lab)?;
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    let bad = [
        ("flipped", flipped, "is damaged"),
        ("cut", whole[..whole.len() / 2].to_vec(), "is incomplete"),
        ("copied", whole[..whole.len() - 32].to_vec(), "is incomplete"),
        ("foreign", b"#!/bin/sh\necho no snapshot\n".repeat(1000), "is not a snapshot of etcd"),
        ("empty", Vec::new(), "is not a snapshot of etcd"),
    ];
    for (name, bytes, words) in bad {
        let path = terraform.work_dir().join(name);
        fs::write(&path, bytes)?;
        let configuration =
            Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?.with_cluster("restore", restore_hcl(&path, ""));
        terraform.write_file("main.tf", &configuration.render())?;
        let errors = terraform.apply_errors()?;
        crate::harness::diagnostic::ErrorDiagnostic::assert_on_attribute(
            &errors,
            "etcd_cluster.main",
            "restore",
            &[words],
        )?;
    }
    before.assert_unchanged(&lab)?;
    // One that goes bad between the plan and the apply.
    let path = terraform.work_dir().join("later");
    fs::write(&path, &whole)?;
    let configuration =
        Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?.with_cluster("restore", restore_hcl(&path, ""));
    terraform.write_file("main.tf", &configuration.render())?;
    terraform.run(&["plan", "-input=false", "-no-color", "-out=saved.plan"])?.ok()?;
    fs::write(&path, &whole[..whole.len() - 512])?;
    let output = terraform.run(&["apply", "-input=false", "-no-color", "saved.plan"])?;
    ensure!(!output.success() && output.stderr.contains("can't be restored"), "{}{}", output.stdout, output.stderr);
    before.assert_unchanged(&lab)
}

#[test]
fn a_restored_cluster_compacts_and_needs_a_version_that_raises_the_revision() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("restore-compaction")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let old = Configuration::new(&lab, &["a1"], "3.4.23")?;
    terraform.converge(&(old.render() + &snapshot_hcl("path = \"main.db\"")))?;
    terraform.destroy()?;

    terraform.write_file("main.tf", &old.with_cluster("restore", restore_hcl(Path::new("main.db"), "")).render())?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("version-cannot-bump-revision", &["bump_revision = 0"])?;
    let restored =
        Configuration::new(&lab, &["a1"], "3.5.30")?.with_cluster("restore", restore_hcl(Path::new("main.db"), ""));
    let apply_and_get_retention = |options: &str| {
        terraform
            .write_file("main.tf", &restored.clone().with_member("config", format!("{{ {options} }}")).render())?;
        let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
        terraform.assert_empty_plan()?;
        let retention = run_on(&lab, "a1", "sed -n 's/^auto-compaction-retention: //p' /etc/etcd/main/etcd.yaml")?;
        anyhow::Ok((retention.trim().trim_matches('"').to_owned(), applied.warning_codes.contains("compaction-begins")))
    };
    assert_eq!(apply_and_get_retention("")?, ("8h".to_owned(), false));
    assert_eq!(apply_and_get_retention("auto-compaction-retention = \"0\"")?, ("0".to_owned(), false));
    assert_eq!(apply_and_get_retention("auto-compaction-mode = \"periodic\"")?, ("8h".to_owned(), true));
    Ok(())
}
