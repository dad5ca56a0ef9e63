//! Decides the next step of one member, in a loop that observes, decides, performs and observes again. If a run is
//! killed between any two steps, the next run finds its place by observing.
#![doc = include_str!("member.md")]

mod adoption;
mod data_ownership;
mod memory;
mod peer_url;
mod refusal;
mod step;
mod versions;

pub use adoption::AdoptionStage;
pub use data_ownership::{ClusterAndMemberId, OwnershipEvidence, is_damaged_token};
pub use memory::RunMemory;
pub use peer_url::ListedPeerUrls;
pub use refusal::MemberRefusal;
pub use step::{Operation, StartMode, Step};
pub use versions::{ClusterVersions, DowngradePath, MemberVersionReport, can_join_without_restart};

use super::ordering::ClusterSize;
use super::{quorum, voter_may_pause};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataDirState {
    /// The data directory is empty, or does not exist.
    Empty,
    /// The directory has the data of an etcd member.
    MemberData,
    /// The data of a member that k3s has marked as removed.
    RemovedMemberData,
    /// The member runs, and its write-ahead log is gone. It has its data until it stops.
    WalDeleted,
    ForeignFiles,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberServiceState {
    Stopped,
    /// The member's process runs; it may still be waiting for its peers.
    Running,
    Failed,
}

/// The observed state of the member's server, compared with the desired state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedMember {
    /// The cluster token in the server's bootstrap permit; `None` if it has no permit.
    pub bootstrap_permit_token: Option<String>,
    /// Whether the bootstrap permit was issued for the cluster's desired peer URLs. With other URLs the member would
    /// bootstrap a different cluster.
    pub permit_matches_peer_urls: bool,
    /// The cluster token that is stored on the server.
    pub cluster_token: Option<String>,
    /// Whether the token file exists, but is empty or truncated. `cluster_token` is `None` then.
    pub token_file_is_damaged: bool,
    /// The cluster ID and member ID in the member's data, if they were read.
    pub ids_in_data: Option<ClusterAndMemberId>,
    /// A mount point for the member's data at which nothing is mounted.
    pub unmounted_mount_point: Option<String>,
    /// A mount point inside the data of a member that does not run.
    pub nested_mount_point: Option<String>,
    /// Whether no member was ever installed on the server. An interrupted create of a cluster leaves only a token, and
    /// perhaps a permit.
    pub was_never_installed: bool,
    pub data: DataDirState,
    /// The data directory that the installed files name, if it is not the desired one and has a member's data.
    pub other_data_dir: Option<String>,
    /// Whether the data was restored from a snapshot for this cluster. Such data may exist together with a permit.
    pub data_is_from_snapshot: bool,
    pub service: MemberServiceState,
    /// Whether the binary, configuration, certificates and unit are as desired.
    pub files_are_up_to_date: bool,
    /// Whether a difference from the desired state needs a restart of the running member.
    pub restart_needed: bool,
    /// Whether a certificate that the member presents has expired, while nothing else in its trust changes. etcd reads
    /// that certificate again at each handshake.
    pub certificate_has_expired: bool,
    /// Whether the only CA that the member trusts has expired, and is being replaced. Members can't make new
    /// connections to each other then.
    pub ca_has_expired: bool,
    /// One of the member's ports that another process uses, with that process.
    pub port_in_use: Option<(u16, String)>,
    /// The minor version of etcd that a stopped member ran last, if it is known.
    pub last_minor_version: Option<u64>,
    /// The stage of the adoption, if the member ran under another service and is being adopted from it.
    pub adoption: Option<AdoptionStage>,
    /// Whether the installed files have a different peer URL than the desired one. The other members may know this
    /// member only by that URL.
    pub files_have_old_peer_url: bool,
}

