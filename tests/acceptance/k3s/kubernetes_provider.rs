//! Other providers and resources that use a k3s server's attributes, in the same state.

use std::fs;

use super::*;
use crate::harness::doc_page::PageSection;
use crate::harness::observe::run_on;
use crate::usage::kubernetes::{CONFIG_MAPS_PATH, CURL_COMMAND, install_binaries};

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const PROVIDER_VERSION: &str = "3.1.0";

/// Makes the public address of `host` unknown until the apply, like that of a new machine in a cloud.
fn with_late_address(lab: &Lab, mut k3s: K3sConfiguration, host: &str) -> Result<K3sConfiguration> {
    let address = lab.public_address(host)?.context("the host has no public address")?;
    k3s.base = k3s.base.with_server(host, "public_address", format!("terraform_data.{host}.output"));
    k3s.extra_hcl += &format!("resource \"terraform_data\" \"{host}\" {{\n  input = \"{address}\"\n}}\n");
    Ok(k3s)
}

#[test]
fn the_urls_of_a_server_stay_known_while_another_is_added() -> Result<()> {
    let lab = k3s_lab("k3s-known-urls", &HOSTS[..2])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let user = "resource \"terraform_data\" \"urls\" {\n  input = [etcd_k3s_server.this[\"a1\"].url, etcd_k3s_server.this[\"a1\"].private_url]\n}\n";
    terraform.converge(&(K3sConfiguration::new(&lab, &HOSTS[..1])?.render() + user))?;
    let two = with_late_address(&lab, K3sConfiguration::new(&lab, &HOSTS[..2])?, "a2")?;
    let applied = terraform.converge(&(two.render() + user))?;
    ensure!(!applied.contains("terraform_data.urls will be"), "{applied}");

    terraform.write_file("main.tf", &(with_late_address(&lab, two, "a1")?.render() + user))?;
    let planned = terraform.run_with_codes("plan", &[])?.expect_success()?.flat_text();
    ensure!(planned.contains("terraform_data.urls will be updated"), "{planned}");
    Ok(())
}

#[test]
#[ignore = "needs Kubernetes: tests/slow kubernetes-provider"]
fn the_guides_config_map_outlives_changes_of_the_servers() -> Result<()> {
    let lab = k3s_lab("k3s-kubernetes", &HOSTS)?;
    let programs = etcd_lab::cache_dir().join("kubernetes/bin");
    install_binaries(&lab, &["a1", "b1"], &programs, &["kube-apiserver"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let architecture = if std::env::consts::ARCH == "aarch64" { "arm64" } else { "amd64" };
    let package =
        format!("../mirror/registry.terraform.io/hashicorp/kubernetes/{PROVIDER_VERSION}/linux_{architecture}");
    let package = terraform.work_dir().join(package);
    fs::create_dir_all(&package)?;
    fs::copy(programs.join("terraform-provider-kubernetes"), package.join("terraform-provider-kubernetes"))?;

    let mut page = PageSection::of_page("docs/guides/k3s.md", "The Kubernetes provider in the same state")?;
    let recipe = page.next_block("terraform")?;
    page.assert_all_blocks_used()?;
    let apply = |k3s: &K3sConfiguration, recipe: &str, greeting: &str, arguments: &[&str]| {
        terraform.write_config_and_init(&(k3s.render() + &recipe.replace("hello", greeting)))?;
        terraform.run_with_codes("apply", arguments)?.expect_success()?;
        let stored = run_on(&lab, "a1", &format!("{CURL_COMMAND}{CONFIG_MAPS_PATH}/app"))?;
        ensure!(stored.contains(greeting), "{stored}");
        terraform.assert_empty_plan()
    };
    apply(&K3sConfiguration::new(&lab, &HOSTS[..2])?, &recipe, "first", &[])?;
    let three = with_late_address(&lab, K3sConfiguration::new(&lab, &HOSTS)?, "b1")?;
    apply(&three, &recipe, "grown", &[]).context("a new server")?;
    let upgraded = three.with_server("install", format!("{{ host_path = {NEXT_K3S_BINARY:?} }}"));
    apply(&upgraded, &recipe, "upgraded", &[]).context("an upgrade")?;

    let through_b1 = recipe.replace("\"a1\"", "\"b1\"");
    apply(&upgraded, &through_b1, "replaced", &["-replace=etcd_k3s_server.this[\"a1\"]"]).context("a replacement")?;
    terraform.destroy().map(drop)
}
