//! Refusals in the middle of a change of ports or versions, and that of a snapshot: their advice is followed to the letter.

use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::Builder;

use crate::harness::configuration::quoted;
use crate::harness::outside::{ctl, on};
use crate::messages::advice::{ETCD, Night, THREE, between, usual};
use crate::prefix;

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn of_refusals_in_the_middle_of_a_change() -> Result<()> {
    let lab = Builder::standard(&prefix("advice-ports")).only(&THREE).up()?;
    let night = Night::new(&lab)?;
    let usual = usual(&lab, &THREE)?;

    // The others are down, so they can't learn the new port of b1, which is stopped.
    let moved = usual.clone().server("b1", "peer_port", "2390");
    on(&lab, "b1", "systemctl stop etcd-main")?;
    lab.power_off("a1")?;
    lab.power_off("c1")?;
    night.refused(
        &moved,
        &[
            "was started with its previous settings",
            "Start the other members, and apply again",
        ],
    )?;
    lab.power_on("a1")?;
    lab.power_on("c1")?;
    night.leads_out(&moved, &THREE).context("at its former port")?;
    let state = night.terraform.work().join("terraform.tfstate");
    let before = fs::read(&state)?;

    // b1 runs at another port already, and the state does not know it: the apply was cut off. Then the others went down.
    let again = usual.clone().server("b1", "peer_port", "2391");
    night.leads_out(&again, &THREE)?;
    fs::write(&state, before)?;
    lab.power_off("a1")?;
    lab.power_off("c1")?;
    night.refused(&again, &["did not become part of a cluster with a leader"])?;
    lab.power_on("a1")?;
    lab.power_on("c1")?;
    night.leads_out(&again, &THREE).context("at its new port")?;

    // The member that a snapshot is to come from does not answer.
    let action = |more: &str| -> Result<()> {
        let path = quoted(&night.terraform.work().join("taken.db").display().to_string());
        let config = format!("cluster = etcd_cluster.main\n    path = {path}\n    {more}");
        let text = format!("action \"etcd_snapshot\" \"now\" {{\n  config {{\n    {config}\n  }}\n}}\n");
        night.terraform.write("snapshot.tf", &text)
    };
    let invoke = [
        "apply",
        "-auto-approve",
        "-input=false",
        "-no-color",
        "-invoke=action.etcd_snapshot.now",
    ];
    on(&lab, "c1", "systemctl stop etcd-main")?;
    action("member = \"c1\"")?;
    let output = night.terraform.run(&invoke)?;
    let said = output.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(
        said.contains("does not answer. Name a different member, or remove `member`"),
        "{said}"
    );
    action("")?;
    night.terraform.run(&invoke)?.ok().context("without `member`")?;
    fs::remove_file(night.terraform.work().join("snapshot.tf"))?;
    night.leads_out(&again, &THREE)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_for_versions_too_far_apart_works() -> Result<()> {
    let lab = Builder::standard(&prefix("advice-apart")).only(&THREE).up()?;
    let night = Night::new(&lab)?;
    night.terraform.destroy()?;
    let usual = usual(&lab, &THREE)?;
    let versions = |of_a1: &str, of_others: &str| {
        let version = format!("each.key == \"a1\" ? {} : {}", quoted(of_a1), quoted(of_others));
        let binary = format!("{{ host_path = \"/opt/etcd/${{{version}}}\" }}");
        usual.clone().member("version", version).member("binary", binary)
    };
    let old = "3.5.30";
    night.terraform.write("main.tf", &versions(old, old).render())?;
    night.terraform.apply()?;
    ctl(&lab, "a1", "put kept yes")?;
    night.leads_out(&versions(ETCD, old), &THREE)?;
    let (_, said) = night.refused(
        &versions("3.7.3", old),
        &[
            "another member of the cluster still runs 3.5",
            "Then set `version` to 3.7",
        ],
    )?;
    let every = between(&said, "Set `version` of every member to ", ", and apply")?;
    ensure!(every == "3.6", "{said}");
    night.leads_out(&versions(ETCD, ETCD), &THREE).context("all at 3.6")?;
    night.leads_out(&versions("3.7.3", "3.7.3"), &THREE).context("and on")
}
