//! Computes the attributes of `etcd_cluster_status` from the observations of its servers.

mod peer_pairs;

use std::collections::{BTreeMap, BTreeSet};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::schema::{MEMBER_STATUS, REJECTED, STATUS};
use super::{k3s_problems, rounding, snapshots};
use crate::ambient::clock;
use crate::backend::status::members::Members;
use crate::backend::status::{MemberStatusObservation, observation_most_voters_agree_with};
use crate::config::declare::object;
use crate::config::distribution_wording::Distribution;
use crate::config::field::Field;
use crate::config::schema::member::CERTIFICATES;
use crate::core::membership::data::damage::detect_copied_data;
use crate::core::membership::health::{
    self, MemberRole, MembersOutsideConfiguration, ObservedPeerConnection, evaluate_health,
};
use crate::core::membership::maintenance::CORRUPT_ALARM_UNKNOWN_MEMBER_ID;
use crate::core::topology::diagram::{Diagram, NodeHealth, ObservedConnection};
use crate::core::topology::{ServerName, Topology};
use crate::etcd::api::{Alarm, Member, Status};
use crate::etcd::certificates::parse;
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
    members: Members<'a>,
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
/// `preflight_round_trips_ms` has the round trips of the preflight checks in ms, by dialing and dialed server.
pub(super) fn build_state(
    mut state: Value,
    members: Members<'_>,
    observations: &BTreeMap<ServerName, MemberStatusObservation>,
    preflight_round_trips_ms: &BTreeMap<(String, String), f64>,
) -> Value {
    let topology = members.topology;
    let mut cluster = ObservedCluster::new(members, observations, preflight_round_trips_ms, clock::now());
    cluster.shows_changing_counters = state.known(STATUS.counters()) == Some(true);
    let pairs = cluster.observed_peer_pairs();
    let member_health: BTreeMap<String, health::ObservedMemberHealth> = observations
        .iter()
        .map(|(name, observation)| (name.to_string(), cluster.member_health(name, observation)))
        .collect();
    let mut health = evaluate_health(&member_health, &pairs, &cluster.members_without_server());
    let etcd_cluster = members.translation.is_none().then_some(topology.cluster_name().as_str());
    let stranded_problem = health::stranded_problem(etcd_cluster, &member_health, &pairs);
    health.problems.splice(..0, stranded_problem);
    if let Some(message) = observations.values().find_map(|observation| observation.data_divergence_message.clone()) {
        health.problems.push(health::HealthProblem::MemberDataDiffers(message));
    }

    state.set(STATUS.id(), topology.cluster_name().as_str());
    let cluster_id = cluster.statuses().next().map(|status| status.cluster_id);
    state.set(STATUS.cluster_id(), cluster_id.map(|id| format!("{id:x}")));
    cluster.set_health_attributes(&mut state, &health);

    let members = observations.iter().map(|(name, observation)| {
        // Scanners connect to every port. Rejected connections matter only if one may come from a peer.
        let has_disconnected_peer =
            pairs.iter().any(|pair| pair.to == name.as_str() && pair.is_connected != Some(true));
        let member = cluster.member_status_value(observation, &member_health[name.as_str()], has_disconnected_peer);
        (name.to_string(), member)
    });
    state.set(STATUS.members(), Value::Map(members.collect()));

    let links: Vec<Value> = pairs.iter().map(|pair| cluster.pair_status_value(pair)).collect();
    state.set(STATUS.links(), links);
    state.set(STATUS.relays(), ssh_links::links_attribute_value(topology));
    let diagram = cluster.diagram(&member_health, &pairs);
    state.set(STATUS.diagram_mermaid(), diagram.to_mermaid());
    state.set(STATUS.diagram_svg(), diagram.to_svg());
    state
}

impl<'a> ObservedCluster<'a> {
    fn new(
        members: Members<'a>,
        observations: &'a BTreeMap<ServerName, MemberStatusObservation>,
        preflight_round_trips_ms: &'a BTreeMap<(String, String), f64>,
        now: OffsetDateTime,
    ) -> Self {
        let with_quorum = observations.values().filter(|observation| observation.quorum_confirmed_read);
        let majority = observation_most_voters_agree_with(members, observations);
        let member_list = majority
            .into_iter()
            .chain(with_quorum)
            .chain(observations.values())
            .find_map(|observation| observation.member_list.as_deref());
        Self {
            topology: members.topology,
            members,
            preflight_round_trips_ms,
            shows_changing_counters: false,
            observations,
            server_names_by_member_id: members.servers_by_member_id(member_list.unwrap_or_default()),
            member_list,
            status_of_voter_in_majority: majority.and_then(|observation| observation.etcd_status.as_ref()),
            now,
        }
    }