impl ObservedMember {
    /// The observation of a member that runs, has all files in place, and has to be restarted.
    pub fn needing_restart(token: &str) -> Self {
        Self {
            bootstrap_permit_token: None,
            permit_matches_peer_urls: false,
            cluster_token: Some(token.to_owned()),
            token_file_is_damaged: false,
            ids_in_data: None,
            unmounted_mount_point: None,
            nested_mount_point: None,
            was_never_installed: false,
            data: DataDirState::MemberData,
            other_data_dir: None,
            data_is_from_snapshot: false,
            service: MemberServiceState::Running,
            files_are_up_to_date: true,
            restart_needed: true,
            certificate_has_expired: false,
            ca_has_expired: false,
            port_in_use: None,
            last_minor_version: None,
            adoption: None,
            files_have_old_peer_url: false,
        }
    }
}

/// A member's own role, reported once it knows a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportedRole {
    Voter,
    /// The member receives the log, and does not vote yet.
    Learner,
}

/// The state of the cluster, as its other members report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedCluster {
    /// No member reports a leader.
    NoQuorum,
    /// The cluster has a leader.
    HasLeader(ClusterWithLeader),
}

/// What one member's next step needs to know about a cluster that has a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterWithLeader {
    /// This member's status in the member list.
    pub own_status: MemberListStatus,
    pub other_voters: usize,
    pub healthy_other_voters: usize,
    pub this_member_leads: bool,
    /// The oldest and the newest minor version among the other members that respond: 5 for etcd 3.5.
    pub minor_version_range: Option<(u64, u64)>,
    /// Another server's learner, if there is one.
    pub other_learner: Option<OtherLearner>,
    /// Whether another voter never started, and its server is no longer part of the cluster. Such an abandoned initial
    /// member counts for every quorum.
    pub has_abandoned_voter: bool,
    /// Whether no other member is listed at a peer URL that names a server, as after a manual start. A joining member
    /// would find no peer to query.
    pub no_peer_url_names_a_server: bool,
    /// The ID of a voter that was added by hand and never started. If its peer URL leads to a new server, etcd there
    /// takes that voter's ID.
    pub unstarted_voter_id: Option<u64>,
    /// How this member's peer URLs in the member list compare with the desired one.
    pub listed_peer_urls: ListedPeerUrls,
}

/// The state of another server's learner. etcd allows one learner at a time, so it blocks the next join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherLearner {
    /// The learner takes part in the cluster.
    Healthy,
    /// The learner never started, or is down.
    Down,
}

/// A member's status in etcd's member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberListStatus {
    NotListed,
    /// The member was added, and has never started.
    Unstarted,
    /// The member has started at least once, and is a voter.
    Voter,
    /// The member has started at least once, and is a learner.
    Learner,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredMember {
    pub cluster_token: String,
    pub initial_member_count: usize,
    /// Whether this member is one of those that bootstrap the cluster.
    pub is_initial_member: bool,
    /// Whether to verify that every directed pair of members is connected, once this member runs.
    pub verify_peer_connections: bool,
    /// The minor version of etcd: 5 for 3.5.
    pub minor_version: u64,
    /// Whether the user allows a downgrade of the cluster, if the older version needs one.
    pub allows_downgrade: bool,
    /// Whether the address of this member or of any peer has changed.
    pub peer_addresses_changed: bool,
    /// Whether the member list may have a peer URL for this member other than the desired one.
    pub listed_peer_url_may_differ: bool,
    /// The cluster ID and member ID from the state, or else those computed for an initial member.
    pub expected_ids: Option<ClusterAndMemberId>,
    pub cluster_size: ClusterSize,
    /// The server on which a rollback restores the cluster, if that is another one and this member has not joined the
    /// new cluster yet.
    pub restoring_server: Option<String>,
}

pub(crate) fn next_step(observed: &ObservedMember, memory: &RunMemory, desired: &DesiredMember) -> Step {
    let step = next_step_ignoring_nested_mount(observed, memory, desired);
    // A first start renames what is left in the data directory.
    let leads_to_rename = matches!(
        step,
        Step::MoveDataAside
            | Step::RemoveOldMember
            | Step::Perform(Operation::AddLearner)
            | Step::InstallAndStart(StartMode::Bootstrap | StartMode::Join)
    );
    match &observed.nested_mount_point {
        Some(point) if leads_to_rename => Step::Refuse(MemberRefusal::MountPointInsideData(point.clone())),
        _ => step,
    }
}

