//! Property tests with random members and clusters: reconciling terminates wherever it is interrupted, and foreign data
//! is never touched.

use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence;

use super::*;
use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};

/// Simulates one member and what the others observe of it. It performs each step as if nothing failed, and checks the
/// invariants of that step.
#[derive(Debug)]
struct MemberSimulation {
    member: MemberFixture,
    member_list_status: MemberListStatus,
    other_voters: usize,
    healthy_other_voters: usize,
    other_initial_members_started: usize,
    has_caught_up: bool,
    times_bootstrapped: usize,
    is_leader: bool,
    listed_peer_urls: ListedPeerUrls,
}

impl MemberSimulation {
    fn cluster_has_quorum(&self) -> bool {
        self.healthy_other_voters > 0
            && self.healthy_other_voters
                >= quorum(self.other_voters + usize::from(self.member_list_status == MemberListStatus::Voter))
    }

    fn perform_step_and_check_invariants(&mut self, step: &Step) -> Result<(), TestCaseError> {
        let live_cluster = self.cluster_has_quorum();
        let observed = &mut self.member;
        match step {
            Step::PerformOperation(
                Operation::BeginDowngrade | Operation::CancelDowngrade | Operation::TakeSnapshotBeforeUpgrade,
            ) => {
                unreachable!("no version changes here")
            }
            Step::PerformOperation(
                Operation::TestBucket | Operation::ReadRevocationsOfPeers | Operation::RevokeRestoredLeases,
            ) => {
                unreachable!("this member has no bucket, no TLS and no snapshot")
            }
            Step::InstallAndStart(StartMode::ResumeWithOldFiles) => {
                prop_assert!(
                    !live_cluster
                        && observed.data_dir_state == DataDirState::MemberData
                        && observed.service_state != MemberServiceState::Running
                );
                observed.service_state = MemberServiceState::Running;
                observed.restart_needed = !observed.files_are_up_to_date;
                observed.observed_cluster = None;
            }
            Step::InstallAndStart(start) => {
                observed.files_are_up_to_date = true;
                (observed.certificate_has_expired, observed.ca_has_expired) = (false, false);
                match start {
                    StartMode::Bootstrap => {
                        prop_assert!(
                            observed.cluster_token_in_bootstrap_permit.is_some()
                                && observed.data_dir_state == DataDirState::Empty
                        );
                        self.times_bootstrapped += 1;
                        observed.cluster_token_in_bootstrap_permit = None;
                        observed.data_dir_state = DataDirState::MemberData;
                        self.member_list_status = MemberListStatus::Voter;
                        self.has_caught_up = true;
                    }
                    StartMode::Join => {
                        prop_assert!(
                            self.member_list_status == MemberListStatus::AddedButNeverStarted,
                            "only a member that was added again joins"
                        );
                        observed.data_dir_state = DataDirState::MemberData;
                        self.member_list_status = MemberListStatus::Learner;
                    }
                    StartMode::ResumeWithData => {
                        prop_assert!(observed.data_dir_state == DataDirState::MemberData);
                        prop_assert!(
                            self.member_list_status != MemberListStatus::NotListed || !live_cluster,
                            "who was taken out does not come back"
                        );
                        if self.member_list_status == MemberListStatus::AddedButNeverStarted {
                            self.member_list_status = MemberListStatus::Learner;
                        }
                    }
                    StartMode::Restart => {
                        prop_assert!(
                            observed.service_state == MemberServiceState::Running
                                && observed.restart_needed
                                && live_cluster
                        );
                        prop_assert!(
                            self.listed_peer_urls != ListedPeerUrls::OnlyOld,
                            "the others reach it before its restart and after"
                        );
                        let voters = self.other_voters + 1;
                        let alone = voters <= 2 && self.healthy_other_voters == self.other_voters;
                        prop_assert!(
                            self.member_list_status != MemberListStatus::Voter
                                || self.healthy_other_voters >= quorum(voters)
                                || alone,
                            "a quorum stays healthy without it"
                        );
                        prop_assert!(
                            !self.is_leader || self.healthy_other_voters == 0 || observed.leader_move_attempts == 3,
                            "the leader hands over first"
                        );
                        observed.reported_role = None;
                    }
                    StartMode::RestartToWriteRaftSnapshot => unreachable!("no world has old entries"),
                    StartMode::ResumeWithOldFiles => unreachable!("it is above"),
                    StartMode::KeepRunning => {}
                }
                if *start != StartMode::KeepRunning {
                    observed.service_state = MemberServiceState::Running;
                    observed.restart_needed = false;
                    self.is_leader &= *start == StartMode::Restart;
                }
                observed.observed_cluster = None;
            }
            Step::PerformOperation(Operation::RenewExpiredCertificates) => {
                prop_assert!(observed.service_state == MemberServiceState::Running && observed.restart_needed);
                observed.certificate_has_expired = false;
            }
            Step::PerformOperation(Operation::StopForLostAddress) => unreachable!("no address is lost here"),
            Step::PerformOperation(Operation::StopForExpiredCa) => {
                prop_assert!(observed.ca_has_expired && observed.service_state == MemberServiceState::Running);
                observed.service_state = MemberServiceState::Stopped;
            }
            Step::ObserveCluster => {
                prop_assert!(
                    !observed.certificate_has_expired
                        || observed.service_state != MemberServiceState::Running
                        || observed.adoption_stage.is_some(),
                    "members that can't be asked are asked"
                );
                observed.observed_cluster = Some(if live_cluster {
                    ObservedCluster::HasLeader(ClusterWithLeader {
                        own_member_list_status: self.member_list_status,
                        other_voters: self.other_voters,
                        healthy_other_voters: self.healthy_other_voters,
                        this_member_leads: self.is_leader,
                        other_members_minor_version_range: (self.other_voters > 0).then_some((6, 6)),
                        other_learner_state: None,
                        has_abandoned_initial_voter: false,
                        no_peer_has_stable_name_url: false,
                        manually_added_unstarted_voter_id: None,
                        own_listed_peer_urls: self.listed_peer_urls,
                    })
                } else {
                    ObservedCluster::NoQuorum
                });
            }
            Step::LetOthersRestartFirst => {
                prop_assert!(self.is_leader);
                observed.others_await_restart = false;
                observed.observed_cluster = None;
            }
            Step::MoveLeader => {
                prop_assert!(self.is_leader && self.healthy_other_voters > 0);
                // The first attempt fails.
                self.is_leader = observed.leader_move_attempts == 0;
                observed.leader_move_attempts += 1;
                observed.observed_cluster = None;
            }
            Step::MoveRemovedMemberDataAside => {
                prop_assert!(live_cluster && self.member_list_status == MemberListStatus::NotListed);
                observed.data_dir_state = DataDirState::Empty;
                observed.observed_cluster = None;
            }
            Step::PromoteOtherLearner | Step::RemoveAbandonedVoterOrLearner => {
                unreachable!("no world has another learner")
            }
            Step::RemoveMemberThatLostData => {
                prop_assert!(observed.data_dir_state == DataDirState::Empty);
                let voter = self.member_list_status == MemberListStatus::Voter;
                prop_assert!(
                    !voter || self.healthy_other_voters >= quorum(self.other_voters),
                    "a quorum of the others remains"
                );
                self.member_list_status = MemberListStatus::NotListed;
                observed.observed_cluster = None;
            }
            Step::PerformOperation(Operation::AddLearner) => {
                prop_assert!(self.member_list_status == MemberListStatus::NotListed && live_cluster);
                self.member_list_status = MemberListStatus::AddedButNeverStarted;
                self.listed_peer_urls = ListedPeerUrls::OnlyDesired;
                observed.observed_cluster = None;
            }
            Step::PromoteToVoter => {
                prop_assert!(self.member_list_status == MemberListStatus::Learner);
                self.has_caught_up = true;
                self.member_list_status = MemberListStatus::Voter;
                observed.reported_role = None;
            }
            Step::PerformOperation(Operation::AdoptFromForeignService) => {
                let voters = self.other_voters + 1;
                let alone = voters <= 2 && self.healthy_other_voters == self.other_voters;
                prop_assert!(
                    observed.adoption_stage == Some(AdoptionStage::ServiceHandoverBegun)
                        || self.member_list_status != MemberListStatus::Voter
                        || self.healthy_other_voters >= quorum(voters)
                        || alone,
                    "a quorum stays healthy without it"
                );
                prop_assert!(
                    !self.is_leader
                        || self.healthy_other_voters == 0
                        || observed.leader_move_attempts == 3
                        || observed.adoption_stage == Some(AdoptionStage::ServiceHandoverBegun),
                    "the leader hands over first"
                );
                observed.adoption_stage = Some(AdoptionStage::UpdatingPeerUrl);
                (observed.data_dir_state, observed.service_state) =
                    (DataDirState::MemberData, MemberServiceState::Running);
                observed.cluster_token = Some("t".into());
                (observed.observed_cluster, observed.reported_role, observed.port_in_use) = (None, None, None);
                self.is_leader = false;
            }
            Step::PerformOperation(Operation::RevertAdoption) => {
                prop_assert!(false, "it goes back, and has not exited")
            }
            Step::PerformOperation(Operation::SetStableNamePeerUrl) => {
                prop_assert!(
                    observed.adoption_stage == Some(AdoptionStage::UpdatingPeerUrl)
                        && observed.service_state == MemberServiceState::Running
                );
                observed.adoption_stage = None;
                observed.observed_cluster = None;
            }
            Step::PerformOperation(Operation::AddPeerUrl) => {
                prop_assert!(live_cluster && self.listed_peer_urls == ListedPeerUrls::OnlyOld);
                self.listed_peer_urls = ListedPeerUrls::DesiredAndOld;
                observed.observed_cluster = None;
            }
            Step::PerformOperation(Operation::RemoveOldPeerUrls) => {
                prop_assert!(live_cluster && self.listed_peer_urls == ListedPeerUrls::DesiredAndOld);
                prop_assert!(observed.service_state == MemberServiceState::Running && !observed.restart_needed);
                self.listed_peer_urls = ListedPeerUrls::OnlyDesired;
                observed.observed_cluster = None;
            }
            Step::PerformOperation(Operation::RedialPeersAtNewAddresses) => {
                prop_assert!(observed.service_state == MemberServiceState::Running, "without a restart");
                observed.peer_addresses_changed = false;
            }
            Step::PerformOperation(Operation::CountStartedInitialMembers) => {
                observed.initial_members_started = Some(self.other_initial_members_started + 1)
            }
            Step::AwaitHealth => {
                let voter = self.member_list_status != MemberListStatus::Learner;
                observed.reported_role = Some(if voter { ReportedRole::Voter } else { ReportedRole::Learner });
            }
            Step::PerformOperation(Operation::QueryDataOwnership | Operation::WriteClusterToken) => {
                prop_assert!(false, "no IDs are read here, and no token is damaged");
            }
            Step::FinishWithoutAwaitingQuorum | Step::VerifyPeerConnections | Step::Done | Step::Refuse(_) => {}
        }
        Ok(())
    }

