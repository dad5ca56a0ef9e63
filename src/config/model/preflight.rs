//! The attribute `preflight`: which checks run, and when.

use std::collections::BTreeSet;

use super::bootstrap_phase::PHASE_NEEDS_NEW_PERMITS;
use super::server::{may_be_another_machine, ssh_link_settings_change};
use crate::config::schema::cluster::CLUSTER;
pub use crate::config::schema::cluster::PreflightModel;
use crate::config::schema::server::SERVER;
use crate::core::membership::preflight::{CHECKS, PEER_PORTS, ROUND_TRIPS};
use crate::plugin::value::{Value, from_value};

impl PreflightModel {
    /// Reads `preflight` from a cluster's configuration or plan. Unknown values count as unset.
    pub fn from_cluster(block: &Value) -> Self {
        from_value(&block.get(CLUSTER.preflight()).unknown_as_null()).unwrap_or_default()
    }

    /// Whether the preflight check with this name is enabled, as it is by default.
    pub fn is_check_enabled(&self, name: &str) -> bool {
        debug_assert!(CHECKS.iter().any(|check| check.name == name));
        self.switches.get(name) != Some(&Some(false))
    }

    /// Whether the preflight has the servers connect to each other's peer ports.
    pub fn tests_peer_ports(&self) -> bool {
        self.is_check_enabled(PEER_PORTS.name)
    }

    /// Whether the preflight measures round trips, from which etcd's heartbeat interval and election timeout follow.
    pub fn measures_round_trips(&self) -> bool {
        self.tests_peer_ports() && self.is_check_enabled(ROUND_TRIPS.name)
    }
}

/// The servers that stay on their machine while the plan changes their peer port.
pub fn servers_with_new_peer_port(prior: &Value, planned: &Value) -> BTreeSet<String> {
    let servers = planned.known(CLUSTER.servers()).into_iter().flatten();
    let changed_servers = servers.filter(|(name, server)| {
        let prior_server = prior.get(CLUSTER.servers()).entry(name);
        let port = |block: &Value| block.known(SERVER.peer_port());
        !prior_server.is_null() && !may_be_another_machine(prior_server, server) && port(prior_server) != port(server)
    });
    changed_servers.map(|(name, _)| name.clone()).collect()
}

/// The servers that a plan needs a preflight for: all of them if the cluster is to be bootstrapped, else those that are
/// new, moved or reached differently. `None` while the servers are not known.
pub fn servers_needing_preflight(prior: &Value, planned: &Value) -> Option<BTreeSet<String>> {
    let servers = planned.known(CLUSTER.servers())?;
    let bootstraps = prior.is_null() || prior.known(CLUSTER.founding()) == Some(PHASE_NEEDS_NEW_PERMITS);
    let changed_servers = servers.iter().filter(|(name, server)| {
        let prior_server = prior.get(CLUSTER.servers()).entry(name);
        bootstraps
            || prior_server.is_null()
            || may_be_another_machine(prior_server, server)
            || ssh_link_settings_change(prior_server, server)
    });
    Some(changed_servers.map(|(name, _)| name.clone()).collect())
}
