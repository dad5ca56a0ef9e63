//! A member's data outlives its machine: disks that are not mounted, volumes on new machines, and files that a power
//! cut has emptied.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{
    assert_no_leftovers, assert_one_cluster, eventually, member_list, member_status, move_leader_to, run_etcdctl,
    run_on,
};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const ETCD_VERSION: &str = TESTED_ETCD_VERSION;
const MOUNT_POINT: &str = "/srv/disk";
const DATA_DIR: &str = "/srv/disk/etcd";
const CONFIG_DIR: &str = "/etc/etcd/main";

/// Gives the host a line in fstab for a disk at `point`, which is not mounted yet. The disk is the directory `/volume`.
pub(crate) fn add_disk(lab: &Lab, host: &str, point: &str) -> Result<()> {
    let line = format!("/volume {point} none bind,nofail 0 0");
    run_on(lab, host, &format!("mkdir -p /volume {point}; echo '{line}' >>/etc/fstab; systemctl daemon-reload"))
        .map(drop)
}

/// Returns a copy of the host's disk as a base64-encoded archive. Files that are not root's get another owner, since
/// the accounts of another system have other IDs.
pub(crate) fn copy_of_disk(lab: &Lab, host: &str) -> Result<String> {
    let copy = "cp -a /volume /copy && find /copy ! -user 0 -exec chown 4242:4242 {} + && tar -C /copy -czf - . | base64 && rm -r /copy";
    run_on(lab, host, copy)
}

/// Unpacks `disk`, an archive from [`copy_of_disk`], on the host and mounts it at `point`.
pub(crate) fn attach_disk_copy(lab: &Lab, host: &str, point: &str, disk: &str) -> Result<()> {
    add_disk(lab, host, point)?;
    lab.write_file(host, "/root/disk", disk.as_bytes())?;
    run_on(lab, host, &format!("base64 -d /root/disk | tar -C /volume --numeric-owner -xzf - && mount {point}"))
        .map(drop)
}

fn stop_and_copy_disk(lab: &Lab, host: &str) -> Result<String> {
    run_on(lab, host, "systemctl stop etcd-main")?;
    copy_of_disk(lab, host)
}

fn reinstall_with_disk(lab: &Lab, host: &str, disk: &str) -> Result<()> {
    reinstall(lab, host, HostKey::Kept)?;
    attach_disk_copy(lab, host, MOUNT_POINT, disk)
}

/// Bootstraps a cluster whose members have their data on separate disks, and writes a test key.
fn bootstrap_on_disks<'a>(lab: &'a Lab, hosts: &[&str]) -> Result<(Terraform<'a>, Configuration)> {
    for host in hosts {
        add_disk(lab, host, MOUNT_POINT)?;
        run_on(lab, host, &format!("mount {MOUNT_POINT}"))?;
    }
    let terraform = Terraform::new(lab, "1.11")?;
    let configuration = Configuration::new(lab, hosts, ETCD_VERSION)?.with_member("data_dir", hcl_string(DATA_DIR));
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    eventually("a key is written", || Ok(run_etcdctl(lab, hosts[0], "put key precious").is_ok()))?;
    Ok((terraform, configuration))
}

fn member_ids(lab: &Lab, host: &str) -> Result<Vec<u64>> {
    Ok(member_list(lab, host)?.iter().map(|one| one.id).collect())
}

/// Checks that the hosts form one cluster that has the test key, and that a plan is empty.
fn assert_cluster_intact(lab: &Lab, terraform: &Terraform<'_>, hosts: &[&str]) -> Result<()> {
    eventually("one cluster", || assert_one_cluster(lab, hosts).map(|_| true))?;
    for host in hosts {
        let value = run_etcdctl(lab, host, "get key --print-value-only")?;
        ensure!(value == "precious", "{host} has {value:?}");
    }
    terraform.assert_empty_plan()
}

