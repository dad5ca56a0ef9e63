//! The tests of [`crate::failures::half_open`] and [`crate::failures::reconnect`], for k3s.

use super::*;
use crate::failures::half_open::CLOSE_STALE_CONNECTIONS_SCRIPT;
use crate::failures::half_open::believed_lost::LeaderAndPeer;
use crate::failures::reconnect::{MAX_RECONNECT_TIME, RECONNECT_ATTRIBUTE, time_recovery_from_nat_loss};
use crate::failures::reconnect_times::{RECONNECT_TIMEOUT, run_with_and_without_service};
use crate::harness::observe::run_on;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
fn a_server_is_restarted_if_etcd_wrongly_counts_a_peer_as_lost() -> Result<()> {
    let lab = k3s_lab("k3s-believed", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3sConfiguration::new(&lab, &HOSTS)?.with_cluster(RECONNECT_ATTRIBUTE, "false");
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;
    let addresses = assert_one_cluster(&lab, &HOSTS)?;
    let close_stale_connections = CLOSE_STALE_CONNECTIONS_SCRIPT.replacen("etcd-main.service", "k3s.service", 1);
    let pair = LeaderAndPeer {
        lab: &lab,
        a1_address: &addresses["a1"],
        b1_address: &addresses["b1"],
        etcdctl: k3s_etcdctl,
        metrics_command: "curl -s http://127.0.0.1:2381/metrics",
        close_stale_script: &close_stale_connections,
    };
    pair.make_a1_count_b1_as_lost()?;
    let options = servers::k3s_config_hcl("", "c1", "\"kube-apiserver-arg\" = \"v=1\"");
    terraform.write_file("main.tf", &three.clone().with_server("config", options).render())?;
    terraform.apply()?;
    ensure!(pair.counts_b1_as_connected()?, "a1 counts b1 as lost still");
    wait_for_one_cluster(&lab, &HOSTS)?;
    terraform.assert_empty_plan()
}

fn report_nat_loss_recovery(lab: &Lab, timeout: std::time::Duration) -> Result<String> {
    let took = time_recovery_from_nat_loss(lab, "b1", timeout, || {
        k3s_etcdctl(lab, "b1", "--command-timeout=1s put back yes")
    })?;
    Ok(format!("b1 accepts writes after {took:.1?}"))
}

#[test]
fn a_server_reconnects_by_itself_and_the_service_restarts_none() -> Result<()> {
    let service = "systemctl is-active etcd-reconnect@k3s_main";
    let lab = k3s_lab("k3s-reconnect", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3sConfiguration::new(&lab, &HOSTS)?;
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;
    let before = k3s_processes(&lab, &HOSTS)?;
    eprintln!("{}", report_nat_loss_recovery(&lab, MAX_RECONNECT_TIME)?);

    run_on(&lab, "a1", "systemctl stop etcd-reconnect@k3s_main; mv /bin/ss /bin/hidden")?;
    terraform.run_with_codes("apply", &[])?.expect_warning("k3s-reconnect-drift", &["a1"])?;
    let plan = terraform.run_with_codes("plan", &["-detailed-exitcode"])?;
    plan.expect_warning("silent-connections-not-closed", &["tcp_retries2", RECONNECT_ATTRIBUTE])?;
    run_on(&lab, "a1", &format!("mv /bin/hidden /bin/ss; {service}"))?;

    let off = three.clone().with_cluster(RECONNECT_ATTRIBUTE, "false");
    lab.stop_sshd("c1")?;
    terraform.write_file("main.tf", &off.render())?;
    terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(run_on(&lab, "a1", service).is_err() && run_on(&lab, "c1", service).is_ok());
    lab.start_sshd("c1")?;
    terraform.converge(&off.render())?;
    ensure!(run_on(&lab, "c1", service).is_err());
    terraform.converge(&three.render())?;
    run_on(&lab, "c1", service)?;
    ensure!(k3s_processes(&lab, &HOSTS)? == before, "a server was restarted");
    terraform.destroy()?;
    let left = lab.exec("c1", "find /etc -name '*reconnect*'; getent passwd etcd_reconnect")?;
    ensure!(left.stdout.is_empty(), "{left:?}");
    Ok(())
}

#[test]
#[ignore = "by name: tests/slow silence"]
fn recovery_time_after_the_nat_of_a_k3s_server_forgets() -> Result<()> {
    run_with_and_without_service(|switch| {
        let lab = k3s_lab(&format!("k3s-nat-{switch}"), &HOSTS)?;
        let terraform = Terraform::new(&lab, "1.15")?;
        terraform.write_config_and_init(
            &K3sConfiguration::new(&lab, &HOSTS)?.with_cluster(RECONNECT_ATTRIBUTE, switch).render(),
        )?;
        terraform.apply()?;
        report_nat_loss_recovery(&lab, RECONNECT_TIMEOUT)
    })
}
