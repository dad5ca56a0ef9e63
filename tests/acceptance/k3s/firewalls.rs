//! k3s behind firewalls that are made of `k3s_flows`.

use super::*;
use crate::networks::firewalls::{allow_only, flows};

#[test]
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

#[test]
fn a_joining_server_waits_for_its_ports_and_names_them() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
    let lab = k3s_lab("k3s-closed", &HOSTS)?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &HOSTS)?;
    terraform.write_config_and_init(&k3s.clone().running_on(&["a1"]).render())?;
    terraform.apply()?;
    lab.close_port("b1", "a1", 2379)?;
    let two = k3s.clone().running_on(&HOSTS[..2]);
    terraform.write_file(
        "main.tf",
        &two.clone().with_server("timeouts", r#"each.key == "b1" ? { create = "30s" } : null"#).render(),
    )?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-k3s-rule", &["b1 to a1, TCP 2379"])?;
    ensure!(!lab.exec("b1", "systemctl cat k3s")?.success(), "k3s was installed");

    terraform.write_file("main.tf", &two.render())?;
    let log = terraform.log_everything();
    let running = terraform.start_in_background(&["apply", "-auto-approve", "-input=false"])?;
    eventually("b1 waits", || Ok(std::fs::read_to_string(&log)?.contains("waiting for closed ports")))?;
    lab.open_ports("a1")?;
    running.wait()?.ok()?;

    lab.close_port("c1", "a1", 6443)?;
    terraform.write_file("main.tf", &k3s.render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning("k3s-ports-closed", &["c1 to a1, TCP 6443"])?;
    assert_one_cluster(&lab, &HOSTS).map(drop)
}