#[test]
fn a_disk_that_is_not_mounted_is_not_lost_data() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("unmounted")).only_hosts(&THREE_HOSTS).start()?;
    let (terraform, three) = bootstrap_on_disks(&lab, &THREE_HOSTS)?;
    let before = member_ids(&lab, "a1")?;
    run_on(&lab, "b1", &format!("systemctl stop etcd-main; umount {MOUNT_POINT}; mv /volume /detached"))?;

    let refused = terraform.run_with_codes("apply", &[])?;
    ensure!(member_ids(&lab, "a1")? == before, "the member list was changed: {refused}");
    refused.expect_refusal("member-disk-not-mounted", &["mount /srv/disk"])?;
    terraform.write_file("main.tf", &three.clone().members_on(&["a1", "c1"]).render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("server-disk-not-mounted", &["mount /srv/disk"])?;
    ensure!(member_ids(&lab, "a1")? == before, "the member was removed");

    run_on(&lab, "b1", &format!("mv /detached /volume; mount {MOUNT_POINT}"))?;
    terraform.write_file("main.tf", &three.render())?;
    terraform.apply()?;
    ensure!(member_ids(&lab, "a1")? == before, "it is another member");
    assert_cluster_intact(&lab, &terraform, &THREE_HOSTS)
}

#[test]
fn nothing_is_bootstrapped_or_destroyed_on_a_bare_mount_point() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("bare-point")).only_hosts(&["a1"]).start()?;
    let unit = "[Mount]\nWhat=/volume\nWhere=/var/lib/etcd\nType=none\nOptions=bind\n";
    lab.write_file("a1", "/etc/systemd/system/var-lib-etcd.mount", unit.as_bytes())?;
    run_on(&lab, "a1", "mkdir /volume; systemctl daemon-reload")?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let one = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_member("on_destroy", hcl_string("delete_data"));
    terraform.write_config_and_init(&one.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("founding-disk-not-mounted", &["/var/lib/etcd"])?;
    run_on(&lab, "a1", "test ! -e /etc/etcd/main && systemctl start var-lib-etcd.mount")?;
    terraform.apply()?;

    run_on(&lab, "a1", "systemctl stop etcd-main var-lib-etcd.mount")?;
    terraform.run_with_codes("destroy", &[])?.expect_refusal("server-disk-not-mounted", &["/var/lib/etcd"])?;
    run_on(&lab, "a1", "systemctl start var-lib-etcd.mount")?;
    terraform.destroy()?;
    run_on(&lab, "a1", "test ! -e /volume/main").map(drop)
}

#[test]
fn new_machines_continue_with_the_old_volumes() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("volumes")).only_hosts(&THREE_HOSTS).start()?;
    let (terraform, _) = bootstrap_on_disks(&lab, &THREE_HOSTS)?;
    let before = member_ids(&lab, "a1")?;

    // The state loses the member while the volume is not attached. The member list knows it.
    let disk = stop_and_copy_disk(&lab, "b1")?;
    reinstall(&lab, "b1", HostKey::Kept)?;
    terraform.run_with_codes("apply", &["-refresh-only"])?.expect_success()?;
    attach_disk_copy(&lab, "b1", MOUNT_POINT, &disk)?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(!applied.warning_codes.contains("member-data-unconfirmed"), "{applied}");
    ensure!(member_ids(&lab, "a1")? == before, "it is another member");

    let response: serde_json::Value = serde_json::from_str(&run_etcdctl(&lab, "a1", "get key -w json")?)?;
    let revision = format!("at revision {}.", response["header"]["revision"]);
    let disks: Vec<String> = THREE_HOSTS.iter().map(|host| stop_and_copy_disk(&lab, host)).collect::<Result<_>>()?;
    for (host, disk) in THREE_HOSTS.iter().zip(&disks) {
        reinstall_with_disk(&lab, host, disk)?;
    }
    let applied = terraform.run_with_codes("apply", &["-parallelism=1"])?;
    applied.expect_warning("member-data-unconfirmed", &[&revision])?;
    assert_cluster_intact(&lab, &terraform, &THREE_HOSTS)?;
    ensure!(member_ids(&lab, "a1")? == before, "they are other members");
    Ok(())
}

#[test]
fn a_volume_from_an_old_disk_snapshot_is_moved_aside() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("old-volume")).only_hosts(&THREE_HOSTS).start()?;
    let (terraform, _) = bootstrap_on_disks(&lab, &THREE_HOSTS)?;
    let before = member_status(&lab, "b1")?.member_id;
    let old = stop_and_copy_disk(&lab, "b1")?;
    run_on(&lab, "b1", "systemctl start etcd-main")?;
    eventually("it is back", || assert_one_cluster(&lab, &THREE_HOSTS).map(|_| true))?;
    move_leader_to(&lab, &THREE_HOSTS, "a1")?;
    run_etcdctl(&lab, "b1", "put later write")?;

    reinstall_with_disk(&lab, "b1", &old)?;
    terraform.apply()?;
    ensure!(!member_ids(&lab, "a1")?.contains(&before), "the old member is listed");
    run_on(&lab, "b1", &format!("ls -d {DATA_DIR}.removed-*/member/wal"))?;
    ensure!(run_etcdctl(&lab, "b1", "get later --print-value-only")? == "write");
    assert_cluster_intact(&lab, &terraform, &THREE_HOSTS)
}

