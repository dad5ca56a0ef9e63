//! The plan of a k3s server.

use super::warnings::Warning;
use super::{Decoded, decoded};
use crate::backend::k3s::server::{install, model};
use crate::config::model::service_state::ServiceState;
use crate::config::schema::k3s::K3S_SERVER;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

pub(super) fn refine(prior: &Value, mut planned: Value) -> (Value, Diagnostics) {
    let mut diagnostics = Diagnostics::new();
    ServiceState::Running.set(&mut planned);
    let known =
        planned.get(K3S_SERVER.install()).is_wholly_known() && planned.get(K3S_SERVER.config()).is_wholly_known();
    let decoded = if known && planned.known(K3S_SERVER.server()).is_some() {
        decoded(&planned, &mut diagnostics)
    } else {
        None
    };
    let (binary, sum) = { decoded.as_ref() }
        .and_then(|decoded| install::wanted(&decoded.server.install))
        .unzip();
    planned.set(K3S_SERVER.binary(), binary.map_or(Value::Unknown, Value::from));
    let text = |value: &Value| value.as_str().map(install::version_text);
    let version = planned.get(K3S_SERVER.version()).clone();
    if text(&version).is_some() && text(&version) == text(prior.get(K3S_SERVER.version())) {
        planned.set(K3S_SERVER.version(), prior.get(K3S_SERVER.version()).clone());
    }
    let same =
        planned.get(K3S_SERVER.binary()) == prior.get(K3S_SERVER.binary()) && !prior.get(K3S_SERVER.binary()).is_null();
    planned.set(
        K3S_SERVER.binary_sha256(),
        match sum.flatten() {
            // An earlier version of the provider made it, and the next refresh fills it in.
            _ if same && prior.get(K3S_SERVER.binary_sha256()).is_null() => Value::Null,
            Some(sum) => sum.into(),
            // The plan accepts a program that was replaced.
            None if same && !ServiceState::RestartPending.is_in(prior) => prior.get(K3S_SERVER.binary_sha256()).clone(),
            None => Value::Unknown,
        },
    );
    planned.set(
        K3S_SERVER.running_version(),
        match version {
            Value::Null if same => prior.get(K3S_SERVER.running_version()).clone(),
            Value::Null => Value::Unknown,
            version => text(&version).map_or(Value::Unknown, Value::from),
        },
    );
    match decoded {
        Some(decoded) => {
            let (server, cluster) = (&decoded.server.server, &decoded.server.cluster.name);
            // The ID is unknown until k3s runs, so its users wait for k3s.
            match prior.is_null() {
                true => planned.set(K3S_SERVER.id(), Value::Unknown),
                false => planned.set(K3S_SERVER.id(), format!("{cluster}/{server}")),
            }
            let address = { decoded.translation.iter().flat_map(|all| all.members()) }
                .find(|(name, _)| name.as_str() == server)
                .map(|(_, address)| address.to_string());
            planned.set(K3S_SERVER.member_address(), address);
            match planned.get(K3S_SERVER.cluster().agent_token_id()).is_unknown() {
                true => planned.set(K3S_SERVER.configuration(), Value::Unknown),
                false => planned.set(K3S_SERVER.configuration(), decoded.configuration),
            }
            planned.set(K3S_SERVER.private_url(), decoded.private_url.as_str());
            planned.set(K3S_SERVER.url(), decoded.url.as_str());
            // The address in it.
            if prior.known(K3S_SERVER.url()) != Some(&decoded.url) {
                planned.set(K3S_SERVER.kubeconfig(), Value::Unknown);
            }
        }
        None => {
            for name in [K3S_SERVER.configuration(), K3S_SERVER.url(), K3S_SERVER.private_url()] {
                planned.set(name, Value::Unknown);
            }
        }
    }
    if planned.get(K3S_SERVER.join_token()).is_null() {
        planned.set(K3S_SERVER.join_token(), Value::Unknown);
    }
    // A cluster that is replaced has other authorities.
    let same_cluster = prior.get(K3S_SERVER.cluster().id()) == planned.get(K3S_SERVER.cluster().id());
    if planned.get(K3S_SERVER.kubeconfig()).is_null() || !same_cluster {
        planned.set(K3S_SERVER.kubeconfig(), Value::Unknown);
    }
    (planned, diagnostics)
}

/// Warns of a restart for options that the user has not written into `config`: they follow from the cluster.
pub(super) fn of_restart(prior: &Value, now: &Decoded, has_new_agent_token: bool) -> Option<Diagnostic> {
    let mut options = model::changed_options(prior.known(K3S_SERVER.configuration())?, &now.configuration);
    let is_users = |option: &String| {
        let was = prior.get(K3S_SERVER.config()).entry(option).as_str();
        was != now
            .server
            .config
            .as_ref()
            .and_then(|config| config.get(option))
            .map(String::as_str)
    };
    options.retain(|option| !is_users(option));
    let agent_token = "agent-token-file".to_owned();
    if has_new_agent_token && !options.contains(&agent_token) {
        options.push(agent_token);
    }
    let server = &now.server.server;
    (!options.is_empty()).then(|| Warning::Restarts { server, options }.into())
}
