//! Verifies that every member is connected to every other one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use tokio::time::timeout;

use super::address_changes::AddressChanges;
use super::reachability::PeerDialer;
use crate::ambient::clock;
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::core::membership::health::{FsyncStats, HealthWarning, health_warnings};
use crate::core::membership::peers::connectivity::{self, ConnectedPeers};
use crate::core::reconcile::member::PeerConnectivity;
use crate::core::topology::{DialResult, Topology, raft_timing};
use crate::etcd::api::Member;
use crate::etcd::layout::Layout;
use crate::etcd::metrics::active_peers_by_member;
use crate::fleet::members::closed_peer_ports;
use crate::fleet::members::etcd_client::{EtcdClient, EtcdClientError};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::{root_only_one_line_file, run_on_each_server};
use crate::fleet::servers::round_trips;
use crate::host::{ClockOffset, Host, PRIVILEGE_FUNCTIONS, Script, ScriptOutput};

/// The timeout for one check of the member's health. The member does not respond before it has a quorum.
pub(crate) const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct PeerVerificationReport {
    /// The listed members whose connections were not verified, since they did not respond before the change either.
    pub unverified_members: Vec<String>,
    /// Warnings about the health of the member, although it runs and is connected.
    pub health_warnings: Vec<HealthWarning>,
}

/// The result of a check that could not confirm all connections between the members.
pub(crate) struct UnconfirmedPeerConnections {
    /// The servers whose members the next check queries.
    servers_to_query_again: Vec<String>,
    pub(crate) cause: UnconfirmedConnectionsCause,
}

/// Why a check of the connections between the members has to be repeated.
pub(crate) enum UnconfirmedConnectionsCause {
    /// Descriptions of the pairs that are not connected.
    DisconnectedPairs(Vec<String>),
    /// This member did not return the member list.
    NoMemberList(EtcdClientError),
}

/// Checks a member's connections after its start.
pub(crate) struct PeerVerifier<'a> {
    pub connections: &'a Connections,
    pub member: &'a MemberModel,
    pub topology: &'a Topology,
    pub layout: &'a Layout,
    pub etcd_client: &'a EtcdClient<'a>,
    pub address_changes: &'a AddressChanges,
    pub is_new_member: bool,
    /// Whether the member is new, or its cluster is: a rollback and a recovery change the token.
    pub is_new_to_cluster: bool,
}

