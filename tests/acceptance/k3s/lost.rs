//! The machines of a k3s cluster are installed again.

use anyhow::{Result, ensure};

use super::{K3s, becomes_one_cluster, give_program, lab};
use crate::changes::instances::{from_instances, replace, with_cloud, write_instances};
use crate::harness::configuration::quoted;
use crate::harness::outside::on;
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn new_machines_do_not_bootstrap_the_k3s_cluster_again() -> Result<()> {
    let lab = lab("k3s-lost", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&K3s::new(&lab, &["a1"])?.render())?;
    terraform.apply()?;
    let id = terraform.attributes("etcd_k3s_cluster.main")?["id"].clone();
    reinstall(&lab, "a1", HostKey::Kept)?;
    give_program(&lab, "a1")?;
    let named = ["terraform apply -replace=etcd_k3s_cluster."];
    let refusal = terraform.coded("apply", &[])?.refused("k3s-no-permit", &named)?;
    ensure!(refusal.warnings.contains("cluster-lost"), "{refusal}");
    terraform.coded("apply", &["-replace=etcd_k3s_cluster.main"])?.ok()?;
    becomes_one_cluster(&lab, &["a1"])?;
    ensure!(terraform.attributes("etcd_k3s_cluster.main")?["id"] != id);

    // The data alone is gone, and the server stays in the state.
    on(&lab, "a1", "systemctl stop k3s; rm -r /var/lib/rancher/k3s/server")?;
    terraform.coded("apply", &[])?.refused("k3s-no-permit", &named)?;
    terraform.coded("apply", &["-replace=etcd_k3s_cluster.main"])?.ok()?;
    becomes_one_cluster(&lab, &["a1"])?;
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_replaced_instance_gets_its_k3s_in_the_same_apply() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = lab("k3s-instance", &hosts)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let mut k3s = K3s::new(&lab, &hosts)?;
    k3s.base = from_instances(&lab, k3s.base);
    write_instances(&lab, &terraform, "one", "")?;
    terraform.configure(&k3s.render())?;
    terraform.apply()?;
    let install = |host: &str| reinstall(&lab, host, HostKey::Kept).and_then(|()| give_program(&lab, host));
    with_cloud(&lab, &terraform, install, || {
        terraform.coded("apply", &[&replace("b1")])
    })?
    .ok()?;
    super::one_cluster(&lab, &hosts)?;
    terraform.nothing_to_do()?;
    write_instances(&lab, &terraform, "two", "")?;
    let plan = terraform.coded("plan", &[])?;
    plan.warned("machines-may-be-replaced", &[]).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_lost_cluster_is_replaced_at_other_addresses_and_again_for_its_token() -> Result<()> {
    let lab = lab("k3s-elsewhere", &["a1", "a2"])?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let mut k3s = K3s::new(&lab, &["a1"])?;
    terraform.converge(&k3s.render())?;
    lab.power_off("a1")?;
    k3s.base = k3s.base.server("a1", "private_address", quoted("10.0.0.12")).server(
        "a1",
        "public_address",
        quoted("203.0.113.12"),
    );
    terraform.write("main.tf", &k3s.render())?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.coded("apply", &[])?.refused("k3s-no-permit", &[])?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "false");
    // The judge knows a server by its name.
    let replaced = terraform.start(&["apply", "-auto-approve", "-replace=etcd_k3s_cluster.main"])?;
    replaced.wait()?.ok()?;
    ensure!(super::voters(&lab, "a2")?["a1"] == "10.0.0.12");

    terraform.write("main.tf", &k3s.cluster("token", quoted("of-the-snapshot")).render())?;
    terraform
        .coded("apply", &[])?
        .refused("k3s-token-not-rotated", &["terraform destroy"])?;
    for command in ["destroy", "apply"] {
        terraform.start(&[command, "-auto-approve"])?.wait()?.ok()?;
    }
    on(&lab, "a2", "grep of-the-snapshot /var/lib/rancher/k3s/server/token").map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_destroy_that_reaches_no_k3s_server_keeps_the_state() -> Result<()> {
    let lab = lab("k3s-job", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let text = K3s::new(&lab, &["a1"])?.render();
    terraform.converge(&text)?;
    crate::usage::pipelines::destroy_without_a_key_fails(&terraform, &text)?;
    terraform.destroy().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn k3s_without_a_wal_is_not_restarted_and_no_refused_change_stops_its_destroy() -> Result<()> {
    let lab = lab("k3s-no-wal", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3s::new(&lab, &["a1"])?;
    terraform.converge(&k3s.render())?;
    lab.exec("a1", "rm /var/lib/rancher/k3s/server/db/etcd/member/wal/*.wal")?
        .ok()?;
    let before = super::processes(&lab, &["a1"])?;
    terraform.write(
        "main.tf",
        &k3s.clone().server("restart_triggers", "{ now = \"1\" }").render(),
    )?;
    let applied = terraform.coded("apply", &[])?;
    let after = super::processes(&lab, &["a1"])?;

    terraform.write("main.tf", &k3s.render().replace("name = \"main\"", "name = \"other\""))?;
    terraform.coded("plan", &[])?.refused("cluster-identity-changed", &[])?;
    terraform.destroy()?;
    ensure!(
        after == before && !applied.warnings.contains("cluster-lost"),
        "{applied}"
    );
    applied.refused("member-wal-deleted", &[]).map(drop)
}
