//! Members whose data differ: no change spreads the damage, and the advice of each refusal repairs it.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Lab, LabSpec};
use serde_json::Value;

use crate::disasters::snapshots::{etcdutl_status, snapshot_hcl};
use crate::harness::codes::CommandResult;
use crate::harness::configuration::{Configuration, STATUS_HCL, hcl_string};
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{eventually, member_start_times, move_leader_to, run_etcdctl, run_on};
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const DATABASE_FILE: &str = "/var/lib/etcd-members/main/member/snap/db";
const CORRECT_VALUE: &str = "the-right-value";
const SNAPSHOT_COUNT_CONFIG: &str = r#"{ "snapshot-count" = "7777" }"#;

/// Overwrites a part of one value in the database of a running member.
pub(crate) fn corrupt_database_value(lab: &Lab, host: &str) -> Result<()> {
    run_etcdctl(lab, host, &format!("put marked {CORRECT_VALUE}"))?;
    eventually("the value is in the database", || {
        Ok(lab.exec(host, &format!("grep -qa {CORRECT_VALUE} {DATABASE_FILE}"))?.success())
    })?;
    let script = format!(
        "for at in $(grep -abo {CORRECT_VALUE} {DATABASE_FILE} | cut -d: -f1); do printf WRONG | dd of={DATABASE_FILE} bs=1 seek=$at conv=notrunc status=none; done"
    );
    eventually("the member serves the damage", || {
        run_on(lab, host, &script)?;
        // Before 3.6, the damage shows only after another write.
        run_etcdctl(lab, host, "put another write")?;
        Ok(run_etcdctl(lab, host, "get marked --print-value-only")?.contains("WRONG"))
    })
}

pub(crate) fn assert_value_is_correct(lab: &Lab, hosts: &[&str]) -> Result<()> {
    for host in hosts {
        let value = run_etcdctl(lab, host, "get marked --print-value-only")?;
        ensure!(value.trim() == CORRECT_VALUE, "{host} has {value}");
    }
    Ok(())
}

/// The first advised command in Terraform's output that contains `with`, with the tests' resource name filled in.
pub(crate) fn advised_command(output: &CommandResult, with: &str) -> Result<String> {
    let all = [&output.output.stdout, &output.output.stderr];
    let mut lines = all.into_iter().flat_map(|text| text.lines());
    let line = lines.find(|line| line.starts_with("  ") && line.contains(with));
    Ok(line.with_context(|| format!("no {with} in {output}"))?.trim().replace("<name>", "this"))
}

/// Saves the data of the member on `suspect` with the advised command, and then runs the advised apply that contains
/// `with`.
fn follow_advice(fixture: &ClusterFixture<'_>, output: &CommandResult, suspect: &str, with: &str) -> Result<()> {
    run_on(fixture.lab, suspect, &advised_command(output, "snapshot save")?)?;
    run_on(fixture.lab, suspect, "test -s /root/suspect.db")?;
    let apply = advised_command(output, with)? + " -auto-approve -no-color";
    fixture.terraform.run_shell(&apply)?.ok().map(drop)
}

