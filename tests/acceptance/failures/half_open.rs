//! A NAT forgets its connections: both ends still consider them open, and their packets are dropped.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec};

pub(crate) mod believed_lost;

use super::reconnect::RECONNECT_ATTRIBUTE;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{eventually, move_leader_to, run_etcdctl, wait_until};
use crate::harness::writer::Writer;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const SYSCTL_FILE: &str = "/etc/sysctl.d/60-etcd-main.conf";
/// The script that closes stale connections.
pub(crate) const CLOSE_STALE_CONNECTIONS_SCRIPT: &str = concat!(
    "unit=etcd-main.service ports=2380 limit=7000 dead= lost=\n",
    include_str!("../../../src/host/answers.sh"),
    include_str!("../../../src/host/init/systemd.sh"),
    include_str!("../../../src/etcd/reconnect/silence.sh"),
    include_str!("../../../src/fleet/members/stale_connections.sh")
);

fn tcp_retries2(lab: &Lab, host: &str) -> Result<String> {
    Ok(lab.exec(host, "cat /proc/sys/net/ipv4/tcp_retries2")?.ok()?.trim().to_owned())
}

/// A cluster without the service that closes silent connections.
fn config_without_reconnect(lab: &Lab, retries: Option<u8>) -> Result<Configuration> {
    let configuration = Configuration::new(lab, &THREE_HOSTS, ETCD_3_6)?.with_cluster(RECONNECT_ATTRIBUTE, "false");
    Ok(match retries {
        Some(number) => configuration.with_member("tcp_retries2", number.to_string()),
        None => configuration,
    })
}

/// Whether the member on this host has not heard from its leader for some seconds. The test is a linearizable read,
/// which needs the leader.
fn has_lost_leader(lab: &Lab, host: &str) -> bool {
    run_etcdctl(lab, host, "--command-timeout=5s get one").is_err()
}

/// Makes the member on `leads` the leader, has the NAT in front of `follower` forget its connections, and waits until
/// the follower has lost its leader.
fn cut_follower_off(lab: &Lab, follower: &str, leads: &str) -> Result<()> {
    move_leader_to(lab, &THREE_HOSTS, leads)?;
    lab.forget_connections(&lab.spec().site_of(follower)?)?;
    eventually("the follower falls silent", || Ok(has_lost_leader(lab, follower)))
}

/// How long the member on `a1`, a follower, is without a leader after the NAT in front of it has forgotten its
/// connections.
fn measure_leaderless_time(lab: &Lab, timeout: Duration) -> Result<Duration> {
    let writer = Writer::start(lab, &THREE_HOSTS)?;
    let begun = Instant::now();
    cut_follower_off(lab, "a1", "b1")?;
    wait_until("a1 has a leader again", timeout, || Ok(run_etcdctl(lab, "a1", "get one").is_ok()))?;
    let took = begun.elapsed();
    let written = writer.stop()?;
    eprintln!("a NAT that forgot a1's connections: a1 was without a leader for {took:.0?}; {written}");
    written.assert_nothing_lost()?;
    Ok(took)
}

/// A joining etcd queries a1 first, whose member list is outdated.
#[test]
fn a_member_joins_while_the_first_peer_lags() -> Result<()> {
    check_join_with_lagging_peer("lagging", "false")
}

#[test]
fn a_member_joins_while_the_service_reconnects_the_first_peer() -> Result<()> {
    check_join_with_lagging_peer("lagging-on", "null")
}

fn check_join_with_lagging_peer(name: &str, closes_connections: &str) -> Result<()> {
    let four = ["a1", "b1", "b2", "c1"];
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&four).start()?;
    let three = Configuration::new(&lab, &THREE_HOSTS, ETCD_3_6)?.with_cluster(RECONNECT_ATTRIBUTE, closes_connections);
    let mut fixture = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &three)?;
    move_leader_to(&lab, &THREE_HOSTS, "b1")?;
    let add = "member add b2 --learner --peer-urls https://b2.main.etcd.internal:2380";
    // etcd changes its list only after its peers were connected for some seconds.
    let mut added = String::new();
    eventually("a learner is added", || {
        added = run_etcdctl(&lab, "b1", add)?;
        Ok(true)
    })?;
    let id = added.split_whitespace().nth(1).context("no ID")?;
    // As an apply leaves it that has met the fault: a1 has not heard of the learner.
    run_etcdctl(&lab, "b1", &format!("member remove {id}"))?;
    lab.forget_connections("A")?;
    // Within the same second, etcd would give it the ID that was just removed.
    eventually("the learner is added again", || run_etcdctl(&lab, "b1", add).map(|_| true))?;
    let grown = Configuration::new(&lab, &four, ETCD_3_6)?.with_cluster(RECONNECT_ATTRIBUTE, closes_connections);
    fixture.terraform.write_file("main.tf", &grown.render())?;
    fixture.terraform.apply()?;
    fixture.member_hosts = four.to_vec();
    fixture.assert_healthy()
}

