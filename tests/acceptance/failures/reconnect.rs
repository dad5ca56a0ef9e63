//! The service that closes a member's silent connections: what it heals, what it spares, and servers on which it can't work.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Delay, Lab, System, Trait};

use super::half_open::HANG_UP;
use crate::data::scarcity::{FILL, SHORT_LOG};
use crate::harness::configuration::{Configuration, quoted};
use crate::harness::etcd_version::WITH_ANY_SOURCE;
use crate::harness::outside::{ctl, eventually, nothing_left, on, started, to_lead, within};
use crate::harness::scene::Scene;
use crate::harness::writer::Writer;
use crate::prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const UNIT: &str = "etcd-reconnect@main.service";
pub(crate) const SWITCH: &str = "close_silent_connections";
const NOT_CLOSED: &str = "silent-connections-not-closed";
/// Without the service, a member needs longer than this.
pub(crate) const SOONER_THAN_LINUX: Duration = Duration::from_secs(60);

/// Has the NAT of the host's site forget its connections. Returns the time until `write` succeeds.
pub(crate) fn after_nat_forgets(
    lab: &Lab,
    host: &str,
    patience: Duration,
    write: impl Fn() -> Result<String>,
) -> Result<Duration> {
    eventually("the member accepts writes", || write().map(|_| true))?;
    lab.forget_connections(&lab.spec().site_of(host)?)?;
    let began = Instant::now();
    ensure!(write().is_err(), "the NAT of {host} has forgotten nothing");
    within("the member accepts writes again", patience, || write().map(|_| true))?;
    Ok(began.elapsed())
}

pub(crate) fn put(lab: &Lab, host: &str) -> Result<String> {
    ctl(lab, host, "--command-timeout=1s put back yes")
}

fn heals(lab: &Lab, host: &str) -> Result<()> {
    let took = after_nat_forgets(lab, host, SOONER_THAN_LINUX, || put(lab, host))?;
    eprintln!("{host} accepts writes {took:.1?} after its NAT has forgotten");
    Ok(())
}

fn has_service(lab: &Lab, host: &str) -> Result<bool> {
    Ok(lab.exec(host, "pgrep -u etcd_reconnect")?.success())
}

