mod bootstrap;
mod properties;
mod upgrade;

use super::*;
use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};
use crate::membership::data::damage::DataDamage;

/// A member at one moment: its observed state, and the run's memory.
#[derive(Clone, Debug)]
struct MemberFixture {
    cluster_token_in_bootstrap_permit: Option<ClusterTokenBuf>,
    bootstrap_permit_matches_peer_urls: bool,
    cluster_token: Option<ClusterTokenBuf>,
    was_never_installed: bool,
    data_dir_state: DataDirState,
    data_is_from_snapshot: bool,
    service_state: MemberServiceState,
    files_are_up_to_date: bool,
    restart_needed: bool,
    certificate_has_expired: bool,
    ca_has_expired: bool,
    peer_addresses_changed: bool,
    port_in_use: Option<(u16, String)>,
    initial_members_started: Option<usize>,
    reported_role: Option<ReportedRole>,
    observed_cluster: Option<ObservedCluster>,
    others_await_restart: bool,
    log_is_unreadable_by_desired_version: bool,
    last_run_minor_version: Option<u64>,
    leader_move_attempts: u8,
    has_copied_data: bool,
    adoption_stage: Option<AdoptionStage>,
    files_have_old_peer_url: bool,
}

impl MemberFixture {
    fn to_observed_member(&self) -> ObservedMember {
        ObservedMember {
            cluster_token_in_bootstrap_permit: self.cluster_token_in_bootstrap_permit.clone(),
            bootstrap_permit_matches_peer_urls: self.bootstrap_permit_matches_peer_urls,
            cluster_token: self.cluster_token.clone(),
            was_never_installed: self.was_never_installed,
            data_dir_state: self.data_dir_state,
            data_is_from_snapshot: self.data_is_from_snapshot,
            service_state: self.service_state,
            files_are_up_to_date: self.files_are_up_to_date,
            restart_needed: self.restart_needed,
            certificate_has_expired: self.certificate_has_expired,
            ca_has_expired: self.ca_has_expired,
            port_in_use: self.port_in_use.clone(),
            last_run_minor_version: self.last_run_minor_version,
            adoption_stage: self.adoption_stage,
            previous_data_dir_with_data: None,
            files_have_old_peer_url: self.files_have_old_peer_url,
            ..ObservedMember::running_and_needing_restart(ClusterToken::new("t"))
        }
    }

    fn to_run_memory(&self) -> MemberRunMemory {
        let copied = DataDamage::CopiedFromOtherServer { source_server: "b1".to_owned() };
        MemberRunMemory {
            observed_cluster: self.observed_cluster,
            reported_role: self.reported_role,
            initial_members_started: self.initial_members_started,
            copied_data_damage: self.has_copied_data.then_some(copied),
            log_is_unreadable_by_desired_version: Some(self.log_is_unreadable_by_desired_version),
            others_await_restart: self.others_await_restart,
            leader_move_attempts: self.leader_move_attempts,
            ..MemberRunMemory::default()
        }
    }

    fn to_desired_member(&self, desired: &DesiredMember) -> DesiredMember {
        DesiredMember { peer_addresses_changed: self.peer_addresses_changed, ..desired.clone() }
    }
}

fn next_step(case: &MemberFixture, desired: &DesiredMember) -> Step {
    super::next_step(&case.to_observed_member(), &case.to_run_memory(), &case.to_desired_member(desired))
}

fn may_start_during_other_members_change(
    case: &MemberFixture,
    desired: &DesiredMember,
    cluster: ObservedCluster,
) -> bool {
    super::may_start_during_other_members_change(
        &case.to_observed_member(),
        &case.to_run_memory(),
        &case.to_desired_member(desired),
        cluster,
    )
}

