//! The next step of one member: observe, decide here, perform, and observe again. Killed between any two
//! steps, the next run finds its place by observing.
//!
#![doc = include_str!("member.md")]

mod adoption;
mod memory;
mod own_data;
mod peer_url;
mod refusal;
mod step;
mod versions;

pub use adoption::Adoption;
pub use memory::Memory;
pub use own_data::{Ids, Inquiry, is_damaged_token};
pub use peer_url::PeerUrl;
pub use refusal::MemberRefusal;
pub use step::{Operation, Start, Step};
pub use versions::{MemberVersionReport, Versions, WayBack, joins_without_restart};

use super::ordering::Size;
use super::{may_pause, quorum};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Data {
    /// Nothing, or it is not there.
    Empty,
    /// The data of an etcd member.
    Member,
    /// The data of a member that k3s has marked as removed.
    Removed,
    /// The member runs, and its write-ahead log is gone. It has its data until it stops.
    Deleted,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    Stopped,
    /// Its process runs; it may still wait for its peers.
    Running,
    Failed,
}

/// The observed state of the member's server, compared with the desired state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    /// The token of the founding permit that the server holds.
    pub permit: Option<String>,
    /// Whether that was issued for the cluster's peer URLs as they are wanted. With others the member would found another cluster.
    pub permit_fits: bool,
    /// The token that is written down on the server.
    pub token: Option<String>,
    /// Whether its file is there, and is empty or cut off. `token` is `None` then.
    pub token_damaged: bool,
    /// The IDs in its data, if they were read.
    pub ids: Option<Ids>,
    /// A mount point for its data at which nothing is mounted.
    pub unmounted: Option<String>,
    /// A mount point inside the data of a member that does not run.
    pub disk_inside: Option<String>,
    /// Whether no member was ever installed there: a token, and perhaps a permit, is all that an interrupted create of a cluster leaves.
    pub bare: bool,
    pub data: Data,
    /// Another directory that its files are for, if that has a member's data.
    pub elsewhere: Option<String>,
    /// Whether the data was restored from a snapshot for this cluster. Such data may exist together with a permit.
    pub restored: bool,
    pub service: Service,
    /// Whether binary, configuration, certificates and unit are as wanted.
    pub installed: bool,
    /// Whether what is not as wanted needs a restart of a running member.
    pub restart_needed: bool,
    /// Whether a certificate has ended that it shows, which etcd reads again at each handshake, and nothing else of its trust changes.
    pub expired: bool,
    /// Whether an authority has ended that it trusts alone, and another one takes its place. No new connection between members can be made.
    pub ca_has_expired: bool,
    /// Another process that has one of the member's ports.
    pub port_taken: Option<(u16, String)>,
    /// The minor version of etcd that a member which does not run ran last, as far as that is known.
    pub last_minor: Option<u64>,
    /// How far it has come, if the member ran under another service and is being adopted from it.
    pub adoption: Option<Adoption>,
    /// Whether its files are for another peer URL than the wanted one. The others may know it by that alone.
    pub other_peer_url: bool,
}

impl Observed {
    /// A member that runs, with everything in place, and has to be restarted.
    pub fn to_be_restarted(token: &str) -> Self {
        Self {
            permit: None,
            permit_fits: false,
            token: Some(token.to_owned()),
            token_damaged: false,
            ids: None,
            unmounted: None,
            disk_inside: None,
            bare: false,
            data: Data::Member,
            elsewhere: None,
            restored: false,
            service: Service::Running,
            installed: true,
            restart_needed: true,
            expired: false,
            ca_has_expired: false,
            port_taken: None,
            last_minor: None,
            adoption: None,
            other_peer_url: false,
        }
    }
}

/// A member's own role, reported once it knows a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportedRole {
    Voter,
    /// It receives the log, and does not vote yet.
    Learner,
}

/// The cluster as the other members see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cluster {
    /// No member reports a leader.
    NoQuorum,
    /// It has a leader.
    HasLeader(ClusterWithLeader),
}

