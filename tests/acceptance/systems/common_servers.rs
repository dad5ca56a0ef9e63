//! The servers that most people have. Each test opens its firewalls with the commands in the provider's error, and
//! reboots afterward.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Lab, LabSpec, System, cache_dir, private_key_file};

use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::https_server::serve_as;
use crate::harness::observe::{assert_no_leftovers, assert_one_cluster, eventually, member_status, run_on};
use crate::harness::terraform::Terraform;
use crate::harness::user::stdout_of;
use crate::k3s::host_firewalls::start_ufw;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const DOWNLOAD_NAMES: &[&str] = &["github.com", "release-assets.githubusercontent.com"];
/// The provider has no checksum of this version, so it takes the one of the stand-in for GitHub.
const MADE_UP_VERSION: &str = "3.6.99";

/// The rules of Oracle Cloud's images.
const ORACLE_RULES: &str = "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD ACCEPT [0:0]\n:OUTPUT ACCEPT [0:0]\n\
    -A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT\n-A INPUT -p icmp -j ACCEPT\n-A INPUT -i lo -j ACCEPT\n\
    -A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT\n\
    -A INPUT -j REJECT --reject-with icmp-host-prohibited\nCOMMIT\n";

/// Runs the commands that a refused apply prints for each server's firewall, and returns them by server.
fn open_firewalls_as_advised(lab: &Lab, terraform: &Terraform<'_>) -> Result<BTreeMap<String, String>> {
    let mut commands = BTreeMap::new();
    for error in terraform.apply_errors()? {
        let advice = error.text.split("Server ").filter_map(|part| part.split_once(" filters connections with "));
        for (server, text) in advice {
            let lines = text.lines().skip(2).take_while(|line| line.starts_with("  "));
            let script = Vec::from_iter(lines).join("\n");
            run_on(lab, server, &format!("set -e\n{script}"))?;
            commands.insert(server.to_owned(), script);
        }
        ensure!(!commands.is_empty(), "{}", error.text);
    }
    Ok(commands)
}

/// All members are down at once, so each connection afterward is a new one that its firewall has to admit.
fn assert_cluster_survives_reboots(lab: &Lab, terraform: &Terraform<'_>, hosts: &[&str]) -> Result<()> {
    let cluster = assert_one_cluster(lab, hosts)?;
    for host in hosts {
        run_on(lab, host, "sync")?;
    }
    lab.power_off_together(hosts)?;
    lab.power_on_together(hosts)?;
    for host in hosts {
        run_on(lab, host, "systemctl is-system-running --wait || true")?;
    }
    for (from, to) in hosts.iter().flat_map(|from| hosts.iter().map(move |to| (from, to))) {
        let dial = format!("nc -z -w 2 {to}.main.etcd.internal 2380");
        eventually(&format!("{from} reaches {to}"), || Ok(from == to || lab.exec(from, &dial)?.success()))?;
    }
    eventually("all are back", || Ok(assert_one_cluster(lab, hosts).is_ok_and(|found| found == cluster)))?;
    terraform.assert_empty_plan()
}

/// Writes a release of [`MADE_UP_VERSION`] as GitHub lays it out: etcd 3.6.16 with another number in its programs.
fn write_release(site: &Path) -> Result<()> {
    let architecture = if std::env::consts::ARCH == "aarch64" { "arm64" } else { "amd64" };
    let name = format!("etcd-v{MADE_UP_VERSION}-linux-{architecture}");
    let release = site.join(format!("etcd-io/etcd/releases/download/v{MADE_UP_VERSION}"));
    fs::create_dir_all(release.join(&name))?;
    let pack = format!(
        "cp \"$0\"/etcd* {name}; LC_ALL=C sed -i 's/3\\.6\\.16/{MADE_UP_VERSION}/g' {name}/*
         tar --use-compress-program='gzip -1' -cf {name}.tar.gz {name}; sha256sum {name}.tar.gz >SHA256SUMS"
    );
    stdout_of(Command::new("sh").args(["-ec", &pack]).arg(cache_dir().join("etcd/3.6.16")).current_dir(release))?;
    Ok(())
}

