//! The README's cluster in a module whose variables are null, or unknown until the apply.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, etcd_configuration, member_start_times, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

const MODULE: &str = r#"
terraform {
  required_providers {
    etcd = { source = "crossnet/etcd" }
  }
}
variable "servers" {}
variable "etcd_version" {}
variable "data_dir" {}
variable "ca_rotation" {}
variable "text" {
  type    = string
  default = null
}
variable "number" {
  type    = number
  default = null
}

resource "etcd_server" "this" {
  for_each         = var.servers
  name             = each.key
  network          = each.value.network
  private_address  = each.value.private_address
  public_address   = each.value.public_address
  peer_port        = var.number
  egress_addresses = [var.text]
  ssh              = { host = var.text, port = var.number, user = var.text, bastion = null }
}
resource "etcd_cluster" "main" {
  name             = "main"
  servers          = etcd_server.this
  token            = var.text
  domain           = var.text
  election_timeout = var.number
  leader_networks  = [var.text]
  tls              = { ca_rotation = var.ca_rotation, peer_ca_certificate = var.text, extra_names = [var.text] }
  preflight        = { data_dir = var.data_dir }
  timeouts         = { create = var.text }
}
resource "etcd_member" "this" {
  for_each     = etcd_server.this
  cluster      = etcd_cluster.main
  server       = each.key
  version      = var.etcd_version
  binary       = { host_path = "/opt/etcd/${var.etcd_version}", sha256 = var.text }
  data_dir     = var.data_dir
  config       = { "quota-backend-bytes" = var.number, "log-level" = "info" }
  metrics      = { listen = var.text, port = var.number }
  on_destroy   = var.text
  tcp_retries2 = var.number
}
resource "etcd_client_certificate" "me" {
  cluster     = etcd_cluster.main
  common_name = "me"
  lifetime    = var.text
}
"#;

/// The outputs of `terraform_data` are unknown whenever it is created or replaced.
fn root_module(lab: &Lab, volume: &str) -> Result<String> {
    let mut configuration = Configuration::new(lab, &HOSTS, TESTED_ETCD_VERSION)?.only_servers();
    let (mut machines, mut servers) = (String::new(), String::new());
    for (name, server) in std::mem::take(&mut configuration.servers) {
        machines += &format!("{name} = [{}, {}]\n", server["private_address"], server["public_address"]);
        let address = format!("terraform_data.machines.output.{name}");
        servers += &format!(
            "{name} = {{ network = {}, private_address = {address}[0], public_address = {address}[1] }}\n",
            server["network"]
        );
    }
    Ok(format!(
        r#"{}
resource "terraform_data" "machines" {{
  input = {{
    {machines}
  }}
}}
resource "terraform_data" "volume" {{ input = {} }}
resource "terraform_data" "rotation" {{ input = "1" }}
module "etcd" {{
  source       = "./etcd"
  etcd_version = "{TESTED_ETCD_VERSION}"
  data_dir     = "/srv/${{terraform_data.volume.output}}/etcd"
  ca_rotation  = terraform_data.rotation.output
  servers = {{
    {servers}
  }}
}}
"#,
        configuration.render(),
        hcl_string(volume)
    ))
}

#[test]
fn a_module_may_pass_null_and_unknown_values() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("nulls")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    std::fs::create_dir(terraform.work_dir().join("etcd"))?;
    terraform.write_file("etcd/main.tf", MODULE)?;
    terraform.write_config_and_init(&root_module(&lab, "vol-1")?)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &HOSTS)?;
    run_on(&lab, "a1", "test -d /srv/vol-1/etcd/member")?;
    let (_, options) = etcd_configuration(&lab, "a1")?;
    ensure!(options["log-level"] == "info" && options.get("quota-backend-bytes").is_none(), "{options}");
    let started = member_start_times(&lab, &HOSTS)?;

    // Both values are unknown again, and turn out as before.
    let replace = ["-replace=terraform_data.volume", "-replace=terraform_data.rotation"];
    terraform.run_with_codes("apply", &replace)?.expect_success()?;
    terraform.assert_empty_plan()?;
    ensure!(member_start_times(&lab, &HOSTS)? == started);

    // A directory that turns out to be another one is refused, and the way back is open.
    terraform.write_file("main.tf", &root_module(&lab, "vol-2")?)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-data-dir-changed", &["terraform taint"])?;
    terraform.converge(&root_module(&lab, "vol-1")?)?;
    ensure!(member_start_times(&lab, &HOSTS)? == started);
    Ok(())
}