/// A cluster that has a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterWithLeader {
    /// This member's entry in the member list.
    pub own: Listed,
    pub others: usize,
    pub healthy: usize,
    pub leads: bool,
    /// The oldest and the newest minor version among the other members that answer: 5 for etcd 3.5.
    pub minors: Option<(u64, u64)>,
    /// Another server's learner, if there is one.
    pub learner: Option<OtherLearner>,
    /// Whether one of the other voters never started, and is of a server that the cluster does not have any more: a founder that was
    /// given up. It counts for every quorum.
    pub given_up: bool,
    /// Whether no other member is listed at a peer URL that names a server, as after a start by hand. A member that joins would find none to ask.
    pub unnamed: bool,
    /// A voter that was added by hand and never started. If its peer URL leads to a new server, etcd there takes that voter's ID.
    pub unstarted_voter: Option<u64>,
    /// Which peer URL the list has of this member.
    pub peer_url: PeerUrl,
}

/// A learner that is not this member's. etcd takes one at a time, so it is in the way of the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherLearner {
    /// It takes part in the cluster.
    Healthy,
    /// It does not: it never started, or it is down.
    Down,
}

/// A member's status in etcd's member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listed {
    Not,
    /// Added, and never started.
    Unstarted,
    /// Started before, as a voter.
    Voter,
    /// Started before, as a learner.
    Learner,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Desired {
    pub token: String,
    pub initial_member_count: usize,
    /// Whether this member is one of them.
    pub is_initial_member: bool,
    /// Whether to see that every directed pair is connected, once it runs.
    pub verify: bool,
    /// The minor version of etcd: 5 for 3.5.
    pub minor: u64,
    /// Whether the user asks for a downgrade of the cluster, if going back needs one.
    pub may_downgrade: bool,
    /// Whether peers, or it itself, have another address than before.
    pub peers_moved: bool,
    /// Whether the member list may have another peer URL of it than the wanted one.
    pub peer_url_differs: bool,
    /// The IDs that the state has of it, or else those that it has as a founder.
    pub ids: Option<Ids>,
    pub size: Size,
    /// The server whose member begins the cluster alone from a snapshot, if that is another one.
    pub first_member: Option<String>,
}

pub fn next_step(observed: &Observed, memory: &Memory, desired: &Desired) -> Step {
    let step = step_towards(observed, memory, desired);
    // A first start renames what is left in the data directory.
    let leads_to_rename = matches!(
        step,
        Step::SetAside
            | Step::RemoveOld
            | Step::Perform(Operation::AddLearner)
            | Step::Install(Start::Bootstrap | Start::Join)
    );
    match &observed.disk_inside {
        Some(point) if leads_to_rename => Step::Refuse(MemberRefusal::DiskInData(point.clone())),
        _ => step,
    }
}

