mod bootstrap;
mod properties;

use super::*;
use crate::core::membership::damage::Damage;

/// A member at one moment: its observed state, and the run's memory.
#[derive(Clone, Debug)]
struct Case {
    permit: Option<String>,
    permit_fits: bool,
    token: Option<String>,
    bare: bool,
    data: Data,
    restored: bool,
    service: Service,
    installed: bool,
    restart_needed: bool,
    expired: bool,
    ca_has_expired: bool,
    peers_moved: bool,
    port_taken: Option<(u16, String)>,
    initial_members_started: Option<usize>,
    reported_role: Option<ReportedRole>,
    cluster: Option<Cluster>,
    others_wait: bool,
    old_entries: bool,
    last_minor: Option<u64>,
    leader_moves: u8,
    copied: bool,
    adoption: Option<Adoption>,
    other_peer_url: bool,
}

impl Case {
    fn observed(&self) -> Observed {
        Observed {
            permit: self.permit.clone(),
            permit_fits: self.permit_fits,
            token: self.token.clone(),
            bare: self.bare,
            data: self.data,
            restored: self.restored,
            service: self.service,
            installed: self.installed,
            restart_needed: self.restart_needed,
            expired: self.expired,
            ca_has_expired: self.ca_has_expired,
            port_taken: self.port_taken.clone(),
            last_minor: self.last_minor,
            adoption: self.adoption,
            elsewhere: None,
            other_peer_url: self.other_peer_url,
            ..Observed::to_be_restarted("t")
        }
    }

    fn memory(&self) -> Memory {
        let copied = Damage::Copied { from: "b1".to_owned() };
        Memory {
            cluster: self.cluster,
            reported_role: self.reported_role,
            initial_members_started: self.initial_members_started,
            copied: self.copied.then_some(copied),
            old_entries: Some(self.old_entries),
            others_wait: self.others_wait,
            leader_moves: self.leader_moves,
            ..Memory::default()
        }
    }

    fn desired(&self, desired: &Desired) -> Desired {
        Desired {
            peers_moved: self.peers_moved,
            ..desired.clone()
        }
    }
}

fn next_step(case: &Case, desired: &Desired) -> Step {
    super::next_step(&case.observed(), &case.memory(), &case.desired(desired))
}

fn may_start_without_turn(case: &Case, desired: &Desired, cluster: Cluster) -> bool {
    super::may_start_without_turn(&case.observed(), &case.memory(), &case.desired(desired), cluster)
}

fn permitted() -> Case {
    Case {
        permit: Some("t".into()),
        permit_fits: true,
        token: Some("t".into()),
        bare: false,
        data: Data::Empty,
        restored: false,
        service: Service::Stopped,
        installed: false,
        restart_needed: false,
        expired: false,
        ca_has_expired: false,
        peers_moved: false,
        port_taken: None,
        initial_members_started: None,
        reported_role: None,
        cluster: None,
        others_wait: false,
        old_entries: false,
        last_minor: None,
        leader_moves: 0,
        copied: false,
        adoption: None,
        other_peer_url: false,
    }
}

fn desired() -> Desired {
    Desired {
        token: "t".into(),
        initial_member_count: 3,
        is_initial_member: true,
        verify: true,
        minor: 6,
        ..Desired::default()
    }
}

#[test]
fn a_wiped_member_leaves_before_it_joins_again() {
    let lives = |own| {
        Some(Cluster::HasLeader(ClusterWithLeader {
            own,
            others: 2,
            healthy: 2,
            leads: false,
            minors: Some((6, 6)),
            learner: None,
            given_up: false,
            unnamed: false,
            unstarted_voter: None,
            peer_url: PeerUrl::OnlyDesired,
        }))
    };
    let wiped = Case {
        permit: None,
        ..permitted()
    };
    assert_eq!(next_step(&wiped, &desired()), Step::ObserveCluster);
    let looked = |cluster| {
        next_step(
            &Case {
                cluster,
                ..wiped.clone()
            },
            &desired(),
        )
    };
    assert_eq!(looked(Some(Cluster::NoQuorum)), Step::Refuse(MemberRefusal::NoCluster));
    assert_eq!(looked(lives(Listed::Voter)), Step::RemoveOld);
    assert_eq!(looked(lives(Listed::Not)), Step::Perform(Operation::AddLearner));
    assert_eq!(looked(lives(Listed::Unstarted)), Step::Install(Start::Join));
    // An earlier run has added it with another port, and was cut off.
    let Some(Cluster::HasLeader(listed)) = lives(Listed::Unstarted) else {
        panic!()
    };
    let elsewhere = Cluster::HasLeader(ClusterWithLeader {
        peer_url: PeerUrl::Other,
        ..listed
    });
    assert_eq!(looked(Some(elsewhere)), Step::RemoveOld);
    let weak = Some(Cluster::HasLeader(ClusterWithLeader {
        own: Listed::Voter,
        others: 2,
        healthy: 1,
        leads: false,
        minors: Some((6, 6)),
        learner: None,
        given_up: false,
        unnamed: false,
        unstarted_voter: None,
        peer_url: PeerUrl::OnlyDesired,
    }));
    assert_eq!(
        looked(weak),
        Step::Refuse(MemberRefusal::Quorum { others: 2, healthy: 1 })
    );
}

