//! Plans a cluster: every server's view, as far as addresses are known.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value as Json;

use super::refusals;
use super::warnings;
use super::{
    advertise_to_clients, certificate_authorities, endpoints, failure_domains, plaintext_ports_warning,
    preflight_measurements, recovery, snapshot_series,
};
use crate::config::declare::object;
use crate::config::field::Field;
use crate::config::model::bootstrap_phase::{PHASE_BOOTSTRAPPED, PHASE_NEEDS_NEW_PERMITS, PHASE_PERMITS_ISSUED};
use crate::config::model::cluster as model;
use crate::config::model::network_names;
use crate::config::model::renamed_servers::renames_a_machine;
use crate::config::schema::cluster::{CLUSTER, MEMBER_ADDRESSES};
use crate::config::warnings::failure_domain_warning;
use crate::core::topology::{ClusterName, Domain, ServerName, Topology, raft_timing};
use crate::fleet::ssh_links;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::Value;

/// The computed attribute `members`: for each server, its URLs and the addresses that it uses for its peers.
pub fn members_attribute(topology: &Topology) -> Value {
    let members = topology.servers().keys().map(|server| (server.to_string(), member_entry_value(topology, server)));
    Value::Map(members.collect())
}

fn member_entry_value(topology: &Topology, server: &ServerName) -> Value {
    let view = topology.peer_addresses_used_by(server).ok();
    let addresses = view.iter().flat_map(|view| &view.addresses);
    object!(MEMBER_ADDRESSES {
        peer_url: topology.stable_peer_url(server).ok(),
        client_url: topology.stable_client_url(server).ok(),
        addresses: addresses
            .clone()
            .map(|(name, address)| (name.to_string(), address.to_string().into()))
            .collect::<BTreeMap<String, Value>>(),
        peers: format_peer_addresses(addresses),
        initial_cluster: view.map(|view| view.initial_cluster_with_addresses)
    })
}

/// Formats the addresses that a server uses for its peers as one line, so that a plan has only one such line for each
/// server.
pub fn format_peer_addresses(addresses: impl IntoIterator<Item = (impl fmt::Display, impl fmt::Display)>) -> String {
    let entries = addresses.into_iter().map(|(name, address)| format!("{name} {address}"));
    entries.collect::<Vec<_>>().join(", ")
}

/// Upgrades a state of schema version 0: adds `peers` to each element of `members`, derived from its `addresses`.
pub fn upgrade_v0_state(mut state: Json) -> Json {
    let members = state.get_mut("members").and_then(Json::as_object_mut);
    for member in members.into_iter().flat_map(|members| members.values_mut()) {
        let Some(addresses) = member.get("addresses").and_then(Json::as_object) else {
            continue;
        };
        let sorted: BTreeMap<&str, &str> =
            addresses.iter().map(|(name, address)| (name.as_str(), address.as_str().unwrap_or_default())).collect();
        member["peers"] = format_peer_addresses(sorted).into();
    }
    state
}

/// Computes the planned attributes of a cluster, with their warnings and errors. `bootstrapped` is `None` if it is not
/// known whether the cluster was bootstrapped.
pub(super) fn plan_computed_attributes(
    prior: &Value,
    mut planned: Value,
    config: &Value,
    rotation: &certificate_authorities::RotationContext,
    bootstrapped: Option<bool>,
) -> (Value, Diagnostics) {
    let mut diagnostics = Diagnostics::new();
    plan_domain(prior, &mut planned, config);
    let name = planned.get(CLUSTER.name()).clone();
    planned.set(CLUSTER.id(), name);
    snapshot_series::plan(prior, &mut planned);
    super::default_data_dir::plan(prior, &mut planned);
    let topology = model::topology(&planned, &Path::root(), &mut diagnostics);
    set_topology_attributes(&mut planned, topology.as_ref());

    if let Some(topology) = &topology {
        diagnostics.append(topology_warnings(&planned, topology));
    }
    diagnostics.extend(network_names::warn_of_similar_names(&planned));
    diagnostics.append(tls_warnings(prior, &planned));

    diagnostics.extend(advertise_to_clients::plan_advertise_to_clients(prior, &mut planned, config, topology.as_ref()));
    certificate_authorities::plan_cas(prior, &mut planned, rotation, &mut diagnostics);
    diagnostics.append(super::extra_client_cas::check_plan(&planned));
    super::certificate_revocation::plan_revoked_certificates(prior, &mut planned);
    plan_bootstrap_attributes(prior, &mut planned, bootstrapped, &mut diagnostics);
    preflight_measurements::plan_measurements(prior, &mut planned, config, topology.as_ref(), &mut diagnostics);
    diagnostics.extend(validate_raft_timing(config));
    (planned, diagnostics)
}