    /// Begins a new run, which knows only the state of the server and the cluster.
    fn reset_run_memory(&mut self) {
        self.member.initial_members_started = None;
        self.member.reported_role = None;
        self.member.observed_cluster = None;
        self.member.leader_move_attempts = 0;
    }
}

/// Adjusts a fixture's token, permit, data and service to what a server has in its stage of adoption.
fn align_with_adoption_stage(observed: MemberFixture) -> MemberFixture {
    match observed.adoption_stage {
        None => observed,
        Some(
            AdoptionStage::ForeignServiceRunning
            | AdoptionStage::ForeignServiceStopped
            | AdoptionStage::ForeignMemberNotImported,
        ) => MemberFixture {
            cluster_token: None,
            cluster_token_in_bootstrap_permit: None,
            service_state: MemberServiceState::Stopped,
            ..observed
        },
        Some(stage) => MemberFixture {
            cluster_token: Some("t".into()),
            cluster_token_in_bootstrap_permit: None,
            data_dir_state: DataDirState::MemberData,
            service_state: if stage == AdoptionStage::UpdatingPeerUrl {
                MemberServiceState::Running
            } else {
                MemberServiceState::Stopped
            },
            port_in_use: None,
            ..observed
        },
    }
}

fn any_simulation() -> impl Strategy<Value = MemberSimulation> {
    let token = prop_oneof![1 => Just(None), 4 => Just(Some(ClusterTokenBuf::from("t"))), 1 => Just(Some(ClusterTokenBuf::from("other")))];
    let data = prop_oneof![3 => Just(DataDirState::Empty), 2 => Just(DataDirState::MemberData), 1 => Just(DataDirState::ForeignFiles)];
    let service = prop_oneof![
        Just(MemberServiceState::Stopped),
        Just(MemberServiceState::Running),
        Just(MemberServiceState::Failed)
    ];
    let port = prop_oneof![5 => Just(None), 1 => Just(Some((2380, "nginx".to_owned())))];
    let listed = prop_oneof![
        Just(MemberListStatus::NotListed),
        Just(MemberListStatus::AddedButNeverStarted),
        Just(MemberListStatus::Voter),
        Just(MemberListStatus::Learner)
    ];
    let flags = (any::<bool>(), any::<bool>(), any::<bool>(), any::<bool>(), any::<bool>(), any::<bool>());
    let observed = (token.clone(), token, data, service, flags, port).prop_map(
        |(
            cluster_token_in_bootstrap_permit,
            token,
            data,
            service,
            (
                bootstrap_permit_matches_peer_urls,
                files_are_up_to_date,
                restart_needed,
                peer_addresses_changed,
                expired,
                ended,
            ),
            port_in_use,
        )| {
            MemberFixture {
                cluster_token_in_bootstrap_permit,
                bootstrap_permit_matches_peer_urls,
                cluster_token: token,
                data_dir_state: data,
                data_is_from_snapshot: false,
                service_state: service,
                files_are_up_to_date,
                restart_needed: restart_needed && !files_are_up_to_date,
                certificate_has_expired: expired && !ended && restart_needed && !files_are_up_to_date,
                ca_has_expired: ended && restart_needed && !files_are_up_to_date,
                peer_addresses_changed,
                port_in_use,
                ..fixture_with_bootstrap_permit()
            }
        },
    );
    let adoption = prop_oneof![
        8 => Just(None),
        1 => Just(Some(AdoptionStage::ForeignServiceRunning)),
        1 => Just(Some(AdoptionStage::ForeignServiceStopped)),
        1 => Just(Some(AdoptionStage::ForeignMemberNotImported)),
        1 => Just(Some(AdoptionStage::ServiceHandoverBegun)),
        1 => Just(Some(AdoptionStage::UpdatingPeerUrl)),
    ];
    (
        observed,
        listed,
        0usize..8,
        0usize..8,
        0usize..5,
        any::<bool>(),
        any::<bool>(),
        adoption,
        prop_oneof![3 => Just(ListedPeerUrls::OnlyDesired), 1 => Just(ListedPeerUrls::DesiredAndOld), 1 => Just(ListedPeerUrls::OnlyOld)],
    )
        .prop_map(
            |(observed, listed, other_voters, healthy, elsewhere, leads, others_await_restart, adoption, listed_peer_urls)| MemberSimulation {
                listed_peer_urls,
                is_leader: leads && listed == MemberListStatus::Voter,
                member: align_with_adoption_stage(MemberFixture {
                    others_await_restart,
                    adoption_stage: adoption,
                    ..observed
                }),
                member_list_status: listed,
                other_voters,
                healthy_other_voters: healthy.min(other_voters),
                other_initial_members_started: elsewhere,
                has_caught_up: false,
                times_bootstrapped: 0,
            },
        )
}

