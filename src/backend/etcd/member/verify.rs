//! Verifies a started member: how many initial members run, whether it responds, and whether every member is connected
//! to every other one.

use crate::fleet::servers::connections::ConnectMode;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use tokio::time::timeout;

use super::apply_context::MemberApplyContext;
use super::errors::MemberApplyError;
use super::observe::{self, ObserveOptions};
use crate::ambient::clock;
use crate::config::distribution_wording::Distribution;
use crate::core::membership::data_damage::DataDamage;
use crate::core::membership::health::{FsyncStats, HealthWarning, health_warnings};
use crate::core::membership::member::MemberServiceState;
use crate::core::membership::peer_connectivity;
use crate::core::membership::remedy::Remedy;
use crate::core::reconcile::member::PeerConnectivity;
use crate::core::topology::{DialResult, raft_timing};
use crate::etcd::api::{ApiError, Member, Status};
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::metrics::active_peers_by_member;
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::fleet::members::closed_peer_ports;
use crate::fleet::members::etcd_client::{EtcdClient, EtcdClientError};
use crate::fleet::members::member_states::unhealthy_members_paragraph;
use crate::fleet::members::observe_service;
use crate::fleet::servers::parallel::{root_only_one_line_file, run_on_each_server};
use crate::fleet::servers::round_trips;
use crate::fleet::shell_fragments::AWAIT_FIRST_START_FUNCTIONS;
use crate::host::{ClockOffset, Host, PRIVILEGE_FUNCTIONS, Script, ScriptOutput, ShellFragment};

/// The timeout for one check of the member's health. The member does not respond before it has a quorum.
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server may take to report whether its initial member has started, including ten seconds of waiting for
/// that start. A server whose connection is lost never reports.
const MEMBER_STARTED_CHECK_TIMEOUT: Duration = Duration::from_secs(15);
const CHECK_MEMBER_STARTED_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("started.sh"),
    &[READ_CONFIG_FUNCTIONS, HAS_WAL_FUNCTION, AWAIT_FIRST_START_FUNCTIONS],
);

#[derive(Default)]
pub(crate) struct PeerVerificationReport {
    /// The listed members whose connections were not verified, since they did not respond before the change either.
    pub unverified_members: Vec<String>,
    /// Warnings about the health of the member, although it runs and is connected.
    pub health_warnings: Vec<HealthWarning>,
}

/// The result of a check that could not confirm all connections between the members.
pub(super) struct UnconfirmedPeerConnections {
    /// The servers whose members the next check queries.
    servers_to_query_again: Vec<String>,
    pub(super) cause: UnconfirmedConnectionsCause,
}

/// Why a check of the connections between the members has to be repeated.
pub(crate) enum UnconfirmedConnectionsCause {
    /// Descriptions of the pairs that are not connected.
    DisconnectedPairs(Vec<String>),
    /// This member did not return the member list.
    NoMemberList(EtcdClientError),
}

