//! Observes one server and its member for the cluster status. A response that is too late is left out, and the reason
//! is recorded.

mod api_responses;
mod clock_offset;
pub(crate) mod members;
pub(crate) mod snapshots;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;

use self::members::Members;
use self::snapshots::ScheduledSnapshotsStatus;
use crate::config::model::any_cluster::AnyCluster;
use crate::config::model::k3s::DEFAULT_DATA_DIR;
use crate::core::membership::data::damage::detect_copied_data;
use crate::core::membership::health::FsyncStats;
use crate::core::membership::peers::source_address::{Socket, is_big_endian};
use crate::core::topology::{DialResult, ServerName, Topology};
use crate::etcd::api::{Alarm, ClientTlsCredentials, Member, Status};
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::metrics::Metrics;
use crate::etcd::scheduled_snapshots;
use crate::etcd::scheduled_snapshots::copy_marks::REPORT_COPY_MARKS_FUNCTION;
use crate::fleet::members::borrow_certificate;
use crate::fleet::members::etcd_client::{BorrowedClientCertificate, EtcdClient};
use crate::fleet::members::voter_majority::{VoterResponse, find_majority_response, is_voter_with_leader};
use crate::fleet::members::{certificates, data_comparison};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::dialing::{self, DialTarget};
use crate::fleet::servers::{ports_in_use, round_trips};
use crate::fleet::shell_fragments::REPORT_CLIENT_CERT_AND_KEY_FUNCTION;
use crate::host::file_system::faults;
use crate::host::{ClockOffset, Script, ScriptOutput, ShellFragment, UnitProperties, hosts_file};
use api_responses::ApiResponses;

/// The period before the observation in which rejected peer connections are counted.
const REJECTED_CONNECTIONS_WINDOW: Duration = Duration::from_secs(600);

/// The least of these handshakes is the round trip to a peer. A busy server delays few of them.
const TIMED_HANDSHAKES: u32 = 3;

const OBSERVE_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("status/look.sh"),
    &[
        READ_CONFIG_FUNCTIONS,
        faults::SHELL_FUNCTIONS,
        REPORT_COPY_MARKS_FUNCTION,
        certificates::REPORT_CERTIFICATES_FUNCTION,
        REPORT_CLIENT_CERT_AND_KEY_FUNCTION,
        ports_in_use::REPORT_PORTS_IN_USE_FUNCTION,
    ],
);

/// The observed state of one member and its server.
#[derive(Debug, Default)]
pub(crate) struct MemberStatusObservation {
    /// Why the server was not reached, or its script failed.
    pub ssh_or_script_error: Option<String>,
    /// The results of the script on the server.
    pub server_status: ServerStatus,
    /// Why the status request to etcd failed.
    pub etcd_status_error: Option<String>,
    /// The member's response to a status request.
    pub etcd_status: Option<Status>,
    /// The alarms of the whole cluster, by member ID.
    pub alarms_with_member_ids: BTreeSet<(u64, Alarm)>,
    /// Why a linearizable read failed; `None` if it passed or was not tried.
    pub quorum_read_error: Option<String>,
    /// Whether a quorum confirmed a read.
    pub quorum_confirmed_read: bool,
    /// Whether reads through this member succeed while writes hang.
    pub writes_hang_while_reads_work: bool,
    /// The connection to the member's API, if the member responded.
    pub responsive_member_api: Option<ResponsiveMemberApi>,
    /// The finding that the members hold different data. Only one of the cluster's observations has it.
    pub data_divergence_message: Option<String>,
    /// The member list as this member reports it.
    pub member_list: Option<Vec<Member>>,
    pub metrics: Option<Metrics>,
    /// The durations of the member's log fsyncs during this observation, or since its start if there were too few.
    pub fsync_stats: Option<FsyncStats>,
    /// The results of connecting from the server to each peer just now, by the peer's server name.
    pub peer_dial_results: BTreeMap<String, DialResult>,
}

/// The API connection of a member that has responded.
pub(crate) struct ResponsiveMemberApi(crate::etcd::api::MemberApi);

impl std::fmt::Debug for ResponsiveMemberApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Answering")
    }
}

/// Checks whether the members hold different data, and records that in one of the observations. This costs a round trip
/// only if their revisions differ.
pub(crate) async fn detect_and_record_data_divergence(
    cluster: &AnyCluster,
    observations: &mut BTreeMap<ServerName, MemberStatusObservation>,
) {
    let to_response = |(name, observation): (&ServerName, &MemberStatusObservation)| {
        Some((
            name.to_string(),
            observation.responsive_member_api.as_ref()?.0.clone(),
            observation.etcd_status.clone()?,
        ))
    };
    let responses: Vec<data_comparison::RespondingMember> = observations.iter().filter_map(to_response).collect();
    let divergence = data_comparison::compare_revisions_only(
        &responses,
        &cluster.model.name,
        cluster.distribution(),
        observations.len(),
    )
    .await;
    if let Some(observation) = observations.values_mut().next() {
        observation.data_divergence_message = divergence.map(|divergence| divergence.describe_differing_members());
    }
}