fn fixture_with_bootstrap_permit() -> MemberFixture {
    MemberFixture {
        cluster_token_in_bootstrap_permit: Some("t".into()),
        bootstrap_permit_matches_peer_urls: true,
        cluster_token: Some("t".into()),
        was_never_installed: false,
        data_dir_state: DataDirState::Empty,
        data_is_from_snapshot: false,
        service_state: MemberServiceState::Stopped,
        files_are_up_to_date: false,
        restart_needed: false,
        certificate_has_expired: false,
        ca_has_expired: false,
        peer_addresses_changed: false,
        port_in_use: None,
        initial_members_started: None,
        reported_role: None,
        observed_cluster: None,
        others_await_restart: false,
        log_is_unreadable_by_desired_version: false,
        last_run_minor_version: None,
        leader_move_attempts: 0,
        has_copied_data: false,
        adoption_stage: None,
        files_have_old_peer_url: false,
    }
}

fn desired_initial_member() -> DesiredMember {
    DesiredMember {
        cluster_token: "t".into(),
        initial_member_count: 3,
        is_initial_member: true,
        verify_peer_connections: true,
        minor_version: 6,
        ..DesiredMember::default()
    }
}

#[test]
fn a_wiped_member_is_removed_before_it_joins_again() {
    let live_cluster = |own_member_list_status| {
        Some(ObservedCluster::HasLeader(ClusterWithLeader {
            own_member_list_status,
            other_voters: 2,
            healthy_other_voters: 2,
            this_member_leads: false,
            other_members_minor_version_range: Some((6, 6)),
            other_learner_state: None,
            has_abandoned_initial_voter: false,
            no_peer_has_stable_name_url: false,
            manually_added_unstarted_voter_id: None,
            own_listed_peer_urls: ListedPeerUrls::OnlyDesired,
        }))
    };
    let wiped = MemberFixture { cluster_token_in_bootstrap_permit: None, ..fixture_with_bootstrap_permit() };
    assert_eq!(next_step(&wiped, &desired_initial_member()), Step::ObserveCluster);
    let looked =
        |observed_cluster| next_step(&MemberFixture { observed_cluster, ..wiped.clone() }, &desired_initial_member());
    assert_eq!(looked(Some(ObservedCluster::NoQuorum)), Step::Refuse(MemberRefusal::NoClusterToJoin));
    assert_eq!(looked(live_cluster(MemberListStatus::Voter)), Step::RemoveMemberThatLostData);
    assert_eq!(looked(live_cluster(MemberListStatus::NotListed)), Step::PerformOperation(Operation::AddLearner));
    assert_eq!(looked(live_cluster(MemberListStatus::AddedButNeverStarted)), Step::InstallAndStart(StartMode::Join));
    // An earlier run has added it with another port, and was cut off.
    let Some(ObservedCluster::HasLeader(listed)) = live_cluster(MemberListStatus::AddedButNeverStarted) else {
        panic!()
    };
    let elsewhere =
        ObservedCluster::HasLeader(ClusterWithLeader { own_listed_peer_urls: ListedPeerUrls::OnlyOld, ..listed });
    assert_eq!(looked(Some(elsewhere)), Step::RemoveMemberThatLostData);
    let weak = Some(ObservedCluster::HasLeader(ClusterWithLeader {
        own_member_list_status: MemberListStatus::Voter,
        other_voters: 2,
        healthy_other_voters: 1,
        this_member_leads: false,
        other_members_minor_version_range: Some((6, 6)),
        other_learner_state: None,
        has_abandoned_initial_voter: false,
        no_peer_has_stable_name_url: false,
        manually_added_unstarted_voter_id: None,
        own_listed_peer_urls: ListedPeerUrls::OnlyDesired,
    }));
    assert_eq!(
        looked(weak),
        Step::Refuse(MemberRefusal::NoQuorumToRemoveOldMember { other_voters: 2, healthy_other_voters: 1 })
    );
}

