//! Observes and changes the servers of an `etcd_cluster`.

pub(crate) mod certificates;
pub(crate) mod cleanup;
pub(crate) mod observation;
mod preflight;
mod quorum_recovery;
pub(crate) mod reconcile;
mod recovery_listeners;
pub(crate) mod recovery_routes;
pub(crate) mod refresh;
pub(crate) mod restore;
pub(crate) mod returned_servers;
pub(crate) mod server_scripts;
pub(crate) mod snapshot_rollback;
pub(crate) mod survivor_rebuild;
pub(crate) mod unknown_hosts_entries;

/// How long to wait for the connection to a server that is to be observed.
pub(crate) const OBSERVE_CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);