fn next_step_ignoring_nested_mount(observed: &ObservedMember, memory: &RunMemory, desired: &DesiredMember) -> Step {
    let ours = observed.cluster_token.as_deref() == Some(desired.cluster_token.as_str());
    if let (false, false, Some(other)) = (ours, observed.was_never_installed, &observed.cluster_token) {
        return Step::Refuse(MemberRefusal::OtherCluster(other.clone()));
    }
    if let Some(adoption) = observed.adoption {
        return adoption::next_adoption_step(adoption, memory, desired);
    }
    // The data may be on that disk. A member that runs without it would not find its data after a restart.
    if let Some(point) = &observed.unmounted_mount_point
        && (observed.service != MemberServiceState::Running || observed.restart_needed)
    {
        return Step::Refuse(MemberRefusal::DataDiskUnmounted(point.clone()));
    }
    if let Some(path) = &observed.other_data_dir {
        return Step::Refuse(MemberRefusal::DataInOtherDirectory(path.clone()));
    }
    // A permit is consumed before etcd first runs: data beside an unused permit was there before, unless it was made of
    // a snapshot.
    let permitted = observed.bootstrap_permit_token.as_deref() == Some(desired.cluster_token.as_str());
    match observed.data {
        DataDirState::WalDeleted => return Step::Refuse(MemberRefusal::WalDeleted),
        DataDirState::ForeignFiles | DataDirState::RemovedMemberData => {
            return Step::Refuse(MemberRefusal::ForeignData);
        }
        DataDirState::MemberData if permitted && !observed.data_is_from_snapshot => {
            return Step::Refuse(MemberRefusal::ForeignData);
        }
        DataDirState::MemberData if observed.cluster_token.is_some() && !ours => {
            return Step::Refuse(MemberRefusal::ForeignData);
        }
        DataDirState::MemberData if memory.data_is_stale => return data_ownership::step_for_stale_data(memory),
        DataDirState::MemberData | DataDirState::Empty => {}
    }
    if let Some(step) = data_ownership::step_for_missing_token(observed, memory, desired) {
        return step;
    }
    if observed.service == MemberServiceState::Running && observed.restart_needed {
        // Renewing needs no restart and no other member, and the others can't be queried until it is done.
        if observed.certificate_has_expired {
            return Step::Perform(Operation::RenewCertificates);
        }
        if observed.ca_has_expired {
            // In these cases the member would be started with the files that it has.
            let as_it_is = observed.files_have_old_peer_url || memory.has_unreadable_log_entries == Some(true);
            return match as_it_is {
                true => Step::Refuse(MemberRefusal::CaExpired),
                false => Step::Perform(Operation::StopForExpiredCa),
            };
        }
        return next_restart_step(observed, memory, desired);
    }
    if observed.service != MemberServiceState::Running {
        if let Some((port, process)) = &observed.port_in_use {
            return Step::Refuse(MemberRefusal::PortInUse(*port, process.clone()));
        }
        return match observed.data {
            DataDirState::MemberData if permitted => Step::InstallAndStart(StartMode::Bootstrap),
            DataDirState::MemberData => next_step_for_stopped_member(observed, memory, desired),
            // With other peer URLs than the others have started with, the member would form another cluster. A cluster
            // that has a quorum accepts it as the voter that it lists.
            _ if permitted && observed.permit_matches_peer_urls => Step::InstallAndStart(StartMode::Bootstrap),
            _ => next_join_step(memory, desired, Step::Perform(Operation::AddLearner)),
        };
    }
    // Without a quorum, a running copy may never respond.
    if memory.copied_data_damage.is_some() {
        return Step::Refuse(MemberRefusal::CopiedData);
    }
    if !observed.files_are_up_to_date {
        return Step::InstallAndStart(StartMode::KeepRunning);
    }
    if desired.peer_addresses_changed && !memory.redialed_moved_peers {
        return Step::Perform(Operation::RedialMovedPeers);
    }
    if (desired.listed_peer_url_may_differ || memory.added_peer_url)
        && let Some(step) = peer_url::url_step_after_restart(memory)
    {
        return step;
    }
    if !desired.verify_peer_connections && !memory.needs_verification {
        return Step::Done;
    }
    // A member that was added has a quorum to query; an initial member may be the first of many.
    if desired.is_initial_member && !memory.cluster_is_known_to_exist && memory.reported_role.is_none() {
        match memory.initial_members_started {
            None => return Step::Perform(Operation::CountStartedInitialMembers),
            Some(started) if started < quorum(desired.initial_member_count) => return Step::LeaveRunning,
            Some(_) => {}
        }
    }
    match memory.reported_role {
        None => Step::AwaitHealth,
        Some(ReportedRole::Learner) => Step::PromoteToVoter,
        Some(ReportedRole::Voter) => match memory.initial_members_started {
            Some(started) if started < desired.initial_member_count => Step::Done,
            _ => Step::VerifyPeerConnections,
        },
    }
}

