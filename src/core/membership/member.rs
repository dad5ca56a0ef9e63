//! Decides the next step of one member, in a loop that observes, decides, performs and observes again. If a run is
//! killed between any two steps, the next run finds its place by observing.
#![doc = include_str!("member.md")]

mod adoption;
pub mod bucket_test;
mod data_ownership;
mod downgrade;
pub mod file_access;
pub mod join_and_restart_order;
pub mod join_checks;
pub mod lost_address;
mod observation;
mod peer_url_change;
mod refusal;
mod restart;
pub mod restart_reason;
mod run_memory;
pub mod start;
mod step;

pub use adoption::AdoptionStage;
pub use data_ownership::{ClusterAndMemberId, DataOwnershipEvidence, is_empty_or_truncated_token};
pub use downgrade::{ClusterVersions, DowngradeReadiness, MemberVersionReport, can_join_before_others_restart};
pub use observation::{
    ClusterWithLeader, DataDirState, MemberListStatus, MemberServiceState, ObservedCluster, ObservedMember,
    OtherLearnerState, ReportedRole,
};
pub use peer_url_change::ListedPeerUrls;
pub use refusal::MemberRefusal;
pub use run_memory::MemberRunMemory;
pub use step::{Operation, StartMode, Step};

use super::{may_take_one_voter_offline, quorum};
use crate::membership::cluster_token::ClusterTokenBuf;
use join_and_restart_order::PriorAndPlannedClusterSize;
use restart::next_restart_step;
pub(super) use restart::step_before_restart;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredMember {
    pub cluster_token: ClusterTokenBuf,
    pub initial_member_count: usize,
    /// Whether this member is one of those that bootstrap the cluster.
    pub is_initial_member: bool,
    /// Whether to verify that every directed pair of members is connected, once this member runs.
    pub verify_peer_connections: bool,
    /// The minor version of etcd: 5 for 3.5.
    pub minor_version: u64,
    /// Whether the user allows a downgrade of the cluster, if the older version needs one.
    pub allows_downgrade: bool,
    pub has_scheduled_snapshots: bool,
    pub has_revocation_list: bool,
    /// The `snapshot-count` in the member's options.
    pub snapshot_count: Option<u64>,
    /// Whether the version takes its voters from the database, and so heals a wrong member.
    pub heals_wrong_voters: bool,
    /// Whether the refresh found the member unsettled.
    pub was_found_unsettled: bool,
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
    if let Some(token) = memory.other_token_of_voters.as_ref().filter(|_| step.relies_on_member_list()) {
        return Step::Refuse(MemberRefusal::VotersOfOtherCluster(token.clone()));
    }
    // A first start renames what is left in the data directory.
    let leads_to_rename = matches!(
        step,
        Step::MoveRemovedMemberDataAside
            | Step::RemoveMemberThatLostData
            | Step::PerformOperation(Operation::AddLearner)
            | Step::InstallAndStart(StartMode::Bootstrap | StartMode::Join)
    );
    match (&observed.mount_point_inside_data_dir, step) {
        (Some(mount_point), _) if leads_to_rename => {
            Step::Refuse(MemberRefusal::MountPointInsideData(mount_point.clone()))
        }
        (_, Step::InstallAndStart(mode)) => operation_before_install(observed, memory, desired, mode)
            .map_or(Step::InstallAndStart(mode), Step::PerformOperation),
        (_, step) => step,
    }
}

fn operation_before_install(
    observed: &ObservedMember,
    memory: &MemberRunMemory,
    desired: &DesiredMember,
    mode: StartMode,
) -> Option<Operation> {
    if !memory.has_tested_bucket && observed.bucket_setup.is_some_and(|setup| setup.requires_working_bucket(mode)) {
        return Some(Operation::TestBucket);
    }
    (mode == StartMode::Join && desired.has_revocation_list && !memory.has_read_revocations_of_peers)
        .then_some(Operation::ReadRevocationsOfPeers)
}

