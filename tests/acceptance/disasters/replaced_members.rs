//! The members of a cluster that a recovery or a rollback has replaced stop themselves, and no other member does.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec, System};

use super::lost_quorum::recovery_hcl;
use super::rollback::{rollback_hcl, save_snapshot};
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, member_start_times, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::takeover::adoption::{import_blocks, import_by_id};

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const DATA: &str = "/var/lib/etcd-members/main/member";

pub(crate) fn wait_for_refusal(lab: &Lab, host: &str) -> Result<()> {
    let log = "journalctl -b -u etcd-main 2>/dev/null; cat /var/log/etcd-services/etcd-main.service.log";
    eventually(&format!("the guard on {host} refuses its member"), || {
        Ok(lab.exec(host, log)?.stdout.contains("run-anyway") && !lab.exec(host, "pgrep -x etcd")?.success())
    })
}

/// Waits until each member's service has begun two more rounds of questions, and checks that none has stopped its
/// member.
fn assert_members_are_spared(lab: &Lab, hosts: &[&str]) -> Result<()> {
    for host in hosts {
        let round = || run_on(lab, host, "pgrep -u etcd-main -x sleep");
        let mut rounds = std::collections::BTreeSet::new();
        eventually("the service goes on asking", || {
            rounds.insert(round()?);
            Ok(rounds.len() > 2)
        })?;
        ensure!(!lab.exec(host, &format!("test -e {DATA}/replaced"))?.success(), "{host} was stopped");
    }
    Ok(())
}

fn check_returning_members_stop(test: &str, version: &str) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(test)).only_hosts(&HOSTS).with_system("c1", System::OpenRc).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &HOSTS, version)?.render())?;
    terraform.apply()?;
    run_etcdctl(&lab, "c1", "put kept yes")?;
    eventually("a1 has the key", || Ok(!run_etcdctl(&lab, "a1", "get kept")?.is_empty()))?;

    // b1 is cut off and runs on, and c1 loses power.
    lab.power_off("c1")?;
    assert_members_are_spared(&lab, &["a1", "b1"])?;
    lab.cut_link("A", "B")?;
    lab.stop_sshd("b1")?;
    let recovered =
        Configuration::new(&lab, &["a1"], version)?.with_cluster("recovery", recovery_hcl("a1", &["b1", "c1"]));
    terraform.converge(&recovered.render())?;
    let started = member_start_times(&lab, &["a1"])?;

    lab.heal_link("A", "B")?;
    lab.power_on("c1")?;
    wait_for_refusal(&lab, "b1")?;
    wait_for_refusal(&lab, "c1")?;
    ensure!(member_start_times(&lab, &["a1"])? == started);

    // They need no further answer to stay stopped.
    lab.power_off_together(&["a1", "b1"])?;
    lab.power_on("b1")?;
    wait_for_refusal(&lab, "b1")?;
    lab.power_on("a1")?;

    let advice = format!("mv {DATA}/replaced {DATA}/run-anyway");
    run_on(&lab, "b1", &format!("{advice} && systemctl start etcd-main"))?;
    run_on(&lab, "c1", &format!("{advice} && rc-service etcd-main zap start"))?;
    eventually("the old cluster has its data", || Ok(!run_etcdctl(&lab, "b1", "get kept")?.is_empty()))?;
    assert_members_are_spared(&lab, &HOSTS)
}

#[test]
fn members_that_return_after_a_recovery_stop_themselves() -> Result<()> {
    check_returning_members_stop("replaced", TESTED_ETCD_VERSION)
}

#[test]
fn returning_members_of_the_oldest_etcd_stop_themselves() -> Result<()> {
    check_returning_members_stop("replaced-34", "3.4.23")
}

#[test]
fn a_rollback_stops_only_the_machine_from_an_old_image() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("replaced-image")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let of = |token: &str, recovery: &str| -> Result<String> {
        let configuration = Configuration::new(&lab, &HOSTS, "3.7.5")?.with_cluster("token", hcl_string(token));
        Ok(configuration.with_cluster("recovery", recovery).render())
    };
    let (first_token, files) = ("$is \\ \"the\" first", "etc/etcd var/lib/etcd-members");
    terraform.write_config_and_init(&of(first_token, "null")?)?;
    terraform.apply()?;
    save_snapshot(&lab, &terraform, "saved.db")?;
    let save_image =
        format!("systemctl stop etcd-main && tar -C / -cf /root/image {files} && systemctl start etcd-main");
    let boot_image = format!(
        "systemctl stop etcd-main && cd / && rm -r {files} && tar -xf /root/image && systemctl start etcd-main"
    );
    run_on(&lab, "c1", &save_image)?;
    eventually("c1 is back", || assert_one_cluster(&lab, &HOSTS).map(|_| true))?;

    // After a restart, a member asks all its peers.
    terraform.write_file("main.tf", &of("second", &rollback_hcl(&terraform, "saved.db", &[])?)?)?;
    terraform.run_with_codes("apply", &["-target=etcd_cluster.main"])?.expect_success()?;
    let first = terraform.attributes("etcd_cluster.main")?["founders"][0].take();
    let mut running = Vec::from_iter(first.as_str());
    for host in HOSTS.into_iter().filter(|host| first != *host) {
        let target = format!("-target=etcd_member.this[{host:?}]");
        terraform.run_with_codes("apply", &[&target])?.expect_success()?;
        running.push(host);
        running.iter().try_for_each(|host| run_on(&lab, host, "systemctl restart etcd-main").map(drop))?;
        assert_members_are_spared(&lab, &running)?;
    }
    terraform.apply()?;
    lab.power_off_together(&HOSTS)?;
    lab.power_on_together(&HOSTS)?;
    eventually("all are back", || assert_one_cluster(&lab, &HOSTS).map(|_| true))?;
    assert_members_are_spared(&lab, &HOSTS)?;

    // An import keeps the names, and knows the earlier token.
    terraform.delete_state()?;
    terraform.write_file("imports.tf", &import_blocks(&lab, "etcd_member.this", import_by_id)?)?;
    terraform.converge(&of("second", "null")?)?;
    terraform.write_file("main.tf", &of(first_token, &rollback_hcl(&terraform, "saved.db", &[])?)?)?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("recovery-same-token", &["`token`"])?;

    let started = member_start_times(&lab, &["a1", "b1"])?;
    run_on(&lab, "c1", &boot_image)?;
    wait_for_refusal(&lab, "c1")?;
    assert_members_are_spared(&lab, &["a1", "b1"])?;
    ensure!(member_start_times(&lab, &["a1", "b1"])? == started);
    run_etcdctl(&lab, "a1", "put still writable").map(drop)
}