#[test]
fn a_member_reconnects_by_itself_and_the_switch_restarts_none() -> Result<()> {
    let lab = Builder::standard(&prefix("reconnect")).only(&HOSTS).up()?;
    let on_by_default = Configuration::new(&lab, &HOSTS, WITH_ANY_SOURCE)?;
    let terraform = Scene::bootstrap_with_config(&lab, &HOSTS, &on_by_default)?.terraform;
    let before = started(&lab, &HOSTS)?;
    to_lead(&lab, &HOSTS, "b1")?;
    heals(&lab, "a1")?;
    let read = "setpriv --reuid=etcd_reconnect --regid=etcd_reconnect --init-groups ls /etc/etcd/main";
    ensure!(lab.exec("a1", read)?.stderr.contains("Permission denied"));

    terraform.converge(&on_by_default.clone().cluster(SWITCH, "false").render())?;
    for host in HOSTS {
        let left = lab.exec(host, "find /etc -name '*reconnect*'; getent passwd etcd_reconnect")?;
        ensure!(left.stdout.is_empty() && !has_service(&lab, host)?, "{left:?}");
    }
    terraform.converge(&on_by_default.render())?;
    ensure!(has_service(&lab, "a1")?);
    ensure!(started(&lab, &HOSTS)? == before, "a member was restarted");
    terraform.destroy()?;
    nothing_left(&lab)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_leader_reconnects_under_openrc_with_busybox() -> Result<()> {
    let lab = Builder::standard(&prefix("reconnect-rc"))
        .only(&HOSTS)
        .system("a1", System::OpenRc)
        .up()?;
    lab.give("a1", Trait::Busybox)?;
    let scene = Scene::bootstrap_with_version(&lab, &HOSTS, WITH_ANY_SOURCE)?;
    let writer = Writer::start(&lab, &HOSTS)?;
    to_lead(&lab, &HOSTS, "a1")?;
    heals(&lab, "a1")?;
    lab.reboot("a1")?;
    to_lead(&lab, &HOSTS, "b1")?;
    heals(&lab, "a1")?;
    writer.stop()?.nothing_lost()?;
    scene.terraform.nothing_to_do()?;
    scene.terraform.destroy()?;
    nothing_left(&lab)
}

/// IPv6 has no NAT here, so a1's own firewall loses the connections that it has.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_member_reconnects_over_ipv6() -> Result<()> {
    let lab = Builder::standard(&prefix("reconnect-6"))
        .only(&HOSTS)
        .dual_stack()
        .up()?;
    let mut configuration = Configuration::new(&lab, &HOSTS, WITH_ANY_SOURCE)?;
    for host in HOSTS {
        let addresses = lab.ipv6(host)?.context("no IPv6 addresses")?;
        configuration = configuration
            .server(host, "private_address", quoted(&addresses.private.to_string()))
            .server(host, "public_address", quoted(&addresses.public.to_string()));
    }
    let _scene = Scene::bootstrap_with_config(&lab, &HOSTS, &configuration)?;
    to_lead(&lab, &HOSTS, "b1")?;
    let forget = r#"set -e
        pairs=$(ss -6Htn state established '( sport = :2380 or dport = :2380 )' | awk '{ sub(/.*:/, "", $3); sub(/.*:/, "", $4); print $3 " . " $4 "," }')
        nft "table ip6 forgot {
            chain in { type filter hook input priority 0; tcp dport . tcp sport { $pairs } drop; }
            chain out { type filter hook postrouting priority 0; tcp sport . tcp dport { $pairs } drop; }
        }""#;
    on(&lab, "a1", forget)?;
    let began = Instant::now();
    ensure!(put(&lab, "a1").is_err(), "the firewall has forgotten nothing");
    within("a1 accepts writes", SOONER_THAN_LINUX, || put(&lab, "a1").map(|_| true))?;
    eprintln!(
        "a1 accepts writes {:.1?} after its firewall has forgotten",
        began.elapsed()
    );
    Ok(())
}

/// For each connection of a1 that this filter of `ss` selects: how many bytes it has sent, and for how many ms it has received nothing.
fn connections(lab: &Lab, filter: &str) -> Result<Vec<(u64, u64)>> {
    let text = on(lab, "a1", &format!("ss -HtniO state established '{filter}'"))?;
    let number = |line: &str, key: &str| {
        let value = line.split_whitespace().find_map(|word| word.strip_prefix(key));
        value.and_then(|value| value.parse().ok()).unwrap_or(0)
    };
    let each = text
        .lines()
        .map(|line| (number(line, "bytes_acked:"), number(line, "lastack:")));
    Ok(each.collect())
}

/// Longer than the limit of 7 s and two rounds of the service.
const LOOKED_AT_MS: u64 = 12_000;

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn idle_connections_of_other_programs_to_the_peer_port_survive() -> Result<()> {
    let lab = Builder::standard(&prefix("reconnect-other")).only(&["a1", "a2"]).up()?;
    let _scene = Scene::bootstrap_with_version(&lab, &["a1"], WITH_ANY_SOURCE)?;
    on(
        &lab,
        "a2",
        "systemd-run -q systemd-socket-activate --accept --listen=2380 sleep 600",
    )?;
    eventually("a2 listens", || {
        Ok(!on(&lab, "a2", "ss -Hltn sport = :2380")?.is_empty())
    })?;
    let far = lab.private_address("a2")?;
    for (user, port) in [("root", 40001), ("nobody", 40002), ("etcd-main", 40003)] {
        on(
            &lab,
            "a1",
            &format!("systemd-run -q --uid={user} nc -d -p {port} {far} 2380"),
        )?;
    }
    eventually("only the connection of etcd's user is closed", || {
        let others = connections(&lab, "( sport = :40001 or sport = :40002 )")?;
        let is_old = others.len() == 2 && others.iter().all(|(_, idle)| *idle > LOOKED_AT_MS);
        Ok(is_old && on(&lab, "a1", "journalctl -t etcd-reconnect")?.contains(":40003 to"))
    })
}

