//! Computes the attributes of `etcd_cluster_status` from the observations of its servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::schema::{MEMBER_STATUS, PAIR_STATUS, REJECTED, STATUS};
use super::{rounding, snapshots};
use crate::ambient::clock;
use crate::backend::etcd::status::{
    MemberStatusObservation, RejectedPeerConnections, observation_most_voters_agree_with,
};
use crate::config::declare::object;
use crate::config::distribution_wording::Distribution;
use crate::config::field::Field;
use crate::config::schema::member::CERTIFICATES;
use crate::core::membership::data_damage::detect_copied_data;
use crate::core::membership::health::{
    self, MemberRole, MembersOutsideConfiguration, ObservedPeerConnection, evaluate_health,
};
use crate::core::membership::maintenance::CORRUPT_ALARM_UNKNOWN_MEMBER_ID;
use crate::core::membership::peer_source_address;
use crate::core::topology::diagram::{Diagram, NodeHealth, ObservedConnection};
use crate::core::topology::{DialResult, Server, ServerName, Topology, peer_address_dialed_by};
use crate::etcd::api::{Alarm, Member, Status};
use crate::etcd::certificates::parse;
use crate::etcd::layout::unit_name;
use crate::fleet::members::etcd_client::servers_by_member_id;
use crate::fleet::ssh_links;
use crate::host::manual_commands;
use crate::plugin::value::Value;

/// For each certificate of a member: its file name, its attribute in `certificate_expiry`, and its purpose as messages
/// name it.
const CERTIFICATE_FILE_ATTRIBUTE_PURPOSE: [(&str, Field<String>, &str); 3] = [
    ("peer", CERTIFICATES.peer(), "incoming peer connections"),
    ("peer-client", CERTIFICATES.peer_client(), "outgoing peer connections"),
    ("server", CERTIFICATES.client(), "clients"),
];

/// The observations of all servers, with the topology and the other data that are needed to interpret them.
struct ObservedCluster<'a> {
    topology: &'a Topology,
    /// The round trips that the preflight checks measured, in ms, by the names of the dialing and the dialed server.
    preflight_round_trips_ms: &'a BTreeMap<(String, String), f64>,
    /// Whether to show values that change as the cluster is used, such as raft indexes and database sizes.
    shows_changing_counters: bool,
    observations: &'a BTreeMap<ServerName, MemberStatusObservation>,
    /// The names of the servers by the IDs of their members.
    server_names_by_member_id: BTreeMap<u64, String>,
    /// The member list that most voters report. If they report none, a list that a quorum confirms, or else that of any
    /// member.
    member_list: Option<&'a [Member]>,
    /// The status of one voter that follows the same leader as most voters do.
    status_of_voter_in_majority: Option<&'a Status>,
    now: OffsetDateTime,
}

