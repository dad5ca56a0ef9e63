//! Makes the links of servers that are `outbound_only` ([`crate::core::topology::links`]).
//!
//! Each server gets its keys first, then its files and services. Then the provider waits until the links are up.

mod down;
mod files;
pub(crate) mod way_in;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::ServerModel;
use crate::config::warnings::Warning;
use crate::core::membership::preflight::{DialOutcome, DialedPair};
use crate::core::topology::links::{
    LinkTraffic, ServerLinks, link_local_end, links_by_server, relays_by_outbound_server,
};
use crate::core::topology::{Endpoint, ServerName, Topology};
use crate::fleet::scripts::WHOLE_KEY;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::each::{Each, StepError, on_each};
use crate::fleet::servers::ports;
use crate::host::{FileSpec, Fragment, Host, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, RunError, Script, remote_text};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;
pub(crate) use down::note;
use files::{
    FOLDER, Keys, TrustFile, authorized_keys, keeps_unit, keys_in, public_key, reaches_unit, sshd_config, units,
};

/// The script that removes links from a server.
const FORGET: Fragment = Fragment::functions(include_str!("links/forget.sh"), &[MOUNT_FUNCTIONS]);
const KEYS_DUE: &str = include_str!("links/keys_due.sh");
const DAMAGED: Fragment = Fragment::commands(include_str!("links/damaged.sh"), &[WHOLE_KEY]);
const KEYS: Fragment = Fragment::commands(
    include_str!("links/keys.sh"),
    &[PRIVILEGE_FUNCTIONS, WHOLE_KEY, ports::SCRIPT],
);
const AWAIT: Fragment = Fragment::commands(include_str!("links/await.sh"), &[PRIVILEGE_FUNCTIONS]);

pub(crate) struct Linking<'a> {
    pub connections: &'a Connections,
    pub cluster: &'a ClusterModel,
    pub topology: &'a Topology,
    pub traffic: LinkTraffic<'a>,
    /// If the servers have noted another text, their keys are replaced.
    pub rotation: Option<&'a str>,
    /// The servers that had links before.
    pub before: BTreeSet<String>,
    /// The links of servers that leave, which relays still take.
    pub kept: way_in::HeldLinks,
    pub within: Duration,
}

/// A link that did not come up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Down {
    /// The server whose member can't be reached.
    pub to: String,
    /// The server that does not reach it.
    pub from: String,
    /// The server that connects to the relay.
    pub keeper: String,
    pub relay: String,
    pub at: Endpoint,
    pub why: String,
    /// Whether a firewall may be the cause. Otherwise `why` says what to do.
    pub may_be_blocked: bool,
}

