//! Shared provider state: SSH connections, and the coordination of each cluster.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::mem::replace;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::contact::{AccessDenial, PendingApiConnection, ServerContact};
use super::coordination::{ClusterCoordination, SharedConnection};
use crate::config::model::server::ServerModel;
pub use crate::config::provider::CaKeysModel;
use crate::config::ssh_settings::{PinnedHostKeys, SshConfig, SshConfigError};
use crate::core::membership::k3s::shared_options::SharedOptions;
use crate::core::membership::rebootstrap::ClustersInPlan;
use crate::core::reconcile::limits::{CallLimits, Interrupted};
use crate::core::reconcile::session::Session;
use crate::fleet::newest_objects::NewestObjects;
use crate::host::{ConnectError, ConnectOptions, Host, HostFacts, HostKey, Hosts, RunError, Target};
use crate::plugin::block::Deferral;
use crate::store::stores::Stores;

/// The provider's configuration and connections, shared by its blocks. Empty until the provider is configured.
#[derive(Default)]
pub struct Connections {
    configured: RwLock<Option<Arc<ConfiguredState>>>,
    /// Whether the warning was already given that the provider's configuration is not known yet.
    reported_unknown_config: AtomicBool,
    /// The shared state of each cluster, by its token. The plan of a new k3s cluster has no token, and uses its name
    /// and addresses.
    coordination_by_token: Mutex<HashMap<String, ClusterCoordination>>,
    snapshot_stores: RwLock<Stores>,
}

struct ConfiguredState {
    ssh: SshConfig,
    /// The CA keys in the provider's configuration. `None` while they are not known.
    ca_keys_by_cluster: Option<BTreeMap<String, CaKeysModel>>,
    hosts: Hosts,
    stop_token: CancellationToken,
    /// What is known of each server, by its target without a pinned key: so a server that `etcd_server` has just
    /// reached without a pin and one that `etcd_cluster` requests with it share a connection.
    contacts: Mutex<HashMap<Target, ServerContact>>,
    /// The clusters of the current plan, by their type. They are kept here because they are compared with each other,
    /// and a new one has no token yet.
    planned_clusters_by_type: Mutex<HashMap<&'static str, ClustersInPlan>>,
    /// The pinned host key of each server that this process has tried to reach, by the server's name.
    pinned_keys: Mutex<BTreeMap<String, HostKey>>,
    newest_objects: Arc<NewestObjects>,
    /// Whether this run has reported that the SSH configuration is invalid.
    reported_invalid_ssh_config: AtomicBool,
    allow_unreachable: bool,
}

impl ConfiguredState {
    /// A server other than `server` for which this host key is pinned.
    fn other_server_with_key(&self, key: &HostKey, server: &str) -> Option<String> {
        let keys = lock_ignoring_poison(&self.pinned_keys);
        let found = keys.iter().find(|(name, pinned)| *name != server && *pinned == key);
        found.map(|(name, _)| name.clone())
    }

    fn with_contact<T>(&self, target: &Target, use_it: impl FnOnce(&mut ServerContact) -> T) -> T {
        use_it(
            lock_ignoring_poison(&self.contacts)
                .entry(target.clone().without_pins())
                .or_default(),
        )
    }
}

impl fmt::Debug for CaKeysModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuthorityKeys(…)")
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// The provider has no configuration, or one that is not known yet.
    #[error(
        "the provider's configuration is not known yet, so servers can't be reached. First apply the resources that the provider block depends on \
         (`-target`)"
    )]
    NotConfigured,
    /// The SSH configuration is invalid.
    #[error(transparent)]
    InvalidSshConfig(#[from] SshConfigError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("{Interrupted}")]
    Interrupted,
}

