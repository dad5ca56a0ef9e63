//! A can't reach B, and C reaches both.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, HostQuirk, Lab, LabSpec, System};

use super::leader::leader_timer_log;
use super::outbound::relay_host;
use crate::disasters::rollback::{rollback_hcl, save_snapshot};
use crate::failures::reconnect::write_test_key;
use crate::harness::configuration::{Configuration, STATUS_HCL};
use crate::harness::etcd_version::VERSION_WITH_ANY_SOURCE;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{
    assert_no_leftovers, eventually, leader_host, member_start_times, move_leader_to, run_etcdctl, run_on, wait_until,
};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

fn three_hosts(name: &str) -> LabSpec {
    LabSpec::standard(&lab_prefix(name)).only_hosts(&HOSTS)
}

fn with_timer(lab: &Lab) -> Result<Configuration> {
    Ok(Configuration::new(lab, &lab.hosts(), VERSION_WITH_ANY_SOURCE)?.with_cluster("leader_networks", r#"["A", "B"]"#))
}

/// Bootstraps a cluster with RBAC on all hosts, and lets b1 lead.
fn bootstrap<'a>(lab: &'a Lab, configuration: &Configuration) -> Result<Terraform<'a>> {
    lab.set_all_link_delays(Delay::ms(10.0))?;
    let terraform = ClusterFixture::bootstrap_with_config(lab, &lab.hosts(), configuration)?.terraform;
    run_on(lab, "a1", "etcdctl-main user add root --no-password && etcdctl-main auth enable")?;
    move_leader_to(lab, &lab.hosts(), "b1")?;
    if configuration.cluster.contains_key("leader_networks") {
        for host in lab.hosts() {
            eventually("the timer runs", || Ok(lab.exec(host, "pgrep -f '[r]eturn-leader'")?.success()))?;
        }
    }
    Ok(terraform)
}

fn cut(lab: &Lab) -> Result<()> {
    lab.cut_link("A", "B")?;
    eventually("a1 is stranded", || Ok(write_test_key(lab, "a1").is_err()))
}

/// Whether `host` has received data from `peer` within the five seconds for which the status counts a peer as heard.
fn has_heard(lab: &Lab, host: &str, peer: &str) -> Result<bool> {
    let address = lab.public_address(peer)?.context("no public address")?;
    let sockets = run_on(lab, host, &format!("ss -Htin state established dst {address}:2380"))?;
    let mut ages_ms =
        sockets.split_whitespace().filter_map(|field| field.strip_prefix("lastrcv:")?.parse::<u64>().ok());
    Ok(ages_ms.any(|age| age < 5000))
}

fn timer_logs(lab: &Lab) -> String {
    let log = |host| format!("{host}: {}\n", leader_timer_log(lab, host).unwrap_or_default());
    lab.hosts().into_iter().map(log).collect()
}

fn assert_rescue(lab: &Lab) -> Result<()> {
    let began = Instant::now();
    cut(lab)?;
    eventually("a1 takes writes", || Ok(write_test_key(lab, "a1").is_ok())).with_context(|| timer_logs(lab))?;
    eprintln!("{}: a1 takes writes {:.1?} after the cut", lab.prefix(), began.elapsed());
    ensure!(leader_host(lab, &lab.hosts())? == "c1");
    Ok(())
}

fn wait_for_log(lab: &Lab, host: &str, text: &str) -> Result<()> {
    eventually(text, || Ok(leader_timer_log(lab, host)?.contains(text))).with_context(|| timer_logs(lab))
}

fn status_field(lab: &Lab, name: &str) -> Result<u64> {
    let status: serde_json::Value = serde_json::from_str(&run_etcdctl(lab, "b1", "endpoint status -w json")?)?;
    status[0]["Status"][name].as_u64().with_context(|| format!("no {name}"))
}

