//! This process's memory of one cluster: its session, and the connections that `reconcile` may not know.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::core::membership::member_state::MemberState;
use crate::core::reconcile::session::Session;
use crate::etcd::api::MemberApi;

#[derive(Default)]
pub(super) struct ClusterCoordination {
    pub session: Arc<Session>,
    /// By the trusted authorities for clients, in PEM, or `None` without TLS. After an authority is replaced, older certificates no longer work.
    pub connections: HashMap<Option<String>, Arc<SharedConnection>>,
}

/// Each user and role is a block of its own, and one connection does for all. A block holds a lock while it tries, so that the others wait for the
/// outcome.
#[derive(Default)]
pub struct SharedConnection {
    /// When the last attempt to connect ended, with the member that answered or the reason that none did.
    pub last_attempt: Mutex<Option<(Instant, Result<MemberApi, String>)>>,
    /// When a refresh gave up, and why.
    pub last_outage: Mutex<Option<(Instant, ClusterOutage)>>,
    /// The standings that the first delete of this run found, by server.
    pub member_states: Mutex<BTreeMap<String, MemberState>>,
}

#[derive(Clone)]
pub enum ClusterOutage {
    /// Root's certificates have expired.
    CertificatesExpired,
    NoQuorum(String),
}
