//! The planned values of a k3s server, and the restarts that they cause.

use super::refusals;
use super::warnings;
use super::{DecodedK3sServer, decode_server};
use crate::backend::k3s::server::apply_context::PlannedRestart;
use crate::backend::k3s::server::{binary, config_files, install};
use crate::config::model::last_change::numbered_change;
use crate::config::model::service_attribute::ServiceState;
use crate::config::restart_impact::RestartImpact;
use crate::config::schema::k3s::K3S_SERVER;
use crate::config::schema::server::SERVER;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

pub(super) fn plan_computed_attributes(prior: &Value, mut planned: Value) -> (Value, Diagnostics) {
    let mut diagnostics = Diagnostics::new();
    ServiceState::Running.set_as_service_attribute_of(&mut planned);
    let inputs =
        [K3S_SERVER.install().untyped(), K3S_SERVER.config().untyped(), K3S_SERVER.cluster().datastore().untyped()];
    let inputs_are_known = inputs.iter().all(|field| planned.get(field).is_wholly_known());
    let decoded = if inputs_are_known && planned.known(K3S_SERVER.server()).is_some() {
        decode_server(&planned, &mut diagnostics)
    } else {
        None
    };

    plan_binary(prior, &mut planned, decoded.as_ref());
    planned.set(K3S_SERVER.member_address(), planned_member_address(prior, &planned));
    match decoded {
        Some(decoded) => {
            let server = &decoded.server.server;
            let cluster = &decoded.server.cluster.name;
            // The ID is unknown until k3s runs, so its users wait for k3s.
            if prior.is_null() {
                planned.set(K3S_SERVER.id(), Value::Unknown);
            } else {
                planned.set(K3S_SERVER.id(), format!("{cluster}/{server}"));
            }
            let address = planned.get(K3S_SERVER.member_address());
            if address.is_unknown() || planned.get(K3S_SERVER.cluster().agent_token_id()).is_unknown() {
                planned.set(K3S_SERVER.configuration(), Value::Unknown);
            } else {
                planned.set(K3S_SERVER.configuration(), decoded.config_file_text);
            }
            planned.set(K3S_SERVER.private_url(), decoded.private_api_url.as_str());
            planned.set(K3S_SERVER.url(), decoded.api_url.as_str());
        }
        None => {
            planned.set(K3S_SERVER.configuration(), Value::Unknown);
            // Other providers are configured with these URLs, and can't refresh while they are unknown.
            for (url, address_of) in [
                (K3S_SERVER.url(), kubernetes_api_address as fn(&Value) -> &Value),
                (K3S_SERVER.private_url(), private_address),
            ] {
                let stays =
                    address_of(&planned).as_str().is_some_and(|address| address_of(prior).as_str() == Some(address));
                let value = Some(prior.get(url)).filter(|value| stays && !value.is_null());
                planned.set(url, value.cloned().unwrap_or(Value::Unknown));
            }
            if prior.get(K3S_SERVER.cluster().name()) != planned.get(K3S_SERVER.cluster().name()) {
                planned.set(K3S_SERVER.id(), Value::Unknown);
            }
        }
    }
    if planned.get(K3S_SERVER.join_token()).is_null() {
        planned.set(K3S_SERVER.join_token(), Value::Unknown);
    }

    // A replaced cluster has new CAs.
    let same_cluster = prior.get(K3S_SERVER.cluster().id()) == planned.get(K3S_SERVER.cluster().id());
    if is_outbound_only(&planned) {
        planned.set(K3S_SERVER.kubeconfig(), Value::Null);
    } else if planned.get(K3S_SERVER.kubeconfig()).is_null()
        || !same_cluster
        || kubernetes_api_address(prior) != kubernetes_api_address(&planned)
    {
        planned.set(K3S_SERVER.kubeconfig(), Value::Unknown);
    }
    (planned, diagnostics)
}

/// Plans `binary`, `binary_sha256` and `running_version`. A `version` that only changes its spelling stays.
fn plan_binary(prior: &Value, planned: &mut Value, decoded: Option<&DecodedK3sServer>) {
    let (binary, checksum) = decoded.and_then(|decoded| binary::desired_path_and_checksum(&decoded.server)).unzip();
    planned.set(K3S_SERVER.binary(), binary.map_or(Value::Unknown, Value::from));
    let normalize = |value: &Value| value.as_str().map(install::with_v_prefix);
    let version = planned.get(K3S_SERVER.version()).clone();
    if normalize(&version).is_some() && normalize(&version) == normalize(prior.get(K3S_SERVER.version())) {
        planned.set(K3S_SERVER.version(), prior.get(K3S_SERVER.version()).clone());
    }

    let keeps_binary =
        planned.get(K3S_SERVER.binary()) == prior.get(K3S_SERVER.binary()) && !prior.get(K3S_SERVER.binary()).is_null();
    let checksum = match checksum.flatten() {
        // A state may lack the checksum. The next refresh fills it in.
        _ if keeps_binary && prior.get(K3S_SERVER.binary_sha256()).is_null() => Value::Null,
        Some(checksum) => checksum.into(),
        // The checksum is kept unless a restart is pending, which may accept a replaced binary.
        None if keeps_binary && !ServiceState::RestartPending.is_service_attribute_of(prior) => {
            prior.get(K3S_SERVER.binary_sha256()).clone()
        }
        None => Value::Unknown,
    };
    planned.set(K3S_SERVER.binary_sha256(), checksum);

    let running_version = match version {
        Value::Null if keeps_binary => prior.get(K3S_SERVER.running_version()).clone(),
        Value::Null => Value::Unknown,
        version => normalize(&version).map_or(Value::Unknown, Value::from),
    };
    planned.set(K3S_SERVER.running_version(), running_version);
}

