//! The guards of a follower. Only a1's timer runs, so that no guard of the leader hides a missing one.

use crate::cluster::Cluster;
use crate::etcd::DISTURBANCES;
use crate::{A, B, C, led_by};

fn asked_for(request: &str) -> Cluster {
    let mut cluster = led_by(C);
    cluster.etcd.create("request", request);
    cluster.step(A, 0);
    cluster
}

fn offers_after(cluster: &mut Cluster, seconds: u64) -> bool {
    cluster.step(A, seconds);
    cluster.etcd.has_key("offers/a1")
}

/// The first loss sample is taken, so the offer is due in 18 seconds.
fn measuring_loss() -> Cluster {
    let mut cluster = asked_for("return-0");
    assert!(!offers_after(&mut cluster, 10) && !offers_after(&mut cluster, 2));
    cluster
}

fn offering_return() -> Cluster {
    let mut cluster = measuring_loss();
    assert!(offers_after(&mut cluster, 18));
    cluster
}

#[test]
fn an_offer_waits_for_steady_peers_and_is_written_once() {
    let mut cluster = asked_for("rescue-0");
    cluster.etcd.versions[A] = "3.5.21";
    assert!(!offers_after(&mut cluster, 9));
    for _ in 0..2 {
        cluster.step(A, 6);
        assert_eq!(cluster.etcd.value("offers/a1"), Some("rescue-0 3 3.5.21 8e9e05c52164694d"));
    }
    assert!(!cluster.etcd.has_key("offer-times/a1"));
}

#[test]
fn a_disturbance_ends_an_offer() {
    for (disturb, reason) in DISTURBANCES {
        let mut cluster = asked_for("rescue-0");
        assert!(offers_after(&mut cluster, 10));
        disturb(&mut cluster.etcd);
        assert!(!offers_after(&mut cluster, 6), "{reason}");
        cluster.assert_logged(A, reason);
    }
}

#[test]
fn another_term_or_an_unknown_goal_gets_no_offer() {
    for request in ["rescue-7", "other-0"] {
        let mut cluster = asked_for(request);
        std::fs::write(cluster.note_path(A, "cut"), "").unwrap();
        assert!(!offers_after(&mut cluster, 18), "{request}");
        assert_eq!(cluster.timers[A].log, "");
    }
}

#[test]
fn an_unsteady_peer_ends_an_offer() {
    let mut cluster = offering_return();
    cluster.etcd.unsteady = Some(B);
    assert!(!offers_after(&mut cluster, 2));
    cluster.etcd.unsteady = None;
    assert!(!offers_after(&mut cluster, 17) && !offers_after(&mut cluster, 1));
    assert!(offers_after(&mut cluster, 18));
}

#[test]
fn loss_ends_an_offer() {
    let mut cluster = offering_return();
    // One wake has to account for the whole window.
    cluster.loss_percent[A] = 1000;
    assert!(!offers_after(&mut cluster, 2) && !offers_after(&mut cluster, 4));
    cluster.assert_logged(A, "loses too many packets");
}

#[test]
fn loss_is_measured_again_after_an_election_a_gap_or_leading() {
    let interruptions: [fn(&mut Cluster); 3] = [
        |cluster| {
            cluster.etcd.elect(C);
            cluster.etcd.create("request", "return-1");
        },
        |cluster| cluster.etcd.unsteady = Some(B),
        |cluster| cluster.etcd.leader = A,
    ];
    for interrupt in interruptions {
        let mut cluster = offering_return();
        interrupt(&mut cluster);
        assert!(!offers_after(&mut cluster, 30));
        (cluster.etcd.unsteady, cluster.etcd.leader) = (None, C);
        assert!(!offers_after(&mut cluster, 30) && !offers_after(&mut cluster, 17));
        assert!(offers_after(&mut cluster, 18));
    }
}

#[test]
fn a_route_that_breaks_again_restarts_its_probation() {
    let mut cluster = asked_for("return-0");
    std::fs::write(cluster.note_path(A, "cut"), "").unwrap();
    cluster.etcd.cut = Some([A, B]);
    cluster.step(A, 100);
    cluster.etcd.cut = None;
    for seconds in [10, 2, 287] {
        assert!(!offers_after(&mut cluster, seconds));
    }
    assert!(offers_after(&mut cluster, 6));
}

