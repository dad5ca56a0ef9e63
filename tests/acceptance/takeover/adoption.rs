//! A cluster whose state is gone is taken over again, and nothing on any server changes for it.

use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};
use serde_json::Value;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::fingerprint::HostFingerprints;
use crate::harness::observe::assert_one_cluster;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const ETCD_VERSION: &str = TESTED_ETCD_VERSION;

/// The servers as an HCL map by name, in the form that an import takes.
pub(crate) fn servers_for_import(lab: &Lab, hosts: &[&str]) -> Result<String> {
    let mut text = String::from("{\n");
    for host in hosts {
        let public = lab.public_address(host)?.context("no public address")?;
        let (network, private) = (lab.spec().site_of(host)?, lab.private_address(host)?);
        let _ = writeln!(
            text,
            "  {host} = {{ network = \"{network}\", private_address = \"{private}\", public_address = \"{public}\" }}"
        );
    }
    Ok(text + "}")
}

/// Import blocks for all servers, members and the cluster. `of` returns a block's `id` or `identity` line from its kind
/// and host.
pub(crate) fn import_blocks(lab: &Lab, member: &str, of: fn(&str, &str) -> String) -> Result<String> {
    let mut text = format!("locals {{\n  servers = {}\n}}\n", servers_for_import(lab, &HOSTS)?);
    for host in HOSTS {
        let _ = writeln!(text, "import {{\n  to = etcd_server.{host}\n  {}\n}}", of("server", host));
        let _ = writeln!(text, "import {{\n  to = {member}[{host:?}]\n  {}\n}}", of("member", host));
    }
    let _ = writeln!(text, "import {{\n  to = etcd_cluster.main\n  {}\n}}", of("cluster", ""));
    Ok(text)
}

pub(crate) fn import_by_id(kind: &str, host: &str) -> String {
    match kind {
        "server" => format!("id = jsonencode(merge({{ name = {host:?} }}, local.servers.{host}))"),
        "cluster" => "id = jsonencode({ name = \"main\", servers = local.servers })".to_owned(),
        _ => format!("id = jsonencode({{ cluster = \"main\", server = {host:?}, servers = local.servers }})"),
    }
}

fn import_by_identity(kind: &str, host: &str) -> String {
    match kind {
        "server" => format!("identity = merge({{ name = {host:?} }}, local.servers.{host})"),
        "cluster" => "identity = { name = \"main\", servers = jsonencode(local.servers) }".to_owned(),
        _ => format!("identity = {{ cluster = \"main\", server = {host:?}, servers = jsonencode(local.servers) }}"),
    }
}

/// The private keys of the CAs in the state, as the HCL value of the provider's `certificate_authorities`.
fn ca_keys_hcl(terraform: &Terraform) -> Result<String> {
    let cas = terraform.attributes("etcd_cluster.main")?["certificate_authorities"].take();
    let key = |kind: &str| {
        let key: &Value = &cas[kind]["private_key"];
        Ok::<_, anyhow::Error>(hcl_string(key.as_str().with_context(|| format!("no key for {kind}s"))?))
    };
    Ok(format!("{{ main = {{ peer_private_key = {}, client_private_key = {} }} }}", key("peer")?, key("client")?))
}

#[test]
fn a_cluster_whose_state_is_gone_is_taken_over() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("adopt")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?
        .with_member("config", "{ \"quota-backend-bytes\" = \"4294967296\", \"snapshot-count\" = \"20000\" }")
        .with_cluster("heartbeat_interval", "150")
        .with_cluster("election_timeout", "1500");
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    let id = assert_one_cluster(&lab, &HOSTS)?;
    let configuration = configuration.with_provider("certificate_authorities", ca_keys_hcl(&terraform)?);
    let before = HostFingerprints::take(&lab)?;

    // Another address in the configuration is no other member.
    let text = configuration.render().replace("\"etcd_member\" \"this\"", "\"etcd_member\" \"main\"");
    let moved = "moved {\n  from = etcd_member.this\n  to = etcd_member.main\n}\n";
    terraform.write_file("main.tf", &(text.clone() + moved))?;
    let applied = terraform.apply()?;
    ensure!(applied.contains("0 added, 0 changed, 0 destroyed"), "{applied}");
    before.assert_unchanged(&lab)?;

    for (what, of) in [("by ID", import_by_id as fn(&str, &str) -> String), ("by identity", import_by_identity)] {
        // Forgotten, and nothing else.
        let mut provider = configuration.clone().only_servers();
        provider.servers.clear();
        let blocks = ["etcd_member.main", "etcd_cluster.main", "etcd_server.a1", "etcd_server.b1", "etcd_server.c1"];
        let removed =
            blocks.map(|from| format!("removed {{\n  from = {from}\n  lifecycle {{\n    destroy = false\n  }}\n}}\n"));
        terraform.write_file("main.tf", &(provider.render() + &removed.concat()))?;
        terraform.apply()?;
        ensure!(terraform.state()?["values"].is_null(), "{what}: {}", terraform.state()?);
        before.assert_unchanged(&lab)?;

        terraform.write_file("main.tf", &(text.clone() + &import_blocks(&lab, "etcd_member.main", of)?))?;
        let applied = terraform.apply().context(what)?;
        ensure!(applied.contains("7 imported, 0 added, 0 changed, 0 destroyed"), "{what}: {applied}");
        terraform.write_file("main.tf", &text)?;
        terraform.assert_empty_plan().context(what)?;
        before.assert_unchanged(&lab)?;
    }

    // It is a cluster like any other from then on.
    lab.exec("b1", "systemctl stop etcd-main; rm /etc/etcd/main/pki/peer.crt")?.ok()?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    ensure!(assert_one_cluster(&lab, &HOSTS)? == id, "it is another cluster");
    Ok(())
}

/// The keys were only in the lost state. The provider must not silently make new CAs.
#[test]
fn a_cluster_imported_without_its_ca_keys_keeps_its_cas() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("adopt-keys")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    let before = HostFingerprints::take(&lab)?;
    let keys = ca_keys_hcl(&terraform)?;
    terraform.delete_state()?;

    let imports = import_blocks(&lab, "etcd_member.this", import_by_id)?;
    terraform.write_file("main.tf", &(configuration.render() + &imports))?;
    let applied = terraform.apply()?;
    ensure!(
        applied.contains("7 imported, 0 added, 0 changed, 0 destroyed")
            && applied.contains("Code: authority-keys-unknown"),
        "{applied}"
    );
    terraform.assert_empty_plan()?;
    before.assert_unchanged(&lab)?;

    // A change that needs a new certificate fails until the keys are given.
    lab.exec("a1", "rm /etc/etcd/main/pki/server.crt")?.ok()?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(output.contains("the private key of the CA for clients is missing"), "{output}");
    let with_keys = configuration.with_provider("certificate_authorities", keys);
    terraform.write_file("main.tf", &with_keys.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &HOSTS)?;

    // Importing a missing or different cluster fails.
    terraform.delete_state()?;
    let stranger = imports.replace("\"main\"", "\"other\"");
    terraform.write_file("main.tf", &(with_keys.render() + &stranger))?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(output.contains("this provider created no cluster \"other\" there"), "{output}");
    Ok(())
}
