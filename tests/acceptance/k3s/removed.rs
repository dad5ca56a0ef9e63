//! A member is taken out by other means than ours: by `etcdctl member remove`, or by `kubectl delete node`, which does the same.

use super::*;
use crate::harness::extent::Extent;
use crate::harness::printed::{flat_output_and_exit_code, has};

const ETCD_DATA: &str = "/var/lib/rancher/k3s/server/db/etcd";

/// The data of one server's etcd comes to another's, whose k3s does not run.
fn copy(lab: &Lab, from: &str, to: &str) -> Result<()> {
    let packed = lab.exec(from, &format!("tar -C {ETCD_DATA} -cz member | base64 -w0"))?;
    lab.write_file(to, "/root/copied", packed.ok()?.as_bytes())?;
    let unpack = format!("cd {ETCD_DATA} && rm -rf member && base64 -d /root/copied | tar -xz");
    lab.exec(to, &unpack)?.ok().map(drop)
}

/// Takes the host's member out through another one. etcd does so once the others have been connected for five seconds.
fn remove(lab: &Lab, host: &str, through: &str) -> Result<()> {
    eventually("it is taken out", || {
        let listed = ctl(lab, through, "member list")?;
        let Some(line) = listed.lines().find(|line| line.contains(&format!(" {host}-"))) else {
            return Ok(true);
        };
        let id = line.split_once(',').context("no ID")?.0;
        Ok(ctl(lab, through, &format!("member remove {id}")).is_ok())
    })
}

/// The cluster's ID, as the etcd of each of these hosts that answers has it.
fn clusters(lab: &Lab, hosts: &[&str]) -> Result<BTreeSet<String>> {
    let id = |host: &&str| {
        let said = ctl(lab, host, "endpoint status -w json").ok()?;
        let said: Value = serde_json::from_str(&said).ok()?;
        Some(said[0]["Status"]["header"]["cluster_id"].to_string())
    };
    let all: BTreeSet<String> = hosts.iter().filter_map(id).collect();
    ensure!(!all.is_empty(), "none answers");
    Ok(all)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_server_with_the_data_of_another_one_is_never_taken_for_it() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
    let lab = lab("k3s-copied", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&K3s::new(&lab, &HOSTS)?.render())?;
    terraform.apply()?;
    // As on a clone of a2's machine, while a2 is down.
    for host in ["a2", "b1"] {
        lab.exec(host, "systemctl stop k3s")?.ok()?;
    }
    copy(&lab, "a2", "b1")?;
    // It is not started: two processes would have one ID.
    let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
    ensure!(code == 2, "the plan shows nothing to do: {text}");
    lab.exec("a2", "systemctl start k3s")?.ok()?;
    eventually("a2 answers", || Ok(ctl(&lab, "a2", "get x").is_ok()))?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1, "{text}");
    has(&text, &["is a copy of the data of a2", "That is safe now"])?;
    let runs = lab.exec("b1", "systemctl is-active k3s")?.success();
    ensure!(!runs, "two processes have one ID by our doing");
    // The advice, word by word.
    let replace = ["apply", "-auto-approve", "-replace=etcd_k3s_server.this[\"b1\"]"];
    let (text, code) = flat_output_and_exit_code(&terraform, &replace)?;
    ensure!(code == 0, "the advice did not help: {text}");
    terraform.nothing_to_do()?;
    one_cluster(&lab, &HOSTS)?;

    // It is started by hand, while a2 is down: the copy runs as a2.
    for host in ["a2", "b1"] {
        lab.exec(host, "systemctl stop k3s")?.ok()?;
    }
    copy(&lab, "a2", "b1")?;
    lab.exec("b1", "systemctl start --no-block k3s")?.ok()?;
    eventually("the plan shows it", || {
        let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
        Ok(code == 2 && text.contains("\"copied\" -> \"running\"") && text.contains("is a copy of the data of a2"))
    })?;
    ctl(&lab, "a1", "put written-through the-copy")?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1, "{text}");
    has(
        &text,
        &[
            "The etcd on b1 runs with this member's ID",
            "Stop the etcd service on b1",
        ],
    )?;

    // That advice, word by word.
    lab.exec("b1", "systemctl stop k3s")?.ok()?;
    lab.exec("a2", &format!("mv {ETCD_DATA}/member /root/older"))?.ok()?;
    copy(&lab, "b1", "a2")?;
    lab.exec("b1", &format!("rm -r {ETCD_DATA}/member"))?.ok()?;
    lab.exec("a2", "systemctl start --no-block k3s")?.ok()?;
    eventually("a2 answers", || Ok(ctl(&lab, "a2", "get x").is_ok()))?;
    terraform.apply().context("the advice did not help")?;
    terraform.nothing_to_do()?;
    one_cluster(&lab, &HOSTS)?;
    let kept = ctl(&lab, "b1", "get written-through --print-value-only")?;
    ensure!(kept.trim() == "the-copy", "a write was lost: {kept}");
    Ok(())
}

