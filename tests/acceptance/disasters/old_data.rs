//! What comes back with a snapshot, and what an interrupted rollback says.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::rollback::{rollback_hcl, save_snapshot};
use crate::data::nospace::raise_alarm;
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

fn bootstrap<'a>(lab: &'a Lab, configuration: &Configuration) -> Result<Terraform<'a>> {
    Ok(ClusterFixture::bootstrap_with_config(lab, &lab.hosts(), configuration)?.terraform)
}

fn request_rollback(terraform: &Terraform<'_>, base: &Configuration, file: &str) -> Result<()> {
    terraform
        .write_file("main.tf", &base.clone().with_cluster("recovery", rollback_hcl(terraform, file, &[])?).render())
}

#[test]
fn an_alarm_that_comes_with_the_data_fails_the_apply_until_it_is_disarmed() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("old-alarm")).only_hosts(&["a1", "b1"]).start()?;
    let base = Configuration::new(&lab, &lab.hosts(), README_ETCD_VERSION)?
        .with_member("config", "{ enable-grpc-gateway = true }");
    let terraform = bootstrap(&lab, &base)?;
    raise_alarm(&lab, "a1", crate::data::nospace::member_id(&lab, "b1")?, "CORRUPT")?;
    save_snapshot(&lab, &terraform, "alarm.db")?;
    run_etcdctl(&lab, "a1", "alarm disarm")?;
    let follow_advice = || {
        let disarm = "sudo etcdctl-main alarm disarm";
        let failed = terraform.run_with_codes("apply", &[])?.expect_refusal("alarm-inherited", &[disarm])?;
        ensure!(failed.warning_codes.contains("snapshot-has-alarm"), "{failed}");
        run_on(&lab, "a1", disarm)?;
        terraform.apply()?;
        terraform.assert_empty_plan()
    };
    request_rollback(&terraform, &base, "alarm.db")?;
    follow_advice()?;
    terraform.destroy()?;
    terraform.write_file("main.tf", &base.with_cluster("restore", "{ snapshot_file = \"alarm.db\" }").render())?;
    follow_advice()
}

#[test]
fn the_plan_of_a_rollback_says_what_is_odd_about_its_snapshot() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("old-plan")).only_hosts(&["a1"]).start()?;
    let base = Configuration::new(&lab, &["a1"], README_ETCD_VERSION)?;
    let terraform = bootstrap(&lab, &base)?;
    let plan = |file: &str| {
        request_rollback(&terraform, &base, file)?;
        terraform.run_with_codes("plan", &[])
    };
    let other = "staging-eu-20260131T235959Z-r4.db";
    save_snapshot(&lab, &terraform, other)?;
    let named = plan(other)?
        .expect_warning("snapshot-of-other-cluster", &["cluster staging-eu", "taken at 2026-01-31T23:59:59Z"])?;
    run_on(&lab, "a1", "etcdctl-main user add root --no-password && etcdctl-main auth enable")?;
    plan(other)?.expect_warning("rollback-disables-auth", &[])?;
    save_snapshot(&lab, &terraform, "rbac.db")?;
    for quiet in [named, plan("rbac.db")?.expect_success()?] {
        ensure!(!quiet.warning_codes.contains("rollback-disables-auth"), "{quiet}");
    }
    plan("/root/missing.db")?.expect_refusal("change-snapshot-unusable", &["the machine that runs Terraform"]).map(drop)
}

#[test]
fn a_rollback_does_not_begin_behind_ssh_links() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("old-first")).only_hosts(&["a1", "b1"]).start()?;
    let base = Configuration::new(&lab, &lab.hosts(), README_ETCD_VERSION)?
        .with_server("a1", "outbound_only", "true")
        .with_server("a1", "peer_port", "2390");
    let terraform = bootstrap(&lab, &base)?;
    save_snapshot(&lab, &terraform, "old.db")?;
    request_rollback(&terraform, &base, "old.db")?;
    terraform.apply()?;
    ensure!(terraform.attributes("etcd_cluster.main")?["founders"][0] == "b1");
    Ok(())
}

#[test]
fn an_interrupted_rollback_has_one_advice() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("old-stuck")).only_hosts(&["a1", "b1", "c1"]).start()?;
    let base = Configuration::new(&lab, &lab.hosts(), README_ETCD_VERSION)?;
    let terraform = bootstrap(&lab, &base)?;
    save_snapshot(&lab, &terraform, "old.db")?;
    let drop_in = "/run/systemd/system/etcd-main.service.d";
    run_on(
        &lab,
        "c1",
        &format!(
            "mkdir {drop_in}; printf '[Unit]\\nRefuseManualStop=yes\\n' >{drop_in}/stay.conf; systemctl daemon-reload"
        ),
    )?;
    request_rollback(&terraform, &base, "old.db")?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-not-fenced", &["c1"])?;
    run_on(&lab, "c1", &format!("rm -r {drop_in}; systemctl daemon-reload"))?;

    let with_plan = terraform.run_with_codes("plan", &[])?;
    terraform.write_file("main.tf", &base.render())?;
    let without_plan = terraform.run_with_codes("plan", &[])?;
    request_rollback(&terraform, &base, "old.db")?;
    let on_all = |command: &str| {
        let command = format!("{command} /opt/etcd/{README_ETCD_VERSION}/etcdutl");
        lab.hosts().into_iter().try_for_each(|host| run_on(&lab, host, &command).map(drop))
    };
    on_all("mount --bind /dev/null")?;
    let retry =
        terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-snapshot-not-restored", &[])?.flat_text();
    on_all("umount")?;
    terraform.apply()?;

    let has_copy = |host: &&str| run_on(&lab, host, "test -e /var/lib/etcd-members/main/restoring").is_ok();
    let copies: Vec<&str> = lab.hosts().into_iter().filter(has_copy).collect();
    let denials = ["was not started", "No member was stopped"].map(|text| retry.contains(text));
    ensure!(copies.is_empty() && denials == [false; 2], "copies on {copies:?}, denials {denials:?}");
    for (plan, code) in [(with_plan, "rollback-continues"), (without_plan, "rollback-unfinished")] {
        ensure!(plan.warning_codes.union(&plan.error_codes).eq([code]), "{plan}");
    }
    terraform.assert_empty_plan()
}

#[test]
fn a_cluster_without_data_takes_a_larger_quota_with_its_rollback() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("old-quota")).only_hosts(&["a1", "b1"]).start()?;
    let base = Configuration::new(&lab, &lab.hosts(), README_ETCD_VERSION)?;
    let terraform = bootstrap(&lab, &base)?;
    run_on(&lab, "a1", "for n in 1 2 3; do head -c 1000000 /dev/zero | etcdctl-main put large/$n; done")?;
    save_snapshot(&lab, &terraform, "large.db")?;
    terraform.destroy()?;
    terraform.converge(&base.clone().with_member("config", "{ quota-backend-bytes = 2000000 }").render())?;
    for host in lab.hosts() {
        run_on(&lab, host, "systemctl stop etcd-main; rm -r /var/lib/etcd-members/main/member")?;
    }
    request_rollback(&terraform, &base, "large.db")?;
    terraform.apply()?;
    ensure!(run_etcdctl(&lab, "b1", "get --keys-only large/3")?.contains("large/3"));
    terraform.assert_empty_plan()
}