/// Returns the data source's state: its configuration with all computed attributes set from the observations.
/// `measured` has the round trips of the preflight checks in ms, by dialing and dialed server.
pub(super) fn build_state(
    mut state: Value,
    topology: &Topology,
    probes: &BTreeMap<ServerName, MemberStatusObservation>,
    measured: &BTreeMap<(String, String), f64>,
) -> Value {
    let mut observed = ObservedCluster::new(topology, probes, measured, clock::now());
    observed.shows_changing_counters = state.known(STATUS.counters()) == Some(true);
    let pairs = observed.observed_peer_pairs();
    let member_health: BTreeMap<String, health::ObservedMemberHealth> = probes
        .iter()
        .map(|(name, probe)| (name.to_string(), observed.member_health(name, probe)))
        .collect();
    let mut health = evaluate_health(&member_health, &pairs, &observed.members_without_server());
    let stranded = health::stranded_problem(topology.cluster_name().as_str(), &member_health, &pairs);
    health.problems.splice(..0, stranded);
    let differs = probes.values().find_map(|probe| probe.data_divergence_message.clone());
    health
        .problems
        .extend(differs.map(health::HealthProblem::MemberDataDiffers));
    let followed = probes
        .values()
        .filter_map(|probe| Some(probe.etcd_status.as_ref()?.leader_id));
    let leader = observed
        .status_of_voter_in_majority
        .map(|status| status.leader_id)
        .into_iter()
        .chain(followed)
        .find_map(|id| observed.server_names_by_member_id.get(&id));
    let leader = leader.filter(|_| health.has_quorum() == Some(true));
    let statuses = probes.values().filter_map(|probe| probe.etcd_status.as_ref());
    let cluster_id = observed
        .status_of_voter_in_majority
        .into_iter()
        .chain(statuses)
        .next()
        .map(|status| status.cluster_id);
    let problems: Vec<Value> = health.problems.iter().map(|one| one.to_string().into()).collect();
    state.set(STATUS.id(), topology.cluster_name().as_str());
    // If no server was reached, nothing is known.
    let asked = probes.values().any(|probe| probe.ssh_or_script_error.is_none());
    let known = |value: Value| if asked { value } else { Value::Null };
    let healthy = health.has_quorum().map(|has_quorum| has_quorum && problems.is_empty());
    state.set(STATUS.healthy(), known(healthy.into()));
    state.set(STATUS.has_quorum(), health.has_quorum());
    state.set(STATUS.problems(), problems);
    let codes: BTreeSet<&'static str> = health.problems.iter().map(Into::into).collect();
    let codes: Vec<Value> = codes.into_iter().map(Value::from).collect();
    state.set(STATUS.problem_codes(), codes);
    state.set(STATUS.leader(), leader.cloned());
    state.set(STATUS.cluster_id(), cluster_id.map(|id| format!("{id:x}")));
    state.set(STATUS.voters(), saturating_i64(health.voters));
    state.set(STATUS.quorum(), saturating_i64(health.quorum_size));
    state.set(
        STATUS.healthy_voters(),
        known(saturating_i64(health.healthy_voters).into()),
    );
    state.set(
        STATUS.failures_tolerated(),
        known(saturating_i64(health.failures_tolerated).into()),
    );
    let networks = health
        .networks_whose_loss_keeps_quorum
        .iter()
        .map(|network| network.as_str().into());
    state.set(STATUS.expendable_networks(), known(Value::List(networks.collect())));
    state.set(
        STATUS.clock_difference_ms(),
        known(rounding::round_clock_offset(health.max_clock_skew_ms).into()),
    );
    let members = probes.iter().map(|(name, probe)| {
        // Scanners connect to every port. Rejected connections matter only if one may come from a peer.
        let has_disconnected_peer = pairs
            .iter()
            .any(|pair| pair.to == name.as_str() && pair.is_connected != Some(true));
        let member = observed.member_status_value(probe, &member_health[name.as_str()], has_disconnected_peer);
        (name.to_string(), member)
    });
    state.set(STATUS.members(), Value::Map(members.collect()));
    let each: Vec<Value> = pairs.iter().map(|pair| observed.pair_status_value(pair)).collect();
    state.set(STATUS.links(), each);
    state.set(STATUS.relays(), ssh_links::links_attribute_value(topology));
    let diagram = observed.diagram(&member_health, &pairs);
    state.set(STATUS.diagram_mermaid(), diagram.to_mermaid());
    state.set(STATUS.diagram_svg(), diagram.to_svg());
    state
}

impl<'a> ObservedCluster<'a> {
    fn new(
        topology: &'a Topology,
        observations: &'a BTreeMap<ServerName, MemberStatusObservation>,
        preflight_round_trips_ms: &'a BTreeMap<(String, String), f64>,
        now: OffsetDateTime,
    ) -> Self {
        let confirmed = observations.values().filter(|probe| probe.quorum_confirmed_read);
        let agreed = observation_most_voters_agree_with(topology, observations);
        let member_list = agreed
            .into_iter()
            .chain(confirmed)
            .chain(observations.values())
            .find_map(|probe| probe.member_list.as_deref());
        Self {
            topology,
            preflight_round_trips_ms,
            shows_changing_counters: false,
            observations,
            server_names_by_member_id: servers_by_member_id(topology, member_list.unwrap_or_default()),
            member_list,
            status_of_voter_in_majority: agreed.and_then(|probe| probe.etcd_status.as_ref()),
            now,
        }
    }

