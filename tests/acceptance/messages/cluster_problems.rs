//! Every plan shows each problem of a cluster once, with names and advice.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::observe::{assert_one_cluster, eventually, member_start_times};
use crate::harness::printed_output::{assert_contains_all, flat_output_and_exit_code};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const ETCD_VERSION: &str = ETCD_3_6;

fn assert_occurs_once(text: &str, what: &str) -> Result<()> {
    let times = text.matches(what).count();
    ensure!(times == 1, "{what:?} is said {times} times: {text}");
    Ok(())
}

#[test]
fn a_plan_reports_what_is_wrong_with_the_cluster() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("complaints")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;

    // Two of three are stopped.
    for host in ["a2", "b1"] {
        lab.exec(host, "systemctl stop etcd-main")?.ok()?;
    }
    let (text, _) = flat_output_and_exit_code(&terraform, &["plan"])?;
    assert_occurs_once(&text, "Warning: The cluster main has no quorum")?;
    assert_contains_all(
        &text,
        &[
            "0 of its 3 members",
            "a quorum needs 2",
            "a1: its etcd is running, but has no leader",
            "a2: its service is inactive",
            "b1: its service is inactive",
        ],
    )?;
    terraform.apply().context("the stopped members are started")?;
    terraform.assert_empty_plan()?;

    // One does not reach the others, which have a quorum.
    lab.cut_link("A", "B")?;
    eventually("b1 loses its leader", || {
        Ok(crate::harness::observe::member_status(&lab, "b1").map_or(true, |own| own.leader_id == 0))
    })?;
    terraform.run_with_codes("plan", &[])?.expect_warning("member-cut-off", &["b1", "etcd_cluster_status"])?;
    lab.heal_link("A", "B")?;
    crate::failures::power_cuts::wait_for_cluster(&lab, &HOSTS)?;

    // A restart that has to wait for a server which is down: named, and not waited for a minute.
    lab.power_off("b1")?;
    let other = configuration.clone().with_member("config", "{ \"snapshot-count\" = \"20001\" }");
    terraform.write_file("main.tf", &other.render())?;
    let begun = Instant::now();
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1, "{text}");
    ensure!(begun.elapsed() < Duration::from_secs(50), "it took {:?}", begun.elapsed());
    assert_occurs_once(&text, "These members are not healthy: b1: the server could not be reached")?;
    assert_contains_all(&text, &["for the same reason as the member of"])?;
    lab.power_on("b1")?;
    eventually("b1 is back", || Ok(lab.exec("b1", "systemctl is-active etcd-main")?.success()))?;
    terraform.apply().context("with all servers")?;
    terraform.assert_empty_plan()
}

fn etcd_config_files(lab: &Lab) -> Result<Vec<String>> {
    let sums = HOSTS.iter().map(|host| lab.exec(host, "cat /etc/etcd/main/etcd.yaml")?.ok());
    sums.collect()
}

/// Stops the member on `b1`, and overwrites its database so that etcd can't read it.
fn corrupt_b1_database(lab: &Lab) -> Result<()> {
    let spoil = "systemctl stop etcd-main; dd if=/dev/zero of=/var/lib/etcd-members/main/member/snap/db bs=4096 count=4 conv=notrunc status=none; \
                 systemctl start --no-block etcd-main";
    lab.exec("b1", spoil)?.ok().map(drop)
}

#[test]
fn the_cause_of_a_members_exit_is_reported_with_a_remedy() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("endings")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;

    // An option that etcd refuses: it is tested before any member is restarted, and the cause is reported.
    let before = (member_start_times(&lab, &HOSTS)?, etcd_config_files(&lab)?);
    let refused = configuration.clone().with_member("config", "{ \"auto-compaction-retention\" = \"never\" }");
    terraform.write_file("main.tf", &refused.render())?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1, "{text}");
    assert_contains_all(
        &text,
        &[
            "was not changed",
            "etcd 3.6.16 does not accept this configuration",
            "error parsing CompactionRetention: time: invalid duration \\\"never\\\"",
        ],
    )?;
    let after = (member_start_times(&lab, &HOSTS)?, etcd_config_files(&lab)?);
    ensure!(before == after, "a member was restarted, or its files are others");

    // A directory that is full: which file, why, and what was changed.
    let fill = "cp -a /etc/etcd /root/etc-etcd; mount -t tmpfs -o size=1m,mode=755 tmpfs /etc/etcd; cp -a /root/etc-etcd/. /etc/etcd/; \
                cat /dev/zero >/etc/etcd/filler || true";
    lab.exec("a1", fill)?.ok()?;
    let other = configuration.clone().with_member("config", "{ \"snapshot-count\" = \"20001\" }");
    terraform.write_file("main.tf", &other.render())?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1, "{text}");
    assert_contains_all(
        &text,
        &[
            "/etc/etcd/main/pki/peer-ca.crt can't be written: No space left on device",
            "Files that this step has written before: none",
            "df -h /etc/etcd/main/pki",
        ],
    )?;
    ensure!(!text.contains("I/O error"), "{text}");
    ensure!(member_start_times(&lab, &["a1"])?["a1"] == before.0["a1"], "a1 was restarted");
    lab.exec("a1", "umount /etc/etcd")?.ok()?;
    terraform.apply().context("with room")?;
    terraform.write_file("main.tf", &configuration.render())?;
    terraform.apply().context("without the option")?;

    corrupt_b1_database(&lab)?;
    eventually("it ends again and again", || {
        let times = lab.exec("b1", "systemctl show -p NRestarts --value etcd-main")?.stdout;
        Ok(times.trim().parse::<u32>().unwrap_or_default() >= 3)
    })?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
    ensure!(code == 2, "the plan shows nothing to do: {text}");
    assert_occurs_once(&text, "Warning: The member on server b1 is in a crash loop")?;
    assert_contains_all(
        &text,
        &["\"restarting\" -> \"running\"", "the member's data is damaged", "That is safe now", "-replace="],
    )?;
    // The advice, followed exactly.
    let replace = "-replace=etcd_member.this[\"b1\"]";
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve", replace])?;
    ensure!(code == 0, "the advice did not help: {text}");
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &HOSTS).map(drop)?;
    Ok(())
}
