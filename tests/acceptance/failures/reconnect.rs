//! The service that closes a member's silent connections: what it heals, what it spares, and servers on which it can't
//! work.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, HostQuirk, Lab, LabSpec, System};

use super::half_open::CLOSE_STALE_CONNECTIONS_SCRIPT;
use crate::data::low_resources::{FILL_DATABASE_COMMANDS, SHORT_LOG_CONFIG};
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::{ETCD_3_6, README_ETCD_VERSION};
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{
    assert_no_leftovers, eventually, member_start_times, move_leader_to, run_etcdctl, run_on, wait_until,
};
use crate::harness::writer::Writer;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const RECONNECT_UNIT: &str = "etcd-reconnect@main.service";
pub(crate) const RECONNECT_ATTRIBUTE: &str = "close_silent_connections";
const NOT_CLOSED_CODE: &str = "silent-connections-not-closed";
/// The time within which a member has to reconnect. Without the service, it needs longer.
pub(crate) const MAX_RECONNECT_TIME: Duration = Duration::from_secs(60);

/// Has the NAT of the host's site forget its connections. Returns the time until `write` succeeds.
pub(crate) fn time_recovery_from_nat_loss(
    lab: &Lab,
    host: &str,
    timeout: Duration,
    write: impl Fn() -> Result<String>,
) -> Result<Duration> {
    eventually("the member accepts writes", || write().map(|_| true))?;
    lab.forget_connections(&lab.spec().site_of(host)?)?;
    let began = Instant::now();
    ensure!(write().is_err(), "the NAT of {host} has forgotten nothing");
    wait_until("the member accepts writes again", timeout, || write().map(|_| true))?;
    Ok(began.elapsed())
}

pub(crate) fn write_test_key(lab: &Lab, host: &str) -> Result<String> {
    run_etcdctl(lab, host, "--command-timeout=1s put back yes")
}

fn assert_member_reconnects(lab: &Lab, host: &str) -> Result<()> {
    let took = time_recovery_from_nat_loss(lab, host, MAX_RECONNECT_TIME, || write_test_key(lab, host))?;
    eprintln!("{host} accepts writes {took:.1?} after its NAT has forgotten");
    Ok(())
}

fn reconnect_service_runs(lab: &Lab, host: &str) -> Result<bool> {
    Ok(lab.exec(host, "pgrep -u etcd_reconnect")?.success())
}

#[test]
fn a_member_reconnects_by_itself_and_toggling_the_service_restarts_none() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("reconnect")).only_hosts(&HOSTS).start()?;
    let on_by_default = Configuration::new(&lab, &HOSTS, ETCD_3_6)?;
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &on_by_default)?.terraform;
    let before = member_start_times(&lab, &HOSTS)?;
    move_leader_to(&lab, &HOSTS, "b1")?;
    assert_member_reconnects(&lab, "a1")?;
    let read = "setpriv --reuid=etcd_reconnect --regid=etcd_reconnect --init-groups ls /etc/etcd/main";
    ensure!(lab.exec("a1", read)?.stderr.contains("Permission denied"));

    terraform.converge(&on_by_default.clone().with_cluster(RECONNECT_ATTRIBUTE, "false").render())?;
    for host in HOSTS {
        let left = lab.exec(host, "find /etc -name '*reconnect*'; getent passwd etcd_reconnect")?;
        ensure!(left.stdout.is_empty() && !reconnect_service_runs(&lab, host)?, "{left:?}");
    }
    terraform.converge(&on_by_default.render())?;
    ensure!(reconnect_service_runs(&lab, "a1")?);
    ensure!(member_start_times(&lab, &HOSTS)? == before, "a member was restarted");
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

#[test]
fn a_leader_reconnects_under_openrc_with_busybox() -> Result<()> {
    let lab =
        LabSpec::standard(&lab_prefix("reconnect-rc")).only_hosts(&HOSTS).with_system("a1", System::OpenRc).start()?;
    lab.apply_quirk("a1", HostQuirk::Busybox)?;
    let fixture = ClusterFixture::bootstrap_with_version(&lab, &HOSTS, ETCD_3_6)?;
    let writer = Writer::start(&lab, &HOSTS)?;
    move_leader_to(&lab, &HOSTS, "a1")?;
    assert_member_reconnects(&lab, "a1")?;
    lab.reboot("a1")?;
    move_leader_to(&lab, &HOSTS, "b1")?;
    assert_member_reconnects(&lab, "a1")?;
    writer.stop()?.assert_nothing_lost()?;
    fixture.terraform.assert_empty_plan()?;
    fixture.terraform.destroy()?;
    assert_no_leftovers(&lab)
}