#[test]
fn members_whose_ca_has_expired_start_without_a_quorum() {
    let runs = Case {
        permit: None,
        data: Data::Member,
        service: Service::Running,
        restart_needed: true,
        ca_has_expired: true,
        ..permitted()
    };
    assert_eq!(next_step(&runs, &desired()), Step::Perform(Operation::Stop));
    let stopped = Case {
        service: Service::Stopped,
        cluster: Some(Cluster::NoQuorum),
        ..runs.clone()
    };
    assert_eq!(next_step(&stopped, &desired()), Step::Install(Start::Resume));
    // With the files that it has it would never connect to another one.
    let moves = Case {
        other_peer_url: true,
        ..runs.clone()
    };
    let upgrades = Case {
        old_entries: true,
        ..runs
    };
    for case in [moves, upgrades] {
        assert_eq!(next_step(&case, &desired()), Step::Refuse(MemberRefusal::CaExpired));
    }
}

#[test]
fn the_leader_is_restarted_last_and_only_under_a_quorum() {
    let runs = |cluster| Case {
        permit: None,
        data: Data::Member,
        service: Service::Running,
        restart_needed: true,
        cluster,
        ..permitted()
    };
    let lives = |others, healthy, leads| {
        Some(Cluster::HasLeader(ClusterWithLeader {
            own: Listed::Voter,
            others,
            healthy,
            leads,
            minors: (others > 0).then_some((6, 6)),
            learner: None,
            given_up: false,
            unnamed: false,
            unstarted_voter: None,
            peer_url: PeerUrl::OnlyDesired,
        }))
    };
    let step = |observed: &Case| next_step(observed, &desired());
    assert_eq!(step(&runs(None)), Step::ObserveCluster);
    assert_eq!(step(&runs(lives(4, 3, false))), Step::Install(Start::Restart));
    let weak = MemberRefusal::Restart { voters: 5, healthy: 2 };
    assert!(weak.may_pass());
    assert_eq!(step(&runs(lives(4, 2, false))), Step::Refuse(weak));
    let leader = runs(lives(4, 4, true));
    let polite = Case {
        others_wait: true,
        ..leader.clone()
    };
    assert_eq!(step(&polite), Step::LetOthersFirst);
    assert_eq!(step(&leader), Step::MoveLeader);
    let in_vain = Case {
        leader_moves: 3,
        ..leader
    };
    assert_eq!(step(&in_vain), Step::Install(Start::Restart));
    let old = Case {
        old_entries: true,
        ..in_vain
    };
    assert_eq!(step(&old), Step::Install(Start::Snapshot));
    // Alone or two: there is no other way than a pause.
    assert_eq!(step(&runs(lives(0, 0, true))), Step::Install(Start::Restart));
    assert_eq!(step(&runs(lives(1, 1, false))), Step::Install(Start::Restart));
    assert!(matches!(step(&runs(lives(1, 0, false))), Step::Refuse(_)));
}

