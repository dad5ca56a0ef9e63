//! One object has two addresses in the state: an import gave it the second one, and the configuration no longer has the
//! first one.

use anyhow::{Context as _, Result};
use etcd_lab::LabSpec;

use crate::bootstrap::rebootstrap::{move_to_provider_alias, plan_error};
use crate::harness::configuration::Configuration;
use crate::harness::extent::TestExtent;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::printed_output::assert_contains_all;
use crate::lab_prefix;
use crate::security::access::{ACCESS_CONTROL_HCL, assert_access_control_works, install_writer_certificate};
use crate::takeover::adoption::servers_for_import;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
fn an_object_imported_at_another_address_is_not_deleted_at_the_first() -> Result<()> {
    check_import_at_second_address("twice", TestExtent::Core)
}

#[test]
fn three_members_are_imported_at_another_address() -> Result<()> {
    check_import_at_second_address("twice-whole", TestExtent::Full)
}

fn check_import_at_second_address(name: &str, extent: TestExtent) -> Result<()> {
    let hosts = extent.pick(&HOSTS[..1], &HOSTS[..]);
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(hosts).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, hosts)?;
    let terraform = &fixture.terraform;
    install_writer_certificate(&lab, terraform, hosts)?;
    let mut text = Configuration::new(&lab, hosts, ETCD_VERSION)?.render() + ACCESS_CONTROL_HCL;
    terraform.write_file("main.tf", &text)?;
    terraform.apply()?;
    let servers = servers_for_import(&lab, hosts)?;
    let of_cluster = |fields: &str| format!("{{ cluster = \"main\", {fields} servers = {servers} }}");
    let cases = [
        ("etcd_role", "writer", of_cluster("name = \"writer\","), "the role \"writer\""),
        ("etcd_auth", "main", of_cluster(""), "access control"),
        ("etcd_member", "this", of_cluster("server = each.key,"), "member a1"),
        ("etcd_cluster", "main", format!("{{ name = \"main\", servers = {servers} }}"), "cluster main"),
    ];
    for (kind, name, id, output) in cases {
        let (from, to) = (format!("{kind}.{name}"), format!("{kind}.other"));
        let block = format!("\"{kind}\" \"{name}\"");
        text = text.replace(&block, &format!("\"{kind}\" \"other\"")).replace(&from, &to);
        let (each, key) = match kind {
            "etcd_member" => (format!("  for_each = toset({hosts:?})\n"), "[each.key]"),
            _ => (String::new(), ""),
        };
        let import = format!("import {{\n{each}  to = {to}{key}\n  id = jsonencode({id})\n}}\n");
        let imported = text.clone() + &import;
        let mut configurations = vec![imported.clone()];
        // The delete of a cluster whose members run is refused in the apply.
        if kind != "etcd_cluster" {
            configurations.push(move_to_provider_alias(&imported, &[&format!("\"{kind}\" \"other\" {{")])?);
        }
        for configuration in configurations {
            terraform.write_file("main.tf", &configuration)?;
            let words = plan_error(terraform, &[]).context(configuration)?;
            assert_contains_all(&words, &[&format!("The plan would delete {output}"), " moved { from"])
                .context(from.clone())?;
        }

        // The block that the error shows.
        terraform.write_file("main.tf", &format!("{text}moved {{\n  from = {from}\n  to = {to}\n}}\n"))?;
        terraform.apply().context(from)?;
        terraform.write_file("main.tf", &text)?;
        fixture.assert_healthy()?;
        assert_access_control_works(&lab, terraform, "a1", ETCD_VERSION)?;
    }
    let cas = &terraform.attributes("etcd_cluster.other")?["certificate_authorities"];
    anyhow::ensure!(cas["peer"]["private_key"].is_string(), "the keys of the CAs are lost");
    terraform.destroy().map(drop)
}
