//! Judges a cluster's health: its quorum, the failures that it tolerates, and its problems.

mod messages;
mod stall;

use std::collections::{BTreeMap, BTreeSet};

use super::preflight::{WRITE_REFUSED_MS, percent};
use super::{ObservedVoters, quorum};

pub use stall::Stall;

/// etcd itself warns from here on (`rafthttp/probing_status.go`): leases and certificates depend on clocks.
const CLOCKS_APART_MS: i64 = 1000;
/// At the quota etcd refuses writes.
const NEARLY_FULL_PERCENT: u64 = 80;
/// An apply renews certificates long before; one that is so near its end was forgotten.
const CERTIFICATE_DAYS: i64 = 14;

/// Fewer synchronous writes than this say nothing.
const SOME_WRITES: u64 = 3;
/// An election timeout of so many round trips was stable for half an hour, on a line that loses packets too (docs/guides/latency.md). Below
/// that one packet that is late starts an election.
const ROUND_TRIPS_IN_ELECTION: f64 = 6.0;
/// A line that loses more is poor; the preflight warns earlier.
const LOSSY_PERCENT: f64 = 1.0;
/// Fewer packets than this say nothing: one that was lost in a short outage was sent again many times.
const SOME_PACKETS: u64 = 500;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedMemberHealth {
    pub network: String,
    /// Whether other networks reach it only through a server that is not so.
    pub outbound_only: bool,
    /// Whether the server was reached; if not, why.
    pub unreached: Option<String>,
    /// The state of its service if that does not run, such as `failed`.
    pub service: Option<String>,
    /// The command that prints the log of its service.
    pub log_command: String,
    /// The command that stops its service.
    pub stop_command: String,
    /// Why etcd does not answer, or takes part in no quorum.
    pub unhealthy: Option<String>,
    /// Whether reads through it pass, and writes do not.
    pub writes_stall: bool,
    /// Its ID in the member list.
    pub id: Option<u64>,
    /// Its role in the member list; `None` if no member could be asked.
    pub role: Option<MemberRole>,
    /// The ID of the leader that it knows.
    pub leader: Option<u64>,
    /// Ports of its member that another process has, and which.
    pub ports_taken: Vec<(u16, String)>,
    /// The election timeout that it has, in ms.
    pub election_timeout_ms: Option<u32>,
    /// Synchronous writes to its disk.
    pub fsyncs: Option<Fsyncs>,
    /// Its alarms, `NOSPACE` or `CORRUPT`.
    pub alarms: BTreeSet<String>,
    /// Bytes in its backend, and how many it may have.
    pub size: Option<(u64, u64)>,
    /// Its server's clock minus ours in milliseconds, and how much of that may be wrong.
    pub clock: Option<(i64, i64)>,
    /// The days until each certificate ends, by kind; negative after that.
    pub certificate_days: BTreeMap<String, i64>,
    /// Why its server takes no snapshots by itself, where it is to.
    pub snapshots: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Fsyncs {
    pub writes: u64,
    pub mean_ms: f64,
    /// How many of them took more than 64 ms.
    pub slow: u64,
}

impl Fsyncs {
    /// Whether they are enough to say anything.
    pub fn has_enough_samples(&self) -> bool {
        self.writes >= SOME_WRITES
    }
}

impl From<(u64, f64, u64)> for Fsyncs {
    fn from((writes, mean_ms, slow): (u64, f64, u64)) -> Self {
        Self { writes, mean_ms, slow }
    }
}

/// A member's role in the member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    Voter,
    /// It is to vote one day.
    Learner,
    /// The member list doesn't have it.
    Stranger,
}

/// The observed state of one directed pair.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Pair {
    pub from: String,
    /// The server that it connects to.
    pub to: String,
    /// The address that `from` has for `to`, as its hosts file says.
    pub address: Option<String>,
    /// The address that it should have.
    pub expected_address: Option<String>,
    /// The port that it dials.
    pub port: u16,
    /// Whether a stream is active; `None` where `from` could not be asked.
    pub connected: Option<bool>,
    /// Why a connection that was tried now did not come about; `None` if it did, or was not tried.
    pub unreachable: Option<String>,
    /// Where `to` rejected connections from `from`: how many, from which address, and etcd's reason.
    pub rejected: Option<(u64, String, String)>,
    pub round_trip_ms: Option<f64>,
    /// How many packets were sent on the connections that there are, and how many of them were lost.
    pub packets: Option<(u64, u64)>,
}

