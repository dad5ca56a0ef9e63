//! The backend for k3s with its embedded etcd: observes and changes its cluster and its servers.

pub(crate) mod cluster;
pub mod etcd_client;
pub mod observe;
pub mod peers;
pub(crate) mod server;
pub mod unit;

use crate::etcd::binary;
use crate::host::{Fragment, MOUNT_FUNCTIONS};

const INSTALLED_BINARY_FUNCTIONS: Fragment = Fragment::functions(include_str!("installed.sh"), &[]);
const REMOVE_K3S_FUNCTIONS: Fragment = Fragment::functions(
    include_str!("remove.sh"),
    &[MOUNT_FUNCTIONS, INSTALLED_BINARY_FUNCTIONS],
);
const BINARY_INFO_FUNCTIONS: Fragment =
    Fragment::functions(include_str!("program.sh"), &[binary::BINARY_VERSION_FUNCTIONS]);

/// Returns the directory for a k3s cluster's files on its servers.
pub fn cluster_config_dir(cluster: &str) -> String {
    format!("/etc/etcd-k3s/{cluster}")
}

/// The shell functions that detect a changed CA of k3s' external datastore: `datastore_authority` and
/// `trusts_former FOLDER`.
pub const DATASTORE_CA_FUNCTIONS: Fragment = Fragment::functions(include_str!("trust.sh"), &[]);
/// The shell functions that several scripts use to report facts about k3s: `tell_options`, `tell_join_token`,
/// `tell_agent_token`, `was_removed` and `as_planned [FILE]`.
pub const REPORT_K3S_FUNCTIONS: Fragment = Fragment::functions(include_str!("probes.sh"), &[]);
