//! Evaluates a cluster's health: its quorum, the failures that it tolerates, and its problems.

mod messages;
mod write_stall;

use std::collections::{BTreeMap, BTreeSet};

use super::cuts::{Cuts, Rescue};
use super::preflight::{FSYNC_ERROR_MS, packet_loss_percent};
use super::{ObservedVoterCounts, quorum};

pub use write_stall::WriteStall;

/// The clock difference above which a problem is reported. etcd warns at the same value (`rafthttp/probing_status.go`):
/// leases and certificates depend on clocks.
const MAX_CLOCK_SKEW_MS: i64 = 1000;
/// The share of its quota from which a database is reported as nearly full. At the quota etcd refuses writes.
const DB_NEARLY_FULL_QUOTA_PERCENT: u64 = 80;
/// A certificate that expires in fewer days than this is reported. An apply would have renewed it much earlier.
const CERTIFICATE_EXPIRY_WARNING_DAYS: i64 = 14;

/// The fewest synchronous writes from which a disk's speed is evaluated.
const MIN_FSYNC_SAMPLES: u64 = 3;
/// The fewest round trips that an election timeout has to span. This value was stable for half an hour, even with
/// packet loss (docs/guides/latency.md). Below it, one late packet starts an election.
const MIN_ROUND_TRIPS_PER_ELECTION_TIMEOUT: f64 = 6.0;
/// The packet loss from which a path is reported as a problem. The preflight warns at a lower value.
const PACKET_LOSS_PROBLEM_PERCENT: f64 = 1.0;
/// The fewest sent packets from which a loss rate is computed. With fewer, one packet that was retransmitted many times
/// in a short outage would distort it.
const MIN_PACKETS_FOR_LOSS_RATE: u64 = 500;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedMemberHealth {
    pub network: String,
    /// Whether other networks reach the server only through a relay.
    pub outbound_only: bool,
    /// Why the server could not be reached; `None` if it was.
    pub unreachable_reason: Option<String>,
    /// The state of the member's service, such as `failed`; `None` if the service runs.
    pub service_state_if_not_running: Option<String>,
    /// The command that prints the log of the member's service.
    pub log_command: String,
    /// The command that stops the member's service.
    pub stop_service_command: String,
    /// Why etcd does not respond, or takes part in no quorum; `None` if it is healthy.
    pub unhealthy_reason: Option<String>,
    /// Whether reads through this member succeed while writes do not.
    pub writes_are_stalled: bool,
    pub member_id: Option<u64>,
    /// The member's role in the member list; `None` if no member could be queried.
    pub role: Option<MemberRole>,
    /// The ID of the leader that this member reports.
    pub leader_id: Option<u64>,
    /// The member's ports that another process uses, each with that process.
    pub ports_in_use: Vec<(u16, String)>,
    pub election_timeout_ms: Option<u32>,
    /// Statistics of the member's synchronous writes to its disk.
    pub fsyncs: Option<FsyncStats>,
    /// The member's alarms, `NOSPACE` or `CORRUPT`.
    pub alarms: BTreeSet<String>,
    /// The size of the member's database and its quota, both in bytes.
    pub db_size_and_quota: Option<(u64, u64)>,
    /// The server's clock minus that of the machine that runs Terraform, and the uncertainty of this offset, both in
    /// ms.
    pub clock_offset_and_uncertainty_ms: Option<(i64, i64)>,
    /// The days until each certificate expires, by kind; negative once it has expired.
    pub days_to_certificate_expiry: BTreeMap<String, i64>,
    /// Why the server's scheduled snapshots fail, if it has a schedule and they do.
    pub scheduled_snapshot_error: Option<String>,
}

