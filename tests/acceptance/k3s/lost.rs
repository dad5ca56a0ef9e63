//! The machines of a k3s cluster are installed again.

use anyhow::{Result, ensure};

use super::{K3s, becomes_one_cluster, give_program, lab};
use crate::reinstall::{HostKey, reinstall};
use crate::terraform::Terraform;

#[test]
#[ignore = "each night: tests/slow rare-cases"]
fn new_machines_do_not_found_the_k3s_cluster_again() -> Result<()> {
    let lab = lab("k3s-lost", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&K3s::new(&lab, &["a1"])?.render())?;
    terraform.apply()?;
    let id = terraform.attributes("etcd_k3s_cluster.main")?["id"].clone();
    reinstall(&lab, "a1", HostKey::Kept)?;
    give_program(&lab, "a1")?;
    let named = ["terraform apply -replace=etcd_k3s_cluster."];
    let refusal = terraform.coded("apply", &[])?.refused("member-k3s-rule", &named)?;
    ensure!(refusal.warnings.contains("cluster-lost"), "{refusal}");
    terraform.coded("apply", &["-replace=etcd_k3s_cluster.main"])?.ok()?;
    becomes_one_cluster(&lab, &["a1"])?;
    ensure!(terraform.attributes("etcd_k3s_cluster.main")?["id"] != id);
    terraform.nothing_to_do()
}