fn step_towards(observed: &Observed, memory: &Memory, desired: &Desired) -> Step {
    let ours = observed.token.as_deref() == Some(desired.token.as_str());
    if let (false, false, Some(other)) = (ours, observed.bare, &observed.token) {
        return Step::Refuse(MemberRefusal::OtherCluster(other.clone()));
    }
    if let Some(adoption) = observed.adoption {
        return adoption::adopt(adoption, memory, desired);
    }
    // The data may be on that disk. A member that runs without it would not find its data after a restart.
    if let Some(point) = &observed.unmounted
        && (observed.service != Service::Running || observed.restart_needed)
    {
        return Step::Refuse(MemberRefusal::Unmounted(point.clone()));
    }
    if let Some(path) = &observed.elsewhere {
        return Step::Refuse(MemberRefusal::DataElsewhere(path.clone()));
    }
    // A permit is consumed before etcd first runs: data beside an unused permit was there before, unless it was made of a snapshot.
    let permitted = observed.permit.as_deref() == Some(desired.token.as_str());
    match observed.data {
        Data::Deleted => return Step::Refuse(MemberRefusal::WalDeleted),
        Data::Other | Data::Removed => return Step::Refuse(MemberRefusal::ForeignData),
        Data::Member if permitted && !observed.restored => return Step::Refuse(MemberRefusal::ForeignData),
        Data::Member if observed.token.is_some() && !ours => return Step::Refuse(MemberRefusal::ForeignData),
        Data::Member if memory.stale => return own_data::replace_stale(memory),
        Data::Member | Data::Empty => {}
    }
    if let Some(step) = own_data::recognise(observed, memory, desired) {
        return step;
    }
    if observed.service == Service::Running && observed.restart_needed {
        // It needs no restart and no other member, and without it the others can't be asked.
        if observed.expired {
            return Step::Perform(Operation::Renew);
        }
        if observed.ca_has_expired {
            // These would have it started with the files that it has.
            let as_it_is = observed.other_peer_url || memory.old_entries == Some(true);
            return match as_it_is {
                true => Step::Refuse(MemberRefusal::CaExpired),
                false => Step::Perform(Operation::Stop),
            };
        }
        return restart(observed, memory, desired);
    }
    if observed.service != Service::Running {
        if let Some((port, process)) = &observed.port_taken {
            return Step::Refuse(MemberRefusal::PortTaken(*port, process.clone()));
        }
        return match observed.data {
            Data::Member if permitted => Step::Install(Start::Bootstrap),
            Data::Member => resume(observed, memory, desired),
            // With other names than the others have started with it would be of another cluster. One that has a quorum takes it as the
            // voter that it lists.
            _ if permitted && observed.permit_fits => Step::Install(Start::Bootstrap),
            _ => join(memory, desired, Step::Perform(Operation::AddLearner)),
        };
    }
    // Without a quorum, a running copy may never answer.
    if memory.copied.is_some() {
        return Step::Refuse(MemberRefusal::Copied);
    }
    if !observed.installed {
        return Step::Install(Start::No);
    }
    if desired.peers_moved && !memory.redialled {
        return Step::Perform(Operation::Redial);
    }
    if (desired.peer_url_differs || memory.added_url)
        && let Some(step) = peer_url::settle(memory)
    {
        return step;
    }
    if !desired.verify && !memory.to_be_verified {
        return Step::Done;
    }
    // A member that was added has a quorum to ask; one that founds may be the first of many.
    if desired.is_initial_member && !memory.has_cluster && memory.reported_role.is_none() {
        match memory.initial_members_started {
            None => return Step::Perform(Operation::CountStartedInitialMembers),
            Some(started) if started < quorum(desired.initial_member_count) => return Step::Leave,
            Some(_) => {}
        }
    }
    match memory.reported_role {
        None => Step::AwaitHealth,
        Some(ReportedRole::Learner) => Step::Promote,
        Some(ReportedRole::Voter) => match memory.initial_members_started {
            Some(started) if started < desired.initial_member_count => Step::Done,
            _ => Step::Verify,
        },
    }
}

/// A member with data goes on with it, unless the cluster says that it was taken out: then it would end by itself, and
/// joins again.
fn resume(observed: &Observed, memory: &Memory, desired: &Desired) -> Step {
    let minor = desired.minor;
    let way_back = memory.way_back(desired);
    let goes_back = matches!(way_back, Some(WayBack::Open | WayBack::StartFirst));
    let unfit = observed
        .last_minor
        .filter(|last| (minor < *last && !goes_back) || minor > last + 1);
    match (memory.cluster, unfit) {
        (None, _) => Step::ObserveCluster,
        // Two processes would have one ID, and vote twice.
        (Some(_), _) if memory.copied.is_some() => Step::Refuse(MemberRefusal::Copied),
        (Some(Cluster::HasLeader(lives)), _) if lives.own == Listed::Not => Step::SetAside,
        (Some(_), Some(last)) => Step::Refuse(MemberRefusal::Version { minor, last }),
        (Some(Cluster::HasLeader(lives)), None) if lives.peer_url == PeerUrl::Other => Step::Perform(Operation::AddUrl),
        // The others know only its old peer URL, and changing that needs a quorum.
        (Some(Cluster::NoQuorum), None) if observed.other_peer_url => Step::Install(Start::AsItIs),
        (Some(_), None) if memory.old_entries == Some(true) || way_back == Some(WayBack::StartFirst) => {
            Step::Install(Start::AsItIs)
        }
        // One that is listed as never started may have been cut off before it said its name: the data is its own.
        (Some(_), None) => Step::Install(Start::Resume),
    }
}

