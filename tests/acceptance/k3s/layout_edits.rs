//! The tests of [`crate::networks::layout_edits`] and [`crate::changes::swapped_machines`], for k3s.

use super::*;
use crate::changes::swapped_machines::with_addresses_of_host;

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn neither_a_closed_path_nor_empty_machines_may_break_the_quorum() -> Result<()> {
    let (hosts, all) = (["a1", "b2", "c1"], ["a1", "a2", "b1", "b2", "c1"]);
    let lab = k3s_lab_with_interfaces("k3s-edits", &all, &["a1", "b2"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3sConfiguration::new(&lab, &hosts)?;
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;
    let apply = |base: Configuration| {
        terraform.write_file("main.tf", &K3sConfiguration { base, ..three.clone() }.render())?;
        terraform.run_with_codes("apply", &[])
    };
    let peered = three.base.clone().with_server("b2", "network", hcl_string("A"));
    apply(peered)?.expect_refusal("change-new-path-closed", &["a1 b2 10.0.0.12", "b2 a1 10.0.0.11"])?;
    apply(three.base.clone())?.expect_success()?;

    let moved = with_addresses_of_host(
        &lab,
        with_addresses_of_host(&lab, three.base.clone(), "a1", "a2")?,
        "b2",
        "b1",
    )?;
    apply(moved)?.expect_refusal("change-quorum-on-old-machines", &["a1, b2"])?;
    apply(three.base.clone())?.expect_success()?;
    assert_one_cluster(&lab, &hosts)?;
    terraform.assert_empty_plan()
}
