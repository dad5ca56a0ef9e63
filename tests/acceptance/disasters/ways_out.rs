//! Members that can't start, and a state from before a recovery: each message's advice leads to a healthy cluster with its data.

use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::data::differing_data::{advice, damage, is_right};
use crate::data::nospace::{member_id, raise};
use crate::harness::codes::Coded;
use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, eventually, on, one_cluster, started};
use crate::harness::page::Section;
use crate::harness::scene::{Scene, VERSION};
use crate::harness::terraform::Terraform;
use crate::prefix;
use crate::security::access::ACCESS;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const MEMBER: &str = "/var/lib/etcd/main/member";

fn from(survivor: &str) -> String {
    format!(
        "{{ survivor = {survivor:?}, lost = [], accept_data_loss = \"Recover main from {survivor}, and lose the writes that only other members had\" }}"
    )
}

/// The value of the `recovery` that a message shows.
fn advised_recovery(said: &Coded) -> Result<String> {
    let (_, rest) = said.output.stdout.split_once("recovery = {").context("no recovery")?;
    Ok(format!("{{{}}}", rest.split_once('}').context("no end")?.0))
}

fn keeps_exiting(lab: &Lab, host: &str) -> Result<()> {
    eventually("the member keeps exiting", || {
        Ok(on(lab, host, "systemctl show -p NRestarts --value etcd-main")?
            .trim()
            .parse::<u32>()?
            >= 3)
    })
}

pub(super) fn has_its_key(lab: &Lab, hosts: &[&str]) -> Result<()> {
    for host in hosts {
        ensure!(
            ctl(lab, host, "get kept --print-value-only")?.trim() == "yes",
            "{host} lacks the key"
        );
    }
    Ok(())
}