    fn member_id(&self, name: &ServerName) -> Option<u64> {
        self.server_names_by_member_id.iter().find(|(_, server_name)| *server_name == name.as_str()).map(|(id, _)| *id)
    }

    /// The statuses that the members have reported, beginning with that of a voter in the majority.
    fn statuses(&self) -> impl Iterator<Item = &Status> {
        let statuses = self.observations.values().filter_map(|observation| observation.etcd_status.as_ref());
        self.status_of_voter_in_majority.into_iter().chain(statuses)
    }

    /// Sets the attributes that describe the health of the whole cluster.
    fn set_health_attributes(&self, state: &mut Value, health: &health::ClusterHealth) {
        let problems = health.problems.iter().map(|problem| match self.members.distribution() {
            Distribution::Etcd => problem.to_string().into(),
            Distribution::K3s => k3s_problems::describe(problem).into(),
        });
        state.set(STATUS.problems(), Value::List(problems.collect()));
        let codes: BTreeSet<&'static str> = health.problems.iter().map(Into::into).collect();
        let codes: Vec<Value> = codes.into_iter().map(Value::from).collect();
        state.set(STATUS.problem_codes(), codes);

        let has_quorum = health.has_quorum();
        let leader = self.statuses().find_map(|status| self.server_names_by_member_id.get(&status.leader_id));
        state.set(STATUS.leader(), leader.filter(|_| has_quorum == Some(true)).cloned());
        state.set(STATUS.has_quorum(), has_quorum);
        state.set(STATUS.voters(), saturating_i64(health.voters));
        state.set(STATUS.quorum(), saturating_i64(health.quorum_size));

        // If no server was reached, the other values are not known.
        let any_reached = self.observations.values().any(|observation| observation.ssh_or_script_error.is_none());
        let healthy = has_quorum.map(|has_quorum| has_quorum && health.problems.is_empty());
        state.set(STATUS.healthy(), healthy.filter(|_| any_reached));

        let networks = health.networks_whose_loss_keeps_quorum.iter();
        let networks = Value::List(networks.map(|network| network.as_str().into()).collect());
        state.set(STATUS.expendable_networks(), any_reached.then_some(networks));
        let clock_difference_ms = rounding::round_clock_offset(health.max_clock_skew_ms);
        for (field, number) in [
            (STATUS.healthy_voters(), saturating_i64(health.healthy_voters)),
            (STATUS.failures_tolerated(), saturating_i64(health.failures_tolerated)),
            (STATUS.clock_difference_ms(), clock_difference_ms),
        ] {
            state.set(field, any_reached.then_some(number));
        }
    }

    /// The listed members that run on none of the cluster's servers, and the alarms that belong to no server's member.
    fn members_without_server(&self) -> MembersOutsideConfiguration {
        let labels_by_id: BTreeMap<u64, String> = self
            .member_list
            .into_iter()
            .flatten()
            .filter(|member| !self.server_names_by_member_id.contains_key(&member.id))
            .map(|member| {
                let label = format!("{} ({}, ID {:x})", member.name, member.peer_urls.join(", "), member.id);
                (member.id, label)
            })
            .collect();
        let alarms: BTreeSet<&(u64, Alarm)> = self
            .observations
            .values()
            .flat_map(|observation| &observation.alarms_with_member_ids)
            .filter(|(id, _)| !self.server_names_by_member_id.contains_key(id))
            .collect();
        let member_label = |id: &u64| match labels_by_id.get(id) {
            Some(member) => member.clone(),
            None if *id == CORRUPT_ALARM_UNKNOWN_MEMBER_ID => "no member in particular".to_owned(),
            None if self.server_names_by_member_id.is_empty() => format!("the member with the ID {id:x}"),
            None => format!("a member that has left (ID {id:x})"),
        };
        MembersOutsideConfiguration {
            alarms: alarms.into_iter().map(|(id, alarm)| (member_label(id), alarm.to_string())).collect(),
            members: labels_by_id.into_values().collect(),
        }
    }