impl ObservedMemberHealth {
    fn is_healthy(&self) -> bool {
        self.unreachable_reason.is_none()
            && self.service_state_if_not_running.is_none()
            && self.unhealthy_reason.is_none()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FsyncStats {
    pub count: u64,
    pub mean_ms: f64,
    /// How many of the writes took more than 64 ms.
    pub slow_count: u64,
}

impl FsyncStats {
    /// Whether there were enough writes to evaluate the disk's speed.
    pub fn has_enough_samples(&self) -> bool {
        self.count >= MIN_FSYNC_SAMPLES
    }
}

impl From<(u64, f64, u64)> for FsyncStats {
    fn from((count, mean_ms, slow_count): (u64, f64, u64)) -> Self {
        Self {
            count,
            mean_ms,
            slow_count,
        }
    }
}

/// A member's role in the member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    Voter,
    /// The member receives the log, and does not vote yet.
    Learner,
    /// The member is not in the member list.
    NotInMemberList,
}

/// The observed state of the connection from one member to another.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedPeerConnection {
    pub from: String,
    /// The server that `from` connects to.
    pub to: String,
    /// The address that the hosts file of `from` has for `to`.
    pub hosts_file_address: Option<String>,
    /// The address that `from` should have for `to`.
    pub expected_address: Option<String>,
    /// The peer port that `from` dials.
    pub port: u16,
    /// Whether a raft stream is active; `None` if `from` could not be queried.
    pub is_connected: Option<bool>,
    /// Whether a stream has just delivered data. etcd counts a dead stream as active for minutes.
    pub is_heard: bool,
    /// Why a test connection failed; `None` if it succeeded or was not tried.
    pub dial_error: Option<String>,
    /// The connections from `from` that `to` rejected: how many, their source address, and etcd's reason.
    pub rejections_with_source_and_reason: Option<(u64, String, String)>,
    pub round_trip_ms: Option<f64>,
    /// How many packets were sent on the current connections, and how many of them were lost.
    pub packets_sent_and_lost: Option<(u64, u64)>,
}

impl ObservedPeerConnection {
    /// The percentage of lost packets; `None` if too few were sent to compute it.
    pub fn loss_percent(&self) -> Option<f64> {
        let (sent, lost) = self
            .packets_sent_and_lost
            .filter(|(sent, _)| *sent >= MIN_PACKETS_FOR_LOSS_RATE)?;
        packet_loss_percent(lost, sent)
    }
}

/// The members that are on none of the configured servers, and their alarms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembersOutsideConfiguration {
    /// The listed members that are on no configured server, each with its addresses.
    pub members: Vec<String>,
    /// The alarms of such members, as (member, alarm). This includes removed members, since an alarm stays when its
    /// member has left.
    pub alarms: Vec<(String, String)>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterHealth {
    /// The number of voting members, or the number of servers if the member list is not known.
    pub voters: usize,
    /// How many voters form a quorum.
    pub quorum_size: usize,
    pub healthy_voters: usize,
    /// How many more healthy voters may fail.
    pub failures_tolerated: usize,
    /// The networks that may be lost, one at a time, with a quorum left.
    pub networks_whose_loss_keeps_quorum: Vec<String>,
    /// A lower bound of the largest difference between two servers' clocks, in milliseconds.
    pub max_clock_skew_ms: i64,
    /// How many voters are on unreachable servers.
    pub unreachable_voters: usize,
    pub problems: Vec<HealthProblem>,
}

impl ClusterHealth {
    /// Whether there is a quorum; `None` if the unreachable servers may hold one, or complete it.
    pub fn has_quorum(&self) -> Option<bool> {
        let voters = ObservedVoterCounts {
            total: self.voters,
            healthy: self.healthy_voters,
            unreachable: self.unreachable_voters,
            // Each member was queried with a read that a quorum confirms, which is stronger evidence than a leader.
            has_leader: None,
        };
        voters.have_quorum()
    }
}