#[test]
fn members_whose_ca_has_expired_start_without_a_quorum() {
    let runs = MemberFixture {
        cluster_token_in_bootstrap_permit: None,
        data_dir_state: DataDirState::MemberData,
        service_state: MemberServiceState::Running,
        restart_needed: true,
        ca_has_expired: true,
        ..fixture_with_bootstrap_permit()
    };
    assert_eq!(next_step(&runs, &desired_initial_member()), Step::PerformOperation(Operation::StopForExpiredCa));
    let stopped = MemberFixture {
        service_state: MemberServiceState::Stopped,
        observed_cluster: Some(ObservedCluster::NoQuorum),
        ..runs.clone()
    };
    assert_eq!(next_step(&stopped, &desired_initial_member()), Step::InstallAndStart(StartMode::ResumeWithData));
    // With the files that it has it would never connect to another one.
    let moves = MemberFixture { files_have_old_peer_url: true, ..runs.clone() };
    let upgrades = MemberFixture { log_is_unreadable_by_desired_version: true, ..runs };
    for case in [moves, upgrades] {
        assert_eq!(
            next_step(&case, &desired_initial_member()),
            Step::Refuse(MemberRefusal::ExpiredCaWithVersionOrPortChange)
        );
    }
}

#[test]
fn the_leader_is_restarted_last_and_only_under_a_quorum() {
    let runs = |observed_cluster| MemberFixture {
        cluster_token_in_bootstrap_permit: None,
        data_dir_state: DataDirState::MemberData,
        service_state: MemberServiceState::Running,
        restart_needed: true,
        observed_cluster,
        ..fixture_with_bootstrap_permit()
    };
    let live_cluster = |other_voters, healthy_other_voters, this_member_leads| {
        Some(ObservedCluster::HasLeader(ClusterWithLeader {
            own_member_list_status: MemberListStatus::Voter,
            other_voters,
            healthy_other_voters,
            this_member_leads,
            other_members_minor_version_range: (other_voters > 0).then_some((6, 6)),
            other_learner_state: None,
            has_abandoned_initial_voter: false,
            no_peer_has_stable_name_url: false,
            manually_added_unstarted_voter_id: None,
            own_listed_peer_urls: ListedPeerUrls::OnlyDesired,
        }))
    };
    let step = |observed: &MemberFixture| next_step(observed, &desired_initial_member());
    assert_eq!(step(&runs(None)), Step::ObserveCluster);
    assert_eq!(step(&runs(live_cluster(4, 3, false))), Step::InstallAndStart(StartMode::Restart));
    let weak = MemberRefusal::RestartWouldLoseQuorum { voters: 5, healthy_other_voters: 2 };
    assert!(weak.is_transient());
    assert_eq!(step(&runs(live_cluster(4, 2, false))), Step::Refuse(weak));
    let leader = runs(live_cluster(4, 4, true));
    let polite = MemberFixture { others_await_restart: true, ..leader.clone() };
    assert_eq!(step(&polite), Step::LetOthersRestartFirst);
    assert_eq!(step(&leader), Step::MoveLeader);
    let in_vain = MemberFixture { leader_move_attempts: 3, ..leader };
    assert_eq!(step(&in_vain), Step::InstallAndStart(StartMode::Restart));
    let old = MemberFixture { log_is_unreadable_by_desired_version: true, ..in_vain };
    assert_eq!(step(&old), Step::InstallAndStart(StartMode::RestartToWriteRaftSnapshot));
    // Alone or two: there is no other way than a pause.
    assert_eq!(step(&runs(live_cluster(0, 0, true))), Step::InstallAndStart(StartMode::Restart));
    assert_eq!(step(&runs(live_cluster(1, 1, false))), Step::InstallAndStart(StartMode::Restart));
    assert!(matches!(step(&runs(live_cluster(1, 0, false))), Step::Refuse(_)));
}

