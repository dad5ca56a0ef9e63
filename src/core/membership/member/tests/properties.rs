//! Random members and clusters: it ends wherever it is interrupted, and what is foreign is never touched.

use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence;

use super::*;

/// A world of one member and what the others see of it. Performs a step as it would go where nothing fails, and
/// checks what must hold while it does.
#[derive(Debug)]
struct MemberSimulation {
    observed: Case,
    listed: Listed,
    others: usize,
    healthy: usize,
    started_elsewhere: usize,
    caught_up: bool,
    foundings: usize,
    leads: bool,
    url: PeerUrl,
}

impl MemberSimulation {
    fn cluster_has_quorum(&self) -> bool {
        self.healthy > 0 && self.healthy >= quorum(self.others + usize::from(self.listed == Listed::Voter))
    }

    fn perform(&mut self, step: &Step) -> Result<(), TestCaseError> {
        let lives = self.cluster_has_quorum();
        let observed = &mut self.observed;
        match step {
            Step::Perform(Operation::BeginDowngrade | Operation::CancelDowngrade) => {
                unreachable!("no version changes here")
            }
            Step::Install(Start::AsItIs) => {
                prop_assert!(!lives && observed.data == Data::Member && observed.service != Service::Running);
                observed.service = Service::Running;
                observed.restart_needed = !observed.installed;
                observed.cluster = None;
            }
            Step::Install(start) => {
                observed.installed = true;
                (observed.expired, observed.ca_has_expired) = (false, false);
                match start {
                    Start::Bootstrap => {
                        prop_assert!(observed.permit.is_some() && observed.data == Data::Empty);
                        self.foundings += 1;
                        observed.permit = None;
                        observed.data = Data::Member;
                        self.listed = Listed::Voter;
                        self.caught_up = true;
                    }
                    Start::Join => {
                        prop_assert!(
                            self.listed == Listed::Unstarted,
                            "only a member that was added again joins"
                        );
                        observed.data = Data::Member;
                        self.listed = Listed::Learner;
                    }
                    Start::Resume => {
                        prop_assert!(observed.data == Data::Member);
                        prop_assert!(
                            self.listed != Listed::Not || !lives,
                            "who was taken out does not come back"
                        );
                        if self.listed == Listed::Unstarted {
                            self.listed = Listed::Learner;
                        }
                    }
                    Start::Restart => {
                        prop_assert!(observed.service == Service::Running && observed.restart_needed && lives);
                        prop_assert!(
                            self.url != PeerUrl::Other,
                            "the others reach it before its restart and after"
                        );
                        let voters = self.others + 1;
                        let alone = voters <= 2 && self.healthy == self.others;
                        prop_assert!(
                            self.listed != Listed::Voter || self.healthy >= quorum(voters) || alone,
                            "a quorum stays healthy without it"
                        );
                        prop_assert!(
                            !self.leads || self.healthy == 0 || observed.leader_moves == 3,
                            "the leader hands over first"
                        );
                        observed.reported_role = None;
                    }
                    Start::Snapshot => unreachable!("no world has old entries"),
                    Start::AsItIs => unreachable!("it is above"),
                    Start::No => {}
                }
                if *start != Start::No {
                    observed.service = Service::Running;
                    observed.restart_needed = false;
                    self.leads &= *start == Start::Restart;
                }
                observed.cluster = None;
            }
            Step::Perform(Operation::Renew) => {
                prop_assert!(observed.service == Service::Running && observed.restart_needed);
                observed.expired = false;
            }
            Step::Perform(Operation::Stop) => {
                prop_assert!(observed.ca_has_expired && observed.service == Service::Running);
                observed.service = Service::Stopped;
            }
            Step::ObserveCluster => {
                prop_assert!(
                    !observed.expired || observed.service != Service::Running || observed.adoption.is_some(),
                    "members that can't be asked are asked"
                );
                observed.cluster = Some(if lives {
                    Cluster::HasLeader(ClusterWithLeader {
                        own: self.listed,
                        others: self.others,
                        healthy: self.healthy,
                        leads: self.leads,
                        minors: (self.others > 0).then_some((6, 6)),
                        learner: None,
                        given_up: false,
                        unnamed: false,
                        unstarted_voter: None,
                        peer_url: self.url,
                    })
                } else {
                    Cluster::NoQuorum
                });
            }
            Step::LetOthersFirst => {
                prop_assert!(self.leads);
                observed.others_wait = false;
                observed.cluster = None;
            }
            Step::MoveLeader => {
                prop_assert!(self.leads && self.healthy > 0);
                // The first try is in vain.
                self.leads = observed.leader_moves == 0;
                observed.leader_moves += 1;
                observed.cluster = None;
            }
            Step::SetAside => {
                prop_assert!(lives && self.listed == Listed::Not);
                observed.data = Data::Empty;
                observed.cluster = None;
            }
            Step::PromoteOther | Step::RemoveOther => unreachable!("no world has another learner"),
            Step::RemoveOld => {
                prop_assert!(observed.data == Data::Empty);
                let voter = self.listed == Listed::Voter;
                prop_assert!(
                    !voter || self.healthy >= quorum(self.others),
                    "a quorum of the others remains"
                );
                self.listed = Listed::Not;
                observed.cluster = None;
            }
            Step::Perform(Operation::AddLearner) => {
                prop_assert!(self.listed == Listed::Not && lives);
                self.listed = Listed::Unstarted;
                self.url = PeerUrl::OnlyDesired;
                observed.cluster = None;
            }
            Step::Promote => {
                prop_assert!(self.listed == Listed::Learner);
                self.caught_up = true;
                self.listed = Listed::Voter;
                observed.reported_role = None;
            }
            Step::Perform(Operation::Adopt) => {
                let voters = self.others + 1;
                let alone = voters <= 2 && self.healthy == self.others;
                prop_assert!(
                    observed.adoption == Some(Adoption::Begun)
                        || self.listed != Listed::Voter
                        || self.healthy >= quorum(voters)
                        || alone,
                    "a quorum stays healthy without it"
                );
                prop_assert!(
                    !self.leads
                        || self.healthy == 0
                        || observed.leader_moves == 3
                        || observed.adoption == Some(Adoption::Begun),
                    "the leader hands over first"
                );
                observed.adoption = Some(Adoption::Renaming);
                (observed.data, observed.service) = (Data::Member, Service::Running);
                observed.token = Some("t".to_owned());
                (observed.cluster, observed.reported_role, observed.port_taken) = (None, None, None);
                self.leads = false;
            }
            Step::Perform(Operation::GoBack) => prop_assert!(false, "it goes back, and has not exited"),
            Step::Perform(Operation::Rename) => {
                prop_assert!(observed.adoption == Some(Adoption::Renaming) && observed.service == Service::Running);
                observed.adoption = None;
                observed.cluster = None;
            }
            Step::Perform(Operation::AddUrl) => {
                prop_assert!(lives && self.url == PeerUrl::Other);
                self.url = PeerUrl::Both;
                observed.cluster = None;
            }
            Step::Perform(Operation::SettleUrl) => {
                prop_assert!(lives && self.url == PeerUrl::Both);
                prop_assert!(observed.service == Service::Running && !observed.restart_needed);
                self.url = PeerUrl::OnlyDesired;
                observed.cluster = None;
            }
            Step::Perform(Operation::Redial) => {
                prop_assert!(observed.service == Service::Running, "without a restart");
                observed.peers_moved = false;
            }
            Step::Perform(Operation::CountStartedInitialMembers) => {
                observed.initial_members_started = Some(self.started_elsewhere + 1)
            }
            Step::AwaitHealth => {
                let voter = self.listed != Listed::Learner;
                observed.reported_role = Some(if voter {
                    ReportedRole::Voter
                } else {
                    ReportedRole::Learner
                });
            }
            Step::Perform(Operation::Inquire | Operation::WriteToken) => {
                prop_assert!(false, "no IDs are read here, and no token is damaged");
            }
            Step::Leave | Step::Verify | Step::Done | Step::Refuse(_) => {}
        }
        Ok(())
    }

