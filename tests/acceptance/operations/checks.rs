//! A `check` block evaluates the cluster as the apply leaves it.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};
use serde_json::Value;

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::run_on;
use crate::harness::terraform::{OPENTOFU_VERSION, TERRAFORM_VERSIONS, Terraform};
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const DEPENDS_ON_MEMBERS: &str = "depends_on = [etcd_member.this]";

/// Three `check` blocks: with the data source inside the block, with and without `depends_on`, and with the data source
/// next to the block.
fn check_blocks_hcl() -> String {
    let form = |name: &str, order: &str, within: bool| {
        let data = format!("data \"etcd_cluster_status\" \"{name}\" {{\ncluster = etcd_cluster.main\n{order}\n}}\n");
        let (outside, inside) = if within { ("", data.as_str()) } else { (data.as_str(), "") };
        let status = format!("data.etcd_cluster_status.{name}");
        format!(
            "{outside}check \"{name}\" {{\n{inside}assert {{\n\
             condition = {status}.healthy == true && {status}.voters == length(etcd_cluster.main.servers)\n\
             error_message = \"It has: ${{join(\" \", {status}.problems)}}\"\n}}\n}}\n"
        )
    };
    form("alone", "", true) + &form("ordered", DEPENDS_ON_MEMBERS, true) + &form("outside", DEPENDS_ON_MEMBERS, false)
}

fn assert_checks_follow_changes(lab: &Lab, program: &str) -> Result<()> {
    let terraform = Terraform::new(lab, program)?;
    let apply = |step: &str, configuration: &Configuration, desired: &str| {
        terraform.write_config_and_init(&(configuration.render() + &check_blocks_hcl()))?;
        let output = terraform.apply()?;
        let state: Value =
            serde_json::from_str(&std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?)?;
        let results = state["check_results"].as_array().context("no results")?;
        let right = results.iter().filter(|one| one["status"] == desired).count();
        ensure!(right == 3, "{program}, {step}: {results:#?}\n{output}");
        ensure!(output.contains("assertion failed") == (desired == "fail"), "{program}, {step}: {output}");
        Ok(())
    };
    apply("founding", &Configuration::new(lab, &THREE_HOSTS[..2], TESTED_ETCD_VERSION)?, "pass")?;
    let three = Configuration::new(lab, &THREE_HOSTS, TESTED_ETCD_VERSION)?;
    apply("growing", &three, "pass")?;
    let three = three.with_member("config", "{ snapshot-count = 5000 }");
    apply("rolling", &three, "pass")?;
    // The plan sees a fault, and the apply repairs it.
    run_on(lab, "b1", "systemctl stop etcd-main")?;
    apply("repairing", &three, "pass")?;
    // The plan sees a healthy cluster, and the apply leaves a server without its member.
    apply("a member is removed", &three.clone().members_on(&THREE_HOSTS[..2]), "fail")?;
    apply("it returns", &three, "pass")?;
    terraform.checker.allow_degraded_on("server-unreached");
    lab.power_off("c1")?;
    apply("a server is down", &three, "fail")
}

fn run_with_cli(program: &str) -> Result<()> {
    let name = format!("check{}{}", &program[..1], &program[program.len() - 2..]);
    assert_checks_follow_changes(&LabSpec::standard(&lab_prefix(&name)).only_hosts(&THREE_HOSTS).start()?, program)
}

#[test]
fn checks_follow_the_apply_with_terraform() -> Result<()> {
    TERRAFORM_VERSIONS.into_iter().try_for_each(run_with_cli)
}

#[test]
fn checks_follow_the_apply_with_opentofu() -> Result<()> {
    run_with_cli(OPENTOFU_VERSION)
}
