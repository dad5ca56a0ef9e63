//! A cluster goes back to a snapshot, and keeps its clients.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};
use serde_json::Value;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, member_start_times, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::security::access::{ACCESS_CONTROL_HCL, assert_access_control_works, install_writer_certificate};
use crate::takeover::adoption::{import_blocks, import_by_id};

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const BILLION: u64 = 1_000_000_000;
const KEY_HCL: &str = "resource \"etcd_key\" \"motd\" {\n cluster = etcd_cluster.main\n key = \"motd\"\n value = \"hello\"\n depends_on = [etcd_member.this]\n}\n";

/// The HCL value of `recovery` for a rollback to the snapshot `file`, with the consent to give up the data of the
/// cluster in the state.
pub(crate) fn rollback_hcl(terraform: &Terraform<'_>, file: &str, lost: &[&str]) -> Result<String> {
    let token = terraform.attributes("etcd_cluster.main")?["token"].take();
    let token = token.as_str().context("no token")?;
    let consent =
        format!("Roll back main to the snapshot, and lose all later writes of the cluster with the token {token}");
    Ok(format!("{{ snapshot_file = {file:?}, lost = {lost:?}, accept_data_loss = {consent:?} }}"))
}

/// Saves a snapshot from a1 next to the configuration.
pub(crate) fn save_snapshot(lab: &Lab, terraform: &Terraform<'_>, file: &str) -> Result<()> {
    run_etcdctl(lab, "a1", "snapshot save /root/saved.db")?;
    let text = run_on(lab, "a1", "base64 -w 0 /root/saved.db")?;
    let bytes = data_encoding::BASE64.decode(text.trim().as_bytes())?;
    Ok(std::fs::write(terraform.work_dir().join(file), bytes)?)
}

fn revision(lab: &Lab, host: &str) -> Result<u64> {
    let response: Value = serde_json::from_str(&run_etcdctl(lab, host, "get none -w json")?)?;
    response["header"]["revision"].as_u64().context("no revision")
}

/// The command of a client that has only the files from before the rollback.
fn old_client_command(lab: &Lab, host: &str) -> Result<String> {
    Ok(format!(
        "/opt/etcd/{TESTED_ETCD_VERSION}/etcdctl --endpoints=https://{}:2379 --cacert=/etc/plain-client/ca.crt --cert=/etc/plain-client/client.crt \
         --key=/etc/plain-client/client.key",
        lab.private_address(host)?
    ))
}

fn assert_has_snapshot_key(lab: &Lab, hosts: &[&str]) -> Result<()> {
    for host in hosts {
        let value =
            run_on(lab, host, &format!("{} get --print-value-only written/kept", old_client_command(lab, host)?))?;
        ensure!(value.trim() == "one", "{host} has {value:?}");
    }
    Ok(())
}

#[test]
fn a_rollback_keeps_the_clients_on_the_same_servers_and_on_new_ones() -> Result<()> {
    let (new, all) = (["a2", "b2"], ["a1", "a2", "b1", "b2", "c1"]);
    let lab = LabSpec::standard(&lab_prefix("rollback")).start()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let of = |hosts: &[&str], recovery: &str| -> Result<String> {
        let configuration =
            Configuration::new(&lab, hosts, TESTED_ETCD_VERSION)?.with_member("on_destroy", hcl_string("delete_data"));
        Ok(configuration.with_cluster("recovery", recovery).render() + ACCESS_CONTROL_HCL + KEY_HCL)
    };
    terraform.write_config_and_init(&of(&HOSTS, "null")?)?;
    terraform.apply()?;
    install_writer_certificate(&lab, &terraform, &all)?;
    run_etcdctl(&lab, "a1", "put written/kept one")?;
    save_snapshot(&lab, &terraform, "main-20260131T235959Z-r4.db")?;
    run_etcdctl(&lab, "a1", "del written/kept")?;
    let (old, before) = (assert_one_cluster(&lab, &HOSTS)?, terraform.attributes("etcd_cluster.main")?);
    let old_revision = revision(&lab, "a1")?;

    let first = rollback_hcl(&terraform, "main-20260131T235959Z-r4.db", &[])?;
    terraform.write_file("main.tf", &of(&HOSTS, &first)?)?;
    let applied = terraform.run_with_codes("apply", &[])?;
    let applied = applied.expect_warning("rollback-planned", &["taken at 2026-01-31T23:59:59Z", "has the revision"])?;
    ensure!(!applied.flat_text().contains("second cluster"), "{applied}");
    assert_has_snapshot_key(&lab, &HOSTS)?;
    let second = assert_one_cluster(&lab, &HOSTS)?;
    ensure!(second != old && revision(&lab, "a1")? >= old_revision + BILLION);
    // A watcher resumes after the last revision that it saw.
    let watch =
        format!("timeout 60 {} watch --prefix written/ --rev={}", old_client_command(&lab, "b1")?, old_revision + 1);
    let watched = lab.exec("b1", &watch)?.stderr;
    ensure!(watched.contains("compacted"), "{watched}");
    assert_access_control_works(&lab, &terraform, "c1", TESTED_ETCD_VERSION)?;
    let after = terraform.attributes("etcd_cluster.main")?;
    for kept in ["certificate_authorities", "endpoints", "founded_empty_at", "snapshot_series"] {
        ensure!(after[kept] == before[kept], "{kept} has changed");
    }
    ensure!(after["token"] != before["token"] && after["restored"]["sha256"].is_string());
    for host in HOSTS {
        run_on(
            &lab,
            host,
            "test -f /var/lib/etcd-members/main/member.before-*/snap/db && test ! -e /var/lib/etcd-restore",
        )?;
    }

    // The same configuration is inert now, and reads no file.
    std::fs::rename(terraform.work_dir().join("main-20260131T235959Z-r4.db"), terraform.work_dir().join("moved.db"))?;
    terraform.run_with_codes("plan", &["-detailed-exitcode"])?.expect_warning("rollback-inert", &[])?;

    // No server is left that knows the raised revision.
    let raised = revision(&lab, "a1")? / BILLION * BILLION;
    lab.power_off_together(&HOSTS)?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.write_file("main.tf", &of(&new, &rollback_hcl(&terraform, "moved.db", &HOSTS)?)?)?;
    terraform.run_with_codes("apply", &[])?.expect_warning("recovery-leaves-quorum", &["a1, b1, c1"])?;
    assert_has_snapshot_key(&lab, &new)?;
    ensure!(assert_one_cluster(&lab, &new)? != second && revision(&lab, "a2")? >= raised + BILLION);
    assert_access_control_works(&lab, &terraform, "b2", TESTED_ETCD_VERSION)?;
    terraform.assert_empty_plan()
}