    /// A new run knows only the state of the server and the cluster.
    fn forget(&mut self) {
        self.observed.initial_members_started = None;
        self.observed.reported_role = None;
        self.observed.cluster = None;
        self.observed.leader_moves = 0;
    }
}

/// As a server is in this state of an adoption.
fn adopting(observed: Case) -> Case {
    match observed.adoption {
        None => observed,
        Some(Adoption::Runs | Adoption::Stopped | Adoption::NotImported) => Case {
            token: None,
            permit: None,
            service: Service::Stopped,
            ..observed
        },
        Some(stage) => Case {
            token: Some("t".to_owned()),
            permit: None,
            data: Data::Member,
            service: if stage == Adoption::Renaming {
                Service::Running
            } else {
                Service::Stopped
            },
            port_taken: None,
            ..observed
        },
    }
}

fn any_simulation() -> impl Strategy<Value = MemberSimulation> {
    let token = prop_oneof![1 => Just(None), 4 => Just(Some("t".to_owned())), 1 => Just(Some("other".to_owned()))];
    let data = prop_oneof![3 => Just(Data::Empty), 2 => Just(Data::Member), 1 => Just(Data::Other)];
    let service = prop_oneof![Just(Service::Stopped), Just(Service::Running), Just(Service::Failed)];
    let port = prop_oneof![5 => Just(None), 1 => Just(Some((2380, "nginx".to_owned())))];
    let listed = prop_oneof![
        Just(Listed::Not),
        Just(Listed::Unstarted),
        Just(Listed::Voter),
        Just(Listed::Learner)
    ];
    let flags = (
        any::<bool>(),
        any::<bool>(),
        any::<bool>(),
        any::<bool>(),
        any::<bool>(),
        any::<bool>(),
    );
    let observed = (token.clone(), token, data, service, flags, port).prop_map(
        |(
            permit,
            token,
            data,
            service,
            (permit_fits, installed, restart_needed, peers_moved, expired, ended),
            port_taken,
        )| {
            Case {
                permit,
                permit_fits,
                token,
                data,
                restored: false,
                service,
                installed,
                restart_needed: restart_needed && !installed,
                expired: expired && !ended && restart_needed && !installed,
                ca_has_expired: ended && restart_needed && !installed,
                peers_moved,
                port_taken,
                ..permitted()
            }
        },
    );
    let adoption = prop_oneof![
        8 => Just(None),
        1 => Just(Some(Adoption::Runs)),
        1 => Just(Some(Adoption::Stopped)),
        1 => Just(Some(Adoption::NotImported)),
        1 => Just(Some(Adoption::Begun)),
        1 => Just(Some(Adoption::Renaming)),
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
        prop_oneof![3 => Just(PeerUrl::OnlyDesired), 1 => Just(PeerUrl::Both), 1 => Just(PeerUrl::Other)],
    )
        .prop_map(
            |(observed, listed, others, healthy, elsewhere, leads, others_wait, adoption, url)| MemberSimulation {
                url,
                leads: leads && listed == Listed::Voter,
                observed: adopting(Case {
                    others_wait,
                    adoption,
                    ..observed
                }),
                listed,
                others,
                healthy: healthy.min(others),
                started_elsewhere: elsewhere,
                caught_up: false,
                foundings: 0,
            },
        )
}