impl PeerVerifier<'_> {
    /// Checks whether each member in `scope`, and this one, is connected to every other.
    ///
    /// # Errors
    ///
    /// If the member accepts no connection at the first attempt.
    pub(crate) async fn check(
        &self,
        host: &Host,
        scope: Option<&BTreeSet<String>>,
        last_attempt: Option<UnconfirmedPeerConnections>,
    ) -> Result<PeerConnectivity<PeerVerificationReport, UnconfirmedPeerConnections>, EtcdClientError> {
        let in_scope = |name: &String| *name == self.member.server || scope.is_none_or(|scope| scope.contains(name));
        let unconfirmed = |servers_to_query_again, cause| {
            Ok(PeerConnectivity::ConnectionsMissing(UnconfirmedPeerConnections { servers_to_query_again, cause }))
        };
        let is_first_attempt = last_attempt.is_none();
        let servers = match last_attempt {
            Some(attempt) => attempt.servers_to_query_again,
            None => self.topology.servers().keys().map(ToString::to_string).filter(in_scope).collect(),
        };

        let api = match self.etcd_client.member_api(&self.member.server, HEALTH_CHECK_TIMEOUT).await {
            Ok(api) => api,
            Err(error) if is_first_attempt => return Err(error),
            Err(error) => return unconfirmed(servers, UnconfirmedConnectionsCause::NoMemberList(error)),
        };
        let write_markers = async {
            if is_first_attempt && self.is_new_to_cluster {
                self.write_bootstrapped_markers(&servers).await;
            }
        };
        let (members, metrics, measurement, ()) = tokio::join!(
            api.members(HEALTH_CHECK_TIMEOUT),
            self.etcd_client.metrics_by_server(&servers, HEALTH_CHECK_TIMEOUT),
            self.measure_clock_and_round_trips(host),
            write_markers
        );
        let members = match members {
            Ok(members) => members,
            // The member has responded before, so its machine is probably only busy.
            Err(error) => return unconfirmed(servers, UnconfirmedConnectionsCause::NoMemberList(error.into())),
        };

        let names = self.etcd_client.servers_by_member_id(&members);
        let (to_verify, unverified_members): (Vec<String>, Vec<String>) =
            names.values().cloned().partition(|name| in_scope(name) && !self.was_server_recently_unreachable(name));
        let connected = connectivity::peer_names(&active_peers_by_member(&metrics), &names);
        let dialer = PeerDialer { connections: self.connections, member: self.member, topology: self.topology };
        let mut yet_to_move = self.servers_listed_at_old_port(&members, &names);
        yet_to_move.extend(dialer.peers_on_lost_addresses(self.layout, self.address_changes).await);
        let problems = self.describe_missing_connections(&to_verify, &connected, &yet_to_move).await;
        if !problems.is_empty() {
            return unconfirmed(to_verify, UnconfirmedConnectionsCause::DisconnectedPairs(problems));
        }

        let fsyncs = metrics
            .get(&self.member.server)
            .and_then(|metrics| metrics.fsync_count_mean_and_slow_count(None))
            .map(FsyncStats::from);
        Ok(PeerConnectivity::Connected(PeerVerificationReport {
            unverified_members,
            health_warnings: self.collect_health_warnings(measurement.as_ref(), fsyncs),
        }))
    }

    /// One line for each pair of `servers` that is not connected. The members `yet_to_move` need not be reached yet.
    async fn describe_missing_connections(
        &self,
        servers: &[String],
        connected: &BTreeMap<String, ConnectedPeers>,
        yet_to_move: &BTreeSet<String>,
    ) -> Vec<String> {
        let mut pairs = connectivity::disconnected_pairs(servers, connected);
        pairs.retain(|(from, to)| !yet_to_move.contains(to) || !connected.contains_key(from));
        if pairs.is_empty() && !self.is_new_member {
            let own_server = &self.member.server;
            let peers = &servers.iter().cloned().collect::<BTreeSet<_>>() - yet_to_move;
            for port in closed_peer_ports::find_closed_ports_of_member(self.etcd_client, own_server, &peers).await {
                // Another member may listen at its new address only after its own restart, which checks that.
                if port.target.server_name == *own_server || port.dial_result != DialResult::Refused {
                    pairs.push((port.source_server, port.target.server_name));
                }
            }
        }
        let mut lines: Vec<String> = pairs
            .iter()
            .map(|(from, to)| self.describe_disconnected_pair(from, to, connected.contains_key(from)))
            .collect();
        // A server that did not respond is named once, and not for each of the others.
        lines.dedup();
        lines
    }

    /// The other servers whose members are still listed at their previous ports.
    fn servers_listed_at_old_port(&self, members: &[Member], names: &BTreeMap<u64, String>) -> BTreeSet<String> {
        let moving = members.iter().filter_map(|member| {
            let name = names.get(&member.id).filter(|name| **name != self.member.server)?;
            let desired = self.topology.stable_peer_url(self.topology.find_server(name).ok()?.0).ok()?;
            connectivity::is_listed_at_old_peer_port(&member.peer_urls, &desired).then(|| name.clone())
        });
        moving.collect()
    }

    /// Writes the marker that the cluster was bootstrapped on these servers, once the new member has responded as part
    /// of a quorum. The marker outlives the data. Every server of the cluster gets it, since any of them may be the
    /// last one that stays.
    async fn write_bootstrapped_markers(&self, servers: &[String]) {
        let token = self.member.cluster.token();
        let script = Script::new("recording that the cluster is bootstrapped")
            .set("etc", self.layout.etc_dir().as_str())
            .set("token", token)
            .line("if [ \"$(cat \"$etc/token\" 2>/dev/null)\" != \"$token\" ]; then exit 0; fi")
            .include(PRIVILEGE_FUNCTIONS)
            .write_file(&root_only_one_line_file(self.layout.had_quorum_marker_file().to_string(), token))
            .line("tell marked yes");
        let mut targets = self.member.cluster.servers.clone();
        let session = self.connections.cluster_session(token);
        targets
            .retain(|name, _| servers.contains(name) && session.once_per_run.reserve_writing_bootstrapped_marker(name));
        let writes = run_on_each_server(self.connections, &targets, HEALTH_CHECK_TIMEOUT, |_, host| {
            let script = &script;
            async move { host.run_checked(script).await }
        });
        // A missing marker matters only if few of the initial members are left.
        match timeout(HEALTH_CHECK_TIMEOUT, writes).await {
            Ok(outcomes) => {
                for (server, outcome) in &outcomes {
                    if let Err(error) = outcome {
                        tracing::debug!(server, %error, "the mark was not left");
                    }
                    // A server whose member has yet to join has no token.
                    if !outcome.as_ref().is_ok_and(|output| output.value("marked").is_some()) {
                        session.once_per_run.release_bootstrapped_marker_reservation(server);
                    }
                }
            }
            Err(_) => {
                tracing::debug!("some marks were not left");
                targets.keys().for_each(|server| session.once_per_run.release_bootstrapped_marker_reservation(server));
            }
        }
    }

    /// Reads the server's clock and its round-trip times to the peers, and returns the output with the time of its
    /// arrival. `None` for a new member, whose server the preflight has checked.
    async fn measure_clock_and_round_trips(&self, host: &Host) -> Option<(ScriptOutput, SystemTime)> {
        if self.is_new_member {
            return None;
        }
        let ports: Vec<String> = self.topology.peer_ports().iter().map(u16::to_string).collect();
        let script =
            Script::new("checking the server's clock and connections").line("tell date_first \"$(date +%s.%N)\"");
        let script = round_trips::add_report_round_trips_function(script)
            .set("ports", ports.join(" "))
            .line("report_round_trips \"$ports\"\ntell date_last \"$(date +%s.%N)\"");
        // The measurement only feeds warnings about the clock and the network, so the apply can do without it.
        let output = timeout(HEALTH_CHECK_TIMEOUT, host.run_checked(&script)).await.ok()?.ok()?;
        Some((output, clock::system_time()))
    }

    fn collect_health_warnings(
        &self,
        measurement: Option<&(ScriptOutput, SystemTime)>,
        fsyncs: Option<FsyncStats>,
    ) -> Vec<HealthWarning> {
        let clock =
            measurement.and_then(|(output, received)| ClockOffset::from_script_start_and_end_times(output, *received));
        // On a new connection, one lost packet would multiply the mean.
        let round_trips_ms =
            measurement.map(|(output, _)| round_trips::parse_minimum_round_trips_ms(output)).unwrap_or_default();
        let peers = self.topology.servers().keys().filter_map(|peer| {
            let endpoint = self.topology.peer_endpoint_dialed_from(&self.member.server, peer.as_str()).ok()?;
            Some((peer.to_string(), *round_trips_ms.get(&endpoint.to_string())?))
        });
        let election_timeout_ms =
            self.member.cluster.election_timeout.unwrap_or(raft_timing::ETCD_DEFAULT_TIMING.election_timeout_ms);
        health_warnings(
            fsyncs,
            clock.map(|clock| (clock.server_minus_local_ms, clock.uncertainty_ms)),
            &peers.collect(),
            election_timeout_ms,
        )
    }

    fn was_server_recently_unreachable(&self, name: &str) -> bool {
        let server = self.member.cluster.servers.get(name);
        server.is_some_and(|server| self.connections.was_recently_unreachable(server))
    }

    fn describe_disconnected_pair(&self, from: &str, to: &str, source_responds: bool) -> String {
        if !source_responds {
            return format!("  {from} does not respond, so it is not known which members it reaches");
        }
        match self.topology.peer_endpoint_dialed_from(from, to) {
            Ok(to_address) => format!(
                "  {from} does not reach {to}, which it dials at {} port {}: allow TCP from {from} to that address and port",
                to_address.address, to_address.port
            ),
            Err(error) => format!("  {from} does not reach {to}: {error}"),
        }
    }
}