    fn member_id(&self, name: &ServerName) -> Option<u64> {
        self.server_names_by_member_id
            .iter()
            .find(|(_, known)| *known == name.as_str())
            .map(|(id, _)| *id)
    }

    /// The listed members that run on none of the cluster's servers, and the alarms that belong to no server's member.
    fn members_without_server(&self) -> MembersOutsideConfiguration {
        let listed: BTreeMap<u64, String> = self
            .member_list
            .into_iter()
            .flatten()
            .filter(|member| !self.server_names_by_member_id.contains_key(&member.id))
            .map(|member| {
                let member_of_no_server =
                    format!("{} ({}, ID {:x})", member.name, member.peer_urls.join(", "), member.id);
                (member.id, member_of_no_server)
            })
            .collect();
        let alarms: BTreeSet<&(u64, Alarm)> = self
            .observations
            .values()
            .flat_map(|probe| &probe.alarms_with_member_ids)
            .filter(|(id, _)| !self.server_names_by_member_id.contains_key(id))
            .collect();
        let whose = |id: &u64| match listed.get(id) {
            Some(member) => member.clone(),
            None if *id == CORRUPT_ALARM_UNKNOWN_MEMBER_ID => "no member in particular".to_owned(),
            None => format!("a member that has left (ID {id:x})"),
        };
        MembersOutsideConfiguration {
            alarms: alarms
                .into_iter()
                .map(|(id, alarm)| (whose(id), alarm.to_string()))
                .collect(),
            members: listed.into_values().collect(),
        }
    }

    fn member_health(&self, name: &ServerName, probe: &MemberStatusObservation) -> health::ObservedMemberHealth {
        let server = self.topology.servers().get(name);
        let member_id = self.member_id(name);
        let listed = |members: &[Member]| match members.iter().find(|member| Some(member.id) == member_id) {
            Some(member) if member.is_learner => MemberRole::Learner,
            Some(_) => MemberRole::Voter,
            None => MemberRole::NotInMemberList,
        };
        let active = probe.server_status.service_is_active();
        let no_leader = probe.etcd_status.as_ref().filter(|status| !status.has_leader());
        let no_quorum = || {
            probe
                .quorum_read_error
                .as_ref()
                .map(|why| format!("a linearizable read through it failed: {why}"))
        };
        let status = probe.etcd_status.as_ref();
        // A member with copied data takes part under another member's ID, so it does not count as this server's member.
        let copied = status
            .and_then(|status| detect_copied_data(name.as_str(), status.member_id, &self.server_names_by_member_id));
        let unhealthy = copied.map(|damage| damage.to_string());
        let unhealthy = unhealthy.or_else(|| probe.etcd_status_error.clone()).or_else(no_quorum);
        let unhealthy = unhealthy.or_else(|| no_leader.map(|_| "it has no leader".to_owned()));
        let apart = member_id.is_some()
            && self
                .status_of_voter_in_majority
                .is_some_and(|agreed| probe.has_separate_quorum_from(agreed.leader_id));
        let unhealthy = unhealthy.or_else(|| apart.then(|| "it has a separate quorum (split brain)".to_owned()));
        let certificates = CERTIFICATE_FILE_ATTRIBUTE_PURPOSE
            .iter()
            .filter_map(|(file, _, purpose)| {
                let end = parse(probe.server_status.certificate_pems_by_name.get(*file)?)
                    .ok()?
                    .not_after;
                Some((
                    (*purpose).to_owned(),
                    (end - self.now).whole_days() - i64::from(end < self.now),
                ))
            });
        health::ObservedMemberHealth {
            network: server.map(|server| server.network.to_string()).unwrap_or_default(),
            outbound_only: server.is_some_and(|server| server.outbound_only),
            unreachable_reason: probe.ssh_or_script_error.clone(),
            service_state_if_not_running: Some(probe.server_status.service_state.clone())
                .filter(|_| probe.ssh_or_script_error.is_none() && !active),
            log_command: manual_commands::show_log(&unit_name(self.topology.cluster_name())),
            stop_service_command: Distribution::Etcd.stop_member_command(self.topology.cluster_name().as_str()),
            unhealthy_reason: unhealthy,
            writes_are_stalled: probe.writes_hang_while_reads_work,
            member_id,
            role: self.member_list.map(listed),
            leader_id: probe.etcd_status.as_ref().map(|status| status.leader_id),
            ports_in_use: probe.server_status.conflicting_ports_and_processes.clone(),
            election_timeout_ms: probe.server_status.election_timeout_ms,
            fsyncs: probe.fsync_stats,
            alarms: self.member_alarms(member_id),
            db_size_and_quota: probe
                .metrics
                .as_ref()
                .and_then(|metrics| metrics.db_size.zip(metrics.quota_bytes)),
            clock_offset_and_uncertainty_ms: probe
                .server_status
                .clock_offset
                .map(|clock| (clock.server_minus_local_ms, clock.uncertainty_ms)),
            days_to_certificate_expiry: certificates.collect(),
            scheduled_snapshot_error: probe
                .server_status
                .scheduled_snapshots
                .as_ref()
                .and_then(|probe| probe.error.clone()),
        }
    }

