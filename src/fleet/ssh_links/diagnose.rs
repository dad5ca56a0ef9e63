//! Diagnoses SSH links that did not come up.

use super::*;
use crate::fleet::servers::connections::ConnectMode;
use crate::host::manual_commands;

impl SshLinkReconciler<'_> {
    /// Lists each link that is not up, with the reason.
    pub(super) async fn diagnose_failed_links(
        &self,
        all: &BTreeMap<ServerName, SshLinksOfServer>,
        keys: &ResultsByServer<ReportedSshLinkKeys>,
        put: &ResultsByServer<()>,
        down: &ResultsByServer<BTreeSet<SocketAddr>>,
    ) -> Vec<FailedSshLink> {
        let mut missing = Vec::new();
        let mut without_ssh = Vec::new();
        // A server that is down has no link, which is not a failure of the link.
        let is_reached = |name: &str| !matches!(keys.get(name), Some(Err(ServerStepError::SshConnectionFailed(_))));
        for (from, links) in all {
            let Some(Ok(places)) = down.get(from.as_str()) else {
                continue;
            };
            // A relay that was not written to may still accept keys that it should not.
            let unwritten =
                !links.accepted_servers_with_permissions.is_empty() && matches!(put.get(from.as_str()), Some(Err(_)));
            for (to, _) in links
                .local_forwarded_endpoints_by_peer
                .iter()
                .filter(|(_, place)| unwritten || places.contains(place))
            {
                // On a relay, it is the other server that opens the link.
                let reached = links
                    .peers_reached_via_relays
                    .get(to)
                    .and_then(BTreeMap::first_key_value);
                let (outbound_server, relay, route) = match (
                    reached,
                    all.get(to).and_then(|links| links.connections_to_relays.get(from)),
                ) {
                    (Some((relay, route)), _) => (from, relay, route),
                    (None, Some(route)) => (to, from, route),
                    (None, None) => continue,
                };
                if !is_reached(outbound_server.as_str()) || !is_reached(to.as_str()) {
                    continue;
                }
                missing.push(FailedSshLink {
                    target_server: to.to_string(),
                    source_server: from.to_string(),
                    outbound_only_server: outbound_server.to_string(),
                    relay_server: relay.to_string(),
                    relay_endpoint: route.relay_endpoint.clone(),
                    reason: String::new(),
                    may_be_blocked_by_firewall: true,
                });
            }
            for (to, place) in self.relay_addresses_of_forwarded_ssh_ports(links) {
                let route = all.get(to).and_then(|links| links.connections_to_relays.get(from));
                let is_only_ssh =
                    places.contains(&place) && !places.contains(&links.local_forwarded_endpoints_by_peer[to]);
                if let Some(route) = route.filter(|_| is_only_ssh && is_reached(to.as_str())) {
                    without_ssh.push(FailedSshLink {
                        target_server: to.to_string(),
                        source_server: from.to_string(),
                        outbound_only_server: to.to_string(),
                        relay_server: from.to_string(),
                        relay_endpoint: route.relay_endpoint.clone(),
                        reason: format!(
                            "the SSH link is up, but no SSH server answers through it at {place}. Make the SSH server of {to} listen on its \
                             private_address, or set ssh_link = false"
                        ),
                        may_be_blocked_by_firewall: false,
                    });
                }
            }
        }
        if missing.is_empty() {
            return without_ssh;
        }
        let reported = &self.last_ssh_log_lines(&missing).await;
        for one in &mut missing {
            let failed = |name: &str| {
                let keys = keys.get(name)?;
                let lacks = keys
                    .as_ref()
                    .ok()
                    .and_then(|keys| keys.missing_required_command.as_ref());
                let lacks = lacks.map(|program| format!("{name} lacks the command {program}: install OpenSSH"));
                let error = keys.as_ref().err().or_else(|| put.get(name)?.as_ref().err());
                lacks.or_else(|| error.map(|error| format!("{name}: {error}")))
            };
            let heard = || {
                reported
                    .get(&(one.outbound_only_server.clone(), self.unit_name_for_link(one)))
                    .cloned()
            };
            let taken = || {
                let process = keys
                    .get(&one.relay_server)?
                    .as_ref()
                    .ok()?
                    .other_process_on_relay_port
                    .as_ref()?;
                Some(format!(
                    "{process} already has that port on {}. A server can be the relay for the SSH links of only one cluster. Give this cluster different \
                     servers with a public_address, or stop that process",
                    one.relay_server
                ))
            };
            let known = failed(&one.outbound_only_server)
                .or_else(|| failed(&one.relay_server))
                .or_else(taken);
            let may_be_blocked = known.is_none();
            let why = known.or_else(heard);
            one.may_be_blocked_by_firewall = may_be_blocked;
            one.reason = format!(
                "no link: {}",
                why.unwrap_or_else(|| "it did not come up within 10 s".to_owned())
            );
            if may_be_blocked {
                let restart = manual_commands::restart(&format!("etcd-links@{}", self.cluster_name_for_link_files()));
                let _ = write!(
                    one.reason,
                    ". If no firewall is in the way, run `{restart}` on {}",
                    one.relay_server
                );
            }
        }
        [missing, without_ssh].concat()
    }

    fn unit_name_for_link(&self, down: &FailedSshLink) -> String {
        let cluster = &self.cluster_name_for_link_files();
        match down.outbound_only_server == down.source_server {
            true => link_to_peer_unit_name(cluster, &down.target_server),
            false => link_to_relay_unit_name(cluster, &down.relay_server),
        }
    }

    /// The last message that ssh logged for each failed link, by `outbound_only` server and unit name.
    async fn last_ssh_log_lines(&self, missing: &[FailedSshLink]) -> BTreeMap<(String, String), String> {
        let mut units: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for one in missing {
            units
                .entry(&one.outbound_only_server)
                .or_default()
                .push(self.unit_name_for_link(one));
        }
        let servers = self.servers_matching(|name| units.contains_key(name));
        let units = &units;
        let queried = run_on_each_server(
            self.connections,
            &servers,
            self.timeout,
            ConnectMode::FailFast,
            |name, host| async move {
                let script = Script::new("asking why links are not up")
                    .set(
                        "units",
                        units.get(name).map(|units| units.join(" ")).unwrap_or_default(),
                    )
                    .line(include_str!("why.sh"));
                host.run_checked(&script).await
            },
        );
        let mut reported = BTreeMap::new();
        for (name, output) in queried.await {
            let Ok(output) = output else { continue };
            for (unit, line) in output.values("said").filter_map(|line| line.split_once(' ')) {
                reported.insert((name.clone(), unit.to_owned()), line.to_owned());
            }
        }
        reported
    }
}

/// Sets the preflight outcome of each dialed pair of servers whose SSH link failed.
pub(crate) fn mark_dialed_pairs_with_failed_links<'p>(
    down: &[FailedSshLink],
    pairs: impl IntoIterator<Item = &'p mut PeerPortDialTest>,
) {
    for pair in pairs {
        let link = down
            .iter()
            .find(|one| one.source_server == pair.from && one.target_server == pair.to);
        if let Some(link) = link.filter(|link| !link.may_be_blocked_by_firewall) {
            pair.outcome = DialOutcome::SshLinkUnusable {
                outbound_only_server: link.outbound_only_server.clone(),
                relay: link.relay_server.clone(),
                reason: link.reason.clone(),
            };
        } else if let Some(link) = link {
            pair.outcome = DialOutcome::SshLinkDown {
                outbound_only_server: link.outbound_only_server.clone(),
                relay: link.relay_server.clone(),
                relay_endpoint: link.relay_endpoint.to_string(),
                port: link.relay_endpoint.port,
                reason: link.reason.clone(),
            };
        }
    }
}
