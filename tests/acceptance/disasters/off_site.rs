//! Snapshots between the machine that runs Terraform and a bucket.

use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::disasters::bucket::take_and_copy;
use crate::harness::configuration::Configuration;
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{ctl, leftovers, on, one_cluster};
use crate::harness::store::{KEY, Store, TOKEN, age_key, with_key};
use crate::harness::terraform::Terraform;
use crate::harness::unpacked;
use crate::prefix;

/// Adds so many MiB to the database, through a1.
pub(crate) fn fill(lab: &Lab, mebibytes: usize) -> Result<()> {
    on(lab, "a1", "head -c 786432 /dev/urandom | base64 -w 0 >/root/value")?;
    (0..mebibytes).try_for_each(|number| ctl(lab, "a1", &format!("put large/{number} </root/value")).map(drop))
}

fn fails_with(terraform: &Terraform<'_>, arguments: &[&str], words: &str) -> Result<()> {
    let output = terraform.run(&[&["apply", "-auto-approve", "-json"], arguments].concat())?;
    let said = ErrorDiagnostic::all(&output.stdout);
    ensure!(said.len() == 1 && said[0].text.contains(words), "{words}: {said:#?}");
    ensure!(!output.stdout.contains(TOKEN), "{said:#?}");
    eprintln!("{}", said[0].text);
    Ok(())
}