    /// The names of the alarms that are raised for the member `id`, as any member reports them.
    fn member_alarms(&self, id: Option<u64>) -> BTreeSet<String> {
        let all = self
            .observations
            .values()
            .flat_map(|probe| &probe.alarms_with_member_ids);
        all.filter(|(member, _)| Some(*member) == id)
            .map(|(_, alarm)| alarm.to_string())
            .collect()
    }

    fn observed_peer_pairs(&self) -> Vec<ObservedPeerConnection> {
        let servers = self.topology.servers();
        let pairs = servers.iter().flat_map(|from| servers.iter().map(move |to| (from, to)));
        pairs
            .filter(|(from, to)| from.0 != to.0)
            .map(|(from, to)| self.observed_peer_pair(from, to))
            .collect()
    }

    fn observed_peer_pair(
        &self,
        (from, viewer): (&ServerName, &Server),
        (to, peer): (&ServerName, &Server),
    ) -> ObservedPeerConnection {
        let here = self.observations.get(from);
        let expected = peer_address_dialed_by(viewer, peer).ok();
        // etcd may count a peer as lost that it hears all the time (see `crate::fleet::members::stale_connections`).
        let heard = || {
            let place = self.dialed_address(from, to, peer.peer_port)?;
            Some(here?.server_status.peer_endpoints_with_recent_data.contains(&place))
        };
        let is_connected = here.and_then(|probe| probe.metrics.as_ref()).map(|metrics| {
            let id = self.member_id(to);
            let active = metrics.active_peer_ids().into_iter().any(|active| Some(active) == id);
            active || heard() == Some(true)
        });
        let configured = peer_address_dialed_by(peer, viewer)
            .ok()
            .and_then(|address| address.ip());
        let known: BTreeSet<String> = [configured, self.source_address_at_receiver(from, to)]
            .into_iter()
            .flatten()
            .map(|address| address.to_string())
            .collect();
        let there = self.observations.get(to);
        let rejected = there
            .into_iter()
            .flat_map(|probe| &probe.server_status.rejected_peer_connections)
            .find(|rejected| known.contains(&rejected.source_address));
        ObservedPeerConnection {
            from: from.to_string(),
            to: to.to_string(),
            hosts_file_address: here.and_then(|probe| {
                let server = &probe.server_status;
                let to = to.as_str();
                server
                    .peer_dns_names
                    .get(to)
                    .or_else(|| server.peer_addresses_in_hosts_file.get(to))
                    .cloned()
            }),
            expected_address: expected.map(|address| address.to_string()),
            port: peer.peer_port,
            is_connected,
            is_heard: heard() == Some(true),
            dial_error: here
                .and_then(|probe| probe.peer_dial_results.get(to.as_str()))
                .filter(|dialed| !matches!(dialed, DialResult::Open(_)))
                .map(ToString::to_string),
            rejections_with_source_and_reason: rejected.map(
                |RejectedPeerConnections {
                     count,
                     source_address,
                     error,
                 }| (*count, source_address.clone(), error.clone()),
            ),
            round_trip_ms: self.round_trip_ms(from, to, peer.peer_port),
            packets_sent_and_lost: self
                .source_address_at_receiver(to, from)
                .and_then(|source| here?.server_status.packets_sent_and_lost.get(&source).copied()),
        }
    }

