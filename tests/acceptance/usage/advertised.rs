//! Clients that follow the member list, and a package of etcd beside a cluster that the provider has bootstrapped.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::run_on;
use crate::lab_prefix;
use crate::takeover::plain::{PlainSetup, import_blocks};

const TWO_HOSTS: [&str; 2] = ["a1", "b1"];

#[test]
fn a_client_in_a_third_network_follows_public_addresses() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advertised")).only_hosts(&["a1", "b1", "c1"]).start()?;
    let usual = Configuration::new(&lab, &TWO_HOSTS, ETCD_VERSION)?;
    let with = |kind: &str| usual.clone().with_cluster("advertise_to_clients", format!("{kind:?}")).render();
    let fixture = ClusterFixture::bootstrap(&lab, &TWO_HOSTS)?;
    let terraform = &fixture.terraform;
    for file in ["client-ca.crt", "operator.crt", "operator.key"] {
        let text = lab.read_file("a1", &format!("/etc/etcd/main/pki/{file}"))?;
        lab.write_file("c1", &format!("/root/{file}"), text.as_bytes())?;
    }
    let follow = format!(
        "cd /root; /opt/etcd/{ETCD_VERSION}/etcdctl --endpoints=https://203.0.113.11:2379 --cacert=client-ca.crt --cert=operator.crt --key=operator.key \
         endpoint health --cluster"
    );
    ensure!(run_on(&lab, "c1", &follow).is_err(), "a machine that is no member resolves the names");

    terraform.write_file("main.tf", &with("private_addresses"))?;
    terraform
        .run_with_codes("plan", &[])?
        .expect_warning("advertised-private-across-networks", &["restarts: configuration"])?;
    let endpoints = terraform.attributes("etcd_cluster.main")?["endpoints"].clone();
    terraform.converge(&with("public_addresses"))?;
    run_on(&lab, "c1", &follow)?;
    ensure!(terraform.attributes("etcd_cluster.main")?["endpoints"] == endpoints);

    terraform.delete_state()?;
    let imports =
        import_blocks(&lab, &TWO_HOSTS, PlainSetup::Debian, true)?.replace(", adopted_from = \"etcd.service\"", "");
    terraform.write_file("main.tf", &(with("public_addresses") + &imports))?;
    let output = terraform.apply()?;
    ensure!(output.contains("5 imported, 0 added, 0 changed"), "{output}");
    Ok(())
}

#[test]
fn the_advice_on_data_below_a_packages_directory_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("beside-package")).only_hosts(&TWO_HOSTS).start()?;
    let inside = "\"/var/lib/etcd/main\"";
    let configuration = Configuration::new(&lab, &TWO_HOSTS, ETCD_VERSION)?.with_member("data_dir", inside);
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &TWO_HOSTS, &configuration)?;
    let terraform = &fixture.terraform;
    // A package that was removed and not purged leaves this file.
    run_on(&lab, "b1", "touch /var/lib/dpkg/info/etcd-server.postrm")?;
    let advice = ["\"/var/lib/etcd-members/main\"", "`terraform taint`"];
    terraform.run_with_codes("plan", &["-detailed-exitcode"])?.expect_warning("data-of-other-installation", &advice)?;
    let moved = configuration.clone().with_member("data_dir", format!("each.key == \"b1\" ? {} : {inside}", advice[0]));
    terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    terraform.converge(&moved.render())?;
    let plan = terraform.run_with_codes("plan", &[])?.expect_success()?;
    ensure!(!plan.warning_codes.contains("data-of-other-installation"), "{plan}");
    Ok(())
}
