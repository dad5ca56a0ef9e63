//! Evaluates a cluster's health: its quorum, the failures that it tolerates, and its problems.

mod fault_tolerance;
mod messages;
mod observation;
mod write_stall;

use std::collections::{BTreeMap, BTreeSet};

use super::peers::cuts::{Cuts, Rescue};
use super::preflight::FSYNC_ERROR_MS;
use super::{ObservedVoterCounts, quorum};
use fault_tolerance::FaultTolerance;

pub use observation::{
    FsyncStats, MemberRole, MembersOutsideConfiguration, ObservedMemberHealth, ObservedPeerConnection, SshLinkOfPair,
};
pub use write_stall::WriteStall;

/// The clock difference above which a problem is reported. etcd warns at the same value (`rafthttp/probing_status.go`):
/// leases and certificates depend on clocks.
const MAX_CLOCK_SKEW_MS: i64 = 1000;
/// The share of its quota from which a database is reported as nearly full. At the quota etcd refuses writes.
const DB_NEARLY_FULL_QUOTA_PERCENT: u64 = 80;
/// A certificate that expires in fewer days than this is reported. An apply would have renewed it much earlier.
const CERTIFICATE_EXPIRY_WARNING_DAYS: i64 = 14;

/// The fewest round trips that an election timeout has to span. This value was stable for half an hour, even with
/// packet loss (docs/guides/latency.md). Below it, one late packet starts an election.
const MIN_ROUND_TRIPS_PER_ELECTION_TIMEOUT: f64 = 6.0;
/// The packet loss from which a path is reported as a problem. The preflight warns at a lower value.
const PACKET_LOSS_PROBLEM_PERCENT: f64 = 1.0;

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

#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr)]
pub enum HealthProblem {
    /// Too few voters are healthy.
    #[strum(serialize = "no-quorum")]
    NoQuorum {
        /// The number of healthy voters.
        healthy: usize,
        quorum_size: usize,
        voters: usize,
    },
    /// Too few voters are known to be healthy, but together with the unreachable ones there may be a quorum.
    #[strum(serialize = "quorum-unknown")]
    QuorumUnknown {
        /// The number of voters that are known to be healthy.
        healthy: usize,
        unreachable: usize,
        quorum_size: usize,
        voters: usize,
    },
    /// A member is cut from the leader, and another member reaches all.
    #[strum(serialize = "stranded")]
    Stranded(Rescue),
    /// The cluster serves quorum reads, but commits no writes.
    #[strum(serialize = "writes-stalled")]
    WritesStalled(WriteStall),
    /// The members do not all follow the same leader.
    #[strum(serialize = "leaders-differ")]
    MembersDisagreeOnLeader,
    /// The named server could not be reached, for the given reason.
    #[strum(serialize = "unreachable")]
    ServerUnreachable { server: String, reason: String },
    /// A member's service does not run. The fields are the server, the service's state, and the command that prints its
    /// log.
    #[strum(serialize = "stopped")]
    ServiceNotRunning { server: String, state: String, log: String },
    /// Another process uses a port of a stopped member. The fields are the server, the port and the process.
    #[strum(serialize = "port-taken")]
    PortInUse { server: String, port: u16, process: String },
    /// The named server's disk is slow: a synchronous write takes this many ms.
    #[strum(serialize = "slow-disk")]
    SlowDisk(String, f64),
    /// The longest round trip is too long for the election timeout. The fields are the pair, its round trip, and the
    /// timeout, both in ms.
    #[strum(serialize = "election-timeout-short")]
    ElectionTimeoutTooShort { pair: ObservedPeerConnection, round_trip_ms: f64, timeout_ms: u32 },
    /// The pair that loses the most packets, with its loss in percent.
    #[strum(serialize = "packet-loss")]
    PacketLoss(ObservedPeerConnection, f64),
    /// The named server's member does not respond or takes part in no quorum, for the given reason.
    #[strum(serialize = "unhealthy")]
    Unhealthy { server: String, reason: String },
    /// The named server's member is not in the member list.
    #[strum(serialize = "not-listed")]
    NotInMemberList(String),
    /// The member list has a member that is on none of the configured servers.
    #[strum(serialize = "foreign-member")]
    MemberOutsideConfiguration(String),
    /// A member has raised an alarm.
    #[strum(serialize = "alarm")]
    Alarm { server: String, alarm: String },
    /// An alarm was raised by a member that is on none of the configured servers. The fields are the member and the
    /// alarm.
    #[strum(serialize = "alarm-elsewhere")]
    AlarmOfMemberOutsideConfiguration { member: String, alarm: String },
    /// The named server's database has reached this percentage of its quota.
    #[strum(serialize = "nearly-full")]
    DatabaseNearlyFull(String, u64),
    /// The members hold different data. The text names the groups that differ.
    #[strum(serialize = "data-differs")]
    MemberDataDiffers(String),
    /// A certificate expires soon, or has expired. The fields are the server, the kind of certificate, and the days
    /// left.
    #[strum(serialize = "certificate-expiry")]
    CertificateExpiry { server: String, kind: String, days: i64 },
    /// The named server's scheduled snapshots fail, for the given reason.
    #[strum(serialize = "snapshots-not-taken")]
    ScheduledSnapshotsFail { server: String, reason: String },
    /// The two servers whose clocks differ most, and the difference in ms.
    #[strum(serialize = "clocks-differ")]
    ClockSkew { behind: String, ahead: String, skew_ms: i64 },
    /// A server's hosts file has the wrong address for a peer.
    #[strum(serialize = "wrong-address")]
    WrongPeerAddressInHostsFile(ObservedPeerConnection),
    #[strum(serialize = "disconnected")]
    PeersDisconnected(ObservedPeerConnection),
}

