//! Shared provider state: SSH connections, and the coordination of each cluster.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::shared_connection::SharedConnections;
use super::shared_options::SharedOptions;
use super::ssh_settings::{ConfigError, Pins, SshConfig};
use super::unreached::Unreached;
use crate::host::{ConnectError, ConnectOptions, Host, HostKey, Hosts, Target};
use crate::membership::k3s::shared::Shared;
use crate::membership::refounding::Clusters;
use crate::plugin::block::Deferral;
use crate::reconcile::limits::{Limits, Stopped};
use crate::reconcile::session::{Session, Sessions};
use crate::shared::model::server::ServerModel;
use crate::shared::ownership::newest::Newest;
pub use crate::shared::schema::provider::AuthorityKeys;
use crate::shared::snapshot::stores::Stores;

/// The provider's configuration and connections, shared by its blocks. Empty until the provider is configured.
#[derive(Default)]
pub struct Connections {
    configured: RwLock<Option<Arc<Configured>>>,
    /// Whether it was said that the configuration is not known yet.
    said_unknown: AtomicBool,
    sessions: Sessions,
    stores: RwLock<Stores>,
}

/// A problem that is reported once in a run, by the first block that sees it.
#[derive(PartialEq, Eq, Hash)]
enum Saying {
    Configuration,
    Unreached(Target),
    Refusing(Target),
}

/// The reason why a server that answers can't be used.
#[derive(Clone, Debug)]
pub enum Denied {
    /// The login, the host key or becoming root failed with this error.
    Access(String),
    /// Its SSH server allows no connection to etcd.
    Tunnels,
}

struct Configured {
    ssh: SshConfig,
    authorities: BTreeMap<String, AuthorityKeys>,
    hosts: Hosts,
    stop: CancellationToken,
    /// Hosts that were reached in this process, by their target without a pinned key: a server that `etcd_server`
    /// has just reached without a pin and one that `etcd_cluster` asks for with it share a connection.
    reached: Mutex<HashMap<Target, Host>>,
    unreached: Unreached,
    /// Why servers answered and refused us, or why we must refuse them, by their targets without pinned keys.
    refusing: Mutex<HashMap<Target, Denied>>,
    shared_options: SharedOptions,
    /// The clusters of the plan that is being made, by their kind.
    clusters: Mutex<HashMap<&'static str, Clusters>>,
    newest: Arc<Newest>,
    shared_connections: Arc<SharedConnections>,
    /// The problems that this run has reported.
    said: Mutex<HashSet<Saying>>,
    allow_unreachable: bool,
}

impl fmt::Debug for AuthorityKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuthorityKeys(…)")
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// The provider has no configuration, or one that is not known yet.
    #[error("the provider's configuration is not known yet, so servers can't be reached")]
    NotConfigured,
    /// The SSH configuration is of no use.
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("{Stopped}")]
    Stopped,
}

