//! Observes and changes the member of an `etcd_member` resource on its server.

mod adoption;
pub(crate) mod apply_context;
pub(crate) mod binary;
pub(crate) mod certificates_of_apply;
pub(crate) mod data;
pub(crate) mod derived_settings;
mod desired;
mod desired_file;
mod diagnosis;
pub(crate) mod drift;
pub(crate) mod drift_entry;
pub(crate) mod errors;
mod file_kinds;
mod install;
pub(crate) mod observation;
pub(crate) mod observe;
pub(crate) mod outcome;
pub(crate) mod parts;
pub(crate) mod peers;
pub(crate) mod permissions;
mod reconcile_backend;
pub(crate) mod removal;
mod restored_leases;
pub(crate) mod service;
mod snapshot_now;
mod stale_alarms;
mod unknown_voters;
pub(crate) mod versions;

use crate::core::membership::cluster_token::ClusterToken;
use crate::core::topology::Topology;
use crate::etcd::layout::Layout;
use crate::etcd::version::Version;
use crate::host::{MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, ShellFragment};
use derived_settings::MemberModel;

const CREATE_USER_AND_DIRS_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("member/install/prepare.sh"), &[PRIVILEGE_FUNCTIONS]);
const PREPARE_DATA_DIR_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("member/install/prepare_data.sh"), &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS]);

/// A member's model, with the topology, file layout and etcd version that are derived from it.
pub(crate) struct DecodedMember {
    pub member: MemberModel,
    pub topology: Topology,
    pub layout: Layout,
    pub version: Version,
}

/// Returns the key that identifies a member within this process, whichever Terraform object owns it: its cluster's
/// token and its server's name.
pub(crate) fn member_key_in_process(token: &ClusterToken, server: &str) -> String {
    format!("member {token}/{server}")
}