#[test]
fn silent_connections_time_out_sooner() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("silent-5")).only_hosts(&THREE_HOSTS).start()?;
    lab.set_all_link_delays(Delay::ms(25.0))?;
    let before = tcp_retries2(&lab, "a1")?;
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &config_without_reconnect(&lab, Some(5))?)?;
    for host in THREE_HOSTS {
        ensure!(tcp_retries2(&lab, host)? == "5", "{host} has {}", tcp_retries2(&lab, host)?);
        ensure!(lab.read_file(host, SYSCTL_FILE)?.contains("tcp_retries2 = 5"));
    }
    fixture.assert_healthy()?;
    measure_leaderless_time(&lab, Duration::from_secs(60))?;

    // By hand: the plan shows it, and an apply repairs it, without a restart.
    let started = crate::harness::observe::member_start_times(&lab, &THREE_HOSTS)?;
    lab.exec("b1", "echo 9 >/proc/sys/net/ipv4/tcp_retries2")?.ok()?;
    let plan = fixture.terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(plan.contains("tcp_retries2") && plan.contains("9 -> 5"), "{plan}");
    fixture.terraform.apply()?;
    ensure!(tcp_retries2(&lab, "b1")? == "5");

    // Back to what it was.
    fixture.terraform.write_file("main.tf", &config_without_reconnect(&lab, None)?.render())?;
    fixture.terraform.apply()?;
    fixture.assert_healthy()?;
    for host in THREE_HOSTS {
        ensure!(tcp_retries2(&lab, host)? == before, "{host} has {}", tcp_retries2(&lab, host)?);
        ensure!(!lab.exec(host, &format!("test -e {SYSCTL_FILE}"))?.success());
    }
    ensure!(crate::harness::observe::member_start_times(&lab, &THREE_HOSTS)? == started, "a member was restarted");

    // With Linux's own timeout it would be a minute and a half before the member is well again. An apply that waits for
    // a member has every server do this. (Except a1, which still sends separate requests to the peers that it had
    // lost.)
    cut_follower_off(&lab, "b1", "c1")?;
    let mut closed = 0;
    wait_until("b1 has a leader again", Duration::from_secs(45), || {
        for host in THREE_HOSTS {
            closed += lab.exec(host, CLOSE_STALE_CONNECTIONS_SCRIPT)?.ok()?.matches("closed[]=").count();
        }
        Ok(!has_lost_leader(&lab, "b1"))
    })?;
    ensure!(closed > 0, "nothing was closed");
    fixture.assert_healthy()?;
    ensure!(crate::harness::observe::member_start_times(&lab, &THREE_HOSTS)? == started, "a member was restarted");

    // And when the members go.
    fixture.terraform.write_file("main.tf", &config_without_reconnect(&lab, Some(6))?.render())?;
    fixture.terraform.apply()?;
    ensure!(tcp_retries2(&lab, "a1")? == "6");
    fixture.terraform.destroy()?;
    for host in THREE_HOSTS {
        ensure!(tcp_retries2(&lab, host)? == before, "{host} has {}", tcp_retries2(&lab, host)?);
        ensure!(!lab.exec(host, &format!("test -e {SYSCTL_FILE}"))?.success());
    }
    Ok(())
}

/// The local ports of b1's connections to c1's peer port.
fn ports_from_b1_to_c1(lab: &Lab) -> Result<BTreeSet<String>> {
    let list =
        "ss -Htn state established 'dst 203.0.113.30 and dport = :2380' | awk '{ sub(/.*:/, \"\", $3); print $3 }'";
    Ok(lab.exec("b1", list)?.ok()?.lines().map(str::to_owned).collect())
}

