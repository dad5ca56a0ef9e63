//! Real API servers of Kubernetes on a cluster that is changed, with `examples/kubernetes` and the steps of its guide.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec};
use serde_json::Value;

use crate::disasters::restore::restore_hcl;
use crate::disasters::snapshots::snapshot_hcl;
use crate::harness::configuration::Configuration;
use crate::harness::observe::{eventually, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const API_SERVERS: [&str; 2] = ["a1", "b1"];
pub(crate) const CURL_COMMAND: &str = "curl -sk -m 20 -H 'Authorization: Bearer secret' https://127.0.0.1:6443";
pub(crate) const CONFIG_MAPS_PATH: &str = "/api/v1/namespaces/default/configmaps";
/// The flags of kube-apiserver that have nothing to do with etcd.
pub(crate) const API_SERVER_FLAGS: &str = "--token-auth-file=/root/tokens --service-cluster-ip-range=10.96.0.0/16 --service-account-issuer=https://test \
    --service-account-key-file=/root/accounts.key --service-account-signing-key-file=/root/accounts.key --endpoint-reconciler-type=none";

/// Installs kube-apiserver on a1 and b1, with the files that [`API_SERVER_FLAGS`] names.
pub(crate) fn install_api_servers(lab: &Lab, programs: &Path) -> Result<()> {
    install_binaries(lab, &API_SERVERS, programs, &["kube-apiserver"])
}

/// Copies these binaries from a local directory to the hosts, and creates the token and key files for an API server
/// there.
pub(crate) fn install_binaries(lab: &Lab, hosts: &[&str], dir: &Path, programs: &[&str]) -> Result<()> {
    for host in hosts {
        for program in programs {
            lab.write_file(host, &format!("/root/{program}"), &std::fs::read(dir.join(program))?)?;
        }
        run_on(
            lab,
            host,
            "cd /root && chmod +x kube-* && echo secret,admin,1,system:masters >tokens && openssl genrsa -out accounts.key",
        )?;
    }
    Ok(())
}

struct Kubernetes<'a> {
    lab: &'a Lab,
    terraform: Terraform<'a>,
}

impl Kubernetes<'_> {
    fn apply(&self, configuration: &Configuration) -> Result<()> {
        self.terraform.write_file("main.tf", &configuration.render())?;
        self.terraform.apply().map(drop)
    }

    /// Restarts one API server after the other, with the files and flags from Terraform's outputs.
    fn restart_api_servers(&self) -> Result<()> {
        let (files, flags) = (self.terraform.output_value("files")?, self.terraform.output_value("apiserver_flags")?);
        for host in API_SERVERS {
            for (path, text) in files.as_object().context("no files")? {
                self.lab.write_file(host, path, text.as_str().context("no text")?.as_bytes())?;
            }
            let flags = flags[self.lab.spec().site_of(host)?].as_str().context("no flags")?;
            run_on(
                self.lab,
                host,
                &format!(
                    "systemctl stop api; systemd-run --collect -p TimeoutStopSec=3 --unit api /root/kube-apiserver {API_SERVER_FLAGS} {flags}"
                ),
            )?;
            eventually("the API server is ready", || {
                Ok(self.lab.exec(host, &format!("{CURL_COMMAND}/readyz -f"))?.success())
            })
            .with_context(|| run_on(self.lab, host, "journalctl -u api -n 20 -o cat").unwrap_or_default())?;
        }
        Ok(())
    }

    /// Writes through both API servers during `change`. Checks that each keeps working without a restart, and has every
    /// write that it acknowledged.
    fn assert_writes_survive(&self, name: &str, change: impl FnOnce() -> Result<()>) -> Result<()> {
        for host in API_SERVERS {
            let writes = format!(
                r#"n=0; while sleep 0.3; do n=$((n + 1)); map={name}-{host}-$n
                {CURL_COMMAND}{CONFIG_MAPS_PATH} -o /dev/null -w "%{{http_code}} $map\n" --json "{{\"metadata\":{{\"name\":\"$map\"}}}}" >>/root/written; done"#
            );
            self.lab.write_file(host, "/root/write", writes.as_bytes())?;
            run_on(self.lab, host, ": >/root/written; systemd-run --collect --unit write sh /root/write")?;
        }
        change().context(name.to_owned())?;
        for host in API_SERVERS {
            let log = || self.lab.read_file(host, "/root/written");
            let before = log()?.lines().count();
            eventually("ten writes in a row succeed", || {
                let log = log()?;
                Ok(log.lines().count() >= before + 10
                    && log.lines().rev().take(10).all(|line| line.starts_with("201 ")))
            })?;
            run_on(self.lab, host, "systemctl stop write")?;
            let (log, listed) = (log()?, self.list_config_maps(host)?.to_string());
            let written: Vec<&str> = log.lines().filter_map(|line| line.strip_prefix("201 ")).collect();
            for map in &written {
                ensure!(listed.contains(&format!("{map:?}")), "{map} was lost");
            }
            eprintln!("{name}, {host}: {} of {} writes succeeded", written.len(), log.lines().count());
        }
        Ok(())
    }

    fn list_config_maps(&self, host: &str) -> Result<Value> {
        Ok(serde_json::from_str(&run_on(self.lab, host, &format!("{CURL_COMMAND}{CONFIG_MAPS_PATH} -f --retry 5"))?)?)
    }

    /// Checks that kubeadm derives the same flags from the output `kubeadm_configuration`.
    fn assert_kubeadm_flags_match(&self, programs: &Path) -> Result<()> {
        let configuration = self.terraform.output_value("kubeadm_configuration")?;
        self.lab.write_file("a1", "/root/kubeadm", &std::fs::read(programs.join("kubeadm"))?)?;
        self.lab.write_file("a1", "/root/kubeadm.yaml", configuration["A"].as_str().context("no text")?.as_bytes())?;
        let script = "cd /root && chmod +x kubeadm && echo \"kubernetesVersion: $(./kubeadm version -o short)\" >>kubeadm.yaml && \
            ./kubeadm init phase control-plane apiserver --config kubeadm.yaml && cat /etc/kubernetes/manifests/kube-apiserver.yaml";
        let manifest = run_on(self.lab, "a1", script)?;
        for flag in self.terraform.output_value("apiserver_flags")?["A"].as_str().context("no flags")?.split(' ') {
            ensure!(manifest.contains(flag), "{flag} is not in {manifest}");
        }
        Ok(())
    }

    /// Restores a snapshot, and checks that a client that watches from a later revision learns that it missed events.
    fn check_restore_expires_watches(&self, configuration: Configuration) -> Result<()> {
        self.terraform.write_file("snapshot.tf", &snapshot_hcl("path = \"main.db\""))?;
        self.terraform.apply()?;
        self.assert_writes_survive("later", || Ok(()))?;
        let listed = self.list_config_maps("a1")?;
        let observed = listed["metadata"]["resourceVersion"].as_str().context("no version")?;
        self.terraform.destroy()?;
        self.terraform.write_file("snapshot.tf", "")?;
        self.apply(
            &configuration.with_cluster("restore", restore_hcl(Path::new("main.db"), ", bump_revision = 1000000000")),
        )?;
        self.restart_api_servers()?;
        let now = self.list_config_maps("b1")?.to_string();
        ensure!(now.contains("upgrade-a1-") && !now.contains("later-a1-"), "{now}");
        let watched =
            run_on(self.lab, "a1", &format!("{CURL_COMMAND}{CONFIG_MAPS_PATH}'?watch=1&resourceVersion={observed}'"))?;
        ensure!(watched.contains("\"code\":410"), "{watched}");
        self.assert_writes_survive("restored", || Ok(()))
    }
}

