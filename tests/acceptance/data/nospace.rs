//! A full database: its symptoms, the changes that still work, and the repair.

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use etcd_lab::{Builder, Lab};
use serde_json::Value;

use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, eventually, member_list, started};
use crate::harness::printed::{flat_output_and_exit_code, has};
use crate::harness::scene::{Scene, VERSION};
use crate::harness::writer::Writer;
use crate::messages::advice::Night;
use crate::operations::actions::invoke;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const SMALL: &str = "{ \"quota-backend-bytes\" = \"16777216\" }";
const LARGER: &str = "{ \"quota-backend-bytes\" = \"67108864\" }";
const STATUS: &str = r#"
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

/// Writes one key again and again, until etcd takes no more: all but its last revision is what a compaction gives back.
fn fill(lab: &Lab, host: &str) -> Result<()> {
    lab.exec(host, "head -c 500000 /dev/urandom | base64 >/tmp/much")?
        .ok()?;
    for _ in 0..100 {
        if let Err(error) = ctl(lab, host, "put fill </tmp/much") {
            ensure!(format!("{error:#}").contains("database space exceeded"), "{error:#}");
            return Ok(());
        }
    }
    bail!("a hundred large values and no end");
}

fn read_status(scene: &Scene<'_>) -> Result<Value> {
    scene.terraform.apply()?;
    Ok(scene.terraform.state()?["values"]["outputs"]["status"]["value"].take())
}

