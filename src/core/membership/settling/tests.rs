use super::*;
use crate::membership::member_list::MemberListEntry;

const UNSETTLED: SettlingState = SettlingState::Unsettled { entries: 10_001 };

fn voters(ids: &[u64]) -> RaftRoles {
    ids.iter().map(|id| (*id, RaftRole::Voter)).collect()
}

/// The members of a cluster that 1, 2 and 3 have bootstrapped.
fn members(ids: &[u64]) -> CurrentMembers {
    let cluster_id = initial_cluster_id(&[1, 2, 3].map(MemberId)).0;
    CurrentMembers { roles: voters(ids), cluster_id, any_was_removed: false }
}

fn with_snapshot(index: u64, ids: &[u64]) -> ObservedSnapshots {
    ObservedSnapshots { newest: Some(RaftSnapshot { index, roles: voters(ids) }), ..ObservedSnapshots::default() }
}

#[test]
fn without_a_snapshot_only_the_initial_members_are_settled() {
    let settling_state = |members: &CurrentMembers| ObservedSnapshots::default().settling_state(6, members);
    assert_eq!(settling_state(&members(&[3, 1, 2])), SettlingState::Settled);
    assert_eq!(settling_state(&members(&[1, 2, 4])), UNSETTLED);
    assert_eq!(settling_state(&CurrentMembers { any_was_removed: true, ..members(&[1, 2, 3]) }), UNSETTLED);
}

#[test]
fn a_snapshot_needs_the_listed_voters_and_learners() {
    let mut listed = CurrentMembers { any_was_removed: true, ..members(&[1, 2, 4]) };
    assert_eq!(with_snapshot(9, &[1, 2, 4]).settling_state(6, &listed), SettlingState::Settled);
    assert_eq!(with_snapshot(9, &[1, 2, 3]).settling_state(6, &listed), UNSETTLED);
    listed.roles.insert(4, RaftRole::Learner);
    assert_eq!(with_snapshot(9, &[1, 2, 4]).settling_state(6, &listed), UNSETTLED);
}

#[test]
fn each_member_needs_its_own_count_up_to_the_limit() {
    let settling_state = |configured_count, minor| {
        ObservedSnapshots { configured_count, ..ObservedSnapshots::default() }.settling_state(minor, &members(&[1]))
    };
    assert_eq!(settling_state(None, 5), SettlingState::Unsettled { entries: 100_001 });
    assert_eq!(settling_state(Some(0), 6), UNSETTLED);
    assert_eq!(settling_state(Some(1), 6), SettlingState::Unsettled { entries: 2 });
    assert_eq!(settling_state(Some(100_001), 6), SettlingState::CountTooHigh(100_001));
}

#[test]
fn a_finding_lasts_until_the_member_is_healed() {
    let snapshot = RaftSnapshot { index: 50, roles: voters(&[1]) };
    let finding = WrongVoters::find(&snapshot, &voters(&[1, 2, 3]));
    let settling_state = |index, in_snapshot: &[u64], listed: &[u64]| {
        ObservedSnapshots { earlier_finding: finding.clone(), ..with_snapshot(index, in_snapshot) }
            .settling_state(6, &members(listed))
    };
    assert_eq!(settling_state(50, &[1], &[1, 2, 3]), SettlingState::Wrong);
    assert_eq!(settling_state(90, &[1, 4], &[1, 2, 4]), SettlingState::Wrong, "it follows later changes");
    assert_eq!(settling_state(20, &[1], &[1, 2, 3]), UNSETTLED, "its bad snapshots were moved aside");
    assert_eq!(settling_state(90, &[1, 2, 3], &[1, 2, 3]), SettlingState::Settled);
    assert_eq!(settling_state(90, &[1, 2, 3], &[1, 2]), UNSETTLED, "a healed member lags behind a removal");
    assert_eq!(settling_state(90, &[1], &[1, 5]), UNSETTLED, "the cluster has shrunk to it, and grows again");
    let upgraded = ObservedSnapshots { earlier_finding: finding.clone(), ..with_snapshot(50, &[1]) };
    assert_eq!(upgraded.settling_state(7, &members(&[1, 2, 3])), UNSETTLED);
}

#[test]
fn a_stored_finding_is_read() {
    let stored: WrongVoters = serde_json::from_str(r#"{"index":50,"errors":{"2":null,"9":"voter"}}"#).unwrap();
    let snapshot = RaftSnapshot { index: 50, roles: voters(&[1, 9]) };
    assert_eq!(WrongVoters::find(&snapshot, &voters(&[1, 2])), Some(stored));
}

#[test]
fn wrong_members_are_replaced_only_beside_a_quorum_and_the_leader_first() {
    let entry = |(id, server): (u64, char)| MemberListEntry {
        id,
        server: Some(server.to_string()),
        server_is_in_terraform_state: true,
        has_peer_url_without_stable_name: false,
        is_voter: true,
        has_started: true,
        is_healthy: true,
        minor_version: Some(6),
    };
    let entries = (1..).zip("abcde".chars()).map(entry).collect();
    let list = MemberList { entries, leader_id: Some(2), ..MemberList::default() };
    let servers = |names: &str| names.chars().map(String::from).collect::<BTreeSet<_>>();
    let repair = |wrong, right| WrongMembersRepair::choose(&list, &servers(wrong), &servers(right));
    assert_eq!(repair("ab", "cde"), WrongMembersRepair::Replace(vec!["b".to_owned(), "a".to_owned()]));
    assert_eq!(repair("ab", "cd"), WrongMembersRepair::DropBadSnapshots);
    assert_eq!(repair("abc", "cde"), WrongMembersRepair::DropBadSnapshots);
}
