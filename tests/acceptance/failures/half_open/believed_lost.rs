//! etcd counts a peer as lost although it is connected to it. A message that found no stream went over a separate
//! connection, which fails after the streams are back. The wrong count lasts as long as the streams.
//!
//! The service that closes silent connections would end that connection before the streams are back. So it is switched
//! off here, except on etcd 3.4, which has none.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use etcd_lab::{Delay, Lab, LabSpec};
use serde_json::Value;

use super::{CLOSE_STALE_CONNECTIONS_SCRIPT, THREE_HOSTS, config_without_reconnect};
use crate::harness::configuration::Configuration;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{eventually, member_start_times, run_etcdctl, wait_until};
use crate::lab_prefix;

const STATUS_HCL: &str = r#"
data "etcd_cluster_status" "main" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_member.this]
}
output "status" { value = data.etcd_cluster_status.main }
"#;

/// How often the test tries, from the start, to make a1 count b1 as lost.
const MAX_SETUP_ATTEMPTS: usize = 5;
/// The nftables table on a1 and b1 with the rules that make a1 count b1 as lost.
const NFT_TABLE: &str = "inet believed";

/// A member's metrics about one peer.
struct PeerMetrics {
    /// Whether the member counts the peer as connected.
    connected: bool,
    /// How many messages to the peer have failed.
    send_failures: u64,
}

/// Local ports of connections.
type LocalPorts = BTreeSet<String>;

/// A connection that is dialled to a peer.
struct PeerConnection {
    /// The number of TCP segments with data that were sent on the connection.
    segments_sent: u64,
    /// Whether the connection behaves like a raft stream: the far end sends on it, and the near end does not.
    is_stream: bool,
}

/// Waits up to two minutes for one step of the setup. After an error, the caller starts the setup again.
fn wait_for_step(what: &str, condition: impl FnMut() -> Result<bool>) -> Result<()> {
    wait_until(what, Duration::from_secs(120), condition)
}

/// The leader a1, and the peer b1 that it is to count as lost.
pub(crate) struct LeaderAndPeer<'a> {
    pub lab: &'a Lab,
    /// The address at which b1 dials a1.
    pub a1_address: &'a str,
    /// The address at which a1 dials b1.
    pub b1_address: &'a str,
    /// Runs `etcdctl` on a host.
    pub etcdctl: fn(&Lab, &str, &str) -> Result<String>,
    /// The command that fetches the metrics of a1's member.
    pub metrics_command: &'a str,
    /// The script that closes stale connections.
    pub close_stale_script: &'a str,
}

impl<'a> LeaderAndPeer<'a> {
    fn for_main_cluster(lab: &'a Lab) -> Self {
        Self {
            lab,
            a1_address: "203.0.113.11",
            b1_address: "203.0.113.21",
            etcdctl: run_etcdctl,
            metrics_command: "cd /etc/etcd/main/pki; curl -s --cacert client-ca.crt --cert operator.crt --key operator.key https://127.0.0.1:2379/metrics",
            close_stale_script: CLOSE_STALE_CONNECTIONS_SCRIPT,
        }
    }

    /// The ID of the host's member, and the ID of the leader that it follows.
    fn own_and_leader_id(&self, host: &str) -> Result<(u64, u64)> {
        let output: Value = serde_json::from_str(&(self.etcdctl)(self.lab, host, "endpoint status -w json")?)?;
        let status = &output[0]["Status"];
        let own = status["header"]["member_id"].as_u64().context("no ID")?;
        Ok((own, status["leader"].as_u64().unwrap_or_default()))
    }