/// Whether a stopped member with data may start while another call has the turn. Starting does not change the member list, and the other call may be
/// waiting for this member's vote.
pub fn may_start_without_turn(observed: &Observed, memory: &Memory, desired: &Desired, cluster: Cluster) -> bool {
    let stopped = observed.data == Data::Member && observed.service != Service::Running;
    let looked = Memory {
        cluster: Some(cluster),
        ..memory.clone()
    };
    let next = || next_step(observed, &looked, desired);
    stopped && matches!(next(), Step::Install(Start::Resume | Start::AsItIs))
}

/// A running member is restarted when a quorum stays healthy without it, the leader as the last one and only when it leads
/// no more.
fn restart(observed: &Observed, memory: &Memory, desired: &Desired) -> Step {
    if let Some((port, process)) = &observed.port_taken {
        return Step::Refuse(MemberRefusal::PortTaken(*port, process.clone()));
    }
    let first = before_restart(memory, desired).or_else(|| before_other_version(memory, desired));
    let first = first.or_else(|| peer_url::before_restart(memory));
    first.unwrap_or_else(|| Step::Install(restart_mode(memory)))
}

/// The step that must come before a running member is restarted with another minor version.
fn before_other_version(memory: &Memory, desired: &Desired) -> Option<Step> {
    let minor = desired.minor;
    match memory.way_back(desired) {
        None if memory.versions.as_ref()?.hold_below(minor) && !memory.downgrade_set => {
            Some(Step::Perform(Operation::CancelDowngrade))
        }
        None | Some(WayBack::Open) => None,
        Some(WayBack::Downgrade) if !memory.downgrade_set => Some(Step::Perform(Operation::BeginDowngrade)),
        Some(WayBack::Downgrade | WayBack::Wait | WayBack::StartFirst) => {
            Some(Step::Refuse(MemberRefusal::DowngradeNotReady))
        }
        Some(WayBack::Closed) => Some(Step::Refuse(MemberRefusal::Version { minor, last: minor + 1 })),
    }
}

/// The step that must come before a running member is restarted; `None` if it may restart now.
pub(super) fn before_restart<O>(memory: &Memory, desired: &Desired) -> Option<Step<O>> {
    let ClusterWithLeader {
        own,
        others,
        healthy,
        leads,
        minors,
        given_up,
        ..
    } = match memory.cluster {
        None => return Some(Step::ObserveCluster),
        Some(_) if memory.copied.is_some() => return Some(Step::Refuse(MemberRefusal::Copied)),
        Some(Cluster::NoQuorum) if memory.started_as_it_was => return Some(Step::Refuse(MemberRefusal::StartedOnly)),
        Some(Cluster::NoQuorum) => return Some(Step::Refuse(MemberRefusal::NoQuorum)),
        Some(Cluster::HasLeader(lives)) => lives,
    };
    if let Some(other) = minors.and_then(|minors| too_far(desired.minor, minors)) {
        let minor = desired.minor;
        return Some(Step::Refuse(MemberRefusal::Skew { minor, other }));
    }
    match own {
        Listed::Not => return Some(Step::Refuse(MemberRefusal::Unlisted)),
        Listed::Unstarted | Listed::Learner => return None,
        Listed::Voter => {}
    }
    // All the others, and this one while it runs.
    if given_up && healthy + 1 >= quorum(others) {
        return Some(Step::RemoveOther);
    }
    let voters = others + 1;
    if !may_pause(voters, healthy) {
        return Some(Step::Refuse(MemberRefusal::Restart { voters, healthy }));
    }
    // A member joins only with a minor version that another one runs.
    let brings_version = memory.changes_from.is_some()
        && minors.is_none_or(|(oldest, newest)| !(oldest..=newest).contains(&desired.minor));
    let blocks_join = brings_version || memory.precedes_joins;
    let join_needs_restart = blocks_join || !memory.closed.is_empty();
    if desired.size.join_comes_first(voters, join_needs_restart) {
        return Some(Step::Refuse(MemberRefusal::JoinFirst {
            voters,
            servers: desired.size.planned,
            blocks_join,
        }));
    }
    if leads && memory.others_wait {
        return Some(Step::LetOthersFirst);
    }
    if leads && healthy > 0 && memory.leader_moves < LEADER_MOVES {
        return Some(Step::MoveLeader);
    }
    None
}

