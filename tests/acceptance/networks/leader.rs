//! The leader is near the majority: after a rolling restart, and with `leader_networks` between applies too.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Delay, Lab, System, Trait};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::USUAL;
use crate::harness::outside::{eventually, leader, member_list, nothing_left, on, started, to_lead};
use crate::harness::printed::has;
use crate::harness::scene::{Scene, VERSION};
use crate::harness::terraform::Terraform;
use crate::operations::actions::invoke;
use crate::prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const TOOLS_MISSING: &str = "leader-timer-tools-missing";
const NEAR: &str = r#"["A", "B"]"#;

fn with_c_far_away(builder: Builder) -> Result<Lab> {
    let lab = builder.up()?;
    for (one, other, ms) in [("A", "B", 5.0), ("A", "C", 75.0), ("B", "C", 75.0)] {
        lab.wan(one, other, Delay::ms(ms))?;
    }
    Ok(lab)
}

fn log(lab: &Lab, host: &str) -> Result<String> {
    on(
        lab,
        host,
        "cat /var/log/etcd-services/etcd-leader@main.service.log 2>/dev/null || journalctl -q -o cat -t etcd-leader",
    )
}

/// Waits for the timer on this host to give the leadership away.
fn gives_way(lab: &Lab, hosts: &[&str], far: &str) -> Result<()> {
    let began = Instant::now();
    eventually("the timer moves the leader", || {
        Ok(log(lab, far)?.contains("The leadership moved"))
    })
    .with_context(|| format!("{:?}", hosts.iter().map(|host| log(lab, host)).collect::<Vec<_>>()))?;
    eprintln!("the leadership returned after {:.0?}", began.elapsed());
    ensure!(leader(lab, hosts)? != far);
    Ok(())
}

/// Waits until the timer on c1 gives this reason, and has not moved the leader.
fn waits(lab: &Lab, reason: &str) -> Result<()> {
    let said = "/run/terraform-provider-etcd.leader-main.said";
    on(lab, "c1", &format!("rm -f {said}"))?;
    eventually(reason, || Ok(lab.read_file("c1", said)?.contains(reason)))
        .with_context(|| format!("{:?}", log(lab, "c1")))?;
    ensure!(leader(lab, &["c1"])? == "c1" && !log(lab, "c1")?.contains("The leadership moved"));
    Ok(())
}

