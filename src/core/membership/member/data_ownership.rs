//! Decides whether data belongs to a member, if the file with the cluster's token can't show that: a new machine got
//! the old data volume, or a power failure emptied the file. The IDs in the write-ahead log decide then.

use super::{
    DataDirState, DesiredMember, MemberListStatus, MemberRefusal, MemberRunMemory, MemberServiceState, ObservedCluster,
    ObservedMember, Operation, Step,
};
use crate::membership::cluster_token::ClusterToken;
use crate::membership::quorum;

/// The IDs of a member and its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterAndMemberId {
    pub cluster_id: u64,
    pub member_id: u64,
}

/// What other machines report about the member whose data is on a server without a cluster token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataOwnershipEvidence {
    /// The ID of the cluster, if it has a quorum.
    pub cluster_id: Option<u64>,
    /// Whether other members are connected to this member, or its previous machine still runs it.
    pub member_runs_elsewhere: bool,
}

/// Whether the text of a token file is what an interrupted write leaves of `token`. `has_line_end`: the file ends with
/// a newline, as a complete one does.
pub fn is_empty_or_truncated_token(text: &str, has_line_end: bool, token: &ClusterToken) -> bool {
    text.is_empty() || (!has_line_end && text != token.as_str() && token.starts_with(text))
}

/// The step that is needed before a server without a cluster token counts as this member's. `None` if it has the token,
/// or needs none yet.
pub(super) fn step_for_missing_cluster_token(
    observed: &ObservedMember,
    memory: &MemberRunMemory,
    desired: &DesiredMember,
) -> Option<Step> {
    let write_token = Step::PerformOperation(Operation::WriteClusterToken);
    if observed.cluster_token.is_some() {
        return None;
    }
    if observed.data_dir_state != DataDirState::MemberData {
        return observed.token_file_is_damaged.then_some(write_token);
    }

    let Some(ids) = observed.ids_in_data_dir else {
        return Some(Step::Refuse(MemberRefusal::TokenAndIdsUnreadable));
    };
    let ids_match = desired.expected_cluster_and_member_id == Some(ids);
    let is_running = observed.service_state == MemberServiceState::Running;
    if ids_match && is_running {
        return Some(write_token);
    }

    let (Some(cluster), Some(evidence)) = (memory.observed_cluster, memory.data_ownership_evidence) else {
        return Some(Step::PerformOperation(Operation::QueryDataOwnership));
    };
    Some(match cluster {
        ObservedCluster::HasLeader(_) if evidence.cluster_id != Some(ids.cluster_id) => {
            Step::Refuse(MemberRefusal::ForeignFilesInDataDir)
        }
        _ if memory.copied_data_damage.is_some() => Step::Refuse(MemberRefusal::DataCopiedBetweenServers),
        ObservedCluster::HasLeader(live_cluster)
            if live_cluster.own_member_list_status == MemberListStatus::NotListed =>
        {
            Step::MoveRemovedMemberDataAside
        }
        ObservedCluster::NoQuorum if !ids_match => Step::Refuse(MemberRefusal::DataIdsDifferAndNoQuorum),
        // Two processes would have one ID, and vote twice.
        _ if evidence.member_runs_elsewhere && !is_running => Step::Refuse(MemberRefusal::RunsOnOtherMachine),
        _ => write_token,
    })
}

