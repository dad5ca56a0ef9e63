//! Sets up the SSH links of `outbound_only` servers ([`crate::core::topology::links`]).
//!
//! Each server gets its keys first, then its files and services. Then the provider waits until the links are up.

mod diagnose;
mod files;
pub(crate) mod ssh_access;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::ServerModel;
use crate::config::warnings::SharedWarning;
use crate::core::membership::preflight::{DialOutcome, DialedPair};
use crate::core::topology::links::{
    LinkTraffic, ServerLinks, link_local_end, links_by_server, relays_by_outbound_server,
};
use crate::core::topology::{Endpoint, ServerName, Topology};
use crate::fleet::scripts::KEY_IS_COMPLETE_FUNCTION;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::{ResultsByServer, ServerStepError, run_on_each_server};
use crate::fleet::servers::ports;
use crate::host::{FileSpec, Fragment, Host, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, RunError, Script, remote_text};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;
pub(crate) use diagnose::mark_pairs_with_failed_links;
use files::{
    LINKS_DIR, ReportedLinkKeys, TrustFile, authorized_keys, link_units, parse_ed25519_public_key,
    parse_keys_by_server, peer_route_unit_name, relay_link_unit_name, sshd_config,
};

/// The shell functions that remove SSH links from a server.
const REMOVE_LINKS_FUNCTIONS: Fragment = Fragment::functions(include_str!("links/forget.sh"), &[MOUNT_FUNCTIONS]);
const KEYS_ARE_DUE_FUNCTION: &str = include_str!("links/keys_due.sh");
const REPORT_DAMAGED_FILES_SCRIPT: Fragment =
    Fragment::commands(include_str!("links/damaged.sh"), &[KEY_IS_COMPLETE_FUNCTION]);
const GENERATE_KEYS_SCRIPT: Fragment = Fragment::commands(
    include_str!("links/keys.sh"),
    &[
        PRIVILEGE_FUNCTIONS,
        KEY_IS_COMPLETE_FUNCTION,
        ports::REPORT_PORTS_FUNCTION,
    ],
);
const AWAIT_LINKS_SCRIPT: Fragment = Fragment::commands(include_str!("links/await.sh"), &[PRIVILEGE_FUNCTIONS]);

/// Sets up and removes the SSH links of one cluster.
pub(crate) struct LinkReconciler<'a> {
    pub connections: &'a Connections,
    pub cluster: &'a ClusterModel,
    pub topology: &'a Topology,
    pub traffic: LinkTraffic<'a>,
    /// The value of the rotation trigger. Servers that have recorded a different one get new keys.
    pub key_rotation: Option<&'a str>,
    /// The servers that had links before this change.
    pub previously_linked_servers: BTreeSet<String>,
    /// The links of servers that leave the cluster, which their relays still accept.
    pub links_of_leaving_servers: ssh_access::RetainedLinks,
    pub timeout: Duration,
}

/// A link that did not come up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FailedLink {
    /// The server whose member can't be reached.
    pub unreachable_server: String,
    /// The server that can't reach that member.
    pub source_server: String,
    /// The `outbound_only` server that opens the link to the relay.
    pub outbound_server: String,
    pub relay: String,
    pub relay_endpoint: Endpoint,
    pub reason: String,
    /// Whether a firewall may be the cause. Otherwise `reason` includes the remedy.
    pub may_be_blocked: bool,
}

/// The value of the attribute `links`: the relays of each `outbound_only` server. Null if there are none.
pub(crate) fn links_attribute_value(topology: &Topology) -> Value {
    let list = |relays: Vec<ServerName>| Value::List(relays.iter().map(|relay| relay.as_str().into()).collect());
    let taken: BTreeMap<String, Value> = relays_by_outbound_server(topology)
        .into_iter()
        .map(|(name, relays)| (name.to_string(), list(relays)))
        .collect();
    if taken.is_empty() {
        Value::Null
    } else {
        Value::Map(taken)
    }
}

/// Refuses a plan of a cluster that cuts Terraform off from a server.
pub(crate) fn check_plan_keeps_ssh_access(connections: &Connections, prior: &Value, planned: &Value) -> Diagnostics {
    ssh_access::check_bastion_relays(connections, prior, planned)
}

/// The name that this cluster's links have in directories and units. For k3s it has the prefix `k3s_`, which is
/// unambiguous since no cluster's name has an underscore.
fn link_set_name(topology: &Topology, traffic: LinkTraffic<'_>) -> String {
    match traffic {
        LinkTraffic::EtcdPeers => topology.cluster_name().to_string(),
        LinkTraffic::K3s(_) => format!("k3s_{}", topology.cluster_name()),
    }
}