impl MemberStatusObservation {
    /// Whether this member is in a quorum under a leader other than `leader`, and its member list lacks `leader`, as
    /// after `--force-new-cluster`. A list alone proves nothing: it may be older or newer than the status.
    pub(crate) fn has_separate_quorum_from(&self, leader: u64) -> bool {
        let follows_another = self.etcd_status.as_ref().is_some_and(|status| status.leader_id != leader);
        let members = self.member_list.as_ref().filter(|_| self.quorum_confirmed_read && follows_another);
        members.is_some_and(|members| members.iter().all(|member| member.id != leader))
    }
}

/// Returns the observation of a voter with which most voters agree, by the same rule as a survey.
pub(crate) fn observation_most_voters_agree_with<'a>(
    cluster: Members<'_>,
    observations: &'a BTreeMap<ServerName, MemberStatusObservation>,
) -> Option<&'a MemberStatusObservation> {
    let voters: Vec<(&ServerName, &MemberStatusObservation)> = observations
        .iter()
        .filter(|(_, observation)| observation.etcd_status.as_ref().is_some_and(is_voter_with_leader))
        .collect();
    let responses = voters.iter().enumerate().filter_map(|(index, (name, observation))| {
        let status = observation.etcd_status.as_ref().filter(|_| observation.quorum_confirmed_read)?;
        let leader_id = status.leader_id;
        let members = observation.member_list.clone()?;
        let runs_on_another_members_data =
            detect_copied_data(name.as_str(), status.member_id, &cluster.servers_by_member_id(&members)).is_some();
        Some((index, VoterResponse { leader_id, members, runs_on_another_members_data }))
    });
    let responses: BTreeMap<usize, VoterResponse> = responses.collect();
    find_majority_response(&responses, voters.len()).map(|index| voters[index].1)
}

/// Facts about a member that come from its server, not from etcd's API.
#[derive(Debug, Default)]
pub(crate) struct ServerStatus {
    /// The state of the member's service, as systemd names it.
    pub service_state: String,
    /// The member's certificates in PEM, by file name without extension.
    pub certificate_pems_by_name: BTreeMap<String, String>,
    borrowed_client_certificate: Option<BorrowedClientCertificate>,
    /// The offset of the server's clock from the provider's.
    pub clock_offset: Option<ClockOffset>,
    /// The address at which the member dials each server: that of the hosts file, or k3s' member address.
    pub dialed_peer_addresses: BTreeMap<String, String>,
    /// The DNS names of the peers whose addresses may change, by server name.
    pub peer_dns_names: BTreeMap<String, String>,
    /// The server's open TCP connections to peer ports.
    pub outgoing_peer_connections: Vec<Socket>,
    /// The open TCP connections to the server's own peer port.
    pub incoming_peer_connections: Vec<Socket>,
    /// The addresses and ports of the peers whose streams have recently delivered data.
    pub peer_endpoints_with_recent_data: BTreeSet<String>,
    /// The kernel's round trips by address and port of the peer, in milliseconds.
    pub round_trip_ms_by_peer_endpoint: BTreeMap<String, f64>,
    /// The shortest round trip that the open connections to each peer have had, in milliseconds.
    pub min_round_trip_ms_by_peer_endpoint: BTreeMap<String, f64>,
    /// For each address that dials this server: how many packets the server sent on those connections, and how many of
    /// them were lost.
    pub packets_sent_and_lost: BTreeMap<IpAddr, (u64, u64)>,
    /// The election timeout in the member's configuration, in milliseconds.
    pub election_timeout_ms: Option<u32>,
    /// The member's ports that other processes have while it does not run, each with that process.
    pub conflicting_ports_and_processes: Vec<(u16, String)>,
    /// The connections that etcd rejected on its peer port: how many, from which address, and why.
    pub rejected_peer_connections: Vec<RejectedPeerConnections>,
    /// The state of the server's scheduled snapshots, if it has any.
    pub scheduled_snapshots: Option<ScheduledSnapshotsStatus>,
}