impl Pair {
    /// How many of a hundred packets are lost, where enough were sent to say so.
    pub fn loss_percent(&self) -> Option<f64> {
        let (sent, lost) = self.packets.filter(|(sent, _)| *sent >= SOME_PACKETS)?;
        percent(lost, sent)
    }
}

/// The members that are on none of the servers, and their alarms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Elsewhere {
    /// The members that its list has, with their addresses.
    pub members: Vec<String>,
    /// The alarms of members that it has, or had: a member's alarm stays when the member has left. Each entry is (member, alarm).
    pub alarms: Vec<(String, String)>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Health {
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
    pub unreached_voters: usize,
    pub problems: Vec<Problem>,
}

impl Health {
    /// Whether there is a quorum; `None` if the servers that were not reached may hold one, or complete it.
    pub fn has_quorum(&self) -> Option<bool> {
        let voters = ObservedVoters {
            all: self.voters,
            well: self.healthy_voters,
            unreached: self.unreached_voters,
            // Each was asked for a read that a quorum confirms, which says more.
            leader: None,
        };
        voters.have_quorum()
    }
}

#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub enum Problem {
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
        unreached: usize,
        quorum: usize,
        voters: usize,
    },
    /// A quorum confirms reads, and commits no write.
    WritesStalled(Stall),
    /// Not all follow one leader.
    #[strum(serialize = "leaders-differ")]
    Leaders,
    #[strum(serialize = "unreachable")]
    Unreached(String, String),
    /// A member's service does not run: its state, and the command for its log.
    #[strum(serialize = "stopped")]
    Stopped(String, String, String),
    /// Another process has a port of a member that does not run.
    #[strum(serialize = "port-taken")]
    PortTaken(String, u16, String),
    /// A disk is slow: milliseconds for a synchronous write.
    SlowDisk(String, f64),
    /// The longest round trip is too long for an election timeout: milliseconds, both.
    #[strum(serialize = "election-timeout-short")]
    Timing(Pair, f64, u32),
    /// Packets are lost on the way: percent, on the worst of the ways.
    #[strum(serialize = "packet-loss")]
    Lossy(Pair, f64),
    /// A member does not answer, or takes part in no quorum.
    Unhealthy(String, String),
    /// The member list doesn't have a server's member.
    NotListed(String),
    /// The member list has one that no server runs.
    #[strum(serialize = "foreign-member")]
    Foreign(String),
    Alarm(String, String),
    /// An alarm is raised by one that no server runs, so that no server's member has it.
    #[strum(serialize = "alarm-elsewhere")]
    AlarmElsewhere(String, String),
    /// A backend is nearly full: percent.
    #[strum(serialize = "nearly-full")]
    NearlyFull(String, u64),
    /// The members hold different data. The text names the sides.
    DataDiffers(String),
    /// A certificate ends soon, or has: kind and days.
    #[strum(serialize = "certificate-expiry")]
    Certificate(String, String, i64),
    /// A server takes no snapshots by itself, where it is to.
    #[strum(serialize = "snapshots-not-taken")]
    Snapshots(String, String),
    /// Two servers whose clocks differ most.
    #[strum(serialize = "clocks-differ")]
    Clocks(String, String, i64),
    /// A server has another address for a peer than it should.
    #[strum(serialize = "wrong-address")]
    Address(Pair),
    Disconnected(Pair),
}

