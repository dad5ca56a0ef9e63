use super::*;
use crate::membership::member_state::MemberObservation;

const INSTALLED_MEMBER: InstalledVersionAndQuota = InstalledVersionAndQuota { minor_version: 5, quota_bytes: 9000 };

/// The first decision of a run.
fn decide_rollback(rollback: &RollbackRequest, observed: &ObservedServers) -> Result<RollbackPlan, RefusalsByServer> {
    super::decide_rollback(rollback, observed, None)
}

fn rollback_request(lost: &[&str]) -> RollbackRequest {
    RollbackRequest {
        old_token: "old".into(),
        new_token: "new".into(),
        servers_declared_lost: lost.iter().map(|name| (*name).to_owned()).collect(),
        snapshot: SnapshotInfo { sha256: "0a".into(), size_bytes: 5000, revision: 10, min_etcd_minor_version: None },
        ..RollbackRequest::default()
    }
}

/// Three healthy servers a, b and c, whose members are at revision 70.
fn healthy_servers() -> ObservedServers {
    let mut observed = ObservedServers::default();
    for name in ["a", "b", "c"] {
        let contents = ServerStateForRecovery {
            member: MemberObservation {
                cluster_token: Some("old".into()),
                has_data: true,
                is_running: true,
                has_leader: true,
                start_failure: None,
            },
            revision: Some(70),
            ..ServerStateForRecovery::default()
        };
        observed.servers.insert(name.into(), ObservedServer::Reachable(contents));
        rollback_facts_mut(&mut observed, name).installed_member = Some(INSTALLED_MEMBER);
    }
    observed
}

fn rollback_facts_mut<'a>(observed: &'a mut ObservedServers, name: &str) -> &'a mut RollbackServerFacts {
    observed.rollback_facts_by_server.entry(name.into()).or_default()
}

fn server_state_mut<'a>(observed: &'a mut ObservedServers, name: &str) -> &'a mut ServerStateForRecovery {
    match observed.servers.get_mut(name) {
        Some(ObservedServer::Reachable(contents)) => contents,
        other => panic!("{other:?}"),
    }
}

/// The servers after an attempt that has stopped all members.
fn servers_with_members_stopped() -> ObservedServers {
    let mut observed = healthy_servers();
    let record = decide_rollback(&rollback_request(&[]), &observed).unwrap().record;
    for name in ["a", "b", "c"] {
        *server_state_mut(&mut observed, name) = ServerStateForRecovery::default();
        server_state_mut(&mut observed, name).member.cluster_token = Some("new".into());
        rollback_facts_mut(&mut observed, name).record = Some(record.clone());
    }
    observed
}

fn first_refusal(rollback: &RollbackRequest, observed: &ObservedServers) -> (String, RecoveryRefusal) {
    let (name, mut reasons) = decide_rollback(rollback, observed).unwrap_err().pop_first().unwrap();
    (name, reasons.remove(0))
}

#[test]
fn all_members_stop_and_a_healthy_one_starts_the_new_cluster() {
    let mut observed = healthy_servers();
    server_state_mut(&mut observed, "a").member.has_leader = false;
    let steps = decide_rollback(&rollback_request(&[]), &observed).unwrap();
    assert_eq!(
        (steps.servers_to_stop.len(), steps.restoring_member_status),
        (3, RestoringMemberStatus::AlreadyInstalled)
    );
    assert_eq!(
        (steps.record.restoring_server.as_str(), steps.record.new_cluster_start_revision()),
        ("b", RECOVERY_REVISION_BUMP + 70)
    );
}

#[test]
fn the_revision_rises_above_each_known_one() {
    let old_revision = |rollback: &RollbackRequest, observed: &ObservedServers| {
        decide_rollback(rollback, observed).unwrap().record.old_cluster_max_revision
    };
    let mut observed = healthy_servers();
    rollback_facts_mut(&mut observed, "c").stopped_member_revision = Some(90);
    assert_eq!(old_revision(&rollback_request(&[]), &observed), 90);
    assert_eq!(old_revision(&rollback_request(&[]), &servers_with_members_stopped()), 70);
    let second = RollbackRequest { revision_in_terraform_state: RECOVERY_REVISION_BUMP, ..rollback_request(&[]) };
    assert_eq!(old_revision(&second, &observed), RECOVERY_REVISION_BUMP);
}

#[test]
fn a_server_without_a_member_bootstraps_with_a_permit() {
    let mut observed = ObservedServers::default();
    observed.servers.insert("a".into(), ObservedServer::Unreachable("off".into()));
    observed.servers.insert("d".into(), ObservedServer::Reachable(ServerStateForRecovery::default()));
    let steps = decide_rollback(&rollback_request(&["a"]), &observed).unwrap();
    assert_eq!(
        (steps.restoring_member_status, steps.record.restoring_server.as_str()),
        (RestoringMemberStatus::NotYetInstalled, "d")
    );
    assert_eq!(first_refusal(&rollback_request(&[]), &observed).1, RecoveryRefusal::Unreachable("off".into()));
    assert_eq!(first_refusal(&rollback_request(&["a", "d"]), &observed).1, RecoveryRefusal::ServerDeclaredLostResponds);
    assert_eq!(first_refusal(&rollback_request(&["a", "x"]), &observed).1, RecoveryRefusal::UnknownServerDeclaredLost);
}

