//! Servers that answer, but have a read-only disk, a faulty drive for snapshots, or a failed watcher.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::data::differing_data::advised_command;
use crate::disasters::rollback::{rollback_hcl, save_snapshot};
use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::hanging_mount::HangingMount;
use crate::harness::observe::{eventually, member_list, run_on};
use crate::lab_prefix;
use crate::messages::advice::advised_cleanup;

const MAKE_READ_ONLY: &str = "for place in /etc /var/lib; do mount --bind -o ro $place $place; done";
const ON_DRIVE: &str = r#"{ schedule = "yearly", directory = "/srv/drive" }"#;

fn start(name: &str, hosts: &[&str]) -> Result<(Lab, Configuration)> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(hosts).start()?;
    let configuration = Configuration::new(&lab, hosts, ETCD_VERSION)?;
    Ok((lab, configuration))
}

#[test]
fn a_read_only_server_leaves_the_state_only_after_the_member_list() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
    let (lab, three) = start("sick-disk", &HOSTS)?;
    let terraform = &ClusterFixture::bootstrap(&lab, &HOSTS)?.terraform;
    run_on(&lab, "c1", MAKE_READ_ONLY)?;
    terraform.run_with_codes("plan", &[])?.expect_warning("disk-read-only", &["server c1", "at /var/lib"])?;
    save_snapshot(&lab, terraform, "saved.db")?;
    terraform.write_file(
        "main.tf",
        &three.clone().with_cluster("recovery", rollback_hcl(terraform, "saved.db", &[])?).render(),
    )?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-disk-read-only", &["`lost`"])?;

    terraform.write_file("main.tf", &Configuration::new(&lab, &HOSTS[..2], ETCD_VERSION)?.render())?;
    let removed = terraform
        .run_with_codes("apply", &[])?
        .expect_warning("member-left-on-failed-disk", &["keys remain", "rejoined"])?;
    ensure!(member_list(&lab, "a1")?.len() == 2);
    terraform.assert_empty_plan()?;
    run_on(&lab, "c1", &format!("umount -l /etc /var/lib; {}", advised_cleanup(&removed.output.stdout)?))?;
    terraform.converge(&three.render())?;

    run_on(&lab, "b1", MAKE_READ_ONLY)?;
    terraform.run_with_codes("destroy", &[])?.expect_refusal("server-disk-failed", &["Power the server off"])?;
    lab.power_off("b1")?;
    terraform.destroy().map(drop)
}

#[test]
fn a_drive_for_snapshots_that_hangs_stops_nothing_else() -> Result<()> {
    let (lab, plain) = start("sick-mount", &["a1"])?;
    let plain = plain.with_member("on_destroy", "\"delete_data\"");
    let with_drive = plain.clone().with_member("snapshots", ON_DRIVE);
    let terraform = &ClusterFixture::bootstrap_with_config(&lab, &["a1"], &with_drive)?.terraform;
    ensure!(!terraform.run_with_codes("plan", &[])?.warning_codes.contains("snapshot-directory-silent"));

    let _mount = HangingMount::at(&lab, "a1", "/srv/drive")?;
    run_on(&lab, "a1", "[ -d /srv/drive ] && systemctl start --no-block etcd-snapshot@main")?;
    terraform
        .run_with_codes("plan", &["-detailed-exitcode"])?
        .expect_warning("snapshot-directory-silent", &["/srv/drive"])?;
    run_on(&lab, "a1", "systemctl stop etcd-main; rm /etc/etcd/main/etcd.yaml")?;
    terraform.apply()?;
    for (configuration, code) in [(&plain, "snapshots-left"), (&with_drive, "snapshot-directory-silent")] {
        terraform.write_file("main.tf", &configuration.render())?;
        terraform.run_with_codes("apply", &[])?.expect_warning(code, &["/srv/drive"])?;
        terraform.assert_empty_plan()?;
    }
    ensure!(run_on(&lab, "a1", "pgrep -cf '^stat -f -- '")? == "1");
    terraform.run_with_codes("destroy", &[])?.expect_warning("snapshots-left", &["/srv/drive"]).map(drop)
}

