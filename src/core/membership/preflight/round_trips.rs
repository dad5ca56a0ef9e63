//! Round trips between the networks are short, and few packets are lost.

use std::collections::BTreeMap;

use super::{DialOutcome, Evaluator, PreflightCheck, PreflightIssue, PreflightMeasurements, PreflightReport, Severity};

/// Other code asks whether the user has switched it off.
pub const CHECK: PreflightCheck = PreflightCheck {
    name: "round_trips",
    description: "Whether the preflight warns of long round trips (150 ms) and lost packets (0.5%). It also decides whether `heartbeat_interval` and \
        `election_timeout` are derived from the measured round trips. Default: true.",
    probe: None,
    evaluator: Evaluator::WholeCluster(check_round_trips),
};

/// From here on every write is felt to wait for the network.
const ROUND_TRIP_WARNING_MS: f64 = 150.0;
/// Packets of a hundred that were lost, from which on streams stall noticeably.
const PACKET_LOSS_WARNING_PERCENT: f64 = 0.5;
/// So few may be lost by chance.
const MAX_IGNORED_LOST_PACKETS: u64 = 2;

/// The slow ones among the paths between two networks. A path is the same for all servers of a network, and packets of one
/// connection are too few to tell what part of them is lost.
fn check_round_trips(findings: &PreflightMeasurements, verdict: &mut PreflightReport) {
    #[derive(Default)]
    struct NetworkPathStats {
        longest_round_trip_ms: Option<f64>,
        sent_packets: u64,
        lost_packets: u64,
    }
    let network = |name: &str| findings.servers.get(name).map_or("", |server| server.network.as_str());
    let mut paths: BTreeMap<(&str, &str), NetworkPathStats> = BTreeMap::new();
    for pair in &findings.pairs {
        let DialOutcome::Open(trip) = &pair.outcome else {
            continue;
        };
        let (one, other) = (network(&pair.from), network(&pair.to));
        let path = paths.entry((one.min(other), one.max(other))).or_default();
        let longest = [path.longest_round_trip_ms, trip.round_trip_ms].into_iter().flatten();
        path.longest_round_trip_ms = longest.max_by(f64::total_cmp);
        let (sent, lost) = trip.packets_sent_and_lost.unwrap_or_default();
        path.sent_packets = path.sent_packets.saturating_add(sent);
        path.lost_packets = path.lost_packets.saturating_add(lost);
    }
    for ((one, other), path) in paths {
        let loss = packet_loss_percent(path.lost_packets, path.sent_packets)
            .filter(|percent| *percent >= PACKET_LOSS_WARNING_PERCENT && path.lost_packets > MAX_IGNORED_LOST_PACKETS);
        match (path.longest_round_trip_ms, loss) {
            (ms, Some(loss)) => verdict.add_issue(Finding::PacketLoss(one, other, ms, loss)),
            (Some(ms), None) if ms >= ROUND_TRIP_WARNING_MS => {
                verdict.add_issue(Finding::LongRoundTrip(one, other, ms))
            }
            (_, None) => {}
        }
    }
}

/// Two networks, the longest round trip in ms, and the percentage of lost packets.
enum Finding<'a> {
    LongRoundTrip(&'a str, &'a str, f64),
    PacketLoss(&'a str, &'a str, Option<f64>, f64),
}

impl From<Finding<'_>> for PreflightIssue {
    fn from(finding: Finding<'_>) -> Self {
        let (Finding::LongRoundTrip(one, other, _) | Finding::PacketLoss(one, other, ..)) = finding;
        let (code, seen) = match finding {
            Finding::LongRoundTrip(.., ms) => ("round-trip-long", format!("a round trip takes up to {ms:.0} ms")),
            Finding::PacketLoss(.., ms, loss) => {
                let trip = ms.map(|ms| format!("a round trip takes up to {ms:.0} ms, and "));
                let trip = trip.unwrap_or_default();
                ("packets-lost", format!("{trip}{loss:.1}% of the packets are lost"))
            }
        };
        let place = match one == other {
            true => format!("Within network {one}"),
            false => format!("Between the networks {one} and {other}"),
        };
        Self::new(
            code,
            Severity::Warning,
            format!(
                "{place} {seen}, which slows down writes. The cluster still works, so no action is needed if slower writes are acceptable. See the \
                guide \"Latency\""
            ),
        )
    }
}

/// How many of a hundred packets were lost.
#[allow(clippy::cast_precision_loss)]
pub fn packet_loss_percent(lost: u64, sent: u64) -> Option<f64> {
    // More than all can't be lost.
    (sent > 0).then(|| lost.min(sent) as f64 * 100.0 / sent as f64)
}

impl PreflightMeasurements {
    /// A round trip takes equally long from both ends. If one end measured more, that was local delay.
    pub fn make_round_trips_symmetric(&mut self) {
        let trips: Vec<(String, String, f64)> = self
            .pairs
            .iter()
            .filter_map(|pair| match &pair.outcome {
                DialOutcome::Open(trip) => Some((pair.from.clone(), pair.to.clone(), trip.round_trip_ms?)),
                _ => None,
            })
            .collect();
        for pair in &mut self.pairs {
            let DialOutcome::Open(trip) = &mut pair.outcome else {
                continue;
            };
            let Some(own) = trip.round_trip_ms else { continue };
            let other = trips.iter().find(|(from, to, _)| *from == pair.to && *to == pair.from);
            trip.round_trip_ms = Some(other.map_or(own, |(.., other)| own.min(*other)));
        }
        self.estimate_link_round_trips(&trips);
    }

    /// The near end of a link answers at once, wherever the member is. So that round trip is the one of the other direction, or the sum of the ways
    /// to the nearest relay.
    fn estimate_link_round_trips(&mut self, trips: &[(String, String, f64)]) {
        let between = |one: &str, other: &str| {
            let measured = trips
                .iter()
                .find(|(from, to, _)| (from == one && to == other) || (from == other && to == one));
            measured.map(|(.., ms)| *ms)
        };
        for pair in &mut self.pairs {
            let DialOutcome::Open(trip) = &mut pair.outcome else {
                continue;
            };
            if trip.round_trip_ms.is_some() || !pair.uses_ssh_link {
                continue;
            }
            let by_relays = self
                .servers
                .keys()
                .filter_map(|relay| Some(between(&pair.from, relay)? + between(relay, &pair.to)?));
            trip.round_trip_ms = between(&pair.from, &pair.to).or_else(|| by_relays.min_by(f64::total_cmp));
        }
    }
}