fn next_step_ignoring_nested_mount(
    observed: &ObservedMember,
    memory: &MemberRunMemory,
    desired: &DesiredMember,
) -> Step {
    let has_our_token = observed.cluster_token.as_deref() == Some(&desired.cluster_token);
    if let Some(token) = &observed.cluster_token
        && !has_our_token
        && !observed.was_never_installed
    {
        return Step::Refuse(MemberRefusal::BelongsToOtherCluster(token.clone()));
    }
    if let Some(adoption) = observed.adoption_stage {
        return adoption::next_adoption_step(adoption, memory, desired);
    }
    if let Some(step) = step_for_unusable_data(observed, memory, desired) {
        return step;
    }
    if let Some(step) = data_ownership::step_for_missing_cluster_token(observed, memory, desired) {
        return step;
    }

    match observed.service_state {
        MemberServiceState::Running if observed.restart_needed => next_restart_step(observed, memory, desired),
        MemberServiceState::Running => next_step_for_running_member(observed, memory, desired),
        MemberServiceState::Stopped | MemberServiceState::Failed => next_start_step(observed, memory, desired),
    }
}

/// The step for a member that can't use its data directory as it is; `None` if it can.
fn step_for_unusable_data(
    observed: &ObservedMember,
    memory: &MemberRunMemory,
    desired: &DesiredMember,
) -> Option<Step> {
    // The data may be on that disk. A member that runs without it would not find its data after a restart.
    if let Some(mount_point) = &observed.unmounted_mount_point
        && (observed.service_state != MemberServiceState::Running || observed.restart_needed)
    {
        return Some(Step::Refuse(MemberRefusal::DataDiskUnmounted(mount_point.clone())));
    }
    if let Some(path) = &observed.previous_data_dir_with_data {
        return Some(Step::Refuse(MemberRefusal::DataInOtherDirectory(path.clone())));
    }

    // A permit is consumed before etcd first runs: data beside an unused permit was there before, unless it was made of
    // a snapshot.
    let predates_permit = observed.has_permit_for(&desired.cluster_token) && !observed.data_is_from_snapshot;
    let has_other_token = observed.cluster_token.as_ref().is_some_and(|token| *token != desired.cluster_token);
    match observed.data_dir_state {
        DataDirState::RunningWithDeletedWal => Some(Step::Refuse(MemberRefusal::WalDeleted)),
        DataDirState::ForeignFiles | DataDirState::RemovedMemberData => {
            Some(Step::Refuse(MemberRefusal::ForeignFilesInDataDir))
        }
        DataDirState::MemberData if predates_permit || has_other_token => {
            Some(Step::Refuse(MemberRefusal::ForeignFilesInDataDir))
        }
        DataDirState::MemberData if memory.data_lacks_acknowledged_entries => {
            Some(data_ownership::step_for_data_lacking_acked_entries(memory))
        }
        DataDirState::MemberData | DataDirState::Empty => None,
    }
}

/// The next step of a member that does not run: it bootstraps, starts with its data, or joins.
fn next_start_step(observed: &ObservedMember, memory: &MemberRunMemory, desired: &DesiredMember) -> Step {
    if let Some((port, process)) = &observed.port_in_use {
        return Step::Refuse(MemberRefusal::PortInUse(*port, process.clone()));
    }
    let has_permit = observed.has_permit_for(&desired.cluster_token);
    match observed.data_dir_state {
        DataDirState::MemberData if has_permit => Step::InstallAndStart(StartMode::Bootstrap),
        DataDirState::MemberData => next_step_for_stopped_member(observed, memory, desired),
        // With other peer URLs than the others have started with, the member would form another cluster. A cluster
        // that has a quorum accepts it as the voter that it lists.
        _ if has_permit && observed.bootstrap_permit_matches_peer_urls => Step::InstallAndStart(StartMode::Bootstrap),
        _ => next_join_step(memory, desired, Step::PerformOperation(Operation::AddLearner)),
    }
}