/// Thaws the disk of c1 even if the test fails: a frozen file system can't be unmounted.
struct FrozenDisk<'a>(&'a Lab);

impl Drop for FrozenDisk<'_> {
    fn drop(&mut self) {
        self.0.exec("c1", "fsfreeze --unfreeze /var/lib/etcd").ok();
    }
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_transfer_to_a_stalled_disk_survives() -> Result<()> {
    let lab = Builder::standard(&prefix("reconnect-disk")).only(&HOSTS).up()?;
    lab.slow_disk("c1", "/var/lib/etcd", 100_000)?;
    let configuration = Configuration::new(&lab, &HOSTS, WITH_ANY_SOURCE)?.member("config", SHORT_LOG);
    let scene = Scene::bootstrap_with_config(&lab, &HOSTS, &configuration.cluster("election_timeout", "1000"))?;
    to_lead(&lab, &HOSTS, "a1")?;
    on(&lab, "c1", "systemctl stop etcd-main")?;
    ctl(&lab, "a1", FILL)?;
    let far = lab.public_address("c1")?.context("no address")?;
    let slow = format!(
        "set -e; tc qdisc add dev eth0 root handle 1: htb; tc class add dev eth0 parent 1: classid 1:1 htb rate 8mbit
        tc filter add dev eth0 parent 1: protocol ip u32 match ip dst {far} flowid 1:1"
    );
    on(&lab, "a1", &slow)?;
    on(&lab, "c1", "systemctl start --no-block etcd-main")?;
    let transfer = || -> Result<Option<u64>> {
        let all = connections(&lab, &format!("dst {far}:2380"))?;
        Ok(all
            .into_iter()
            .find(|(sent, _)| *sent > 1_000_000)
            .map(|(_, idle)| idle))
    };
    eventually("the transfer begins", || Ok(transfer()?.is_some()))?;
    let frozen = FrozenDisk(&lab);
    on(&lab, "c1", "fsfreeze --freeze /var/lib/etcd")?;
    on(&lab, "a1", "tc qdisc del dev eth0 root")?;
    // The probes of the closed window come ever more seldom. An apply that waits meanwhile runs its own script on both servers.
    let mut idle = Some(0);
    eventually("the transfer has been idle for long, or is gone", || {
        on(&lab, "a1", HANG_UP)?;
        on(&lab, "c1", HANG_UP)?;
        idle = transfer()?;
        Ok(idle.is_none_or(|idle| idle > LOOKED_AT_MS))
    })?;
    ensure!(idle.is_some(), "the transfer was cut");
    drop(frozen);
    scene.is_whole()
}

