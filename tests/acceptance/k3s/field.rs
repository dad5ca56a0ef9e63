//! k3s on servers and networks as they are, and after changes by hand.

use etcd_lab::{Site, Trait};

use super::*;
use crate::harness::outside::{nothing_left, on};
use crate::networks::outbound::home;
use crate::usage::kubernetes::{self, CURL, FLAGS, MAPS};

const THREE: [&str; 3] = ["a1", "a2", "b1"];

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn k3s_servers_at_two_homes() -> Result<()> {
    let lab = Builder::standard(&prefix("k3s-homes"))
        .only(&["a1", "a2"])
        .site(Site::new("D", [10, 0, 0, 1], 24, [203, 0, 113, 40]));
    let lab = lab.host(home("b1", "B", 11)).host(home("d1", "D", 11)).up()?;
    let all = lab.hosts();
    all.iter().try_for_each(|host| give_program(&lab, host))?;
    let of = |hosts: &[&str]| -> Result<K3s> {
        let mut k3s = K3s::new(&lab, hosts)?;
        for (home, port) in ["b1", "d1"]
            .into_iter()
            .zip(2390..)
            .filter(|(home, _)| hosts.contains(home))
        {
            // The address of its line is in no certificate.
            let ssh = format!("{{ host = {} }}", k3s.base.servers[home]["public_address"]);
            k3s.base = k3s
                .base
                .without(home, "public_address")
                .server(home, "ssh", ssh)
                .server(home, "outbound_only", "true")
                .server(home, "peer_port", port.to_string());
        }
        Ok(k3s)
    };
    let terraform = Terraform::new(&lab, "1.15")?;
    // The home founds, so the others join through its link.
    terraform.configure(&of(&THREE)?.running(&["b1"]).render())?;
    lab.close_port("b1", "a1", 2383)?;
    terraform.refuses(&["Allow TCP from b1 to a1 port 2383"])?;
    nothing_left(&lab)?;
    lab.open_ports("a1")?;
    terraform.apply()?;
    terraform.converge(&of(&all)?.render())?;
    one_cluster(&lab, &all)?;
    on(&lab, "b1", "grep -r disable-apiserver /etc/rancher/k3s")?;

    lab.power_off("a1")?;
    lab.reboot("d1")?;
    eventually("the homes meet at a2", || ctl(&lab, "d1", "put back yes").map(|_| true))?;
    lab.power_on("a1")?;
    becomes_one_cluster(&lab, &all)?;
    on(&lab, "b1", "systemctl stop etcd-link-a1@k3s_main")?;
    ensure!(
        terraform
            .converge(&of(&all)?.render())?
            .contains("Services of server b1 are stopped")
    );
    let keys = || {
        all.iter()
            .map(|host| on(&lab, host, "cat /etc/etcd-links/k3s_main/key"))
            .collect::<Result<Vec<_>>>()
    };
    let before = keys()?;
    terraform.converge(&of(&all)?.cluster("link_key_rotation", quoted("stolen")).render())?;
    ensure!(
        keys()?.iter().all(|key| !before.contains(key)),
        "a key of a link has stayed"
    );
    becomes_one_cluster(&lab, &all)?;
    terraform.converge(
        &of(&THREE)?
            .server("install", format!("{{ host_path = {NEXT:?} }}"))
            .render(),
    )?;
    one_cluster(&lab, &THREE)?;
    terraform.destroy()?;
    nothing_left(&lab)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_rotated_token_a_rebuilt_machine_and_a_version_too_far() -> Result<()> {
    let lab = lab("k3s-field", &THREE)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3s::new(&lab, &THREE)?.server("config", r#"{ "flannel-backend" = "vxlan" }"#);
    let with = |token| k3s.clone().cluster("token", quoted(token));
    terraform.converge(&with("old").running(&THREE[..2]).render())?;
    on(&lab, "b1", &format!("echo v1.38.0+stand-in >{PROGRAM}.version"))?;
    terraform.configure(&with("old").render())?;
    terraform.refuses(&["can't run in one cluster with server a1", "Install v1.37"])?;
    on(&lab, "b1", &format!("rm {PROGRAM}.version; touch {PROGRAM}"))?;
    terraform.apply()?;

    terraform.configure(&with("new").render())?;
    terraform.refuses(&["`k3s token rotate`"])?;
    on(
        &lab,
        "a2",
        &format!("{PROGRAM} token rotate --token old --new-token new"),
    )?;
    terraform.configure(&with("old").render())?;
    terraform.refuses(&["The token was rotated on server a2"])?;
    one_cluster(&lab, &THREE)?;
    terraform.converge(&with("new").render())?;
    on(&lab, "a1", "timeout 200 systemctl restart k3s")?;

    // The machine keeps its host key, and nothing of k3s.
    on(
        &lab,
        "b1",
        "systemctl stop k3s; rm -r /etc/rancher /var/lib/rancher /etc/etcd-k3s /etc/systemd/system/k3s.service",
    )?;
    terraform.converge(&with("new").render())?;
    one_cluster(&lab, &THREE).map(drop)
}

#[test]
fn the_translation_carries_wireguard_and_stays_under_another_program() -> Result<()> {
    let lab = Builder::standard(&prefix("k3s-other"))
        .hairpin(Hairpin::Dropped)
        .only(&THREE)
        .up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(
        &K3s::new(&lab, &THREE)?
            .running(&[])
            .cluster("service", quoted("rke2-server.service"))
            .render(),
    )?;
    on(
        &lab,
        "a2",
        "systemd-run --unit rke2-server -p StandardOutput=file:/root/heard nc -dklu 51820",
    )?;
    eventually("a packet for the public address arrives", || {
        lab.exec("a1", "echo hello | nc -uw 1 203.0.113.12 51820")?;
        Ok(lab.read_file("a2", "/root/heard")?.contains("hello"))
    })?;
    let refused = terraform.run(&["destroy", "-auto-approve", "-no-color"])?.stderr;
    ensure!(refused.contains("rke2-server.service is running on a2"), "{refused}");
    on(&lab, "a1", "nft list table ip etcd_k3s_main")?;
    on(&lab, "a2", "systemctl stop rke2-server")?;
    terraform.destroy().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn k3s_trusts_a_new_ca_before_its_datastore_uses_it() -> Result<()> {
    let lab = lab("k3s-trust", &["a1"])?;
    lab.give("a1", Trait::ReadOnlyUsr)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let pki = "/etc/etcd/main/pki";
    let files =
        format!("ca_file = \"{pki}/client-ca.crt\", cert_file = \"{pki}/server.crt\", key_file = \"{pki}/server.key\"");
    let mut k3s = K3s::new(&lab, &["a1"])?
        .cluster(
            "datastore",
            format!("{{ endpoint = \"https://127.0.0.1:2379\", {files} }}"),
        )
        .server("depends_on", "[etcd_member.this]")
        .server(
            "install",
            format!("{{ upload = {} }}", quoted(&program()?.display().to_string())),
        );
    k3s.base.only_servers = false;
    terraform.converge(&k3s.render())?;
    k3s.base = k3s.base.cluster("tls", "{ ca_rotation = \"2\" }");
    terraform.configure(&k3s.render())?;
    let look = || -> Result<_> {
        Ok((
            on(&lab, "a1", "pgrep -f ^/opt/terraform-etcd-k3s/")?,
            lab.read_file("a1", &format!("{pki}/server.crt"))?,
        ))
    };
    for wanted in [
        (false, false),
        (true, false),
        (false, true),
        (false, false),
        (true, false),
    ] {
        let before = look()?;
        terraform.apply()?;
        let after = look()?;
        ensure!(
            (before.0 != after.0, before.1 != after.1) == wanted,
            "restarted, issued: not {wanted:?}"
        );
    }
    terraform.nothing_to_do()?;
    terraform.destroy()?;
    on(&lab, "a1", "test ! -e /opt/terraform-etcd-k3s").map(drop)
}

/// Each API server uses only the member in the other network. Both servers have the same private address.
#[test]
#[ignore = "needs K8S_BIN, a folder with kube-apiserver: run it by name"]
fn api_servers_of_kubernetes_run_on_the_translation() -> Result<()> {
    let lab = lab("k3s-api", &THREE)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&K3s::new(&lab, &THREE)?.render())?;
    kubernetes::install(&lab, &PathBuf::from(std::env::var("K8S_BIN").context("K8S_BIN")?))?;
    let (members, tls, curl) = (
        voters(&lab, "a1")?,
        "/var/lib/rancher/k3s/server/tls/etcd",
        CURL.replace("6443", "7443"),
    );
    for (host, other) in [("a1", "b1"), ("b1", "a1")] {
        let etcd = format!(
            "--etcd-servers=https://{}:2379 --etcd-cafile={tls}/server-ca.crt --etcd-certfile={tls}/client.crt --etcd-keyfile={tls}/client.key",
            members[other]
        );
        on(
            &lab,
            host,
            &format!("systemd-run /root/kube-apiserver --secure-port=7443 {FLAGS} {etcd}"),
        )?;
        eventually("the API server is ready", || {
            on(&lab, host, &format!("{curl}/readyz -f")).map(|_| true)
        })?;
    }
    on(
        &lab,
        "a1",
        &format!(r#"{curl}{MAPS} -f --json '{{"metadata":{{"name":"across"}}}}'"#),
    )?;
    on(&lab, "b1", &format!("{curl}{MAPS}/across -f")).map(drop)
}