/// IPv6 has no NAT here, so a1's own firewall loses the connections that it has.
#[test]
fn a_member_reconnects_over_ipv6() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("reconnect-6")).only_hosts(&HOSTS).dual_stack().start()?;
    let mut configuration = Configuration::new(&lab, &HOSTS, ETCD_3_6)?;
    for host in HOSTS {
        let addresses = lab.ipv6(host)?.context("no IPv6 addresses")?;
        configuration = configuration
            .with_server(host, "private_address", hcl_string(&addresses.private.to_string()))
            .with_server(host, "public_address", hcl_string(&addresses.public.to_string()));
    }
    let _scene = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &configuration)?;
    move_leader_to(&lab, &HOSTS, "b1")?;
    let forget = r#"set -e
        pairs=$(ss -6Htn state established '( sport = :2380 or dport = :2380 )' | awk '{ sub(/.*:/, "", $3); sub(/.*:/, "", $4); print $3 " . " $4 "," }')
        nft "table ip6 forgot {
            chain in { type filter hook input priority 0; tcp dport . tcp sport { $pairs } drop; }
            chain out { type filter hook postrouting priority 0; tcp sport . tcp dport { $pairs } drop; }
        }""#;
    run_on(&lab, "a1", forget)?;
    let began = Instant::now();
    ensure!(write_test_key(&lab, "a1").is_err(), "the firewall has forgotten nothing");
    wait_until("a1 accepts writes", MAX_RECONNECT_TIME, || write_test_key(&lab, "a1").map(|_| true))?;
    eprintln!("a1 accepts writes {:.1?} after its firewall has forgotten", began.elapsed());
    Ok(())
}

/// For each connection of a1 that this filter of `ss` selects: how many bytes it has sent, and for how many ms it has
/// received nothing.
fn connection_counters(lab: &Lab, filter: &str) -> Result<Vec<(u64, u64)>> {
    let text = run_on(lab, "a1", &format!("ss -HtniO state established '{filter}'"))?;
    let number = |line: &str, key: &str| {
        let value = line.split_whitespace().find_map(|word| word.strip_prefix(key));
        value.and_then(|value| value.parse().ok()).unwrap_or(0)
    };
    let each = text.lines().map(|line| (number(line, "bytes_acked:"), number(line, "lastack:")));
    Ok(each.collect())
}

/// How long a connection has to be idle before the service has surely examined it: longer than the limit of 7 s plus
/// two rounds of the service.
const IDLE_OBSERVATION_MS: u64 = 12_000;

#[test]
fn idle_connections_of_other_programs_to_the_peer_port_survive() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("reconnect-other")).only_hosts(&["a1", "a2"]).start()?;
    let _scene = ClusterFixture::bootstrap_with_version(&lab, &["a1"], ETCD_3_6)?;
    run_on(&lab, "a2", "systemd-run -q systemd-socket-activate --accept --listen=2380 sleep 600")?;
    eventually("a2 listens", || Ok(!run_on(&lab, "a2", "ss -Hltn sport = :2380")?.is_empty()))?;
    let far = lab.private_address("a2")?;
    for (user, port) in [("root", 40001), ("nobody", 40002), ("etcd-main", 40003)] {
        run_on(&lab, "a1", &format!("systemd-run -q --uid={user} nc -d -p {port} {far} 2380"))?;
    }
    eventually("only the connection of etcd's user is closed", || {
        let others = connection_counters(&lab, "( sport = :40001 or sport = :40002 )")?;
        let is_old = others.len() == 2 && others.iter().all(|(_, idle)| *idle > IDLE_OBSERVATION_MS);
        Ok(is_old && run_on(&lab, "a1", "journalctl -t etcd-reconnect")?.contains(":40003 to"))
    })
}

/// Thaws the disk of c1 even if the test fails: a frozen file system can't be unmounted.
struct FrozenDisk<'a>(&'a Lab);

