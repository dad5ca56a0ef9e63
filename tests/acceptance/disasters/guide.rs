//! Follows the disaster recovery guide exactly. Its code blocks are extracted and run as a reader would run them, with
//! the lab's servers and files in place of the guide's examples.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::disasters::lost_quorum::WIPE_CLUSTER_SCRIPT;
use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const GUIDE_PATH: &str = "docs/guides/disaster-recovery.md";
const ETCD_VERSION: &str = TESTED_ETCD_VERSION;

/// A user who follows the guide, with a cluster that is configured as in the README.
struct GuideReader<'a> {
    lab: &'a Lab,
    terraform: Terraform<'a>,
}

impl<'a> GuideReader<'a> {
    fn new(lab: &'a Lab) -> Result<Self> {
        let mut terraform = Terraform::new(lab, "1.15")?;
        // Answer Terraform's prompts as a reader would.
        terraform.set_environment("TF_CLI_ARGS_apply", "-auto-approve -no-color");
        terraform.set_environment("TF_CLI_ARGS_destroy", "-auto-approve -no-color");
        terraform.set_environment("TF_CLI_ARGS_plan", "-no-color");
        let rendered = Configuration::new(lab, &[], ETCD_VERSION)?.only_servers().render();
        let servers = format!(
            r#"
resource "etcd_server" "this" {{
  for_each        = local.servers
  name            = each.key
  network         = each.value.network
  private_address = each.value.private_address
  public_address  = each.value.public_address
}}
resource "etcd_member" "this" {{
  for_each = local.servers
  cluster  = etcd_cluster.main
  server   = each.key
  version  = "{ETCD_VERSION}"
  binary   = {{ host_path = "/opt/etcd/{ETCD_VERSION}" }}
}}
"#
        );
        terraform.write_file("servers.tf", &servers)?;
        terraform.write_config_and_init(&rendered)?;
        Ok(Self { lab, terraform })
    }

    fn servers_hcl(&self, hosts: &[&str]) -> Result<String> {
        let servers = hosts.iter().map(|host| {
            let (private, site) = (self.lab.private_address(host)?, self.lab.spec().site_of(host)?);
            let public = self.lab.public_address(host)?.context("no public address")?;
            Ok(format!("    {host} = {{ network = \"{site}\", private_address = \"{private}\", public_address = \"{public}\" }}\n"))
        });
        let servers: String = servers.collect::<Result<_>>()?;
        Ok(format!("locals {{\n  servers = {{\n{servers}  }}\n}}\n"))
    }

    fn write_cluster(&self, text: &str) -> Result<()> {
        self.terraform.write_file("cluster.tf", text)
    }

    /// Runs a shell block of the guide in Terraform's working directory.
    fn run_locally(&self, block: &str) -> Result<String> {
        self.terraform.run_shell(block)?.ok().with_context(|| block.to_owned())
    }

    /// What a plan prints, whether or not it fails.
    fn plan_text(&self) -> Result<String> {
        Ok(self.terraform.run_with_codes("plan", &[])?.flat_text())
    }

    fn assert_healthy_with_key(&self, hosts: &[&str], key: &str, value: &str) -> Result<u64> {
        for host in hosts {
            let found = run_etcdctl(self.lab, host, &format!("get --print-value-only {key}"))?;
            ensure!(found.trim() == value, "{key} is {found:?} on {host}");
        }
        self.terraform.assert_empty_plan()?;
        assert_one_cluster(self.lab, hosts)
    }

    /// The path of the newest snapshot in `listing`, the output of the guide's `ls -l snapshots`.
    fn newest_snapshot(&self, listing: &str) -> Result<String> {
        let names = listing.lines().filter_map(|line| line.split_whitespace().last());
        let name = names.filter(|name| name.ends_with(".db")).max();
        Ok(format!("snapshots/{}", name.with_context(|| listing.to_owned())?))
    }
}

/// Replaces the example snapshot file in a block of the guide with `file`.
fn with_snapshot_file(block: &str, file: &str) -> Result<String> {
    let (before, rest) = block.split_once("snapshots/").context("no file")?;
    let (_, after) = rest.split_once('"').context("no end of the file")?;
    Ok(format!("{before}{file}\"{after}"))
}

