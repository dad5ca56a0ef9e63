//! The schemas of the blocks whose attributes other layers read. Other blocks declare theirs in their own files.

pub mod access;
pub mod certificate;
pub(crate) mod checks;
pub mod cluster;
pub mod download_password;
pub mod durations;
pub mod identity;
pub mod k3s;
pub mod member;
pub mod server;
pub mod snapshot;
pub mod timeouts;
pub(crate) mod warnings;
