//! The snapshot before a minor upgrade.

use super::*;
use crate::membership::cluster_token::ClusterToken;

/// The step of a running member on its way from 3.5 to 3.6, while the others run these minor versions.
fn takes_snapshot(others: [u64; 2], status: MemberListStatus, has_snapshots: bool, is_done: bool) -> bool {
    let report = |running_minor| MemberVersionReport {
        is_from_member_being_changed: false,
        running_minor,
        storage_minor_version: None,
        downgrade_target_minor: None,
    };
    let memory = MemberRunMemory {
        observed_cluster: Some(ObservedCluster::HasLeader(ClusterWithLeader {
            own_member_list_status: status,
            other_voters: 2,
            healthy_other_voters: 2,
            this_member_leads: false,
            other_members_minor_version_range: Some((others[0], others[1])),
            other_learner_state: None,
            has_abandoned_initial_voter: false,
            no_peer_has_stable_name_url: false,
            manually_added_unstarted_voter_id: None,
            own_listed_peer_urls: ListedPeerUrls::OnlyDesired,
        })),
        minor_version_before_change: Some(5),
        reported_versions: Some(ClusterVersions { reports: others.map(report).into(), ..ClusterVersions::default() }),
        upgrade_snapshot_is_done: is_done,
        ..MemberRunMemory::default()
    };
    let desired = DesiredMember { has_scheduled_snapshots: has_snapshots, ..desired_initial_member() };
    match super::super::next_step(
        &ObservedMember::running_and_needing_restart(ClusterToken::new("t")),
        &memory,
        &desired,
    ) {
        Step::PerformOperation(Operation::TakeSnapshotBeforeUpgrade) => true,
        Step::InstallAndStart(StartMode::Restart) => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_first_running_voter_with_snapshots_takes_one_whatever_the_others_run() {
    for others in [[5, 5], [5, 6], [6, 6]] {
        assert!(takes_snapshot(others, MemberListStatus::Voter, true, false), "{others:?}");
        assert!(!takes_snapshot(others, MemberListStatus::Voter, true, true));
        assert!(!takes_snapshot(others, MemberListStatus::Voter, false, false));
        assert!(!takes_snapshot(others, MemberListStatus::Learner, true, false));
    }
}
