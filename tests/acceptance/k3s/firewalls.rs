//! k3s behind firewalls that are made of `k3s_flows`.

use super::*;
use crate::networks::firewalls::{allow_only, flows};

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn k3s_forms_and_grows_behind_firewalls_made_of_its_flows() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "b1", "a2"];
    let lab = lab("k3s-flows", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    for hosts in [&HOSTS[..2], &HOSTS] {
        allow_only(&lab, &flows(&lab, "k3s_flows", hosts)?)?;
        terraform.configure(&K3s::new(&lab, hosts)?.render())?;
        terraform.apply()?;
        one_cluster(&lab, hosts)?;
    }
    Ok(())
}
