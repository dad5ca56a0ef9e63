//! A cluster goes back to a snapshot, and keeps its clients.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};
use serde_json::Value;

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{ctl, on, one_cluster, started};
use crate::harness::terraform::Terraform;
use crate::prefix;
use crate::security::access::{ACCESS, equip, is_on};
use crate::takeover::adoption::{by_id, imports};

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const BILLION: u64 = 1_000_000_000;
const KEY: &str = "resource \"etcd_key\" \"motd\" {\n cluster = etcd_cluster.main\n key = \"motd\"\n value = \"hello\"\n depends_on = [etcd_member.this]\n}\n";

/// `recovery` from `file`, with the consent to give up the cluster that the state has now.
pub(crate) fn rollback(terraform: &Terraform<'_>, file: &str, lost: &[&str]) -> Result<String> {
    let token = terraform.attributes("etcd_cluster.main")?["token"].take();
    let token = token.as_str().context("no token")?;
    let consent =
        format!("Roll back main to the snapshot, and lose all later writes of the cluster with the token {token}");
    Ok(format!(
        "{{ snapshot_file = {file:?}, lost = {lost:?}, accept_data_loss = {consent:?} }}"
    ))
}

/// Saves a snapshot from a1 next to the configuration.
pub(crate) fn save(lab: &Lab, terraform: &Terraform<'_>, file: &str) -> Result<()> {
    ctl(lab, "a1", "snapshot save /root/saved.db")?;
    let text = on(lab, "a1", "base64 -w 0 /root/saved.db")?;
    let bytes = data_encoding::BASE64.decode(text.trim().as_bytes())?;
    Ok(std::fs::write(terraform.work().join(file), bytes)?)
}

fn revision(lab: &Lab, host: &str) -> Result<u64> {
    let answer: Value = serde_json::from_str(&ctl(lab, host, "get none -w json")?)?;
    answer["header"]["revision"].as_u64().context("no revision")
}

/// The command of a client that has only the files from before the rollback.
fn client(lab: &Lab, host: &str) -> Result<String> {
    Ok(format!(
        "/opt/etcd/{CHOSEN}/etcdctl --endpoints=https://{}:2379 --cacert=/etc/plain-client/ca.crt --cert=/etc/plain-client/client.crt \
         --key=/etc/plain-client/client.key",
        lab.private_address(host)?
    ))
}

fn has_the_snapshots_key(lab: &Lab, hosts: &[&str]) -> Result<()> {
    for host in hosts {
        let value = on(
            lab,
            host,
            &format!("{} get --print-value-only written/kept", client(lab, host)?),
        )?;
        ensure!(value.trim() == "one", "{host} has {value:?}");
    }
    Ok(())
}