#[test]
fn a_stopped_member_starts_only_with_a_compatible_version() {
    let stopped = |last, log_is_unreadable_by_desired_version| MemberFixture {
        cluster_token_in_bootstrap_permit: None,
        data_dir_state: DataDirState::MemberData,
        observed_cluster: Some(ObservedCluster::NoQuorum),
        last_run_minor_version: Some(last),
        log_is_unreadable_by_desired_version,
        ..fixture_with_bootstrap_permit()
    };
    let step = |last, old_entries| next_step(&stopped(last, old_entries), &desired_initial_member());
    assert_eq!(step(5, false), Step::InstallAndStart(StartMode::ResumeWithData));
    assert_eq!(step(6, false), Step::InstallAndStart(StartMode::ResumeWithData));
    assert_eq!(step(6, true), Step::InstallAndStart(StartMode::ResumeWithOldFiles));
    assert_eq!(
        step(4, false),
        Step::Refuse(MemberRefusal::DataVersionIncompatible { desired_minor: 6, last_run_minor: 4 })
    );
    let newer = MemberRefusal::DataVersionIncompatible { desired_minor: 6, last_run_minor: 7 };
    assert!(newer.to_string().contains("Set `version` to a release of 3.7 again"));
    assert_eq!(step(7, false), Step::Refuse(newer));
}

/// If all members are stopped and all ports change, no member would know the ports of its peers.
#[test]
fn a_stopped_member_keeps_its_port_until_a_quorum_runs() {
    let desired = DesiredMember { listed_peer_url_may_differ: true, ..desired_initial_member() };
    let stopped = MemberFixture {
        cluster_token_in_bootstrap_permit: None,
        data_dir_state: DataDirState::MemberData,
        observed_cluster: Some(ObservedCluster::NoQuorum),
        files_have_old_peer_url: true,
        ..fixture_with_bootstrap_permit()
    };
    assert_eq!(next_step(&stopped, &desired), Step::InstallAndStart(StartMode::ResumeWithOldFiles));
    assert!(may_start_during_other_members_change(&stopped, &desired, ObservedCluster::NoQuorum));
    // The list has the desired one too, if the files do.
    let tried = MemberFixture { files_have_old_peer_url: false, ..stopped.clone() };
    assert_eq!(next_step(&tried, &desired), Step::InstallAndStart(StartMode::ResumeWithData));
    let runs = MemberFixture { service_state: MemberServiceState::Running, restart_needed: true, ..stopped };
    assert_eq!(next_step(&runs, &desired), Step::Refuse(MemberRefusal::NoQuorumForRestart));
    let memory = MemberRunMemory { started_with_old_files: true, ..runs.to_run_memory() };
    let step = super::next_step(&runs.to_observed_member(), &memory, &desired);
    assert_eq!(step, Step::Refuse(MemberRefusal::StartedUnchangedWithoutQuorum));
    assert!(MemberRefusal::StartedUnchangedWithoutQuorum.is_transient());
}

/// This deadlock occurred with one network cut off during the repair of drift: the member whose start would have
/// completed the quorum waited for the turn, while the member with the turn waited for the quorum.
#[test]
fn a_stopped_member_starts_during_another_members_change() {
    let observed = |service_state, restart_needed| MemberFixture {
        cluster_token_in_bootstrap_permit: None,
        data_dir_state: DataDirState::MemberData,
        service_state,
        restart_needed,
        ..fixture_with_bootstrap_permit()
    };
    let live_cluster = |own_member_list_status| {
        ObservedCluster::HasLeader(ClusterWithLeader {
            own_member_list_status,
            other_voters: 4,
            healthy_other_voters: 3,
            this_member_leads: false,
            other_members_minor_version_range: Some((6, 6)),
            other_learner_state: None,
            has_abandoned_initial_voter: false,
            no_peer_has_stable_name_url: false,
            manually_added_unstarted_voter_id: None,
            own_listed_peer_urls: ListedPeerUrls::OnlyDesired,
        })
    };
    let goes_on = |observed: &MemberFixture, cluster| {
        may_start_during_other_members_change(observed, &desired_initial_member(), cluster)
    };
    let stopped = observed(MemberServiceState::Stopped, false);
    assert!(goes_on(&stopped, live_cluster(MemberListStatus::Voter)));
    assert!(goes_on(&observed(MemberServiceState::Failed, true), ObservedCluster::NoQuorum));
    // Data is moved aside, and members are restarted and added, in a turn.
    assert!(!goes_on(&stopped, live_cluster(MemberListStatus::NotListed)));
    assert!(!goes_on(&observed(MemberServiceState::Running, true), live_cluster(MemberListStatus::Voter)));
    let wiped = MemberFixture { data_dir_state: DataDirState::Empty, ..stopped };
    assert!(!goes_on(&wiped, live_cluster(MemberListStatus::AddedButNeverStarted)));
}