fn keeps_secrets(terraform: &Terraform<'_>, log: &std::path::Path) -> Result<()> {
    for file in [log, &terraform.work().join("terraform.tfstate")] {
        let text = fs::read_to_string(file)?;
        ensure!(
            ![KEY, TOKEN, "AGE-SECRET-KEY-1"]
                .iter()
                .any(|secret| text.contains(secret)),
            "{file:?}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn one_command_leads_from_a_bucket_to_a_cluster_in_other_networks() -> Result<()> {
    const NEW: [&str; 3] = ["b1", "b2", "c1"];
    const RESTORE: [&str; 1] = ["-var=restore=true"];
    let lab = Builder::standard(&prefix("off-site"))
        .only(&["a1", "b1", "b2", "c1"])
        .up()?;
    let store = Store::start(&lab)?;
    let ((identity, recipient), (_, second)) = (age_key()?, age_key()?);
    let lost = Terraform::new(&lab, "1.11")?;
    let snapshots = store.snapshots(&format!(
        "{}, age_recipients = [{second:?}, {recipient:?}]",
        with_key(KEY)
    ));
    lost.configure(
        &Configuration::new(&lab, &["a1"], CHOSEN)?
            .member("snapshots", snapshots)
            .render(),
    )?;
    fails_with(&lost, &[], "Install the package age")?;
    unpacked::install(&lab, "a1", "age")?;
    lost.apply()?;
    take_and_copy(&lab)?;
    ctl(&lab, "a1", "put last a-value-in-plain-text")?;
    let newest = take_and_copy(&lab)?;
    let copy = fs::read(store.file(&format!("etcd/a1/{newest}.age")))?;
    ensure!(!String::from_utf8_lossy(&copy).contains("a-value-in-plain-text"));
    lab.power_off("a1")?;
    drop(lost);

    let mut terraform = Terraform::new(&lab, "1.15")?;
    let log = terraform.log_everything();
    terraform.write(
        "restore.tf",
        include_str!("../../../examples/data-sources/etcd_snapshots/data-source.tf"),
    )?;
    let configuration = Configuration::new(&lab, &NEW, CHOSEN)?.provider("s3", format!("{{ {} }}", store.arguments));
    terraform.configure(&configuration.cluster("restore", "local.restore").render())?;
    terraform.set_environment("AWS_METADATA_ENDPOINT", "http://127.0.0.1:1");
    fails_with(&terraform, &RESTORE, "no access key is set")?;
    terraform.set_environment("AWS_ACCESS_KEY_ID", "store-id");
    terraform.set_environment("AWS_SECRET_ACCESS_KEY", KEY);
    fails_with(&terraform, &RESTORE, "ETCD_AGE_IDENTITY")?;
    terraform.set_environment("ETCD_AGE_IDENTITY", &age_key()?.0);
    fails_with(&terraform, &RESTORE, "encrypted for different keys")?;
    terraform.set_environment("ETCD_AGE_IDENTITY", &identity);
    for (fault, words) in [
        ("flips", "damaged"),
        ("denies", "AccessDenied"),
        ("floods", "too long"),
        ("hangs", "too slowly"),
    ] {
        store.fault(fault)?;
        fails_with(&terraform, &RESTORE, words)?;
    }
    assert_eq!(leftovers(&lab, "b1")?, "");
    store.fault("cuts-once")?;
    terraform.run(&["apply", "-auto-approve", RESTORE[0]])?.ok()?;
    let cluster = one_cluster(&lab, &NEW)?;
    // Later runs don't need the variable.
    terraform.apply()?;
    terraform.nothing_to_do()?;
    assert_eq!(one_cluster(&lab, &NEW)?, cluster);
    ensure!(ctl(&lab, "c1", "get last")?.contains("a-value-in-plain-text"));
    keeps_secrets(&terraform, &log)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_resource_and_the_action_write_to_a_bucket() -> Result<()> {
    const AGAIN: [&str; 1] = ["-var=round=2"];
    let lab = Builder::standard(&prefix("to-bucket")).only(&["a1"]).up()?;
    let store = Store::start(&lab)?;
    let (identity, recipient) = age_key()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let (log, temporary) = (terraform.log_everything(), tempfile::tempdir()?);
    terraform.set_environment("TMPDIR", &temporary.path().display().to_string());
    terraform.set_environment("AWS_METADATA_ENDPOINT", &format!("http://{}", store.metadata));
    let blocks = format!(
        r#"variable "round" {{ default = 1 }}
        resource "etcd_snapshot" "daily" {{
          cluster    = etcd_cluster.main
          depends_on = [etcd_member.this]
          directory  = "s3://backups/daily"
          keep       = 1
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
          }}
        }}
        action "etcd_snapshot" "beside" {{
          config {{
            cluster   = etcd_cluster.main
            directory = "s3://backups/daily"
            keep      = 1
          }}
        }}
        "#
    );
    let configuration = Configuration::new(&lab, &["a1"], CHOSEN)?.provider("s3", format!("{{ {} }}", store.arguments));
    terraform.configure(&(configuration.render() + &blocks))?;
    store.fault("wants-token")?;
    terraform.apply()?;
    terraform
        .run(&["apply", "-auto-approve", "-replace=etcd_snapshot.one"])?
        .ok()?;
    terraform.nothing_to_do()?;

    // The program age reads it.
    terraform.write("age.key", &identity)?;
    let (age, one) = (unpacked::folder("age")?.join("usr/bin/age"), store.file("one.db.age"));
    let sum = terraform
        .shell(&format!(
            "{} -d -i age.key {} | sha256sum",
            age.display(),
            one.display()
        ))?
        .ok()?;
    assert_eq!(terraform.attributes("etcd_snapshot.one")?["sha256"], sum[..64]);
    fs::remove_file(&one)?;
    terraform.apply()?;
    ensure!(one.exists(), "a deleted object is taken again");

    // The action deletes old snapshots in its own folder only.
    let cluster = terraform.attributes("etcd_cluster.main")?;
    let founded = cluster["founded_empty_at"].as_str().unwrap_or_default();
    let old = &format!("main-{}-r1.db", founded.replace(['-', ':'], ""));
    fs::write(store.file(old), "old")?;
    fs::write(store.file("daily").join(old), "old")?;
    terraform
        .run(&["apply", "-auto-approve", "-invoke=action.etcd_snapshot.now"])?
        .ok()?;
    let before = store.names("daily");
    ensure!(store.names("").len() == 2 && !store.file(old).exists() && before.len() == 2);
    // It spares the last snapshot of a resource.
    terraform
        .run(&["apply", "-auto-approve", "-invoke=action.etcd_snapshot.beside"])?
        .ok()?;
    assert_eq!(store.names("daily")[0], before[1]);
    let before = store.names("daily");

    store.fault("swallows")?;
    fails_with(&terraform, &AGAIN, "did not store all of it")?;
    // From here on, an upload has two parts.
    fill(&lab, 9)?;
    for (fault, words) in [
        ("denies", "403 Forbidden: AccessDenied"),
        ("full", "QuotaExceeded"),
        ("flips", "XAmzContentSHA256Mismatch"),
        ("cuts", "the request to"),
        ("swallows", "can't be written"),
    ] {
        store.fault(fault)?;
        fails_with(&terraform, &AGAIN, words)?;
        assert_eq!(store.names("daily"), before, "{fault}");
    }
    store.fault("denies")?;
    ensure!(terraform.apply()?.contains("The snapshot was not checked"));
    store.fault("")?;
    terraform.set_environment("AWS_CHECKSUM_ALGORITHM", "sha256");
    terraform.run(&["apply", "-auto-approve", AGAIN[0]])?.ok()?;
    let daily = terraform.attributes("etcd_snapshot.daily")?;
    let name = daily["file"]
        .as_str()
        .and_then(|file| file.strip_prefix("s3://backups/daily/"));
    assert_eq!(store.names("daily"), [name.context("another folder")?]);
    keeps_secrets(&terraform, &log)?;
    terraform.destroy()?;
    ensure!(!one.exists());

    terraform.write(
        "main.tf",
        &configuration
            .cluster("restore", format!("{{ snapshot_file = {} }}", daily["file"]))
            .render(),
    )?;
    store.fault("flips")?;
    fails_with(&terraform, &[], "its checksum is")?;
    store.fault("")?;
    terraform.apply()?;
    assert_eq!(
        terraform.attributes("etcd_cluster.main")?["restored"]["sha256"],
        daily["sha256"]
    );
    ensure!(ctl(&lab, "a1", "get --keys-only large/8")?.contains("large/8"));
    terraform.shell("! ls \"$TMPDIR\" | grep etcd-snapshot")?.ok().map(drop)
}