#[test]
fn a_drive_that_root_cannot_write_gives_its_real_error() -> Result<()> {
    let (lab, plain) = start("sick-drive", &["a1"])?;
    let terraform = &ClusterFixture::bootstrap(&lab, &["a1"])?.terraform;
    terraform.write_file("main.tf", &plain.with_member("snapshots", ON_DRIVE).render())?;
    run_on(&lab, "a1", "mkdir -p /srv/drive; mount -t tmpfs -o mode=755,uid=65534 drive /srv/drive")?;
    terraform.assert_apply_fails_with(&["nobody", "no_root_squash"])?;
    run_on(&lab, "a1", "chown root /srv/drive; mount -o remount,ro /srv/drive")?;
    terraform.assert_apply_fails_with(&["Read-only file system", "Mount its drive writable"])?;
    run_on(&lab, "a1", "mount -o remount,rw /srv/drive")?;
    terraform.apply()?;
    // The member's own disk is sound, so the destroy is not stopped.
    run_on(&lab, "a1", "systemctl start etcd-snapshot@main && mount -o remount,ro /srv/drive")?;
    terraform.run_with_codes("destroy", &[])?.expect_warning("snapshots-left", &["/srv/drive"]).map(drop)
}

#[test]
fn a_failed_watcher_of_the_hosts_file_is_named_with_its_cause() -> Result<()> {
    let (lab, _) = start("sick-watcher", &["a1"])?;
    let terraform = &ClusterFixture::bootstrap(&lab, &["a1"])?.terraform;
    let limit = "/etc/systemd/system/etcd-hosts@main.path.d/limit.conf";
    lab.write_file("a1", limit, b"[Path]\nTriggerLimitIntervalSec=20\nTriggerLimitBurst=1\n")?;
    run_on(&lab, "a1", "systemctl daemon-reload")?;
    eventually("the watcher fails", || {
        Ok(lab.exec("a1", "echo >>/etc/hosts; systemctl is-failed etcd-hosts@main.path")?.success())
    })?;
    let plan = terraform
        .run_with_codes("plan", &["-detailed-exitcode"])?
        .expect_warning("hosts-watcher-failed", &["trigger-limit-hit"])?;
    run_on(&lab, "a1", &format!("rm {limit}; systemctl daemon-reload; {}", advised_command(&plan, "etcd-hosts@")?))?;
    ensure!(!terraform.run_with_codes("plan", &[])?.expect_success()?.warning_codes.contains("hosts-watcher-failed"));
    Ok(())
}

#[test]
fn a_drive_for_snapshots_gets_the_time_to_wake() -> Result<()> {
    let (lab, plain) = start("sleeping-drive", &["a1"])?;
    let plain = plain.with_member("on_destroy", "\"delete_data\"");
    let terraform = &ClusterFixture::bootstrap_with_config(&lab, &["a1"], &plain)?.terraform;
    // The drive answers twelve seconds after the first question.
    let stat = r#"#!/bin/sh
case "$*" in "-f -- /srv/drive"*)
  [ -e /run/wakes ] || echo $(($(date +%s) + 12)) >/run/wakes
  while [ "$(date +%s)" -lt "$(cat /run/wakes)" ]; do sleep 0.5; done ;;
esac
exec /usr/bin/stat "$@"
"#;
    lab.write_file("a1", "/usr/local/sbin/stat", stat.as_bytes())?;
    run_on(&lab, "a1", "chmod 755 /usr/local/sbin/stat")?;
    terraform.write_file("main.tf", &plain.with_member("snapshots", ON_DRIVE).render())?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(!applied.warning_codes.contains("snapshot-directory-silent"), "{applied}");
    run_on(&lab, "a1", "systemctl start etcd-snapshot@main && ls /srv/drive/main-*.db && rm /run/wakes")?;

    let planned = terraform.run_with_codes("plan", &["-detailed-exitcode"])?;
    planned.expect_warning("snapshot-directory-silent", &["did not answer", "sleeps"])?;
    run_on(&lab, "a1", "echo $(($(date +%s) + 25)) >/run/wakes")?;
    terraform.run_with_codes("destroy", &["-refresh=false"])?.expect_success()?;
    ensure!(run_on(&lab, "a1", "ls -A /srv/drive")?.is_empty());
    Ok(())
}
