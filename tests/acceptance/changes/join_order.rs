//! Joins and restarts that could wait for each other.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{member_list, run_etcdctl};
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];

fn assert_has_test_key(lab: &Lab, host: &str) -> Result<()> {
    ensure!(run_etcdctl(lab, host, "get kept")?.contains("before"), "{host} lacks the key");
    Ok(())
}

#[test]
fn a_cluster_leaves_its_first_network() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("first-network"))
        .only_hosts(&THREE_HOSTS)
        .with_public_interfaces(&["a1"])
        .start()?;
    let public = lab.public_address("a1")?.context("no public address")?;
    let ssh = format!(r#"{{ host = "{public}" }}"#);
    let alone = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_server("a1", "ssh", &ssh);
    let mut fixture =
        ClusterFixture::bootstrap_with_config(&lab, &["a1"], &alone.without_server_argument("a1", "public_address"))?;
    run_etcdctl(&lab, "a1", "put kept before")?;

    let three = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_server("a1", "ssh", &ssh);
    fixture.terraform.write_file("main.tf", &three.render())?;
    let early = fixture.terraform.run_with_codes("apply", &[r#"-target=etcd_member.this["b1"]"#])?;
    early.expect_refusal("member-join-before-restart", &["without `-target`"])?;
    ensure!(member_list(&lab, "a1")?.len() == 1, "a member was added");

    fixture.terraform.apply()?;
    fixture.member_hosts = THREE_HOSTS.to_vec();
    fixture.assert_healthy()?;
    assert_has_test_key(&lab, "c1")
}

#[test]
fn a_dead_server_is_swapped_after_half_an_upgrade() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("half-upgrade")).only_hosts(&["a1", "b1", "b2", "c1"]).start()?;
    let mut fixture = ClusterFixture::bootstrap_with_version(&lab, &THREE_HOSTS, "3.6.16")?;
    let terraform = &fixture.terraform;
    run_etcdctl(&lab, "a1", "put kept before")?;
    terraform.write_file("main.tf", &Configuration::new(&lab, &THREE_HOSTS, "3.7.5")?.render())?;
    terraform.run_with_codes("apply", &[r#"-target=etcd_member.this["a1"]"#])?.expect_success()?;
    lab.power_off("c1")?;

    fixture.member_hosts = vec!["a1", "b1", "b2"];
    terraform.write_file("main.tf", &Configuration::new(&lab, &fixture.member_hosts, "3.6.16")?.render())?;
    terraform.run_with_codes("plan", &[])?.expect_success()?;
    terraform.write_file("main.tf", &Configuration::new(&lab, &fixture.member_hosts, "3.7.5")?.render())?;
    terraform.apply()?;
    fixture.assert_healthy()?;
    assert_has_test_key(&lab, "b2")
}
