//! The SSH connections of this process, and questions to servers that etcd and k3s have in common.

pub mod address_check;
pub mod blind;
pub mod cleanup_report;
pub mod clock;
pub mod connections;
pub mod contact;
pub mod coordination;
pub mod dialling;
pub mod each;
pub mod mounted;
pub mod new_paths;
pub mod ports;
pub mod round_trips;
pub mod server_location;
