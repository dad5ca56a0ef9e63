//! The code that the k3s blocks share: the cluster's model, observing a server, and connecting to the etcd in k3s.

pub mod etcd_client;
pub mod import;
pub mod model;
pub mod observe;
pub mod peers;
pub mod unit;

pub const DATA: &str = "/var/lib/rancher/k3s";
/// Where k3s listens for other servers, agents and `kubectl`.
pub const API_PORT: u16 = 6443;

/// The folder for a cluster's files on its servers.
pub fn directory(cluster: &str) -> String {
    format!("/etc/etcd-k3s/{cluster}")
}

/// The shell functions `datastore_authority` and `trusts_former FOLDER`.
pub const TRUST: &str = include_str!("trust.sh");
/// The shell functions `tell_options`, `tell_join_token`, `was_removed` and `as_planned [FILE]`.
pub const PROBES: &str = include_str!("probes.sh");
