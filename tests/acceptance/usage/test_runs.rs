//! `terraform test`: several runs and a teardown, which Terraform 1.15 has one process of the provider do.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::leftovers;
use crate::harness::terraform::{Terraform, tested_cli_versions};
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

const TEST_RUNS_HCL: &str = r#"
run "founds" {
  variables {
    members = ["a1", "b1"]
  }
}
run "grows" {
  variables {
    members = ["a1", "b1", "c1"]
  }
}
run "changes" {
  variables {
    members = ["a1", "b1", "c1"]
    quota = 3
  }
}
run "shrinks" {
  variables {
    members = ["a1"]
    quota = 3
  }
}
run "looks" {
  command = plan
  variables {
    members = ["a1"]
    quota = 3
  }
}
"#;

fn check_terraform_test_runs(minor: &str) -> Result<()> {
    let lab =
        LabSpec::standard(&lab_prefix(&format!("test-{}", minor.replace('.', "-")))).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, minor)?;
    let member = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    let member = member.with_member("config", "{ \"max-txn-ops\" = tostring(120 + var.quota) }");
    let text = member.render() + "variable \"quota\" { default = 2 }\nvariable \"members\" { default = [\"a1\"] }\n";
    let text = text.replace(r#"toset(["a1", "b1", "c1"])"#, "toset(var.members)");
    // Where the test itself has the provider's configuration, 1.15 has one process of the provider for all of it.
    let begin = text.find("provider \"etcd\"").unwrap_or_default();
    let end = text.find("resource \"etcd_server\"").unwrap_or_default();
    let provider = text[begin..end].to_owned();
    terraform.write_config_and_init(&text.replace(&provider, ""))?;
    std::fs::create_dir_all(terraform.work_dir().join("tests"))?;
    terraform.write_file("tests/cluster.tftest.hcl", &(provider + TEST_RUNS_HCL))?;
    let output = terraform.run(&["test", "-no-color"])?;
    ensure!(output.success(), "{minor}: {}{}", output.stdout, output.stderr);
    for host in HOSTS {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}

#[test]
fn terraform_test_runs_end_with_a_teardown() -> Result<()> {
    check_terraform_test_runs("1.15")
}

#[test]
fn test_runs_of_other_cli_versions_end_with_a_teardown() -> Result<()> {
    tested_cli_versions().filter(|minor| *minor != "1.15").try_for_each(check_terraform_test_runs)
}