    /// The metrics of a1's member about b1's.
    fn metrics_about_b1(&self) -> Result<PeerMetrics> {
        let (b1, _) = self.own_and_leader_id("b1")?;
        let output = self.lab.exec("a1", self.metrics_command)?.ok()?;
        let about_b1 = format!("\"{b1:x}\"}} ");
        // A line that is not there yet is 0.
        let number = |name: &str| {
            let line = output.lines().find(|line| line.starts_with(name) && line.contains(&about_b1));
            let number = line.and_then(|line| line.split(' ').next_back());
            number.map_or(Ok(0), |number| number.parse::<u64>().with_context(|| format!("{name}: {number}")))
        };
        Ok(PeerMetrics {
            connected: number("etcd_network_active_peers{")? == 1,
            send_failures: number("etcd_network_peer_sent_failures_total{")?,
        })
    }

    /// Whether a1's etcd reports that it is connected to b1.
    pub(crate) fn counts_b1_as_connected(&self) -> Result<bool> {
        Ok(self.metrics_about_b1()?.connected)
    }

    /// The host's connections to the peer port at the address, by the local port.
    fn connections_to(&self, host: &str, address: &str) -> Result<BTreeMap<String, PeerConnection>> {
        // A peer sends on a stream every 1.7 s, and the near end sends nothing. A request gets its response at once,
        // and etcd sends one every 4 s.
        let list = format!(
            r#"ss -Htni state established state syn-sent 'dst {address} and dport = :2380' | awk '
              function number(before) {{ return match($0, before "[0-9]+") ? substr($0, RSTART + length(before), RLENGTH - length(before)) + 0 : 0 }}
              /^\t/ {{ print port, number("data_segs_out:"), (number("lastsnd:") > 6000 && number("lastrcv:") < 3000); next }}
              {{ port = $4; sub(/.*:/, "", port) }}'"#
        );
        let lines = self.lab.exec(host, &list)?.ok()?;
        let parsed = lines.lines().map(|line| {
            let words: Vec<&str> = line.split(' ').collect();
            let [port, sent, stream] = words[..] else { bail!("ss on {host}: {line}") };
            let dialled = PeerConnection { segments_sent: sent.parse()?, is_stream: stream == "1" };
            Ok((port.to_owned(), dialled))
        });
        parsed.collect()
    }

    /// The local ports of the two streams that the host has dialed to the address. Waits until they are some seconds
    /// old, since only then can they be recognized.
    fn stream_ports(&self, host: &str, address: &str) -> Result<LocalPorts> {
        let mut found = LocalPorts::new();
        wait_for_step(&format!("{host} hears {address} on two streams"), || {
            let dialled = self.connections_to(host, address)?.into_iter();
            let streams = dialled.filter(|(_, dialled)| dialled.is_stream);
            found = streams.map(|(port, _)| port).collect();
            Ok(found.len() == 2)
        })?;
        Ok(found)
    }

    fn a1_is_leader(&self) -> Result<bool> {
        let (own, leader) = self.own_and_leader_id("a1")?;
        Ok(own == leader)
    }

    fn load_nft_rules(&self, host: &str, rules: &str) -> Result<()> {
        let load = format!("nft -f - <<'END'\n{rules}\nEND");
        self.lab.exec(host, &load)?.ok().map(drop)
    }

    /// Rejects the host's connections to the peer port at the address. The rule applies before address translation.
    fn reject_connections_to(&self, host: &str, address: &str) -> Result<()> {
        let rules = format!(
            "table {NFT_TABLE} {{\n chain out {{\n  type filter hook output priority -150\n  \
             ip daddr {address} tcp dport 2380 tcp flags & (syn | ack) == syn reject with tcp reset\n }}\n}}"
        );
        self.load_nft_rules(host, &rules)
    }

    /// Makes a1 the leader, and makes it count b1 as lost. No step depends on a race. If a stream ends or another
    /// member is elected in the meantime, as on an overloaded machine, the setup starts again.
    pub(crate) fn make_a1_count_b1_as_lost(&self) -> Result<()> {
        let mut tried = 1;
        loop {
            let streams = self.try_to_lose_b1();
            for host in ["a1", "b1"] {
                self.load_nft_rules(host, &format!("table {NFT_TABLE}\ndelete table {NFT_TABLE}"))?;
            }
            match streams.and_then(|streams| self.assert_b1_stays_lost(&streams)) {
                Err(error) if tried < MAX_SETUP_ATTEMPTS => {
                    eprintln!("try {tried}: a1 does not believe that it has lost b1: {error:#}")
                }
                done => return done,
            }
            tried += 1;
        }
    }

