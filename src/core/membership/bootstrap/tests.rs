use super::*;
use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};
use proptest::prelude::*;

fn server_without_cluster_files() -> ObservedServer {
    ObservedServer::Reachable(ClusterFilesOnServer::default())
}

fn numbered_servers(observation: Vec<ObservedServer>) -> BTreeMap<String, ObservedServer> {
    observation.into_iter().enumerate().map(|(number, observation)| (format!("s{number}"), observation)).collect()
}

#[test]
fn clean_servers_get_permits() {
    let decision = decide_bootstrap(
        ClusterToken::new("t"),
        &numbered_servers(vec![
            server_without_cluster_files(),
            server_without_cluster_files(),
            server_without_cluster_files(),
        ]),
    );
    assert_eq!(decision, BootstrapDecision::IssueBootstrapPermits(vec!["s0".into(), "s1".into(), "s2".into()]));
}

#[test]
fn one_unreachable_server_is_enough_to_refuse() {
    let decision = decide_bootstrap(
        ClusterToken::new("t"),
        &numbered_servers(vec![
            server_without_cluster_files(),
            ObservedServer::Unreachable("no route".into()),
            server_without_cluster_files(),
        ]),
    );
    let BootstrapDecision::Refused(reasons) = decision else { panic!("{decision:?}") };
    assert_eq!(
        reasons.into_iter().collect::<Vec<_>>(),
        [("s1".to_owned(), vec![BootstrapRefusal::Unreachable("no route".into())])]
    );
}

#[test]
fn a_lost_permit_without_any_data_is_issued_again() {
    let with_permit = ObservedServer::Reachable(ClusterFilesOnServer {
        has_bootstrap_permit: true,
        cluster_token: Some("t".into()),
        ..ClusterFilesOnServer::default()
    });
    let decision = decide_resumed_with_servers(
        3,
        vec![with_permit, server_without_cluster_files(), server_without_cluster_files()],
    );
    assert!(matches!(decision, BootstrapDecision::IssueBootstrapPermits(names) if names.len() == 3));
}

/// The decision for a resumed bootstrap with this number of initial members. Those without an observation count as
/// removed.
fn decide_resumed_with_servers(initial_members: usize, observation: Vec<ObservedServer>) -> BootstrapDecision {
    let initial_members = (0..initial_members).map(|number| format!("s{number}")).collect();
    decide_resumed_bootstrap(
        ClusterToken::new("t"),
        &initial_members,
        &numbered_servers(observation),
        &BTreeMap::new(),
        PeerPorts::Unchanged,
    )
}

/// The cluster ID is computed from the members' peer URLs, so other ports would give another cluster.
#[test]
fn changed_peer_ports_bootstrap_no_second_cluster() {
    let initial_members: BTreeSet<String> = (0..3).map(|number| format!("s{number}")).collect();
    let at_other_ports = |observation| {
        decide_resumed_bootstrap(
            ClusterToken::new("t"),
            &initial_members,
            &numbered_servers(observation),
            &BTreeMap::new(),
            PeerPorts::Changed,
        )
    };
    assert!(matches!(
        at_other_ports(vec![
            server_without_cluster_files(),
            server_without_cluster_files(),
            server_without_cluster_files()
        ]),
        BootstrapDecision::IssueBootstrapPermits(_)
    ));
    assert!(matches!(
        at_other_ports(vec![server_with_data(), server_without_cluster_files(), server_without_cluster_files()]),
        BootstrapDecision::Refused(_)
    ));
    assert_eq!(
        at_other_ports(vec![server_with_data(), server_with_data(), server_without_cluster_files()]),
        BootstrapDecision::BootstrapAlreadyBegun
    );
}

fn server_with_data() -> ObservedServer {
    ObservedServer::Reachable(ClusterFilesOnServer {
        cluster_token: Some("t".into()),
        member_data_dir: Some("/var/lib/etcd/main".into()),
        ..ClusterFilesOnServer::default()
    })
}