impl ServerStatus {
    /// Whether the member's service is active.
    pub(crate) fn service_is_active(&self) -> bool {
        UnitProperties::from_active_state(Some(self.service_state.as_str())).is_active()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RejectedPeerConnections {
    pub count: u64,
    pub source_address: String,
    pub error: String,
}

/// Observes one server and its member, for no longer than `time_limit`.
pub(crate) async fn observe_status(
    connections: &Connections,
    cluster: &AnyCluster,
    name: &ServerName,
    time_limit: Duration,
) -> MemberStatusObservation {
    let deadline = Instant::now() + time_limit;
    let mut observation = MemberStatusObservation::default();
    let timeout_message = || format!("no answer within {}", humantime::format_duration(time_limit));
    match tokio::time::timeout_at(deadline, observe_server(connections, cluster, name, time_limit)).await {
        Ok(Ok(server)) => observation.server_status = server,
        Ok(Err(error)) => observation.ssh_or_script_error = Some(error.to_string()),
        Err(_) => observation.ssh_or_script_error = Some(timeout_message()),
    }
    // k3s keeps starting until its member has a quorum.
    let service = UnitProperties::from_active_state(Some(observation.server_status.service_state.as_str()));
    if !(service.is_active() || (cluster.k3s.is_some() && service.is_starting())) {
        return observation;
    }
    let Some(etcd_client) = client_of_server(connections, cluster, &mut observation.server_status).await else {
        observation.etcd_status_error =
            Some("its client certificate is missing on the server, so the provider can't query the member".to_owned());
        return observation;
    };
    let dialing = dial_peers(connections, cluster, name, observation.server_status.dialed_peer_addresses.clone());
    let querying = query_member(&etcd_client, name.as_str(), deadline, &mut observation);
    let (dialed, ()) = tokio::join!(tokio::time::timeout_at(deadline, dialing), querying);
    observation.peer_dial_results = dialed.unwrap_or_default();
    if let Some(before) = &observation.metrics {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let after = etcd_client.metrics(name.as_str(), time_left).await.ok();
        let during_observation =
            after.and_then(|after| after.fsync_count_mean_and_slow_count(Some(before))).map(FsyncStats::from);
        let since_start = || before.fsync_count_mean_and_slow_count(None).map(FsyncStats::from);
        observation.fsync_stats = during_observation.filter(FsyncStats::has_enough_samples).or_else(since_start);
    }
    observation
}

/// A client with the certificate that the server has lent.
async fn client_of_server<'a>(
    connections: &'a Connections,
    cluster: &'a AnyCluster,
    server: &mut ServerStatus,
) -> Option<EtcdClient<'a>> {
    let borrowed = server.borrowed_client_certificate.take();
    let Some(translation) = cluster.translation() else {
        return borrow_certificate::client_of_server(connections, &cluster.model, &cluster.topology, borrowed).await;
    };
    let BorrowedClientCertificate { certificate: cert_pem, key: key_pem } = borrowed?;
    let tls =
        ClientTlsCredentials { ca_pem: server.certificate_pems_by_name.get("client-ca")?.clone(), cert_pem, key_pem };
    Some(
        EtcdClient::new(connections, &cluster.model, &cluster.topology, Some(tls))
            .with_address_translation(translation),
    )
}

/// Dials every peer from the server, at the addresses that its etcd uses. etcd's metrics are not enough, since a stale
/// stream counts as active for minutes.
async fn dial_peers(
    connections: &Connections,
    cluster: &AnyCluster,
    from: &ServerName,
    addresses: BTreeMap<String, String>,
) -> BTreeMap<String, DialResult> {
    let peers = cluster.topology.servers().iter().filter(|(name, _)| *name != from);
    let targets = peers.filter_map(|(name, peer)| {
        Some(DialTarget {
            server_name: name.to_string(),
            address: addresses.get(name.as_str())?.parse().ok()?,
            port: Members::of(cluster).peer_port(peer),
        })
    });
    let targets: Vec<DialTarget> = targets.collect();
    match cluster.model.servers.get(from.as_str()) {
        Some(model) => dialing::dial_peers_repeatedly(connections, model, &targets, TIMED_HANDSHAKES).await,
        None => BTreeMap::new(),
    }
}

/// Queries the member's API and its metrics in parallel, so that neither blocks the other, and records the results.
async fn query_member(
    etcd_client: &EtcdClient<'_>,
    name: &str,
    deadline: Instant,
    observation: &mut MemberStatusObservation,
) {
    let time_left = deadline.saturating_duration_since(Instant::now());
    let (responses, metrics) =
        tokio::join!(ApiResponses::query(etcd_client, name, deadline), etcd_client.metrics(name, time_left));
    observation.metrics = metrics.ok();
    match responses {
        Ok(responses) => responses.record(observation),
        Err(error) => observation.etcd_status_error = Some(error.to_string()),
    }
}

