//! Reads and checks the attributes that several blocks have. No I/O.

pub mod bootstrap_phase;
pub mod ca_checks;
pub mod ca_keys;
pub mod cluster;
pub mod cluster_reference;
pub(crate) mod firewall_flows;
pub mod k3s;
pub mod mocked;
pub mod partial_update;
pub mod preflight;
pub mod private_state;
pub mod random;
pub mod renamed_servers;
pub mod server;
pub mod server_change;
pub mod service_state;
