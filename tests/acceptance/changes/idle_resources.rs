//! Keys, users, roles and snapshots stay out of a plan that changes only the servers, and still reach their cluster.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::disasters::rollback::{rollback_hcl, save_snapshot};
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::observe::{run_etcdctl, run_on};
use crate::harness::terraform::{OPENTOFU_VERSION, Terraform};
use crate::lab_prefix;

const IDLE_TYPES: [&str; 6] = ["auth", "key", "key_prefix", "role", "snapshot", "user"];
const OTHER_IDLE_HCL: &str = r#"
resource "etcd_key_prefix" "app" {
  cluster = etcd_cluster.main
  prefix  = "/app/"
  values  = { a = "1" }
}
resource "etcd_role" "app" {
  cluster     = etcd_cluster.main
  name        = "app"
  permissions = [{ access = "read", key = "a" }]
}
resource "etcd_user" "app" {
  cluster = etcd_cluster.main
  name    = "app"
  roles   = [etcd_role.app.name]
}
resource "etcd_auth" "main" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_member.this]
}
resource "etcd_snapshot" "one" {
  cluster    = etcd_cluster.main
  path       = "one.db"
  depends_on = [etcd_member.this]
}
"#;

/// Keys that don't wait for the members would take all of Terraform's ten places from them.
const CLUSTER_OF_THIS_STATE: &str = "etcd_cluster.main\ndepends_on = [etcd_member.this]";

fn keys_hcl(cluster: &str, prefix: &str, count: usize, value: &str) -> String {
    format!(
        "resource \"etcd_key\" \"many\" {{\ncount = {count}\ncluster = {cluster}\nkey = \"/{prefix}/${{count.index}}\"\nvalue = {value}\n}}\n"
    )
}

/// Saves a plan as `saved`, and returns the types of the resources that it changes, without `etcd_`.
fn planned_types(terraform: &Terraform<'_>, text: &str, title: &str) -> Result<BTreeSet<String>> {
    terraform.write_file("main.tf", text)?;
    let plan = terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?.output.stdout;
    let changes = plan.split("will perform").nth(1).and_then(|rest| rest.split("\nPlan:").next()).context("no plan")?;
    eprintln!("{} lines to {title}", changes.lines().count() - 1);
    let addresses = changes.lines().filter_map(|line| line.strip_prefix("  # etcd_")?.split_once('.'));
    Ok(addresses.map(|(kind, _)| kind.to_owned()).collect())
}

fn check_plans(name: &str, cli: &str) -> Result<()> {
    let (three, four) = (["a1", "b1", "c1"], ["a1", "a2", "b1", "c1"]);
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&four).start()?;
    let terraform = Terraform::new(&lab, cli)?;
    let of = |hosts: &[&str]| Configuration::new(&lab, hosts, ETCD_3_6);
    let certificates = "resource \"etcd_client_certificate\" \"app\" {\ncount = 3\ncluster = etcd_cluster.main\n}\n";
    let name = "output \"name\" { value = yamldecode(etcd_member.this[\"a1\"].configuration).name }\n";
    let with_value = |cluster: Configuration, value: &str| {
        cluster.render() + OTHER_IDLE_HCL + certificates + name + &keys_hcl(CLUSTER_OF_THIS_STATE, "many", 50, value)
    };
    let text = |cluster| with_value(cluster, "\"1\"");
    let assert_types = |text: &str, title: &str, expected: &[&str]| {
        let types = planned_types(&terraform, text, title)?;
        ensure!(types == expected.iter().map(ToString::to_string).collect(), "to {title}: {types:?}");
        Ok(())
    };
    let apply_saved =
        || terraform.apply_in_other_job("saved")?.expect_success().and_then(|_| terraform.assert_empty_plan());
    let of_servers = ["client_certificate", "cluster", "member", "server"];
    terraform.converge(&text(of(&three)?))?;

    assert_types(&text(of(&three)?.with_member("config", "{ snapshot-count = 20000 }")), "change config", &["member"])?;
    assert_types(&text(of(&three)?.with_member("version", hcl_string("3.7.5"))), "upgrade", &["member"])?;
    assert_types(&text(of(&four)?), "add a server", &of_servers)?;
    let unrefreshed = terraform.run_with_codes("plan", &["-refresh=false"])?.expect_success()?;
    ensure!(!unrefreshed.output.stdout.contains("# etcd_key."), "{unrefreshed}");
    apply_saved()?;
    terraform.apply()?;
    assert_types(&text(of(&three)?), "remove a server", &of_servers)?;

    let and_keys = [&of_servers[..], &["key"]].concat();
    assert_types(&with_value(of(&three)?, "\"2\""), "update keys too", &and_keys)?;

    lab.power_off("a2")?;
    assert_types(&text(of(&three)?), "remove a dead server", &[&of_servers[..], &IDLE_TYPES].concat())?;
    apply_saved()?;
    let state = std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
    let state: serde_json::Value = serde_json::from_str(&state)?;
    let resources = state["resources"].as_array().context("no resources")?;
    let key = resources.iter().find(|resource| resource["type"] == "etcd_key").context("no key")?;
    let servers = super::plans::remembered_values(&key["instances"][0])?.0["cluster"]["servers"].take();
    ensure!(servers.as_object().is_some_and(|servers| servers.keys().eq(three)), "{servers}");

    ensure!(terraform.output_value("name")? == "a1");
    Ok(())
}

