//! A member is repaired while its bucket takes no upload.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::disasters::bucket::take_and_copy_snapshot;
use crate::disasters::rollback::save_snapshot;
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, run_on};
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, credentials_hcl, generate_age_key};
use crate::harness::terraform::Terraform;
use crate::harness::unpacked_packages::install_package;
use crate::lab_prefix;

#[test]
fn a_revoked_key_of_the_bucket_keeps_no_member_out() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("revoked-key")).only_hosts(&hosts).start()?;
    let store = S3Server::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?;
    let with = |more: &str| {
        base.clone().with_member("snapshots", store.snapshots_hcl(&(credentials_hcl(SECRET_ACCESS_KEY) + more)))
    };
    terraform.converge(&with("").render())?;
    store.set_fault("denies")?;
    let replaced = terraform.run_with_codes("apply", &["-replace=etcd_member.this[\"a1\"]"])?;
    replaced.expect_warning("bucket-test-failed", &["403 AccessDenied", "systemctl start etcd-snapshot@main"])?;
    assert_one_cluster(&lab, &hosts)?;
    run_on(&lab, "b1", "echo >>/etc/etcd/main/s3-copy")?;
    terraform.run_with_codes("apply", &[])?.expect_warning("bucket-test-failed", &["b1"])?;

    terraform.write_file("main.tf", &with(", keep = 5").render())?;
    terraform.assert_apply_fails_with(&["403 AccessDenied", "This step changed nothing"])?;
    store.set_fault("")?;
    let copied = take_and_copy_snapshot(&lab)?;
    ensure!(store.snapshot_names("etcd/a1") == [copied]);
    Ok(())
}

#[test]
fn a_restore_needs_no_age_on_the_server() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("restore-no-age")).only_hosts(&["a1"]).start()?;
    let store = S3Server::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    terraform.converge(&base.render())?;
    save_snapshot(&lab, &terraform, "good.db")?;
    terraform.destroy()?;

    let s3 = format!("{}, age_recipients = [{:?}]", credentials_hcl(SECRET_ACCESS_KEY), generate_age_key()?.1);
    let restore = base.with_cluster("restore", "{ snapshot_file = \"good.db\" }");
    terraform.write_file("main.tf", &restore.with_member("snapshots", store.snapshots_hcl(&s3)).render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning("bucket-test-failed", &["Install the package age"])?;
    install_package(&lab, "a1", "age")?;
    take_and_copy_snapshot(&lab)?;
    terraform.assert_empty_plan()
}
