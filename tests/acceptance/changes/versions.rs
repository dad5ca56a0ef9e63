//! Changes of the version that etcd allows, and those that it does not.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, eventually, on};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];

/// a1 has the first version, and the others the second.
fn mixed(lab: &Lab, hosts: &[&str], first: &str, others: &str) -> Result<Configuration> {
    let version = format!("(each.key == \"a1\" ? {first:?} : {others:?})");
    Ok(Configuration::new(lab, hosts, others)?
        .member("binary", format!("{{ host_path = \"/opt/etcd/${{{version}}}\" }}"))
        .member("version", version))
}

fn has_storage(lab: &Lab, version: &str) -> Result<()> {
    let wanted = format!("\"storageVersion\":\"{version}\"");
    eventually(&wanted, || {
        Ok(ctl(lab, "a1", "endpoint status -w json")?.contains(&wanted))
    })
}

/// It hangs from the plan on, so only its program can tell that its data is too new for the wanted version.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_unresponsive_member_is_not_downgraded() -> Result<()> {
    let lab = Builder::standard(&prefix("back-silent")).only(&THREE).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&mixed(&lab, &THREE, "3.7.3", "3.7.3")?.render())?;
    has_storage(&lab, "3.7.0")?;
    let back = mixed(&lab, &THREE, "3.6.16", "3.7.3")?.member("allow_downgrade", "true");
    terraform.write("main.tf", &back.render())?;
    terraform.coded("plan", &["-out=saved"])?.ok()?;
    let process = on(&lab, "a1", "pgrep -x etcd; pkill -STOP -x etcd")?;
    terraform
        .coded("apply", &["saved"])?
        .refused("member-downgrade-not-ready", &[])?;
    ensure!(
        on(&lab, "a1", "pgrep -x etcd; pkill -CONT -x etcd")? == process,
        "it was restarted"
    );
    terraform.converge(
        &mixed(&lab, &THREE, "3.6.16", "3.6.16")?
            .member("allow_downgrade", "true")
            .render(),
    )?;
    has_storage(&lab, "3.6.0")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn half_an_upgrade_is_taken_back_and_a_whole_one_is_downgraded() -> Result<()> {
    let lab = Builder::standard(&prefix("back")).only(&THREE).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let set = |first: &str, others: &str, allowed: bool| {
        let members = mixed(&lab, &THREE, first, others)?.member("allow_downgrade", allowed.to_string());
        terraform.write("main.tf", &members.render())
    };
    terraform.configure(&mixed(&lab, &THREE, "3.5.30", "3.5.30")?.render())?;
    terraform.apply()?;
    let writer = Writer::start(&lab, &THREE)?;
    set("3.6.16", "3.5.30", false)?;
    terraform
        .coded("apply", &[])?
        .warned("upgrade-from-old-patch", &["3.5.32"])?;
    set("3.5.30", "3.5.30", false)?;
    terraform.apply()?;

    set("3.6.16", "3.6.16", false)?;
    terraform.apply()?;
    has_storage(&lab, "3.6.0")?;
    set("3.5.30", "3.5.30", false)?;
    terraform
        .coded("plan", &[])?
        .refused("version-downgrade", &["allow_downgrade = true"])?;

    // A downgrade that is given up does not keep the cluster at the older version.
    set("3.5.30", "3.6.16", true)?;
    terraform.coded("apply", &[])?.warned("cluster-downgrade", &[])?;
    set("3.6.16", "3.6.16", true)?;
    terraform.coded("apply", &[])?.warned("downgrade-unfinished", &[])?;
    has_storage(&lab, "3.6.0")?;

    set("3.5.30", "3.5.30", true)?;
    terraform.apply()?;
    terraform.nothing_to_do()?;
    writer.stop()?.nothing_lost()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn keys_of_the_v2_api_stop_an_upgrade_before_it_begins() -> Result<()> {
    let lab = Builder::standard(&prefix("v2")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let with = |version: &str| Configuration::new(&lab, &["a1"], version);
    terraform.configure(&with("3.5.30")?.member("config", "{ enable-v2 = true }").render())?;
    terraform.apply()?;
    let curl = "cd /etc/etcd/main/pki; curl -f --cacert client-ca.crt --cert operator.crt --key operator.key";
    on(
        &lab,
        "a1",
        &format!("{curl} -X PUT -d value=1 https://localhost:2379/v2/keys/KEY"),
    )?;

    terraform.write("main.tf", &with("3.6.16")?.render())?;
    let said = terraform
        .coded("plan", &[])?
        .refused("version-has-v2-data", &[])?
        .to_string();
    let delete = said
        .lines()
        .find_map(|line| line.contains("-X DELETE").then(|| line.trim_start_matches(['│', ' '])));
    on(&lab, "a1", delete.context("no command")?)?;
    terraform.coded("apply", &[])?.warned("upgrade-restarts-twice", &[])?;

    has_storage(&lab, "3.6.0")?;
    terraform.write("main.tf", &with("3.7.3")?.render())?;
    terraform.apply()?;
    has_storage(&lab, "3.7.0")?;
    terraform.write("main.tf", &with("3.6.16")?.member("allow_downgrade", "true").render())?;
    terraform.apply()?;
    has_storage(&lab, "3.6.0")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn no_password_is_set_while_members_of_3_4_and_3_5_run_together() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = Builder::standard(&prefix("passwords")).only(&hosts).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let block = |kind: &str, more: &str| {
        format!(
            "resource {kind:?} \"it\" {{\ncluster = etcd_cluster.main\ndepends_on = [etcd_member.this]\n{more}\n}}\n"
        )
    };
    let set = |first: &str, others: &str| terraform.write("main.tf", &mixed(&lab, &hosts, first, others)?.render());
    terraform.write("auth.tf", &block("etcd_auth", ""))?;
    terraform.configure(&mixed(&lab, &hosts, "3.4.23", "3.4.23")?.render())?;
    terraform.apply()?;
    set("3.5.30", "3.4.23")?;
    terraform
        .coded("apply", &[])?
        .warned("upgrade-with-access-control", &[])?;
    terraform.write(
        "user.tf",
        &block(
            "etcd_user",
            "name = \"app\"\npassword_wo = \"secret\"\npassword_wo_version = 1",
        ),
    )?;
    terraform
        .coded("apply", &[])?
        .refused("access-mixed-versions", &["depends_on"])?;
    set("3.5.30", "3.5.30")?;
    terraform.apply()?;

    // From 3.5 on, a plan asks without a failed login.
    eventually("the cluster has 3.5", || {
        Ok(on(&lab, "a1", "journalctl -u etcd-main")?.contains("\"to\":\"3.5\""))
    })?;
    let failed = || {
        hosts.map(|host| {
            on(
                &lab,
                host,
                "journalctl -u etcd-main | grep -c 'authentication failed' || true",
            )
            .ok()
        })
    };
    let before = failed();
    terraform.nothing_to_do()?;
    ensure!(failed() == before, "{before:?} {:?}", failed());
    Ok(())
}
