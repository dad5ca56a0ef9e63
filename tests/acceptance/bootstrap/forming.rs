//! `terraform apply` forms one cluster across networks, and `terraform destroy` leaves the servers as they were.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Hairpin, HostSpec, Lab, LabSpec, PASSWORD, Site};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::{TESTED_ETCD_VERSION, VERSION_WITH_ANY_SOURCE};
use crate::harness::fingerprint::HostFingerprints;
use crate::harness::observe::{assert_one_cluster, incoming_peer_addresses, leftovers, member_status};
use crate::harness::terraform::{OPENTOFU_VERSION, Terraform};
use crate::harness::views::{assert_default_views, assert_views, expected_peer_address};
use crate::lab_prefix;

/// Bootstraps, checks and destroys a cluster with the first Terraform version, and then again with the second.
fn check_bootstrap_with_both_terraforms(lab: LabSpec, hosts: &[&str], etcd: &str, terraforms: [&str; 2]) -> Result<()> {
    let lab = lab.only_hosts(hosts).start()?;
    lab.set_all_link_delays(Delay::ms(25.0))?;
    let configuration = Configuration::new(&lab, hosts, etcd)?;
    check_bootstrap_and_destroy(&lab, hosts, terraforms[0], &configuration)?;
    let before = HostFingerprints::take(&lab)?;
    let terraform = Terraform::new(&lab, terraforms[1])?;
    terraform.write_config_and_init(&configuration.with_member("on_destroy", hcl_string("delete_data")).render())?;
    terraform.apply()?;
    assert_one_cluster(&lab, hosts)?;
    terraform.assert_empty_plan()?;
    terraform.destroy()?;
    before.assert_unchanged(&lab)
}

fn check_bootstrap_and_destroy(
    lab: &Lab,
    hosts: &[&str],
    terraform: &str,
    configuration: &Configuration,
) -> Result<()> {
    let before = HostFingerprints::take(lab)?;
    let terraform = Terraform::new(lab, terraform)?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    assert_one_cluster(lab, hosts)?;
    assert_default_views(lab, hosts)?;
    for host in hosts {
        let version = member_status(lab, host)?.version;
        ensure!(configuration.member["version"] == hcl_string(&version), "{host} runs {version}");
    }
    terraform.assert_empty_plan()?;
    let again = terraform.apply()?;
    ensure!(again.contains("No changes"), "{again}");

    terraform.destroy()?;
    for host in hosts {
        let left = leftovers(lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
        // The data, and nothing else, is kept aside, for root alone.
        let kept = lab.exec(
            host,
            "stat -c '%a %U' /var/lib/etcd-members/main.removed-*/. && ls /var/lib/etcd-members/main.removed-*/member/wal/*.wal",
        )?;
        ensure!(kept.clone().ok()?.starts_with("700 root"), "kept on {host}: {}", kept.stdout);
    }
    before.assert_unchanged_except(lab, |line| line.contains(" /var/lib/etcd-members"))
}

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const FIVE_HOSTS: [&str; 5] = ["a1", "a2", "b1", "b2", "c1"];

// Every version of etcd with both versions of Terraform, and each way in which routers treat their site's own public
// addresses.

#[test]
fn three_servers_on_etcd_3_4_form_a_cluster() -> Result<()> {
    check_bootstrap_with_both_terraforms(
        LabSpec::standard(&lab_prefix("form-34")),
        &THREE_HOSTS,
        "3.4.23",
        ["1.11", "1.15"],
    )
}

#[test]
fn three_servers_on_etcd_3_5_form_a_cluster() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("form-35")).hairpin(Hairpin::Public);
    check_bootstrap_with_both_terraforms(lab, &["a1", "a2", "b1"], "3.5.30", ["1.15", "1.11"])
}

#[test]
fn three_servers_on_etcd_3_6_form_a_cluster() -> Result<()> {
    check_bootstrap_with_both_terraforms(
        LabSpec::standard(&lab_prefix("form-36")),
        &THREE_HOSTS,
        "3.6.16",
        ["1.11", "1.15"],
    )
}

#[test]
fn five_servers_on_etcd_3_7_form_a_cluster() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("form-37")).hairpin(Hairpin::Dropped).start()?;
    lab.set_all_link_delays(Delay::ms(25.0))?;
    check_bootstrap_and_destroy(&lab, &FIVE_HOSTS, "1.15", &Configuration::new(&lab, &FIVE_HOSTS, "3.7.5")?)
}

#[test]
fn five_servers_form_twice_on_etcd_3_7() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("form-37-twice")).hairpin(Hairpin::Dropped);
    check_bootstrap_with_both_terraforms(lab, &FIVE_HOSTS, "3.7.5", ["1.15", "1.11"])
}

#[test]
fn three_servers_form_a_cluster_with_opentofu() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("form-tofu")).only_hosts(&THREE_HOSTS).start()?;
    check_bootstrap_and_destroy(
        &lab,
        &THREE_HOSTS,
        OPENTOFU_VERSION,
        &Configuration::new(&lab, &THREE_HOSTS, TESTED_ETCD_VERSION)?,
    )
}

#[test]
fn a_cluster_forms_as_root_with_parallelism_1() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("form-one")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.write_config_and_init(
        &Configuration::new(&lab, &THREE_HOSTS, TESTED_ETCD_VERSION)?.with_ssh("user", hcl_string("root")).render(),
    )?;
    terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", "-parallelism=1"])?.ok()?;
    assert_one_cluster(&lab, &THREE_HOSTS)?;
    Ok(())
}