#[test]
fn permits_are_for_the_servers_that_they_were_issued_for() {
    let half = BootstrapRefusal::PartlyBootstrapped { started_count: 1, initial_member_count: 3 };
    let BootstrapDecision::Refused(reasons) = decide_resumed_with_servers(
        3,
        vec![
            server_with_data(),
            server_without_cluster_files(),
            server_without_cluster_files(),
            server_without_cluster_files(),
        ],
    ) else {
        panic!("a fourth one while one of three has started")
    };
    assert_eq!(reasons["s0"], [half]);
    let two =
        vec![server_with_data(), server_with_data(), server_without_cluster_files(), server_without_cluster_files()];
    assert_eq!(
        decide_resumed_with_servers(3, two),
        BootstrapDecision::BootstrapAlreadyBegun,
        "a quorum of the three has started"
    );
    let none = decide_resumed_with_servers(3, vec![server_without_cluster_files(), server_without_cluster_files()]);
    assert!(
        matches!(none, BootstrapDecision::IssueBootstrapPermits(names) if names.len() == 2),
        "no founder has started"
    );
    let initial_members = BTreeSet::from(["s0".to_owned(), "s9".to_owned()]);
    let removed = BTreeMap::from([("s9".to_owned(), ObservedServer::Unreachable("gone".to_owned()))]);
    let unknown = decide_resumed_bootstrap(
        ClusterToken::new("t"),
        &initial_members,
        &numbered_servers(vec![server_without_cluster_files()]),
        &removed,
        PeerPorts::Unchanged,
    );
    assert!(matches!(unknown, BootstrapDecision::Refused(reasons) if reasons.contains_key("s9")));
}

#[test]
fn a_bootstrap_by_another_runs_permits_is_detected() {
    let bootstrapped_with = |token: &ClusterToken, initial_members: &[&str]| {
        ObservedServer::Reachable(ClusterFilesOnServer {
            cluster_token: Some(token.to_owned()),
            member_data_dir: Some("/var/lib/etcd/main".into()),
            initial_members: Some(initial_members.iter().map(|name| (*name).to_owned()).collect()),
            ..ClusterFilesOnServer::default()
        })
    };
    // The state has five initial members. Two of them can be a cluster of two, or the first two of five.
    let of_two = || bootstrapped_with(ClusterToken::new("t"), &["s0", "s1"]);
    let of_five = || bootstrapped_with(ClusterToken::new("t"), &["s0", "s1", "s2", "s3", "s4"]);
    assert_eq!(decide_resumed_with_servers(5, vec![of_two(), of_two()]), BootstrapDecision::BootstrapAlreadyBegun);
    assert_eq!(
        decide_resumed_with_servers(5, vec![of_two(), of_two(), server_without_cluster_files()]),
        BootstrapDecision::BootstrapAlreadyBegun
    );
    for half in [
        vec![of_five(), of_five()],
        vec![of_two(), of_five()],
        vec![of_two(), server_without_cluster_files()],
        vec![server_with_data(), server_with_data()],
        vec![of_two(), bootstrapped_with(ClusterToken::new("other"), &["s0", "s1"])],
    ] {
        assert!(matches!(decide_resumed_with_servers(5, half.clone()), BootstrapDecision::Refused(_)), "{half:?}");
    }
}

#[test]
fn a_cluster_is_never_bootstrapped_twice() {
    let marked = |token: &ClusterToken| {
        ObservedServer::Reachable(ClusterFilesOnServer {
            cluster_token: Some(token.to_owned()),
            has_bootstrapped_marker: true,
            ..ClusterFilesOnServer::default()
        })
    };
    // All data is gone, and one server has the marker.
    assert_eq!(
        decide_resumed_with_servers(
            3,
            vec![server_without_cluster_files(), marked(ClusterToken::new("t")), server_without_cluster_files()]
        ),
        BootstrapDecision::BootstrapAlreadyBegun
    );
    assert_eq!(
        decide_resumed_with_servers(3, vec![server_without_cluster_files(), marked(ClusterToken::new("t"))]),
        BootstrapDecision::BootstrapAlreadyBegun
    );
    assert!(matches!(
        decide_resumed_with_servers(
            3,
            vec![server_without_cluster_files(), marked(ClusterToken::new("other")), server_without_cluster_files()]
        ),
        BootstrapDecision::IssueBootstrapPermits(_)
    ));
}

#[test]
fn the_bootstrapped_marker_counts_despite_a_damaged_token() {
    let damaged = ObservedServer::Reachable(ClusterFilesOnServer {
        token_file_is_damaged: true,
        has_bootstrapped_marker: true,
        ..ClusterFilesOnServer::default()
    });
    assert_eq!(
        decide_resumed_with_servers(3, vec![server_without_cluster_files(), damaged, server_without_cluster_files()]),
        BootstrapDecision::BootstrapAlreadyBegun
    );
}

