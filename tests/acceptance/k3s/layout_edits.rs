//! The tests of [`crate::networks::layout_edits`] and [`crate::changes::other_machines`], for k3s.

use super::*;
use crate::changes::other_machines::at;

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn neither_a_closed_path_nor_empty_machines_get_the_quorum() -> Result<()> {
    let (hosts, all) = (["a1", "b2", "c1"], ["a1", "a2", "b1", "b2", "c1"]);
    let lab = lab_with("k3s-edits", &all, &["a1", "b2"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3s::new(&lab, &hosts)?;
    terraform.configure(&three.render())?;
    terraform.apply()?;
    let apply = |base: Configuration| {
        terraform.write("main.tf", &K3s { base, ..three.clone() }.render())?;
        terraform.coded("apply", &[])
    };
    let peered = three.base.clone().server("b2", "network", quoted("A"));
    apply(peered)?.refused("change-new-path-closed", &["a1 b2 10.0.0.12", "b2 a1 10.0.0.11"])?;
    apply(three.base.clone())?.ok()?;

    let moved = at(&lab, at(&lab, three.base.clone(), "a1", "a2")?, "b2", "b1")?;
    apply(moved)?.refused("change-quorum-on-old-machines", &["a1, b2"])?;
    apply(three.base.clone())?.ok()?;
    one_cluster(&lab, &hosts)?;
    terraform.nothing_to_do()
}
