use super::*;
use crate::core::membership::member_state::MemberObservation;

const INSTALLED: Installed = Installed { minor: 5, quota: 9000 };

fn rollback(lost: &[&str]) -> Rollback {
    Rollback {
        before: "old".into(),
        after: "new".into(),
        lost: lost.iter().map(|name| (*name).to_owned()).collect(),
        snapshot: Snapshot {
            sha256: "0a".into(),
            size: 5000,
            revision: 10,
            needs_minor: None,
        },
        known_revision: 0,
    }
}

/// The members a, b and c at revision 70.
fn healthy() -> Observed {
    let mut observed = Observed::default();
    for name in ["a", "b", "c"] {
        let holding = Holding {
            member: MemberObservation {
                token: Some("old".into()),
                data: true,
                runs: true,
                has_leader: true,
                failure: None,
            },
            revision: Some(70),
            ..Holding::default()
        };
        observed.servers.insert(name.into(), ObservedServer::Reached(holding));
        facts(&mut observed, name).installed = Some(INSTALLED);
    }
    observed
}

fn facts<'a>(observed: &'a mut Observed, name: &str) -> &'a mut ServerFacts {
    observed.facts.entry(name.into()).or_default()
}

fn holding<'a>(observed: &'a mut Observed, name: &str) -> &'a mut Holding {
    match observed.servers.get_mut(name) {
        Some(ObservedServer::Reached(holding)) => holding,
        other => panic!("{other:?}"),
    }
}

/// The servers after an attempt that has stopped all members.
fn fenced() -> Observed {
    let mut observed = healthy();
    let record = decide(&rollback(&[]), &observed).unwrap().record;
    for name in ["a", "b", "c"] {
        *holding(&mut observed, name) = Holding::default();
        holding(&mut observed, name).member.token = Some("new".into());
        facts(&mut observed, name).record = Some(record.clone());
    }
    observed
}

fn refusal(rollback: &Rollback, observed: &Observed) -> (String, RecoveryRefusal) {
    let (name, mut reasons) = decide(rollback, observed).unwrap_err().pop_first().unwrap();
    (name, reasons.remove(0))
}

#[test]
fn all_members_stop_and_a_healthy_one_begins() {
    let mut observed = healthy();
    holding(&mut observed, "a").member.has_leader = false;
    let steps = decide(&rollback(&[]), &observed).unwrap();
    assert_eq!((steps.fence.len(), steps.first), (3, FirstMember::Installed));
    assert_eq!(
        (steps.record.first.as_str(), steps.record.new_revision()),
        ("b", BUMP + 70)
    );
}

#[test]
fn the_revision_rises_above_each_known_one() {
    let old_revision =
        |rollback: &Rollback, observed: &Observed| decide(rollback, observed).unwrap().record.old_revision;
    let mut observed = healthy();
    facts(&mut observed, "c").revision = Some(90);
    assert_eq!(old_revision(&rollback(&[]), &observed), 90);
    assert_eq!(old_revision(&rollback(&[]), &fenced()), 70);
    let second = Rollback {
        known_revision: BUMP,
        ..rollback(&[])
    };
    assert_eq!(old_revision(&second, &observed), BUMP);
}

#[test]
fn new_servers_begin_with_a_permit() {
    let mut observed = Observed::default();
    observed
        .servers
        .insert("a".into(), ObservedServer::Unreached("off".into()));
    observed
        .servers
        .insert("d".into(), ObservedServer::Reached(Holding::default()));
    let steps = decide(&rollback(&["a"]), &observed).unwrap();
    assert_eq!((steps.first, steps.record.first.as_str()), (FirstMember::New, "d"));
    assert_eq!(
        refusal(&rollback(&[]), &observed).1,
        RecoveryRefusal::Unreached("off".into())
    );
    assert_eq!(
        refusal(&rollback(&["a", "d"]), &observed).1,
        RecoveryRefusal::LostServerResponds
    );
    assert_eq!(
        refusal(&rollback(&["a", "x"]), &observed).1,
        RecoveryRefusal::UnknownServer
    );
}

#[test]
fn what_would_fail_later_is_refused_before_a_member_stops() {
    let refused = |change: fn(&mut Rollback, &mut Observed)| {
        let (mut rollback, mut observed) = (rollback(&[]), healthy());
        change(&mut rollback, &mut observed);
        let (name, refusal) = refusal(&rollback, &observed);
        format!("{name} {}", <&str>::from(refusal))
    };
    assert_eq!(
        refused(|one, _| one.snapshot.needs_minor = Some(6)),
        "a recovery-version-too-old"
    );
    assert_eq!(refused(|one, _| one.snapshot.size = 9000), "a recovery-quota-too-small");
    assert_eq!(
        refused(|_, all| facts(all, "c").free = Some(LOG_SIZE)),
        "c recovery-no-room"
    );
    assert_eq!(
        refused(|_, all| facts(all, "b").old_machine_has_data = true),
        "b recovery-old-machine-answers"
    );
    assert_eq!(
        refused(|_, all| holding(all, "b").disk_inside = Some("/wal".into())),
        "b recovery-disk-in-data"
    );
    assert_eq!(
        refused(|_, all| holding(all, "c").member.token = Some("x".into())),
        "c recovery-other-cluster"
    );
}

#[test]
fn only_the_recorded_snapshot_continues_a_cluster_that_has_data() {
    let mut other = rollback(&[]);
    other.snapshot.sha256 = "0b".into();
    let mut observed = fenced();
    assert_eq!(decide(&other, &observed).unwrap().record.sha256, "0b");
    holding(&mut observed, "a").member.data = true;
    assert_eq!(
        refusal(&other, &observed),
        ("a".into(), RecoveryRefusal::OtherSnapshot(Some("0a".into())))
    );
    let steps = decide(&rollback(&[]), &observed).unwrap();
    assert_eq!((steps.fence.len(), steps.first), (0, FirstMember::Restored));
}
