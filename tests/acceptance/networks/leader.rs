//! The leader is near the majority: after a rolling restart, and with `leader_networks` between applies too.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, HostQuirk, Lab, LabSpec, System};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{
    assert_no_leftovers, eventually, leader_host, member_list, member_start_times, move_leader_to, run_on,
};
use crate::harness::printed_output::assert_contains_all;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::operations::actions::invoke;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const TOOLS_MISSING_CODE: &str = "leader-timer-tools-missing";
const NEAR_NETWORKS_HCL: &str = r#"["A", "B"]"#;

pub(crate) fn with_c_far_away(builder: LabSpec) -> Result<Lab> {
    let lab = builder.start()?;
    for (one, other, ms) in [("A", "B", 5.0), ("A", "C", 75.0), ("B", "C", 75.0)] {
        lab.set_link_delay(one, other, Delay::ms(ms))?;
    }
    Ok(lab)
}

pub(super) fn leader_timer_log(lab: &Lab, host: &str) -> Result<String> {
    run_on(
        lab,
        host,
        "cat /var/log/etcd-services/etcd-leader@main.service.log 2>/dev/null || journalctl -q -o cat -t etcd-leader",
    )
}

/// Waits until the leader timer on the host `far` has moved the leadership to another member.
fn wait_for_leader_handover(lab: &Lab, hosts: &[&str], far: &str) -> Result<()> {
    let began = Instant::now();
    eventually("the timer moves the leader", || Ok(leader_timer_log(lab, far)?.contains("The leadership moved")))
        .with_context(|| format!("{:?}", hosts.iter().map(|host| leader_timer_log(lab, host)).collect::<Vec<_>>()))?;
    eprintln!("the leadership returned after {:.0?}", began.elapsed());
    ensure!(leader_host(lab, hosts)? != far);
    Ok(())
}

/// Waits until the leader timer on c1 reports `reason`, and checks that it has not moved the leader.
fn assert_timer_keeps_leader(lab: &Lab, reason: &str) -> Result<()> {
    let output = "/run/terraform-provider-etcd.leader-main.said";
    run_on(lab, "c1", &format!("rm -f {output}"))?;
    eventually(reason, || Ok(lab.read_file("c1", output)?.contains(reason)))
        .with_context(|| format!("{:?}", leader_timer_log(lab, "c1")))?;
    ensure!(leader_host(lab, &["c1"])? == "c1" && !leader_timer_log(lab, "c1")?.contains("The leadership moved"));
    Ok(())
}

#[test]
fn the_leader_stays_near_the_majority() -> Result<()> {
    let lab = with_c_far_away(LabSpec::standard(&lab_prefix("leader")).only_hosts(&HOSTS))?;
    let plain = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?.with_cluster("token", "\"far-leader-0\"");
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &plain)?.terraform;
    let highest = member_list(&lab, "a1")?.into_iter().max_by_key(|one| one.id);
    ensure!(highest.is_some_and(|one| one.name == "c1"), "the token has to give c1 the highest ID");

    move_leader_to(&lab, &HOSTS, "c1")?;
    let plan = terraform.run_with_codes("plan", &[])?;
    let text = plan.expect_warning("leader-far", &[&format!("leader_networks = {NEAR_NETWORKS_HCL}")])?.flat_text();
    let command = &text[text.find("etcdctl-main move-leader").context("no command")?..];
    run_on(&lab, "c1", &command.split_whitespace().take(3).collect::<Vec<_>>().join(" "))?;
    ensure!(leader_host(&lab, &HOSTS)? != "c1");

    let plain = plain.with_member("config", "{ \"snapshot-count\" = \"20000\" }");
    terraform.write_config_and_init(&plain.render())?;
    terraform.apply()?;
    ensure!(leader_host(&lab, &HOSTS)? != "c1", "the rolling restart left c1 leading");

    let before = member_start_times(&lab, &HOSTS)?;
    let action =
        "action \"etcd_move_leader\" \"away\" {\n config {\n cluster = etcd_cluster.main\n server = \"c1\"\n }\n}\n";
    terraform.write_config_and_init(
        &(plain.clone().with_cluster("leader_networks", r#"["A", "B", "gone"]"#).render() + action),
    )?;
    terraform.run_with_codes("apply", &[])?.expect_warning("leader-network-unknown", &["gone"])?;
    let near = &terraform.attributes("etcd_cluster.main")?["near_endpoints"];
    ensure!(
        near["by_network"]["A"] == serde_json::json!(["https://10.0.0.11:2379", "https://203.0.113.21:2379"]),
        "{near}"
    );
    assert_contains_all(&invoke(&terraform, "etcd_move_leader.away", &[])?, &["the timer will move"])?;
    wait_for_leader_handover(&lab, &HOSTS, "c1")?;
    terraform.assert_empty_plan()?;

    terraform.write_config_and_init(&plain.render())?;
    terraform.apply()?;
    ensure!(member_start_times(&lab, &HOSTS)? == before, "a member was restarted");
    let left = run_on(&lab, "c1", "find /etc /run -name '*etcd?leader*' -o -name return-leader")?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}

#[test]
fn the_leader_is_not_moved_while_a_voter_is_in_trouble() -> Result<()> {
    let lab = with_c_far_away(LabSpec::standard(&lab_prefix("lead-cut")).only_hosts(&HOSTS))?;
    let near = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?.with_cluster("leader_networks", NEAR_NETWORKS_HCL);
    let _scene = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &near)?;
    move_leader_to(&lab, &HOSTS, "c1")?;
    lab.cut_link("A", "B")?;
    assert_timer_keeps_leader(&lab, "has not confirmed")?;
    lab.power_off("b1")?;
    lab.heal_link("A", "B")?;
    assert_timer_keeps_leader(&lab, "no steady connection to b1, and no member")?;
    lab.power_on("b1")?;
    for _ in 0..5 {
        eventually("b1 is back", || run_on(&lab, "b1", "etcdctl-main get any").map(|_| true))?;
        lab.freeze("b1")?;
        assert_timer_keeps_leader(&lab, "no steady connection to b1, and no member")?;
        lab.thaw("b1")?;
    }
    run_on(&lab, "c1", "etcdctl-main put terraform-provider-etcd/main/lock another")?;
    assert_timer_keeps_leader(&lab, "the cluster is locked")?;
    run_on(&lab, "c1", "etcdctl-main del terraform-provider-etcd/main/lock")?;
    wait_for_leader_handover(&lab, &HOSTS, "c1")
}