#[test]
#[ignore = "needs K8S_BIN, a folder with kube-apiserver and kubeadm: run it by name"]
fn api_servers_keep_running_while_their_cluster_changes() -> Result<()> {
    let programs = PathBuf::from(std::env::var("K8S_BIN").context("K8S_BIN")?);
    let lab = LabSpec::standard(&lab_prefix("k8s")).start()?;
    lab.set_all_link_delays(Delay::ms(25.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_file("kubernetes.tf", include_str!("../../../examples/kubernetes/kubernetes.tf"))?;
    terraform.write_config_and_init(&Configuration::new(&lab, &["a1", "b1", "c1"], "3.5.30")?.render())?;
    terraform.apply()?;
    let kubernetes = Kubernetes { lab: &lab, terraform };
    install_api_servers(&lab, &programs)?;
    kubernetes.restart_api_servers()?;
    kubernetes.assert_kubeadm_flags_match(&programs)?;
    let on_servers = |hosts: &[&str]| Configuration::new(&lab, hosts, "3.6.16");

    kubernetes.assert_writes_survive("upgrade", || kubernetes.apply(&on_servers(&["a1", "b1", "c1"])?))?;
    kubernetes.assert_writes_survive("growth", || kubernetes.apply(&on_servers(&["a1", "a2", "b1", "c1"])?))?;
    kubernetes.assert_writes_survive("lost-network", || lab.set_plugged("c1", false))?;
    let replaced = on_servers(&["a1", "a2", "b1", "b2"])?;
    kubernetes.assert_writes_survive("replacement", || kubernetes.apply(&replaced))?;

    let rotated = replaced.with_cluster("tls", "{ ca_rotation = \"2\" }");
    kubernetes.assert_writes_survive("rotation-1", || kubernetes.apply(&rotated))?;
    kubernetes.restart_api_servers()?;
    let rotated = rotated.with_cluster("tls", "{ ca_rotation = \"step 2\" }");
    kubernetes.assert_writes_survive("rotation-2", || kubernetes.apply(&rotated))?;
    kubernetes.restart_api_servers()?;
    let rotated = rotated.with_cluster("tls", "{ ca_rotation = \"step 3\" }");
    kubernetes.assert_writes_survive("rotation-3", || kubernetes.apply(&rotated))?;
    kubernetes.check_restore_expires_watches(rotated)
}
