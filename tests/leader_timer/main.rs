//! The protocol of the leader's timer, with the real script and stand-ins for what it calls.
#![cfg(target_os = "linux")]

mod cluster;
mod etcd;
mod follower;
mod hear;
mod leader;
mod timer;

use cluster::Cluster;
use timer::{CURRENT, RELEASED, Timer};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

fn led_by(leader: usize) -> Cluster {
    Cluster::new([CURRENT; 3], leader)
}

#[test]
fn a_rescue_and_a_return_work_beside_the_released_script_in_both_roles() {
    for scripts in [[CURRENT; 3], [CURRENT, CURRENT, RELEASED], [RELEASED, RELEASED, CURRENT]] {
        let mut cluster = Cluster::new(scripts, B);
        assert_eq!((cluster.run(14), cluster.etcd.revision), (None, 0));
        cluster.etcd.cut = Some([A, B]);
        assert_eq!(cluster.run(14), Some(C));

        cluster.etcd.cut = None;
        cluster.timers[B] = Timer::start(scripts[B], "a1 b1", cluster.dirs[B].path());
        assert_eq!(cluster.run(56), None);
        cluster.seconds += 300;
        assert!(cluster.run(40).is_some());
        assert_eq!((cluster.run(8), cluster.etcd.keys.len()), (None, 0));
    }
}

#[test]
fn a_cut_between_followers_a_learner_and_different_data_prevent_a_return() {
    let mut cluster = led_by(C);
    cluster.etcd.cut = Some([A, B]);
    assert_eq!(cluster.run(46), None);
    (cluster.etcd.cut, cluster.etcd.learner) = (None, Some(A));
    assert_eq!(cluster.run(46), None);
    (cluster.etcd.learner, cluster.etcd.diverged) = (None, Some(A));
    assert_eq!(cluster.run(46), None);
    assert!(cluster.timers[C].log.contains("a1 is at another revision"));
}

#[test]
fn a_call_that_fails_moves_nothing_and_leaves_no_lock() {
    for call in ["ss", "endpoint", "member", "get", "lease grant", "put", "txn", "move-leader"] {
        let mut cluster = led_by(B);
        cluster.run(12);
        cluster.etcd.cut = Some([A, B]);
        cluster.etcd.failing = Some(call);
        assert_eq!((cluster.run(14), cluster.etcd.has_key("lock")), (None, false), "{call}");
        cluster.etcd.failing = None;
        cluster.seconds += 60;
        assert_eq!(cluster.run(30), Some(C), "{call}");
    }
}

#[test]
fn keys_that_vanish_with_their_leases_are_written_again() {
    let mut cluster = led_by(C);
    cluster.run(14);
    assert!(cluster.etcd.has_key("request"));
    cluster.etcd.keys.clear();
    cluster.etcd.leases.clear();
    assert!(cluster.run(50).is_some());
}

#[test]
fn keys_that_someone_deletes_are_written_again() {
    let mut cluster = led_by(C);
    cluster.run(14);
    cluster.etcd.keys.clear();
    assert!(cluster.run(50).is_some());
}

#[test]
fn a_return_waits_until_both_ends_of_a_route_lose_little() {
    let mut cluster = led_by(C);
    cluster.loss_percent = [40, 15, 0];
    assert_eq!(cluster.run(50), None);
    assert!(cluster.etcd.has_key("offers/b1") && !cluster.etcd.has_key("offers/a1"));
    cluster.loss_percent = [15, 40, 0];
    assert_eq!(cluster.run(36), None);
    assert!(cluster.etcd.has_key("offers/a1") && !cluster.etcd.has_key("offers/b1"));
    cluster.loss_percent = [15, 15, 0];
    assert!(cluster.run(36).is_some());
}

#[test]
fn loss_neither_causes_nor_prevents_a_rescue() {
    let mut cluster = led_by(B);
    cluster.loss_percent = [40; 3];
    assert_eq!(cluster.run(30), None);
    cluster.etcd.cut = Some([A, B]);
    assert_eq!(cluster.run(14), Some(C));
}

#[test]
fn the_fastest_preferred_member_takes_over() {
    for (write_time, fastest) in [([2, 40, 1], A), ([60, 40, 1], B)] {
        let mut cluster = led_by(C);
        cluster.write_time = write_time;
        assert_eq!(cluster.run(50), Some(fastest));
    }
}

#[test]
fn a_failed_return_doubles_the_pause_up_to_a_day_and_an_hour_resets_it() {
    let mut cluster = led_by(C);
    assert!(cluster.run(50).is_some());
    for minutes in [10, 20, 1440] {
        if minutes == 1440 {
            // Six more failures would leave this note.
            let note = cluster.dirs[C].path().join("terraform-provider-etcd.leader-main.pause");
            std::fs::write(note, format!("76800 {} a1 b1\n", cluster.seconds)).unwrap();
        }
        cluster.etcd.elect(C);
        cluster.run(8);
        cluster.seconds += minutes * 60 - 20;
        assert_eq!((cluster.run(8), cluster.etcd.has_key("request")), (None, false), "{minutes}");
        assert!(cluster.run(50).is_some(), "{minutes}");
    }
    cluster.seconds += 3600;
    cluster.etcd.elect(C);
    assert!(cluster.run(50).is_some());
}

#[test]
fn other_preferred_servers_end_the_pause() {
    let mut cluster = led_by(C);
    assert_eq!(cluster.run(50), Some(B));
    cluster.etcd.elect(C);
    cluster.timers[C] = Timer::start(CURRENT, "a1", cluster.dirs[C].path());
    assert_eq!(cluster.run(50), Some(A));
}

#[test]
fn no_name_of_a_server_disables_the_timer() {
    for name in ["truenas", "unstarted"] {
        let mut cluster = led_by(C);
        cluster.etcd.names[A] = name;
        assert_eq!(cluster.run(50), Some(B));
    }
}

#[test]
fn a_rescue_works_with_host_names_and_with_names_and_ids_that_look_like_equal_numbers() {
    let mut cluster = led_by(B);
    cluster.etcd.hosts = ["a.internal", "b.internal", "c.internal"];
    cluster.etcd.names = ["1", "01", "1e0"];
    cluster.etcd.ids = [0x1000, 0x1e3, 0x10e2];
    cluster.run(12);
    cluster.etcd.cut = Some([A, B]);
    assert_eq!(cluster.run(14), Some(C));
}

#[test]
fn a_start_logs_nothing() {
    let mut cluster = led_by(C);
    cluster.run(10);
    assert_eq!(cluster.timers[C].log, "");
}