/// Plans a `domain` that is still unknown. A cluster keeps its own, since the plan during the apply refuses another.
fn plan_domain(prior: &Value, planned: &mut Value, config: &Value) {
    if !planned.get(CLUSTER.domain()).is_unknown() {
        return;
    }
    if let Some(domain) = prior.known(CLUSTER.domain()) {
        planned.set(CLUSTER.domain(), domain);
    } else if config.get(CLUSTER.domain()).is_null()
        && let Some(Ok(name)) = planned.known(CLUSTER.name()).map(ClusterName::parse)
    {
        planned.set(CLUSTER.domain(), Domain::default_for_cluster(&name).as_str());
    }
}

/// Sets the attributes that follow from the topology. They are unknown without one.
pub(super) fn set_topology_attributes(block: &mut Value, topology: Option<&Topology>) {
    let derive = |value_of: fn(&Topology) -> Value| topology.map_or(Value::Unknown, value_of);
    block.set(CLUSTER.members(), derive(members_attribute));
    block.set(CLUSTER.failure_domains(), derive(failure_domains::failure_domains_value));
    block.set(CLUSTER.links(), derive(ssh_links::links_attribute_value));
    endpoints::set_endpoint_attributes(block, topology);
}

/// The warnings about failure domains, and about `leader_networks` that have no server.
fn topology_warnings(planned: &Value, topology: &Topology) -> Diagnostics {
    let mut warnings = Diagnostics::new();
    for warning in topology.failure_domains().warnings {
        warnings.push(failure_domain_warning(&warning).at(CLUSTER.servers()));
    }

    let servers = topology.servers();
    let leader_networks = planned.known(CLUSTER.leader_networks()).unwrap_or_default();
    for network in leader_networks.iter().filter_map(Value::as_str) {
        if servers.values().all(|server| server.network.as_str() != network) {
            warnings.push(warnings::leader_network_unknown(network));
        }
    }
    warnings
}

fn tls_warnings(prior: &Value, planned: &Value) -> Diagnostics {
    let mut warnings = Diagnostics::new();
    let tls = planned.get(CLUSTER.tls());
    let sets_nothing = tls.as_map().is_some_and(|settings| settings.values().all(Value::is_null));
    if sets_nothing && tls != prior.get(CLUSTER.tls()) {
        warnings.push(warnings::tls_sets_nothing());
    }
    if planned.known(CLUSTER.tls().enabled()) == Some(false) {
        warnings.push(warnings::without_tls());
        warnings.extend(plaintext_ports_warning::newly_public_ports_warning(prior, planned));
    }
    warnings
}

fn plan_bootstrap_attributes(
    prior: &Value,
    planned: &mut Value,
    bootstrapped: Option<bool>,
    diagnostics: &mut Diagnostics,
) {
    let server_names = |block: &Value| Some(Vec::from_iter(block.known(CLUSTER.servers())?.keys().cloned()));
    let prior_servers = server_names(prior);
    let planned_servers = server_names(planned);

    planned.set(CLUSTER.adopted_from(), prior.get(CLUSTER.adopted_from()).clone());
    if prior.is_null() {
        let founders = planned_servers.map(|names| names.into_iter().map(Value::from).collect());
        planned.set(CLUSTER.founders(), founders.map_or(Value::Unknown, Value::List));
        planned.set(CLUSTER.founding(), PHASE_PERMITS_ISSUED);
        return;
    }

    // If in doubt, treat the cluster as bootstrapped.
    if bootstrapped != Some(false) {
        // Terraform destroys before it creates, so the last old member would be gone before the first new one comes.
        if let (Some(prior_servers), Some(planned_servers)) = (&prior_servers, &planned_servers)
            && !prior_servers.iter().any(|name| planned_servers.contains(name))
            && !recovery::pending_recovery(prior, planned).is_some_and(|recovery| recovery.is_rollback())
        {
            let reuses_machines_under_new_names = renames_a_machine(prior, planned);
            diagnostics.push(refusals::cluster_all_servers_changed(prior_servers, reuses_machines_under_new_names));
        }
    }
    if bootstrapped != Some(true) && prior_servers != planned_servers {
        // Only the servers show whether the cluster has been bootstrapped since, or gets permits for other initial
        // members.
        planned.set(CLUSTER.founders(), Value::Unknown);
        planned.set(CLUSTER.founding(), Value::Unknown);
    } else {
        planned.set(CLUSTER.founders(), prior.get(CLUSTER.founders()).clone());
        let phase = match prior.known(CLUSTER.founding()) {
            None | Some(PHASE_NEEDS_NEW_PERMITS) => PHASE_PERMITS_ISSUED,
            Some(phase) => phase,
        };
        planned.set(CLUSTER.founding(), phase);
    }
}

