//! Several changes in one apply converge, or are refused with the order to take.

use anyhow::{Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::outside::{eventually, on, started};
use crate::harness::scene::{Scene, VERSION};
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const REPLACE: &str = r#"-replace=etcd_member.this["b1"]"#;

fn with_option(lab: &Lab, hosts: &[&str], count: u32) -> Result<String> {
    let option = format!(r#"{{ "snapshot-count" = "{count}" }}"#);
    Ok(Configuration::new(lab, hosts, VERSION)?
        .member("config", option)
        .render())
}

fn has_joined_first(lab: &Lab, joined: &str) -> Result<()> {
    let starts = started(lab, &THREE)?;
    ensure!(starts.values().min() == Some(&starts[joined]), "{starts:?}");
    Ok(())
}

#[test]
fn a_replaced_member_joins_before_the_others_restart() -> Result<()> {
    let lab = Builder::standard(&prefix("join-first")).only(&THREE).up()?;
    let scene = Scene::bootstrap(&lab, &THREE)?;
    scene.terraform.write("main.tf", &with_option(&lab, &THREE, 7001)?)?;
    scene.terraform.coded("apply", &[REPLACE])?.ok()?;
    // Terraform may begin an update before the delete. That restart has all three voters.
    let stop = "first=$(journalctl -u etcd-main -o export | grep -am1 ^_SYSTEMD_INVOCATION_ID=)
        journalctl \"$first\" -n 1 -o export | sed -n 's/^__MONOTONIC_TIMESTAMP=//p'";
    let (left, starts) = (on(&lab, "b1", stop)?.trim().parse::<u64>()?, started(&lab, &THREE)?);
    ensure!(
        starts.values().all(|start| !(left..starts["b1"]).contains(start)),
        "{left}: {starts:?}"
    );
    scene.is_whole()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_restart_that_terraform_puts_before_the_join_is_refused() -> Result<()> {
    let lab = Builder::standard(&prefix("join-later")).only(&THREE).up()?;
    let scene = Scene::bootstrap(&lab, &THREE)?;
    let terraform = &scene.terraform;
    terraform
        .coded("destroy", &[r#"-target=etcd_member.this["b1"]"#])?
        .ok()?;
    terraform.write("main.tf", &with_option(&lab, &THREE, 7001)?)?;
    let before = started(&lab, &["a1", "c1"])?;
    let alone = terraform.coded("apply", &[r#"-target=etcd_member.this["a1"]"#])?;
    alone.refused("member-restart-before-join", &["-target"])?;
    ensure!(started(&lab, &["a1", "c1"])? == before, "a member was restarted");

    let one_by_one = terraform.coded("apply", &["-parallelism=1"])?;
    if !one_by_one.output.success() {
        one_by_one.refused("member-restart-before-join", &[])?;
        terraform.coded("apply", &["-parallelism=1"])?.ok()?;
    }
    has_joined_first(&lab, "b1")?;
    scene.is_whole()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn two_grow_to_three_with_an_option_or_a_version() -> Result<()> {
    let lab = Builder::standard(&prefix("two-to-three")).only(&THREE).up()?;
    let scene = Scene::bootstrap(&lab, &THREE[..2])?;
    let terraform = &scene.terraform;
    terraform.converge(&with_option(&lab, &THREE, 7001)?)?;
    has_joined_first(&lab, "c1")?;
    terraform.converge(&with_option(&lab, &THREE[..2], 7001)?)?;
    terraform
        .converge(&Configuration::new(&lab, &THREE, "3.7.3")?.render())
        .map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_swap_with_an_upgrade_is_refused_in_the_plan() -> Result<()> {
    let swapped = ["a1", "b1", "b2"];
    let lab = Builder::standard(&prefix("swap-upgrade"))
        .only(&["a1", "b1", "b2", "c1"])
        .up()?;
    let scene = Scene::bootstrap(&lab, &THREE)?;
    let (terraform, both) = (&scene.terraform, Configuration::new(&lab, &swapped, "3.7.3")?.render());
    terraform.write("main.tf", &both)?;
    terraform
        .coded("plan", &[])?
        .refused("changes-need-two-applies", &["`version`"])?;
    terraform.converge(&Configuration::new(&lab, &swapped, VERSION)?.render())?;

    // The plan of the successor refuses a `-replace` beside the other members' upgrade, before the member leaves.
    terraform.write("main.tf", &both)?;
    let before = started(&lab, &swapped)?;
    terraform
        .coded("apply", &[REPLACE])?
        .refused("changes-need-two-applies", &["`version` set to a release of 3.6"])?;
    ensure!(started(&lab, &swapped)? == before, "a member was restarted");
    terraform.write("main.tf", &Configuration::new(&lab, &swapped, VERSION)?.render())?;
    terraform.coded("apply", &[REPLACE])?.ok()?;
    terraform.converge(&both).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_member_that_can_not_start_is_repaired_before_another_machine_is_replaced() -> Result<()> {
    let lab = Builder::standard(&prefix("repair-first")).only(&THREE).up()?;
    let protected = Configuration::new(&lab, &THREE, VERSION)?.cluster("deletion_protection", "true");
    let scene = Scene::bootstrap_with_config(&lab, &THREE, &protected)?;
    let terraform = &scene.terraform;
    let with_id = |all: Configuration, host: &&str| all.server(host, "instance_id", quoted(host));
    let with_ids = THREE.iter().fold(protected, with_id);
    terraform.write("main.tf", &with_ids.render())?;
    let first_ids = terraform.coded("apply", &[])?.ok()?;
    ensure!(first_ids.warnings.is_empty(), "{first_ids}");

    let damage = "systemctl stop etcd-main; dd if=/dev/urandom of=$(ls /var/lib/etcd/main/member/wal/*.wal) bs=1 seek=300 count=64 conv=notrunc
        systemctl start --no-block etcd-main";
    on(&lab, "c1", damage)?;
    eventually("c1 has failed", || {
        Ok(on(&lab, "c1", "journalctl -u etcd-main")?.contains("Failed with result"))
    })?;
    let replacing = |host: &str| with_ids.clone().server(host, "instance_id", quoted("new"));
    terraform.write("main.tf", &replacing("b1").render())?;
    terraform
        .coded("plan", &[])?
        .refused("machines-protected", &["Repair c1 first"])?;
    terraform.write(
        "main.tf",
        &replacing("b1").cluster("deletion_protection", "false").render(),
    )?;
    terraform
        .coded("plan", &[])?
        .warned("machines-may-be-replaced", &["Repair c1 first"])?;
    terraform.write("main.tf", &replacing("c1").render())?;
    terraform.coded("plan", &[])?.ok()?;

    terraform.write("main.tf", &with_ids.render())?;
    terraform
        .coded("apply", &[r#"-replace=etcd_member.this["c1"]"#])?
        .ok()?;
    scene.is_whole()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_join_beside_a_downgrade_or_a_new_link_is_refused_in_the_plan() -> Result<()> {
    let lab = Builder::standard(&prefix("join-beside")).only(&THREE).up()?;
    let terraform = Scene::bootstrap_with_version(&lab, &THREE[..2], "3.6.16")?.terraform;
    let back = Configuration::new(&lab, &THREE, "3.5.30")?.member("allow_downgrade", "true");
    let linked = Configuration::new(&lab, &THREE, "3.6.16")?
        .server("b1", "outbound_only", "true")
        .server("b1", "peer_port", "2390");
    for (both, named) in [(back, "`version`"), (linked, "`outbound_only`")] {
        terraform.write("main.tf", &both.render())?;
        terraform
            .coded("plan", &[])?
            .refused("changes-need-two-applies", &[named])?;
    }
    Ok(())
}
