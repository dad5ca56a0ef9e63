//! A plan is saved, and applied later by a job that has other secrets and none of the plan's temporary files.

use std::fs;

use anyhow::{Result, ensure};
use etcd_lab::{LabSpec, private_key_file};

use crate::disasters::lost_quorum::recovery_hcl;
use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{assert_one_cluster, eventually, member_start_times, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const CLUSTER_OUTPUT_HCL: &str = "output \"cluster\" {\nvalue = etcd_cluster.main\nsensitive = true\n}\n";
const USER_HCL: &str =
    "resource \"etcd_user\" \"app\" {\ncluster = jsondecode(file(\"cluster.json\"))\nname = \"app\"\n}\n";

/// Saves a plan of this configuration, and leaves a key for its apply that no server accepts.
fn plan_and_lose_the_key(terraform: &Terraform<'_>, text: &str, options: &[&str]) -> Result<()> {
    let own = terraform.work_dir().join("key");
    fs::copy(private_key_file(), &own)?;
    let [usual, own] = [private_key_file(), own].map(|path| path.display().to_string());
    terraform.write_file("main.tf", &text.replace(&usual, &own))?;
    terraform.run_with_codes("plan", &[options, &["-out=saved"]].concat())?.expect_success()?;
    terraform.run_shell("rm -f key key.pub; ssh-keygen -q -t ed25519 -N '' -f key")?.ok().map(drop)
}

/// Checks that a destroy that can't log in fails, and keeps the whole state.
pub(crate) fn assert_destroy_without_key_fails(terraform: &Terraform<'_>, text: &str) -> Result<()> {
    let before = terraform.run(&["state", "list"])?.ok()?;
    plan_and_lose_the_key(terraform, text, &["-destroy"])?;
    terraform.apply_in_other_job("saved")?.expect_refusal("cluster-unreached", &["ETCD_ALLOW_UNREACHABLE"])?;
    ensure!(terraform.run(&["state", "list"])?.ok()? == before);
    terraform.write_file("main.tf", text)
}

/// Creates a second working directory that manages an etcd user in the fixture's cluster. Returns it, and its
/// configuration without the user.
fn second_state<'a>(fixture: &ClusterFixture<'a>, text: &str) -> Result<(Terraform<'a>, String)> {
    fixture.terraform.write_file("output.tf", CLUSTER_OUTPUT_HCL)?;
    fixture.terraform.apply()?;
    let second = Terraform::new(fixture.lab, "1.15")?;
    second.write_file("cluster.json", &fixture.terraform.output_value("cluster")?.to_string())?;
    let provider = text[..text.find("resource ").unwrap_or_default()].to_owned();
    second.write_config_and_init(&(provider.clone() + USER_HCL))?;
    second.apply()?;
    Ok((second, provider))
}

#[test]
fn a_destroy_that_reaches_no_server_keeps_the_state() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("job-destroy")).only_hosts(&["a1"]).start()?;
    let text = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.render();
    let mut terraform = ClusterFixture::bootstrap(&lab, &["a1"])?.terraform;
    assert_destroy_without_key_fails(&terraform, &text)?;
    terraform.assert_empty_plan()?;

    lab.power_off("a1")?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.run_with_codes("plan", &["-destroy", "-out=saved"])?.expect_success()?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "false");
    terraform.checker.allow_degraded_on("server-not-cleared");
    terraform.apply_in_other_job("saved")?.expect_warning("server-not-cleared", &[]).map(drop)
}

#[test]
fn a_user_that_a_job_could_not_delete_stays_in_the_state() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("job-user")).only_hosts(&["a1"]).start()?;
    let text = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.render();
    let (second, provider) = second_state(&ClusterFixture::bootstrap(&lab, &["a1"])?, &text)?;
    plan_and_lose_the_key(&second, &provider, &[])?;
    second.apply_in_other_job("saved")?.expect_refusal("cluster-unreached", &[])?;
    second.converge(&provider)?;
    ensure!(!run_etcdctl(&lab, "a1", "user list")?.contains("app"));
    Ok(())
}

#[test]
fn a_user_is_not_forgotten_after_a_recovery() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("job-token")).only_hosts(&THREE_HOSTS[..2]).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS[..2])?;
    let alone =
        Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_cluster("recovery", recovery_hcl("a1", &["b1"])).render();
    let (second, provider) = second_state(&fixture, &alone)?;
    lab.power_off("b1")?;
    fixture.terraform.write_file("main.tf", &alone)?;
    fixture.terraform.apply()?;
    // The output has `revoked_certificates`, and a refresh adds those of b1.
    fixture.terraform.run_with_codes("apply", &["-refresh-only"])?.expect_success()?;
    fixture.terraform.assert_empty_plan()?;
    second.write_file("cluster.json", &fixture.terraform.output_value("cluster")?.to_string())?;
    second.write_file("main.tf", &provider)?;
    second
        .run_with_codes("apply", &[])?
        .expect_refusal("access-other-cluster", &["Put the block back", "terraform state rm"])?;
    second.converge(&(provider.clone() + USER_HCL))?;
    second.converge(&provider)?;
    ensure!(!run_etcdctl(&lab, "a1", "user list")?.contains("app"));
    Ok(())
}