fn cuts(pairs: &[ObservedPeerConnection]) -> Cuts {
    let is_silent = |pair: &&ObservedPeerConnection| {
        !pair.is_heard && (pair.is_connected == Some(false) || pair.dial_error.is_some())
    };
    pairs.iter().filter(is_silent).map(|pair| (pair.from.clone(), pair.to.clone())).collect()
}

/// The problem to report if a move of the leadership would bring a member back.
pub fn stranded_problem(
    etcd_cluster: Option<&str>,
    members: &BTreeMap<String, ObservedMemberHealth>,
    pairs: &[ObservedPeerConnection],
) -> Option<HealthProblem> {
    let healthy_voters =
        || members.iter().filter(|(_, member)| member.is_healthy() && member.role == Some(MemberRole::Voter));
    let (leader, _) = healthy_voters().find(|(_, member)| member.member_id == member.leader_id)?;
    let voters = healthy_voters().filter_map(|(name, member)| Some((name.as_str(), member.member_id?)));
    Rescue::find(&cuts(pairs), leader, voters, etcd_cluster).map(HealthProblem::Stranded)
}

pub fn evaluate_health(
    members: &BTreeMap<String, ObservedMemberHealth>,
    pairs: &[ObservedPeerConnection],
    outsiders: &MembersOutsideConfiguration,
) -> ClusterHealth {
    let has_member_list = members.values().any(|member| member.role.is_some());
    let voters = || members.iter().filter(|(_, member)| !has_member_list || member.role == Some(MemberRole::Voter));
    let voter_count = voters().count() + outsiders.members.len();
    let (names, healthy_voters): (Vec<_>, Vec<_>) =
        voters().filter(|(_, member)| member.is_healthy()).map(|(name, member)| (name.as_str(), member)).unzip();
    let tolerance = FaultTolerance {
        names: &names,
        healthy_voters: &healthy_voters,
        cuts: cuts(pairs),
        quorum_size: quorum(voter_count),
    };
    let mut networks: BTreeSet<&String> = members.values().map(|member| &member.network).collect();
    networks.retain(|network| tolerance.survives_loss_of(network));
    let clock_skew = largest_clock_skew(members);
    let health = ClusterHealth {
        voters: voter_count,
        quorum_size: tolerance.quorum_size,
        healthy_voters: healthy_voters.len(),
        failures_tolerated: tolerance.failures_tolerated(),
        networks_whose_loss_keeps_quorum: networks.into_iter().cloned().collect(),
        max_clock_skew_ms: clock_skew.as_ref().map_or(0, |skew| skew.ms),
        unreachable_voters: voters().filter(|(_, member)| member.unreachable_reason.is_some()).count(),
        problems: Vec::new(),
    };

    let mut problems = Vec::from_iter(quorum_problem(&health));
    problems.extend(write_stall_problem(members, &healthy_voters, voter_count));
    problems.extend(leader_problem(members));
    problems.extend(members.iter().flat_map(|(name, member)| member_problems(name, member)));
    problems.extend(outsider_problems(outsiders));
    if let Some(skew) = clock_skew.filter(|skew| skew.ms > MAX_CLOCK_SKEW_MS) {
        problems.push(HealthProblem::ClockSkew { behind: skew.behind, ahead: skew.ahead, skew_ms: skew.ms });
    }
    problems.extend(pairs.iter().flat_map(|pair| connection_problems(pair, members)));
    problems.extend(election_timeout_problem(members, pairs));
    problems.extend(packet_loss_problem(pairs));
    ClusterHealth { problems, ..health }
}

