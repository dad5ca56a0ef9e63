//! `terraform apply` forms one cluster across networks, and `terraform destroy` leaves the servers as they were.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Delay, Hairpin, HostSpec, Lab, PASSWORD, Site};

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::etcd_version::{CHOSEN, WITH_ANY_SOURCE};
use crate::harness::fingerprint::Fingerprint;
use crate::harness::outside::{heard_from, leftovers, one_cluster, status};
use crate::harness::terraform::{OPENTOFU, Terraform};
use crate::harness::views::{dials, every_view_is_its_own, views_are};
use crate::prefix;

/// Forms a cluster with one Terraform, looks at it from all sides, and destroys it; then once more with the other.
fn forms(lab: Builder, hosts: &[&str], etcd: &str, terraforms: [&str; 2]) -> Result<()> {
    let lab = lab.only(hosts).up()?;
    lab.wan_everywhere(Delay::ms(25.0))?;
    let configuration = Configuration::new(&lab, hosts, etcd)?;
    forms_in(&lab, hosts, terraforms[0], &configuration)?;
    let before = Fingerprint::take(&lab)?;
    let terraform = Terraform::new(&lab, terraforms[1])?;
    terraform.configure(&configuration.member("on_destroy", quoted("delete_data")).render())?;
    terraform.apply()?;
    one_cluster(&lab, hosts)?;
    terraform.nothing_to_do()?;
    terraform.destroy()?;
    before.unchanged(&lab)
}

