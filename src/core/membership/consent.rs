//! The sentence by which a user accepts that a recovery may lose writes.

use std::collections::BTreeSet;

/// The text that a user must write to confirm a recovery. It names the cluster and the possible loss.
pub fn acknowledgement(cluster: &str, survivor: &str, lost: &BTreeSet<String>) -> String {
    let whose = names_or(lost, "other members");
    format!("Recover {cluster} from {survivor}, and lose the writes that only {whose} had")
}

/// Whether `text` confirms this recovery. Released configurations have a second wording, which has to keep working.
pub fn is_acknowledged(text: &str, cluster: &str, survivor: &str, lost: &BTreeSet<String>) -> bool {
    let whose = names_or(lost, "others");
    text == acknowledgement(cluster, survivor, lost)
        || text == format!("{cluster} goes on from {survivor}, and what only {whose} had is lost")
}

fn names_or(names: &BTreeSet<String>, none: &str) -> String {
    if names.is_empty() {
        return none.to_owned();
    }
    names.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}
