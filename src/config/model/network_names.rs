//! Finds network names that are probably misspellings of each other.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::server::SERVER;
use crate::config::warnings;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// Warns of names that differ only in case or spaces. It needs no topology, since a misspelled name can be the reason
/// that the topology is invalid, and since the addresses of new machines are unknown in the plan.
pub fn warn_of_similar_names(cluster: &Value) -> Vec<Diagnostic> {
    let servers = cluster.known(CLUSTER.servers()).into_iter().flatten();
    let mut spellings: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for name in servers.filter_map(|(_, server)| server.known(SERVER.network())) {
        spellings.entry(name.to_lowercase().split_whitespace().collect()).or_default().insert(name);
    }
    let similar = spellings.into_values().filter(|names| names.len() > 1);
    similar.map(|names| warnings::network_names_similar(names)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_case_and_spaces_make_names_similar() {
        for (other, warnings) in [("Site A", 1), ("site a ", 1), ("sitea", 1), ("site a", 0), ("site-a", 0)] {
            let server = |network: &str| Value::object([("network", network.into())]);
            let servers = Value::object([("a1", server("site a")), ("a2", server(other)), ("a3", Value::Unknown)]);
            assert_eq!(warn_of_similar_names(&Value::object([("servers", servers)])).len(), warnings, "{other}");
        }
    }
}
