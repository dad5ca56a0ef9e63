//! Judges a cluster's health: its quorum, the failures that it tolerates, and its problems.

mod messages;
mod stall;

use std::collections::{BTreeMap, BTreeSet};

use super::preflight::{FSYNC_ERROR_MS, packet_loss_percent};
use super::{ObservedVoters, quorum};

pub use stall::WriteStall;

/// etcd itself warns from here on (`rafthttp/probing_status.go`): leases and certificates depend on clocks.
const MAX_CLOCK_SKEW_MS: i64 = 1000;
/// At the quota etcd refuses writes.
const NEARLY_FULL_PERCENT: u64 = 80;
/// An apply renews certificates long before; one that is so near its end was forgotten.
const CERTIFICATE_EXPIRY_WARNING_DAYS: i64 = 14;

/// Fewer synchronous writes than this say nothing.
const MIN_FSYNC_SAMPLES: u64 = 3;
/// An election timeout of so many round trips was stable for half an hour, on a line that loses packets too (docs/guides/latency.md). Below
/// that one packet that is late starts an election.
const MIN_ROUND_TRIPS_PER_ELECTION: f64 = 6.0;
/// A line that loses more is poor; the preflight warns earlier.
const PACKET_LOSS_PROBLEM_PERCENT: f64 = 1.0;
/// Fewer packets than this say nothing: one that was lost in a short outage was sent again many times.
const MIN_PACKET_SAMPLES: u64 = 500;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedMemberHealth {
    pub network: String,
    /// Whether other networks reach it only through a server that is not so.
    pub outbound_only: bool,
    /// Whether the server was reached; if not, why.
    pub unreachable_reason: Option<String>,
    /// The state of its service if that does not run, such as `failed`.
    pub inactive_service_state: Option<String>,
    /// The command that prints the log of its service.
    pub log_command: String,
    /// The command that stops its service.
    pub stop_command: String,
    /// Why etcd does not answer, or takes part in no quorum.
    pub unhealthy_reason: Option<String>,
    /// Whether reads through it pass, and writes do not.
    pub writes_are_stalled: bool,
    /// Its ID in the member list.
    pub member_id: Option<u64>,
    /// Its role in the member list; `None` if no member could be asked.
    pub role: Option<MemberRole>,
    /// The ID of the leader that it knows.
    pub leader_id: Option<u64>,
    /// Ports of its member that another process has, and which.
    pub ports_in_use: Vec<(u16, String)>,
    /// The election timeout that it has, in ms.
    pub election_timeout_ms: Option<u32>,
    /// Synchronous writes to its disk.
    pub fsyncs: Option<FsyncStats>,
    /// Its alarms, `NOSPACE` or `CORRUPT`.
    pub alarms: BTreeSet<String>,
    /// Bytes in its backend, and how many it may have.
    pub db_size_and_quota: Option<(u64, u64)>,
    /// Its server's clock minus ours in milliseconds, and how much of that may be wrong.
    pub clock_offset_ms: Option<(i64, i64)>,
    /// The days until each certificate ends, by kind; negative after that.
    pub days_to_certificate_expiry: BTreeMap<String, i64>,
    /// Why its server takes no snapshots by itself, where it is to.
    pub scheduled_snapshot_error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FsyncStats {
    pub count: u64,
    pub mean_ms: f64,
    /// How many of them took more than 64 ms.
    pub slow_count: u64,
}

impl FsyncStats {
    /// Whether they are enough to say anything.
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
    /// It is to vote one day.
    Learner,
    /// The member list doesn't have it.
    NotListed,
}

/// The observed state of one directed pair.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedPair {
    pub from: String,
    /// The server that it connects to.
    pub to: String,
    /// The address that `from` has for `to`, as its hosts file says.
    pub hosts_file_address: Option<String>,
    /// The address that it should have.
    pub expected_address: Option<String>,
    /// The port that it dials.
    pub port: u16,
    /// Whether a stream is active; `None` where `from` could not be asked.
    pub is_connected: Option<bool>,
    /// Why a connection that was tried now did not come about; `None` if it did, or was not tried.
    pub dial_error: Option<String>,
    /// Where `to` rejected connections from `from`: how many, from which address, and etcd's reason.
    pub rejected_connections: Option<(u64, String, String)>,
    pub round_trip_ms: Option<f64>,
    /// How many packets were sent on the connections that there are, and how many of them were lost.
    pub packets_sent_and_lost: Option<(u64, u64)>,
}

