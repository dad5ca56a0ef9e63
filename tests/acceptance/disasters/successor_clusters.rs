//! A cluster that succeeds another one: from a snapshot that does not fit, or empty on servers that have the other's
//! snapshots.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{eventually, run_etcdctl, run_on};
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, credentials_hcl};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

fn quota_config(bytes: u32) -> String {
    format!("{{ quota-backend-bytes = {bytes} }}")
}

/// Writes `count` values of 1 MB, as far as the cluster takes them.
fn fill_database(lab: &Lab, count: u32) -> Result<()> {
    run_on(lab, "a1", "head -c 1000000 /dev/zero | tr '\\0' x >/root/value")?;
    for number in 0..count {
        run_etcdctl(lab, "a1", &format!("put /large/{number} </root/value")).ok();
    }
    Ok(())
}

fn take_snapshot_to(terraform: &Terraform<'_>, name: &str) -> Result<()> {
    let block = format!(
        "resource \"etcd_snapshot\" \"it\" {{\ncluster = etcd_cluster.main\npath = \"taken.db\"\ntriggers = {{ of = {name:?} }}\n}}\n"
    );
    terraform.write_file("snapshot.tf", &block)?;
    terraform.run_with_codes("apply", &["-target=etcd_snapshot.it"])?.expect_success()?;
    std::fs::copy(terraform.work_dir().join("taken.db"), terraform.work_dir().join(name))?;
    terraform.write_file("snapshot.tf", "")
}

#[test]
fn a_quota_or_a_snapshot_that_does_not_fit_is_refused_and_no_alarm_is_silent() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("fitting")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let one = |version: &str, bytes: u32| {
        Ok::<_, anyhow::Error>(Configuration::new(&lab, &["a1"], version)?.with_member("config", quota_config(bytes)))
    };
    terraform.write_config_and_init(&one("3.7.5", 12_000_000)?.render())?;
    terraform.apply()?;
    fill_database(&lab, 20)?;
    ensure!(run_etcdctl(&lab, "a1", "alarm list")?.contains("NOSPACE"));
    terraform.write_file("main.tf", &one("3.7.5", 8_000_000)?.render())?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("quota-below-size", &["quota-backend-bytes"])?;
    terraform.write_file("main.tf", &one("3.7.5", 12_000_000)?.render())?;
    take_snapshot_to(&terraform, "full.db")?;
    terraform.destroy()?;

    let restoring = |version: &str, bytes: u32, file: &str| {
        let cluster =
            one(version, bytes)?.with_cluster("restore", format!("{{ snapshot_file = {} }}", hcl_string(file)));
        terraform.write_file("main.tf", &cluster.render())
    };
    restoring("3.7.5", 8_000_000, "full.db")?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("quota-below-size", &["restore"])?;
    restoring("3.5.30", 90_000_000, "full.db")?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("version-older-than-snapshot", &["3.7"])?;
    // Its servers get the snapshot, and no member starts.
    terraform.run_with_codes("apply", &["-target=etcd_cluster.main"])?.expect_success()?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("version-older-than-snapshot", &["restore"])?;
    std::fs::copy(terraform.work_dir().join("full.db"), terraform.work_dir().join("other.db"))?;
    restoring("3.5.30", 90_000_000, "missing.db")?;
    terraform.run_with_codes("plan", &["-destroy"])?.expect_success()?;
    restoring("3.7.5", 90_000_000, "other.db")?;
    terraform.apply()?;
    ensure!(run_etcdctl(&lab, "a1", "alarm list")?.trim().is_empty());
    run_etcdctl(&lab, "a1", "put /after 1").map(drop)
}

