//! Servers with a public and a private interface.

use super::*;
use crate::harness::observe::run_on;

#[test]
fn k3s_forms_on_two_interfaces_grows_loses_a_server_and_is_destroyed() -> Result<()> {
    const FOUR_HOSTS: [&str; 4] = ["a1", "b1", "c1", "b2"];
    let lab = k3s_lab_with_interfaces("k3s-rented", &FOUR_HOSTS, &["a1", "b1", "b2"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    // The address of b2's member is in the range of a1's private interface.
    for hosts in [&FOUR_HOSTS[..3], &FOUR_HOSTS] {
        terraform.converge(&K3sConfiguration::new(&lab, hosts)?.render())?;
        assert_one_cluster(&lab, hosts)?;
    }
    lab.power_off("b1")?;
    let left = ["a1", "c1", "b2"];
    terraform.converge(&K3sConfiguration::new(&lab, &left)?.render())?;
    assert_one_cluster(&lab, &left)?;
    terraform.destroy()?;
    for host in left {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "{host} has {left}");
    }
    Ok(())
}

#[test]
fn the_interface_of_flannel_is_the_users_choice_if_there_is_one() -> Result<()> {
    let lab = k3s_lab_with_interfaces("k3s-iface", &["a1"], &["a1"])?;
    pods::fake_wireguard_failure(&lab, "a1", "nothing")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &["a1"])?.with_pods();
    let named = || run_on(&lab, "a1", "cat /etc/rancher/k3s/config.yaml.d/* | grep flannel-iface || true");
    terraform.converge(&k3s.render())?;
    ensure!(named()? == "flannel-iface: \"eth0\"");

    lab.write_file("a1", "/etc/rancher/k3s/config.yaml", b"flannel-iface: eth1\r\n")?;
    terraform.run_with_codes("apply", &[])?.expect_warning("k3s-restarts", &["flannel-iface"])?;
    terraform.assert_empty_plan()?;
    ensure!(named()?.is_empty());

    run_on(&lab, "a1", "rm /etc/rancher/k3s/config.yaml")?;
    let misspelt = k3s.clone().with_server("config", r#"{ "flannel-iface" = "ens10" }"#);
    terraform.write_file("main.tf", &misspelt.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-no-flannel-interface", &["ip -brief address"])?;
    terraform.converge(&k3s.with_server("config", r#"{ "flannel-iface" = "eth1" }"#).render())?;
    ensure!(named()? == "flannel-iface: \"eth1\"");
    Ok(())
}

#[test]
fn the_server_whose_private_link_is_down_is_named() -> Result<()> {
    check_restart_with_a2_link_down("b1")
}

/// The restarted k3s can't reach the leader, so it never becomes ready.
#[test]
fn a_leader_whose_private_link_is_down_is_named() -> Result<()> {
    check_restart_with_a2_link_down("a2")
}

#[test]
fn the_server_whose_private_link_to_the_leader_is_down_is_named() -> Result<()> {
    check_restart_with_a2_link_down("a1")
}

pub(super) fn make_leader(lab: &Lab, hosts: &[&str], leader: &str) -> Result<()> {
    eventually(&format!("{leader} leads"), || {
        let output: Value = serde_json::from_str(&k3s_etcdctl(lab, leader, "endpoint status -w json")?)?;
        let status = &output[0]["Status"];
        let own = status["header"]["member_id"].as_u64().context("no ID")?;
        // Only the current leader accepts the request.
        let hands_over = |host: &&str| k3s_etcdctl(lab, host, &format!("move-leader {own:x}")).is_ok();
        Ok(status["leader"] == own || hosts.iter().any(hands_over))
    })
}

fn check_restart_with_a2_link_down(leader: &str) -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = k3s_lab_with_interfaces(&format!("k3s-link-{leader}"), &hosts, &hosts)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &hosts)?;
    terraform.converge(&k3s.render())?;
    make_leader(&lab, &hosts, leader)?;
    run_on(&lab, "a2", "ip link set eth0 down")?;
    let restarted = k3s.with_server("restart_triggers", "each.key == \"a1\" ? { a = 1 } : null");
    let hasty = restarted.clone().with_server("timeouts", r#"{ update = "60s" }"#);
    terraform.write_file("main.tf", &hasty.render())?;
    let applied = terraform.run_with_codes("apply", &[])?;
    // If a1 leads, a2 loses its leader with the link. Once a2 has noticed that, the restart is refused.
    let code = if applied.error_codes.contains("member-restart-unsafe") {
        "member-restart-unsafe"
    } else {
        "member-step-failed"
    };
    applied.expect_refusal(code, &["private network is down on a2", "ip -brief address"])?;
    run_on(&lab, "b1", "systemctl stop k3s")?;
    terraform.write_file("main.tf", &hasty.render().replace("a = 1", "a = 2").replace("60s", "20s"))?;
    let refused = terraform.run_with_codes("apply", &["-target=etcd_k3s_server.this[\"a1\"]"])?;
    ensure!(
        refused.flat_text().contains("was not changed")
            && refused.flat_text().contains("private network is down on a2"),
        "{refused}"
    );
    run_on(&lab, "b1", "systemctl start --no-block k3s")?;
    run_on(&lab, "a2", "ip link set eth0 up")?;
    terraform.converge(&restarted.render()).map(drop)
}