    fn member_health(&self, name: &ServerName, observation: &MemberStatusObservation) -> health::ObservedMemberHealth {
        let server = self.topology.servers().get(name);
        let member_id = self.member_id(name);
        let role_in = |members: &[Member]| match members.iter().find(|member| Some(member.id) == member_id) {
            Some(member) if member.is_learner => MemberRole::Learner,
            Some(_) => MemberRole::Voter,
            None => MemberRole::NotInMemberList,
        };
        let is_active = observation.server_status.service_is_active() || observation.etcd_status.is_some();
        let certificates = CERTIFICATE_FILE_ATTRIBUTE_PURPOSE.iter().filter_map(|(file, _, purpose)| {
            let expiry = parse(observation.server_status.certificate_pems_by_name.get(*file)?).ok()?.not_after;
            // Rounded down, so that it is negative as soon as the certificate has expired.
            let days_left = (expiry - self.now).whole_days() - i64::from(expiry < self.now);
            Some(((*purpose).to_owned(), days_left))
        });
        health::ObservedMemberHealth {
            network: server.map(|server| server.network.to_string()).unwrap_or_default(),
            outbound_only: server.is_some_and(|server| server.outbound_only),
            unreachable_reason: observation.ssh_or_script_error.clone(),
            service_state_if_not_running: Some(observation.server_status.service_state.clone())
                .filter(|_| observation.ssh_or_script_error.is_none() && !is_active),
            log_command: manual_commands::show_log(&self.members.unit_name()),
            stop_service_command: self
                .members
                .distribution()
                .stop_member_command(self.topology.cluster_name().as_str()),
            unhealthy_reason: self.unhealthy_reason(name, observation),
            writes_are_stalled: observation.writes_hang_while_reads_work,
            member_id,
            role: self.member_list.map(role_in),
            leader_id: observation.etcd_status.as_ref().map(|status| status.leader_id),
            ports_in_use: observation.server_status.conflicting_ports_and_processes.clone(),
            election_timeout_ms: observation.server_status.election_timeout_ms,
            fsyncs: observation.fsync_stats,
            alarms: self.member_alarms(member_id),
            db_size_and_quota: observation
                .metrics
                .as_ref()
                .and_then(|metrics| metrics.db_size.zip(metrics.quota_bytes)),
            clock_offset_and_uncertainty_ms: observation
                .server_status
                .clock_offset
                .map(|clock| (clock.server_minus_local_ms, clock.uncertainty_ms)),
            days_to_certificate_expiry: certificates.collect(),
            scheduled_snapshot_error: observation
                .server_status
                .scheduled_snapshots
                .as_ref()
                .and_then(|snapshots| snapshots.error.clone().filter(|_| !snapshots.is_default)),
        }
    }

    fn unhealthy_reason(&self, name: &ServerName, observation: &MemberStatusObservation) -> Option<String> {
        let status = observation.etcd_status.as_ref();
        // A member with copied data takes part under another member's ID, so it does not count as this server's member.
        if let Some(status) = status
            && let Some(damage) = detect_copied_data(name.as_str(), status.member_id, &self.server_names_by_member_id)
        {
            return Some(damage.to_string());
        }
        if let Some(error) = &observation.etcd_status_error {
            return Some(error.clone());
        }
        if let Some(error) = &observation.quorum_read_error {
            return Some(format!("a linearizable read through it failed: {error}"));
        }
        if status.is_some_and(|status| !status.has_leader()) {
            return Some("it has no leader".to_owned());
        }
        if self.member_id(name).is_some()
            && let Some(majority) = self.status_of_voter_in_majority
            && observation.has_separate_quorum_from(majority.leader_id)
        {
            return Some("it has a separate quorum (split brain)".to_owned());
        }
        None
    }

    /// The names of the alarms that are raised for the member `id`, as any member reports them.
    fn member_alarms(&self, id: Option<u64>) -> BTreeSet<String> {
        let alarms = self.observations.values().flat_map(|observation| &observation.alarms_with_member_ids);
        alarms.filter(|(member, _)| Some(*member) == id).map(|(_, alarm)| alarm.to_string()).collect()
    }