/// Makes the attribute `founding` unknown if this plan has learned of a bootstrap that the state does not record, and
/// depends on it. Terraform plans again at the apply, in a process that has not refreshed and may not see the
/// bootstrap.
pub fn make_stale_bootstrap_phase_unknown(prior: &Value, planned: &mut Value, bootstrapped: Option<bool>) {
    let prior_phase = prior.known(CLUSTER.founding());
    if bootstrapped == Some(true)
        && prior_phase.is_some_and(|prior_phase| prior_phase != PHASE_BOOTSTRAPPED)
        && super::bootstrap_status::plan_depends_on_bootstrap(prior, planned)
    {
        planned.set(CLUSTER.founding(), Value::Unknown);
    }
}

/// Whether the plan is known to turn TLS on or off.
fn switches_tls(prior: &Value, planned: &Value) -> bool {
    model::uses_tls(planned).is_some_and(|uses_tls| Some(uses_tls) != model::uses_tls(prior))
}

/// Refuses a change of the cluster's name, token, domain or `tls.enabled`, which would bootstrap a new cluster on
/// servers with the old cluster's data. The token may change in a recovery, or if the cluster's data is lost.
pub(super) fn check_cluster_identity_unchanged(prior: &Value, planned: &Value, data_is_lost: bool) -> Diagnostics {
    let text = |block: &Value, field: Field| block.get(field).as_str().map(str::to_owned);
    let changes = |field: Field| text(planned, field).is_some() && text(planned, field) != text(prior, field);
    // A recovery changes the token.
    let recovers = recovery::pending_recovery(prior, planned).is_some();
    let mut attributes: Vec<Field> = [CLUSTER.name().untyped(), CLUSTER.token().untyped(), CLUSTER.domain().untyped()]
        .into_iter()
        .filter(|field| changes(*field) && !((recovers || data_is_lost) && *field == CLUSTER.token()))
        .collect();
    if switches_tls(prior, planned) {
        attributes.push(CLUSTER.tls().enabled().untyped());
    }
    let refuse = |attribute: Field| {
        let old_value = prior.get(attribute).as_str();
        refusals::cluster_identity_changed(attribute, old_value)
    };
    attributes.into_iter().map(refuse).collect()
}

/// An error if etcd would reject the configured `heartbeat_interval` or `election_timeout`. etcd refuses to start with
/// an election timeout below five heartbeats or above 50 s (etcd `embed/config.go`).
pub fn validate_raft_timing(config: &Value) -> Option<Diagnostic> {
    let max_ms = i64::from(raft_timing::MAX_ELECTION_TIMEOUT_MS);
    let min_heartbeats = i64::from(raft_timing::MIN_HEARTBEATS_PER_ELECTION_TIMEOUT);
    // An unset attribute follows from the other one, within the limits that etcd accepts.
    let (heartbeat, election) = match (config.get(CLUSTER.heartbeat_interval()), config.get(CLUSTER.election_timeout()))
    {
        (Value::Null, Value::Null) => return None,
        // Terraform's numbers may be fractions, or too large for `i64`.
        (Value::Number(_), _) if config.known(CLUSTER.heartbeat_interval()).is_none() => {
            return Some(invalid_milliseconds_error(CLUSTER.heartbeat_interval(), max_ms / min_heartbeats));
        }
        (_, Value::Number(_)) if config.known(CLUSTER.election_timeout()).is_none() => {
            return Some(invalid_milliseconds_error(CLUSTER.election_timeout(), max_ms));
        }
        (Value::Null, election) => ((election.as_i64()? / min_heartbeats).max(1), election.as_i64()?),
        (heartbeat, Value::Null) => (heartbeat.as_i64()?, max_ms),
        (heartbeat, election) => (heartbeat.as_i64()?, election.as_i64()?),
    };

    let (attribute, detail) = if heartbeat < 1 {
        (CLUSTER.heartbeat_interval(), format!("{heartbeat} ms is too short: heartbeat_interval has to be at least 1."))
    } else if heartbeat > max_ms / min_heartbeats {
        let text =
            format!("{heartbeat} ms is too long: heartbeat_interval has to be at most {}.", max_ms / min_heartbeats);
        (CLUSTER.heartbeat_interval(), text)
    } else if election < min_heartbeats * heartbeat {
        let min = min_heartbeats * heartbeat;
        let text = format!(
            "{election} ms is too short for a heartbeat_interval of {heartbeat} ms: etcd requires at least {min}. A good value is ten times the \
             longest round trip between members."
        );
        (CLUSTER.election_timeout(), text)
    } else if election > max_ms {
        (CLUSTER.election_timeout(), format!("{election} ms is too long: etcd accepts at most {max_ms}."))
    } else {
        return None;
    };
    Some(Diagnostic::error(format!("Invalid {attribute}"), detail).at(attribute))
}