/// The next step of a stopped member with data. It starts with that data, unless the cluster has removed it: etcd would
/// exit then, so the member joins again.
fn next_step_for_stopped_member(observed: &ObservedMember, memory: &RunMemory, desired: &DesiredMember) -> Step {
    let desired_minor = desired.minor_version;
    let downgrade_path = memory.downgrade_path(desired);
    let goes_back = matches!(
        downgrade_path,
        Some(DowngradePath::ReadyForOlderVersion | DowngradePath::StartCurrentVersionFirst)
    );
    let unfit = observed
        .last_minor_version
        .filter(|last| (desired_minor < *last && !goes_back) || desired_minor > last + 1);
    match (memory.cluster, unfit) {
        (None, _) => Step::ObserveCluster,
        // Two processes would have one ID, and vote twice.
        (Some(_), _) if memory.copied_data_damage.is_some() => Step::Refuse(MemberRefusal::CopiedData),
        (Some(ObservedCluster::HasLeader(live_cluster)), _)
            if live_cluster.own_status == MemberListStatus::NotListed =>
        {
            Step::MoveDataAside
        }
        (Some(_), Some(last_minor)) => Step::Refuse(MemberRefusal::DataVersionIncompatible {
            desired_minor,
            last_minor,
        }),
        (Some(ObservedCluster::HasLeader(live_cluster)), None)
            if live_cluster.listed_peer_urls == ListedPeerUrls::OnlyOld =>
        {
            Step::Perform(Operation::AddPeerUrl)
        }
        // The others know only its old peer URL, and changing that needs a quorum.
        (Some(ObservedCluster::NoQuorum), None) if observed.files_have_old_peer_url => {
            Step::InstallAndStart(StartMode::WithOldFiles)
        }
        (Some(_), None)
            if memory.has_unreadable_log_entries == Some(true)
                || downgrade_path == Some(DowngradePath::StartCurrentVersionFirst) =>
        {
            Step::InstallAndStart(StartMode::WithOldFiles)
        }
        // A member that is listed as never started may have been interrupted before it published its name: the data is
        // its own.
        (Some(_), None) => Step::InstallAndStart(StartMode::ResumeWithData),
    }
}

/// Whether a stopped member with data may start while another call has the turn. Starting does not change the member
/// list, and the other call may be waiting for this member's vote.
pub(crate) fn may_start_without_turn(
    observed: &ObservedMember,
    memory: &RunMemory,
    desired: &DesiredMember,
    cluster: ObservedCluster,
) -> bool {
    let stopped = observed.data == DataDirState::MemberData && observed.service != MemberServiceState::Running;
    let looked = RunMemory {
        cluster: Some(cluster),
        ..memory.clone()
    };
    let next = || next_step(observed, &looked, desired);
    stopped
        && matches!(
            next(),
            Step::InstallAndStart(StartMode::ResumeWithData | StartMode::WithOldFiles)
        )
}

/// The next step of a running member that needs a restart. It restarts only if a quorum stays healthy without it. The
/// leader restarts last, after it has handed over the leadership.
fn next_restart_step(observed: &ObservedMember, memory: &RunMemory, desired: &DesiredMember) -> Step {
    if let Some((port, process)) = &observed.port_in_use {
        return Step::Refuse(MemberRefusal::PortInUse(*port, process.clone()));
    }
    let first = step_before_restart(memory, desired).or_else(|| step_before_version_change(memory, desired));
    let first = first.or_else(|| peer_url::url_step_before_restart(memory));
    first.unwrap_or_else(|| Step::InstallAndStart(restart_mode(memory)))
}

