//! The preflight's measurements between servers, and the values derived from them: etcd's timing, and addresses that
//! the configuration lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::refusals::ClusterRefusal;
use super::warnings::Warning;
use crate::config::declare::object;
use crate::config::field::Field;
use crate::config::model::preflight::{PreflightModel, servers_needing_preflight};
use crate::config::schema::cluster::{CLUSTER, MEASURED, MEASURED_PAIR};
use crate::config::schema::server::SERVER;
use crate::core::membership::leadership;
use crate::core::membership::preflight::{DialOutcome, PreflightMeasurements, packet_loss_percent};
use crate::core::topology::{RaftTiming, Server, Topology, raft_timing};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Number, Value};

const RAFT_TIMING_ATTRIBUTES: [Field<i64>; 2] = [CLUSTER.heartbeat_interval(), CLUSTER.election_timeout()];

/// Plans `measured`, `source_addresses`, `heartbeat_interval` and `election_timeout`. The values that the
/// apply's preflight will determine stay unknown.
pub(super) fn plan_measurements(
    prior: &Value,
    planned: &mut Value,
    config: &Value,
    topology: Option<&Topology>,
    diagnostics: &mut Diagnostics,
) {
    let checks = PreflightModel::from_cluster(planned);
    let fresh = servers_needing_preflight(prior, planned);
    let alone = planned
        .known(CLUSTER.servers())
        .is_some_and(|servers| servers.len() < 2);
    let dials = checks.tests_peer_ports() && !alone && fresh.as_ref().is_none_or(|fresh| !fresh.is_empty());
    match topology {
        Some(topology) if !dials => {
            let pairs = still_valid_measured_pairs(prior, topology);
            let before = prior.known(CLUSTER.measured().links()).unwrap_or_default();
            if pairs == before {
                // `measured` stays exactly as it is. The source addresses may change, since the configuration may have
                // gained one of them.
                let sources = if pairs.is_empty() {
                    Value::Null
                } else {
                    unconfigured_source_addresses(&pairs, topology)
                };
                planned.set(CLUSTER.source_addresses(), sources);
                planned.set(CLUSTER.measured(), prior.get(CLUSTER.measured()).clone());
            } else {
                set_measured_attributes(planned, pairs, topology);
            }
        }
        _ => {
            let growing = topology
                .zip(fresh.as_ref())
                .and_then(|(topology, fresh)| plan_measured_when_adding_servers(prior, topology, fresh));
            planned.set(CLUSTER.measured(), growing.unwrap_or(Value::Unknown));
            planned.set(CLUSTER.source_addresses(), Value::Unknown);
        }
    }
    let new_networks = new_networks(prior, planned);
    let before = prior_raft_timing(prior);
    let measures = dials
        && checks.measures_round_trips()
        && (before.is_none() || new_networks.as_ref().is_none_or(|new| !new.is_empty()));
    let open = RAFT_TIMING_ATTRIBUTES.map(|name| config.get(name).is_null());
    if measures && before.is_some() && open.contains(&true) {
        let new = new_networks.map(|new| new.into_iter().collect::<Vec<_>>().join(", "));
        diagnostics.push(Warning::RaftTimingMayChange { new_networks: new }.into());
    }
    for (name, open) in RAFT_TIMING_ATTRIBUTES.into_iter().zip(open) {
        if open && measures {
            planned.set(name, Value::Unknown);
        }
    }
    let longest = max_round_trip_ms(prior.known(CLUSTER.measured().links()).unwrap_or_default());
    if !measures {
        set_raft_timing(
            planned,
            raft_timing_for_unset_attributes(prior, config, longest),
            config,
        );
    }
    let lowered = config.known(CLUSTER.election_timeout()).filter(|chosen| {
        *chosen < i64::from(raft_timing::MIN_ELECTION_TIMEOUT_MS)
            && before.is_some_and(|before| *chosen < i64::from(before.election_timeout_ms))
    });
    match lowered {
        Some(configured_ms) => diagnostics.push(ClusterRefusal::ElectionTimeoutTooShort { configured_ms }.into()),
        None => diagnostics.extend(short_election_timeout_warning(config, longest)),
    }
}

/// The values for `heartbeat_interval` and `election_timeout` where the configuration does not set them. The state's
/// timing is kept, unless it may follow from a short timeout that is no longer configured.
fn raft_timing_for_unset_attributes(prior: &Value, config: &Value, longest: Option<f64>) -> RaftTiming {
    let rule = RaftTiming::for_longest_round_trip(longest.unwrap_or(0.0));
    let Some(before) = prior_raft_timing(prior) else {
        return raft_timing::ETCD_DEFAULT_TIMING;
    };
    // An adopted cluster has its own timing.
    let min = match prior.get(CLUSTER.adopted_from()).is_null() {
        true => raft_timing::ETCD_DEFAULT_TIMING.election_timeout_ms,
        false => raft_timing::MIN_ELECTION_TIMEOUT_MS,
    };
    let timeout_changes = match config.known(CLUSTER.election_timeout()) {
        Some(chosen) => chosen != i64::from(before.election_timeout_ms),
        None => before.election_timeout_ms < min,
    };
    if timeout_changes {
        before.max_per_field(rule)
    } else {
        before
    }
}

