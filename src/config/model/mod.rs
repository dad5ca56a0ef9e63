//! Reads and checks the attributes that several blocks have. No I/O.

pub mod another_server;
pub mod bootstrap_phase;
pub mod ca_checks;
pub mod cluster;
pub(crate) mod flows;
pub mod k3s;
pub mod keys;
pub mod mocked;
pub mod preflight;
pub mod private_state;
pub mod random;
pub mod reference;
pub mod renamed;
pub mod server;
pub mod service_state;
pub mod unfinished;