/// The step that must come before a running member is restarted with another minor version.
fn step_before_version_change(memory: &RunMemory, desired: &DesiredMember) -> Option<Step> {
    let desired_minor = desired.minor_version;
    match memory.downgrade_path(desired) {
        None if memory.reported_versions.as_ref()?.has_downgrade_below(desired_minor)
            && !memory.began_or_canceled_downgrade =>
        {
            Some(Step::Perform(Operation::CancelDowngrade))
        }
        None | Some(DowngradePath::ReadyForOlderVersion) => None,
        Some(DowngradePath::NeedsClusterDowngrade) if !memory.began_or_canceled_downgrade => {
            Some(Step::Perform(Operation::BeginDowngrade))
        }
        Some(
            DowngradePath::NeedsClusterDowngrade
            | DowngradePath::WaitForDataConversion
            | DowngradePath::StartCurrentVersionFirst,
        ) => Some(Step::Refuse(MemberRefusal::DowngradeNotReady)),
        Some(DowngradePath::NotPossible) => Some(Step::Refuse(MemberRefusal::DataVersionIncompatible {
            desired_minor,
            last_minor: desired_minor + 1,
        })),
    }
}

/// The step that must come before a running member is restarted; `None` if it may restart now.
pub(super) fn step_before_restart<O>(memory: &RunMemory, desired: &DesiredMember) -> Option<Step<O>> {
    let ClusterWithLeader {
        own_status,
        other_voters,
        healthy_other_voters: healthy,
        this_member_leads,
        minor_version_range: minors,
        has_abandoned_voter,
        ..
    } = match memory.cluster {
        None => return Some(Step::ObserveCluster),
        Some(_) if memory.copied_data_damage.is_some() => return Some(Step::Refuse(MemberRefusal::CopiedData)),
        Some(ObservedCluster::NoQuorum) if memory.started_with_old_files => {
            return Some(Step::Refuse(MemberRefusal::StartedWithOldSettings));
        }
        Some(ObservedCluster::NoQuorum) => return Some(Step::Refuse(MemberRefusal::NoQuorum)),
        Some(ObservedCluster::HasLeader(live_cluster)) => live_cluster,
    };
    if let Some(other_minor) = minors.and_then(|minors| incompatible_minor_version(desired.minor_version, minors)) {
        let desired_minor = desired.minor_version;
        return Some(Step::Refuse(MemberRefusal::VersionSkew {
            desired_minor,
            other_minor,
        }));
    }
    match own_status {
        MemberListStatus::NotListed => return Some(Step::Refuse(MemberRefusal::RunningButNotListed)),
        MemberListStatus::Unstarted | MemberListStatus::Learner => return None,
        MemberListStatus::Voter => {}
    }
    // All the others, and this one while it runs.
    if has_abandoned_voter && healthy + 1 >= quorum(other_voters) {
        return Some(Step::RemoveLeftoverMember);
    }
    let voters = other_voters + 1;
    if !voter_may_pause(voters, healthy) {
        return Some(Step::Refuse(MemberRefusal::RestartWouldLoseQuorum { voters, healthy }));
    }
    // A member joins only with a minor version that another one runs.
    let brings_version = memory.previous_minor_version.is_some()
        && minors.is_none_or(|(oldest, newest)| !(oldest..=newest).contains(&desired.minor_version));
    let change_blocks_join = brings_version || memory.restart_must_precede_joins;
    let join_needs_restart = change_blocks_join || !memory.servers_refusing_connections.is_empty();
    if desired
        .cluster_size
        .restart_must_wait_for_join(voters, join_needs_restart)
    {
        return Some(Step::Refuse(MemberRefusal::OthersMustJoinFirst {
            voters,
            planned_servers: desired.cluster_size.planned_servers,
            change_blocks_join,
        }));
    }
    if this_member_leads && memory.others_await_restart {
        return Some(Step::LetOthersRestartFirst);
    }
    if this_member_leads && healthy > 0 && memory.leader_move_attempts < MAX_LEADER_MOVES {
        return Some(Step::MoveLeader);
    }
    None
}