/// The most members that reach each other, if only these stay.
fn together(members: &[&ObservedMemberHealth], stays: impl Fn(&ObservedMemberHealth) -> bool) -> usize {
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

pub fn judge(looks: &BTreeMap<String, ObservedMemberHealth>, pairs: &[Pair], elsewhere: &Elsewhere) -> Health {
    let listed = looks.values().any(|look| look.role.is_some());
    let votes = |look: &ObservedMemberHealth| !listed || look.role == Some(MemberRole::Voter);
    let healthy =
        |look: &ObservedMemberHealth| look.unreached.is_none() && look.service.is_none() && look.unhealthy.is_none();
    let voters = looks.values().filter(|look| votes(look)).count() + elsewhere.members.len();
    let needed = quorum(voters);
    let well: Vec<&ObservedMemberHealth> = looks.values().filter(|look| votes(look) && healthy(look)).collect();
    let healthy_voters = well.len();
    let networks: BTreeSet<&String> = looks.values().map(|look| &look.network).collect();
    let expendable = networks
        .into_iter()
        .filter(|lost| together(&well, |look| look.network != **lost) >= needed);
    // In the worst case all relays fail first.
    let relays = well.iter().filter(|look| !look.outbound_only).count();
    let by_links = (relays + together(&well, |look| look.outbound_only))
        .saturating_sub(needed)
        .max(relays.saturating_sub(1));
    let mut health = Health {
        voters,
        quorum: needed,
        healthy_voters,
        failures_tolerated: healthy_voters.saturating_sub(needed).min(by_links),
        expendable_networks: expendable.cloned().collect(),
        clock_difference_ms: 0,
        unreached_voters: looks
            .values()
            .filter(|look| votes(look) && look.unreached.is_some())
            .count(),
        problems: Vec::new(),
    };
    match health.has_quorum() {
        Some(true) => {}
        Some(false) => health.problems.push(Problem::NoQuorum {
            healthy: healthy_voters,
            quorum: needed,
            voters,
        }),
        None => health.problems.push(Problem::QuorumUnknown {
            healthy: healthy_voters,
            unreached: health.unreached_voters,
            quorum: needed,
            voters,
        }),
    }
    health.problems.extend(stall(looks, &well, voters));
    let leaders: BTreeSet<u64> = looks
        .values()
        .filter_map(|look| look.leader)
        .filter(|id| *id != 0)
        .collect();
    if leaders.len() > 1 {
        health.problems.push(Problem::Leaders);
    }
    for (name, look) in looks {
        health.problems.extend(member_problems(name, look));
    }
    health
        .problems
        .extend(elsewhere.members.iter().cloned().map(Problem::Foreign));
    let alarms = elsewhere.alarms.iter().cloned();
    health
        .problems
        .extend(alarms.map(|(who, alarm)| Problem::AlarmElsewhere(who, alarm)));
    if let Some((one, other, apart)) = clocks(looks) {
        health.clock_difference_ms = apart;
        if apart > CLOCKS_APART_MS {
            health.problems.push(Problem::Clocks(one, other, apart));
        }
    }
    for pair in pairs {
        if pair.address.is_some() && pair.expected_address.is_some() && pair.address != pair.expected_address {
            health.problems.push(Problem::Address(pair.clone()));
        }
        // Of one that is down it is said already.
        let down = |look: &ObservedMemberHealth| look.unreached.is_some() || look.service.is_some();
        let disconnected = pair.connected == Some(false) || pair.unreachable.is_some();
        if disconnected && !looks.get(&pair.to).is_some_and(down) {
            health.problems.push(Problem::Disconnected(pair.clone()));
        }
    }
    health.problems.extend(too_far(looks, pairs));
    health.problems.extend(lossy(pairs));
    health
}

/// One voter's word is enough: its read shows that it has applied all that is committed. `well` are the healthy voters.
fn stall(
    looks: &BTreeMap<String, ObservedMemberHealth>,
    well: &[&ObservedMemberHealth],
    voters: usize,
) -> Option<Problem> {
    let id = well.iter().find(|look| look.writes_stall)?.leader?;
    let leader = looks.iter().find(|(_, look)| look.id == Some(id));
    Some(Problem::WritesStalled(Stall {
        leader: leader.map(|(name, _)| name.clone()),
        stop_command: leader.map(|(_, look)| look.stop_command.clone()).unwrap_or_default(),
        voters,
        healthy_followers: well.iter().filter(|look| look.id != Some(id)).count(),
    }))
}

/// The two servers that are farthest from each other, if that is too far for the shortest election timeout.
fn too_far(looks: &BTreeMap<String, ObservedMemberHealth>, pairs: &[Pair]) -> Option<Problem> {
    let election = looks.values().filter_map(|look| look.election_timeout_ms).min()?;
    // Either direction has connections of its own: the shorter of both is no accident of one of them.
    let shorter = |pair: &Pair| {
        let back = pairs.iter().find(|back| back.from == pair.to && back.to == pair.from);
        Some(pair.round_trip_ms?.min(back?.round_trip_ms?))
    };
    let (pair, longest) = pairs
        .iter()
        .filter_map(|pair| Some((pair, shorter(pair)?)))
        .max_by(|one, other| one.1.total_cmp(&other.1))?;
    is_too_far(longest, election).then(|| Problem::Timing(pair.clone(), longest, election))
}

/// The way that loses most packets, if it is poor.
fn lossy(pairs: &[Pair]) -> Option<Problem> {
    let losses = pairs.iter().filter_map(|pair| Some((pair, pair.loss_percent()?)));
    let (pair, most) = losses.max_by(|one, other| one.1.total_cmp(&other.1))?;
    (most >= LOSSY_PERCENT).then(|| Problem::Lossy(pair.clone(), most))
}

fn member_problems(name: &str, look: &ObservedMemberHealth) -> Vec<Problem> {
    let name = || name.to_owned();
    let mut problems = Vec::new();
    match (&look.unreached, &look.service, &look.unhealthy) {
        (Some(why), ..) => problems.push(Problem::Unreached(name(), why.clone())),
        (None, Some(state), _) => problems.push(Problem::Stopped(name(), state.clone(), look.log_command.clone())),
        (None, None, Some(why)) => problems.push(Problem::Unhealthy(name(), why.clone())),
        (None, None, None) => {}
    }
    problems.extend(
        look.ports_taken
            .iter()
            .map(|(port, process)| Problem::PortTaken(name(), *port, process.clone())),
    );
    problems.extend(slow_disk(look.fsyncs).map(|ms| Problem::SlowDisk(name(), ms)));
    if look.role == Some(MemberRole::Stranger) {
        problems.push(Problem::NotListed(name()));
    }
    problems.extend(look.alarms.iter().map(|alarm| Problem::Alarm(name(), alarm.clone())));
    if let Some((size, quota)) = look.size.filter(|(_, quota)| *quota > 0) {
        let percent = size.saturating_mul(100) / quota;
        if percent >= NEARLY_FULL_PERCENT {
            problems.push(Problem::NearlyFull(name(), percent));
        }
    }
    let ending = look
        .certificate_days
        .iter()
        .filter(|(_, days)| **days < CERTIFICATE_DAYS);
    problems.extend(ending.map(|(kind, days)| Problem::Certificate(name(), kind.clone(), *days)));
    problems.extend(look.snapshots.iter().map(|why| Problem::Snapshots(name(), why.clone())));
    problems
}

/// Whether a round trip is too long for an election timeout, both in ms.
fn is_too_far(round_trip: f64, election: u32) -> bool {
    round_trip * ROUND_TRIPS_IN_ELECTION > f64::from(election)
}

/// A warning about a member that passed verification.
#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "member-")]
pub enum Remark {
    /// Its disk is slow: ms for a synchronous write.
    SlowDisk(f64),
    /// Its server's clock differs from that of the machine that runs Terraform: by so many ms at least.
    #[strum(serialize = "clock-offset")]
    Clock(i64),
    /// A peer is too far for its election timeout: who, and both in ms.
    #[strum(serialize = "peer-too-far")]
    Far(String, f64, u32),
}

/// Warnings about the disk (see [`slow_disk`]), the clock and the round trips to peers. `clock` is the offset and its uncertainty. Times are in ms.
pub fn remarks(
    fsyncs: Option<Fsyncs>,
    clock: Option<(i64, i64)>,
    round_trips: &BTreeMap<String, f64>,
    election: u32,
) -> Vec<Remark> {
    let mut remarks: Vec<Remark> = slow_disk(fsyncs).map(Remark::SlowDisk).into_iter().collect();
    let apart = clock.map(|(ms, uncertainty)| (ms, ms.saturating_abs().saturating_sub(uncertainty)));
    remarks.extend(
        apart
            .filter(|(_, least)| *least > CLOCKS_APART_MS)
            .map(|(ms, _)| Remark::Clock(ms)),
    );
    let farthest = round_trips.iter().max_by(|one, other| one.1.total_cmp(other.1));
    let far = farthest.filter(|(_, ms)| is_too_far(**ms, election));
    remarks.extend(far.map(|(peer, ms)| Remark::Far(peer.clone(), *ms, election)));
    remarks
}

/// The time of a synchronous write in ms, if the disk is slow. A single stall does not count.
pub fn slow_disk(fsyncs: Option<Fsyncs>) -> Option<f64> {
    let slow =
        fsyncs.filter(|all| all.has_enough_samples() && all.mean_ms > WRITE_REFUSED_MS && all.slow * 2 > all.writes)?;
    Some(slow.mean_ms)
}

/// The two servers whose clocks differ most, and by how much at least.
fn clocks(looks: &BTreeMap<String, ObservedMemberHealth>) -> Option<(String, String, i64)> {
    let clocks: Vec<(&String, i64, i64)> = looks
        .iter()
        .filter_map(|(name, look)| look.clock.map(|(ms, uncertainty)| (name, ms, uncertainty)))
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
