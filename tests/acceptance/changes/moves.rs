//! Addresses change under a running cluster: each change is one apply, and no member restarts or changes its identity.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::extent::TestExtent;
use crate::harness::observe::{
    assert_one_cluster, etcd_configuration, member_status, outgoing_peer_addresses, run_etcdctl,
};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const ETCD_VERSION: &str = TESTED_ETCD_VERSION;

/// The addresses by which each host is to dial the others, in the order of [`HOSTS`].
type ExpectedViews = [[[u8; 4]; 2]; 3];

/// The processes and member IDs, which must not change.
fn member_identities(lab: &Lab) -> Result<Vec<(String, u64)>> {
    HOSTS
        .iter()
        .map(|host| {
            let process = lab.exec(host, "systemctl show -p MainPID -p ActiveEnterTimestamp etcd-main")?.ok()?;
            Ok((process, member_status(lab, host)?.member_id))
        })
        .collect()
}

/// Applies the current configuration while a client writes. Checks that the hosts dial each other as `views` specifies,
/// that the members are those of `before`, and that no write is lost.
fn apply_and_check_views(
    lab: &Lab,
    terraform: &Terraform,
    before: &[(String, u64)],
    what: &str,
    parallelism: &str,
    views: ExpectedViews,
) -> Result<()> {
    let writer = Writer::start(lab, &HOSTS)?;
    let applied = terraform
        .run(&["apply", "-auto-approve", "-input=false", "-no-color", parallelism])?
        .ok()
        .with_context(|| format!("{what}: terraform apply"))?;
    HOSTS.iter().for_each(|host| writer.add_host(host));
    ensure!(!applied.contains("is not connected to all peers"), "{what}: {applied}");
    for (host, view) in HOSTS.iter().zip(views) {
        let others: Vec<&&str> = HOSTS.iter().filter(|other| *other != host).collect();
        let to: BTreeSet<IpAddr> = view.into_iter().map(IpAddr::from).collect();
        ensure!(
            outgoing_peer_addresses(lab, host)? == to,
            "{what}: {host} dials {:?} and not {to:?}",
            outgoing_peer_addresses(lab, host)
        );
        let text = lab.read_file(host, "/etc/hosts")?;
        let (_, configuration) = etcd_configuration(lab, host)?;
        let output = configuration["initial-cluster"].as_str().unwrap_or_default().to_owned();
        for (other, address) in others.iter().zip(view) {
            let address = Ipv4Addr::from(address);
            ensure!(text.contains(&format!("{address} {other}.main.etcd.internal\n")), "{what}: {host} has\n{text}");
            ensure!(output.contains(&format!("{other}=https://{address}:2380")), "{what}: {host} has {output}");
        }
    }
    ensure!(member_identities(lab)? == before, "{what}: a member restarted, or is another one");
    terraform.assert_empty_plan().with_context(|| what.to_owned())?;
    assert_one_cluster(lab, &HOSTS)?;
    let written = writer.stop()?;
    eprintln!("{what}: {written}");
    ensure!(written.lost_by_host.is_empty(), "{what}: {written}");
    Ok(())
}

/// Checks that a client on the host `from` accepts the certificate of the member at `address`.
fn assert_certificate_covers(lab: &Lab, from: &str, address: &str) -> Result<()> {
    run_etcdctl(lab, from, &format!("--endpoints=https://{address}:2379 endpoint health")).map(drop)
}

#[test]
fn a_public_address_moves_without_a_restart() -> Result<()> {
    check_address_changes("moves", TestExtent::Core)
}

#[test]
fn addresses_move_without_a_restart() -> Result<()> {
    check_address_changes("moves-whole", TestExtent::Full)
}

fn check_address_changes(name: &str, extent: TestExtent) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&HOSTS).start()?;
    lab.set_all_link_delays(Delay::ms(10.0))?;
    // A second handle moves the hosts, since Terraform borrows the lab.
    let mut movers = Lab::attach(lab.prefix())?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    let before = member_identities(&lab)?;

    // The public address of b1: packets for the old one go nowhere from now on.
    movers.set_public_address("b1", [203, 0, 113, 29].into())?;
    let configuration = configuration.with_server("b1", "public_address", hcl_string("203.0.113.29"));
    terraform.write_file("main.tf", &configuration.render())?;
    let views = [
        [[10, 0, 0, 12], [203, 0, 113, 29]],
        [[10, 0, 0, 11], [203, 0, 113, 29]],
        [[203, 0, 113, 11], [203, 0, 113, 12]],
    ];
    apply_and_check_views(&lab, &terraform, &before, "a public address", "-parallelism=10", views)?;
    assert_certificate_covers(&lab, "a1", "203.0.113.29")?;
    if extent == TestExtent::Core {
        return Ok(());
    }

    // The private address of a2; one change at a time.
    movers.set_private_address("a2", [10, 0, 0, 22].into())?;
    let configuration = configuration.with_server("a2", "private_address", hcl_string("10.0.0.22"));
    terraform.write_file("main.tf", &configuration.render())?;
    let views = [
        [[10, 0, 0, 22], [203, 0, 113, 29]],
        [[10, 0, 0, 11], [203, 0, 113, 29]],
        [[203, 0, 113, 11], [203, 0, 113, 12]],
    ];
    apply_and_check_views(&lab, &terraform, &before, "a private address", "-parallelism=1", views)?;
    assert_certificate_covers(&lab, "a1", "10.0.0.22")?;

    // a2 counts as one of another network: it and a1 dial each other by public address, though the private ones still
    // work.
    let configuration = configuration.with_server("a2", "network", hcl_string("D"));
    terraform.write_file("main.tf", &configuration.render())?;
    let views = [
        [[203, 0, 113, 12], [203, 0, 113, 29]],
        [[203, 0, 113, 11], [203, 0, 113, 29]],
        [[203, 0, 113, 11], [203, 0, 113, 12]],
    ];
    apply_and_check_views(&lab, &terraform, &before, "another network", "-parallelism=10", views)
}