#[test]
fn the_timer_rescues_a_stranded_member_and_ignores_a_dead_one() -> Result<()> {
    let lab = three_hosts("route").start()?;
    let terraform = bootstrap(&lab, &with_timer(&lab)?)?;
    let term = status_field(&lab, "raftTerm")?;
    lab.power_off("a1")?;
    wait_for_log(&lab, "b1", "no steady connection to a1")?;
    let index = status_field(&lab, "raftIndex")?;
    // Without its note, the timer repeats its reason in the next round.
    for _ in 0..3 {
        let note = "/run/terraform-provider-etcd.leader-main.said";
        run_on(&lab, "b1", &format!("rm {note}"))?;
        eventually("the timer has another round", || Ok(lab.read_file("b1", note).is_ok()))?;
    }
    ensure!(status_field(&lab, "raftIndex")? == index, "the timer keeps writing");
    lab.power_on("a1")?;
    eventually("the leader withdraws its request", || {
        Ok(run_etcdctl(&lab, "a1", "get terraform-provider-etcd/main/request")?.is_empty())
    })?;
    ensure!(status_field(&lab, "raftTerm")? == term, "{}", timer_logs(&lab));

    assert_rescue(&lab)?;
    lab.heal_link("A", "B")?;
    wait_for_log(&lab, "b1", "has not held for five minutes")?;
    ensure!(leader_host(&lab, &HOSTS)? == "c1");
    terraform.converge(&with_timer(&lab)?.with_cluster("leader_networks", r#"["B"]"#).render())?;
    // The note has outlasted that apply. The measurement below waits for the five minutes.
    run_on(&lab, "b1", "rm /run/terraform-provider-etcd.leader-main.cut")?;
    wait_for_log(&lab, "c1", "The leadership moved")
}

#[test]
fn the_timer_rescues_a_site_of_five_members_under_openrc() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("route-five")).with_system("b1", System::OpenRc).start()?;
    lab.apply_quirk("b1", HostQuirk::Busybox)?;
    let terraform = bootstrap(&lab, &with_timer(&lab)?)?;
    assert_rescue(&lab)?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

#[test]
fn the_timer_rescues_a_member_behind_ssh_links() -> Result<()> {
    let lab = three_hosts("route-links").only_hosts(&["a1", "b1"]).with_host(relay_host()).start()?;
    let linked = with_timer(&lab)?.with_server("a1", "outbound_only", "true").with_server("a1", "peer_port", "2390");
    let _terraform = bootstrap(&lab, &linked)?;
    assert_rescue(&lab)
}

#[test]
fn the_provider_names_the_bridge_and_keeps_it_running() -> Result<()> {
    let lab = three_hosts("route-pairs").start()?;
    let of = |hosts: &[&str]| -> Result<Configuration> {
        // Without that service, etcd's metric goes on counting the dead peer.
        Ok(Configuration::new(&lab, hosts, VERSION_WITH_ANY_SOURCE)?.with_cluster("close_silent_connections", "false"))
    };
    let terraform = bootstrap(&lab, &of(&HOSTS)?)?;
    let status = || {
        terraform.write_file("status.tf", STATUS_HCL)?;
        terraform.run_with_codes("apply", &["-refresh-only"])?.expect_success()?;
        terraform.write_file("status.tf", "")?;
        terraform.output_value("status")
    };
    cut(&lab)?;
    eventually("the last data across the cut is old", || {
        Ok(!has_heard(&lab, "a1", "b1")? && !has_heard(&lab, "b1", "a1")?)
    })?;
    let problems = status()?["problems"].to_string();
    ensure!(problems.contains("c1 reaches all members"), "{problems}");
    let plan =
        terraform.run_with_codes("plan", &[])?.expect_warning("route-broken", &["etcd_move_leader"])?.flat_text();
    run_on(&lab, "b1", plan.split('`').find(|part| part.starts_with("sudo etcdctl")).context("no command")?)?;
    eventually("a1 takes writes", || Ok(write_test_key(&lab, "a1").is_ok()))?;
    let bridged = status()?;
    ensure!(
        bridged["failures_tolerated"] == 0 && bridged["expendable_networks"] == serde_json::json!(["A", "B"]),
        "{bridged:#}"
    );

    let before = (status_field(&lab, "raftTerm")?, member_start_times(&lab, &HOSTS)?);
    let invoke = |action: &str, arguments: &str| {
        terraform.write_file(
            "action.tf",
            &format!("action {action:?} \"it\" {{\nconfig {{\ncluster = etcd_cluster.main\n{arguments}\n}}\n}}\n"),
        )?;
        terraform.run_with_codes("apply", &[&format!("-invoke=action.{action}.it")])
    };
    invoke("etcd_restart", "servers = [\"c1\"]")?.expect_refusal("member-bridges-cut", &["Repair the route"])?;
    invoke("etcd_defragment", "servers = [\"c1\"]")?
        .expect_refusal("action-defragment-unsafe", &["Repair the route"])?;
    ensure!(!invoke("etcd_move_leader", "")?.output.success());
    terraform.write_file("main.tf", &of(&HOSTS[..2])?.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("leaving-bridges-cut", &["Repair the route"])?;
    ensure!((status_field(&lab, "raftTerm")?, member_start_times(&lab, &HOSTS)?) == before);
    lab.heal_link("A", "B")?;
    terraform.apply().map(drop)
}

#[test]
fn an_apply_that_holds_the_lock_rescues_the_member_that_it_waits_for() -> Result<()> {
    let lab = three_hosts("route-locked").start()?;
    let terraform = bootstrap(&lab, &with_timer(&lab)?)?;
    let changed = with_timer(&lab)?.with_member("config", r#"each.key == "a1" ? { snapshot-count = 5000 } : null"#);
    terraform.write_file("main.tf", &changed.render())?;
    // The new etcd waits for its database until the route is cut.
    run_on(
        &lab,
        "a1",
        "systemd-run --quiet --unit hold flock /var/lib/etcd-members/main/member/snap/db sh -c 'touch /run/held; sleep 300'",
    )?;
    let mut running = terraform.start_in_background(&["apply", "-auto-approve", "-input=false"])?;
    eventually("a1 restarts", || Ok(lab.read_file("a1", "/run/held").is_ok()))?;
    lab.cut_link("A", "B")?;
    let cut_at = Instant::now();
    run_on(&lab, "a1", "systemctl stop hold")?;
    wait_until("a1 takes writes", Duration::from_secs(150), || Ok(write_test_key(&lab, "a1").is_ok()))?;
    eprintln!("under the lock, a1 takes writes {:.1?} after the cut", cut_at.elapsed());
    ensure!(!running.has_ended()? && leader_host(&lab, &HOSTS)? == "c1");
    lab.heal_link("A", "B")?;
    running.wait()?.ok().map(drop)
}

#[test]
fn a_rollback_begins_on_the_server_that_reaches_all() -> Result<()> {
    let lab = three_hosts("route-rollback").start()?;
    let plain = Configuration::new(&lab, &HOSTS, VERSION_WITH_ANY_SOURCE)?;
    let terraform = bootstrap(&lab, &plain)?;
    save_snapshot(&lab, &terraform, "saved.db")?;
    cut(&lab)?;
    terraform
        .write_file("main.tf", &plain.with_cluster("recovery", rollback_hcl(&terraform, "saved.db", &[])?).render())?;
    terraform.run_with_codes("apply", &["-target=etcd_cluster.main"])?.expect_success()?;
    ensure!(leader_host(&lab, &["c1"])? == "c1");
    let running = terraform.start_in_background(&["apply", "-auto-approve", "-input=false"])?;
    for host in HOSTS {
        eventually("the member takes writes", || Ok(write_test_key(&lab, host).is_ok())).context(host)?;
    }
    lab.heal_link("A", "B")?;
    running.wait()?.ok().map(drop)
}

fn moves(lab: &Lab) -> usize {
    timer_logs(lab).matches("The leadership moved").count()
}

fn lossy(loss_percent: f64) -> Delay {
    Delay { loss_percent, ..Delay::ms(10.0) }
}

#[test]
fn the_leader_returns_over_a_poor_line_but_not_to_a_lossy_route() -> Result<()> {
    let lab = three_hosts("route-lossy").start()?;
    let _terraform = bootstrap(&lab, &with_timer(&lab)?)?;
    move_leader_to(&lab, &HOSTS, "c1")?;
    lab.set_link_delay("A", "B", lossy(25.0))?;
    eventually("a timer decides", || Ok(moves(&lab) > 0 || timer_logs(&lab).contains("loses too many packets")))?;
    ensure!(moves(&lab) == 0, "{}", timer_logs(&lab));
    lab.set_all_link_delays(Delay { ms: 75.0, jitter_ms: 15.0, loss_percent: 1.0 })?;
    wait_for_log(&lab, "c1", "The leadership moved")
}

#[test]
#[ignore = "a measurement: tests/slow broken-route"]
fn how_often_a_lossy_follower_moves_the_leader() -> Result<()> {
    let lab = three_hosts("route-follower").start()?;
    let _terraform = bootstrap(&lab, &with_timer(&lab)?)?;
    for site in ["B", "C"] {
        lab.set_link_delay("A", site, lossy(40.0))?;
    }
    std::thread::sleep(Duration::from_secs(600));
    eprintln!("moves in ten minutes with a lossy follower: {}", moves(&lab));
    ensure!(moves(&lab) <= 1, "{}", timer_logs(&lab));
    Ok(())
}

/// The CPU time of the timer's script and of the programs that it has run.
fn timer_cpu_time(lab: &Lab, host: &str) -> Result<Duration> {
    let ticks = run_on(lab, host, "awk '{ print $14 + $15 + $16 + $17 }' /proc/$(pgrep -of '[r]eturn-leader')/stat")?;
    Ok(Duration::from_millis(10 * ticks.trim().parse::<u64>()?))
}

#[test]
#[ignore = "a measurement: tests/slow broken-route"]
fn how_long_a_broken_route_strands_a_site() -> Result<()> {
    let (timed, plain) = (three_hosts("route-timer").start()?, three_hosts("route-plain").start()?);
    let _states = (
        bootstrap(&timed, &with_timer(&timed)?)?,
        bootstrap(&plain, &Configuration::new(&plain, &HOSTS, VERSION_WITH_ANY_SOURCE)?)?,
    );
    cut(&plain)?;
    let cut_at = Instant::now();
    let index = status_field(&timed, "raftIndex")?;
    let before = HOSTS.map(|host| timer_cpu_time(&timed, host));
    std::thread::sleep(Duration::from_secs(60));
    for (host, before) in HOSTS.into_iter().zip(before) {
        eprintln!("the timer on {host} takes {:.2?} of CPU time in a minute", timer_cpu_time(&timed, host)? - before?);
    }
    ensure!(status_field(&timed, "raftIndex")? == index, "a healthy cluster writes");
    assert_rescue(&timed)?;
    timed.heal_link("A", "B")?;
    let healed_at = Instant::now();
    std::thread::sleep(Duration::from_secs(290));
    ensure!(leader_host(&timed, &HOSTS)? == "c1", "the leader has returned early");
    wait_until("the leader returns", Duration::from_secs(120), || Ok(leader_host(&timed, &HOSTS)? != "c1"))?;
    eprintln!("the leader returns {:.0?} after the end of the cut", healed_at.elapsed());
    let takes_writes = write_test_key(&plain, "a1").is_ok();
    eprintln!("without the timer, a1 takes writes after {:.0?}: {takes_writes}", cut_at.elapsed());
    Ok(())
}
