//! A disk inside a member's data, a missing disk for its snapshots, and a disk that hangs.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::disasters::lost_quorum::recovery;
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{eventually, member_list, on, one_cluster};
use crate::harness::terraform::Terraform;
use crate::prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const WAL: &str = "/var/lib/etcd/main/member/wal";

fn give_the_log_a_disk(lab: &Lab, host: &str) -> Result<()> {
    let script = format!(
        "set -e; systemctl stop etcd-main; rm -rf /srv/wal; mkdir -p /srv; mv {WAL} /srv/wal; mkdir {WAL}; mount --bind /srv/wal {WAL}
        systemctl start --no-block etcd-main"
    );
    on(lab, host, &script).map(drop)
}

/// Runs the command of a refusal as it says.
fn follow(lab: &Lab, host: &str, refusal: &str) -> Result<()> {
    let command = refusal.find("cp -a").zip(refusal.find(" Remove the mount"));
    let command = command
        .and_then(|(from, to)| refusal.get(from..to))
        .context("no command")?;
    on(
        lab,
        host,
        &format!("systemctl stop etcd-main && {command} && systemctl start --no-block etcd-main"),
    )
    .map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn data_with_a_disk_inside_is_never_renamed() -> Result<()> {
    let lab = Builder::standard(&prefix("wal-disk")).only(&HOSTS).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&Configuration::new(&lab, &HOSTS, CHOSEN)?.render())?;
    terraform.apply()?;
    let is_whole = || eventually("the cluster is whole", || Ok(one_cluster(&lab, &HOSTS).is_ok()));
    give_the_log_a_disk(&lab, "a1")?;
    is_whole()?;
    let (members, replace) = (member_list(&lab, "b1")?, ["-replace=etcd_member.this[\"a1\"]"]);
    let refusal = terraform
        .coded("apply", &replace)?
        .refused("server-has-mounts", &[WAL])?;
    ensure!(member_list(&lab, "b1")? == members, "the member has left");
    follow(&lab, "a1", &refusal.text())?;
    is_whole()?;
    terraform.coded("apply", &replace)?.ok()?;

    // A member that has lost its log keeps its place in the list.
    give_the_log_a_disk(&lab, "b1")?;
    on(&lab, "b1", "systemctl stop etcd-main; rm /srv/wal/*")?;
    let refusal = terraform.coded("apply", &[])?.refused("member-disk-in-data", &[WAL])?;
    ensure!(member_list(&lab, "a1")?.len() == 3, "the member was removed");
    follow(&lab, "b1", &refusal.text())?;
    terraform.apply()?;

    give_the_log_a_disk(&lab, "a1")?;
    is_whole()?;
    lab.power_off_together(&["b1", "c1"])?;
    let alone = Configuration::new(&lab, &["a1"], CHOSEN)?.cluster("recovery", recovery("a1", &["b1", "c1"]));
    terraform.write("main.tf", &alone.render())?;
    let refusal = terraform
        .coded("apply", &[])?
        .refused("recovery-disk-in-data", &[WAL])?;
    follow(&lab, "a1", &refusal.text())?;
    terraform.apply()?;

    give_the_log_a_disk(&lab, "a1")?;
    terraform.destroy()?;
    on(
        &lab,
        "a1",
        &format!("mountpoint {WAL} && ls {WAL}/*.wal && ! id etcd-main"),
    )
    .map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn nothing_is_created_below_the_missing_disk_of_the_snapshots() -> Result<()> {
    let lab = Builder::standard(&prefix("no-drive")).only(&["a1"]).up()?;
    on(
        &lab,
        "a1",
        "mkdir -p /srv/backup; echo 'tmpfs /srv/backup tmpfs noauto,mode=755 0 0' >>/etc/fstab",
    )?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let snapshots = "{ schedule = \"yearly\", directory = \"/srv/backup/etcd\" }";
    terraform.configure(
        &Configuration::new(&lab, &["a1"], CHOSEN)?
            .member("snapshots", snapshots)
            .render(),
    )?;
    let warned = |command, arguments: &[&str]| {
        terraform
            .coded(command, arguments)?
            .warned("snapshot-disk-not-mounted", &["mount /srv/backup"])
    };
    warned("apply", &[])?;
    warned("plan", &["-detailed-exitcode"])?;
    on(&lab, "a1", "systemctl stop etcd-main")?;
    warned("apply", &[])?;
    on(
        &lab,
        "a1",
        "etcdctl-main endpoint health && test ! -e /srv/backup/etcd && mount /srv/backup",
    )?;
    terraform.apply()?;
    on(
        &lab,
        "a1",
        "systemctl start etcd-snapshot@main && ls /srv/backup/etcd/*.db",
    )?;
    terraform.nothing_to_do()
}

/// Blocks all writes to the member's own disk on c1, until it is dropped.
struct Frozen<'a>(&'a Lab);

impl<'a> Frozen<'a> {
    fn new(lab: &'a Lab) -> Result<Self> {
        // The timer thaws the disk if the test is killed.
        let script = "findmnt -no SOURCE /var/lib/etcd | grep /dev/loop && systemd-run --on-active=400 fsfreeze -u /var/lib/etcd &&
            fsfreeze -f /var/lib/etcd";
        on(lab, "c1", script).map(|_| Self(lab))
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        on(self.0, "c1", "fsfreeze -u /var/lib/etcd").ok();
    }
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_removal_of_a_server_whose_disk_hangs_keeps_its_timeout() -> Result<()> {
    let lab = Builder::standard(&prefix("hangs")).only(&HOSTS).up()?;
    lab.slow_disk("c1", "/var/lib/etcd", 10_000)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let of = |hosts: &[&str]| -> Result<String> {
        Ok(Configuration::new(&lab, hosts, CHOSEN)?
            .member("timeouts", "{ delete = \"20s\" }")
            .render())
    };
    terraform.configure(&of(&HOSTS)?)?;
    terraform.apply()?;
    let frozen = Frozen::new(&lab)?;
    terraform.write("main.tf", &of(&["a1", "b1"])?)?;
    terraform
        .coded("apply", &[])?
        .refused("delete-timed-out", &["(20s)", "power it off"])?;
    drop(frozen);
    lab.power_off("c1")?;
    terraform.apply()?;
    ensure!(member_list(&lab, "a1")?.len() == 2);
    terraform.nothing_to_do()
}
