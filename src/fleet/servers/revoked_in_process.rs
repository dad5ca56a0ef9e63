//! The certificates that the deletes of this process revoke.

use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;

use crate::etcd::certificates::{ExpiringSerials, Serial};

/// What a revocation has achieved on one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RevocationOnServer {
    Enforced,
    /// The numbers are on the server, and its member does not run with a list.
    AwaitsRestart,
    /// The numbers are in the list, which this etcd ignores for gRPC.
    IgnoredByGrpc,
    NoMember,
    /// The text is the error.
    NotWritten(String),
}

pub type RevocationsByServer = BTreeMap<String, RevocationOnServer>;

/// The last write for each cluster, with the numbers that it had.
pub type LastWrites = HashMap<String, (ExpiringSerials, RevocationsByServer)>;

/// A cluster is known by its servers' names and its client CAs, since a client certificate lacks its token.
#[derive(Default)]
pub struct RevokedInProcess {
    serials_by_cluster: Mutex<HashMap<String, ExpiringSerials>>,
    /// One delete writes at a time, for all that wait.
    pub turn: tokio::sync::Mutex<LastWrites>,
}

impl RevokedInProcess {
    /// Adds to the cluster's numbers, and returns all of them.
    pub fn add(&self, cluster: &str, serials: &ExpiringSerials) -> ExpiringSerials {
        let mut by_cluster = self.serials_by_cluster.lock();
        let all = by_cluster.entry(cluster.to_owned()).or_default();
        *all = std::mem::take(all).with(serials);
        all.clone()
    }

    pub fn contains(&self, serial: &Serial) -> bool {
        self.serials_by_cluster.lock().values().any(|serials| serials.contains(serial))
    }
}
