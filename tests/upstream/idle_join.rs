//! A member that joins an idle cluster refuses its own first request, and so serves no clients.

use std::thread;

use crate::member::{Member, eventually, initial_cluster};

/// Together they write more entries than the leader keeps for a slow follower, and than a member may be behind with
/// applying. Both limits are 5,000.
const WRITERS: usize = 20;
const WRITES_OF_EACH: usize = 300;
/// A joiner is spared if its first request is committed, which is a race with the leader's snapshot.
const JOINS: usize = 10;

#[test]
#[ignore = "fails with etcd 3.6 and 3.7: see tests/upstream/README.md"]
fn a_member_joins_an_idle_cluster() {
    let mut leader = Member::new("idle-join", "leader");
    leader.start(&initial_cluster(&[&leader]), "new");
    thread::scope(|scope| {
        for _ in 0..WRITERS {
            scope.spawn(|| assert!((0..WRITES_OF_EACH).all(|_| eventually(|| leader.put(1))), "setup: a write failed"));
        }
    });

    for join in 1..=JOINS {
        let mut joiner = Member::new("idle-join", &format!("joiner{join}"));
        leader.add_learner(&joiner);
        joiner.start(&initial_cluster(&[&leader, &joiner]), "existing");
        if eventually(|| joiner.serves_clients()) {
            leader.remove(&joiner);
            continue;
        }

        let refusals = joiner.log_lines_with("too many requests");
        let refusal = refusals.first().expect("setup: the joiner serves no clients for another reason");
        let is_released = leader.put(1) && eventually(|| joiner.serves_clients());
        panic!(
            "REPRODUCED at join {join}: the joiner serves no clients. One write released it: {is_released}. Its data and log are in {}\n{refusal}",
            joiner.dir.display()
        );
    }
}
