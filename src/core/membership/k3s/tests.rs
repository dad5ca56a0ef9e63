//! Tests of the decisions about k3s servers.

use proptest::prelude::*;

use super::*;

fn holding(data: Data, permit: bool, runs: bool) -> ObservedServer {
    ObservedServer::Reached(Holding {
        id: Some("id".to_owned()),
        permit,
        data,
        runs,
        ..Holding::default()
    })
}

fn servers(all: &[(&str, ObservedServer)]) -> BTreeMap<String, ObservedServer> {
    all.iter()
        .map(|(name, seen)| ((*name).to_owned(), seen.clone()))
        .collect()
}

#[test]
fn the_first_server_gets_the_permit() {
    let all = servers(&[
        ("a", holding(Data::Empty, true, false)),
        ("b", holding(Data::Empty, false, false)),
    ]);
    assert_eq!(start("id", "a", &all), Start::Bootstrap("a".to_owned()));
    assert_eq!(start("id", "b", &all), Start::Bootstrap("a".to_owned()));
    let started = servers(&[
        ("a", holding(Data::Empty, false, true)),
        ("b", holding(Data::Empty, false, false)),
    ]);
    assert_eq!(start("id", "b", &started), Start::Await("a".to_owned()));
    assert!(!is_stranded(&started));
    let founded = servers(&[
        ("a", holding(Data::Etcd, false, true)),
        ("b", holding(Data::Empty, true, false)),
        ("c", ObservedServer::Unreached("off".to_owned())),
    ]);
    assert_eq!(
        start("id", "b", &founded),
        Start::Join(vec!["a".to_owned()]),
        "a permit is void then"
    );
    assert_eq!(start("id", "a", &founded), Start::Resume);
}

#[test]
fn a_foreign_installation_is_refused() {
    let mut other = Holding {
        id: Some("x".to_owned()),
        ..Holding::default()
    };
    assert!(matches!(misfit("id", &other), Some(K3sRefusal::OtherCluster { id, .. }) if id == "x"));
    other.id = None;
    other.data = Data::Etcd;
    assert_eq!(misfit("id", &other), Some(K3sRefusal::Data));
    other.data = Data::Other("/x/state.db".to_owned());
    assert_eq!(
        misfit("id", &other),
        Some(K3sRefusal::OtherData("/x/state.db".to_owned()))
    );
    let refused = choose_bootstrap_server(
        "id",
        &servers(&[
            ("a", ObservedServer::Reached(other)),
            ("b", ObservedServer::Unreached("off".to_owned())),
        ]),
    );
    assert_eq!(refused.unwrap_err().len(), 2);
}

#[test]
fn a_removed_member_rejoins_and_never_bootstraps() {
    let removed = || holding(Data::Removed, false, false);
    let with = |others: &[(&str, ObservedServer)]| {
        let mut all = servers(others);
        all.insert("a".to_owned(), removed());
        all
    };
    let live = holding(Data::Etcd, false, true);
    assert_eq!(start("id", "a", &with(&[("b", live.clone())])), Start::SetAside);
    // No server joins through it, and it is no reason to found.
    let empty = with(&[("b", holding(Data::Empty, true, false))]);
    for name in ["a", "b"] {
        assert_eq!(
            start("id", name, &empty),
            Start::Refuse("a".to_owned(), K3sRefusal::Removed)
        );
    }
    assert!(choose_bootstrap_server("id", &empty).is_err() && !is_stranded(&empty) && any_server_has_data(&empty));
    let off = with(&[("b", ObservedServer::Unreached("off".to_owned()))]);
    assert!(matches!(
        start("id", "a", &off),
        Start::Refuse(_, K3sRefusal::Unreached(_))
    ));
}

fn any_observed_server() -> impl Strategy<Value = ObservedServer> {
    prop_oneof![
        1 => Just(ObservedServer::Unreached("off".to_owned())),
        6 => (any::<bool>(), 0u8..4, any::<bool>(), any::<bool>()).prop_map(|(ours, data, permit, runs)| {
            ObservedServer::Reached(Holding {
                id: ours.then(|| "id".to_owned()),
                permit: permit && ours,
                data: match data {
                    0 | 1 => Data::Empty,
                    2 => Data::Removed,
                    _ => Data::Etcd,
                },
                runs,
                ..Holding::default()
            })
        }),
    ]
}

proptest! {
    /// No server founds if any server has data or is unreachable.
    #[test]
    fn a_cluster_is_never_bootstrapped_twice(seen in prop::collection::vec(any_observed_server(), 1..5), who in 0usize..5) {
        let all: BTreeMap<String, ObservedServer> =
            seen.iter().enumerate().map(|(number, seen)| (format!("s{number}"), seen.clone())).collect();
        let empty = |seen: &ObservedServer| matches!(seen, ObservedServer::Reached(holding) if holding.data == Data::Empty);
        if choose_bootstrap_server("id", &all).is_ok() {
            prop_assert!(seen.iter().all(empty));
        }
        match start("id", &format!("s{who}"), &all) {
            Start::Bootstrap(_) => {
                prop_assert!(seen.iter().all(empty));
            }
            Start::Join(through) => prop_assert!(through.iter().all(|other| !empty(&all[other]))),
            _ => {}
        }
        if is_stranded(&all) {
            prop_assert!(seen.iter().all(empty) && !any_server_has_data(&all));
        }
    }
}

#[test]
fn the_last_server_that_makes_a_quorum_waits_for_it() {
    use Other::{Expired, Stopped, Well};
    assert!(!makes_quorum(3, &[Stopped, Stopped]));
    assert!(!makes_quorum(3, &[Well, Expired]));
    assert!(makes_quorum(3, &[Well, Well]));
    assert!(makes_quorum(3, &[Well]), "one is not reached");
    assert!(!makes_quorum(3, &[]), "two are not reached");
    assert!(makes_quorum(1, &[]));
}

#[test]
fn a_server_that_the_cluster_did_not_reach_does_not_join() {
    let all = servers(&[
        ("a", holding(Data::Etcd, false, true)),
        ("b", ObservedServer::Reached(Holding::default())),
    ]);
    assert_eq!(
        start("id", "b", &all),
        Start::Refuse("b".to_owned(), K3sRefusal::Unprepared)
    );
}
