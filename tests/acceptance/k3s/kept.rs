//! k3s clusters that earlier builds have made. The fixtures `k3s*` have their states and the files of their servers.

use std::fs;
use std::path::Path;

use etcd_lab::Fixture;

use super::agents::{admits_agent, server_attribute};
use super::*;
use crate::harness::observe::run_on;
use crate::takeover::fixtures::{restore_server_files, save_server_files};

const HOSTS: [&str; 2] = ["a1", "a2"];

const AGENT_TOKEN: &str = "kept-for-agents-0123456789";

fn with_agent_token(lab: &Lab) -> Result<K3sConfiguration> {
    Ok(K3sConfiguration::new(lab, &HOSTS)?.with_pods().with_cluster("agent_token", hcl_string(AGENT_TOKEN)))
}

fn with_files(lab: &Lab) -> Result<K3sConfiguration> {
    Ok(with_agent_token(lab)?.with_server("files", r#"{ "registries.yaml" = "mirrors: {}\n" }"#))
}

#[test]
#[ignore = "needs an older provider in OLD_PROVIDER, and writes a kept cluster to KEEP_STATE"]
fn an_older_provider_makes_the_kept_cluster() -> Result<()> {
    let kept = PathBuf::from(std::env::var_os("KEEP_STATE").context("KEEP_STATE names no folder")?);
    let lab = k3s_lab_with_interfaces("k3s-keep", &HOSTS, &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.use_provider(&std::env::var("OLD_PROVIDER").context("OLD_PROVIDER names no program")?)?;
    terraform.converge(&with_files(&lab)?.render())?;
    assert_one_cluster(&lab, &HOSTS)?;
    save_server_files(&lab, &kept)?;
    fs::copy(terraform.work_dir().join("terraform.tfstate"), kept.join("terraform.tfstate"))?;
    Ok(())
}

/// Puts the fixture's files on the servers and starts k3s. The files have no data, so k3s bootstraps and joins once
/// more, with the release's guard and options.
fn start_from_fixture(lab: &Lab, kept: &Path) -> Result<()> {
    for host in HOSTS {
        restore_server_files(lab, host, &kept.join("servers").join(host), Path::new("/"))?;
        let prepare = "chmod 600 /etc/ssh/ssh_host_ed25519_key && systemctl restart ssh && systemctl daemon-reload &&
            systemctl enable k3s && systemctl enable --now etcd-k3s-main etcd-k3s-main-check.timer";
        run_on(lab, host, prepare)?;
        lab.trust_host_key(host)?;
    }
    run_on(lab, "a1", "touch /etc/etcd-k3s/main/founding-permit && systemctl start k3s")?;
    let token = lab.read_file("a1", "/var/lib/rancher/k3s/server/token")?;
    lab.write_file("a2", "/etc/rancher/k3s/etcd-k3s.token", token.as_bytes())?;
    let join = "cd /etc/etcd-k3s/main && echo 'server: https://10.0.0.11:6443' >joining-permit && systemctl start k3s && rm joining-permit";
    run_on(lab, "a2", join)?;
    wait_for_one_cluster(lab, &HOSTS)
}

fn write_fixture_state(lab: &Lab, terraform: &Terraform<'_>, kept: &Path) -> Result<()> {
    // The stand-in is built again and again, and another program is a reason for a restart.
    let mut state: Value = serde_json::from_str(&fs::read_to_string(kept.join("terraform.tfstate"))?)?;
    let sum = run_on(lab, "a1", &format!("sha256sum {K3S_BINARY} | cut -d' ' -f1"))?;
    let resources = state["resources"].as_array_mut().into_iter().flatten();
    for servers in resources.filter(|resource| resource["type"] == "etcd_k3s_server") {
        for server in servers["instances"].as_array_mut().into_iter().flatten() {
            server["attributes"]["binary_sha256"] = sum.as_str().into();
        }
    }
    terraform.write_file("terraform.tfstate", &state.to_string())
}

#[test]
fn a_kept_k3s_cluster_is_taken_over_without_a_restart() -> Result<()> {
    let lab = k3s_lab_with_interfaces("k3s-kept", &HOSTS, &HOSTS)?;
    start_from_fixture(&lab, &Fixture::unpack("k3s"))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    write_fixture_state(&lab, &terraform, &Fixture::unpack("k3s"))?;
    let k3s = K3sConfiguration::new(&lab, &HOSTS)?.with_pods();
    terraform.write_config_and_init(&k3s.render())?;
    let before = k3s_processes(&lab, &HOSTS)?;
    let line = r#""flannel-iface" = "eth0""#;
    terraform
        .run_with_codes("apply", &[])?
        .expect_warning("flannel-on-public-interface", &[line, "flannel-iface: eth0"])?;
    terraform.assert_empty_plan()?;
    ensure!(k3s_processes(&lab, &HOSTS)? == before, "k3s was restarted");
    assert_eq!(terraform.attributes("etcd_k3s_cluster.main")?["pool"], "100.64.77.0/24");
    run_on(&lab, "a1", "! grep -r flannel-iface /etc/rancher/k3s")?;
    run_on(&lab, "a1", "nft list table ip etcd_k3s_main | grep 'ct original ip daddr 203.0.113.12 snat'")?;

    terraform.converge(&k3s.with_server("config", format!("{{ {line} }}")).render())?;
    ensure!(!terraform.apply()?.contains("private network"));
    assert_one_cluster(&lab, &HOSTS)?;
    destroy_and_assert_clean(&lab, &terraform)
}

#[test]
fn a_kept_k3s_cluster_keeps_its_agent_token() -> Result<()> {
    let lab = k3s_lab_with_interfaces("k3s-kept-token", &HOSTS, &HOSTS)?;
    let kept = Fixture::unpack("k3s-agent-token");
    start_from_fixture(&lab, &kept)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    write_fixture_state(&lab, &terraform, &kept)?;
    let k3s = with_agent_token(&lab)?;
    let agents_are_admitted = || {
        HOSTS.iter().try_for_each(|host| {
            let token = server_attribute(&terraform, host, "agent_join_token")?;
            ensure!(token.ends_with(&format!("::node:{AGENT_TOKEN}")), "{host}: {token}");
            let url = server_attribute(&terraform, host, "private_url")?;
            ensure!(admits_agent(&lab, host, &url, &token)?, "{host} refuses the token");
            Ok(())
        })
    };
    let before = k3s_processes(&lab, &HOSTS)?;
    terraform.converge(&k3s.render())?;
    ensure!(k3s_processes(&lab, &HOSTS)? == before, "k3s was restarted");
    agents_are_admitted()?;

    terraform.converge(&k3s.with_server("config", r#"{ "node-label" = "kept=yes" }"#).render())?;
    ensure!(k3s_processes(&lab, &HOSTS)? != before, "k3s runs without the new option");
    agents_are_admitted()?;
    assert_one_cluster(&lab, &HOSTS)?;
    destroy_and_assert_clean(&lab, &terraform)
}

#[test]
fn a_kept_k3s_cluster_still_owns_its_files() -> Result<()> {
    let lab = k3s_lab_with_interfaces("k3s-kept-files", &HOSTS, &HOSTS)?;
    let kept = Fixture::unpack("k3s-files");
    start_from_fixture(&lab, &kept)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    write_fixture_state(&lab, &terraform, &kept)?;
    // Only a file that is known as the provider's is overwritten, and not renamed.
    run_on(&lab, "a2", "echo edited >/etc/rancher/k3s/registries.yaml")?;
    let before = k3s_processes(&lab, &["a1"])?;
    terraform.converge(&with_files(&lab)?.render())?;
    ensure!(k3s_processes(&lab, &["a1"])? == before, "k3s was restarted");
    ensure!(run_on(&lab, "a2", "cat /etc/rancher/k3s/registries.*")? == "mirrors: {}");
    destroy_and_assert_clean(&lab, &terraform)
}

fn destroy_and_assert_clean(lab: &Lab, terraform: &Terraform<'_>) -> Result<()> {
    terraform.destroy()?;
    HOSTS.iter().try_for_each(|host| {
        let left = leftovers(lab, host)?;
        ensure!(left.is_empty(), "{host} has {left}");
        Ok(())
    })
}
