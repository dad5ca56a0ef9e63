//! This process's memory of one cluster: its session, and the connections that `reconcile` may not know.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::core::reconcile::session::Session;
use crate::etcd::api::Api;

#[derive(Default)]
pub(super) struct Coordination {
    pub session: Arc<Session>,
    /// By the trusted authorities for clients, in PEM, or `None` without TLS. After an authority is replaced, older certificates no longer work.
    pub connections: HashMap<Option<String>, Arc<Mutex<SharedConnection>>>,
}

/// The result of the last attempt to connect to a cluster. Each user and role is a block of its own, and one connection does for all.
#[derive(Default)]
pub struct SharedConnection {
    /// The member that answered.
    pub api: Option<Api>,
    /// When no member had answered, and why.
    pub failed: Option<(Instant, String)>,
}
