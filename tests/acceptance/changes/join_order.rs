//! Joins and restarts that could wait for each other.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, member_list};
use crate::harness::scene::{Scene, VERSION};
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];

fn has_data(lab: &Lab, host: &str) -> Result<()> {
    ensure!(ctl(lab, host, "get kept")?.contains("before"), "{host} lacks the key");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_cluster_leaves_its_first_network() -> Result<()> {
    let lab = Builder::standard(&prefix("first-network"))
        .only(&THREE)
        .two_interfaces(&["a1"])
        .up()?;
    let public = lab.public_address("a1")?.context("no public address")?;
    let ssh = format!(r#"{{ host = "{public}" }}"#);
    let alone = Configuration::new(&lab, &["a1"], VERSION)?.server("a1", "ssh", &ssh);
    let mut scene = Scene::bootstrap_with_config(&lab, &["a1"], &alone.without("a1", "public_address"))?;
    ctl(&lab, "a1", "put kept before")?;

    let three = Configuration::new(&lab, &THREE, VERSION)?.server("a1", "ssh", &ssh);
    scene.terraform.write("main.tf", &three.render())?;
    let early = scene.terraform.coded("apply", &[r#"-target=etcd_member.this["b1"]"#])?;
    early.refused("member-join-before-restart", &["without `-target`"])?;
    ensure!(member_list(&lab, "a1")?.len() == 1, "a member was added");

    scene.terraform.apply()?;
    scene.hosts = THREE.to_vec();
    scene.is_whole()?;
    has_data(&lab, "c1")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_dead_server_is_swapped_after_half_an_upgrade() -> Result<()> {
    let lab = Builder::standard(&prefix("half-upgrade"))
        .only(&["a1", "b1", "b2", "c1"])
        .up()?;
    let mut scene = Scene::bootstrap_with_version(&lab, &THREE, "3.6.16")?;
    let terraform = &scene.terraform;
    ctl(&lab, "a1", "put kept before")?;
    terraform.write("main.tf", &Configuration::new(&lab, &THREE, "3.7.3")?.render())?;
    terraform.coded("apply", &[r#"-target=etcd_member.this["a1"]"#])?.ok()?;
    lab.power_off("c1")?;

    scene.hosts = vec!["a1", "b1", "b2"];
    terraform.write("main.tf", &Configuration::new(&lab, &scene.hosts, "3.6.16")?.render())?;
    terraform.coded("plan", &[])?.ok()?;
    terraform.write("main.tf", &Configuration::new(&lab, &scene.hosts, "3.7.3")?.render())?;
    terraform.apply()?;
    scene.is_whole()?;
    has_data(&lab, "b2")
}
