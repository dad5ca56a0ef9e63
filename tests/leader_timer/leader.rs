//! The guards of the leader. Only c1's timer runs, so that no guard of a follower hides a missing one.

use crate::cluster::Cluster;
use crate::etcd::{Change, DISTURBANCES};
use crate::timer::{CURRENT, Timer};
use crate::{A, B, C, led_by};

fn preferring(servers: &str) -> Cluster {
    let mut cluster = led_by(C);
    cluster.timers[C] = Timer::start(CURRENT, servers, cluster.dirs[C].path());
    cluster.step(C, 0);
    cluster
}

/// A return to b1 is due in 18 seconds.
fn before_return() -> Cluster {
    let mut cluster = preferring("a1 b1");
    cluster.etcd.offer(A, "return-0");
    cluster.etcd.offer(B, "return-0");
    cluster
}

/// A rescue by b1 is due in a second.
fn before_rescue() -> Cluster {
    let mut cluster = preferring("c1");
    cluster.etcd.cut = Some([A, C]);
    cluster.etcd.offer(B, "rescue-0");
    cluster
}

fn request_after(cluster: &mut Cluster, seconds: u64) -> Option<&str> {
    assert_eq!(cluster.step(C, seconds), None);
    cluster.etcd.value("request")
}

#[test]
fn a_rescue_follows_a_silence_and_an_offer() {
    let mut cluster = before_rescue();
    cluster.etcd.delete("offers/b1");
    assert_eq!(request_after(&mut cluster, 0), None);
    assert_eq!(request_after(&mut cluster, 1), Some("rescue-0"));
    cluster.etcd.offer(B, "rescue-0");
    cluster.timers[C].log.clear();
    assert_eq!(cluster.step(C, 1), Some(B));
    assert_eq!(cluster.timers[C].log, "The leadership moved from c1 to b1, which reaches a1.\n");
    assert!(cluster.note_path(C, "cut").exists() && !cluster.etcd.has_key("lock"));
    assert_eq!(cluster.etcd.count_calls("lease grant"), 1);

    // The old leader knows in its next round that it follows.
    cluster.etcd.cut = None;
    cluster.etcd.create("request", "rescue-1");
    cluster.step(C, 10);
    assert!(cluster.etcd.has_key("offers/c1"));
}

#[test]
fn a_return_waits_for_an_old_term_and_steady_peers() {
    let mut cluster = before_return();
    assert_eq!(request_after(&mut cluster, 17), Some("return-0"));
    cluster.etcd.elect(C);
    assert_eq!(request_after(&mut cluster, 6), None);
    assert_eq!(request_after(&mut cluster, 6), Some("return-1"));
    assert_eq!(cluster.etcd.count_calls("txn"), 0);
    assert_eq!(before_return().step(C, 18), Some(B));
}

#[test]
fn other_peers_start_every_wait_again() {
    for mut cluster in [before_return(), before_rescue()] {
        cluster.etcd.hosts[A] = "a.internal";
        assert_eq!(cluster.step(C, 18), None);
        assert_eq!(cluster.step(C, 18), Some(B));
    }
    let mut cluster = before_return();
    std::fs::write(cluster.note_path(C, "cut"), "").unwrap();
    cluster.etcd.hosts[A] = "a.internal";
    assert_eq!(request_after(&mut cluster, 300), None);
}

#[test]
fn a_disturbance_or_a_lock_ends_the_request() {
    let lock: (Change, _) = (|etcd| etcd.lock_for_apply(), "the cluster is locked");
    let no_ss: (Change, _) = (|etcd| etcd.failing = Some("ss"), "ss shows no connections");
    for (disturb, reason) in DISTURBANCES.into_iter().chain([lock, no_ss]) {
        let mut cluster = before_return();
        assert!(request_after(&mut cluster, 6).is_some());
        disturb(&mut cluster.etcd);
        assert_eq!(request_after(&mut cluster, 6), None, "{reason}");
        cluster.assert_logged(C, reason);
    }
}

#[test]
fn an_apply_that_wins_the_race_keeps_its_lock() {
    let mut cluster = before_return();
    cluster.etcd.before_call = Some(("txn", |etcd| etcd.lock_for_apply()));
    assert_eq!((cluster.step(C, 18), cluster.etcd.value("lock")), (None, Some("an apply")));
    cluster.assert_logged(C, "the cluster is locked");
}

