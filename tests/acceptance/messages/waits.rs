//! A wait that can't succeed ends early, and the message has its cause.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use super::advice::{AdviceFollower, ETCD_VERSION, THREE_HOSTS, config_with_short_timeouts};
use crate::harness::configuration::Configuration;
use crate::harness::observe::{eventually, move_leader_to, run_etcdctl, run_on};
use crate::lab_prefix;

const SNAP_DIR: &str = "/var/lib/etcd-members/main/member/snap";
/// The `timeouts` value for an apply that has to fail long before it is reached.
const LONG_TIMEOUT: Duration = Duration::from_secs(150);

fn timeouts_hcl(update: Duration) -> String {
    format!("{{ update = \"{}s\" }}", update.as_secs())
}

#[test]
fn a_database_that_root_has_defragmented_gets_its_owner_back() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("waits-owner")).only_hosts(&["a1"]).start()?;
    let configuration = config_with_short_timeouts(&lab, &["a1"])?;
    let user = AdviceFollower::with_cluster(&lab, &configuration)?;
    let defragment = format!(
        "systemctl stop etcd-main && cd /opt/etcd/{ETCD_VERSION} && {{ ./etcdutl defrag --data-dir /var/lib/etcd-members/main || ./etcdctl defrag --data-dir /var/lib/etcd-members/main; }} &&
         mkdir /var/lib/others && cd /var/lib/others && touch soft hard && ln -s $PWD {SNAP_DIR}/folder && ln -s $PWD/soft {SNAP_DIR}/soft && ln hard {SNAP_DIR}/hard &&
         test $(stat -c %U {SNAP_DIR}/db) = root && systemctl start --no-block etcd-main"
    );
    run_on(&lab, "a1", &defragment)?;
    user.assert_apply_recovers(&configuration, &["a1"])?;
    let given_away = run_on(&lab, "a1", "find /var/lib/others ! -user root")?;
    ensure!(given_away.trim().is_empty(), "root has followed links: {given_away}");
    Ok(())
}

#[test]
fn no_member_waits_long_for_two_that_keep_exiting() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("waits-exiting")).only_hosts(&THREE_HOSTS).start()?;
    let configuration =
        Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_member("timeouts", timeouts_hcl(LONG_TIMEOUT));
    // An initial member would not wait for the others at all, so c1 joins later.
    let user = AdviceFollower::with_cluster(&lab, &config_with_short_timeouts(&lab, &["a1", "b1"])?)?;
    user.terraform.write_file("main.tf", &configuration.render())?;
    user.terraform.apply()?;
    for host in THREE_HOSTS {
        run_on(&lab, host, "systemctl stop etcd-main")?;
    }
    for host in ["a1", "b1"] {
        let damage =
            format!("cp {SNAP_DIR}/db /root/db && dd if=/dev/zero of={SNAP_DIR}/db bs=4096 count=2 conv=notrunc");
        run_on(&lab, host, &format!("{damage} && systemctl start --no-block etcd-main"))?;
    }
    let began = Instant::now();
    let output = user.terraform.run_with_codes("apply", &[])?;
    let output = output.expect_refusal("member-step-failed", &["invalid database", "these members can't start"])?;
    ensure!(began.elapsed() < LONG_TIMEOUT && !output.flat_text().contains("`timeouts`"), "{output}");
    eprintln!("after {:?}: {output}", began.elapsed());

    for host in ["a1", "b1"] {
        run_on(&lab, host, &format!("systemctl stop etcd-main && cat /root/db >{SNAP_DIR}/db"))?;
    }
    user.assert_apply_recovers(&configuration, &THREE_HOSTS)
}

#[test]
fn members_behind_a_failed_one_point_to_it() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("waits-behind")).only_hosts(&THREE_HOSTS).start()?;
    let user = AdviceFollower::new(&lab)?;
    // Whichever member is restarted first stays frozen.
    let freeze = "mkdir /run/systemd/system/etcd-main.service.d && cd /run/systemd/system/etcd-main.service.d &&
        printf '[Service]\\nExecStartPost=+/bin/sh -c \"sleep 0.1; kill -STOP $MAINPID\"\\n' >frozen.conf && systemctl daemon-reload";
    for host in THREE_HOSTS {
        run_on(&lab, host, freeze)?;
    }
    let changed = |time| {
        let configuration =
            Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_member("timeouts", timeouts_hcl(time));
        anyhow::Ok(configuration.with_member("config", r#"{ "snapshot-count" = "7777" }"#))
    };
    user.terraform.write_file("main.tf", &changed(Duration::from_secs(40))?.render())?;
    let output = user.terraform.run_with_codes("apply", &[])?;
    let output = output.expect_refusal("member-turn-timeout", &["Fix the error that is reported for"])?;
    ensure!(!output.flat_text().contains("`timeouts`"), "{output}");

    let thaw =
        "rm -r /run/systemd/system/etcd-main.service.d && systemctl daemon-reload && systemctl kill -s CONT etcd-main";
    for host in THREE_HOSTS {
        run_on(&lab, host, thaw)?;
    }
    user.assert_apply_recovers(&changed(LONG_TIMEOUT)?, &THREE_HOSTS)
}

#[test]
fn closed_peer_ports_are_named() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("waits-ports")).only_hosts(&THREE_HOSTS).start()?;
    let user = AdviceFollower::new(&lab)?;
    let terraform = &user.terraform;
    let close = |to: &str| {
        let mut others = THREE_HOSTS.into_iter().filter(|from| *from != to);
        others.try_for_each(|from| lab.close_port(from, to, 2380))
    };
    move_leader_to(&lab, &THREE_HOSTS, "a1")?;
    close("c1")?;
    run_on(&lab, "c1", "systemctl restart etcd-main")?;
    eventually("c1 takes part", || Ok(run_etcdctl(&lab, "c1", "put through c1").is_ok()))?;
    let named = ["a1 does not reach c1", "b1 does not reach c1", "port 2380"];
    terraform.run_with_codes("plan", &[])?.expect_warning("peer-port-closed", &named)?;

    let action = "action \"etcd_restart\" \"c1\" {\nconfig {\ncluster = etcd_cluster.main\nreboot = true\nservers = [\"c1\"]\ntimeout = \"5m\"\n}\n}\n";
    terraform.write_file("action.tf", action)?;
    let began = Instant::now();
    let output = terraform.run_with_codes("apply", &["-invoke=action.etcd_restart.c1", "-refresh=false"])?;
    let output = output.expect_refusal("action-step-failed", &named)?;
    ensure!(began.elapsed() < Duration::from_secs(300), "{output}");

    close("a1")?;
    close("b1")?;
    eventually("the quorum is gone", || Ok(run_etcdctl(&lab, "a1", "put through a1").is_err()))?;
    let output = terraform.run_with_codes("plan", &[])?;
    let output = output.expect_warning("no-quorum", &["c1 does not reach a1", "a1 does not reach b1"])?;
    eprintln!("{output}");

    THREE_HOSTS.into_iter().try_for_each(|host| lab.open_ports(host))?;
    for host in THREE_HOSTS {
        eventually("it takes part", || Ok(run_etcdctl(&lab, host, "put open yes").is_ok()))?;
    }
    user.assert_cluster_intact(&THREE_HOSTS)
}
