//! Five members, two of them at different homes, through the faults of such lines.

use std::time::Instant;

use etcd_lab::System;

use super::*;
use crate::failures::reconnect::{SOONER_THAN_LINUX, after_nat_forgets, put};
use crate::harness::configuration::STATUS;
use crate::harness::outside::{nothing_left, to_lead};

const HOSTS: [&str; 5] = ["a1", "a2", "b1", "c1", "d1"];
const HOMES: [&str; 2] = ["b1", "d1"];

/// Prints how long it takes until all members write. A home leads, so the other home needs its relay.
fn recovers(lab: &Lab, from: &str) -> Result<()> {
    let began = Instant::now();
    for host in HOSTS {
        eventually(from, || {
            ctl(lab, host, "--command-timeout=1s put back yes").map(|_| true)
        })?;
    }
    eprintln!("{from}: all write after {:.1?}", began.elapsed());
    eventually(from, || Ok(is_linked(lab, "d1", 2390)? && is_linked(lab, "b1", 2391)?))?;
    to_lead(lab, &HOSTS, "d1")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn two_homes_outlast_their_lines() -> Result<()> {
    let lab = Builder::standard(&prefix("lines")).only(&["a1", "a2"]).site(Site::new(
        "D",
        [10, 0, 0, 1],
        24,
        [203, 0, 113, 40],
    ));
    let lab = lab
        .host(home("b1", "B", 11))
        .host(office())
        .host(home("d1", "D", 11))
        .up()?;
    lab.wan_everywhere(Delay::ms(25.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let five = cluster(&lab, &HOSTS, &HOMES)?;
    terraform.configure(&(five.render() + STATUS))?;
    terraform.apply()?;
    let (status, relays) = (terraform.output("status")?, serde_json::json!(["a1", "a2", "c1"]));
    ensure!(
        terraform.attributes("etcd_cluster.main")?["links"]["b1"] == relays && status["relays"]["d1"] == relays,
        "{status}"
    );
    ensure!(status["diagram_svg"].to_string().contains("via a1, a2, c1"));
    for leader in ["c1", "d1"] {
        let began = Instant::now();
        to_lead(&lab, &HOSTS, leader)?;
        let elected = began.elapsed();
        (0..10).try_for_each(|_| ctl(&lab, leader, "put timed yes").map(drop))?;
        eprintln!(
            "{leader} leads after {elected:.2?}, and writes in {:.0?}",
            began.elapsed().saturating_sub(elected) / 10
        );
    }

    let writer = Writer::start(&lab, &["a1", "c1"])?;
    ["A", "C"].iter().try_for_each(|other| lab.cut("B", other))?;
    eventually("the relay gives the link up", || {
        Ok(on(&lab, "a1", "ss -Hltn sport = :2390")?.is_empty())
    })?;
    ["A", "C"].iter().try_for_each(|other| lab.heal("B", other))?;
    recovers(&lab, "a cut")?;
    lab.forget_connections("B")?;
    recovers(&lab, "a NAT that forgets, while another home leads")?;
    Lab::attach(lab.prefix())?.egress("b1", Some([203, 0, 113, 29].into()))?;
    lab.forget_connections("B")?;
    recovers(&lab, "another line, while another home leads")?;
    HOSTS
        .iter()
        .try_for_each(|host| lab.exec(host, "pkill -9 -u etcd-link").map(drop))?;
    recovers(&lab, "every end killed")?;
    lab.reboot("b1")?;
    recovers(&lab, "a reboot")?;
    terraform.converge(&five.member("config", "{ \"snapshot-count\" = \"20000\" }").render())?;
    terraform
        .shell("terraform apply -auto-approve '-replace=etcd_member.this[\"d1\"]'")?
        .ok()?;
    writer.stop()?.nothing_lost()?;
    terraform.destroy()?;
    nothing_left(&lab)
}

/// A home dials a server that accepts connections outside its link. So with the leader there, a new link is not enough.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_home_reconnects_while_a_cloud_leads() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = Builder::standard(&prefix("forgotten"))
        .only(&["a1"])
        .host(home("b1", "B", 11))
        .host(office())
        .up()?;
    lab.wan("A", "C", Delay::ms(5.0))?;
    ["A", "C"]
        .iter()
        .try_for_each(|cloud| lab.wan("B", cloud, Delay::ms(75.0)))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&cluster(&lab, &hosts, &["b1"])?.render())?;
    terraform.apply()?;
    to_lead(&lab, &hosts, "a1")?;
    let writer = Writer::start(&lab, &["a1", "c1"])?;
    let took = after_nat_forgets(&lab, "b1", SOONER_THAN_LINUX, || put(&lab, "b1"))?;
    let written = writer.stop()?;
    eprintln!("a NAT that forgets: the home writes after {took:.0?}; {written}");
    written.nothing_lost()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_stolen_key_can_do_little_and_is_replaced() -> Result<()> {
    let lab = Builder::standard(&prefix("link-keys"))
        .only(&["a1"])
        .system("a1", System::Debian13)
        .host(home("b1", "B", 11))
        .host(office())
        .up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = cluster(&lab, &lab.hosts(), &["b1"])?.server("b1", "ssh_link", "true");
    terraform.converge(&three.render())?;
    let three = three.server("b1", "ssh", by_link(&lab)?);
    terraform.converge(&three.render())?;
    let steal = || on(&lab, "b1", "install -m 600 /etc/etcd-links/main/key /root/key");
    let thief = |options: &str, words: &str| {
        let ssh = "ssh -n -F none -i /root/key -p 2382 -o BatchMode=yes -o ExitOnForwardFailure=yes -o HostKeyAlias=a1 -o UserKnownHostsFile=/etc/etcd-links/main/known_hosts";
        let said = lab.exec("b1", &format!("timeout 60 {ssh} etcd-link@203.0.113.11 {options} 2>&1"))?;
        ensure!(
            !said.success() && said.stdout.contains(words),
            "{options}: {}",
            said.stdout
        );
        Ok(())
    };
    steal()?;
    thief("id", "not available")?;
    thief("-N -R 127.0.0.1:2999:127.0.0.1:22", "forwarding failed")?;
    thief("-W 127.0.0.1:2379", "prohibited")?;

    let writer = Writer::start(&lab, &["a1", "c1"])?;
    for host in lab.hosts() {
        on(&lab, host, "touch -d '-400 days' /etc/etcd-links/main/key")?;
    }
    ensure!(terraform.converge(&three.render())?.contains("Code: link-keys-due"));
    // With its default penalties, this OpenSSH would block the home's address after three or four tries.
    (0..6).try_for_each(|_| thief("id", "Permission denied"))?;
    steal()?;
    terraform.write(
        "main.tf",
        &three.cluster("tls", "{ ca_rotation = \"stolen\" }").render(),
    )?;
    terraform.apply()?;
    thief("id", "Permission denied")?;
    writer.stop()?.nothing_lost()?;
    one_cluster(&lab, &lab.hosts()).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_relay_with_a_firewall_and_without_its_hosts_file_is_named() -> Result<()> {
    let lab = Builder::standard(&prefix("relay"))
        .only(&["a1"])
        .host(home("b1", "B", 11))
        .up()?;
    let firewall = "nft add table inet own; nft 'add chain inet own input { type filter hook input priority 0; policy drop; }'
        for rule in 'iif lo' 'ct state established,related' 'tcp dport 22'; do nft add rule inet own input $rule accept; done";
    on(&lab, "a1", firewall)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let ssh = format!("{{ host = \"{}\" }}", lab.public_address("b1")?.context("no address")?);
    let two = cluster(&lab, &lab.hosts(), &["b1"])?.without("b1", "public_address");
    terraform.configure(&two.server("b1", "ssh", ssh).render())?;
    let said = terraform.apply_errors()?.remove(0).text;
    let commands: Vec<&str> = said.lines().filter(|line| line.starts_with("  nft ")).collect();
    ensure!(commands.len() == 2, "one for links and one for peers: {said}");
    on(&lab, "a1", &commands.join("\n"))?;

    on(&lab, "a1", "systemd-run --quiet --unit=other nc -lk 2382")?;
    terraform.refuses(&["already has that port on a1"])?;
    on(&lab, "a1", "systemctl stop other")?;

    // This getent knows all names but that of the link.
    let getent = b"#!/bin/sh\ncase $2 in b1.*) exit 2 ;; esac\nexec /usr/bin/getent \"$@\"\n";
    lab.write_file("a1", "/usr/local/bin/getent", getent)?;
    on(&lab, "a1", "chmod 755 /usr/local/bin/getent")?;
    terraform.refuses(&["b1.main.etcd.internal has no address, and not 127.0.0.1"])?;
    on(&lab, "a1", "rm /usr/local/bin/getent")?;
    terraform.apply()?;
    one_cluster(&lab, &lab.hosts()).map(drop)
}