#[test]
fn a_damaged_leader_stops_restarts_and_replacements_of_the_others() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("differs")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    let terraform = &fixture.terraform;
    move_leader_to(&lab, &THREE_HOSTS, "a1")?;
    corrupt_database_value(&lab, "a1")?;
    let before = member_start_times(&lab, &THREE_HOSTS)?;

    let replaced = terraform.run_with_codes("apply", &[r#"-replace=etcd_member.this["b1"]"#])?;
    replaced.expect_refusal("leaving-data-differs", &[r#"-replace='etcd_member.<name>["a1"]'"#])?;
    let rolled = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_member("config", SNAPSHOT_COUNT_CONFIG);
    terraform.write_file("main.tf", &rolled.render())?;
    let output = terraform.run_with_codes("apply", &[])?.expect_refusal("member-data-differs", &[])?;
    ensure!(member_start_times(&lab, &THREE_HOSTS)? == before, "a member was restarted");

    follow_advice(&fixture, &output, "a1", "terraform apply")?;
    assert_value_is_correct(&lab, &THREE_HOSTS)?;
    fixture.assert_healthy()
}

#[test]
fn a_good_member_that_etcd_has_stopped_is_not_blamed() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("differs-ended")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    let terraform = &fixture.terraform;
    move_leader_to(&lab, &THREE_HOSTS, "a1")?;
    corrupt_database_value(&lab, "a1")?;
    lab.exec("b1", "systemctl restart --no-block etcd-main")?;
    eventually("etcd has ended b1", || {
        Ok(run_on(&lab, "b1", "journalctl -u etcd-main")?.contains("found data inconsistency with peers"))
    })?;
    let output = terraform.run_with_codes("apply", &[])?;
    ensure!(output.flat_text().contains("may have the good data"), "{output}");

    // One member against one is no majority.
    let output = terraform.run_with_codes("apply", &[r#"-replace=etcd_member.this["b1"]"#])?;
    let output = output.expect_refusal("member-data-differs", &["ETCD_TRUSTED_MEMBER=main/c1"])?;
    follow_advice(&fixture, &output, "a1", "ETCD_TRUSTED_MEMBER=main/c1")?;
    assert_value_is_correct(&lab, &THREE_HOSTS)?;
    fixture.assert_healthy()
}

#[test]
fn a_cluster_with_a_damaged_member_can_be_destroyed() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("differs-destroy")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    corrupt_database_value(&lab, "b1")?;
    fixture.terraform.destroy().map(drop)
}

#[test]
fn the_advice_works_if_a_third_member_has_lost_its_data() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("differs-wiped")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    move_leader_to(&lab, &THREE_HOSTS, "a1")?;
    corrupt_database_value(&lab, "a1")?;
    run_on(&lab, "c1", "systemctl stop etcd-main; rm -r /var/lib/etcd-members/main/member")?;
    let output = fixture.terraform.run_with_codes("apply", &[])?.expect_refusal("member-data-differs", &[])?;
    follow_advice(&fixture, &output, "a1", "ETCD_TRUSTED_MEMBER=main/b1")?;
    assert_value_is_correct(&lab, &THREE_HOSTS)?;
    fixture.assert_healthy()
}

/// Makes the member on `host` skip ten writes that it records as applied. They are written through the host `through`.
fn skip_writes(lab: &Lab, host: &str, through: &str) -> Result<()> {
    run_on(lab, host, "systemctl stop etcd-main")?;
    for number in 0..10 {
        eventually("a write", || Ok(run_etcdctl(lab, through, &format!("put skipped/{number} yes")).is_ok()))?;
    }
    let status: Value = serde_json::from_str(&run_etcdctl(lab, through, "endpoint status -w json")?)?;
    let applied = status[0]["Status"]["raftAppliedIndex"].as_u64().context("no index")?;
    let bytes = applied.to_be_bytes().map(|byte| format!("\\{byte:03o}")).concat();
    let script = format!(
        "for at in $(grep -abo consistent_index {DATABASE_FILE} | cut -d: -f1); do
           printf '{bytes}' | dd of={DATABASE_FILE} bs=1 seek=$((at + 16)) conv=notrunc status=none; done; systemctl start etcd-main"
    );
    run_on(lab, host, &script)?;
    eventually("it answers", || Ok(run_etcdctl(lab, host, "get skipped/0")?.is_empty()))
}

#[test]
fn a_member_that_skipped_writes_is_reported_and_gives_no_snapshot() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("differs-skipped")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    let terraform = &fixture.terraform;
    move_leader_to(&lab, &THREE_HOSTS, "c1")?;
    skip_writes(&lab, "a1", "c1")?;
    let file = terraform.work_dir().join("main.db");
    let snapshot = snapshot_hcl(&format!("path = {}", hcl_string(&file.display().to_string())));
    terraform.write_file("more.tf", &(snapshot + STATUS_HCL))?;
    let output = terraform.run_with_codes("plan", &[])?.expect_warning("members-differ", &["a1 (only at revision"])?;
    let read = ["-target=etcd_snapshot.main", "-target=data.etcd_cluster_status.main"];
    terraform.run_with_codes("apply", &read)?.expect_success()?;
    let status = terraform.attributes("data.etcd_cluster_status.main")?;
    ensure!(status["problem_codes"].to_string().contains("data-differs"), "{status:#}");
    let (taken, right) = (etcdutl_status(&file)?, run_etcdctl(&lab, "c1", "get skipped/9 -w json")?);
    let right: Value = serde_json::from_str(&right)?;
    ensure!(taken["revision"].as_u64() >= right["kvs"][0]["mod_revision"].as_u64(), "{taken}");

    terraform.write_file("more.tf", "")?;
    follow_advice(&fixture, &output, "a1", "terraform apply")?;
    ensure!(run_etcdctl(&lab, "a1", "get skipped/9 --print-value-only")?.trim() == "yes");
    fixture.assert_healthy()
}

#[test]
fn a_follower_with_a_damaged_value_gives_no_snapshot() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("differs-snapshot")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    let terraform = &fixture.terraform;
    move_leader_to(&lab, &THREE_HOSTS, "c1")?;
    corrupt_database_value(&lab, "a1")?;
    let file = terraform.work_dir().join("main.db");
    let path = format!("path = {}", hcl_string(&file.display().to_string()));
    terraform.write_file("more.tf", &snapshot_hcl(&path))?;
    terraform.run_with_codes("apply", &["-target=etcd_snapshot.main"])?.expect_success()?;
    let saved = String::from_utf8_lossy(&std::fs::read(file)?).into_owned();
    ensure!(saved.contains(CORRECT_VALUE), "the snapshot lacks the right value");
    Ok(())
}

