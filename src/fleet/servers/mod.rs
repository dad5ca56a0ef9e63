//! The SSH connections of this process, and the queries to servers that etcd and k3s have in common.

pub mod address_check;
pub mod cleanup_report;
pub mod clock;
pub mod connections;
pub mod contact;
pub mod coordination;
pub mod dialing;
pub mod mounts;
pub mod new_paths;
pub mod parallel;
pub mod ports;
pub mod round_trips;
pub mod server_location;
pub mod unreachable;
