//! The machines of a k3s cluster are installed again.

use anyhow::{Result, ensure};

use super::{K3sConfiguration, install_k3s_binary, k3s_lab, wait_for_one_cluster};
use crate::changes::instances::{replace_option, with_fake_cloud, with_instance_addresses, write_instances};
use crate::harness::configuration::hcl_string;
use crate::harness::observe::run_on;
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;

#[test]
fn new_machines_do_not_bootstrap_the_k3s_cluster_again() -> Result<()> {
    let lab = k3s_lab("k3s-lost", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&K3sConfiguration::new(&lab, &["a1"])?.render())?;
    terraform.apply()?;
    let id = terraform.attributes("etcd_k3s_cluster.main")?["id"].clone();
    reinstall(&lab, "a1", HostKey::Kept)?;
    install_k3s_binary(&lab, "a1")?;
    let named = ["terraform apply -replace=etcd_k3s_cluster."];
    let refusal = terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-no-permit", &named)?;
    ensure!(refusal.warning_codes.contains("cluster-lost"), "{refusal}");

    let replace = || terraform.run_with_codes("apply", &["-replace=etcd_k3s_cluster.main"]);
    let refused = replace()?.expect_refusal("k3s-token-would-be-lost", &["terraform destroy"])?;
    let token =
        terraform.run_shell(&crate::data::differing_data::advised_command(&refused, "terraform state pull")?)?.ok()?;
    assert_eq!(terraform.attributes("etcd_k3s_cluster.main")?["token"], token.trim());
    terraform.run(&["taint", "etcd_k3s_cluster.main"])?.ok()?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("k3s-token-would-be-lost", &[])?;
    terraform.run_with_codes("plan", &["-destroy"])?.expect_success()?;
    terraform.run(&["untaint", "etcd_k3s_cluster.main"])?.ok()?;
    let with_token = K3sConfiguration::new(&lab, &["a1"])?.with_cluster("token", hcl_string(token.trim()));
    terraform.write_file("main.tf", &with_token.render())?;
    replace()?.expect_success()?;
    wait_for_one_cluster(&lab, &["a1"])?;
    ensure!(terraform.attributes("etcd_k3s_cluster.main")?["id"] != id);

    // The data alone is gone, and the server stays in the state.
    run_on(&lab, "a1", "systemctl stop k3s; rm -r /var/lib/rancher/k3s/server")?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-no-permit", &named)?;
    terraform.run_with_codes("apply", &["-replace=etcd_k3s_cluster.main"])?.expect_success()?;
    wait_for_one_cluster(&lab, &["a1"])?;
    terraform.assert_empty_plan()
}

#[test]
fn a_replaced_instance_gets_its_k3s_in_the_same_apply() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = k3s_lab("k3s-instance", &hosts)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let mut k3s = K3sConfiguration::new(&lab, &hosts)?;
    k3s.base = with_instance_addresses(&lab, k3s.base);
    write_instances(&lab, &terraform, "one", "")?;
    terraform.write_config_and_init(&k3s.render())?;
    terraform.apply()?;
    let install = |host: &str| reinstall(&lab, host, HostKey::Kept).and_then(|()| install_k3s_binary(&lab, host));
    with_fake_cloud(&lab, &terraform, install, || terraform.run_with_codes("apply", &[&replace_option("b1")]))?
        .expect_success()?;
    super::assert_one_cluster(&lab, &hosts)?;
    terraform.assert_empty_plan()?;
    write_instances(&lab, &terraform, "two", "")?;
    let plan = terraform.run_with_codes("plan", &[])?;
    plan.expect_warning("machines-may-be-replaced", &[]).map(drop)
}

#[test]
fn a_lost_cluster_is_replaced_at_other_addresses_and_again_for_its_token() -> Result<()> {
    let lab = k3s_lab("k3s-elsewhere", &["a1", "a2"])?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let mut k3s = K3sConfiguration::new(&lab, &["a1"])?.with_cluster("token", hcl_string("of-the-state"));
    terraform.converge(&k3s.render())?;
    lab.power_off("a1")?;
    k3s.base = k3s.base.with_server("a1", "private_address", hcl_string("10.0.0.12")).with_server(
        "a1",
        "public_address",
        hcl_string("203.0.113.12"),
    );
    terraform.write_file("main.tf", &k3s.render())?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-no-permit", &[])?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "false");
    // The checker knows a server by its name.
    let replaced = terraform.start_in_background(&["apply", "-auto-approve", "-replace=etcd_k3s_cluster.main"])?;
    replaced.wait()?.ok()?;
    ensure!(super::voter_addresses(&lab, "a2")?["a1"] == "10.0.0.12");

    terraform.write_file("main.tf", &k3s.with_cluster("token", hcl_string("of-the-snapshot")).render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-token-not-rotated", &["terraform destroy"])?;
    for command in ["destroy", "apply"] {
        terraform.start_in_background(&[command, "-auto-approve"])?.wait()?.ok()?;
    }
    run_on(&lab, "a2", "grep of-the-snapshot /var/lib/rancher/k3s/server/token").map(drop)
}

#[test]
fn a_destroy_that_reaches_no_k3s_server_keeps_the_state() -> Result<()> {
    let lab = k3s_lab("k3s-job", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let text = K3sConfiguration::new(&lab, &["a1"])?.render();
    terraform.converge(&text)?;
    crate::usage::pipelines::assert_destroy_without_key_fails(&terraform, &text)?;
    terraform.destroy().map(drop)
}

#[test]
fn k3s_without_a_wal_is_not_restarted_and_no_refused_change_stops_its_destroy() -> Result<()> {
    let lab = k3s_lab("k3s-no-wal", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &["a1"])?;
    terraform.converge(&k3s.render())?;
    lab.exec("a1", "rm /var/lib/rancher/k3s/server/db/etcd/member/wal/*.wal")?.ok()?;
    let before = super::k3s_processes(&lab, &["a1"])?;
    terraform.write_file("main.tf", &k3s.clone().with_server("restart_triggers", "{ now = \"1\" }").render())?;
    let applied = terraform.run_with_codes("apply", &[])?;
    let after = super::k3s_processes(&lab, &["a1"])?;

    terraform.write_file("main.tf", &k3s.render().replace("name = \"main\"", "name = \"other\""))?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("cluster-identity-changed", &[])?;
    terraform.destroy()?;
    ensure!(after == before && !applied.warning_codes.contains("cluster-lost"), "{applied}");
    applied.expect_refusal("member-wal-deleted", &[]).map(drop)
}
