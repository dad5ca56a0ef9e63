//! A member's data outlives its machine: disks that are not mounted, volumes on new machines, and files that a power cut has emptied.

use anyhow::{Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{ctl, eventually, member_list, nothing_left, on, one_cluster, status, to_lead};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const VERSION: &str = CHOSEN;
const DISK: &str = "/srv/disk";
const DATA: &str = "/srv/disk/etcd";
const ETC: &str = "/etc/etcd/main";

/// Gives the host a line in fstab for a disk at `point`, which is not mounted yet. The disk is the folder `/volume`.
pub(crate) fn add_disk(lab: &Lab, host: &str, point: &str) -> Result<()> {
    let line = format!("/volume {point} none bind,nofail 0 0");
    on(
        lab,
        host,
        &format!("mkdir -p /volume {point}; echo '{line}' >>/etc/fstab; systemctl daemon-reload"),
    )
    .map(drop)
}

/// A copy of the host's disk. Its files get another owner unless they are root's, as the accounts of another system have other IDs.
pub(crate) fn copy_of_disk(lab: &Lab, host: &str) -> Result<String> {
    let copy = "cp -a /volume /copy && find /copy ! -user 0 -exec chown 4242:4242 {} + && tar -C /copy -czf - . | base64 && rm -r /copy";
    on(lab, host, copy)
}

/// Mounts such a copy at `point`.
pub(crate) fn attach(lab: &Lab, host: &str, point: &str, disk: &str) -> Result<()> {
    add_disk(lab, host, point)?;
    lab.write_file(host, "/root/disk", disk.as_bytes())?;
    on(
        lab,
        host,
        &format!("base64 -d /root/disk | tar -C /volume --numeric-owner -xzf - && mount {point}"),
    )
    .map(drop)
}

fn stop_and_copy(lab: &Lab, host: &str) -> Result<String> {
    on(lab, host, "systemctl stop etcd-main")?;
    copy_of_disk(lab, host)
}

fn new_machine(lab: &Lab, host: &str, disk: &str) -> Result<()> {
    reinstall(lab, host, HostKey::Kept)?;
    attach(lab, host, DISK, disk)
}

/// Three members with their data on disks, and a key.
fn on_disks<'a>(lab: &'a Lab, hosts: &[&str]) -> Result<(Terraform<'a>, Configuration)> {
    for host in hosts {
        add_disk(lab, host, DISK)?;
        on(lab, host, &format!("mount {DISK}"))?;
    }
    let terraform = Terraform::new(lab, "1.11")?;
    let configuration = Configuration::new(lab, hosts, VERSION)?.member("data_dir", quoted(DATA));
    terraform.configure(&configuration.render())?;
    terraform.apply()?;
    eventually(
        "a key is written",
        || Ok(ctl(lab, hosts[0], "put key precious").is_ok()),
    )?;
    Ok((terraform, configuration))
}

fn ids(lab: &Lab, host: &str) -> Result<Vec<u64>> {
    Ok(member_list(lab, host)?.iter().map(|one| one.id).collect())
}

/// Wants one cluster with the key, and an empty plan.
fn is_whole(lab: &Lab, terraform: &Terraform<'_>, hosts: &[&str]) -> Result<()> {
    eventually("one cluster", || one_cluster(lab, hosts).map(|_| true))?;
    for host in hosts {
        let value = ctl(lab, host, "get key --print-value-only")?;
        ensure!(value == "precious", "{host} has {value:?}");
    }
    terraform.nothing_to_do()
}

