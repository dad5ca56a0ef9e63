//! A look at one server and its member. A late answer is left out, and the reason is recorded.

pub(crate) mod snapshots;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;

use self::snapshots::ScheduledSnapshotsStatus;
use crate::ambient::clock;
use crate::config::distribution::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::damage::detect_copied_data;
use crate::core::membership::health::FsyncStats;
use crate::core::membership::sockets::{Socket, is_big_endian};
use crate::core::topology::{DialResult, ServerName, Topology};
use crate::etcd::api::{Alarm, ApiError, Member, Status};
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::layout::unit_name;
use crate::etcd::metrics::Metrics;
use crate::etcd::scheduled_snapshots;
use crate::fleet::members::agreement::{VoterResponse, find_majority_response, is_voter_with_leader};
use crate::fleet::members::certificates;
use crate::fleet::members::data_comparison;
use crate::fleet::members::etcd_client::{BorrowedCertificate, EtcdClient, EtcdClientError, servers_by_member_id};
use crate::fleet::members::write_probe::{WriteProbeError, probe_write};
use crate::fleet::scripts::LEND_CERTIFICATE_FUNCTION;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::dialing::{self, DialTarget};
use crate::fleet::servers::{ports, round_trips};
use crate::host::{ClockOffset, Fragment, Output, Script, ServiceState, hosts_file};

/// How far back rejected connections are counted.
const REJECTED_CONNECTIONS_WINDOW: Duration = Duration::from_secs(600);
/// How long a question that needs a quorum may take.
const QUORUM_QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const OBSERVE_SCRIPT: Fragment = Fragment::commands(
    include_str!("status/look.sh"),
    &[
        READ_CONFIG_FUNCTIONS,
        certificates::REPORT_CERTIFICATES_FUNCTION,
        LEND_CERTIFICATE_FUNCTION,
        ports::REPORT_PORTS_FUNCTION,
    ],
);

/// The observed state of one member and its server.
#[derive(Debug, Default)]
pub(crate) struct StatusObservation {
    /// Why the server was not reached, or its script failed.
    pub server_error: Option<String>,
    /// The results of the script on the server.
    pub server: ServerStatus,
    /// Why etcd could not be asked.
    pub status_error: Option<String>,
    /// The member's answer to a status request.
    pub status: Option<Status>,
    /// The alarms of the whole cluster, by member ID.
    pub alarms: BTreeSet<(u64, Alarm)>,
    /// Why a linearizable read failed; `None` if it passed or was not tried.
    pub quorum_read_error: Option<String>,
    /// Whether a quorum confirmed a read.
    pub quorum_confirmed_read: bool,
    /// Whether reads through it pass, and writes do not.
    pub writes_hang_while_reads_work: bool,
    /// Its API, if it answered.
    pub api: Option<ResponsiveApi>,
    /// The finding that the members hold different data. One look has it for all.
    pub data_divergence: Option<String>,
    /// The member list as it has it.
    pub member_list: Option<Vec<Member>>,
    pub metrics: Option<Metrics>,
    /// Its synchronous writes of the log: while it was looked at, or if those were too few, since it started.
    pub fsync_stats: Option<FsyncStats>,
    /// The results of connecting from the server to each peer just now.
    pub peer_dial_results: BTreeMap<String, DialResult>,
}

/// The API of a member that has answered.
pub(crate) struct ResponsiveApi(crate::etcd::api::MemberApi);

impl std::fmt::Debug for ResponsiveApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Answering")
    }
}

/// Notes whether the members hold different data. That costs a round trip only if their revisions differ.
pub(crate) async fn record_data_divergence(cluster: &str, looks: &mut BTreeMap<ServerName, StatusObservation>) {
    let asked = |(name, look): (&ServerName, &StatusObservation)| {
        Some((name.to_string(), look.api.as_ref()?.0.clone(), look.status.clone()?))
    };
    let answers: Vec<data_comparison::RespondingMember> = looks.iter().filter_map(asked).collect();
    let found = data_comparison::compare_revisions_only(&answers, cluster, Distribution::Etcd, looks.len()).await;
    if let Some(look) = looks.values_mut().next() {
        look.data_divergence = found.map(|found| found.summary());
    }
}

impl StatusObservation {
    /// Whether a quorum confirms its reads under another leader, and its list lacks this one, as after `--force-new-cluster`.
    /// A list alone proves nothing: it may be older or newer than the status.
    pub(crate) fn has_separate_quorum_from(&self, leader: u64) -> bool {
        let follows_another = self.status.as_ref().is_some_and(|status| status.leader_id != leader);
        let members = self
            .member_list
            .as_ref()
            .filter(|_| self.quorum_confirmed_read && follows_another);
        members.is_some_and(|members| members.iter().all(|member| member.id != leader))
    }
}

