//! Opens and keeps the connections to servers, and carries scripts, uploads and tunnels over them.

pub(super) mod authentication;
pub(super) mod compression;
pub(super) mod connecting;
pub(super) mod dial_backoff;
pub(super) mod download;
pub mod pool;
pub(super) mod proxy_command;
pub(super) mod shell_tunnel;
pub(super) mod upload;