/// A power cut can leave a database that is older than the last raft snapshot (kubernetes#88574).
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn members_with_damaged_files_are_no_votes_against_a_recovery() -> Result<()> {
    let lab = Builder::standard(&prefix("two-damaged")).only(&THREE).up()?;
    let usual = Configuration::new(&lab, &THREE, VERSION)?.member("config", r#"{ "snapshot-count" = "10" }"#);
    let scene = Scene::bootstrap_with_config(&lab, &THREE, &usual)?;
    let terraform = &scene.terraform;
    for host in &THREE[1..] {
        on(&lab, host, &format!("cp {MEMBER}/snap/db /root/db"))?;
    }
    on(&lab, "a1", "for n in $(seq 30); do etcdctl-main put kept yes; done")?;

    // Killed members still have their votes.
    let kills = "/etc/systemd/system/etcd-main.service.d/kill.conf";
    for host in &THREE[1..] {
        lab.write_file(host, kills, b"[Service]\nExecStartPost=+/bin/kill -9 $MAINPID\n")?;
        on(
            &lab,
            host,
            "systemctl daemon-reload; systemctl kill --signal=KILL etcd-main",
        )?;
    }
    keeps_exiting(&lab, "c1")?;
    terraform.write("main.tf", &usual.clone().cluster("recovery", from("a1")).render())?;
    let named = ["signal 9", "OOM killer", "more memory", "move the directory `member`"];
    terraform
        .coded("apply", &[])?
        .refused("recovery-quorum-remains", &named)?;

    for host in &THREE[1..] {
        let script = format!(
            "systemctl stop etcd-main; rm -r $(dirname {kills}); systemctl daemon-reload; cat /root/db >{MEMBER}/snap/db; systemctl start etcd-main"
        );
        on(&lab, host, &script)?;
    }
    for host in &THREE[1..] {
        keeps_exiting(&lab, host)?;
    }
    terraform.write("main.tf", &usual.clone().cluster("recovery", from("b1")).render())?;
    terraform
        .coded("apply", &[])?
        .refused("recovery-survivor-cannot-start", &["b1"])?;
    for host in THREE {
        on(
            &lab,
            host,
            &format!("test -d {MEMBER}/wal && ! ls -d {MEMBER}.before-*"),
        )?;
    }

    terraform.write("main.tf", &usual.render())?;
    let plan = terraform
        .coded("plan", &[])?
        .warned("no-quorum", &["at the time of this plan"])?;
    let recovers = usual.clone().cluster("recovery", advised_recovery(&plan)?).render();
    terraform.write("main.tf", &recovers)?;
    terraform
        .coded("apply", &[])?
        .warned("cluster-recovered", &["Restart the clients that watch"])?
        .warned("recovery-leaves-quorum", &["new machines"])?;
    for host in THREE {
        on(&lab, host, &format!("ls -d {MEMBER}.before-*/wal"))?;
    }
    has_its_key(&lab, &THREE)?;
    terraform.nothing_to_do()?;

    // The next outage meets the same `recovery` in the configuration.
    for host in &THREE[1..] {
        on(&lab, host, &format!("systemctl stop etcd-main; rm -r {MEMBER}"))?;
    }
    let advice = ["counts as done", "-target='etcd_cluster.<name>'"];
    terraform.coded("plan", &[])?.warned("no-quorum", &advice)?;
    terraform.write("main.tf", &usual.render())?;
    terraform.coded("apply", &["-target=etcd_cluster.main"])?.ok()?;
    terraform.converge(&recovers)?;
    has_its_key(&lab, &THREE)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_database_of_the_only_member_is_restored() -> Result<()> {
    let lab = Builder::standard(&prefix("log-damaged")).only(&["a1"]).up()?;
    let scene = Scene::bootstrap(&lab, &["a1"])?;
    let terraform = &scene.terraform;
    on(
        &lab,
        "a1",
        "etcdctl-main put kept yes; etcdctl-main put later write; systemctl stop etcd-main",
    )?;
    let script = format!(
        "log=$(ls {MEMBER}/wal/*.wal); at=$(grep -abo kept $log | head -n 1 | cut -d: -f1)
         printf lost | dd of=$log bs=1 seek=$at conv=notrunc status=none; systemctl start etcd-main"
    );
    on(&lab, "a1", &script)?;
    keeps_exiting(&lab, "a1")?;
    let refused = terraform.coded("apply", &[])?;
    let refused = refused.refused("member-step-failed", &["writes that were only in the write-ahead log"])?;

    let mut guide = Section::of_page(
        "docs/guides/disaster-recovery.md",
        "Restore the database of a damaged member",
    )?;
    let commands = format!("{}\n{}\n", advice(&refused, "sudo cat")?, advice(&refused, "openssl")?);
    ensure!(commands == guide.next("shell")?, "the guide differs from {commands}");
    let ssh = lab.ssh_command("admin", "a1")?;
    let arguments = ssh.get_args().map(|word| word.to_string_lossy().into_owned());
    let arguments: Vec<String> = arguments.skip_while(|word| word != "-F").collect();
    let to_a1 = format!("ssh() {{ shift; command ssh {} \"$@\"; }}\n", arguments.join(" "));
    terraform.shell(&(to_a1 + &commands))?.ok()?;
    terraform
        .shell(&format!("{} -auto-approve", guide.next("shell")?.trim()))?
        .ok()?;
    guide.ends()?;
    let restored = Configuration::new(&lab, &["a1"], VERSION)?.cluster("restore", r#"{ snapshot_file = "main.db" }"#);
    terraform.converge(&restored.render())?;
    has_its_key(&lab, &["a1"])
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_destroy_with_a_state_from_before_a_recovery_changes_nothing() -> Result<()> {
    let lab = Builder::standard(&prefix("older-destroy")).only(&THREE).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let access = ACCESS.split("data \"").next().context("no resources")?;
    let key = "resource \"etcd_key\" \"kept\" {\ncluster = etcd_cluster.main\nkey = \"kept\"\nvalue = \"yes\"\ndepends_on = [etcd_member.this]\n}\n";
    let usual = Configuration::new(&lab, &THREE, VERSION)?;
    let older = usual.render() + access + key;
    terraform.converge(&older)?;
    let file = terraform.work().join("terraform.tfstate");
    let older_state = fs::read(&file)?;
    for host in &THREE[1..] {
        on(&lab, host, &format!("systemctl stop etcd-main; rm -r {MEMBER}"))?;
    }
    let newer = usual.cluster("recovery", from("a1")).render() + access + key;
    terraform.converge(&newer)?;
    let (newer_state, before) = (fs::read(&file)?, started(&lab, &THREE)?);

    fs::write(&file, older_state)?;
    terraform.write("main.tf", &older)?;
    // In the background, since the judge wants nothing left after a destroy.
    let destroyed = terraform
        .start(&["destroy", "-auto-approve", "-no-color"])?
        .wait()?
        .ok()?;
    ensure!(started(&lab, &THREE)? == before, "members were stopped: {destroyed}");
    ensure!(destroyed.contains("run a different cluster"), "{destroyed}");
    one_cluster(&lab, &THREE)?;
    ensure!(ctl(&lab, "a1", "auth status")?.contains("Status: true"));
    has_its_key(&lab, &THREE)?;
    fs::write(&file, newer_state)?;
    terraform.write("main.tf", &newer)?;
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_good_member_starts_once_the_corrupt_one_is_stopped() -> Result<()> {
    let lab = Builder::standard(&prefix("corrupt-reboot")).only(&THREE).up()?;
    let scene = Scene::bootstrap(&lab, &THREE)?;
    let terraform = &scene.terraform;
    damage(&lab, "b1")?;
    raise(&lab, "a1", member_id(&lab, "b1")?, "CORRUPT")?;
    on(&lab, "a1", "systemctl restart etcd-main")?;
    keeps_exiting(&lab, "a1")?;
    let plan = terraform.coded("plan", &[])?;
    let plan = plan.warned("member-crash-loop", &["don't replace a1", "no quorum"])?;
    let step = |with: &str| -> Result<String> {
        let line = advice(&plan, with)?;
        Ok(line.split_once(": ").context("no command")?.1.to_owned())
    };
    on(&lab, "b1", &step("On b1")?)?;
    eventually("a1 starts", || Ok(ctl(&lab, "a1", "alarm list").is_ok()))?;
    on(&lab, "a1", &step("On a1")?)?;
    terraform.shell(&(step("-replace")? + " -auto-approve"))?.ok()?;
    is_right(&lab, &THREE)?;
    scene.is_whole()
}
