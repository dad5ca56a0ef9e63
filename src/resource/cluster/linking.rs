//! Makes the links of servers that are `outbound_only` ([`crate::topology::links`]).
//!
//! Each server gets its keys first, then its files and services. Then the provider waits until the links are up.

mod files;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use crate::host::{FileSpec, Host, MOUNTS, PRIVILEGE, RunError, Script, said};
use crate::membership::preflight::{Findings, Outcome};
use crate::plugin::schema::{Attribute, Type};
use crate::plugin::value::Value;
use crate::shared::model::cluster::ClusterModel;
use crate::shared::servers::connections::Connections;
use crate::shared::servers::each::{Each, StepError, on_each};
use crate::topology::links::{Links, links};
use crate::topology::{Endpoint, ServerName, Topology};
use files::{FOLDER, Keys, Kind, authorized_keys, keeps_unit, keys_in, public_key, reaches_unit, sshd_config, units};

/// What takes links away from a server.
const FORGET: &str = include_str!("linking/forget.sh");
/// How long waiting for links may take, beside the connection to the server.
const AWAITING: Duration = Duration::from_secs(30);

/// The links of one cluster.
pub(super) struct Linking<'a> {
    pub connections: &'a Connections,
    pub cluster: &'a ClusterModel,
    pub topology: &'a Topology,
    /// The servers that had links before.
    pub before: BTreeSet<String>,
    pub within: Duration,
}

/// A link that did not come up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Down {
    /// The server whose member can't be reached.
    pub to: String,
    /// The server that does not reach it.
    pub from: String,
    /// The server that connects to the relay.
    pub keeper: String,
    pub relay: String,
    pub at: Endpoint,
    pub why: String,
}

/// The attribute `links`.
pub(super) fn attribute() -> Attribute {
    Attribute::map("links", Type::List(Box::new(Type::String))).computed().describe(
        "For each server that is `outbound_only`: the servers that take its links. Null if there is no such server.",
    )
}

/// Its value.
pub(super) fn value(topology: &Topology) -> Value {
    let all = links(topology);
    let outbound = topology.servers().values().filter(|server| server.outbound_only);
    let relays = |name: &ServerName| {
        let relays = { all.iter() }.filter(|(_, links)| links.takes.contains_key(name));
        Value::List(relays.map(|(relay, _)| relay.as_str().into()).collect())
    };
    let taken: BTreeMap<String, Value> = outbound
        .map(|server| (server.name.to_string(), relays(&server.name)))
        .collect();
    if taken.is_empty() {
        Value::Null
    } else {
        Value::Map(taken)
    }
}

/// The services of the links of a server.
pub(super) fn units_of(topology: &Topology, server: &str) -> Vec<String> {
    let all = links(topology);
    let Some((name, links)) = all.iter().find(|(name, _)| name.as_str() == server) else {
        return Vec::new();
    };
    let units = units(topology.cluster(), links, &topology.servers()[name]);
    units.into_iter().map(|unit| unit.name).collect()
}

/// The servers that have to do with links.
pub(super) fn linked(topology: &Topology) -> BTreeSet<String> {
    links(topology).keys().map(ToString::to_string).collect()
}