    /// The address and port at which the server `from` dials the server `to`, formatted as in the kernel's socket list.
    fn dialed_address(&self, from: &ServerName, to: &ServerName, port: u16) -> Option<String> {
        let address: IpAddr = self
            .observations
            .get(from)?
            .server_status
            .peer_addresses_in_hosts_file
            .get(to.as_str())?
            .parse()
            .ok()?;
        Some(SocketAddr::new(address, port).to_string())
    }

    /// The source address of the connections from the server `from`, as the server `to` sees it. `None` if it can't be
    /// determined.
    fn source_address_at_receiver(&self, from: &ServerName, to: &ServerName) -> Option<IpAddr> {
        let servers = self.topology.servers();
        let viewer = servers.get(from)?;
        let peer = servers.get(to)?;
        let here = &self.observations.get(from)?.server_status;
        let there = &self.observations.get(to)?.server_status;
        let dialed: IpAddr = here.peer_addresses_in_hosts_file.get(to.as_str())?.parse().ok()?;
        let dialed = SocketAddr::new(dialed.to_canonical(), peer.peer_port);
        let outgoing: Vec<_> = here
            .outgoing_peer_connections
            .iter()
            .copied()
            .filter(|one| one.remote == dialed)
            .collect();
        let others = servers.iter().filter(|(name, _)| *name != from && *name != to);
        let others: BTreeSet<IpAddr> = others
            .filter_map(|(_, other)| peer_address_dialed_by(peer, other).ok()?.ip())
            .collect();
        let configured = peer_address_dialed_by(peer, viewer)
            .ok()
            .and_then(|address| address.ip());
        peer_source_address::observed_source_address(&outgoing, &there.incoming_peer_connections, configured, &others)
    }

