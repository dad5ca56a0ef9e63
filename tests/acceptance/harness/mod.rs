//! What the scenarios share: Terraform, configurations, observations from outside, and the judge.

pub(crate) mod chance;
pub(crate) mod codes;
pub(crate) mod configuration;
pub(crate) mod diagnostic;
pub(crate) mod etcd_version;
pub(crate) mod extent;
pub(crate) mod fingerprint;
mod judge;
pub(crate) mod outside;
pub(crate) mod page;
pub(crate) mod printed;
pub(crate) mod reinstall;
pub(crate) mod running;
pub(crate) mod scene;
pub(crate) mod serving;
pub(crate) mod store;
pub(crate) mod stripped;
pub(crate) mod terraform;
pub(crate) mod unpacked;
pub(crate) mod user;
pub(crate) mod views;
pub(crate) mod writer;
