//! This process's memory of one server. It is not part of a session: an `etcd_server` has no cluster, and clusters may share a server.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio_util::task::AbortOnDropHandle;

use crate::etcd::api::MemberApi;
use crate::host::{ConnectError, Host, HostFacts};

/// How long a server that did not answer counts as one that does not. Each block asks for the same servers, and must not wait for a dead one again.
const UNREACHABLE_CACHE_TTL: Duration = Duration::from_secs(30);

/// The reason why a server that answers can't be used.
#[derive(Clone, Debug)]
pub enum AccessDenial {
    /// The login, the host key or becoming root failed with this error.
    LoginOrSudo(String),
    /// Its SSH server allows no connection to etcd.
    TcpForwarding,
}

/// A connection to a member that is being made in the background.
pub type PendingApiConnection = AbortOnDropHandle<Option<MemberApi>>;

#[derive(Default)]
pub(super) struct ServerContact {
    /// Connections that wait for a member's refresh, by the cluster's token and the client port.
    pub preconnections: HashMap<(String, u16), PendingApiConnection>,
    pub host: Option<Host>,
    /// Whether the plan of a new server has found its SSH port open.
    pub ssh_port_is_open: bool,
    /// The last facts of a refresh, and when they came. The lock is held while they are asked for.
    pub cached_facts: Arc<tokio::sync::Mutex<Option<(Instant, HostFacts)>>>,
    /// The last connection attempt that got no answer.
    last_unreachable_error: Option<(Instant, ConnectError)>,
    pub access_denial: Option<AccessDenial>,
    /// A problem is reported once in a run, by the first block that sees it.
    pub reported_unreachable: bool,
    pub reported_denial: bool,
}

impl ServerContact {
    pub(super) fn begin_run(&mut self) {
        (self.access_denial, self.reported_unreachable, self.reported_denial) = (None, false, false);
        self.preconnections.clear();
    }

    /// Why the server did not answer a moment ago.
    pub(super) fn recent_unreachable_error(&self) -> Option<ConnectError> {
        let (at, error) = self.last_unreachable_error.as_ref()?;
        (at.elapsed() < UNREACHABLE_CACHE_TTL).then(|| error.clone())
    }

    /// Records a connection attempt. A server that answered, even with a refused login, is tried again.
    pub(super) fn record_attempt(&mut self, attempt: &Result<Host, ConnectError>) {
        match attempt {
            Ok(host) => (self.host, self.access_denial) = (Some(host.clone()), None),
            Err(error) => {
                if matches!(error, ConnectError::Unreachable { .. } | ConnectError::TimedOut { .. }) {
                    self.last_unreachable_error = Some((Instant::now(), error.clone()));
                }
                if error.is_refusal() {
                    self.access_denial = Some(AccessDenial::LoginOrSudo(error.to_string()));
                }
            }
        }
    }
}
