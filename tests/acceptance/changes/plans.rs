//! The contents of plans. Values that plans hide must survive between runs, provider versions and processes.

use std::fs;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use etcd_lab::LabSpec;
use serde_json::Value;
use terraform_provider_etcd::plugin::private_state_format;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::observe::{assert_one_cluster, leftovers};
use crate::harness::terraform::{OPENTOFU_VERSION, Terraform};
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];

/// The resources other than members that have a `cluster` argument.
const OTHER_RESOURCES_HCL: &str = r#"
resource "etcd_role" "reader" {
  cluster     = etcd_cluster.main
  name        = "reader"
  permissions = [{ access = "read", key = "a" }]
  depends_on  = [etcd_member.this]
}
resource "etcd_client_certificate" "reader" {
  cluster     = etcd_cluster.main
  common_name = "reader"
}
"#;

/// Changes each resource in the state file that remembers its cluster.
fn rewrite_state_instances(
    terraform: &Terraform<'_>,
    members: usize,
    change: impl Fn(&mut Value) -> Result<()>,
) -> Result<()> {
    let file = terraform.work_dir().join("terraform.tfstate");
    let mut state: Value = serde_json::from_str(&fs::read_to_string(&file)?)?;
    let mut changed = 0;
    for resource in state["resources"].as_array_mut().context("no resources")? {
        for instance in resource["instances"].as_array_mut().context("no instances")? {
            if instance["attributes"].get("cluster_revision").is_some() {
                change(instance)?;
                changed += 1;
            }
        }
    }
    ensure!(changed == members + 2, "{changed} resources remember their cluster");
    state["serial"] = (state["serial"].as_u64().unwrap_or_default() + 1).into();
    Ok(fs::write(file, serde_json::to_vec(&state)?)?)
}

/// The write-only values in the private state of a resource instance, and the rest of that private state.
pub(super) fn remembered_values(instance: &Value) -> Result<(Value, Vec<u8>)> {
    let private = STANDARD.decode(instance["private"].as_str().unwrap_or_default())?;
    let (kept, own) = private_state_format::decode(&private);
    Ok((serde_json::to_value(kept)?, own))
}

/// Rewrites a resource instance as an earlier provider wrote it, which did not keep the cluster in private state.
fn to_legacy_instance_state(instance: &mut Value) -> Result<()> {
    let (kept, own) = remembered_values(instance)?;
    ensure!(kept["cluster"].is_object(), "nothing is remembered");
    ensure!(!kept.to_string().contains("PRIVATE KEY"), "a private key is kept in {}", instance["private"]);
    instance["private"] = STANDARD.encode(own).into();
    let attributes = instance["attributes"].as_object_mut().context("no attributes")?;
    attributes.insert("cluster".into(), kept["cluster"].clone());
    attributes.remove("cluster_revision");
    attributes.remove("cluster_carried_over");
    Ok(())
}

/// For each member in a plan, the lines that show a change.
fn changed_lines_per_member(plan: &str) -> Vec<Vec<&str>> {
    let blocks = plan.split("\n  # ").filter(|block| block.starts_with("etcd_member."));
    let is_news = |line: &&str| {
        let line = line.trim();
        let marked = ["+ ", "- ", "~ "].iter().any(|mark| line.starts_with(mark));
        let opens = line.ends_with(['{', '[', '(']) || line.ends_with("<<-EOT");
        // OpenTofu 1.11 has a line for each attribute that it does not store.
        marked && !opens && !line.ends_with("(write-only attribute)")
    };
    blocks
        .map(|block| {
            let block = block.split("\n    }\n").next().unwrap_or_default();
            block.lines().filter(is_news).collect()
        })
        .collect()
}

fn assert_short_member_diffs(plan: &str, members: usize) -> Result<()> {
    let news = changed_lines_per_member(plan);
    ensure!(news.len() == members, "{} members in\n{plan}", news.len());
    ensure!(news.iter().all(|lines| (1..=3).contains(&lines.len())), "{news:#?}");
    Ok(())
}

fn assert_empty_plan(terraform: &Terraform<'_>, arguments: &[&str]) -> Result<()> {
    let mut all = vec!["plan", "-detailed-exitcode", "-input=false", "-no-color"];
    all.extend(arguments);
    let output = terraform.run(&all)?;
    ensure!(output.code == 0, "{all:?}: {}\n{}{}", output.code, output.stdout, output.stderr);
    Ok(())
}

