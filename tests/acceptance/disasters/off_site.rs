//! Snapshots between the machine that runs Terraform and a bucket.

use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::disasters::bucket::take_and_copy_snapshot;
use crate::harness::configuration::Configuration;
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, leftovers, run_etcdctl, run_on};
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, SESSION_TOKEN, credentials_hcl, generate_age_key};
use crate::harness::terraform::Terraform;
use crate::harness::unpacked_packages;
use crate::lab_prefix;

/// Adds `mebibytes` MiB to the database, through a1.
pub(crate) fn fill_database(lab: &Lab, mebibytes: usize) -> Result<()> {
    run_on(lab, "a1", "head -c 786432 /dev/urandom | base64 -w 0 >/root/value")?;
    (0..mebibytes).try_for_each(|number| run_etcdctl(lab, "a1", &format!("put large/{number} </root/value")).map(drop))
}

fn assert_apply_fails_with(terraform: &Terraform<'_>, arguments: &[&str], words: &str) -> Result<()> {
    let output = terraform.run(&[&["apply", "-auto-approve", "-json"], arguments].concat())?;
    let said = ErrorDiagnostic::parse_all(&output.stdout);
    ensure!(said.len() == 1 && said[0].text.contains(words), "{words}: {said:#?}");
    ensure!(!output.stdout.contains(SESSION_TOKEN), "{said:#?}");
    eprintln!("{}", said[0].text);
    Ok(())
}

fn assert_no_secret_leaked(terraform: &Terraform<'_>, log: &std::path::Path) -> Result<()> {
    for file in [log, &terraform.work_dir().join("terraform.tfstate")] {
        let text = fs::read_to_string(file)?;
        ensure!(
            ![SECRET_ACCESS_KEY, SESSION_TOKEN, "AGE-SECRET-KEY-1"].iter().any(|secret| text.contains(secret)),
            "{file:?}"
        );
    }
    Ok(())
}

