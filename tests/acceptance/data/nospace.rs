//! A full database: its symptoms, the changes that still work, and the repair.

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use etcd_lab::{Lab, LabSpec};
use serde_json::Value;

use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{eventually, member_list, member_start_times, run_etcdctl};
use crate::harness::printed_output::{assert_contains_all, flat_output_and_exit_code};
use crate::harness::writer::Writer;
use crate::lab_prefix;
use crate::messages::advice::AdviceFollower;
use crate::operations::actions::invoke;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const SMALL_QUOTA_CONFIG: &str = "{ \"quota-backend-bytes\" = \"16777216\" }";
const LARGER_QUOTA_CONFIG: &str = "{ \"quota-backend-bytes\" = \"67108864\" }";
const STATUS_HCL: &str = r#"
data "etcd_cluster_status" "main" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_member.this]
}
output "status" { value = data.etcd_cluster_status.main }
action "etcd_compact" "history" {
  config {
    cluster = etcd_cluster.main
    keep    = 10
  }
}
action "etcd_defragment" "all" {
  config { cluster = etcd_cluster.main }
}
action "etcd_disarm_alarms" "all" {
  config { cluster = etcd_cluster.main }
}
"#;

/// Writes 675 kB, always to the same key.
fn put_large_value(lab: &Lab, host: &str) -> Result<()> {
    lab.exec(host, "[ -f /tmp/much ] || head -c 500000 /dev/urandom | base64 >/tmp/much")?.ok()?;
    run_etcdctl(lab, host, "put fill </tmp/much").map(drop)
}

/// Overwrites one key until etcd refuses the write. A compaction frees all but its last revision.
fn fill_database(lab: &Lab, host: &str) -> Result<()> {
    for _ in 0..100 {
        if let Err(error) = put_large_value(lab, host) {
            ensure!(format!("{error:#}").contains("database space exceeded"), "{error:#}");
            return Ok(());
        }
    }
    bail!("a hundred large values and no end");
}

fn read_status(fixture: &ClusterFixture<'_>) -> Result<Value> {
    fixture.terraform.apply()?;
    Ok(fixture.terraform.state()?["values"]["outputs"]["status"]["value"].take())
}

/// Gives another holder the lock on this server, for longer than the test takes.
fn hold_server_lock(lab: &Lab, host: &str) -> Result<()> {
    let script =
        "read -r now _ </proc/uptime; echo \"$((${now%%.*} + 3600)) stranger a stranger\" >/run/etcd-main.lock";
    lab.exec(host, script)?.ok().map(drop)
}

