//! Decides the next step of one member, in a loop that observes, decides, performs and observes again. If a run is
//! killed between any two steps, the next run finds its place by observing.
#![doc = include_str!("member.md")]

mod adoption;
mod data_ownership;
mod downgrade;
mod peer_url_change;
mod refusal;
mod run_memory;
mod step;

pub use adoption::AdoptionStage;
pub use data_ownership::{ClusterAndMemberId, DataOwnershipEvidence, is_empty_or_truncated_token};
pub use downgrade::{ClusterVersions, DowngradeReadiness, MemberVersionReport, can_join_before_others_restart};
pub use peer_url_change::ListedPeerUrls;
pub use refusal::MemberRefusal;
pub use run_memory::MemberRunMemory;
pub use step::{Operation, StartMode, Step};

use super::join_and_restart_order::PriorAndPlannedClusterSize;
use super::{may_take_one_voter_offline, quorum};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataDirState {
    /// The data directory is empty, or does not exist.
    Empty,
    /// The directory has the data of an etcd member.
    MemberData,
    /// The data of a member that k3s has marked as removed.
    RemovedMemberData,
    /// The member runs, and its write-ahead log is gone. It has its data until it stops.
    RunningWithDeletedWal,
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
    pub cluster_token_in_bootstrap_permit: Option<String>,
    /// Whether the bootstrap permit was issued for the cluster's desired peer URLs. With other URLs the member would
    /// bootstrap a different cluster.
    pub bootstrap_permit_matches_peer_urls: bool,
    /// The cluster token that is stored on the server.
    pub cluster_token: Option<String>,
    /// Whether the token file exists, but is empty or truncated. `cluster_token` is `None` then.
    pub token_file_is_damaged: bool,
    /// The cluster ID and member ID in the member's data, if they were read.
    pub ids_in_data_dir: Option<ClusterAndMemberId>,
    /// A mount point for the member's data at which nothing is mounted.
    pub unmounted_mount_point: Option<String>,
    /// A mount point inside the data of a member that does not run.
    pub mount_point_inside_data_dir: Option<String>,
    /// Whether no member was ever installed on the server. An interrupted create of a cluster leaves only a token, and
    /// perhaps a permit.
    pub was_never_installed: bool,
    pub data_dir_state: DataDirState,
    /// The data directory that the installed files name, if it is not the desired one and has a member's data.
    pub previous_data_dir_with_data: Option<String>,
    /// Whether the data was restored from a snapshot for this cluster. Such data may exist together with a permit.
    pub data_is_from_snapshot: bool,
    pub service_state: MemberServiceState,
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
    pub last_run_minor_version: Option<u64>,
    /// The stage of the adoption, if the member ran under another service and is being adopted from it.
    pub adoption_stage: Option<AdoptionStage>,
    /// Whether the installed files have a different peer URL than the desired one. The other members may know this
    /// member only by that URL.
    pub files_have_old_peer_url: bool,
}