/// A warning if the configured `election_timeout` is too short for the longest measured round trip, or below the
/// minimum.
fn short_election_timeout_warning(config: &Value, longest_round_trip_ms: Option<f64>) -> Option<Diagnostic> {
    let configured_ms = config.known(CLUSTER.election_timeout())?;
    let min = (10.0 * longest_round_trip_ms.unwrap_or(0.0)).max(raft_timing::MIN_ELECTION_TIMEOUT_MS.into());
    let advised_ms = RaftTiming::for_longest_round_trip(longest_round_trip_ms.unwrap_or(0.0)).election_timeout_ms;
    let is_short = f64::from(u32::try_from(configured_ms).ok()?) < min && configured_ms < i64::from(advised_ms);
    is_short.then(|| {
        Warning::ElectionTimeoutShort {
            longest_round_trip_ms,
            configured_ms,
            advised_ms,
        }
        .into()
    })
}

/// The planned `measured` if the plan only adds servers, and else `None`. The old pairs keep their positions, and each
/// new pair is one unknown element, since Terraform would print every old value of a list that is unknown as a whole.
fn plan_measured_when_adding_servers(prior: &Value, topology: &Topology, fresh: &BTreeSet<String>) -> Option<Value> {
    let old = prior.known(CLUSTER.servers())?;
    let kept = still_valid_measured_pairs(prior, topology);
    let is_growth = fresh.iter().all(|name| !old.contains_key(name));
    if !is_growth || kept.is_empty() || kept != prior.known(CLUSTER.measured().links())? {
        return None;
    }
    let links: Vec<Value> = kept
        .into_iter()
        .chain(server_pairs_with_new_server(prior, topology).map(|_| Value::Unknown))
        .collect();
    let mut measured = prior.get(CLUSTER.measured()).clone();
    measured.set(MEASURED.links(), links);
    measured.set(MEASURED.longest_round_trip_ms(), Value::Unknown);
    measured.set(MEASURED.majority_round_trip_ms(), Value::Unknown);
    Some(measured)
}

/// The directed pairs of servers in which at least one server is not in the prior state.
fn server_pairs_with_new_server<'t>(prior: &Value, topology: &'t Topology) -> impl Iterator<Item = (&'t str, &'t str)> {
    let is_new = |name: &str| prior.get(CLUSTER.servers()).entry(name).is_null();
    let names = || topology.servers().keys().map(|name| name.as_str());
    let pairs = names().flat_map(move |from| names().map(move |to| (from, to)));
    pairs.filter(move |(from, to)| from != to && (is_new(from) || is_new(to)))
}

fn is_pair_from_to(pair: &Value, from: &str, to: &str) -> bool {
    pair.known(MEASURED_PAIR.from()) == Some(from) && pair.known(MEASURED_PAIR.to()) == Some(to)
}

fn prior_raft_timing(prior: &Value) -> Option<RaftTiming> {
    let number = |name: Field<i64>| u32::try_from(prior.known(name)?).ok();
    Some(RaftTiming {
        heartbeat_interval_ms: number(CLUSTER.heartbeat_interval())?,
        election_timeout_ms: number(CLUSTER.election_timeout())?,
    })
}

/// Sets `heartbeat_interval` and `election_timeout` in the plan: to the configured values, and to `computed` where the
/// configuration has none.
fn set_raft_timing(planned: &mut Value, computed: RaftTiming, config: &Value) {
    let values = RAFT_TIMING_ATTRIBUTES.map(|name| config.get(name));
    if values.iter().any(|value| value.is_unknown()) {
        for (name, value) in RAFT_TIMING_ATTRIBUTES.into_iter().zip(values) {
            if value.is_null() {
                planned.set(name, Value::Unknown);
            }
        }
        return;
    }
    let [heartbeat, election] = values.map(|value| value.as_i64().and_then(|ms| u32::try_from(ms).ok()));
    let timing = computed.with_overrides(heartbeat, election);
    planned.set(CLUSTER.heartbeat_interval(), i64::from(timing.heartbeat_interval_ms));
    planned.set(CLUSTER.election_timeout(), i64::from(timing.election_timeout_ms));
}

