//! The advice for a cluster that has no data any more. Warnings and refusals give the same.

/// The ways on from an etcd cluster that has no data any more.
pub const ETCD_IS_LOST: &str = "If the data is on volumes, mount them, and apply again. Otherwise replace the cluster by a new one, which gets \
    another ID and other certificate authorities:\n\n  terraform apply -replace=etcd_cluster.<name>\n\nTo found it from a snapshot, first add \
    `restore = { snapshot_file = \"<file>\" }` to the etcd_cluster. Without `restore` it is founded empty";
/// The same for k3s.
pub const K3S_IS_LOST: &str = "If the data is on volumes, mount them, and apply again. Otherwise replace the cluster by a new and empty one, \
    which gets another ID:\n\n  terraform apply -replace=etcd_k3s_cluster.<name>\n\nTo restore a snapshot of k3s into it, follow the guide on k3s";
