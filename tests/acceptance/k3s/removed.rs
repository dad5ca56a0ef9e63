//! A member is removed outside Terraform: by `etcdctl member remove`, or by `kubectl delete node`, which does the same.

use super::*;
use crate::harness::extent::TestExtent;
use crate::harness::printed_output::{assert_contains_all, flat_output_and_exit_code};

const ETCD_DATA_DIR: &str = "/var/lib/rancher/k3s/server/db/etcd";

/// Copies etcd's data from the host `from` to the host `to`, whose k3s must be stopped.
fn copy_etcd_data(lab: &Lab, from: &str, to: &str) -> Result<()> {
    let packed = lab.exec(from, &format!("tar -C {ETCD_DATA_DIR} -cz member | base64 -w0"))?;
    lab.write_file(to, "/root/copied", packed.ok()?.as_bytes())?;
    let unpack = format!("cd {ETCD_DATA_DIR} && rm -rf member && base64 -d /root/copied | tar -xz");
    lab.exec(to, &unpack)?.ok().map(drop)
}

/// Removes the member of `host` through the member on `through`. Retries, since etcd allows that only after the others
/// have been connected for five seconds.
pub(super) fn remove_member(lab: &Lab, host: &str, through: &str) -> Result<()> {
    eventually("it is taken out", || {
        let listed = k3s_etcdctl(lab, through, "member list")?;
        let Some(line) = listed.lines().find(|line| line.contains(&format!(" {host}-"))) else {
            return Ok(true);
        };
        let id = line.split_once(',').context("no ID")?.0;
        Ok(k3s_etcdctl(lab, through, &format!("member remove {id}")).is_ok())
    })
}

/// The distinct cluster IDs that the members on these hosts report. Members that don't respond are skipped.
fn cluster_ids(lab: &Lab, hosts: &[&str]) -> Result<BTreeSet<String>> {
    let id = |host: &&str| {
        let output = k3s_etcdctl(lab, host, "endpoint status -w json").ok()?;
        let output: Value = serde_json::from_str(&output).ok()?;
        Some(output[0]["Status"]["header"]["cluster_id"].to_string())
    };
    let all: BTreeSet<String> = hosts.iter().filter_map(id).collect();
    ensure!(!all.is_empty(), "none answers");
    Ok(all)
}

#[test]
fn a_server_with_the_data_of_another_one_is_never_taken_for_it() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
    let lab = k3s_lab("k3s-copied", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&K3sConfiguration::new(&lab, &HOSTS)?.render())?;
    terraform.apply()?;
    // As on a clone of a2's machine, while a2 is down.
    for host in ["a2", "b1"] {
        lab.exec(host, "systemctl stop k3s")?.ok()?;
    }
    copy_etcd_data(&lab, "a2", "b1")?;
    // It is not started: two processes would have one ID.
    let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
    ensure!(code == 2, "the plan shows nothing to do: {text}");
    lab.exec("a2", "systemctl start k3s")?.ok()?;
    eventually("a2 answers", || Ok(k3s_etcdctl(&lab, "a2", "get x").is_ok()))?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1, "{text}");
    assert_contains_all(&text, &["is a copy of the data of a2", "That is safe now"])?;
    let runs = lab.exec("b1", "systemctl is-active k3s")?.success();
    ensure!(!runs, "two processes have one ID by our doing");
    // The advice, followed exactly.
    let replace = ["apply", "-auto-approve", "-replace=etcd_k3s_server.this[\"b1\"]"];
    let (text, code) = flat_output_and_exit_code(&terraform, &replace)?;
    ensure!(code == 0, "the advice did not help: {text}");
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &HOSTS)?;

    // It is started by hand, while a2 is down: the copy runs as a2.
    for host in ["a2", "b1"] {
        lab.exec(host, "systemctl stop k3s")?.ok()?;
    }
    copy_etcd_data(&lab, "a2", "b1")?;
    lab.exec("b1", "systemctl start --no-block k3s")?.ok()?;
    eventually("the plan shows it", || {
        let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
        Ok(code == 2 && text.contains("\"copied\" -> \"running\"") && text.contains("is a copy of the data of a2"))
    })?;
    k3s_etcdctl(&lab, "a1", "put written-through the-copy")?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1, "{text}");
    assert_contains_all(&text, &["The etcd on b1 runs with this member's ID", "Stop the etcd service on b1"])?;

    // That advice, followed exactly.
    lab.exec("b1", "systemctl stop k3s")?.ok()?;
    lab.exec("a2", &format!("mv {ETCD_DATA_DIR}/member /root/older"))?.ok()?;
    copy_etcd_data(&lab, "b1", "a2")?;
    lab.exec("b1", &format!("rm -r {ETCD_DATA_DIR}/member"))?.ok()?;
    lab.exec("a2", "systemctl start --no-block k3s")?.ok()?;
    eventually("a2 answers", || Ok(k3s_etcdctl(&lab, "a2", "get x").is_ok()))?;
    terraform.apply().context("the advice did not help")?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &HOSTS)?;
    let kept = k3s_etcdctl(&lab, "b1", "get written-through --print-value-only")?;
    ensure!(kept.trim() == "the-copy", "a write was lost: {kept}");
    Ok(())
}