    /// One element of the attribute `members`. Rejected connections are shown only with `counters`, or if a peer is not
    /// connected to this member.
    fn member_status_value(
        &self,
        observation: &MemberStatusObservation,
        member_health: &health::ObservedMemberHealth,
        has_disconnected_peer: bool,
    ) -> Value {
        let status = observation.etcd_status.as_ref();
        let metrics = observation.metrics.as_ref();
        let counters = status.filter(|_| self.shows_changing_counters);
        let problem = member_health.unreachable_reason.clone().or_else(|| {
            let service_problem =
                member_health.service_state_if_not_running.as_ref().map(|state| format!("its service is {state}"));
            service_problem.or_else(|| member_health.unhealthy_reason.clone())
        });
        // A member that could not be queried may be healthy.
        let healthy = observation.ssh_or_script_error.is_none().then_some(problem.is_none() && status.is_some());
        let alarms: Vec<Value> = member_health.alarms.iter().map(|alarm| alarm.as_str().into()).collect();
        let clock = observation.server_status.clock_offset;
        let rejected = observation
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
            reachable: observation.ssh_or_script_error.is_none(),
            service: Some(observation.server_status.service_state.as_str())
                .filter(|_| observation.ssh_or_script_error.is_none()),
            healthy,
            error: problem,
            member_id: status.map(|status| format!("{:x}", status.member_id)),
            version: status.map(|status| status.version.as_str()),
            is_leader: status.map(Status::is_leader),
            is_learner: status.map(|status| status.is_learner),
            raft_term: status.map(|status| i64_or_null(status.raft_term)),
            raft_index: counters.map(|status| i64_or_null(status.raft_index)),
            raft_applied_index: counters.map(|status| i64_or_null(status.raft_applied_index)),
            leader_changes: metrics.and_then(|metrics| metrics.leader_changes).map(i64_or_null),
            db_size: counters.and_then(|status| status.db_size).map(i64_or_null),
            db_size_in_use: counters.and_then(|status| status.db_size_in_use).map(i64_or_null),
            quota: metrics.and_then(|metrics| metrics.quota_bytes).map(i64_or_null),
            wal_fsync_ms: rounding::rounded_fsync_ms(
                member_health.fsyncs,
                metrics.and_then(|metrics| metrics.fsync_count_mean_and_slow_count(None))
            ),
            alarms,
            certificate_expiry: certificate_expiry_value(observation),
            clock_offset_ms: clock
                .map(|clock| rounding::round_measured_clock_offset(clock.server_minus_local_ms, clock.uncertainty_ms)),
            clock_uncertainty_ms: clock.map(|clock| rounding::round_up_clock_uncertainty(clock.uncertainty_ms)),
            rejected: rejected.collect::<Vec<_>>(),
            snapshots: observation
                .server_status
                .scheduled_snapshots
                .as_ref()
                .map_or(Value::Null, snapshots::status_value)
        })
    }

    fn diagram(
        &self,
        member_health: &BTreeMap<String, health::ObservedMemberHealth>,
        pairs: &[ObservedPeerConnection],
    ) -> Diagram {
        let node_health = |(name, observation): (&ServerName, &MemberStatusObservation)| {
            let member_health = member_health.get(name.as_str())?;
            let status = observation.etcd_status.as_ref();
            let node_health = if member_health.unreachable_reason.is_some()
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
            Some((name.to_string(), node_health))
        };
        let health_by_server = self.observations.iter().filter_map(node_health).collect();
        let pairs = pairs.iter().map(|pair| ObservedConnection {
            from: pair.from.clone(),
            to: pair.to.clone(),
            rtt_ms: self.rounded_round_trip_ms(pair),
            is_failing: pair.is_connected == Some(false) || pair.dial_error.is_some(),
        });
        let title = format!("{} cluster {}", self.members.distribution().binary_name(), self.topology.cluster_name());
        Diagram::from_topology(self.topology, &title).with_observations(&health_by_server, &pairs.collect::<Vec<_>>())
    }
}

fn certificate_expiry_value(observation: &MemberStatusObservation) -> Value {
    if observation.server_status.certificate_pems_by_name.is_empty() {
        return Value::Null;
    }
    let expiries = CERTIFICATE_FILE_ATTRIBUTE_PURPOSE.map(|(file, attribute, _)| {
        let certificate = observation.server_status.certificate_pems_by_name.get(file).and_then(|pem| parse(pem).ok());
        let expiry = certificate.and_then(|certificate| certificate.not_after.format(&Rfc3339).ok());
        (attribute, expiry.into())
    });
    Value::from_fields(expiries)
}

fn saturating_i64(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// `number` as a Terraform value. Null if it exceeds `i64`, which no real count or size does.
fn i64_or_null(number: u64) -> Value {
    i64::try_from(number).ok().into()
}
