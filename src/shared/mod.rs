//! The code that more than one block uses. It uses no block, and no block uses another one.
//!
//! `scripts` has shell functions that the scripts of several blocks include.

pub mod access;
pub mod client_certificate;
pub(crate) mod import;
pub mod k3s;
pub mod linking;
pub mod members;
pub mod model;
pub mod ownership;
pub(crate) mod refusals;
pub mod schema;
pub mod servers;
pub mod snapshot;
pub(crate) mod warnings;

/// The shell function `remove_member`, with the functions that it calls. Needs `host::PRIVILEGE` and `host::MOUNTS`.
pub const REMOVE_MEMBER: &str = concat!(
    include_str!("scripts/binaries.sh"),
    include_str!("scripts/tcp_retries.sh"),
    include_str!("../etcd/config/value.sh"),
    include_str!("../etcd/snapshot/name.sh"),
    include_str!("scripts/scheduled_snapshots.sh"),
    include_str!("scripts/put_data_aside.sh"),
    include_str!("scripts/remove_member.sh"),
);
