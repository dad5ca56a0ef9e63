//! k3s on servers and networks as they are in practice, and after manual changes.

use etcd_lab::{HostQuirk, Site};

use super::*;
use crate::harness::observe::{assert_no_leftovers, run_on};
use crate::networks::outbound::outbound_only_host;
use crate::usage::kubernetes::{self, API_SERVER_FLAGS, CONFIG_MAPS_PATH, CURL_COMMAND};

const THREE_HOSTS: [&str; 3] = ["a1", "a2", "b1"];

#[test]
fn k3s_forms_with_two_outbound_only_servers() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("k3s-homes")).only_hosts(&["a1", "a2"]).with_site(Site::new(
        "D",
        [10, 0, 0, 1],
        24,
        [203, 0, 113, 40],
    ));
    let lab = lab.with_host(outbound_only_host("b1", "B", 11)).with_host(outbound_only_host("d1", "D", 11)).start()?;
    let all = lab.hosts();
    all.iter().try_for_each(|host| install_k3s_binary(&lab, host))?;
    let of = |hosts: &[&str]| -> Result<K3sConfiguration> {
        let mut k3s = K3sConfiguration::new(&lab, hosts)?;
        for (home, port) in ["b1", "d1"].into_iter().zip(2390..).filter(|(home, _)| hosts.contains(home)) {
            // The address of its line is in no certificate.
            let ssh = format!("{{ host = {} }}", k3s.base.servers[home]["public_address"]);
            k3s.base = k3s
                .base
                .without_server_argument(home, "public_address")
                .with_server(home, "ssh", ssh)
                .with_server(home, "outbound_only", "true")
                .with_server(home, "peer_port", port.to_string());
        }
        Ok(k3s)
    };
    let terraform = Terraform::new(&lab, "1.15")?;
    // The outbound-only server bootstraps, so the others join through its link.
    terraform.write_config_and_init(&of(&THREE_HOSTS)?.running_on(&["b1"]).render())?;
    lab.close_port("b1", "a1", 2383)?;
    terraform.assert_apply_fails_with(&["Allow TCP from b1 to a1 port 2383"])?;
    assert_no_leftovers(&lab)?;
    lab.open_ports("a1")?;
    terraform.apply()?;
    terraform.converge(&of(&all)?.render())?;
    assert_one_cluster(&lab, &all)?;
    run_on(&lab, "b1", "grep -r disable-apiserver /etc/rancher/k3s")?;
    for (host, has_kubeconfig) in [("a1", true), ("b1", false)] {
        let server = terraform.attributes(&format!("etcd_k3s_server.this[\"{host}\"]"))?;
        assert_eq!(server["kubeconfig"].is_string(), has_kubeconfig, "{host}");
    }

    lab.power_off("a1")?;
    lab.reboot("d1")?;
    eventually("the homes meet at a2", || k3s_etcdctl(&lab, "d1", "put back yes").map(|_| true))?;
    lab.power_on("a1")?;
    wait_for_one_cluster(&lab, &all)?;
    run_on(&lab, "b1", "systemctl stop etcd-link-a1@k3s_main")?;
    ensure!(terraform.converge(&of(&all)?.render())?.contains("Services of server b1 are stopped"));
    let keys =
        || all.iter().map(|host| run_on(&lab, host, "cat /etc/etcd-links/k3s_main/key")).collect::<Result<Vec<_>>>();
    let before = keys()?;
    terraform.converge(&of(&all)?.with_cluster("link_key_rotation", hcl_string("stolen")).render())?;
    ensure!(keys()?.iter().all(|key| !before.contains(key)), "a key of a link has stayed");
    wait_for_one_cluster(&lab, &all)?;
    terraform.converge(
        &of(&THREE_HOSTS)?.with_server("install", format!("{{ host_path = {NEXT_K3S_BINARY:?} }}")).render(),
    )?;
    assert_one_cluster(&lab, &THREE_HOSTS)?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

