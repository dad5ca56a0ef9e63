//! The ports that several loops share: traits through which they reach etcd and the servers. Each loop adds a `Backend`
//! for its own steps.
//!
#![doc = include_str!("ports.md")]

mod admin;
mod fleet;

pub use admin::{DataComparison, EtcdAdmin, RemoveMember, compare_data_once, survey_under_lock};
pub use fleet::{Fleet, UnusedServers};