#[test]
fn the_leader_stays_near_the_majority() -> Result<()> {
    let lab = with_c_far_away(Builder::standard(&prefix("leader")).only(&HOSTS))?;
    let plain = Configuration::new(&lab, &HOSTS, VERSION)?.cluster("token", "\"far-leader-0\"");
    let terraform = Scene::bootstrap_with_config(&lab, &HOSTS, &plain)?.terraform;
    let highest = member_list(&lab, "a1")?.into_iter().max_by_key(|one| one.id);
    ensure!(
        highest.is_some_and(|one| one.name == "c1"),
        "the token has to give c1 the highest ID"
    );

    to_lead(&lab, &HOSTS, "c1")?;
    let plan = terraform.coded("plan", &[])?;
    let text = plan
        .warned("leader-far", &[&format!("leader_networks = {NEAR}")])?
        .text();
    let command = &text[text.find("etcdctl-main move-leader").context("no command")?..];
    on(
        &lab,
        "c1",
        &command.split_whitespace().take(3).collect::<Vec<_>>().join(" "),
    )?;
    ensure!(leader(&lab, &HOSTS)? != "c1");

    let plain = plain.member("config", "{ \"snapshot-count\" = \"20000\" }");
    terraform.configure(&plain.render())?;
    terraform.apply()?;
    ensure!(leader(&lab, &HOSTS)? != "c1", "the rolling restart left c1 leading");

    let before = started(&lab, &HOSTS)?;
    let action =
        "action \"etcd_move_leader\" \"away\" {\n config {\n cluster = etcd_cluster.main\n server = \"c1\"\n }\n}\n";
    terraform.configure(
        &(plain
            .clone()
            .cluster("leader_networks", r#"["A", "B", "gone"]"#)
            .render()
            + action),
    )?;
    terraform
        .coded("apply", &[])?
        .warned("leader-network-unknown", &["gone"])?;
    let near = &terraform.attributes("etcd_cluster.main")?["near_endpoints"];
    ensure!(
        near["by_network"]["A"] == serde_json::json!(["https://10.0.0.11:2379", "https://203.0.113.21:2379"]),
        "{near}"
    );
    has(
        &invoke(&terraform, "etcd_move_leader.away", &[])?,
        &["the timer will move"],
    )?;
    gives_way(&lab, &HOSTS, "c1")?;
    terraform.nothing_to_do()?;

    terraform.configure(&plain.render())?;
    terraform.apply()?;
    ensure!(started(&lab, &HOSTS)? == before, "a member was restarted");
    let left = on(
        &lab,
        "c1",
        "find /etc /run -name '*etcd?leader*' -o -name return-leader",
    )?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow cuts"]
fn the_leader_is_not_moved_while_a_voter_is_in_trouble() -> Result<()> {
    let lab = with_c_far_away(Builder::standard(&prefix("lead-cut")).only(&HOSTS))?;
    let near = Configuration::new(&lab, &HOSTS, VERSION)?.cluster("leader_networks", NEAR);
    let _scene = Scene::bootstrap_with_config(&lab, &HOSTS, &near)?;
    to_lead(&lab, &HOSTS, "c1")?;
    lab.cut("A", "B")?;
    waits(&lab, "has not confirmed")?;
    lab.power_off("b1")?;
    lab.heal("A", "B")?;
    waits(&lab, "no steady connection to b1")?;
    lab.power_on("b1")?;
    for _ in 0..5 {
        eventually("b1 is back", || on(&lab, "b1", "etcdctl-main get any").map(|_| true))?;
        lab.freeze("b1")?;
        waits(&lab, "no steady connection to b1")?;
        lab.thaw("b1")?;
    }
    on(&lab, "c1", "etcdctl-main put terraform-provider-etcd/main/lock another")?;
    waits(&lab, "the cluster is locked")?;
    on(&lab, "c1", "etcdctl-main del terraform-provider-etcd/main/lock")?;
    gives_way(&lab, &HOSTS, "c1")
}

#[test]
#[ignore = "in a slice: tests/slow versions"]
fn the_leader_returns_under_openrc_without_tls() -> Result<()> {
    let lab = Builder::standard(&prefix("lead-rc"))
        .only(&HOSTS)
        .system("c1", System::OpenRc)
        .up()?;
    lab.give("c1", Trait::Busybox)?;
    let near = Configuration::new(&lab, &HOSTS, "3.4.23")?
        .cluster("tls", "{ enabled = false }")
        .cluster("leader_networks", r#"["B"]"#);
    let terraform = Scene::bootstrap_with_config(&lab, &HOSTS, &near)?.terraform;
    let cluster = terraform.attributes("etcd_cluster.main")?;
    ensure!(
        cluster["near_endpoints"]["public"] == cluster["endpoints"]["public"],
        "a quorum can do without b1"
    );
    to_lead(&lab, &HOSTS, "c1")?;
    gives_way(&lab, &HOSTS, "c1")?;
    ensure!(leader(&lab, &HOSTS)? == "b1");

    on(
        &lab,
        "a1",
        "systemctl stop etcd-leader@main.timer; mv /bin/ss /bin/hidden",
    )?;
    on(&lab, "a1", "systemctl stop etcd-main")?;
    terraform
        .coded("apply", &[])?
        .warned(TOOLS_MISSING, &["can't work on a1", "iproute2"])?;
    on(
        &lab,
        "a1",
        "systemctl is-active etcd-leader@main.timer && systemctl is-active etcd-main",
    )?;
    on(&lab, "a1", "mv /bin/hidden /bin/ss")?;
    let plan = terraform.coded("plan", &["-detailed-exitcode"])?.ok()?;
    ensure!(!plan.warnings.contains(TOOLS_MISSING), "{plan}");
    terraform.destroy()?;
    nothing_left(&lab)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_first_plan_names_the_programs_that_the_timer_lacks() -> Result<()> {
    let lab = Builder::standard(&prefix("lead-tools")).only(&["a1"]).up()?;
    let near = Configuration::new(&lab, &["a1"], USUAL)?
        .cluster("leader_networks", r#"["A"]"#)
        .member("binary", r#"{ host_path = "/usr/local/bin/etcd" }"#);
    on(
        &lab,
        "a1",
        &format!("cp /opt/etcd/{USUAL}/etcd /usr/local/bin/; mv /bin/ss /bin/hidden"),
    )?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&near.render())?;
    terraform.judge.accept(TOOLS_MISSING);
    for command in ["plan", "apply", "plan"] {
        let said = terraform.coded(command, &[])?;
        said.warned(TOOLS_MISSING, &["iproute2", "`etcdctl` next to etcd"])?;
    }
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow versions"]
fn the_leader_of_five_returns_from_an_outbound_server_with_access_control() -> Result<()> {
    let hosts = ["a1", "a2", "b1", "b2", "c1"];
    let lab = with_c_far_away(Builder::standard(&prefix("lead-five")))?;
    let near = Configuration::new(&lab, &hosts, "3.7.3")?
        .server("c1", "outbound_only", "true")
        .server("c1", "peer_port", "2390")
        .cluster("leader_networks", NEAR);
    let terraform = Scene::bootstrap_with_config(&lab, &hosts, &near)?.terraform;
    let measured = &terraform.attributes("etcd_cluster.main")?["measured"]["majority_round_trip_ms"];
    ensure!(
        measured["c1"].as_u64() >= Some(150) && measured["a1"].as_u64().is_some_and(|ms| ms < 150),
        "{measured}"
    );
    on(
        &lab,
        "a1",
        "etcdctl-main user add root --no-password && etcdctl-main auth enable",
    )?;
    to_lead(&lab, &hosts, "c1")?;
    gives_way(&lab, &hosts, "c1")
}
