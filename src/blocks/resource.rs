//! The managed resources, one directory each.

pub mod auth;
pub mod client_certificate;
pub mod cluster;
pub mod k3s_cluster;
pub mod k3s_server;
pub mod key;
pub mod key_prefix;
pub mod member;
pub mod role;
pub mod server;
pub mod snapshot;
pub mod user;

#[cfg(test)]
mod tests;
