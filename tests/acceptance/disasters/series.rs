//! Clusters of one name whose snapshots are in one place.

use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::bucket::take_and_copy_snapshot;
use super::rollback::save_snapshot;
use super::snapshots::snapshot_hcl;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{eventually, run_etcdctl, run_on};
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, credentials_hcl};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::takeover::adoption::{import_by_id, servers_for_import};

pub(crate) const SNAPSHOTS_EXAMPLE: &str = include_str!("../../../examples/data-sources/etcd_snapshots/data-source.tf");

/// The file that [`SNAPSHOTS_EXAMPLE`] would restore.
pub(crate) fn newest_by_the_guide(terraform: &Terraform<'_>, arguments: &[&str]) -> Result<String> {
    terraform.write_file("newest.tf", "output \"newest\" { value = local.restore }")?;
    let plan = terraform.run(&[&["plan", "-no-color", "-var=restore=true"], arguments].concat())?.ok()?;
    terraform.write_file("newest.tf", "")?;
    let file = plan.split('"').find(|part| part.starts_with("s3://backups/etcd/"));
    Ok(file.with_context(|| plan.clone())?.to_owned())
}

fn series(terraform: &Terraform<'_>) -> Result<String> {
    Ok(terraform.attributes("etcd_cluster.main")?["snapshot_series"].as_str().context("no series")?.to_owned())
}

fn copying(lab: &Lab, store: &S3Server, hosts: &[&str], keep: u32) -> Result<Configuration> {
    let s3 = format!("{}, keep = {keep}", credentials_hcl(SECRET_ACCESS_KEY));
    let configuration = Configuration::new(lab, hosts, TESTED_ETCD_VERSION)?;
    Ok(configuration.with_provider("s3", store.provider_hcl()).with_member("snapshots", store.snapshots_hcl(&s3)))
}

#[test]
fn two_clusters_take_turns_in_one_folder() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("two-series")).only_hosts(&["a1", "b1"]).start()?;
    let store = S3Server::start(&lab)?;
    let (production, staging) = (Terraform::new(&lab, "1.15")?, Terraform::new(&lab, "1.15")?);
    let text = copying(&lab, &store, &["a1"], 2)?.render();
    production.converge(&text)?;
    take_and_copy_snapshot(&lab)?;

    // Staging's server is named a1 too.
    let address = |address: std::net::Ipv4Addr| hcl_string(&address.to_string());
    let restored = copying(&lab, &store, &["a1"], 2)?
        .with_server("a1", "private_address", address(lab.private_address("b1")?))
        .with_server("a1", "public_address", address(lab.public_address("b1")?.context("no address")?))
        .with_cluster("restore", "local.restore");
    staging.write_file("restore.tf", SNAPSHOTS_EXAMPLE)?;
    staging.write_config_and_init(&restored.render())?;
    staging.run(&["apply", "-auto-approve", "-var=restore=true", "-target=etcd_member.this"])?.ok()?;

    let mut newest = String::new();
    for round in 0..3 {
        newest = take_and_copy_snapshot(&lab)?;
        run_on(&lab, "b1", &format!("etcdctl-main put staging {round}; sleep 1; systemctl start etcd-snapshot@main"))?;
        eventually(
            "staging's copy ends",
            || Ok(!run_on(&lab, "b1", "systemctl list-jobs")?.contains("etcd-snapshot")),
        )?;
    }
    let (own, other) = (series(&production)?, series(&staging)?);
    let names = store.snapshot_names("etcd/a1");
    let count = |series: &str| names.iter().filter(|name| name.ends_with(&format!("-{series}.db"))).count();
    ensure!((names.len(), count(&own), count(&other)) == (4, 2, 2), "{names:?}");

    production.write_file("restore.tf", SNAPSHOTS_EXAMPLE)?;
    let refused = production.run_with_codes("plan", &["-var=restore=true"])?;
    let said = refused.flat_text();
    ensure!(
        !refused.output.success() && [&own, &other, "see the warning"].iter().all(|word| said.contains(word)),
        "{refused}"
    );
    ensure!(newest_by_the_guide(&production, &[&format!("-var=series={own}")])?.ends_with(&newest));

    production.delete_state()?;
    let import = format!(
        "locals {{ servers = {} }}\nimport {{\n to = etcd_cluster.main\n {}\n}}\n",
        servers_for_import(&lab, &["a1"])?,
        import_by_id("cluster", "")
    );
    production.write_file("import.tf", &import)?;
    let imported = production.run(&["plan", "-no-color", "-target=etcd_cluster.main"])?.ok()?;
    ensure!(imported.contains(&own), "an import reads the series from the servers: {imported}");
    Ok(())
}

