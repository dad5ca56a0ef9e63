//! What pods and flannel need of a server. A network namespace plays a pod, and rules of nftables play kube-proxy.

use super::*;
use crate::firewalls::{allow_only, flows};
use crate::outside::on;

const POD: &str = "set -e; sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=1
    ip netns add pod; ip link add cni0 type veth peer name eth0 netns pod
    ip address add 10.42.0.1/24 dev cni0; ip link set cni0 up
    ip -n pod address add 10.42.0.2/24 dev eth0; ip -n pod link set eth0 up; ip -n pod route add default via 10.42.0.1";

/// The address that k3s puts into the `kubernetes` Service for this server.
fn advertised(lab: &Lab, host: &str) -> Result<String> {
    let options = lab.read_file(host, "/etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml")?;
    let value = |name: &str| {
        options
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    };
    let address = ["advertise-address", "node-external-ip", "node-ip"]
        .into_iter()
        .find_map(value);
    Ok(address.context("no address")?.trim_matches('"').to_owned())
}

fn each_api_server_is_reached_from_a1(test: &str, hosts: &[&str]) -> Result<()> {
    let lab = lab(test, hosts)?;
    allow_only(&lab, &flows(&lab, "k3s_flows", hosts)?)?;
    Terraform::new(&lab, "1.11")?.converge(&K3s::new(&lab, hosts)?.render())?;
    on(&lab, "a1", POD)?;
    for host in hosts {
        let address = advertised(&lab, host)?;
        let service = format!("ip daddr 10.43.0.1 tcp dport 443 ct mark set 1 dnat to {address}:6443;");
        let rules = format!(
            "table ip kube\ndelete table ip kube\ntable ip kube {{\n\
             chain a {{ type nat hook prerouting priority -100; {service} }}\n\
             chain b {{ type nat hook output priority -100; {service} }}\n\
             chain c {{ type nat hook postrouting priority 100; ip saddr 10.42.0.0/16 masquerade fully-random; }}\n}}"
        );
        on(&lab, "a1", &format!("nft -f - <<'RULES'\n{rules}\nRULES"))?;
        let shown = |client: &str, to: &str| {
            let ask = format!("{client} timeout 10 openssl s_client -connect {to} </dev/null 2>/dev/null");
            on(&lab, "a1", &format!("{ask} | openssl x509 -noout -ext subjectAltName"))
        };
        for client in ["ip netns exec pod", ""] {
            for to in ["10.43.0.1:443", &format!("{address}:6443")] {
                let names = shown(client, to).with_context(|| format!("{client:?} to {host} at {to}"))?;
                ensure!(names.contains(&format!("DNS:{host}")), "{host}: {names}");
            }
        }
    }
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_pod_reaches_every_api_server_of_one_network() -> Result<()> {
    each_api_server_is_reached_from_a1("k3s-pod-one", &["a1", "a2"])
}

#[test]
fn a_pod_reaches_every_api_server_across_networks() -> Result<()> {
    each_api_server_is_reached_from_a1("k3s-pod-two", &["a1", "a2", "b1"])
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_destroy_ends_containers_in_other_control_groups() -> Result<()> {
    let lab = lab("k3s-shim", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.converge(&K3s::new(&lab, &["a1"])?.render())?;
    let shim = "echo $$ >/sys/fs/cgroup/system.slice/k3s.service/cgroup.procs; mkdir /sys/fs/cgroup/container
        sh -c 'echo $$ >/sys/fs/cgroup/container/cgroup.procs; sleep 1000 & wait' & wait";
    lab.write_file("a1", "/root/shim", shim.as_bytes())?;
    on(&lab, "a1", "setsid sh /root/shim </dev/null >/dev/null 2>&1 &")?;
    let running = || {
        Ok(on(
            &lab,
            "a1",
            "cat /sys/fs/cgroup/container/cgroup.procs 2>/dev/null || true",
        )?
        .lines()
        .count())
    };
    eventually("the container runs", || running().map(|count| count == 2))?;
    terraform.destroy()?;
    let left: Result<usize> = running();
    ensure!(left? == 0, "the container still runs");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn secrets_encryption_is_not_switched_on_without_a_key() -> Result<()> {
    let lab = lab("k3s-encrypt", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let plain = K3s::new(&lab, &["a1"])?;
    terraform.converge(&plain.render())?;
    let process = || on(&lab, "a1", "systemctl show -p MainPID k3s");
    let before = process()?;
    let encrypted = plain.server(
        "config",
        servers::options(", \"secrets-encryption\" = \"true\"", "", ""),
    );
    terraform.write("main.tf", &encrypted.render())?;
    terraform
        .coded("apply", &[])?
        .refused("k3s-no-encryption-key", &["k3s secrets-encrypt"])?;
    ensure!(process()? == before);
    on(
        &lab,
        "a1",
        "cd /var/lib/rancher/k3s/server; mkdir -p cred; echo key >cred/encryption-config.json",
    )?;
    terraform.apply().map(drop)
}

/// An `ip` for which WireGuard works, except for the interface with this name.
fn wireguard_fails_for(lab: &Lab, name: &str) -> Result<()> {
    let ip = format!(
        "#!/bin/sh\ncase $* in *' {name}'*) exit 2 ;; *etcd-k3s-try* | *wireguard) exit 0 ;; esac\nexec /usr/bin/ip \"$@\"\n"
    );
    lab.write_file("a1", "/usr/local/sbin/ip", ip.as_bytes())?;
    on(lab, "a1", "chmod 755 /usr/local/sbin/ip").map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn wireguard_is_tried_and_an_exit_after_ready_is_a_failure() -> Result<()> {
    let lab = lab("k3s-wireguard", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let k3s = K3s::new(&lab, &["a1"])?.server("config", r#"{ "flannel-backend" = "wireguard-native" }"#);
    terraform.configure(&k3s.render())?;
    wireguard_fails_for(&lab, "etcd-k3s-try")?;
    terraform
        .coded("apply", &[])?
        .refused("k3s-no-wireguard", &["modprobe wireguard"])?;
    on(&lab, "a1", "test ! -e /etc/systemd/system/k3s.service")?;
    wireguard_fails_for(&lab, "flannel-wg")?;
    let said = terraform.apply_fails()?;
    ensure!(said.contains("flannel exited"), "{said}");
    wireguard_fails_for(&lab, "nothing")?;
    terraform.apply().map(drop)
}
