//! A wait that can't succeed ends early, and the message has its cause.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etcd_lab::Builder;

use super::advice::{ETCD, Night, THREE, usual};
use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, eventually, on, to_lead};
use crate::prefix;

const SNAP: &str = "/var/lib/etcd/main/member/snap";
/// The `timeouts` of an apply that has to end long before them.
const LONG: Duration = Duration::from_secs(150);

fn timeouts(update: Duration) -> String {
    format!("{{ update = \"{}s\" }}", update.as_secs())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_database_that_root_has_defragmented_gets_its_owner_back() -> Result<()> {
    let lab = Builder::standard(&prefix("waits-owner")).only(&["a1"]).up()?;
    let configuration = usual(&lab, &["a1"])?;
    let night = Night::after(&lab, &configuration)?;
    let defragment = format!(
        "systemctl stop etcd-main && cd /opt/etcd/{ETCD} && {{ ./etcdutl defrag --data-dir /var/lib/etcd/main || ./etcdctl defrag --data-dir /var/lib/etcd/main; }} &&
         mkdir /var/lib/others && cd /var/lib/others && touch soft hard && ln -s $PWD {SNAP}/folder && ln -s $PWD/soft {SNAP}/soft && ln hard {SNAP}/hard &&
         test $(stat -c %U {SNAP}/db) = root && systemctl start --no-block etcd-main"
    );
    on(&lab, "a1", &defragment)?;
    night.leads_out(&configuration, &["a1"])?;
    let given_away = on(&lab, "a1", "find /var/lib/others ! -user root")?;
    ensure!(given_away.trim().is_empty(), "root has followed links: {given_away}");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn no_member_waits_long_for_two_that_keep_exiting() -> Result<()> {
    let lab = Builder::standard(&prefix("waits-exiting")).only(&THREE).up()?;
    let configuration = Configuration::new(&lab, &THREE, ETCD)?.member("timeouts", timeouts(LONG));
    // An initial member would not wait for the others at all, so c1 joins later.
    let night = Night::after(&lab, &usual(&lab, &["a1", "b1"])?)?;
    night.terraform.write("main.tf", &configuration.render())?;
    night.terraform.apply()?;
    for host in THREE {
        on(&lab, host, "systemctl stop etcd-main")?;
    }
    for host in ["a1", "b1"] {
        let damage = format!("cp {SNAP}/db /root/db && dd if=/dev/zero of={SNAP}/db bs=4096 count=2 conv=notrunc");
        on(&lab, host, &format!("{damage} && systemctl start --no-block etcd-main"))?;
    }
    let began = Instant::now();
    let said = night.terraform.coded("apply", &[])?;
    let said = said.refused("member-step-failed", &["invalid database", "these members can't start"])?;
    ensure!(began.elapsed() < LONG && !said.text().contains("`timeouts`"), "{said}");
    eprintln!("after {:?}: {said}", began.elapsed());

    for host in ["a1", "b1"] {
        on(
            &lab,
            host,
            &format!("systemctl stop etcd-main && cat /root/db >{SNAP}/db"),
        )?;
    }
    night.leads_out(&configuration, &THREE)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn members_behind_a_failed_one_point_to_it() -> Result<()> {
    let lab = Builder::standard(&prefix("waits-behind")).only(&THREE).up()?;
    let night = Night::new(&lab)?;
    // Whichever member is restarted first stays frozen.
    let freeze = "mkdir /run/systemd/system/etcd-main.service.d && cd /run/systemd/system/etcd-main.service.d &&
        printf '[Service]\\nExecStartPost=+/bin/sh -c \"sleep 0.1; kill -STOP $MAINPID\"\\n' >frozen.conf && systemctl daemon-reload";
    for host in THREE {
        on(&lab, host, freeze)?;
    }
    let changed = |time| {
        let configuration = Configuration::new(&lab, &THREE, ETCD)?.member("timeouts", timeouts(time));
        anyhow::Ok(configuration.member("config", r#"{ "snapshot-count" = "7777" }"#))
    };
    night
        .terraform
        .write("main.tf", &changed(Duration::from_secs(40))?.render())?;
    let said = night.terraform.coded("apply", &[])?;
    let said = said.refused("member-turn-timeout", &["Fix the error that is reported for"])?;
    ensure!(!said.text().contains("`timeouts`"), "{said}");

    let thaw =
        "rm -r /run/systemd/system/etcd-main.service.d && systemctl daemon-reload && systemctl kill -s CONT etcd-main";
    for host in THREE {
        on(&lab, host, thaw)?;
    }
    night.leads_out(&changed(LONG)?, &THREE)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn closed_peer_ports_are_named() -> Result<()> {
    let lab = Builder::standard(&prefix("waits-ports")).only(&THREE).up()?;
    let night = Night::new(&lab)?;
    let terraform = &night.terraform;
    let close = |to: &str| {
        let mut others = THREE.into_iter().filter(|from| *from != to);
        others.try_for_each(|from| lab.close_port(from, to, 2380))
    };
    to_lead(&lab, &THREE, "a1")?;
    close("c1")?;
    on(&lab, "c1", "systemctl restart etcd-main")?;
    eventually("c1 takes part", || Ok(ctl(&lab, "c1", "put through c1").is_ok()))?;
    let named = ["a1 does not reach c1", "b1 does not reach c1", "port 2380"];
    terraform.coded("plan", &[])?.warned("peer-port-closed", &named)?;

    let action = "action \"etcd_restart\" \"c1\" {\nconfig {\ncluster = etcd_cluster.main\nreboot = true\nservers = [\"c1\"]\ntimeout = \"5m\"\n}\n}\n";
    terraform.write("action.tf", action)?;
    let began = Instant::now();
    let said = terraform.coded("apply", &["-invoke=action.etcd_restart.c1", "-refresh=false"])?;
    let said = said.refused("action-step-failed", &named)?;
    ensure!(began.elapsed() < Duration::from_secs(300), "{said}");

    close("a1")?;
    close("b1")?;
    eventually("the quorum is gone", || Ok(ctl(&lab, "a1", "put through a1").is_err()))?;
    let said = terraform.coded("plan", &[])?;
    let said = said.warned("no-quorum", &["c1 does not reach a1", "a1 does not reach b1"])?;
    eprintln!("{said}");

    THREE.into_iter().try_for_each(|host| lab.open_ports(host))?;
    for host in THREE {
        eventually("it takes part", || Ok(ctl(&lab, host, "put open yes").is_ok()))?;
    }
    night.is_whole(&THREE)
}
