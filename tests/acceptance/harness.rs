//! The code that scenarios share: Terraform, configurations, observations from outside, and the cluster checker.

pub(crate) mod background_server;
pub(crate) mod background_terraform;
mod checker;
pub(crate) mod codes;
pub(crate) mod configuration;
pub(crate) mod diagnostic;
pub(crate) mod doc_page;
pub(crate) mod etcd_version;
pub(crate) mod extent;
pub(crate) mod fingerprint;
pub(crate) mod fixture;
pub(crate) mod hanging_mount;
pub(crate) mod https_server;
pub(crate) mod observe;
pub(crate) mod old_voters;
pub(crate) mod printed_output;
pub(crate) mod reinstall;
pub(crate) mod rng;
mod rotation;
pub(crate) mod store;
pub(crate) mod stripped_binary;
pub(crate) mod terraform;
pub(crate) mod unpacked_packages;
pub(crate) mod user;
pub(crate) mod views;
pub(crate) mod writer;
