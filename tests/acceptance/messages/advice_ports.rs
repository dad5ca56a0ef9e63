//! Refusals in the middle of a change of ports or versions, and that of a snapshot: their advice is followed to the
//! letter.

use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::hcl_string;
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::observe::{run_etcdctl, run_on};
use crate::lab_prefix;
use crate::messages::advice::{AdviceFollower, THREE_HOSTS, config_with_short_timeouts, text_between};

#[test]
fn advice_in_the_middle_of_a_change_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-ports")).only_hosts(&THREE_HOSTS).start()?;
    let user = AdviceFollower::new(&lab)?;
    let usual = config_with_short_timeouts(&lab, &THREE_HOSTS)?;

    // The others are down, so they can't learn the new port of b1, which is stopped.
    let moved = usual.clone().with_server("b1", "peer_port", "2390");
    run_on(&lab, "b1", "systemctl stop etcd-main")?;
    lab.power_off("a1")?;
    lab.power_off("c1")?;
    user.assert_refused(
        &moved,
        &["was started with its previous settings", "Start the other members, and apply again"],
    )?;
    lab.power_on("a1")?;
    lab.power_on("c1")?;
    user.assert_apply_recovers(&moved, &THREE_HOSTS).context("at its former port")?;
    let state = user.terraform.work_dir().join("terraform.tfstate");
    let before = fs::read(&state)?;

    // b1 runs at another port already, and the state does not know it: the apply was cut off. Then the others went
    // down.
    let again = usual.clone().with_server("b1", "peer_port", "2391");
    user.assert_apply_recovers(&again, &THREE_HOSTS)?;
    fs::write(&state, before)?;
    lab.power_off("a1")?;
    lab.power_off("c1")?;
    user.assert_refused(&again, &["did not become part of a cluster with a leader"])?;
    lab.power_on("a1")?;
    lab.power_on("c1")?;
    user.assert_apply_recovers(&again, &THREE_HOSTS).context("at its new port")?;

    // The member that a snapshot is to come from does not respond.
    let action = |more: &str| -> Result<()> {
        let path = hcl_string(&user.terraform.work_dir().join("taken.db").display().to_string());
        let config = format!("cluster = etcd_cluster.main\n    path = {path}\n    {more}");
        let text = format!("action \"etcd_snapshot\" \"now\" {{\n  config {{\n    {config}\n  }}\n}}\n");
        user.terraform.write_file("snapshot.tf", &text)
    };
    let invoke = ["apply", "-auto-approve", "-input=false", "-no-color", "-invoke=action.etcd_snapshot.now"];
    run_on(&lab, "c1", "systemctl stop etcd-main")?;
    action("member = \"c1\"")?;
    let output = user.terraform.run(&invoke)?;
    let said = output.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(said.contains("does not answer. Name a different member, or remove `member`"), "{said}");
    action("")?;
    user.terraform.run(&invoke)?.ok().context("without `member`")?;
    fs::remove_file(user.terraform.work_dir().join("snapshot.tf"))?;
    user.assert_apply_recovers(&again, &THREE_HOSTS)
}

#[test]
fn advice_for_versions_too_far_apart_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-apart")).only_hosts(&THREE_HOSTS).start()?;
    let user = AdviceFollower::new(&lab)?;
    user.terraform.destroy()?;
    let usual = config_with_short_timeouts(&lab, &THREE_HOSTS)?;
    let versions = |of_a1: &str, of_others: &str| {
        let version = format!("each.key == \"a1\" ? {} : {}", hcl_string(of_a1), hcl_string(of_others));
        let binary = format!("{{ host_path = \"/opt/etcd/${{{version}}}\" }}");
        usual.clone().with_member("version", version).with_member("binary", binary)
    };
    let old = "3.5.30";
    user.terraform.write_file("main.tf", &versions(old, old).render())?;
    user.terraform.apply()?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    user.assert_apply_recovers(&versions(ETCD_3_6, old), &THREE_HOSTS)?;
    let (_, output) = user.assert_refused(
        &versions("3.7.5", old),
        &["another member of the cluster still runs 3.5", "Then set `version` to 3.7"],
    )?;
    let every = text_between(&output, "Set `version` of every member to ", ", and apply")?;
    ensure!(every == "3.6", "{output}");
    user.assert_apply_recovers(&versions(ETCD_3_6, ETCD_3_6), &THREE_HOSTS).context("all at 3.6")?;
    user.assert_apply_recovers(&versions("3.7.5", "3.7.5"), &THREE_HOSTS).context("and on")
}
