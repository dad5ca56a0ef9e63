//! CAs that the user provides, and clusters without TLS.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::fingerprint::HostFingerprints;
use crate::harness::observe::{assert_one_cluster, eventually, incoming_peer_addresses};
use crate::harness::terraform::{OPENTOFU_VERSION, Terraform};
use crate::lab_prefix;

const HOSTS: [&str; 2] = ["a1", "b1"];

/// Creates the CAs `peer` and `client` in the directory, each as a `.crt` and a `.key` file.
pub(crate) fn make_user_cas(dir: &Path) -> Result<()> {
    for name in ["peer", "client"] {
        let made = Command::new("openssl")
            .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"])
            .args(["-nodes", "-days", "30", "-subj", &format!("/DC=com/DC=example/CN={name} authority of ours")])
            .args(["-addext", "keyUsage=critical,keyCertSign,cRLSign"])
            .arg("-keyout")
            .arg(dir.join(format!("{name}.key")))
            .arg("-out")
            .arg(dir.join(format!("{name}.crt")))
            .output()?;
        ensure!(made.status.success(), "openssl: {}", String::from_utf8_lossy(&made.stderr));
    }
    Ok(())
}

/// Bootstraps the cluster, checks that its members use the CAs in Terraform's working directory, and destroys it.
fn bootstrap_and_check_cas(lab: &Lab, terraform: &Terraform, before: &HostFingerprints) -> Result<()> {
    terraform.apply()?;
    assert_one_cluster(lab, &HOSTS)?;
    terraform.assert_empty_plan()?;
    let state = fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
    for ca in ["peer", "client"] {
        let certificate = fs::read_to_string(terraform.work_dir().join(format!("{ca}.crt")))?;
        let key = fs::read_to_string(terraform.work_dir().join(format!("{ca}.key")))?;
        let middle = key.lines().nth(1).context("a key of one line")?;
        ensure!(!state.contains(middle), "the key of the {ca} authority is in the state");
        for host in HOSTS {
            let there = lab.read_file(host, &format!("/etc/etcd/main/pki/{ca}-ca.crt"))?;
            ensure!(there.trim() == certificate.trim(), "{host} trusts another {ca} authority");
            let found =
                lab.exec(host, &format!("grep -rlF {} /etc /var/lib/etcd-members /run /tmp", hcl_string(middle)))?;
            ensure!(found.stdout.is_empty(), "the authority's key is on {host}: {}", found.stdout);
        }
    }
    ensure!(!state.contains("PRIVATE KEY"), "a private key is in the state");
    terraform.destroy()?;
    before.assert_unchanged(lab)
}

#[test]
fn a_cluster_uses_the_users_cas() -> Result<()> {
    check_user_cas("authorities", "1.15")
}

#[test]
fn a_cluster_uses_the_users_cas_with_opentofu() -> Result<()> {
    check_user_cas("authorities-tofu", OPENTOFU_VERSION)
}

fn check_user_cas(test: &str, terraform: &str) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(test)).only_hosts(&HOSTS).start()?;
    let before = HostFingerprints::take(&lab)?;
    let terraform = Terraform::new(&lab, terraform)?;
    make_user_cas(&terraform.work_dir())?;
    let base = Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?
        .with_member("on_destroy", hcl_string("delete_data"))
        .with_cluster(
            "tls",
            "{\n    peer_ca_certificate = file(\"peer.crt\")\n    client_ca_certificate = file(\"client.crt\")\n  }",
        );

    // No key at all: the members can't be given certificates, and that is reported before etcd is touched.
    terraform.write_config_and_init(&base.render())?;
    ErrorDiagnostic::assert_on_attribute(
        &terraform.apply_errors()?,
        "etcd_member.this[\"a1\"]",
        "cluster",
        &["certificate_authorities", "_wo"],
    )?;

    let keys = "{ main = { peer_private_key = file(\"peer.key\"), client_private_key = file(\"client.key\") } }";
    terraform.write_file("main.tf", &base.clone().with_provider("certificate_authorities", keys).render())?;
    bootstrap_and_check_cas(&lab, &terraform, &before).context("keys given to the provider")?;

    let members = base
        .with_member("peer_ca_private_key_wo", "file(\"peer.key\")")
        .with_member("client_ca_private_key_wo", "file(\"client.key\")");
    terraform.write_file("main.tf", &members.render())?;
    bootstrap_and_check_cas(&lab, &terraform, &before).context("keys given to the members")
}

#[test]
fn a_cluster_without_tls_warns_and_never_listens_on_all_addresses() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("no-tls")).only_hosts(&HOSTS).start()?;
    let before = HostFingerprints::take(&lab)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let configuration = Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?
        .with_member("on_destroy", hcl_string("delete_data"))
        .with_cluster("tls", "{ enabled = false }");
    terraform.write_config_and_init(&configuration.render())?;
    let output = terraform.apply()?;
    ensure!(output.contains("without TLS"), "no warning in:\n{output}");
    assert_one_cluster(&lab, &HOSTS)?;
    for host in HOSTS {
        eventually(&format!("{host} hears from its peer"), || Ok(incoming_peer_addresses(&lab, host)?.len() == 1))?;
        let text = lab.read_file(host, "/etc/etcd/main/etcd.yaml")?;
        ensure!(!text.contains("https://"), "{host}:\n{text}");
        // Without TLS never on all addresses.
        let listening = lab.exec(host, "ss -Hltn 'sport = :2379' | awk '{print $4}'")?.stdout;
        ensure!(
            !["0.0.0.0:", "*:", "[::]:"].iter().any(|all| listening.contains(all)),
            "{host} listens on {listening}"
        );
    }
    terraform.assert_empty_plan()?;
    terraform.destroy()?;
    before.assert_unchanged(&lab)
}