#[test]
fn one_command_restores_from_a_bucket_into_other_networks() -> Result<()> {
    const NEW_HOSTS: [&str; 3] = ["b1", "b2", "c1"];
    const RESTORE_OPTION: [&str; 1] = ["-var=restore=true"];
    let lab = LabSpec::standard(&lab_prefix("off-site")).only_hosts(&["a1", "b1", "b2", "c1"]).start()?;
    let store = S3Server::start(&lab)?;
    let ((identity, recipient), (_, second)) = (generate_age_key()?, generate_age_key()?);
    let lost = Terraform::new(&lab, "1.11")?;
    let snapshots = store.snapshots_hcl(&format!(
        "{}, age_recipients = [{second:?}, {recipient:?}]",
        credentials_hcl(SECRET_ACCESS_KEY)
    ));
    lost.write_config_and_init(
        &Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.with_member("snapshots", snapshots).render(),
    )?;
    assert_apply_fails_with(&lost, &[], "Install the package age")?;
    unpacked_packages::install_package(&lab, "a1", "age")?;
    lost.apply()?;
    take_and_copy_snapshot(&lab)?;
    run_etcdctl(&lab, "a1", "put last a-value-in-plain-text")?;
    let newest = take_and_copy_snapshot(&lab)?;
    let copy = fs::read(store.object_path(&format!("etcd/a1/{newest}.age")))?;
    ensure!(!String::from_utf8_lossy(&copy).contains("a-value-in-plain-text"));
    lab.power_off("a1")?;
    drop(lost);

    let mut terraform = Terraform::new(&lab, "1.15")?;
    let log = terraform.log_everything();
    terraform.write_file("restore.tf", include_str!("../../../examples/data-sources/etcd_snapshots/data-source.tf"))?;
    let configuration = Configuration::new(&lab, &NEW_HOSTS, TESTED_ETCD_VERSION)?
        .with_provider("s3", format!("{{ {} }}", store.endpoint_arguments));
    terraform.write_config_and_init(&configuration.with_cluster("restore", "local.restore").render())?;
    terraform.set_environment("AWS_METADATA_ENDPOINT", "http://127.0.0.1:1");
    assert_apply_fails_with(&terraform, &RESTORE_OPTION, "no access key is set")?;
    terraform.set_environment("AWS_ACCESS_KEY_ID", "store-id");
    terraform.set_environment("AWS_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY);
    assert_apply_fails_with(&terraform, &RESTORE_OPTION, "ETCD_AGE_IDENTITY")?;
    terraform.set_environment("ETCD_AGE_IDENTITY", &generate_age_key()?.0);
    assert_apply_fails_with(&terraform, &RESTORE_OPTION, "encrypted for different keys")?;
    terraform.set_environment("ETCD_AGE_IDENTITY", &identity);
    for (fault, words) in
        [("flips", "damaged"), ("denies", "AccessDenied"), ("floods", "too long"), ("hangs", "too slowly")]
    {
        store.set_fault(fault)?;
        assert_apply_fails_with(&terraform, &RESTORE_OPTION, words)?;
    }
    assert_eq!(leftovers(&lab, "b1")?, "");
    store.set_fault("cuts-once")?;
    terraform.run(&["apply", "-auto-approve", RESTORE_OPTION[0]])?.ok()?;
    let cluster = assert_one_cluster(&lab, &NEW_HOSTS)?;
    // Later runs don't need the variable.
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_eq!(assert_one_cluster(&lab, &NEW_HOSTS)?, cluster);
    ensure!(run_etcdctl(&lab, "c1", "get last")?.contains("a-value-in-plain-text"));
    assert_no_secret_leaked(&terraform, &log)
}

#[test]
fn the_resource_and_the_action_write_to_a_bucket() -> Result<()> {
    const SECOND_ROUND_OPTION: [&str; 1] = ["-var=round=2"];
    let lab = LabSpec::standard(&lab_prefix("to-bucket")).only_hosts(&["a1"]).start()?;
    let store = S3Server::start(&lab)?;
    let (identity, recipient) = generate_age_key()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let (log, temporary) = (terraform.log_everything(), tempfile::tempdir()?);
    terraform.set_environment("TMPDIR", &temporary.path().display().to_string());
    terraform.set_environment("AWS_METADATA_ENDPOINT", &format!("http://{}", store.metadata_address));
    let blocks = format!(
        r#"variable "round" {{ default = 1 }}
        resource "etcd_snapshot" "daily" {{
          cluster    = etcd_cluster.main
          depends_on = [etcd_member.this]
          directory  = "s3://backups/daily"
          keep       = 1
          plaintext  = true
          triggers   = {{ round = var.round }}
        }}
        resource "etcd_snapshot" "one" {{
          cluster        = etcd_cluster.main
          depends_on     = [etcd_member.this]
          path           = "s3://backups/one.db.age"
          age_recipients = ["{recipient}"]
          on_destroy     = "delete"
          lifecycle {{ create_before_destroy = true }}
        }}
        action "etcd_snapshot" "now" {{
          config {{
            cluster   = etcd_cluster.main
            directory = "s3://backups/"
            keep      = 1
            plaintext = true
          }}
        }}
        action "etcd_snapshot" "beside" {{
          config {{
            cluster   = etcd_cluster.main
            directory = "s3://backups/daily"
            keep      = 1
            plaintext = true
          }}
        }}
        "#
    );
    let configuration = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?
        .with_provider("s3", format!("{{ {} }}", store.endpoint_arguments));
    terraform.write_config_and_init(&(configuration.render() + &blocks))?;
    store.set_fault("wants-token")?;
    terraform.apply()?;
    terraform.run(&["apply", "-auto-approve", "-replace=etcd_snapshot.one"])?.ok()?;
    terraform.assert_empty_plan()?;

    // The program age reads it.
    terraform.write_file("age.key", &identity)?;
    let (age, one) = (unpacked_packages::package_dir("age")?.join("usr/bin/age"), store.object_path("one.db.age"));
    let sum = terraform.run_shell(&format!("{} -d -i age.key {} | sha256sum", age.display(), one.display()))?.ok()?;
    assert_eq!(terraform.attributes("etcd_snapshot.one")?["sha256"], sum[..64]);
    fs::remove_file(&one)?;
    terraform.apply()?;
    ensure!(one.exists(), "a deleted object is taken again");

    // The action deletes old snapshots in its own directory only.
    let cluster = terraform.attributes("etcd_cluster.main")?;
    let old = &format!("main-20200101T000000Z-r1-{}.db", cluster["snapshot_series"].as_str().context("no series")?);
    fs::write(store.object_path(old), "old")?;
    fs::write(store.object_path("daily").join(old), "old")?;
    terraform.run(&["apply", "-auto-approve", "-invoke=action.etcd_snapshot.now"])?.ok()?;
    let before = store.snapshot_names("daily");
    ensure!(store.snapshot_names("").len() == 2 && !store.object_path(old).exists() && before.len() == 2);
    // It spares the last snapshot of a resource.
    terraform.run(&["apply", "-auto-approve", "-invoke=action.etcd_snapshot.beside"])?.ok()?;
    assert_eq!(store.snapshot_names("daily")[0], before[1]);
    let before = store.snapshot_names("daily");

    store.set_fault("swallows")?;
    assert_apply_fails_with(&terraform, &SECOND_ROUND_OPTION, "did not store all of it")?;
    // From here on, an upload has two parts.
    fill_database(&lab, 9)?;
    for (fault, words) in [
        ("denies", "403 Forbidden: AccessDenied"),
        ("full", "QuotaExceeded"),
        ("flips", "XAmzContentSHA256Mismatch"),
        ("cuts", "the request to"),
        ("swallows", "can't be written"),
    ] {
        store.set_fault(fault)?;
        assert_apply_fails_with(&terraform, &SECOND_ROUND_OPTION, words)?;
        assert_eq!(store.snapshot_names("daily"), before, "{fault}");
    }
    store.set_fault("denies")?;
    ensure!(terraform.apply()?.contains("The snapshot was not checked"));
    store.set_fault("stalls-once")?;
    terraform.set_environment("AWS_CHECKSUM_ALGORITHM", "sha256");
    terraform.run(&["apply", "-auto-approve", SECOND_ROUND_OPTION[0]])?.ok()?;
    let daily = terraform.attributes("etcd_snapshot.daily")?;
    let name = daily["file"].as_str().and_then(|file| file.strip_prefix("s3://backups/daily/"));
    assert_eq!(store.snapshot_names("daily"), [name.context("another folder")?]);
    assert_no_secret_leaked(&terraform, &log)?;
    terraform.destroy()?;
    ensure!(!one.exists() && !store.object_path("one.db.age.series").exists());

    terraform.write_file(
        "main.tf",
        &configuration.with_cluster("restore", format!("{{ snapshot_file = {} }}", daily["file"])).render(),
    )?;
    store.set_fault("flips")?;
    assert_apply_fails_with(&terraform, &[], "its checksum is")?;
    store.set_fault("")?;
    terraform.apply()?;
    assert_eq!(terraform.attributes("etcd_cluster.main")?["restored"]["sha256"], daily["sha256"]);
    ensure!(run_etcdctl(&lab, "a1", "get --keys-only large/8")?.contains("large/8"));
    terraform.run_shell("! ls \"$TMPDIR\" | grep etcd-snapshot")?.ok().map(drop)
}