/// The next step for a member whose data lacks entries that it had acknowledged, as the leader has found. The member
/// may have forgotten votes too, so its ID has to be removed.
pub(super) fn step_for_data_lacking_acked_entries(memory: &MemberRunMemory) -> Step {
    match memory.observed_cluster {
        None => Step::ObserveCluster,
        Some(ObservedCluster::NoQuorum) => Step::Refuse(MemberRefusal::NoQuorumForRestart),
        Some(ObservedCluster::HasLeader(live_cluster))
            if live_cluster.own_member_list_status == MemberListStatus::NotListed =>
        {
            Step::MoveRemovedMemberDataAside
        }
        Some(ObservedCluster::HasLeader(live_cluster))
            if live_cluster.healthy_other_voters < quorum(live_cluster.other_voters) =>
        {
            Step::Refuse(MemberRefusal::NoQuorumToRemoveOldMember {
                other_voters: live_cluster.other_voters,
                healthy_other_voters: live_cluster.healthy_other_voters,
            })
        }
        Some(ObservedCluster::HasLeader(_)) => Step::RemoveMemberThatLostData,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ClusterWithLeader, ListedPeerUrls, next_step};
    use super::*;

    const OWN_IDS: ClusterAndMemberId = ClusterAndMemberId { cluster_id: 7, member_id: 1 };
    const WRITE_TOKEN_STEP: Step = Step::PerformOperation(Operation::WriteClusterToken);

    fn stopped_without_token(ids: ClusterAndMemberId) -> ObservedMember {
        ObservedMember {
            cluster_token: None,
            ids_in_data_dir: Some(ids),
            service_state: MemberServiceState::Stopped,
            ..ObservedMember::running_and_needing_restart(ClusterToken::new("t"))
        }
    }

    fn cluster_with_leader(own_member_list_status: MemberListStatus, healthy_other_voters: usize) -> ObservedCluster {
        ObservedCluster::HasLeader(ClusterWithLeader {
            own_member_list_status,
            other_voters: 2,
            healthy_other_voters,
            this_member_leads: false,
            other_members_minor_version_range: None,
            other_learner_state: None,
            has_abandoned_initial_voter: false,
            no_peer_has_stable_name_url: false,
            manually_added_unstarted_voter_id: None,
            own_listed_peer_urls: ListedPeerUrls::OnlyDesired,
        })
    }

    fn memory_with_evidence(cluster: ObservedCluster, member_runs_elsewhere: bool) -> MemberRunMemory {
        let cluster_id = (cluster != ObservedCluster::NoQuorum).then_some(OWN_IDS.cluster_id);
        MemberRunMemory {
            observed_cluster: Some(cluster),
            data_ownership_evidence: Some(DataOwnershipEvidence { cluster_id, member_runs_elsewhere }),
            ..MemberRunMemory::default()
        }
    }

    fn next_step_expecting_own_ids(observed: &ObservedMember, memory: &MemberRunMemory) -> Step {
        let desired = DesiredMember {
            cluster_token: "t".into(),
            expected_cluster_and_member_id: Some(OWN_IDS),
            ..DesiredMember::default()
        };
        next_step(observed, memory, &desired)
    }

    #[test]
    fn the_states_ids_are_accepted_if_the_member_runs_nowhere_else() {
        let own = stopped_without_token(OWN_IDS);
        assert_eq!(
            next_step_expecting_own_ids(&own, &MemberRunMemory::default()),
            Step::PerformOperation(Operation::QueryDataOwnership)
        );
        for cluster in [ObservedCluster::NoQuorum, cluster_with_leader(MemberListStatus::Voter, 2)] {
            assert_eq!(next_step_expecting_own_ids(&own, &memory_with_evidence(cluster, false)), WRITE_TOKEN_STEP);
            let twice = Step::Refuse(MemberRefusal::RunsOnOtherMachine);
            assert_eq!(next_step_expecting_own_ids(&own, &memory_with_evidence(cluster, true)), twice);
        }
    }

    #[test]
    fn other_ids_need_the_confirmation_of_a_quorum() {
        let other_member = stopped_without_token(ClusterAndMemberId { member_id: 2, ..OWN_IDS });
        let other_cluster = stopped_without_token(ClusterAndMemberId { cluster_id: 8, ..OWN_IDS });
        for other in [&other_member, &other_cluster] {
            let alone = next_step_expecting_own_ids(other, &memory_with_evidence(ObservedCluster::NoQuorum, false));
            assert_eq!(alone, Step::Refuse(MemberRefusal::DataIdsDifferAndNoQuorum));
        }
        let listed = memory_with_evidence(cluster_with_leader(MemberListStatus::Voter, 2), false);
        let removed = memory_with_evidence(cluster_with_leader(MemberListStatus::NotListed, 2), false);
        assert_eq!(next_step_expecting_own_ids(&other_member, &listed), WRITE_TOKEN_STEP);
        assert_eq!(next_step_expecting_own_ids(&other_member, &removed), Step::MoveRemovedMemberDataAside);
        assert_eq!(
            next_step_expecting_own_ids(&other_cluster, &removed),
            Step::Refuse(MemberRefusal::ForeignFilesInDataDir)
        );
    }

    #[test]
    fn a_stale_member_is_removed_before_its_data_is_moved_aside() {
        let stale = |cluster| {
            let memory =
                MemberRunMemory { data_lacks_acknowledged_entries: true, ..memory_with_evidence(cluster, false) };
            next_step_expecting_own_ids(&ObservedMember::running_and_needing_restart(ClusterToken::new("t")), &memory)
        };
        assert_eq!(stale(cluster_with_leader(MemberListStatus::Voter, 2)), Step::RemoveMemberThatLostData);
        assert_eq!(stale(cluster_with_leader(MemberListStatus::NotListed, 2)), Step::MoveRemovedMemberDataAside);
        assert!(matches!(stale(cluster_with_leader(MemberListStatus::Voter, 1)), Step::Refuse(_)));
        assert!(matches!(stale(ObservedCluster::NoQuorum), Step::Refuse(_)));
    }

    #[test]
    fn a_truncated_token_does_not_count_as_another_clusters() {
        assert!(
            is_empty_or_truncated_token("", false, ClusterToken::new("prod2"))
                && is_empty_or_truncated_token("prod", false, ClusterToken::new("prod2"))
        );
        assert!(!is_empty_or_truncated_token("prod", true, ClusterToken::new("prod2")));
        assert!(
            !is_empty_or_truncated_token("test", false, ClusterToken::new("prod2"))
                && !is_empty_or_truncated_token("prod2", false, ClusterToken::new("prod2"))
        );
    }
}
