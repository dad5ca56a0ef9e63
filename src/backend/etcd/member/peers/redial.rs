//! Makes a member reconnect to its peers after addresses have changed, without a restart.

use std::collections::{BTreeMap, BTreeSet};

use super::address_changes::{AddressChanges, peer_endpoints};
use super::reachability::PeerDialer;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::core::topology::Endpoint;
use crate::etcd::layout::unit_name;
use crate::fleet::members::observe_service::observe_member_service;
use crate::fleet::members::survey::QUERY_TIMEOUT;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::host::hosts_file::{
    DNS_LOOKUP_FUNCTIONS, GO_HOSTS_FILE_CACHE_TIME, REPORT_HOSTS_FILE_AGE_SCRIPT, parse_hosts_file_age,
};
use crate::host::{Host, Script, ScriptOutput, ShellFragment};

/// How long the member may take to connect to its moved peers, in tenths of a second. etcd retries every 100 ms, and a
/// connection with TLS takes a few round trips.
const REDIAL_TIMEOUT_DECISECONDS: u32 = 100;
const REDIAL_SCRIPT: ShellFragment = ShellFragment::commands(include_str!("redial.sh"), &[DNS_LOOKUP_FUNCTIONS]);

impl PeerDialer<'_> {
    /// Closes the member's connections to addresses that no longer belong to peers, and waits until it has dialed the
    /// moved peers at their new ones, unless they have yet to join. Returns a warning for each stale or missing
    /// connection.
    ///
    /// # Errors
    ///
    /// If the script can't run, or Terraform asks to stop.
    pub(crate) async fn redial(&self, host: &Host, changes: &AddressChanges) -> Result<Vec<String>, MemberApplyError> {
        let age_script = Script::new("checking the age of the hosts file").line(REPORT_HOSTS_FILE_AGE_SCRIPT);
        let (output, yet_to_join) =
            tokio::join!(host.run_checked(&age_script), Box::pin(self.moved_peers_yet_to_join(changes)));
        let age = parse_hosts_file_age(&output?);
        // Until etcd reads the new file, it would connect to the old address again.
        let wait = GO_HOSTS_FILE_CACHE_TIME.saturating_sub(age);
        if self.connections.sleep_unless_stopped(wait).await.is_err() {
            return Err(MemberApplyError::Interrupted { member_was_started: true });
        }
        let output = host.run_checked(&self.redial_script(changes, &yet_to_join)).await?;
        Ok(self.redial_warnings(&output, changes))
    }

    /// The moved peers whose servers have no member yet. Each of them checks its connections when it joins.
    async fn moved_peers_yet_to_join(&self, changes: &AddressChanges) -> BTreeSet<String> {
        let cluster = &self.member.cluster;
        let unit = &unit_name(self.topology.cluster_name());
        let mut moved = cluster.servers.clone();
        moved.retain(|name, _| changes.new_peer_endpoints.contains_key(name));
        let observe = |_, host| async move { observe_member_service(&host, cluster, unit).await };
        let mut peers = run_on_each_server(self.connections, &moved, QUERY_TIMEOUT, observe).await;
        peers
            .retain(|_, peer| peer.as_ref().is_ok_and(|peer| peer.member_observation.has_yet_to_join(cluster.token())));
        peers.into_keys().collect()
    }

    fn redial_script(&self, changes: &AddressChanges, yet_to_join: &BTreeSet<String>) -> Script {
        let previous_ports = &changes.previous_ports_by_peer;
        let at_both_ports = |peers: &BTreeMap<String, Endpoint>| {
            let previous = peers.iter().filter_map(|(name, endpoint)| {
                Some(Endpoint { address: endpoint.address.clone(), port: *previous_ports.get(name)? })
            });
            space_separated(peers.values().cloned().chain(previous))
        };
        let mut ports = self.topology.peer_ports();
        ports.extend(previous_ports.values());
        // It is not known here on which port a peer listens whose port changes too. The script sees no connection to
        // the near end of a link.
        let awaited = changes.new_peer_endpoints.iter().filter(|(name, endpoint)| {
            !yet_to_join.contains(*name)
                && !previous_ports.contains_key(*name)
                && !endpoint.address.ip().is_some_and(|ip| ip.is_loopback())
        });
        let own_port = self.member.server_model().map(|server| server.peer_port.to_string());
        Script::new("dialing the peers that moved")
            .set("unit", unit_name(self.topology.cluster_name()))
            .set("ports", space_separated(ports))
            .set("addresses", at_both_ports(&peer_endpoints(&self.member.server, self.topology)))
            .set("moved", at_both_ports(&changes.new_peer_endpoints))
            .set("awaited", space_separated(awaited.map(|(_, endpoint)| endpoint)))
            .set("all", if changes.own_address_changed { "yes" } else { "no" })
            .set("port", own_port.unwrap_or_default())
            .set("patience", REDIAL_TIMEOUT_DECISECONDS.to_string())
            .include(REDIAL_SCRIPT)
    }

    fn redial_warnings(&self, output: &ScriptOutput, changes: &AddressChanges) -> Vec<String> {
        let mut warnings: Vec<String> = output
            .values("stale")
            .map(|endpoint| {
                format!(
                    "the member is still connected to {endpoint}, an address that no server of the cluster has anymore. The connection could not be closed by \
                     the provider: closing it needs `ss` of iproute2 and a kernel with INET_DIAG_DESTROY on the member's server. No action is needed. The \
                     member reconnects when that connection breaks, which can take minutes"
                )
            })
            .collect();
        let missing: Vec<&str> = output.values("missing").collect();
        for (name, address) in &changes.new_peer_endpoints {
            if missing.contains(&address.to_string().as_str()) {
                warnings.push(format!(
                    "the member has not reached {name} at {address}. Allow TCP from {} to that address, and check that the member on {name} is running",
                    self.member.server
                ));
            }
        }
        warnings
    }
}

fn space_separated(items: impl IntoIterator<Item = impl ToString>) -> String {
    let texts: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    texts.join(" ")
}
