//! The defaults that a cluster's create stores: WireGuard, and the encryption of Secrets.

use super::*;
use crate::harness::observe::run_on;

const BOTH: &str = "flannel-backend: wireguard-native secrets-encryption: true";

fn default_options(lab: &Lab, host: &str) -> Result<String> {
    run_on(lab, host, "grep -E '^(flannel-backend|secrets-)' /etc/rancher/k3s/config.yaml.d/50-* | xargs")
}

/// A configuration that leaves flannel's backend to the provider.
fn without_backend(lab: &Lab, hosts: &[&str]) -> Result<K3sConfiguration> {
    Ok(K3sConfiguration::new(lab, hosts)?.with_server("config", "{ disable-agent = true }"))
}

#[test]
fn a_new_cluster_encrypts_in_one_network_and_an_import_reads_that() -> Result<()> {
    let lab = k3s_lab("k3s-defaults", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = without_backend(&lab, &["a1"])?;
    terraform.converge(&k3s.render())?;
    assert_eq!(default_options(&lab, "a1")?, BOTH);
    run_on(&lab, "a1", "grep aescbc /var/lib/rancher/k3s/server/cred/encryption-config.json")?;

    let before = k3s_processes(&lab, &["a1"])?;
    terraform.run(&["state", "rm", "etcd_k3s_cluster.main"])?.ok()?;
    let a1 = r#"{ network = etcd_server.a1.network, private_address = "10.0.0.11", public_address = "203.0.113.11" }"#;
    let id = format!("jsonencode({{ name = \"main\", servers = {{ a1 = {a1} }} }})");
    terraform.converge(&format!("{}import {{\nto = etcd_k3s_cluster.main\nid = {id}\n}}\n", k3s.render()))?;
    assert_eq!(default_options(&lab, "a1")?, BOTH);
    ensure!(k3s_processes(&lab, &["a1"])? == before, "k3s was restarted");
    Ok(())
}

#[test]
fn a_cluster_without_the_defaults_keeps_its_options_and_never_returns_to_vxlan() -> Result<()> {
    let lab = k3s_lab("k3s-no-defaults", &["a1", "a2"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let one = without_backend(&lab, &["a1"])?;
    // The cluster's state loses the defaults before any server has them.
    terraform.converge(&one.clone().running_on(&[]).render())?;
    let state = std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
    let mut state: Value = serde_json::from_str(&state)?;
    let resources = state["resources"].as_array_mut().into_iter().flatten();
    for cluster in resources.filter(|resource| resource["type"] == "etcd_k3s_cluster") {
        let attributes = cluster["instances"][0]["attributes"].as_object_mut().context("no attributes")?;
        attributes.retain(|name, _| !["wireguard", "secrets_encryption"].contains(&name.as_str()));
    }
    terraform.write_file("terraform.tfstate", &state.to_string())?;
    terraform.converge(&one.render())?;

    let before = k3s_processes(&lab, &["a1"])?;
    terraform.converge(&without_backend(&lab, &["a1", "a2"])?.render())?;
    terraform.run_with_codes("apply", &["-replace=etcd_k3s_server.this[\"a2\"]"])?.expect_success()?;
    assert_eq!([default_options(&lab, "a1")?, default_options(&lab, "a2")?], ["", ""]);
    ensure!(k3s_processes(&lab, &["a1"])? == before, "k3s was restarted");

    terraform.converge(&one.render())?;
    for remote_agents in ["true", "false"] {
        terraform.converge(&one.clone().with_cluster("remote_agents", remote_agents).render())?;
        assert_eq!(default_options(&lab, "a1")?, "flannel-backend: wireguard-native");
    }
    Ok(())
}

#[test]
fn no_default_overrides_the_servers_own_file_at_the_first_start() -> Result<()> {
    let lab = k3s_lab("k3s-own-file", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let write_own_file = |text: &str| lab.write_file("a1", "/etc/rancher/k3s/config.yaml", text.as_bytes());
    write_own_file("flannel-backend: none\r\nsecrets-encryption: false\r\n")?;
    let k3s = without_backend(&lab, &["a1"])?;
    terraform.write_config_and_init(&k3s.render())?;
    let line = r#""flannel-backend" = "none""#;
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-option-overridden", &[line])?;
    let k3s = k3s.with_server("config", format!("{{ disable-agent = true, {line} }}"));
    terraform.write_file("main.tf", &k3s.render())?;
    terraform
        .run_with_codes("apply", &[])?
        .expect_refusal("k3s-option-overridden", &[r#""secrets-encryption" = "false""#])?;
    run_on(&lab, "a1", "test ! -e /etc/systemd/system/k3s.service")?;

    write_own_file("cluster-cidr: 10.52.0.0/16\n")?;
    terraform
        .run_with_codes("apply", &[])?
        .expect_refusal("k3s-option-overridden", &[r#""cluster-cidr" = "10.52.0.0/16""#])?;

    write_own_file(
        "flannel-backend: vxlan\nsecrets-encryption: true\n# secrets-encryption: false\ncluster-cidr: 10.42.0.0/16\n",
    )?;
    terraform.converge(&k3s.render())?;
    // A server that has run starts again, whatever its file says.
    write_own_file("secrets-encryption: false\n")?;
    run_on(&lab, "a1", "systemctl stop k3s")?;
    terraform.apply().map(drop)
}

#[test]
fn a_cluster_that_runs_with_its_own_range_still_grows() -> Result<()> {
    let hosts = ["a1", "a2"];
    let lab = k3s_lab("k3s-own-range", &hosts)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = without_backend(&lab, &hosts)?;
    terraform.converge(&k3s.clone().running_on(&["a1"]).render())?;
    for host in hosts {
        lab.write_file(host, "/etc/rancher/k3s/config.yaml", b"cluster-cidr: 10.52.0.0/16\n")?;
    }
    run_on(&lab, "a1", "systemctl restart k3s")?;
    terraform.converge(&k3s.render())?;
    assert_one_cluster(&lab, &hosts).map(drop)
}
