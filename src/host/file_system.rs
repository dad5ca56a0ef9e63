//! Mounts and permissions on a server.

pub(crate) mod access;
pub mod faults;
pub mod missing_mount;
pub(super) mod mounts;
pub(super) mod privilege_safety;
pub mod tmpfiles_lockout;
