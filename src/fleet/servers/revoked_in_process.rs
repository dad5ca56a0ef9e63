//! The certificates and roles that this process takes away, or knows to be revoked.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use parking_lot::Mutex;

use crate::core::access::Permissions;
use crate::etcd::certificates::{ExpiringSerials, RevocationList, Serial, share_a_certificate};

/// What a revocation has achieved on one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RevocationOnServer {
    Enforced,
    /// The member refuses new connections, and the open ones could not be closed.
    KeepsConnections,
    /// The numbers are on the server, and its member does not run with a list.
    AwaitsRestart,
    /// The numbers are in the list, which this etcd ignores for gRPC.
    IgnoredByGrpc,
    NoMember,
    /// Other servers know this one, and the copy of the cluster that the delete has does not.
    NotInState,
    /// The text is the error.
    NotWritten(String),
}

/// What a delete has revoked, and where.
#[derive(Clone, Default)]
pub struct Revocation {
    pub serials: ExpiringSerials,
    pub by_server: BTreeMap<String, RevocationOnServer>,
    /// The numbers that any of the servers has in `tls.unrevoked`.
    pub unrevoked: BTreeSet<Serial>,
}

/// Deletes that can share one write. A cluster is known by its servers and its client CAs, since a client certificate
/// lacks its token.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct RevocationBatch {
    pub servers: Vec<String>,
    pub trusted_client_cas: String,
    pub closes_connections: bool,
}

#[derive(Default)]
pub struct RevokedInProcess {
    serials_by_batch: Mutex<HashMap<RevocationBatch, ExpiringSerials>>,
    revoked_earlier: Mutex<BTreeSet<Serial>>,
    /// One delete writes at a time, for all that wait. It has the last write of each batch.
    pub turn: tokio::sync::Mutex<HashMap<RevocationBatch, Revocation>>,
    /// When the last closing of the clients' connections began.
    pub last_closings: tokio::sync::Mutex<HashMap<RevocationBatch, Instant>>,
    /// What each deleted role allowed, by its cluster's token and its name.
    pub deleted_roles: Mutex<HashMap<(String, String), Permissions>>,
}

impl RevokedInProcess {
    /// Adds to the batch's numbers, and returns all of them.
    pub fn add(&self, batch: &RevocationBatch, serials: &ExpiringSerials) -> ExpiringSerials {
        let mut by_batch = self.serials_by_batch.lock();
        let all = by_batch.entry(batch.clone()).or_default();
        *all = std::mem::take(all).with(serials);
        all.clone()
    }

    /// Adds numbers that no server may have, for the members that this apply starts.
    pub fn hand_over(&self, trusted_client_cas: &str, serials: &ExpiringSerials) {
        let trusted_client_cas = trusted_client_cas.to_owned();
        self.add(&RevocationBatch { servers: Vec::new(), trusted_client_cas, closes_connections: false }, serials);
    }

    /// What the deletes of this process have revoked in the cluster with these client CAs, whether or not a server took it.
    pub fn of_cluster(&self, trusted_client_cas: &str) -> ExpiringSerials {
        let by_batch = self.serials_by_batch.lock();
        let own =
            by_batch.iter().filter(|(batch, _)| share_a_certificate(&batch.trusted_client_cas, trusted_client_cas));
        own.fold(ExpiringSerials::default(), |all, (_, serials)| all.with(serials))
    }

    /// Notes what a state or a server knows to be revoked, so that no login uses it.
    pub fn note(&self, list: RevocationList) {
        self.revoked_earlier.lock().extend(list.configured.into_iter().chain(list.deleted));
    }

    pub fn contains(&self, serial: &Serial) -> bool {
        self.revoked_earlier.lock().contains(serial)
            || self.serials_by_batch.lock().values().any(|serials| serials.contains(serial))
    }
}
