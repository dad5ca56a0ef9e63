//! What only the real k3s can show.

use super::*;
use crate::harness::observe::run_on;

fn real_k3s_lab(test: &str, hosts: &[&str]) -> Result<Lab> {
    ensure!(real_k3s_binary().is_some(), "K3S_BIN is not set: run tests/slow real-k3s");
    k3s_lab(test, hosts)
}

#[test]
#[ignore = "it needs the real k3s: tests/slow real-k3s"]
fn five_servers_serve_kubernetes_without_two_of_them() -> Result<()> {
    let hosts = ["a1", "a2", "b1", "b2", "c1"];
    let lab = real_k3s_lab("k3s-five", &hosts)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&K3sConfiguration::new(&lab, &hosts)?.render())?;
    assert_one_cluster(&lab, &hosts)?;
    lab.power_off_together(&hosts[..2])?;
    let write = format!(
        "{K3S_BINARY} kubectl create configmap written --dry-run=client -o yaml | {K3S_BINARY} kubectl apply -f -"
    );
    eventually("Kubernetes accepts a write", || Ok(lab.exec("b1", &write)?.success()))?;
    eventually("another server has it", || {
        run_on(&lab, "c1", &format!("{K3S_BINARY} kubectl get configmap written")).map(|_| true)
    })
}

#[test]
#[ignore = "it needs the real k3s: tests/slow real-k3s"]
fn a_join_that_got_no_data_succeeds_after_the_wait_that_the_error_names() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = real_k3s_lab("k3s-killed-join", &hosts)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &hosts)?;
    terraform.converge(&k3s.clone().running_on(&["a1"]).render())?;
    let kill = "until ls /var/lib/rancher/k3s/server/db/etcd/member/wal/*.wal; do sleep 0.01; done; systemctl kill -s KILL k3s";
    lab.write_file("b1", "/root/kill", kill.as_bytes())?;
    run_on(&lab, "b1", "systemd-run --quiet -p StandardError=null sh /root/kill")?;
    terraform.write_file("main.tf", &k3s.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-join-interrupted", &["five minutes"])?;
    let is_removed = || Ok(k3s_etcdctl(&lab, "a1", "member list")?.lines().count() == 1);
    crate::harness::observe::wait_until("k3s removes the learner", std::time::Duration::from_secs(600), is_removed)?;
    terraform.converge(&k3s.render())?;
    assert_one_cluster(&lab, &hosts).map(drop)
}