#[test]
fn the_disaster_recovery_guide_works_as_written() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("guide")).start()?;
    let reader = GuideReader::new(&lab)?;
    let mut before = PageSection::of_page("docs/guides/backups.md", "Take snapshots")?;
    reader.terraform.write_file("snapshots.tf", &before.next_block("terraform")?)?;
    // Terraform merges the override file into the members, which adds one argument.
    reader.terraform.write_file("member_override.tf", &before.next_block("terraform")?)?;
    before.assert_all_blocks_used()?;
    let hosts = ["a1", "b1", "c1"];
    let plain = |hosts: &[&str]| -> Result<String> {
        let cluster = "resource \"etcd_cluster\" \"main\" {\n  name    = \"main\"\n  servers = etcd_server.this\n}\n";
        Ok(reader.servers_hcl(hosts)? + cluster)
    };
    reader.write_cluster(&plain(&hosts)?)?;
    reader.run_locally("terraform apply")?;
    let first = assert_one_cluster(&lab, &hosts)?;
    run_etcdctl(&lab, "a1", "put kept one")?;
    eventually("it is on all", || {
        Ok(run_etcdctl(&lab, "a1", "get --consistency=s --print-value-only kept")?.trim() == "one")
    })?;

    let mut which = PageSection::of_page(GUIDE_PATH, "Which case is it?")?;
    reader.run_locally(&which.next_block("shell")?)?;
    which.assert_all_blocks_used()?;

    // Recovery from a survivor.
    let mut survivor = PageSection::of_page("docs/guides/quorum-loss.md", "Steps")?;
    lab.power_off("b1")?;
    lab.power_off("c1")?;
    eventually("a1 has no leader", || Ok(run_etcdctl(&lab, "a1", "get kept").is_err()))?;
    survivor.assert_next_text_in(&reader.plan_text()?)?;
    reader.write_cluster(&survivor.next_block("terraform")?)?;
    let output = reader.run_locally(&survivor.next_block("shell")?)?;
    survivor.assert_next_text_in(&output)?;
    let second = reader.assert_healthy_with_key(&["a1"], "kept", "one")?;
    ensure!(second != first, "the old cluster");
    ensure!(reader.run_locally(&survivor.next_block("shell")?)?.contains("No changes"));
    survivor.assert_all_blocks_used()?;
    reader.write_cluster(&plain(&["a1"])?)?;
    ensure!(reader.run_locally("terraform plan")?.contains("etcd_cluster.main"), "recovery is still there");
    reader.run_locally("terraform apply")?;
    ensure!(reader.assert_healthy_with_key(&["a1"], "kept", "one")? == second, "another cluster");

    // All of it is gone, and there is a snapshot.
    let new = ["a2", "b2", "c1"];
    reader.run_locally("terraform apply -replace=etcd_snapshot.daily")?;
    lab.power_off("a1")?;
    lab.power_on("c1")?;
    lab.exec("c1", WIPE_CLUSTER_SCRIPT)?.ok()?;
    let mut founding = PageSection::of_page("docs/guides/restore.md", "Steps")?;
    founding.assert_next_text_in(&reader.plan_text()?)?;
    let file = reader.newest_snapshot(&reader.run_locally(&founding.next_block("shell")?)?)?;
    reader.run_locally(&founding.next_block("shell")?)?;
    let block = with_snapshot_file(&founding.next_block("terraform")?, &file)?;
    reader.write_cluster(&(reader.servers_hcl(&new)? + &block))?;
    let output = reader.run_locally(&founding.next_block("shell")?)?;
    founding.assert_next_text_in(&output)?;
    founding.assert_all_blocks_used()?;
    let third = reader.assert_healthy_with_key(&new, "kept", "one")?;
    ensure!(third != second, "the old cluster");
    reader.write_cluster(&plain(&new)?)?;
    reader.run_locally("terraform apply")?;
    ensure!(reader.assert_healthy_with_key(&new, "kept", "one")? == third, "another cluster");

    // The cluster now has wrong data.
    run_etcdctl(&lab, "a2", "put kept nonsense")?;
    let mut back = PageSection::of_page("docs/guides/rollback.md", "Steps")?;
    // These servers take no snapshots of their own.
    back.next_block("shell")?;
    reader.terraform.run_shell_with_ssh(&back.next_block("shell")?.replace("113.11", "113.12"))?;
    let token = reader.terraform.attributes("etcd_cluster.main")?["token"].take();
    let block = with_snapshot_file(&back.next_block("terraform")?.replace("\"main-", "\"snapshots/main-"), &file)?
        .replace("3f9a", token.as_str().context("no token")?);
    reader.write_cluster(&(reader.servers_hcl(&new)? + &block))?;
    back.assert_next_text_in(&reader.plan_text()?)?;
    let output = reader.run_locally(&back.next_block("shell")?)?;
    back.assert_next_text_in(&output)?;
    back.assert_all_blocks_used()?;
    ensure!(reader.assert_healthy_with_key(&new, "kept", "one")? != third, "the old cluster");
    let aside = lab.exec("a2", "ls -d /var/lib/etcd-members/main/member*")?.ok()?;
    ensure!(aside.lines().count() > 1, "what was wrong is gone: {aside}");
    Ok(())
}