fn invalid_milliseconds_error(attribute: Field<i64>, max_ms: i64) -> Diagnostic {
    let detail = format!("The value has to be a whole number of ms, at most {max_ms}.");
    Diagnostic::error(format!("Invalid {attribute}"), detail).at(attribute)
}

/// The changed attributes that force a replacement of the cluster: `tls.enabled`, and `token` unless the plan
/// `recovers` the cluster. Peer URLs contain the scheme and are the members' identity, so TLS can't be switched on an
/// existing cluster.
pub(super) fn paths_requiring_replacement(prior: &Value, planned: &Value, config: &Value, recovers: bool) -> Vec<Path> {
    let mut paths = Vec::new();
    if prior.is_null() {
        return paths;
    }
    if switches_tls(prior, config) {
        paths.push(CLUSTER.tls().enabled().to_path());
    }
    if prior.get(CLUSTER.token()) != planned.get(CLUSTER.token()) && !recovers {
        paths.push(CLUSTER.token().to_path());
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacing_all_servers_at_once_is_refused() {
        let cluster = |servers: &[&str]| {
            let servers = servers.iter().map(|name| ((*name).to_owned(), Value::Null)).collect();
            Value::object([("servers", Value::Map(servers)), ("founding", PHASE_BOOTSTRAPPED.into())])
        };
        let refused = |before: &[&str], after: &[&str]| {
            let mut diagnostics = Diagnostics::new();
            plan_bootstrap_attributes(&cluster(before), &mut cluster(after), Some(true), &mut diagnostics);
            diagnostics.has_errors()
        };
        assert!(refused(&["a"], &["b"]));
        assert!(refused(&["a", "b", "c"], &["d", "e", "f"]));
        assert!(!refused(&["a", "b", "c"], &["c", "d", "e"]));
        assert!(!refused(&["a"], &["a", "b"]));
    }

    #[test]
    fn a_state_from_before_the_bootstrap_is_left_as_it_is() {
        let cluster = |name: &str, servers: &[&str]| {
            let servers = servers.iter().map(|name| ((*name).to_owned(), Value::Null)).collect();
            Value::object([
                ("name", name.into()),
                ("servers", Value::Map(servers)),
                ("founding", PHASE_PERMITS_ISSUED.into()),
                ("founders", Value::List(vec!["a".into(), "b".into()])),
                ("adopted_from", Value::Null),
            ])
        };
        let planned = |after: Value, bootstrapped| {
            let (before, mut after) = (cluster("main", &["a", "b"]), after);
            let mut diagnostics = Diagnostics::new();
            plan_bootstrap_attributes(&before, &mut after, bootstrapped, &mut diagnostics);
            make_stale_bootstrap_phase_unknown(&before, &mut after, bootstrapped);
            (after.get("founding").clone(), diagnostics.has_errors())
        };
        let same = || cluster("main", &["a", "b"]);
        let grown = || cluster("main", &["a", "b", "c"]);
        for bootstrapped in [Some(true), Some(false), None] {
            assert_eq!(planned(same(), bootstrapped), (PHASE_PERMITS_ISSUED.into(), false), "nothing changes");
        }
        assert_eq!(planned(grown(), Some(true)), (Value::Unknown, false));
        assert_eq!(planned(grown(), Some(false)), (Value::Unknown, false));
        assert_eq!(planned(grown(), None), (Value::Unknown, false));
    }

    #[test]
    fn a_lost_cluster_may_get_another_token_and_nothing_else() {
        let cluster = |name: &str, token: &str| Value::object([("name", name.into()), ("token", token.into())]);
        let refused =
            |after: Value, lost| check_cluster_identity_unchanged(&cluster("main", "t"), &after, lost).has_errors();
        assert!(refused(cluster("main", "other"), false) && !refused(cluster("main", "other"), true));
        assert!(refused(cluster("other", "t"), false) && refused(cluster("other", "t"), true));
    }

    #[test]
    fn timings_that_etcd_rejects_are_errors() {
        let config = |heartbeat: i64, election: i64| {
            Value::object([("heartbeat_interval", heartbeat.into()), ("election_timeout", election.into())])
        };
        assert!(validate_raft_timing(&config(100, 1000)).is_none());
        assert_eq!(
            validate_raft_timing(&config(300, 1000)).unwrap().path,
            Some(Path::from_attribute("election_timeout"))
        );
        assert!(validate_raft_timing(&config(100, 60_000)).unwrap().detail.contains("at most 50000"));
        assert!(validate_raft_timing(&config(0, 1000)).unwrap().detail.contains("too short"));
    }
}