/// The value of `links`: which server carries which.
pub(crate) fn value(topology: &Topology) -> Value {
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
pub(crate) fn check_plan(connections: &Connections, prior: &Value, planned: &Value) -> Diagnostics {
    way_in::check_plan(connections, prior, planned)
}

/// The name in the folder and the units. No cluster's name has an underscore.
fn link_set_name(topology: &Topology, traffic: LinkTraffic<'_>) -> String {
    match traffic {
        LinkTraffic::EtcdPeers => topology.cluster_name().to_string(),
        LinkTraffic::K3s(_) => format!("k3s_{}", topology.cluster_name()),
    }
}

/// Has a script answer `link-keys-due`, if this server's keys are to be replaced, and `stopped` for each of `$units` that has a damaged file.
pub(crate) fn observe_keys(script: Script, topology: &Topology, traffic: LinkTraffic<'_>) -> Script {
    let script = script.set("links", format!("{FOLDER}/{}", link_set_name(topology, traffic)));
    script
        .line(KEYS_DUE)
        .line("if keys_are_due; then tell link-keys-due yes; fi")
        .include(DAMAGED)
}

/// The warnings for a server with stopped services, or with keys that are to be replaced.
pub(crate) fn drift(server: &str, stopped: &[String], keys_due: bool) -> Vec<Diagnostic> {
    let stopped = (!stopped.is_empty()).then_some(Warning::LinkServicesStopped { server, stopped });
    let due = keys_due.then_some(Warning::LinkKeysDue { server });
    stopped.into_iter().chain(due).map(Diagnostic::from).collect()
}

/// The services of the links of a server.
pub(crate) fn unit_names_for_server(topology: &Topology, traffic: LinkTraffic<'_>, server: &str) -> Vec<String> {
    let all = links_by_server(topology, traffic);
    let Some((name, links)) = all.iter().find(|(name, _)| name.as_str() == server) else {
        return Vec::new();
    };
    let units = units(&link_set_name(topology, traffic), links, &topology.servers()[name]);
    units.into_iter().map(|unit| unit.name).collect()
}

/// The servers that have to do with links.
pub(crate) fn linked(topology: &Topology) -> BTreeSet<String> {
    links_by_server(topology, LinkTraffic::EtcdPeers)
        .keys()
        .map(ToString::to_string)
        .collect()
}

impl Linking<'_> {
    /// Makes all links as they are to be, and takes away those that are not. Returns those that did not come up.
    ///
    /// Keys are replaced in two rounds. All servers accept the next keys, before any server uses them.
    pub(crate) async fn make(&self) -> Vec<Down> {
        let mut all = links_by_server(self.topology, self.traffic);
        for (relay, keepers) in &self.kept {
            all.entry(relay.clone())
                .or_default()
                .accepted_from
                .extend(keepers.clone());
        }
        let unlinked =
            self.servers(|name| self.before.contains(name) && all.keys().all(|linked| linked.as_str() != name));
        on_each(self.connections, &unlinked, self.within, false, |_, host| async move {
            self.forget(&host).await
        })
        .await;
        match self.round(&all, false).await {
            (down, true) if down.is_empty() => self.round(&all, true).await.0,
            (down, _) => down,
        }
    }

    /// Ends the links that were kept for servers that leave, unless one of these is still the cluster's.
    pub(crate) async fn end_kept(&self, remaining: &BTreeSet<String>) {
        let mut keepers = self.kept.values().flat_map(BTreeMap::keys);
        if !self.kept.is_empty() && !keepers.any(|keeper| remaining.contains(keeper.as_str())) {
            let (before, kept) = (self.before.clone(), way_in::HeldLinks::new());
            Linking { before, kept, ..*self }.make().await;
        }
    }

    /// Returns the links that are down, and whether there are next keys that all servers accept.
    async fn round(&self, all: &BTreeMap<ServerName, ServerLinks>, switch: bool) -> (Vec<Down>, bool) {
        let of: &BTreeMap<&str, _> = &all.iter().map(|(name, links)| (name.as_str(), (name, links))).collect();
        let servers = self.servers(|name| of.contains_key(name));
        let keys = &on_each(self.connections, &servers, self.within, false, |_, host| async move {
            self.keys(&host, switch).await
        })
        .await;
        let having_keys = |relays: bool| {
            self.servers(|name| {
                keys.get(name).is_some_and(Result::is_ok) && of[name].1.accepted_from.is_empty() != relays
            })
        };
        let (keepers, relays) = (having_keys(false), having_keys(true));
        let (mut put, mut down) = (Each::new(), Each::new());
        // A connection keeps the rights that it began with, so relays come first. But with other keys they end links, and SSH to a keeper may use one.
        for servers in if switch {
            [&keepers, &relays]
        } else {
            [&relays, &keepers]
        } {
            let work = |name, host| async move { self.put(&host, of[name].0, of[name].1, keys).await };
            put.extend(on_each(self.connections, servers, self.within, false, work).await);
        }
        for servers in [&relays, &keepers] {
            let work = |name, host| async move { self.down(&host, of[name].1).await };
            down.extend(on_each(self.connections, servers, self.within, false, work).await);
        }
        let accepted = put.values().flatten().count() == all.len()
            && keys
                .values()
                .flatten()
                .any(|keys| keys.key.len() > 1 || keys.host_key.len() > 1);
        (self.explain(all, keys, &put, &down).await, accepted)
    }

    fn name(&self) -> String {
        link_set_name(self.topology, self.traffic)
    }

    fn servers(&self, wanted: impl Fn(&str) -> bool) -> BTreeMap<String, ServerModel> {
        let mut servers = self.cluster.servers.clone();
        servers.retain(|name, _| wanted(name));
        servers
    }

    /// Takes everything away that links need on these servers: first where they are kept, as we may come by them.
    pub(crate) async fn unmake(&self, on: impl Fn(&str) -> bool) {
        let all = links_by_server(self.topology, self.traffic);
        let taking = |name: &str| {
            all.iter()
                .any(|(server, links)| server.as_str() == name && !links.accepted_from.is_empty())
        };
        for relays in [false, true] {
            let servers = self
                .servers(|name| on(name) && taking(name) == relays && all.keys().any(|server| server.as_str() == name));
            on_each(self.connections, &servers, self.within, false, |_, host| async move {
                self.forget(&host).await
            })
            .await;
        }
    }

    async fn forget(&self, host: &Host) -> Result<(), RunError> {
        let script = Script::new("removing SSH links")
            .set("cluster", self.name())
            .include(FORGET)
            .line("forget_links \"$cluster\"");
        host.run_checked(&script).await.map(drop)
    }

    async fn keys(&self, host: &Host, switch: bool) -> Result<Keys, RunError> {
        let script = Script::new("making keys for links")
            .set("cluster", self.name())
            .set("generation", format!("({})", self.rotation.unwrap_or_default()))
            .set("switch", if switch { "yes" } else { "" })
            .include(PRIVILEGE_FUNCTIONS)
            .set("link_port", self.traffic.relay_port().to_string())
            .include(ports::SCRIPT)
            .line(KEYS_DUE)
            .include(KEYS);
        let output = host.run_checked(&script).await?;
        let mut known = keys_in(output.multiline_value("let-in").unwrap_or_default(), TrustFile::LetIn);
        known.append(&mut keys_in(
            output.multiline_value("believed").unwrap_or_default(),
            TrustFile::Believed,
        ));
        Ok(Keys {
            key: output.values("key").filter_map(public_key).take(2).collect(),
            host_key: output.values("host_key").filter_map(public_key).take(2).collect(),
            known,
            port_holder: ports::read(&output).pop().map(|(_, process)| process),
            lacks: output.value("lacks").map(remote_text::sanitize_name),
        })
    }

    async fn put(
        &self,
        host: &Host,
        server: &ServerName,
        links: &ServerLinks,
        keys: &Each<Keys>,
    ) -> Result<(), RunError> {
        let cluster = &self.name();
        let Some(place) = self.topology.servers().get(server) else {
            return Ok(());
        };
        // A server that could not be asked keeps what others know of it.
        let key = |kind: TrustFile, name: &str| {
            let own = keys.get(name).and_then(|keys| keys.as_ref().ok());
            let fresh = own.map(|keys| match kind {
                TrustFile::LetIn => keys.key.clone(),
                TrustFile::Believed => keys.host_key.clone(),
            });
            let here = keys.get(server.as_str()).and_then(|keys| keys.as_ref().ok());
            fresh
                .filter(|keys| !keys.is_empty())
                .or_else(|| here?.known.get(&(kind, name.to_owned())).cloned())
                .unwrap_or_default()
        };
        let relays: BTreeSet<&ServerName> = links
            .opened_to_relays
            .keys()
            .chain(links.peers_via_relays.values().flat_map(BTreeMap::keys))
            .collect();
        let believed = relays.into_iter().fold(String::new(), |mut text, relay| {
            for key in key(TrustFile::Believed, relay.as_str()) {
                let _ = writeln!(text, "{relay} {key}");
            }
            text
        });
        let at = |name: &str| format!("{FOLDER}/{cluster}/{name}");
        let link = include_str!("links/link.sh").replace("@CLUSTER@", cluster.as_str());
        let units = units(cluster, links, place);
        let names: Vec<&str> = units.iter().map(|unit| unit.name.as_str()).collect();
        let mut script = Script::new("making links")
            .set("cluster", cluster.as_str())
            .set("units", names.join(" "))
            .include(FORGET)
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
                authorized_keys(links, |name| key(TrustFile::LetIn, name)),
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
                .write_file(&unit.file(cluster))
                .line(format!("if [ $changed = 1 ]; then again=\"$again {} \"; fi", unit.name));
        }
        script = script
            .line(include_str!("links/begin.sh"))
            .line(include_str!("links/end_links.sh"));
        host.run_checked(&script).await.map(drop)
    }

    /// The servers whose SSH a relay leads to, each with the near end for that.
    fn ssh_ends<'l>(&self, links: &'l ServerLinks) -> Vec<(&'l ServerName, SocketAddr)> {
        let end = |name| {
            Some((
                name,
                link_local_end(self.topology.servers().get(name)?.ssh_port_on_relay()?),
            ))
        };
        let keepers = links
            .accepted_from
            .keys()
            .filter(|name| links.local_ends.contains_key(*name));
        keepers.filter_map(end).collect()
    }

    /// The near ends that don't listen on a server, or lead to no SSH server.
    async fn down(&self, host: &Host, links: &ServerLinks) -> Result<BTreeSet<SocketAddr>, RunError> {
        let places: Vec<String> = links.local_ends.values().map(ToString::to_string).collect();
        if places.is_empty() {
            return Ok(BTreeSet::new());
        }
        let ssh_places: Vec<String> = self
            .ssh_ends(links)
            .iter()
            .map(|(_, place)| place.to_string())
            .collect();
        let script = Script::new("waiting for links")
            .set("places", places.join(" "))
            .set("ssh_places", ssh_places.join(" "))
            .include(AWAIT);
        let output = host.run_checked(&script).await?;
        Ok(output.values("down").filter_map(|place| place.parse().ok()).collect())
    }
}
