//! The connection over which users and roles are looked at and changed. Each of them is a block of its own, and one connection does for all.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::Instant;

use crate::etcd::api::Api;

/// Identifies a cluster and its trusted authorities. After an authority is replaced, older certificates no longer work.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClusterKey {
    pub token: String,
    /// The authorities for clients, in PEM. None without TLS.
    pub trusted: Option<String>,
}

/// The result of the last attempt to connect to a cluster.
#[derive(Default)]
pub struct SharedConnection {
    /// The member that answered.
    pub api: Option<Api>,
    /// When no member had answered, and why.
    pub failed: Option<(Instant, String)>,
}

#[derive(Default)]
pub struct SharedConnections {
    clusters: Mutex<HashMap<ClusterKey, Arc<tokio::sync::Mutex<SharedConnection>>>>,
}

impl SharedConnections {
    /// That to this cluster. The caller holds its lock while it connects, so that others wait for the outcome.
    pub fn of(&self, cluster: ClusterKey) -> Arc<tokio::sync::Mutex<SharedConnection>> {
        let mut clusters = self.clusters.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(clusters.entry(cluster).or_default())
    }
}
