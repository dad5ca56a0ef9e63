//! A server's addresses lead to another machine than the one that holds its member.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{ctl, eventually, on, one_cluster};
use crate::harness::scene::Scene;
use crate::prefix;

const OLD: [&str; 3] = ["a1", "b1", "c1"];

/// Gives a server the addresses of another host of its site.
pub(crate) fn at(lab: &Lab, configuration: Configuration, server: &str, host: &str) -> Result<Configuration> {
    let public = lab.public_address(host)?.context("no public address")?;
    let private = lab.private_address(host)?;
    Ok(configuration
        .server(server, "private_address", quoted(&private.to_string()))
        .server(server, "public_address", quoted(&public.to_string())))
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_quorum_moves_to_new_machines_one_server_at_a_time() -> Result<()> {
    let builder = Builder::standard(&prefix("new-machines"));
    let lab = builder.two_interfaces(&["a1", "a2", "b1", "b2"]).up()?;
    let old = Configuration::new(&lab, &OLD, CHOSEN)?;
    let scene = Scene::bootstrap_with_config(&lab, &OLD, &old)?;
    let (terraform, before) = (&scene.terraform, lab.read_file("c1", "/etc/hosts")?);
    let first = at(&lab, old.clone(), "a1", "a2")?;
    let both = at(&lab, first.clone(), "b1", "b2")?;
    terraform.write("main.tf", &both.render())?;
    let advice = [r#"b1: private_address = "10.0.0.11""#, "one server in each apply"];
    let said = terraform.coded("apply", &[])?;
    said.refused("change-quorum-on-old-machines", &advice)?;
    ensure!(lab.read_file("c1", "/etc/hosts")? == before, "c1 was changed");
    for step in [old, first, both] {
        terraform.converge(&step.render())?;
    }
    ensure!(one_cluster(&lab, &["a2", "b2", "c1"])? == scene.cluster);
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_clone_is_cleaned_up_and_the_original_stays() -> Result<()> {
    let hosts = ["a1", "a2"];
    let lab = Builder::standard(&prefix("clone"))
        .two_interfaces(&hosts)
        .only(&hosts)
        .up()?;
    let terraform = Scene::bootstrap(&lab, &["a1"])?.terraform;
    let files = on(&lab, "a1", "tar -C / -cz etc/etcd var/lib/etcd | base64")?;
    lab.write_file("a2", "/root/clone", files.as_bytes())?;
    on(&lab, "a2", "base64 -d /root/clone | tar -C / -xz")?;
    let both = Configuration::new(&lab, &hosts, CHOSEN)?;
    terraform.write("main.tf", &both.render())?;
    let words = ["Server a2 leads to a copy of the machine of a1", "as root on a2"];
    let said = terraform
        .coded("apply", &[])?
        .refused("change-servers-misplaced", &words)?;
    ensure!(!said.text().contains("Give each machine the name"), "{said}");
    let command = said.output.stderr.lines().find(|line| line.contains("userdel"));
    on(&lab, "a2", command.context("no command")?)?;
    terraform.converge(&both.render())?;
    one_cluster(&lab, &hosts).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn swapped_public_addresses_and_a_new_ssh_port_are_no_lost_quorum() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = Builder::standard(&prefix("swapped")).only(&hosts).up()?;
    let old = Configuration::new(&lab, &hosts, CHOSEN)?;
    let mut terraform = Scene::bootstrap_with_config(&lab, &hosts, &old)?.terraform;
    // `terraform` borrows `lab`, so a second handle changes the addresses.
    let mut same = Lab::attach(lab.prefix())?;
    for (host, last) in [("a1", 19), ("a2", 11), ("a1", 12)] {
        same.set_public(host, [203, 0, 113, last].into())?;
    }
    lab.forget_connections("A")?;
    eventually("b1 has lost its leader", || {
        Ok(ctl(&lab, "b1", "--command-timeout=1s get any").is_err())
    })?;
    let said = terraform.coded("plan", &[])?;
    let said = said
        .refused(
            "server-access-denied",
            &["pinned for the server a2", "pinned for the server a1"],
        )?
        .text();
    ensure!(
        !said.contains("host_key =") && !said.contains("accepts no writes"),
        "{said}"
    );
    let swapped = old.server("a1", "public_address", quoted("203.0.113.12")).server(
        "a2",
        "public_address",
        quoted("203.0.113.11"),
    );
    terraform.write("main.tf", &swapped.render())?;
    let said = terraform
        .coded("apply", &[])?
        .warned("no-quorum", &["may have no quorum"])?
        .text();
    ensure!(!said.contains("accepts no writes"), "{said}");
    one_cluster(&lab, &hosts)?;

    for host in hosts {
        on(
            &lab,
            host,
            "echo 'Port 2222' >/etc/ssh/sshd_config.d/port.conf; systemctl restart ssh",
        )?;
    }
    terraform.write(
        "main.tf",
        &hosts
            .iter()
            .fold(swapped, |all, host| all.server(host, "ssh", "{ port = 2222 }"))
            .render(),
    )?;
    let advice = ["new `ssh` settings", "ETCD_ALLOW_UNREACHABLE=true"];
    terraform.coded("apply", &[])?.refused("cluster-unreached", &advice)?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.apply()?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "false");
    terraform.nothing_to_do()
}
