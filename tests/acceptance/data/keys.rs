//! Keys, prefixes and logins.

mod bytes;
mod delete_watch;
mod deletes;
mod destroys;
mod failover;
mod harmless_edits;
mod logins;
mod ordinary;
mod other_keys;
mod owners;
mod prefix;
mod random_regrouping;
mod regrouping;
mod updates;

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use etcd_lab::{Lab, LabSpec};
use serde_json::Value;

use crate::disasters::rollback::rollback_hcl;
use crate::harness::configuration::Configuration;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::{run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

fn block_hcl(kind: &str, name: &str, arguments: &str) -> String {
    format!("{kind} \"{name}\" {{\ncluster = etcd_cluster.main\n{arguments}\ndepends_on = [etcd_member.this]\n}}\n")
}

fn key_hcl(name: &str, value: &str) -> String {
    block_hcl("resource \"etcd_key\"", name, &format!("key = \"/app/{name}\"\n{value}"))
}

fn import_hcl(address: &str, name: &str) -> String {
    let id = format!(r#"{{"cluster":"main","name":{name:?},"servers":{SERVERS_JSON}}}"#);
    format!("import {{\nto = {address}\nid = {id:?}\n}}\n")
}

fn removed_hcl(address: &str) -> String {
    format!("removed {{\nfrom = {address}\nlifecycle {{ destroy = false }}\n}}\n")
}

fn moved_hcl(from: &str, to: &str) -> String {
    format!("moved {{\nfrom = {from}\nto = {to}\n}}\n")
}

fn auth_hcl() -> String {
    block_hcl("resource \"etcd_auth\"", "main", "")
}

/// Puts a rollback to `file` into `main.tf`.
fn request_rollback(lab: &Lab, terraform: &Terraform<'_>, file: &str) -> Result<()> {
    let recovery = rollback_hcl(terraform, file, &[])?;
    terraform.write_file("main.tf", &single_member_config(lab)?.with_cluster("recovery", recovery).render())
}

const SERVERS_JSON: &str = r#"{"a1":{"network":"A","private_address":"10.0.0.11","public_address":"203.0.113.11"}}"#;

fn single_host_lab(test: &str) -> Result<Lab> {
    LabSpec::standard(&lab_prefix(test)).only_hosts(&["a1"]).start()
}

fn single_member_config(lab: &Lab) -> Result<Configuration> {
    Configuration::new(lab, &["a1"], ETCD_VERSION)
}

/// The keys with this prefix, each with etcd's own record of it.
fn key_records(lab: &Lab, prefix: &str) -> Result<BTreeMap<Vec<u8>, Value>> {
    let response: Value = serde_json::from_str(&run_etcdctl(lab, "a1", &format!("get -w json --prefix {prefix}"))?)?;
    let all = response["kvs"].as_array().into_iter().flatten();
    all.map(|record| Ok((decode_base64(&record["key"])?, record.clone()))).collect()
}

fn decode_base64(base64: &Value) -> Result<Vec<u8>> {
    Ok(STANDARD.decode(base64.as_str().unwrap_or_default())?)
}

/// Reads from etcd the value of a key that [`key_hcl`] declares.
fn stored_value(lab: &Lab, name: &str) -> Result<Vec<u8>> {
    let key = format!("/app/{name}");
    let records = key_records(lab, &key)?;
    decode_base64(&records.get(key.as_bytes()).with_context(|| format!("{key} is missing"))?["value"])
}

#[test]
fn keys_are_written_repaired_imported_and_read() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("keys")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.render();
    let get = |name: &str| {
        run_etcdctl(&lab, "a1", &format!("get --print-value-only /app/{name}")).map(|value| value.trim().to_owned())
    };
    let own = cluster.clone()
        + &key_hcl("motd", "value = \"hello\"")
        + &key_hcl("secret", "value_wo = \"hush\"\nvalue_wo_version = 1");
    terraform.converge(&own)?;
    ensure!(get("motd")? == "hello" && get("secret")? == "hush");

    run_on(&lab, "a1", "for name in motd secret theirs; do etcdctl-main put /app/$name by-hand; done")?;
    let theirs = own.clone() + &key_hcl("theirs", "value = \"by-hand\"");
    terraform.write_file("main.tf", &theirs)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("access-key-exists", &["terraform import"])?;
    ensure!(get("motd")? == "hello" && get("secret")? == "hush" && get("theirs")? == "by-hand");
    ensure!(!terraform.state()?.to_string().contains("hush"));
    let id = r#"{"cluster":"main","name":"/app/theirs","servers":{"a1":{"network":"a","private_address":"10.0.0.11","public_address":"203.0.113.11"}}}"#;
    terraform.run(&["import", "etcd_key.theirs", id])?.ok()?;
    ensure!(terraform.attributes("etcd_key.theirs")?["value"].is_null());
    terraform.run_with_codes("apply", &["-replace=etcd_key.motd"])?.expect_success()?;
    ensure!(
        run_etcdctl(&lab, "a1", "get -w fields /app/motd")?.contains("\"Version\" : 3"),
        "a replacement deleted the key"
    );

    // More than one page, and more than any other response may have.
    run_on(
        &lab,
        "a1",
        "(echo; for n in $(seq 100); do echo put /many/$n $(printf %02000d $n); done; echo; echo) | etcdctl-main txn",
    )?;
    let read = cluster + &block_hcl("data \"etcd_keys\"", "many", "prefix = \"/many/\"");
    terraform.write_file("main.tf", &(read + "output \"count\" { value = length(data.etcd_keys.many.keys) }\n"))?;
    terraform.apply()?;
    ensure!(terraform.output_value("count")? == 100);
    ensure!(run_etcdctl(&lab, "a1", "get --prefix /app/")?.trim().is_empty());
    ensure!(run_etcdctl(&lab, "a1", "get --prefix terraform-provider-etcd/main/objects")?.trim().is_empty());
    run_on(&lab, "a1", "for n in a b c; do head -c 1000000 /dev/zero | etcdctl-main put /many/$n; done")?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("access-keys-too-large", &["etcdctl"]).map(drop)
}