#[test]
fn a_refused_recovery_marks_no_member_as_lost() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("job-back")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?.terraform;
    let alone = Configuration::new(&lab, &["a1"], ETCD_VERSION)?
        .with_cluster("recovery", recovery_hcl("a1", &THREE_HOSTS[1..]));
    lab.power_off_together(&THREE_HOSTS[1..])?;
    terraform.write_file("main.tf", &alone.render())?;
    terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
    lab.power_on_together(&THREE_HOSTS[1..])?;
    eventually("all are back", || assert_one_cluster(&lab, &THREE_HOSTS).map(|_| true))?;
    let refused = terraform.apply_in_other_job("saved")?;
    terraform.converge(&Configuration::new(&lab, &THREE_HOSTS[..2], ETCD_VERSION)?.render())?;
    terraform.destroy()?;
    refused.expect_refusal("leaving-not-lost", &["remove `recovery`"]).map(drop)
}

#[test]
fn a_certificate_that_becomes_due_waits_for_the_next_plan() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("job-due")).only_hosts(&["a1"]).start()?;
    let plain = Configuration::new(&lab, &["a1"], ETCD_VERSION)?;
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &["a1"], &plain)?.terraform;
    let certificate = "resource \"etcd_client_certificate\" \"app\" {\ncluster = etcd_cluster.main\ncommon_name = \"app\"\n\
        lifetime = \"1h\"\nrenew_before = \"59m\"\n}\n";
    terraform.write_file("client.tf", certificate)?;
    terraform.apply()?;
    let issued = || anyhow::Ok(terraform.attributes("etcd_client_certificate.app")?["expires_at"].take());
    let first = issued()?;
    // Terraform plans a resource again at its apply only if it changes.
    terraform.write_file("main.tf", &plain.with_cluster("tls", "{ extra_names = [\"etcd.example.com\"] }").render())?;
    terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
    let is_due = format!("[ $(date +%s) -gt $(($(date -d {first} +%s) - 59 * 60)) ]");
    eventually("it is due", || run_on(&lab, "a1", &is_due).map(|_| true))?;
    terraform.apply_in_other_job("saved")?.expect_success()?;
    ensure!(issued()? == first, "the apply did more than its plan showed");
    terraform.apply()?;
    ensure!(issued()? != first, "it was not renewed");
    Ok(())
}

#[test]
fn a_saved_plan_keeps_its_promise_of_no_restart_for_each_reason() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("promise")).only_hosts(&["a1"]).start()?;
    let terraform = ClusterFixture::bootstrap(&lab, &["a1"])?.terraform;
    let plan = |days: u32| -> Result<()> {
        let changed =
            Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_member("renew_before", format!("\"{days}d\""));
        terraform.write_file("main.tf", &changed.render())?;
        let plan = terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
        ensure!(plan.flat_text().contains("no restart"), "{plan}");
        Ok(())
    };
    let other_ca = "cd /etc/etcd/main/pki; cat peer-ca.crt >>client-ca.crt";
    // What another apply leaves if it is interrupted before its restart.
    let mark = "touch /etc/etcd/main/restart-pending";
    for (days, change, is_refused) in
        [(10, other_ca, true), (11, &format!("{other_ca}; {mark}"), true), (12, mark, false)]
    {
        plan(days)?;
        run_on(&lab, "a1", change)?;
        let before = member_start_times(&lab, &["a1"])?;
        let applied = terraform.apply_in_other_job("saved")?;
        if is_refused {
            applied.expect_refusal("member-changed-since-plan", &["authorities"])?;
        } else {
            applied.expect_success()?;
        }
        ensure!(member_start_times(&lab, &["a1"])? == before, "{change}: restarted against the plan");
        ensure!(terraform.apply()?.contains("restarts: drift"), "{change}: the next plan shows no restart");
        ensure!(member_start_times(&lab, &["a1"])? != before, "{change}: the restart was forgotten");
    }
    terraform.assert_empty_plan()
}

#[test]
fn drift_since_the_plan_causes_no_restart_and_hides_no_unreachable_quorum() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("job-since")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?.terraform;
    let text =
        Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_member("on_destroy", "\"delete_data\"").render();
    terraform.write_file("main.tf", &text)?;
    terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
    run_on(&lab, "b1", "echo 'snapshot-count: 20000' >>/etc/etcd/main/etcd.yaml")?;
    let before = member_start_times(&lab, &THREE_HOSTS)?;
    terraform.apply_in_other_job("saved")?.expect_refusal("member-changed-since-plan", &["terraform plan"])?;
    ensure!(member_start_times(&lab, &THREE_HOSTS)? == before);
    terraform.converge(&text)?;

    // A plan that could not inspect a server promises nothing about it.
    run_on(&lab, "b1", "echo 'snapshot-count: 20000' >>/etc/etcd/main/etcd.yaml")?;
    lab.stop_sshd("b1")?;
    terraform.write_file("main.tf", &text.replace("delete_data", "keep_data"))?;
    terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
    lab.start_sshd("b1")?;
    terraform.apply_in_other_job("saved")?.expect_success()?;
    terraform.assert_empty_plan()?;

    terraform.run_with_codes("plan", &["-destroy", "-out=saved"])?.expect_success()?;
    THREE_HOSTS[1..].iter().try_for_each(|host| lab.stop_sshd(host))?;
    terraform.apply_in_other_job("saved")?.expect_refusal("quorum-unreached", &["b1, c1"])?;
    assert_one_cluster(&lab, &THREE_HOSTS)?;
    THREE_HOSTS[1..].iter().try_for_each(|host| lab.start_sshd(host))?;
    terraform.destroy().map(drop)
}
