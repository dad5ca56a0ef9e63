//! Reads and checks the attributes that several blocks have. No I/O.

pub mod any_cluster;
pub mod bootstrap_phase;
pub mod ca_checks;
pub mod ca_keys;
pub mod cluster;
pub mod failed_update_state;
pub(crate) mod firewall_flows;
pub mod incomplete_cluster_argument;
pub mod k3s;
pub mod last_change;
pub mod member_move_refusal;
pub mod mocked_ports;
pub mod network_names;
pub mod preflight;
pub mod private_state;
pub mod random;
pub mod renamed_servers;
pub mod serials;
pub mod server;
pub mod service_attribute;
pub mod write_only_cluster_argument;