#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub enum HealthProblem {
    /// Too few voters are healthy.
    NoQuorum {
        /// The number of healthy voters.
        healthy: usize,
        quorum_size: usize,
        voters: usize,
    },
    /// Too few voters are known to be healthy, but together with the unreachable ones there may be a quorum.
    QuorumUnknown {
        /// The number of voters that are known to be healthy.
        healthy: usize,
        unreachable: usize,
        quorum_size: usize,
        voters: usize,
    },
    /// A member is cut from the leader, and another member reaches all.
    Stranded(Rescue),
    /// The cluster serves quorum reads, but commits no writes.
    WritesStalled(WriteStall),
    /// The members do not all follow the same leader.
    #[strum(serialize = "leaders-differ")]
    MembersDisagreeOnLeader,
    /// The named server could not be reached, for the given reason.
    #[strum(serialize = "unreachable")]
    ServerUnreachable(String, String),
    /// A member's service does not run. The fields are the server, the service's state, and the command that prints its
    /// log.
    #[strum(serialize = "stopped")]
    ServiceNotRunning(String, String, String),
    /// Another process uses a port of a stopped member. The fields are the server, the port and the process.
    #[strum(serialize = "port-taken")]
    PortInUse(String, u16, String),
    /// The named server's disk is slow: a synchronous write takes this many ms.
    SlowDisk(String, f64),
    /// The longest round trip is too long for the election timeout. The fields are the pair, its round trip, and the
    /// timeout, both in ms.
    #[strum(serialize = "election-timeout-short")]
    ElectionTimeoutTooShort(ObservedPeerConnection, f64, u32),
    /// The pair that loses the most packets, with its loss in percent.
    #[strum(serialize = "packet-loss")]
    PacketLoss(ObservedPeerConnection, f64),
    /// The named server's member does not respond or takes part in no quorum, for the given reason.
    Unhealthy(String, String),
    /// The named server's member is not in the member list.
    #[strum(serialize = "not-listed")]
    NotInMemberList(String),
    /// The member list has a member that is on none of the configured servers.
    #[strum(serialize = "foreign-member")]
    MemberOutsideConfiguration(String),
    /// A member has raised an alarm. The fields are its server and the alarm.
    Alarm(String, String),
    /// An alarm was raised by a member that is on none of the configured servers. The fields are the member and the
    /// alarm.
    #[strum(serialize = "alarm-elsewhere")]
    AlarmOfMemberOutsideConfiguration(String, String),
    /// The named server's database has reached this percentage of its quota.
    #[strum(serialize = "nearly-full")]
    DatabaseNearlyFull(String, u64),
    /// The members hold different data. The text names the groups that differ.
    #[strum(serialize = "data-differs")]
    MemberDataDiffers(String),
    /// A certificate expires soon, or has expired. The fields are the server, the kind of certificate, and the days
    /// left.
    #[strum(serialize = "certificate-expiry")]
    CertificateExpiry(String, String, i64),
    /// The named server's scheduled snapshots fail, for the given reason.
    #[strum(serialize = "snapshots-not-taken")]
    ScheduledSnapshotsFail(String, String),
    /// The two servers whose clocks differ most, and the difference in ms.
    #[strum(serialize = "clocks-differ")]
    ClockSkew(String, String, i64),
    /// A server's hosts file has the wrong address for a peer.
    #[strum(serialize = "wrong-address")]
    WrongPeerAddressInHostsFile(ObservedPeerConnection),
    #[strum(serialize = "disconnected")]
    PeersDisconnected(ObservedPeerConnection),
}

/// The size of the largest group of members that still reach each other, if only those that satisfy `stays` remain.
fn largest_connected_group(members: &[&ObservedMemberHealth], stays: impl Fn(&ObservedMemberHealth) -> bool) -> usize {
    let staying = || members.iter().filter(|member| stays(member));
    let has_relay = staying().any(|member| !member.outbound_only);
    staying()
        .map(|one| {
            staying()
                .filter(|other| has_relay || other.network == one.network)
                .count()
        })
        .max()
        .unwrap_or_default()
}

fn cuts(pairs: &[ObservedPeerConnection]) -> Cuts {
    let is_silent = |pair: &&ObservedPeerConnection| {
        !pair.is_heard && (pair.is_connected == Some(false) || pair.dial_error.is_some())
    };
    pairs
        .iter()
        .filter(is_silent)
        .map(|pair| (pair.from.clone(), pair.to.clone()))
        .collect()
}

/// The problem to report if a move of the leadership would bring a member back.
pub fn stranded_problem(
    cluster: &str,
    members: &BTreeMap<String, ObservedMemberHealth>,
    pairs: &[ObservedPeerConnection],
) -> Option<HealthProblem> {
    let healthy = || {
        members
            .iter()
            .filter(|(_, member)| member.is_healthy() && member.role == Some(MemberRole::Voter))
    };
    let (leader, _) = healthy().find(|(_, member)| member.member_id == member.leader_id)?;
    let voters = healthy().filter_map(|(name, member)| Some((name.as_str(), member.member_id?)));
    Rescue::find(&cuts(pairs), leader, voters, Some(cluster)).map(HealthProblem::Stranded)
}

