//! Mounts in a member's data directory, and a data directory that is a disk of its own.

pub(crate) mod data_volumes;
mod default_places;
mod nested_disks;

use anyhow::{Context, Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{eventually, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const ETCD_VERSION: &str = TESTED_ETCD_VERSION;

#[test]
fn what_is_mounted_in_a_data_directory_outlives_its_member() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("mounts")).only_hosts(&["a1", "a2"]).start()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    // A disk of its own, as mkfs makes it.
    let disk = "mkdir -p /var/lib/etcd/main; mount -t tmpfs -o mode=755 tmpfs /var/lib/etcd/main; mkdir /var/lib/etcd/main/lost+found";
    lab.exec("a2", disk)?.ok()?;
    let both = Configuration::new(&lab, &["a1", "a2"], ETCD_VERSION)?;
    let deleting = both.clone().with_member("on_destroy", hcl_string("delete_data"));
    terraform.write_config_and_init(&deleting.render())?;
    terraform.apply()?;
    lab.exec(
        "a2",
        "mkdir -p /srv/volume '/var/lib/etcd/main/back ups'; echo precious >/srv/volume/file; mount --bind /srv/volume '/var/lib/etcd/main/back ups'",
    )?
    .ok()?;

    // Seen before it leaves.
    terraform.write_file("main.tf", &deleting.clone().members_on(&["a1"]).render())?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(lab.read_file("a2", "/srv/volume/file")? == "precious", "the volume's file is gone");
    let flat = output.split_whitespace().collect::<Vec<_>>().join(" ");
    for word in ["Nothing was deleted", "This step changed nothing", "/var/lib/etcd/main/back ups"] {
        ensure!(flat.contains(word), "{word}: {output}");
    }
    ensure!(run_etcdctl(&lab, "a1", "member list")?.lines().count() == 2, "it has left");
    ensure!(lab.exec("a2", "systemctl is-active etcd-main")?.success(), "it was stopped");

    lab.exec("a2", "umount '/var/lib/etcd/main/back ups'")?.ok()?;
    terraform.apply()?;
    let left = lab.exec("a2", "mountpoint -q /var/lib/etcd/main && ls -A /var/lib/etcd/main")?.ok()?;
    ensure!(left == "lost+found", "{left}");
    ensure!(lab.read_file("a2", "/srv/volume/file")? == "precious", "the volume's file is gone");

    // Kept aside on a disk of its own it stays on that disk, and another member can use that.
    terraform.write_file("main.tf", &both.render())?;
    terraform.apply()?;
    terraform.write_file("main.tf", &both.clone().members_on(&["a1"]).render())?;
    terraform.apply()?;
    let kept = lab.exec("a2", "ls -d /var/lib/etcd/main/member.removed-*/wal && ! id etcd-main")?;
    ensure!(kept.success(), "{}{}", kept.stdout, kept.stderr);
    terraform.write_file("main.tf", &both.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;

    // The same if the member was removed by hand.
    let members = run_etcdctl(&lab, "a1", "member list")?;
    let line = members.lines().find(|line| line.contains(", a2,")).context(members.clone())?;
    let id = line.split(',').next().unwrap_or_default();
    // etcd removes no member of two before they have been connected for some seconds.
    eventually("it is removed", || Ok(run_etcdctl(&lab, "a1", &format!("member remove {id}")).is_ok()))?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;

    // An empty cluster in its place says where the data is.
    terraform.destroy()?;
    let output = terraform.apply()?;
    let flat = output.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(flat.contains("Code: founded-empty") && flat.contains("/var/lib/etcd/main/member.removed-"), "{output}");
    terraform.destroy().map(drop)
}