#[test]
fn a_full_database_is_reported_and_repaired() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("nospace")).start()?;
    let base = |hosts: &[&str], options: &str| -> Result<Configuration> {
        Ok(Configuration::new(&lab, hosts, ETCD_VERSION)?.with_member("config", options))
    };
    let mut fixture =
        ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &base(&THREE_HOSTS, SMALL_QUOTA_CONFIG)?)?;
    let write = |fixture: &ClusterFixture<'_>, configuration: Configuration| {
        fixture.terraform.write_file("main.tf", &(configuration.render() + STATUS_HCL))
    };
    fill_database(&lab, "a1")?;
    fixture.terraform.checker.allow_degraded_on("alarm");

    // The status reports it.
    write(&fixture, base(&THREE_HOSTS, SMALL_QUOTA_CONFIG)?)?;
    let (text, _) = flat_output_and_exit_code(&fixture.terraform, &["plan"])?;
    assert_contains_all(&text, &["The cluster main has an alarm", "NOSPACE"])?;
    let full = read_status(&fixture)?;
    ensure!(full["healthy"] == false && full["has_quorum"] == true, "{full:#}");
    let problems = full["problems"].to_string();
    ensure!(problems.contains("the alarm NOSPACE is raised"), "{problems}");
    fixture.terraform.write_file("main.tf", &base(&THREE_HOSTS, SMALL_QUOTA_CONFIG)?.render())?;
    fixture.terraform.apply()?;
    fixture.terraform.assert_empty_plan()?;

    // The apply waits for another lock holder, although etcd can't store the lock. One server alone can't grant it.
    hold_server_lock(&lab, "b1")?;
    hold_server_lock(&lab, "c1")?;
    let hasty = base(&THREE_HOSTS, LARGER_QUOTA_CONFIG)?.with_member("timeouts", "{ update = \"20s\" }");
    write(&fixture, hasty)?;
    let before = member_start_times(&lab, &THREE_HOSTS)?;
    let refused = fixture.terraform.apply_expecting_failure()?;
    ensure!(refused.contains("a stranger holds the cluster lock"), "{refused}");
    ensure!(member_start_times(&lab, &THREE_HOSTS)? == before, "a member was restarted");
    lab.exec("c1", "rm /run/etcd-main.lock")?.ok()?;

    // A larger quota is a rolling change like any other.
    write(&fixture, base(&THREE_HOSTS, LARGER_QUOTA_CONFIG)?)?;
    let began = Instant::now();
    fixture.terraform.apply().context("a larger quota")?;
    eprintln!("a larger quota while NOSPACE is raised: applied in {:.1?}", began.elapsed());
    for (host, time) in member_start_times(&lab, &THREE_HOSTS)? {
        ensure!(before[&host] != time, "{host} was not restarted");
    }
    let left = lab.exec("a1", "ls /run/etcd-main.lock")?;
    ensure!(!left.success(), "the lock was left: {}", left.stdout);
    lab.exec("b1", "rm /run/etcd-main.lock")?.ok()?;

    // So is another member, and one less.
    let full = read_status(&fixture)?;
    ensure!(full["members"]["a1"]["quota"] == 67_108_864, "{full:#}");
    ensure!(full["problems"].to_string().contains("NOSPACE"), "{full:#}");
    let four = ["a1", "a2", "b1", "c1"];
    write(&fixture, base(&four, LARGER_QUOTA_CONFIG)?)?;
    fixture.terraform.apply().context("3 to 4")?;
    ensure!(member_list(&lab, "a2")?.len() == 4);
    let three = ["a2", "b1", "c1"];
    let leaves = member_id(&lab, "a1")?;
    write(&fixture, base(&three, LARGER_QUOTA_CONFIG)?)?;
    fixture.terraform.apply().context("4 to 3")?;
    ensure!(member_list(&lab, "a2")?.len() == 3);
    fixture.member_hosts = three.to_vec();

    // A change of members disarms the alarms of those that have left. One that comes later is shown.
    raise_alarm(&lab, "a2", leaves, "NOSPACE")?;
    let orphaned = format!("the alarm NOSPACE of a member that has left (ID {leaves:x}) is still raised");
    let left = read_status(&fixture)?;
    ensure!(left["problems"].to_string().contains(&orphaned), "{:#}", left["problems"]);
    free_database_space(&fixture)?;
    let whole = read_status(&fixture)?;
    ensure!(whole["healthy"] == true, "{:#}", whole["problems"]);
    fixture.terraform.write_file("main.tf", &base(&three, LARGER_QUOTA_CONFIG)?.render())?;
    fixture.terraform.apply()?;
    fixture.assert_healthy()?;
    let writer = Writer::start(&lab, &three)?;
    eventually("it is written again", || Ok(writer.acknowledged_count() > 100))?;
    writer.stop()?.assert_nothing_lost()?;
    fixture.terraform.destroy().map(drop)
}

#[test]
fn a_member_of_a_full_cluster_is_replaced_unless_it_could_not_join() -> Result<()> {
    const QUOTA_BYTES: u64 = 2_000_000;
    let lab = LabSpec::standard(&lab_prefix("full-join")).only_hosts(&THREE_HOSTS).start()?;
    let with = |version: &str, quota: u64| {
        let options = format!("{{ quota-backend-bytes = {quota}, backend-batch-interval = \"2s\" }}");
        anyhow::Ok(Configuration::new(&lab, &THREE_HOSTS, version)?.with_member("config", options))
    };
    let user = AdviceFollower::with_cluster(&lab, &with("3.6.16", QUOTA_BYTES)?)?;
    let terraform = &user.terraform;
    let is_larger_than = |bytes: u64| {
        let status: Value = serde_json::from_str(&run_etcdctl(&lab, "a1", "endpoint status -w json")?)?;
        Ok(status[0]["Status"]["dbSize"].as_u64() > Some(bytes))
    };
    // etcd admits a write by the size of its value, but the commit also copies the value before it in the file. So
    // the second value takes the database beyond the quota, provided that the first is committed by then.
    put_large_value(&lab, "a1")?;
    eventually("the first value is in the file", || is_larger_than(QUOTA_BYTES / 3))?;
    fill_database(&lab, "a1")?;
    terraform.checker.allow_degraded_on("alarm");
    eventually("the database is above the quota", || is_larger_than(QUOTA_BYTES))?;
    let before = member_id(&lab, "b1")?;

    terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    let only = ["-target=etcd_member.this[\"b1\"]"];
    terraform.write_file("main.tf", &with("3.6.16", QUOTA_BYTES / 2)?.render())?;
    let advice = ["quota-backend-bytes", &QUOTA_BYTES.to_string()];
    terraform.run_with_codes("apply", &only)?.expect_refusal("quota-below-size", &advice)?;
    ensure!(member_id(&lab, "b1")? == before, "b1 has left");
    terraform.write_file("main.tf", &with("3.7.5", QUOTA_BYTES)?.render())?;
    terraform.run_with_codes("plan", &only)?.expect_refusal("changes-need-two-applies", &["`version`"])?;

    terraform.write_file("main.tf", &with("3.6.16", QUOTA_BYTES)?.render())?;
    terraform.apply().context("the replacement")?;
    ensure!(member_id(&lab, "b1")? != before, "b1 was not replaced");
    terraform.write_file("main.tf", &with("3.6.16", QUOTA_BYTES * 50)?.render())?;
    terraform.apply().context("a larger quota")?;
    run_etcdctl(&lab, "a1", "alarm disarm")?;
    run_etcdctl(&lab, "b1", "put written again")?;
    user.assert_cluster_intact(&THREE_HOSTS)
}