async fn observe_server(
    connections: &Connections,
    cluster: &AnyCluster,
    name: &ServerName,
    time_limit: Duration,
) -> anyhow::Result<ServerStatus> {
    let topology = &cluster.topology;
    let began_at = Instant::now();
    let host = connections.connect(cluster.model.server(name.as_str())?, time_limit).await?;
    let (_, server) = topology.find_server(name.as_str())?;
    let own_port = Members::of(cluster).peer_port(server);
    let script = status_script_for_all_servers(Members::of(cluster))
        .set("own_ports", format!("{own_port} {}", server.client_port));
    let script = script.include(OBSERVE_SCRIPT).with_fixed_timeout(time_limit);
    let (output, received_at) = clock_offset::run_timed(&host, &script).await?;
    let mut status = parse_server_status(&output, topology, own_port, received_at);
    // The member has yet to be queried.
    let spare_time = (time_limit / 2).saturating_sub(began_at.elapsed());
    let _ = tokio::time::timeout(spare_time, clock_offset::refine(&host, &mut status.clock_offset)).await;
    if let Some(translation) = cluster.translation() {
        let addresses = translation.member_addresses().iter();
        status.dialed_peer_addresses =
            addresses.map(|(name, address)| (name.to_string(), address.to_string())).collect();
    }
    Ok(status)
}

/// Returns the part of the status script that is the same for all servers.
fn status_script_for_all_servers(members: Members<'_>) -> Script {
    let cluster = members.topology.cluster_name();
    let ports: BTreeSet<u16> = members.topology.servers().values().map(|server| members.peer_port(server)).collect();
    let hex: Vec<String> = ports.iter().map(|port| format!("{port:04X}")).collect();
    let decimal: Vec<String> = ports.iter().map(ToString::to_string).collect();
    let script = Script::new("looking at the member")
        .set("cluster", cluster.as_str())
        .set("unit", members.unit_name())
        .set("hex_ports", hex.join(" "))
        .set("ports", decimal.join(" "))
        .set("timer", scheduled_snapshots::timer_name(cluster))
        .set("taker", scheduled_snapshots::service_name(cluster))
        .set("seconds", REJECTED_CONNECTIONS_WINDOW.as_secs().to_string())
        .include(READ_CONFIG_FUNCTIONS)
        .include(certificates::REPORT_CERTIFICATES_FUNCTION)
        .include(REPORT_CLIENT_CERT_AND_KEY_FUNCTION)
        .include(ports_in_use::REPORT_PORTS_IN_USE_FUNCTION);
    round_trips::add_report_round_trips_function(if members.translation.is_some() {
        script.set("k3s", format!("{DEFAULT_DATA_DIR}/server"))
    } else {
        hosts_file::with_block_delimiter_variables(script.set("k3s", ""), cluster).line(hosts_file::REPORT_BLOCK_SCRIPT)
    })
}