/// The planned networks that the prior state does not have. `None` while a planned server's network is unknown.
fn new_networks(prior: &Value, planned: &Value) -> Option<BTreeSet<String>> {
    let networks = |block: &Value| -> Option<BTreeSet<String>> {
        let servers = block.known(CLUSTER.servers())?.values();
        servers
            .map(|server| server.known(SERVER.network()).map(str::to_owned))
            .collect()
    };
    let before = networks(prior).unwrap_or_default();
    Some(networks(planned)?.difference(&before).cloned().collect())
}

/// The measured pairs of the prior state whose servers still exist in `topology`, and still dial the same address.
fn still_valid_measured_pairs(prior: &Value, topology: &Topology) -> Vec<Value> {
    let pairs = prior.known(CLUSTER.measured().links()).unwrap_or_default();
    let is_unchanged = |pair: &&Value| {
        let (from, to) = (pair.known(MEASURED_PAIR.from()), pair.known(MEASURED_PAIR.to()));
        let dials = from
            .zip(to)
            .and_then(|(from, to)| topology.peer_endpoint_dialed_from(from, to).ok());
        dials.is_some_and(|address| pair.known(MEASURED_PAIR.address()) == Some(address.to_string().as_str()))
    };
    pairs.iter().filter(is_unchanged).cloned().collect()
}

fn set_measured_attributes(block: &mut Value, pairs: Vec<Value>, topology: &Topology) {
    if pairs.is_empty() {
        block.set(CLUSTER.measured(), Value::Null);
        block.set(CLUSTER.source_addresses(), Value::Null);
        return;
    }
    block.set(
        CLUSTER.source_addresses(),
        unconfigured_source_addresses(&pairs, topology),
    );
    let longest_round_trip_ms = max_round_trip_ms(&pairs);
    block.set(
        CLUSTER.measured(),
        object!(MEASURED {
            longest_round_trip_ms,
            links: pairs
        }),
    );
    set_majority_round_trips(block, topology);
}

/// Derives `measured.majority_round_trip_ms`, each server's round trip to a majority, from the measured pairs. A server
/// gets no entry if one of its pairs was not measured, as in an imported cluster.
pub(super) fn set_majority_round_trips(block: &mut Value, topology: &Topology) {
    let (Some(pairs), servers) = (round_trips_ms_by_server_pair(block), topology.servers()) else {
        return;
    };
    let between = |one: &Server, other: &Server| {
        let both =
            [(one, other), (other, one)].map(|(from, to)| pairs.get(&(from.name.to_string(), to.name.to_string())));
        both.into_iter().flatten().map(|ms| ms.round() as u32).max()
    };
    let each = servers.values().filter_map(|own| {
        // No preflight measures the path through a relay, and the relay itself is nearer.
        let is_relayed = |other: &Server| own.outbound_only && other.outbound_only && own.network != other.network;
        let others = servers
            .values()
            .filter(|other| other.name != own.name && !is_relayed(other));
        let round_trips = others.map(|other| between(own, other)).collect::<Option<_>>()?;
        let ms = leadership::round_trip_to_majority(servers.len(), round_trips)?;
        Some((own.name.to_string(), Value::from(i64::from(ms))))
    });
    block.set(CLUSTER.measured().majority_round_trip_ms(), Value::Map(each.collect()));
}

/// The longest round trip between two servers that the state's `measured` records. `None` if nothing was measured.
pub(super) fn longest_round_trip(state: &Value) -> Option<Duration> {
    let ms = max_round_trip_ms(state.known(CLUSTER.measured().links())?)?;
    Duration::try_from_secs_f64(ms / 1000.0).ok()
}

fn max_round_trip_ms(pairs: &[Value]) -> Option<f64> {
    pairs.iter().filter_map(pair_round_trip_ms).max_by(f64::total_cmp)
}

fn pair_round_trip_ms(pair: &Value) -> Option<f64> {
    match pair.get(MEASURED_PAIR.round_trip_ms()) {
        Value::Number(Number::Float(ms)) => Some(*ms),
        Value::Number(Number::Decimal(digits)) => digits.parse().ok(),
        integer => integer.as_i64().and_then(|ms| i32::try_from(ms).ok()).map(f64::from),
    }
}

/// Records the round trips and the leader preference of a state or plan in the cluster's session, for other blocks to
/// use. Does nothing while the round trips are unknown.
pub(super) fn record_round_trips_and_leader_preference(connections: &Connections, state: &Value) {
    let Some((pairs, token)) = round_trips_ms_by_server_pair(state).zip(state.known(CLUSTER.token())) else {
        return;
    };
    let session = connections.cluster_session(token);
    session.round_trip_measurements.record_round_trips_ms(pairs);
    if let Ok(cluster) = super::decode_without_cas(state) {
        session
            .round_trip_measurements
            .record_leader_preference(cluster.leader_preference());
    }
}