pub fn evaluate_health(
    members: &BTreeMap<String, ObservedMemberHealth>,
    pairs: &[ObservedPeerConnection],
    elsewhere: &MembersOutsideConfiguration,
) -> ClusterHealth {
    let listed = members.values().any(|member| member.role.is_some());
    let votes = |member: &ObservedMemberHealth| !listed || member.role == Some(MemberRole::Voter);
    let voters = members.values().filter(|member| votes(member)).count() + elsewhere.members.len();
    let needed = quorum(voters);
    let healthy_members: Vec<&ObservedMemberHealth> = members
        .values()
        .filter(|member| votes(member) && member.is_healthy())
        .collect();
    let healthy_voters = healthy_members.len();
    let networks: BTreeSet<&String> = members.values().map(|member| &member.network).collect();
    let cuts = cuts(pairs);
    let fatal_failures = |lost: Option<&String>| {
        let staying = members
            .iter()
            .filter(|(_, member)| votes(member) && member.is_healthy() && Some(&member.network) != lost);
        cuts.failures_to_end_quorum(&staying.map(|(name, _)| name.as_str()).collect::<Vec<_>>(), needed)
    };
    let expendable = networks
        .into_iter()
        .filter(|lost| fatal_failures(Some(lost)) > 0)
        .filter(|lost| largest_connected_group(&healthy_members, |member| member.network != **lost) >= needed);
    // In the worst case all relays fail first.
    let relays = healthy_members.iter().filter(|member| !member.outbound_only).count();
    let by_links = (relays + largest_connected_group(&healthy_members, |member| member.outbound_only))
        .saturating_sub(needed)
        .max(relays.saturating_sub(1));
    let mut health = ClusterHealth {
        voters,
        quorum_size: needed,
        healthy_voters,
        failures_tolerated: fatal_failures(None).saturating_sub(1).min(by_links),
        networks_whose_loss_keeps_quorum: expendable.cloned().collect(),
        max_clock_skew_ms: 0,
        unreachable_voters: members
            .values()
            .filter(|member| votes(member) && member.unreachable_reason.is_some())
            .count(),
        problems: Vec::new(),
    };
    match health.has_quorum() {
        Some(true) => {}
        Some(false) => health.problems.push(HealthProblem::NoQuorum {
            healthy: healthy_voters,
            quorum_size: needed,
            voters,
        }),
        None => health.problems.push(HealthProblem::QuorumUnknown {
            healthy: healthy_voters,
            unreachable: health.unreachable_voters,
            quorum_size: needed,
            voters,
        }),
    }
    health
        .problems
        .extend(write_stall_problem(members, &healthy_members, voters));
    let leaders: BTreeSet<u64> = members
        .values()
        .filter_map(|member| member.leader_id)
        .filter(|id| *id != 0)
        .collect();
    if leaders.len() > 1 {
        health.problems.push(HealthProblem::MembersDisagreeOnLeader);
    }
    for (name, member) in members {
        health.problems.extend(member_problems(name, member));
    }
    health.problems.extend(
        elsewhere
            .members
            .iter()
            .cloned()
            .map(HealthProblem::MemberOutsideConfiguration),
    );
    let alarms = elsewhere.alarms.iter().cloned();
    health
        .problems
        .extend(alarms.map(|(who, alarm)| HealthProblem::AlarmOfMemberOutsideConfiguration(who, alarm)));
    if let Some((one, other, apart)) = largest_clock_skew(members) {
        health.max_clock_skew_ms = apart;
        if apart > MAX_CLOCK_SKEW_MS {
            health.problems.push(HealthProblem::ClockSkew(one, other, apart));
        }
    }
    for pair in pairs {
        if pair.hosts_file_address.is_some()
            && pair.expected_address.is_some()
            && pair.hosts_file_address != pair.expected_address
        {
            health
                .problems
                .push(HealthProblem::WrongPeerAddressInHostsFile(pair.clone()));
        }
        // A peer that is down is already reported as such.
        let down = |member: &ObservedMemberHealth| {
            member.unreachable_reason.is_some() || member.service_state_if_not_running.is_some()
        };
        let disconnected = pair.is_connected == Some(false) || pair.dial_error.is_some();
        if disconnected && !members.get(&pair.to).is_some_and(down) {
            health.problems.push(HealthProblem::PeersDisconnected(pair.clone()));
        }
    }
    health.problems.extend(election_timeout_problem(members, pairs));
    health.problems.extend(packet_loss_problem(pairs));
    health
}

