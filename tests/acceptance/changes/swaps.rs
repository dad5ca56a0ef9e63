//! What a plan and its errors say while servers come and go.

use anyhow::{Result, ensure};
use etcd_lab::Builder;

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{on, started};
use crate::harness::scene::Scene;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_swap_that_stops_halfway_reports_how_small_the_cluster_is() -> Result<()> {
    let builder = Builder::standard(&prefix("swap-two"));
    let lab = builder.two_interfaces(&["a1", "a2", "b1", "b2"]).up()?;
    let mut scene = Scene::bootstrap(&lab, &THREE)?;
    let terraform = &scene.terraform;
    let new = ["a2", "b2", "c1"];
    let swapped = Configuration::new(&lab, &new, CHOSEN)?;
    lab.close_port("c1", "b2", 2380)?;
    terraform.write("main.tf", &swapped.render())?;
    let warning = ["shrinks to 1 member", "add a2, b2 in the first, and remove a1, b1"];
    terraform.coded("plan", &[])?.warned("few-servers-stay", &warning)?;
    let numbers = ["This step changed nothing", "1 voting member, and `servers` has 3"];
    let said = terraform
        .coded("apply", &[])?
        .refused("change-preflight-failed", &numbers)?;
    ensure!(!said.text().contains("othing was changed"), "{said}");
    lab.open_ports("b2")?;
    terraform.apply()?;

    // The replaced member leaves, and its port is taken at once.
    let take = "systemd-run --unit=taker sh -c 'while systemctl is-active -q etcd-main; do sleep 0.05; done; exec nc -lkp 2380'";
    on(&lab, "b2", take)?;
    let said = terraform.coded("apply", &[r#"-replace=etcd_member.this["b2"]"#])?;
    said.refused("member-port-taken", &["2 voting members, and `servers` has 3"])?;
    on(&lab, "b2", "systemctl stop taker")?;
    terraform.apply()?;
    scene.hosts = new.to_vec();
    scene.is_whole()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_plan_of_a_growth_shows_each_warning() -> Result<()> {
    let four = ["a1", "a2", "b1", "c1"];
    let lab = Builder::standard(&prefix("grow-plan")).only(&four).up()?;
    let terraform = Scene::bootstrap(&lab, &THREE)?.terraform;
    terraform.write("main.tf", &Configuration::new(&lab, &four, CHOSEN)?.render())?;
    let words = ["4 voting members tolerate no more", r#"the network "A" holds 2 of 4"#];
    let plan = terraform
        .coded("plan", &[])?
        .warned("layout-critical-network", &words)?;
    ensure!(!plan.warnings.contains("member-restarts"), "{plan}");
    eprintln!("the plan has {} lines", plan.output.stdout.lines().count());
    ensure!(
        !plan.text().contains("loss_percent"),
        "the old measurements are printed: {plan}"
    );
    terraform.apply()?;
    let links = &terraform.attributes("etcd_cluster.main")?["measured"]["links"];
    ensure!(links.as_array().map(Vec::len) == Some(12), "{links}");
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_growth_announces_the_restarts_that_are_certain() -> Result<()> {
    let (old, all) = (["a1", "a2"], ["a1", "a2", "b1"]);
    let lab = Builder::standard(&prefix("grow-restart"))
        .two_interfaces(&old)
        .only(&all)
        .up()?;
    let way_in = |all: Configuration| all.server("a1", "ssh", format!("{{ host = {} }}", quoted("203.0.113.11")));
    let small = way_in(Configuration::new(&lab, &old, CHOSEN)?).without("a1", "public_address");
    let terraform = Scene::bootstrap_with_config(&lab, &old, &small)?.terraform;
    let before = started(&lab, &old)?;
    let grown = way_in(Configuration::new(&lab, &all, CHOSEN)?)
        .cluster("heartbeat_interval", "100")
        .cluster("election_timeout", "1000");
    terraform.write("main.tf", &grown.render())?;
    let said = terraform.coded("apply", &[])?;
    let said = said.warned("member-restarts", &["The member on a1 restarts"])?.text();
    let after = started(&lab, &old)?;
    ensure!(before["a1"] != after["a1"]);
    ensure!(
        said.contains("on a2 restarts") == (before["a2"] != after["a2"]),
        "{said}"
    );
    Ok(())
}
