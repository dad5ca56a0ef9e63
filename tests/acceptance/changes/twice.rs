//! One thing at two addresses of the state: an import gave it the second one, and the configuration no longer has the first one.

use anyhow::{Context as _, Result};
use etcd_lab::Builder;

use crate::bootstrap::rebootstrap::{by_another_alias, refused};
use crate::harness::configuration::Configuration;
use crate::harness::extent::Extent;
use crate::harness::printed::has;
use crate::harness::scene::{Scene, VERSION};
use crate::prefix;
use crate::security::access::{ACCESS, equip, is_on};
use crate::takeover::adoption::servers;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
fn an_object_imported_at_another_address_is_not_deleted_at_the_first() -> Result<()> {
    imported_again("twice", Extent::Core)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn three_members_are_imported_at_another_address() -> Result<()> {
    imported_again("twice-whole", Extent::Full)
}

fn imported_again(name: &str, extent: Extent) -> Result<()> {
    let hosts = extent.pick(&HOSTS[..1], &HOSTS[..]);
    let lab = Builder::standard(&prefix(name)).only(hosts).up()?;
    let scene = Scene::bootstrap(&lab, hosts)?;
    let terraform = &scene.terraform;
    equip(&lab, terraform, hosts)?;
    let mut text = Configuration::new(&lab, hosts, VERSION)?.render() + ACCESS;
    terraform.write("main.tf", &text)?;
    terraform.apply()?;
    let servers = servers(&lab, hosts)?;
    let of_cluster = |fields: &str| format!("{{ cluster = \"main\", {fields} servers = {servers} }}");
    let cases = [
        (
            "etcd_role",
            "writer",
            of_cluster("name = \"writer\","),
            "the role \"writer\"",
        ),
        ("etcd_auth", "main", of_cluster(""), "access control"),
        ("etcd_member", "this", of_cluster("server = each.key,"), "member a1"),
        (
            "etcd_cluster",
            "main",
            format!("{{ name = \"main\", servers = {servers} }}"),
            "cluster main",
        ),
    ];
    for (kind, name, id, said) in cases {
        let (from, to) = (format!("{kind}.{name}"), format!("{kind}.other"));
        let block = format!("\"{kind}\" \"{name}\"");
        text = text
            .replace(&block, &format!("\"{kind}\" \"other\""))
            .replace(&from, &to);
        let (each, key) = match kind {
            "etcd_member" => (format!("  for_each = toset({hosts:?})\n"), "[each.key]"),
            _ => (String::new(), ""),
        };
        let import = format!("import {{\n{each}  to = {to}{key}\n  id = jsonencode({id})\n}}\n");
        let imported = text.clone() + &import;
        let mut configurations = vec![imported.clone()];
        // The delete of a cluster whose members run is refused in the apply.
        if kind != "etcd_cluster" {
            configurations.push(by_another_alias(&imported, &[&format!("\"{kind}\" \"other\" {{")])?);
        }
        for configuration in configurations {
            terraform.write("main.tf", &configuration)?;
            let words = refused(terraform, &[]).context(configuration)?;
            has(&words, &[&format!("The plan would delete {said}"), " moved { from"]).context(from.clone())?;
        }

        // The block that the error shows.
        terraform.write(
            "main.tf",
            &format!("{text}moved {{\n  from = {from}\n  to = {to}\n}}\n"),
        )?;
        terraform.apply().context(from)?;
        terraform.write("main.tf", &text)?;
        scene.is_whole()?;
        is_on(&lab, terraform, "a1", VERSION)?;
    }
    let authorities = &terraform.attributes("etcd_cluster.other")?["certificate_authorities"];
    anyhow::ensure!(
        authorities["peer"]["private_key"].is_string(),
        "the keys of the CAs are lost"
    );
    terraform.destroy().map(drop)
}