#[test]
fn a_stopped_member_goes_on_from_the_version_that_it_ran() {
    let stopped = |last, old_entries| Case {
        permit: None,
        data: Data::Member,
        cluster: Some(Cluster::NoQuorum),
        last_minor: Some(last),
        old_entries,
        ..permitted()
    };
    let step = |last, old_entries| next_step(&stopped(last, old_entries), &desired());
    assert_eq!(step(5, false), Step::Install(Start::Resume));
    assert_eq!(step(6, false), Step::Install(Start::Resume));
    assert_eq!(step(6, true), Step::Install(Start::AsItIs));
    assert_eq!(
        step(4, false),
        Step::Refuse(MemberRefusal::Version { minor: 6, last: 4 })
    );
    let newer = MemberRefusal::Version { minor: 6, last: 7 };
    assert!(newer.to_string().contains("Set `version` to a release of 3.7 again"));
    assert_eq!(step(7, false), Step::Refuse(newer));
}

/// If all members are stopped and all ports change, no member would know the ports of its peers.
#[test]
fn a_stopped_member_keeps_its_port_until_a_quorum_runs() {
    let desired = Desired {
        peer_url_differs: true,
        ..desired()
    };
    let stopped = Case {
        permit: None,
        data: Data::Member,
        cluster: Some(Cluster::NoQuorum),
        other_peer_url: true,
        ..permitted()
    };
    assert_eq!(next_step(&stopped, &desired), Step::Install(Start::AsItIs));
    assert!(may_start_without_turn(&stopped, &desired, Cluster::NoQuorum));
    // The list has the wanted one too, if the files do.
    let tried = Case {
        other_peer_url: false,
        ..stopped.clone()
    };
    assert_eq!(next_step(&tried, &desired), Step::Install(Start::Resume));
    let runs = Case {
        service: Service::Running,
        restart_needed: true,
        ..stopped
    };
    assert_eq!(next_step(&runs, &desired), Step::Refuse(MemberRefusal::NoQuorum));
    let memory = Memory {
        started_as_it_was: true,
        ..runs.memory()
    };
    let step = super::next_step(&runs.observed(), &memory, &desired);
    assert_eq!(step, Step::Refuse(MemberRefusal::StartedOnly));
    assert!(MemberRefusal::StartedOnly.may_pass());
}

/// Seen with network B cut off while drift was mended: the member whose start would have made the quorum waited for the turn of one that was
/// restarted, and that one for the quorum.
#[test]
fn a_stopped_member_does_not_wait_for_the_turn_of_another() {
    let observed = |service, restart_needed| Case {
        permit: None,
        data: Data::Member,
        service,
        restart_needed,
        ..permitted()
    };
    let lives = |own| {
        Cluster::HasLeader(ClusterWithLeader {
            own,
            others: 4,
            healthy: 3,
            leads: false,
            minors: Some((6, 6)),
            learner: None,
            given_up: false,
            unnamed: false,
            unstarted_voter: None,
            peer_url: PeerUrl::OnlyDesired,
        })
    };
    let goes_on = |observed: &Case, cluster| may_start_without_turn(observed, &desired(), cluster);
    let stopped = observed(Service::Stopped, false);
    assert!(goes_on(&stopped, lives(Listed::Voter)));
    assert!(goes_on(&observed(Service::Failed, true), Cluster::NoQuorum));
    // Data is set aside, and members are restarted and added, in a turn.
    assert!(!goes_on(&stopped, lives(Listed::Not)));
    assert!(!goes_on(&observed(Service::Running, true), lives(Listed::Voter)));
    let wiped = Case {
        data: Data::Empty,
        ..stopped
    };
    assert!(!goes_on(&wiped, lives(Listed::Unstarted)));
}

#[test]
fn members_stay_within_one_minor_version() {
    let lives = |own, minors| {
        Some(Cluster::HasLeader(ClusterWithLeader {
            own,
            others: 2,
            healthy: 2,
            leads: false,
            minors: Some(minors),
            learner: None,
            given_up: false,
            unnamed: false,
            unstarted_voter: None,
            peer_url: PeerUrl::OnlyDesired,
        }))
    };
    let joins = |minors| Case {
        permit: None,
        cluster: lives(Listed::Not, minors),
        ..permitted()
    };
    let apart = |other| Step::Refuse(MemberRefusal::JoinsApart { minor: 6, other });
    let adds = Step::Perform(Operation::AddLearner);
    assert_eq!(next_step(&joins((5, 6)), &desired()), adds);
    assert_eq!(
        next_step(&joins((5, 5)), &desired()),
        apart(5),
        "no member joins that is newer than all"
    );
    assert_eq!(
        next_step(&joins((7, 7)), &desired()),
        apart(7),
        "etcd lets no member join that is older than all"
    );
    assert_eq!(next_step(&joins((4, 5)), &desired()), apart(5));
    let runs = Case {
        data: Data::Member,
        service: Service::Running,
        restart_needed: true,
        ..joins((4, 5))
    };
    let runs = Case {
        cluster: lives(Listed::Voter, (4, 5)),
        ..runs
    };
    let skew = Step::Refuse(MemberRefusal::Skew { minor: 6, other: 4 });
    assert_eq!(next_step(&runs, &desired()), skew);
}