#[test]
fn a_restore_that_is_interrupted_after_its_first_copy_is_finished() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("series-resumed")).only_hosts(&hosts).start()?;
    let store = S3Server::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&copying(&lab, &store, &["a1"], 1)?.render())?;
    run_etcdctl(&lab, "a1", "put real data")?;
    let (real, lost_series) = (take_and_copy_snapshot(&lab)?, series(&terraform)?);
    terraform.destroy()?;

    terraform.write_file("restore.tf", SNAPSHOTS_EXAMPLE)?;
    terraform
        .write_file("main.tf", &copying(&lab, &store, &hosts, 1)?.with_cluster("restore", "local.restore").render())?;
    let first_two = ["-var=restore=true", "-target=etcd_member.this[\"a1\"]", "-target=etcd_member.this[\"b1\"]"];
    terraform.run_with_codes("apply", &first_two)?.expect_success()?;
    take_and_copy_snapshot(&lab)?;
    let own = take_and_copy_snapshot(&lab)?;
    assert_eq!(store.snapshot_names("etcd/a1"), [real, own]);

    let refused = terraform.run_with_codes("apply", &["-var=restore=true"])?;
    ensure!(!refused.output.success() && refused.flat_text().contains(&lost_series), "{refused}");
    terraform
        .run_with_codes("apply", &["-var=restore=true", &format!("-var=series={lost_series}")])?
        .expect_success()?;
    ensure!(run_etcdctl(&lab, "c1", "get real")?.contains("data"));
    Ok(())
}

#[test]
fn an_empty_cluster_keeps_the_backup_at_its_path() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("series-path")).only_hosts(&["a1"]).start()?;
    let store = S3Server::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.with_provider("s3", store.provider_hcl());
    let local = snapshot_hcl("path = \"main.db\"");
    let remote =
        snapshot_hcl("path = \"s3://backups/main.db\"\nplaintext = true").replacen("\"main\"", "\"remote\"", 1);
    terraform.write_config_and_init(&(base.render() + &local + &remote.replace("plaintext = true", "")))?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("bucket-not-encrypted", &["plaintext = true"])?;
    terraform.converge(&(base.render() + &local + &remote))?;

    let directories = [terraform.work_dir(), store.object_path("")];
    let kept = || -> Result<Vec<Vec<u8>>> {
        let files = directories.iter().flat_map(|directory| fs::read_dir(directory).into_iter().flatten().flatten());
        let copies = files.filter(|file| file.file_name().to_string_lossy().starts_with("main.db.before-"));
        copies.map(|file| Ok(fs::read(file.path())?)).collect()
    };
    run_etcdctl(&lab, "a1", "put real data")?;
    terraform
        .run_with_codes("apply", &["-replace=etcd_snapshot.main", "-replace=etcd_snapshot.remote"])?
        .expect_success()?;
    ensure!(kept()?.is_empty(), "a cluster overwrites its own snapshot");
    let real =
        directories.iter().map(|directory| fs::read(directory.join("main.db"))).collect::<Result<Vec<_>, _>>()?;
    terraform.destroy()?;

    store.set_fault("full")?;
    let failed = terraform.run_with_codes("apply", &[])?;
    let said = failed.flat_text();
    ensure!(said.contains("can't be kept") && said.contains("Code: snapshot-file-kept"), "{failed}");
    ensure!(fs::read(store.object_path("main.db"))? == real[1]);
    store.set_fault("")?;
    terraform.run_with_codes("apply", &[])?.expect_warning("snapshot-file-kept", &["s3://backups/main.db.before-"])?;
    ensure!(kept()? == real);
    Ok(())
}

#[test]
fn only_a_restored_cluster_deletes_earlier_series_for_room() -> Result<()> {
    const DIRECTORY: &str = "/var/lib/etcd-snapshots/main";
    const TAKE: &str = "systemctl start etcd-snapshot@main";
    let lab = LabSpec::standard(&lab_prefix("series-room")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?
        .with_member("snapshots", "{ schedule = \"2099-01-01\" }");
    let earlier = [1, 2, 3].map(|day| format!("main-2020010{day}T000000Z-r5-aaaaaaaa.db"));
    // They leave less than the 512 MiB that have to stay free.
    let fill = format!(
        "set -e; mkdir -p {DIRECTORY}; mount -t tmpfs -o size=530m,mode=700 small {DIRECTORY}; cd {DIRECTORY}
        for name in {}; do head -c 10485760 /dev/zero >$name; done",
        earlier.join(" ")
    );
    run_on(&lab, "a1", &fill)?;
    terraform.converge(&base.render())?;
    ensure!(!lab.exec("a1", TAKE)?.success(), "a snapshot was taken");
    let plan = terraform.run_with_codes("plan", &[])?;
    ensure!(plan.flat_text().contains("take 30 MiB"), "{plan}");
    save_snapshot(&lab, &terraform, "good.db")?;
    terraform.write_file("main.tf", &base.clone().with_member("on_destroy", hcl_string("keep_data")).render())?;
    terraform.apply()?;
    terraform.destroy()?;

    terraform.converge(&base.with_cluster("restore", "{ snapshot_file = \"good.db\" }").render())?;
    run_on(&lab, "a1", TAKE)?;
    let left = run_on(&lab, "a1", &format!("ls {DIRECTORY}"))?;
    let left = Vec::from_iter(left.lines());
    ensure!(left.len() == 2 && left[0] == earlier[2] && left[1].contains(&series(&terraform)?), "{left:?}");
    Ok(())
}