/// Extends a script so that it reports `link-keys-due` if this server's link keys are due for rotation, and `stopped`
/// for each of `$units` that has a damaged file.
pub(crate) fn add_observe_steps(script: Script, topology: &Topology, traffic: LinkTraffic<'_>) -> Script {
    let script = script.set("links", format!("{LINKS_DIR}/{}", link_set_name(topology, traffic)));
    script
        .line(KEYS_ARE_DUE_FUNCTION)
        .line("if keys_are_due; then tell link-keys-due yes; fi")
        .include(REPORT_DAMAGED_FILES_SCRIPT)
}

/// The warnings for a server with stopped link services, or with keys that are due for rotation.
pub(crate) fn drift_warnings(server: &str, stopped: &[String], keys_due: bool) -> Vec<Diagnostic> {
    let stopped = (!stopped.is_empty()).then_some(SharedWarning::LinkServicesStopped {
        server,
        stopped_services: stopped,
    });
    let due = keys_due.then_some(SharedWarning::LinkKeysDueForRotation { server });
    stopped.into_iter().chain(due).map(Diagnostic::from).collect()
}

/// The names of the link services that a server should have.
pub(crate) fn unit_names_for_server(topology: &Topology, traffic: LinkTraffic<'_>, server: &str) -> Vec<String> {
    let all = links_by_server(topology, traffic);
    let Some((name, links)) = all.iter().find(|(name, _)| name.as_str() == server) else {
        return Vec::new();
    };
    let units = link_units(&link_set_name(topology, traffic), links, &topology.servers()[name]);
    units.into_iter().map(|unit| unit.name).collect()
}

/// The servers that take part in any SSH link.
pub(crate) fn servers_with_links(topology: &Topology) -> BTreeSet<String> {
    links_by_server(topology, LinkTraffic::EtcdPeers)
        .keys()
        .map(ToString::to_string)
        .collect()
}

