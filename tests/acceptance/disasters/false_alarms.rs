//! The servers that a recovery has given up come back.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::lost_quorum::recovery_hcl;
use super::replaced_members::wait_for_refusal;
use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, member_list, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::messages::advice::advised_cleanup;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const LOST: [&str; 2] = ["b1", "c1"];

/// Bootstraps, loses two servers, recovers, and brings them back. Returns the state from before the recovery, and the
/// codes of the recovery's warnings.
fn recover(
    lab: &Lab,
    terraform: &Terraform<'_>,
    of: impl Fn(&[&str]) -> Result<Configuration>,
) -> Result<(String, Vec<String>)> {
    terraform.converge(&of(&HOSTS)?.render())?;
    let earlier_state = std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
    lab.power_off_together(&LOST)?;
    terraform.write_file("main.tf", &of(&["a1"])?.with_cluster("recovery", recovery_hcl("a1", &LOST)).render())?;
    let recovered = terraform.run_with_codes("apply", &[])?.expect_warning("cluster-recovered", &[])?;
    for host in LOST {
        lab.power_on(host)?;
    }
    LOST.iter().try_for_each(|host| wait_for_refusal(lab, host))?;
    Ok((earlier_state, Vec::from_iter(recovered.warning_codes)))
}

#[test]
fn an_earlier_state_is_refused_until_the_recovery_is_undone_as_the_guide_says() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("alarm-undo")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let of = |hosts: &[&str]| Configuration::new(&lab, hosts, TESTED_ETCD_VERSION);
    let (earlier_state, _) = recover(&lab, &terraform, of)?;
    run_etcdctl(&lab, "a1", "put since-recovery yes")?;

    terraform.write_file("terraform.tfstate", &earlier_state)?;
    terraform.write_file("main.tf", &of(&HOSTS)?.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-voters-of-other-cluster", &["Undo a recovery"])?;
    ensure!(member_list(&lab, "a1")?.len() == 1, "an old member has joined");

    let mut guide = PageSection::of_page("docs/guides/quorum-loss.md", "Undo a recovery")?;
    run_on(&lab, "a1", &guide.next_block("shell")?)?;
    let let_start = guide.next_block("shell")?;
    LOST.iter().try_for_each(|host| run_on(&lab, host, &let_start).map(drop))?;
    terraform.checker.forget_history();
    let refused = terraform.run_with_codes("apply", &[])?.expect_refusal("member-other-cluster", &[])?;
    run_on(&lab, "a1", &advised_cleanup(&format!("{}{}", refused.output.stdout, refused.output.stderr))?)?;
    terraform.converge(&of(&HOSTS)?.render())?;
    ensure!(run_etcdctl(&lab, "a1", "get since-recovery")?.is_empty(), "this is not the old cluster");
    assert_one_cluster(&lab, &HOSTS).map(drop)
}

#[test]
fn an_interrupted_recovery_finishes_although_the_lost_servers_are_back() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("alarm-finish")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    // An apply that is killed after the survivor's rebuild leaves the earlier state.
    let (earlier_state, warnings) =
        recover(&lab, &terraform, |hosts| Configuration::new(&lab, hosts, TESTED_ETCD_VERSION))?;
    terraform.write_file("terraform.tfstate", &earlier_state)?;
    terraform.run_with_codes("apply", &[])?.expect_warning("cluster-recovered", &[])?;
    run_on(&lab, "b1", "test -d /var/lib/etcd-members/main/member/wal")?;
    ensure!(!warnings.iter().any(|code| code == "no-quorum" || code == "revocation-pending"), "{warnings:?}");
    terraform.assert_empty_plan()
}

#[test]
fn a_lost_server_joins_again_once_its_member_is_stopped() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("alarm-again")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let of = |hosts: &[&str]| Configuration::new(&lab, hosts, TESTED_ETCD_VERSION);
    recover(&lab, &terraform, of)?;

    let member = "/var/lib/etcd-members/main/member";
    run_on(&lab, "b1", &format!("mv {member}/replaced {member}/run-anyway && systemctl start etcd-main"))?;
    terraform.write_file("main.tf", &of(&["a1", "b1"])?.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("change-servers-misplaced", &["b1"])?;

    run_on(&lab, "b1", "systemctl stop etcd-main")?;
    terraform.write_file("main.tf", &of(&HOSTS)?.render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning("replaced-data-moved-aside", &["main.removed-"])?;
    LOST.iter()
        .try_for_each(|host| run_on(&lab, host, "ls -d /var/lib/etcd-members/main.removed-*/member/wal").map(drop))?;
    terraform.assert_empty_plan()
}

#[test]
fn old_members_with_a_port_below_1024_are_stopped_too() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("alarm-port")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let low_port = |configuration: Configuration, host: &&str| configuration.with_server(host, "client_port", "443");
    let of = |hosts: &[&str]| Ok(hosts.iter().fold(Configuration::new(&lab, hosts, TESTED_ETCD_VERSION)?, low_port));
    recover(&lab, &terraform, of).map(drop)
}