    /// One element of the attribute `members`. Rejected connections are shown only with `counters`, or if a peer is not
    /// connected to this member.
    fn member_status_value(
        &self,
        probe: &MemberStatusObservation,
        member_health: &health::ObservedMemberHealth,
        has_disconnected_peer: bool,
    ) -> Value {
        let status = probe.etcd_status.as_ref();
        let metrics = probe.metrics.as_ref();
        let number = |of: &dyn Fn(&Status) -> Option<u64>| Value::from(status.and_then(of).map(i64_or_null));
        let counter = |of: &dyn Fn(&Status) -> Option<u64>| {
            if self.shows_changing_counters {
                number(of)
            } else {
                Value::Null
            }
        };
        let problem = member_health.unreachable_reason.clone().or_else(|| {
            let stopped = member_health
                .service_state_if_not_running
                .as_ref()
                .map(|state| format!("its service is {state}"));
            stopped.or_else(|| member_health.unhealthy_reason.clone())
        });
        // A member that could not be queried may be healthy.
        let healthy = probe
            .ssh_or_script_error
            .is_none()
            .then_some(problem.is_none() && status.is_some());
        let alarms: Vec<Value> = member_health.alarms.iter().map(|alarm| alarm.as_str().into()).collect();
        let clock = probe.server_status.clock_offset;
        let rejected = probe
            .server_status
            .rejected_peer_connections
            .iter()
            .filter(|_| self.shows_changing_counters || has_disconnected_peer);
        let rejected = rejected.map(|rejected| {
            object!(REJECTED {
                address: rejected.source_address.as_str(),
                count: i64_or_null(rejected.count),
                error: rejected.error.as_str()
            })
        });
        object!(MEMBER_STATUS {
            reachable: probe.ssh_or_script_error.is_none(),
            service: Some(probe.server_status.service_state.as_str()).filter(|_| probe.ssh_or_script_error.is_none()),
            healthy,
            error: problem,
            member_id: status.map(|status| format!("{:x}", status.member_id)),
            version: status.map(|status| status.version.as_str()),
            is_leader: status.map(Status::is_leader),
            is_learner: status.map(|status| status.is_learner),
            raft_term: number(&|status| Some(status.raft_term)),
            raft_index: counter(&|status| Some(status.raft_index)),
            raft_applied_index: counter(&|status| Some(status.raft_applied_index)),
            leader_changes: metrics.and_then(|metrics| metrics.leader_changes).map(i64_or_null),
            db_size: counter(&|status| status.db_size),
            db_size_in_use: counter(&|status| status.db_size_in_use),
            quota: metrics.and_then(|metrics| metrics.quota_bytes).map(i64_or_null),
            wal_fsync_ms: rounding::rounded_fsync_ms(
                member_health.fsyncs,
                metrics.and_then(|metrics| metrics.fsync_count_mean_and_slow_count(None))
            ),
            alarms,
            certificate_expiry: certificate_expiry_value(probe),
            clock_offset_ms: clock.map(|clock| rounding::round_clock_offset(clock.server_minus_local_ms)),
            clock_uncertainty_ms: clock.map(|clock| rounding::round_up_clock_uncertainty(clock.uncertainty_ms)),
            rejected: rejected.collect::<Vec<_>>(),
            snapshots: probe
                .server_status
                .scheduled_snapshots
                .as_ref()
                .map_or(Value::Null, snapshots::status_value)
        })
    }

    fn pair_status_value(&self, pair: &ObservedPeerConnection) -> Value {
        let find = |name: &str| self.observations.keys().find(|known| known.as_str() == name);
        let (from, to) = (find(&pair.from), find(&pair.to));
        let source = from
            .zip(to)
            .and_then(|(from, to)| self.source_address_at_receiver(from, to));
        let metrics = from.and_then(|from| self.observations.get(from)?.metrics.as_ref());
        let id = to.and_then(|to| self.member_id(to)).map(|id| format!("{id:x}"));
        let lost = metrics.map(|metrics| {
            let lost = metrics.disconnects_by_peer.iter();
            lost.filter(|((_, remote), _)| Some(remote) == id.as_ref())
                .fold(0, |all: u64, (_, count)| all.saturating_add(*count))
        });
        let dialed = from.and_then(|from| self.observations.get(from)?.peer_dial_results.get(&pair.to));
        let rejected = pair
            .rejections_with_source_and_reason
            .as_ref()
            .map_or(0, |(count, ..)| *count);
        let reached = to
            .and_then(|to| self.observations.get(to))
            .is_some_and(|probe| probe.ssh_or_script_error.is_none());
        object!(PAIR_STATUS {
            from: pair.from.as_str(),
            to: pair.to.as_str(),
            connected: pair.is_connected,
            reachable: dialed.map(|dialed| matches!(dialed, DialResult::Open(_))),
            error: pair.dial_error.as_deref(),
            address: pair.hosts_file_address.as_deref(),
            port: i64::from(pair.port),
            source_address: source.map(|address| address.to_string()),
            rtt_ms: self.rounded_round_trip_ms(pair),
            loss_percent: pair
                .packets_sent_and_lost
                .map(|_| pair.loss_percent().unwrap_or(0.0).floor()),
            lost_streams: lost.map(i64_or_null),
            rejected: Some(i64_or_null(rejected)).filter(|_| reached)
        })
    }

    fn rounded_round_trip_ms(&self, pair: &ObservedPeerConnection) -> Option<f64> {
        let measured = self.preflight_round_trips_ms.get(&(pair.from.clone(), pair.to.clone()));
        Some(rounding::round_trip_ms_without_jitter(
            pair.round_trip_ms?,
            self.min_round_trip_ms(pair),
            measured.copied(),
        ))
    }