#[test]
fn a_member_that_was_taken_out_joins_again_and_bootstraps_nothing() -> Result<()> {
    taken_out("k3s-removed", Extent::Core)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn members_that_were_taken_out_while_stopped_join_again() -> Result<()> {
    taken_out("k3s-removed-whole", Extent::Full)
}

fn taken_out(name: &str, extent: Extent) -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
    let lab = lab(name, &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.configure(&K3s::new(&lab, &HOSTS)?.render())?;
    terraform.apply()?;
    one_cluster(&lab, &HOSTS)?;
    let cluster = clusters(&lab, &HOSTS)?;
    ctl(&lab, "a1", "put /kept yes")?;
    let writer = Writer::start(&lab, &HOSTS)?;
    let mut steps = Steps::start();

    // While it runs. Its service ends and is started again; it founds nothing, and does not loop.
    remove(&lab, "a1", "b1")?;
    eventually("its service is given up", || {
        let status = lab.exec("a1", "systemctl show -p ExecMainStatus --value k3s")?;
        ensure!(clusters(&lab, &HOSTS)? == cluster, "there is a second cluster");
        Ok(status.stdout.trim() == "78")
    })?;
    let said = lab.exec("a1", "journalctl -u k3s -o cat | grep 'removed from its cluster'")?;
    ensure!(said.success(), "the guard does not say why");
    // As a boot does; the lab takes no boot with failed units for one.
    lab.exec("a1", "systemctl reset-failed k3s; systemctl start k3s || true")?
        .ok()?;
    eventually("it is not started again either", || {
        let status = lab.exec("a1", "systemctl show -p ExecMainStatus --value k3s")?;
        Ok(status.stdout.trim() == "78")
    })?;
    ensure!(clusters(&lab, &HOSTS)? == cluster, "there is a second cluster");
    let plan = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(plan.contains("\"removed\" -> \"running\""), "{plan}");
    terraform.apply()?;
    terraform.nothing_to_do()?;
    one_cluster(&lab, &HOSTS)?;
    ensure!(clusters(&lab, &HOSTS)? == cluster);
    let aside = "ls -d /var/lib/rancher/k3s/server/db.removed-*/etcd/member/wal";
    ensure!(lab.exec("a1", aside)?.success(), "its data was not kept aside");
    steps.done("removed while it ran");

    if extent == Extent::Full {
        // While it was stopped: it holds data, and nothing there says that it was removed.
        lab.exec("a2", "systemctl stop k3s")?.ok()?;
        remove(&lab, "a2", "a1")?;
        terraform.apply()?;
        terraform.nothing_to_do()?;
        one_cluster(&lab, &HOSTS)?;
        steps.done("removed while it was stopped");

        // It runs, or is about to run again, when the configuration is applied, which changes something besides.
        lab.exec("b1", "systemctl stop k3s")?.ok()?;
        remove(&lab, "b1", "a1")?;
        lab.exec("b1", "systemctl start --no-block k3s")?.ok()?;
        let changed = K3s::new(&lab, &HOSTS)?.server("config", servers::options("", "", ""));
        terraform.write("main.tf", &changed.render())?;
        // b1 can't join with other shared options, and the two that are left can't restart without a quorum loss.
        let before = processes(&lab, &HOSTS[..2])?;
        let order = ["First revert that change and apply", "so that this server joins"];
        terraform
            .coded("apply", &[])?
            .refused("member-restart-before-join", &order)?;
        ensure!(processes(&lab, &HOSTS[..2])? == before, "a voter was restarted");
        terraform.converge(&K3s::new(&lab, &HOSTS)?.render())?;
        terraform.write("main.tf", &changed.render())?;
        terraform.apply()?;
        terraform.nothing_to_do()?;
        one_cluster(&lab, &HOSTS)?;
        ensure!(clusters(&lab, &HOSTS)? == cluster);
        steps.done("removed, and applied at once");
    }
    let written = writer.stop()?;
    eprintln!("{written}");
    written.nothing_lost()?;
    let kept = ctl(&lab, "a1", "get /kept --print-value-only")?;
    ensure!(kept.trim() == "yes", "a write was lost: {kept}");
    if extent == Extent::Full {
        terraform.destroy()?;
    }
    Ok(())
}
