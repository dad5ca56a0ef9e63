//! Five members, two of them outbound-only in different sites, go through the faults of residential connections.

use std::time::Instant;

use etcd_lab::System;

use super::*;
use crate::failures::reconnect::{MAX_RECONNECT_TIME, time_recovery_from_nat_loss, write_test_key};
use crate::harness::configuration::STATUS_HCL;
use crate::harness::observe::{assert_no_leftovers, move_leader_to};

const HOSTS: [&str; 5] = ["a1", "a2", "b1", "c1", "d1"];
const OUTBOUND_ONLY_HOSTS: [&str; 2] = ["b1", "d1"];

/// Waits until all members accept writes after the fault `from`, and prints how long that took. Then makes an
/// outbound-only member the leader, so that the other one needs its relay.
fn wait_for_recovery(lab: &Lab, from: &str) -> Result<()> {
    let began = Instant::now();
    for host in HOSTS {
        eventually(from, || run_etcdctl(lab, host, "--command-timeout=1s put back yes").map(|_| true))?;
    }
    eprintln!("{from}: all write after {:.1?}", began.elapsed());
    eventually(from, || Ok(is_linked(lab, "d1", 2390)? && is_linked(lab, "b1", 2391)?))?;
    move_leader_to(lab, &HOSTS, "d1")
}

#[test]
fn two_outbound_members_survive_faults_of_their_connections() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lines")).only_hosts(&["a1", "a2"]).with_site(Site::new(
        "D",
        [10, 0, 0, 1],
        24,
        [203, 0, 113, 40],
    ));
    let lab = lab
        .with_host(outbound_only_host("b1", "B", 11))
        .with_host(relay_host())
        .with_host(outbound_only_host("d1", "D", 11))
        .start()?;
    lab.set_all_link_delays(Delay::ms(25.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let five = config_with_outbound_hosts(&lab, &HOSTS, &OUTBOUND_ONLY_HOSTS)?;
    terraform.write_config_and_init(&(five.render() + STATUS_HCL))?;
    terraform.apply()?;
    let (status, relays) = (terraform.output_value("status")?, serde_json::json!(["a1", "a2", "c1"]));
    ensure!(
        terraform.attributes("etcd_cluster.main")?["links"]["b1"] == relays && status["relays"]["d1"] == relays,
        "{status}"
    );
    ensure!(status["diagram_svg"].to_string().contains("via a1, a2, c1"));
    for leader in ["c1", "d1"] {
        let began = Instant::now();
        move_leader_to(&lab, &HOSTS, leader)?;
        let elected = began.elapsed();
        (0..10).try_for_each(|_| run_etcdctl(&lab, leader, "put timed yes").map(drop))?;
        eprintln!(
            "{leader} leads after {elected:.2?}, and writes in {:.0?}",
            began.elapsed().saturating_sub(elected) / 10
        );
    }

    let writer = Writer::start(&lab, &["a1", "c1"])?;
    ["A", "C"].iter().try_for_each(|other| lab.cut_link("B", other))?;
    eventually("the relay gives the link up", || Ok(run_on(&lab, "a1", "ss -Hltn sport = :2390")?.is_empty()))?;
    ["A", "C"].iter().try_for_each(|other| lab.heal_link("B", other))?;
    wait_for_recovery(&lab, "a cut")?;
    lab.forget_connections("B")?;
    wait_for_recovery(&lab, "a NAT that forgets, while another home leads")?;
    Lab::attach(lab.prefix())?.set_egress_address("b1", Some([203, 0, 113, 29].into()))?;
    lab.forget_connections("B")?;
    wait_for_recovery(&lab, "another line, while another home leads")?;
    HOSTS.iter().try_for_each(|host| lab.exec(host, "pkill -9 -u etcd-link").map(drop))?;
    wait_for_recovery(&lab, "every end killed")?;
    lab.reboot("b1")?;
    wait_for_recovery(&lab, "a reboot")?;
    terraform.converge(&five.with_member("config", "{ \"snapshot-count\" = \"20000\" }").render())?;
    terraform.run_shell("terraform apply -auto-approve '-replace=etcd_member.this[\"d1\"]'")?.ok()?;
    writer.stop()?.assert_nothing_lost()?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

/// An outbound-only member dials a reachable server directly, outside its link. So with the leader on such a server, a
/// new link is not enough.
#[test]
fn an_outbound_member_reconnects_while_a_reachable_member_leads() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("forgotten"))
        .only_hosts(&["a1"])
        .with_host(outbound_only_host("b1", "B", 11))
        .with_host(relay_host())
        .start()?;
    lab.set_link_delay("A", "C", Delay::ms(5.0))?;
    ["A", "C"].iter().try_for_each(|cloud| lab.set_link_delay("B", cloud, Delay::ms(75.0)))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&config_with_outbound_hosts(&lab, &hosts, &["b1"])?.render())?;
    terraform.apply()?;
    move_leader_to(&lab, &hosts, "a1")?;
    let writer = Writer::start(&lab, &["a1", "c1"])?;
    let took = time_recovery_from_nat_loss(&lab, "b1", MAX_RECONNECT_TIME, || write_test_key(&lab, "b1"))?;
    let written = writer.stop()?;
    eprintln!("a NAT that forgets: the home writes after {took:.0?}; {written}");
    written.assert_nothing_lost()
}

