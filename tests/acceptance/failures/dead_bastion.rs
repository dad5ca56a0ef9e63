//! A server dies that was the bastion to the others, which keep their quorum.

use anyhow::{Context, Result};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, move_leader_to};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

pub(crate) const HOSTS: [&str; 3] = ["a1", "a2", "b1"];

/// Has Terraform reach the other servers through a1.
pub(crate) fn behind_a1(lab: &Lab, mut configuration: Configuration) -> Result<Configuration> {
    let bastion = lab.public_address("a1")?.context("no address")?;
    for (host, address) in [("a2", "10.0.0.12"), ("b1", "203.0.113.21")] {
        let key = lab.host_key(host)?;
        let ssh = format!("{{ host = {address:?}, host_key = {key:?}, bastion = {{ host = \"{bastion}\" }} }}");
        configuration = configuration.with_server(host, "ssh", ssh);
    }
    Ok(configuration)
}

#[test]
fn one_apply_removes_a_dead_bastion() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("dead-bastion")).only_hosts(&HOSTS).start()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&behind_a1(&lab, Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?)?.render())?;
    move_leader_to(&lab, &HOSTS, "a2")?;
    lab.power_off("a1")?;

    // The refresh has only the stored routes, and reaches no server.
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.converge(&Configuration::new(&lab, &HOSTS[1..], TESTED_ETCD_VERSION)?.render())?;
    assert_one_cluster(&lab, &HOSTS[1..]).map(drop)
}
