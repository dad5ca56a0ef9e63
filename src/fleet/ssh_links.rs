//! Sets up the SSH links of `outbound_only` servers ([`crate::core::topology::ssh_links`]).
//!
//! Each server gets its keys first, then its files and services. Then the provider waits until the links are up.
//!
//! With SELinux, the audit log of a relay shows a harmless `nnp_transition` denial for sshd.

mod advice;
mod diagnose;
mod files;
pub(crate) mod lockout_protection;
mod scripts;

pub use advice::broken_link_advice;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::ServerModel;
use crate::config::warnings;
use crate::core::topology::ssh_links::{
    SshLinkTraffic, SshLinksOfServer, relays_by_outbound_only_server, ssh_link_loopback_endpoint, ssh_links_by_server,
};
use crate::core::topology::{Endpoint, ServerName, Topology};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::{ResultsByServer, run_on_each_server};
use crate::fleet::shell_fragments::KEY_FILE_IS_COMPLETE_FUNCTION;
use crate::host::{Script, ShellFragment};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;
use files::{SSH_LINKS_CONFIG_DIR, ssh_link_units_for_server};

pub(crate) use diagnose::mark_dialed_pairs_with_failed_links;

const KEYS_NEED_ROTATION_FUNCTION: &str = include_str!("ssh_links/keys_due.sh");
const REPORT_DAMAGED_FILES_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("ssh_links/damaged.sh"), &[KEY_FILE_IS_COMPLETE_FUNCTION]);

/// Sets up and removes the SSH links of one cluster.
pub(crate) struct SshLinkReconciler<'a> {
    pub connections: &'a Connections,
    pub cluster: &'a ClusterModel,
    pub topology: &'a Topology,
    pub tunneled_traffic: SshLinkTraffic<'a>,
    /// The value of the rotation trigger. Servers that have recorded a different one get new keys.
    pub key_rotation_trigger: Option<&'a str>,
    /// The servers that had links before this change.
    pub servers_with_prior_ssh_links: BTreeSet<String>,
    /// The links of servers that leave the cluster, which their relays still accept.
    pub links_of_leaving_servers: lockout_protection::LinksKeptForLeavingServers,
    pub timeout: Duration,
}

/// What a round does with the next keys of a rotation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyStep {
    /// All servers learn to accept them.
    Distribute,
    /// All servers begin to use them.
    Switch,
}

struct RoundOutcome {
    failed_links: Vec<FailedSshLink>,
    /// Whether there are next keys, and all servers accept them.
    next_keys_are_accepted: bool,
}

/// A link that did not come up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FailedSshLink {
    /// The server whose member can't be reached.
    pub target_server: String,
    /// The server that can't reach that member.
    pub source_server: String,
    /// The `outbound_only` server that opens the link to the relay.
    pub outbound_only_server: String,
    pub relay_server: String,
    pub relay_endpoint: Endpoint,
    pub reason: String,
    /// Whether a firewall may be the cause. Otherwise `reason` includes the remedy.
    pub may_be_blocked_by_firewall: bool,
}

/// The value of the attribute `links`: the relays of each `outbound_only` server. Null if there are none.
pub(crate) fn links_attribute_value(topology: &Topology) -> Value {
    let list = |relays: Vec<ServerName>| Value::List(relays.iter().map(|relay| relay.as_str().into()).collect());
    let relays_by_server: BTreeMap<String, Value> = relays_by_outbound_only_server(topology)
        .into_iter()
        .map(|(name, relays)| (name.to_string(), list(relays)))
        .collect();
    if relays_by_server.is_empty() { Value::Null } else { Value::Map(relays_by_server) }
}

/// Refuses a plan of a cluster that cuts Terraform off from a server.
pub(crate) fn check_plan_keeps_ssh_access(connections: &Connections, prior: &Value, planned: &Value) -> Diagnostics {
    lockout_protection::check_relays_used_as_bastion_stay(connections, prior, planned)
}

/// The name that this cluster's links have in directories and units. For k3s it has the prefix `k3s_`, which is
/// unambiguous since no cluster's name has an underscore.
fn cluster_name_for_link_files(topology: &Topology, traffic: SshLinkTraffic<'_>) -> String {
    match traffic {
        SshLinkTraffic::EtcdPeers => topology.cluster_name().to_string(),
        SshLinkTraffic::K3sWithMemberAddresses(_) => format!("k3s_{}", topology.cluster_name()),
    }
}