impl Connections {
    pub fn configure(
        &self,
        ssh: SshConfig,
        ca_keys_by_cluster: Option<BTreeMap<String, CaKeysModel>>,
        allow_unreachable: bool,
        stop_token: CancellationToken,
    ) {
        let configured = ConfiguredState {
            ssh,
            ca_keys_by_cluster,
            hosts: Hosts::new(stop_token.clone()),
            stop_token,
            contacts: Mutex::default(),
            planned_clusters_by_type: Mutex::default(),
            pinned_keys: Mutex::default(),
            newest_objects: Arc::default(),
            reported_invalid_ssh_config: AtomicBool::new(false),
            allow_unreachable,
        };
        lock_ignoring_poison(&self.coordination_by_token).clear();
        *self.configured.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(configured));
    }

    /// Sets the snapshot stores from the provider's configuration. That part may be known before the SSH settings are.
    pub fn configure_stores(&self, stores: Stores) {
        *self.snapshot_stores.write().unwrap_or_else(PoisonError::into_inner) = stores;
    }

    /// Probes the SSH port of the first hop to a server, which is its bastion if it has one. Returns that address if it
    /// accepts no connection in time. Nothing is sent there.
    pub async fn find_closed_ssh_port(&self, server: &ServerModel, time_limit: Duration) -> Option<String> {
        let target = self.ssh_target(server)?;
        let first = std::iter::successors(Some(&target), |target| target.bastion.as_deref()).last()?;
        let is_open = first.proxy_command.is_some() || first.accepts_tcp_connections(time_limit).await;
        self.with_contact(server, |contact| contact.ssh_port_is_open = is_open);
        (!is_open).then(|| first.address())
    }

    /// The address, port and bastion at which SSH reaches a server, including OpenSSH's configuration. `None` if the
    /// provider is not configured, or the settings are invalid.
    pub fn ssh_target(&self, server: &ServerModel) -> Option<Target> {
        let own = server.ssh.clone().unwrap_or_default();
        self.configured()
            .ok()?
            .ssh
            .resolve_target(&own, server.ssh_address(), PinnedHostKeys::default())
            .ok()
    }

    /// Whether this process has logged in to the server, or has found its SSH port open and was not refused.
    pub fn is_known_reachable(&self, server: &ServerModel) -> bool {
        self.with_contact(server, |contact| {
            contact.host.is_some() || contact.ssh_port_is_open && contact.access_denial.is_none()
        }) == Some(true)
    }

    /// The host of the bastion in the provider's configuration.
    pub fn bastion_host(&self) -> Option<String> {
        self.configured().ok()?.ssh.bastion_host().map(str::to_owned)
    }

    pub fn snapshot_stores(&self) -> Stores {
        self.snapshot_stores
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Begins another run in this process. Forgets the last run's reports and plans. Keeps its measurements and the
    /// objects that it created.
    pub fn begin_run(&self) {
        for coordination in lock_ignoring_poison(&self.coordination_by_token).values_mut() {
            coordination.session.begin_run();
            coordination.connections.clear();
        }
        if let Ok(configured) = self.configured() {
            configured.newest_objects.begin_run();
            lock_ignoring_poison(&configured.planned_clusters_by_type)
                .values_mut()
                .for_each(ClustersInPlan::reset);
            lock_ignoring_poison(&configured.contacts)
                .values_mut()
                .for_each(ServerContact::begin_run);
            configured.reported_invalid_ssh_config.store(false, Ordering::Relaxed);
        }
    }

    /// Calls the closure with the clusters of this type in the current plan. `None` if the provider is not configured.
    pub fn with_planned_clusters<T>(
        &self,
        kind: &'static str,
        use_them: impl FnOnce(&mut ClustersInPlan) -> T,
    ) -> Option<T> {
        let configured = self.configured().ok()?;
        let mut clusters = lock_ignoring_poison(&configured.planned_clusters_by_type);
        Some(use_them(clusters.entry(kind).or_default()))
    }

    /// The record of the Terraform objects that this process has created or planned.
    pub fn newest_objects(&self) -> Option<Arc<NewestObjects>> {
        Some(Arc::clone(&self.configured().ok()?.newest_objects))
    }

    /// The connection that the blocks for users and roles of one cluster share.
    ///
    /// # Errors
    ///
    /// If the provider is not configured.
    pub fn shared_connection(
        &self,
        token: &str,
        trusted: Option<String>,
    ) -> Result<Arc<SharedConnection>, ConnectionError> {
        self.configured()?;
        Ok(self.with_coordination(token, |cluster| {
            Arc::clone(cluster.connections.entry(trusted).or_default())
        }))
    }

    /// The reason to defer work that needs a server, while the provider's configuration is not known. `None` once it
    /// is.
    pub fn deferral(&self) -> Option<Deferral> {
        self.configured().is_err().then_some(Deferral::ProviderUnknown)
    }

    fn configured(&self) -> Result<Arc<ConfiguredState>, ConnectionError> {
        self.configured
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
            .ok_or(ConnectionError::NotConfigured)
    }

    /// Connects to the server, or reuses its connection. With `patient` it retries, as for a machine that is still
    /// being created. Scripts on the returned host may take what is left of the timeout: see [`Host::with_deadline`].
    ///
    /// # Errors
    ///
    /// If the server can't be reached in time.
    pub async fn connect(
        &self,
        server: &ServerModel,
        time_limit: Duration,
        patient: bool,
    ) -> Result<Host, ConnectionError> {
        let configured = self.configured()?;
        let deadline = Instant::now() + time_limit;
        let own = server.ssh.clone().unwrap_or_default();
        let pins = PinnedHostKeys {
            server: server.host_key.as_deref(),
            bastion: server.bastion_host_key.as_deref(),
        };
        let target = configured.ssh.resolve_target(&own, server.ssh_address(), pins)?;
        if let Some(key) = target.host_key_policy.pinned().and_then(HostKey::from_line) {
            lock_ignoring_poison(&configured.pinned_keys).insert(server.name.clone(), key);
        }
        let known = configured.with_contact(&target, |contact| contact.host.clone());
        if let Some(host) = known.filter(|host| has_pinned_host_keys(host, &target)) {
            return Ok(host.with_deadline(deadline));
        }
        let timeout = if patient {
            time_limit
        } else {
            time_limit.min(configured.ssh.connect_timeout())
        };
        let unreachable = configured.with_contact(&target, |contact| contact.recent_unreachable_error());
        if let Some(error) = unreachable.filter(|_| !patient) {
            return Err(error.into());
        }
        let options = ConnectOptions {
            timeout,
            retry: patient,
        };
        let mut connected = configured.hosts.connect(&target, options).await;
        if let Err(ConnectError::HostKeyChanged {
            presented_key, advice, ..
        }) = &mut connected
            && let Some(other) = configured.other_server_with_key(presented_key, &server.name)
        {
            *advice = format!(
                "That key is pinned for the server {other}, so this address now leads to the machine of {other}. Don't pin the key for {}. Write the \
                 present addresses of both machines into their etcd_server, and run `terraform apply`",
                server.name
            );
        }
        configured.with_contact(&target, |contact| contact.record_attempt(&connected));
        Ok(connected?.with_deadline(deadline))
    }

    /// Why this server, although it responded in this run, can't be used: it refused the provider, or the provider
    /// refused its host key.
    pub fn access_denial(&self, server: &ServerModel) -> Option<AccessDenial> {
        self.with_contact(server, |contact| contact.access_denial.clone())?
    }

    /// Records that the server allowed the login, but refused something that every change needs.
    pub fn record_access_denial(&self, server: &ServerModel, why: AccessDenial) {
        self.with_contact(server, |contact| contact.access_denial = Some(why));
    }

    /// Queries the machine's facts for a refresh. Several `etcd_server` may be one machine: a result that arrives while
    /// they wait serves them all.
    ///
    /// # Errors
    ///
    /// [`RunError`].
    pub async fn host_facts(&self, server: &ServerModel, host: &Host) -> Result<HostFacts, RunError> {
        let queried = std::time::Instant::now();
        let shared = self
            .with_contact(server, |contact| Arc::clone(&contact.cached_facts))
            .unwrap_or_default();
        let mut last = shared.lock().await;
        if let Some((_, facts)) = last.as_ref().filter(|(at, _)| *at > queried) {
            return Ok(facts.clone());
        }
        let facts = host.facts().await?;
        *last = Some((std::time::Instant::now(), facts.clone()));
        Ok(facts)
    }

    /// Keeps a connection to this server's member until its refresh takes it.
    pub fn store_preconnection(&self, server: &ServerModel, token: &str, connecting: PendingApiConnection) {
        self.with_contact(server, |contact| {
            contact
                .preconnections
                .insert((token.to_owned(), server.client_port), connecting)
        });
    }

    pub fn take_preconnection(&self, server: &ServerModel, token: &str) -> Option<PendingApiConnection> {
        self.with_contact(server, |contact| {
            contact.preconnections.remove(&(token.to_owned(), server.client_port))
        })?
    }

    /// Calls the closure with this process's record of the server. `None` if the provider is not configured, or the
    /// server's SSH configuration is invalid.
    fn with_contact<T>(&self, server: &ServerModel, use_it: impl FnOnce(&mut ServerContact) -> T) -> Option<T> {
        Some(self.configured().ok()?.with_contact(&self.ssh_target(server)?, use_it))
    }

    /// Returns true only the first time in this run, so that the caller reports once that this server denies access.
    pub fn should_report_denial(&self, server: &ServerModel) -> bool {
        let reported = self.with_contact(server, |contact| replace(&mut contact.reported_denial, true));
        !reported.unwrap_or(false)
    }

    /// Returns true only the first time in this run, so that the caller reports once that this server is unreachable,
    /// or why all servers are.
    pub fn should_report_unreachable(&self, server: &ServerModel) -> bool {
        let Ok(configured) = self.configured() else {
            return !self.reported_unknown_config.swap(true, Ordering::Relaxed);
        };
        let reported = self.with_contact(server, |contact| replace(&mut contact.reported_unreachable, true));
        !reported.unwrap_or_else(|| configured.reported_invalid_ssh_config.swap(true, Ordering::Relaxed))
    }

    /// Whether `allow_unreachable` is set, so that a refresh or a delete continues if no server of a cluster is
    /// reached.
    pub fn allows_unreachable(&self) -> bool {
        self.configured().is_ok_and(|configured| configured.allow_unreachable)
    }

    /// Whether the server was unreachable a moment ago.
    pub fn was_recently_unreachable(&self, server: &ServerModel) -> bool {
        self.with_contact(server, |contact| contact.recent_unreachable_error().is_some()) == Some(true)
    }

    /// The session of the cluster with this token.
    pub fn session(&self, token: &str) -> Arc<Session> {
        self.with_coordination(token, |cluster| Arc::clone(&cluster.session))
    }

    fn with_coordination<T>(&self, token: &str, use_it: impl FnOnce(&mut ClusterCoordination) -> T) -> T {
        use_it(
            lock_ignoring_poison(&self.coordination_by_token)
                .entry(token.to_owned())
                .or_default(),
        )
    }

    /// The deadline and Terraform's stop signal for one call.
    ///
    /// # Errors
    ///
    /// If the provider is not configured.
    pub fn call_limits(&self, deadline: Instant) -> Result<CallLimits, ConnectionError> {
        let stop_token = self.configured()?.stop_token.clone();
        Ok(CallLimits { deadline, stop_token })
    }

    /// Sleeps for `time`, unless Terraform stops the run first.
    ///
    /// # Errors
    ///
    /// [`ConnectionError::Interrupted`].
    pub async fn sleep_unless_stopped(&self, time: Duration) -> Result<(), ConnectionError> {
        let configured = self.configured()?;
        tokio::select! {
            () = tokio::time::sleep(time) => Ok(()),
            () = configured.stop_token.cancelled() => Err(ConnectionError::Interrupted),
        }
    }

    pub fn is_stop_requested(&self) -> bool {
        self.configured()
            .is_ok_and(|configured| configured.stop_token.is_cancelled())
    }

    /// The private CA keys that the provider's configuration has for a cluster. Empty if it has none, or they are not
    /// known yet.
    pub fn ca_keys(&self, cluster: &str) -> CaKeysModel {
        self.ca_keys_if_known(cluster).unwrap_or_default()
    }

    /// The private CA keys that the provider's configuration has for a cluster. `None` in a plan that does not know
    /// them yet.
    pub fn ca_keys_if_known(&self, cluster: &str) -> Option<CaKeysModel> {
        let configured = self.configured().ok()?;
        Some(
            configured
                .ca_keys_by_cluster
                .as_ref()?
                .get(cluster)
                .cloned()
                .unwrap_or_default(),
        )
    }

    /// Records a k3s server's planned shared options, and returns those that this process has planned for the others.
    pub fn exchange_shared_options(
        &self,
        cluster: &str,
        server: &str,
        own: &SharedOptions,
    ) -> BTreeMap<String, SharedOptions> {
        self.configured()
            .map(|_| self.session(cluster).plans.exchange_shared_options(server, own))
            .unwrap_or_default()
    }
}

fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether an existing connection's server and bastion presented the host keys that `target` pins, so that it can be
/// reused.
fn has_pinned_host_keys(host: &Host, target: &Target) -> bool {
    let fits = |target: &Target, key: Option<&HostKey>| {
        let pinned = target.host_key_policy.pinned().map(HostKey::from_line);
        pinned.is_none_or(|pinned| pinned.as_ref() == key)
    };
    fits(target, Some(host.host_key()))
        && target
            .bastion
            .as_deref()
            .is_none_or(|bastion| fits(bastion, host.bastion_key()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cluster_has_one_session_and_a_new_run_reaches_all() {
        let connections = Connections::default();
        connections.session("t").plans.record_cluster_stays();
        assert!(connections.session("t").plans.cluster_stays() && !connections.session("other").plans.cluster_stays());
        connections.session("other").plans.record_cluster_stays();
        connections.begin_run();
        assert!(!connections.session("t").plans.cluster_stays() && !connections.session("other").plans.cluster_stays());
    }
}