#[test]
fn a_rotated_token_a_rebuilt_machine_and_a_skipped_version_are_handled() -> Result<()> {
    let lab = k3s_lab("k3s-field", &THREE_HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &THREE_HOSTS)?.with_server("config", r#"{ "flannel-backend" = "vxlan" }"#);
    let with = |token| k3s.clone().with_cluster("token", hcl_string(token));
    terraform.converge(&with("old").running_on(&THREE_HOSTS[..2]).render())?;
    run_on(&lab, "b1", &format!("echo v1.38.0+stand-in >{K3S_BINARY}.version"))?;
    terraform.write_config_and_init(&with("old").render())?;
    terraform.assert_apply_fails_with(&["can't run in one cluster with server a1", "Install v1.37"])?;
    run_on(&lab, "b1", &format!("rm {K3S_BINARY}.version; touch {K3S_BINARY}"))?;
    terraform.apply()?;

    terraform.write_config_and_init(&with("new").render())?;
    terraform.assert_apply_fails_with(&["`k3s token rotate`"])?;
    run_on(&lab, "a2", &format!("{K3S_BINARY} token rotate --token old --new-token new"))?;
    terraform.write_config_and_init(&with("old").render())?;
    terraform.assert_apply_fails_with(&["The token was rotated on server a2"])?;
    assert_one_cluster(&lab, &THREE_HOSTS)?;
    terraform.converge(&with("new").render())?;
    run_on(&lab, "a1", "timeout 200 systemctl restart k3s")?;

    // The machine keeps its host key, and nothing of k3s.
    run_on(
        &lab,
        "b1",
        "systemctl stop k3s; rm -r /etc/rancher /var/lib/rancher /etc/etcd-k3s /etc/systemd/system/k3s.service",
    )?;
    terraform.converge(&with("new").render())?;
    assert_one_cluster(&lab, &THREE_HOSTS).map(drop)
}

#[test]
fn address_translation_carries_wireguard_and_stays_while_rke2_runs() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("k3s-other")).hairpin(Hairpin::Dropped).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(
        &K3sConfiguration::new(&lab, &THREE_HOSTS)?
            .running_on(&[])
            .with_cluster("service", hcl_string("rke2-server.service"))
            .render(),
    )?;
    run_on(&lab, "a2", "systemd-run --unit rke2-server -p StandardOutput=file:/root/heard nc -dklu 51820")?;
    eventually("a packet for the public address arrives", || {
        lab.exec("a1", "echo hello | nc -uw 1 203.0.113.12 51820")?;
        Ok(lab.read_file("a2", "/root/heard")?.contains("hello"))
    })?;
    let refused = terraform.run(&["destroy", "-auto-approve", "-no-color"])?.stderr;
    ensure!(refused.contains("rke2-server.service is running on a2"), "{refused}");
    run_on(&lab, "a1", "nft list table ip etcd_k3s_main")?;
    run_on(&lab, "a2", "systemctl stop rke2-server")?;
    terraform.destroy().map(drop)
}

#[test]
fn k3s_trusts_a_new_ca_before_its_datastore_uses_it() -> Result<()> {
    let lab = k3s_lab("k3s-trust", &["a1"])?;
    lab.apply_quirk("a1", HostQuirk::ReadOnlyUsr)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let pki = "/etc/etcd/main/pki";
    let files =
        format!("ca_file = \"{pki}/client-ca.crt\", cert_file = \"{pki}/server.crt\", key_file = \"{pki}/server.key\"");
    let mut k3s = K3sConfiguration::new(&lab, &["a1"])?
        .with_cluster("datastore", format!("{{ endpoint = \"https://127.0.0.1:2379\", {files} }}"))
        .with_server("depends_on", "[etcd_member.this]")
        .with_server("install", format!("{{ upload = {} }}", hcl_string(&k3s_binary()?.display().to_string())));
    k3s.base.only_servers = false;
    terraform.converge(&k3s.render())?;
    k3s.base = k3s.base.with_cluster("tls", "{ ca_rotation = \"2\" }");
    terraform.write_config_and_init(&k3s.render())?;
    let probe = || -> Result<_> {
        Ok((
            run_on(&lab, "a1", "pgrep -f ^/opt/terraform-etcd-k3s/")?,
            lab.read_file("a1", &format!("{pki}/server.crt"))?,
        ))
    };
    for desired in [(false, false), (true, false), (false, true), (false, false), (true, false)] {
        let before = probe()?;
        terraform.apply_rotation_step()?;
        let after = probe()?;
        ensure!((before.0 != after.0, before.1 != after.1) == desired, "restarted, issued: not {desired:?}");
    }
    terraform.assert_empty_plan()?;
    terraform.destroy()?;
    run_on(&lab, "a1", "test ! -e /opt/terraform-etcd-k3s").map(drop)
}

/// Each API server uses only the member in the other network. Both servers have the same private address.
#[test]
#[ignore = "needs K8S_BIN, a folder with kube-apiserver: run it by name"]
fn api_servers_of_kubernetes_run_on_the_translation() -> Result<()> {
    let lab = k3s_lab("k3s-api", &THREE_HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&K3sConfiguration::new(&lab, &THREE_HOSTS)?.render())?;
    kubernetes::install_api_servers(&lab, &PathBuf::from(std::env::var("K8S_BIN").context("K8S_BIN")?))?;
    let (members, tls, curl) =
        (voter_addresses(&lab, "a1")?, "/var/lib/rancher/k3s/server/tls/etcd", CURL_COMMAND.replace("6443", "7443"));
    for (host, other) in [("a1", "b1"), ("b1", "a1")] {
        let etcd = format!(
            "--etcd-servers=https://{}:2379 --etcd-cafile={tls}/server-ca.crt --etcd-certfile={tls}/client.crt --etcd-keyfile={tls}/client.key",
            members[other]
        );
        run_on(&lab, host, &format!("systemd-run /root/kube-apiserver --secure-port=7443 {API_SERVER_FLAGS} {etcd}"))?;
        eventually("the API server is ready", || run_on(&lab, host, &format!("{curl}/readyz -f")).map(|_| true))?;
    }
    run_on(&lab, "a1", &format!(r#"{curl}{CONFIG_MAPS_PATH} -f --json '{{"metadata":{{"name":"across"}}}}'"#))?;
    run_on(&lab, "b1", &format!("{curl}{CONFIG_MAPS_PATH}/across -f")).map(drop)
}
