//! Terraform reaches an outbound-only server through its link, and keeps that link as long as it needs it.

use std::net::Ipv4Addr;

use super::*;
use crate::messages::advice::advised_cleanup;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

fn lab_with_outbound_host(name: &str) -> Result<Lab> {
    LabSpec::standard(&lab_prefix(name))
        .only_hosts(&["a1"])
        .with_host(outbound_only_host("b1", "B", 11))
        .with_host(relay_host())
        .start()
}

#[test]
fn an_outbound_server_is_reached_through_its_link_until_it_is_cleaned_up() -> Result<()> {
    let mut lab = lab_with_outbound_host("way-in")?;
    // sshd_config names a port at which nothing listens, as if ssh.socket had another one.
    run_on(&lab, "b1", "sed -i '1i Port 2299' /etc/ssh/sshd_config")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = config_with_outbound_hosts(&lab, &HOSTS, &["b1"])?.with_server("b1", "ssh_link", "true");
    terraform.write_config_and_init(&three.clone().with_server("a1", "ssh_link", "true").render())?;
    terraform.run_with_codes("plan", &[])?.expect_warning("ssh-link-ignored", &["outbound_only"])?;

    terraform.write_file("main.tf", &three.render())?;
    let closed = "nft add table ip closed; nft add chain ip closed input '{ type filter hook input priority 0; }'; \
                  nft add rule ip closed input iif lo tcp dport 22 reject";
    run_on(&lab, "b1", closed)?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(output.contains("ssh_link = false") && !output.contains("firewall"), "{output}");
    run_on(&lab, "b1", "nft delete table ip closed")?;
    terraform.apply()?;
    let through = ssh_through_link_hcl(&lab)?;
    terraform.write_file("main.tf", &three.with_server("b1", "ssh", &through).render())?;
    terraform.apply()?;

    let without_relay = config_with_outbound_hosts(&lab, &HOSTS[1..], &["b1"])?.with_server("b1", "ssh_link", "true");
    terraform.write_file("main.tf", &without_relay.with_server("b1", "ssh", &through).render())?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("bastion-relay-changed", &["c1 (", "ssh.bastion.host"])?;

    terraform.write_file("main.tf", &config_with_outbound_hosts(&lab, &["a1", "c1"], &[])?.render())?;
    terraform.apply()?;
    eventually("the home is cleared", || Ok(leftovers(&lab, "b1")?.is_empty()))?;
    run_on(&lab, "a1", "test ! -e /etc/etcd-links")?;

    let three = config_with_outbound_hosts(&lab, &HOSTS, &["b1"])?.with_server("b1", "ssh_link", "true");
    terraform.write_file("main.tf", &three.render())?;
    terraform.apply()?;
    drop(terraform);
    lab.set_private_address("b1", Ipv4Addr::new(10, 0, 0, 99))?;
    eventually("the link leads to the home's SSH at its new address", || {
        Ok(run_on(&lab, "a1", "ssh-keyscan -t ed25519 -p 12390 127.0.0.1")?.contains("ssh-ed25519"))
    })
}

#[test]
fn the_cleanup_command_for_an_outbound_server_that_was_off_leaves_nothing() -> Result<()> {
    let lab = lab_with_outbound_host("home-off")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three =
        config_with_outbound_hosts(&lab, &HOSTS, &["b1"])?.with_member("snapshots", "{ schedule = \"hourly\" }");
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;

    // A second cluster on the same relays is not told to open a firewall.
    let second = Terraform::new(&lab, "1.11")?;
    let ports = |all: Configuration, (host, port): (&&str, u16)| {
        all.with_server(host, "peer_port", port.to_string()).with_server(host, "client_port", "2479")
    };
    second.write_config_and_init(
        &HOSTS.iter().zip([2480, 2490, 2480]).fold(three.with_cluster("name", "\"second\""), ports).render(),
    )?;
    let output = second.apply_expecting_failure()?;
    ensure!(output.contains("only one cluster") && !output.contains("port 2382"), "{output}");

    lab.power_off("b1")?;
    let output = terraform.run_with_codes("destroy", &[])?.expect_warning("server-left-behind", &[])?;
    let command = advised_cleanup(&output.output.stdout)?;
    lab.power_on("b1")?;
    run_on(&lab, "b1", &format!("set +e; {command}"))?;
    let left = leftovers(&lab, "b1")?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}

#[test]
fn a_link_that_the_ssh_configuration_uses_is_not_removed() -> Result<()> {
    let lab = lab_with_outbound_host("way-in-file")?;
    let listen = "1i Port 2299\\nListenAddress 127.0.0.1\\nListenAddress 10.0.0.11:22";
    run_on(&lab, "b1", &format!("sed -i '{listen}' /etc/ssh/sshd_config; systemctl restart ssh"))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let of = |hosts: &[&str]| {
        anyhow::Ok(config_with_outbound_hosts(&lab, hosts, &["b1"])?.with_ssh("config_file", hcl_string("ssh_config")))
    };
    terraform.write_file("ssh_config", "")?;
    terraform.converge(&of(&HOSTS)?.with_server("b1", "ssh_link", "true").render())?;
    let address = |host| lab.public_address(host)?.context("no address");
    let (home, relay) = (address("b1")?, address("a1")?);
    terraform
        .write_file("ssh_config", &format!("Host {home}\nHostName 127.0.0.1\nPort 12390\nProxyJump admin@{relay}\n"))?;
    terraform.write_file("main.tf", &of(&HOSTS)?.render())?;
    terraform.assert_apply_fails_with(&["`ssh_link`", "12390"])?;
    terraform.write_file("main.tf", &of(&HOSTS[1..])?.with_server("b1", "ssh_link", "true").render())?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("bastion-relay-changed", &[]).map(drop)
}

#[test]
fn a_new_machine_without_a_link_is_told_to_apply_from_its_network() -> Result<()> {
    let lab = lab_with_outbound_host("new-home")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let direct = config_with_outbound_hosts(&lab, &HOSTS[..2], &["b1"])?.with_server("b1", "ssh_link", "true");
    let linked = direct.clone().with_server("b1", "ssh", ssh_through_link_hcl(&lab)?);
    terraform.write_config_and_init(&linked.with_server("b1", "timeouts", "{ create = \"10s\" }").render())?;
    terraform.assert_apply_fails_with(&["remove `ssh`", "apply from its network"])?;
    terraform.converge(&direct.render()).map(drop)
}
