//! The first apply, and the checks before it.

pub(crate) mod binaries;
mod forming;
mod own_programs;
pub(crate) mod preflight;
pub(crate) mod refounding;
mod refusals;
mod server;
