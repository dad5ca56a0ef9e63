//! The first apply, and the checks before it.

pub(crate) mod binaries;
mod forming;
pub(crate) mod preflight;
pub(crate) mod rebootstrap;
mod refusals;
mod server;
pub(crate) mod unusable_programs;
mod user_binaries;
