//! The protocol of the leader's timer, with the real script and stand-ins for what it calls.
#![cfg(unix)]

mod cluster;
mod etcd;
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
    for scripts in [
        [CURRENT; 3],
        [CURRENT, CURRENT, RELEASED],
        [RELEASED, RELEASED, CURRENT],
    ] {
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
    for call in [
        "ss",
        "endpoint",
        "member",
        "get",
        "lease grant",
        "put",
        "txn",
        "move-leader",
    ] {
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
