//! Observes and changes k3s on one server.

use crate::core::membership::cluster_token::ClusterToken;

pub(crate) mod apply_context;
pub(crate) mod binary;
mod compatibility;
pub(crate) mod config_files;
pub(crate) mod damaged_data;
pub(crate) mod declared_files;
pub(crate) mod errors;
pub(crate) mod flannel;
pub(crate) mod install;
mod join_ports;
mod own_options;
pub(crate) mod permissions;
mod reconcile_backend;
pub(crate) mod release;
pub(crate) mod removal;
mod steps;

/// Returns the key that identifies a k3s server within this process, whichever Terraform object owns it.
pub(crate) fn k3s_server_key_in_process(id: &ClusterToken, server: &str) -> String {
    format!("k3s {id}/{server}")
}