fn is_end(step: &Step) -> bool {
    matches!(step, Step::Leave | Step::Verify | Step::Done | Step::Refuse(_))
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 4096,
        ..ProptestConfig::with_failure_persistence(FileFailurePersistence::SourceParallel("tests/proptest-regressions"))
    })]

    /// Interrupted after any steps and begun again, it ends, founds once at most, and a second run changes nothing.
    #[test]
    fn it_ends_wherever_it_is_interrupted(
        mut world in any_simulation(), is_initial_member in any::<bool>(), verify in any::<bool>(), initial_member_count in 1usize..6,
        peer_url_differs in any::<bool>(),
        interruptions in prop::collection::vec(1usize..4, 0..6)
    ) {
        let desired = Desired { initial_member_count, is_initial_member, verify, peer_url_differs, ..desired() };
        let mut interruptions = interruptions.into_iter();
        let mut left = interruptions.next();
        for _ in 0..64 {
            let step = next_step(&world.observed, &desired);
            if is_end(&step) {
                prop_assert!(world.foundings <= 1);
                if !matches!(step, Step::Refuse(_)) {
                    world.forget();
                    for _ in 0..8 {
                        let again = next_step(&world.observed, &desired);
                        if is_end(&again) {
                            // This world counts the others alone, and with few of them there is nothing to ask.
                            let unsettled = again == Step::Refuse(MemberRefusal::Unsettled) && !world.cluster_has_quorum();
                            prop_assert!(unsettled || !matches!(again, Step::Refuse(_)));
                            return Ok(());
                        }
                        prop_assert!(!peer_url_differs || world.url == PeerUrl::OnlyDesired || !world.cluster_has_quorum(), "{:?} is left", world.url);
                        let looks = matches!(again, Step::Perform(Operation::CountStartedInitialMembers) | Step::AwaitHealth | Step::ObserveCluster);
                        let late = again == Step::Promote;
                        prop_assert!(looks || late || !verify, "a second run changes something: {again:?}");
                        world.perform(&again)?;
                    }
                    prop_assert!(false, "the second run has no end");
                }
                return Ok(());
            }
            world.perform(&step)?;
            if let Some(steps) = left.as_mut() {
                *steps -= 1;
                if *steps == 0 {
                    world.forget();
                    left = interruptions.next();
                }
            }
        }
        prop_assert!(false, "no end: {:?}", world.observed);
    }

    /// A member with another server's data is never started, restarted, used for a change, or reported as healthy.
    #[test]
    fn a_copy_never_runs_by_our_doing(mut world in any_simulation(), is_initial_member in any::<bool>(), verify in any::<bool>(), peer_url_differs in any::<bool>()) {
        let desired = Desired { is_initial_member, verify, peer_url_differs, ..desired() };
        world.observed.data = Data::Member;
        world.observed.permit = None;
        for _ in 0..16 {
            // It is known as soon as the cluster was looked at, or the member was asked.
            world.observed.copied = world.observed.cluster.is_some() || world.observed.reported_role.is_some();
            let step = next_step(&world.observed, &desired);
            let starts = matches!(step, Step::Install(start) if start != Start::No) || step == Step::Perform(Operation::Adopt);
            prop_assert!(!starts || world.observed.adoption == Some(Adoption::Begun), "it is started: {step:?}");
            prop_assert!(!matches!(step, Step::MoveLeader | Step::Verify | Step::Promote), "{step:?}");
            if is_end(&step) || starts {
                break;
            }
            world.perform(&step)?;
        }
    }

    #[test]
    fn foreign_data_is_never_touched(world in any_simulation(), is_initial_member in any::<bool>()) {
        let desired = Desired { is_initial_member, ..desired() };
        let observed = Case { adoption: None, ..world.observed };
        if observed.data == Data::Other || (observed.data == Data::Member && observed.token.as_deref() != Some("t")) {
            prop_assert!(matches!(next_step(&observed, &desired), Step::Refuse(_)));
        }
    }
}
