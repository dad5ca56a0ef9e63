//! The preflight's measurements between servers, and the values derived from them: etcd's timing, and addresses that
//! the configuration lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::refusals;
use super::warnings;
use crate::config::declare::object;
use crate::config::field::Field;
use crate::config::model::preflight::{PreflightModel, servers_needing_preflight};
use crate::config::restart_impact::RestartImpact;
use crate::config::schema::cluster::{CLUSTER, MEASURED, MEASURED_PAIR};
use crate::config::schema::server::SERVER;
use crate::core::membership::leadership;
use crate::core::membership::preflight::{DialOutcome, PeerPortDialTest, PreflightMeasurements, packet_loss_percent};
use crate::core::topology::{RaftTiming, Server, Topology, raft_timing};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Number, Value};

/// The minimum that etcd's authors recommend.
const MIN_ROUND_TRIPS_PER_ELECTION_TIMEOUT: f64 = 10.0;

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
    let servers_to_check = servers_needing_preflight(prior, planned);
    let is_single_server = planned.known(CLUSTER.servers()).is_some_and(|servers| servers.len() < 2);
    let tests_peer_ports = checks.tests_peer_ports()
        && !is_single_server
        && servers_to_check.as_ref().is_none_or(|servers_to_check| !servers_to_check.is_empty());

    match topology {
        Some(topology) if !tests_peer_ports => {
            let pairs = still_valid_measured_pairs(prior, topology);
            let prior_pairs = prior.known(CLUSTER.measured().links()).unwrap_or_default();
            if pairs == prior_pairs {
                // `measured` stays exactly as it is. The source addresses may change, since the configuration may have
                // gained one of them.
                let sources =
                    if pairs.is_empty() { Value::Null } else { unconfigured_source_addresses(&pairs, topology) };
                planned.set(CLUSTER.source_addresses(), sources);
                planned.set(CLUSTER.measured(), prior.get(CLUSTER.measured()).clone());
            } else {
                set_measured_attributes(planned, pairs, topology);
            }
        }
        _ => {
            let measured = topology.zip(servers_to_check.as_ref()).and_then(|(topology, servers_to_check)| {
                plan_measured_when_adding_servers(prior, topology, servers_to_check)
            });
            planned.set(CLUSTER.measured(), measured.unwrap_or(Value::Unknown));
            planned.set(CLUSTER.source_addresses(), Value::Unknown);
        }
    }

    let measures_round_trips = tests_peer_ports && checks.measures_round_trips();
    plan_raft_timing(prior, planned, config, measures_round_trips, diagnostics);
}

/// Plans and checks `heartbeat_interval` and `election_timeout`. New round trips change them only for a new cluster or
/// network.
fn plan_raft_timing(
    prior: &Value,
    planned: &mut Value,
    config: &Value,
    measures_round_trips: bool,
    diagnostics: &mut Diagnostics,
) {
    let new_networks = new_networks(prior, planned);
    let prior_timing = prior_raft_timing(prior);
    let longest_ms = max_round_trip_ms(prior.known(CLUSTER.measured().links()).unwrap_or_default());
    let may_add_network = new_networks.as_ref().is_none_or(|networks| !networks.is_empty());

    if measures_round_trips && (prior_timing.is_none() || may_add_network) {
        let mut unset_fields = RAFT_TIMING_ATTRIBUTES.to_vec();
        unset_fields.retain(|field| config.get(field).is_null());
        let count = |block: &Value| block.known(CLUSTER.servers()).map_or(0, |servers| servers.len());
        let impact = RestartImpact::of_voters(count(prior), count(planned));
        if prior_timing.is_some() && !unset_fields.is_empty() && impact != RestartImpact::Harmless {
            let new_networks = new_networks.map(|networks| Vec::from_iter(networks).join(", "));
            diagnostics.push(warnings::timing_may_change(new_networks, impact));
        }
        for field in unset_fields {
            planned.set(field, Value::Unknown);
        }
    } else {
        let timing = raft_timing_for_unset_attributes(prior, config, longest_ms);
        set_raft_timing(planned, timing, config);
    }

    diagnostics
        .extend(election_timeout_refusal(prior, config).or_else(|| short_election_timeout_warning(config, longest_ms)));
}