/// The problem to report if writes stall. One healthy voter's report is enough: its read shows that it has applied all
/// that is committed.
fn write_stall_problem(
    members: &BTreeMap<String, ObservedMemberHealth>,
    healthy_members: &[&ObservedMemberHealth],
    voters: usize,
) -> Option<HealthProblem> {
    let id = healthy_members
        .iter()
        .find(|member| member.writes_are_stalled)?
        .leader_id?;
    let leader = members.iter().find(|(_, member)| member.member_id == Some(id));
    Some(HealthProblem::WritesStalled(WriteStall {
        leader_server: leader.map(|(name, _)| name.clone()),
        stop_leader_command: leader
            .map(|(_, member)| member.stop_service_command.clone())
            .unwrap_or_default(),
        voters,
        healthy_followers: healthy_members
            .iter()
            .filter(|member| member.member_id != Some(id))
            .count(),
    }))
}

/// The problem to report if the longest round trip between two servers is too long for the shortest election timeout.
fn election_timeout_problem(
    members: &BTreeMap<String, ObservedMemberHealth>,
    pairs: &[ObservedPeerConnection],
) -> Option<HealthProblem> {
    let election = members.values().filter_map(|member| member.election_timeout_ms).min()?;
    // Each direction has its own connections, so the shorter round trip excludes a delay of only one of them.
    let shorter = |pair: &ObservedPeerConnection| {
        let back = pairs.iter().find(|back| back.from == pair.to && back.to == pair.from);
        Some(pair.round_trip_ms?.min(back?.round_trip_ms?))
    };
    let (pair, longest) = pairs
        .iter()
        .filter_map(|pair| Some((pair, shorter(pair)?)))
        .max_by(|one, other| one.1.total_cmp(&other.1))?;
    is_round_trip_too_long_for_election(longest, election)
        .then(|| HealthProblem::ElectionTimeoutTooShort(pair.clone(), longest, election))
}

/// The problem to report if the pair that loses the most packets reaches the threshold.
fn packet_loss_problem(pairs: &[ObservedPeerConnection]) -> Option<HealthProblem> {
    let losses = pairs.iter().filter_map(|pair| Some((pair, pair.loss_percent()?)));
    let (pair, most) = losses.max_by(|one, other| one.1.total_cmp(&other.1))?;
    (most >= PACKET_LOSS_PROBLEM_PERCENT).then(|| HealthProblem::PacketLoss(pair.clone(), most))
}

fn member_problems(name: &str, member: &ObservedMemberHealth) -> Vec<HealthProblem> {
    let name = || name.to_owned();
    let mut problems = Vec::new();
    match (
        &member.unreachable_reason,
        &member.service_state_if_not_running,
        &member.unhealthy_reason,
    ) {
        (Some(why), ..) => problems.push(HealthProblem::ServerUnreachable(name(), why.clone())),
        (None, Some(state), _) => problems.push(HealthProblem::ServiceNotRunning(
            name(),
            state.clone(),
            member.log_command.clone(),
        )),
        (None, None, Some(why)) => problems.push(HealthProblem::Unhealthy(name(), why.clone())),
        (None, None, None) => {}
    }
    problems.extend(
        member
            .ports_in_use
            .iter()
            .map(|(port, process)| HealthProblem::PortInUse(name(), *port, process.clone())),
    );
    problems.extend(mean_fsync_ms_if_slow(member.fsyncs).map(|ms| HealthProblem::SlowDisk(name(), ms)));
    if member.role == Some(MemberRole::NotInMemberList) {
        problems.push(HealthProblem::NotInMemberList(name()));
    }
    problems.extend(
        member
            .alarms
            .iter()
            .map(|alarm| HealthProblem::Alarm(name(), alarm.clone())),
    );
    if let Some((size, quota)) = member.db_size_and_quota.filter(|(_, quota)| *quota > 0) {
        let percent = size.saturating_mul(100) / quota;
        if percent >= DB_NEARLY_FULL_QUOTA_PERCENT {
            problems.push(HealthProblem::DatabaseNearlyFull(name(), percent));
        }
    }
    let ending = member
        .days_to_certificate_expiry
        .iter()
        .filter(|(_, days)| **days < CERTIFICATE_EXPIRY_WARNING_DAYS);
    problems.extend(ending.map(|(kind, days)| HealthProblem::CertificateExpiry(name(), kind.clone(), *days)));
    problems.extend(
        member
            .scheduled_snapshot_error
            .iter()
            .map(|why| HealthProblem::ScheduledSnapshotsFail(name(), why.clone())),
    );
    problems
}