impl Drop for FrozenDisk<'_> {
    fn drop(&mut self) {
        self.0.exec("c1", "fsfreeze --unfreeze /var/lib/etcd-members").ok();
    }
}

#[test]
fn a_transfer_to_a_stalled_disk_survives() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("reconnect-disk")).only_hosts(&HOSTS).start()?;
    lab.mount_slow_disk("c1", "/var/lib/etcd-members", 100_000)?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_3_6)?.with_member("config", SHORT_LOG_CONFIG);
    let fixture =
        ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &configuration.with_cluster("election_timeout", "1000"))?;
    move_leader_to(&lab, &HOSTS, "a1")?;
    run_on(&lab, "c1", "systemctl stop etcd-main")?;
    run_etcdctl(&lab, "a1", FILL_DATABASE_COMMANDS)?;
    let far = lab.public_address("c1")?.context("no address")?;
    let slow = format!(
        "set -e; tc qdisc add dev eth0 root handle 1: htb; tc class add dev eth0 parent 1: classid 1:1 htb rate 8mbit
        tc filter add dev eth0 parent 1: protocol ip u32 match ip dst {far} flowid 1:1"
    );
    run_on(&lab, "a1", &slow)?;
    run_on(&lab, "c1", "systemctl start --no-block etcd-main")?;
    let transfer = || -> Result<Option<u64>> {
        let all = connection_counters(&lab, &format!("dst {far}:2380"))?;
        Ok(all.into_iter().find(|(sent, _)| *sent > 1_000_000).map(|(_, idle)| idle))
    };
    eventually("the transfer begins", || Ok(transfer()?.is_some()))?;
    let frozen = FrozenDisk(&lab);
    run_on(&lab, "c1", "fsfreeze --freeze /var/lib/etcd-members")?;
    run_on(&lab, "a1", "tc qdisc del dev eth0 root")?;
    // The probes of the closed window come ever more seldom. An apply that waits meanwhile runs its own script on both
    // servers.
    let mut idle = Some(0);
    eventually("the transfer has been idle for long, or is gone", || {
        run_on(&lab, "a1", CLOSE_STALE_CONNECTIONS_SCRIPT)?;
        run_on(&lab, "c1", CLOSE_STALE_CONNECTIONS_SCRIPT)?;
        idle = transfer()?;
        Ok(idle.is_none_or(|idle| idle > IDLE_OBSERVATION_MS))
    })?;
    ensure!(idle.is_some(), "the transfer was cut");
    drop(frozen);
    fixture.assert_healthy()
}

/// A script that installs an `ss` that closes nothing, as on a kernel without `INET_DIAG_DESTROY`.
const INSTALL_BROKEN_SS_SCRIPT: &str =
    "printf '#!/bin/sh\\n[ \"$1\" = -K ] || exec /bin/ss \"$@\"\\n' >/usr/local/sbin/ss; chmod 755 /usr/local/sbin/ss";

#[test]
fn its_peers_reconnect_a_server_that_cannot_close_connections() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("reconnect-peer")).only_hosts(&HOSTS).start()?;
    run_on(&lab, "b1", INSTALL_BROKEN_SS_SCRIPT)?;
    let _fixture = ClusterFixture::bootstrap_with_version(&lab, &HOSTS, ETCD_3_6)?;
    move_leader_to(&lab, &HOSTS, "c1")?;
    assert_member_reconnects(&lab, "b1")
}

