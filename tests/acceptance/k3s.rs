//! k3s with embedded etcd across networks. The tests run a stand-in for k3s, unless `K3S_BIN` names a real one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Hairpin, Lab, LabSpec};
use serde_json::Value;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::fingerprint::HostFingerprints;
use crate::harness::observe::eventually;
use crate::harness::stripped_binary::stripped_copy;
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

mod addresses;
mod agents;
mod binary;
mod certificates;
mod credentials;
mod data_volumes;
mod datastore;
mod dead_bastion;
mod declared_files;
mod defaults;
mod deleted_machines;
mod drift;
mod etcd_blocks;
mod firewalls;
mod flannel;
mod guide;
pub(crate) mod host_firewalls;
mod interfaces;
mod kept;
mod kubernetes_provider;
mod layout_edits;
mod layouts;
mod linked_data;
mod lost;
mod names;
mod objects;
mod options;
mod pod_network;
mod pods;
mod power_cuts;
mod real_conditions;
mod real_program;
mod refusals;
mod releases;
mod removed;
mod servers;
mod silent_connections;
mod snapshots;
mod tokens;
mod translation;
mod unusable_programs;
mod volumes;

const ETCD_VERSION: &str = "3.6.16";
/// The path on the hosts at which the tests install k3s. [`NEXT_K3S_BINARY`] is that of a later version.
const K3S_BINARY: &str = "/opt/k3s-bin/k3s";
const NEXT_K3S_BINARY: &str = "/opt/k3s-bin/next/k3s";
const NEXT_VERSION: &str = "v1.36.4+stand-in";

