//! The messages of plans and errors while servers are added and removed.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{member_start_times, run_on};
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
fn a_swap_that_stops_halfway_reports_how_small_the_cluster_is() -> Result<()> {
    let builder = LabSpec::standard(&lab_prefix("swap-two"));
    let lab = builder.with_public_interfaces(&["a1", "a2", "b1", "b2"]).start()?;
    let mut fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    let terraform = &fixture.terraform;
    let new = ["a2", "b2", "c1"];
    let swapped = Configuration::new(&lab, &new, TESTED_ETCD_VERSION)?;
    lab.close_port("c1", "b2", 2380)?;
    terraform.write_file("main.tf", &swapped.render())?;
    let warning = ["shrinks to 1 member", "add a2, b2 in the first, and remove a1, b1"];
    terraform.run_with_codes("plan", &[])?.expect_warning("few-servers-stay", &warning)?;
    let numbers = ["This step changed nothing", "1 voting member, and `servers` has 3"];
    let output = terraform.run_with_codes("apply", &[])?.expect_refusal("change-preflight-failed", &numbers)?;
    ensure!(!output.flat_text().contains("othing was changed"), "{output}");
    lab.open_ports("b2")?;
    terraform.apply()?;

    // The replaced member leaves, and its port is taken at once.
    let take = "systemd-run --unit=taker sh -c 'while systemctl is-active -q etcd-main; do sleep 0.05; done; exec nc -lkp 2380'";
    run_on(&lab, "b2", take)?;
    let output = terraform.run_with_codes("apply", &[r#"-replace=etcd_member.this["b2"]"#])?;
    output.expect_refusal("member-port-taken", &["2 voting members, and `servers` has 3"])?;
    run_on(&lab, "b2", "systemctl stop taker")?;
    terraform.apply()?;
    fixture.member_hosts = new.to_vec();
    fixture.assert_healthy()
}

#[test]
fn the_plan_of_a_growth_shows_each_warning() -> Result<()> {
    let four = ["a1", "a2", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("grow-plan")).only_hosts(&four).start()?;
    let terraform = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?.terraform;
    terraform.write_file("main.tf", &Configuration::new(&lab, &four, TESTED_ETCD_VERSION)?.render())?;
    let words = ["4 voting members tolerate no more", r#"the network "A" holds 2 of 4"#];
    let plan = terraform.run_with_codes("plan", &[])?.expect_warning("layout-critical-network", &words)?;
    ensure!(!plan.warning_codes.contains("member-restarts"), "{plan}");
    eprintln!("the plan has {} lines", plan.output.stdout.lines().count());
    ensure!(!plan.flat_text().contains("loss_percent"), "the old measurements are printed: {plan}");
    terraform.apply()?;
    let links = &terraform.attributes("etcd_cluster.main")?["measured"]["links"];
    ensure!(links.as_array().map(Vec::len) == Some(12), "{links}");
    terraform.assert_empty_plan()
}

#[test]
fn a_growth_announces_the_restarts_that_are_certain() -> Result<()> {
    let (old, all) = (["a1", "a2"], ["a1", "a2", "b1"]);
    let lab = LabSpec::standard(&lab_prefix("grow-restart")).with_public_interfaces(&old).only_hosts(&all).start()?;
    let way_in =
        |all: Configuration| all.with_server("a1", "ssh", format!("{{ host = {} }}", hcl_string("203.0.113.11")));
    let small =
        way_in(Configuration::new(&lab, &old, TESTED_ETCD_VERSION)?).without_server_argument("a1", "public_address");
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &old, &small)?.terraform;
    let before = member_start_times(&lab, &old)?;
    let grown = way_in(Configuration::new(&lab, &all, TESTED_ETCD_VERSION)?)
        .with_cluster("heartbeat_interval", "100")
        .with_cluster("election_timeout", "1000");
    terraform.write_file("main.tf", &grown.render())?;
    let output = terraform.run_with_codes("apply", &[])?;
    let output = output.expect_warning("member-restarts", &["The member on a1 restarts"])?.flat_text();
    let after = member_start_times(&lab, &old)?;
    ensure!(before["a1"] != after["a1"]);
    ensure!(output.contains("on a2 restarts") == (before["a2"] != after["a2"]), "{output}");
    Ok(())
}
