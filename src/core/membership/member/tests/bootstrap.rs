//! Members of a cluster that is founded, or was founded in part: permits, tokens, and founders that were given up.

use super::*;

#[test]
fn a_member_with_a_permit_bootstraps() {
    assert_eq!(next_step(&permitted(), &desired()), Step::Install(Start::Bootstrap));
}

#[test]
fn a_permit_is_void_once_the_peers_are_others() {
    let void = || Case {
        permit_fits: false,
        ..permitted()
    };
    let looked = |cluster| Case {
        cluster: Some(cluster),
        ..void()
    };
    assert_eq!(next_step(&void(), &desired()), Step::ObserveCluster);
    let step = next_step(&looked(Cluster::NoQuorum), &desired());
    assert_eq!(step, Step::Refuse(MemberRefusal::NoCluster));
    // It founded nothing, and is listed as a voter: it starts as that.
    let lives = Cluster::HasLeader(ClusterWithLeader {
        own: Listed::Unstarted,
        others: 2,
        healthy: 2,
        leads: false,
        minors: Some((6, 6)),
        learner: None,
        given_up: false,
        unnamed: false,
        unstarted_voter: None,
        peer_url: PeerUrl::OnlyDesired,
    });
    assert_eq!(next_step(&looked(lives), &desired()), Step::Install(Start::Join));
}

#[test]
fn data_beside_an_unused_permit_is_foreign() {
    let observed = Case {
        data: Data::Member,
        ..permitted()
    };
    assert_eq!(
        next_step(&observed, &desired()),
        Step::Refuse(MemberRefusal::ForeignData)
    );
}

#[test]
fn restored_data_is_allowed_beside_a_permit() {
    let observed = Case {
        data: Data::Member,
        restored: true,
        ..permitted()
    };
    assert_eq!(next_step(&observed, &desired()), Step::Install(Start::Bootstrap));
    // For another cluster it is nothing.
    let other = Case {
        permit: None,
        token: Some("other".into()),
        ..observed
    };
    assert_eq!(
        next_step(&other, &desired()),
        Step::Refuse(MemberRefusal::OtherCluster("other".into()))
    );
}

#[test]
fn the_first_of_three_does_not_wait_for_the_others() {
    let observed = Case {
        permit: None,
        data: Data::Member,
        service: Service::Running,
        installed: true,
        initial_members_started: Some(1),
        ..permitted()
    };
    assert_eq!(next_step(&observed, &desired()), Step::Leave);
    let second = Case {
        initial_members_started: Some(2),
        ..observed.clone()
    };
    assert_eq!(next_step(&second, &desired()), Step::AwaitHealth);
    let third = Case {
        initial_members_started: Some(3),
        reported_role: Some(ReportedRole::Voter),
        ..observed
    };
    assert_eq!(next_step(&third, &desired()), Step::Verify);
}

#[test]
fn a_token_left_by_an_interrupted_create_is_not_refused() {
    let other = |bare| Case {
        permit: Some("other".into()),
        token: Some("other".into()),
        bare,
        ..permitted()
    };
    assert_eq!(
        next_step(&other(false), &desired()),
        Step::Refuse(MemberRefusal::OtherCluster("other".into()))
    );
    assert_eq!(next_step(&other(true), &desired()), Step::ObserveCluster, "it joins");
}

#[test]
fn data_without_a_token_gets_its_own_refusal() {
    let observed = |token: Option<&str>| Case {
        permit: None,
        token: token.map(str::to_owned),
        data: Data::Member,
        ..permitted()
    };
    let said = MemberRefusal::TokenGone.to_string();
    assert!(
        said.contains("the file `token` is gone") && said.contains("into that file again"),
        "{said}"
    );
    assert_eq!(
        next_step(&observed(None), &desired()),
        Step::Refuse(MemberRefusal::TokenGone)
    );
    assert_eq!(next_step(&observed(Some("t")), &desired()), Step::ObserveCluster);
}

#[test]
fn an_abandoned_initial_member_is_removed_first() {
    let joins = |healthy, given_up| Case {
        permit: None,
        cluster: Some(Cluster::HasLeader(ClusterWithLeader {
            own: Listed::Not,
            others: 3,
            healthy,
            leads: false,
            minors: Some((6, 6)),
            learner: None,
            given_up,
            unnamed: false,
            unstarted_voter: None,
            peer_url: PeerUrl::OnlyDesired,
        })),
        ..permitted()
    };
    let no_room = |healthy| Step::Refuse(MemberRefusal::TooFewHealthyToAddMember { voters: 3, healthy });
    assert_eq!(next_step(&joins(2, false), &desired()), no_room(2));
    assert_eq!(next_step(&joins(2, true), &desired()), Step::RemoveOther);
    assert_eq!(next_step(&joins(1, true), &desired()), no_room(1), "two have to agree");
    let runs = |given_up| Case {
        data: Data::Member,
        service: Service::Running,
        restart_needed: true,
        cluster: Some(Cluster::HasLeader(ClusterWithLeader {
            own: Listed::Voter,
            others: 2,
            healthy: 1,
            leads: false,
            minors: Some((6, 6)),
            learner: None,
            given_up,
            unnamed: false,
            unstarted_voter: None,
            peer_url: PeerUrl::OnlyDesired,
        })),
        ..joins(0, false)
    };
    let refused = Step::Refuse(MemberRefusal::Restart { voters: 3, healthy: 1 });
    assert_eq!(next_step(&runs(false), &desired()), refused);
    assert_eq!(next_step(&runs(true), &desired()), Step::RemoveOther);
}