fn restart_mode(memory: &Memory) -> Start {
    if memory.old_entries == Some(true) {
        Start::Snapshot
    } else {
        Start::Restart
    }
}

/// How often it is tried to move the leadership away. A leader that is restarted all the same costs an election and nothing more.
const LEADER_MOVES: u8 = 3;

/// The minor version among the others that is more than one away from this one.
fn too_far(minor: u64, (oldest, newest): (u64, u64)) -> Option<u64> {
    [oldest, newest].into_iter().find(|other| other.abs_diff(minor) > 1)
}

/// A member without data and without a founding permit joins the cluster, if there is one. `add` is the step that adds it to the member list.
pub(super) fn join<O>(memory: &Memory, desired: &Desired, add: Step<O>) -> Step<O> {
    let ClusterWithLeader {
        own,
        others,
        healthy,
        minors,
        learner,
        given_up,
        unnamed,
        unstarted_voter,
        peer_url,
        ..
    } = match memory.cluster {
        None => return Step::ObserveCluster,
        Some(Cluster::NoQuorum) => return Step::Refuse(MemberRefusal::NoCluster),
        Some(Cluster::HasLeader(lives)) => lives,
    };
    // etcd refuses who is older than all; and one who is newer than all may be sent log entries that it can't read.
    let other = minors.and_then(|(oldest, newest)| match desired.minor {
        minor if minor < oldest => Some(oldest),
        minor if minor > newest => Some(newest),
        minor => too_far(minor, (oldest, newest)),
    });
    if let Some(other) = other {
        let minor = desired.minor;
        return Step::Refuse(MemberRefusal::JoinsApart { minor, other });
    }
    if let Some(id) = unstarted_voter {
        return Step::Refuse(MemberRefusal::UnstartedVoter(id));
    }
    match own {
        _ if unnamed => Step::Refuse(MemberRefusal::JoinUnreachable),
        Listed::Not if given_up && healthy >= quorum(others - 1) => Step::RemoveOther,
        // `isConnectedToQuorumAfterAddingNewMemberSince` in etcd's `etcdserver/util.go`.
        Listed::Not if others > 1 && healthy < quorum(others + 1) => {
            Step::Refuse(MemberRefusal::TooFewHealthyToAddMember {
                voters: others,
                healthy,
            })
        }
        Listed::Not => match learner {
            Some(OtherLearner::Healthy) => Step::PromoteOther,
            Some(OtherLearner::Down) => Step::RemoveOther,
            None if memory.closed.is_empty() => add,
            None => Step::Refuse(MemberRefusal::RestartFirst(memory.closed.clone())),
        },
        Listed::Unstarted if peer_url == PeerUrl::OnlyDesired => Step::Install(Start::Join),
        // A member that lost its data must not come back under its old ID: it may have voted.
        Listed::Learner => Step::RemoveOld,
        // etcd does not start with another peer URL than the list has (`advertiseMatchesCluster` in its `embed/config.go`). It never ran, so it is
        // added again.
        Listed::Unstarted | Listed::Voter if healthy < quorum(others) => {
            Step::Refuse(MemberRefusal::Quorum { others, healthy })
        }
        Listed::Unstarted | Listed::Voter => Step::RemoveOld,
    }
}

#[cfg(test)]
mod tests;