    /// One attempt to make a1 count b1 as lost. Leaves nftables rules on both hosts, and returns the streams that each
    /// has dialed to the other.
    fn try_to_lose_b1(&self) -> Result<[LocalPorts; 2]> {
        wait_for_step("a1 leads", || {
            let (own, leader) = self.own_and_leader_id("a1")?;
            if own != leader {
                for host in THREE_HOSTS {
                    // Only the leader hands it over.
                    let _ = (self.etcdctl)(self.lab, host, &format!("move-leader {own:x}"));
                }
            }
            self.a1_is_leader()
        })?;
        let from_a1 = self.stream_ports("a1", self.b1_address)?;

        // b1's streams end, and it dials none: a1 has no stream for its messages to b1.
        self.reject_connections_to("b1", self.a1_address)?;
        let close = format!("ss -K -Htn state established 'dst {} and dport = :2380'", self.a1_address);
        self.lab.exec("b1", &close)?.ok()?;
        // Heartbeats, which come more often than probes.
        wait_for_step("a1 sends without streams", || {
            let before = self.connections_to("a1", self.b1_address)?;
            std::thread::sleep(Duration::from_secs(2));
            let mut after = self.connections_to("a1", self.b1_address)?;
            after.retain(|port, _| !from_a1.contains(port));
            let more = |(port, now): (&String, &PeerConnection)| {
                before.get(port).is_some_and(|old| now.segments_sent >= old.segments_sent + 3)
            };
            Ok(after.iter().any(more))
        })?;

        // a1 hears of b1 on its own streams only, so that what it sends without streams fails: when a time-out is over,
        // or when it is closed. More of it comes than fails. So something is on its way whenever b1's streams are back.
        // (After addresses were translated. a1 itself refuses, at lo.)
        let failures = self.metrics_about_b1()?.send_failures;
        let keep = from_a1.iter().cloned().collect::<Vec<_>>().join(", ");
        let lose = format!(
            "table {NFT_TABLE} {{\n chain into {{\n  type filter hook input priority 150\n  \
             iifname != lo ip saddr {} tcp sport 2380 tcp dport != {{ {keep} }} drop\n }}\n}}",
            self.b1_address
        );
        self.load_nft_rules("a1", &lose)?;
        wait_for_step("what a1 sends fails", || Ok(self.metrics_about_b1()?.send_failures > failures))?;
        self.load_nft_rules("b1", &format!("delete table {NFT_TABLE}"))?;
        let from_b1 = self.stream_ports("b1", self.a1_address)?;

        // Only now do the last requests fail. Those in flight are closed, as the kernel would do after 15 minutes. The
        // queued ones are refused.
        self.reject_connections_to("a1", self.b1_address)?;
        let mut closed = String::new();
        wait_for_step("what is on its way is closed", || {
            closed += &self.lab.exec("a1", self.close_stale_script)?.ok()?;
            Ok(closed.contains(&format!("{}:2380", self.b1_address)))
        })?;
        let mut failures = 0;
        wait_for_step("a1 has nothing more to send, and counts b1 as lost", || {
            let mut left = self.connections_to("a1", self.b1_address)?;
            left.retain(|port, _| !from_a1.contains(port));
            for port in left.keys() {
                self.lab.exec("a1", &format!("ss -K -Htn 'sport = :{port}'"))?.ok()?;
            }
            let counted = self.metrics_about_b1()?;
            let before = std::mem::replace(&mut failures, counted.send_failures);
            Ok(left.is_empty() && failures == before && !counted.connected)
        })?;
        Ok([from_a1, from_b1])
    }

