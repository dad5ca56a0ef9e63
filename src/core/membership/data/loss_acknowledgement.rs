//! The sentences by which a user accepts that a recovery or a rollback loses writes.

use std::collections::BTreeSet;

use crate::membership::cluster_token::ClusterToken;

/// The text that a user must write to confirm a recovery. It names the cluster and the possible loss.
pub fn required_recovery_acknowledgement(cluster: &str, survivor: &str, lost: &BTreeSet<String>) -> String {
    let lost_names =
        if lost.is_empty() { "other members".to_owned() } else { Vec::from_iter(lost.iter().cloned()).join(", ") };
    format!("Recover {cluster} from {survivor}, and lose the writes that only {lost_names} had")
}

/// The text that a user must write to confirm a rollback. It has the token of the cluster that is discarded, so it
/// confirms no later rollback.
pub fn required_rollback_acknowledgement(cluster: &str, token: &ClusterToken) -> String {
    format!("Roll back {cluster} to the snapshot, and lose all later writes of the cluster with the token {token}")
}

/// The cluster token that `text` names, if `text` confirms a rollback of this cluster.
pub fn token_in_rollback_acknowledgement<'a>(text: &'a str, cluster: &str) -> Option<&'a str> {
    let token = text.strip_prefix(&required_rollback_acknowledgement(cluster, ClusterToken::new("")));
    token.filter(|token| !token.is_empty())
}