#[test]
fn members_stay_within_one_minor_version() {
    let live_cluster = |own_member_list_status, minors| {
        Some(ObservedCluster::HasLeader(ClusterWithLeader {
            own_member_list_status,
            other_voters: 2,
            healthy_other_voters: 2,
            this_member_leads: false,
            other_members_minor_version_range: Some(minors),
            other_learner_state: None,
            has_abandoned_initial_voter: false,
            no_peer_has_stable_name_url: false,
            manually_added_unstarted_voter_id: None,
            own_listed_peer_urls: ListedPeerUrls::OnlyDesired,
        }))
    };
    let joins = |minors| MemberFixture {
        cluster_token_in_bootstrap_permit: None,
        observed_cluster: live_cluster(MemberListStatus::NotListed, minors),
        ..fixture_with_bootstrap_permit()
    };
    let apart = |other_members_minor| {
        Step::Refuse(MemberRefusal::JoinVersionMismatch { desired_minor: 6, other_members_minor })
    };
    let adds = Step::PerformOperation(Operation::AddLearner);
    assert_eq!(next_step(&joins((5, 6)), &desired_initial_member()), adds);
    assert_eq!(
        next_step(&joins((5, 5)), &desired_initial_member()),
        apart(5),
        "no member joins that is newer than all"
    );
    assert_eq!(
        next_step(&joins((7, 7)), &desired_initial_member()),
        apart(7),
        "etcd lets no member join that is older than all"
    );
    assert_eq!(next_step(&joins((4, 5)), &desired_initial_member()), apart(5));
    let runs = MemberFixture {
        data_dir_state: DataDirState::MemberData,
        service_state: MemberServiceState::Running,
        restart_needed: true,
        ..joins((4, 5))
    };
    let runs = MemberFixture { observed_cluster: live_cluster(MemberListStatus::Voter, (4, 5)), ..runs };
    let skew = Step::Refuse(MemberRefusal::VersionSkew { desired_minor: 6, other_members_minor: 4 });
    assert_eq!(next_step(&runs, &desired_initial_member()), skew);
}