fn forms_in(lab: &Lab, hosts: &[&str], terraform: &str, configuration: &Configuration) -> Result<()> {
    let before = Fingerprint::take(lab)?;
    let terraform = Terraform::new(lab, terraform)?;
    terraform.configure(&configuration.render())?;
    terraform.apply()?;
    one_cluster(lab, hosts)?;
    every_view_is_its_own(lab, hosts)?;
    for host in hosts {
        let version = status(lab, host)?.version;
        ensure!(
            configuration.member["version"] == quoted(&version),
            "{host} runs {version}"
        );
    }
    terraform.nothing_to_do()?;
    let again = terraform.apply()?;
    ensure!(again.contains("No changes"), "{again}");

    terraform.destroy()?;
    for host in hosts {
        let left = leftovers(lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
        // The data, and nothing else, is kept aside, for root alone.
        let kept = lab.exec(
            host,
            "stat -c '%a %U' /var/lib/etcd/main.removed-*/. && ls /var/lib/etcd/main.removed-*/member/wal/*.wal",
        )?;
        ensure!(
            kept.clone().ok()?.starts_with("700 root"),
            "kept on {host}: {}",
            kept.stdout
        );
    }
    before.unchanged_but_for(lab, |line| line.contains(" /var/lib/etcd"))
}

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const FIVE: [&str; 5] = ["a1", "a2", "b1", "b2", "c1"];

// Every version of etcd with both versions of Terraform, and each way in which routers treat their site's own public addresses.

#[test]
#[ignore = "in a slice: tests/slow versions"]
fn three_servers_on_etcd_3_4() -> Result<()> {
    forms(
        Builder::standard(&prefix("form-34")),
        &THREE,
        "3.4.23",
        ["1.11", "1.15"],
    )
}

#[test]
#[ignore = "in a slice: tests/slow versions"]
fn three_servers_on_etcd_3_5() -> Result<()> {
    let lab = Builder::standard(&prefix("form-35")).hairpin(Hairpin::Public);
    forms(lab, &["a1", "a2", "b1"], "3.5.30", ["1.15", "1.11"])
}

#[test]
fn three_servers_on_etcd_3_6() -> Result<()> {
    forms(
        Builder::standard(&prefix("form-36")),
        &THREE,
        "3.6.16",
        ["1.11", "1.15"],
    )
}

#[test]
fn five_servers_on_etcd_3_7() -> Result<()> {
    let lab = Builder::standard(&prefix("form-37")).hairpin(Hairpin::Dropped).up()?;
    lab.wan_everywhere(Delay::ms(25.0))?;
    forms_in(&lab, &FIVE, "1.15", &Configuration::new(&lab, &FIVE, "3.7.3")?)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn five_servers_form_twice_on_etcd_3_7() -> Result<()> {
    let lab = Builder::standard(&prefix("form-37-twice")).hairpin(Hairpin::Dropped);
    forms(lab, &FIVE, "3.7.3", ["1.15", "1.11"])
}

#[test]
#[ignore = "in a slice: tests/slow opentofu"]
fn three_servers_with_opentofu() -> Result<()> {
    let lab = Builder::standard(&prefix("form-tofu")).only(&THREE).up()?;
    forms_in(&lab, &THREE, OPENTOFU, &Configuration::new(&lab, &THREE, CHOSEN)?)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn one_at_a_time_as_root() -> Result<()> {
    let lab = Builder::standard(&prefix("form-one")).only(&THREE).up()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.configure(
        &Configuration::new(&lab, &THREE, CHOSEN)?
            .ssh("user", quoted("root"))
            .render(),
    )?;
    terraform
        .run(&["apply", "-auto-approve", "-input=false", "-no-color", "-parallelism=1"])?
        .ok()?;
    one_cluster(&lab, &THREE)?;
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_cluster_forms_if_sudo_needs_a_password() -> Result<()> {
    let lab = Builder::standard(&prefix("form-sudo")).only(&THREE).up()?;
    let configuration = Configuration::new(&lab, &THREE, CHOSEN)?
        .ssh("user", quoted("ops"))
        .ssh("sudo", format!("{{ password = {} }}", quoted(PASSWORD)));
    forms_in(&lab, &THREE, "1.15", &configuration)
}

#[test]
fn a_cluster_forms_with_a_bastion_and_a_separate_egress_address() -> Result<()> {
    // Only the door can be entered from outside; i1's peer port is forwarded, its sshd is not.
    let mut lab = Builder::new(&prefix("form-bastion"))
        .site(Site::new("A", [10, 0, 0, 1], 24, [203, 0, 113, 10]))
        .site(Site::new("B", [10, 0, 0, 1], 24, [203, 0, 113, 20]))
        .site(Site::new("C", [192, 168, 7, 1], 24, [203, 0, 113, 30]))
        .host(HostSpec::new("door", "A", [10, 0, 0, 2]).one_to_one([203, 0, 113, 12]))
        .host(HostSpec::new("i1", "A", [10, 0, 0, 11]).forwarded(&[(2380, 2380), (2379, 2379)]))
        .host(HostSpec::new("b1", "B", [10, 0, 0, 11]).one_to_one([203, 0, 113, 21]))
        .host(HostSpec::new("c1", "C", [192, 168, 7, 31]).forwarded(&[(22, 22), (2379, 2379), (2380, 2380)]))
        .up()?;
    lab.egress("b1", Some(Ipv4Addr::new(203, 0, 113, 29)))?;
    let hosts = ["i1", "b1", "c1"];
    let door = lab.host_key("door")?;
    let bastion = format!("{{ host = \"203.0.113.12\", host_key = {} }}", quoted(&door));
    let configuration = Configuration::new(&lab, &hosts, WITH_ANY_SOURCE)?.server(
        "i1",
        "ssh",
        format!(
            "{{ host = \"10.0.0.11\", host_key = {}, bastion = {bastion} }}",
            quoted(&lab.host_key("i1")?)
        ),
    );
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.configure(&configuration.render())?;
    terraform.apply()?;
    one_cluster(&lab, &hosts)?;
    for host in ["i1", "c1"] {
        assert!(
            heard_from(&lab, host)?.contains(&IpAddr::from([203, 0, 113, 29])),
            "{host} hears b1 by its outgoing address"
        );
    }
    Ok(())
}

/// Sites A and B are on IPv6, with the same private range and even the same private address; C has an IPv4 address only.
#[test]
fn sites_on_ipv6_and_one_on_ipv4() -> Result<()> {
    let lab = Builder::standard(&prefix("form-six")).dual_stack().up()?;
    lab.wan_everywhere(Delay::ms(25.0))?;
    let mut configuration = Configuration::new(&lab, &FIVE, WITH_ANY_SOURCE)?;
    for host in &FIVE[..4] {
        let addresses = lab.ipv6(host)?.context("no IPv6 addresses")?;
        configuration = configuration
            .server(host, "private_address", quoted(&addresses.private.to_string()))
            .server(host, "public_address", quoted(&addresses.public.to_string()));
    }
    let before = Fingerprint::take(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&configuration.member("on_destroy", quoted("delete_data")).render())?;
    terraform.apply()?;
    one_cluster(&lab, &FIVE)?;
    let six = |host: &str| lab.ipv6(host)?.context("no IPv6 addresses");
    let dialled_by = |viewer: &str, other: &str| {
        if other == "c1" {
            return dials(&lab, viewer, other);
        }
        let near = lab.spec().site_of(viewer)? == lab.spec().site_of(other)?;
        Ok(if near { six(other)?.private } else { six(other)?.public }.into())
    };
    // Everybody has addresses of both kinds to go out by, and takes that of the kind that is dialled.
    let heard_by = |viewer: &str, other: &str| match (viewer, other) {
        ("c1", _) => dials(&lab, viewer, other),
        (_, "c1") => Ok(six("c1")?.public.into()),
        _ => dialled_by(viewer, other),
    };
    views_are(&lab, &FIVE, dialled_by, heard_by)?;
    terraform.nothing_to_do()?;
    terraform.destroy()?;
    before.unchanged(&lab)
}
