//! This process's memory of one cluster: its session, and the connections that `reconcile` may not know.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::ambient::pauses;
use crate::config::schema::server::SshOverrides;
use crate::core::membership::member_state::MemberState;
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::core::reconcile::pauses::PauseCounter;
use crate::etcd::api::{HttpPageClient, MemberApi, RunningClientPortLookup};
use crate::plugin::block::OriginalMap;

pub(super) struct ClusterSharedState {
    pub session: Arc<ClusterSession>,
    /// The shared connections, by the trusted client CAs in PEM, or `None` without TLS. After a CA is replaced, older
    /// certificates no longer work.
    pub etcd_connections_by_trusted_cas: HashMap<Option<String>, Arc<SharedEtcdConnection>>,
    /// The SSH routes that the cluster's plan changes, by server.
    pub planned_routes: BTreeMap<String, SshOverrides>,
    pub original_servers: OriginalMap,
}

impl Default for ClusterSharedState {
    fn default() -> Self {
        let session = Arc::new(ClusterSession::new(PauseCounter::new(pauses::count)));
        Self {
            session,
            etcd_connections_by_trusted_cas: HashMap::new(),
            planned_routes: BTreeMap::new(),
            original_servers: OriginalMap::default(),
        }
    }
}

/// One connection to a cluster, shared by all its user and role blocks. A block holds a lock while it connects, so that
/// the others wait for the outcome.
#[derive(Default)]
pub struct SharedEtcdConnection {
    /// The connections that the updates of the members share.
    pub connections_by_member: ConnectionsByMember,
    /// When the last connection attempt ended, with the member that responded or the reason why none did.
    pub last_connection_attempt: Mutex<Option<(Instant, Result<MemberApi, String>)>>,
    /// When a refresh gave up on reaching the cluster, and why.
    pub last_outage: Mutex<Option<(Instant, ClusterOutage)>>,
    /// The prefixes that had an ownership record when a key last listed them, and the revision of that listing.
    pub listed_prefixes: parking_lot::Mutex<(Vec<String>, i64)>,
    /// The member states that the first delete of this run observed, by server.
    pub member_states_at_first_delete: Mutex<BTreeMap<String, MemberState>>,
}

#[derive(Clone)]
pub enum ClusterOutage {
    /// The client certificates of etcd's user root have expired.
    RootUserCertificatesExpired,
    NoQuorum(String),
}

pub type ConnectionsByMember = Arc<parking_lot::Mutex<BTreeMap<String, Arc<MemberConnections>>>>;

/// The open connections to one member. A caller waits for a connection that another one is making.
pub struct MemberConnections {
    pub running_port_lookup: RunningClientPortLookup,
    pub grpc_api: Mutex<Option<MemberApi>>,
    pub http_client: tokio::sync::OnceCell<HttpPageClient>,
}