#[test]
fn a_quiet_cluster_is_compared_after_a_compaction() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("differs-quiet")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    let terraform = &fixture.terraform;
    move_leader_to(&lab, &THREE_HOSTS, "c1")?;
    let written: Value =
        serde_json::from_str(&run_etcdctl(&lab, "a1", &format!("put marked {CORRECT_VALUE} -w json"))?)?;
    run_etcdctl(&lab, "a1", &format!("compact --physical {}", written["header"]["revision"]))?;
    let script = format!(
        "systemctl stop etcd-main; for at in $(grep -abo {CORRECT_VALUE} {DATABASE_FILE} | cut -d: -f1); do
           printf WRONG | dd of={DATABASE_FILE} bs=1 seek=$at conv=notrunc status=none; done; systemctl start etcd-main"
    );
    run_on(&lab, "a1", &script)?;
    eventually("the member serves the damage", || {
        Ok(run_etcdctl(&lab, "a1", "get marked").is_ok_and(|value| value.contains("WRONG")))
    })?;
    let file = terraform.work_dir().join("main.db");
    let path = format!("path = {}", hcl_string(&file.display().to_string()));
    terraform.write_file("more.tf", &snapshot_hcl(&path))?;
    terraform.run_with_codes("apply", &["-target=etcd_snapshot.main"])?.expect_success()?;
    let saved = String::from_utf8_lossy(&std::fs::read(file)?).into_owned();
    ensure!(saved.contains(CORRECT_VALUE), "the snapshot lacks the right value");

    terraform.write_file("more.tf", "")?;
    let replaced = terraform.run_with_codes("apply", &[r#"-replace=etcd_member.this["b1"]"#])?;
    follow_advice(&fixture, &replaced.expect_refusal("leaving-data-differs", &[])?, "a1", "terraform apply")?;
    assert_value_is_correct(&lab, &THREE_HOSTS)?;
    fixture.assert_healthy()
}

#[test]
#[ignore = "by name: tests/slow comparison"]
fn how_long_the_comparison_of_a_gibibyte_takes() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("differs-large")).only_hosts(&THREE_HOSTS).start()?;
    let mut fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    run_on(&lab, "a1", "head -c 1048000 /dev/urandom >/tmp/value")?;
    run_etcdctl(&lab, "a1", "version; for at in $(seq 1024); do etcdctl put large/$at </tmp/value; done")?;
    let log = fixture.terraform.log_everything();
    let rolled = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_member("config", SNAPSHOT_COUNT_CONFIG);
    fixture.terraform.write_file("main.tf", &rolled.render())?;
    fixture.terraform.apply()?;
    let log = std::fs::read_to_string(log)?;
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("compared the members' data")).collect();
    ensure!(lines.len() == 1, "{lines:?}");
    eprintln!("{}", lines[0]);
    Ok(())
}