#[test]
fn a_server_that_cannot_close_connections_gets_a_warning_and_a_clean_plan() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("reconnect-not")).only_hosts(&HOSTS).start()?;
    run_on(&lab, "a1", "mv /bin/ss /bin/hidden")?;
    run_on(&lab, "b1", INSTALL_BROKEN_SS_SCRIPT)?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_3_6)?;
    let terraform = crate::harness::terraform::Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&configuration.render())?;
    let advice = ["not closed on a1", "iproute2", "tcp_retries2", RECONNECT_ATTRIBUTE];
    let output = terraform.run_with_codes("apply", &[])?.expect_warning(NOT_CLOSED_CODE, &advice)?.flat_text();
    ensure!(output.matches("not closed on a1").count() == 1, "{output}");
    run_on(&lab, "a1", "mv /bin/hidden /bin/ss")?;
    move_leader_to(&lab, &HOSTS, "c1")?;
    assert_member_reconnects(&lab, "a1")?;

    // c1 is a container that lacks the capability.
    let without = format!(
        "mkdir /etc/systemd/system/{RECONNECT_UNIT}.d; printf '[Service]\\nAmbientCapabilities=\\n' >/etc/systemd/system/{RECONNECT_UNIT}.d/container.conf
        systemctl daemon-reload; systemctl restart {RECONNECT_UNIT}"
    );
    run_on(&lab, "c1", &without)?;
    lab.forget_connections("A")?;
    for host in ["b1", "c1"] {
        eventually("the service gives up", || {
            Ok(lab.exec(host, &format!("systemctl is-failed {RECONNECT_UNIT}"))?.success())
        })?;
    }
    eventually("a1 is back", || write_test_key(&lab, "a1").map(|_| true))?;
    let advice = ["not closed on b1", "not closed on c1", "INET_DIAG_DESTROY"];
    let plan = terraform.run_with_codes("plan", &["-detailed-exitcode"])?;
    ensure!(!plan.expect_warning(NOT_CLOSED_CODE, &advice)?.flat_text().contains("not closed on a1"));
    terraform.converge(&configuration.with_member("tcp_retries2", "5").render())?;
    let plan = terraform.run_with_codes("plan", &[])?.expect_success()?;
    ensure!(!plan.warning_codes.contains(NOT_CLOSED_CODE), "{plan}");
    run_on(&lab, "c1", &format!("rm -r /etc/systemd/system/{RECONNECT_UNIT}.d"))?;
    terraform.destroy().map(drop)
}

#[test]
fn the_service_follows_the_cluster_and_waits_for_a_server_that_is_down() -> Result<()> {
    let four = ["a1", "a2", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("reconnect-down")).only_hosts(&four).start()?;
    lab.set_all_link_delays(Delay::ms(5.0))?;
    let three = Configuration::new(&lab, &HOSTS, ETCD_3_6)?;
    let terraform =
        ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &three.clone().with_cluster(RECONNECT_ATTRIBUTE, "false"))?
            .terraform;
    let before = member_start_times(&lab, &HOSTS)?;
    lab.stop_sshd("c1")?;
    terraform.write_file("main.tf", &three.render())?;
    terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(reconnect_service_runs(&lab, "a1")? && !reconnect_service_runs(&lab, "c1")?);
    lab.start_sshd("c1")?;
    terraform.converge(&three.render())?;
    ensure!(reconnect_service_runs(&lab, "c1")?);

    // As after an upgrade of the provider, the plan finds no service. Then the server goes down.
    run_on(
        &lab,
        "c1",
        &format!(
            "systemctl disable --now {RECONNECT_UNIT}; rm /etc/systemd/system/{RECONNECT_UNIT} /etc/etcd-reconnect/main"
        ),
    )?;
    terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
    lab.stop_sshd("c1")?;
    terraform.apply_in_other_job("saved")?.expect_warning("member-not-changed", &["c1"])?;
    lab.start_sshd("c1")?;
    terraform.converge(&three.render())?;
    ensure!(reconnect_service_runs(&lab, "c1")?);
    ensure!(member_start_times(&lab, &HOSTS)? == before, "a member was restarted");

    let grown = Configuration::new(&lab, &four, ETCD_3_6)?.with_server("a2", "peer_port", "2390");
    terraform.converge(&grown.render())?;
    terraform.converge(&grown.with_cluster("election_timeout", "2500").render())?;
    let script = lab.read_file("c1", "/etc/etcd-reconnect/main")?;
    ensure!(script.contains("dport = :2390") && script.contains("limit=10000"), "{script}");
    Ok(())
}

#[test]
fn the_newest_etcd_reconnects_without_the_service() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("reconnect-itself")).only_hosts(&HOSTS).start()?;
    let _fixture = ClusterFixture::bootstrap_with_version(&lab, &HOSTS, README_ETCD_VERSION)?;
    move_leader_to(&lab, &HOSTS, "a1")?;
    for host in ["b1", "a1"] {
        ensure!(!reconnect_service_runs(&lab, host)?);
        assert_member_reconnects(&lab, host)?;
    }
    Ok(())
}
