//! The first apply, and the checks before it.

pub(crate) mod binaries;
mod forming;
pub(crate) mod preflight;
pub(crate) mod rebootstrap;
mod refusals;
mod server;
mod user_binaries;
