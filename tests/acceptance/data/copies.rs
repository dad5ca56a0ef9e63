//! A member has another member's data, or data older than what it has acknowledged. Every plan shows this, the copy
//! never counts as the other member, and the message's advice repairs it.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, member_list, member_status, run_etcdctl};
use crate::harness::printed_output::{assert_contains_all, flat_output_and_exit_code};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const ETCD_VERSION: &str = TESTED_ETCD_VERSION;
const REPLACE_B1_OPTION: &str = "-replace=etcd_member.this[\"b1\"]";

fn systemctl_etcd(lab: &Lab, host: &str, verb: &str) -> Result<()> {
    lab.exec(host, &format!("systemctl {verb} etcd-main"))?.ok().map(drop)
}

/// Copies the member's data from the host `from` to the host `to`, whose member must be stopped.
fn copy_member_data(lab: &Lab, from: &str, to: &str) -> Result<()> {
    let packed = lab.exec(from, "tar -C /var/lib/etcd-members/main -cz member | base64 -w0")?.ok()?;
    lab.write_file(to, "/root/copied", packed.as_bytes())?;
    let unpack = "cd /var/lib/etcd-members/main && { [ ! -e member ] || mv member /root/own.$$; } && base64 -d /root/copied | tar -xz && chown -R --reference=. member";
    lab.exec(to, unpack)?.ok().map(drop)
}

/// Whether etcd on this host responds to a status request.
fn member_responds(lab: &Lab, host: &str) -> Result<bool> {
    Ok(member_status(lab, host).is_ok())
}

#[test]
fn a_member_with_anothers_data_is_never_taken_for_the_other() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("copied")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;

    // As on a clone of a2's machine, before it is started: it is not started.
    systemctl_etcd(&lab, "b1", "stop")?;
    systemctl_etcd(&lab, "a2", "stop")?;
    copy_member_data(&lab, "a2", "b1")?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
    ensure!(code == 2, "the plan shows nothing to do: {text}");
    assert_contains_all(&text, &["is that of the member on a2, whose data was copied"])?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1, "{text}");
    assert_contains_all(&text, &["Member b1 was not changed", "is a copy of the data of a2", "-replace="])?;
    let runs = lab.exec("b1", "systemctl is-active etcd-main")?.success();
    ensure!(!runs, "two processes have one ID by our doing");
    let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
    ensure!(code == 2, "the plan shows nothing to do: {text}");
    assert_contains_all(
        &text,
        &[
            "Warning: The member on server b1 has damaged or wrong data",
            "That is safe now: without this member, 2 of 2 members are healthy, and 2 are needed",
        ],
    )?;
    // The advice, followed exactly.
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve", REPLACE_B1_OPTION])?;
    ensure!(code == 0, "the advice did not help: {text}");
    terraform.assert_empty_plan()?;

    // It is started by hand, while a2 is down: the copy runs as a2.
    systemctl_etcd(&lab, "b1", "stop")?;
    systemctl_etcd(&lab, "a2", "stop")?;
    copy_member_data(&lab, "a2", "b1")?;
    systemctl_etcd(&lab, "b1", "start")?;
    eventually("b1 answers as a2", || member_responds(&lab, "b1"))?;
    run_etcdctl(&lab, "a1", "put written-through the-copy")?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
    ensure!(code == 2, "the plan shows nothing to do: {text}");
    assert_contains_all(
        &text,
        &["is a copy of the data of a2", "Do not replace this member yet", "1 of 2 members would be healthy"],
    )?;
    // Taken for a2, it would be removed as b1, and one of two would be left.
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve", REPLACE_B1_OPTION])?;
    ensure!(code == 1, "b1 was taken for a2: {text}");
    ensure!(member_list(&lab, "a1")?.len() == 3, "a member was removed: {text}");
    assert_contains_all(&text, &["voting members would be healthy"])?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1, "{text}");
    assert_contains_all(
        &text,
        &["Member a2 was not changed", "The etcd on b1 runs with this member's ID", "Stop the etcd service on b1"],
    )?;

    // That advice, followed exactly.
    systemctl_etcd(&lab, "b1", "stop")?;
    lab.exec("a2", "mv /var/lib/etcd-members/main/member /root/older")?.ok()?;
    copy_member_data(&lab, "b1", "a2")?;
    lab.exec("b1", "rm -r /var/lib/etcd-members/main/member")?.ok()?;
    systemctl_etcd(&lab, "a2", "start")?;
    eventually("a2 answers", || member_responds(&lab, "a2"))?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 0, "the advice did not help: {text}");
    terraform.assert_empty_plan()?;
    let kept = run_etcdctl(&lab, "b1", "get written-through --print-value-only")?;
    ensure!(kept.trim() == "the-copy", "a write was lost: {kept}");
    assert_one_cluster(&lab, &HOSTS).map(drop)
}

