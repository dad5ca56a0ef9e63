//! Clients that follow the member list, and a package of etcd beside a cluster that the provider has bootstrapped.

use anyhow::{Result, ensure};
use etcd_lab::Builder;

use crate::harness::configuration::Configuration;
use crate::harness::outside::on;
use crate::harness::scene::{Scene, VERSION};
use crate::prefix;
use crate::takeover::plain::{PlainSetup, imports};

const TWO: [&str; 2] = ["a1", "b1"];

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_client_in_a_third_network_follows_public_addresses() -> Result<()> {
    let lab = Builder::standard(&prefix("advertised"))
        .only(&["a1", "b1", "c1"])
        .up()?;
    let usual = Configuration::new(&lab, &TWO, VERSION)?;
    let with = |kind: &str| {
        usual
            .clone()
            .cluster("advertise_to_clients", format!("{kind:?}"))
            .render()
    };
    let scene = Scene::bootstrap(&lab, &TWO)?;
    let terraform = &scene.terraform;
    for file in ["client-ca.crt", "operator.crt", "operator.key"] {
        let text = lab.read_file("a1", &format!("/etc/etcd/main/pki/{file}"))?;
        lab.write_file("c1", &format!("/root/{file}"), text.as_bytes())?;
    }
    let follow = format!(
        "cd /root; /opt/etcd/{VERSION}/etcdctl --endpoints=https://203.0.113.11:2379 --cacert=client-ca.crt --cert=operator.crt --key=operator.key \
         endpoint health --cluster"
    );
    ensure!(
        on(&lab, "c1", &follow).is_err(),
        "a machine that is no member resolves the names"
    );

    terraform.write("main.tf", &with("private_addresses"))?;
    terraform
        .coded("plan", &[])?
        .warned("advertised-private-across-networks", &["restarts: configuration"])?;
    let endpoints = terraform.attributes("etcd_cluster.main")?["endpoints"].clone();
    terraform.converge(&with("public_addresses"))?;
    on(&lab, "c1", &follow)?;
    ensure!(terraform.attributes("etcd_cluster.main")?["endpoints"] == endpoints);

    terraform.forget()?;
    let imports = imports(&lab, &TWO, PlainSetup::Debian, true)?.replace(", adopted_from = \"etcd.service\"", "");
    terraform.write("main.tf", &(with("public_addresses") + &imports))?;
    let said = terraform.apply()?;
    ensure!(said.contains("5 imported, 0 added, 0 changed"), "{said}");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_advice_on_data_below_a_packages_directory_works() -> Result<()> {
    let lab = Builder::standard(&prefix("beside-package")).only(&TWO).up()?;
    let scene = Scene::bootstrap(&lab, &TWO)?;
    let terraform = &scene.terraform;
    // A package that was removed and not purged leaves this file.
    on(&lab, "b1", "touch /var/lib/dpkg/info/etcd-server.postrm")?;
    let advice = ["\"/var/lib/etcd-members/main\"", "`terraform taint`"];
    terraform
        .coded("plan", &["-detailed-exitcode"])?
        .warned("data-of-other-installation", &advice)?;
    let moved = Configuration::new(&lab, &TWO, VERSION)?
        .member("data_dir", format!("each.key == \"b1\" ? {} : null", advice[0]));
    terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    terraform.converge(&moved.render())?;
    let plan = terraform.coded("plan", &[])?.ok()?;
    ensure!(!plan.warnings.contains("data-of-other-installation"), "{plan}");
    Ok(())
}
