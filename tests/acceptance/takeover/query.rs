//! `terraform query` finds clusters on servers, and what it writes imports them.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
fn terraform_query_finds_clusters_on_their_servers() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("query")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;

    // Another user, who knows the servers and nothing of the cluster.
    let finder = Terraform::new(&lab, "1.15")?;
    finder.write_config_and_init(&configuration.clone().only_servers().render())?;
    finder.apply()?;
    let servers: Vec<String> = HOSTS
        .iter()
        .map(|host| {
            let arguments = &configuration.servers[*host];
            let arguments: Vec<String> = arguments.iter().map(|(name, value)| format!("{name} = {value}")).collect();
            format!("      {} = {{ {} }}\n", hcl_string(host), arguments.join(", "))
        })
        .collect();
    finder.write_file(
        "find.tfquery.hcl",
        &format!(
            "list \"etcd_cluster\" \"all\" {{\n  provider = etcd\n  config {{\n    servers = {{\n{}    }}\n  }}\n}}\n",
            servers.concat()
        ),
    )?;
    let found = finder.run(&["query", "-no-color"])?.ok()?;
    eprintln!("{found}");
    ensure!(found.contains("main on a1, b1, c1"), "{found}");
    finder.run(&["query", "-no-color", "-generate-config-out=found.tf"])?.ok()?;
    let written = std::fs::read_to_string(finder.work_dir().join("found.tf"))?;
    eprintln!("{written}");
    ensure!(written.contains("resource \"etcd_cluster\"") && written.contains("import {"), "{written}");
    let plan = finder.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(plan.contains("1 to import") && plan.contains("0 to destroy"), "{plan}");
    Ok(())
}