/// Gives another holder the lock on this server, for longer than the test takes.
fn hold(lab: &Lab, host: &str) -> Result<()> {
    let script =
        "read -r now _ </proc/uptime; echo \"$((${now%%.*} + 3600)) stranger a stranger\" >/run/etcd-main.lock";
    lab.exec(host, script)?.ok().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_full_database_is_reported_and_repaired() -> Result<()> {
    let lab = Builder::standard(&prefix("nospace")).up()?;
    let base = |hosts: &[&str], options: &str| -> Result<Configuration> {
        Ok(Configuration::new(&lab, hosts, VERSION)?.member("config", options))
    };
    let mut scene = Scene::bootstrap_with_config(&lab, &THREE, &base(&THREE, SMALL)?)?;
    let write = |scene: &Scene<'_>, configuration: Configuration| {
        scene.terraform.write("main.tf", &(configuration.render() + STATUS))
    };
    fill(&lab, "a1")?;
    scene.terraform.judge.accept("alarm");

    // It is seen.
    write(&scene, base(&THREE, SMALL)?)?;
    let (text, _) = flat_output_and_exit_code(&scene.terraform, &["plan"])?;
    has(&text, &["The cluster main has an alarm", "NOSPACE"])?;
    let full = read_status(&scene)?;
    ensure!(full["healthy"] == false && full["has_quorum"] == true, "{full:#}");
    let problems = full["problems"].to_string();
    ensure!(problems.contains("the alarm NOSPACE is raised"), "{problems}");
    scene.terraform.write("main.tf", &base(&THREE, SMALL)?.render())?;
    scene.terraform.apply()?;
    scene.terraform.nothing_to_do()?;

    // The apply waits for another lock holder, although etcd can't store the lock. One server alone can't grant it.
    hold(&lab, "b1")?;
    hold(&lab, "c1")?;
    let hasty = base(&THREE, LARGER)?.member("timeouts", "{ update = \"20s\" }");
    write(&scene, hasty)?;
    let before = started(&lab, &THREE)?;
    let refused = scene.terraform.apply_fails()?;
    ensure!(refused.contains("a stranger holds the cluster lock"), "{refused}");
    ensure!(started(&lab, &THREE)? == before, "a member was restarted");
    lab.exec("c1", "rm /run/etcd-main.lock")?.ok()?;

    // A larger quota is a rolling change like any other.
    write(&scene, base(&THREE, LARGER)?)?;
    let began = Instant::now();
    scene.terraform.apply().context("a larger quota")?;
    eprintln!(
        "a larger quota while NOSPACE is raised: applied in {:.1?}",
        began.elapsed()
    );
    for (host, time) in started(&lab, &THREE)? {
        ensure!(before[&host] != time, "{host} was not restarted");
    }
    let left = lab.exec("a1", "ls /run/etcd-main.lock")?;
    ensure!(!left.success(), "the lock was left: {}", left.stdout);
    lab.exec("b1", "rm /run/etcd-main.lock")?.ok()?;

    // So is another member, and one less.
    let full = read_status(&scene)?;
    ensure!(full["members"]["a1"]["quota"] == 67_108_864, "{full:#}");
    ensure!(full["problems"].to_string().contains("NOSPACE"), "{full:#}");
    let four = ["a1", "a2", "b1", "c1"];
    write(&scene, base(&four, LARGER)?)?;
    scene.terraform.apply().context("3 to 4")?;
    ensure!(member_list(&lab, "a2")?.len() == 4);
    let three = ["a2", "b1", "c1"];
    let leaves = member_id(&lab, "a1")?;
    write(&scene, base(&three, LARGER)?)?;
    scene.terraform.apply().context("4 to 3")?;
    ensure!(member_list(&lab, "a2")?.len() == 3);
    scene.hosts = three.to_vec();

    // A change of members disarms the alarms of those that have left. One that comes later is shown.
    raise(&lab, "a2", leaves, "NOSPACE")?;
    let orphaned = format!("the alarm NOSPACE of a member that has left (ID {leaves:x}) is still raised");
    let left = read_status(&scene)?;
    ensure!(
        left["problems"].to_string().contains(&orphaned),
        "{:#}",
        left["problems"]
    );
    heal(&scene)?;
    let whole = read_status(&scene)?;
    ensure!(whole["healthy"] == true, "{:#}", whole["problems"]);
    scene.terraform.write("main.tf", &base(&three, LARGER)?.render())?;
    scene.terraform.apply()?;
    scene.is_whole()?;
    let writer = Writer::start(&lab, &three)?;
    eventually("it is written again", || Ok(writer.acknowledged() > 100))?;
    writer.stop()?.nothing_lost()?;
    scene.terraform.destroy().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_member_of_a_full_cluster_is_replaced_unless_it_could_not_join() -> Result<()> {
    const QUOTA: u64 = 2_000_000;
    let lab = Builder::standard(&prefix("full-join")).only(&THREE).up()?;
    let with = |version: &str, quota: u64| {
        let options = format!("{{ quota-backend-bytes = {quota}, backend-batch-interval = \"2s\" }}");
        anyhow::Ok(Configuration::new(&lab, &THREE, version)?.member("config", options))
    };
    let night = Night::after(&lab, &with("3.6.16", QUOTA)?)?;
    let terraform = &night.terraform;
    // etcd compares the quota with what it has committed to the file, so quick writes take the database beyond it.
    fill(&lab, "a1")?;
    terraform.judge.accept("alarm");
    eventually("the database is above the quota", || {
        let status: Value = serde_json::from_str(&ctl(&lab, "a1", "endpoint status -w json")?)?;
        Ok(status[0]["Status"]["dbSize"].as_u64() > Some(QUOTA))
    })?;
    let before = member_id(&lab, "b1")?;

    terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    let only = ["-target=etcd_member.this[\"b1\"]"];
    terraform.write("main.tf", &with("3.6.16", QUOTA / 2)?.render())?;
    let advice = ["quota-backend-bytes", &QUOTA.to_string()];
    terraform.coded("apply", &only)?.refused("quota-below-size", &advice)?;
    ensure!(member_id(&lab, "b1")? == before, "b1 has left");
    terraform.write("main.tf", &with("3.7.3", QUOTA)?.render())?;
    terraform
        .coded("plan", &only)?
        .refused("changes-need-two-applies", &["`version`"])?;

    terraform.write("main.tf", &with("3.6.16", QUOTA)?.render())?;
    terraform.apply().context("the replacement")?;
    ensure!(member_id(&lab, "b1")? != before, "b1 was not replaced");
    terraform.write("main.tf", &with("3.6.16", QUOTA * 50)?.render())?;
    terraform.apply().context("a larger quota")?;
    ctl(&lab, "a1", "alarm disarm")?;
    ctl(&lab, "b1", "put written again")?;
    night.is_whole(&THREE)
}

/// Compact, defragment each, disarm: as the guide says.
fn heal(scene: &Scene<'_>) -> Result<()> {
    for (action, said) in [
        ("etcd_compact.history", "compacted the history"),
        ("etcd_defragment.all", "freed on 3 members"),
        ("etcd_disarm_alarms.all", "NOSPACE"),
    ] {
        let words = invoke(&scene.terraform, action, &[])?;
        ensure!(words.contains(said), "{action}: {words}");
    }
    Ok(())
}

/// As the member itself would raise it.
pub(crate) fn raise(lab: &Lab, through: &str, member: u64, alarm: &str) -> Result<()> {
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
    own.map(|one| one.id)
        .with_context(|| format!("no {host} in {members:?}"))
}

/// The data of one member are said to differ: it alone may be disturbed, by being replaced.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_member_whose_data_differ_is_replaced_and_no_other_is_touched() -> Result<()> {
    let lab = Builder::standard(&prefix("corrupt")).only(&THREE).up()?;
    let configuration = Configuration::new(&lab, &THREE, VERSION)?;
    let scene = Scene::bootstrap_with_config(&lab, &THREE, &configuration)?;
    let b1 = member_id(&lab, "b1")?;
    raise(&lab, "a1", b1, "CORRUPT")?;
    scene.terraform.judge.accept("alarm");
    ensure!(ctl(&lab, "a1", "put x y").is_err(), "etcd writes");

    let before = started(&lab, &THREE)?;
    let other = configuration
        .clone()
        .member("config", "{ \"snapshot-count\" = \"20000\" }")
        .member("timeouts", "{ update = \"60s\" }");
    scene.terraform.write("main.tf", &other.render())?;
    let refused = scene.terraform.apply_fails()?;
    ensure!(refused.contains("the data of the members on b1 differ"), "{refused}");
    let after = started(&lab, &THREE)?;
    ensure!(before["a1"] == after["a1"] && before["c1"] == after["c1"], "disturbed");

    let disarm = "action \"etcd_disarm_alarms\" \"all\" {\n  config {\n    cluster = etcd_cluster.main\n    corrupt = true\n  }\n}\n";
    scene.terraform.write("main.tf", &(configuration.render() + disarm))?;
    let replace = [
        "apply",
        "-auto-approve",
        "-input=false",
        "-no-color",
        "-replace=etcd_member.this[\"b1\"]",
    ];
    scene.terraform.run(&replace)?.ok().context("b1 replaced")?;
    let now = member_list(&lab, "a1")?;
    ensure!(now.len() == 3 && now.iter().all(|one| one.id != b1), "{now:?}");
    let said = invoke(&scene.terraform, "etcd_disarm_alarms.all", &[])?;
    ensure!(said.contains("CORRUPT is disarmed"), "{said}");
    scene.is_whole()?;

    // Without an agreeing majority, etcd's alarm names no member. Then no member is touched.
    raise(&lab, "a1", 0, "CORRUPT")?;
    let before = started(&lab, &THREE)?;
    scene.terraform.write("main.tf", &(other.render() + disarm))?;
    let refused = scene.terraform.apply_fails()?;
    ensure!(refused.contains("no majority agrees"), "{refused}");
    ensure!(started(&lab, &THREE)? == before, "disturbed");
    let said = invoke(&scene.terraform, "etcd_disarm_alarms.all", &[])?;
    ensure!(said.contains("the whole cluster: CORRUPT is disarmed"), "{said}");
    scene.terraform.apply()?;
    scene.is_whole()?;
    scene.terraform.destroy().map(drop)
}
