//! The manual's short recipes for operators, with the lines that the pages show.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Lab, LabSpec, cache_dir};

use super::production::{module_work_dir, readme_usage_hcl};
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{eventually, run_etcdctl, run_on};
use crate::harness::printed_output::assert_contains_all;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

fn wait_for_a_write(lab: &Lab) -> Result<()> {
    eventually("the member accepts a write", || Ok(run_etcdctl(lab, "a1", "put recipe yes").is_ok()))
}

#[test]
fn a_member_gets_priority_and_comes_back_after_the_cis_chown() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("recipe-host")).only_hosts(&["a1"]).start()?;
    let terraform = ClusterFixture::bootstrap(&lab, &["a1"])?.terraform;
    let run = |lines: &str| run_on(&lab, "a1", &format!("set -e\n{lines}"));

    run(&PageSection::of_page("docs/guides/latency.md", "Disk and CPU priority")?.next_block("shell")?)?;
    wait_for_a_write(&lab)?;
    terraform.assert_empty_plan()?;
    let priorities = run("pid=$(systemctl show --value -p MainPID etcd-main)\n\
         cut -d ' ' -f 2,19 /proc/$pid/stat; ionice -p $pid; systemctl show -p CPUWeight etcd-main")?;
    assert_contains_all(&priorities, &["(etcd) -10", "best-effort: prio 0", "CPUWeight=1000"])?;

    let mut benchmark = PageSection::of_page("docs/guides/kubernetes-and-patroni.md", "The CIS benchmark")?;
    ensure!(run(&benchmark.next_block("shell")?)?.trim() == "etcd-main:etcd-main 700");
    run("id etcd || useradd --system --user-group etcd\n\
         chown -R etcd:etcd /var/lib/etcd-members; systemctl restart etcd-main || true")?;
    ensure!(run_etcdctl(&lab, "a1", "get recipe").is_err(), "the member runs without access to its data");
    run(&benchmark.next_block("shell")?)?;
    wait_for_a_write(&lab)?;
    terraform.assert_empty_plan()?;
    benchmark.assert_all_blocks_used()
}

#[test]
fn the_modules_client_and_a_generated_password_log_in() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("recipe-rbac")).only_hosts(&["a1"]).start()?;
    let terraform = module_work_dir(&lab)?;
    let text = readme_usage_hcl("")?.replace("b1 = {", "# b1 = {").replace("c1 = {", "# c1 = {")
        + &PageSection::of_page("docs/guides/access-control.md", "With the cluster module")?.next_block("terraform")?
        + "output \"client\" {\nvalue = module.etcd.client\nsensitive = true\n}\n";
    terraform.converge(&text)?;

    let client = terraform.output_value("client")?;
    for part in ["ca", "certificate", "private_key"] {
        terraform.write_file(part, client[part].as_str().context(part)?)?;
    }
    let put = |key: &str| {
        terraform.run_shell(&format!(
            "{}/etcd/{README_ETCD_VERSION}/etcdctl --endpoints=https://203.0.113.11:2379 \
             --cacert=ca --cert=certificate --key=private_key put {key} 1",
            cache_dir().display()
        ))
    };
    put("/app/x")?.ok()?;
    assert_contains_all(&put("/other")?.stderr, &["permission denied"])?;
    check_password_rotation(&lab, &terraform, &text)?;
    check_role_imports(&terraform)
}

/// Imports the role in both ways that its page shows, with the lab's only server in `servers.json`.
fn check_role_imports(terraform: &Terraform<'_>) -> Result<()> {
    let servers = PageSection::of_page("docs/resources/cluster.md", "Import")?.next_block("json")?;
    terraform.run_shell(&format!("echo '{servers}' | jq '{{a1}}' >servers.json"))?.ok()?;
    let mut page = PageSection::of_page("docs/resources/role.md", "Import")?;
    let (block, command) = (page.next_block("terraform")?, page.next_block("shell")?);
    terraform.run(&["state", "rm", "etcd_role.app"])?.ok()?;
    terraform.run_shell(&command)?.ok()?;
    terraform.run(&["state", "rm", "etcd_role.app"])?.ok()?;
    terraform.write_file("import.tf", &block)?;
    assert_contains_all(&terraform.apply()?, &["1 imported"])
}

/// Adds the guide's generated password to the configuration `text`, and rotates it. The random ID of a `terraform_data`
/// is used as the password, unless `RANDOM_PROVIDER_MIRROR` names a filesystem mirror with `hashicorp/random`.
fn check_password_rotation(lab: &Lab, terraform: &Terraform<'_>, text: &str) -> Result<()> {
    let mut guide = PageSection::of_page("docs/guides/access-control.md", "A generated password")?;
    let mut user = guide.next_block("terraform")?.replace("etcd_cluster.main", "module.etcd.cluster")
        + "output \"password\" {\nvalue = random_password.web.result\nsensitive = true\n}\n";
    let mut rotate = guide.next_block("shell")?.replace("apply", "apply -auto-approve");
    if let Ok(mirror) = std::env::var("RANDOM_PROVIDER_MIRROR") {
        terraform.run_shell(&format!("cp -r '{mirror}/.' ../mirror"))?.ok()?;
    } else {
        for lines in [&mut user, &mut rotate] {
            *lines = lines
                .replace("random_password.web.result", "sensitive(terraform_data.web.id)")
                .replace("random_password", "terraform_data")
                .replace("length =", "input =");
        }
    }
    let password = || anyhow::Ok(terraform.output_value("password")?.as_str().context("no password")?.to_owned());
    let write_with =
        |password: &str| run_etcdctl(lab, "a1", &format!("--user=web --password='{password}' put /app/x 2"));

    // The page of `etcd_cluster` explains this part of the first plan after a bootstrap.
    let first_change = terraform.converge(&format!("{text}{user}"))?;
    assert_contains_all(&first_change, &["changed outside of Terraform", "\"prepared\" -> \"founded\""])?;
    let old_password = password()?;
    write_with(&old_password)?;
    terraform.run_shell(&rotate)?.ok()?;
    write_with(&password()?)?;
    ensure!(write_with(&old_password).is_err(), "the old password still logs in");
    terraform.assert_empty_plan()
}
