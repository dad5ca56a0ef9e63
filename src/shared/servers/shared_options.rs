//! The shared options that this process has planned for the servers of a cluster. Terraform plans server by server; the one that is planned later
//! learns of the others.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, PoisonError};

use crate::membership::k3s::shared::Shared;

#[derive(Default)]
pub struct SharedOptions {
    clusters: Mutex<HashMap<String, BTreeMap<String, Shared>>>,
}

impl SharedOptions {
    /// Another run begins.
    pub fn forget(&self) {
        self.clusters.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Notes what a server is to have, and says what the others are.
    pub fn note(&self, cluster: &str, server: &str, own: &Shared) -> BTreeMap<String, Shared> {
        let mut clusters = self.clusters.lock().unwrap_or_else(PoisonError::into_inner);
        let servers = clusters.entry(cluster.to_owned()).or_default();
        servers.insert(server.to_owned(), own.clone());
        let others = servers.iter().filter(|(name, _)| *name != server);
        others.map(|(name, one)| (name.clone(), one.clone())).collect()
    }
}