fn quorum_problem(health: &ClusterHealth) -> Option<HealthProblem> {
    match health.has_quorum() {
        Some(true) => None,
        Some(false) => Some(HealthProblem::NoQuorum {
            healthy: health.healthy_voters,
            quorum_size: health.quorum_size,
            voters: health.voters,
        }),
        None => Some(HealthProblem::QuorumUnknown {
            healthy: health.healthy_voters,
            unreachable: health.unreachable_voters,
            quorum_size: health.quorum_size,
            voters: health.voters,
        }),
    }
}

fn leader_problem(members: &BTreeMap<String, ObservedMemberHealth>) -> Option<HealthProblem> {
    // A member without a leader reports the ID 0.
    let leaders: BTreeSet<u64> = members.values().filter_map(|member| member.leader_id).filter(|id| *id != 0).collect();
    (leaders.len() > 1).then_some(HealthProblem::MembersDisagreeOnLeader)
}

fn outsider_problems(outsiders: &MembersOutsideConfiguration) -> impl Iterator<Item = HealthProblem> {
    let members = outsiders.members.iter().cloned();
    let alarms = outsiders.alarms.iter().cloned();
    members
        .map(HealthProblem::MemberOutsideConfiguration)
        .chain(alarms.map(|(member, alarm)| HealthProblem::AlarmOfMemberOutsideConfiguration { member, alarm }))
}

fn connection_problems(
    pair: &ObservedPeerConnection,
    members: &BTreeMap<String, ObservedMemberHealth>,
) -> Vec<HealthProblem> {
    let mut problems = Vec::new();
    if let (Some(actual), Some(expected)) = (&pair.hosts_file_address, &pair.expected_address)
        && actual != expected
    {
        problems.push(HealthProblem::WrongPeerAddressInHostsFile(pair.clone()));
    }
    let is_disconnected = pair.is_connected == Some(false) || pair.dial_error.is_some();
    // A peer that is down is already reported as such.
    if is_disconnected && !members.get(&pair.to).is_some_and(ObservedMemberHealth::is_down) {
        problems.push(HealthProblem::PeersDisconnected(pair.clone()));
    }
    problems
}

/// The problem to report if writes stall. One healthy voter's report is enough: its read shows that it has applied all
/// that is committed.
fn write_stall_problem(
    members: &BTreeMap<String, ObservedMemberHealth>,
    healthy_members: &[&ObservedMemberHealth],
    voters: usize,
) -> Option<HealthProblem> {
    let id = healthy_members.iter().find(|member| member.writes_are_stalled)?.leader_id?;
    let leader = members.iter().find(|(_, member)| member.member_id == Some(id));
    Some(HealthProblem::WritesStalled(WriteStall {
        leader_server: leader.map(|(name, _)| name.clone()),
        stop_leader_command: leader.map(|(_, member)| member.stop_service_command.clone()).unwrap_or_default(),
        voters,
        healthy_followers: healthy_members.iter().filter(|member| member.member_id != Some(id)).count(),
    }))
}

