//! The leases in a snapshot, whose locks are outdated when it is restored.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::rollback::{rollback_hcl, save_snapshot};
use crate::data::nospace::{member_id, raise_alarm};
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::{README_ETCD_VERSION, TESTED_ETCD_VERSION};
use crate::harness::observe::{run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::security::access::ACCESS_CONTROL_HCL;

/// Returns the lease's ID.
fn put_with_lease(lab: &Lab, host: &str, key: &str, seconds: u32) -> Result<String> {
    let granted = run_etcdctl(lab, host, &format!("lease grant {seconds}"))?;
    let id = granted.split_whitespace().nth(1).context("no lease")?;
    run_etcdctl(lab, host, &format!("put /leased/{key} held --lease={id}"))?;
    Ok(id.to_owned())
}

fn leased_keys(lab: &Lab, host: &str) -> Result<Vec<String>> {
    let keys = run_etcdctl(lab, host, "get --prefix --keys-only /leased/")?;
    Ok(keys.split_whitespace().map(|key| key.replace("/leased/", "")).collect())
}

/// The snapshot has a lock and a longer lease. The cluster then gives up that lock.
fn save_snapshot_with_lock(lab: &Lab, terraform: &Terraform<'_>) -> Result<()> {
    let lock = put_with_lease(lab, "a1", "lock", 3600)?;
    put_with_lease(lab, "a1", "long", 3601)?;
    save_snapshot(lab, terraform, "locked.db")?;
    run_etcdctl(lab, "a1", &format!("lease revoke {lock}")).map(drop)
}

fn check_rollbacks(test: &str, version: &str, more: &str) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(test)).only_hosts(&["a1", "b1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let on = |host| Configuration::new(&lab, &[host], version);
    terraform.converge(&(on("a1")?.render() + more))?;
    // Their tree has several pages.
    run_on(&lab, "a1", "seq 300 | xargs -P 4 -I @ etcdctl-main lease grant 3000 >/dev/null")?;
    save_snapshot_with_lock(&lab, &terraform)?;

    // An installed member, and then a new server.
    for (host, lost) in [("a1", &[][..]), ("b1", &["a1"])] {
        lost.iter().try_for_each(|host| lab.power_off(host))?;
        let poll =
            "until [ -e /root/stop ]; do etcdctl-main --command-timeout=1s get /leased/lock --consistency=s; done";
        run_on(&lab, host, &format!("systemd-run --unit=client sh -c '{poll} >/root/seen 2>/dev/null'"))?;
        let rollback = on(host)?.with_cluster("recovery", rollback_hcl(&terraform, "locked.db", lost)?);
        terraform.write_file("main.tf", &(rollback.render() + more))?;
        let unreachable = if lost.is_empty() { "" } else { "ETCD_ALLOW_UNREACHABLE=true" };
        terraform.run_shell(&format!("{unreachable} terraform apply -auto-approve"))?.ok()?;
        terraform.assert_empty_plan()?;
        ensure!(run_on(&lab, host, "touch /root/stop; cat /root/seen")?.is_empty(), "a client on {host} saw the lock");
        assert_eq!(leased_keys(&lab, host)?, ["long"]);
        ensure!(run_etcdctl(&lab, host, "lease list")?.starts_with("found 1 leases"));
        run_on(&lab, host, "! ls /run | grep temporary && [ $(pgrep -cx etcd) = 1 ]")?;
    }
    Ok(())
}

#[test]
fn no_client_sees_a_lock_of_the_snapshot_after_a_rollback() -> Result<()> {
    check_rollbacks("leases-rollback", "3.7.5", ACCESS_CONTROL_HCL)
}

#[test]
fn a_rollback_revokes_leases_with_the_oldest_etcd() -> Result<()> {
    check_rollbacks("leases-oldest", "3.4.23", "")
}

#[test]
fn an_alarm_keeps_no_lock_alive_and_a_recovery_revokes_nothing() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("leases-alarm")).only_hosts(&["a1", "b1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let on = |hosts| {
        anyhow::Ok(
            Configuration::new(&lab, hosts, README_ETCD_VERSION)?
                .with_member("config", "{ enable-grpc-gateway = true }"),
        )
    };
    terraform.converge(&on(&["a1", "b1"])?.render())?;
    put_with_lease(&lab, "a1", "lock", 3600)?;
    raise_alarm(&lab, "a1", member_id(&lab, "b1")?, "CORRUPT")?;
    save_snapshot(&lab, &terraform, "alarm.db")?;
    run_etcdctl(&lab, "a1", "alarm disarm")?;

    lab.power_off("b1")?;
    terraform
        .converge(&on(&["a1"])?.with_cluster("recovery", super::lost_quorum::recovery_hcl("a1", &["b1"])).render())?;
    assert_eq!(leased_keys(&lab, "a1")?, ["lock"]);

    let disarm = || {
        terraform.run_with_codes("apply", &[])?.expect_refusal("alarm-inherited", &["alarm disarm"])?;
        run_etcdctl(&lab, "a1", "alarm disarm").map(drop)
    };
    terraform.write_file(
        "main.tf",
        &on(&["a1"])?.with_cluster("recovery", rollback_hcl(&terraform, "alarm.db", &[])?).render(),
    )?;
    disarm()?;
    ensure!(leased_keys(&lab, "a1")?.is_empty());
    terraform.apply()?;
    terraform.destroy()?;

    terraform
        .write_file("main.tf", &on(&["a1"])?.with_cluster("restore", "{ snapshot_file = \"alarm.db\" }").render())?;
    disarm()?;
    put_with_lease(&lab, "a1", "new", 600)?;
    terraform.apply()?;
    assert_eq!(leased_keys(&lab, "a1")?, ["new"], "the next apply finishes the restore");
    Ok(())
}

#[test]
fn a_restore_revokes_the_short_leases_of_its_snapshot_once_it_has_a_quorum() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("leases-restore")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.render())?;
    save_snapshot_with_lock(&lab, &terraform)?;
    terraform.destroy()?;

    let restored = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?;
    terraform.write_file("main.tf", &restored.with_cluster("restore", "{ snapshot_file = \"locked.db\" }").render())?;
    for host in ["a1", "b1"] {
        terraform.run_with_codes("apply", &[&format!("-target=etcd_member.this[{host:?}]")])?.expect_success()?;
    }
    assert_eq!(leased_keys(&lab, "a1")?, ["long"]);
    put_with_lease(&lab, "a1", "new", 600)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_eq!(leased_keys(&lab, "c1")?, ["long", "new"]);
    hosts.iter().try_for_each(|host| run_on(&lab, host, "test ! -e /etc/etcd/main/restored-leases").map(drop))
}
