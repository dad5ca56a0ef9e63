use proptest::prelude::*;

use super::*;
use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};

fn recovery_request(lost: &[&str]) -> RecoveryRequest {
    RecoveryRequest {
        old_token: "t".into(),
        new_token: "u".into(),
        survivor: "a".into(),
        servers_declared_lost: lost.iter().map(|name| (*name).to_owned()).collect(),
        previously_removed_servers: BTreeSet::new(),
    }
}

fn member_with_token(token: &ClusterToken, has_data: bool) -> MemberObservation {
    MemberObservation { cluster_token: Some(token.to_owned()), has_data, ..MemberObservation::default() }
}

fn reachable_server(member: MemberObservation) -> ObservedServer {
    ObservedServer::Reachable(ServerStateForRecovery {
        member,
        has_data_of_recovered_cluster: false,
        ..ServerStateForRecovery::default()
    })
}

fn server_with_data() -> ObservedServer {
    reachable_server(member_with_token(ClusterToken::new("t"), true))
}

fn server_failing_with(cause: StartFailure) -> ObservedServer {
    reachable_server(MemberObservation {
        start_failure: Some(cause),
        ..member_with_token(ClusterToken::new("t"), true)
    })
}

fn unreachable_server() -> ObservedServer {
    ObservedServer::Unreachable("no route".into())
}

fn server_map(observation: &[(&str, ObservedServer)]) -> BTreeMap<String, ObservedServer> {
    observation.iter().map(|(name, observation)| ((*name).to_owned(), observation.clone())).collect()
}

fn refusals_for_server(
    desired: &RecoveryRequest,
    observation: &[(&str, ObservedServer)],
    name: &str,
) -> Vec<RecoveryRefusal> {
    match decide_recovery(desired, &server_map(observation)) {
        RecoveryDecision::StopOtherMembersAndRecover(_) => Vec::new(),
        RecoveryDecision::Refused(mut reasons) => reasons.remove(name).unwrap_or_default(),
    }
}

#[test]
fn one_of_three_members_recovers_when_two_are_lost() {
    let observation = [("a", server_with_data()), ("b", unreachable_server()), ("c", unreachable_server())];
    assert_eq!(
        decide_recovery(&recovery_request(&["b", "c"]), &server_map(&observation)),
        RecoveryDecision::StopOtherMembersAndRecover(BTreeSet::new())
    );
    assert_eq!(
        refusals_for_server(&recovery_request(&["b"]), &observation, "c"),
        [RecoveryRefusal::Unreachable("no route".into())]
    );
}

#[test]
fn a_responding_server_cannot_be_declared_lost() {
    let observation = [("a", server_with_data()), ("b", server_with_data()), ("c", unreachable_server())];
    assert_eq!(
        refusals_for_server(&recovery_request(&["b", "c"]), &observation, "b"),
        [RecoveryRefusal::ServerDeclaredLostResponds]
    );
    let two =
        RecoveryRefusal::QuorumStillHasData { voters_with_data: 2, voters: 3, remedy: Remedy::ApplyToStartMembers };
    assert_eq!(refusals_for_server(&recovery_request(&["c"]), &observation, "a"), [two]);
}

#[test]
fn a_member_with_damaged_files_has_no_vote_and_cannot_be_the_survivor() {
    let files = || StartFailure::DataDamaged(crate::membership::data::damage::DataDamage::CorruptFiles);
    let refused = |a, b| {
        refusals_for_server(&recovery_request(&[]), &[("a", a), ("b", b), ("c", server_failing_with(files()))], "a")
    };
    assert_eq!(refused(server_with_data(), server_failing_with(files())), []);
    assert_eq!(
        refused(server_failing_with(files()), server_with_data()),
        [RecoveryRefusal::SurvivorCannotStart(files())]
    );
    let full = refused(server_with_data(), server_failing_with(StartFailure::DiskFull));
    assert!(matches!(
        &full[..],
        [RecoveryRefusal::QuorumStillHasData { remedy: Remedy::FixMemberStartFailure { .. }, .. }]
    ));
    assert!(full[0].to_string().contains("Free space on the disk of b"));
}

#[test]
fn other_members_with_data_are_stopped_if_they_are_no_quorum() {
    let observation = [
        ("a", server_with_data()),
        ("b", server_with_data()),
        ("c", unreachable_server()),
        ("d", unreachable_server()),
        ("e", unreachable_server()),
    ];
    let go = decide_recovery(&recovery_request(&["c", "d", "e"]), &server_map(&observation));
    assert_eq!(go, RecoveryDecision::StopOtherMembersAndRecover(BTreeSet::from(["b".to_owned()])));
}