#[test]
fn everything_is_checked_again_under_the_lock() {
    let changes: [Change; 6] = [
        |etcd| etcd.failing = Some("endpoint"),
        |etcd| etcd.has_alarm = true,
        |etcd| etcd.delete("offers/b1"),
        |etcd| etcd.unsteady = Some(A),
        |etcd| etcd.failing = Some("lease keep-alive"),
        |etcd| etcd.before_call = Some(("ss -", |etcd| etcd.delete("lock"))),
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut cluster = before_return();
        cluster.etcd.before_call = Some(("txn", change));
        assert_eq!((cluster.step(C, 18), cluster.etcd.has_key("lock")), (None, false), "{case}");
        assert!(cluster.etcd.before_call.is_none(), "{case}");
    }
}

#[test]
fn a_rescue_ends_if_the_route_heals_or_the_successor_falters_under_the_lock() {
    let changes: [Change; 2] = [|etcd| etcd.cut = None, |etcd| etcd.unsteady = Some(B)];
    for change in changes {
        let mut cluster = before_rescue();
        cluster.etcd.before_call = Some(("txn", change));
        assert_eq!((cluster.step(C, 8), cluster.etcd.count_calls("txn")), (None, 1));
    }
}

#[test]
fn no_lock_is_taken_without_a_request_and_a_valid_offer() {
    let changes: [Change; 9] = [
        |etcd| etcd.offer(B, "rescue-7"),
        |etcd| etcd.offer(B, "return-0"),
        |etcd| etcd.create("offers/b1", "rescue-0"),
        |etcd| etcd.unsteady = Some(B),
        |etcd| etcd.diverged = Some(C),
        |etcd| etcd.versions[C] = "3.6.17",
        |etcd| etcd.ids[B] += 1,
        |etcd| etcd.failing = Some("put"),
        |etcd| etcd.is_electing = true,
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut cluster = before_rescue();
        change(&mut cluster.etcd);
        assert_eq!((cluster.step(C, 8), cluster.etcd.count_calls("txn")), (None, 0), "{case}");
    }
}

#[test]
fn a_return_needs_every_offer_and_a_preferred_member_of_the_same_version() {
    let mut cluster = preferring("a1");
    cluster.etcd.offer(A, "return-0");
    assert_eq!(cluster.step(C, 18), None);
    cluster.assert_logged(C, "b1 has not confirmed");
    cluster.etcd.versions[A] = "3.7.0";
    cluster.etcd.offer(A, "return-0");
    cluster.etcd.offer(B, "return-0");
    assert_eq!(cluster.step(C, 6), None);
    cluster.assert_logged(C, "no member in leader_networks runs etcd 3.6.16");
}

#[test]
fn an_offer_time_that_is_no_number_ranks_last() {
    let mut cluster = before_return();
    cluster.etcd.create("offer-times/a1", "9999");
    cluster.etcd.create("offer-times/b1", "soon");
    assert_eq!(cluster.step(C, 18), Some(A));
}

#[test]
fn a_leader_that_may_stay_requests_nothing_and_forgets_its_last_message() {
    for preferred in ["", "a1 c1"] {
        let mut cluster = preferring(preferred);
        std::fs::write(cluster.note_path(C, "said"), "").unwrap();
        assert_eq!(request_after(&mut cluster, 18), None);
        assert!(!cluster.note_path(C, "said").exists());
    }
    assert!(request_after(&mut preferring("c10 ac1"), 6).is_some());
}

#[test]
fn a_new_goal_replaces_the_request_and_its_lease() {
    let mut cluster = before_return();
    assert_eq!(request_after(&mut cluster, 6), Some("return-0"));
    cluster.etcd.cut = Some([A, C]);
    assert_eq!(request_after(&mut cluster, 1), Some("rescue-0"));
    assert_eq!(cluster.etcd.leases.len(), 1);
}

#[test]
fn a_long_outage_slows_the_rounds() {
    let mut cluster = before_rescue();
    cluster.etcd.delete("offers/b1");
    cluster.step(C, 19);
    assert_eq!(cluster.timers[C].last_sleep, "sleep 1");
    cluster.step(C, 1);
    assert_eq!(cluster.timers[C].last_sleep, "sleep 6");
}

