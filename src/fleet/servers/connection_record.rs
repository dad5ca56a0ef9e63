//! This process's memory of one server. It is not part of a session: an `etcd_server` has no cluster, and clusters may
//! share a server.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio_util::task::AbortOnDropHandle;

use crate::core::membership::cluster_token::ClusterTokenBuf;
use crate::etcd::api::MemberApi;
use crate::host::{ConnectError, Host, HostFacts};

/// How long a server that did not respond counts as unreachable without another attempt. Each block connects to the
/// same servers, and must not wait for a dead one again.
const UNREACHABLE_CACHE_TTL: Duration = Duration::from_secs(30);

/// Why a server that responds can't be used.
#[derive(Clone, Debug)]
pub enum SshAccessDenial {
    /// The login, the host key or becoming root failed with this error.
    LoginOrSudoFailed(String),
    /// The server's SSH daemon does not forward connections to etcd.
    TcpForwardingDisabled,
}

/// A connection to a member that is being made in the background.
pub type PendingEtcdApiConnection = AbortOnDropHandle<Option<MemberApi>>;

#[derive(Default)]
pub(super) struct ServerConnectionRecord {
    /// Connections that were made in advance for a member's refresh, by the cluster's token and the client port.
    pub pending_etcd_connections: HashMap<(ClusterTokenBuf, u16), PendingEtcdApiConnection>,
    pub connected_host: Option<Host>,
    /// Whether the plan of a new server has found its SSH port open.
    pub ssh_port_is_open: bool,
    /// The machine's facts from the last refresh, and when they arrived. The lock is held while they are queried.
    pub cached_host_facts: Arc<tokio::sync::Mutex<Option<(Instant, HostFacts)>>>,
    /// The time and error of the last connection attempt that got no response.
    last_unreachable_error: Option<(Instant, ConnectError)>,
    pub ssh_access_denial: Option<SshAccessDenial>,
    /// Whether this run has reported that the server is unreachable. Only the first block that notices does.
    pub has_reported_unreachable: bool,
    pub has_reported_access_denial: bool,
}

impl ServerConnectionRecord {
    pub(super) fn reset_for_new_terraform_run(&mut self) {
        self.ssh_access_denial = None;
        self.has_reported_unreachable = false;
        self.has_reported_access_denial = false;
        self.pending_etcd_connections.clear();
    }

    /// The connection error, if the server failed to respond within [`UNREACHABLE_CACHE_TTL`].
    pub(super) fn recent_unreachable_error(&self) -> Option<ConnectError> {
        let (failed_at, error) = self.last_unreachable_error.as_ref()?;
        (failed_at.elapsed() < UNREACHABLE_CACHE_TTL).then(|| error.clone())
    }

    /// Records a connection attempt. A server that responded, even with a refused login, is tried again.
    pub(super) fn record_connection_attempt(&mut self, attempt: &Result<Host, ConnectError>) {
        match attempt {
            Ok(host) => {
                self.connected_host = Some(host.clone());
                self.ssh_access_denial = None;
            }
            Err(error) => {
                if matches!(error, ConnectError::Unreachable { .. } | ConnectError::TimedOut { .. }) {
                    self.last_unreachable_error = Some((Instant::now(), error.clone()));
                }
                if error.is_login_or_host_key_refusal() {
                    self.ssh_access_denial = Some(SshAccessDenial::LoginOrSudoFailed(error.to_string()));
                }
            }
        }
    }
}