#[test]
fn a_copy_of_a_volume_does_not_start_beside_its_original() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("two-volumes")).only_hosts(&["a1", "a2"]).start()?;
    let (terraform, one) = bootstrap_on_disks(&lab, &["a1"])?;
    attach_disk_copy(&lab, "a2", MOUNT_POINT, &stop_and_copy_disk(&lab, "a1")?)?;
    run_on(&lab, "a1", "systemctl start etcd-main")?;

    let mut moved = one.clone();
    let other = Configuration::new(&lab, &["a2"], ETCD_VERSION)?;
    moved.servers.insert("a1".into(), other.servers["a2"].clone());
    // The member's state has the previous machine until its update succeeds.
    let moved = moved.with_server("a1", "name", hcl_string("a1")).with_provider("allow_unreachable", "true");
    terraform.write_file("main.tf", &moved.render())?;
    let replace = ["-replace=etcd_server.a1"];
    terraform.run_with_codes("apply", &replace)?.expect_refusal("member-runs-elsewhere", &[])?;
    run_on(&lab, "a2", &format!("test ! -e {CONFIG_DIR}/token && ! pgrep -x etcd"))?;

    lab.power_off("a1")?;
    terraform.apply()?;
    ensure!(run_etcdctl(&lab, "a2", "get key --print-value-only")? == "precious");
    terraform.assert_empty_plan()
}

#[test]
fn an_empty_token_file_counts_as_damage() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("empty-token")).only_hosts(&THREE_HOSTS).start()?;
    let (terraform, _) = bootstrap_on_disks(&lab, &THREE_HOSTS)?;
    let (before, token) = (member_ids(&lab, "a1")?, lab.read_file("a1", &format!("{CONFIG_DIR}/token"))?);
    let process = || run_on(&lab, "a1", "systemctl show -p MainPID etcd-main");
    let running = process()?;
    run_on(&lab, "a1", &format!("truncate -s 5 {CONFIG_DIR}/token"))?;
    for host in ["b1", "c1"] {
        run_on(
            &lab,
            host,
            &format!("systemctl stop etcd-main; truncate -s 0 {CONFIG_DIR}/token {CONFIG_DIR}/founded"),
        )?;
    }
    terraform.apply()?;
    for host in THREE_HOSTS {
        ensure!(lab.read_file(host, &format!("{CONFIG_DIR}/token"))? == token, "{host}");
    }
    ensure!(process()? == running, "a1 was restarted");
    assert_cluster_intact(&lab, &terraform, &THREE_HOSTS)?;
    ensure!(member_ids(&lab, "a1")? == before, "they are other members");

    for host in THREE_HOSTS {
        run_on(&lab, host, &format!("truncate -s 0 {CONFIG_DIR}/token"))?;
    }
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

#[test]
fn empty_permits_are_reissued_only_before_the_bootstrap() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("empty-permit")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let one = Configuration::new(&lab, &["a1"], ETCD_VERSION)?;
    terraform.write_config_and_init(&one.clone().members_on(&[]).render())?;
    terraform.apply()?;
    let cut = format!("truncate -s 0 {CONFIG_DIR}/token {CONFIG_DIR}/founding-permit");
    run_on(&lab, "a1", &cut)?;
    terraform.converge(&one.render())?;
    assert_one_cluster(&lab, &["a1"])?;

    // The guard would take any file of that name for a permit, so the service must stay stopped.
    let lose = format!("systemctl stop etcd-main; rm -r /var/lib/etcd-members/main/member; {cut} {CONFIG_DIR}/founded");
    run_on(&lab, "a1", &lose)?;
    terraform.apply_expecting_failure()?;
    run_on(
        &lab,
        "a1",
        &format!("test ! -s {CONFIG_DIR}/founding-permit && test ! -e /var/lib/etcd-members/main/member"),
    )
    .map(drop)
}
