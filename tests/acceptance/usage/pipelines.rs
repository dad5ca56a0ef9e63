//! A plan is saved, and applied later by a job that has other secrets and none of the plan's temporary files.

use std::fs;

use anyhow::{Result, ensure};
use etcd_lab::{Builder, private_key_file};

use crate::disasters::lost_quorum::recovery;
use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, eventually, on, one_cluster, started};
use crate::harness::scene::{Scene, VERSION};
use crate::harness::terraform::Terraform;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const OUTPUT: &str = "output \"cluster\" {\nvalue = etcd_cluster.main\nsensitive = true\n}\n";
const USER: &str =
    "resource \"etcd_user\" \"app\" {\ncluster = jsondecode(file(\"cluster.json\"))\nname = \"app\"\n}\n";

/// Saves a plan of this configuration, and leaves a key for its apply that no server accepts.
fn plan_and_lose_the_key(terraform: &Terraform<'_>, text: &str, options: &[&str]) -> Result<()> {
    let own = terraform.work().join("key");
    fs::copy(private_key_file(), &own)?;
    let [usual, own] = [private_key_file(), own].map(|path| path.display().to_string());
    terraform.write("main.tf", &text.replace(&usual, &own))?;
    terraform.coded("plan", &[options, &["-out=saved"]].concat())?.ok()?;
    terraform
        .shell("rm -f key key.pub; ssh-keygen -q -t ed25519 -N '' -f key")?
        .ok()
        .map(drop)
}

/// Wants a destroy without a login to fail, and to keep the whole state.
pub(crate) fn destroy_without_a_key_fails(terraform: &Terraform<'_>, text: &str) -> Result<()> {
    let before = terraform.run(&["state", "list"])?.ok()?;
    plan_and_lose_the_key(terraform, text, &["-destroy"])?;
    terraform
        .apply_elsewhere("saved")?
        .refused("cluster-unreached", &["ETCD_ALLOW_UNREACHABLE"])?;
    ensure!(terraform.run(&["state", "list"])?.ok()? == before);
    terraform.write("main.tf", text)
}

/// A second state with a user in the cluster of the first one, and its configuration without the user.
fn second_state<'a>(scene: &Scene<'a>, text: &str) -> Result<(Terraform<'a>, String)> {
    scene.terraform.write("output.tf", OUTPUT)?;
    scene.terraform.apply()?;
    let second = Terraform::new(scene.lab, "1.15")?;
    second.write("cluster.json", &scene.terraform.output("cluster")?.to_string())?;
    let provider = text[..text.find("resource ").unwrap_or_default()].to_owned();
    second.configure(&(provider.clone() + USER))?;
    second.apply()?;
    Ok((second, provider))
}

