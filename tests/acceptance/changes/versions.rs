//! Changes of the version that etcd allows, and those that it does not.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::observe::{eventually, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// A configuration in which a1 has the etcd version `first`, and the other members have `others`.
fn mixed_version_config(lab: &Lab, hosts: &[&str], first: &str, others: &str) -> Result<Configuration> {
    let version = format!("(each.key == \"a1\" ? {first:?} : {others:?})");
    Ok(Configuration::new(lab, hosts, others)?
        .with_member("binary", format!("{{ host_path = \"/opt/etcd/${{{version}}}\" }}"))
        .with_member("version", version))
}

fn wait_for_storage_version(lab: &Lab, version: &str) -> Result<()> {
    let desired = format!("\"storageVersion\":\"{version}\"");
    eventually(&desired, || Ok(run_etcdctl(lab, "a1", "endpoint status -w json")?.contains(&desired)))
}

/// The member hangs from the plan on, so only its binary shows that its data is too new for the desired version.
#[test]
fn an_unresponsive_member_is_not_downgraded() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("back-silent")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&mixed_version_config(&lab, &THREE_HOSTS, "3.7.5", "3.7.5")?.render())?;
    wait_for_storage_version(&lab, "3.7.0")?;
    let back = mixed_version_config(&lab, &THREE_HOSTS, "3.6.16", "3.7.5")?.with_member("allow_downgrade", "true");
    terraform.write_file("main.tf", &back.render())?;
    terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
    let process = run_on(&lab, "a1", "pgrep -x etcd; pkill -STOP -x etcd")?;
    terraform.run_with_codes("apply", &["saved"])?.expect_refusal("member-downgrade-not-ready", &[])?;
    ensure!(run_on(&lab, "a1", "pgrep -x etcd; pkill -CONT -x etcd")? == process, "it was restarted");
    terraform.converge(
        &mixed_version_config(&lab, &THREE_HOSTS, "3.6.16", "3.6.16")?.with_member("allow_downgrade", "true").render(),
    )?;
    wait_for_storage_version(&lab, "3.6.0")
}

#[test]
fn half_an_upgrade_is_reverted_and_a_whole_one_is_downgraded() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("back")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let set = |first: &str, others: &str, allowed: bool| {
        let members = mixed_version_config(&lab, &THREE_HOSTS, first, others)?
            .with_member("allow_downgrade", allowed.to_string());
        terraform.write_file("main.tf", &members.render())
    };
    terraform.write_config_and_init(&mixed_version_config(&lab, &THREE_HOSTS, "3.5.30", "3.5.30")?.render())?;
    terraform.apply()?;
    let writer = Writer::start(&lab, &THREE_HOSTS)?;
    set("3.6.16", "3.5.30", false)?;
    terraform.run_with_codes("apply", &[])?.expect_warning("upgrade-from-old-patch", &["3.5.32"])?;
    set("3.5.30", "3.5.30", false)?;
    terraform.apply()?;

    set("3.6.16", "3.6.16", false)?;
    terraform.apply()?;
    wait_for_storage_version(&lab, "3.6.0")?;
    set("3.5.30", "3.5.30", false)?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("version-downgrade", &["allow_downgrade = true"])?;

    // A downgrade that is given up does not keep the cluster at the older version.
    set("3.5.30", "3.6.16", true)?;
    terraform.run_with_codes("apply", &[])?.expect_warning("cluster-downgrade", &[])?;
    set("3.6.16", "3.6.16", true)?;
    terraform.run_with_codes("apply", &[])?.expect_warning("downgrade-unfinished", &[])?;
    wait_for_storage_version(&lab, "3.6.0")?;

    set("3.5.30", "3.5.30", true)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    writer.stop()?.assert_nothing_lost()
}

#[test]
fn keys_of_the_v2_api_stop_an_upgrade_before_it_begins() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("v2")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let with = |version: &str| Configuration::new(&lab, &["a1"], version);
    terraform.write_config_and_init(&with("3.5.30")?.with_member("config", "{ enable-v2 = true }").render())?;
    terraform.apply()?;
    let curl = "cd /etc/etcd/main/pki; curl -f --cacert client-ca.crt --cert operator.crt --key operator.key";
    run_on(&lab, "a1", &format!("{curl} -X PUT -d value=1 https://localhost:2379/v2/keys/KEY"))?;

    terraform.write_file("main.tf", &with("3.6.16")?.render())?;
    let output = terraform.run_with_codes("plan", &[])?.expect_refusal("version-has-v2-data", &[])?.to_string();
    let delete =
        output.lines().find_map(|line| line.contains("-X DELETE").then(|| line.trim_start_matches(['│', ' '])));
    run_on(&lab, "a1", delete.context("no command")?)?;
    terraform.run_with_codes("apply", &[])?.expect_warning("upgrade-restarts-twice", &[])?;

    wait_for_storage_version(&lab, "3.6.0")?;
    terraform.write_file("main.tf", &with("3.7.5")?.render())?;
    terraform.apply()?;
    wait_for_storage_version(&lab, "3.7.0")?;
    terraform.write_file("main.tf", &with("3.6.16")?.with_member("allow_downgrade", "true").render())?;
    terraform.apply()?;
    wait_for_storage_version(&lab, "3.6.0")
}

#[test]
fn no_password_is_set_while_members_of_3_4_and_3_5_run_together() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("passwords")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let block = |kind: &str, more: &str| {
        format!(
            "resource {kind:?} \"it\" {{\ncluster = etcd_cluster.main\ndepends_on = [etcd_member.this]\n{more}\n}}\n"
        )
    };
    let set = |first: &str, others: &str| {
        terraform.write_file("main.tf", &mixed_version_config(&lab, &hosts, first, others)?.render())
    };
    terraform.write_file("auth.tf", &block("etcd_auth", ""))?;
    terraform.write_config_and_init(&mixed_version_config(&lab, &hosts, "3.4.23", "3.4.23")?.render())?;
    terraform.apply()?;
    set("3.5.30", "3.4.23")?;
    terraform.run_with_codes("apply", &[])?.expect_warning("upgrade-with-access-control", &[])?;
    terraform.write_file(
        "user.tf",
        &block("etcd_user", "name = \"app\"\npassword_wo = \"secret\"\npassword_wo_version = 1"),
    )?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("access-mixed-versions", &["depends_on"])?;
    set("3.5.30", "3.5.30")?;
    terraform.apply()?;

    // From 3.5 on, a plan asks without a failed login.
    eventually(
        "the cluster has 3.5",
        || Ok(run_on(&lab, "a1", "journalctl -u etcd-main")?.contains("\"to\":\"3.5\"")),
    )?;
    let failed = || {
        hosts.map(|host| run_on(&lab, host, "journalctl -u etcd-main | grep -c 'authentication failed' || true").ok())
    };
    let before = failed();
    terraform.assert_empty_plan()?;
    ensure!(failed() == before, "{before:?} {:?}", failed());
    Ok(())
}
