//! The declarations of the blocks whose attributes shared code reads. Other blocks have theirs in their own files.

pub mod access;
pub mod certificate;
pub(crate) mod checks;
pub mod cluster;
pub mod identity;
pub mod k3s;
pub mod member;
pub mod provider;
pub mod server;
pub mod snapshot;
