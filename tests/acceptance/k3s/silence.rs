//! The tests of [`crate::failures::half_open`] and [`crate::failures::reconnect`], for k3s.

use super::*;
use crate::failures::half_open::HANG_UP;
use crate::failures::half_open::believed_lost::Pair;
use crate::failures::reconnect::{SOONER_THAN_LINUX, SWITCH, after_nat_forgets};
use crate::failures::reconnect_times::{PATIENCE, on_and_off};
use crate::harness::outside::on;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_server_is_restarted_where_etcd_believes_a_peer_lost() -> Result<()> {
    let lab = lab("k3s-believed", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3s::new(&lab, &HOSTS)?;
    terraform.configure(&three.render())?;
    terraform.apply()?;
    let addresses = one_cluster(&lab, &HOSTS)?;
    let close_stale_connections = HANG_UP.replacen("etcd-main.service", "k3s.service", 1);
    let pair = Pair {
        lab: &lab,
        a1: &addresses["a1"],
        b1: &addresses["b1"],
        ctl,
        metrics: "curl -s http://127.0.0.1:2381/metrics",
        close_stale_connections: &close_stale_connections,
    };
    pair.believe_lost()?;
    let options = servers::options("", "c1", "\"kube-apiserver-arg\" = \"v=1\"");
    terraform.write("main.tf", &three.clone().server("config", options).render())?;
    terraform.apply()?;
    ensure!(pair.counts()?, "a1 counts b1 as lost still");
    becomes_one_cluster(&lab, &HOSTS)?;
    terraform.nothing_to_do()
}

fn forgotten(lab: &Lab, patience: std::time::Duration) -> Result<String> {
    let took = after_nat_forgets(lab, "b1", patience, || {
        ctl(lab, "b1", "--command-timeout=1s put back yes")
    })?;
    Ok(format!("b1 accepts writes after {took:.1?}"))
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_server_reconnects_by_itself_and_the_service_restarts_none() -> Result<()> {
    let service = "systemctl is-active etcd-reconnect@k3s_main";
    let lab = lab("k3s-reconnect", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3s::new(&lab, &HOSTS)?;
    terraform.configure(&three.render())?;
    terraform.apply()?;
    let before = processes(&lab, &HOSTS)?;
    eprintln!("{}", forgotten(&lab, SOONER_THAN_LINUX)?);

    on(
        &lab,
        "a1",
        "systemctl stop etcd-reconnect@k3s_main; mv /bin/ss /bin/hidden",
    )?;
    terraform.coded("apply", &[])?.warned("k3s-reconnect-drift", &["a1"])?;
    let plan = terraform.coded("plan", &["-detailed-exitcode"])?;
    plan.warned("silent-connections-not-closed", &["tcp_retries2", SWITCH])?;
    on(&lab, "a1", &format!("mv /bin/hidden /bin/ss; {service}"))?;

    let off = three.clone().cluster(SWITCH, "false");
    lab.stop_sshd("c1")?;
    terraform.write("main.tf", &off.render())?;
    terraform.coded("apply", &[])?.ok()?;
    ensure!(on(&lab, "a1", service).is_err() && on(&lab, "c1", service).is_ok());
    lab.start_sshd("c1")?;
    terraform.converge(&off.render())?;
    ensure!(on(&lab, "c1", service).is_err());
    terraform.converge(&three.render())?;
    on(&lab, "c1", service)?;
    ensure!(processes(&lab, &HOSTS)? == before, "a server was restarted");
    terraform.destroy()?;
    let left = lab.exec("c1", "find /etc -name '*reconnect*'; getent passwd etcd_reconnect")?;
    ensure!(left.stdout.is_empty(), "{left:?}");
    Ok(())
}

#[test]
#[ignore = "by name: tests/slow silence"]
fn the_nat_of_a_k3s_server_forgets() -> Result<()> {
    on_and_off(|switch| {
        let lab = lab(&format!("k3s-nat-{switch}"), &HOSTS)?;
        let terraform = Terraform::new(&lab, "1.15")?;
        terraform.configure(&K3s::new(&lab, &HOSTS)?.cluster(SWITCH, switch).render())?;
        terraform.apply()?;
        forgotten(&lab, PATIENCE)
    })
}
