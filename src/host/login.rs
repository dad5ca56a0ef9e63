//! What a login needs: the address, credentials, host keys and algorithms.

pub mod algorithms;
pub(super) mod host_certificate;
pub(super) mod identity;
pub mod known_hosts;
pub(super) mod target;
