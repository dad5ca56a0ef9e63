//! Observes and changes k3s on one server.

pub(crate) mod apply_context;
pub(crate) mod binary;
mod compatibility;
pub(crate) mod damage;
pub(crate) mod errors;
pub(crate) mod flannel;
pub(crate) mod install;
pub(crate) mod model;
mod perform;
pub(crate) mod release;
pub(crate) mod removal;
mod steps;

/// Returns the key that identifies a k3s server within this process, whichever Terraform object owns it.
pub(crate) fn server_resource_key(id: &str, server: &str) -> String {
    format!("k3s {id}/{server}")
}