/// The look at a voter with whom most voters agree, by the rule of the survey.
pub(crate) fn majority_observation<'a>(
    topology: &Topology,
    looks: &'a BTreeMap<ServerName, StatusObservation>,
) -> Option<&'a StatusObservation> {
    let voters: Vec<(&ServerName, &StatusObservation)> = looks
        .iter()
        .filter(|(_, look)| look.status.as_ref().is_some_and(is_voter_with_leader))
        .collect();
    let answers = voters.iter().enumerate().filter_map(|(at, (name, look))| {
        let status = look.status.as_ref().filter(|_| look.quorum_confirmed_read)?;
        let (leader_id, members) = (status.leader_id, look.member_list.clone()?);
        let has_copied_data = detect_copied_data(
            name.as_str(),
            status.member_id,
            &servers_by_member_id(topology, &members),
        )
        .is_some();
        Some((
            at,
            VoterResponse {
                leader_id,
                members,
                has_copied_data,
            },
        ))
    });
    let answers: BTreeMap<usize, VoterResponse> = answers.collect();
    find_majority_response(&answers, voters.len()).map(|at| voters[at].1)
}

/// Facts about a member that come from its server, not from etcd's API.
#[derive(Debug, Default)]
pub(crate) struct ServerStatus {
    /// The state of its service, as systemd names it.
    pub service_state: String,
    /// Certificates in PEM by file name.
    pub certificates: BTreeMap<String, String>,
    borrowed_certificate: Option<BorrowedCertificate>,
    /// Its clock against ours.
    pub clock_offset: Option<ClockOffset>,
    /// The addresses of the servers in its hosts file.
    pub peer_addresses: BTreeMap<String, String>,
    /// The DNS names of the addresses that may change.
    pub peer_dns_names: BTreeMap<String, String>,
    /// Established connections to ports for peers.
    pub outgoing_connections: Vec<Socket>,
    /// Established connections to its own port for peers.
    pub incoming_connections: Vec<Socket>,
    /// The addresses and ports of peers whose streams carry what they say.
    pub peers_with_live_streams: BTreeSet<String>,
    /// The kernel's round trips by address and port of the peer, in milliseconds.
    pub round_trips_ms: BTreeMap<String, f64>,
    /// The least of them within the last minutes.
    pub min_round_trips_ms: BTreeMap<String, f64>,
    /// How many packets it sent on all connections that come from an address, and how many of them were lost.
    pub packets_sent_and_lost: BTreeMap<IpAddr, (u64, u64)>,
    /// The election timeout in its configuration, in milliseconds.
    pub election_timeout_ms: Option<u32>,
    /// Ports of its member that another process has, and which, while the member does not run.
    pub ports_in_use: Vec<(u16, String)>,
    /// Connections that etcd rejected at its port for peers: how many, from which address, and why.
    pub rejected_connections: Vec<RejectedConnections>,
    /// Snapshots that it takes by itself.
    pub scheduled_snapshots: Option<ScheduledSnapshotsStatus>,
}

