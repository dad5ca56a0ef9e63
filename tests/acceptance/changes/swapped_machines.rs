//! A server's addresses lead to another machine than the one that holds its member.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{assert_one_cluster, eventually, run_etcdctl, run_on};
use crate::lab_prefix;
use crate::messages::advice::advised_cleanup;

const ORIGINAL_HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// Gives a server the addresses of another host of its site.
pub(crate) fn with_addresses_of_host(
    lab: &Lab,
    configuration: Configuration,
    server: &str,
    host: &str,
) -> Result<Configuration> {
    let public = lab.public_address(host)?.context("no public address")?;
    let private = lab.private_address(host)?;
    Ok(configuration.with_server(server, "private_address", hcl_string(&private.to_string())).with_server(
        server,
        "public_address",
        hcl_string(&public.to_string()),
    ))
}

#[test]
fn a_quorum_moves_to_new_machines_one_server_at_a_time() -> Result<()> {
    let builder = LabSpec::standard(&lab_prefix("new-machines"));
    let lab = builder.with_public_interfaces(&["a1", "a2", "b1", "b2"]).start()?;
    let old = Configuration::new(&lab, &ORIGINAL_HOSTS, TESTED_ETCD_VERSION)?;
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &ORIGINAL_HOSTS, &old)?;
    let (terraform, before) = (&fixture.terraform, lab.read_file("c1", "/etc/hosts")?);
    let first = with_addresses_of_host(&lab, old.clone(), "a1", "a2")?;
    let both = with_addresses_of_host(&lab, first.clone(), "b1", "b2")?;
    terraform.write_file("main.tf", &both.render())?;
    let advice = [r#"b1: private_address = "10.0.0.11""#, "one server in each apply"];
    let output = terraform.run_with_codes("apply", &[])?;
    output.expect_refusal("change-quorum-on-old-machines", &advice)?;
    ensure!(lab.read_file("c1", "/etc/hosts")? == before, "c1 was changed");
    for step in [old, first, both] {
        terraform.converge(&step.render())?;
    }
    ensure!(assert_one_cluster(&lab, &["a2", "b2", "c1"])? == fixture.cluster_id);
    Ok(())
}

#[test]
fn a_clone_is_cleaned_up_and_the_original_stays() -> Result<()> {
    let hosts = ["a1", "a2"];
    let lab = LabSpec::standard(&lab_prefix("clone")).with_public_interfaces(&hosts).only_hosts(&hosts).start()?;
    let terraform = ClusterFixture::bootstrap(&lab, &["a1"])?.terraform;
    let files = run_on(&lab, "a1", "tar -C / -cz etc/etcd var/lib/etcd-members | base64")?;
    lab.write_file("a2", "/root/clone", files.as_bytes())?;
    run_on(&lab, "a2", "base64 -d /root/clone | tar -C / -xz")?;
    let both = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?;
    terraform.write_file("main.tf", &both.render())?;
    let words = ["Server a2 leads to a copy of the machine of a1", "as root on a2"];
    let output = terraform.run_with_codes("apply", &[])?.expect_refusal("change-servers-misplaced", &words)?;
    ensure!(!output.flat_text().contains("Give each machine the name"), "{output}");
    let with_margin = advised_cleanup(&output.output.stderr)?.replace('\n', "\n│ ");
    run_on(&lab, "a2", &format!("│ {with_margin}"))?;
    run_on(&lab, "a2", "test ! -e /etc/etcd/main && test -d /var/lib/etcd-members/main/member.removed-*")?;
    terraform.converge(&both.render())?;
    assert_one_cluster(&lab, &hosts).map(drop)
}

#[test]
fn swapped_public_addresses_and_a_new_ssh_port_are_no_lost_quorum() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("swapped")).only_hosts(&hosts).start()?;
    let old = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?;
    let mut terraform = ClusterFixture::bootstrap_with_config(&lab, &hosts, &old)?.terraform;
    // `terraform` borrows `lab`, so a second handle changes the addresses.
    let mut same = Lab::attach(lab.prefix())?;
    for (host, last) in [("a1", 19), ("a2", 11), ("a1", 12)] {
        same.set_public_address(host, [203, 0, 113, last].into())?;
    }
    // The others can still dial b1, so it would have a leader again as soon as the silent connections are closed.
    lab.cut_link("A", "B")?;
    lab.forget_connections("A")?;
    eventually("b1 has lost its leader", || {
        Ok(run_etcdctl(&lab, "b1", "endpoint status -w json")?.contains("no leader"))
    })?;
    let output = terraform.run_with_codes("plan", &[])?;
    let output = output
        .expect_refusal("server-access-denied", &["pinned for the server a2", "pinned for the server a1"])?
        .flat_text();
    ensure!(!output.contains("host_key =") && !output.contains("accepts no writes"), "{output}");
    let swapped = old.with_server("a1", "public_address", hcl_string("203.0.113.12")).with_server(
        "a2",
        "public_address",
        hcl_string("203.0.113.11"),
    );
    terraform.write_file("main.tf", &swapped.render())?;
    let output = terraform
        .run_with_codes("plan", &["-out=swap"])?
        .expect_warning("no-quorum", &["may have no quorum"])?
        .flat_text();
    ensure!(!output.contains("accepts no writes"), "{output}");
    lab.heal_link("A", "B")?;
    let output = terraform.run_with_codes("apply", &["swap"])?.expect_success()?;
    ensure!(!output.flat_text().contains("accepts no writes"), "{output}");
    assert_one_cluster(&lab, &hosts)?;

    for host in hosts {
        run_on(&lab, host, "echo 'Port 2222' >/etc/ssh/sshd_config.d/port.conf; systemctl restart ssh")?;
    }
    terraform.write_file(
        "main.tf",
        &hosts.iter().fold(swapped, |all, host| all.with_server(host, "ssh", "{ port = 2222 }")).render(),
    )?;
    let advice = ["new `ssh` settings", "ETCD_ALLOW_UNREACHABLE=true"];
    terraform.run_with_codes("apply", &[])?.expect_refusal("cluster-unreached", &advice)?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.apply()?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "false");
    terraform.assert_empty_plan()
}