#[test]
fn a_member_that_was_taken_out_joins_again_and_bootstraps_nothing() -> Result<()> {
    check_removed_member_rejoins("k3s-removed", TestExtent::Core)
}

#[test]
fn members_that_were_removed_while_stopped_join_again() -> Result<()> {
    check_removed_member_rejoins("k3s-removed-whole", TestExtent::Full)
}

fn check_removed_member_rejoins(name: &str, extent: TestExtent) -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
    let lab = k3s_lab(name, &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.write_config_and_init(&K3sConfiguration::new(&lab, &HOSTS)?.render())?;
    terraform.apply()?;
    assert_one_cluster(&lab, &HOSTS)?;
    let cluster = cluster_ids(&lab, &HOSTS)?;
    k3s_etcdctl(&lab, "a1", "put /kept yes")?;
    let writer = Writer::start(&lab, &HOSTS)?;
    let mut steps = StepTimer::start();

    // While it runs. Its service ends and is started again; it bootstraps nothing, and does not loop.
    remove_member(&lab, "a1", "b1")?;
    eventually("its service is given up", || {
        let status = lab.exec("a1", "systemctl show -p ExecMainStatus --value k3s")?;
        ensure!(cluster_ids(&lab, &HOSTS)? == cluster, "there is a second cluster");
        Ok(status.stdout.trim() == "78")
    })?;
    let output = lab.exec("a1", "journalctl -u k3s -o cat | grep 'removed from its cluster'")?;
    ensure!(output.success(), "the guard does not say why");
    // As a boot does; the lab takes no boot with failed units for one.
    lab.exec("a1", "systemctl reset-failed k3s; systemctl start k3s || true")?.ok()?;
    eventually("it is not started again either", || {
        let status = lab.exec("a1", "systemctl show -p ExecMainStatus --value k3s")?;
        Ok(status.stdout.trim() == "78")
    })?;
    ensure!(cluster_ids(&lab, &HOSTS)? == cluster, "there is a second cluster");
    let plan = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(plan.contains("\"removed\" -> \"running\""), "{plan}");
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &HOSTS)?;
    ensure!(cluster_ids(&lab, &HOSTS)? == cluster);
    let aside = "ls -d /var/lib/rancher/k3s/server/db.removed-*/etcd/member/wal";
    ensure!(lab.exec("a1", aside)?.success(), "its data was not kept aside");
    steps.log_step("removed while it ran");

    if extent == TestExtent::Full {
        // While it was stopped: it holds data, and nothing there says that it was removed.
        lab.exec("a2", "systemctl stop k3s")?.ok()?;
        remove_member(&lab, "a2", "a1")?;
        terraform.apply()?;
        terraform.assert_empty_plan()?;
        assert_one_cluster(&lab, &HOSTS)?;
        steps.log_step("removed while it was stopped");

        // It runs, or is about to run again, when the configuration is applied, which changes something besides.
        lab.exec("b1", "systemctl stop k3s")?.ok()?;
        remove_member(&lab, "b1", "a1")?;
        lab.exec("b1", "systemctl start --no-block k3s")?.ok()?;
        let changed = K3sConfiguration::new(&lab, &HOSTS)?.with_server("config", servers::k3s_config_hcl("", "", ""));
        terraform.write_file("main.tf", &changed.render())?;
        // b1 can't join with other shared options, and the two that are left can't restart without a quorum loss.
        let before = k3s_processes(&lab, &HOSTS[..2])?;
        let order = ["First revert that change and apply", "so that this server joins"];
        terraform.run_with_codes("apply", &[])?.expect_refusal("member-restart-before-join", &order)?;
        ensure!(k3s_processes(&lab, &HOSTS[..2])? == before, "a voter was restarted");
        terraform.converge(&K3sConfiguration::new(&lab, &HOSTS)?.render())?;
        terraform.write_file("main.tf", &changed.render())?;
        terraform.apply()?;
        terraform.assert_empty_plan()?;
        assert_one_cluster(&lab, &HOSTS)?;
        ensure!(cluster_ids(&lab, &HOSTS)? == cluster);
        steps.log_step("removed, and applied at once");
    }
    let written = writer.stop()?;
    eprintln!("{written}");
    written.assert_nothing_lost()?;
    let kept = k3s_etcdctl(&lab, "a1", "get /kept --print-value-only")?;
    ensure!(kept.trim() == "yes", "a write was lost: {kept}");
    if extent == TestExtent::Full {
        terraform.destroy()?;
    }
    Ok(())
}
