//! Builds the state of a k3s server.

use super::{DecodedK3sServer, agent_join_token, plan};
use crate::backend::k3s::server::apply_context::K3sServerApplyOutcome;
use crate::backend::k3s::server::install::ObservedK3sInstallation;
use crate::config::model::k3s::KUBERNETES_API_PORT;
use crate::config::model::service_attribute::ServiceState;
use crate::config::model::write_only_cluster_argument;
use crate::config::schema::k3s::K3S_SERVER;
use crate::plugin::value::Value;
use crate::plugin::verbatim_user_data::as_safe_text;

/// Writes what was observed on the server into `state`: the service's state, the kubeconfig and the join tokens.
pub(super) fn write_observed_attributes(
    state: &mut Value,
    decoded: &DecodedK3sServer,
    installation: &ObservedK3sInstallation,
) {
    let service = match installation.service_state() {
        unit if unit.is_active_or_reloading() => ServiceState::Running,
        unit if unit.is_starting() => ServiceState::Starting,
        unit if unit.has_failed() => ServiceState::Failed,
        _ => ServiceState::Stopped,
    };
    service.set_as_service_attribute_of(state);
    if plan::is_outbound_only(state) {
        state.set(K3S_SERVER.kubeconfig(), Value::Null);
    } else if let Some(kubeconfig) = &installation.kubeconfig {
        let local_url = format!("https://127.0.0.1:{KUBERNETES_API_PORT}");
        state.set(K3S_SERVER.kubeconfig(), kubeconfig.expose().replace(&local_url, &decoded.api_url));
    }
    state.set(K3S_SERVER.agent_join_token(), agent_join_token::agent_join_token(installation));

    // If the cluster's token is never stored, `join_token` isn't either, since it contains that token.
    if let Some(token) = &installation.join_token
        && !state.get(K3S_SERVER.join_token()).is_null()
        && as_safe_text(token.expose().as_bytes()).is_ok()
    {
        state.set(K3S_SERVER.join_token(), token.expose());
    }
}

/// The state of a k3s server after a successful create or update.
pub(super) fn state_after_apply(planned: Value, decoded: &DecodedK3sServer, outcome: &K3sServerApplyOutcome) -> Value {
    let mut state = planned;
    let token = state.get(K3S_SERVER.join_token()).clone();
    let agent_token = state.get(K3S_SERVER.agent_join_token()).clone();
    let kubeconfig = state.get(K3S_SERVER.kubeconfig()).clone();
    let checksum = state.get(K3S_SERVER.binary_sha256()).clone();
    state.set(K3S_SERVER.binary_sha256(), outcome.binary.checksum.clone());
    write_observed_attributes(&mut state, decoded, &outcome.installation);

    // Values that the plan left unchanged must stay unchanged.
    for (field, planned_value) in [
        (K3S_SERVER.join_token(), token),
        (K3S_SERVER.agent_join_token(), agent_token),
        (K3S_SERVER.kubeconfig(), kubeconfig),
        (K3S_SERVER.binary_sha256(), checksum),
    ] {
        if !planned_value.is_unknown() {
            state.set(field, planned_value);
        }
    }

    let server = &decoded.server.server;
    let cluster = &decoded.server.cluster.name;
    state.set(K3S_SERVER.id(), format!("{cluster}/{server}"));
    ServiceState::Running.set_as_service_attribute_of(&mut state);
    state.set(K3S_SERVER.binary(), outcome.binary.path.as_str());
    state.set(K3S_SERVER.running_version(), outcome.binary.version.as_str());
    state.unknown_as_null()
}

/// The state to store if an update could not reach the server. `None` if the update can't be postponed, because it
/// changes more than the server's list of the other servers. The next refresh that reaches the server finds its old
/// options, and the plan shows them.
pub(super) fn state_if_update_can_be_postponed(prior: &Value, planned: &Value) -> Option<Value> {
    let name = planned.known(K3S_SERVER.server())?;
    let own_server = |block: &Value| block.get(K3S_SERVER.cluster().servers()).entry(name).clone();
    let may_differ = [
        K3S_SERVER.cluster().attribute_name(),
        K3S_SERVER.configuration().attribute_name(),
        K3S_SERVER.last_change().attribute_name(),
        K3S_SERVER.agent_join_token().attribute_name(),
        K3S_SERVER.timeouts().attribute_name(),
    ];
    let can_wait = |attribute: &str, value: &Value| {
        may_differ.contains(&attribute)
            || write_only_cluster_argument::is_companion_of_cluster_argument(attribute)
            || value.is_unknown()
            || prior.entry(attribute) == value
    };
    let mut attributes = planned.as_map()?.iter();
    if prior.is_null()
        || own_server(prior) != own_server(planned)
        || !attributes.all(|(name, value)| can_wait(name, value))
    {
        return None;
    }

    let mut state = planned.clone();
    for (attribute, value) in planned.as_map()? {
        if value.is_unknown() {
            state.set_entry(attribute, prior.entry(attribute).clone());
        }
    }
    Some(state.unknown_as_null())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_other_servers_can_be_postponed() {
        let block = |others: i64, address: &str, config: &str| {
            let servers = Value::object([("a1", address.into()), ("b1", others.into())]);
            Value::object([
                ("server", "a1".into()),
                ("cluster", Value::object([("servers", servers)])),
                ("config", config.into()),
                ("binary", "k3s".into()),
            ])
        };
        let before = block(1, "x", "");
        let mut planned = block(2, "x", "");
        planned.set("binary", Value::Unknown);
        let state = state_if_update_can_be_postponed(&before, &planned).expect("it may wait");
        assert_eq!(state, block(2, "x", ""));
        assert_eq!(state_if_update_can_be_postponed(&before, &block(2, "y", "")), None, "its own address");
        assert_eq!(state_if_update_can_be_postponed(&before, &block(2, "x", "z")), None, "its options");
        assert_eq!(state_if_update_can_be_postponed(&Value::Null, &planned), None, "a new server");
    }
}
