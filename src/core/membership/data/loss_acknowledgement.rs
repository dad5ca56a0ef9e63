//! The sentences by which a user accepts that a recovery or a rollback loses writes.

use std::collections::BTreeSet;

/// The text that a user must write to confirm a recovery. It names the cluster and the possible loss.
pub fn required_recovery_acknowledgement(cluster: &str, survivor: &str, lost: &BTreeSet<String>) -> String {
    let lost_names = join_names_or(lost, "other members");
    format!("Recover {cluster} from {survivor}, and lose the writes that only {lost_names} had")
}

/// Whether `text` confirms this recovery. Released configurations have a second wording, which has to keep working.
pub fn is_recovery_acknowledged(text: &str, cluster: &str, survivor: &str, lost: &BTreeSet<String>) -> bool {
    let lost_names = join_names_or(lost, "others");
    text == required_recovery_acknowledgement(cluster, survivor, lost)
        || text == format!("{cluster} goes on from {survivor}, and what only {lost_names} had is lost")
}

fn join_names_or(names: &BTreeSet<String>, fallback: &str) -> String {
    if names.is_empty() {
        return fallback.to_owned();
    }
    names.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// The text that a user must write to confirm a rollback. It has the token of the cluster that is discarded, so it
/// confirms no later rollback.
pub fn required_rollback_acknowledgement(cluster: &str, token: &str) -> String {
    format!("Roll back {cluster} to the snapshot, and lose all later writes of the cluster with the token {token}")
}

/// The cluster token that `text` names, if `text` confirms a rollback of this cluster.
pub fn token_in_rollback_acknowledgement<'a>(text: &'a str, cluster: &str) -> Option<&'a str> {
    let token = text.strip_prefix(&required_rollback_acknowledgement(cluster, ""));
    token.filter(|token| !token.is_empty())
}