impl ObservedMember {
    /// The observation of a member that runs, has all files in place, and has to be restarted.
    pub fn running_and_needing_restart(token: &str) -> Self {
        Self {
            cluster_token_in_bootstrap_permit: None,
            bootstrap_permit_matches_peer_urls: false,
            cluster_token: Some(token.to_owned()),
            token_file_is_damaged: false,
            ids_in_data_dir: None,
            unmounted_mount_point: None,
            mount_point_inside_data_dir: None,
            was_never_installed: false,
            data_dir_state: DataDirState::MemberData,
            previous_data_dir_with_data: None,
            data_is_from_snapshot: false,
            service_state: MemberServiceState::Running,
            files_are_up_to_date: true,
            restart_needed: true,
            certificate_has_expired: false,
            ca_has_expired: false,
            port_in_use: None,
            last_run_minor_version: None,
            adoption_stage: None,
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
    pub own_member_list_status: MemberListStatus,
    pub other_voters: usize,
    pub healthy_other_voters: usize,
    pub this_member_leads: bool,
    /// The oldest and the newest minor version among the other members that respond: 5 for etcd 3.5.
    pub other_members_minor_version_range: Option<(u64, u64)>,
    /// Another server's learner, if there is one.
    pub other_learner_state: Option<OtherLearnerState>,
    /// Whether another voter never started, and its server is no longer part of the cluster. Such an abandoned initial
    /// member counts for every quorum.
    pub has_abandoned_initial_voter: bool,
    /// Whether no other member is listed at a peer URL that names a server, as after a manual start. A joining member
    /// would find no peer to query.
    pub no_peer_has_stable_name_url: bool,
    /// The ID of a voter that was added by hand and never started. If its peer URL leads to a new server, etcd there
    /// takes that voter's ID.
    pub manually_added_unstarted_voter_id: Option<u64>,
    /// How this member's peer URLs in the member list compare with the desired one.
    pub own_listed_peer_urls: ListedPeerUrls,
}

/// The state of another server's learner. etcd allows one learner at a time, so it blocks the next join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherLearnerState {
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
    AddedButNeverStarted,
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
    pub expected_cluster_and_member_id: Option<ClusterAndMemberId>,
    pub prior_and_planned_cluster_size: PriorAndPlannedClusterSize,
    /// The server on which a rollback restores the cluster, if that is another one and this member has not joined the
    /// new cluster yet.
    pub other_server_restoring_snapshot: Option<String>,
}

pub(crate) fn next_step(observed: &ObservedMember, memory: &MemberRunMemory, desired: &DesiredMember) -> Step {
    let step = next_step_ignoring_nested_mount(observed, memory, desired);
    // A first start renames what is left in the data directory.
    let leads_to_rename = matches!(
        step,
        Step::MoveRemovedMemberDataAside
            | Step::RemoveMemberThatLostData
            | Step::PerformOperation(Operation::AddLearner)
            | Step::InstallAndStart(StartMode::Bootstrap | StartMode::Join)
    );
    match &observed.mount_point_inside_data_dir {
        Some(point) if leads_to_rename => Step::Refuse(MemberRefusal::MountPointInsideData(point.clone())),
        _ => step,
    }
}

fn next_step_ignoring_nested_mount(
    observed: &ObservedMember,
    memory: &MemberRunMemory,
    desired: &DesiredMember,
) -> Step {
    let ours = observed.cluster_token.as_deref() == Some(desired.cluster_token.as_str());
    if let (false, false, Some(other)) = (ours, observed.was_never_installed, &observed.cluster_token) {
        return Step::Refuse(MemberRefusal::BelongsToOtherCluster(other.clone()));
    }
    if let Some(adoption) = observed.adoption_stage {
        return adoption::next_adoption_step(adoption, memory, desired);
    }
    // The data may be on that disk. A member that runs without it would not find its data after a restart.
    if let Some(point) = &observed.unmounted_mount_point
        && (observed.service_state != MemberServiceState::Running || observed.restart_needed)
    {
        return Step::Refuse(MemberRefusal::DataDiskUnmounted(point.clone()));
    }
    if let Some(path) = &observed.previous_data_dir_with_data {
        return Step::Refuse(MemberRefusal::DataInOtherDirectory(path.clone()));
    }
    // A permit is consumed before etcd first runs: data beside an unused permit was there before, unless it was made of
    // a snapshot.
    let permitted = observed.cluster_token_in_bootstrap_permit.as_deref() == Some(desired.cluster_token.as_str());
    match observed.data_dir_state {
        DataDirState::RunningWithDeletedWal => return Step::Refuse(MemberRefusal::WalDeleted),
        DataDirState::ForeignFiles | DataDirState::RemovedMemberData => {
            return Step::Refuse(MemberRefusal::ForeignFilesInDataDir);
        }
        DataDirState::MemberData if permitted && !observed.data_is_from_snapshot => {
            return Step::Refuse(MemberRefusal::ForeignFilesInDataDir);
        }
        DataDirState::MemberData if observed.cluster_token.is_some() && !ours => {
            return Step::Refuse(MemberRefusal::ForeignFilesInDataDir);
        }
        DataDirState::MemberData if memory.data_lacks_acknowledged_entries => {
            return data_ownership::step_for_data_lacking_acked_entries(memory);
        }
        DataDirState::MemberData | DataDirState::Empty => {}
    }
    if let Some(step) = data_ownership::step_for_missing_cluster_token(observed, memory, desired) {
        return step;
    }
    if observed.service_state == MemberServiceState::Running && observed.restart_needed {
        // Renewing needs no restart and no other member, and the others can't be queried until it is done.
        if observed.certificate_has_expired {
            return Step::PerformOperation(Operation::RenewExpiredCertificates);
        }
        if observed.ca_has_expired {
            // In these cases the member would be started with the files that it has.
            let as_it_is =
                observed.files_have_old_peer_url || memory.log_is_unreadable_by_desired_version == Some(true);
            return match as_it_is {
                true => Step::Refuse(MemberRefusal::ExpiredCaWithVersionOrPortChange),
                false => Step::PerformOperation(Operation::StopForExpiredCa),
            };
        }
        return next_restart_step(observed, memory, desired);
    }
    if observed.service_state != MemberServiceState::Running {
        if let Some((port, process)) = &observed.port_in_use {
            return Step::Refuse(MemberRefusal::PortInUse(*port, process.clone()));
        }
        return match observed.data_dir_state {
            DataDirState::MemberData if permitted => Step::InstallAndStart(StartMode::Bootstrap),
            DataDirState::MemberData => next_step_for_stopped_member(observed, memory, desired),
            // With other peer URLs than the others have started with, the member would form another cluster. A cluster
            // that has a quorum accepts it as the voter that it lists.
            _ if permitted && observed.bootstrap_permit_matches_peer_urls => {
                Step::InstallAndStart(StartMode::Bootstrap)
            }
            _ => next_join_step(memory, desired, Step::PerformOperation(Operation::AddLearner)),
        };
    }
    // Without a quorum, a running copy may never respond.
    if memory.copied_data_damage.is_some() {
        return Step::Refuse(MemberRefusal::DataCopiedBetweenServers);
    }
    if !observed.files_are_up_to_date {
        return Step::InstallAndStart(StartMode::KeepRunning);
    }
    if desired.peer_addresses_changed && !memory.redialed_peers_at_new_addresses {
        return Step::PerformOperation(Operation::RedialPeersAtNewAddresses);
    }
    if (desired.listed_peer_url_may_differ || memory.added_second_peer_url)
        && let Some(step) = peer_url_change::peer_url_step_after_restart(memory)
    {
        return step;
    }
    if !desired.verify_peer_connections && !memory.must_verify_peer_connections {
        return Step::Done;
    }
    // A member that was added has a quorum to query; an initial member may be the first of many.
    if desired.is_initial_member && !memory.cluster_is_known_to_exist && memory.reported_role.is_none() {
        match memory.initial_members_started {
            None => return Step::PerformOperation(Operation::CountStartedInitialMembers),
            Some(started) if started < quorum(desired.initial_member_count) => {
                return Step::FinishWithoutAwaitingQuorum;
            }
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
fn next_step_for_stopped_member(observed: &ObservedMember, memory: &MemberRunMemory, desired: &DesiredMember) -> Step {
    let desired_minor = desired.minor_version;
    let downgrade_path = memory.downgrade_readiness(desired);
    let goes_back = matches!(
        downgrade_path,
        Some(DowngradeReadiness::ReadyForOlderVersion | DowngradeReadiness::StartCurrentVersionFirst)
    );
    let unfit = observed
        .last_run_minor_version
        .filter(|last| (desired_minor < *last && !goes_back) || desired_minor > last + 1);
    match (memory.observed_cluster, unfit) {
        (None, _) => Step::ObserveCluster,
        // Two processes would have one ID, and vote twice.
        (Some(_), _) if memory.copied_data_damage.is_some() => Step::Refuse(MemberRefusal::DataCopiedBetweenServers),
        (Some(ObservedCluster::HasLeader(live_cluster)), _)
            if live_cluster.own_member_list_status == MemberListStatus::NotListed =>
        {
            Step::MoveRemovedMemberDataAside
        }
        (Some(_), Some(last_run_minor)) => Step::Refuse(MemberRefusal::DataVersionIncompatible {
            desired_minor,
            last_run_minor,
        }),
        (Some(ObservedCluster::HasLeader(live_cluster)), None)
            if live_cluster.own_listed_peer_urls == ListedPeerUrls::OnlyOld =>
        {
            Step::PerformOperation(Operation::AddPeerUrl)
        }
        // The others know only its old peer URL, and changing that needs a quorum.
        (Some(ObservedCluster::NoQuorum), None) if observed.files_have_old_peer_url => {
            Step::InstallAndStart(StartMode::ResumeWithOldFiles)
        }
        (Some(_), None)
            if memory.log_is_unreadable_by_desired_version == Some(true)
                || downgrade_path == Some(DowngradeReadiness::StartCurrentVersionFirst) =>
        {
            Step::InstallAndStart(StartMode::ResumeWithOldFiles)
        }
        // A member that is listed as never started may have been interrupted before it published its name: the data is
        // its own.
        (Some(_), None) => Step::InstallAndStart(StartMode::ResumeWithData),
    }
}

/// Whether a stopped member with data may start while another call has the turn. Starting does not change the member
/// list, and the other call may be waiting for this member's vote.
pub(crate) fn may_start_during_other_members_change(
    observed: &ObservedMember,
    memory: &MemberRunMemory,
    desired: &DesiredMember,
    cluster: ObservedCluster,
) -> bool {
    let stopped =
        observed.data_dir_state == DataDirState::MemberData && observed.service_state != MemberServiceState::Running;
    let looked = MemberRunMemory {
        observed_cluster: Some(cluster),
        ..memory.clone()
    };
    let next = || next_step(observed, &looked, desired);
    stopped
        && matches!(
            next(),
            Step::InstallAndStart(StartMode::ResumeWithData | StartMode::ResumeWithOldFiles)
        )
}

/// The next step of a running member that needs a restart. It restarts only if a quorum stays healthy without it. The
/// leader restarts last, after it has handed over the leadership.
fn next_restart_step(observed: &ObservedMember, memory: &MemberRunMemory, desired: &DesiredMember) -> Step {
    if let Some((port, process)) = &observed.port_in_use {
        return Step::Refuse(MemberRefusal::PortInUse(*port, process.clone()));
    }
    let first = step_before_restart(memory, desired).or_else(|| step_before_version_change(memory, desired));
    let first = first.or_else(|| peer_url_change::peer_url_step_before_restart(memory));
    first.unwrap_or_else(|| Step::InstallAndStart(choose_restart_mode(memory)))
}

/// The step that must come before a running member is restarted with another minor version.
fn step_before_version_change(memory: &MemberRunMemory, desired: &DesiredMember) -> Option<Step> {
    let desired_minor = desired.minor_version;
    match memory.downgrade_readiness(desired) {
        None if memory
            .reported_versions
            .as_ref()?
            .has_downgrade_target_below(desired_minor)
            && !memory.began_or_canceled_downgrade =>
        {
            Some(Step::PerformOperation(Operation::CancelDowngrade))
        }
        None | Some(DowngradeReadiness::ReadyForOlderVersion) => None,
        Some(DowngradeReadiness::NeedsClusterDowngrade) if !memory.began_or_canceled_downgrade => {
            Some(Step::PerformOperation(Operation::BeginDowngrade))
        }
        Some(
            DowngradeReadiness::NeedsClusterDowngrade
            | DowngradeReadiness::WaitForDataConversion
            | DowngradeReadiness::StartCurrentVersionFirst,
        ) => Some(Step::Refuse(MemberRefusal::DowngradeNotReady)),
        Some(DowngradeReadiness::NotPossible) => Some(Step::Refuse(MemberRefusal::DataVersionIncompatible {
            desired_minor,
            last_run_minor: desired_minor + 1,
        })),
    }
}

/// The step that must come before a running member is restarted; `None` if it may restart now.
pub(super) fn step_before_restart<O>(memory: &MemberRunMemory, desired: &DesiredMember) -> Option<Step<O>> {
    let ClusterWithLeader {
        own_member_list_status,
        other_voters,
        healthy_other_voters,
        this_member_leads,
        other_members_minor_version_range: minors,
        has_abandoned_initial_voter,
        ..
    } = match memory.observed_cluster {
        None => return Some(Step::ObserveCluster),
        Some(_) if memory.copied_data_damage.is_some() => {
            return Some(Step::Refuse(MemberRefusal::DataCopiedBetweenServers));
        }
        Some(ObservedCluster::NoQuorum) if memory.started_with_old_files => {
            return Some(Step::Refuse(MemberRefusal::StartedUnchangedWithoutQuorum));
        }
        Some(ObservedCluster::NoQuorum) => return Some(Step::Refuse(MemberRefusal::NoQuorumForRestart)),
        Some(ObservedCluster::HasLeader(live_cluster)) => live_cluster,
    };
    if let Some(other_members_minor) =
        minors.and_then(|minors| incompatible_minor_version(desired.minor_version, minors))
    {
        let desired_minor = desired.minor_version;
        return Some(Step::Refuse(MemberRefusal::VersionSkew {
            desired_minor,
            other_members_minor,
        }));
    }
    match own_member_list_status {
        MemberListStatus::NotListed => return Some(Step::Refuse(MemberRefusal::RunningButNotInMemberList)),
        MemberListStatus::AddedButNeverStarted | MemberListStatus::Learner => return None,
        MemberListStatus::Voter => {}
    }
    // All the others, and this one while it runs.
    if has_abandoned_initial_voter && healthy_other_voters + 1 >= quorum(other_voters) {
        return Some(Step::RemoveAbandonedVoterOrLearner);
    }
    let voters = other_voters + 1;
    if !may_take_one_voter_offline(voters, healthy_other_voters) {
        return Some(Step::Refuse(MemberRefusal::RestartWouldLoseQuorum {
            voters,
            healthy_other_voters,
        }));
    }
    // A member joins only with a minor version that another one runs.
    let brings_version = memory.minor_version_before_change.is_some()
        && minors.is_none_or(|(oldest, newest)| !(oldest..=newest).contains(&desired.minor_version));
    let change_blocks_join = brings_version || memory.restart_must_precede_joins;
    let join_needs_restart = change_blocks_join || !memory.servers_refusing_connections.is_empty();
    if desired
        .prior_and_planned_cluster_size
        .restart_must_wait_for_join(voters, join_needs_restart)
    {
        return Some(Step::Refuse(MemberRefusal::NewMembersMustJoinBeforeRestart {
            voters,
            planned_servers: desired.prior_and_planned_cluster_size.planned_servers,
            change_blocks_join,
        }));
    }
    // A member that bridges a cut leads, so it goes last too. Another member's restart may repair the path.
    if this_member_leads && memory.others_await_restart {
        return Some(Step::LetOthersRestartFirst);
    }
    if let Some(pair) = &memory.bridged_pair {
        return Some(Step::Refuse(MemberRefusal::BridgesCut(pair.clone())));
    }
    if this_member_leads && healthy_other_voters > 0 && memory.leader_move_attempts < MAX_LEADER_MOVES {
        return Some(Step::MoveLeader);
    }
    None
}

fn choose_restart_mode(memory: &MemberRunMemory) -> StartMode {
    if memory.log_is_unreadable_by_desired_version == Some(true) {
        StartMode::RestartToWriteRaftSnapshot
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
pub(super) fn next_join_step<O>(memory: &MemberRunMemory, desired: &DesiredMember, add: Step<O>) -> Step<O> {
    let ClusterWithLeader {
        own_member_list_status,
        other_voters,
        healthy_other_voters: healthy,
        other_members_minor_version_range,
        other_learner_state,
        has_abandoned_initial_voter,
        no_peer_has_stable_name_url,
        manually_added_unstarted_voter_id,
        own_listed_peer_urls,
        ..
    } = match memory.observed_cluster {
        None => return Step::ObserveCluster,
        Some(ObservedCluster::NoQuorum) => return Step::Refuse(MemberRefusal::NoClusterToJoin),
        Some(ObservedCluster::HasLeader(live_cluster)) => live_cluster,
    };
    // etcd refuses a member that is older than all others, and one that is newer than all may be sent log entries that
    // it can't read.
    let other = other_members_minor_version_range.and_then(|(oldest, newest)| match desired.minor_version {
        minor if minor < oldest => Some(oldest),
        minor if minor > newest => Some(newest),
        minor => incompatible_minor_version(minor, (oldest, newest)),
    });
    if let Some(other) = other {
        let desired_minor = desired.minor_version;
        return Step::Refuse(MemberRefusal::JoinVersionMismatch {
            desired_minor,
            other_members_minor: other,
        });
    }
    if let Some(id) = manually_added_unstarted_voter_id {
        return Step::Refuse(MemberRefusal::ManuallyAddedVoterNeverStarted(id));
    }
    match own_member_list_status {
        _ if no_peer_has_stable_name_url => Step::Refuse(MemberRefusal::NoPeerToJoinThrough),
        MemberListStatus::NotListed if has_abandoned_initial_voter && healthy >= quorum(other_voters - 1) => {
            Step::RemoveAbandonedVoterOrLearner
        }
        // `isConnectedToQuorumAfterAddingNewMemberSince` in etcd's `etcdserver/util.go`.
        MemberListStatus::NotListed if other_voters > 1 && healthy < quorum(other_voters + 1) => {
            Step::Refuse(MemberRefusal::TooFewHealthyToAddMember {
                voters: other_voters,
                healthy_voters: healthy,
            })
        }
        MemberListStatus::NotListed => match other_learner_state {
            Some(OtherLearnerState::Healthy) => Step::PromoteOtherLearner,
            Some(OtherLearnerState::Down) => Step::RemoveAbandonedVoterOrLearner,
            None if memory.servers_refusing_connections.is_empty() => add,
            None => Step::Refuse(MemberRefusal::PeersMustRestartFirst(
                memory.servers_refusing_connections.clone(),
            )),
        },
        MemberListStatus::AddedButNeverStarted if own_listed_peer_urls == ListedPeerUrls::OnlyDesired => {
            Step::InstallAndStart(StartMode::Join)
        }
        // A member that lost its data must not come back under its old ID: it may have voted.
        MemberListStatus::Learner => Step::RemoveMemberThatLostData,
        // etcd does not start with another peer URL than the list has (`advertiseMatchesCluster` in its
        // `embed/config.go`). It never ran, so it is added again.
        MemberListStatus::AddedButNeverStarted | MemberListStatus::Voter if healthy < quorum(other_voters) => {
            Step::Refuse(MemberRefusal::NoQuorumToRemoveOldMember {
                other_voters,
                healthy_other_voters: healthy,
            })
        }
        MemberListStatus::AddedButNeverStarted | MemberListStatus::Voter => Step::RemoveMemberThatLostData,
    }
}

#[cfg(test)]
mod tests;
