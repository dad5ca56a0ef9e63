//! `ETCD_OFFLINE=true`: a job without an SSH key plans a pull request.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::observe::run_on;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const COUNT_PACKETS: &str = "nft add table ip seen; nft add counter ip seen ssh
    nft add chain ip seen in '{ type filter hook input priority -10; }'
    nft add rule ip seen in tcp dport 22 'tcp flags & syn == syn' counter name ssh";
const KEY_HCL: &str = r#"
resource "etcd_key" "motd" {
  cluster    = etcd_cluster.main
  key        = "motd"
  value      = "hello"
  depends_on = [etcd_member.this]
}
"#;
const USER_HCL: &str = "resource \"etcd_user\" \"app\" {\ncluster = etcd_cluster.main\nname = \"app\"\n}\n";
const STATUS_AND_TUNNEL_HCL: &str = r#"
data "etcd_cluster_status" "main" { cluster = etcd_cluster.main }
output "problems" { value = data.etcd_cluster_status.main.problems }
ephemeral "etcd_tunnel" "main" {
  cluster = etcd_cluster.main
  timeout = "1h"
}
"#;

/// The part of a plan's output that shows the changes.
fn diff(output: &str) -> Result<&str> {
    let (_, changes) = output.split_once("will perform the following actions").context(output.to_owned())?;
    Ok(changes.split_once(" to destroy.").context(output.to_owned())?.0)
}

#[test]
fn a_job_without_a_key_plans_changes_and_can_apply_none() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("offline")).only_hosts(&["a1", "a2", "b1", "c1"]).start()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let cluster = |hosts: &[&str], version| {
        let cluster = Configuration::new(&lab, hosts, version)?;
        anyhow::Ok(HOSTS.iter().fold(cluster, |cluster, host| match hosts.contains(host) {
            true => cluster.with_server(host, "instance_id", "\"old\""),
            false => cluster,
        }))
    };
    let same = || cluster(&HOSTS, "3.6.16");
    terraform.converge(&(same()?.render() + KEY_HCL))?;
    let changes = [
        (same()?.with_member("config", "{ log-level = \"warn\" }"), ""),
        (cluster(&HOSTS, "3.7.5")?, ""),
        (same()?, USER_HCL),
    ];
    let mut online = Vec::new();
    for (cluster, more) in &changes {
        terraform.write_file("main.tf", &(cluster.render() + KEY_HCL + more))?;
        online.push(terraform.run_with_codes("plan", &[])?.expect_success()?.output.stdout);
    }

    for host in lab.hosts() {
        run_on(&lab, host, COUNT_PACKETS)?;
    }
    terraform.set_environment("ETCD_OFFLINE", "true");
    let plan = |cluster: Configuration, more: &str| {
        terraform
            .write_file("main.tf", &(cluster.with_ssh("private_key_file", "\"~/no-key\"").render() + KEY_HCL + more))?;
        terraform.run_with_codes("plan", &["-lock=false"])
    };
    let unchanged = plan(same()?, "")?.expect_success()?;
    let text = unchanged.flat_text();
    ensure!(text.contains("No changes") && text.matches("Warning:").count() == 1, "{unchanged}");
    ensure!(text.contains("has seen no server") && !text.contains("more similar warning"), "{unchanged}");
    for ((cluster, more), online) in changes.into_iter().zip(online) {
        assert_eq!(diff(&plan(cluster, more)?.expect_success()?.output.stdout)?, diff(&online)?);
    }
    let grown = plan(cluster(&["a1", "a2", "b1", "c1"], "3.6.16")?, "")?.expect_success()?;
    ensure!(grown.flat_text().contains("2 to add"), "{grown}");
    plan(cluster(&["a1", "b1"], "3.6.16")?, "")?.expect_success()?;
    let one_new_machine = || anyhow::Ok(same()?.with_server("a1", "instance_id", "\"new\""));
    plan(one_new_machine()?, "")?.expect_success()?;
    plan(one_new_machine()?.with_server("b1", "instance_id", "\"new\""), "")?
        .expect_refusal("machines-protected", &[])?;

    let status = plan(same()?, STATUS_AND_TUNNEL_HCL)?.expect_success()?;
    let (_, problems) = status.output.stdout.split_once("+ problems").context("no output")?;
    ensure!(problems.split("Warning").next().is_some_and(|text| text.contains("ETCD_OFFLINE")), "{status}");
    for needs_server in [
        "data \"etcd_keys\" \"all\" {\ncluster = etcd_cluster.main\nprefix = \"/\"\n}\n".to_owned(),
        format!("{USER_HCL}import {{\nto = etcd_user.app\nid = \"app\"\n}}\n"),
    ] {
        plan(same()?, &needs_server)?.expect_refusal("offline-server-needed", &["ETCD_OFFLINE"])?;
    }

    plan(same()?, "resource \"terraform_data\" \"instance\" {}\n")?;
    let state = terraform.state()?;
    for (command, options) in [("plan", &["-out=saved"][..]), ("apply", &[]), ("destroy", &[])] {
        terraform.run_with_codes(command, options)?.expect_refusal("offline-command-refused", &["ETCD_OFFLINE"])?;
    }
    ensure!(terraform.state()? == state);
    for host in lab.hosts() {
        let counted = run_on(&lab, host, "nft list counter ip seen ssh")?;
        ensure!(counted.contains("packets 0 "), "{host}: {counted}");
    }
    Ok(())
}

#[test]
fn an_offline_plan_cannot_tell_the_step_of_a_rotation() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("offline-ca")).only_hosts(&["a1"]).start()?;
    let mut terraform = Terraform::new(&lab, "1.11")?;
    let cluster = Configuration::new(&lab, &["a1"], "3.7.5")?;
    terraform.converge(&cluster.render())?;
    terraform.write_file("main.tf", &cluster.with_cluster("tls", "{ ca_rotation = \"first\" }").render())?;
    terraform.apply()?;
    terraform.set_environment("ETCD_OFFLINE", "true");
    terraform.run_with_codes("plan", &[])?.expect_success()?.expect_warning("offline-rotation", &["main"]).map(drop)
}
