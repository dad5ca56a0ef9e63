//! Observes and changes the member of an `etcd_member` resource on its server.

pub(crate) mod address_changes;
mod adopt;
pub(crate) mod apply_context;
pub(crate) mod binary;
mod close_stale_connections;
pub(crate) mod copied_data_detection;
mod data_loss;
pub(crate) mod data_ownership;
pub(crate) mod database_transfer;
pub(crate) mod derived_settings;
mod desired;
mod desired_file;
pub(crate) mod drift;
pub(crate) mod drift_entry;
pub(crate) mod errors;
mod install;
pub(crate) mod join_preconditions;
mod membership_changes;
pub(crate) mod observation;
pub(crate) mod observe;
mod old_raft_log_entries;
pub(crate) mod outcome;
pub(crate) mod parts;
mod peer_reachability;
pub(crate) mod reboot;
mod reconcile_backend;
mod redial;
pub(crate) mod removal;
pub(crate) mod restart;
mod revert_adoption;
pub(crate) mod verify;
pub(crate) mod version_change;
mod wait_reasons;

use crate::core::topology::Topology;
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::layout::Layout;
use crate::etcd::version::Version;
use crate::host::{MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, ShellFragment};
use derived_settings::MemberModel;

const CREATE_USER_AND_DIRS_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("prepare.sh"), &[PRIVILEGE_FUNCTIONS]);
const PREPARE_DATA_DIR_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("prepare_data.sh"), &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS]);
const CHECK_TOKEN_AND_SET_RESTART_VARS_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("restart.sh"), &[READ_CONFIG_FUNCTIONS]);

/// A member's model, with the topology, file layout and etcd version that are derived from it.
pub(crate) struct DecodedMember {
    pub member: MemberModel,
    pub topology: Topology,
    pub layout: Layout,
    pub version: Version,
}

/// Returns the key that identifies a member within this process, whichever Terraform object owns it: its cluster's
/// token and its server's name.
pub(crate) fn member_key_in_process(token: &str, server: &str) -> String {
    format!("member {token}/{server}")
}