impl MemberApplyContext<'_> {
    /// Connects to the initial members during the seconds that they take to start. The verification then waits only for
    /// their responses.
    pub(super) async fn preconnect_to_initial_members(&self) {
        self.bootstrap_start_notifier.notified().await;
        let Ok(etcd_client) = self.etcd_client() else { return };
        let own = etcd_client.connect_as_soon_as_member_listens(&self.member.server, true);
        let initial_members = self.member.remaining_initial_members();
        let all = initial_members
            .iter()
            .map(|name| etcd_client.connect_as_soon_as_member_listens(name, false));
        tokio::join!(own, join_all(all));
    }

    /// Counts the initial members that have started, including this one. Members on unreachable servers are not
    /// counted.
    pub(super) async fn count_started_initial_members(&self) -> usize {
        let initial_members = self.member.remaining_initial_members();
        let mut others = self.member.cluster.servers.clone();
        others.retain(|name, _| initial_members.contains(name) && *name != self.member.server);
        let started = run_on_each_server(
            self.connections,
            &others,
            HEALTH_CHECK_TIMEOUT,
            ConnectMode::FailFast,
            |_, host| async move {
                let script = Script::new("checking whether the initial member has started")
                    .set("cluster", &self.member.cluster.name)
                    .set("unit", self.layout.unit_name())
                    .include(CHECK_MEMBER_STARTED_SCRIPT);
                match timeout(MEMBER_STARTED_CHECK_TIMEOUT, host.run_checked(&script)).await {
                    Ok(output) => Ok(output?.value("started").is_some()),
                    Err(_) => Ok(false),
                }
            },
        )
        .await;
        1 + started.values().flatten().filter(|started| **started).count()
    }

    /// Returns the member's status, or an error unless it responds and knows a leader.
    async fn query_status_requiring_leader(&self, etcd_client: &EtcdClient<'_>) -> Result<Status, EtcdClientError> {
        let api = etcd_client
            .member_api(&self.member.server, HEALTH_CHECK_TIMEOUT)
            .await?;
        match api.status(HEALTH_CHECK_TIMEOUT).await? {
            status if status.has_leader() => Ok(status),
            _ => Err(EtcdClientError::EtcdApiFailed(ApiError::NoLeader {
                member: self.member.server.clone(),
            })),
        }
    }

    /// Returns the member's status, or an error unless it responds and knows a leader. With `caught_up`, a voter must
    /// also have applied all that the cluster has committed.
    pub(super) async fn query_status_requiring_health(
        &self,
        etcd_client: &EtcdClient<'_>,
        caught_up: bool,
    ) -> Result<Status, EtcdClientError> {
        let status = self.query_status_requiring_leader(etcd_client).await?;
        if caught_up && !status.is_learner {
            // A linearizable read waits until the member has applied what the leader has committed.
            let api = etcd_client
                .member_api(&self.member.server, HEALTH_CHECK_TIMEOUT)
                .await?;
            api.confirm_quorum(HEALTH_CHECK_TIMEOUT).await?;
        }
        Ok(status)
    }

    /// Whether the member's process still runs. A lost SSH connection counts as `true`: this changes nothing, so the
    /// next check just connects again.
    pub(super) async fn is_process_presumed_running(&self, host: &Host) -> Result<bool, MemberApplyError> {
        match observe::observe(host, self.member, self.layout, ObserveOptions::default()).await {
            Ok(observed) => Ok(observed.service_state == MemberServiceState::Running),
            Err(error) if error.is_connection_error() => {
                tracing::debug!(%error, "looking again");
                Ok(true)
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn no_response_error(
        &self,
        host: &Host,
        waited: Duration,
        last: EtcdClientError,
    ) -> MemberApplyError {
        if let Some(received_bytes) =
            super::database_transfer::received_database_bytes(host, &self.member.cluster.name).await
        {
            let server = self.member.server.clone();
            return MemberApplyError::DatabaseTransferUnfinished {
                server,
                waited,
                received_bytes,
            };
        }
        let members_down = self.members_blocking_quorum(&BTreeSet::new()).await;
        if !members_down.is_empty() {
            let server = self.member.server.clone();
            return MemberApplyError::QuorumMembersCannotStart { server, members_down };
        }
        let (log_tail, all) = tokio::join!(self.service_log_with_repair_advice(host), self.observe_member_states());
        let advice = match all.has_quorum() {
            Some(false) => {
                let way = all.advice_to_regain_quorum(Distribution::Etcd, &self.member.cluster.name, None);
                format!("The cluster has no quorum.{}\n{way}", unhealthy_members_paragraph(&all.down_members))
            }
            _ => "Usually a peer port is blocked. Check that the servers reach each other on their peer ports, and apply again.".to_owned(),
        };
        MemberApplyError::HealthTimeout {
            advice,
            server: self.member.server.clone(),
            waited,
            last_error: Box::new(last),
            log_tail,
        }
    }

    /// Checks whether each member in `scope`, and this one, is connected to every other. `last` is the result of the
    /// previous attempt.
    pub(super) async fn check_peer_connections(
        &self,
        host: &Host,
        scope: Option<&BTreeSet<String>>,
        last: Option<UnconfirmedPeerConnections>,
    ) -> Result<PeerConnectivity<PeerVerificationReport, UnconfirmedPeerConnections>, MemberApplyError> {
        let etcd_client = self.etcd_client()?;
        let in_scope = |name: &String| *name == self.member.server || scope.is_none_or(|scope| scope.contains(name));
        let first = last.is_none();
        let asked = last.map_or_else(
            || {
                let all = self.topology.servers().keys().map(ToString::to_string);
                all.filter(in_scope).collect()
            },
            |last| last.servers_to_query_again,
        );
        let missing = |asked, cause| {
            Ok(PeerConnectivity::ConnectionsMissing(UnconfirmedPeerConnections {
                servers_to_query_again: asked,
                cause,
            }))
        };
        let api = match etcd_client.member_api(&self.member.server, HEALTH_CHECK_TIMEOUT).await {
            Ok(api) => api,
            Err(last) if first => return Err(self.no_response_error(host, Duration::ZERO, last).await),
            Err(last) => return missing(asked, UnconfirmedConnectionsCause::NoMemberList(last)),
        };
        let mark = async {
            if first && !self.exists_in_terraform_state {
                self.write_bootstrapped_markers(&asked).await;
            }
        };
        let (listed, metrics, looked, ()) = tokio::join!(
            api.members(HEALTH_CHECK_TIMEOUT),
            etcd_client.metrics_by_server(&asked, HEALTH_CHECK_TIMEOUT),
            self.measure_clock_and_round_trips(host),
            mark
        );
        let members = match listed {
            Ok(members) => members,
            // The member has responded before, so its machine is probably only busy.
            Err(last) => return missing(asked, UnconfirmedConnectionsCause::NoMemberList(last.into())),
        };
        let names = etcd_client.servers_by_member_id(&members);
        let (asked, unverified_members): (Vec<String>, Vec<String>) = names
            .values()
            .cloned()
            .partition(|name| in_scope(name) && !self.was_server_recently_unreachable(name));
        let reached = peer_connectivity::connected_peers_by_name(&active_peers_by_member(&metrics), &names);
        let mut lacking = peer_connectivity::disconnected_pairs(&asked, &reached);
        let moving = self.servers_listed_at_old_port(&members, &names);
        lacking.retain(|(from, to)| !moving.contains(to) || !reached.contains_key(from));
        if lacking.is_empty() && self.exists_in_terraform_state {
            let own = &self.member.server;
            let others = &asked.iter().cloned().collect::<BTreeSet<_>>() - &moving;
            let closed = closed_peer_ports::find_closed_ports_of_member(etcd_client, own, &others)
                .await
                .into_iter();
            // Another member may listen at its new address only after its own restart, which checks that.
            let closed = closed.filter(|one| one.target.server_name == *own || one.dial_result != DialResult::Refused);
            lacking.extend(closed.map(|one| (one.source_server, one.target.server_name)));
        }
        if lacking.is_empty() {
            let own = metrics.get(&self.member.server);
            let fsyncs = own
                .and_then(|own| own.fsync_count_mean_and_slow_count(None))
                .map(FsyncStats::from);
            return Ok(PeerConnectivity::Connected(PeerVerificationReport {
                unverified_members,
                health_warnings: self.collect_health_warnings(looked.as_ref(), fsyncs),
            }));
        }
        let mut lines: Vec<String> = lacking
            .iter()
            .map(|(from, to)| self.describe_disconnected_pair(from, to, reached.contains_key(from)))
            .collect();
        // A server that did not respond is named once, and not for each of the others.
        lines.dedup();
        missing(asked, UnconfirmedConnectionsCause::DisconnectedPairs(lines))
    }

    /// The other servers whose members are still listed at their previous ports.
    fn servers_listed_at_old_port(&self, members: &[Member], names: &BTreeMap<u64, String>) -> BTreeSet<String> {
        let moving = members.iter().filter_map(|one| {
            let name = names.get(&one.id).filter(|name| **name != self.member.server)?;
            let desired = self
                .topology
                .stable_peer_url(self.topology.find_server(name).ok()?.0)
                .ok()?;
            peer_connectivity::is_listed_at_old_peer_port(&one.peer_urls, &desired).then(|| name.clone())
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
            .write_file(&root_only_one_line_file(
                self.layout.had_quorum_marker_file().to_string(),
                token,
            ))
            .line("tell marked yes");
        let mut asked = self.member.cluster.servers.clone();
        let session = self.connections.cluster_session(token);
        asked
            .retain(|name, _| servers.contains(name) && session.once_per_run.reserve_writing_bootstrapped_marker(name));
        let marked = run_on_each_server(
            self.connections,
            &asked,
            HEALTH_CHECK_TIMEOUT,
            ConnectMode::FailFast,
            |_, host| {
                let script = &script;
                async move { host.run_checked(script).await }
            },
        );
        // A missing marker matters only if few of the initial members are left.
        match timeout(HEALTH_CHECK_TIMEOUT, marked).await {
            Ok(marked) => {
                for (server, marked) in &marked {
                    if let Err(error) = marked {
                        tracing::debug!(server, %error, "the mark was not left");
                    }
                    // A server whose member has yet to join has no token.
                    if !marked.as_ref().is_ok_and(|output| output.value("marked").is_some()) {
                        session.once_per_run.release_bootstrapped_marker_reservation(server);
                    }
                }
            }
            Err(_) => {
                tracing::debug!("some marks were not left");
                asked
                    .keys()
                    .for_each(|server| session.once_per_run.release_bootstrapped_marker_reservation(server));
            }
        }
    }

    /// Reads the server's clock and its round-trip times to the peers, and returns the output with the time of its
    /// arrival. `None` for a new member, whose server the preflight has checked.
    async fn measure_clock_and_round_trips(&self, host: &Host) -> Option<(ScriptOutput, SystemTime)> {
        if !self.exists_in_terraform_state {
            return None;
        }
        let ports: Vec<String> = self.topology.peer_ports().iter().map(u16::to_string).collect();
        let script =
            Script::new("checking the server's clock and connections").line("tell date_first \"$(date +%s.%N)\"");
        let script = round_trips::add_report_round_trips_function(script)
            .set("ports", ports.join(" "))
            .line("report_round_trips \"$ports\"\ntell date_last \"$(date +%s.%N)\"");
        let output = timeout(HEALTH_CHECK_TIMEOUT, host.run_checked(&script))
            .await
            .ok()?
            .ok()?;
        Some((output, clock::system_time()))
    }

    fn collect_health_warnings(
        &self,
        looked: Option<&(ScriptOutput, SystemTime)>,
        fsyncs: Option<FsyncStats>,
    ) -> Vec<HealthWarning> {
        let clock =
            looked.and_then(|(output, received)| ClockOffset::from_script_start_and_end_times(output, *received));
        // On a new connection, one lost packet would multiply the mean.
        let measured = looked
            .map(|(output, _)| round_trips::parse_minimum_round_trips_ms(output))
            .unwrap_or_default();
        let peers = self.topology.servers().keys().filter_map(|peer| {
            let dialed = self
                .topology
                .peer_endpoint_dialed_from(&self.member.server, peer.as_str())
                .ok()?;
            Some((peer.to_string(), *measured.get(&dialed.to_string())?))
        });
        let election = self
            .member
            .cluster
            .election_timeout
            .unwrap_or(raft_timing::ETCD_DEFAULT_TIMING.election_timeout_ms);
        health_warnings(
            fsyncs,
            clock.map(|clock| (clock.server_minus_local_ms, clock.uncertainty_ms)),
            &peers.collect(),
            election,
        )
    }

    fn was_server_recently_unreachable(&self, name: &str) -> bool {
        let server = self.member.cluster.servers.get(name);
        server.is_some_and(|server| self.connections.was_recently_unreachable(server))
    }

    pub(super) fn describe_disconnected_pair(&self, from: &str, to: &str, asked: bool) -> String {
        if !asked {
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

    /// Returns the end of the member's service log, followed by advice on the repair if it shows damaged data.
    pub(crate) async fn service_log_with_repair_advice(&self, host: &Host) -> String {
        let found = observe_service::read_last_start_log(host, &self.layout.unit_name()).await;
        let Some(damage) = found.data_damage else {
            return found.excerpt;
        };
        format!("{}{}", found.excerpt, self.damage_repair_advice(&damage).await)
    }

    /// Returns the advice on how to repair the member's damaged data, and whether that is safe now.
    pub(super) async fn damage_repair_advice(&self, damage: &DataDamage) -> String {
        let server = self.member.server.clone();
        let remedy = match self.exists_in_terraform_state {
            true => Remedy::ReplaceMember {
                resource_type: Distribution::Etcd.member_resource_type(),
                server,
            },
            false => Remedy::MoveDataAsideByHand {
                server,
                service_unit: self.layout.unit_name(),
                data_dir: self.layout.data_dir().to_string(),
            },
        };
        let member_states = self.observe_member_states().await;
        member_states.data_repair_advice(
            (Distribution::Etcd, &self.member.cluster.name),
            (&self.member.server, damage),
            remedy,
        )
    }
}