#[test]
fn a_plan_lists_no_idle_resource() -> Result<()> {
    check_plans("idle-plans", "1.15")
}

#[test]
fn a_plan_lists_no_idle_resource_with_opentofu() -> Result<()> {
    check_plans("idle-tofu", OPENTOFU_VERSION)
}

fn logins(lab: &Lab, host: &str) -> Result<String> {
    run_on(lab, host, "journalctl --sync; journalctl -u ssh -o cat | grep -c Accepted")
}

/// Replaces the three servers one by one, and deletes a key of each state after each of these applies.
fn check_replacements(name: &str, apply: impl Fn(&Terraform<'_>) -> Result<()>) -> Result<()> {
    let order = ["a1", "b1", "c1", "a2", "b2", "a1"];
    let lab = LabSpec::standard(&lab_prefix(name)).start()?;
    let (first, second) = (Terraform::new(&lab, "1.15")?, Terraform::new(&lab, "1.11")?);
    let output =
        PageSection::of_page("docs/guides/teams.md", "Keys and users in a second state")?.next_block("terraform")?;
    let of_first = |hosts, keys| {
        let cluster = Configuration::new(&lab, hosts, ETCD_3_6)?.render();
        anyhow::Ok(cluster + &output + &keys_hcl(CLUSTER_OF_THIS_STATE, "first", keys, "1"))
    };
    let provider = Configuration::new(&lab, &[], ETCD_3_6)?.only_servers().render();
    let of_second = |keys| provider.clone() + &keys_hcl("jsondecode(file(\"cluster.json\"))", "second", keys, "1");
    let publish = || second.write_file("cluster.json", &first.output_value("cluster_without_keys")?.to_string());
    first.converge(&of_first(&order[..3], 4)?)?;
    publish()?;
    second.converge(&of_second(4))?;

    for (step, keys) in [(1, 3), (2, 2), (3, 1)] {
        let (removed, hosts) = (order[step - 1], &order[step..step + 3]);
        for count in [keys + 1, keys] {
            first.write_file("main.tf", &of_first(hosts, count)?)?;
            apply(&first)?;
        }
        publish()?;
        second.write_file("main.tf", &of_second(keys))?;
        apply(&second)?;
        let left = run_etcdctl(&lab, hosts[0], "get --keys-only --prefix /")?;
        ensure!(["/first/", "/second/"].iter().all(|prefix| left.matches(prefix).count() == keys), "{left}");

        let before = logins(&lab, removed)?;
        first.assert_empty_plan()?;
        second.assert_empty_plan()?;
        ensure!(logins(&lab, removed)? == before, "{removed} was dialed");
    }
    Ok(())
}

#[test]
fn keys_outlive_all_servers_with_saved_plans() -> Result<()> {
    check_replacements("idle-saved", |terraform| {
        terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
        terraform.apply_in_other_job("saved")?.expect_success().map(drop)
    })
}

#[test]
fn keys_outlive_all_servers_without_a_refresh() -> Result<()> {
    check_replacements("idle-stale", |terraform| {
        terraform.run_with_codes("apply", &["-refresh=false"])?.expect_success().map(drop)
    })
}

#[test]
fn a_new_ca_or_token_reaches_idle_resources_after_an_apply_that_ended_early() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("idle-early")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1"], ETCD_3_6)?;
    let text =
        |cluster: &Configuration| cluster.render() + OTHER_IDLE_HCL + &keys_hcl(CLUSTER_OF_THIS_STATE, "many", 1, "1");
    terraform.converge(&text(&cluster))?;
    save_snapshot(&lab, &terraform, "saved.db")?;
    let rolled_back = cluster.clone().with_cluster("recovery", rollback_hcl(&terraform, "saved.db", &[])?);
    let rotated = cluster.with_cluster("tls", "{ ca_rotation = \"2\" }");

    terraform.checker.forget_history();
    for (title, cluster) in [("roll back", rolled_back), ("rotate", rotated)] {
        terraform.write_file("main.tf", &text(&cluster))?;
        terraform.run_with_codes("apply", &["-target=etcd_cluster.main"])?.expect_success()?;
        let types = planned_types(&terraform, &text(&cluster), title)?;
        ensure!(IDLE_TYPES.iter().all(|kind| types.contains(*kind)), "to {title}: {types:?}");
        terraform.apply()?;
    }
    terraform.assert_empty_plan()
}