#[test]
fn a_rollback_keeps_the_clients_on_the_same_servers_and_on_new_ones() -> Result<()> {
    let (new, all) = (["a2", "b2"], ["a1", "a2", "b1", "b2", "c1"]);
    let lab = Builder::standard(&prefix("rollback")).up()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let of = |hosts: &[&str], recovery: &str| -> Result<String> {
        let configuration = Configuration::new(&lab, hosts, CHOSEN)?.member("on_destroy", quoted("delete_data"));
        Ok(configuration.cluster("recovery", recovery).render() + ACCESS + KEY)
    };
    terraform.configure(&of(&HOSTS, "null")?)?;
    terraform.apply()?;
    equip(&lab, &terraform, &all)?;
    ctl(&lab, "a1", "put written/kept one")?;
    save(&lab, &terraform, "main-20260131T235959Z-r4.db")?;
    ctl(&lab, "a1", "del written/kept")?;
    let (old, before) = (one_cluster(&lab, &HOSTS)?, terraform.attributes("etcd_cluster.main")?);
    let old_revision = revision(&lab, "a1")?;

    let first = rollback(&terraform, "main-20260131T235959Z-r4.db", &[])?;
    terraform.write("main.tf", &of(&HOSTS, &first)?)?;
    let applied = terraform.coded("apply", &[])?;
    let applied = applied.warned(
        "rollback-planned",
        &["taken at 2026-01-31T23:59:59Z", "has the revision"],
    )?;
    ensure!(!applied.text().contains("second cluster"), "{applied}");
    has_the_snapshots_key(&lab, &HOSTS)?;
    let second = one_cluster(&lab, &HOSTS)?;
    ensure!(second != old && revision(&lab, "a1")? >= old_revision + BILLION);
    // A watcher resumes after the last revision that it saw.
    let watch = format!(
        "timeout 60 {} watch --prefix written/ --rev={}",
        client(&lab, "b1")?,
        old_revision + 1
    );
    let watched = lab.exec("b1", &watch)?.stderr;
    ensure!(watched.contains("compacted"), "{watched}");
    is_on(&lab, &terraform, "c1", CHOSEN)?;
    let after = terraform.attributes("etcd_cluster.main")?;
    for kept in ["certificate_authorities", "endpoints", "founded_empty_at"] {
        ensure!(after[kept] == before[kept], "{kept} has changed");
    }
    ensure!(after["token"] != before["token"] && after["restored"]["sha256"].is_string());
    for host in HOSTS {
        on(
            &lab,
            host,
            "test -f /var/lib/etcd/main/member.before-*/snap/db && test ! -e /var/lib/etcd-restore",
        )?;
    }

    // The same configuration is inert now, and reads no file.
    std::fs::rename(
        terraform.work().join("main-20260131T235959Z-r4.db"),
        terraform.work().join("moved.db"),
    )?;
    terraform
        .coded("plan", &["-detailed-exitcode"])?
        .warned("rollback-inert", &[])?;

    // No server is left that knows the raised revision.
    let raised = revision(&lab, "a1")? / BILLION * BILLION;
    lab.power_off_together(&HOSTS)?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.write("main.tf", &of(&new, &rollback(&terraform, "moved.db", &HOSTS)?)?)?;
    terraform
        .coded("apply", &[])?
        .warned("recovery-leaves-quorum", &["a1, b1, c1"])?;
    has_the_snapshots_key(&lab, &new)?;
    ensure!(one_cluster(&lab, &new)? != second && revision(&lab, "a2")? >= raised + BILLION);
    is_on(&lab, &terraform, "b2", CHOSEN)?;
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_rollback_never_runs_by_accident_or_into_a_known_failure() -> Result<()> {
    let hosts = HOSTS;
    let lab = Builder::standard(&prefix("rb-refused")).only(&hosts).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &hosts, CHOSEN)?;
    let with = |recovery: &str| terraform.write("main.tf", &base.clone().cluster("recovery", recovery).render());
    terraform.configure(&base.render())?;
    terraform.apply()?;
    save(&lab, &terraform, "good.db")?;
    let good = rollback(&terraform, "good.db", &[])?;
    let since = started(&lab, &hosts)?;
    let refused = |code: &str, named: &[&str]| -> Result<()> {
        terraform.coded("apply", &[])?.refused(code, named)?;
        ensure!(started(&lab, &hosts)? == since, "a member was stopped for {code}");
        Ok(())
    };
    with("{ snapshot_file = \"good.db\", accept_data_loss = \"\" }")?;
    refused("rollback-loss-not-accepted", &["Roll back main to the snapshot"])?;
    with(&good.replace("\"good.db\"", "\"${timestamp()}.db\""))?;
    refused("rollback-unknown", &[])?;
    terraform.write("bad.db", "nonsense")?;
    with(&good.replace("good.db", "bad.db"))?;
    refused("change-snapshot-unusable", &["bad.db"])?;
    with(&good)?;
    on(
        &lab,
        "b1",
        "mount --bind /var/lib/etcd/main/member/wal /var/lib/etcd/main/member/wal",
    )?;
    refused("recovery-disk-in-data", &["/var/lib/etcd/main/member/wal"])?;
    on(&lab, "b1", "umount -l /var/lib/etcd/main/member/wal")?;
    let tool = format!("/opt/etcd/{CHOSEN}/etcdutl");
    on(&lab, "a1", &format!("mount --bind /dev/null {tool}"))?;
    refused("recovery-snapshot-not-restored", &["etcdutl", "No member was stopped"])?;
    on(&lab, "a1", &format!("umount {tool}"))?;
    terraform.coded("apply", &[])?.warned("cluster-rolled-back", &[])?;

    // The state is lost, and the configuration still has the rollback.
    ctl(&lab, "a1", "put later 1")?;
    let cluster = one_cluster(&lab, &hosts)?;
    terraform.forget()?;
    terraform.write("imports.tf", &imports(&lab, "etcd_member.this", by_id)?)?;
    terraform.coded("apply", &[])?.warned("rollback-inert", &[])?;
    ensure!(one_cluster(&lab, &hosts)? == cluster && !ctl(&lab, "b1", "get later")?.is_empty());
    terraform.nothing_to_do()
}