/// The next step of a running member that needs no restart.
fn next_step_for_running_member(observed: &ObservedMember, memory: &MemberRunMemory, desired: &DesiredMember) -> Step {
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
    let must_revoke_leases = observed.has_restored_leases && !memory.has_revoked_restored_leases;
    if !desired.verify_peer_connections && !memory.must_verify_peer_connections && !must_revoke_leases {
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
        // Clients are served from now on, so this can't wait for the other members.
        Some(ReportedRole::Voter) if must_revoke_leases => Step::PerformOperation(Operation::RevokeRestoredLeases),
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
    let readiness = memory.downgrade_readiness(desired);
    let may_downgrade = matches!(
        readiness,
        Some(DowngradeReadiness::ReadyForOlderVersion | DowngradeReadiness::StartCurrentVersionFirst)
    );
    let incompatible_minor = observed
        .last_run_minor_version
        .filter(|last| (desired_minor < *last && !may_downgrade) || desired_minor > last + 1);

    match (memory.observed_cluster, incompatible_minor) {
        (None, _) => Step::ObserveCluster,
        // Two processes would have one ID, and vote twice.
        (Some(_), _) if memory.copied_data_damage.is_some() => Step::Refuse(MemberRefusal::DataCopiedBetweenServers),
        (Some(ObservedCluster::HasLeader(live_cluster)), _)
            if live_cluster.own_member_list_status == MemberListStatus::NotListed =>
        {
            Step::MoveRemovedMemberDataAside
        }
        (Some(_), Some(last_run_minor)) => {
            Step::Refuse(MemberRefusal::DataVersionIncompatible { desired_minor, last_run_minor })
        }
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
                || readiness == Some(DowngradeReadiness::StartCurrentVersionFirst) =>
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
    let is_stopped_with_data =
        observed.data_dir_state == DataDirState::MemberData && observed.service_state != MemberServiceState::Running;
    let memory_with_cluster = MemberRunMemory { observed_cluster: Some(cluster), ..memory.clone() };

    is_stopped_with_data
        && matches!(
            next_step(observed, &memory_with_cluster, desired),
            Step::InstallAndStart(StartMode::ResumeWithData | StartMode::ResumeWithOldFiles)
        )
}

/// The oldest or newest minor version among the other members, if it is more than one away from `minor`.
fn incompatible_minor_version(minor: u64, oldest: u64, newest: u64) -> Option<u64> {
    [oldest, newest].into_iter().find(|other| other.abs_diff(minor) > 1)
}

/// The next step of a member that has neither data nor a bootstrap permit, and so has to join an existing cluster.
/// `add_step` is the step that adds it to the member list.
pub(super) fn next_join_step<O>(memory: &MemberRunMemory, desired: &DesiredMember, add_step: Step<O>) -> Step<O> {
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
    let other_members_minor =
        other_members_minor_version_range.and_then(|(oldest, newest)| match desired.minor_version {
            minor if minor < oldest => Some(oldest),
            minor if minor > newest => Some(newest),
            minor => incompatible_minor_version(minor, oldest, newest),
        });
    if let Some(other_members_minor) = other_members_minor {
        let desired_minor = desired.minor_version;
        return Step::Refuse(MemberRefusal::JoinVersionMismatch { desired_minor, other_members_minor });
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
            Step::Refuse(MemberRefusal::TooFewHealthyToAddMember { voters: other_voters, healthy_voters: healthy })
        }
        MemberListStatus::NotListed => match other_learner_state {
            Some(OtherLearnerState::Healthy) => Step::PromoteOtherLearner,
            Some(OtherLearnerState::Down) => Step::RemoveAbandonedVoterOrLearner,
            None if memory.servers_refusing_connections.is_empty() => add_step,
            None => Step::Refuse(MemberRefusal::PeersMustRestartFirst(memory.servers_refusing_connections.clone())),
        },
        MemberListStatus::AddedButNeverStarted if own_listed_peer_urls == ListedPeerUrls::OnlyDesired => {
            Step::InstallAndStart(StartMode::Join)
        }
        // A member that lost its data must not come back under its old ID: it may have voted.
        MemberListStatus::Learner => Step::RemoveMemberThatLostData,
        // etcd does not start with another peer URL than the list has (`advertiseMatchesCluster` in its
        // `embed/config.go`). It never ran, so it is added again.
        MemberListStatus::AddedButNeverStarted | MemberListStatus::Voter if healthy < quorum(other_voters) => {
            Step::Refuse(MemberRefusal::NoQuorumToRemoveOldMember { other_voters, healthy_other_voters: healthy })
        }
        MemberListStatus::AddedButNeverStarted | MemberListStatus::Voter => Step::RemoveMemberThatLostData,
    }
}

#[cfg(test)]
mod tests;