#[test]
fn a_member_is_taken_over_when_a_quorum_stays_without_it() {
    let at = |adoption, cluster| Case {
        token: None,
        permit: None,
        data: Data::Member,
        adoption: Some(adoption),
        port_taken: Some((2380, "etcd".to_owned())),
        cluster,
        ..permitted()
    };
    let lives = |own, healthy, leads| {
        Some(Cluster::HasLeader(ClusterWithLeader {
            own,
            others: 2,
            healthy,
            leads,
            minors: Some((6, 6)),
            learner: None,
            given_up: false,
            unnamed: false,
            unstarted_voter: None,
            peer_url: PeerUrl::OnlyDesired,
        }))
    };
    let step = |observed: &Case| next_step(observed, &desired());
    let runs = |cluster| step(&at(Adoption::Runs, cluster));
    assert_eq!(runs(None), Step::ObserveCluster);
    assert_eq!(runs(lives(Listed::Voter, 2, false)), Step::Perform(Operation::Adopt));
    assert_eq!(runs(lives(Listed::Voter, 2, true)), Step::MoveLeader);
    assert!(matches!(runs(lives(Listed::Voter, 1, false)), Step::Refuse(_)));
    assert_eq!(
        runs(lives(Listed::Not, 2, false)),
        Step::Refuse(MemberRefusal::Unlisted)
    );
    // Its data is neither set aside nor its member removed, whatever the cluster says.
    let stopped = at(Adoption::Stopped, lives(Listed::Not, 2, false));
    assert_eq!(step(&stopped), Step::Refuse(MemberRefusal::ForeignServiceStopped));
    assert_eq!(step(&at(Adoption::Begun, None)), Step::Perform(Operation::Adopt));
    let started = at(Adoption::Renaming, None);
    assert_eq!(step(&started), Step::AwaitHealth);
    let answers = Case {
        reported_role: Some(ReportedRole::Voter),
        ..started
    };
    assert_eq!(step(&answers), Step::Perform(Operation::Rename));
}

#[test]
fn a_port_for_peers_changes_with_two_urls_for_a_while() {
    let running = |peer_url, restart_needed: bool| Case {
        reported_role: (!restart_needed).then_some(ReportedRole::Voter),
        installed: !restart_needed,
        data: Data::Member,
        service: Service::Running,
        restart_needed,
        cluster: Some(Cluster::HasLeader(ClusterWithLeader {
            own: Listed::Voter,
            others: 2,
            healthy: 2,
            leads: false,
            minors: Some((6, 6)),
            learner: None,
            given_up: false,
            unnamed: false,
            unstarted_voter: None,
            peer_url,
        })),
        permit: None,
        ..permitted()
    };
    let desired = Desired {
        peer_url_differs: true,
        verify: false,
        ..desired()
    };
    let step = |peer_url, restart_needed| next_step(&running(peer_url, restart_needed), &desired);
    assert_eq!(step(PeerUrl::Other, true), Step::Perform(Operation::AddUrl));
    assert_eq!(step(PeerUrl::Both, true), Step::Install(Start::Restart));
    assert_eq!(step(PeerUrl::Both, false), Step::Perform(Operation::SettleUrl));
    assert_eq!(step(PeerUrl::OnlyDesired, false), Step::Done);
    // An earlier provider version left this state: the member listens at the desired port, the list has the old one.
    assert_eq!(step(PeerUrl::Other, false), Step::Perform(Operation::AddUrl));
    // A port that another process has is no reason to stop the member.
    let taken = Case {
        port_taken: Some((2390, "nginx (process 7)".to_owned())),
        ..running(PeerUrl::Both, true)
    };
    let refused = MemberRefusal::PortTaken(2390, "nginx (process 7)".to_owned());
    assert_eq!(next_step(&taken, &desired), Step::Refuse(refused));
}
