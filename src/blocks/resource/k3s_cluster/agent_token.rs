//! The attributes `agent_token` and `agent_token_id`.

use super::warnings;
use crate::config::model::random::random_hex_token;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// The number of characters of `agent_token_id`.
const AGENT_TOKEN_ID_LENGTH: usize = 8;

pub(super) fn validate(config: &Value) -> Option<Diagnostic> {
    let token = config.known(K3S_CLUSTER.agent_token())?;
    let detail = "An agent token that equals the server token gives every agent control of the cluster. Choose a different agent token.";
    ([K3S_CLUSTER.token(), K3S_CLUSTER.token_wo()].into_iter())
        .any(|field| config.known(field) == Some(token))
        .then(|| Diagnostic::error("Invalid agent_token", detail).at(K3S_CLUSTER.agent_token()))
}

/// Plans a new `agent_token_id` if the agent token changes, and returns a warning about what the change means for
/// agents.
pub(super) fn plan_token_id(prior: &Value, planned: &mut Value) -> Option<Diagnostic> {
    let prior_token = prior.get(K3S_CLUSTER.agent_token());
    let planned_token = planned.get(K3S_CLUSTER.agent_token());
    let (id, warning) = if prior_token == planned_token {
        (prior.get(K3S_CLUSTER.agent_token_id()).clone(), None)
    } else if planned_token.is_null() {
        (Value::Null, Some(warnings::k3s_agent_token_removed()))
    } else {
        let cluster_is_new = prior.is_null();
        (Value::Unknown, Some(warnings::k3s_agent_token_set(cluster_is_new)))
    };
    planned.set(K3S_CLUSTER.agent_token_id(), id);
    warning
}

/// Generates `agent_token_id` if the plan left it unknown. The ID is random, since a digest would let a reader of a
/// plan test guesses of the token.
pub(super) fn generate_token_id(planned: &mut Value) -> Result<(), Diagnostic> {
    if planned.get(K3S_CLUSTER.agent_token_id()).is_unknown() {
        let id: String = random_hex_token()?.chars().take(AGENT_TOKEN_ID_LENGTH).collect();
        let has_token = !planned.get(K3S_CLUSTER.agent_token()).is_null();
        planned.set(K3S_CLUSTER.agent_token_id(), has_token.then_some(id));
    }
    Ok(())
}