/// Kills the provider as soon as `moment` holds on `host`.
fn kill_when(lab: &Lab, terraform: &Terraform<'_>, host: &str, moment: &str) -> Result<()> {
    let mut running = terraform.start(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
    let wait = format!("timeout 120 sh -c 'until {moment}; do sleep 0.01; done'");
    let reached = on(lab, host, &wait);
    running.kill_provider().ok();
    let output = running.wait()?;
    reached.with_context(|| output.stdout + &output.stderr).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_rollback_that_is_killed_at_each_step_converges() -> Result<()> {
    let lab = Builder::standard(&prefix("rb-killed")).up()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let of = |hosts: &[&str], recovery: &str| -> Result<String> {
        Ok(Configuration::new(&lab, hosts, CHOSEN)?
            .cluster("recovery", recovery)
            .render())
    };
    terraform.configure(&of(&HOSTS, "null")?)?;
    terraform.apply()?;
    ctl(&lab, "a1", "put kept one")?;
    save(&lab, &terraform, "one.db")?;
    ctl(&lab, "a1", "put kept two")?;
    save(&lab, &terraform, "two.db")?;
    let is_whole = |terraform: &Terraform<'_>, hosts: &[&str], least: u64| -> Result<()> {
        terraform.apply()?;
        ensure!(revision(&lab, hosts[0])? >= least);
        one_cluster(&lab, hosts)?;
        ensure!(ctl(&lab, hosts[1], "get --print-value-only kept")?.trim() == "one");
        terraform.nothing_to_do()
    };
    let (old, recovery) = (revision(&lab, "a1")?, rollback(&terraform, "one.db", &[])?);
    terraform.write("main.tf", &of(&HOSTS, &recovery)?)?;
    for moment in [
        "test -e /var/lib/etcd-restore/main",
        "test -e /var/lib/etcd/main/restoring/member/restored",
        "test -e /etc/etcd/main/rollback",
        "test -e /var/lib/etcd/main/member/restored",
    ] {
        kill_when(&lab, &terraform, "a1", moment)?;
    }
    terraform.write("main.tf", &of(&HOSTS, &recovery.replace("one.db", "two.db"))?)?;
    terraform
        .coded("apply", &[])?
        .refused("recovery-other-snapshot", &["SHA-256"])?;
    terraform.write("main.tf", &of(&HOSTS, &recovery)?)?;
    kill_when(&lab, &terraform, "b1", "test -e /etc/etcd/main/joining.yaml")?;
    is_whole(&terraform, &HOSTS, old + BILLION)?;

    let new = ["a2", "b2"];
    lab.power_off_together(&HOSTS)?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.write("main.tf", &of(&new, &rollback(&terraform, "one.db", &HOSTS)?)?)?;
    for moment in [
        "test -e /etc/etcd/main/rollback",
        "test -e /etc/etcd/main/founding-permit",
        "test -e /var/lib/etcd/main/member",
    ] {
        kill_when(&lab, &terraform, "a2", moment)?;
    }
    is_whole(&terraform, &new, 2 * BILLION)
}
