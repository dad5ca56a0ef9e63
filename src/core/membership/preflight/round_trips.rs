//! Checks that round trips between the networks are short, and few packets are lost.

use std::collections::BTreeMap;

use super::{
    CheckEvaluator, DialOutcome, PreflightCheck, PreflightIssue, PreflightMeasurements, PreflightReport, Severity,
};

/// The check of round trips and packet loss. It is visible to other modules, which test whether the user has switched
/// it off.
pub const CHECK: PreflightCheck = PreflightCheck {
    name: "round_trips",
    description: "Whether the preflight measures round trips and packet loss. If false, `heartbeat_interval` and `election_timeout` are not \
        adapted to the round trips. Default: true.",
    probe_script: None,
    evaluator: CheckEvaluator::WholeCluster(check_round_trips),
};

/// The round trip from which the preflight warns, because every write noticeably waits for the network.
const ROUND_TRIP_WARNING_MS: f64 = 150.0;
/// The packet loss from which the preflight warns, because streams stall noticeably.
const PACKET_LOSS_WARNING_PERCENT: f64 = 0.5;
/// The number of lost packets that may be accidental, and causes no warning.
const MAX_LOST_PACKETS_WITHOUT_WARNING: u64 = 2;

/// Warns about slow or lossy paths between networks. The measurements are combined for each pair of networks: all their
/// servers share the path, and one connection has too few packets for a loss rate.
fn check_round_trips(measurements: &PreflightMeasurements, report: &mut PreflightReport) {
    #[derive(Default)]
    struct NetworkPathStats {
        longest_round_trip_ms: Option<f64>,
        sent_packets: u64,
        lost_packets: u64,
    }
    let network = |name: &str| measurements.servers.get(name).map_or("", |server| server.network.as_str());
    let mut paths: BTreeMap<(&str, &str), NetworkPathStats> = BTreeMap::new();
    for pair in &measurements.pairs {
        let DialOutcome::Open(stats) = &pair.outcome else {
            continue;
        };
        let (first, second) = (network(&pair.from), network(&pair.to));
        let path = paths.entry((first.min(second), first.max(second))).or_default();
        let longest = [path.longest_round_trip_ms, stats.round_trip_ms].into_iter().flatten();
        path.longest_round_trip_ms = longest.max_by(f64::total_cmp);
        let (sent, lost) = stats.packets_sent_and_lost.unwrap_or_default();
        path.sent_packets = path.sent_packets.saturating_add(sent);
        path.lost_packets = path.lost_packets.saturating_add(lost);
    }
    for ((first, second), path) in paths {
        let loss = packet_loss_percent(path.lost_packets, path.sent_packets).filter(|percent| {
            *percent >= PACKET_LOSS_WARNING_PERCENT && path.lost_packets > MAX_LOST_PACKETS_WITHOUT_WARNING
        });
        match (path.longest_round_trip_ms, loss) {
            (ms, Some(loss)) => report.add_issue(Finding::PacketLoss {
                first_network: first,
                second_network: second,
                round_trip_ms: ms,
                loss_percent: loss,
            }),
            (Some(ms), None) if ms >= ROUND_TRIP_WARNING_MS => report.add_issue(Finding::LongRoundTrip {
                first_network: first,
                second_network: second,
                round_trip_ms: ms,
            }),
            (_, None) => {}
        }
    }
}

/// A slow or lossy path.
enum Finding<'a> {
    LongRoundTrip { first_network: &'a str, second_network: &'a str, round_trip_ms: f64 },
    PacketLoss { first_network: &'a str, second_network: &'a str, round_trip_ms: Option<f64>, loss_percent: f64 },
}

impl From<Finding<'_>> for PreflightIssue {
    fn from(finding: Finding<'_>) -> Self {
        let (Finding::LongRoundTrip { first_network, second_network, .. }
        | Finding::PacketLoss { first_network, second_network, .. }) = finding;
        let (code, observation) = match finding {
            Finding::LongRoundTrip { round_trip_ms, .. } => {
                ("round-trip-long", format!("a round trip takes up to {round_trip_ms:.0} ms"))
            }
            Finding::PacketLoss { round_trip_ms, loss_percent, .. } => {
                let round_trip =
                    round_trip_ms.map(|round_trip_ms| format!("a round trip takes up to {round_trip_ms:.0} ms, and "));
                let round_trip = round_trip.unwrap_or_default();
                ("packets-lost", format!("{round_trip}{loss_percent:.1}% of the packets are lost"))
            }
        };
        let path = if first_network == second_network {
            format!("Within network {first_network}")
        } else {
            format!("Between the networks {first_network} and {second_network}")
        };
        Self::new(
            code,
            Severity::Warning,
            format!(
                "{path} {observation}, which slows down writes. The cluster still works, so no action is needed if slower writes are acceptable. See the \
                guide \"Latency\""
            ),
        )
    }
}

/// The percentage of lost packets; `None` if none were sent.
#[allow(clippy::cast_precision_loss)]
pub fn packet_loss_percent(lost: u64, sent: u64) -> Option<f64> {
    // More than all can't be lost.
    (sent > 0).then(|| lost.min(sent) as f64 * 100.0 / sent as f64)
}

impl PreflightMeasurements {
    /// Sets both directions of each pair to the shorter of their round trips, and estimates those through links. A
    /// round trip takes equally long from both ends, so a longer measurement was local delay.
    pub fn use_shorter_round_trip_both_ways(&mut self) {
        let round_trips: Vec<(String, String, f64)> = self
            .pairs
            .iter()
            .filter_map(|pair| match &pair.outcome {
                DialOutcome::Open(stats) => Some((pair.from.clone(), pair.to.clone(), stats.round_trip_ms?)),
                _ => None,
            })
            .collect();
        for pair in &mut self.pairs {
            let DialOutcome::Open(stats) = &mut pair.outcome else {
                continue;
            };
            let Some(forward_ms) = stats.round_trip_ms else {
                continue;
            };
            let reverse = round_trips.iter().find(|(from, to, _)| *from == pair.to && *to == pair.from);
            stats.round_trip_ms = Some(reverse.map_or(forward_ms, |(.., reverse)| forward_ms.min(*reverse)));
        }
        self.estimate_ssh_link_round_trips(&round_trips);
    }

    /// Estimates the round trips of pairs that connect through an SSH link, whose local end responds at once wherever
    /// the member is. The estimate is the round trip of the other direction, or else the sum of both servers' round
    /// trips to the nearest relay.
    fn estimate_ssh_link_round_trips(&mut self, round_trips: &[(String, String, f64)]) {
        let between = |first: &str, second: &str| {
            let measurement = round_trips
                .iter()
                .find(|(from, to, _)| (from == first && to == second) || (from == second && to == first));
            measurement.map(|(.., ms)| *ms)
        };
        for pair in &mut self.pairs {
            let DialOutcome::Open(stats) = &mut pair.outcome else {
                continue;
            };
            if stats.round_trip_ms.is_some() || !pair.uses_ssh_link {
                continue;
            }
            let by_relays =
                self.servers.keys().filter_map(|relay| Some(between(&pair.from, relay)? + between(relay, &pair.to)?));
            stats.round_trip_ms = between(&pair.from, &pair.to).or_else(|| by_relays.min_by(f64::total_cmp));
        }
    }
}
