//! A Terraform and OpenTofu provider that forms and runs etcd clusters across networks.
//!
//! The code map, from the inside out:
//!
//! * [`topology`]: PURE. Servers, networks, and the addresses that each server uses for the others.
//! * [`membership`]: PURE. Decides the next step from the observed and the desired state.
//! * [`access`]: PURE. Users, roles and their keys: the calls from what there is to what is wanted.
//! * [`input`]: PURE. Keys, certificates and paths as people save and paste them.
//! * [`ambient`]: the wall clock and randomness.
//! * [`platform`]: the differences between Linux, macOS and Windows.
//! * [`plugin`]: Terraform's protocol. Knows nothing of etcd.
//! * [`host`]: the only way to a machine (SSH).
//! * [`etcd`]: etcd: its API, configuration, certificates, releases.
//! * [`s3`]: objects in a bucket.
//! * [`reconcile`]: the loops that observe, decide and perform.
//! * [`shared`]: the code that more than one block uses.
//! * [`backend`]: performs the steps of those loops on real servers. Knows nothing of Terraform.
//! * [`resource`], [`data_source`], [`action`], [`ephemeral`], [`list`], [`function`]: one file per block.
//! * [`provider`]: the provider's schema and the registry of blocks.

pub mod access;
pub mod action;
pub mod ambient;
pub mod backend;
pub mod data_source;
pub mod ephemeral;
pub mod etcd;
pub mod function;
pub mod host;
pub mod input;
pub mod list;
pub mod membership;
pub mod platform;
pub mod plugin;
pub mod provider;
pub mod reconcile;
pub mod resource;
pub mod s3;
pub mod shared;
pub mod topology;

#[cfg(test)]
mod tests;
