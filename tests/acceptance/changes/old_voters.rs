//! Members of etcd 3.6 keep their voters through restarts, and those that have lost them are repaired.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::disasters::lost_quorum::recovery_hcl;
use crate::harness::codes::CommandResult;
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{eventually, member_start_times, member_status, run_etcdctl, run_on};
use crate::harness::old_voters::{
    assert_voters_outlast_restarts, bootstrap_with_late_member, restart_by_hand, write_large_values,
};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const FOUR_HOSTS: [&str; 4] = ["a1", "a2", "b1", "c1"];

fn configuration(lab: &Lab, hosts: &[&str]) -> Result<Configuration> {
    Configuration::new(lab, hosts, ETCD_3_6)
}

fn exposed_cluster<'a>(lab: &'a Lab, configuration: &Configuration, hosts: &[&str]) -> Result<Terraform<'a>> {
    let terraform = Terraform::new(lab, "1.15")?;
    bootstrap_with_late_member(lab, &terraform, &configuration.render(), hosts)?;
    write_large_values(lab, hosts[0])?;
    Ok(terraform)
}

fn remove_by_hand(lab: &Lab, host: &str) -> Result<()> {
    let removal = format!("member remove {:x}", member_status(lab, host)?.member_id);
    // etcd refuses until its members have been connected for five seconds.
    eventually("the member is removed", || run_etcdctl(lab, "a1", &removal).map(|_| true))
}

fn expect_no_warning_about_voters(result: CommandResult) -> Result<CommandResult> {
    let codes = ["member-wrong-voters", "member-not-settled", "snapshot-count-too-high"];
    ensure!(!codes.iter().any(|code| result.warning_codes.contains(*code)), "{result}");
    result.expect_success()
}

#[test]
fn a_swap_after_a_late_bootstrap_outlasts_restarts() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("voters-swap")).start()?;
    let terraform = exposed_cluster(&lab, &configuration(&lab, &THREE_HOSTS)?, &THREE_HOSTS)?;
    let entries = run_on(&lab, "a1", "etcdctl-main endpoint status -w fields | sed -n 's/.*RaftIndex\" : //p'")?;
    ensure!(entries.parse::<u32>()? < 1000, "the bootstrap has appended {entries} entries");

    let swapped = ["a2", "b2", "c1"];
    for hosts in [&["a1", "a2", "b1", "b2", "c1"][..], &swapped] {
        terraform.write_file("main.tf", &configuration(&lab, hosts)?.render())?;
        expect_no_warning_about_voters(terraform.run_with_codes("apply", &[])?)?;
    }
    assert_voters_outlast_restarts(&lab, &swapped)?;
    terraform.assert_empty_plan()
}

/// The dead server's delete has to borrow a certificate, and the other delete revokes one.
#[test]
fn a_shrink_by_a_dead_and_a_live_member_outlasts_restarts() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("voters-dead")).start()?;
    let five = ["a1", "a2", "b1", "b2", "c1"];
    let terraform = exposed_cluster(&lab, &configuration(&lab, &five)?, &five)?;
    lab.power_off("b2")?;

    let remaining = ["a2", "b1", "c1"];
    terraform.write_file("main.tf", &configuration(&lab, &remaining)?.render())?;
    expect_no_warning_about_voters(terraform.run_with_codes("apply", &[])?)?;
    assert_voters_outlast_restarts(&lab, &remaining)
}

#[test]
fn an_upgrade_after_a_replacement_outlasts_restarts() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("voters-upgrade")).only_hosts(&THREE_HOSTS).start()?;
    let plain = |version| {
        anyhow::Ok(Configuration::new(&lab, &THREE_HOSTS, version)?.with_cluster("tls", "{ enabled = false }"))
    };
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &plain("3.5.30")?)?.terraform;
    // More entries than 3.6 has between two snapshots.
    run_etcdctl(&lab, "a1", "check datascale --load=s")?;
    write_large_values(&lab, "a1")?;
    terraform.run_with_codes("apply", &[r#"-replace=etcd_member.this["b1"]"#])?.expect_success()?;

    terraform.write_file("main.tf", &plain(ETCD_3_6)?.render())?;
    expect_no_warning_about_voters(terraform.run_with_codes("apply", &[])?)?;
    assert_voters_outlast_restarts(&lab, &THREE_HOSTS)?;
    terraform.assert_empty_plan()
}

/// Cures members whose newest snapshot has old voters, and checks that this restarts none.
fn assert_one_apply_cures(lab: &Lab, terraform: &Terraform, hosts: &[&str]) -> Result<()> {
    let start_times = member_start_times(lab, hosts)?;
    let applied = expect_no_warning_about_voters(terraform.run_with_codes("apply", &[])?)?;
    ensure!(applied.flat_text().contains("unsettled") && applied.flat_text().contains("no restart"), "{applied}");
    ensure!(member_start_times(lab, hosts)? == start_times);
    terraform.assert_empty_plan()?;
    assert_voters_outlast_restarts(lab, hosts)
}

#[test]
fn one_apply_cures_a_bad_snapshot() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("voters-cure")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = exposed_cluster(&lab, &configuration(&lab, &THREE_HOSTS)?, &THREE_HOSTS)?;
    remove_by_hand(&lab, "c1")?;
    restart_by_hand(&lab, "a1")?;
    terraform.write_file("main.tf", &configuration(&lab, &["a1", "b1"])?.render())?;
    assert_one_apply_cures(&lab, &terraform, &["a1", "b1"])
}