impl LinkReconciler<'_> {
    /// Sets up all desired links, and removes those that are no longer needed. Returns the links that did not come up.
    ///
    /// Keys are rotated in two rounds: all servers accept the next keys before any server uses them.
    pub(crate) async fn reconcile(&self) -> Vec<FailedLink> {
        let mut all = links_by_server(self.topology, self.traffic);
        for (relay, outbound_servers) in &self.links_of_leaving_servers {
            all.entry(relay.clone())
                .or_default()
                .accepted_from
                .extend(outbound_servers.clone());
        }
        let unlinked = self.servers_matching(|name| {
            self.previously_linked_servers.contains(name) && all.keys().all(|linked| linked.as_str() != name)
        });
        run_on_each_server(self.connections, &unlinked, self.timeout, false, |_, host| async move {
            self.remove_from_host(&host).await
        })
        .await;
        match self.reconcile_round(&all, false).await {
            (down, true) if down.is_empty() => self.reconcile_round(&all, true).await.0,
            (down, _) => down,
        }
    }

    /// Closes the links that were kept for leaving servers, unless one of those servers is still in `remaining`.
    pub(crate) async fn close_links_of_removed_servers(&self, remaining: &BTreeSet<String>) {
        let mut outbound_servers = self.links_of_leaving_servers.values().flat_map(BTreeMap::keys);
        if !self.links_of_leaving_servers.is_empty()
            && !outbound_servers.any(|outbound_server| remaining.contains(outbound_server.as_str()))
        {
            let (previously_linked_servers, links_of_leaving_servers) =
                (self.previously_linked_servers.clone(), ssh_access::RetainedLinks::new());
            LinkReconciler {
                previously_linked_servers,
                links_of_leaving_servers,
                ..*self
            }
            .reconcile()
            .await;
        }
    }

    /// Generates keys, installs files and waits for the links on all servers, once; `switch` starts to use the next
    /// keys. Returns the links that are down, and whether there are next keys that all servers accept.
    async fn reconcile_round(&self, all: &BTreeMap<ServerName, ServerLinks>, switch: bool) -> (Vec<FailedLink>, bool) {
        let of: &BTreeMap<&str, _> = &all.iter().map(|(name, links)| (name.as_str(), (name, links))).collect();
        let servers = self.servers_matching(|name| of.contains_key(name));
        let keys = &run_on_each_server(self.connections, &servers, self.timeout, false, |_, host| async move {
            self.generate_and_read_keys(&host, switch).await
        })
        .await;
        let having_keys = |relays: bool| {
            self.servers_matching(|name| {
                keys.get(name).is_some_and(Result::is_ok) && of[name].1.accepted_from.is_empty() != relays
            })
        };
        let (outbound_servers, relays) = (having_keys(false), having_keys(true));
        let (mut put, mut down) = (ResultsByServer::new(), ResultsByServer::new());
        // A connection keeps the permissions that it began with, so relays come first. But when keys switch, relays
        // close links, and SSH to an `outbound_only` server may use one.
        for servers in if switch {
            [&outbound_servers, &relays]
        } else {
            [&relays, &outbound_servers]
        } {
            let work = |name, host| async move { self.install_on_host(&host, of[name].0, of[name].1, keys).await };
            put.extend(run_on_each_server(self.connections, servers, self.timeout, false, work).await);
        }
        for servers in [&relays, &outbound_servers] {
            let work = |name, host| async move { self.wait_and_list_down_ends(&host, of[name].1).await };
            down.extend(run_on_each_server(self.connections, servers, self.timeout, false, work).await);
        }
        let accepted = put.values().flatten().count() == all.len()
            && keys
                .values()
                .flatten()
                .any(|keys| keys.client_keys.len() > 1 || keys.host_keys.len() > 1);
        (self.diagnose_failed_links(all, keys, &put, &down).await, accepted)
    }

    fn link_set_name(&self) -> String {
        link_set_name(self.topology, self.traffic)
    }

    fn servers_matching(&self, desired: impl Fn(&str) -> bool) -> BTreeMap<String, ServerModel> {
        let mut servers = self.cluster.servers.clone();
        servers.retain(|name, _| desired(name));
        servers
    }

    /// Removes all link files and services from the servers that `on` selects. Relays come last, since the provider may
    /// reach the other servers through them.
    pub(crate) async fn remove_from_servers(&self, on: impl Fn(&str) -> bool) {
        let all = links_by_server(self.topology, self.traffic);
        let taking = |name: &str| {
            all.iter()
                .any(|(server, links)| server.as_str() == name && !links.accepted_from.is_empty())
        };
        for relays in [false, true] {
            let servers = self.servers_matching(|name| {
                on(name) && taking(name) == relays && all.keys().any(|server| server.as_str() == name)
            });
            run_on_each_server(self.connections, &servers, self.timeout, false, |_, host| async move {
                self.remove_from_host(&host).await
            })
            .await;
        }
    }

    async fn remove_from_host(&self, host: &Host) -> Result<(), RunError> {
        let script = Script::new("removing SSH links")
            .set("cluster", self.link_set_name())
            .include(REMOVE_LINKS_FUNCTIONS)
            .line("forget_links \"$cluster\"");
        host.run_checked(&script).await.map(drop)
    }

    async fn generate_and_read_keys(&self, host: &Host, switch: bool) -> Result<ReportedLinkKeys, RunError> {
        let script = Script::new("making keys for links")
            .set("cluster", self.link_set_name())
            .set("generation", format!("({})", self.key_rotation.unwrap_or_default()))
            .set("switch", if switch { "yes" } else { "" })
            .include(PRIVILEGE_FUNCTIONS)
            .set("link_port", self.traffic.relay_port().to_string())
            .include(ports::REPORT_PORTS_FUNCTION)
            .line(KEYS_ARE_DUE_FUNCTION)
            .include(GENERATE_KEYS_SCRIPT);
        let output = host.run_checked(&script).await?;
        let mut trusted_keys = parse_keys_by_server(
            output.multiline_value("let-in").unwrap_or_default(),
            TrustFile::AuthorizedKeys,
        );
        trusted_keys.append(&mut parse_keys_by_server(
            output.multiline_value("believed").unwrap_or_default(),
            TrustFile::KnownHosts,
        ));
        Ok(ReportedLinkKeys {
            client_keys: output
                .values("key")
                .filter_map(parse_ed25519_public_key)
                .take(2)
                .collect(),
            host_keys: output
                .values("host_key")
                .filter_map(parse_ed25519_public_key)
                .take(2)
                .collect(),
            trusted_keys,
            port_holder: ports::parse_ports_in_use(&output).pop().map(|(_, process)| process),
            missing_command: output.value("lacks").map(remote_text::sanitize_name),
        })
    }

    async fn install_on_host(
        &self,
        host: &Host,
        server: &ServerName,
        links: &ServerLinks,
        keys: &ResultsByServer<ReportedLinkKeys>,
    ) -> Result<(), RunError> {
        let cluster = &self.link_set_name();
        let Some(place) = self.topology.servers().get(server) else {
            return Ok(());
        };
        // For a server that could not be queried, the keys that this server already knows stay.
        let key = |kind: TrustFile, name: &str| {
            let own = keys.get(name).and_then(|keys| keys.as_ref().ok());
            let fresh = own.map(|keys| match kind {
                TrustFile::AuthorizedKeys => keys.client_keys.clone(),
                TrustFile::KnownHosts => keys.host_keys.clone(),
            });
            let here = keys.get(server.as_str()).and_then(|keys| keys.as_ref().ok());
            fresh
                .filter(|keys| !keys.is_empty())
                .or_else(|| here?.trusted_keys.get(&(kind, name.to_owned())).cloned())
                .unwrap_or_default()
        };
        let relays: BTreeSet<&ServerName> = links
            .opened_to_relays
            .keys()
            .chain(links.peers_via_relays.values().flat_map(BTreeMap::keys))
            .collect();
        let believed = relays.into_iter().fold(String::new(), |mut text, relay| {
            for key in key(TrustFile::KnownHosts, relay.as_str()) {
                let _ = writeln!(text, "{relay} {key}");
            }
            text
        });
        let at = |name: &str| format!("{LINKS_DIR}/{cluster}/{name}");
        let link = include_str!("links/link.sh").replace("@CLUSTER@", cluster.as_str());
        let units = link_units(cluster, links, place);
        let names: Vec<&str> = units.iter().map(|unit| unit.name.as_str()).collect();
        let mut script = Script::new("making links")
            .set("cluster", cluster.as_str())
            .set("units", names.join(" "))
            .include(REMOVE_LINKS_FUNCTIONS)
            .line("# shellcheck disable=SC2086\ndrop_links \"$cluster\" $units; again=; settings=")
            .write_file(&FileSpec::owned_by_root(
                at("run"),
                0o755,
                format!("#!/bin/sh\n# Managed by Terraform.\n{link}"),
            ))
            .write_file(&FileSpec::owned_by_root(at("known_hosts"), 0o644, believed))
            .set("keys", at("authorized_keys"))
            .line("former=$(cat \"$keys\" 2>/dev/null || true)")
            .write_file(&FileSpec::owned_by_root(
                at("authorized_keys"),
                0o644,
                authorized_keys(links, |name| key(TrustFile::AuthorizedKeys, name)),
            ))
            .line("changed=0")
            .write_file(&FileSpec::owned_by_root(
                at("sshd_config"),
                0o644,
                sshd_config(cluster, self.traffic.relay_port(), links),
            ))
            .line("if [ $changed = 1 ]; then settings=\"etcd-links@$cluster.service\"; fi");
        for unit in &units {
            script = script
                .line("changed=0")
                .write_file(&unit.unit_file(cluster))
                .line(format!("if [ $changed = 1 ]; then again=\"$again {} \"; fi", unit.name));
        }
        script = script
            .line(include_str!("links/begin.sh"))
            .line(include_str!("links/end_links.sh"));
        host.run_checked(&script).await.map(drop)
    }

    /// The servers whose SSH port is forwarded to this relay, each with the local address on the relay that leads
    /// there.
    fn forwarded_ssh_addresses<'l>(&self, links: &'l ServerLinks) -> Vec<(&'l ServerName, SocketAddr)> {
        let end = |name| {
            Some((
                name,
                link_local_end(self.topology.servers().get(name)?.ssh_port_on_relay()?),
            ))
        };
        let outbound_servers = links
            .accepted_from
            .keys()
            .filter(|name| links.local_ends.contains_key(*name));
        outbound_servers.filter_map(end).collect()
    }

    /// Waits for the local ends of a server's links, and returns those that don't listen or that lead to no SSH server.
    async fn wait_and_list_down_ends(
        &self,
        host: &Host,
        links: &ServerLinks,
    ) -> Result<BTreeSet<SocketAddr>, RunError> {
        let places: Vec<String> = links.local_ends.values().map(ToString::to_string).collect();
        if places.is_empty() {
            return Ok(BTreeSet::new());
        }
        let ssh_places: Vec<String> = self
            .forwarded_ssh_addresses(links)
            .iter()
            .map(|(_, place)| place.to_string())
            .collect();
        let script = Script::new("waiting for links")
            .set("places", places.join(" "))
            .set("ssh_places", ssh_places.join(" "))
            .include(AWAIT_LINKS_SCRIPT);
        let output = host.run_checked(&script).await?;
        Ok(output.values("down").filter_map(|place| place.parse().ok()).collect())
    }
}
