//! After two restarts, raft counts removed members as voters again.

use crate::member::{Member, eventually, initial_cluster};

/// A start replays the log 1 MB at a time. Three such values put the removals into a later batch.
const LARGE_VALUE_BYTES: usize = 900_000;

#[test]
#[ignore = "fails with etcd 3.6: see tests/upstream/README.md"]
fn removed_members_stay_removed_after_two_restarts() {
    let [mut m1, mut m2, mut m3] = ["m1", "m2", "m3"].map(|name| Member::new("old-voters", name));
    let cluster = initial_cluster(&[&m1, &m2, &m3]);

    // The version of m3 is unknown while it is late, so the log's first cluster version is 3.0.
    m1.start(&cluster, "new");
    m2.start(&cluster, "new");
    assert!(eventually(|| m1.has_cluster_version("3.0.")), "setup: the cluster version is not 3.0");
    m3.start(&cluster, "new");
    let is_raised = || m1.has_cluster_version("3.") && !m1.has_cluster_version("3.0.");
    assert!(eventually(is_raised), "setup: the cluster version stays 3.0");

    for _ in 0..3 {
        assert!(eventually(|| m1.put(LARGE_VALUE_BYTES)), "setup: a write failed");
    }
    m1.remove(&m3);
    m1.remove(&m2);
    assert!(eventually(|| m1.put(1)), "setup: m1 takes no writes by itself");
    assert_eq!(m1.member_list().len(), 1);
    drop((m2, m3));

    // The replay takes "3.0" for a downgrade, and saves a snapshot: its ConfState has three voters, and its store one member.
    m1.stop();
    m1.start(&cluster, "new");
    assert!(eventually(|| m1.put(1)), "setup: m1 takes no writes after its first restart");

    // This start begins at that snapshot, and rejects both removals as duplicates.
    m1.stop();
    m1.start(&cluster, "new");
    assert!(
        eventually(|| m1.put(1)),
        "REPRODUCED: m1 is the only member, and takes no writes. Its data and log are in {}\n{}",
        m1.dir.display(),
        ["forcing snapshot", "newRaft", "\"error\":\"membership: "]
            .map(|text| m1.log_lines_with(text).join("\n"))
            .join("\n")
    );
}
