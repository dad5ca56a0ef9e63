//! Servers that are dead or have lost their data. One apply handles each case, while a client writes.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec, Output};

use crate::harness::configuration::Configuration;
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{
    assert_one_cluster, eventually, leader_host, leftovers, member_list, names_in_hosts_file, run_etcdctl,
};
use crate::harness::writer::Writer;
use crate::lab_prefix;
use crate::messages::advice::advised_cleanup;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const FIVE_HOSTS: [&str; 5] = ["a1", "a2", "b1", "b2", "c1"];
const APPLY_ARGUMENTS: [&str; 4] = ["apply", "-auto-approve", "-input=false", "-no-color"];
/// The extra time that a refresh may take for an unreachable server.
const MAX_EXTRA_REFRESH_TIME: Duration = Duration::from_secs(15);

/// Applies the configuration, which must succeed. Returns the duration and Terraform's output.
fn timed_apply(
    fixture: &ClusterFixture,
    configuration: &Configuration,
    arguments: &[&str],
) -> Result<(Duration, Output)> {
    fixture.terraform.write_file("main.tf", &configuration.render())?;
    let begun = Instant::now();
    let output = fixture.terraform.run(&[&APPLY_ARGUMENTS, arguments].concat())?;
    output.clone().ok()?;
    Ok((begun.elapsed(), output))
}

/// The ID of the member `name` in the member list of the host `at`.
fn listed_member_id(lab: &Lab, at: &str, name: &str) -> Result<u64> {
    let members = member_list(lab, at)?;
    let found = members.iter().find(|member| member.name == name);
    found.map(|member| member.id).with_context(|| format!("{at} does not list {name}"))
}

#[test]
fn a_dead_server_is_removed() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("dead-out")).only_hosts(&THREE_HOSTS).start()?;
    let mut fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    let writer = Writer::start(&lab, &THREE_HOSTS)?;
    let begun = Instant::now();
    fixture.terraform.assert_empty_plan()?;
    let usual = begun.elapsed();
    lab.power_off("b1")?;
    writer.remove_host("b1");

    // It is reported, and changes nothing, within a few seconds.
    let begun = Instant::now();
    let plan = fixture.terraform.run(&["plan", "-detailed-exitcode", "-input=false", "-no-color"])?;
    let took = begun.elapsed();
    ensure!(plan.code == 0, "a plan with a dead server: {}{}", plan.stdout, plan.stderr);
    ensure!(plan.stdout.contains("b1 can't be reached"), "not said: {}", plan.stdout);
    ensure!(took < usual + MAX_EXTRA_REFRESH_TIME, "the plan took {took:?}, and {usual:?} before");

    let without = Configuration::new(&lab, &["a1", "c1"], ETCD_VERSION)?;
    let (took, output) = timed_apply(&fixture, &without, &[])?;
    ensure!(output.stdout.contains("The member's files stay on server b1"), "not said: {}", output.stdout);
    fixture.member_hosts = vec!["a1", "c1"];
    fixture.assert_healthy()?;
    let written = writer.stop()?;
    eprintln!("a dead server taken out: applied in {took:.1?}; {written}");
    written.assert_nothing_lost()?;

    // Should it come back, it finds that it was removed, and stays out.
    lab.power_on("b1")?;
    eventually("the removed member has stopped", || Ok(!lab.exec("b1", "pgrep -x etcd")?.success()))?;
    fixture.assert_healthy()?;

    // The command of the warning takes everything away but the data, which it moves aside. Then it is a server as any
    // other.
    lab.exec("b1", &advised_cleanup(&output.stdout)?)?.ok()?;
    let left = leftovers(&lab, "b1")?;
    ensure!(left.trim().is_empty(), "{left}");
    fixture.terraform.write_file("main.tf", &Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.render())?;
    fixture.terraform.apply()?;
    lab.exec("b1", "ls -d /var/lib/etcd-members/main/member.removed-*")?.ok()?;
    fixture.member_hosts = THREE_HOSTS.to_vec();
    fixture.assert_healthy()
}

#[test]
fn a_dead_server_is_replaced_by_a_machine_under_its_name() -> Result<()> {
    check_dead_server_replacement("dead-new", &THREE_HOSTS, 0.0)
}