impl ObservedPair {
    /// How many of a hundred packets are lost, where enough were sent to say so.
    pub fn loss_percent(&self) -> Option<f64> {
        let (sent, lost) = self
            .packets_sent_and_lost
            .filter(|(sent, _)| *sent >= MIN_PACKET_SAMPLES)?;
        packet_loss_percent(lost, sent)
    }
}

/// The members that are on none of the servers, and their alarms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembersWithoutServer {
    /// The members that its list has, with their addresses.
    pub members: Vec<String>,
    /// The alarms of members that it has, or had: a member's alarm stays when the member has left. Each entry is (member, alarm).
    pub alarms: Vec<(String, String)>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterHealth {
    /// How many members vote. Before the member list is known: how many servers there are.
    pub voters: usize,
    /// How many of them are a quorum.
    pub quorum: usize,
    pub healthy_voters: usize,
    /// How many more healthy voters may fail.
    pub failures_tolerated: usize,
    /// The networks that may be lost, one at a time, with a quorum left.
    pub expendable_networks: Vec<String>,
    /// How far the clocks are apart at least, in milliseconds.
    pub clock_difference_ms: i64,
    /// How many voters' servers were not reached.
    pub unreachable_voters: usize,
    pub problems: Vec<HealthProblem>,
}

impl ClusterHealth {
    /// Whether there is a quorum; `None` if the servers that were not reached may hold one, or complete it.
    pub fn has_quorum(&self) -> Option<bool> {
        let voters = ObservedVoters {
            total: self.voters,
            healthy: self.healthy_voters,
            unreachable: self.unreachable_voters,
            // Each was asked for a read that a quorum confirms, which says more.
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
        /// How many are.
        healthy: usize,
        quorum: usize,
        voters: usize,
    },
    /// Too few voters are known to be healthy, and with those that were not reached there may be enough.
    QuorumUnknown {
        /// How many are.
        healthy: usize,
        unreachable: usize,
        quorum: usize,
        voters: usize,
    },
    /// A quorum confirms reads, and commits no write.
    WritesStalled(WriteStall),
    /// Not all follow one leader.
    #[strum(serialize = "leaders-differ")]
    DifferentLeaders,
    #[strum(serialize = "unreachable")]
    ServerUnreachable(String, String),
    /// A member's service does not run: its state, and the command for its log.
    #[strum(serialize = "stopped")]
    ServiceNotRunning(String, String, String),
    /// Another process has a port of a member that does not run.
    #[strum(serialize = "port-taken")]
    PortInUse(String, u16, String),
    /// A disk is slow: milliseconds for a synchronous write.
    SlowDisk(String, f64),
    /// The longest round trip is too long for an election timeout: milliseconds, both.
    #[strum(serialize = "election-timeout-short")]
    ElectionTimeoutTooShort(ObservedPair, f64, u32),
    /// Packets are lost on the way: percent, on the worst of the ways.
    #[strum(serialize = "packet-loss")]
    PacketLoss(ObservedPair, f64),
    /// A member does not answer, or takes part in no quorum.
    Unhealthy(String, String),
    /// The member list doesn't have a server's member.
    NotListed(String),
    /// The member list has one that no server runs.
    #[strum(serialize = "foreign-member")]
    MemberWithoutServer(String),
    Alarm(String, String),
    /// An alarm is raised by one that no server runs, so that no server's member has it.
    #[strum(serialize = "alarm-elsewhere")]
    AlarmOfMemberWithoutServer(String, String),
    /// A backend is nearly full: percent.
    #[strum(serialize = "nearly-full")]
    DatabaseNearlyFull(String, u64),
    /// The members hold different data. The text names the sides.
    DataDiffers(String),
    /// A certificate ends soon, or has: kind and days.
    #[strum(serialize = "certificate-expiry")]
    CertificateExpiry(String, String, i64),
    /// A server takes no snapshots by itself, where it is to.
    #[strum(serialize = "snapshots-not-taken")]
    ScheduledSnapshotsFail(String, String),
    /// Two servers whose clocks differ most.
    #[strum(serialize = "clocks-differ")]
    ClockSkew(String, String, i64),
    /// A server has another address for a peer than it should.
    #[strum(serialize = "wrong-address")]
    WrongPeerAddress(ObservedPair),
    Disconnected(ObservedPair),
}

/// The most members that reach each other, if only these stay.
fn largest_connected_group(members: &[&ObservedMemberHealth], stays: impl Fn(&ObservedMemberHealth) -> bool) -> usize {
    let staying = || members.iter().filter(|look| stays(look));
    let has_relay = staying().any(|look| !look.outbound_only);
    staying()
        .map(|one| {
            staying()
                .filter(|other| has_relay || other.network == one.network)
                .count()
        })
        .max()
        .unwrap_or_default()
}

pub fn evaluate_health(
    looks: &BTreeMap<String, ObservedMemberHealth>,
    pairs: &[ObservedPair],
    elsewhere: &MembersWithoutServer,
) -> ClusterHealth {
    let listed = looks.values().any(|look| look.role.is_some());
    let votes = |look: &ObservedMemberHealth| !listed || look.role == Some(MemberRole::Voter);
    let healthy = |look: &ObservedMemberHealth| {
        look.unreachable_reason.is_none() && look.inactive_service_state.is_none() && look.unhealthy_reason.is_none()
    };
    let voters = looks.values().filter(|look| votes(look)).count() + elsewhere.members.len();
    let needed = quorum(voters);
    let well: Vec<&ObservedMemberHealth> = looks.values().filter(|look| votes(look) && healthy(look)).collect();
    let healthy_voters = well.len();
    let networks: BTreeSet<&String> = looks.values().map(|look| &look.network).collect();
    let expendable = networks
        .into_iter()
        .filter(|lost| largest_connected_group(&well, |look| look.network != **lost) >= needed);
    // In the worst case all relays fail first.
    let relays = well.iter().filter(|look| !look.outbound_only).count();
    let by_links = (relays + largest_connected_group(&well, |look| look.outbound_only))
        .saturating_sub(needed)
        .max(relays.saturating_sub(1));
    let mut health = ClusterHealth {
        voters,
        quorum: needed,
        healthy_voters,
        failures_tolerated: healthy_voters.saturating_sub(needed).min(by_links),
        expendable_networks: expendable.cloned().collect(),
        clock_difference_ms: 0,
        unreachable_voters: looks
            .values()
            .filter(|look| votes(look) && look.unreachable_reason.is_some())
            .count(),
        problems: Vec::new(),
    };
    match health.has_quorum() {
        Some(true) => {}
        Some(false) => health.problems.push(HealthProblem::NoQuorum {
            healthy: healthy_voters,
            quorum: needed,
            voters,
        }),
        None => health.problems.push(HealthProblem::QuorumUnknown {
            healthy: healthy_voters,
            unreachable: health.unreachable_voters,
            quorum: needed,
            voters,
        }),
    }
    health.problems.extend(write_stall_problem(looks, &well, voters));
    let leaders: BTreeSet<u64> = looks
        .values()
        .filter_map(|look| look.leader_id)
        .filter(|id| *id != 0)
        .collect();
    if leaders.len() > 1 {
        health.problems.push(HealthProblem::DifferentLeaders);
    }
    for (name, look) in looks {
        health.problems.extend(member_problems(name, look));
    }
    health.problems.extend(
        elsewhere
            .members
            .iter()
            .cloned()
            .map(HealthProblem::MemberWithoutServer),
    );
    let alarms = elsewhere.alarms.iter().cloned();
    health
        .problems
        .extend(alarms.map(|(who, alarm)| HealthProblem::AlarmOfMemberWithoutServer(who, alarm)));
    if let Some((one, other, apart)) = largest_clock_skew(looks) {
        health.clock_difference_ms = apart;
        if apart > MAX_CLOCK_SKEW_MS {
            health.problems.push(HealthProblem::ClockSkew(one, other, apart));
        }
    }
    for pair in pairs {
        if pair.hosts_file_address.is_some()
            && pair.expected_address.is_some()
            && pair.hosts_file_address != pair.expected_address
        {
            health.problems.push(HealthProblem::WrongPeerAddress(pair.clone()));
        }
        // Of one that is down it is said already.
        let down =
            |look: &ObservedMemberHealth| look.unreachable_reason.is_some() || look.inactive_service_state.is_some();
        let disconnected = pair.is_connected == Some(false) || pair.dial_error.is_some();
        if disconnected && !looks.get(&pair.to).is_some_and(down) {
            health.problems.push(HealthProblem::Disconnected(pair.clone()));
        }
    }
    health.problems.extend(election_timeout_problem(looks, pairs));
    health.problems.extend(packet_loss_problem(pairs));
    health
}

/// One voter's word is enough: its read shows that it has applied all that is committed. `well` are the healthy voters.
fn write_stall_problem(
    looks: &BTreeMap<String, ObservedMemberHealth>,
    well: &[&ObservedMemberHealth],
    voters: usize,
) -> Option<HealthProblem> {
    let id = well.iter().find(|look| look.writes_are_stalled)?.leader_id?;
    let leader = looks.iter().find(|(_, look)| look.member_id == Some(id));
    Some(HealthProblem::WritesStalled(WriteStall {
        leader_server: leader.map(|(name, _)| name.clone()),
        stop_command: leader.map(|(_, look)| look.stop_command.clone()).unwrap_or_default(),
        voters,
        healthy_followers: well.iter().filter(|look| look.member_id != Some(id)).count(),
    }))
}

/// The two servers that are farthest from each other, if that is too far for the shortest election timeout.
fn election_timeout_problem(
    looks: &BTreeMap<String, ObservedMemberHealth>,
    pairs: &[ObservedPair],
) -> Option<HealthProblem> {
    let election = looks.values().filter_map(|look| look.election_timeout_ms).min()?;
    // Either direction has connections of its own: the shorter of both is no accident of one of them.
    let shorter = |pair: &ObservedPair| {
        let back = pairs.iter().find(|back| back.from == pair.to && back.to == pair.from);
        Some(pair.round_trip_ms?.min(back?.round_trip_ms?))
    };
    let (pair, longest) = pairs
        .iter()
        .filter_map(|pair| Some((pair, shorter(pair)?)))
        .max_by(|one, other| one.1.total_cmp(&other.1))?;
    is_round_trip_too_long(longest, election)
        .then(|| HealthProblem::ElectionTimeoutTooShort(pair.clone(), longest, election))
}

/// The way that loses most packets, if it is poor.
fn packet_loss_problem(pairs: &[ObservedPair]) -> Option<HealthProblem> {
    let losses = pairs.iter().filter_map(|pair| Some((pair, pair.loss_percent()?)));
    let (pair, most) = losses.max_by(|one, other| one.1.total_cmp(&other.1))?;
    (most >= PACKET_LOSS_PROBLEM_PERCENT).then(|| HealthProblem::PacketLoss(pair.clone(), most))
}

fn member_problems(name: &str, look: &ObservedMemberHealth) -> Vec<HealthProblem> {
    let name = || name.to_owned();
    let mut problems = Vec::new();
    match (
        &look.unreachable_reason,
        &look.inactive_service_state,
        &look.unhealthy_reason,
    ) {
        (Some(why), ..) => problems.push(HealthProblem::ServerUnreachable(name(), why.clone())),
        (None, Some(state), _) => problems.push(HealthProblem::ServiceNotRunning(
            name(),
            state.clone(),
            look.log_command.clone(),
        )),
        (None, None, Some(why)) => problems.push(HealthProblem::Unhealthy(name(), why.clone())),
        (None, None, None) => {}
    }
    problems.extend(
        look.ports_in_use
            .iter()
            .map(|(port, process)| HealthProblem::PortInUse(name(), *port, process.clone())),
    );
    problems.extend(slow_fsync_ms(look.fsyncs).map(|ms| HealthProblem::SlowDisk(name(), ms)));
    if look.role == Some(MemberRole::NotListed) {
        problems.push(HealthProblem::NotListed(name()));
    }
    problems.extend(
        look.alarms
            .iter()
            .map(|alarm| HealthProblem::Alarm(name(), alarm.clone())),
    );
    if let Some((size, quota)) = look.db_size_and_quota.filter(|(_, quota)| *quota > 0) {
        let percent = size.saturating_mul(100) / quota;
        if percent >= NEARLY_FULL_PERCENT {
            problems.push(HealthProblem::DatabaseNearlyFull(name(), percent));
        }
    }
    let ending = look
        .days_to_certificate_expiry
        .iter()
        .filter(|(_, days)| **days < CERTIFICATE_EXPIRY_WARNING_DAYS);
    problems.extend(ending.map(|(kind, days)| HealthProblem::CertificateExpiry(name(), kind.clone(), *days)));
    problems.extend(
        look.scheduled_snapshot_error
            .iter()
            .map(|why| HealthProblem::ScheduledSnapshotsFail(name(), why.clone())),
    );
    problems
}

/// Whether a round trip is too long for an election timeout, both in ms.
fn is_round_trip_too_long(round_trip: f64, election: u32) -> bool {
    round_trip * MIN_ROUND_TRIPS_PER_ELECTION > f64::from(election)
}

/// A warning about a member that passed verification.
#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "member-")]
pub enum HealthWarning {
    /// Its disk is slow: ms for a synchronous write.
    SlowDisk(f64),
    /// Its server's clock differs from that of the machine that runs Terraform: by so many ms at least.
    #[strum(serialize = "clock-offset")]
    ClockSkew(i64),
    /// A peer is too far for its election timeout: who, and both in ms.
    #[strum(serialize = "peer-too-far")]
    PeerTooFar(String, f64, u32),
}

/// Warnings about the disk (see [`slow_fsync_ms`]), the clock and the round trips to peers. `clock` is the offset and its uncertainty. Times are in ms.
pub fn health_warnings(
    fsyncs: Option<FsyncStats>,
    clock: Option<(i64, i64)>,
    round_trips: &BTreeMap<String, f64>,
    election: u32,
) -> Vec<HealthWarning> {
    let mut remarks: Vec<HealthWarning> = slow_fsync_ms(fsyncs).map(HealthWarning::SlowDisk).into_iter().collect();
    let apart = clock.map(|(ms, uncertainty)| (ms, ms.saturating_abs().saturating_sub(uncertainty)));
    remarks.extend(
        apart
            .filter(|(_, least)| *least > MAX_CLOCK_SKEW_MS)
            .map(|(ms, _)| HealthWarning::ClockSkew(ms)),
    );
    let farthest = round_trips.iter().max_by(|one, other| one.1.total_cmp(other.1));
    let far = farthest.filter(|(_, ms)| is_round_trip_too_long(**ms, election));
    remarks.extend(far.map(|(peer, ms)| HealthWarning::PeerTooFar(peer.clone(), *ms, election)));
    remarks
}

/// The time of a synchronous write in ms, if the disk is slow. A single stall does not count.
pub fn slow_fsync_ms(fsyncs: Option<FsyncStats>) -> Option<f64> {
    let slow = fsyncs
        .filter(|all| all.has_enough_samples() && all.mean_ms > FSYNC_ERROR_MS && all.slow_count * 2 > all.count)?;
    Some(slow.mean_ms)
}

/// The two servers whose clocks differ most, and by how much at least.
fn largest_clock_skew(looks: &BTreeMap<String, ObservedMemberHealth>) -> Option<(String, String, i64)> {
    let clocks: Vec<(&String, i64, i64)> = looks
        .iter()
        .filter_map(|(name, look)| look.clock_offset_ms.map(|(ms, uncertainty)| (name, ms, uncertainty)))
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
