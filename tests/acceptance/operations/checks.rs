//! A `check` block judges the cluster as the apply leaves it.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};
use serde_json::Value;

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::on;
use crate::harness::terraform::{OPENTOFU, Terraform, VERSIONS};
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const AFTER: &str = "depends_on = [etcd_member.this]";

/// The data source within the block, with `depends_on` and without, and next to the block.
fn checks() -> String {
    let form = |name: &str, order: &str, within: bool| {
        let data = format!("data \"etcd_cluster_status\" \"{name}\" {{\ncluster = etcd_cluster.main\n{order}\n}}\n");
        let (outside, inside) = if within {
            ("", data.as_str())
        } else {
            (data.as_str(), "")
        };
        let status = format!("data.etcd_cluster_status.{name}");
        format!(
            "{outside}check \"{name}\" {{\n{inside}assert {{\n\
             condition = {status}.healthy == true && {status}.voters == length(etcd_cluster.main.servers)\n\
             error_message = \"It has: ${{join(\" \", {status}.problems)}}\"\n}}\n}}\n"
        )
    };
    form("alone", "", true) + &form("ordered", AFTER, true) + &form("outside", AFTER, false)
}

fn follows_changes(lab: &Lab, program: &str) -> Result<()> {
    let terraform = Terraform::new(lab, program)?;
    let apply = |step: &str, configuration: &Configuration, wanted: &str| {
        terraform.configure(&(configuration.render() + &checks()))?;
        let said = terraform.apply()?;
        let state: Value = serde_json::from_str(&std::fs::read_to_string(terraform.work().join("terraform.tfstate"))?)?;
        let results = state["check_results"].as_array().context("no results")?;
        let right = results.iter().filter(|one| one["status"] == wanted).count();
        ensure!(right == 3, "{program}, {step}: {results:#?}\n{said}");
        ensure!(
            said.contains("assertion failed") == (wanted == "fail"),
            "{program}, {step}: {said}"
        );
        Ok(())
    };
    apply("founding", &Configuration::new(lab, &THREE[..2], CHOSEN)?, "pass")?;
    let three = Configuration::new(lab, &THREE, CHOSEN)?;
    apply("growing", &three, "pass")?;
    let three = three.member("config", "{ snapshot-count = 5000 }");
    apply("rolling", &three, "pass")?;
    // The plan sees a fault, and the apply repairs it.
    on(lab, "b1", "systemctl stop etcd-main")?;
    apply("repairing", &three, "pass")?;
    // The plan sees a healthy cluster, and the apply leaves a server without its member.
    apply("a member is removed", &three.clone().members_on(&THREE[..2]), "fail")?;
    apply("it returns", &three, "pass")?;
    terraform.judge.accept("server-unreached");
    lab.power_off("c1")?;
    apply("a server is down", &three, "fail")
}

fn with(program: &str) -> Result<()> {
    let name = format!("check{}{}", &program[..1], &program[program.len() - 2..]);
    follows_changes(&Builder::standard(&prefix(&name)).only(&THREE).up()?, program)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn checks_follow_the_apply_with_terraform() -> Result<()> {
    VERSIONS.into_iter().try_for_each(with)
}

#[test]
#[ignore = "in a slice: tests/slow opentofu"]
fn checks_follow_the_apply_with_opentofu() -> Result<()> {
    with(OPENTOFU)
}