#[test]
fn a_disk_that_is_not_mounted_may_have_data() {
    let unmounted = ObservedServer::Reachable(ClusterFilesOnServer {
        unmounted_mount_point: Some("/data".into()),
        ..ClusterFilesOnServer::default()
    });
    let all = numbered_servers(vec![server_without_cluster_files(), unmounted, server_without_cluster_files()]);
    assert_eq!(is_bootstrapped(ClusterToken::new("t"), &all.keys().cloned().collect(), &all), None);
    let reasons = BTreeMap::from([("s1".to_owned(), vec![BootstrapRefusal::DataDiskUnmounted("/data".into())])]);
    assert_eq!(decide_bootstrap(ClusterToken::new("t"), &all), BootstrapDecision::Refused(reasons.clone()));
    assert_eq!(decide_resumed_with_servers(3, all.into_values().collect()), BootstrapDecision::Refused(reasons));
}

#[test]
fn whether_a_cluster_was_bootstrapped_is_not_guessed() {
    let gone = || ObservedServer::Unreachable("gone".to_owned());
    let of = |observation: Vec<ObservedServer>| {
        let initial_members = (0..3).map(|number| format!("s{number}")).collect();
        is_bootstrapped(ClusterToken::new("t"), &initial_members, &numbered_servers(observation))
    };
    assert_eq!(of(vec![server_with_data(), server_with_data(), gone()]), Some(true));
    assert_eq!(of(vec![server_with_data(), server_without_cluster_files(), gone()]), None);
    assert_eq!(of(vec![server_without_cluster_files(), server_without_cluster_files(), gone()]), None);
    assert_eq!(
        of(vec![server_with_data(), server_without_cluster_files(), server_without_cluster_files()]),
        Some(false)
    );
    // An initial member was removed from `servers`.
    assert_eq!(of(vec![server_without_cluster_files(), server_without_cluster_files()]), None);
}

fn any_observed_server() -> impl Strategy<Value = ObservedServer> {
    let token =
        prop_oneof![Just(None), Just(Some(ClusterTokenBuf::from("t"))), Just(Some(ClusterTokenBuf::from("other")))];
    let any = any::<bool>;
    let contents =
        (token, any(), any(), any(), any()).prop_map(|(token, has_bootstrap_permit, data, bootstrapped, port)| {
            ObservedServer::Reachable(ClusterFilesOnServer {
                cluster_token: token,
                has_bootstrap_permit,
                member_data_dir: data.then(|| "/var/lib/etcd/main".to_owned()),
                initial_members: bootstrapped.then(|| BTreeSet::from(["s0".to_owned(), "s1".to_owned()])),
                has_bootstrapped_marker: false,
                ports_in_use: if port { vec![(2380, "nginx".to_owned())] } else { Vec::new() },
                ..ClusterFilesOnServer::default()
            })
        });
    prop_oneof![1 => Just(ObservedServer::Unreachable("gone".to_owned())), 6 => contents]
}

proptest! {
    #[test]
    fn permits_are_never_issued_where_one_server_is_unknown_or_holds_data(
        observation in prop::collection::vec(any_observed_server(), 1..9), again in any::<bool>(), before in 1usize..9,
        gone in prop::collection::vec(any_observed_server(), 0..3),
    ) {
        let servers = numbered_servers(observation);
        let gone = gone.into_iter().zip(20..).map(|(observation, number)| (format!("s{number}"), observation)).collect();
        let initial_members = (0..before).map(|number| format!("s{number}")).chain(BTreeMap::keys(&gone).cloned()).collect();
        let decision = if again {
            decide_resumed_bootstrap(ClusterToken::new("t"), &initial_members, &servers, &gone, PeerPorts::Unchanged)
        } else {
            decide_bootstrap(ClusterToken::new("t"), &servers)
        };
        let mut looked_at = servers.values().chain(gone.values().filter(|_| again));
        let clean = looked_at.all(|observation| matches!(observation, ObservedServer::Reachable(contents) if contents.member_data_dir.is_none()));
        match decision {
            BootstrapDecision::IssueBootstrapPermits(names) => {
                prop_assert!(clean);
                prop_assert_eq!(names.len(), servers.len());
            }
            BootstrapDecision::Refused(reasons) => prop_assert!(!reasons.is_empty()),
            BootstrapDecision::BootstrapAlreadyBegun => prop_assert!(again),
        }
    }
}
