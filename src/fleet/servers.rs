//! The SSH connections of this process, and the queries to servers that etcd and k3s have in common.

pub mod cleanup_report;
pub mod clock_skew;
pub mod cluster_shared_state;
pub mod connection_record;
pub mod connections;
pub mod dialing;
pub mod machine_identity;
pub mod mounts;
pub mod new_paths;
pub mod original_servers;
pub mod parallel;
pub mod planned_routes;
pub mod ports_in_use;
pub mod public_address_check;
pub mod revoked_in_process;
pub mod round_trips;
pub mod route_choice;
pub mod unreachable;
pub(crate) mod warnings;