#[test]
fn a_cluster_forms_if_sudo_needs_a_password() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("form-sudo")).only_hosts(&THREE_HOSTS).start()?;
    let configuration = Configuration::new(&lab, &THREE_HOSTS, TESTED_ETCD_VERSION)?
        .with_ssh("user", hcl_string("ops"))
        .with_ssh("sudo", format!("{{ password = {} }}", hcl_string(PASSWORD)));
    check_bootstrap_and_destroy(&lab, &THREE_HOSTS, "1.15", &configuration)
}

#[test]
fn a_cluster_forms_with_a_bastion_and_a_separate_egress_address() -> Result<()> {
    // Only the bastion can be entered from outside; i1's peer port is forwarded, its sshd is not.
    let mut lab = LabSpec::new(&lab_prefix("form-bastion"))
        .with_site(Site::new("A", [10, 0, 0, 1], 24, [203, 0, 113, 10]))
        .with_site(Site::new("B", [10, 0, 0, 1], 24, [203, 0, 113, 20]))
        .with_site(Site::new("C", [192, 168, 7, 1], 24, [203, 0, 113, 30]))
        .with_host(HostSpec::new("door", "A", [10, 0, 0, 2]).one_to_one([203, 0, 113, 12]))
        .with_host(HostSpec::new("i1", "A", [10, 0, 0, 11]).forwarded(&[(2380, 2380), (2379, 2379)]))
        .with_host(HostSpec::new("b1", "B", [10, 0, 0, 11]).one_to_one([203, 0, 113, 21]))
        .with_host(HostSpec::new("c1", "C", [192, 168, 7, 31]).forwarded(&[(22, 22), (2379, 2379), (2380, 2380)]))
        .start()?;
    lab.set_egress_address("b1", Some(Ipv4Addr::new(203, 0, 113, 29)))?;
    let hosts = ["i1", "b1", "c1"];
    let door = lab.host_key("door")?;
    let bastion = format!("{{ host = \"203.0.113.12\", host_key = {} }}", hcl_string(&door));
    let configuration = Configuration::new(&lab, &hosts, VERSION_WITH_ANY_SOURCE)?.with_server(
        "i1",
        "ssh",
        format!("{{ host = \"10.0.0.11\", host_key = {}, bastion = {bastion} }}", hcl_string(&lab.host_key("i1")?)),
    );
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    assert_one_cluster(&lab, &hosts)?;
    for host in ["i1", "c1"] {
        assert!(
            incoming_peer_addresses(&lab, host)?.contains(&IpAddr::from([203, 0, 113, 29])),
            "{host} hears b1 by its outgoing address"
        );
    }
    Ok(())
}

/// Sites A and B are on IPv6, with the same private range and even the same private address; C has an IPv4 address
/// only.
#[test]
fn a_cluster_forms_across_ipv6_and_ipv4_sites() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("form-six")).dual_stack().start()?;
    lab.set_all_link_delays(Delay::ms(25.0))?;
    let mut configuration = Configuration::new(&lab, &FIVE_HOSTS, VERSION_WITH_ANY_SOURCE)?;
    for host in &FIVE_HOSTS[..4] {
        let addresses = lab.ipv6(host)?.context("no IPv6 addresses")?;
        configuration = configuration
            .with_server(host, "private_address", hcl_string(&addresses.private.to_string()))
            .with_server(host, "public_address", hcl_string(&addresses.public.to_string()));
    }
    let before = HostFingerprints::take(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&configuration.with_member("on_destroy", hcl_string("delete_data")).render())?;
    terraform.apply()?;
    assert_one_cluster(&lab, &FIVE_HOSTS)?;
    let six = |host: &str| lab.ipv6(host)?.context("no IPv6 addresses");
    let dialled_by = |viewer: &str, other: &str| {
        if other == "c1" {
            return expected_peer_address(&lab, viewer, other);
        }
        let near = lab.spec().site_of(viewer)? == lab.spec().site_of(other)?;
        Ok(if near { six(other)?.private } else { six(other)?.public }.into())
    };
    // Every host has an IPv4 and an IPv6 source address, and uses that of the family that is dialed.
    let heard_by = |viewer: &str, other: &str| match (viewer, other) {
        ("c1", _) => expected_peer_address(&lab, viewer, other),
        (_, "c1") => Ok(six("c1")?.public.into()),
        _ => dialled_by(viewer, other),
    };
    assert_views(&lab, &FIVE_HOSTS, dialled_by, heard_by)?;
    terraform.assert_empty_plan()?;
    terraform.destroy()?;
    before.assert_unchanged(&lab)
}

#[test]
fn an_unfinished_bootstrap_needs_no_recovery() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("form-halfway")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &THREE_HOSTS, TESTED_ETCD_VERSION)?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.run_with_codes("apply", &["-target=etcd_member.this[\"a1\"]"])?.expect_success()?;
    let planned = terraform.run_with_codes("plan", &[])?.expect_success()?.flat_text();
    ensure!(planned.contains("bootstrap is not finished") && !planned.contains("accept_data_loss"), "{planned}");
    terraform.converge(&configuration.render())?;

    for host in &THREE_HOSTS[1..] {
        lab.exec(host, "systemctl stop etcd-main && rm -r /var/lib/etcd-members/main/member")?.ok()?;
    }
    let planned = terraform.run_with_codes("plan", &[])?.flat_text();
    ensure!(planned.contains("accept_data_loss"), "{planned}");
    Ok(())
}
