//! Observes and changes a member of `etcd_member` on its server.

mod adopt;
pub(crate) mod apply_context;
pub(crate) mod binary;
mod close_stale_connections;
pub(crate) mod copied;
mod desired;
pub(crate) mod difference;
pub(crate) mod drift;
pub(crate) mod errors;
mod file;
mod go_back;
mod install;
pub(crate) mod join_preconditions;
pub(crate) mod leave;
mod listeners;
mod lost;
mod membership_changes;
pub(crate) mod model;
pub(crate) mod moved;
pub(crate) mod observation;
pub(crate) mod observe;
mod old_entries;
pub(crate) mod outcome;
pub(crate) mod own_data;
pub(crate) mod parts;
mod perform;
pub(crate) mod reboot;
mod redial;
pub(crate) mod restart;
pub(crate) mod transfer;
pub(crate) mod verify;
pub(crate) mod versions;
mod waiting;

use crate::core::topology::Topology;
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::layout::Layout;
use crate::etcd::version::Version;
use crate::host::{Fragment, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS};
use model::MemberModel;

const PREPARE: Fragment = Fragment::commands(include_str!("prepare.sh"), &[PRIVILEGE_FUNCTIONS]);
const PREPARE_DATA: Fragment =
    Fragment::commands(include_str!("prepare_data.sh"), &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS]);
const RESTART: Fragment = Fragment::commands(include_str!("restart.sh"), &[READ_CONFIG_FUNCTIONS]);

/// A member with what follows from it.
pub(crate) struct Decoded {
    pub member: MemberModel,
    pub topology: Topology,
    pub layout: Layout,
    pub version: Version,
}

/// A member's key in this process, independent of the Terraform object that owns it.
pub(crate) fn member_resource_key(token: &str, server: &str) -> String {
    format!("member {token}/{server}")
}