/// The round trips in the state's `measured`, in ms, by the names of the dialing and the dialed server.
fn round_trips_ms_by_server_pair(state: &Value) -> Option<BTreeMap<(String, String), f64>> {
    let pairs = state.known(CLUSTER.measured().links())?;
    let each = pairs.iter().filter_map(|pair| {
        let end = |name: Field<String>| pair.known(name).map(str::to_owned);
        Some((
            (end(MEASURED_PAIR.from())?, end(MEASURED_PAIR.to())?),
            pair_round_trip_ms(pair)?,
        ))
    });
    Some(each.collect())
}

fn unconfigured_source_addresses(pairs: &[Value], topology: &Topology) -> Value {
    let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for pair in pairs {
        let (Some(from), Some(source)) = (
            pair.known(MEASURED_PAIR.from()),
            pair.known(MEASURED_PAIR.source_address()),
        ) else {
            continue;
        };
        let known = topology.find_server(from).is_ok_and(|(_, server)| {
            let mut own = server.egress_addresses.clone();
            own.push(server.private_address);
            own.extend(server.public_ip());
            // The address behind a DNS name changes, so it is not recorded.
            server.public_dns_name().is_some() || own.iter().any(|address| address.to_canonical().to_string() == source)
        });
        if !known {
            all.entry(from.to_owned()).or_default().insert(source.to_owned());
        }
    }
    let all = all
        .into_iter()
        .map(|(server, sources)| (server, Value::List(sources.into_iter().map(Value::from).collect())));
    Value::Map(all.collect())
}

fn unmeasured_pair_value(topology: &Topology, (from, to): (&str, &str)) -> Value {
    object!(MEASURED_PAIR {
        from,
        to,
        address: topology
            .peer_endpoint_dialed_from(from, to)
            .ok()
            .map(|place| place.to_string()),
        source_address: Value::Null,
        round_trip_ms: Value::Null,
        loss_percent: Value::Null
    })
}

/// Writes the preflight's measurements into `state`, and derives the timing attributes that the plan left unknown.
/// Returns a warning if the election timeout is too short.
pub(super) fn write_preflight_results(
    state: &mut Value,
    prior: &Value,
    findings: &PreflightMeasurements,
    topology: &Topology,
    config: &Value,
) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let mut all = still_valid_measured_pairs(prior, topology);
    let found: Vec<Value> = findings.pairs.iter().filter_map(measured_pair_value).collect();
    let measured = |(from, to)| found.iter().find(|pair| is_pair_from_to(pair, from, to));
    if state
        .known(CLUSTER.measured().links())
        .is_some_and(|links| links.iter().any(Value::is_unknown))
    {
        // A plan that adds servers has promised the old pairs unchanged, and one element for each new pair.
        let new = server_pairs_with_new_server(prior, topology);
        all.extend(new.map(|ends| {
            measured(ends)
                .cloned()
                .unwrap_or_else(|| unmeasured_pair_value(topology, ends))
        }));
    } else {
        let ends =
            |pair: &Value| [MEASURED_PAIR.from(), MEASURED_PAIR.to()].map(|end| pair.known(end).map(str::to_owned));
        all.retain(|one| !found.iter().any(|other| ends(one) == ends(other)));
        all.extend(found.iter().cloned());
        all.sort_by_key(ends);
    }
    let longest = max_round_trip_ms(&all);
    if [CLUSTER.measured().untyped(), CLUSTER.source_addresses().untyped()]
        .iter()
        .any(|name| !state.get(name).is_wholly_known())
    {
        set_measured_attributes(state, all, topology);
    }
    let rule = RaftTiming::for_longest_round_trip(longest.unwrap_or(0.0));
    let before = prior_raft_timing(prior);
    if RAFT_TIMING_ATTRIBUTES.iter().any(|name| state.get(name).is_unknown()) {
        set_raft_timing(state, before.map_or(rule, |before| before.max_per_field(rule)), config);
    }
    if !findings.pairs.is_empty() {
        diagnostics.extend(short_election_timeout_warning(config, longest));
    }
    diagnostics
}

fn measured_pair_value(pair: &crate::core::membership::preflight::PeerPortDialTest) -> Option<Value> {
    let DialOutcome::Open(trip) = &pair.outcome else {
        return None;
    };
    let number = |number: f64| Value::from((number * 10.0).round() / 10.0);
    let loss = trip
        .packets_sent_and_lost
        .and_then(|(sent, lost)| packet_loss_percent(lost, sent));
    Some(object!(MEASURED_PAIR {
        from: pair.from.as_str(),
        to: pair.to.as_str(),
        address: pair.dialed_endpoint.to_string(),
        source_address: trip.source_address.map(|source| source.to_string()),
        round_trip_ms: trip.round_trip_ms.map(number),
        loss_percent: loss.map(number)
    }))
}

#[cfg(test)]
mod tests;
