//! The parts of etcd: its configuration, service unit, certificates, releases and snapshots, and its API.

pub mod adoptable_member;
pub mod api;
pub mod binary_version;
pub mod certificates;
pub mod config;
pub mod etcdctl_wrapper;
pub mod layout;
pub mod leader_timer;
pub mod lock;
pub mod manual_cleanup;
pub mod metrics;
pub mod other_installation;
pub mod peer_identity_probe;
pub mod raft_snapshot;
pub mod reconnect;
pub mod release;
pub mod replaced_cluster;
pub mod restore;
pub mod scheduled_snapshots;
pub mod service_unit;
pub mod snapshot;
pub mod textfile_metrics;
mod tls_name_verifier;
pub mod urls;
pub mod version;
pub mod wal;
pub mod yaml;