#[test]
fn a_failed_write_is_the_last_of_its_offer() {
    for (text, puts) in [("pending", 1), ("offer-times", 2)] {
        let mut cluster = measuring_loss();
        cluster.etcd.before_call = Some((text, |etcd| etcd.failing = Some("put")));
        assert_eq!((offers_after(&mut cluster, 18), cluster.etcd.count_calls("put")), (false, puts));
    }
    let mut cluster = asked_for("rescue-0");
    cluster.etcd.failing = Some("lease grant");
    assert_eq!((offers_after(&mut cluster, 10), cluster.etcd.count_calls("put")), (false, 0));
}

#[test]
fn the_successor_of_a_rescue_pauses_too() {
    let mut cluster = asked_for("rescue-0");
    assert!(offers_after(&mut cluster, 10));
    cluster.etcd.elect(A);
    cluster.etcd.cut = Some([A, B]);
    cluster.step(A, 4);
    cluster.assert_logged(A, "the last rescue was less than a minute ago");
}

#[test]
fn an_unsteady_peer_is_logged_only_if_a_return_waits_for_it() {
    let mut cluster = asked_for("");
    cluster.etcd.unsteady = Some(B);
    cluster.step(A, 18);
    assert_eq!(cluster.timers[A].log, "");
    cluster.etcd.create("request", "return-0");
    cluster.step(A, 6);
    cluster.assert_logged(A, "there is no steady connection to b1");
}

#[test]
fn an_idle_member_makes_few_calls() {
    let mut cluster = asked_for("");
    for seconds in [12, 2, 2] {
        cluster.step(A, seconds);
    }
    let calls = ["endpoint", "get --consistency=s", "lease", "ss"];
    assert_eq!(calls.map(|call| cluster.etcd.count_calls(call)), [1, 3, 0, 5]);
    // Without a leader, there is no request to read.
    cluster.etcd.failing = Some("endpoint");
    cluster.step(A, 14);
    cluster.step(A, 6);
    assert_eq!(calls.map(|call| cluster.etcd.count_calls(call)), [2, 3, 0, 7]);
}

#[test]
fn a_stop_revokes_the_lease() {
    let mut cluster = asked_for("rescue-0");
    assert!(offers_after(&mut cluster, 10));
    assert_eq!(cluster.timers[A].terminate(), "lease revoke 2");
}

#[test]
fn a_name_that_is_part_of_another_or_the_same_number_is_another_peer() {
    for names in [["a1", "c", "c1"], ["1", "01", "c1"]] {
        let mut cluster = led_by(C);
        (cluster.etcd.names, cluster.etcd.unsteady) = (names, Some(B));
        cluster.etcd.create("request", "rescue-0");
        cluster.step(A, 0);
        cluster.step(A, 10);
        assert_eq!(cluster.etcd.count_calls("put"), 0, "{names:?}");
    }
}

#[test]
fn no_offer_is_tried_once_an_election_begins() {
    let mut cluster = asked_for("rescue-0");
    cluster.etcd.before_call = Some(("endpoint", |etcd| etcd.is_electing = true));
    assert!(!offers_after(&mut cluster, 10));
    assert_eq!(cluster.timers[A].log, "");
}

#[test]
fn a_connection_that_sent_nothing_is_no_objection() {
    let mut cluster = measuring_loss();
    cluster.etcd.before_call = Some(("sport", |etcd| etcd.counters[A] = "bytes_retrans:9".to_owned()));
    assert!(offers_after(&mut cluster, 18));
}

#[test]
fn a_counter_that_ss_omits_is_not_taken_from_the_previous_connection() {
    const TWO: &str = "bytes_sent:900 bytes_retrans:9\n0 0 192.0.2.0:2380 192.0.2.9:4001\n\t bytes_sent:9";
    let mut cluster = measuring_loss();
    cluster.etcd.before_call = Some(("sport", |etcd| etcd.counters[A] = TWO.to_owned()));
    assert!(offers_after(&mut cluster, 18));
}
