//! The provider's functions, called from a configuration.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::observe::{eventually, run_on};
use crate::harness::terraform::{TERRAFORM_VERSIONS, Terraform};
use crate::lab_prefix;
use crate::takeover::fixtures::restore_server_files;

const SERVERS_HCL: &str = r#"
terraform {
  required_providers {
    etcd = { source = "crossnet/etcd" }
  }
}
locals {
  servers = {
    a1 = { network = "A", private_address = "10.0.0.11", public_address = "203.0.113.11" }
    a2 = { network = "A", private_address = "10.0.0.12", public_address = "203.0.113.12", peer_port = 12380 }
    b1 = { network = "B", private_address = "10.0.0.11", public_address = "203.0.113.21" }
  }
}
"#;

#[test]
fn provider_functions_work_in_a_configuration() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("functions")).only_hosts(&[]).start()?;
    for version in TERRAFORM_VERSIONS {
        let terraform = Terraform::new(&lab, version)?;
        let outputs = r#"
output "a1" { value = provider::etcd::initial_cluster(local.servers, "a1") }
output "b1" { value = provider::etcd::initial_cluster(local.servers, "b1") }
output "picture" { value = provider::etcd::topology_diagram(local.servers).svg }
output "from_b1" { value = provider::etcd::peer_addresses(local.servers, "b1") }
"#;
        terraform.write_config_and_init(&format!("{SERVERS_HCL}{outputs}"))?;
        terraform.apply()?;
        let state = terraform.state()?;
        let output = |name: &str| state["values"]["outputs"][name]["value"].clone();
        assert_eq!(output("a1"), "a1=https://10.0.0.11:2380,a2=https://10.0.0.12:12380,b1=https://203.0.113.21:2380");
        assert_eq!(
            output("b1"),
            "a1=https://203.0.113.11:2380,a2=https://203.0.113.12:12380,b1=https://10.0.0.11:2380"
        );
        assert_eq!(
            output("from_b1"),
            serde_json::json!({ "a1": "203.0.113.11", "a2": "203.0.113.12", "b1": "10.0.0.11" })
        );

        ensure!(output("picture").as_str().is_some_and(|svg| svg.contains("203.0.113.21")), "{}", output("picture"));

        let unknown = "output \"x\" { value = provider::etcd::initial_cluster(local.servers, \"z9\") }\n";
        terraform.write_file("main.tf", &format!("{SERVERS_HCL}{unknown}"))?;
        let output = terraform.apply_expecting_failure()?;
        ensure!(output.contains("z9") && output.contains("a1, a2, b1"), "{output}");
    }
    Ok(())
}

#[test]
fn results_are_in_the_plan_that_creates_the_servers() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("fn-plan")).only_hosts(&["a1", "b1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration =
        Configuration::new(&lab, &["a1", "b1"], README_ETCD_VERSION)?.with_server("b1", "network", "\"a\"");
    let outputs = r#"
locals { servers = { a1 = etcd_server.a1, b1 = etcd_server.b1 } }
output "cluster" { value = provider::etcd::initial_cluster(local.servers, "a1") }
output "address" { value = "b1@${provider::etcd::peer_addresses(local.servers, "a1").b1}" }
output "picture" { value = provider::etcd::topology_diagram(local.servers).mermaid }
"#;
    terraform.write_config_and_init(&(configuration.render() + outputs))?;
    let plan = terraform.run_with_codes("plan", &[])?;
    for result in ["a1=https://10.0.0.11:2380,b1=https://203.0.113.21:2380", "b1@203.0.113.21", "flowchart LR"] {
        ensure!(plan.flat_text().contains(result), "{result}: {plan}");
    }
    // The public address above shows that the networks stay distinct.
    plan.expect_warning("network-names-similar", &[r#""A" and "a""#])?;
    // Terraform fails the apply if a function's result differs from that in the plan.
    terraform.apply().map(drop)
}

#[test]
fn the_recipe_bootstraps_stock_etcd_with_other_outgoing_addresses() -> Result<()> {
    const HOSTS: [&str; 2] = ["a1", "b1"];
    let mut lab = LabSpec::standard(&lab_prefix("fn-stock")).only_hosts(&HOSTS).start()?;
    lab.set_egress_address("a1", Some("203.0.113.19".parse()?))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let example =
        PageSection::of_page("docs/functions/initial_cluster.md", "Example Usage")?.next_block("terraform")?;
    let mut recipe = PageSection::of_page("docs/functions/initial_cluster.md", "Configure etcd yourself")?;
    terraform.converge(&format!("{example}{}", recipe.next_block("terraform")?))?;
    terraform.run_shell(&recipe.next_block("shell")?)?.ok()?;
    let start = recipe.next_block("shell")?;
    recipe.assert_all_blocks_used()?;
    for host in HOSTS {
        restore_server_files(&lab, host, &terraform.work_dir().join(host), "/etc/etcd".as_ref())?;
        lab.write_file(host, "/root/start", start.as_bytes())?;
    }

    for version in ["3.5.16", "3.6.16", "3.7.5"] {
        let programs = format!("/opt/etcd/{version}");
        for host in HOSTS {
            run_on(
                &lab,
                host,
                &format!("systemd-run --collect --unit stock-{version} -E PATH={programs}:/usr/bin sh -e /root/start"),
            )?;
        }
        eventually("a write succeeds", || {
            Ok(run_on(&lab, "a1", &format!("{programs}/etcdctl put version {version}")).is_ok())
        })?;
        ensure!(run_on(&lab, "b1", &format!("{programs}/etcdctl get --print-value-only version"))? == version);
        ensure!(run_on(&lab, "b1", "ss -Htn state established 'sport = :2380'")?.contains("203.0.113.19"));

        let request = "cd /etc/etcd; curl -fsS --http1.1 --cacert peer-ca.crt https://b1.etcd.internal:2380/members";
        let members = run_on(&lab, "a1", &format!("{request} --cert peer-client.crt --key peer-client.key"))?;
        ensure!(members.contains("a1.etcd.internal"), "{members}");
        ensure!(run_on(&lab, "a1", request).is_err(), "{version} serves a client without a certificate");
        for host in HOSTS {
            run_on(&lab, host, &format!("systemctl stop stock-{version} && rm -r /var/lib/etcd"))?;
        }
    }
    Ok(())
}