#[test]
fn a_failed_attempt_starts_the_pause() {
    for (mut cluster, pause) in [(before_rescue(), 60), (before_return(), 600)] {
        cluster.etcd.failing = Some("move-leader");
        cluster.step(C, 18);
        cluster.assert_logged(C, "b1 did not take over");
        cluster.etcd.failing = None;
        assert_eq!(request_after(&mut cluster, pause - 7), None);
        assert_eq!(request_after(&mut cluster, 6), None);
        assert_eq!(cluster.step(C, 6), Some(B));
    }
}

#[test]
fn the_pause_depends_on_how_long_the_last_return_lasted() {
    for (lasted, pause) in [(599, Some("2400")), (600, Some("1200")), (3599, Some("1200")), (3600, None)] {
        let mut cluster = preferring("a1");
        let note = cluster.note_path(C, "pause");
        std::fs::write(&note, format!("1200 {} a1\n", cluster.seconds)).unwrap();
        cluster.step(C, lasted);
        assert_eq!(std::fs::read_to_string(note).ok(), pause.map(|pause| format!("{pause} 0 a1\n")));
    }
}

#[test]
fn an_attempt_that_cannot_be_noted_is_not_made() {
    let mut cluster = led_by(C);
    // The shell's own complaint would count as a failure of the script.
    cluster.timers[C] = Timer::start(&format!("exec 2>/dev/null\n{CURRENT}"), "a1", cluster.dirs[C].path());
    cluster.step(C, 0);
    std::fs::create_dir(cluster.note_path(C, "next")).unwrap();
    cluster.etcd.offer(A, "return-0");
    cluster.etcd.offer(B, "return-0");
    assert_eq!((cluster.step(C, 18), cluster.etcd.count_calls("txn")), (None, 1));
}

#[test]
fn a_route_that_was_broken_has_to_hold_before_a_return() {
    let mut cluster = before_return();
    std::fs::write(cluster.note_path(C, "cut"), "").unwrap();
    assert_eq!(request_after(&mut cluster, 299), None);
    assert_eq!(cluster.step(C, 6), Some(B));
}

#[test]
fn a_peer_that_is_heard_but_never_steady_is_logged_once_and_not_at_the_start() {
    let mut cluster = led_by(C);
    cluster.etcd.unsteady = Some(A);
    cluster.step(C, 0);
    cluster.step(C, 17);
    assert_eq!(cluster.timers[C].log, "");
    for unsteady in [Some(A), Some(A), None] {
        cluster.etcd.unsteady = unsteady;
        assert_eq!(request_after(&mut cluster, 6), Some("return-0"));
        assert_eq!(cluster.timers[C].log, "The leader is not moved: there is no steady connection to a1.\n");
    }
}

#[test]
fn a_peer_is_logged_for_repeated_gaps_but_not_for_one() {
    let mut cluster = preferring("a1");
    cluster.step(C, 18);
    for unsteady in [Some(A), None, Some(A)] {
        assert!(!cluster.timers[C].log.contains("no steady connection"));
        cluster.etcd.unsteady = unsteady;
        cluster.step(C, 6);
    }
    cluster.assert_logged(C, "there is no steady connection to a1");
}

#[test]
fn no_request_is_written_without_a_lease() {
    let mut cluster = before_rescue();
    cluster.etcd.failing = Some("lease grant");
    assert_eq!((cluster.step(C, 8), cluster.etcd.count_calls("put")), (None, 0));
}

#[test]
fn of_two_offers_a_rescue_takes_the_preferred_one() {
    for (preferred, successor) in [("a1", A), ("b1", B)] {
        let mut cluster = preferring(preferred);
        cluster.etcd.has_silent_fourth_member = true;
        cluster.step(C, 6);
        cluster.etcd.offer(A, "rescue-0");
        cluster.etcd.offer(B, "rescue-0");
        assert_eq!(cluster.step(C, 8), Some(successor));
    }
}

#[test]
fn one_failed_status_does_not_delay_a_return() {
    let mut cluster = before_return();
    cluster.etcd.failing = Some("endpoint");
    cluster.step(C, 6);
    cluster.etcd.failing = None;
    assert_eq!(cluster.step(C, 12), Some(B));
}

#[test]
fn a_new_peer_is_not_logged_at_once() {
    let mut cluster = before_return();
    (cluster.etcd.names[A], cluster.etcd.unsteady) = ("a2", Some(A));
    assert_eq!(request_after(&mut cluster, 18), Some("return-0"));
    assert_eq!(cluster.timers[C].log, "");
}
