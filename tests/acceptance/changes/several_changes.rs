//! Several changes in one apply converge, or are refused with the order to take.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{eventually, member_start_times, run_on};
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const REPLACE_B1_OPTION: &str = r#"-replace=etcd_member.this["b1"]"#;

fn config_with_snapshot_count(lab: &Lab, hosts: &[&str], count: u32) -> Result<String> {
    let option = format!(r#"{{ "snapshot-count" = "{count}" }}"#);
    Ok(Configuration::new(lab, hosts, ETCD_3_6)?.with_member("config", option).render())
}

fn assert_started_first(lab: &Lab, joined: &str) -> Result<()> {
    let starts = member_start_times(lab, &THREE_HOSTS)?;
    ensure!(starts.values().min() == Some(&starts[joined]), "{starts:?}");
    Ok(())
}

#[test]
fn a_replaced_member_joins_before_the_others_restart() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("join-first")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap_with_version(&lab, &THREE_HOSTS, ETCD_3_6)?;
    fixture.terraform.write_file("main.tf", &config_with_snapshot_count(&lab, &THREE_HOSTS, 7001)?)?;
    fixture.terraform.run_with_codes("apply", &[REPLACE_B1_OPTION])?.expect_success()?;
    // Terraform may begin an update before the delete. That restart has all three voters.
    let stop = "first=$(journalctl -u etcd-main -o export | grep -am1 ^_SYSTEMD_INVOCATION_ID=)
        journalctl \"$first\" -n 1 -o export | sed -n 's/^__MONOTONIC_TIMESTAMP=//p'";
    let (left, starts) = (run_on(&lab, "b1", stop)?.trim().parse::<u64>()?, member_start_times(&lab, &THREE_HOSTS)?);
    ensure!(starts.values().all(|start| !(left..starts["b1"]).contains(start)), "{left}: {starts:?}");
    fixture.assert_healthy()
}