/// The path of a real k3s from `K3S_BIN`, if that is set.
fn real_k3s_binary() -> Option<PathBuf> {
    std::env::var_os("K3S_BIN").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// The local path of the k3s that the tests run: the real one if there is one, or else the stand-in.
fn k3s_binary() -> Result<PathBuf> {
    real_k3s_binary().map_or_else(|| stripped_copy(env!("CARGO_BIN_EXE_k3s-stand-in")), Ok)
}

/// Starts a lab with k3s on every host. Its sites are 50 ms apart, and their routers have no hairpin NAT.
fn k3s_lab(test: &str, hosts: &[&str]) -> Result<Lab> {
    k3s_lab_with_interfaces(test, hosts, &[])
}

/// Like [`k3s_lab`], but the hosts in `two_interfaces` have their public address on an interface.
fn k3s_lab_with_interfaces(test: &str, hosts: &[&str], two_interfaces: &[&str]) -> Result<Lab> {
    let builder = LabSpec::standard(&lab_prefix(test)).hairpin(Hairpin::Dropped).with_public_interfaces(two_interfaces);
    let lab = builder.only_hosts(hosts).start()?;
    lab.set_all_link_delays(Delay::ms(25.0))?;
    for host in hosts {
        install_k3s_binary(&lab, host)?;
    }
    Ok(lab)
}

fn install_k3s_binary(lab: &Lab, host: &str) -> Result<()> {
    let program = k3s_binary()?;
    let bytes = std::fs::read(&program).with_context(|| format!("reading {}", program.display()))?;
    lab.write_file(host, K3S_BINARY, &bytes)?;
    let script = format!(
        "chmod 755 {K3S_BINARY}; mkdir -p $(dirname {NEXT_K3S_BINARY}); ln {K3S_BINARY} {NEXT_K3S_BINARY}; echo {NEXT_VERSION} >{NEXT_K3S_BINARY}.version"
    );
    lab.exec(host, &script)?.ok().map(drop)
}

/// The process of k3s on each host.
fn k3s_processes(lab: &Lab, hosts: &[&str]) -> Result<Vec<String>> {
    let each = hosts.iter().map(|host| lab.exec(host, "systemctl show -p MainPID --value k3s")?.ok());
    each.collect()
}

/// How long each step of a test took.
struct StepTimer(std::time::Instant);

impl StepTimer {
    fn start() -> Self {
        Self(std::time::Instant::now())
    }

    fn log_step(&mut self, what: &str) {
        eprintln!("{:6.1} s  {what}", self.0.elapsed().as_secs_f64());
        self.0 = std::time::Instant::now();
    }
}

/// The Terraform configuration of the k3s cluster `main`, in which a test can override any argument.
#[derive(Clone)]
struct K3sConfiguration {
    base: Configuration,
    cluster_arguments: BTreeMap<String, String>,
    server_arguments: BTreeMap<String, String>,
    /// The servers that run k3s. `None` means all of them.
    k3s_hosts: Option<Vec<String>>,
    extra_hcl: String,
}

impl K3sConfiguration {
    fn new(lab: &Lab, hosts: &[&str]) -> Result<Self> {
        Ok(Self {
            base: Configuration::new(lab, hosts, ETCD_VERSION)?.only_servers(),
            cluster_arguments: BTreeMap::new(),
            server_arguments: BTreeMap::from([
                ("install".to_owned(), format!("{{ host_path = {} }}", hcl_string(K3S_BINARY))),
                (
                    "config".to_owned(),
                    "{ \"disable-agent\" = \"true\", \"flannel-backend\" = \"none\", \"disable\" = jsonencode([\"traefik\", \"servicelb\"]) }"
                        .to_owned(),
                ),
                ("on_destroy".to_owned(), hcl_string("delete_data")),
            ]),
            k3s_hosts: None,
            extra_hcl: String::new(),
        })
    }

    fn running_on(mut self, hosts: &[&str]) -> Self {
        self.k3s_hosts = Some(hosts.iter().map(|host| (*host).to_owned()).collect());
        self
    }

    fn with_server(mut self, name: &str, expression: impl Into<String>) -> Self {
        self.server_arguments.insert(name.to_owned(), expression.into());
        self
    }

    fn with_cluster(mut self, name: &str, expression: impl Into<String>) -> Self {
        self.cluster_arguments.insert(name.to_owned(), expression.into());
        self
    }

    /// Runs k3s on the `etcd_member` of each server.
    fn with_etcd_datastore(mut self) -> Self {
        let pki = "/etc/etcd/main/pki";
        let files = format!(
            "ca_file = \"{pki}/client-ca.crt\", cert_file = \"{pki}/server.crt\", key_file = \"{pki}/server.key\""
        );
        self.base.only_servers = false;
        self.with_cluster("datastore", format!("{{ endpoint = \"https://127.0.0.1:2379\", {files} }}"))
            .with_server("depends_on", "[etcd_member.this]")
    }

    /// Has the servers run pods, with k3s' defaults.
    fn with_pods(self) -> Self {
        self.with_server("config", "{}")
    }

    fn render(&self) -> String {
        assert!(
            real_k3s_binary().is_none() || self.server_arguments["config"].contains("disable-agent"),
            "a kubelet in a container would change the settings of the whole machine"
        );
        let mut text = self.base.render();
        let names: Vec<&String> = self.base.servers.keys().collect();
        let servers: Vec<String> = names.iter().map(|name| format!("{name} = etcd_server.{name}")).collect();
        let arguments = |all: &BTreeMap<String, String>| {
            all.iter().fold(String::new(), |text, (name, value)| format!("{text}  {name} = {value}\n"))
        };
        let _ = writeln!(
            text,
            "resource \"etcd_k3s_cluster\" \"main\" {{\n  name = \"main\"\n  servers = {{ {} }}\n{}}}",
            servers.join(", "),
            arguments(&self.cluster_arguments)
        );
        let all = || names.iter().map(|name| (*name).clone()).collect();
        let running: Vec<String> = self.k3s_hosts.clone().unwrap_or_else(all);
        let running: Vec<String> = running.iter().map(|name| hcl_string(name)).collect();
        let _ = writeln!(
            text,
            "resource \"etcd_k3s_server\" \"this\" {{\n  for_each = toset([{}])\n  cluster = etcd_k3s_cluster.main\n  server = each.key\n{}}}",
            running.join(", "),
            arguments(&self.server_arguments)
        );
        text + &self.extra_hcl
    }
}

/// `etcdctl` as a client of the etcd at this address, with the certificate that k3s has for that.
fn etcdctl_command(address: &str) -> String {
    let tls = "/var/lib/rancher/k3s/server/tls/etcd";
    format!(
        "env ETCDCTL_API=3 /opt/etcd/{ETCD_VERSION}/etcdctl --endpoints=https://{address}:2379 --cacert={tls}/server-ca.crt --cert={tls}/client.crt \
         --key={tls}/client.key"
    )
}

/// Runs `etcdctl` on the host as a client of the etcd in its k3s.
fn k3s_etcdctl(lab: &Lab, host: &str, arguments: &str) -> Result<String> {
    let command = etcdctl_command("127.0.0.1");
    lab.exec(
        host,
        // k3s has an election timeout of five seconds.
        &format!("{command} --dial-timeout=5s --command-timeout=20s {arguments}"),
    )?
    .ok()
    .with_context(|| format!("etcdctl {arguments} on {host}"))
}

/// Maps each voter's server name to the address in its peer URL, from the member list on this host.
fn voter_addresses(lab: &Lab, host: &str) -> Result<BTreeMap<String, String>> {
    let listed: Value = serde_json::from_str(&k3s_etcdctl(lab, host, "member list -w json")?)?;
    let members = listed["members"].as_array().cloned().unwrap_or_default();
    let voters = members.iter().filter(|one| !one["isLearner"].as_bool().unwrap_or(false));
    let voters = voters.map(|one| {
        let name = one["name"].as_str().unwrap_or_default();
        // k3s appends eight characters of its own.
        let server = name.rsplit_once('-').map_or(name, |(server, _)| server).to_owned();
        let url = one["peerURLs"][0].as_str().unwrap_or_default();
        (server, url.trim_start_matches("https://").trim_end_matches(":2380").to_owned())
    });
    Ok(voters.collect())
}

/// Checks that exactly these hosts vote, and that each one reads the writes of every other.
fn assert_one_cluster(lab: &Lab, hosts: &[&str]) -> Result<BTreeMap<String, String>> {
    let all = voter_addresses(lab, hosts.first().context("no hosts")?)?;
    let names: BTreeSet<&str> = all.keys().map(String::as_str).collect();
    ensure!(names == hosts.iter().copied().collect(), "{all:?} vote, and not {hosts:?}");
    let stamp = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_nanos();
    for writer in hosts {
        k3s_etcdctl(lab, writer, &format!("put /seen/{stamp}/{writer} {writer}"))?;
    }
    for reader in hosts {
        let read = k3s_etcdctl(lab, reader, &format!("get --prefix --print-value-only /seen/{stamp}/"))?;
        let read: BTreeSet<&str> = read.lines().collect();
        ensure!(read == hosts.iter().copied().collect(), "{reader} reads {read:?}");
    }
    Ok(all)
}

/// Checks that each server's `kubeconfig` in the state has the CA and the key of the one on the server.
fn assert_kubeconfigs_are_current(lab: &Lab, terraform: &Terraform<'_>, hosts: &[&str]) -> Result<()> {
    for host in hosts {
        let server = terraform.attributes(&format!("etcd_k3s_server.this[\"{host}\"]"))?;
        let text = lab.exec(host, "grep -v server: /etc/rancher/k3s/k3s.yaml")?.ok()?;
        let kubeconfig = server["kubeconfig"].as_str().context("no kubeconfig")?;
        ensure!(text.lines().all(|line| kubeconfig.contains(line)), "the kubeconfig of {host} is outdated");
    }
    Ok(())
}

/// Waits until exactly these hosts vote, and each one reads the writes of every other.
fn wait_for_one_cluster(lab: &Lab, hosts: &[&str]) -> Result<()> {
    eventually("one cluster", || assert_one_cluster(lab, hosts).map(|_| true))
}

/// The addresses to which the host has established connections on port 2380, according to `ss`.
fn connected_peer_addresses(lab: &Lab, host: &str) -> Result<BTreeSet<String>> {
    let text = lab.exec(host, "ss -Htn state established dport = :2380")?.ok()?;
    let peers = text
        .lines()
        .filter_map(|line| line.split_whitespace().nth(3)?.rsplit_once(':').map(|(address, _)| address.to_owned()));
    Ok(peers.collect())
}

/// What a destroyed k3s cluster has left on the host. Empty if there is nothing.
fn leftovers(lab: &Lab, host: &str) -> Result<String> {
    let script = "systemctl --no-legend list-unit-files '*k3s*'; systemctl --no-legend --all list-units '*k3s*'
        nft list tables | grep etcd_k3s; ip -4 -o address show dev lo | grep -v 127.0.0.1; ls -d /etc/etcd-k3s /run/etcd-k3s /etc/rancher /var/lib/rancher* 2>/dev/null
        ss -Hltn 'sport = :2379 or sport = :2380 or sport = :6443'; pgrep -a k3s; pgrep -a etcd";
    lab.exec(host, script).map(|output| output.stdout)
}