#[test]
fn the_leader_returns_under_openrc_without_tls() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lead-rc")).only_hosts(&HOSTS).with_system("c1", System::OpenRc).start()?;
    lab.apply_quirk("c1", HostQuirk::Busybox)?;
    let near = Configuration::new(&lab, &HOSTS, "3.4.23")?
        .with_cluster("tls", "{ enabled = false }")
        .with_cluster("leader_networks", r#"["B"]"#);
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &near)?.terraform;
    let cluster = terraform.attributes("etcd_cluster.main")?;
    ensure!(cluster["near_endpoints"]["public"] == cluster["endpoints"]["public"], "a quorum can do without b1");
    move_leader_to(&lab, &HOSTS, "c1")?;
    wait_for_leader_handover(&lab, &HOSTS, "c1")?;
    ensure!(leader_host(&lab, &HOSTS)? == "b1");

    run_on(&lab, "a1", "systemctl stop etcd-leader@main.timer; mv /bin/ss /bin/hidden")?;
    run_on(&lab, "a1", "systemctl stop etcd-main")?;
    terraform.run_with_codes("apply", &[])?.expect_warning(TOOLS_MISSING_CODE, &["can't work on a1", "iproute2"])?;
    run_on(&lab, "a1", "systemctl is-active etcd-leader@main.timer && systemctl is-active etcd-main")?;
    run_on(&lab, "a1", "mv /bin/hidden /bin/ss")?;
    let plan = terraform.run_with_codes("plan", &["-detailed-exitcode"])?.expect_success()?;
    ensure!(!plan.warning_codes.contains(TOOLS_MISSING_CODE), "{plan}");
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

#[test]
fn a_plan_without_a_refresh_names_the_programs_that_the_timer_lacks() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lead-norefresh")).only_hosts(&["a1"]).start()?;
    let terraform = ClusterFixture::bootstrap(&lab, &["a1"])?.terraform;
    run_on(&lab, "a1", "mv /bin/ss /bin/hidden")?;
    let near = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_cluster("leader_networks", r#"["A"]"#);
    terraform.write_file("main.tf", &near.render())?;
    terraform.run_with_codes("plan", &["-refresh=false"])?.expect_warning(TOOLS_MISSING_CODE, &["iproute2"]).map(drop)
}

#[test]
fn the_first_plan_names_the_programs_that_the_timer_lacks() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lead-tools")).only_hosts(&["a1"]).start()?;
    let near = Configuration::new(&lab, &["a1"], README_ETCD_VERSION)?
        .with_cluster("leader_networks", r#"["A"]"#)
        .with_member("binary", r#"{ host_path = "/usr/local/bin/etcd" }"#);
    run_on(&lab, "a1", &format!("cp /opt/etcd/{README_ETCD_VERSION}/etcd /usr/local/bin/; mv /bin/ss /bin/hidden"))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&near.render())?;
    terraform.checker.allow_degraded_on(TOOLS_MISSING_CODE);
    for command in ["plan", "apply", "plan"] {
        let output = terraform.run_with_codes(command, &[])?;
        output.expect_warning(TOOLS_MISSING_CODE, &["iproute2", "`etcdctl` next to etcd"])?;
    }
    terraform.assert_empty_plan()
}

#[test]
fn the_leader_of_five_returns_from_an_outbound_server_with_access_control() -> Result<()> {
    let hosts = ["a1", "a2", "b1", "b2", "c1"];
    let lab = with_c_far_away(LabSpec::standard(&lab_prefix("lead-five")))?;
    let near = Configuration::new(&lab, &hosts, "3.7.5")?
        .with_server("c1", "outbound_only", "true")
        .with_server("c1", "peer_port", "2390")
        .with_cluster("leader_networks", NEAR_NETWORKS_HCL);
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &hosts, &near)?.terraform;
    let measured = &terraform.attributes("etcd_cluster.main")?["measured"]["majority_round_trip_ms"];
    ensure!(measured["c1"].as_u64() >= Some(150) && measured["a1"].as_u64().is_some_and(|ms| ms < 150), "{measured}");
    run_on(&lab, "a1", "etcdctl-main user add root --no-password && etcdctl-main auth enable")?;
    move_leader_to(&lab, &hosts, "c1")?;
    wait_for_leader_handover(&lab, &hosts, "c1")
}
