//! Observes and changes the member of an `etcd_member` resource on its server.

mod adopt;
pub(crate) mod apply_context;
pub(crate) mod binary;
mod close_stale_connections;
pub(crate) mod copied_data;
mod data_loss;
pub(crate) mod data_ownership;
mod desired;
pub(crate) mod drift;
pub(crate) mod drift_entry;
pub(crate) mod errors;
mod file;
mod install;
pub(crate) mod join_preconditions;
mod listeners;
mod membership_changes;
pub(crate) mod model;
pub(crate) mod moved_peers;
pub(crate) mod observation;
pub(crate) mod observe;
mod old_log_entries;
pub(crate) mod outcome;
pub(crate) mod parts;
mod perform;
pub(crate) mod reboot;
mod redial;
pub(crate) mod removal;
pub(crate) mod restart;
mod revert_adoption;
pub(crate) mod transfer;
pub(crate) mod verify;
pub(crate) mod versions;
mod wait_diagnostics;

use crate::core::topology::Topology;
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::layout::Layout;
use crate::etcd::version::Version;
use crate::host::{Fragment, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS};
use model::MemberModel;

const CREATE_USER_AND_DIRS_SCRIPT: Fragment = Fragment::commands(include_str!("prepare.sh"), &[PRIVILEGE_FUNCTIONS]);
const PREPARE_DATA_DIR_SCRIPT: Fragment =
    Fragment::commands(include_str!("prepare_data.sh"), &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS]);
const RESTART_VARIABLES_SCRIPT: Fragment = Fragment::commands(include_str!("restart.sh"), &[READ_CONFIG_FUNCTIONS]);

/// A member's model, with the topology, file layout and etcd version that are derived from it.
pub(crate) struct DecodedMember {
    pub member: MemberModel,
    pub topology: Topology,
    pub layout: Layout,
    pub version: Version,
}

/// Returns the key that identifies a member within this process, whichever Terraform object owns it.
pub(crate) fn member_resource_key(token: &str, server: &str) -> String {
    format!("member {token}/{server}")
}