/// Refuses to lower the election timeout below the minimum. A cluster that is already below it may keep its value.
fn election_timeout_refusal(prior: &Value, config: &Value) -> Option<Diagnostic> {
    let configured_ms = config.known(CLUSTER.election_timeout())?;
    let lowest_allowed_ms = prior_raft_timing(prior)?.election_timeout_ms.min(raft_timing::MIN_ELECTION_TIMEOUT_MS);
    (configured_ms < i64::from(lowest_allowed_ms)).then(|| refusals::election_timeout_too_short(configured_ms))
}

/// The values for `heartbeat_interval` and `election_timeout` where the configuration does not set them. The state's
/// timing is kept, unless it may follow from a short timeout that is no longer configured.
fn raft_timing_for_unset_attributes(prior: &Value, config: &Value, longest_ms: Option<f64>) -> RaftTiming {
    let derived_timing = RaftTiming::for_longest_round_trip(longest_ms.unwrap_or(0.0));
    let Some(prior_timing) = prior_raft_timing(prior) else {
        return raft_timing::ETCD_DEFAULT_TIMING;
    };
    // An adopted cluster has its own timing.
    let min_timeout_ms = if prior.get(CLUSTER.adopted_from()).is_null() {
        raft_timing::ETCD_DEFAULT_TIMING.election_timeout_ms
    } else {
        raft_timing::MIN_ELECTION_TIMEOUT_MS
    };
    let timeout_changes = match config.known(CLUSTER.election_timeout()) {
        Some(timeout_ms) => timeout_ms != i64::from(prior_timing.election_timeout_ms),
        None => prior_timing.election_timeout_ms < min_timeout_ms,
    };
    if timeout_changes { prior_timing.max_per_field(derived_timing) } else { prior_timing }
}

/// A warning if the configured `election_timeout` is too short for the longest measured round trip, or below the
/// minimum.
fn short_election_timeout_warning(config: &Value, longest_round_trip_ms: Option<f64>) -> Option<Diagnostic> {
    let configured_ms = config.known(CLUSTER.election_timeout())?;
    let min_timeout_ms = (MIN_ROUND_TRIPS_PER_ELECTION_TIMEOUT * longest_round_trip_ms.unwrap_or(0.0))
        .max(raft_timing::MIN_ELECTION_TIMEOUT_MS.into());
    let advised_ms = RaftTiming::for_longest_round_trip(longest_round_trip_ms.unwrap_or(0.0)).election_timeout_ms;
    let is_short =
        f64::from(u32::try_from(configured_ms).ok()?) < min_timeout_ms && configured_ms < i64::from(advised_ms);
    is_short.then(|| warnings::election_timeout_short(longest_round_trip_ms, configured_ms, advised_ms))
}

/// The planned `measured` if the plan only adds servers, and else `None`. The old pairs keep their positions, and each
/// new pair is one unknown element, since Terraform would print every old value of a list that is unknown as a whole.
fn plan_measured_when_adding_servers(
    prior: &Value,
    topology: &Topology,
    servers_to_check: &BTreeSet<String>,
) -> Option<Value> {
    let prior_servers = prior.known(CLUSTER.servers())?;
    let kept_pairs = still_valid_measured_pairs(prior, topology);
    let is_growth = servers_to_check.iter().all(|name| !prior_servers.contains_key(name));
    if !is_growth || kept_pairs.is_empty() || kept_pairs != prior.known(CLUSTER.measured().links())? {
        return None;
    }
    let links: Vec<Value> =
        kept_pairs.into_iter().chain(server_pairs_with_new_server(prior, topology).map(|_| Value::Unknown)).collect();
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
    let number = |field: Field<i64>| u32::try_from(prior.known(field)?).ok();
    Some(RaftTiming {
        heartbeat_interval_ms: number(CLUSTER.heartbeat_interval())?,
        election_timeout_ms: number(CLUSTER.election_timeout())?,
    })
}

/// Sets `heartbeat_interval` and `election_timeout` in the plan: to the configured values, and to `default_timing`
/// where the configuration has none.
fn set_raft_timing(planned: &mut Value, default_timing: RaftTiming, config: &Value) {
    let values = RAFT_TIMING_ATTRIBUTES.map(|field| config.get(field));
    if values.iter().any(|value| value.is_unknown()) {
        for (field, value) in RAFT_TIMING_ATTRIBUTES.into_iter().zip(values) {
            if value.is_null() {
                planned.set(field, Value::Unknown);
            }
        }
        return;
    }
    let [heartbeat, election] = values.map(|value| value.as_i64().and_then(|ms| u32::try_from(ms).ok()));
    let timing = default_timing.with_overrides(heartbeat, election);
    planned.set(CLUSTER.heartbeat_interval(), i64::from(timing.heartbeat_interval_ms));
    planned.set(CLUSTER.election_timeout(), i64::from(timing.election_timeout_ms));
}