#[test]
fn no_survivor_waits_for_a_member_that_has_yet_to_join() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("dead-unawaited")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    lab.power_off("c1")?;
    lab.replace_machine("c1")?;
    lab.power_on("c1")?;
    // The fixture has borrowed the lab.
    let mut moved = Lab::attach(lab.prefix())?;
    moved.set_public_address("c1", Ipv4Addr::new(203, 0, 113, 77))?;
    moved.trust_host_key("c1")?;
    fixture.terraform.write_file("main.tf", &Configuration::new(&moved, &THREE_HOSTS, ETCD_VERSION)?.render())?;

    // The target puts a survivor before the new member, as Terraform may do by itself.
    let applied =
        fixture.terraform.run_with_codes("apply", &[r#"-target=etcd_member.this["a1"]"#])?.expect_success()?;
    ensure!(!applied.warning_codes.contains("peers-not-connected"), "{applied}");
    fixture.terraform.apply()?;
    assert_one_cluster(&moved, &THREE_HOSTS).map(drop)
}

#[test]
#[ignore = "a measurement of some minutes: run it by name with --ignored"]
fn a_dead_server_of_five_is_replaced() -> Result<()> {
    check_dead_server_replacement("dead-five", &FIVE_HOSTS, 0.0)
}

#[test]
#[ignore = "a measurement of some minutes: run it by name with --ignored"]
fn a_dead_server_is_replaced_at_a_distance() -> Result<()> {
    check_dead_server_replacement("dead-new-far", &THREE_HOSTS, 50.0)
}

#[test]
#[ignore = "a measurement of some minutes: run it by name with --ignored"]
fn a_dead_server_of_five_is_replaced_at_a_distance() -> Result<()> {
    check_dead_server_replacement("dead-five-far", &FIVE_HOSTS, 50.0)
}

fn check_dead_server_replacement(name: &str, hosts: &[&'static str], one_way_ms: f64) -> Result<()> {
    let what = format!("of {} at {} ms", hosts.len(), 2.0 * one_way_ms);
    let others: Vec<&str> = hosts.iter().copied().filter(|host| *host != "b1").collect();
    let mut lab = LabSpec::standard(&lab_prefix(name)).only_hosts(hosts).start()?;
    lab.set_all_link_delays(Delay::ms(one_way_ms))?;
    let (cluster, old) = {
        let fixture = ClusterFixture::bootstrap(&lab, hosts)?;
        std::fs::copy(fixture.terraform.work_dir().join("terraform.tfstate"), saved_state_path(&lab))?;
        (fixture.cluster_id, listed_member_id(&lab, "a1", "b1")?)
    };
    lab.power_off("b1")?;
    lab.replace_machine("b1")?;
    lab.power_on("b1")?;
    lab.set_private_address("b1", Ipv4Addr::new(10, 0, 0, 77))?;
    lab.set_public_address("b1", Ipv4Addr::new(203, 0, 113, 77))?;

    let mut fixture = ClusterFixture::for_existing_cluster(&lab, hosts, cluster)?;
    std::fs::copy(saved_state_path(&lab), fixture.terraform.work_dir().join("terraform.tfstate"))?;
    let writer = Writer::start(&lab, &others)?;
    let configuration = Configuration::new(&lab, hosts, ETCD_VERSION)?;
    fixture.terraform.write_file("main.tf", &configuration.render())?;

    // An unknown host key is refused, as for any new server, and nothing is changed.
    let errors = fixture.terraform.apply_errors()?;
    ErrorDiagnostic::assert_on_attribute(&errors, "etcd_server.b1", "resource", &["host key is not known"])?;
    ensure!(listed_member_id(&lab, "a1", "b1")? == old, "the old member was removed for a machine that is not trusted");

    lab.trust_host_key("b1")?;
    writer.add_host("b1");
    let (took, _) = timed_apply(&fixture, &configuration, &[])?;
    fixture.member_hosts = hosts.to_vec();
    fixture.assert_healthy()?;
    let new = listed_member_id(&lab, "a1", "b1")?;
    ensure!(new != old, "the new member has the old one's ID");
    let state = fixture.terraform.attributes("etcd_member.this[\"b1\"]")?;
    ensure!(state["member_id"] == format!("{new:x}"), "the state has {}", state["member_id"]);
    let written = writer.stop()?;
    eprintln!("a dead server {what} replaced: applied in {took:.1?}; {written}");
    written.assert_nothing_lost()?;

    // Reinstalled at the same address. The pinned key applies until the user says that the machine is new.
    let writer = Writer::start(&lab, hosts)?;
    lab.power_off("b1")?;
    lab.replace_machine("b1")?;
    lab.power_on("b1")?;
    lab.trust_host_key("b1")?;
    let plan = fixture.terraform.run(&["plan", "-input=false", "-no-color"])?;
    ensure!(
        plan.code == 1 && plan.stderr.contains("Error: No access to server b1"),
        "not said: {}{}",
        plan.stdout,
        plan.stderr
    );
    let (took, _) = timed_apply(&fixture, &configuration, &["-replace=etcd_server.b1"])?;
    fixture.assert_healthy()?;
    ensure!(listed_member_id(&lab, "a1", "b1")? != new, "the new member has the old one's ID");
    let written = writer.stop()?;
    eprintln!("a server {what} installed anew: applied in {took:.1?}; {written}");
    written.assert_nothing_lost()
}

fn saved_state_path(lab: &Lab) -> std::path::PathBuf {
    lab.known_hosts_file().with_file_name("kept.tfstate")
}

#[test]
fn a_down_server_does_not_keep_others_from_joining_and_leaving() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("dead-away")).start()?;
    let mut fixture = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    let leader = leader_host(&lab, &FIVE_HOSTS)?;
    let down = if leader == "b2" { "c1" } else { "b2" };
    let goes = if leader == "a2" { "a1" } else { "a2" };
    let four: Vec<&str> = FIVE_HOSTS.into_iter().filter(|host| *host != goes).collect();
    let up: Vec<&str> = FIVE_HOSTS.into_iter().filter(|host| *host != down).collect();
    let writer = Writer::start(&lab, &up)?;
    lab.power_off(down)?;
    fixture.terraform.checker.allow_degraded_on("server-unreached");

    writer.remove_host(goes);
    let (took, output) = timed_apply(&fixture, &Configuration::new(&lab, &four, ETCD_VERSION)?, &[])?;
    ensure!(output.stdout.contains(&format!("Server {down} was not reached")), "not said: {}", output.stdout);
    // Once by the plan, and once by the apply.
    let about = |line: &&str| line.starts_with("Warning:") && line.contains(down);
    ensure!(output.stdout.lines().filter(about).count() == 2, "{}", output.stdout);
    let left = leftovers(&lab, goes)?;
    ensure!(left.is_empty(), "left on {goes}: {left}");
    let listed = member_list(&lab, leader)?;
    ensure!(listed.len() == 4 && listed.iter().all(|member| member.name != goes), "{listed:?}");
    eprintln!("{goes} taken out while {down} is down: applied in {took:.1?}");

    // The state does not claim that it was written to.
    let plan = fixture.terraform.run(&["plan", "-detailed-exitcode", "-input=false", "-no-color"])?;
    ensure!(plan.code == 2, "a plan does not say that {down} is to be written to: {}", plan.stdout);

    writer.add_host(goes);
    let five = Configuration::new(&lab, &FIVE_HOSTS, ETCD_VERSION)?;
    let (took, _) = timed_apply(&fixture, &five, &[])?;
    let listed = member_list(&lab, leader)?;
    ensure!(listed.len() == 5 && listed.iter().all(|member| !member.is_learner), "{listed:?}");
    eprintln!("{goes} added while {down} is down: applied in {took:.1?}");

    // Its own view is of four still: it has not heard of any change.
    lab.power_on(down)?;
    writer.add_host(down);
    timed_apply(&fixture, &five, &[])?;
    fixture.member_hosts = FIVE_HOSTS.to_vec();
    fixture.assert_healthy()?;
    ensure!(names_in_hosts_file(&lab, down)?.len() == 5, "{down} does not have its view");
    let written = writer.stop()?;
    eprintln!("one down, one out and in: {written}");
    written.assert_nothing_lost()
}