/// Without a quorum, a copy that was just started does not respond, or has no leader.
#[test]
fn a_running_copy_is_reported_without_a_quorum() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("copy-alone")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &hosts, ETCD_VERSION)?.render())?;
    terraform.apply()?;

    systemctl_etcd(&lab, "b1", "stop")?;
    systemctl_etcd(&lab, "a1", "stop")?;
    copy_member_data(&lab, "a1", "b1")?;
    for host in hosts {
        systemctl_etcd(&lab, host, "start --no-block")?;
        eventually("etcd listens", || Ok(!lab.exec(host, "ss -Hltn 'sport = 2379'")?.ok()?.is_empty()))?;
    }
    let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
    ensure!(code == 2, "the plan shows nothing to do: {text}");
    let warning = "The member on server b1 has damaged or wrong data";
    assert_contains_all(&text, &[warning, "is a copy of the data of a1", "Recover from quorum loss"])?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1, "{text}");
    assert_contains_all(&text, &["Member b1 was not changed", "is a copy of the data of a1"])
}

#[test]
fn a_member_set_back_to_an_older_image_shows_in_every_plan() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("set-back")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;

    systemctl_etcd(&lab, "b1", "stop")?;
    lab.exec("b1", "cp -a /var/lib/etcd-members/main/member /root/image")?.ok()?;
    systemctl_etcd(&lab, "b1", "start")?;
    eventually("b1 answers", || member_responds(&lab, "b1"))?;
    for value in 0..20 {
        run_etcdctl(&lab, "a1", &format!("put key {value}"))?;
    }
    eventually("b1 has what it has told", || {
        Ok(run_etcdctl(&lab, "b1", "get key --consistency=s --print-value-only")?.trim() == "19")
    })?;
    // Its leader has to know what it had: one that is elected later asks it again.
    let back = "systemctl stop etcd-main; cd /var/lib/etcd-members/main && rm -r member && cp -a /root/image member";
    lab.exec("b1", back)?.ok()?;

    // Whichever part of the loop is met: its first start, its first ends, and many.
    lab.exec("b1", "systemctl start --no-block etcd-main")?.ok()?;
    for times in [0, 1, 2, 4] {
        eventually("it was started again", || {
            let restarts = lab.exec("b1", "systemctl show -p NRestarts --value etcd-main")?.stdout;
            Ok(restarts.trim().parse::<u32>().unwrap_or_default() >= times)
        })?;
        let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
        ensure!(code == 2, "after {times} restarts the plan shows nothing to do: {text}");
    }
    let (text, _) = flat_output_and_exit_code(&terraform, &["plan"])?;
    assert_contains_all(
        &text,
        &["Warning: The member on server b1 is in a crash loop", "rolled back to an older image", "That is safe now"],
    )?;
    // While the guard prepares the next start, systemd shows neither a process nor its time. That moment is made longer
    // here.
    let dir = "/run/systemd/system/etcd-main.service.d";
    let hold = format!("mkdir {dir} && printf '[Service]\\nExecStartPre=+/bin/sleep 80\\n' >{dir}/hold.conf");
    lab.exec("b1", &format!("{hold} && systemctl daemon-reload"))?.ok()?;
    eventually("its start is held", || {
        let holds = "grep -q sleep /proc/$(systemctl show -p ControlPID --value etcd-main)/comm";
        Ok(lab.exec("b1", holds)?.success())
    })?;
    let (text, _) = flat_output_and_exit_code(&terraform, &["plan"])?;
    assert_contains_all(&text, &["Warning: The member on server b1 is in a crash loop"])?;
    lab.exec("b1", &format!("rm -r {dir} && systemctl daemon-reload"))?.ok()?;

    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve", REPLACE_B1_OPTION])?;
    ensure!(code == 0, "the advice did not help: {text}");
    terraform.assert_empty_plan().context("after the replacement")?;
    assert_one_cluster(&lab, &HOSTS).map(drop)
}

#[test]
fn a_member_joins_again_if_its_data_is_unusable() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("outlived")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;

    // The machine comes back from a backup that is older than its member's replacement. etcd ends at once with that
    // data.
    systemctl_etcd(&lab, "b1", "stop")?;
    lab.exec("b1", "cp -a /var/lib/etcd-members/main/member /root/backup")?.ok()?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve", REPLACE_B1_OPTION])?;
    ensure!(code == 0, "{text}");
    systemctl_etcd(&lab, "b1", "stop")?;
    let back = "cd /var/lib/etcd-members/main && rm -r member && cp -a /root/backup member";
    lab.exec("b1", back)?.ok()?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
    ensure!(code == 2, "the plan shows nothing to do: {text}");
    terraform.apply().context("with data from before the replacement")?;
    terraform.assert_empty_plan()?;

    // The state was lost, and b1 has a2's data: there is nothing that Terraform could replace.
    let forgotten = terraform.run(&["state", "rm", "etcd_member.this[\"b1\"]"])?;
    ensure!(forgotten.code == 0, "{}", forgotten.stderr);
    systemctl_etcd(&lab, "b1", "stop")?;
    systemctl_etcd(&lab, "a2", "stop")?;
    copy_member_data(&lab, "a2", "b1")?;
    systemctl_etcd(&lab, "a2", "start")?;
    eventually("a2 answers", || member_responds(&lab, "a2"))?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1, "two processes have one ID by our doing: {text}");
    assert_contains_all(
        &text,
        &["is a copy of the data of a2", "state does not have this member yet", "stop the service etcd-main.service"],
    )?;
    // The advice, followed exactly.
    systemctl_etcd(&lab, "b1", "stop")?;
    lab.exec("b1", "mv /var/lib/etcd-members/main/member /root/of-a2")?.ok()?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 0, "the advice did not help: {text}");
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &HOSTS).map(drop)
}
