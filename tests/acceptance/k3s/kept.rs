//! k3s clusters that earlier releases have made. The folders `kept` and `kept-agent-token` have their states and the files of their servers.

use std::fs;
use std::path::Path;

use super::agents::{admits, attribute};
use super::*;
use crate::harness::outside::on;
use crate::takeover::upgrades::{keep_files, put_back};

const HOSTS: [&str; 2] = ["a1", "a2"];

const AGENT_TOKEN: &str = "kept-for-agents-0123456789";

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/acceptance/k3s")
        .join(name)
}

fn with_agent_token(lab: &Lab) -> Result<K3s> {
    Ok(K3s::new(lab, &HOSTS)?
        .with_pods()
        .cluster("agent_token", quoted(AGENT_TOKEN)))
}

#[test]
#[ignore = "needs an older provider in OLD_PROVIDER, and writes a kept cluster to KEEP_STATE"]
fn an_older_provider_makes_the_kept_cluster() -> Result<()> {
    let kept = PathBuf::from(std::env::var_os("KEEP_STATE").context("KEEP_STATE names no folder")?);
    let lab = lab_with("k3s-keep", &HOSTS, &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.use_provider(&std::env::var("OLD_PROVIDER").context("OLD_PROVIDER names no program")?)?;
    terraform.converge(&with_agent_token(&lab)?.render())?;
    one_cluster(&lab, &HOSTS)?;
    keep_files(&lab, &kept)?;
    fs::copy(
        terraform.work().join("terraform.tfstate"),
        kept.join("terraform.tfstate"),
    )?;
    Ok(())
}

/// The kept files have no data, so k3s founds and joins once more, with the release's guard and options.
fn start_kept(lab: &Lab, kept: &Path) -> Result<()> {
    for host in HOSTS {
        put_back(lab, host, &kept.join("servers").join(host), Path::new("/"))?;
        let prepare = "chmod 600 /etc/ssh/ssh_host_ed25519_key && systemctl restart ssh && systemctl daemon-reload &&
            systemctl enable k3s && systemctl enable --now etcd-k3s-main etcd-k3s-main-check.timer";
        on(lab, host, prepare)?;
        lab.trust(host)?;
    }
    on(
        lab,
        "a1",
        "touch /etc/etcd-k3s/main/founding-permit && systemctl start k3s",
    )?;
    let token = lab.read_file("a1", "/var/lib/rancher/k3s/server/token")?;
    lab.write_file("a2", "/etc/rancher/k3s/etcd-k3s.token", token.as_bytes())?;
    let join = "cd /etc/etcd-k3s/main && echo 'server: https://10.0.0.11:6443' >joining-permit && systemctl start k3s && rm joining-permit";
    on(lab, "a2", join)?;
    becomes_one_cluster(lab, &HOSTS)
}

fn put_state(lab: &Lab, terraform: &Terraform<'_>, kept: &Path) -> Result<()> {
    // The stand-in is built again and again, and another program is a reason for a restart.
    let mut state: Value = serde_json::from_str(&fs::read_to_string(kept.join("terraform.tfstate"))?)?;
    let sum = on(lab, "a1", &format!("sha256sum {PROGRAM} | cut -d' ' -f1"))?;
    let resources = state["resources"].as_array_mut().into_iter().flatten();
    for servers in resources.filter(|resource| resource["type"] == "etcd_k3s_server") {
        for server in servers["instances"].as_array_mut().into_iter().flatten() {
            server["attributes"]["binary_sha256"] = sum.as_str().into();
        }
    }
    terraform.write("terraform.tfstate", &state.to_string())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_kept_k3s_cluster_is_taken_over_without_a_restart() -> Result<()> {
    let lab = lab_with("k3s-kept", &HOSTS, &HOSTS)?;
    start_kept(&lab, &folder("kept"))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    put_state(&lab, &terraform, &folder("kept"))?;
    let k3s = K3s::new(&lab, &HOSTS)?.with_pods();
    terraform.configure(&k3s.render())?;
    let before = processes(&lab, &HOSTS)?;
    let line = r#""flannel-iface" = "eth0""#;
    terraform
        .coded("apply", &[])?
        .warned("flannel-on-public-interface", &[line, "flannel-iface: eth0"])?;
    terraform.nothing_to_do()?;
    ensure!(processes(&lab, &HOSTS)? == before, "k3s was restarted");
    on(&lab, "a1", "! grep -r flannel-iface /etc/rancher/k3s")?;
    on(
        &lab,
        "a1",
        "nft list table ip etcd_k3s_main | grep 'ct original ip daddr 203.0.113.12 snat'",
    )?;

    terraform.converge(&k3s.server("config", format!("{{ {line} }}")).render())?;
    ensure!(!terraform.apply()?.contains("private network"));
    one_cluster(&lab, &HOSTS)?;
    destroy(&lab, &terraform)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_kept_k3s_cluster_keeps_its_agent_token() -> Result<()> {
    let lab = lab_with("k3s-kept-token", &HOSTS, &HOSTS)?;
    let kept = folder("kept-agent-token");
    start_kept(&lab, &kept)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    put_state(&lab, &terraform, &kept)?;
    let k3s = with_agent_token(&lab)?;
    let agents_are_admitted = || {
        HOSTS.iter().try_for_each(|host| {
            let token = attribute(&terraform, host, "agent_join_token")?;
            ensure!(token.ends_with(&format!("::node:{AGENT_TOKEN}")), "{host}: {token}");
            let url = attribute(&terraform, host, "private_url")?;
            ensure!(admits(&lab, host, &url, &token)?, "{host} refuses the token");
            Ok(())
        })
    };
    let before = processes(&lab, &HOSTS)?;
    terraform.converge(&k3s.render())?;
    ensure!(processes(&lab, &HOSTS)? == before, "k3s was restarted");
    agents_are_admitted()?;

    terraform.converge(&k3s.server("config", r#"{ "node-label" = "kept=yes" }"#).render())?;
    ensure!(processes(&lab, &HOSTS)? != before, "k3s runs without the new option");
    agents_are_admitted()?;
    one_cluster(&lab, &HOSTS)?;
    destroy(&lab, &terraform)
}

fn destroy(lab: &Lab, terraform: &Terraform<'_>) -> Result<()> {
    terraform.destroy()?;
    HOSTS.iter().try_for_each(|host| {
        let left = leftovers(lab, host)?;
        ensure!(left.is_empty(), "{host} has {left}");
        Ok(())
    })
}