#[test]
fn a_removal_that_would_break_quorum_is_refused() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("dead-quorum")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    lab.exec("b1", "systemctl stop etcd-main")?.ok()?;
    let before = member_list(&lab, "a1")?;
    let two = Configuration::new(&lab, &["a1", "b1"], ETCD_VERSION)?;
    fixture.terraform.write_file("main.tf", &two.render())?;
    let output = fixture.terraform.run(&[&APPLY_ARGUMENTS[..], &["-refresh=false"]].concat())?;
    ensure!(!output.success(), "it was allowed: {}", output.stdout);
    let words = output.stderr.split_whitespace().filter(|word| *word != "│").collect::<Vec<_>>().join(" ");
    let arithmetic = "without this member, 1 of 2 voting members would be healthy, and 2 are needed";
    ensure!(words.contains("Member c1 can't leave") && words.contains(arithmetic), "{words}");
    ensure!(words.contains("These members are not healthy: b1: its service"), "{words}");
    ensure!(member_list(&lab, "a1")? == before, "the member list was changed");
    ensure!(lab.exec("c1", "systemctl is-active etcd-main")?.success(), "c1 was stopped");
    // With the member that was stopped back it goes.
    lab.exec("b1", "systemctl start etcd-main")?.ok()?;
    eventually("b1 is back", || Ok(assert_one_cluster(&lab, &THREE_HOSTS).is_ok()))?;
    fixture.terraform.apply()?;
    ClusterFixture { member_hosts: vec!["a1", "b1"], ..fixture }.assert_healthy()
}