#[test]
fn a_restart_that_terraform_puts_before_the_join_is_refused() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("join-later")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap_with_version(&lab, &THREE_HOSTS, ETCD_3_6)?;
    let terraform = &fixture.terraform;
    terraform.run_with_codes("destroy", &[r#"-target=etcd_member.this["b1"]"#])?.expect_success()?;
    terraform.write_file("main.tf", &config_with_snapshot_count(&lab, &THREE_HOSTS, 7001)?)?;
    let before = member_start_times(&lab, &["a1", "c1"])?;
    let alone = terraform.run_with_codes("apply", &[r#"-target=etcd_member.this["a1"]"#])?;
    alone.expect_refusal("member-restart-before-join", &["-target"])?;
    ensure!(member_start_times(&lab, &["a1", "c1"])? == before, "a member was restarted");

    let one_by_one = terraform.run_with_codes("apply", &["-parallelism=1"])?;
    if !one_by_one.output.success() {
        one_by_one.expect_refusal("member-restart-before-join", &[])?;
        terraform.run_with_codes("apply", &["-parallelism=1"])?.expect_success()?;
    }
    assert_started_first(&lab, "b1")?;
    fixture.assert_healthy()
}

#[test]
fn two_grow_to_three_with_an_option_or_a_version() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("two-to-three")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap_with_version(&lab, &THREE_HOSTS[..2], ETCD_3_6)?;
    let terraform = &fixture.terraform;
    terraform.converge(&config_with_snapshot_count(&lab, &THREE_HOSTS, 7001)?)?;
    assert_started_first(&lab, "c1")?;
    terraform.converge(&config_with_snapshot_count(&lab, &THREE_HOSTS[..2], 7001)?)?;
    terraform.converge(&Configuration::new(&lab, &THREE_HOSTS, "3.7.5")?.render()).map(drop)
}

#[test]
fn a_swap_with_an_upgrade_is_refused_in_the_plan() -> Result<()> {
    let swapped = ["a1", "b1", "b2"];
    let lab = LabSpec::standard(&lab_prefix("swap-upgrade")).only_hosts(&["a1", "b1", "b2", "c1"]).start()?;
    let fixture = ClusterFixture::bootstrap_with_version(&lab, &THREE_HOSTS, ETCD_3_6)?;
    let (terraform, both) = (&fixture.terraform, Configuration::new(&lab, &swapped, "3.7.5")?.render());
    terraform.write_file("main.tf", &both)?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("changes-need-two-applies", &["`version`"])?;
    terraform.converge(&Configuration::new(&lab, &swapped, ETCD_3_6)?.render())?;

    // The plan of the successor refuses a `-replace` beside the other members' upgrade, before the member leaves.
    terraform.write_file("main.tf", &both)?;
    let before = member_start_times(&lab, &swapped)?;
    terraform
        .run_with_codes("apply", &[REPLACE_B1_OPTION])?
        .expect_refusal("changes-need-two-applies", &["`version` set to a release of 3.6"])?;
    ensure!(member_start_times(&lab, &swapped)? == before, "a member was restarted");
    terraform.write_file("main.tf", &Configuration::new(&lab, &swapped, ETCD_3_6)?.render())?;
    terraform.run_with_codes("apply", &[REPLACE_B1_OPTION])?.expect_success()?;
    terraform.converge(&both).map(drop)
}

#[test]
fn a_member_that_can_not_start_is_repaired_before_another_machine_is_replaced() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("repair-first")).only_hosts(&THREE_HOSTS).start()?;
    let protected = Configuration::new(&lab, &THREE_HOSTS, ETCD_3_6)?.with_cluster("deletion_protection", "true");
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &protected)?;
    let terraform = &fixture.terraform;
    let with_id = |all: Configuration, host: &&str| all.with_server(host, "instance_id", hcl_string(host));
    let with_ids = THREE_HOSTS.iter().fold(protected, with_id);
    terraform.write_file("main.tf", &with_ids.render())?;
    let first_ids = terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(first_ids.warning_codes.is_empty(), "{first_ids}");

    let damage = "systemctl stop etcd-main; dd if=/dev/urandom of=$(ls /var/lib/etcd-members/main/member/wal/*.wal) bs=1 seek=300 count=64 conv=notrunc
        systemctl start --no-block etcd-main";
    run_on(&lab, "c1", damage)?;
    eventually("c1 has failed", || Ok(run_on(&lab, "c1", "journalctl -u etcd-main")?.contains("Failed with result")))?;
    let replacing = |host: &str| with_ids.clone().with_server(host, "instance_id", hcl_string("new"));
    terraform.write_file("main.tf", &replacing("b1").render())?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("machines-protected", &["Repair c1 first"])?;
    terraform.write_file("main.tf", &replacing("b1").with_cluster("deletion_protection", "false").render())?;
    terraform.run_with_codes("plan", &[])?.expect_warning("machines-may-be-replaced", &["Repair c1 first"])?;
    terraform.write_file("main.tf", &replacing("c1").render())?;
    terraform.run_with_codes("plan", &[])?.expect_success()?;

    terraform.write_file("main.tf", &with_ids.render())?;
    terraform.run_with_codes("apply", &[r#"-replace=etcd_member.this["c1"]"#])?.expect_success()?;
    fixture.assert_healthy()
}

#[test]
fn a_join_beside_a_downgrade_or_a_new_link_is_refused_in_the_plan() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("join-beside")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = ClusterFixture::bootstrap_with_version(&lab, &THREE_HOSTS[..2], "3.6.16")?.terraform;
    let back = Configuration::new(&lab, &THREE_HOSTS, "3.5.30")?.with_member("allow_downgrade", "true");
    let linked = Configuration::new(&lab, &THREE_HOSTS, "3.6.16")?
        .with_server("b1", "outbound_only", "true")
        .with_server("b1", "peer_port", "2390");
    for (both, named) in [(back, "`version`"), (linked, "`outbound_only`")] {
        terraform.write_file("main.tf", &both.render())?;
        terraform.run_with_codes("plan", &[])?.expect_refusal("changes-need-two-applies", &[named])?;
    }
    Ok(())
}
