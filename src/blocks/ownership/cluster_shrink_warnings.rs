//! Messages about a cluster that has fewer members than `servers`. Terraform removes members before it adds any, and a
//! step in between can fail.

use std::collections::BTreeSet;

use crate::config::schema::cluster::CLUSTER;
use crate::config::warnings;
use crate::core::membership::member::join_and_restart_order::retained_server_count_if_below_quorum;
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics, Severity};
use crate::plugin::value::Value;

/// Warns of a plan of a cluster that adds servers while fewer than a quorum of the old ones stay.
pub(crate) fn warn_if_cluster_shrinks_before_joins(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let before: BTreeSet<&String> = prior.known(CLUSTER.servers())?.keys().collect();
    let after: BTreeSet<&String> = planned.known(CLUSTER.servers())?.keys().collect();
    let only_in = |names: &BTreeSet<&String>, other_names| {
        Vec::from_iter(names.difference(other_names).map(|name| name.as_str())).join(", ")
    };
    let warning = warnings::few_servers_stay(
        prior.known(CLUSTER.name())?,
        retained_server_count_if_below_quorum(&before, &after)?,
        only_in(&before, &after),
        only_in(&after, &before),
    );
    Some(warning)
}

/// Appends the numbers of voters and of `servers` to each error, if a failed step has left the cluster with fewer
/// voters than servers.
pub(crate) fn add_voter_count_to_errors(
    diagnostics: Diagnostics,
    session: &ClusterSession,
    server_count: usize,
) -> Diagnostics {
    let Some(voters) =
        session.cluster_observations.voter_count_at_last_failed_step().filter(|voters| *voters < server_count)
    else {
        return diagnostics;
    };
    let noun = if voters == 1 { "member" } else { "members" };
    let add_counts = |mut diagnostic: Diagnostic| {
        if diagnostic.severity == Severity::Error {
            diagnostic.detail = format!(
                "{}\n\nThe cluster now has {voters} voting {noun}, and `servers` has {server_count}.",
                diagnostic.detail.trim_end()
            );
        }
        diagnostic
    };
    diagnostics.into_iter().map(add_counts).collect()
}
