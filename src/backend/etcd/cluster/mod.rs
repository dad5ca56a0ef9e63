//! Observes and changes the servers of an `etcd_cluster`.

pub(crate) mod certificates;
pub(crate) mod cleanup;
pub(crate) mod observation;
mod preflight;
pub(crate) mod reconcile;
mod recovering;
pub(crate) mod refreshing;
pub(crate) mod restoring;
pub(crate) mod rolling_back;
pub(crate) mod servers;
pub(crate) mod strangers;
pub(crate) mod survivor;

/// How long a server may take to be reached for an observation.
pub(crate) const READ: std::time::Duration = std::time::Duration::from_secs(20);
