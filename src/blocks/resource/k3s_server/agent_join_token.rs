//! The attributes of a k3s server that agents join with.

use crate::backend::k3s::server::install::ObservedK3sInstallation;
use crate::config::schema::k3s::{K3S_CLUSTER, K3S_SERVER};
use crate::core::membership::k3s::tokens::TokenFingerprint;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;
use crate::plugin::verbatim_user_data::as_safe_text;

/// How a token of k3s begins if it has the checksum of the CA.
const LONG_TOKEN_PREFIX: &str = "K10";

/// The agent token in k3s' long form, which lets an agent verify the servers' CA. The checksum of that CA is taken from
/// the server token.
pub(super) fn agent_join_token(installation: &ObservedK3sInstallation) -> Option<String> {
    let secret = installation.agent_token.as_ref()?.expose();
    let token = match installation.join_token.as_ref().and_then(|token| token.expose().split_once("::")) {
        Some((checksum, _)) if checksum.starts_with(LONG_TOKEN_PREFIX) => format!("{checksum}::node:{secret}"),
        _ => secret.to_owned(),
    };
    as_safe_text(token.as_bytes()).is_ok().then_some(token)
}

/// Whether the configured agent token differs from the one in the server's state, or is still unknown.
pub(super) fn agent_token_differs(prior: &Value, config: &Value) -> bool {
    let configured_token = config.get(K3S_SERVER.cluster().agent_token());
    configured_token.is_unknown()
        || configured_token.as_str().map(TokenFingerprint::from_token)
            != prior.known(K3S_SERVER.agent_join_token()).map(TokenFingerprint::from_token)
}

/// Plans `agent_join_token`. Refuses a `cluster` that has only one of `agent_token` and `agent_token_id`, as after it
/// has passed through a module variable with a type.
pub(super) fn plan_agent_join_token(prior: &Value, planned: &mut Value, config: &Value) -> Option<Diagnostic> {
    let cluster = config.get(K3S_SERVER.cluster());
    let token = cluster.get(K3S_CLUSTER.agent_token());
    let id = cluster.get(K3S_CLUSTER.agent_token_id());
    let same_cluster = prior.get(K3S_SERVER.cluster().id()) == planned.get(K3S_SERVER.cluster().id());
    let value = if cluster.is_unknown() {
        Value::Unknown
    } else if token.is_null() {
        Value::Null
    } else if agent_token_differs(prior, config) || !same_cluster {
        Value::Unknown
    } else {
        prior.get(K3S_SERVER.agent_join_token()).clone()
    };
    planned.set(K3S_SERVER.agent_join_token(), value);
    let detail = "`cluster` has only one of `agent_token` and `agent_token_id`. Pass the whole object of the etcd_k3s_cluster: `cluster = \
         etcd_k3s_cluster.<name>`. If the object passes through a module variable with an object type, add both attributes to that type.";
    (!token.is_unknown() && !id.is_unknown() && token.is_null() != id.is_null())
        .then(|| Diagnostic::error("Incomplete cluster", detail).at(K3S_SERVER.cluster()))
}