/// Runs the actions that the guide lists for a full database: compact, defragment each member, and disarm the alarms.
fn free_database_space(fixture: &ClusterFixture<'_>) -> Result<()> {
    for (action, output) in [
        ("etcd_compact.history", "compacted the history"),
        ("etcd_defragment.all", "freed on 3 members"),
        ("etcd_disarm_alarms.all", "NOSPACE"),
    ] {
        let words = invoke(&fixture.terraform, action, &[])?;
        ensure!(words.contains(output), "{action}: {words}");
    }
    Ok(())
}

/// Raises `alarm` for the member with the ID `member`, as that member would itself. The request goes through the host
/// `through`.
pub(crate) fn raise_alarm(lab: &Lab, through: &str, member: u64, alarm: &str) -> Result<()> {
    let request = format!("{{\"action\":\"ACTIVATE\",\"memberID\":\"{member}\",\"alarm\":\"{alarm}\"}}");
    let raise = format!(
        "cd /etc/etcd/main/pki; curl -sSf --cacert client-ca.crt --cert operator.crt --key operator.key \
         https://127.0.0.1:2379/v3/maintenance/alarm -d '{request}'"
    );
    lab.exec(through, &raise)?.ok().map(drop)
}

pub(crate) fn member_id(lab: &Lab, host: &str) -> Result<u64> {
    let members = member_list(lab, host)?;
    let own = members.iter().find(|one| one.name == host);
    own.map(|one| one.id).with_context(|| format!("no {host} in {members:?}"))
}

/// If an alarm reports that one member's data differ, only that member may be disturbed, by its replacement.
#[test]
fn a_member_whose_data_differ_is_replaced_and_no_other_is_touched() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("corrupt")).only_hosts(&THREE_HOSTS).start()?;
    let configuration = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?;
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &configuration)?;
    let b1 = member_id(&lab, "b1")?;
    raise_alarm(&lab, "a1", b1, "CORRUPT")?;
    fixture.terraform.checker.allow_degraded_on("alarm");
    ensure!(run_etcdctl(&lab, "a1", "put x y").is_err(), "etcd writes");

    let before = member_start_times(&lab, &THREE_HOSTS)?;
    let other = configuration
        .clone()
        .with_member("config", "{ \"snapshot-count\" = \"20000\" }")
        .with_member("timeouts", "{ update = \"60s\" }");
    fixture.terraform.write_file("main.tf", &other.render())?;
    let refused = fixture.terraform.apply_expecting_failure()?;
    ensure!(refused.contains("the data of the members on b1 differ"), "{refused}");
    let after = member_start_times(&lab, &THREE_HOSTS)?;
    ensure!(before["a1"] == after["a1"] && before["c1"] == after["c1"], "disturbed");

    let disarm = "action \"etcd_disarm_alarms\" \"all\" {\n  config {\n    cluster = etcd_cluster.main\n    corrupt = true\n  }\n}\n";
    fixture.terraform.write_file("main.tf", &(configuration.render() + disarm))?;
    let replace = ["apply", "-auto-approve", "-input=false", "-no-color", "-replace=etcd_member.this[\"b1\"]"];
    fixture.terraform.run(&replace)?.ok().context("b1 replaced")?;
    let now = member_list(&lab, "a1")?;
    ensure!(now.len() == 3 && now.iter().all(|one| one.id != b1), "{now:?}");
    let output = invoke(&fixture.terraform, "etcd_disarm_alarms.all", &[])?;
    ensure!(output.contains("CORRUPT is disarmed"), "{output}");
    fixture.assert_healthy()?;

    // Without an agreeing majority, etcd's alarm names no member. Then no member is touched.
    raise_alarm(&lab, "a1", 0, "CORRUPT")?;
    let before = member_start_times(&lab, &THREE_HOSTS)?;
    fixture.terraform.write_file("main.tf", &(other.render() + disarm))?;
    let refused = fixture.terraform.apply_expecting_failure()?;
    ensure!(refused.contains("no majority agrees"), "{refused}");
    ensure!(member_start_times(&lab, &THREE_HOSTS)? == before, "disturbed");
    let output = invoke(&fixture.terraform, "etcd_disarm_alarms.all", &[])?;
    ensure!(output.contains("the whole cluster: CORRUPT is disarmed"), "{output}");
    fixture.terraform.apply()?;
    fixture.assert_healthy()?;
    fixture.terraform.destroy().map(drop)
}
