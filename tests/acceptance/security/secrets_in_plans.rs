//! A plan prints no key that the user has declared a secret.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::run_etcdctl;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const IMPORT_HCL: &str = r#"
locals { names = toset(["same", "other"]) }
import {
  for_each = local.names
  to       = etcd_key.secret[each.key]
  id = jsonencode({
    cluster = "main"
    name    = "/app/${each.key}"
    servers = { a1 = { network = "a", private_address = "10.0.0.11", public_address = "203.0.113.11" } }
  })
}
resource "etcd_key" "secret" {
  for_each         = local.names
  cluster          = etcd_cluster.main
  key              = "/app/${each.key}"
  value_wo         = "hush-new"
  value_wo_version = 1
}
"#;

const READ_HCL: &str = r#"
data "etcd_keys" "app" {
  cluster = etcd_cluster.main
  prefix  = "/app/"
}
resource "terraform_data" "each" {
  for_each         = data.etcd_keys.app.keys
  triggers_replace = [data.etcd_keys.app.values[each.key], data.etcd_keys.app.values_base64[each.key]]
}
"#;

#[test]
fn neither_an_import_nor_the_data_source_prints_a_value() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("plan-secrets")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.render();
    terraform.converge(&cluster)?;
    run_etcdctl(&lab, "a1", "put /app/same hush-new")?;
    run_etcdctl(&lab, "a1", "put /app/other hush-old")?;

    terraform.write_file("main.tf", &(cluster.clone() + IMPORT_HCL))?;
    let plan = terraform
        .run_with_codes("plan", &[])?
        .expect_warning("access-imported-key-differs", &["\"/app/other\" has"])?
        .flat_text();
    ensure!(
        !plan.contains("hush") && !plan.contains("\"/app/same\" has") && !plan.contains("similar warning"),
        "{plan}"
    );
    terraform.converge(&(cluster.clone() + IMPORT_HCL))?;
    ensure!(!terraform.state()?.to_string().contains("hush"));
    for (name, version) in [("same", 1), ("other", 2)] {
        let fields = run_etcdctl(&lab, "a1", &format!("get -w fields /app/{name}"))?;
        ensure!(fields.contains(&format!("\"Version\" : {version}")) && fields.contains("hush-new"), "{fields}");
    }

    let applied = terraform.converge(&(cluster + IMPORT_HCL + READ_HCL))?;
    ensure!(
        applied.contains("each[\"/app/same\"]") && !applied.contains("hush") && !applied.contains("aHVzaC1uZXc"),
        "{applied}"
    );
    Ok(())
}