/// The problem to report if the longest round trip between two servers is too long for the shortest election timeout.
fn election_timeout_problem(
    members: &BTreeMap<String, ObservedMemberHealth>,
    pairs: &[ObservedPeerConnection],
) -> Option<HealthProblem> {
    let election_timeout_ms = members.values().filter_map(|member| member.election_timeout_ms).min()?;
    // Each direction has its own connections, so the shorter round trip excludes a delay of only one of them.
    let shorter_round_trip = |pair: &ObservedPeerConnection| {
        let reverse = pairs.iter().find(|reverse| reverse.from == pair.to && reverse.to == pair.from);
        Some(pair.round_trip_ms?.min(reverse?.round_trip_ms?))
    };
    let (pair, longest_ms) = pairs
        .iter()
        .filter_map(|pair| Some((pair, shorter_round_trip(pair)?)))
        .max_by(|(_, a), (_, b)| a.total_cmp(b))?;
    is_round_trip_too_long_for_election(longest_ms, election_timeout_ms).then(|| {
        HealthProblem::ElectionTimeoutTooShort {
            pair: pair.clone(),
            round_trip_ms: longest_ms,
            timeout_ms: election_timeout_ms,
        }
    })
}

/// The problem to report if the pair that loses the most packets reaches the threshold.
fn packet_loss_problem(pairs: &[ObservedPeerConnection]) -> Option<HealthProblem> {
    let losses = pairs.iter().filter_map(|pair| Some((pair, pair.loss_percent()?)));
    let (pair, percent) = losses.max_by(|(_, a), (_, b)| a.total_cmp(b))?;
    (percent >= PACKET_LOSS_PROBLEM_PERCENT).then(|| HealthProblem::PacketLoss(pair.clone(), percent))
}

fn member_problems(name: &str, member: &ObservedMemberHealth) -> Vec<HealthProblem> {
    let name = || name.to_owned();
    let mut problems = Vec::new();
    if let Some(reason) = &member.unreachable_reason {
        problems.push(HealthProblem::ServerUnreachable { server: name(), reason: reason.clone() });
    } else if let Some(state) = &member.service_state_if_not_running {
        problems.push(HealthProblem::ServiceNotRunning {
            server: name(),
            state: state.clone(),
            log: member.log_command.clone(),
        });
    } else if let Some(reason) = &member.unhealthy_reason {
        problems.push(HealthProblem::Unhealthy { server: name(), reason: reason.clone() });
    }

    for (port, process) in &member.ports_in_use {
        problems.push(HealthProblem::PortInUse { server: name(), port: *port, process: process.clone() });
    }
    problems.extend(mean_fsync_ms_if_slow(member.fsyncs).map(|ms| HealthProblem::SlowDisk(name(), ms)));
    if member.role == Some(MemberRole::NotInMemberList) {
        problems.push(HealthProblem::NotInMemberList(name()));
    }
    for alarm in &member.alarms {
        problems.push(HealthProblem::Alarm { server: name(), alarm: alarm.clone() });
    }
    if let Some((size, quota)) = member.db_size_and_quota.filter(|(_, quota)| *quota > 0) {
        let percent = size.saturating_mul(100) / quota;
        if percent >= DB_NEARLY_FULL_QUOTA_PERCENT {
            problems.push(HealthProblem::DatabaseNearlyFull(name(), percent));
        }
    }
    for (kind, &days) in &member.days_to_certificate_expiry {
        if days < CERTIFICATE_EXPIRY_WARNING_DAYS {
            problems.push(HealthProblem::CertificateExpiry { server: name(), kind: kind.clone(), days });
        }
    }
    if let Some(error) = &member.scheduled_snapshot_error {
        problems.push(HealthProblem::ScheduledSnapshotsFail { server: name(), reason: error.clone() });
    }
    problems
}

