//! Snapshots and recoveries where space is short.

use anyhow::{Result, ensure};
use etcd_lab::{FileSystem, Lab, LabSpec};

use super::lost_quorum::recovery_hcl;
use super::rollback::rollback_hcl;
use super::snapshots::snapshot_hcl;
use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{member_start_times, run_etcdctl, run_on};
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, generate_age_key};
use crate::lab_prefix;

fn leave_free(lab: &Lab, mebibytes: u32) -> Result<()> {
    let size = format!("$(($(stat -f -c '%a * %S' /var/lib) - {mebibytes} * 1048576))");
    run_on(lab, "a1", &format!("rm -f /var/lib/filler; sync -f /var/lib; fallocate -l {size} /var/lib/filler"))
        .map(drop)
}

fn add_two_megabytes(lab: &Lab) -> Result<()> {
    run_on(lab, "a1", "for n in $(seq 20); do head -c 100000 /dev/urandom | etcdctl-main put /large/$n; done").map(drop)
}

#[test]
fn scheduled_snapshots_make_room_and_a_plan_warns_if_they_stop() -> Result<()> {
    let lab =
        LabSpec::standard(&lab_prefix("room-timer")).only_hosts(&["a1"]).with_disk("a1", FileSystem::Ext4).start()?;
    let configuration =
        Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_member("snapshots", r#"{ schedule = "2099-01-01" }"#);
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &["a1"], &configuration)?.terraform;
    let plan = || terraform.run_with_codes("plan", &["-detailed-exitcode"]);
    let take = "systemctl start etcd-snapshot@main";
    add_two_megabytes(&lab)?;
    let names = || {
        Ok::<_, anyhow::Error>(
            run_on(&lab, "a1", "ls /var/lib/etcd-snapshots/main")?.lines().map(str::to_owned).collect::<Vec<_>>(),
        )
    };
    leave_free(&lab, 525)?;
    for number in 0..8 {
        run_on(&lab, "a1", &format!("etcdctl-main put round {number}; {take}"))?;
    }
    let kept = names()?;
    ensure!((2..8).contains(&kept.len()), "{kept:?}");
    run_on(&lab, "a1", "journalctl -u etcd-snapshot@main | grep 'deleted .* for room'")?;

    leave_free(&lab, 400)?;
    ensure!(!lab.exec("a1", take)?.success() && names()? == kept);
    leave_free(&lab, 700)?;
    plan()?.expect_warning("scheduled-snapshot-failed", &["have to stay free", take])?;
    run_on(&lab, "a1", take)?;
    let quiet = plan()?.expect_success()?;
    ensure!(!quiet.flat_text().contains("scheduled-snapshot"), "{quiet}");
    Ok(())
}

#[test]
fn a_recovery_stops_no_survivor_whose_copy_would_not_fit() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab =
        LabSpec::standard(&lab_prefix("room-recovery")).only_hosts(&hosts).with_disk("a1", FileSystem::Ext4).start()?;
    let terraform = ClusterFixture::bootstrap(&lab, &hosts)?.terraform;
    run_on(&lab, "a1", "for n in $(seq 12); do head -c 1000000 /dev/zero | etcdctl-main put /large/$n; done")?;
    lab.power_off("b1")?;
    leave_free(&lab, 5)?;
    let started = member_start_times(&lab, &["a1"])?;
    let recovered =
        Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_cluster("recovery", recovery_hcl("a1", &["b1"]));
    terraform.write_file("main.tf", &recovered.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-no-room", &["Free space"])?;
    ensure!(member_start_times(&lab, &["a1"])? == started);
    leave_free(&lab, 40)?;
    terraform.apply().map(drop)
}

#[test]
fn an_encrypted_snapshot_takes_one_copy_and_one_download_in_each_process() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("room-bucket")).only_hosts(&["a1"]).start()?;
    let store = S3Server::start(&lab)?;
    let (identity, recipient) = generate_age_key()?;
    let s3 =
        format!("{{ {}, access_key = \"store-id\", secret_key = {SECRET_ACCESS_KEY:?} }}", store.endpoint_arguments);
    let configuration = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_provider("s3", s3);
    let mut terraform = ClusterFixture::bootstrap_with_config(&lab, &["a1"], &configuration)?.terraform;
    add_two_megabytes(&lab)?;
    run_etcdctl(&lab, "a1", "defrag")?;
    let file = "s3://backups/main.db.age";
    terraform.write_file(
        "main.tf",
        &(configuration.render() + &snapshot_hcl(&format!("path = {file:?}\nage_recipients = [{recipient:?}]"))),
    )?;
    let temporary = tempfile::tempdir()?;
    terraform.set_environment("TMPDIR", &temporary.path().display().to_string());
    terraform
        .run_shell("unshare -m sh -ec 'mount -t tmpfs -o size=3500k tmpfs $TMPDIR; terraform apply -auto-approve'")?
        .ok()?;

    terraform.set_environment("ETCD_AGE_IDENTITY", &identity);
    terraform.write_file(
        "main.tf",
        &configuration.with_cluster("recovery", rollback_hcl(&terraform, file, &[])?).render(),
    )?;
    terraform.apply()?;
    let downloads = store.download_count("main.db.age")?;
    ensure!(downloads == 2, "{downloads} downloads");
    let left = terraform.run_shell("find $TMPDIR -type f -size +1000k")?.ok()?;
    ensure!(left.trim().is_empty(), "{left}");
    Ok(())
}
