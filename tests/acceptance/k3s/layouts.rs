//! Pods in each layout of a cluster, behind firewalls that are made of `k3s_flows` alone.

use super::flannel::{self, Node};
use super::*;
use crate::harness::observe::run_on;
use crate::networks::firewalls::{allow_only, flows_with_agents};
use crate::usage::kubernetes::{self, API_SERVER_FLAGS, CURL_COMMAND};

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];

struct Layout {
    name: &'static str,
    servers: &'static [&'static str],
    agents: &'static [&'static str],
}

/// The layouts that one cluster goes through, in this order, so that its first servers change from private to public addresses.
const LAYOUTS: [Layout; 3] = [
    Layout { name: "one network", servers: &["a1", "a2"], agents: &[] },
    Layout { name: "several networks", servers: &HOSTS, agents: &[] },
    Layout { name: "one network with a remote agent", servers: &["a1", "a2"], agents: &["b1"] },
];

#[derive(Clone, Copy, PartialEq)]
enum K3sStorage {
    Embedded,
    Datastore,
}

impl Layout {
    /// Sets the firewalls, applies, and starts flannel.
    fn apply(&self, lab: &Lab, terraform: &Terraform<'_>, store: K3sStorage) -> Result<Vec<Node<'static>>> {
        let remote_agents = !self.agents.is_empty();
        let options = format!(", {{ remote_agents = {remote_agents} }}");
        let flows = flows_with_agents(lab, "k3s_flows", self.servers, self.agents, &options)?;
        let mut k3s = K3sConfiguration::new(lab, self.servers)?
            .with_pods()
            .with_cluster("remote_agents", remote_agents.to_string());
        if store == K3sStorage::Datastore {
            k3s = k3s.with_etcd_datastore();
        }
        // A server that leaves needs its flows until it has left.
        if !remote_agents {
            allow_only(lab, &flows)?;
        }
        terraform.converge(&k3s.render())?;
        allow_only(lab, &flows)?;
        let mut nodes = self.servers.iter().map(|host| Node::server(lab, host)).collect::<Result<Vec<_>>>()?;
        for agent in self.agents {
            nodes.push(Node::agent(lab, agent, &nodes[0])?);
        }
        flannel::start_flannel_on_all(lab, &nodes)?;
        Ok(nodes)
    }
}

fn check_pods_in_each_layout(test: &str, two_interfaces: &[&str], store: K3sStorage) -> Result<()> {
    let lab = k3s_lab_with_interfaces(test, &HOSTS, two_interfaces)?;
    flannel::prepare_pod_hosts(&lab)?;
    // Private networks of clouds carry smaller packets than their public ones.
    for host in two_interfaces {
        run_on(&lab, host, "ip link set eth0 mtu 1400")?;
    }
    let terraform = Terraform::new(&lab, "1.11")?;
    for layout in &LAYOUTS {
        let check = || {
            let nodes = layout.apply(&lab, &terraform, store)?;
            flannel::assert_pods_reach_api_servers(&lab, &nodes, layout.servers)?;
            flannel::assert_pods_reach_each_other(&lab, &nodes)
        };
        check().context(layout.name)?;
    }
    Ok(())
}

#[test]
fn pods_work_on_two_interfaces_with_embedded_etcd() -> Result<()> {
    check_pods_in_each_layout("k3s-two-own", &HOSTS, K3sStorage::Embedded)
}

#[test]
fn pods_work_on_two_interfaces_with_a_datastore() -> Result<()> {
    check_pods_in_each_layout("k3s-two-store", &HOSTS, K3sStorage::Datastore)
}

#[test]
fn pods_work_behind_nat_with_embedded_etcd() -> Result<()> {
    check_pods_in_each_layout("k3s-nat-own", &[], K3sStorage::Embedded)
}

#[test]
fn pods_work_behind_nat_with_a_datastore() -> Result<()> {
    check_pods_in_each_layout("k3s-nat-store", &[], K3sStorage::Datastore)
}

const KUBECONFIG: &str = "{apiVersion: v1, kind: Config, current-context: it, contexts: [{name: it, context: {cluster: it, user: it}}],
    clusters: [{name: it, cluster: {server: 'https://127.0.0.1:6443', insecure-skip-tls-verify: true}}], users: [{name: it, user: {token: secret}}]}";

/// Puts a real API server and kube-proxy in the place of the stand-in, with the address that the provider has given it.
fn start_kubernetes(lab: &Lab, node: &Node<'_>) -> Result<()> {
    let (host, address, pki) = (node.host, node.advertised_address()?, "/etc/etcd/main/pki");
    let flags = API_SERVER_FLAGS.replace("10.96.0.0", "10.43.0.0").replace("type=none", "type=lease");
    let script = format!(
        "systemctl stop k3s && systemd-run --unit api /root/kube-apiserver {flags} --advertise-address={address} \
         --etcd-servers=https://127.0.0.1:2379 --etcd-cafile={pki}/client-ca.crt --etcd-certfile={pki}/server.crt --etcd-keyfile={pki}/server.key"
    );
    run_on(lab, host, &script)?;
    eventually("the API server is ready", || run_on(lab, host, &format!("{CURL_COMMAND}/readyz -f")).map(|_| true))?;
    let object = serde_json::json!({
        "metadata": { "name": host },
        "status": { "addresses": [{ "type": "InternalIP", "address": lab.private_address(host)? }] },
    });
    lab.write_file(host, "/root/kubeconfig", KUBECONFIG.as_bytes())?;
    let script = format!(
        "{CURL_COMMAND}/api/v1/nodes -f --json '{object}' && systemd-run --unit proxy /root/kube-proxy --kubeconfig=/root/kubeconfig --proxy-mode=nftables \
         --cluster-cidr=10.42.0.0/16 --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0s --conntrack-tcp-timeout-close-wait=0s \
         --oom-score-adj=0 --hostname-override={host}"
    );
    run_on(lab, host, &script).map(drop)
}

#[test]
#[ignore = "needs Kubernetes: tests/slow kube-proxy"]
fn real_kube_proxy_routes_pods_to_all_api_servers() -> Result<()> {
    let lab = k3s_lab_with_interfaces("k3s-proxy", &HOSTS, &HOSTS)?;
    flannel::prepare_pod_hosts(&lab)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let nodes = LAYOUTS[1].apply(&lab, &terraform, K3sStorage::Datastore)?;
    let programs = etcd_lab::cache_dir().join("kubernetes/bin");
    kubernetes::install_binaries(&lab, &HOSTS, &programs, &["kube-apiserver", "kube-proxy"])?;
    nodes.iter().try_for_each(|node| start_kubernetes(&lab, node))?;
    let addresses = nodes.iter().map(Node::advertised_address).collect::<Result<Vec<_>>>()?;
    for node in &nodes {
        eventually("kube-proxy knows all API servers", || {
            let rules = run_on(&lab, node.host, "nft list table ip kube-proxy")?;
            Ok(addresses.iter().all(|address| rules.contains(&format!("{address}:6443"))))
        })?;
        // kube-proxy chooses at random. No connection may fail until it has chosen each server.
        let mut missing = addresses.clone();
        for _ in 0..200 {
            let names = flannel::certificate_names_at(&lab, node.host, "ip netns exec pod", "10.43.0.1:443")
                .context(node.host)?;
            missing.retain(|address| !names.contains(address));
            if missing.is_empty() {
                break;
            }
        }
        ensure!(missing.is_empty(), "{} never reached {missing:?}", node.host);
    }
    flannel::assert_pods_reach_each_other(&lab, &nodes)
}
