//! A disk mounted inside a member's data directory, a missing disk for its snapshots, and a disk that hangs.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::disasters::lost_quorum::recovery_hcl;
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, member_list, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const WAL_DIR: &str = "/var/lib/etcd-members/main/member/wal";

fn move_wal_to_own_disk(lab: &Lab, host: &str) -> Result<()> {
    let script = format!(
        "set -e; systemctl stop etcd-main; rm -rf /srv/wal; mkdir -p /srv; mv {WAL_DIR} /srv/wal; mkdir {WAL_DIR}; mount --bind /srv/wal {WAL_DIR}
        systemctl start --no-block etcd-main"
    );
    run_on(lab, host, &script).map(drop)
}

/// Stops the member on `host`, runs the command that `refusal` advises, and starts the member again.
fn run_advised_command(lab: &Lab, host: &str, refusal: &str) -> Result<()> {
    let command = refusal.find("cp -a").zip(refusal.find(" Remove the mount"));
    let command = command.and_then(|(from, to)| refusal.get(from..to)).context("no command")?;
    run_on(lab, host, &format!("systemctl stop etcd-main && {command} && systemctl start --no-block etcd-main"))
        .map(drop)
}

#[test]
fn data_with_a_disk_inside_is_never_renamed() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("wal-disk")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?.render())?;
    terraform.apply()?;
    let is_whole = || eventually("the cluster is whole", || Ok(assert_one_cluster(&lab, &HOSTS).is_ok()));
    move_wal_to_own_disk(&lab, "a1")?;
    is_whole()?;
    let (members, replace) = (member_list(&lab, "b1")?, ["-replace=etcd_member.this[\"a1\"]"]);
    let refusal = terraform.run_with_codes("apply", &replace)?.expect_refusal("server-has-mounts", &[WAL_DIR])?;
    ensure!(member_list(&lab, "b1")? == members, "the member has left");
    run_advised_command(&lab, "a1", &refusal.flat_text())?;
    is_whole()?;
    terraform.run_with_codes("apply", &replace)?.expect_success()?;

    // A member that has lost its log keeps its place in the list.
    move_wal_to_own_disk(&lab, "b1")?;
    run_on(&lab, "b1", "systemctl stop etcd-main; rm /srv/wal/*")?;
    let refusal = terraform.run_with_codes("apply", &[])?.expect_refusal("member-disk-in-data", &[WAL_DIR])?;
    ensure!(member_list(&lab, "a1")?.len() == 3, "the member was removed");
    run_advised_command(&lab, "b1", &refusal.flat_text())?;
    terraform.apply()?;

    move_wal_to_own_disk(&lab, "a1")?;
    is_whole()?;
    lab.power_off_together(&["b1", "c1"])?;
    let alone = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?
        .with_cluster("recovery", recovery_hcl("a1", &["b1", "c1"]));
    terraform.write_file("main.tf", &alone.render())?;
    let refusal = terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-disk-in-data", &[WAL_DIR])?;
    run_advised_command(&lab, "a1", &refusal.flat_text())?;
    terraform.apply()?;

    move_wal_to_own_disk(&lab, "a1")?;
    terraform.destroy()?;
    run_on(&lab, "a1", &format!("mountpoint {WAL_DIR} && ls {WAL_DIR}/*.wal && ! id etcd-main")).map(drop)
}

#[test]
fn nothing_is_created_below_the_missing_disk_of_the_snapshots() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("no-drive")).only_hosts(&["a1"]).start()?;
    run_on(&lab, "a1", "mkdir -p /srv/backup; echo 'tmpfs /srv/backup tmpfs noauto,mode=755 0 0' >>/etc/fstab")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let snapshots = "{ schedule = \"yearly\", directory = \"/srv/backup/etcd\" }";
    terraform.write_config_and_init(
        &Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.with_member("snapshots", snapshots).render(),
    )?;
    let warned = |command, arguments: &[&str]| {
        terraform
            .run_with_codes(command, arguments)?
            .expect_warning("snapshot-disk-not-mounted", &["mount /srv/backup"])
    };
    warned("apply", &[])?;
    warned("plan", &["-detailed-exitcode"])?;
    run_on(&lab, "a1", "systemctl stop etcd-main")?;
    warned("apply", &[])?;
    run_on(&lab, "a1", "etcdctl-main endpoint health && test ! -e /srv/backup/etcd && mount /srv/backup")?;
    terraform.apply()?;
    run_on(&lab, "a1", "systemctl start etcd-snapshot@main && ls /srv/backup/etcd/*.db")?;
    terraform.assert_empty_plan()
}

/// Blocks all writes to the member's data disk on c1 until this guard is dropped.
struct FrozenDisk<'a>(&'a Lab);

impl<'a> FrozenDisk<'a> {
    fn new(lab: &'a Lab) -> Result<Self> {
        // The timer thaws the disk if the test is killed.
        let script = "findmnt -no SOURCE /var/lib/etcd-members | grep /dev/loop && systemd-run --on-active=400 fsfreeze -u /var/lib/etcd-members &&
            fsfreeze -f /var/lib/etcd-members";
        run_on(lab, "c1", script).map(|_| Self(lab))
    }
}

impl Drop for FrozenDisk<'_> {
    fn drop(&mut self) {
        run_on(self.0, "c1", "fsfreeze -u /var/lib/etcd-members").ok();
    }
}

#[test]
fn the_removal_of_a_server_whose_disk_hangs_keeps_its_timeout() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("hangs")).only_hosts(&HOSTS).start()?;
    lab.mount_slow_disk("c1", "/var/lib/etcd-members", 10_000)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let of = |hosts: &[&str]| -> Result<String> {
        Ok(Configuration::new(&lab, hosts, TESTED_ETCD_VERSION)?
            .with_member("timeouts", "{ delete = \"20s\" }")
            .render())
    };
    terraform.write_config_and_init(&of(&HOSTS)?)?;
    terraform.apply()?;
    let frozen = FrozenDisk::new(&lab)?;
    terraform.write_file("main.tf", &of(&["a1", "b1"])?)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("delete-timed-out", &["(20s)", "power it off"])?;
    drop(frozen);
    lab.power_off("c1")?;
    terraform.apply()?;
    ensure!(member_list(&lab, "a1")?.len() == 2);
    terraform.assert_empty_plan()
}