/// In this scenario, server a was cut off while d and e left. Server b is stopped, and c is lost.
#[test]
fn an_outdated_member_list_does_not_hide_a_quorum() {
    let names = |names: &str| names.chars().map(String::from).collect::<BTreeSet<_>>();
    let stale = ObservedServer::Reachable(ServerStateForRecovery {
        member: member_with_token(ClusterToken::new("t"), true),
        reported_voters: Some(MembersOwnVoterReport::Voters(names("abcde"))),
        ..ServerStateForRecovery::default()
    });
    let observation = [
        ("a", stale),
        ("b", server_with_data()),
        ("c", unreachable_server()),
        ("d", unreachable_server()),
        ("e", unreachable_server()),
    ];
    let imported = recovery_request(&["c", "d", "e"]);
    assert_eq!(refusals_for_server(&imported, &observation, "a"), []);
    let shrunk = RecoveryRequest { previously_removed_servers: names("de"), ..imported };
    let quorum =
        RecoveryRefusal::QuorumStillHasData { voters_with_data: 2, voters: 3, remedy: Remedy::ApplyToStartMembers };
    assert_eq!(refusals_for_server(&shrunk, &observation, "a"), [quorum]);
}

#[test]
fn an_interrupted_recovery_is_continued() {
    let done = ObservedServer::Reachable(ServerStateForRecovery {
        member: MemberObservation { has_leader: true, ..member_with_token(ClusterToken::new("u"), true) },
        has_data_of_recovered_cluster: true,
        ..ServerStateForRecovery::default()
    });
    let fenced = reachable_server(member_with_token(ClusterToken::new("u"), false));
    let observation = [("a", done), ("b", fenced), ("c", unreachable_server())];
    assert_eq!(
        decide_recovery(&recovery_request(&["c"]), &server_map(&observation)),
        RecoveryDecision::StopOtherMembersAndRecover(BTreeSet::from(["b".to_owned()]))
    );
}

#[test]
fn replay_is_complete_when_all_committed_entries_are_applied() {
    let log = |committed_index, raft_snapshot_index, applied_index| LogReplayProgress {
        committed_index,
        raft_snapshot_index,
        applied_index,
    };
    // The first thing that it measures may be a part: etcd applies by the megabyte.
    assert!(
        !log(28, 0, 0).is_fully_applied() && !log(28, 0, 27).is_fully_applied() && log(28, 0, 28).is_fully_applied()
    );
    // After a raft snapshot of everything there is nothing to apply, and nothing is ever measured.
    assert!(log(28, 28, 0).is_fully_applied() && !log(29, 28, 0).is_fully_applied());
    assert_eq!(log(29, 28, 0).to_string(), "it has applied 28 of 29 committed entries");
}

fn any_observed_server() -> impl Strategy<Value = ObservedServer> {
    let token = prop_oneof![
        Just(None),
        Just(Some(ClusterTokenBuf::from("t"))),
        Just(Some(ClusterTokenBuf::from("u"))),
        Just(Some(ClusterTokenBuf::from("x")))
    ];
    let contents = (token, any::<bool>(), any::<bool>()).prop_map(|(token, has_data, leader)| {
        reachable_server(MemberObservation {
            cluster_token: token,
            has_data,
            has_leader: leader && has_data,
            ..MemberObservation::default()
        })
    });
    prop_oneof![2 => Just(unreachable_server()), 3 => contents]
}

proptest! {
    #[test]
    fn no_recovery_while_other_members_may_be_a_quorum(observation in prop::collection::vec((any_observed_server(), any::<bool>()), 1..8)) {
        let servers: BTreeMap<String, ObservedServer> =
            observation.iter().enumerate().map(|(at, (observation, _))| (["a", "b", "c", "d", "e", "f", "g"][at].to_owned(), observation.clone())).collect();
        let lost = servers.keys().zip(&observation).filter(|(name, (_, lost))| *lost && *name != "a").map(|(name, _)| name.clone()).collect();
        let desired = RecoveryRequest { servers_declared_lost: lost, ..recovery_request(&[]) };
        if let RecoveryDecision::StopOtherMembersAndRecover(fenced) = decide_recovery(&desired, &servers) {
            // No server has a leader, none is unknown, and fewer than a quorum have data.
            let reached = servers.values().filter_map(|observation| match observation { ObservedServer::Reachable(one) => Some(one), _ => None });
            prop_assert!(reached.clone().all(|one| !one.member.has_leader));
            prop_assert!(reached.filter(|one| one.member.has_data).count() < quorum(servers.len()));
            for (name, observation) in &servers {
                let known = matches!(observation, ObservedServer::Reachable(_));
                prop_assert_eq!(known, !desired.servers_declared_lost.contains(name));
                prop_assert_eq!(fenced.contains(name), known && name != "a");
            }
        }
    }
}

/// The advice for a survivor without data is a restore, which would lose the writes that this one has.
#[test]
fn a_survivor_that_was_not_reached_is_not_called_empty() {
    let observation = [("a", unreachable_server()), ("b", unreachable_server())];
    let request = recovery_request(&["b", "c"]);
    assert_eq!(refusals_for_server(&request, &observation, "a"), [RecoveryRefusal::Unreachable("no route".into())]);
    // Only the survivor could have told whether c is a voter.
    assert_eq!(refusals_for_server(&request, &observation, "c"), []);

    let observation =
        [("a", reachable_server(member_with_token(ClusterToken::new("t"), false))), ("b", unreachable_server())];
    assert_eq!(refusals_for_server(&request, &observation, "a"), [RecoveryRefusal::SurvivorHasNoData]);
    assert_eq!(refusals_for_server(&request, &observation, "c"), [RecoveryRefusal::UnknownServerDeclaredLost]);
}