fn is_final_step(step: &Step) -> bool {
    matches!(step, Step::FinishWithoutAwaitingQuorum | Step::VerifyPeerConnections | Step::Done | Step::Refuse(_))
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 4096,
        ..ProptestConfig::with_failure_persistence(FileFailurePersistence::SourceParallel("../tests/proptest-regressions/core"))
    })]

    /// If reconciling is interrupted after any steps and begun again, it terminates and bootstraps at most once, and a
    /// second run changes nothing.
    #[test]
    fn reconciling_terminates_wherever_it_is_interrupted(
        mut simulation in any_simulation(), is_initial_member in any::<bool>(), verify_peer_connections in any::<bool>(), initial_member_count in 1usize..6,
        listed_peer_url_may_differ in any::<bool>(),
        interruptions in prop::collection::vec(1usize..4, 0..6)
    ) {
        let desired = DesiredMember { initial_member_count, is_initial_member, verify_peer_connections, listed_peer_url_may_differ, ..desired_initial_member() };
        let mut interruptions = interruptions.into_iter();
        let mut left = interruptions.next();
        for _ in 0..64 {
            let step = next_step(&simulation.member, &desired);
            if is_final_step(&step) {
                prop_assert!(simulation.times_bootstrapped <= 1);
                if !matches!(step, Step::Refuse(_)) {
                    simulation.reset_run_memory();
                    for _ in 0..8 {
                        let again = next_step(&simulation.member, &desired);
                        if is_final_step(&again) {
                            // This simulation counts only the other members, and with few of them there is no quorum to
                            // query.
                            let unsettled = again == Step::Refuse(MemberRefusal::OldPeerUrlStillListed) && !simulation.cluster_has_quorum();
                            prop_assert!(unsettled || !matches!(again, Step::Refuse(_)));
                            return Ok(());
                        }
                        prop_assert!(!listed_peer_url_may_differ || simulation.listed_peer_urls == ListedPeerUrls::OnlyDesired || !simulation.cluster_has_quorum(), "{:?} is left", simulation.listed_peer_urls);
                        let members = matches!(again, Step::PerformOperation(Operation::CountStartedInitialMembers) | Step::AwaitHealth | Step::ObserveCluster);
                        let late = again == Step::PromoteToVoter;
                        prop_assert!(members || late || !verify_peer_connections, "a second run changes something: {again:?}");
                        simulation.perform_step_and_check_invariants(&again)?;
                    }
                    prop_assert!(false, "the second run has no end");
                }
                return Ok(());
            }
            simulation.perform_step_and_check_invariants(&step)?;
            if let Some(steps) = left.as_mut() {
                *steps -= 1;
                if *steps == 0 {
                    simulation.reset_run_memory();
                    left = interruptions.next();
                }
            }
        }
        prop_assert!(false, "no end: {:?}", simulation.member);
    }

    /// A member with another server's data is never started, restarted, used for a change, or reported as healthy.
    #[test]
    fn a_member_with_copied_data_is_never_started(mut simulation in any_simulation(), is_initial_member in any::<bool>(), verify_peer_connections in any::<bool>(), listed_peer_url_may_differ in any::<bool>()) {
        let desired = DesiredMember { is_initial_member, verify_peer_connections, listed_peer_url_may_differ, ..desired_initial_member() };
        simulation.member.data_dir_state = DataDirState::MemberData;
        simulation.member.cluster_token_in_bootstrap_permit = None;
        for _ in 0..16 {
            // A copy is known as soon as the cluster was observed, or the member was queried.
            simulation.member.has_copied_data = simulation.member.observed_cluster.is_some() || simulation.member.reported_role.is_some();
            let step = next_step(&simulation.member, &desired);
            let starts = matches!(step, Step::InstallAndStart(start) if start != StartMode::KeepRunning) || step == Step::PerformOperation(Operation::AdoptFromForeignService);
            prop_assert!(!starts || simulation.member.adoption_stage == Some(AdoptionStage::ServiceHandoverBegun), "it is started: {step:?}");
            prop_assert!(!matches!(step, Step::MoveLeader | Step::VerifyPeerConnections | Step::PromoteToVoter), "{step:?}");
            if is_final_step(&step) || starts {
                break;
            }
            simulation.perform_step_and_check_invariants(&step)?;
        }
    }

    #[test]
    fn foreign_data_is_never_touched(simulation in any_simulation(), is_initial_member in any::<bool>()) {
        let desired = DesiredMember { is_initial_member, ..desired_initial_member() };
        let observed = MemberFixture { adoption_stage: None, ..simulation.member };
        if observed.data_dir_state == DataDirState::ForeignFiles || (observed.data_dir_state == DataDirState::MemberData && observed.cluster_token.as_deref() != Some(ClusterToken::new("t"))) {
            prop_assert!(matches!(next_step(&observed, &desired), Step::Refuse(_)));
        }
    }
}