impl ServerStatus {
    /// Whether the member's service is active.
    pub(crate) fn service_is_active(&self) -> bool {
        ServiceState::from_active_state(Some(self.service_state.as_str())).is_active()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RejectedConnections {
    pub count: u64,
    pub address: String,
    pub error: String,
}

/// Looks at one server, for no longer than `within`.
pub(crate) async fn observe_status(
    connections: &Connections,
    cluster: &ClusterModel,
    topology: &Topology,
    name: &ServerName,
    within: Duration,
) -> StatusObservation {
    let deadline = Instant::now() + within;
    let mut look = StatusObservation::default();
    let late = || format!("no answer within {}", humantime::format_duration(within));
    match tokio::time::timeout_at(deadline, observe_server(connections, cluster, topology, name, within)).await {
        Ok(Ok(server)) => look.server = server,
        Ok(Err(why)) => look.server_error = Some(why),
        Err(_) => look.server_error = Some(late()),
    }
    if look.server_error.is_some() || !look.server.service_is_active() {
        return look;
    }
    let Some(etcd_client) =
        EtcdClient::with_borrowed_certificate(connections, cluster, topology, look.server.borrowed_certificate.take())
    else {
        look.status_error =
            Some("its client certificate is missing on the server, so the provider can't query the member".to_owned());
        return look;
    };
    let dialling = dial_peers(connections, cluster, topology, name, look.server.peer_addresses.clone());
    let asking = query_member(&etcd_client, name.as_str(), deadline, &mut look);
    let (dialled, ()) = tokio::join!(tokio::time::timeout_at(deadline, dialling), asking);
    look.peer_dial_results = dialled.unwrap_or_default();
    if let Some(before) = &look.metrics {
        let left = deadline.saturating_duration_since(Instant::now());
        let now = etcd_client.metrics(name.as_str(), left).await.ok();
        let meanwhile = now.and_then(|now| now.fsync_stats(Some(before))).map(FsyncStats::from);
        let all = || before.fsync_stats(None).map(FsyncStats::from);
        look.fsync_stats = meanwhile.filter(FsyncStats::has_enough_samples).or_else(all);
    }
    look
}

/// Dials every peer from the server, as its etcd does: a stale stream counts as active for minutes.
async fn dial_peers(
    connections: &Connections,
    cluster: &ClusterModel,
    topology: &Topology,
    from: &ServerName,
    addresses: BTreeMap<String, String>,
) -> BTreeMap<String, DialResult> {
    let peers = topology.servers().iter().filter(|(name, _)| *name != from);
    let targets = peers.filter_map(|(name, peer)| {
        Some(DialTarget {
            name: name.to_string(),
            address: addresses.get(name.as_str())?.parse().ok()?,
            port: peer.peer_port,
        })
    });
    let targets: Vec<DialTarget> = targets.collect();
    match cluster.servers.get(from.as_str()) {
        Some(model) => dialing::dial_peers(connections, model, &targets).await,
        None => BTreeMap::new(),
    }
}

/// All questions at once: one that etcd does not answer takes nothing from the others.
async fn query_member(etcd_client: &EtcdClient<'_>, name: &str, deadline: Instant, look: &mut StatusObservation) {
    let left = || deadline.saturating_duration_since(Instant::now());
    let api = async {
        let (api, status) = etcd_client.query_status_until(name, deadline).await?;
        // Without a quorum the last two are never answered.
        let within = left().min(QUORUM_QUERY_TIMEOUT);
        // etcd fails the reads that wait while the leader changes.
        let confirm = async {
            match api.confirm_quorum(within).await {
                outcome @ (Ok(()) | Err(ApiError::Timeout { .. })) => outcome,
                Err(_) => api.confirm_quorum(left().min(QUORUM_QUERY_TIMEOUT)).await,
            }
        };
        let asked = tokio::join!(api.members(within), probe_write(&api, within), confirm);
        Ok::<_, EtcdClientError>((api, status, asked))
    };
    let (answered, metrics) = tokio::join!(api, etcd_client.metrics(name, left()));
    look.metrics = metrics.ok();
    match answered {
        Ok((api, status, (members, written, confirmed))) => {
            look.api = Some(ResponsiveApi(api));
            look.member_list = members.ok();
            look.quorum_confirmed_read = confirmed.is_ok();
            let mut failed_read = confirmed.err();
            match written {
                Ok(alarms) => look.alarms = alarms,
                Err(WriteProbeError::WritesStalled) => look.writes_hang_while_reads_work = true,
                Err(WriteProbeError::ReadFailedToo(error)) => failed_read = failed_read.or(Some(error)),
                Err(WriteProbeError::RequestRejected) => {}
            }
            // A learner answers no such read.
            look.quorum_read_error = failed_read
                .filter(|_| !status.is_learner)
                .map(|error| error.to_string());
            look.status = Some(status);
        }
        Err(error) => look.status_error = Some(error.to_string()),
    }
}

async fn observe_server(
    connections: &Connections,
    cluster: &ClusterModel,
    topology: &Topology,
    name: &ServerName,
    within: Duration,
) -> Result<ServerStatus, String> {
    let model = cluster
        .servers
        .get(name.as_str())
        .ok_or_else(|| format!("there is no server {name}"))?;
    let host = connections
        .connect(model, within, false)
        .await
        .map_err(|error| error.to_string())?;
    let own = topology.servers().get(name);
    let own_ports = own.map(|own| format!("{} {}", own.peer_port, own.client_port));
    let script = common_script(topology).set("own_ports", own_ports.unwrap_or_default());
    let output = host
        .run_checked(&script.include(OBSERVE_SCRIPT).timeout(within))
        .await
        .map_err(|error| error.to_string())?;
    let own_port = own.map_or(0, |own| own.peer_port);
    Ok(parse_server_status(&output, topology, own_port, clock::system_time()))
}

/// The part of the script that is the same for all servers.
fn common_script(topology: &Topology) -> Script {
    let cluster = topology.cluster_name();
    let ports = topology.peer_ports();
    let hex: Vec<String> = ports.iter().map(|port| format!("{port:04X}")).collect();
    let decimal: Vec<String> = ports.iter().map(ToString::to_string).collect();
    let script = Script::new("looking at the member")
        .set("cluster", cluster.as_str())
        .set("unit", unit_name(cluster))
        .set("hex_ports", hex.join(" "))
        .set("ports", decimal.join(" "))
        .set("timer", scheduled_snapshots::timer_name(cluster))
        .set("taker", scheduled_snapshots::service_name(cluster))
        .set("copier", scheduled_snapshots::bucket::service_name(cluster))
        .set("seconds", REJECTED_CONNECTIONS_WINDOW.as_secs().to_string())
        .include(READ_CONFIG_FUNCTIONS)
        .include(certificates::REPORT_CERTIFICATES_FUNCTION)
        .include(LEND_CERTIFICATE_FUNCTION)
        .include(ports::REPORT_PORTS_FUNCTION);
    round_trips::add_report_function(
        hosts_file::with_block_marks(script, cluster).line(hosts_file::REPORT_BLOCK_SCRIPT),
    )
}

pub(crate) fn parse_server_status(
    output: &Output,
    topology: &Topology,
    own_port: u16,
    received: SystemTime,
) -> ServerStatus {
    let big_endian = output.value("machine").is_some_and(is_big_endian);
    let sockets = |key| {
        output
            .values(key)
            .filter_map(|text| Socket::parse(text, big_endian))
            .collect::<Vec<_>>()
    };
    let names = topology.servers_by_stable_name();
    let lines = hosts_file::BlockEntry::parse_all(output)
        .filter_map(|line| Some((names.get(line.member_host_name)?.to_string(), line)));
    let lines: BTreeMap<String, hosts_file::BlockEntry<'_>> = lines.collect();
    let addresses = lines
        .iter()
        .map(|(server, line)| (server.clone(), line.address.to_owned()));
    let changing = lines
        .iter()
        .filter_map(|(server, line)| Some((server.clone(), line.dns_name?.to_owned())));
    let packets = output.values("packets").filter_map(|line| {
        let (peer, counts) = line.split_once(' ')?;
        let (sent, lost) = counts.split_once(' ')?;
        Some((peer.parse().ok()?, (sent.parse().ok()?, lost.parse().ok()?)))
    });
    let rejected = output.values("rejected").filter_map(|line| {
        let mut words = line.splitn(3, ' ');
        Some(RejectedConnections {
            count: words.next()?.parse().ok()?,
            address: words.next()?.trim_matches(['[', ']']).to_owned(),
            error: words.next()?.replace("\\\"", "\""),
        })
    });
    ServerStatus {
        service_state: ServiceState::main_unit(output)
            .active_state()
            .unwrap_or_default()
            .to_owned(),
        certificates: certificates::all_reported_pems(output),
        borrowed_certificate: BorrowedCertificate::from_output(output),
        clock_offset: ClockOffset::from_two_readings(output, received),
        peer_addresses: addresses.collect(),
        peer_dns_names: changing.collect(),
        outgoing_connections: sockets("out"),
        incoming_connections: sockets("in")
            .into_iter()
            .filter(|socket| socket.local.port() == own_port)
            .collect(),
        peers_with_live_streams: output.values("heard").map(str::to_owned).collect(),
        round_trips_ms: round_trips::parse_current_ms(output),
        min_round_trips_ms: round_trips::parse_minimum_ms(output),
        packets_sent_and_lost: packets.collect(),
        election_timeout_ms: output.value("election-timeout").and_then(|ms| ms.parse().ok()),
        ports_in_use: ports::parse_ports_in_use(output),
        rejected_connections: rejected.collect(),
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
            link_forwards_ssh: false,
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
        let mut output = Output::from_reported_lines(stdout);
        output.elapsed = Duration::from_millis(120);
        let look = parse_server_status(&output, &topology(), 2380, SystemTime::now());
        assert_eq!(look.peer_addresses["b1"], "203.0.113.21");
        assert_eq!(
            look.outgoing_connections[0].remote,
            "203.0.113.21:2380"
                .parse()
                .unwrap_or(look.outgoing_connections[0].local)
        );
        assert_eq!(
            (look.outgoing_connections.len(), look.incoming_connections.len()),
            (1, 1)
        );
        assert!((look.round_trips_ms["203.0.113.21:2380"] - 25.5).abs() < f64::EPSILON);
        assert!((look.min_round_trips_ms["203.0.113.21:2380"] - 25.1).abs() < f64::EPSILON);
        assert!(look.peers_with_live_streams.contains("203.0.113.21:2380"));
        assert_eq!(
            look.packets_sent_and_lost[&"203.0.113.21".parse::<IpAddr>().unwrap()],
            (1200, 31)
        );
        assert_eq!(look.election_timeout_ms, Some(1000));
        assert_eq!(look.ports_in_use, [(2380, "nc (process 7)".to_owned())]);
        let rejected = RejectedConnections {
            count: 14,
            address: "203.0.113.29".to_owned(),
            error: "tls: \"203.0.113.29\" does not match".to_owned(),
        };
        assert_eq!(look.rejected_connections, [rejected]);
        assert!(look.clock_offset.is_some());
        assert_eq!(look.scheduled_snapshots, None);
    }
}
