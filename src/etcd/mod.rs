//! The parts of etcd: its configuration, service unit, certificates, releases and snapshots, and its API.

pub mod api;
pub mod binary;
pub mod certificates;
pub mod config;
pub mod etcdctl_wrapper;
pub mod foreign_member;
pub mod layout;
pub mod leader_timer;
pub mod lock;
pub mod manual_cleanup;
pub mod member_probe;
pub mod metrics;
pub mod other_installation;
pub mod reconnect;
pub mod release;
pub mod restore;
pub mod scheduled_snapshots;
pub mod snapshot;
pub mod textfile_metrics;
pub mod unit;
mod verifier;
pub mod version;
pub mod wal;
pub mod yaml;