/// The planned networks that the prior state does not have. `None` while a planned server's network is unknown.
fn new_networks(prior: &Value, planned: &Value) -> Option<BTreeSet<String>> {
    let networks = |block: &Value| -> Option<BTreeSet<String>> {
        let servers = block.known(CLUSTER.servers())?.values();
        servers.map(|server| server.known(SERVER.network()).map(str::to_owned)).collect()
    };
    let prior_networks = networks(prior).unwrap_or_default();
    Some(networks(planned)?.difference(&prior_networks).cloned().collect())
}

/// The measured pairs of the prior state whose servers still exist in `topology`, and still dial the same address.
fn still_valid_measured_pairs(prior: &Value, topology: &Topology) -> Vec<Value> {
    let pairs = prior.known(CLUSTER.measured().links()).unwrap_or_default();
    let is_unchanged = |pair: &&Value| {
        let endpoint = pair
            .known(MEASURED_PAIR.from())
            .zip(pair.known(MEASURED_PAIR.to()))
            .and_then(|(from, to)| topology.peer_endpoint_dialed_from(from, to).ok());
        endpoint.is_some_and(|address| pair.known(MEASURED_PAIR.address()) == Some(address.to_string().as_str()))
    };
    pairs.iter().filter(is_unchanged).cloned().collect()
}

fn set_measured_attributes(block: &mut Value, pairs: Vec<Value>, topology: &Topology) {
    if pairs.is_empty() {
        block.set(CLUSTER.measured(), Value::Null);
        block.set(CLUSTER.source_addresses(), Value::Null);
        return;
    }
    block.set(CLUSTER.source_addresses(), unconfigured_source_addresses(&pairs, topology));
    let longest_round_trip_ms = max_round_trip_ms(&pairs);
    block.set(CLUSTER.measured(), object!(MEASURED { longest_round_trip_ms, links: pairs }));
    set_majority_round_trips(block, topology);
}

/// Derives `measured.majority_round_trip_ms`, each server's round trip to a majority, from the measured pairs. A server
/// gets no entry if one of its pairs was not measured, as in an imported cluster.
pub(super) fn set_majority_round_trips(block: &mut Value, topology: &Topology) {
    let Some(pairs) = round_trips_ms_by_server_pair(block) else {
        return;
    };
    let servers = topology.servers();
    let round_trip_between = |server: &Server, other: &Server| {
        let directions = [(server, other), (other, server)]
            .map(|(from, to)| pairs.get(&(from.name.to_string(), to.name.to_string())));
        directions.into_iter().flatten().map(|ms| ms.round() as u32).max()
    };
    let entries = servers.values().filter_map(|server| {
        // No preflight measures the path through a relay, and the relay itself is nearer.
        let is_relayed =
            |other: &Server| server.outbound_only && other.outbound_only && server.network != other.network;
        let others = servers.values().filter(|other| other.name != server.name && !is_relayed(other));
        let round_trips = others.map(|other| round_trip_between(server, other)).collect::<Option<_>>()?;
        let ms = leadership::round_trip_to_majority(servers.len(), round_trips)?;
        Some((server.name.to_string(), Value::from(i64::from(ms))))
    });
    block.set(CLUSTER.measured().majority_round_trip_ms(), Value::Map(entries.collect()));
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
        session.round_trip_measurements.record_leader_preference(cluster.leader_preference());
    }
}

/// The round trips in the state's `measured`, in ms, by the names of the dialing and the dialed server.
fn round_trips_ms_by_server_pair(state: &Value) -> Option<BTreeMap<(String, String), f64>> {
    let pairs = state.known(CLUSTER.measured().links())?;
    let entries = pairs.iter().filter_map(|pair| {
        let end = |field: Field<String>| pair.known(field).map(str::to_owned);
        Some(((end(MEASURED_PAIR.from())?, end(MEASURED_PAIR.to())?), pair_round_trip_ms(pair)?))
    });
    Some(entries.collect())
}