#[test]
fn a_rollback_never_runs_by_accident_or_into_a_known_failure() -> Result<()> {
    let hosts = HOSTS;
    let lab = LabSpec::standard(&lab_prefix("rb-refused")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?;
    let with =
        |recovery: &str| terraform.write_file("main.tf", &base.clone().with_cluster("recovery", recovery).render());
    terraform.write_config_and_init(&base.render())?;
    terraform.apply()?;
    save_snapshot(&lab, &terraform, "good.db")?;
    let good = rollback_hcl(&terraform, "good.db", &[])?;
    let since = member_start_times(&lab, &hosts)?;
    let refused = |code: &str, named: &[&str]| -> Result<()> {
        terraform.run_with_codes("apply", &[])?.expect_refusal(code, named)?;
        ensure!(member_start_times(&lab, &hosts)? == since, "a member was stopped for {code}");
        Ok(())
    };
    with("{ snapshot_file = \"good.db\", accept_data_loss = \"\" }")?;
    refused("rollback-loss-not-accepted", &["Roll back main to the snapshot"])?;
    with(&good.replace("\"good.db\"", "\"${timestamp()}.db\""))?;
    refused("rollback-unknown", &[])?;
    terraform.write_file("bad.db", "nonsense")?;
    with(&good.replace("good.db", "bad.db"))?;
    refused("change-snapshot-unusable", &["bad.db"])?;
    with(&good)?;
    run_on(&lab, "b1", "mount --bind /var/lib/etcd-members/main/member/wal /var/lib/etcd-members/main/member/wal")?;
    refused("recovery-disk-in-data", &["/var/lib/etcd-members/main/member/wal"])?;
    run_on(&lab, "b1", "umount -l /var/lib/etcd-members/main/member/wal")?;
    let tool = format!("/opt/etcd/{TESTED_ETCD_VERSION}/etcdutl");
    run_on(&lab, "a1", &format!("mount --bind /dev/null {tool}"))?;
    refused("recovery-snapshot-not-restored", &["etcdutl", "No member was stopped"])?;
    run_on(&lab, "a1", &format!("umount {tool}"))?;
    terraform.run_with_codes("apply", &[])?.expect_warning("cluster-rolled-back", &[])?;

    // The state is lost, and the configuration still has the rollback.
    run_etcdctl(&lab, "a1", "put later 1")?;
    let cluster = assert_one_cluster(&lab, &hosts)?;
    terraform.delete_state()?;
    terraform.write_file("imports.tf", &import_blocks(&lab, "etcd_member.this", import_by_id)?)?;
    terraform.run_with_codes("apply", &[])?.expect_warning("rollback-inert", &[])?;
    ensure!(assert_one_cluster(&lab, &hosts)? == cluster && !run_etcdctl(&lab, "b1", "get later")?.is_empty());
    terraform.assert_empty_plan()
}

/// Starts an apply, and kills the provider as soon as the shell condition `moment` is true on `host`.
fn kill_provider_when(lab: &Lab, terraform: &Terraform<'_>, host: &str, moment: &str) -> Result<()> {
    let mut running = terraform.start_in_background(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
    let wait = format!("timeout 120 sh -c 'until {moment}; do sleep 0.01; done'");
    let reached = run_on(lab, host, &wait);
    running.kill_provider().ok();
    let output = running.wait()?;
    reached.with_context(|| output.stdout + &output.stderr).map(drop)
}

#[test]
fn a_rollback_that_is_killed_at_each_step_converges() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("rb-killed")).start()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let of = |hosts: &[&str], recovery: &str| -> Result<String> {
        Ok(Configuration::new(&lab, hosts, TESTED_ETCD_VERSION)?.with_cluster("recovery", recovery).render())
    };
    terraform.write_config_and_init(&of(&HOSTS, "null")?)?;
    terraform.apply()?;
    run_etcdctl(&lab, "a1", "put kept one")?;
    save_snapshot(&lab, &terraform, "one.db")?;
    run_etcdctl(&lab, "a1", "put kept two")?;
    save_snapshot(&lab, &terraform, "two.db")?;
    let is_whole = |terraform: &Terraform<'_>, hosts: &[&str], least: u64| -> Result<()> {
        terraform.apply()?;
        ensure!(revision(&lab, hosts[0])? >= least);
        assert_one_cluster(&lab, hosts)?;
        ensure!(run_etcdctl(&lab, hosts[1], "get --print-value-only kept")?.trim() == "one");
        for host in hosts {
            let names_old_cluster = "grep -v -e ----- /etc/etcd/main/pki/peer.crt | base64 -d | grep -Fq replaces.";
            run_on(&lab, host, names_old_cluster).with_context(|| format!("{host} would stop no old member"))?;
        }
        terraform.assert_empty_plan()
    };
    let (old, recovery) = (revision(&lab, "a1")?, rollback_hcl(&terraform, "one.db", &[])?);
    terraform.write_file("main.tf", &of(&HOSTS, &recovery)?)?;
    for moment in [
        "test -e /var/lib/etcd-restore/main",
        "test -e /var/lib/etcd-members/main/restoring/member/restored",
        "test -e /etc/etcd/main/rollback",
        "test -e /var/lib/etcd-members/main/member/restored",
    ] {
        kill_provider_when(&lab, &terraform, "a1", moment)?;
    }
    terraform.write_file("main.tf", &of(&HOSTS, &recovery.replace("one.db", "two.db"))?)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-other-snapshot", &["SHA-256"])?;
    terraform.write_file("main.tf", &of(&HOSTS, &recovery)?)?;
    kill_provider_when(&lab, &terraform, "b1", "test -e /etc/etcd/main/joining.yaml")?;
    is_whole(&terraform, &HOSTS, old + BILLION)?;

    let new = ["a2", "b2"];
    lab.power_off_together(&HOSTS)?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.write_file("main.tf", &of(&new, &rollback_hcl(&terraform, "one.db", &HOSTS)?)?)?;
    for moment in [
        "test -e /etc/etcd/main/rollback",
        "test -e /etc/etcd/main/founding-permit",
        "test -e /var/lib/etcd-members/main/member",
    ] {
        kill_provider_when(&lab, &terraform, "a2", moment)?;
    }
    is_whole(&terraform, &new, 2 * BILLION)
}

