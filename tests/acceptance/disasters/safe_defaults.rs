//! What keeps backups going without a further setting, and the refusals that spare an emergency.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::bucket::{await_first_copy, take_and_copy_snapshot};
use super::rollback::{rollback_hcl, save_snapshot};
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::{README_ETCD_VERSION, TESTED_ETCD_VERSION};
use crate::harness::observe::{member_start_times, run_on};
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, credentials_hcl};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

fn count_snapshots(lab: &Lab) -> Result<usize> {
    HOSTS.iter().map(|host| Ok(run_on(lab, host, "ls /var/lib/etcd-snapshots/main")?.lines().count())).sum()
}

#[test]
fn backups_begin_at_once_and_outlast_an_apply_with_an_outdated_key() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("first-copy")).only_hosts(&["a1"]).start()?;
    let store = S3Server::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    let with_key = |key: &str| base.clone().with_member("snapshots", store.snapshots_hcl(&credentials_hcl(key)));
    terraform.converge(&base.render())?;
    terraform.converge(&with_key(SECRET_ACCESS_KEY).render())?;
    assert_eq!([await_first_copy(&lab)?], *store.snapshot_names("etcd/a1"));

    run_on(&lab, "a1", "echo >>/etc/etcd/main/s3-copy")?;
    terraform.write_file("main.tf", &with_key("outdated").with_member("renew_before", "\"30d\"").render())?;
    let unrelated = terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(unrelated.warning_codes.is_empty() && store.snapshot_names("etcd/a1").len() == 1, "{unrelated}");
    take_and_copy_snapshot(&lab)?;

    run_on(&lab, "a1", "rm /etc/etcd/main/s3-secret-key")?;
    terraform.converge(&with_key(SECRET_ACCESS_KEY).render())?;
    take_and_copy_snapshot(&lab).map(drop)
}

#[test]
fn mistaken_options_block_no_emergency_and_no_refusal_blocks_a_destroy() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("spared")).only_hosts(&HOSTS).start()?;
    let store = S3Server::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let meant = store.snapshots_hcl(&credentials_hcl(SECRET_ACCESS_KEY));
    let unmeant = meant.replace("plaintext = true, ", "");
    let base = Configuration::new(&lab, &HOSTS, README_ETCD_VERSION)?;
    terraform.converge(&base.clone().with_member("snapshots", &meant).render())?;
    save_snapshot(&lab, &terraform, "good.db")?;

    let mistaken =
        base.with_member("config", "{ auto-compaction-mode = \"revision\", auto-compaction-retention = \"1h\" }");
    let both = mistaken.clone().with_member("snapshots", &unmeant);
    terraform.write_file("main.tf", &both.render())?;
    for code in ["bucket-not-encrypted", "option-mistaken"] {
        terraform.run_with_codes("plan", &[])?.expect_refusal(code, &[])?;
    }
    terraform.run_with_codes("plan", &["-destroy"])?.expect_success()?;
    let rollback = rollback_hcl(&terraform, "good.db", &[])?;
    terraform.write_file(
        "main.tf",
        &mistaken.clone().with_member("snapshots", &meant).with_cluster("recovery", rollback).render(),
    )?;
    terraform.run_with_codes("apply", &[])?.expect_warning("option-mistaken", &[])?;
    terraform.assert_empty_plan()?;

    terraform.converge(&mistaken.with_member("snapshots", &meant).render())?;
    terraform.run_with_codes("apply", &["-replace=etcd_member.this[\"c1\"]"])?.expect_success().map(drop)
}

#[test]
fn a_minor_upgrade_begins_with_one_snapshot_or_not_at_all() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("upgrade-snapshot")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let at = |version| {
        let configuration = Configuration::new(&lab, &HOSTS, version)?;
        anyhow::Ok(configuration.with_member("snapshots", "{ schedule = \"2099-01-01\" }").render())
    };
    terraform.converge(&at("3.5.16")?)?;
    terraform.converge(&at("3.5.30")?)?;
    ensure!(count_snapshots(&lab)? == 0, "a patch release needs none");

    let started = member_start_times(&lab, &HOSTS)?;
    let disk = "/var/lib/etcd-snapshots/main";
    HOSTS.iter().try_for_each(|host| {
        run_on(&lab, host, &format!("mount -t tmpfs -o size=1m,mode=700 full {disk}")).map(drop)
    })?;
    terraform.write_file("main.tf", &at("3.6.16")?)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-upgrade-lacks-snapshot", &["have to stay free"])?;
    ensure!(member_start_times(&lab, &HOSTS)? == started);

    HOSTS.iter().try_for_each(|host| run_on(&lab, host, &format!("umount {disk}")).map(drop))?;
    terraform.apply()?;
    assert_eq!(count_snapshots(&lab)?, 1);
    Ok(())
}

#[test]
fn a_minor_upgrade_with_a_stopped_member_takes_one_snapshot() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("upgrade-stopped")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let at = |version| {
        let configuration = Configuration::new(&lab, &HOSTS, version)?;
        anyhow::Ok(configuration.with_member("snapshots", "{ schedule = \"2099-01-01\" }").render())
    };
    terraform.converge(&at("3.5.30")?)?;
    run_on(&lab, "c1", "systemctl stop etcd-main")?;
    terraform.converge(&at("3.6.16")?)?;
    assert_eq!(count_snapshots(&lab)?, 1);
    Ok(())
}