fn unconfigured_source_addresses(pairs: &[Value], topology: &Topology) -> Value {
    let mut sources_by_server: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for pair in pairs {
        let (Some(from), Some(source)) = (pair.known(MEASURED_PAIR.from()), pair.known(MEASURED_PAIR.source_address()))
        else {
            continue;
        };
        let is_configured = topology.find_server(from).is_ok_and(|(_, server)| {
            let mut addresses = server.egress_addresses.clone();
            addresses.push(server.private_address);
            addresses.extend(server.public_ip());
            // The address behind a DNS name changes, so it is not recorded.
            server.public_dns_name().is_some()
                || addresses.iter().any(|address| address.to_canonical().to_string() == source)
        });
        if !is_configured {
            sources_by_server.entry(from.to_owned()).or_default().insert(source.to_owned());
        }
    }
    let sources_by_server = sources_by_server
        .into_iter()
        .map(|(server, sources)| (server, Value::List(sources.into_iter().map(Value::from).collect())));
    Value::Map(sources_by_server.collect())
}

fn unmeasured_pair_value(topology: &Topology, from: &str, to: &str) -> Value {
    object!(MEASURED_PAIR {
        from,
        to,
        address: topology.peer_endpoint_dialed_from(from, to).ok().map(|endpoint| endpoint.to_string()),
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
    measurements: &PreflightMeasurements,
    topology: &Topology,
    config: &Value,
) -> Diagnostics {
    let pairs = pairs_after_preflight(prior, state, measurements, topology);
    let longest_ms = max_round_trip_ms(&pairs);
    if !state.get(CLUSTER.measured()).is_wholly_known() || !state.get(CLUSTER.source_addresses()).is_wholly_known() {
        set_measured_attributes(state, pairs, topology);
    }

    let derived_timing = RaftTiming::for_longest_round_trip(longest_ms.unwrap_or(0.0));
    let prior_timing = prior_raft_timing(prior);
    if RAFT_TIMING_ATTRIBUTES.iter().any(|field| state.get(field).is_unknown()) {
        set_raft_timing(
            state,
            prior_timing.map_or(derived_timing, |prior_timing| prior_timing.max_per_field(derived_timing)),
            config,
        );
    }

    if measurements.pairs.is_empty() {
        return Diagnostics::new();
    }
    short_election_timeout_warning(config, longest_ms).into_iter().collect()
}

/// Merges the pairs that the preflight has measured with those of the prior state.
fn pairs_after_preflight(
    prior: &Value,
    planned: &Value,
    measurements: &PreflightMeasurements,
    topology: &Topology,
) -> Vec<Value> {
    let mut pairs = still_valid_measured_pairs(prior, topology);
    let new_pairs: Vec<Value> = measurements.pairs.iter().filter_map(measured_pair_value).collect();
    let planned_pairs = planned.known(CLUSTER.measured().links()).unwrap_or_default();
    if planned_pairs.iter().any(Value::is_unknown) {
        // A plan that adds servers has promised the old pairs unchanged, and one element for each new pair.
        for (from, to) in server_pairs_with_new_server(prior, topology) {
            let pair = new_pairs.iter().find(|pair| is_pair_from_to(pair, from, to)).cloned();
            pairs.push(pair.unwrap_or_else(|| unmeasured_pair_value(topology, from, to)));
        }
    } else {
        let ends =
            |pair: &Value| [MEASURED_PAIR.from(), MEASURED_PAIR.to()].map(|end| pair.known(end).map(str::to_owned));
        pairs.retain(|pair| !new_pairs.iter().any(|new_pair| ends(pair) == ends(new_pair)));
        pairs.extend(new_pairs);
        pairs.sort_by_key(ends);
    }
    pairs
}

fn measured_pair_value(pair: &PeerPortDialTest) -> Option<Value> {
    let DialOutcome::Open(connection) = &pair.outcome else {
        return None;
    };
    let round_to_tenth = |number: f64| Value::from((number * 10.0).round() / 10.0);
    let loss = connection.packets_sent_and_lost.and_then(|(sent, lost)| packet_loss_percent(lost, sent));
    Some(object!(MEASURED_PAIR {
        from: pair.from.as_str(),
        to: pair.to.as_str(),
        address: pair.dialed_endpoint.to_string(),
        source_address: connection.source_address.map(|source| source.to_string()),
        round_trip_ms: connection.round_trip_ms.map(round_to_tenth),
        loss_percent: loss.map(round_to_tenth)
    }))
}

#[cfg(test)]
mod tests;