/// Returns a cluster of three, in which b1 still counts a fourth voter.
fn cluster_with_wrong_member(lab: &Lab) -> Result<Terraform<'_>> {
    let terraform = exposed_cluster(lab, &configuration(lab, &FOUR_HOSTS)?, &FOUR_HOSTS)?;
    remove_by_hand(lab, "a2")?;
    restart_by_hand(lab, "b1")?;
    restart_by_hand(lab, "b1")?;
    terraform.write_file("main.tf", &configuration(lab, &THREE_HOSTS)?.render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning("member-wrong-voters", &["etcd on b1", "-replace"])?;
    Ok(terraform)
}

#[test]
fn a_wrong_member_holds_restarts_until_it_is_replaced() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("voters-wrong")).only_hosts(&FOUR_HOSTS).start()?;
    let terraform = cluster_with_wrong_member(&lab)?;
    let plan = terraform.run_with_codes("plan", &["-detailed-exitcode"])?;
    plan.expect_warning("member-wrong-voters", &["Run as root on b1", "-replace"])?;

    let start_times = member_start_times(&lab, &["a1", "c1"])?;
    let changed = configuration(&lab, &THREE_HOSTS)?.with_member("config", "{ max-snapshots = 6 }");
    terraform.write_file("main.tf", &changed.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-restart-beside-wrong-voters", &["b1"])?;
    ensure!(member_start_times(&lab, &["a1", "c1"])? == start_times);

    // The other change is still pending.
    run_on(&lab, "b1", "systemctl stop etcd-main")?;
    expect_no_warning_about_voters(terraform.run_with_codes("apply", &[r#"-replace=etcd_member.this["b1"]"#])?)?;
    expect_no_warning_about_voters(terraform.run_with_codes("plan", &["-detailed-exitcode"])?)?;
    assert_voters_outlast_restarts(&lab, &THREE_HOSTS)
}

#[test]
fn an_upgrade_heals_a_wrong_member() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("voters-heal")).only_hosts(&FOUR_HOSTS).start()?;
    let terraform = cluster_with_wrong_member(&lab)?;
    terraform.write_file("main.tf", &Configuration::new(&lab, &THREE_HOSTS, "3.7.5")?.render())?;
    terraform.apply()?;
    expect_no_warning_about_voters(terraform.run_with_codes("plan", &["-detailed-exitcode"])?)?;
    assert_voters_outlast_restarts(&lab, &THREE_HOSTS)
}

#[test]
fn a_cluster_that_old_voters_have_stopped_is_repaired_without_loss() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("voters-stop")).only_hosts(&FOUR_HOSTS).start()?;
    let terraform = exposed_cluster(&lab, &configuration(&lab, &FOUR_HOSTS)?, &FOUR_HOSTS)?;
    let hosts = ["a1", "b1"];
    remove_by_hand(&lab, "a2")?;
    remove_by_hand(&lab, "c1")?;
    // An update of the members that stay would settle them.
    terraform.write_file("main.tf", &configuration(&lab, &hosts)?.render())?;
    let deletes = [r#"-target=etcd_member.this["a2"]"#, r#"-target=etcd_member.this["c1"]"#];
    terraform.run_with_codes("apply", &deletes)?.expect_success()?;
    hosts.iter().try_for_each(|host| restart_by_hand(&lab, host))?;
    run_etcdctl(&lab, "a1", "put last acknowledged")?;
    hosts.iter().try_for_each(|host| run_on(&lab, host, "systemctl restart etcd-main").map(drop))?;

    let plan = terraform.run_with_codes("plan", &[])?.expect_warning("no-quorum", &["This repair loses no data"])?;
    let text = plan.flat_text();
    for host in hosts {
        let (_, rest) = text.split_once(&format!("On {host}: ")).context("no command")?;
        let (rename, _) = rest.split_once("; done").context("no command")?;
        run_on(&lab, host, &format!("systemctl stop etcd-main; {rename}; done"))?;
    }
    expect_no_warning_about_voters(terraform.run_with_codes("apply", &[])?)?;
    ensure!(run_etcdctl(&lab, "b1", "get --print-value-only last")? == "acknowledged");
    assert_voters_outlast_restarts(&lab, &hosts)
}

#[test]
fn a_survivor_that_names_a_dead_leader_forever_is_recovered() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("voters-leader")).only_hosts(&FOUR_HOSTS).start()?;
    let unsettled =
        |hosts: &[&str]| anyhow::Ok(configuration(&lab, hosts)?.with_member("config", "{ snapshot-count = 100001 }"));
    let terraform = exposed_cluster(&lab, &unsettled(&THREE_HOSTS)?, &THREE_HOSTS)?;
    terraform.write_file("main.tf", &unsettled(&FOUR_HOSTS)?.render())?;
    terraform.apply()?;
    let plan = terraform.run_with_codes("plan", &["-detailed-exitcode"])?.expect_success()?;
    restart_by_hand(&lab, "a2")?;
    restart_by_hand(&lab, "a2")?;

    lab.power_off_together(&THREE_HOSTS)?;
    let recovery = configuration(&lab, &["a2"])?.with_cluster("recovery", recovery_hcl("a2", &THREE_HOSTS));
    terraform.write_file("main.tf", &recovery.render())?;
    ensure!(run_etcdctl(&lab, "a2", "--command-timeout=5s get last").is_err());
    ensure!(member_status(&lab, "a2")?.leader_id != 0, "a2 counts itself as a voter");
    terraform.apply()?;
    ensure!(run_etcdctl(&lab, "a2", "get --print-value-only restarted")? == "yes");
    plan.expect_warning("snapshot-count-too-high", &["3.7.3"]).map(drop)
}