/// Whether a round trip is too long for an election timeout, both in ms.
fn is_round_trip_too_long_for_election(round_trip: f64, election: u32) -> bool {
    round_trip * MIN_ROUND_TRIPS_PER_ELECTION_TIMEOUT > f64::from(election)
}

/// A warning about a member that passed verification.
#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "member-")]
pub enum HealthWarning {
    /// The member's disk is slow: a synchronous write takes this many ms.
    SlowDisk(f64),
    /// The server's clock differs by this many ms from that of the machine that runs Terraform.
    #[strum(serialize = "clock-offset")]
    ClockSkew(i64),
    /// The round trip to a peer is too long for the election timeout. The fields are the peer, the round trip and the
    /// timeout, both in ms.
    #[strum(serialize = "peer-too-far")]
    RoundTripToPeerTooLong(String, f64, u32),
}

/// Warnings about the disk (see [`mean_fsync_ms_if_slow`]), the clock and the round trips to peers. `clock` is the
/// offset and its uncertainty. Times are in ms.
pub fn health_warnings(
    fsyncs: Option<FsyncStats>,
    clock: Option<(i64, i64)>,
    round_trips: &BTreeMap<String, f64>,
    election: u32,
) -> Vec<HealthWarning> {
    let mut warnings: Vec<HealthWarning> = mean_fsync_ms_if_slow(fsyncs)
        .map(HealthWarning::SlowDisk)
        .into_iter()
        .collect();
    let apart = clock.map(|(ms, uncertainty)| (ms, ms.saturating_abs().saturating_sub(uncertainty)));
    warnings.extend(
        apart
            .filter(|(_, least)| *least > MAX_CLOCK_SKEW_MS)
            .map(|(ms, _)| HealthWarning::ClockSkew(ms)),
    );
    let farthest = round_trips.iter().max_by(|one, other| one.1.total_cmp(other.1));
    let far = farthest.filter(|(_, ms)| is_round_trip_too_long_for_election(**ms, election));
    warnings.extend(far.map(|(peer, ms)| HealthWarning::RoundTripToPeerTooLong(peer.clone(), *ms, election)));
    warnings
}

/// The mean time of a synchronous write in ms, if the disk is slow. A single stall does not count.
pub fn mean_fsync_ms_if_slow(fsyncs: Option<FsyncStats>) -> Option<f64> {
    let slow = fsyncs
        .filter(|all| all.has_enough_samples() && all.mean_ms > FSYNC_ERROR_MS && all.slow_count * 2 > all.count)?;
    Some(slow.mean_ms)
}

/// The two servers whose clocks differ most, and a lower bound of the difference in ms.
fn largest_clock_skew(members: &BTreeMap<String, ObservedMemberHealth>) -> Option<(String, String, i64)> {
    let clocks: Vec<(&String, i64, i64)> = members
        .iter()
        .filter_map(|(name, member)| {
            member
                .clock_offset_and_uncertainty_ms
                .map(|(ms, uncertainty)| (name, ms, uncertainty))
        })
        .collect();
    let pairs = clocks
        .iter()
        .flat_map(|one| clocks.iter().map(move |other| (one, other)));
    let apart = pairs.map(|((behind, low, low_wrong), (ahead, high, high_wrong))| {
        let least = high
            .saturating_sub(*low)
            .saturating_sub(*low_wrong)
            .saturating_sub(*high_wrong);
        ((*behind).clone(), (*ahead).clone(), least.max(0))
    });
    apart.max_by_key(|(_, _, least)| *least)
}

#[cfg(test)]
mod tests;
