//! Servers that boot with OpenRC.

use anyhow::{Result, ensure};
use etcd_lab::{Builder, Lab, System, Trait};

use crate::disasters::lost_quorum::recovery;
use crate::harness::configuration::{Configuration, STATUS};
use crate::harness::outside::{ctl, eventually, hosts_block, nothing_left, on, one_cluster, with_stand_in};
use crate::harness::scene::VERSION;
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

fn whole_again(lab: &Lab) -> Result<()> {
    eventually("all are back", || one_cluster(lab, &HOSTS).map(|_| true))
}

#[test]
fn members_run_under_openrc() -> Result<()> {
    let lab = Builder::standard(&prefix("openrc")).only(&HOSTS);
    let lab = lab.system("a1", System::OpenRc).system("b1", System::OpenRc).up()?;
    lab.give("b1", Trait::Busybox)?;
    on(&lab, "b1", "rm -r /etc/systemd")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = Configuration::new(&lab, &HOSTS, VERSION)?.member("snapshots", "{ schedule = \"minutely\" }");
    lab.close_port("c1", "a1", 2380)?;
    terraform.configure(&three.render())?;
    terraform.refuses(&["to a1 port 2380", "though a process was listening on it"])?;
    lab.open_ports("a1")?;
    terraform.converge(&three.render())?;
    ensure!(terraform.attributes("etcd_server.a1")?["init_system"] == "openrc");
    let process = on(&lab, "a1", "cat /proc/$(pgrep -xu etcd-main etcd)/status")?;
    ensure!(
        process.contains("NoNewPrivs:\t1") && process.contains("CapBnd:\t0000000000000000"),
        "{process}"
    );

    let writer = Writer::start(&lab, &HOSTS)?;
    terraform.converge(&three.member("config", "{ \"snapshot-count\" = \"20000\" }").render())?;
    writer.stop()?.nothing_lost()?;

    // It comes back without Terraform.
    on(&lab, "a1", "pkill -9 -x etcd; echo '127.0.0.1 localhost' >/etc/hosts")?;
    lab.reboot("b1")?;
    whole_again(&lab)?;
    on(&lab, "b1", "echo '127.0.0.1 localhost' >/etc/hosts")?;
    eventually("the names are back", || Ok(hosts_block(&lab, "b1")?.len() == 3))?;
    terraform.nothing_to_do()?;

    // Without its data it stays stopped, and an apply has it join.
    on(
        &lab,
        "a1",
        "rc-service etcd-main stop && rm -r /var/lib/etcd/main/member && rc-service etcd-main start",
    )?;
    eventually("the guard refuses", || {
        Ok(on(&lab, "a1", "/etc/etcd-services state etcd-main")?.trim() == "failed")
    })?;
    on(
        &lab,
        "a1",
        "grep 'is not started' /var/log/etcd-services/etcd-main.service.log",
    )?;
    terraform.apply()?;
    terraform.nothing_to_do()?;
    one_cluster(&lab, &HOSTS)?;

    eventually("the timer takes a snapshot", || {
        on(&lab, "b1", "ls /var/lib/etcd-snapshots/main/*.db").map(|_| true)
    })?;
    terraform.destroy()?;
    nothing_left(&lab)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn links_status_and_recovery_work_under_openrc() -> Result<()> {
    let lab = Builder::standard(&prefix("openrc-more"))
        .only(&["a1", "a2", "b1"])
        .all_with(System::OpenRc)
        .up()?;
    let (terraform, hosts) = (Terraform::new(&lab, "1.15")?, lab.hosts());
    let three = Configuration::new(&lab, &hosts, VERSION)?
        .server("b1", "outbound_only", "true")
        .server("b1", "peer_port", "2390");
    terraform.configure(&three.render())?;
    with_stand_in(&lab, "a1", "flock", "BusyBox", || {
        terraform.refuses(&["apk add util-linux"])
    })?;
    terraform.converge(&three.render())?;
    ctl(&lab, "b1", "put kept yes")?;
    // A supervisor that was killed leaves its etcd running. The apply restarts it, and must not make a second one.
    on(&lab, "a1", "kill -9 $(cat /run/etcd-main.service.pid)")?;
    terraform.write("main.tf", &(three.render() + STATUS))?;
    terraform.apply()?;
    on(&lab, "a1", "rc-service etcd-main status")?;
    let status = terraform.output("status")?;
    ensure!(
        status["healthy_voters"] == 3 && on(&lab, "a1", "pgrep -cx etcd")?.trim() == "1",
        "{status}"
    );
    terraform.converge(&Configuration::new(&lab, &hosts[..2], VERSION)?.render())?;
    lab.power_off("a2")?;
    terraform.converge(
        &Configuration::new(&lab, &["a1"], VERSION)?
            .cluster("recovery", recovery("a1", &["a2"]))
            .render(),
    )?;
    ensure!(ctl(&lab, "a1", "get kept")?.contains("yes"));
    terraform.destroy()?;
    lab.replace_machine("a2")?;
    lab.power_on("a2")?;
    nothing_left(&lab)
}
