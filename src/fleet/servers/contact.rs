//! This process's memory of one server. It is not part of a session: an `etcd_server` has no cluster, and clusters may share a server.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio_util::task::AbortOnDropHandle;

use crate::etcd::api::Api;
use crate::host::{ConnectError, Host, HostFacts};

/// How long a server that did not answer counts as one that does not. Each block asks for the same servers, and must not wait for a dead one again.
const FOR: Duration = Duration::from_secs(30);

/// The reason why a server that answers can't be used.
#[derive(Clone, Debug)]
pub enum Denied {
    /// The login, the host key or becoming root failed with this error.
    Access(String),
    /// Its SSH server allows no connection to etcd.
    Tunnels,
}

/// A connection to a member that is being made in the background.
pub type Connecting = AbortOnDropHandle<Option<Api>>;

#[derive(Default)]
pub(super) struct Contact {
    /// Connections that wait for a member's refresh, by the cluster's token and the client port.
    pub ahead: HashMap<(String, u16), Connecting>,
    pub host: Option<Host>,
    /// Whether the plan of a new server has found its SSH port open.
    pub is_open: bool,
    /// The last facts of a refresh, and when they came. The lock is held while they are asked for.
    pub facts: Arc<tokio::sync::Mutex<Option<(Instant, HostFacts)>>>,
    /// The last connection attempt that got no answer.
    unreached: Option<(Instant, ConnectError)>,
    pub denied: Option<Denied>,
    /// A problem is reported once in a run, by the first block that sees it.
    pub reported_unreachable: bool,
    pub reported_denial: bool,
}

impl Contact {
    pub(super) fn new_run(&mut self) {
        (self.denied, self.reported_unreachable, self.reported_denial) = (None, false, false);
        self.ahead.clear();
    }

    /// Why the server did not answer a moment ago.
    pub(super) fn unreached(&self) -> Option<ConnectError> {
        let (at, error) = self.unreached.as_ref()?;
        (at.elapsed() < FOR).then(|| error.clone())
    }

    /// Records a connection attempt. A server that answered, even with a refused login, is tried again.
    pub(super) fn note(&mut self, attempt: &Result<Host, ConnectError>) {
        match attempt {
            Ok(host) => (self.host, self.denied) = (Some(host.clone()), None),
            Err(error) => {
                if matches!(error, ConnectError::Unreachable { .. } | ConnectError::TimedOut { .. }) {
                    self.unreached = Some((Instant::now(), error.clone()));
                }
                if error.is_refusal() {
                    self.denied = Some(Denied::Access(error.to_string()));
                }
            }
        }
    }
}
