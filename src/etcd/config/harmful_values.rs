//! Option values that etcd accepts in its configuration, and that then block it or do something else than they seem to.
//!
//! `tests/etcd_configuration/option_sweep.rs` compares [`harm_of_option`] with real etcd.

use super::typed_values::parse_go_duration_nanos;

pub const MAX_TXN_OPS_OPTION: &str = "max-txn-ops";
pub const MAX_REQUEST_BYTES_OPTION: &str = "max-request-bytes";

/// Up to this size, the request for the lock does not fit, whatever the names of the cluster and of its holder.
const BYTES_THAT_FIT_NO_LOCK: u64 = 128;
/// From this size on, it fits with the longest names.
const BYTES_THAT_FIT_EVERY_LOCK: u64 = 1024;

/// The first step that a value blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockedStep {
    /// No apply can take such a value back.
    Lock,
    /// The lock, but only if the names in it are long.
    LockWithLongNames,
    Join,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Harm {
    pub blocked_step: BlockedStep,
    pub etcd_default: &'static str,
}

#[must_use]
pub fn harm_of_option(key: &str, value: &str) -> Option<Harm> {
    let (blocked_step, etcd_default) = match (key, value.parse::<u64>().ok()?) {
        (MAX_TXN_OPS_OPTION, 0) => (BlockedStep::Lock, "128"),
        (MAX_REQUEST_BYTES_OPTION, ..=BYTES_THAT_FIT_NO_LOCK) => (BlockedStep::Lock, "1572864"),
        (MAX_REQUEST_BYTES_OPTION, ..BYTES_THAT_FIT_EVERY_LOCK) => (BlockedStep::LockWithLongNames, "1572864"),
        ("max-learners", 0) => (BlockedStep::Join, "1"),
        _ => return None,
    };
    Some(Harm { blocked_step, etcd_default })
}

/// How many revisions etcd keeps in the mode `revision`, if the retention has a unit: its nanoseconds. `None` for a
/// plain number, and for zero.
#[must_use]
pub fn revisions_kept_for_duration(retention: &str) -> Option<u64> {
    parse_go_duration_nanos(retention).filter(|nanoseconds| *nanoseconds > 0)
}

/// The entries of `feature-gates` that have no `=`, and that the configuration file therefore lacks.
#[must_use]
pub fn gates_without_setting(gates: &str) -> Vec<&str> {
    gates.split(',').map(str::trim).filter(|entry| !entry.is_empty() && !entry.contains('=')).collect()
}
