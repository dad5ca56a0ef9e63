//! Decides the steps of a running member that needs a restart.

use super::*;

/// The next step of a running member that needs a restart. It restarts only if a quorum stays healthy without it. The
/// leader restarts last, after it has handed over the leadership.
pub(super) fn next_restart_step(observed: &ObservedMember, memory: &MemberRunMemory, desired: &DesiredMember) -> Step {
    // Renewing needs no restart and no other member, and the others can't be queried until it is done.
    if observed.certificate_has_expired {
        return Step::PerformOperation(Operation::RenewExpiredCertificates);
    }
    if observed.ca_has_expired {
        // In these cases the member would be started with the files that it has.
        let needs_old_files =
            observed.files_have_old_peer_url || memory.log_is_unreadable_by_desired_version == Some(true);
        return if needs_old_files {
            Step::Refuse(MemberRefusal::ExpiredCaWithVersionOrPortChange)
        } else {
            Step::PerformOperation(Operation::StopForExpiredCa)
        };
    }

    if let Some((port, process)) = &observed.port_in_use {
        return Step::Refuse(MemberRefusal::PortInUse(*port, process.clone()));
    }

    if lost_address::counts_as_stopped(observed, memory, desired) {
        return Step::PerformOperation(Operation::StopForLostAddress);
    }

    step_before_restart(memory, desired)
        .or_else(|| step_before_version_change(memory, desired))
        .or_else(|| snapshot_step_before_upgrade(memory, desired))
        .or_else(|| peer_url_change::peer_url_step_before_restart(memory))
        .unwrap_or_else(|| Step::InstallAndStart(choose_restart_mode(memory)))
}

/// The step that must come before a running member is restarted with another minor version.
fn step_before_version_change(memory: &MemberRunMemory, desired: &DesiredMember) -> Option<Step> {
    let desired_minor = desired.minor_version;
    match memory.downgrade_readiness(desired) {
        None => {
            let versions = memory.reported_versions.as_ref()?;
            let must_cancel = versions.has_downgrade_target_below(desired_minor) && !memory.began_or_canceled_downgrade;
            must_cancel.then_some(Step::PerformOperation(Operation::CancelDowngrade))
        }
        Some(DowngradeReadiness::ReadyForOlderVersion) => None,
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

/// The first running voter of an upgrade that has `snapshots` takes one, since the old version can't read the converted
/// data. Others may already run the new version, as a stopped member does at once: etcd converts nothing while this
/// one runs the old version.
fn snapshot_step_before_upgrade(memory: &MemberRunMemory, desired: &DesiredMember) -> Option<Step> {
    let is_upgraded = memory.minor_version_before_change.is_some_and(|minor| minor < desired.minor_version);
    // A learner can't take one.
    let is_voter = matches!(
        memory.observed_cluster,
        Some(ObservedCluster::HasLeader(ClusterWithLeader { own_member_list_status: MemberListStatus::Voter, .. }))
    );
    (is_upgraded && is_voter && desired.has_scheduled_snapshots && !memory.upgrade_snapshot_is_done)
        .then_some(Step::PerformOperation(Operation::TakeSnapshotBeforeUpgrade))
}

/// The step that must come before a running member is restarted; `None` if it may restart now.
pub(in crate::membership) fn step_before_restart<O>(
    memory: &MemberRunMemory,
    desired: &DesiredMember,
) -> Option<Step<O>> {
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

    if let Some((oldest, newest)) = minors
        && let Some(other_members_minor) = incompatible_minor_version(desired.minor_version, oldest, newest)
    {
        let desired_minor = desired.minor_version;
        return Some(Step::Refuse(MemberRefusal::VersionSkew { desired_minor, other_members_minor }));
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
        return Some(Step::Refuse(MemberRefusal::RestartWouldLoseQuorum { voters, healthy_other_voters }));
    }
    if let Some(refusal) = refusal_until_others_join(memory, desired, voters, minors) {
        return Some(Step::Refuse(refusal));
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

/// Refuses a restart that would interrupt the quorum, while the members that would prevent that can still join.
fn refusal_until_others_join(
    memory: &MemberRunMemory,
    desired: &DesiredMember,
    voters: usize,
    minors: Option<(u64, u64)>,
) -> Option<MemberRefusal> {
    // A member joins only with a minor version that another one runs.
    let brings_version = memory.minor_version_before_change.is_some()
        && minors.is_none_or(|(oldest, newest)| !(oldest..=newest).contains(&desired.minor_version));
    let change_blocks_join = brings_version || memory.restart_must_precede_joins;
    let join_needs_restart = change_blocks_join || !memory.servers_refusing_connections.is_empty();
    let size = desired.prior_and_planned_cluster_size;
    if !size.restart_must_wait_for_join(voters, join_needs_restart) {
        return None;
    }
    Some(MemberRefusal::NewMembersMustJoinBeforeRestart {
        voters,
        planned_servers: size.planned_servers,
        change_blocks_join,
    })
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
pub(super) const MAX_LEADER_MOVES: u8 = 3;
