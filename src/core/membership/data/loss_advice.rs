//! The advice for a cluster that has lost all its data. Warnings and refusals share it.

/// The advice for an etcd cluster that has lost all its data.
pub const ETCD_DATA_LOST_ADVICE: &str = "Take the first case that applies:\n\n\
    1. If the old machines still exist, put their addresses back, and apply.\n\
    2. If the data is on volumes, mount them, and apply again.\n\
    3. If a rollback was interrupted, put its `recovery` back, and apply: the previous data is in \
    `member.before-<time>` in the data directories.\n\
    4. If you have a snapshot, follow the guide \"Roll back to a snapshot\", which keeps \
    the CAs. By default, each server has daily ones in /var/lib/etcd-snapshots.\n\
    5. Otherwise replace the cluster with a new one, which gets a new ID and new CAs:\n\n  terraform apply -replace=etcd_cluster.<name>\n\n\
    To restore the new cluster from a snapshot, first add `restore = { snapshot_file = \"<file>\" }` to the \
    etcd_cluster. Without `restore` the new cluster starts empty";
/// The advice for a k3s cluster that has lost all its data.
pub const K3S_DATA_LOST_ADVICE: &str = "Take the first case that applies:\n\n\
    1. If the old machines still exist, put their addresses back, and apply.\n\
    2. If the data is on volumes, mount them, and apply again.\n\
    3. Otherwise replace the cluster with a new, empty one, which gets a new ID. The plan asks you to keep the token, which \
    the snapshots need:\n\n  terraform apply -replace=etcd_k3s_cluster.<name>\n\n\
    To restore a snapshot, follow \"Restore on new machines\" in the guide \"k3s operations\" instead";

/// For each message that takes the state, or a minority of the members, for the outdated side.
pub const RESTORED_MACHINES_ADVICE: &str = "If machines were restored from backups, the majority may be the outdated side: before you change \
    anything, see the guide \"Start machines restored from backups\"";