pub(crate) fn parse_server_status(
    output: &ScriptOutput,
    topology: &Topology,
    own_port: u16,
    received: SystemTime,
) -> ServerStatus {
    let big_endian = output.value("machine").is_some_and(is_big_endian);
    let sockets = |key| output.values(key).filter_map(|text| Socket::parse(text, big_endian)).collect::<Vec<_>>();
    let names = topology.server_names_by_stable_dns_name();
    let hosts_entries = hosts_file::BlockEntry::parse_all(output)
        .filter_map(|line| Some((names.get(line.member_host_name)?.to_string(), line)));
    let hosts_entries: BTreeMap<String, hosts_file::BlockEntry<'_>> = hosts_entries.collect();
    let addresses = hosts_entries.iter().map(|(server, line)| (server.clone(), line.address.to_owned()));
    let dns_names = hosts_entries
        .iter()
        .filter_map(|(server, line)| Some((server.clone(), line.resolved_from_dns_name?.to_owned())));
    let packets = output.values("packets").filter_map(|line| {
        let (peer, counts) = line.split_once(' ')?;
        let (sent, lost) = counts.split_once(' ')?;
        Some((peer.parse().ok()?, (sent.parse().ok()?, lost.parse().ok()?)))
    });
    let rejected = output.values("rejected").filter_map(|line| {
        let mut words = line.splitn(3, ' ');
        Some(RejectedPeerConnections {
            count: words.next()?.parse().ok()?,
            source_address: words.next()?.trim_matches(['[', ']']).to_owned(),
            error: words.next()?.replace("\\\"", "\""),
        })
    });
    ServerStatus {
        service_state: UnitProperties::for_main_unit(output).active_state().unwrap_or_default().to_owned(),
        certificate_pems_by_name: certificates::all_reported_pems(output),
        borrowed_client_certificate: BorrowedClientCertificate::from_output(output),
        clock_offset: ClockOffset::from_script_start_and_end_times(output, received),
        dialed_peer_addresses: addresses.collect(),
        peer_dns_names: dns_names.collect(),
        outgoing_peer_connections: sockets("out"),
        incoming_peer_connections: sockets("in").into_iter().filter(|socket| socket.local.port() == own_port).collect(),
        peer_endpoints_with_recent_data: output.values("heard").map(str::to_owned).collect(),
        round_trip_ms_by_peer_endpoint: round_trips::parse_current_round_trips_ms(output),
        min_round_trip_ms_by_peer_endpoint: round_trips::parse_minimum_round_trips_ms(output),
        packets_sent_and_lost: packets.collect(),
        election_timeout_ms: output.value("election-timeout").and_then(|ms| ms.parse().ok()),
        conflicting_ports_and_processes: ports_in_use::parse_ports_in_use(output),
        rejected_peer_connections: rejected.collect(),
        scheduled_snapshots: ScheduledSnapshotsStatus::from_output(output, topology.cluster_name()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::topology::{ClusterName, Domain, NetworkName, Scheme, Server};

    fn topology() -> Topology {
        let server = |name: &str, network: &str, public: &str| Server {
            name: ServerName::parse(name).unwrap(),
            network: NetworkName::parse(network).unwrap(),
            private_address: "10.0.0.11".parse().unwrap(),
            public_address: Some(public.parse().unwrap()),
            egress_addresses: Vec::new(),
            outbound_only: false,
            ssh_link_forwards_own_sshd: false,
            peer_port: 2380,
            client_port: 2379,
        };
        let cluster = ClusterName::parse("main").unwrap();
        let domain = Domain::default_for_cluster(&cluster);
        let servers = vec![server("a1", "a", "203.0.113.11"), server("b1", "b", "203.0.113.21")];
        Topology::new(cluster, domain, Scheme::Https, servers).unwrap()
    }

    #[test]
    fn the_values_that_a_server_reports_are_parsed() {
        let stdout = "date_first=1700000000.000000000\nunit.ActiveState=active\nmachine=x86_64\n\
            hosts[]=10.0.0.11 a1.main.etcd.internal\nhosts[]=203.0.113.21 b1.main.etcd.internal\n\
            out[]=0B00000A:D431 157100CB:094C\nin[]=0B00000A:094C 157100CB:A000\n\
            heard[]=203.0.113.21:2380\nrtt[]=203.0.113.21:2380 25.5/0.7 25.1\npackets[]=203.0.113.21 1200 31\nelection-timeout=1000\nport[]=2380 nc (process 7)\n\
            rejected[]=14 203.0.113.29 tls: \\\"203.0.113.29\\\" does not match\ndate_last=1700000000.100000000\n";
        let mut output = ScriptOutput::from_reported_lines(stdout);
        output.elapsed = Duration::from_millis(120);
        let observation = parse_server_status(&output, &topology(), 2380, SystemTime::now());
        assert_eq!(observation.dialed_peer_addresses["b1"], "203.0.113.21");
        assert_eq!(
            observation.outgoing_peer_connections[0].remote,
            "203.0.113.21:2380".parse().unwrap_or(observation.outgoing_peer_connections[0].local)
        );
        assert_eq!((observation.outgoing_peer_connections.len(), observation.incoming_peer_connections.len()), (1, 1));
        assert!((observation.round_trip_ms_by_peer_endpoint["203.0.113.21:2380"] - 25.5).abs() < f64::EPSILON);
        assert!((observation.min_round_trip_ms_by_peer_endpoint["203.0.113.21:2380"] - 25.1).abs() < f64::EPSILON);
        assert!(observation.peer_endpoints_with_recent_data.contains("203.0.113.21:2380"));
        assert_eq!(observation.packets_sent_and_lost[&"203.0.113.21".parse::<IpAddr>().unwrap()], (1200, 31));
        assert_eq!(observation.election_timeout_ms, Some(1000));
        assert_eq!(observation.conflicting_ports_and_processes, [(2380, "nc (process 7)".to_owned())]);
        let rejected = RejectedPeerConnections {
            count: 14,
            source_address: "203.0.113.29".to_owned(),
            error: "tls: \"203.0.113.29\" does not match".to_owned(),
        };
        assert_eq!(observation.rejected_peer_connections, [rejected]);
        assert!(observation.clock_offset.is_some());
        assert_eq!(observation.scheduled_snapshots, None);
    }
}