#[test]
fn the_data_that_an_earlier_attempt_staged_leaves_room_for_the_next() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("rb-staged")).only_hosts(&["a1"]).start()?;
    run_on(
        &lab,
        "a1",
        "cp -a /var/lib /srv/lib; mount -t tmpfs -o size=700m,mode=755 lib /var/lib; cp -a /srv/lib/. /var/lib",
    )?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    terraform.converge(&base.render())?;
    save_snapshot(&lab, &terraform, "good.db")?;
    let stage =
        "cd /var/lib/etcd-members/main; mkdir restoring; cat /dev/zero >restoring/db; chown -R etcd-main restoring";
    run_on(&lab, "a1", &format!("set +e; {stage}"))?;
    terraform.converge(&base.with_cluster("recovery", rollback_hcl(&terraform, "good.db", &[])?).render()).map(drop)
}

#[test]
fn a_rollback_needs_neither_the_unit_nor_the_user_of_a_member() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("rb-no-unit")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?;
    terraform.converge(&base.render())?;
    save_snapshot(&lab, &terraform, "good.db")?;
    run_on(
        &lab,
        "a1",
        "systemctl disable --now etcd-main; rm /etc/systemd/system/etcd-main.service; systemctl daemon-reload",
    )?;
    run_on(&lab, "b1", "systemctl stop etcd-main; userdel etcd-main")?;
    terraform.converge(&base.with_cluster("recovery", rollback_hcl(&terraform, "good.db", &[])?).render())?;
    hosts
        .iter()
        .try_for_each(|host| run_on(&lab, host, "test -f /var/lib/etcd-members/main/member.before-*/snap/db").map(drop))
}
