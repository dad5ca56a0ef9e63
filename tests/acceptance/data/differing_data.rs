//! Members whose data differ: no change spreads the damage, and the advice of each refusal repairs it.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Builder, Lab};
use serde_json::Value;

use crate::disasters::snapshots::{etcdutl_status, resource};
use crate::harness::codes::Coded;
use crate::harness::configuration::{Configuration, STATUS, quoted};
use crate::harness::outside::{ctl, eventually, on, started, to_lead};
use crate::harness::scene::{Scene, VERSION};
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const DATABASE: &str = "/var/lib/etcd/main/member/snap/db";
const MARKER: &str = "the-right-value";
const OPTION: &str = r#"{ "snapshot-count" = "7777" }"#;

/// Overwrites a part of one value in the database of a running member.
pub(crate) fn damage(lab: &Lab, host: &str) -> Result<()> {
    ctl(lab, host, &format!("put marked {MARKER}"))?;
    eventually("the value is in the database", || {
        Ok(lab.exec(host, &format!("grep -qa {MARKER} {DATABASE}"))?.success())
    })?;
    let script = format!(
        "for at in $(grep -abo {MARKER} {DATABASE} | cut -d: -f1); do printf WRONG | dd of={DATABASE} bs=1 seek=$at conv=notrunc status=none; done"
    );
    eventually("the member serves the damage", || {
        on(lab, host, &script)?;
        // Before 3.6, the damage shows only after another write.
        ctl(lab, host, "put another write")?;
        Ok(ctl(lab, host, "get marked --print-value-only")?.contains("WRONG"))
    })
}

pub(crate) fn is_right(lab: &Lab, hosts: &[&str]) -> Result<()> {
    for host in hosts {
        let value = ctl(lab, host, "get marked --print-value-only")?;
        ensure!(value.trim() == MARKER, "{host} has {value}");
    }
    Ok(())
}

/// The first command of a message that has this text, for the resources of the tests.
pub(crate) fn advice(said: &Coded, with: &str) -> Result<String> {
    let all = [&said.output.stdout, &said.output.stderr];
    let mut lines = all.into_iter().flat_map(|text| text.lines());
    let line = lines.find(|line| line.starts_with("  ") && line.contains(with));
    Ok(line
        .with_context(|| format!("no {with} in {said}"))?
        .trim()
        .replace("<name>", "this"))
}

/// Saves the data of the suspect, and runs the advised apply that has this text.
fn follow(scene: &Scene<'_>, said: &Coded, suspect: &str, with: &str) -> Result<()> {
    on(scene.lab, suspect, &advice(said, "snapshot save")?)?;
    on(scene.lab, suspect, "test -s /root/suspect.db")?;
    let apply = advice(said, with)? + " -auto-approve -no-color";
    scene.terraform.shell(&apply)?.ok().map(drop)
}

