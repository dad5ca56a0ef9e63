//! A shrink whose machines Terraform deletes before it updates the cluster.

use super::*;
use crate::changes::deleted_machines::{render_with_machines, shrink};

#[test]
fn a_k3s_shrink_neither_waits_for_deleted_machines_nor_warns_of_them() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = k3s_lab("k3s-deleted", &hosts)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let on = |hosts: &[&str]| {
        let k3s = K3sConfiguration::new(&lab, hosts)?;
        anyhow::Ok(render_with_machines(k3s.base.clone(), |base| K3sConfiguration { base, ..k3s }.render()))
    };
    terraform.converge(&on(&hosts)?)?;

    shrink(&lab, &terraform, &on(&["a1"])?, &["b1"])?;
    let left = leftovers(&lab, "a2")?;
    ensure!(left.is_empty(), "the machine that still runs was not cleaned up: {left}");
    Ok(())
}
