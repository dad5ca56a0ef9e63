//! A cluster that follows another one: from a snapshot that does not fit, or empty beside the other's snapshots.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{ctl, eventually, on};
use crate::harness::store::{KEY, Store, with_key};
use crate::harness::terraform::Terraform;
use crate::prefix;

fn quota(bytes: u32) -> String {
    format!("{{ quota-backend-bytes = {bytes} }}")
}

/// Writes `count` values of 1 MB, as far as the cluster takes them.
fn fill(lab: &Lab, count: u32) -> Result<()> {
    on(lab, "a1", "head -c 1000000 /dev/zero | tr '\\0' x >/root/value")?;
    for number in 0..count {
        ctl(lab, "a1", &format!("put /large/{number} </root/value")).ok();
    }
    Ok(())
}

fn snapshot(terraform: &Terraform<'_>, name: &str) -> Result<()> {
    let block = format!(
        "resource \"etcd_snapshot\" \"it\" {{\ncluster = etcd_cluster.main\npath = \"taken.db\"\ntriggers = {{ of = {name:?} }}\n}}\n"
    );
    terraform.write("snapshot.tf", &block)?;
    terraform.coded("apply", &["-target=etcd_snapshot.it"])?.ok()?;
    std::fs::copy(terraform.work().join("taken.db"), terraform.work().join(name))?;
    terraform.write("snapshot.tf", "")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_quota_or_a_snapshot_that_does_not_fit_is_refused_and_no_alarm_is_silent() -> Result<()> {
    let lab = Builder::standard(&prefix("fitting")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let one = |version: &str, bytes: u32| {
        Ok::<_, anyhow::Error>(Configuration::new(&lab, &["a1"], version)?.member("config", quota(bytes)))
    };
    terraform.configure(&one("3.7.3", 12_000_000)?.render())?;
    terraform.apply()?;
    fill(&lab, 20)?;
    ensure!(ctl(&lab, "a1", "alarm list")?.contains("NOSPACE"));
    terraform.write("main.tf", &one("3.7.3", 8_000_000)?.render())?;
    terraform
        .coded("plan", &[])?
        .refused("quota-below-size", &["quota-backend-bytes"])?;
    terraform.write("main.tf", &one("3.7.3", 12_000_000)?.render())?;
    snapshot(&terraform, "full.db")?;
    terraform.destroy()?;

    let restoring = |version: &str, bytes: u32, file: &str| {
        let cluster = one(version, bytes)?.cluster("restore", format!("{{ snapshot_file = {} }}", quoted(file)));
        terraform.write("main.tf", &cluster.render())
    };
    restoring("3.7.3", 8_000_000, "full.db")?;
    terraform
        .coded("plan", &[])?
        .refused("quota-below-size", &["restore"])?;
    restoring("3.5.30", 90_000_000, "full.db")?;
    terraform
        .coded("plan", &[])?
        .refused("version-older-than-snapshot", &["3.7"])?;
    // Its servers get the snapshot, and no member starts.
    terraform.coded("apply", &["-target=etcd_cluster.main"])?.ok()?;
    terraform
        .coded("apply", &[])?
        .refused("version-older-than-snapshot", &["restore"])?;
    std::fs::copy(terraform.work().join("full.db"), terraform.work().join("other.db"))?;
    restoring("3.5.30", 90_000_000, "missing.db")?;
    terraform.coded("plan", &["-destroy"])?.ok()?;
    restoring("3.7.3", 90_000_000, "other.db")?;
    terraform.apply()?;
    ensure!(ctl(&lab, "a1", "alarm list")?.trim().is_empty());
    ctl(&lab, "a1", "put /after 1").map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_cluster_bootstrapped_empty_keeps_the_snapshots_of_its_predecessor() -> Result<()> {
    let lab = Builder::standard(&prefix("successor")).only(&["a1"]).up()?;
    let (terraform, store) = (Terraform::new(&lab, "1.15")?, Store::start(&lab)?);
    let provider = format!(
        "{{ {}, access_key = \"store-id\", secret_key = {KEY:?} }}",
        store.arguments
    );
    let cluster = Configuration::new(&lab, &["a1"], CHOSEN)?
        .provider("s3", provider)
        .member("snapshots", store.snapshots(&format!("keep = 1, {}", with_key(KEY))));
    let take = || {
        let before = store.names("etcd/a1");
        on(&lab, "a1", "sleep 1; systemctl start etcd-snapshot@main")?;
        eventually("it is copied", || {
            Ok(store.names("etcd/a1") != before
                && on(&lab, "a1", "systemctl is-active etcd-snapshot-copy@main || true")?.trim() == "inactive")
        })
    };
    terraform.configure(&cluster.render())?;
    terraform.apply()?;
    // More than one part of a download.
    fill(&lab, 9)?;
    take()?;
    let real = store.names("etcd/a1").pop().context("no snapshot")?;
    terraform.destroy()?;

    // More than one page of a listing.
    for minute in 0..1100 {
        std::fs::write(
            store.file(&format!(
                "etcd/a1/main-20200101T{:02}{:02}00Z-r1.db",
                minute / 60,
                minute % 60
            )),
            "",
        )?;
    }
    terraform
        .coded("apply", &[])?
        .warned("founded-beside-snapshots", &["restore"])?;
    take()?;
    take()?;
    ensure!(store.names("etcd/a1").len() == 1102 && store.names("etcd/a1").contains(&real));
    let journal = on(&lab, "a1", "journalctl -u etcd-snapshot-copy@main")?;
    ensure!(journal.contains("1101 snapshots"), "{journal}");
    terraform.destroy()?;
    for name in store
        .names("etcd/a1")
        .iter()
        .filter(|name| name.starts_with("main-2020"))
    {
        std::fs::remove_file(store.file(&format!("etcd/a1/{name}")))?;
    }

    terraform.write(
        "newest.tf",
        "data \"etcd_snapshots\" \"all\" {\ndirectory = \"s3://backups/etcd\"\ncluster_name = \"main\"\n}\n",
    )?;
    let restored = cluster.cluster(
        "restore",
        format!("{{ snapshot_file = \"s3://backups/etcd/a1/{real}\" }}"),
    );
    terraform.write("main.tf", &restored.render())?;
    store.fault("ranges-with-200")?;
    terraform
        .coded("plan", &[])?
        .warned("snapshot-revision-dropped", &[&real])?;
    store.fault("knows-no-ranges")?;
    terraform.apply()?;
    store.fault("")?;
    ensure!(ctl(&lab, "a1", "get /large/8 --keys-only")?.contains("/large/8"));
    take()?;
    ensure!(store.names("etcd/a1").len() == 1, "{:?}", store.names("etcd/a1"));
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn new_cas_shut_out_the_quorum_that_a_recovery_left_behind() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = Builder::standard(&prefix("old-quorum")).only(&hosts).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&Configuration::new(&lab, &hosts, CHOSEN)?.render())?;
    terraform.apply()?;
    lab.power_off_together(&hosts[1..])?;
    let accepted = "main goes on from a1, and what only b1, c1 had is lost";
    let recovery = format!("{{ survivor = \"a1\", lost = [\"b1\", \"c1\"], accept_data_loss = {accepted:?} }}");
    let alone = Configuration::new(&lab, &["a1"], CHOSEN)?.cluster("recovery", recovery);
    terraform.write("main.tf", &alone.render())?;
    terraform
        .coded("apply", &[])?
        .warned("recovery-leaves-quorum", &["tls.ca_rotation"])?;
    lab.power_on_together(&hosts[1..])?;
    let old = lab.public_address("b1")?.context("no address")?;
    let put = format!(
        "cd /etc/etcd/main/pki; /opt/etcd/3.6.16/etcdctl --endpoints https://{old}:2379 --insecure-skip-tls-verify --cert operator.crt --key operator.key put /stray 1"
    );
    eventually("the old quorum takes a write", || on(&lab, "a1", &put).map(|_| true))?;

    terraform.write(
        "main.tf",
        &alone
            .cluster("tls", "{ ca_rotation = \"after the recovery\" }")
            .render(),
    )?;
    for _ in 0..3 {
        terraform.apply()?;
    }
    ctl(&lab, "b1", "put /still 1")?;
    ensure!(
        on(&lab, "a1", &put).is_err(),
        "the old members still take a client's certificate"
    );
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_advice_on_changing_a_members_data_directory_works() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = Builder::standard(&prefix("other-directory")).only(&hosts).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = Configuration::new(&lab, &hosts, CHOSEN)?;
    terraform.configure(&three.render())?;
    terraform.apply()?;
    terraform.write(
        "main.tf",
        &three
            .member("data_dir", "each.key == \"b1\" ? \"/srv/etcd\" : null")
            .render(),
    )?;
    terraform
        .coded("plan", &[])?
        .refused("member-data-dir-changed", &["terraform taint"])?;
    terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    terraform.apply()?;
    on(&lab, "b1", "test -d /srv/etcd/member/wal").map(drop)
}