/// An `ss` that closes nothing, as on a kernel without `INET_DIAG_DESTROY`.
const CANNOT_CLOSE: &str =
    "printf '#!/bin/sh\\n[ \"$1\" = -K ] || exec /bin/ss \"$@\"\\n' >/usr/local/sbin/ss; chmod 755 /usr/local/sbin/ss";

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_server_that_cannot_close_connections_gets_a_warning_and_a_clean_plan() -> Result<()> {
    let lab = Builder::standard(&prefix("reconnect-not")).only(&HOSTS).up()?;
    on(&lab, "a1", "mv /bin/ss /bin/hidden")?;
    on(&lab, "b1", CANNOT_CLOSE)?;
    let configuration = Configuration::new(&lab, &HOSTS, WITH_ANY_SOURCE)?;
    let terraform = crate::harness::terraform::Terraform::new(&lab, "1.15")?;
    terraform.configure(&configuration.render())?;
    let advice = ["not closed on a1", "iproute2", "tcp_retries2", SWITCH];
    let said = terraform.coded("apply", &[])?.warned(NOT_CLOSED, &advice)?.text();
    ensure!(said.matches("not closed on a1").count() == 1, "{said}");
    on(&lab, "a1", "mv /bin/hidden /bin/ss")?;
    to_lead(&lab, &HOSTS, "c1")?;
    heals(&lab, "a1")?;

    // c1 is a container that lacks the capability.
    let without = format!(
        "mkdir /etc/systemd/system/{UNIT}.d; printf '[Service]\\nAmbientCapabilities=\\n' >/etc/systemd/system/{UNIT}.d/container.conf
        systemctl daemon-reload; systemctl restart {UNIT}"
    );
    on(&lab, "c1", &without)?;
    lab.forget_connections("A")?;
    for host in ["b1", "c1"] {
        eventually("the service gives up", || {
            Ok(lab.exec(host, &format!("systemctl is-failed {UNIT}"))?.success())
        })?;
    }
    eventually("a1 is back", || put(&lab, "a1").map(|_| true))?;
    let advice = ["not closed on b1", "not closed on c1", "INET_DIAG_DESTROY"];
    let plan = terraform.coded("plan", &["-detailed-exitcode"])?;
    ensure!(!plan.warned(NOT_CLOSED, &advice)?.text().contains("not closed on a1"));
    terraform.converge(&configuration.member("tcp_retries2", "5").render())?;
    let plan = terraform.coded("plan", &[])?.ok()?;
    ensure!(!plan.warnings.contains(NOT_CLOSED), "{plan}");
    on(&lab, "c1", &format!("rm -r /etc/systemd/system/{UNIT}.d"))?;
    terraform.destroy().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_service_follows_the_cluster_and_waits_for_a_server_that_is_down() -> Result<()> {
    let four = ["a1", "a2", "b1", "c1"];
    let lab = Builder::standard(&prefix("reconnect-down")).only(&four).up()?;
    lab.wan_everywhere(Delay::ms(5.0))?;
    let three = Configuration::new(&lab, &HOSTS, WITH_ANY_SOURCE)?;
    let terraform = Scene::bootstrap_with_config(&lab, &HOSTS, &three.clone().cluster(SWITCH, "false"))?.terraform;
    let before = started(&lab, &HOSTS)?;
    lab.stop_sshd("c1")?;
    terraform.write("main.tf", &three.render())?;
    terraform.coded("apply", &[])?.ok()?;
    ensure!(has_service(&lab, "a1")? && !has_service(&lab, "c1")?);
    lab.start_sshd("c1")?;
    terraform.converge(&three.render())?;
    ensure!(has_service(&lab, "c1")?);

    // As after an upgrade of the provider, the plan finds no service. Then the server goes down.
    on(
        &lab,
        "c1",
        &format!("systemctl disable --now {UNIT}; rm /etc/systemd/system/{UNIT} /etc/etcd-reconnect/main"),
    )?;
    terraform.coded("plan", &["-out=saved"])?.ok()?;
    lab.stop_sshd("c1")?;
    terraform
        .apply_elsewhere("saved")?
        .warned("member-not-changed", &["c1"])?;
    lab.start_sshd("c1")?;
    terraform.converge(&three.render())?;
    ensure!(has_service(&lab, "c1")?);
    ensure!(started(&lab, &HOSTS)? == before, "a member was restarted");

    let grown = Configuration::new(&lab, &four, WITH_ANY_SOURCE)?.server("a2", "peer_port", "2390");
    terraform.converge(&grown.render())?;
    terraform.converge(&grown.cluster("election_timeout", "2500").render())?;
    let script = lab.read_file("c1", "/etc/etcd-reconnect/main")?;
    ensure!(
        script.contains("dport = :2390") && script.contains("limit=10000"),
        "{script}"
    );
    Ok(())
}