#[test]
fn the_first_cluster_runs_on_servers_like_ubuntu() -> Result<()> {
    let lab =
        LabSpec::standard(&lab_prefix("ubuntu")).only_hosts(&HOSTS).with_system_on_all(System::LikeUbuntu).start()?;
    let site = tempfile::tempdir()?;
    write_release(site.path())?;
    let listen = || anyhow::Ok(lab.enter_controller().map(|()| TcpListener::bind((lab.controller_address(), 443)))??);
    let listener = std::thread::scope(|scope| scope.spawn(listen).join()).ok().context("no listener")??;
    let github = serve_as(DOWNLOAD_NAMES, listener, site.path(), &site.path().join("ca.pem"))?;
    for host in HOSTS {
        lab.write_file(host, "/tmp/ca.pem", &fs::read(&github.ca_file)?)?;
        let names = format!("{} {}", lab.controller_address(), DOWNLOAD_NAMES.join(" "));
        let prepare = format!(
            "set -e; cat /tmp/ca.pem >>/etc/ssl/certs/ca-certificates.crt; echo '{names}' >>/etc/hosts
             systemctl disable --now ssh.service; systemctl enable --now ssh.socket
             sed -i -e s/^IPV6=.*/IPV6=no/ -e /^IPT_SYSCTL/d /etc/default/ufw
             ufw logging off; ufw allow 22/tcp; ufw --force enable
             systemctl is-active systemd-resolved fail2ban"
        );
        run_on(&lab, host, &prepare)?;
    }

    let readme = PageSection::of_page("README.md", "First cluster")?.next_block("hcl")?;
    let key = private_key_file().display().to_string();
    let mut terraform = Terraform::new(&lab, "1.15")?;
    terraform.set_environment("ETCD_SSH_KNOWN_HOSTS_FILE", &lab.known_hosts_file().display().to_string());
    terraform.write_config_and_init(
        &readme.replace("~/.ssh/id_ed25519", &key).replace(README_ETCD_VERSION, MADE_UP_VERSION),
    )?;
    let commands = open_firewalls_as_advised(&lab, &terraform)?;
    ensure!(
        HOSTS.iter().all(|host| commands.get(*host).is_some_and(|text| text.contains("ufw allow"))),
        "{commands:?}"
    );
    terraform.apply()?;
    ensure!(member_status(&lab, "a1")?.version == MADE_UP_VERSION);
    assert_cluster_survives_reboots(&lab, &terraform, &HOSTS)?;

    // sudo loads such a proxy from /etc/environment.
    for host in HOSTS {
        run_on(&lab, host, "ufw allow 2379/tcp; sed -i /github/d /etc/hosts")?;
    }
    run_on(
        &lab,
        "a1",
        "https_proxy=http://127.0.0.1:9 HTTPS_PROXY=http://127.0.0.1:9 etcdctl-main endpoint health --cluster",
    )?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

#[test]
fn the_advice_opens_firewalld_and_the_rules_of_oracle() -> Result<()> {
    let lab =
        LabSpec::standard(&lab_prefix("oracle")).only_hosts(&HOSTS).with_system_on_all(System::Firewalls).start()?;
    let start_firewalld =
        "sed -i s/^IPv6_rpfilter=.*/IPv6_rpfilter=no/ /etc/firewalld/firewalld.conf; systemctl restart firewalld";
    run_on(&lab, "a1", &format!("systemctl disable netfilter-persistent; {start_firewalld}"))?;
    eventually("firewalld runs", || Ok(lab.exec("a1", "firewall-cmd --state")?.success()))?;
    for host in ["b1", "c1"] {
        lab.write_file(host, "/etc/iptables/rules.v4", ORACLE_RULES.as_bytes())?;
        run_on(&lab, host, "systemctl disable --now firewalld && iptables-restore </etc/iptables/rules.v4")?;
    }
    start_ufw(&lab, "c1", &[])?;

    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &HOSTS, ETCD_VERSION)?.render())?;
    let commands = open_firewalls_as_advised(&lab, &terraform)?;
    for (host, command) in
        [("a1", "firewall-cmd"), ("b1", "netfilter-persistent save"), ("c1", "/etc/iptables/rules.v4")]
    {
        ensure!(commands.get(host).is_some_and(|text| text.contains(command) && !text.contains("ufw")), "{commands:?}");
    }
    terraform.apply()?;
    assert_cluster_survives_reboots(&lab, &terraform, &HOSTS)?;
    run_on(&lab, "a1", "firewall-cmd --state")?;
    for host in ["b1", "c1"] {
        run_on(&lab, host, "iptables -S INPUT | grep REJECT")?;
    }
    Ok(())
}

#[test]
fn a_cluster_runs_on_debian_11() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab =
        LabSpec::standard(&lab_prefix("bullseye")).only_hosts(&hosts).with_system_on_all(System::Debian11).start()?;
    let rules = "flush ruleset\ntable inet filter {\n chain input {\n type filter hook input priority 0; policy drop;\n\
                 iif lo accept\n ct state established,related accept\n tcp dport 22 accept\n }\n}\n";
    lab.write_file("b1", "/etc/nftables.conf", rules.as_bytes())?;
    run_on(&lab, "b1", "systemctl enable --now nftables")?;

    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration =
        Configuration::new(&lab, &hosts, ETCD_VERSION)?.with_member("snapshots", "{ schedule = \"hourly\" }");
    terraform.write_config_and_init(&configuration.render())?;
    ensure!(open_firewalls_as_advised(&lab, &terraform)?.keys().eq(["b1"]));
    // For nftables, the error leaves it to the user to keep the rule.
    run_on(&lab, "b1", "nft list ruleset >/etc/nftables.conf")?;
    terraform.apply()?;
    run_on(&lab, "a1", "systemctl start etcd-snapshot@main.service")?;
    assert_cluster_survives_reboots(&lab, &terraform, &hosts)?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}
