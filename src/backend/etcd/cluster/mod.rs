//! Observes and changes the servers of an `etcd_cluster`.

pub(crate) mod certificates;
pub(crate) mod cleanup;
pub(crate) mod observation;
mod preflight;
pub(crate) mod reconcile;
mod recovery;
pub(crate) mod refresh;
pub(crate) mod restore;
pub(crate) mod rollback;
pub(crate) mod servers;
pub(crate) mod survivor;
pub(crate) mod unknown_hosts_entries;

/// How long to wait for the connection to a server that is to be observed.
pub(crate) const OBSERVE_CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);