#[test]
fn a_destroy_that_reaches_no_server_keeps_the_state() -> Result<()> {
    let lab = Builder::standard(&prefix("job-destroy")).only(&["a1"]).up()?;
    let text = Configuration::new(&lab, &["a1"], VERSION)?.render();
    let mut terraform = Scene::bootstrap(&lab, &["a1"])?.terraform;
    destroy_without_a_key_fails(&terraform, &text)?;
    terraform.nothing_to_do()?;

    lab.power_off("a1")?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.coded("plan", &["-destroy", "-out=saved"])?.ok()?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "false");
    terraform.judge.accept("server-not-cleared");
    terraform
        .apply_elsewhere("saved")?
        .warned("server-not-cleared", &[])
        .map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_user_that_a_job_could_not_delete_stays_in_the_state() -> Result<()> {
    let lab = Builder::standard(&prefix("job-user")).only(&["a1"]).up()?;
    let text = Configuration::new(&lab, &["a1"], VERSION)?.render();
    let (second, provider) = second_state(&Scene::bootstrap(&lab, &["a1"])?, &text)?;
    plan_and_lose_the_key(&second, &provider, &[])?;
    second.apply_elsewhere("saved")?.refused("cluster-unreached", &[])?;
    second.converge(&provider)?;
    ensure!(!ctl(&lab, "a1", "user list")?.contains("app"));
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_user_is_not_forgotten_after_a_recovery() -> Result<()> {
    let lab = Builder::standard(&prefix("job-token")).only(&THREE[..2]).up()?;
    let scene = Scene::bootstrap(&lab, &THREE[..2])?;
    let alone = Configuration::new(&lab, &["a1"], VERSION)?
        .cluster("recovery", recovery("a1", &["b1"]))
        .render();
    let (second, provider) = second_state(&scene, &alone)?;
    lab.power_off("b1")?;
    scene.terraform.converge(&alone)?;
    second.write("cluster.json", &scene.terraform.output("cluster")?.to_string())?;
    second.write("main.tf", &provider)?;
    second
        .coded("apply", &[])?
        .refused("access-other-cluster", &["Put the block back", "terraform state rm"])?;
    second.converge(&(provider.clone() + USER))?;
    second.converge(&provider)?;
    ensure!(!ctl(&lab, "a1", "user list")?.contains("app"));
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_refused_recovery_marks_no_member_as_lost() -> Result<()> {
    let lab = Builder::standard(&prefix("job-back")).only(&THREE).up()?;
    let terraform = Scene::bootstrap(&lab, &THREE)?.terraform;
    let alone = Configuration::new(&lab, &["a1"], VERSION)?.cluster("recovery", recovery("a1", &THREE[1..]));
    lab.power_off_together(&THREE[1..])?;
    terraform.write("main.tf", &alone.render())?;
    terraform.coded("plan", &["-out=saved"])?.ok()?;
    lab.power_on_together(&THREE[1..])?;
    eventually("all are back", || one_cluster(&lab, &THREE).map(|_| true))?;
    let refused = terraform.apply_elsewhere("saved")?;
    terraform.converge(&Configuration::new(&lab, &THREE[..2], VERSION)?.render())?;
    terraform.destroy()?;
    refused.refused("leaving-not-lost", &["remove `recovery`"]).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_certificate_that_becomes_due_waits_for_the_next_plan() -> Result<()> {
    let lab = Builder::standard(&prefix("job-due")).only(&["a1"]).up()?;
    let plain = Configuration::new(&lab, &["a1"], VERSION)?;
    let terraform = Scene::bootstrap_with_config(&lab, &["a1"], &plain)?.terraform;
    let certificate = "resource \"etcd_client_certificate\" \"app\" {\ncluster = etcd_cluster.main\ncommon_name = \"app\"\n\
        lifetime = \"1h\"\nrenew_before = \"59m\"\n}\n";
    terraform.write("client.tf", certificate)?;
    terraform.apply()?;
    let issued = || anyhow::Ok(terraform.attributes("etcd_client_certificate.app")?["expires_at"].take());
    let first = issued()?;
    // Terraform plans a resource again at its apply only if it changes.
    terraform.write(
        "main.tf",
        &plain
            .cluster("tls", "{ extra_names = [\"etcd.example.com\"] }")
            .render(),
    )?;
    terraform.coded("plan", &["-out=saved"])?.ok()?;
    let is_due = format!("[ $(date +%s) -gt $(($(date -d {first} +%s) - 59 * 60)) ]");
    eventually("it is due", || on(&lab, "a1", &is_due).map(|_| true))?;
    terraform.apply_elsewhere("saved")?.ok()?;
    ensure!(issued()? == first, "the apply did more than its plan showed");
    terraform.apply()?;
    ensure!(issued()? != first, "it was not renewed");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_saved_plan_keeps_its_promise_of_no_restart_for_each_reason() -> Result<()> {
    let lab = Builder::standard(&prefix("promise")).only(&["a1"]).up()?;
    let terraform = Scene::bootstrap(&lab, &["a1"])?.terraform;
    let plan = |days: u32| -> Result<()> {
        let changed = Configuration::new(&lab, &["a1"], VERSION)?.member("renew_before", format!("\"{days}d\""));
        terraform.write("main.tf", &changed.render())?;
        let plan = terraform.coded("plan", &["-out=saved"])?.ok()?;
        ensure!(plan.text().contains("no restart"), "{plan}");
        Ok(())
    };
    let other_ca = "cd /etc/etcd/main/pki; cat peer-ca.crt >>client-ca.crt";
    plan(10)?;
    on(&lab, "a1", other_ca)?;
    let before = started(&lab, &["a1"])?;
    terraform
        .apply_elsewhere("saved")?
        .refused("member-changed-since-plan", &["authorities"])?;
    ensure!(started(&lab, &["a1"])? == before);
    ensure!(terraform.apply()?.contains("restarts: drift"));

    // Another apply was interrupted before its restart.
    plan(11)?;
    on(&lab, "a1", &format!("{other_ca}; touch /etc/etcd/main/restart-pending"))?;
    terraform.apply_elsewhere("saved")?.ok()?;
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn what_changed_since_the_plan_causes_no_restart_and_hides_no_quorum() -> Result<()> {
    let lab = Builder::standard(&prefix("job-since")).only(&THREE).up()?;
    let terraform = Scene::bootstrap(&lab, &THREE)?.terraform;
    let text = Configuration::new(&lab, &THREE, VERSION)?
        .member("on_destroy", "\"delete_data\"")
        .render();
    terraform.write("main.tf", &text)?;
    terraform.coded("plan", &["-out=saved"])?.ok()?;
    on(&lab, "b1", "echo 'snapshot-count: 20000' >>/etc/etcd/main/etcd.yaml")?;
    let before = started(&lab, &THREE)?;
    terraform
        .apply_elsewhere("saved")?
        .refused("member-changed-since-plan", &["terraform plan"])?;
    ensure!(started(&lab, &THREE)? == before);
    terraform.converge(&text)?;

    // A plan that could not inspect a server promises nothing about it.
    on(&lab, "b1", "echo 'snapshot-count: 20000' >>/etc/etcd/main/etcd.yaml")?;
    lab.stop_sshd("b1")?;
    terraform.write("main.tf", &text.replace("delete_data", "keep_data"))?;
    terraform.coded("plan", &["-out=saved"])?.ok()?;
    lab.start_sshd("b1")?;
    terraform.apply_elsewhere("saved")?.ok()?;
    terraform.nothing_to_do()?;

    terraform.coded("plan", &["-destroy", "-out=saved"])?.ok()?;
    THREE[1..].iter().try_for_each(|host| lab.stop_sshd(host))?;
    terraform
        .apply_elsewhere("saved")?
        .refused("quorum-unreached", &["b1, c1"])?;
    one_cluster(&lab, &THREE)?;
    THREE[1..].iter().try_for_each(|host| lab.start_sshd(host))?;
    terraform.destroy().map(drop)
}