#[test]
fn a_stolen_key_can_do_little_and_is_replaced() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("link-keys"))
        .only_hosts(&["a1"])
        .with_system("a1", System::Debian13)
        .with_host(outbound_only_host("b1", "B", 11))
        .with_host(relay_host())
        .start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = config_with_outbound_hosts(&lab, &lab.hosts(), &["b1"])?.with_server("b1", "ssh_link", "true");
    terraform.converge(&three.render())?;
    let three = three.with_server("b1", "ssh", ssh_through_link_hcl(&lab)?);
    terraform.converge(&three.render())?;
    let steal = || run_on(&lab, "b1", "install -m 600 /etc/etcd-links/main/key /root/key");
    let thief = |options: &str, words: &str| {
        let ssh = "ssh -n -F none -i /root/key -p 2382 -o BatchMode=yes -o ExitOnForwardFailure=yes -o HostKeyAlias=a1 -o UserKnownHostsFile=/etc/etcd-links/main/known_hosts";
        let output = lab.exec("b1", &format!("timeout 60 {ssh} etcd-link@203.0.113.11 {options} 2>&1"))?;
        ensure!(!output.success() && output.stdout.contains(words), "{options}: {}", output.stdout);
        Ok(())
    };
    steal()?;
    thief("id", "not available")?;
    thief("-N -R 127.0.0.1:2999:127.0.0.1:22", "forwarding failed")?;
    thief("-W 127.0.0.1:2379", "prohibited")?;

    let writer = Writer::start(&lab, &["a1", "c1"])?;
    for host in lab.hosts() {
        run_on(&lab, host, "touch -d '-400 days' /etc/etcd-links/main/key")?;
    }
    ensure!(terraform.converge(&three.render())?.contains("Code: link-keys-due"));
    // With its default penalties, this OpenSSH would block the outbound-only server's address after three or four
    // tries.
    (0..6).try_for_each(|_| thief("id", "Permission denied"))?;
    steal()?;
    terraform.write_file("main.tf", &three.with_cluster("tls", "{ ca_rotation = \"stolen\" }").render())?;
    terraform.apply()?;
    thief("id", "Permission denied")?;
    writer.stop()?.assert_nothing_lost()?;
    assert_one_cluster(&lab, &lab.hosts()).map(drop)
}

#[test]
fn a_relay_with_a_firewall_and_without_its_hosts_file_is_named() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("relay"))
        .only_hosts(&["a1"])
        .with_host(outbound_only_host("b1", "B", 11))
        .start()?;
    let firewall = "nft add table inet own; nft 'add chain inet own input { type filter hook input priority 0; policy drop; }'
        for rule in 'iif lo' 'ct state established,related' 'tcp dport 22'; do nft add rule inet own input $rule accept; done";
    run_on(&lab, "a1", firewall)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let ssh = format!("{{ host = \"{}\" }}", lab.public_address("b1")?.context("no address")?);
    let two = config_with_outbound_hosts(&lab, &lab.hosts(), &["b1"])?.without_server_argument("b1", "public_address");
    terraform.write_config_and_init(&two.with_server("b1", "ssh", ssh).render())?;
    let output = terraform.apply_errors()?.remove(0).text;
    let commands: Vec<&str> = output.lines().filter(|line| line.starts_with("  nft ")).collect();
    ensure!(commands.len() == 2, "one for links and one for peers: {output}");
    run_on(&lab, "a1", &commands.join("\n"))?;

    run_on(&lab, "a1", "systemd-run --quiet --unit=other nc -lk 2382")?;
    terraform.assert_apply_fails_with(&["already has that port on a1"])?;
    run_on(&lab, "a1", "systemctl stop other")?;

    // This getent knows all names but that of the link.
    let getent = b"#!/bin/sh\ncase $2 in b1.*) exit 2 ;; esac\nexec /usr/bin/getent \"$@\"\n";
    lab.write_file("a1", "/usr/local/bin/getent", getent)?;
    run_on(&lab, "a1", "chmod 755 /usr/local/bin/getent")?;
    terraform.assert_apply_fails_with(&["b1.main.etcd.internal has no address, and not 127.0.0.1"])?;
    run_on(&lab, "a1", "rm /usr/local/bin/getent")?;
    terraform.apply()?;
    assert_one_cluster(&lab, &lab.hosts()).map(drop)
}