#[test]
fn a_cluster_bootstrapped_empty_keeps_the_snapshots_of_its_predecessor() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("successor")).only_hosts(&["a1"]).start()?;
    let (terraform, store) = (Terraform::new(&lab, "1.15")?, S3Server::start(&lab)?);
    let provider =
        format!("{{ {}, access_key = \"store-id\", secret_key = {SECRET_ACCESS_KEY:?} }}", store.endpoint_arguments);
    let cluster = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?
        .with_provider("s3", provider)
        .with_member("snapshots", store.snapshots_hcl(&format!("keep = 1, {}", credentials_hcl(SECRET_ACCESS_KEY))));
    let take = || {
        let before = store.snapshot_names("etcd/a1");
        run_on(&lab, "a1", "sleep 1; systemctl start etcd-snapshot@main")?;
        eventually("it is copied", || {
            Ok(store.snapshot_names("etcd/a1") != before
                && run_on(&lab, "a1", "systemctl is-active etcd-snapshot-copy@main || true")?.trim() == "inactive")
        })
    };
    terraform.write_config_and_init(&cluster.render())?;
    terraform.apply()?;
    // More than one part of a download.
    fill_database(&lab, 9)?;
    take()?;
    let real = store.snapshot_names("etcd/a1").pop().context("no snapshot")?;
    terraform.destroy()?;

    // More than one page of a listing.
    for minute in 0..1100 {
        std::fs::write(
            store.object_path(&format!("etcd/a1/main-20200101T{:02}{:02}00Z-r1.db", minute / 60, minute % 60)),
            "",
        )?;
    }
    terraform.run_with_codes("apply", &[])?.expect_warning("founded-beside-snapshots", &["restore"])?;
    take()?;
    take()?;
    ensure!(store.snapshot_names("etcd/a1").len() == 1102 && store.snapshot_names("etcd/a1").contains(&real));
    terraform.destroy()?;
    for name in store.snapshot_names("etcd/a1").iter().filter(|name| name.starts_with("main-2020")) {
        std::fs::remove_file(store.object_path(&format!("etcd/a1/{name}")))?;
    }

    terraform.write_file(
        "newest.tf",
        "data \"etcd_snapshots\" \"all\" {\ndirectory = \"s3://backups/etcd\"\ncluster_name = \"main\"\n}\n",
    )?;
    let restored = cluster.with_cluster("restore", format!("{{ snapshot_file = \"s3://backups/etcd/a1/{real}\" }}"));
    terraform.write_file("main.tf", &restored.render())?;
    store.set_fault("ranges-with-200")?;
    terraform.run_with_codes("plan", &[])?.expect_warning("snapshots-of-several-clusters", &["from a1"])?;
    store.set_fault("knows-no-ranges")?;
    terraform.apply()?;
    store.set_fault("")?;
    ensure!(run_etcdctl(&lab, "a1", "get /large/8 --keys-only")?.contains("/large/8"));
    take()?;
    take()?;
    let names = store.snapshot_names("etcd/a1");
    ensure!(names.len() == 3 && names[0] == real, "{names:?}");
    Ok(())
}

#[test]
fn new_cas_shut_out_the_quorum_that_a_recovery_left_behind() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("old-quorum")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?.render())?;
    terraform.apply()?;
    lab.power_off_together(&hosts[1..])?;
    let accepted = "Recover main from a1, and lose the writes that only b1, c1 had";
    let recovery = format!("{{ survivor = \"a1\", lost = [\"b1\", \"c1\"], accept_data_loss = {accepted:?} }}");
    let alone = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.with_cluster("recovery", recovery);
    terraform.write_file("main.tf", &alone.render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning("recovery-leaves-quorum", &["tls.ca_rotation"])?;
    // A firewall keeps the old members from learning that they were replaced.
    lab.close_port("b1", "a1", 2380)?;
    lab.close_port("c1", "a1", 2380)?;
    lab.power_on_together(&hosts[1..])?;
    let old = lab.public_address("b1")?.context("no address")?;
    let put = format!(
        "cd /etc/etcd/main/pki; /opt/etcd/3.6.16/etcdctl --endpoints https://{old}:2379 --insecure-skip-tls-verify --cert operator.crt --key operator.key put /stray 1"
    );
    eventually("the old quorum takes a write", || run_on(&lab, "a1", &put).map(|_| true))?;

    terraform.write_file("main.tf", &alone.with_cluster("tls", "{ ca_rotation = \"after the recovery\" }").render())?;
    for _ in 0..3 {
        terraform.apply_rotation_step()?;
    }
    run_etcdctl(&lab, "b1", "put /still 1")?;
    ensure!(run_on(&lab, "a1", &put).is_err(), "the old members still take a client's certificate");
    Ok(())
}

#[test]
fn the_advice_on_changing_a_members_data_directory_works() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("other-directory")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?;
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;
    terraform
        .write_file("main.tf", &three.with_member("data_dir", "each.key == \"b1\" ? \"/srv/etcd\" : null").render())?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("member-data-dir-changed", &["terraform taint"])?;
    terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    terraform.apply()?;
    run_on(&lab, "b1", "test -d /srv/etcd/member/wal").map(drop)
}
