//! k3s behind firewalls that are made of `k3s_flows`.

use super::*;
use crate::networks::firewalls::{allow_only, flows};

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn k3s_forms_and_grows_behind_firewalls_made_of_its_flows() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "b1", "a2"];
    let lab = k3s_lab("k3s-flows", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    for hosts in [&HOSTS[..2], &HOSTS] {
        allow_only(&lab, &flows(&lab, "k3s_flows", hosts)?)?;
        terraform.write_config_and_init(&K3sConfiguration::new(&lab, hosts)?.render())?;
        terraform.apply()?;
        assert_one_cluster(&lab, hosts)?;
    }
    Ok(())
}