#[test]
fn what_would_fail_later_is_refused_before_a_member_stops() {
    let refused = |change: fn(&mut RollbackRequest, &mut ObservedServers)| {
        let mut rollback = rollback_request(&[]);
        let mut observed = healthy_servers();
        change(&mut rollback, &mut observed);
        let (name, refusal) = first_refusal(&rollback, &observed);
        format!("{name} {}", <&str>::from(refusal))
    };
    assert_eq!(refused(|one, _| one.snapshot.min_etcd_minor_version = Some(6)), "a recovery-version-too-old");
    assert_eq!(refused(|one, _| one.snapshot.size_bytes = 9000), "a recovery-quota-too-small");
    assert_eq!(
        refused(|_, all| rollback_facts_mut(all, "c").free_bytes = Some(INITIAL_WAL_BYTES)),
        "c recovery-no-room"
    );
    assert_eq!(
        refused(|_, all| rollback_facts_mut(all, "b").old_machine_has_data = true),
        "b recovery-old-machine-answers"
    );
    assert_eq!(
        refused(|_, all| server_state_mut(all, "b").mount_point_inside_data_dir = Some("/wal".into())),
        "b recovery-disk-in-data"
    );
    assert_eq!(
        refused(|_, all| server_state_mut(all, "c").member.cluster_token = Some("x".into())),
        "c recovery-other-cluster"
    );
}

#[test]
fn only_the_recorded_snapshot_continues_a_cluster_that_has_data() {
    let mut other = rollback_request(&[]);
    other.snapshot.sha256 = "0b".into();
    let mut observed = servers_with_members_stopped();
    assert_eq!(decide_rollback(&other, &observed).unwrap().record.snapshot_sha256, "0b");
    server_state_mut(&mut observed, "a").member.has_data = true;
    assert_eq!(
        first_refusal(&other, &observed),
        ("a".into(), RecoveryRefusal::RestoredFromOtherSnapshot(Some("0a".into())))
    );
    let steps = decide_rollback(&rollback_request(&[]), &observed).unwrap();
    assert_eq!(
        (steps.servers_to_stop.len(), steps.restoring_member_status),
        (0, RestoringMemberStatus::SnapshotAlreadyRestored)
    );
}

#[test]
fn the_cluster_begins_near_its_leader_unless_an_attempt_has_begun_elsewhere() {
    let mut request = rollback_request(&[]);
    let mut observed = healthy_servers();
    let first = |request: &_, observed: &_| decide_rollback(request, observed).unwrap().record.restoring_server;
    request.outbound_servers.insert("a".into());
    assert_eq!(first(&request, &observed), "b");
    request.preferred_servers.extend(["a".into(), "c".into()]);
    assert_eq!(first(&request, &observed), "c");
    let facts = rollback_facts_mut(&mut observed, "b");
    facts.staged_bytes = INITIAL_WAL_BYTES;
    facts.free_bytes = Some(request.snapshot.size_bytes);
    assert_eq!(first(&request, &observed), "b");
}

#[test]
fn a_lost_server_is_not_called_unknown_while_a_server_that_may_know_it_is_not_reached() {
    let mut observed = healthy_servers();
    observed.servers.insert("a".into(), ObservedServer::Unreachable("off".into()));
    let refusals = decide_rollback(&rollback_request(&["x"]), &observed).unwrap_err();
    assert_eq!(Vec::from_iter(refusals.keys()), ["a"]);
}

#[test]
fn a_decision_after_a_pause_keeps_the_server_and_the_revision_of_the_staged_data() {
    let rollback = rollback_request(&[]);
    let mut observed = healthy_servers();
    let staged = decide_rollback(&rollback, &observed).unwrap();
    let decide = |observed: &ObservedServers| super::decide_rollback(&rollback, observed, Some(&staged));
    assert!(decide(&observed).unwrap().needs_staging, "the staged data is gone");

    rollback_facts_mut(&mut observed, "a").staged_bytes = 1;
    rollback_facts_mut(&mut observed, "b").staged_bytes = 1;
    server_state_mut(&mut observed, "a").member.is_running = false;
    server_state_mut(&mut observed, "c").revision = Some(99);
    assert_eq!(decide(&observed), Ok(RollbackPlan { needs_staging: false, ..staged.clone() }));

    // Another run has finished the rollback on b.
    let record = RollbackRecordOnServer { restoring_server: "b".into(), ..staged.record.clone() };
    for name in ["a", "b", "c"] {
        server_state_mut(&mut observed, name).member.cluster_token = Some("new".into());
        rollback_facts_mut(&mut observed, name).record = Some(record.clone());
    }
    let plan = decide(&observed).unwrap();
    assert_eq!((plan.servers_to_stop.len(), plan.needs_staging, plan.record), (0, false, record));
}

#[test]
fn an_earlier_upload_does_not_count_against_the_room() {
    let mut observed = healthy_servers();
    rollback_facts_mut(&mut observed, "a").free_bytes = Some(INITIAL_WAL_BYTES);
    assert!(decide_rollback(&rollback_request(&[]), &observed).is_err());
    rollback_facts_mut(&mut observed, "a").uploaded_bytes = 5000;
    assert!(decide_rollback(&rollback_request(&[]), &observed).is_ok());
}

#[test]
fn two_routes_to_one_machine_leave_no_old_member() {
    for (ids, is_accepted) in
        [(Some(["1", "1"]), true), (Some(["1", "2"]), false), (Some(["", ""]), false), (None, false)]
    {
        let mut observed = healthy_servers();
        rollback_facts_mut(&mut observed, "b").old_machine_has_data = true;
        rollback_facts_mut(&mut observed, "b").old_and_new_system_ids = ids.map(|ids| ids.map(str::to_owned));
        assert_eq!(decide_rollback(&rollback_request(&[]), &observed).is_ok(), is_accepted, "{ids:?}");
    }
}
