//! Servers that boot with OpenRC.

use anyhow::{Result, ensure};
use etcd_lab::{HostQuirk, Lab, LabSpec, System};

use crate::disasters::lost_quorum::recovery_hcl;
use crate::harness::configuration::{Configuration, STATUS_HCL};
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::{
    assert_no_leftovers, assert_one_cluster, eventually, names_in_hosts_file, run_etcdctl, run_on, with_fake_program,
};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

fn wait_for_one_cluster(lab: &Lab) -> Result<()> {
    eventually("all are back", || assert_one_cluster(lab, &HOSTS).map(|_| true))
}

#[test]
fn members_run_under_openrc() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("openrc")).only_hosts(&HOSTS);
    let lab = lab.with_system("a1", System::OpenRc).with_system("b1", System::OpenRc).start()?;
    lab.apply_quirk("b1", HostQuirk::Busybox)?;
    run_on(&lab, "b1", "rm -r /etc/systemd")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?.with_member("snapshots", "{ schedule = \"minutely\" }");
    lab.close_port("c1", "a1", 2380)?;
    terraform.write_config_and_init(&three.render())?;
    terraform.assert_apply_fails_with(&["to a1 port 2380", "though a process was listening on it"])?;
    lab.open_ports("a1")?;
    terraform.converge(&three.render())?;
    ensure!(terraform.attributes("etcd_server.a1")?["init_system"] == "openrc");
    let process = run_on(&lab, "a1", "cat /proc/$(pgrep -xu etcd-main etcd)/status")?;
    ensure!(process.contains("NoNewPrivs:\t1") && process.contains("CapBnd:\t0000000000000000"), "{process}");

    let writer = Writer::start(&lab, &HOSTS)?;
    terraform.converge(&three.with_member("config", "{ \"snapshot-count\" = \"20000\" }").render())?;
    writer.stop()?.assert_nothing_lost()?;

    // It comes back without Terraform.
    run_on(&lab, "a1", "pkill -9 -x etcd; echo '127.0.0.1 localhost' >/etc/hosts")?;
    lab.reboot("b1")?;
    wait_for_one_cluster(&lab)?;
    run_on(&lab, "b1", "echo '127.0.0.1 localhost' >/etc/hosts")?;
    eventually("the names are back", || Ok(names_in_hosts_file(&lab, "b1")?.len() == 3))?;
    terraform.assert_empty_plan()?;

    // Without its data it stays stopped, and an apply has it join.
    run_on(
        &lab,
        "a1",
        "rc-service etcd-main stop && rm -r /var/lib/etcd-members/main/member && rc-service etcd-main start",
    )?;
    eventually("the guard refuses", || {
        Ok(run_on(&lab, "a1", "/etc/etcd-services state etcd-main")?.trim() == "failed")
    })?;
    run_on(&lab, "a1", "grep 'is not started' /var/log/etcd-services/etcd-main.service.log")?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &HOSTS)?;

    eventually("the timer takes a snapshot", || {
        run_on(&lab, "b1", "ls /var/lib/etcd-snapshots/main/*.db").map(|_| true)
    })?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

#[test]
fn links_status_and_recovery_work_under_openrc() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("openrc-more"))
        .only_hosts(&["a1", "a2", "b1"])
        .with_system_on_all(System::OpenRc)
        .start()?;
    let (terraform, hosts) = (Terraform::new(&lab, "1.15")?, lab.hosts());
    let three = Configuration::new(&lab, &hosts, ETCD_VERSION)?.with_server("b1", "outbound_only", "true").with_server(
        "b1",
        "peer_port",
        "2390",
    );
    terraform.write_config_and_init(&three.render())?;
    with_fake_program(&lab, "a1", "flock", "BusyBox", || terraform.assert_apply_fails_with(&["apk add util-linux"]))?;
    terraform.converge(&three.render())?;
    run_etcdctl(&lab, "b1", "put kept yes")?;
    // A supervisor that was killed leaves its etcd running. The apply restarts it, and must not make a second one.
    run_on(&lab, "a1", "kill -9 $(cat /run/etcd-main.service.pid)")?;
    terraform.write_file("main.tf", &(three.render() + STATUS_HCL))?;
    terraform.apply()?;
    run_on(&lab, "a1", "rc-service etcd-main status")?;
    let status = terraform.output_value("status")?;
    ensure!(status["healthy_voters"] == 3 && run_on(&lab, "a1", "pgrep -cx etcd")?.trim() == "1", "{status}");
    terraform.converge(&Configuration::new(&lab, &hosts[..2], ETCD_VERSION)?.render())?;
    lab.power_off("a2")?;
    terraform.converge(
        &Configuration::new(&lab, &["a1"], ETCD_VERSION)?
            .with_cluster("recovery", recovery_hcl("a1", &["a2"]))
            .render(),
    )?;
    ensure!(run_etcdctl(&lab, "a1", "get kept")?.contains("yes"));
    terraform.destroy()?;
    lab.replace_machine("a2")?;
    lab.power_on("a2")?;
    assert_no_leftovers(&lab)
}
