//! Other users of a server, who have nothing to do with etcd.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::assert_one_cluster;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const ETCD_VERSION: &str = TESTED_ETCD_VERSION;

/// Every user may open /etc/hosts and /run, and so may hold a lock on them.
#[test]
fn another_users_file_lock_does_not_block_an_apply() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("attack-lock")).only_hosts(&["a1"]).start()?;
    for locked in ["/etc/hosts", "/run"] {
        let hold = format!("systemd-run --quiet --uid=guest flock {locked} sleep infinity");
        lab.exec("a1", &hold)?.ok()?;
        crate::harness::observe::eventually("it is locked", || {
            Ok(!lab.exec("a1", &format!("flock -n {locked} true"))?.success())
        })?;
    }
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &["a1"], ETCD_VERSION)?.render())?;
    terraform.apply()?;
    assert_one_cluster(&lab, &["a1"])?;
    // The locks that are waited for are files of root's.
    let tries = "for lock in /run/terraform-provider-etcd.*; do setpriv --reuid=guest --clear-groups flock -n \"$lock\" true 2>&1 && echo got; done";
    let output = lab.exec("a1", tries)?.stdout;
    ensure!(output.contains("Permission denied") && !output.contains("got"), "{output}");
    terraform.destroy().map(drop)
}

/// The error names the writable path before anything is changed, and its advice works.
#[test]
fn a_binary_that_others_can_change_is_refused() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("attack-host-path")).only_hosts(&["a1"]).start()?;
    let dir = "/opt/unpacked/etcd";
    // As `tar` unpacks a release for root: with the owner that is in the archive.
    let unpack = format!(
        "mkdir -p {dir} && cp /opt/etcd/{ETCD_VERSION}/* {dir} && chmod 0755 /opt/unpacked {dir} {dir}/* && chown 528287 {dir} {dir}/*"
    );
    lab.exec("a1", &unpack)?.ok()?;
    let chosen = |path: &str| {
        Configuration::new(&lab, &["a1"], ETCD_VERSION)
            .map(|all| all.with_member("binary", format!("{{ host_path = {} }}", hcl_string(path))))
    };
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.write_config_and_init(&chosen(dir)?.render())?;
    let refused = |words: &[&str]| -> Result<()> {
        let errors = terraform.apply_errors()?;
        ErrorDiagnostic::assert_on_attribute(&errors, "etcd_member.this[\"a1\"]", "binary", words)?;
        let there = lab.exec("a1", "ls -d /var/lib/etcd-members/main/member /etc/systemd/system/etcd-main.service 2>/dev/null; id etcd-main 2>/dev/null")?;
        ensure!(there.stdout.is_empty(), "{}", there.stdout);
        Ok(())
    };
    refused(&[
        "a user other than root",
        &format!("{dir} 528287:0 755"),
        "chown root:root",
        "This step changed nothing",
    ])?;
    lab.exec("a1", &format!("chown -R root:root {dir}; chmod g+w {dir}/etcdctl"))?.ok()?;
    refused(&[&format!("{dir}/etcdctl root:root 775"), "chmod go-w"])?;
    lab.exec("a1", &format!("chmod go-w {dir}/etcdctl; chmod 1777 /opt/unpacked"))?.ok()?;
    refused(&["/opt/unpacked root:root 1777"])?;
    // As the error says.
    lab.exec("a1", "chmod go-w /opt/unpacked")?.ok()?;
    terraform.apply()?;
    assert_one_cluster(&lab, &["a1"])?;
    terraform.assert_empty_plan()?;
    // Later it is drift, and nothing is done with it.
    lab.exec("a1", &format!("chmod o+w {dir}"))?.ok()?;
    let plan = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(plan.contains("a user other than root can modify the binary"), "{plan}");
    lab.exec("a1", &format!("chmod o-w {dir}"))?.ok()?;
    terraform.assert_empty_plan()?;
    terraform.destroy().map(drop)
}
