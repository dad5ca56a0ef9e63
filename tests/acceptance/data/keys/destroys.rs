//! A destroy of the cluster leaves its keys, users, roles and access control in the data.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::{block_hcl, import_hcl, key_hcl, single_host_lab, single_member_config, stored_value};
use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::{run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::security::access::ACCESS_CONTROL_HCL;

/// Keys, a prefix, a role, users with and without a password, and access control.
fn contents_hcl() -> String {
    let access = ACCESS_CONTROL_HCL.split("data \"").next().unwrap_or_default();
    let prefix = block_hcl("resource \"etcd_key_prefix\"", "many", "prefix = \"/many/\"\nvalues = { one = \"1\" }");
    key_hcl("motd", "value = \"hello\"") + &key_hcl("mode", "value = \"first\"") + &prefix + access
}

fn contents_in_etcd(lab: &Lab) -> Result<String> {
    let script = "e=etcdctl-main; $e get --prefix /app/; $e get --prefix /many/; $e user get guest; $e user list; $e role get writer; $e auth status | head -n 1";
    run_on(lab, "a1", script)
}

#[test]
fn a_destroy_that_cannot_stop_a_quorum_changes_nothing() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("whole-refused")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let text = Configuration::new(&lab, &hosts, ETCD_VERSION)?.render() + &contents_hcl();
    terraform.write_config_and_init(&text)?;
    terraform.apply()?;
    let observe = || anyhow::Ok((contents_in_etcd(&lab)?, terraform.run(&["state", "list"])?.ok()?));
    let before = observe()?;

    lab.stop_sshd("c1")?;
    terraform.run_with_codes("plan", &["-destroy", "-out=saved"])?.expect_success()?;
    lab.stop_sshd("b1")?;
    let named = ["b1, c1", "ETCD_ALLOW_UNREACHABLE"];
    terraform.run_with_codes("destroy", &[])?.expect_refusal("quorum-unreached", &named)?;
    ensure!(observe()? == before, "the refused destroy has deleted something");
    terraform.run_with_codes("plan", &["-destroy", "-refresh=false"])?.expect_refusal("quorum-unreached", &named)?;
    terraform.run_shell("ETCD_ALLOW_UNREACHABLE=true terraform plan -destroy")?.ok()?;
    terraform.write_file("main.tf", &text[..text.find("resource ").unwrap_or_default()])?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("quorum-unreached", &named)?;
    terraform.write_file("main.tf", &text)?;

    // The plan from before the outage is refused only by the members.
    terraform.apply_in_other_job("saved")?.expect_refusal("quorum-unreached", &named)?;
    ensure!(contents_in_etcd(&lab)? == before.0, "the abandoned destroy has deleted something");
    hosts[1..].iter().try_for_each(|host| lab.start_sshd(host))?;

    // The next apply takes back all but the value that has changed.
    run_etcdctl(&lab, "a1", "put /app/mode second")?;
    let refused = terraform.run_with_codes("apply", &[])?.expect_refusal("access-key-exists", &["terraform import"])?;
    ensure!(refused.error_codes.len() == 1 && stored_value(&lab, "mode")? == b"second", "{refused}");
    terraform.converge(&(text.clone() + &import_hcl("etcd_key.mode", "/app/mode")))?;
    let after = observe()?;
    ensure!(after == before, "{after:?} in place of {before:?}");

    // While the cluster stays, a destroy deletes.
    terraform.run_with_codes("destroy", &["-target=etcd_key.motd"])?.expect_success()?;
    ensure!(stored_value(&lab, "motd").is_err());

    // Dead servers don't block a destroy.
    lab.power_off_together(&hosts[1..])?;
    terraform.run_with_codes("plan", &["-destroy"])?.expect_success().map(drop)
}

#[test]
fn the_data_that_a_destroy_keeps_is_restored_with_its_access_control() -> Result<()> {
    let lab = single_host_lab("whole-kept")?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let cluster = single_member_config(&lab)?;
    terraform.write_config_and_init(&(cluster.render() + &contents_hcl()))?;
    terraform.apply()?;
    let before = contents_in_etcd(&lab)?;
    terraform.destroy()?;

    let mut guide = PageSection::of_page("docs/guides/renamed-data.md", "Recover data that was moved aside")?;
    guide.next_block("console")?;
    let commands = guide.next_block("shell")?.replace("20260101T000000Z", "*");
    run_on(&lab, "a1", &commands.replace("/usr/local/lib/etcd/3.7.5", &format!("/opt/etcd/{ETCD_VERSION}")))?;
    terraform.write_file("main.db.base64", run_on(&lab, "a1", "base64 -w0 /root/main.db")?.trim())?;
    terraform.run_shell("base64 -d main.db.base64 >main.db")?.ok()?;

    let restored = cluster.with_cluster("restore", "{ snapshot_file = \"main.db\" }").render();
    terraform.converge(&restored)?;
    ensure!(contents_in_etcd(&lab)? == before, "the data lacks something of {before}");
    terraform.converge(&(restored + &contents_hcl())).map(drop)
}