impl Linking<'_> {
    /// Makes all links as they are to be, and takes away those that are not. Returns those that did not come up.
    pub(super) async fn make(&self) -> Vec<Down> {
        let all = links(self.topology);
        if all.is_empty() && self.before.is_empty() {
            return Vec::new();
        }
        let linked = |name: &str| all.iter().find(|(server, _)| server.as_str() == name);
        let mut servers = self.cluster.servers.clone();
        servers.retain(|name, _| linked(name).is_some() || self.before.contains(name));
        let keys = on_each(
            self.connections,
            &servers,
            self.within,
            false,
            |name, host| async move {
                match linked(name) {
                    Some(_) => self.keys(&host).await,
                    None => self.forget(&host).await.map(|()| Keys::default()),
                }
            },
        );
        let keys = &keys.await;
        servers.retain(|name, _| linked(name).is_some() && keys.get(name).is_some_and(Result::is_ok));
        let put = on_each(
            self.connections,
            &servers,
            self.within,
            false,
            |name, host| async move {
                match linked(name) {
                    Some((server, links)) => self.put(&host, server, links, keys).await,
                    None => Ok(()),
                }
            },
        );
        let put = put.await;
        let down = on_each(
            self.connections,
            &servers,
            self.within,
            false,
            |name, host| async move {
                match linked(name) {
                    Some((server, links)) => self.down(&host, server, links).await,
                    None => Ok(BTreeSet::new()),
                }
            },
        );
        self.explain(&all, keys, &put, &down.await).await
    }

    /// Takes everything away that links need on these servers: first where they are kept, as we may come by them.
    pub(super) async fn unmake(&self, on: impl Fn(&str) -> bool) {
        let all = links(self.topology);
        let taking = |name: &str| {
            all.iter()
                .any(|(server, links)| server.as_str() == name && !links.takes.is_empty())
        };
        for relays in [false, true] {
            let mut servers = self.cluster.servers.clone();
            servers.retain(|name, _| {
                on(name) && taking(name) == relays && all.keys().any(|server| server.as_str() == name)
            });
            on_each(self.connections, &servers, self.within, false, |_, host| async move {
                self.forget(&host).await
            })
            .await;
        }
    }

    async fn forget(&self, host: &Host) -> Result<(), RunError> {
        let script = Script::new("taking links away")
            .set("cluster", self.topology.cluster().as_str())
            .line(MOUNTS)
            .line(FORGET)
            .line("forget_links \"$cluster\"");
        host.run_checked(&script).await.map(drop)
    }

    async fn keys(&self, host: &Host) -> Result<Keys, RunError> {
        let script = Script::new("making keys for links")
            .set("cluster", self.topology.cluster().as_str())
            .line(PRIVILEGE)
            .line(include_str!("linking/keys.sh"));
        let output = host.run_checked(&script).await?;
        let mut known = keys_in(output.text("let-in").unwrap_or_default(), Kind::LetIn);
        known.append(&mut keys_in(
            output.text("believed").unwrap_or_default(),
            Kind::Believed,
        ));
        Ok(Keys {
            key: output.value("key").and_then(public_key),
            host_key: output.value("host-key").and_then(public_key),
            known,
            lacks: output.value("lacks").map(said::name),
        })
    }

    async fn put(&self, host: &Host, server: &ServerName, links: &Links, keys: &Each<Keys>) -> Result<(), RunError> {
        let cluster = self.topology.cluster();
        let Some(place) = self.topology.servers().get(server) else {
            return Ok(());
        };
        // A server that could not be asked keeps what others know of it.
        let key = |kind: Kind, name: &str| {
            let own = keys.get(name).and_then(|keys| keys.as_ref().ok());
            let fresh = own.and_then(|keys| match kind {
                Kind::LetIn => keys.key.clone(),
                Kind::Believed => keys.host_key.clone(),
            });
            let here = keys.get(server.as_str()).and_then(|keys| keys.as_ref().ok());
            fresh.or_else(|| here?.known.get(&(kind, name.to_owned())).cloned())
        };
        let relays: BTreeSet<&ServerName> = { links.keeps.keys() }
            .chain(links.reaches.values().flat_map(|path| path.relays.keys()))
            .collect();
        let believed = relays.into_iter().fold(String::new(), |mut text, relay| {
            if let Some(key) = key(Kind::Believed, relay.as_str()) {
                let _ = writeln!(text, "{relay} {key}");
            }
            text
        });
        let at = |name: &str| format!("{FOLDER}/{cluster}/{name}");
        let link = include_str!("linking/link.sh").replace("@CLUSTER@", cluster.as_str());
        let units = units(cluster, links, place);
        let names: Vec<&str> = units.iter().map(|unit| unit.name.as_str()).collect();
        let mut script = Script::new("making links")
            .set("cluster", cluster.as_str())
            .set("units", names.join(" "))
            .line(FORGET)
            .line("# shellcheck disable=SC2086\ndrop_links \"$cluster\" $units; again=; settings=")
            .write_file(&FileSpec::of_root(
                at("link"),
                0o755,
                format!("#!/bin/sh\n# Managed by Terraform.\n{link}"),
            ))
            .write_file(&FileSpec::of_root(at("known_hosts"), 0o644, believed))
            .set("keys", at("authorized_keys"))
            .line("former=$(cat \"$keys\" 2>/dev/null || true)")
            .write_file(&FileSpec::of_root(
                at("authorized_keys"),
                0o644,
                authorized_keys(links, |name| key(Kind::LetIn, name)),
            ))
            .line("changed=0")
            .write_file(&FileSpec::of_root(
                at("sshd_config"),
                0o644,
                sshd_config(cluster, links),
            ))
            .line("if [ $changed = 1 ]; then settings=\"etcd-links@$cluster.service\"; fi");
        for unit in &units {
            script = script
                .line("changed=0")
                .write_file(&unit.file(cluster))
                .line(format!("if [ $changed = 1 ]; then again=\"$again {} \"; fi", unit.name));
        }
        script = script
            .line(include_str!("linking/begin.sh"))
            .line(include_str!("linking/end_links.sh"));
        host.run_checked(&script).await.map(drop)
    }

    /// The near ends that don't listen on a server.
    async fn down(&self, host: &Host, server: &ServerName, links: &Links) -> Result<BTreeSet<u16>, RunError> {
        let ports: BTreeSet<u16> = links.near_ends(self.topology, server).into_values().collect();
        if ports.is_empty() {
            return Ok(ports);
        }
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        let script = Script::new("waiting for links")
            .timeout(AWAITING)
            .set("ports", ports.join(" "))
            .line(include_str!("linking/await.sh"));
        let output = host.run_checked(&script).await?;
        Ok(output.values("down").filter_map(|port| port.parse().ok()).collect())
    }

    /// Each link that is not up, with the reason.
    async fn explain(
        &self,
        all: &BTreeMap<ServerName, Links>,
        keys: &Each<Keys>,
        put: &Each<()>,
        down: &Each<BTreeSet<u16>>,
    ) -> Vec<Down> {
        let mut missing = Vec::new();
        // A server that is down keeps no link, which is no fault of the link.
        let is_reached = |name: &str| !matches!(keys.get(name), Some(Err(StepError::Connections(_))));
        for (from, links) in all {
            let Some(Ok(ports)) = down.get(from.as_str()) else {
                continue;
            };
            let near_ends = links.near_ends(self.topology, from);
            for (to, _) in near_ends.into_iter().filter(|(_, port)| ports.contains(port)) {
                // On a relay it is the other one that keeps the link.
                let path = links.reaches.get(&to).and_then(|path| path.relays.first_key_value());
                let kept = || all.get(&to)?.keeps.get(from).cloned();
                let (keeper, relay, at) = match (path, kept()) {
                    (Some((relay, (at, _))), _) => (from, relay, at.clone()),
                    (None, Some(at)) => (&to, from, at),
                    (None, None) => continue,
                };
                if !is_reached(keeper.as_str()) || !is_reached(to.as_str()) {
                    continue;
                }
                missing.push(Down {
                    to: to.to_string(),
                    from: from.to_string(),
                    keeper: keeper.to_string(),
                    relay: relay.to_string(),
                    at,
                    why: String::new(),
                });
            }
        }
        if missing.is_empty() {
            return missing;
        }
        let said = &self.said(&missing).await;
        for one in &mut missing {
            let failed = |name: &str| {
                let keys = keys.get(name)?;
                let lacks = keys.as_ref().ok().and_then(|keys| keys.lacks.as_ref());
                let lacks = lacks.map(|program| format!("{name} has no program {program}: install OpenSSH"));
                let error = keys.as_ref().err().or_else(|| put.get(name)?.as_ref().err());
                lacks.or_else(|| error.map(|error| format!("{name}: {error}")))
            };
            let heard = || said.get(&(one.keeper.clone(), self.unit_of(one))).cloned();
            let why = failed(&one.keeper).or_else(|| failed(&one.relay)).or_else(heard);
            one.why = format!(
                "no link: {}",
                why.unwrap_or_else(|| "it did not come up within 10 s".to_owned())
            );
        }
        missing
    }

    fn unit_of(&self, down: &Down) -> String {
        let cluster = self.topology.cluster();
        match down.keeper == down.from {
            true => reaches_unit(cluster, &down.to),
            false => keeps_unit(cluster, &down.relay),
        }
    }

    /// What ssh said last of links, by the server that keeps them and the unit.
    async fn said(&self, missing: &[Down]) -> BTreeMap<(String, String), String> {
        let mut units: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for one in missing {
            units.entry(&one.keeper).or_default().push(self.unit_of(one));
        }
        let mut servers = self.cluster.servers.clone();
        servers.retain(|name, _| units.contains_key(name.as_str()));
        let units = &units;
        let asked = on_each(
            self.connections,
            &servers,
            self.within,
            false,
            |name, host| async move {
                let script = Script::new("asking why links are not up")
                    .set(
                        "units",
                        units.get(name).map(|units| units.join(" ")).unwrap_or_default(),
                    )
                    .line(include_str!("linking/why.sh"));
                host.run_checked(&script).await
            },
        );
        let mut said = BTreeMap::new();
        for (name, output) in asked.await {
            let Ok(output) = output else { continue };
            for (unit, line) in output.values("said").filter_map(|line| line.split_once(' ')) {
                said.insert((name.clone(), unit.to_owned()), line.to_owned());
            }
        }
        said
    }
}

/// Notes in what the preflight found which pairs lack their link.
pub(super) fn note(down: &[Down], findings: &mut Findings) {
    for pair in &mut findings.pairs {
        let link = down.iter().find(|one| one.from == pair.from && one.to == pair.to);
        if let Some(link) = link {
            pair.outcome = Outcome::Unlinked {
                keeper: link.keeper.clone(),
                relay: link.relay.clone(),
                at: link.at.to_string(),
                port: link.at.port,
                why: link.why.clone(),
            };
        }
    }
}