#[test]
fn a_member_is_adopted_only_if_a_quorum_stays_without_it() {
    let at = |adoption, observed_cluster| MemberFixture {
        cluster_token: None,
        cluster_token_in_bootstrap_permit: None,
        data_dir_state: DataDirState::MemberData,
        adoption_stage: Some(adoption),
        port_in_use: Some((2380, "etcd".to_owned())),
        observed_cluster,
        ..fixture_with_bootstrap_permit()
    };
    let live_cluster = |own_member_list_status, healthy_other_voters, this_member_leads| {
        Some(ObservedCluster::HasLeader(ClusterWithLeader {
            own_member_list_status,
            other_voters: 2,
            healthy_other_voters,
            this_member_leads,
            other_members_minor_version_range: Some((6, 6)),
            other_learner_state: None,
            has_abandoned_initial_voter: false,
            no_peer_has_stable_name_url: false,
            manually_added_unstarted_voter_id: None,
            own_listed_peer_urls: ListedPeerUrls::OnlyDesired,
        }))
    };
    let step = |observed: &MemberFixture| next_step(observed, &desired_initial_member());
    let runs = |cluster| step(&at(AdoptionStage::ForeignServiceRunning, cluster));
    assert_eq!(runs(None), Step::ObserveCluster);
    assert_eq!(
        runs(live_cluster(MemberListStatus::Voter, 2, false)),
        Step::PerformOperation(Operation::AdoptFromForeignService)
    );
    assert_eq!(runs(live_cluster(MemberListStatus::Voter, 2, true)), Step::MoveLeader);
    assert!(matches!(runs(live_cluster(MemberListStatus::Voter, 1, false)), Step::Refuse(_)));
    assert_eq!(
        runs(live_cluster(MemberListStatus::NotListed, 2, false)),
        Step::Refuse(MemberRefusal::RunningButNotInMemberList)
    );
    // Its data is neither moved aside nor its member removed, whatever the cluster says.
    let stopped = at(AdoptionStage::ForeignServiceStopped, live_cluster(MemberListStatus::NotListed, 2, false));
    assert_eq!(step(&stopped), Step::Refuse(MemberRefusal::ForeignServiceStopped));
    assert_eq!(
        step(&at(AdoptionStage::ServiceHandoverBegun, None)),
        Step::PerformOperation(Operation::AdoptFromForeignService)
    );
    let started = at(AdoptionStage::UpdatingPeerUrl, None);
    assert_eq!(step(&started), Step::AwaitHealth);
    let output = MemberFixture { reported_role: Some(ReportedRole::Voter), ..started };
    assert_eq!(step(&output), Step::PerformOperation(Operation::SetStableNamePeerUrl));
}

#[test]
fn a_member_has_two_peer_urls_while_its_port_changes() {
    let running = |own_listed_peer_urls, restart_needed: bool| MemberFixture {
        reported_role: (!restart_needed).then_some(ReportedRole::Voter),
        files_are_up_to_date: !restart_needed,
        data_dir_state: DataDirState::MemberData,
        service_state: MemberServiceState::Running,
        restart_needed,
        observed_cluster: Some(ObservedCluster::HasLeader(ClusterWithLeader {
            own_member_list_status: MemberListStatus::Voter,
            other_voters: 2,
            healthy_other_voters: 2,
            this_member_leads: false,
            other_members_minor_version_range: Some((6, 6)),
            other_learner_state: None,
            has_abandoned_initial_voter: false,
            no_peer_has_stable_name_url: false,
            manually_added_unstarted_voter_id: None,
            own_listed_peer_urls,
        })),
        cluster_token_in_bootstrap_permit: None,
        ..fixture_with_bootstrap_permit()
    };
    let desired =
        DesiredMember { listed_peer_url_may_differ: true, verify_peer_connections: false, ..desired_initial_member() };
    let step = |peer_url, restart_needed| next_step(&running(peer_url, restart_needed), &desired);
    assert_eq!(step(ListedPeerUrls::OnlyOld, true), Step::PerformOperation(Operation::AddPeerUrl));
    assert_eq!(step(ListedPeerUrls::DesiredAndOld, true), Step::InstallAndStart(StartMode::Restart));
    assert_eq!(step(ListedPeerUrls::DesiredAndOld, false), Step::PerformOperation(Operation::RemoveOldPeerUrls));
    assert_eq!(step(ListedPeerUrls::OnlyDesired, false), Step::Done);
    // The member listens at the desired port, the list has the old one.
    assert_eq!(step(ListedPeerUrls::OnlyOld, false), Step::PerformOperation(Operation::AddPeerUrl));
    // A port that another process has is no reason to stop the member.
    let taken = MemberFixture {
        port_in_use: Some((2390, "nginx (process 7)".to_owned())),
        ..running(ListedPeerUrls::DesiredAndOld, true)
    };
    let refused = MemberRefusal::PortInUse(2390, "nginx (process 7)".to_owned());
    assert_eq!(next_step(&taken, &desired), Step::Refuse(refused));
}