/// Whether a round trip is too long for an election timeout, both in ms.
fn is_round_trip_too_long_for_election(round_trip: f64, election_timeout_ms: u32) -> bool {
    round_trip * MIN_ROUND_TRIPS_PER_ELECTION_TIMEOUT > f64::from(election_timeout_ms)
}

/// A warning about a member that passed verification.
#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr)]
pub enum HealthWarning {
    /// The member's disk is slow: a synchronous write takes this many ms.
    #[strum(serialize = "member-slow-disk")]
    SlowDisk(f64),
    /// The server's clock differs by this many ms from that of the machine that runs Terraform.
    #[strum(serialize = "member-clock-offset")]
    ClockSkew(i64),
    /// The round trip to a peer is too long for the election timeout. The fields are the peer, the round trip and the
    /// timeout, both in ms.
    #[strum(serialize = "member-peer-too-far")]
    RoundTripToPeerTooLong { peer: String, round_trip_ms: f64, timeout_ms: u32 },
}

/// Warnings about the disk (see [`mean_fsync_ms_if_slow`]), the clock and the round trips to peers. `clock` is the
/// offset and its uncertainty. Times are in ms.
pub fn health_warnings(
    fsyncs: Option<FsyncStats>,
    clock: Option<(i64, i64)>,
    round_trips: &BTreeMap<String, f64>,
    election_timeout_ms: u32,
) -> Vec<HealthWarning> {
    let mut warnings: Vec<HealthWarning> =
        mean_fsync_ms_if_slow(fsyncs).map(HealthWarning::SlowDisk).into_iter().collect();
    if let Some((offset, uncertainty)) = clock
        && offset.saturating_abs().saturating_sub(uncertainty) > MAX_CLOCK_SKEW_MS
    {
        warnings.push(HealthWarning::ClockSkew(offset));
    }
    if let Some((peer, &ms)) = round_trips.iter().max_by(|(_, a), (_, b)| a.total_cmp(b))
        && is_round_trip_too_long_for_election(ms, election_timeout_ms)
    {
        warnings.push(HealthWarning::RoundTripToPeerTooLong {
            peer: peer.clone(),
            round_trip_ms: ms,
            timeout_ms: election_timeout_ms,
        });
    }
    warnings
}

/// The mean time of a synchronous write in ms, if the disk is slow. A single stall does not count.
pub fn mean_fsync_ms_if_slow(fsyncs: Option<FsyncStats>) -> Option<f64> {
    let stats = fsyncs.filter(FsyncStats::has_enough_samples)?;
    let most_are_slow = || stats.slow_count * 2 > stats.count;
    (stats.mean_ms > FSYNC_ERROR_MS && most_are_slow()).then_some(stats.mean_ms)
}

/// Two servers, and a lower bound of the difference between their clocks.
struct ClockSkew {
    behind: String,
    ahead: String,
    ms: i64,
}

fn largest_clock_skew(members: &BTreeMap<String, ObservedMemberHealth>) -> Option<ClockSkew> {
    let clocks = || members.iter().filter_map(|(name, member)| Some((name, member.clock_offset_and_uncertainty_ms?)));
    let mut skews = Vec::new();
    for (behind, (behind_ms, behind_uncertainty)) in clocks() {
        for (ahead, (ahead_ms, ahead_uncertainty)) in clocks() {
            let ms =
                ahead_ms.saturating_sub(behind_ms).saturating_sub(behind_uncertainty).saturating_sub(ahead_uncertainty);
            skews.push(ClockSkew { behind: behind.clone(), ahead: ahead.clone(), ms: ms.max(0) });
        }
    }
    skews.into_iter().max_by_key(|skew| skew.ms)
}

#[cfg(test)]
mod tests;