/// The value of this server's entry in the cluster's `servers`.
fn own_server_entry(block: &Value) -> &Value {
    let name = block.known(K3S_SERVER.server()).unwrap_or_default();
    block.get(K3S_SERVER.cluster().servers()).entry(name)
}

/// Such a server runs no API server, and its kubeconfig works only on the server itself.
pub(super) fn is_outbound_only(block: &Value) -> bool {
    own_server_entry(block).known(SERVER.outbound_only()) == Some(true)
}

/// The address of this server in its `url` and `kubeconfig`: the public address, or the private one if it has none.
fn kubernetes_api_address(block: &Value) -> &Value {
    match own_server_entry(block).get(SERVER.public_address()) {
        Value::Null => private_address(block),
        public_address => public_address,
    }
}

fn private_address(block: &Value) -> &Value {
    own_server_entry(block).get(SERVER.private_address())
}

/// The planned `member_address`, taken from the cluster's `addresses`. While those are unknown, a server that keeps its
/// private address and its cluster keeps its prior member address.
fn planned_member_address(prior: &Value, planned: &Value) -> Value {
    let [before, after] = [prior, planned].map(private_address);
    let same_cluster = prior.get(K3S_SERVER.cluster().id()) == planned.get(K3S_SERVER.cluster().id());
    match (planned.get(K3S_SERVER.cluster().addresses()), planned.known(K3S_SERVER.server())) {
        _ if planned.get(K3S_SERVER.cluster()).is_unknown() => Value::Unknown,
        (Value::Unknown, _) if !prior.is_null() && same_cluster && before == after => {
            prior.get(K3S_SERVER.member_address()).clone()
        }
        (Value::Unknown, _) | (_, None) => Value::Unknown,
        (addresses, Some(name)) => addresses.entry(name).clone(),
    }
}

pub(super) fn planned_restart(prior: &Value, planned: &Value) -> PlannedRestart {
    let [before, after] = [prior, planned]
        .map(|block| block.known(K3S_SERVER.restart_triggers()).filter(|triggers| !triggers.is_empty()));
    if !prior.is_null() && before != after {
        PlannedRestart::ByRestartTriggers
    } else if ServiceState::RestartPending.is_service_attribute_of(prior) {
        PlannedRestart::ShownInPlan
    } else {
        PlannedRestart::NoRestart
    }
}

/// Plans `last_change`, which shows how the sensitive `configuration` changes, without a value.
pub(super) fn plan_last_change(prior: &Value, planned: &mut Value) {
    let last_change = prior.get(K3S_SERVER.last_change());
    let value = match planned.get(K3S_SERVER.configuration()) {
        _ if prior.is_null() => Value::Null,
        Value::String(after) => {
            let before = prior.known(K3S_SERVER.configuration()).unwrap_or_default();
            match config_files::changed_option_names(before, after).as_slice() {
                [] => last_change.clone(),
                names => numbered_change(last_change, &format!("options: {}", names.join(", "))),
            }
        }
        _ => Value::Unknown,
    };
    planned.set(K3S_SERVER.last_change(), value);
}

/// An error if `cluster-cidr` or `service-cidr` has both an IPv4 and an IPv6 range, unless the prior state has the same
/// value.
pub(super) fn dual_stack_error(prior: Option<&DecodedK3sServer>, planned: &DecodedK3sServer) -> Option<Diagnostic> {
    let option_value = |decoded: &DecodedK3sServer, option: &str| decoded.server.config.as_ref()?.get(option).cloned();
    let option = ["cluster-cidr", "service-cidr"].into_iter().find(|option| {
        let ranges = option_value(planned, option).filter(|ranges| ranges.contains('.') && ranges.contains(':'));
        ranges.is_some() && prior.is_none_or(|prior| option_value(prior, option) != ranges)
    })?;
    Some(refusals::k3s_dual_stack(option))
}

/// A warning if k3s restarts for options that the provider derives from the cluster, and that the user has not changed
/// in `config`. It omits the options that `last_change` shows, unless writes stop.
pub(super) fn derived_options_restart_warning(
    prior: &Value,
    planned: &Value,
    decoded: &DecodedK3sServer,
    has_new_agent_token: bool,
) -> Option<Diagnostic> {
    let mut options =
        config_files::changed_option_names(prior.known(K3S_SERVER.configuration())?, &decoded.config_file_text);
    let is_changed_by_user = |option: &String| {
        let planned_value = decoded.server.config.as_ref().and_then(|config| config.get(option));
        prior.get(K3S_SERVER.config()).entry(option).as_str() != planned_value.map(String::as_str)
    };
    let is_unknown = |option: &String| option == "node-ip" && planned.get(K3S_SERVER.member_address()).is_unknown();
    let impact = RestartImpact::of_k3s_plan(prior.get(K3S_SERVER.cluster()), planned.get(K3S_SERVER.cluster()));
    let is_shown = impact == RestartImpact::Harmless && !planned.get(K3S_SERVER.configuration()).is_unknown();
    options.retain(|option| !is_shown && !is_changed_by_user(option) && !is_unknown(option));
    let token_option = "agent-token-file".to_owned();
    if has_new_agent_token && !options.contains(&token_option) {
        options.push(token_option);
    }
    let server = &decoded.server.server;
    (!options.is_empty()).then(|| warnings::k3s_restarts(server, options, impact))
}