/// Extends a script so that it reports `link-keys-due` if this server's link keys are due for rotation, and `stopped`
/// for each of `$units` that has a damaged file.
pub(crate) fn add_observe_steps(script: Script, topology: &Topology, traffic: SshLinkTraffic<'_>) -> Script {
    let script =
        script.set("links", format!("{SSH_LINKS_CONFIG_DIR}/{}", cluster_name_for_link_files(topology, traffic)));
    script
        .line(KEYS_NEED_ROTATION_FUNCTION)
        .line("if keys_are_due; then tell link-keys-due yes; fi")
        .include(REPORT_DAMAGED_FILES_SCRIPT)
}

/// The warnings for a server with stopped link services, or with keys that are due for rotation.
pub(crate) fn stopped_link_and_key_rotation_warnings(
    server: &str,
    stopped: &[String],
    keys_due: bool,
) -> Vec<Diagnostic> {
    let stopped = (!stopped.is_empty()).then_some(warnings::link_services_stopped(server, stopped));
    let due = keys_due.then_some(warnings::link_keys_due(server));
    stopped.into_iter().chain(due).collect()
}

/// The names of the link services that a server should have.
pub(crate) fn unit_names_for_server(topology: &Topology, traffic: SshLinkTraffic<'_>, server: &str) -> Vec<String> {
    let links_by_server = ssh_links_by_server(topology, traffic);
    let Some((name, links)) = links_by_server.iter().find(|(name, _)| name.as_str() == server) else {
        return Vec::new();
    };
    let units =
        ssh_link_units_for_server(&cluster_name_for_link_files(topology, traffic), links, &topology.servers()[name]);
    units.into_iter().map(|unit| unit.name).collect()
}

/// The servers that take part in any SSH link.
pub(crate) fn servers_with_links(topology: &Topology) -> BTreeSet<String> {
    ssh_links_by_server(topology, SshLinkTraffic::EtcdPeers).keys().map(ToString::to_string).collect()
}

