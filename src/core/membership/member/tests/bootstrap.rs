//! Tests of members whose cluster is being bootstrapped, or was bootstrapped in part: permits, tokens, and abandoned
//! initial members.

use super::*;
use crate::membership::cluster_token::ClusterToken;

#[test]
fn a_member_with_a_permit_bootstraps() {
    assert_eq!(
        next_step(&fixture_with_bootstrap_permit(), &desired_initial_member()),
        Step::InstallAndStart(StartMode::Bootstrap)
    );
}

#[test]
fn a_permit_is_void_once_the_peer_urls_change() {
    let void = || MemberFixture { bootstrap_permit_matches_peer_urls: false, ..fixture_with_bootstrap_permit() };
    let looked = |cluster| MemberFixture { observed_cluster: Some(cluster), ..void() };
    assert_eq!(next_step(&void(), &desired_initial_member()), Step::ObserveCluster);
    let step = next_step(&looked(ObservedCluster::NoQuorum), &desired_initial_member());
    assert_eq!(step, Step::Refuse(MemberRefusal::NoClusterToJoin));
    // The member bootstrapped nothing, and is listed as a voter: it starts as that voter.
    let live_cluster = ObservedCluster::HasLeader(ClusterWithLeader {
        own_member_list_status: MemberListStatus::AddedButNeverStarted,
        other_voters: 2,
        healthy_other_voters: 2,
        this_member_leads: false,
        other_members_minor_version_range: Some((6, 6)),
        other_learner_state: None,
        has_abandoned_initial_voter: false,
        no_peer_has_stable_name_url: false,
        manually_added_unstarted_voter_id: None,
        own_listed_peer_urls: ListedPeerUrls::OnlyDesired,
    });
    assert_eq!(next_step(&looked(live_cluster), &desired_initial_member()), Step::InstallAndStart(StartMode::Join));
}

#[test]
fn data_beside_an_unused_permit_is_foreign() {
    let observed = MemberFixture { data_dir_state: DataDirState::MemberData, ..fixture_with_bootstrap_permit() };
    assert_eq!(next_step(&observed, &desired_initial_member()), Step::Refuse(MemberRefusal::ForeignFilesInDataDir));
}

#[test]
fn restored_data_is_allowed_beside_a_permit() {
    let observed = MemberFixture {
        data_dir_state: DataDirState::MemberData,
        data_is_from_snapshot: true,
        ..fixture_with_bootstrap_permit()
    };
    assert_eq!(next_step(&observed, &desired_initial_member()), Step::InstallAndStart(StartMode::Bootstrap));
    // For another cluster it is nothing.
    let other =
        MemberFixture { cluster_token_in_bootstrap_permit: None, cluster_token: Some("other".into()), ..observed };
    assert_eq!(
        next_step(&other, &desired_initial_member()),
        Step::Refuse(MemberRefusal::BelongsToOtherCluster("other".into()))
    );
}

#[test]
fn the_first_of_three_initial_members_does_not_wait_for_the_others() {
    let observed = MemberFixture {
        cluster_token_in_bootstrap_permit: None,
        data_dir_state: DataDirState::MemberData,
        service_state: MemberServiceState::Running,
        files_are_up_to_date: true,
        initial_members_started: Some(1),
        ..fixture_with_bootstrap_permit()
    };
    assert_eq!(next_step(&observed, &desired_initial_member()), Step::FinishWithoutAwaitingQuorum);
    let second = MemberFixture { initial_members_started: Some(2), ..observed.clone() };
    assert_eq!(next_step(&second, &desired_initial_member()), Step::AwaitHealth);
    let third =
        MemberFixture { initial_members_started: Some(3), reported_role: Some(ReportedRole::Voter), ..observed };
    assert_eq!(next_step(&third, &desired_initial_member()), Step::VerifyPeerConnections);
}

#[test]
fn a_token_left_by_an_interrupted_create_is_not_refused() {
    let other = |was_never_installed| MemberFixture {
        cluster_token_in_bootstrap_permit: Some("other".into()),
        cluster_token: Some("other".into()),
        was_never_installed,
        ..fixture_with_bootstrap_permit()
    };
    assert_eq!(
        next_step(&other(false), &desired_initial_member()),
        Step::Refuse(MemberRefusal::BelongsToOtherCluster("other".into()))
    );
    assert_eq!(next_step(&other(true), &desired_initial_member()), Step::ObserveCluster, "it joins");
}

#[test]
fn data_without_a_token_gets_its_own_refusal() {
    let observed = |token: Option<&ClusterToken>| MemberFixture {
        cluster_token_in_bootstrap_permit: None,
        cluster_token: token.map(ClusterToken::to_owned),
        data_dir_state: DataDirState::MemberData,
        ..fixture_with_bootstrap_permit()
    };
    let reports = MemberRefusal::TokenAndIdsUnreadable.to_string();
    assert!(reports.contains("the file `token` is gone") && reports.contains("into that file again"), "{reports}");
    assert_eq!(
        next_step(&observed(None), &desired_initial_member()),
        Step::Refuse(MemberRefusal::TokenAndIdsUnreadable)
    );
    assert_eq!(next_step(&observed(Some(ClusterToken::new("t"))), &desired_initial_member()), Step::ObserveCluster);
}

#[test]
fn an_abandoned_initial_member_is_removed_first() {
    let joins = |healthy_other_voters, has_abandoned_initial_voter| MemberFixture {
        cluster_token_in_bootstrap_permit: None,
        observed_cluster: Some(ObservedCluster::HasLeader(ClusterWithLeader {
            own_member_list_status: MemberListStatus::NotListed,
            other_voters: 3,
            healthy_other_voters,
            this_member_leads: false,
            other_members_minor_version_range: Some((6, 6)),
            other_learner_state: None,
            has_abandoned_initial_voter,
            no_peer_has_stable_name_url: false,
            manually_added_unstarted_voter_id: None,
            own_listed_peer_urls: ListedPeerUrls::OnlyDesired,
        })),
        ..fixture_with_bootstrap_permit()
    };
    let no_room = |healthy_voters| Step::Refuse(MemberRefusal::TooFewHealthyToAddMember { voters: 3, healthy_voters });
    assert_eq!(next_step(&joins(2, false), &desired_initial_member()), no_room(2));
    assert_eq!(next_step(&joins(2, true), &desired_initial_member()), Step::RemoveAbandonedVoterOrLearner);
    assert_eq!(next_step(&joins(1, true), &desired_initial_member()), no_room(1), "two have to agree");
    let runs = |has_abandoned_initial_voter| MemberFixture {
        data_dir_state: DataDirState::MemberData,
        service_state: MemberServiceState::Running,
        restart_needed: true,
        observed_cluster: Some(ObservedCluster::HasLeader(ClusterWithLeader {
            own_member_list_status: MemberListStatus::Voter,
            other_voters: 2,
            healthy_other_voters: 1,
            this_member_leads: false,
            other_members_minor_version_range: Some((6, 6)),
            other_learner_state: None,
            has_abandoned_initial_voter,
            no_peer_has_stable_name_url: false,
            manually_added_unstarted_voter_id: None,
            own_listed_peer_urls: ListedPeerUrls::OnlyDesired,
        })),
        ..joins(0, false)
    };
    let refused = Step::Refuse(MemberRefusal::RestartWouldLoseQuorum { voters: 3, healthy_other_voters: 1 });
    assert_eq!(next_step(&runs(false), &desired_initial_member()), refused);
    assert_eq!(next_step(&runs(true), &desired_initial_member()), Step::RemoveAbandonedVoterOrLearner);
}