    fn min_round_trip_ms(&self, pair: &ObservedPeerConnection) -> Option<f64> {
        let (_, from) = self.observations.iter().find(|(name, _)| name.as_str() == pair.from)?;
        let address = from
            .server_status
            .peer_addresses_in_hosts_file
            .get(&pair.to)?
            .parse()
            .ok()?;
        let dialed = SocketAddr::new(address, pair.port);
        from.server_status
            .min_round_trip_ms_by_peer_endpoint
            .get(&dialed.to_string())
            .copied()
    }

    fn diagram(
        &self,
        member_health: &BTreeMap<String, health::ObservedMemberHealth>,
        pairs: &[ObservedPeerConnection],
    ) -> Diagram {
        let condition = |(name, probe): (&ServerName, &MemberStatusObservation)| {
            let member_health = member_health.get(name.as_str())?;
            let status = probe.etcd_status.as_ref();
            let condition = if member_health.unreachable_reason.is_some()
                || member_health.service_state_if_not_running.is_some()
                || member_health.unhealthy_reason.is_some()
            {
                NodeHealth::Down
            } else if status.is_some_and(Status::is_leader) {
                NodeHealth::Leader
            } else if member_health.role == Some(MemberRole::Learner) {
                NodeHealth::Learner
            } else {
                NodeHealth::Healthy
            };
            Some((name.to_string(), condition))
        };
        let conditions = self.observations.iter().filter_map(condition).collect();
        let pairs = pairs.iter().map(|pair| ObservedConnection {
            from: pair.from.clone(),
            to: pair.to.clone(),
            rtt_ms: self.rounded_round_trip_ms(pair),
            is_failing: pair.is_connected == Some(false) || pair.dial_error.is_some(),
        });
        let title = format!("etcd cluster {}", self.topology.cluster_name());
        Diagram::from_topology(self.topology, &title).with_observations(&conditions, &pairs.collect::<Vec<_>>())
    }

    /// The round trip from the server `from` to the server `to` in ms, as the kernel measures it on the connections.
    /// etcd's probes are the fallback. Their average begins at 0, so it is too low in a member's first minutes
    /// (`probing/status.go`).
    fn round_trip_ms(&self, from: &ServerName, to: &ServerName, port: u16) -> Option<f64> {
        let probe = self.observations.get(from)?;
        let id = self.member_id(to).map(|id| format!("{id:x}"));
        // Over a link, the kernel measures only the round trip to the link's local end.
        let servers = self.topology.servers();
        let linked = servers
            .get(to)?
            .is_reached_by_ssh_link_from(&servers.get(from)?.network);
        let kernel = probe
            .server_status
            .round_trip_ms_by_peer_endpoint
            .get(&self.dialed_address(from, to, port)?);
        let kernel = kernel.filter(|_| !linked);
        let probed = || probe.metrics.as_ref()?.round_trips_by_peer.get(&id?)?.mean_seconds();
        let probed = || {
            probed()
                .filter(|seconds| *seconds > 0.0)
                .map(|seconds| seconds * 1000.0)
        };
        kernel.copied().or_else(probed)
    }
}

fn certificate_expiry_value(probe: &MemberStatusObservation) -> Value {
    if probe.server_status.certificate_pems_by_name.is_empty() {
        return Value::Null;
    }
    let ends = CERTIFICATE_FILE_ATTRIBUTE_PURPOSE.map(|(file, attribute, _)| {
        let certificate = probe
            .server_status
            .certificate_pems_by_name
            .get(file)
            .and_then(|pem| parse(pem).ok());
        let end = certificate.and_then(|certificate| certificate.not_after.format(&Rfc3339).ok());
        (attribute, end.into())
    });
    Value::from_fields(ends)
}

fn saturating_i64(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// `number` as a Terraform value. Null if it exceeds `i64`, which no real count or size does.
fn i64_or_null(number: u64) -> Value {
    i64::try_from(number).ok().into()
}