#[test]
fn lost_data_a_stale_learner_and_a_forced_replacement_take_one_apply_each() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("dead-data")).start()?;
    let mut fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    let three = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?;

    let old = listed_member_id(&lab, "a1", "b1")?;
    let writer = Writer::start(&lab, &THREE_HOSTS)?;
    lab.exec(
        "b1",
        "systemctl kill --signal=KILL etcd-main; systemctl stop etcd-main; rm -rf /var/lib/etcd-members/main",
    )?
    .ok()?;
    let (took, _) = timed_apply(&fixture, &three, &[])?;
    fixture.assert_healthy()?;
    ensure!(listed_member_id(&lab, "a1", "b1")? != old, "b1 came back under its ID, without its data");
    let written = writer.stop()?;
    eprintln!("data lost: applied in {took:.1?}; {written}");
    written.assert_nothing_lost()?;

    let writer = Writer::start(&lab, &THREE_HOSTS)?;
    // etcd changes no membership before all have been connected for five seconds ("unhealthy cluster").
    let add = "member add b2 --learner --peer-urls=https://b2.main.etcd.internal:2380";
    eventually("etcd adds a learner", || Ok(run_etcdctl(&lab, "a1", add).is_ok()))?;
    writer.add_host("b2");
    let four = ["a1", "b1", "b2", "c1"];
    let (took, _) = timed_apply(&fixture, &Configuration::new(&lab, &four, ETCD_VERSION)?, &[])?;
    fixture.member_hosts = four.to_vec();
    fixture.assert_healthy()?;
    let written = writer.stop()?;
    eprintln!("a learner that was left behind: applied in {took:.1?}; {written}");
    written.assert_nothing_lost()?;

    let writer = Writer::start(&lab, &four)?;
    let old = listed_member_id(&lab, "a1", "b1")?;
    let replace = ["-replace=etcd_member.this[\"b1\"]"];
    let (took, _) = timed_apply(&fixture, &Configuration::new(&lab, &four, ETCD_VERSION)?, &replace)?;
    fixture.assert_healthy()?;
    ensure!(listed_member_id(&lab, "a1", "b1")? != old, "b1 was not replaced");
    let written = writer.stop()?;
    eprintln!("replaced on demand: applied in {took:.1?}; {written}");
    written.assert_nothing_lost()
}

#[test]
fn the_last_member_is_not_replaced() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("dead-last")).only_hosts(&["a1"]).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &["a1"])?;
    let output = fixture.terraform.run(&[&APPLY_ARGUMENTS[..], &["-replace=etcd_member.this[\"a1\"]"]].concat())?;
    ensure!(!output.success(), "it was replaced: {}", output.stdout);
    ensure!(output.stderr.contains("Member a1 can't leave"), "{}", output.stderr);
    fixture.assert_healthy()
}

#[test]
fn a_whole_cluster_is_destroyed_without_member_removals() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("dead-all")).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    let begun = Instant::now();
    fixture.terraform.destroy()?;
    let took = begun.elapsed();
    for host in FIVE_HOSTS {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
        let log = lab.exec(
            host,
            "journalctl -u etcd-main -o cat --no-pager | grep -c 'removed member\\|applied a configuration change'",
        )?;
        // The bootstrap logs one for each member on each member; a removal would be one more.
        ensure!(!log.stdout.trim().is_empty(), "no log on {host}");
        let removed = lab.exec(host, "journalctl -u etcd-main -o cat --no-pager | grep 'removed member'")?;
        ensure!(removed.stdout.is_empty(), "{host} saw a removal: {}", removed.stdout);
    }
    eprintln!("five destroyed in {took:.1?}");

    let fixture = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    lab.power_off("b2")?;
    let begun = Instant::now();
    let output = fixture.terraform.destroy()?;
    eprintln!("five destroyed, of which one was dead, in {:.1?}", begun.elapsed());
    ensure!(output.contains("The member's files stay on server b2"), "{output}");
    for host in ["a1", "a2", "b1", "c1"] {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }

    let fixture = ClusterFixture::bootstrap(&lab, &["a1", "a2", "b1", "c1"])?;
    let begun = Instant::now();
    fixture.terraform.run(&["destroy", "-auto-approve", "-input=false", "-no-color", "-parallelism=1"])?.ok()?;
    eprintln!("four destroyed one by one in {:.1?}", begun.elapsed());
    ["a1", "a2", "b1", "c1"].iter().try_for_each(|host| {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
        Ok(())
    })
}