impl Connections {
    pub fn configure(
        &self,
        ssh: SshConfig,
        authorities: BTreeMap<String, AuthorityKeys>,
        allow_unreachable: bool,
        stop: CancellationToken,
    ) {
        let configured = Configured {
            ssh,
            authorities,
            hosts: Hosts::new(stop.clone()),
            stop,
            reached: Mutex::default(),
            unreached: Unreached::default(),
            refusing: Mutex::default(),
            shared_options: SharedOptions::default(),
            clusters: Mutex::default(),
            newest: Arc::default(),
            shared_connections: Arc::default(),
            said: Mutex::default(),
            allow_unreachable,
        };
        self.sessions.clear();
        *self.configured.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(configured));
    }

    /// Takes the part of the configuration that is about snapshots. It may be known before that of SSH.
    pub fn configure_stores(&self, stores: Stores) {
        *self.stores.write().unwrap_or_else(PoisonError::into_inner) = stores;
    }

    pub fn stores(&self) -> Stores {
        self.stores.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Begins another run in this process. Forgets the last run's reports and plans. Keeps its measurements and the objects that it created.
    pub fn new_run(&self) {
        self.sessions.new_run();
        if let Ok(configured) = self.configured() {
            configured.newest.new_run();
            configured.shared_options.forget();
            let mut clusters = configured.clusters.lock().unwrap_or_else(PoisonError::into_inner);
            clusters.values_mut().for_each(Clusters::forget);
            let mut refusing = configured.refusing.lock().unwrap_or_else(PoisonError::into_inner);
            refusing.clear();
            configured.said.lock().unwrap_or_else(PoisonError::into_inner).clear();
        }
    }

    /// The clusters of this kind in the plan that is being made.
    pub fn clusters<T>(&self, kind: &'static str, use_them: impl FnOnce(&mut Clusters) -> T) -> Option<T> {
        let configured = self.configured().ok()?;
        let mut clusters = configured.clusters.lock().unwrap_or_else(PoisonError::into_inner);
        Some(use_them(clusters.entry(kind).or_default()))
    }

    /// Which objects of Terraform's this process has created or planned.
    pub fn newest(&self) -> Option<Arc<Newest>> {
        Some(Arc::clone(&self.configured().ok()?.newest))
    }

    /// The connections over which users and roles are looked at and changed.
    ///
    /// # Errors
    /// If the provider is not configured.
    pub fn shared_connections(&self) -> Result<Arc<SharedConnections>, ConnectionError> {
        Ok(Arc::clone(&self.configured()?.shared_connections))
    }

    /// That what needs a server has to wait, as long as the provider's configuration is not known.
    pub fn defers(&self) -> Option<Deferral> {
        self.configured().is_err().then_some(Deferral::ProviderUnknown)
    }

    fn configured(&self) -> Result<Arc<Configured>, ConnectionError> {
        self.configured
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
            .ok_or(ConnectionError::NotConfigured)
    }

    /// The server, connected. With `patient` it is waited for as for a machine that is only just being created.
    ///
    /// # Errors
    /// If it can't be reached within that time.
    pub async fn connect(
        &self,
        server: &ServerModel,
        within: Duration,
        patient: bool,
    ) -> Result<Host, ConnectionError> {
        let configured = self.configured()?;
        let own = server.ssh.clone().unwrap_or_default();
        let pins = Pins {
            server: server.host_key.as_deref(),
            bastion: server.bastion_host_key.as_deref(),
        };
        let target = configured.ssh.target(&own, server.ssh_address(), pins)?;
        let shared = target.clone().without_pins();
        let reached = || configured.reached.lock().unwrap_or_else(PoisonError::into_inner);
        let known = reached().get(&shared).cloned();
        if let Some(host) = known.filter(|host| shows_what_is_pinned(host, &target)) {
            return Ok(host);
        }
        let timeout = if patient {
            within
        } else {
            within.min(configured.ssh.connect_timeout())
        };
        if let Some(error) = configured.unreached.recently(&shared).filter(|_| !patient) {
            return Err(error.into());
        }
        let options = ConnectOptions {
            timeout,
            retry: patient,
        };
        let connected = configured.hosts.connect(&target, options).await;
        let refusing = || configured.refusing.lock().unwrap_or_else(PoisonError::into_inner);
        let host = connected.inspect_err(|error| {
            configured.unreached.note(&shared, error);
            if error.is_refusal() {
                refusing().insert(shared.clone(), Denied::Access(error.to_string()));
            }
        })?;
        refusing().remove(&shared);
        reached().insert(shared, host.clone());
        Ok(host)
    }

    /// Why this server, asked in this run, answered and refused us, or is one that we must refuse.
    pub fn refused_by(&self, server: &ServerModel) -> Option<Denied> {
        self.refusing(server, |refusing, target| refusing.get(&target).cloned())?
    }

    /// The server let us log in, and refused something that each change needs.
    pub fn note_refusal(&self, server: &ServerModel, why: Denied) {
        self.refusing(server, |refusing, target| refusing.insert(target, why));
    }

    fn refusing<T>(
        &self,
        server: &ServerModel,
        use_them: impl FnOnce(&mut HashMap<Target, Denied>, Target) -> T,
    ) -> Option<T> {
        let configured = self.configured().ok()?;
        let own = server.ssh.clone().unwrap_or_default();
        let target = configured.ssh.target(&own, server.ssh_address(), Pins::default());
        let mut refusing = configured.refusing.lock().unwrap_or_else(PoisonError::into_inner);
        Some(use_them(&mut refusing, target.ok()?.without_pins()))
    }

    /// Whether it was not said yet in this run that this server refuses the login. The caller says it.
    pub fn says_refusal_first(&self, server: &ServerModel) -> bool {
        let Ok(configured) = self.configured() else { return true };
        let own = server.ssh.clone().unwrap_or_default();
        let target = configured.ssh.target(&own, server.ssh_address(), Pins::default());
        let mut said = configured.said.lock().unwrap_or_else(PoisonError::into_inner);
        target.map_or(true, |target| said.insert(Saying::Refusing(target.without_pins())))
    }

    /// Whether it was not said yet in this run that this server can't be reached, or why no server can. The caller says it.
    pub fn says_first(&self, server: &ServerModel) -> bool {
        let Ok(configured) = self.configured() else {
            return !self.said_unknown.swap(true, Ordering::Relaxed);
        };
        let own = server.ssh.clone().unwrap_or_default();
        let saying = match configured.ssh.target(&own, server.ssh_address(), Pins::default()) {
            Ok(target) => Saying::Unreached(target.without_pins()),
            Err(_) => Saying::Configuration,
        };
        let mut said = configured.said.lock().unwrap_or_else(PoisonError::into_inner);
        said.insert(saying)
    }

    /// Whether a refresh may go on where no server of a cluster is reached.
    pub fn allows_unreachable(&self) -> bool {
        self.configured().is_ok_and(|configured| configured.allow_unreachable)
    }

    /// Whether the server was unreachable a moment ago.
    pub fn is_unreached(&self, server: &ServerModel) -> bool {
        let own = server.ssh.clone().unwrap_or_default();
        let target = self.configured().ok().and_then(|configured| {
            let target = configured
                .ssh
                .target(&own, server.ssh_address(), Pins::default())
                .ok()?;
            configured.unreached.recently(&target.without_pins())
        });
        target.is_some()
    }

    /// The coordination of the cluster with this token.
    pub fn session(&self, token: &str) -> Arc<Session> {
        self.sessions.of(token)
    }

    /// The limits of a call that must be done by then.
    ///
    /// # Errors
    /// If the provider is not configured.
    pub fn limits(&self, deadline: Instant) -> Result<Limits, ConnectionError> {
        let stop = self.configured()?.stop.clone();
        Ok(Limits { deadline, stop })
    }

    /// Waits, unless Terraform asks to stop.
    ///
    /// # Errors
    /// [`ConnectionError::Stopped`].
    pub async fn pause(&self, time: Duration) -> Result<(), ConnectionError> {
        let configured = self.configured()?;
        tokio::select! {
            () = tokio::time::sleep(time) => Ok(()),
            () = configured.stop.cancelled() => Err(ConnectionError::Stopped),
        }
    }

    pub fn stopped(&self) -> bool {
        self.configured().is_ok_and(|configured| configured.stop.is_cancelled())
    }

    /// The private keys that the provider was given for a cluster.
    pub fn authority_keys(&self, cluster: &str) -> AuthorityKeys {
        self.configured()
            .ok()
            .and_then(|configured| configured.authorities.get(cluster).cloned())
            .unwrap_or_default()
    }

    /// Records a server's planned shared options, and returns those that this process has planned for the others.
    pub fn shared_options(&self, cluster: &str, server: &str, own: &Shared) -> BTreeMap<String, Shared> {
        self.configured()
            .map(|configured| configured.shared_options.note(cluster, server, own))
            .unwrap_or_default()
    }
}

/// Whether a connection that another call made is one to the machine, and through the bastion, whose keys are pinned now.
fn shows_what_is_pinned(host: &Host, target: &Target) -> bool {
    let fits = |target: &Target, key: Option<&HostKey>| {
        let pinned = target.host_keys.pinned().map(HostKey::from_line);
        pinned.is_none_or(|pinned| pinned.as_ref() == key)
    };
    fits(target, Some(host.host_key()))
        && target
            .bastion
            .as_deref()
            .is_none_or(|bastion| fits(bastion, host.bastion_key()))
}