impl SshLinkReconciler<'_> {
    /// Sets up all desired links, and removes those that are no longer needed. Returns the links that did not come up.
    ///
    /// Keys are rotated in two rounds: all servers accept the next keys before any server uses them.
    pub(crate) async fn reconcile(&self) -> Vec<FailedSshLink> {
        let mut links_by_server = ssh_links_by_server(self.topology, self.tunneled_traffic);
        for (relay, outbound_servers) in &self.links_of_leaving_servers {
            links_by_server
                .entry(relay.clone())
                .or_default()
                .accepted_servers_with_permissions
                .extend(outbound_servers.clone());
        }
        let unlinked = self.servers_matching(|name| {
            self.servers_with_prior_ssh_links.contains(name)
                && links_by_server.keys().all(|linked| linked.as_str() != name)
        });
        run_on_each_server(self.connections, &unlinked, self.timeout, |_, host| async move {
            self.remove_from_host(&host).await
        })
        .await;
        let first_round = self.run_round(&links_by_server, KeyStep::Distribute).await;
        if first_round.failed_links.is_empty() && first_round.next_keys_are_accepted {
            return self.run_round(&links_by_server, KeyStep::Switch).await.failed_links;
        }
        first_round.failed_links
    }

    /// Closes the links that were kept for leaving servers, unless one of those servers is still in `remaining`.
    pub(crate) async fn close_links_of_removed_servers(&self, remaining: &BTreeSet<String>) {
        let mut outbound_servers = self.links_of_leaving_servers.values().flat_map(BTreeMap::keys);
        if !self.links_of_leaving_servers.is_empty()
            && !outbound_servers.any(|outbound_server| remaining.contains(outbound_server.as_str()))
        {
            let servers_with_prior_ssh_links = self.servers_with_prior_ssh_links.clone();
            let links_of_leaving_servers = lockout_protection::LinksKeptForLeavingServers::new();
            SshLinkReconciler { servers_with_prior_ssh_links, links_of_leaving_servers, ..*self }.reconcile().await;
        }
    }

    /// Generates keys, installs files and waits for the links on all servers.
    async fn run_round(&self, links_by_server: &BTreeMap<ServerName, SshLinksOfServer>, step: KeyStep) -> RoundOutcome {
        let by_name: &BTreeMap<&str, _> =
            &links_by_server.iter().map(|(name, links)| (name.as_str(), (name, links))).collect();
        let mut servers = self.servers_matching(|name| by_name.contains_key(name));
        let read_keys = |_, host| async move { self.generate_and_read_keys(&host, step).await };
        let keys = &run_on_each_server(self.connections, &servers, self.timeout, read_keys).await;
        servers.retain(|name, _| keys.get(name).is_some_and(Result::is_ok));
        let (outbound_servers, relays): (BTreeMap<_, _>, BTreeMap<_, _>) =
            servers.into_iter().partition(|(name, _)| {
                let (_, links) = by_name[name.as_str()];
                links.accepted_servers_with_permissions.is_empty()
            });

        let install_order = match step {
            // A connection keeps the permissions that it began with.
            KeyStep::Distribute => [&relays, &outbound_servers],
            // Relays close links now, and SSH to an `outbound_only` server may use one.
            KeyStep::Switch => [&outbound_servers, &relays],
        };
        let mut installs = ResultsByServer::new();
        for servers in install_order {
            let install = |name, host| async move {
                let (server, links) = by_name[name];
                self.install_on_host(&host, server, links, keys).await
            };
            installs.extend(run_on_each_server(self.connections, servers, self.timeout, install).await);
        }

        let mut dead_endpoints = ResultsByServer::new();
        for servers in [&relays, &outbound_servers] {
            let wait = |name, host| async move {
                let (_, links) = by_name[name];
                self.await_links(&host, links).await
            };
            dead_endpoints.extend(run_on_each_server(self.connections, servers, self.timeout, wait).await);
        }

        let has_next_keys = keys
            .values()
            .flatten()
            .any(|keys| keys.own_client_public_keys.len() > 1 || keys.own_host_public_keys.len() > 1);
        let results =
            diagnose::RoundResults { links_by_server, keys, installs: &installs, dead_endpoints: &dead_endpoints };
        RoundOutcome {
            failed_links: self.diagnose_failed_links(&results).await,
            next_keys_are_accepted: has_next_keys && installs.values().flatten().count() == links_by_server.len(),
        }
    }

    fn cluster_name_for_link_files(&self) -> String {
        cluster_name_for_link_files(self.topology, self.tunneled_traffic)
    }

    fn servers_matching(&self, is_selected: impl Fn(&str) -> bool) -> BTreeMap<String, ServerModel> {
        let mut servers = self.cluster.servers.clone();
        servers.retain(|name, _| is_selected(name));
        servers
    }

    /// Removes all link files and services from the servers that `is_selected` selects. Relays come last, since the provider may
    /// reach the other servers through them.
    pub(crate) async fn remove_from_servers(&self, is_selected: impl Fn(&str) -> bool) {
        let links_by_server = ssh_links_by_server(self.topology, self.tunneled_traffic);
        let is_relay = |name: &str| {
            links_by_server
                .iter()
                .any(|(server, links)| server.as_str() == name && !links.accepted_servers_with_permissions.is_empty())
        };
        for relays in [false, true] {
            let servers = self.servers_matching(|name| {
                is_selected(name)
                    && is_relay(name) == relays
                    && links_by_server.keys().any(|server| server.as_str() == name)
            });
            run_on_each_server(self.connections, &servers, self.timeout, |_, host| async move {
                self.remove_from_host(&host).await
            })
            .await;
        }
    }

    /// The servers whose SSH port is forwarded to this relay, each with the local address on the relay that leads
    /// there.
    fn relay_addresses_of_forwarded_ssh_ports<'l>(
        &self,
        links: &'l SshLinksOfServer,
    ) -> Vec<(&'l ServerName, SocketAddr)> {
        let end = |name| {
            Some((name, ssh_link_loopback_endpoint(self.topology.servers().get(name)?.forwarded_sshd_port_on_relay()?)))
        };
        let outbound_servers = links
            .accepted_servers_with_permissions
            .keys()
            .filter(|name| links.local_forwarded_endpoints_by_peer.contains_key(*name));
        outbound_servers.filter_map(end).collect()
    }
}