/// Drops c1's data on the streams that b1 opened, as if c1 had closed them during a cut. b1 sends nothing on them, so
/// it notices no loss, and c1 responds to the kernel's probes.
#[test]
fn silent_streams_are_dialed_again() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("silent-in")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &config_without_reconnect(&lab, None)?)?;
    fixture.assert_healthy()?;
    let started = crate::harness::observe::member_start_times(&lab, &THREE_HOSTS)?;
    let streams_lost_with = |host| {
        let peer =
            format!("\"remote-peer-id\":\"{:x}\"", crate::harness::observe::member_status(&lab, host)?.member_id);
        let log = lab.exec("b1", "journalctl --sync; journalctl -u etcd-main -o cat")?.ok()?;
        anyhow::Ok(log.lines().filter(|line| line.contains("lost TCP streaming") && line.contains(&peer)).count())
    };
    let (lost_with_a1, lost_with_c1) = (streams_lost_with("a1")?, streams_lost_with("c1")?);
    // It may close a connection that is idle in etcd's pool, but no stream.
    let healthy = lab.exec("b1", CLOSE_STALE_CONNECTIONS_SCRIPT)?.ok()?;
    ensure!(streams_lost_with("c1")? == lost_with_c1, "closed on a healthy member: {healthy}");
    let before = ports_from_b1_to_c1(&lab)?;
    ensure!(before.len() >= 2, "b1 has dialled {before:?}");
    let ports = before.iter().cloned().collect::<Vec<_>>().join(", ");
    let lose = format!(
        "nft -f - <<'END'\ntable inet lost {{\n chain out {{\n  type filter hook output priority 0\n  \
         tcp sport 2380 tcp dport {{ {ports} }} tcp flags & (psh | fin | rst) != 0 drop\n }}\n}}\nEND"
    );
    lab.exec("c1", &lose)?.ok()?;
    // One may have been silent for a little shorter than the other.
    let mut closed = String::new();
    eventually("they are closed, and b1 dials anew", || {
        closed += &lab.exec("b1", CLOSE_STALE_CONNECTIONS_SCRIPT)?.ok()?;
        let after = ports_from_b1_to_c1(&lab)?;
        Ok(after.len() >= 2 && after.is_disjoint(&before))
    })?;
    ensure!(closed.contains("closed[]=203.0.113.30:2380"), "nothing was closed: {closed}");
    ensure!(streams_lost_with("c1")? > lost_with_c1, "etcd has logged no lost stream");
    ensure!(streams_lost_with("a1")? == lost_with_a1, "closed to a healthy member: {healthy} {closed}");
    ensure!(crate::harness::observe::member_start_times(&lab, &THREE_HOSTS)? == started, "a member was restarted");
    fixture.assert_healthy()?;
    fixture.terraform.destroy().map(drop)
}

/// The NAT in front of a member that has just restarted forgets its connections. The rolling change waits for the
/// silent connections, closes them, and continues. Linux alone would keep a member waiting for longer than the change's
/// timeout.
#[test]
fn a_rolling_change_continues_after_connections_fell_silent() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("silent-roll")).only_hosts(&THREE_HOSTS).start()?;
    lab.set_all_link_delays(Delay::ms(25.0))?;
    // Those of SSH are forgotten too, and detected as lost after three missed responses.
    let good = config_without_reconnect(&lab, None)?.with_ssh("keep_alive", hcl_string("3s"));
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &good)?;
    move_leader_to(&lab, &THREE_HOSTS, "c1")?;
    let before = crate::harness::observe::member_start_times(&lab, &THREE_HOSTS)?;
    let writer = Writer::start(&lab, &THREE_HOSTS)?;
    // With the kernel alone it takes longer.
    let other = good
        .clone()
        .with_member("config", "{ \"snapshot-count\" = \"20000\" }")
        .with_member("timeouts", "{ update = \"80s\" }");
    fixture.terraform.write_file("main.tf", &other.render())?;
    let mut running =
        fixture.terraform.start_in_background(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
    let began = Instant::now();
    eventually("b1 is restarted and back", || {
        Ok(crate::harness::observe::member_start_times(&lab, &["b1"])?["b1"] != before["b1"]
            && run_etcdctl(&lab, "b1", "get one").is_ok())
    })?;
    lab.forget_connections("B")?;
    eventually("b1 falls silent", || Ok(has_lost_leader(&lab, "b1")))?;
    ensure!(!running.has_ended()?, "the change was over before b1 fell silent");
    running.wait()?.ok()?;
    eprintln!("connections of b1 fell silent: applied in {:.0?}", began.elapsed());
    let after = crate::harness::observe::member_start_times(&lab, &THREE_HOSTS)?;
    ensure!(THREE_HOSTS.iter().all(|host| after[*host] != before[*host]), "not all were restarted");
    let written = writer.stop()?;
    eprintln!("{written}");
    written.assert_nothing_lost()?;
    fixture.assert_healthy()?;
    fixture.terraform.destroy().map(drop)
}
