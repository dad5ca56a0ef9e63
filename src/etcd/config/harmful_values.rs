//! Option values that etcd accepts in its configuration, and that then block it or do something else than they seem to.
//!
//! `tests/etcd_configuration/option_sweep.rs` compares [`harm_of_option`] with real etcd.

use super::{COMPACTION_MODE_OPTION, COMPACTION_RETENTION_OPTION, FEATURE_GATES_OPTION};
use crate::etcd::urls;

pub const MAX_TXN_OPS_OPTION: &str = "max-txn-ops";
pub const MAX_REQUEST_BYTES_OPTION: &str = "max-request-bytes";
pub const HTTP_URLS_OPTION: &str = "listen-client-http-urls";
const MAX_LEARNERS_OPTION: &str = "max-learners";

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
        (MAX_LEARNERS_OPTION, 0) => (BlockedStep::Join, "1"),
        _ => return None,
    };
    Some(Harm { blocked_step, etcd_default })
}

/// A mistake in options that etcd would run with.
pub struct Mistake {
    /// The options that make it.
    pub options: &'static [&'static str],
    /// Gets the value of each of them, which is empty if it is not set.
    pub is_made_by: fn(&[&str]) -> bool,
    pub effect: &'static str,
    pub edit: &'static str,
}

pub static MISTAKES: [Mistake; 4] = [
    Mistake {
        options: &[COMPACTION_MODE_OPTION, COMPACTION_RETENTION_OPTION],
        is_made_by: |values| values[0] == "revision" && values[1].parse::<u64>().is_err(),
        effect: "etcd never compacts, and the database grows until it is full",
        edit: "Give `auto-compaction-retention` a number of revisions without a unit, such as \"10000\", or remove `auto-compaction-mode`",
    },
    Mistake {
        options: &[MAX_LEARNERS_OPTION],
        is_made_by: |values| harm_of_option(MAX_LEARNERS_OPTION, values[0]).is_some(),
        effect: "no member can join, so you could neither add nor replace one",
        edit: "Remove `max-learners`, or set it to 1 or more",
    },
    Mistake {
        options: &[FEATURE_GATES_OPTION],
        is_made_by: |values| values[0].split(',').any(|entry| !entry.trim().is_empty() && !entry.contains('=')),
        effect: "a gate without a setting has no effect",
        edit: "Add `=true` or `=false` to each gate, or remove it",
    },
    Mistake {
        options: &[HTTP_URLS_OPTION],
        is_made_by: |values| !values[0].is_empty() && urls::first_tcp_listener(values[0]).is_none(),
        effect: "the provider can't read the member's metrics, by which it checks every restart",
        edit: "Add a URL with a TCP port, such as \"https://127.0.0.1:2382\", or remove the option",
    },
];
