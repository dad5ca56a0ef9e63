//! The parts of etcd: its configuration, service unit, certificates, releases and snapshots, and its API.

pub mod api;
pub mod certificates;
pub mod command;
pub mod config;
pub mod foreign;
pub mod installation;
pub mod layout;
pub mod leader_timer;
pub mod lock;
pub mod manual_cleanup;
pub mod member_probe;
pub mod metrics;
pub mod program;
pub mod reconnect;
pub mod release;
pub mod restoring;
pub mod scheduled;
pub mod snapshot;
pub mod textfile;
pub mod unit;
mod verifier;
pub mod version;
pub mod wal;
pub mod yaml;