fn check_hidden_values_survive(name: &str, version: &str, hosts: &[&str]) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(hosts).start()?;
    let terraform = Terraform::new(&lab, version)?;
    let first = Configuration::new(&lab, hosts, "3.6.16")?;
    let text = |configuration: &Configuration| configuration.render() + OTHER_RESOURCES_HCL;
    let former = std::env::var("ACCEPTANCE_FORMER").ok();
    if let Some(former) = &former {
        terraform.use_provider(former)?;
    }
    terraform.write_config_and_init(&text(&first))?;
    terraform.apply()?;
    assert_one_cluster(&lab, hosts)?;
    if former.is_some() {
        terraform.use_provider(crate::harness::terraform::PROVIDER_BINARY)?;
        terraform.write_config_and_init(&text(&first))?;
    } else {
        let member = terraform.attributes("etcd_member.this[\"a1\"]")?;
        ensure!(member["cluster"].is_null(), "{member}");
        let revision = member["cluster_revision"].as_str().unwrap_or_default();
        let servers = if hosts.len() == 1 { "1 server" } else { "3 servers" };
        ensure!(revision.starts_with(&format!("main, {servers}, ")), "{member}");
        assert_empty_plan(&terraform, &[])?;
        rewrite_state_instances(&terraform, hosts.len(), to_legacy_instance_state)?;
    }
    // The previous version's state is carried over, whichever command runs first.
    assert_empty_plan(&terraform, &[])?;
    if former.is_none() {
        // A state that never had the new attribute, which is sensitive, gets an update without a change here: Terraform
        // notes that.
        assert_empty_plan(&terraform, &["-refresh=false"])?;
    }
    terraform.run(&["apply", "-auto-approve", "-refresh=false"])?.ok()?;
    assert_empty_plan(&terraform, &["-refresh=false"])?;
    assert_empty_plan(&terraform, &[])?;

    // One option; the plan is applied by another process.
    let other = first.clone().with_member("config", "{ \"snapshot-count\" = \"5000\" }");
    terraform.write_file("main.tf", &text(&other))?;
    let plan = terraform.run(&["plan", "-out=saved", "-input=false", "-no-color"])?.ok()?;
    eprintln!("{} lines to change an option of {} members", plan.lines().count(), hosts.len());
    assert_short_member_diffs(&plan, hosts.len())?;
    terraform.run(&["apply", "-input=false", "saved"])?.ok()?;
    assert_one_cluster(&lab, hosts)?;
    assert_empty_plan(&terraform, &[])?;
    rewrite_state_instances(&terraform, hosts.len(), |instance| {
        let attributes = &instance["attributes"];
        ensure!(attributes["cluster"].is_null() && attributes["cluster_carried_over"].is_null(), "{attributes}");
        Ok(())
    })?;

    // One option of the cluster, which all members have to follow.
    let slower = other.clone().with_cluster("heartbeat_interval", "150").with_cluster("election_timeout", "1500");
    terraform.write_file("main.tf", &text(&slower))?;
    let plan = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(plan.contains("~ cluster_revision"), "{plan}");
    ensure!(!plan.contains("certificate_expiry"), "nothing is issued: {plan}");

    // The same version, written otherwise, is no change; the next minor version is one that can't be undone, and one
    // warning says so.
    let same = other.clone().with_member("version", hcl_string("v3.6.16"));
    terraform.write_file("main.tf", &text(&same))?;
    assert_empty_plan(&terraform, &[])?;
    let next = other.clone().with_member("version", hcl_string("3.7.5"));
    terraform.write_file("main.tf", &text(&next))?;
    let plan = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    let warnings = plan.matches("converts its data from etcd 3.6 to 3.7").count();
    ensure!(warnings == 1 && !plan.contains("similar warning"), "{warnings} warnings: {plan}");
    let rotating = other.clone().with_cluster("tls", r#"{ ca_rotation = "1" }"#);
    terraform.write_file("main.tf", &text(&rotating))?;
    terraform.apply()?;
    terraform.apply_rotation_step()?;
    ensure!(terraform.request_next_rotation_step()?);

    // Lost private state is rebuilt from the configuration, which a destroy doesn't have.
    rewrite_state_instances(&terraform, hosts.len(), |instance| {
        instance["private"] = "".into();
        Ok(())
    })?;
    let refused = terraform.run(&["destroy", "-auto-approve", "-input=false", "-no-color", "-refresh=false"])?;
    ensure!(!refused.success() && refused.stderr.contains("the state lacks cluster"), "{}", refused.stderr);
    assert_one_cluster(&lab, hosts)?;
    // Without the last `cluster`, the plan can't see that the last step of the rotation needs a restart.
    let applied = terraform.apply()?;
    ensure!(applied.contains("restarts if the cluster differs"), "{applied}");
    assert_one_cluster(&lab, hosts)?;
    assert_empty_plan(&terraform, &[])?;

    rewrite_state_instances(&terraform, hosts.len(), to_legacy_instance_state)?;
    terraform.run(&["destroy", "-auto-approve", "-input=false", "-no-color", "-refresh=false"])?.ok()?;
    for host in hosts {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}

#[test]
fn values_that_plans_hide_survive() -> Result<()> {
    check_hidden_values_survive("plan-kept", "1.15", &HOSTS[..1])
}

#[test]
fn values_that_plans_hide_survive_with_opentofu() -> Result<()> {
    check_hidden_values_survive("kepto", OPENTOFU_VERSION, &HOSTS)
}
