//! The refusals of a state that is older than its cluster. The decision is in
//! [`crate::core::membership::terraform::outdated_state`].

use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::data::loss_advice::RESTORED_MACHINES_ADVICE;
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::fleet::members::warnings::OUTDATED_STATE_ADVICE;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

pub(crate) fn older_state_token(cluster: &str, servers: &[String]) -> Diagnostic {
    let evidence = format!(
        "The servers {} share a cluster token that is in neither the state nor the configuration. This happens after a restore or a recovery.",
        servers.join(", ")
    );
    refusal("older-state-token", cluster, &evidence)
}

pub(crate) fn older_state_authorities(cluster: &str, servers: &[String]) -> Diagnostic {
    let evidence = format!(
        "The servers {} trust only CAs that are in neither the state nor the configuration. This happens after a CA rotation. An apply would \
         make these servers trust the retired CA again.",
        servers.join(", ")
    );
    refusal("older-state-authorities", cluster, &evidence)
}

/// The address translation rules of a k3s cluster would drop these voters, whose servers are not in the state.
pub(crate) fn older_state_voters(cluster: &str, members: &[String]) -> Diagnostic {
    let evidence = format!(
        "These members vote in the cluster, but their servers are in neither the state nor the configuration: {}. This apply would remove \
         the rules by which the other servers reach them.",
        members.join(", ")
    );
    refusal("older-state-voters", cluster, &evidence)
}

fn refusal(code: &'static str, cluster: &str, evidence: &str) -> Diagnostic {
    let detail =
        format!("{evidence} This step changed nothing. {RESTORED_MACHINES_ADVICE}.\n\n{OUTDATED_STATE_ADVICE}");
    Diagnostic::refusal(code, format!("This state may be older than the cluster {cluster}"), detail)
}

/// Records the servers of the prior state and of the plan in the session, for the refreshes of the members.
pub(crate) fn record_servers_in_state_and_plan(session: &ClusterSession, prior: &Value, planned: &Value) {
    if let (Some(before), Some(after)) = (prior.known(CLUSTER.servers()), planned.known(CLUSTER.servers())) {
        session
            .cluster_observations
            .record_servers_in_state_and_plan(before.keys().chain(after.keys()).cloned().collect());
    }
}