fn restart_mode(memory: &RunMemory) -> StartMode {
    if memory.has_unreadable_log_entries == Some(true) {
        StartMode::RestartForRaftSnapshot
    } else {
        StartMode::Restart
    }
}

/// How many attempts are made to move the leadership away before a restart. Restarting the leader anyway costs only an
/// election.
const MAX_LEADER_MOVES: u8 = 3;

/// The oldest or newest minor version among the other members, if it is more than one away from `minor`.
fn incompatible_minor_version(minor: u64, (oldest, newest): (u64, u64)) -> Option<u64> {
    [oldest, newest].into_iter().find(|other| other.abs_diff(minor) > 1)
}

/// The next step of a member that has neither data nor a bootstrap permit, and so has to join an existing cluster.
/// `add` is the step that adds it to the member list.
pub(super) fn next_join_step<O>(memory: &RunMemory, desired: &DesiredMember, add: Step<O>) -> Step<O> {
    let ClusterWithLeader {
        own_status,
        other_voters,
        healthy_other_voters: healthy,
        minor_version_range,
        other_learner,
        has_abandoned_voter,
        no_peer_url_names_a_server,
        unstarted_voter_id,
        listed_peer_urls,
        ..
    } = match memory.cluster {
        None => return Step::ObserveCluster,
        Some(ObservedCluster::NoQuorum) => return Step::Refuse(MemberRefusal::NoClusterToJoin),
        Some(ObservedCluster::HasLeader(live_cluster)) => live_cluster,
    };
    // etcd refuses a member that is older than all others, and one that is newer than all may be sent log entries that
    // it can't read.
    let other = minor_version_range.and_then(|(oldest, newest)| match desired.minor_version {
        minor if minor < oldest => Some(oldest),
        minor if minor > newest => Some(newest),
        minor => incompatible_minor_version(minor, (oldest, newest)),
    });
    if let Some(other) = other {
        let desired_minor = desired.minor_version;
        return Step::Refuse(MemberRefusal::JoinVersionMismatch {
            desired_minor,
            other_minor: other,
        });
    }
    if let Some(id) = unstarted_voter_id {
        return Step::Refuse(MemberRefusal::UnstartedVoter(id));
    }
    match own_status {
        _ if no_peer_url_names_a_server => Step::Refuse(MemberRefusal::NoPeerToJoinThrough),
        MemberListStatus::NotListed if has_abandoned_voter && healthy >= quorum(other_voters - 1) => {
            Step::RemoveLeftoverMember
        }
        // `isConnectedToQuorumAfterAddingNewMemberSince` in etcd's `etcdserver/util.go`.
        MemberListStatus::NotListed if other_voters > 1 && healthy < quorum(other_voters + 1) => {
            Step::Refuse(MemberRefusal::TooFewHealthyToAddMember {
                voters: other_voters,
                healthy,
            })
        }
        MemberListStatus::NotListed => match other_learner {
            Some(OtherLearner::Healthy) => Step::PromoteOtherLearner,
            Some(OtherLearner::Down) => Step::RemoveLeftoverMember,
            None if memory.servers_refusing_connections.is_empty() => add,
            None => Step::Refuse(MemberRefusal::PeersMustRestartFirst(
                memory.servers_refusing_connections.clone(),
            )),
        },
        MemberListStatus::Unstarted if listed_peer_urls == ListedPeerUrls::OnlyDesired => {
            Step::InstallAndStart(StartMode::Join)
        }
        // A member that lost its data must not come back under its old ID: it may have voted.
        MemberListStatus::Learner => Step::RemoveOldMember,
        // etcd does not start with another peer URL than the list has (`advertiseMatchesCluster` in its
        // `embed/config.go`). It never ran, so it is added again.
        MemberListStatus::Unstarted | MemberListStatus::Voter if healthy < quorum(other_voters) => {
            Step::Refuse(MemberRefusal::NoQuorumToRemoveOldMember { other_voters, healthy })
        }
        MemberListStatus::Unstarted | MemberListStatus::Voter => Step::RemoveOldMember,
    }
}

#[cfg(test)]
mod tests;