    /// Checks that a1 still counts b1 as lost, still leads, and has the same streams after the rules are removed.
    fn assert_b1_stays_lost(&self, streams: &[LocalPorts; 2]) -> Result<()> {
        for _ in 0..5 {
            ensure!(!self.counts_b1_as_connected()?, "a1 counts b1 as connected again");
            std::thread::sleep(Duration::from_millis(200));
        }
        let now = [self.stream_ports("a1", self.b1_address)?, self.stream_ports("b1", self.a1_address)?];
        ensure!(now == *streams, "the streams were {streams:?}, and are {now:?}");
        ensure!(self.a1_is_leader()?, "a1 leads no more");
        Ok(())
    }
}

fn link_is_connected(status: &Value, from: &str, to: &str) -> Result<bool> {
    let links = status["links"].as_array().context("no links")?;
    let found = links.iter().find(|link| link["from"] == from && link["to"] == to);
    found.and_then(|link| link["connected"].as_bool()).with_context(|| format!("no link from {from} to {to}"))
}

#[test]
fn a_change_continues_if_etcd_wrongly_counts_a_peer_as_lost() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("believed")).only_hosts(&THREE_HOSTS).start()?;
    lab.set_all_link_delays(Delay::ms(25.0))?;
    let plain = config_without_reconnect(&lab, None)?;
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &plain)?;
    let pair = LeaderAndPeer::for_main_cluster(&lab);
    pair.make_a1_count_b1_as_lost()?;

    // The status reports the real connections. Streams can be recognized when they are some seconds old.
    fixture.terraform.write_file("main.tf", &(plain.render() + STATUS_HCL))?;
    eventually("the status knows that they are connected", || {
        fixture.terraform.apply()?;
        let status = fixture.terraform.state()?["values"]["outputs"]["status"]["value"].take();
        Ok(link_is_connected(&status, "a1", "b1")? && status["healthy"] == true)
    })?;
    ensure!(!pair.counts_b1_as_connected()?, "looking has changed something");

    // c1 is restarted, and every member is queried for the peers that it reaches.
    let before = member_start_times(&lab, &THREE_HOSTS)?;
    let other = plain.with_member("config", "each.key == \"c1\" ? { \"snapshot-count\" = \"20000\" } : {}");
    fixture.terraform.write_file("main.tf", &other.render())?;
    fixture.terraform.apply()?;
    ensure!(pair.counts_b1_as_connected()?, "a1 counts b1 as lost still");
    let after = member_start_times(&lab, &THREE_HOSTS)?;
    ensure!(after["a1"] == before["a1"] && after["b1"] == before["b1"] && after["c1"] != before["c1"]);
    fixture.assert_healthy()?;
    fixture.terraform.destroy().map(drop)
}

/// etcd before 3.5.30 adds a member only if the leader counts all members as connected.
#[test]
fn a_member_is_added_if_etcd_wrongly_counts_a_peer_as_lost() -> Result<()> {
    let four = ["a1", "a2", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("believed-add")).only_hosts(&four).start()?;
    lab.set_all_link_delays(Delay::ms(25.0))?;
    let mut fixture = ClusterFixture::bootstrap_with_version(&lab, &THREE_HOSTS, "3.4.23")?;
    LeaderAndPeer::for_main_cluster(&lab).make_a1_count_b1_as_lost()?;
    let members = member_start_times(&lab, &THREE_HOSTS)?;
    let more = Configuration::new(&lab, &four, "3.4.23")?;
    fixture.terraform.write_file("main.tf", &more.render())?;
    fixture.terraform.apply()?;
    ensure!(member_start_times(&lab, &THREE_HOSTS)? == members, "a member was restarted");
    fixture.member_hosts = four.to_vec();
    fixture.assert_healthy()?;
    fixture.terraform.destroy().map(drop)
}