#[test]
fn a_disk_that_is_not_mounted_is_not_lost_data() -> Result<()> {
    let lab = Builder::standard(&prefix("unmounted")).only(&THREE).up()?;
    let (terraform, three) = on_disks(&lab, &THREE)?;
    let before = ids(&lab, "a1")?;
    on(
        &lab,
        "b1",
        &format!("systemctl stop etcd-main; umount {DISK}; mv /volume /detached"),
    )?;

    let refused = terraform.coded("apply", &[])?;
    ensure!(ids(&lab, "a1")? == before, "the member list was changed: {refused}");
    refused.refused("member-disk-not-mounted", &["mount /srv/disk"])?;
    terraform.write("main.tf", &three.clone().members_on(&["a1", "c1"]).render())?;
    terraform
        .coded("apply", &[])?
        .refused("server-disk-not-mounted", &["mount /srv/disk"])?;
    ensure!(ids(&lab, "a1")? == before, "the member was removed");

    on(&lab, "b1", &format!("mv /detached /volume; mount {DISK}"))?;
    terraform.write("main.tf", &three.render())?;
    terraform.apply()?;
    ensure!(ids(&lab, "a1")? == before, "it is another member");
    is_whole(&lab, &terraform, &THREE)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn nothing_is_bootstrapped_or_destroyed_on_a_bare_mount_point() -> Result<()> {
    let lab = Builder::standard(&prefix("bare-point")).only(&["a1"]).up()?;
    let unit = "[Mount]\nWhat=/volume\nWhere=/var/lib/etcd\nType=none\nOptions=bind\n";
    lab.write_file("a1", "/etc/systemd/system/var-lib-etcd.mount", unit.as_bytes())?;
    on(&lab, "a1", "mkdir /volume; systemctl daemon-reload")?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let one = Configuration::new(&lab, &["a1"], VERSION)?.member("on_destroy", quoted("delete_data"));
    terraform.configure(&one.render())?;
    terraform
        .coded("apply", &[])?
        .refused("founding-disk-not-mounted", &["/var/lib/etcd"])?;
    on(
        &lab,
        "a1",
        "test ! -e /etc/etcd/main && systemctl start var-lib-etcd.mount",
    )?;
    terraform.apply()?;

    on(&lab, "a1", "systemctl stop etcd-main var-lib-etcd.mount")?;
    terraform
        .coded("destroy", &[])?
        .refused("server-disk-not-mounted", &["/var/lib/etcd"])?;
    on(&lab, "a1", "systemctl start var-lib-etcd.mount")?;
    terraform.destroy()?;
    on(&lab, "a1", "test ! -e /volume/main").map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn new_machines_go_on_with_the_old_volumes() -> Result<()> {
    let lab = Builder::standard(&prefix("volumes")).only(&THREE).up()?;
    let (terraform, _) = on_disks(&lab, &THREE)?;
    let before = ids(&lab, "a1")?;

    // The state loses the member while the volume is not attached. The member list knows it.
    let disk = stop_and_copy(&lab, "b1")?;
    reinstall(&lab, "b1", HostKey::Kept)?;
    terraform.coded("apply", &["-refresh-only"])?.ok()?;
    attach(&lab, "b1", DISK, &disk)?;
    let applied = terraform.coded("apply", &[])?.ok()?;
    ensure!(!applied.warnings.contains("member-data-unconfirmed"), "{applied}");
    ensure!(ids(&lab, "a1")? == before, "it is another member");

    let answer: serde_json::Value = serde_json::from_str(&ctl(&lab, "a1", "get key -w json")?)?;
    let revision = format!("at revision {}.", answer["header"]["revision"]);
    let disks: Vec<String> = THREE
        .iter()
        .map(|host| stop_and_copy(&lab, host))
        .collect::<Result<_>>()?;
    for (host, disk) in THREE.iter().zip(&disks) {
        new_machine(&lab, host, disk)?;
    }
    let applied = terraform.coded("apply", &["-parallelism=1"])?;
    applied.warned("member-data-unconfirmed", &[&revision])?;
    is_whole(&lab, &terraform, &THREE)?;
    ensure!(ids(&lab, "a1")? == before, "they are other members");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_volume_from_an_old_disk_snapshot_is_set_aside() -> Result<()> {
    let lab = Builder::standard(&prefix("old-volume")).only(&THREE).up()?;
    let (terraform, _) = on_disks(&lab, &THREE)?;
    let before = status(&lab, "b1")?.member_id;
    let old = stop_and_copy(&lab, "b1")?;
    on(&lab, "b1", "systemctl start etcd-main")?;
    eventually("it is back", || one_cluster(&lab, &THREE).map(|_| true))?;
    to_lead(&lab, &THREE, "a1")?;
    ctl(&lab, "b1", "put later write")?;

    new_machine(&lab, "b1", &old)?;
    terraform.apply()?;
    ensure!(!ids(&lab, "a1")?.contains(&before), "the old member is listed");
    on(&lab, "b1", &format!("ls -d {DATA}.removed-*/member/wal"))?;
    ensure!(ctl(&lab, "b1", "get later --print-value-only")? == "write");
    is_whole(&lab, &terraform, &THREE)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_copy_of_a_volume_does_not_start_beside_its_original() -> Result<()> {
    let lab = Builder::standard(&prefix("two-volumes")).only(&["a1", "a2"]).up()?;
    let (terraform, one) = on_disks(&lab, &["a1"])?;
    attach(&lab, "a2", DISK, &stop_and_copy(&lab, "a1")?)?;
    on(&lab, "a1", "systemctl start etcd-main")?;

    let mut moved = one.clone();
    let other = Configuration::new(&lab, &["a2"], VERSION)?;
    moved.servers.insert("a1".into(), other.servers["a2"].clone());
    // The member's state has the previous machine until its update succeeds.
    let moved = moved
        .server("a1", "name", quoted("a1"))
        .provider("allow_unreachable", "true");
    terraform.write("main.tf", &moved.render())?;
    let replace = ["-replace=etcd_server.a1"];
    terraform
        .coded("apply", &replace)?
        .refused("member-runs-elsewhere", &[])?;
    on(&lab, "a2", &format!("test ! -e {ETC}/token && ! pgrep -x etcd"))?;

    lab.power_off("a1")?;
    terraform.apply()?;
    ensure!(ctl(&lab, "a2", "get key --print-value-only")? == "precious");
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_empty_token_is_damage() -> Result<()> {
    let lab = Builder::standard(&prefix("empty-token")).only(&THREE).up()?;
    let (terraform, _) = on_disks(&lab, &THREE)?;
    let (before, token) = (ids(&lab, "a1")?, lab.read_file("a1", &format!("{ETC}/token"))?);
    let process = || on(&lab, "a1", "systemctl show -p MainPID etcd-main");
    let running = process()?;
    on(&lab, "a1", &format!("truncate -s 5 {ETC}/token"))?;
    for host in ["b1", "c1"] {
        on(
            &lab,
            host,
            &format!("systemctl stop etcd-main; truncate -s 0 {ETC}/token {ETC}/founded"),
        )?;
    }
    terraform.apply()?;
    for host in THREE {
        ensure!(lab.read_file(host, &format!("{ETC}/token"))? == token, "{host}");
    }
    ensure!(process()? == running, "a1 was restarted");
    is_whole(&lab, &terraform, &THREE)?;
    ensure!(ids(&lab, "a1")? == before, "they are other members");

    for host in THREE {
        on(&lab, host, &format!("truncate -s 0 {ETC}/token"))?;
    }
    terraform.destroy()?;
    nothing_left(&lab)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn empty_permits_are_reissued_only_before_the_bootstrap() -> Result<()> {
    let lab = Builder::standard(&prefix("empty-permit")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let one = Configuration::new(&lab, &["a1"], VERSION)?;
    terraform.configure(&one.clone().members_on(&[]).render())?;
    terraform.apply()?;
    let cut = format!("truncate -s 0 {ETC}/token {ETC}/founding-permit");
    on(&lab, "a1", &cut)?;
    terraform.converge(&one.render())?;
    one_cluster(&lab, &["a1"])?;

    // The guard would take any file of that name for a permit, so the service must stay stopped.
    let lose = format!("systemctl stop etcd-main; rm -r /var/lib/etcd/main/member; {cut} {ETC}/founded");
    on(&lab, "a1", &lose)?;
    terraform.apply_fails()?;
    on(
        &lab,
        "a1",
        &format!("test ! -s {ETC}/founding-permit && test ! -e /var/lib/etcd/main/member"),
    )
    .map(drop)
}