#[test]
fn a_damaged_leader_stops_restarts_and_replacements_of_the_others() -> Result<()> {
    let lab = Builder::standard(&prefix("differs")).only(&THREE).up()?;
    let scene = Scene::bootstrap(&lab, &THREE)?;
    let terraform = &scene.terraform;
    to_lead(&lab, &THREE, "a1")?;
    damage(&lab, "a1")?;
    let before = started(&lab, &THREE)?;

    let replaced = terraform.coded("apply", &[r#"-replace=etcd_member.this["b1"]"#])?;
    replaced.refused("leaving-data-differs", &[r#"-replace='etcd_member.<name>["a1"]'"#])?;
    let rolled = Configuration::new(&lab, &THREE, VERSION)?.member("config", OPTION);
    terraform.write("main.tf", &rolled.render())?;
    let said = terraform.coded("apply", &[])?.refused("member-data-differs", &[])?;
    ensure!(started(&lab, &THREE)? == before, "a member was restarted");

    follow(&scene, &said, "a1", "terraform apply")?;
    is_right(&lab, &THREE)?;
    scene.is_whole()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_good_member_that_etcd_has_ended_is_not_blamed() -> Result<()> {
    let lab = Builder::standard(&prefix("differs-ended")).only(&THREE).up()?;
    let scene = Scene::bootstrap(&lab, &THREE)?;
    let terraform = &scene.terraform;
    to_lead(&lab, &THREE, "a1")?;
    damage(&lab, "a1")?;
    lab.exec("b1", "systemctl restart --no-block etcd-main")?;
    eventually("etcd has ended b1", || {
        Ok(on(&lab, "b1", "journalctl -u etcd-main")?.contains("found data inconsistency with peers"))
    })?;
    let said = terraform.coded("apply", &[])?;
    ensure!(said.text().contains("may have the good data"), "{said}");

    // One member against one is no majority.
    let said = terraform.coded("apply", &[r#"-replace=etcd_member.this["b1"]"#])?;
    let said = said.refused("member-data-differs", &["ETCD_TRUSTED_MEMBER=main/c1"])?;
    follow(&scene, &said, "a1", "ETCD_TRUSTED_MEMBER=main/c1")?;
    is_right(&lab, &THREE)?;
    scene.is_whole()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_cluster_with_a_damaged_member_can_be_destroyed() -> Result<()> {
    let lab = Builder::standard(&prefix("differs-destroy")).only(&THREE).up()?;
    let scene = Scene::bootstrap(&lab, &THREE)?;
    damage(&lab, "b1")?;
    scene.terraform.destroy().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_advice_leads_out_if_a_third_member_has_lost_its_data() -> Result<()> {
    let lab = Builder::standard(&prefix("differs-wiped")).only(&THREE).up()?;
    let scene = Scene::bootstrap(&lab, &THREE)?;
    to_lead(&lab, &THREE, "a1")?;
    damage(&lab, "a1")?;
    on(&lab, "c1", "systemctl stop etcd-main; rm -r /var/lib/etcd/main/member")?;
    let said = scene
        .terraform
        .coded("apply", &[])?
        .refused("member-data-differs", &[])?;
    follow(&scene, &said, "a1", "ETCD_TRUSTED_MEMBER=main/b1")?;
    is_right(&lab, &THREE)?;
    scene.is_whole()
}

/// Has a member believe that it has applied ten writes which it has not.
fn skip_writes(lab: &Lab, host: &str, through: &str) -> Result<()> {
    on(lab, host, "systemctl stop etcd-main")?;
    for number in 0..10 {
        eventually("a write", || {
            Ok(ctl(lab, through, &format!("put skipped/{number} yes")).is_ok())
        })?;
    }
    let status: Value = serde_json::from_str(&ctl(lab, through, "endpoint status -w json")?)?;
    let applied = status[0]["Status"]["raftAppliedIndex"].as_u64().context("no index")?;
    let bytes = applied.to_be_bytes().map(|byte| format!("\\{byte:03o}")).concat();
    let script = format!(
        "for at in $(grep -abo consistent_index {DATABASE} | cut -d: -f1); do
           printf '{bytes}' | dd of={DATABASE} bs=1 seek=$((at + 16)) conv=notrunc status=none; done; systemctl start etcd-main"
    );
    on(lab, host, &script)?;
    eventually("it answers", || Ok(ctl(lab, host, "get skipped/0")?.is_empty()))
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_member_that_skipped_writes_is_reported_and_gives_no_snapshot() -> Result<()> {
    let lab = Builder::standard(&prefix("differs-skipped")).only(&THREE).up()?;
    let scene = Scene::bootstrap(&lab, &THREE)?;
    let terraform = &scene.terraform;
    to_lead(&lab, &THREE, "c1")?;
    skip_writes(&lab, "a1", "c1")?;
    let file = terraform.work().join("main.db");
    let snapshot = resource(&format!("path = {}", quoted(&file.display().to_string())));
    terraform.write("more.tf", &(snapshot + STATUS))?;
    let said = terraform
        .coded("plan", &[])?
        .warned("members-differ", &["a1 (only at revision"])?;
    let read = ["-target=etcd_snapshot.main", "-target=data.etcd_cluster_status.main"];
    terraform.coded("apply", &read)?.ok()?;
    let status = terraform.attributes("data.etcd_cluster_status.main")?;
    ensure!(
        status["problem_codes"].to_string().contains("data-differs"),
        "{status:#}"
    );
    let (taken, right) = (etcdutl_status(&file)?, ctl(&lab, "c1", "get skipped/9 -w json")?);
    let right: Value = serde_json::from_str(&right)?;
    ensure!(
        taken["revision"].as_u64() >= right["kvs"][0]["mod_revision"].as_u64(),
        "{taken}"
    );

    terraform.write("more.tf", "")?;
    follow(&scene, &said, "a1", "terraform apply")?;
    ensure!(ctl(&lab, "a1", "get skipped/9 --print-value-only")?.trim() == "yes");
    scene.is_whole()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_follower_with_a_damaged_value_gives_no_snapshot() -> Result<()> {
    let lab = Builder::standard(&prefix("differs-snapshot")).only(&THREE).up()?;
    let scene = Scene::bootstrap(&lab, &THREE)?;
    let terraform = &scene.terraform;
    to_lead(&lab, &THREE, "c1")?;
    damage(&lab, "a1")?;
    let file = terraform.work().join("main.db");
    let path = format!("path = {}", quoted(&file.display().to_string()));
    terraform.write("more.tf", &resource(&path))?;
    terraform.coded("apply", &["-target=etcd_snapshot.main"])?.ok()?;
    let saved = String::from_utf8_lossy(&std::fs::read(file)?).into_owned();
    ensure!(saved.contains(MARKER), "the snapshot lacks the right value");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_quiet_cluster_is_compared_after_a_compaction() -> Result<()> {
    let lab = Builder::standard(&prefix("differs-quiet")).only(&THREE).up()?;
    let scene = Scene::bootstrap(&lab, &THREE)?;
    let terraform = &scene.terraform;
    to_lead(&lab, &THREE, "c1")?;
    let written: Value = serde_json::from_str(&ctl(&lab, "a1", &format!("put marked {MARKER} -w json"))?)?;
    ctl(
        &lab,
        "a1",
        &format!("compact --physical {}", written["header"]["revision"]),
    )?;
    let script = format!(
        "systemctl stop etcd-main; for at in $(grep -abo {MARKER} {DATABASE} | cut -d: -f1); do
           printf WRONG | dd of={DATABASE} bs=1 seek=$at conv=notrunc status=none; done; systemctl start etcd-main"
    );
    on(&lab, "a1", &script)?;
    eventually("the member serves the damage", || {
        Ok(ctl(&lab, "a1", "get marked").is_ok_and(|value| value.contains("WRONG")))
    })?;
    let file = terraform.work().join("main.db");
    let path = format!("path = {}", quoted(&file.display().to_string()));
    terraform.write("more.tf", &resource(&path))?;
    terraform.coded("apply", &["-target=etcd_snapshot.main"])?.ok()?;
    let saved = String::from_utf8_lossy(&std::fs::read(file)?).into_owned();
    ensure!(saved.contains(MARKER), "the snapshot lacks the right value");

    terraform.write("more.tf", "")?;
    let replaced = terraform.coded("apply", &[r#"-replace=etcd_member.this["b1"]"#])?;
    follow(
        &scene,
        &replaced.refused("leaving-data-differs", &[])?,
        "a1",
        "terraform apply",
    )?;
    is_right(&lab, &THREE)?;
    scene.is_whole()
}

#[test]
#[ignore = "by name: tests/slow comparison"]
fn how_long_the_comparison_of_a_gibibyte_takes() -> Result<()> {
    let lab = Builder::standard(&prefix("differs-large")).only(&THREE).up()?;
    let mut scene = Scene::bootstrap(&lab, &THREE)?;
    on(&lab, "a1", "head -c 1048000 /dev/urandom >/tmp/value")?;
    ctl(
        &lab,
        "a1",
        "version; for at in $(seq 1024); do etcdctl put large/$at </tmp/value; done",
    )?;
    let log = scene.terraform.log_everything();
    let rolled = Configuration::new(&lab, &THREE, VERSION)?.member("config", OPTION);
    scene.terraform.write("main.tf", &rolled.render())?;
    scene.terraform.apply()?;
    let log = std::fs::read_to_string(log)?;
    let lines: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("compared the members' data"))
        .collect();
    ensure!(lines.len() == 1, "{lines:?}");
    eprintln!("{}", lines[0]);
    Ok(())
}
