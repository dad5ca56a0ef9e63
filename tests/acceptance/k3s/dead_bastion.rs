//! A server dies that was the bastion to the others, which keep their quorum.

use super::*;
use crate::failures::dead_bastion::{HOSTS, behind_a1};

#[test]
fn one_apply_removes_a_dead_bastion_of_k3s() -> Result<()> {
    let lab = k3s_lab("k3s-bastion", &HOSTS)?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let mut three = K3sConfiguration::new(&lab, &HOSTS)?;
    three.base = behind_a1(&lab, three.base)?;
    terraform.converge(&three.render())?;
    lab.power_off("a1")?;
    eventually("the others have a leader", || Ok(k3s_etcdctl(&lab, "a2", "put kept yes").is_ok()))?;

    // The refresh has only the stored routes, and reaches no server.
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.converge(&K3sConfiguration::new(&lab, &HOSTS[1..])?.render())?;
    assert_one_cluster(&lab, &HOSTS[1..]).map(drop)
}
