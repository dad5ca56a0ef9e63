//! `etcd_key` and `etcd_keys`.

mod bytes;
mod deletes;
mod owners;
mod updates;

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use etcd_lab::{Builder, Lab};
use serde_json::Value;

use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, on};
use crate::harness::scene::VERSION;
use crate::harness::terraform::Terraform;
use crate::prefix;

fn block(kind: &str, name: &str, arguments: &str) -> String {
    format!("{kind} \"{name}\" {{\ncluster = etcd_cluster.main\n{arguments}\ndepends_on = [etcd_member.this]\n}}\n")
}

fn key(name: &str, value: &str) -> String {
    block(
        "resource \"etcd_key\"",
        name,
        &format!("key = \"/app/{name}\"\n{value}"),
    )
}

const SERVERS: &str = r#"{"a1":{"network":"A","private_address":"10.0.0.11","public_address":"203.0.113.11"}}"#;

fn lab(test: &str) -> Result<Lab> {
    Builder::standard(&prefix(test)).only(&["a1"]).up()
}

fn cluster(lab: &Lab) -> Result<Configuration> {
    Configuration::new(lab, &["a1"], VERSION)
}

/// The keys with this prefix, each with etcd's own record of it.
fn records(lab: &Lab, prefix: &str) -> Result<BTreeMap<Vec<u8>, Value>> {
    let answer: Value = serde_json::from_str(&ctl(lab, "a1", &format!("get -w json --prefix {prefix}"))?)?;
    let all = answer["kvs"].as_array().into_iter().flatten();
    all.map(|record| Ok((decoded(&record["key"])?, record.clone())))
        .collect()
}

fn decoded(base64: &Value) -> Result<Vec<u8>> {
    Ok(STANDARD.decode(base64.as_str().unwrap_or_default())?)
}

/// The value of a key that [`key`] declares.
fn stored(lab: &Lab, name: &str) -> Result<Vec<u8>> {
    let key = format!("/app/{name}");
    let records = records(lab, &key)?;
    decoded(
        &records
            .get(key.as_bytes())
            .with_context(|| format!("{key} is missing"))?["value"],
    )
}

#[test]
fn keys_are_written_repaired_imported_and_read() -> Result<()> {
    let lab = Builder::standard(&prefix("keys")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1"], VERSION)?.render();
    let get = |name: &str| {
        ctl(&lab, "a1", &format!("get --print-value-only /app/{name}")).map(|value| value.trim().to_owned())
    };
    let own = cluster.clone()
        + &key("motd", "value = \"hello\"")
        + &key("secret", "value_wo = \"hush\"\nvalue_wo_version = 1");
    terraform.converge(&own)?;
    ensure!(get("motd")? == "hello" && get("secret")? == "hush");

    on(
        &lab,
        "a1",
        "for name in motd secret theirs; do etcdctl-main put /app/$name by-hand; done",
    )?;
    let theirs = own.clone() + &key("theirs", "value = \"by-hand\"");
    terraform.write("main.tf", &theirs)?;
    terraform
        .coded("apply", &[])?
        .refused("access-key-exists", &["terraform import"])?;
    ensure!(get("motd")? == "hello" && get("secret")? == "hush" && get("theirs")? == "by-hand");
    ensure!(!terraform.state()?.to_string().contains("hush"));
    let id = r#"{"cluster":"main","name":"/app/theirs","servers":{"a1":{"network":"a","private_address":"10.0.0.11","public_address":"203.0.113.11"}}}"#;
    terraform.run(&["import", "etcd_key.theirs", id])?.ok()?;
    ensure!(terraform.attributes("etcd_key.theirs")?["value"] == "by-hand");
    terraform.coded("apply", &["-replace=etcd_key.motd"])?.ok()?;
    ensure!(
        ctl(&lab, "a1", "get -w fields /app/motd")?.contains("\"Version\" : 3"),
        "a replacement deleted the key"
    );

    // More than one page, and more than any other answer may have.
    on(
        &lab,
        "a1",
        "(echo; for n in $(seq 100); do echo put /many/$n $(printf %02000d $n); done; echo; echo) | etcdctl-main txn",
    )?;
    let read = cluster + &block("data \"etcd_keys\"", "many", "prefix = \"/many/\"");
    terraform.write(
        "main.tf",
        &(read + "output \"count\" { value = length(data.etcd_keys.many.values) }\n"),
    )?;
    terraform.apply()?;
    ensure!(terraform.output("count")? == 100);
    ensure!(ctl(&lab, "a1", "get --prefix /app/")?.trim().is_empty());
    ensure!(
        ctl(&lab, "a1", "get --prefix terraform-provider-etcd/main/objects")?
            .trim()
            .is_empty()
    );
    on(
        &lab,
        "a1",
        "for n in a b c; do head -c 1000000 /dev/zero | etcdctl-main put /many/$n; done",
    )?;
    terraform
        .coded("plan", &[])?
        .refused("access-keys-too-large", &["etcdctl"])
        .map(drop)
}
