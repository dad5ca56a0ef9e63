//! Joins of a cluster whose database has grown.

use anyhow::{Result, ensure};
use etcd_lab::{FileSystem, Lab, LabSpec};

use super::low_resources::{FILL_DATABASE_COMMANDS, SHORT_LOG_CONFIG};
use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{leader_host, member_list, move_leader_to, run_etcdctl, run_on};
use crate::lab_prefix;
use crate::networks::leader::with_c_far_away;

fn configuration(lab: &Lab, hosts: &[&str]) -> Result<Configuration> {
    Ok(Configuration::new(lab, hosts, ETCD_VERSION)?.with_member("config", SHORT_LOG_CONFIG))
}

fn grown_cluster<'a>(lab: &'a Lab, hosts: &[&'a str]) -> Result<ClusterFixture<'a>> {
    let fixture = ClusterFixture::bootstrap_with_config(lab, hosts, &configuration(lab, hosts)?)?;
    move_leader_to(lab, hosts, "a1")?;
    run_etcdctl(lab, "a1", FILL_DATABASE_COMMANDS)?;
    Ok(fixture)
}

fn limit_uplink(lab: &Lab, rate: &str) -> Result<()> {
    run_on(lab, "a1", &format!("tc qdisc add dev eth0 root handle 1: htb default 1; tc class replace dev eth0 parent 1: classid 1:1 htb rate {rate}")).map(drop)
}

fn leave_free(lab: &Lab, megabytes: u32) -> Result<()> {
    run_on(lab, "b1", &format!("rm -f /var/lib/filler; fallocate -l $(($(stat -f -c '%a * %S' /var/lib) - {megabytes}000000)) /var/lib/filler")).map(drop)
}

#[test]
fn a_join_that_makes_progress_outlasts_the_default_limit() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("long-join")).only_hosts(&hosts).start()?;
    let mut terraform = grown_cluster(&lab, &["a1"])?.terraform;
    limit_uplink(&lab, "1100kbit")?;
    let log = terraform.log_everything();
    terraform.converge(&configuration(&lab, &hosts)?.render())?;
    let log = std::fs::read_to_string(log)?;
    ensure!(log.lines().any(|line| line.contains("b1: receiving the leader's database: ") && line.contains(" of ")));
    Ok(())
}

#[test]
fn a_distant_leader_hands_over_before_a_join() -> Result<()> {
    let hosts = ["a1", "b1", "c1", "a2"];
    let lab = with_c_far_away(LabSpec::standard(&lab_prefix("join-leader")).only_hosts(&hosts))?;
    let fixture = grown_cluster(&lab, &hosts[..3])?;
    move_leader_to(&lab, &hosts[..3], "c1")?;
    fixture.terraform.converge(&configuration(&lab, &hosts)?.render())?;
    ensure!(leader_host(&lab, &hosts)? != "c1");
    Ok(())
}

#[test]
fn a_healthy_voter_stays_if_its_replacement_would_not_fit() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab =
        LabSpec::standard(&lab_prefix("join-room")).only_hosts(&hosts).with_disk("b1", FileSystem::Ext4).start()?;
    let terraform = grown_cluster(&lab, &hosts)?.terraform;
    let replace = [r#"-replace=etcd_member.this["b1"]"#];
    leave_free(&lab, 80)?;
    terraform.run_with_codes("plan", &replace)?.expect_refusal("member-disk-too-small", &["Free at least"])?;

    terraform.converge(&configuration(&lab, &hosts)?.with_member("on_destroy", r#""delete_data""#).render())?;
    terraform.run_with_codes("apply", &replace)?.expect_success().map(drop)
}

#[test]
fn a_join_names_a_full_disk_before_and_during_its_transfer() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab =
        LabSpec::standard(&lab_prefix("join-full")).only_hosts(&hosts).with_disk("b1", FileSystem::Ext4).start()?;
    let terraform = grown_cluster(&lab, &["a1"])?.terraform;
    terraform.converge(&configuration(&lab, &hosts)?.members_on(&["a1"]).render())?;
    let hasty = configuration(&lab, &hosts)?.with_member("timeouts", r#"{ create = "45s" }"#).render();
    terraform.write_file("main.tf", &hasty)?;
    leave_free(&lab, 150)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-disk-too-small", &["Free at least"])?;
    ensure!(member_list(&lab, "a1")?.len() == 1);

    leave_free(&lab, 500)?;
    limit_uplink(&lab, "2mbit")?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-transfer-unfinished", &[])?;
    leave_free(&lab, 5)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-disk-too-small", &["/var/lib/etcd-members/main"])?;

    leave_free(&lab, 500)?;
    limit_uplink(&lab, "1gbit")?;
    terraform.converge(&hasty).map(drop)
}
