//! Upgrades and downgrades between minor versions of etcd.

pub(crate) mod change;
pub(super) mod old_log_entries;
