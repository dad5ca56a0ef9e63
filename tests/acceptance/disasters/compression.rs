//! Compressed copies in a bucket.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use etcd_lab::{FileSystem, LabSpec};

use super::bucket::take_and_copy_snapshot;
use super::rollback::rollback_hcl;
use super::thin_line::{compressible_value, limit_uplink};
use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{member_start_times, move_leader_to, run_etcdctl, run_on};
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, credentials_hcl, generate_age_key};
use crate::harness::terraform::Terraform;
use crate::harness::unpacked_packages::{install_package, package_dir};
use crate::lab_prefix;

#[test]
fn a_cluster_is_restored_from_a_compressed_and_encrypted_copy() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("compressed")).only_hosts(&["a1"]).start()?;
    install_package(&lab, "a1", "age")?;
    let store = S3Server::start(&lab)?;
    let (identity, recipient) = generate_age_key()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    terraform.set_environment("ETCD_AGE_IDENTITY", &identity);
    let settings =
        format!("{{ {}, access_key = \"store-id\", secret_key = {SECRET_ACCESS_KEY:?} }}", store.endpoint_arguments);
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.with_provider("s3", settings);
    let copying = |compress: bool| {
        let s3 =
            format!("{}, age_recipients = [{recipient:?}], compress = {compress}", credentials_hcl(SECRET_ACCESS_KEY));
        base.clone().with_member("snapshots", store.snapshots_hcl(&s3)).render()
    };
    terraform.converge(&copying(false))?;
    take_and_copy_snapshot(&lab)?;
    let since = member_start_times(&lab, &["a1"])?;
    terraform.write_file("main.tf", &copying(true))?;
    run_on(&lab, "a1", "mv /usr/bin/gzip /srv")?;
    terraform.assert_apply_fails_with(&["Install the package gzip"])?;
    run_on(&lab, "a1", "mv /srv/gzip /usr/bin")?;
    terraform.converge(&copying(true))?;
    ensure!(member_start_times(&lab, &["a1"])? == since);
    run_etcdctl(&lab, "a1", "put last compressed")?;
    let newest = take_and_copy_snapshot(&lab)?;
    let sha256 = run_on(&lab, "a1", &format!("sha256sum /var/lib/etcd-snapshots/main/{newest}"))?;
    terraform.destroy()?;

    terraform.write_file("restore.tf", include_str!("../../../examples/data-sources/etcd_snapshots/data-source.tf"))?;
    terraform.write_file("main.tf", &base.clone().with_cluster("restore", "local.restore").render())?;
    terraform.run_with_codes("apply", &["-var=restore=true"])?.expect_success()?;
    ensure!(terraform.attributes("etcd_cluster.main")?["restored"]["sha256"] == sha256[..64]);
    ensure!(run_etcdctl(&lab, "a1", "get last")?.contains("compressed"));

    // The guide's command, and then a gzip file of two members under another name.
    let copy = store.object_path(&format!("etcd/a1/{newest}.gz.age")).display().to_string();
    let unpack = PageSection::of_page("docs/guides/backups.md", "Back up to S3")?.last_block("shell")?;
    terraform.write_file("etcd-snapshots.key", &identity)?;
    let script = format!(
        "PATH=$PATH:{}/usr/bin\n{}(head -c 5000 snapshot.db | gzip; tail -c +5001 snapshot.db | gzip) >cron; head -c -9 cron >cut",
        package_dir("age")?.display(),
        unpack.replace("main-20260131T235959Z-r4711-3fa9c2d1.db.gz.age", &copy)
    );
    terraform.run_shell(&script)?.ok()?;
    run_etcdctl(&lab, "a1", "del last")?;
    let rollback =
        |file| anyhow::Ok(base.clone().with_cluster("recovery", rollback_hcl(&terraform, file, &[])?).render());
    terraform.write_file("main.tf", &rollback("cut")?)?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("change-snapshot-unusable", &["truncated"])?;
    terraform.converge(&rollback("cron")?)?;
    ensure!(run_etcdctl(&lab, "a1", "get last")?.contains("compressed"));
    Ok(())
}

#[test]
#[ignore = "a measurement: tests/slow thin-line"]
fn how_long_a_copy_takes_on_a_thin_line() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab =
        LabSpec::standard(&lab_prefix("thin-copy")).only_hosts(&hosts).with_disk_on_all(FileSystem::Ext4).start()?;
    hosts.iter().try_for_each(|host| install_package(&lab, host, "age"))?;
    let store = S3Server::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?;
    terraform.converge(&base.render())?;
    lab.write_file("a1", "/root/value", compressible_value().as_bytes())?;
    run_on(
        &lab,
        "a1",
        "for n in $(seq 50); do etcdctl-main put /large/$n </root/value; done; etcdctl-main defrag --command-timeout=1m",
    )?;
    limit_uplink(&lab, "10mbit")?;
    let recipient = generate_age_key()?.1;
    let term = || run_etcdctl(&lab, "a1", "endpoint status -w fields | grep RaftTerm");
    for compress in [false, true] {
        let s3 =
            format!("{}, age_recipients = [{recipient:?}], compress = {compress}", credentials_hcl(SECRET_ACCESS_KEY));
        run_on(&lab, "a1", "rm -f /var/lib/etcd-snapshots/main/*.db")?;
        terraform.converge(&base.clone().with_member("snapshots", store.snapshots_hcl(&s3)).render())?;
        move_leader_to(&lab, &hosts, "a1")?;
        let (term_before, began) = (term()?, Instant::now());
        take_and_copy_snapshot(&lab)?;
        let elapsed = began.elapsed();
        let name = store.snapshot_names("etcd/a1").pop().context("no copy")?;
        let size = fs::metadata(store.object_path("etcd/a1").join(&name))?.len();
        eprintln!("{name}: {size} bytes in {elapsed:.1?}, with an election: {}", term()? != term_before);
    }
    Ok(())
}
