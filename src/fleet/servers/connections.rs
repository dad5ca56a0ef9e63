//! Shared provider state: SSH connections, and the coordination of each cluster.

mod records;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::cluster_shared_state::{ClusterSharedState, SharedEtcdConnection};
use super::connection_record::ServerConnectionRecord;
use super::revoked_in_process::RevokedInProcess;
use crate::config::model::server::ServerModel;
use crate::config::schema::cluster::CLUSTER;
use crate::config::ssh_settings::{HostKeysPinnedInState, SshConfig, SshConfigError};
use crate::core::membership::bootstrap::accidental_rebootstrap::ClustersInPlan;
use crate::core::membership::cluster_token::{ClusterToken, ClusterTokenBuf};
use crate::core::membership::k3s::cluster_wide_options::ClusterWideOptions;
use crate::core::reconcile::call_limits::{DeadlineAndCancellation, Interrupted};
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::core::reconcile::deadline::Deadline;
use crate::fleet::newest_terraform_objects::NewestTerraformObjects;
use crate::host::{ConnectError, ConnectOptions, Host, HostKey, SshConnectionPool, SshTarget};
use crate::plugin::block::{Deferral, OriginalMap};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::Value;
use crate::store::store_selection::Stores;

pub use crate::config::provider::CaKeysModel;

/// What to do if a server does not accept a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectMode {
    /// Give up after one attempt, or at once if the server was unreachable a moment ago.
    FailFast,
    /// Retry until the time limit, since the machine may still be booting.
    WaitForBoot,
}

impl ConnectMode {
    /// Waits for the machine only if it may be booting.
    pub fn wait_if(may_be_booting: bool) -> Self {
        if may_be_booting { Self::WaitForBoot } else { Self::FailFast }
    }
}

/// The provider's configuration and connections, shared by its blocks. Empty until the provider is configured.
#[derive(Default)]
pub struct Connections {
    configured_state: RwLock<Option<Arc<ConfiguredProviderState>>>,
    /// Whether the warning was already given that the provider's configuration is not known yet.
    has_warned_of_unknown_config: AtomicBool,
    /// Whether this process serves an offline plan, and must not connect to any server.
    is_offline: AtomicBool,
    /// The shared state of each cluster, by its token. The plan of a new k3s cluster has no token, and uses its name
    /// and addresses.
    shared_state_by_cluster_token: Mutex<HashMap<ClusterTokenBuf, ClusterSharedState>>,
    snapshot_stores: RwLock<Stores>,
    shared_warnings: Mutex<Vec<Diagnostic>>,
    revoked_in_process: Mutex<Arc<RevokedInProcess>>,
}

struct ConfiguredProviderState {
    ssh_config: SshConfig,
    /// The CA keys in the provider's configuration. `None` while they are not known.
    ca_keys_by_cluster: Option<BTreeMap<String, CaKeysModel>>,
    ssh_connection_pool: SshConnectionPool,
    stop_token: CancellationToken,
    /// What is known of each server, by its target without a pinned key: so a server that `etcd_server` has just
    /// reached without a pin and one that `etcd_cluster` requests with it share a connection.
    records_by_ssh_target: Mutex<HashMap<SshTarget, ServerConnectionRecord>>,
    /// The clusters of the current plan, by their type. They are kept here because they are compared with each other,
    /// and a new one has no token yet.
    planned_clusters_by_resource_type: Mutex<HashMap<&'static str, ClustersInPlan>>,
    /// The pinned host key of each server that this process has tried to reach, by the server's name.
    pinned_host_keys_by_server: Mutex<BTreeMap<String, HostKey>>,
    newest_terraform_objects: Arc<NewestTerraformObjects>,
    /// Whether this run has reported that the SSH configuration is invalid, so that only one block reports it.
    has_reported_invalid_ssh_config: AtomicBool,
    allow_unreachable: bool,
}

impl ConfiguredProviderState {
    /// A server other than `server` for which this host key is pinned.
    fn other_server_with_same_host_key(&self, key: &HostKey, server: &str) -> Option<String> {
        let keys = self.pinned_host_keys_by_server.lock();
        let owner = keys.iter().find(|(name, pinned)| *name != server && *pinned == key);
        owner.map(|(name, _)| name.clone())
    }

    fn with_connection_record<T>(
        &self,
        target: &SshTarget,
        access: impl FnOnce(&mut ServerConnectionRecord) -> T,
    ) -> T {
        access(self.records_by_ssh_target.lock().entry(target.clone().without_pinned_host_keys()).or_default())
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
    ProviderNotConfigured,
    #[error("with ETCD_OFFLINE=true, the plan connects to no server")]
    Offline,
    /// The SSH configuration is invalid.
    #[error(transparent)]
    InvalidSshConfig(#[from] SshConfigError),
    #[error(transparent)]
    SshConnectFailed(#[from] ConnectError),
    #[error("{Interrupted}")]
    Interrupted,
}

impl Connections {
    pub fn configure(
        &self,
        ssh_config: SshConfig,
        ca_keys_by_cluster: Option<BTreeMap<String, CaKeysModel>>,
        allow_unreachable: bool,
        stop_token: CancellationToken,
    ) {
        let configured = ConfiguredProviderState {
            ssh_config,
            ca_keys_by_cluster,
            ssh_connection_pool: SshConnectionPool::new(stop_token.clone()),
            stop_token,
            records_by_ssh_target: Mutex::default(),
            planned_clusters_by_resource_type: Mutex::default(),
            pinned_host_keys_by_server: Mutex::default(),
            newest_terraform_objects: Arc::default(),
            has_reported_invalid_ssh_config: AtomicBool::new(false),
            allow_unreachable,
        };
        self.shared_state_by_cluster_token.lock().clear();
        *self.configured_state.write() = Some(Arc::new(configured));
    }

    pub(crate) fn go_offline(&self) {
        self.is_offline.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_offline(&self) -> bool {
        self.is_offline.load(Ordering::Relaxed)
    }

    /// Sets the snapshot stores from the provider's configuration. That part may be known before the SSH settings are.
    pub fn configure_snapshot_stores(&self, stores: Stores) {
        *self.snapshot_stores.write() = stores;
    }

    /// The address, port and bastion at which SSH reaches a server, including OpenSSH's configuration. `None` if the
    /// provider is not configured, or the settings are invalid.
    pub fn ssh_target(&self, server: &ServerModel) -> Option<SshTarget> {
        let ssh_settings = server.ssh.clone().unwrap_or_default();
        self.configured_state()
            .ok()?
            .ssh_config
            .resolve_target(&ssh_settings, server.default_ssh_address(), HostKeysPinnedInState::default())
            .ok()
    }

    /// Refuses the SSH settings with which no login to a planned server can work. It refuses nothing while the
    /// provider's settings are unknown.
    pub fn check_ssh_settings(&self, server: &Value, path: &Path) -> Diagnostics {
        let configured = self.configured_state();
        configured.map(|configured| configured.ssh_config.check_merged_with_server(server, path)).unwrap_or_default()
    }

    /// [`Self::check_ssh_settings`] for the `servers` of a planned cluster, which need not be `etcd_server`s.
    pub fn check_ssh_settings_of_cluster(&self, cluster: &Value) -> Diagnostics {
        let servers = cluster.known(CLUSTER.servers()).into_iter().flatten();
        servers
            .flat_map(|(name, server)| self.check_ssh_settings(server, &CLUSTER.servers().entry_path(name)))
            .collect()
    }

    /// The host of the bastion in the provider's configuration. `None` if it has none, or the provider is not
    /// configured.
    pub fn bastion_host(&self) -> Option<String> {
        self.configured_state().ok()?.ssh_config.bastion_host().map(str::to_owned)
    }

    /// Keeps a warning about work that several blocks share, for the next change or action that ends.
    pub(crate) fn warn_after_change(&self, warning: Diagnostic) {
        self.shared_warnings.lock().push(warning);
    }

    pub(crate) fn take_shared_warnings(&self) -> Vec<Diagnostic> {
        std::mem::take(&mut self.shared_warnings.lock())
    }

    pub fn snapshot_stores(&self) -> Stores {
        self.snapshot_stores.read().clone()
    }

    /// Begins another run in this process. Forgets the last run's reports and plans. Keeps its measurements and the
    /// objects that it created.
    pub fn reset_for_new_terraform_run(&self) {
        *self.revoked_in_process.lock() = Arc::default();
        for cluster in self.shared_state_by_cluster_token.lock().values_mut() {
            cluster.session.reset_for_new_terraform_run();
            cluster.etcd_connections_by_trusted_cas.clear();
            cluster.planned_routes.clear();
            cluster.original_servers = OriginalMap::default();
        }
        if let Ok(configured) = self.configured_state() {
            configured.newest_terraform_objects.mark_new_terraform_run();
            configured.planned_clusters_by_resource_type.lock().values_mut().for_each(ClustersInPlan::reset);
            configured
                .records_by_ssh_target
                .lock()
                .values_mut()
                .for_each(ServerConnectionRecord::reset_for_new_terraform_run);
            configured.has_reported_invalid_ssh_config.store(false, Ordering::Relaxed);
        }
    }

    /// Calls the closure with the clusters of this type in the current plan. `None` if the provider is not configured.
    pub fn with_planned_clusters<T>(
        &self,
        resource_type: &'static str,
        access: impl FnOnce(&mut ClustersInPlan) -> T,
    ) -> Option<T> {
        let configured = self.configured_state().ok()?;
        let mut clusters = configured.planned_clusters_by_resource_type.lock();
        Some(access(clusters.entry(resource_type).or_default()))
    }

    /// The record of the Terraform objects that this process has created or planned. `None` if the provider is not
    /// configured.
    pub fn newest_terraform_objects(&self) -> Option<Arc<NewestTerraformObjects>> {
        Some(Arc::clone(&self.configured_state().ok()?.newest_terraform_objects))
    }

    pub fn revoked_in_process(&self) -> Arc<RevokedInProcess> {
        Arc::clone(&self.revoked_in_process.lock())
    }

    /// Makes the next block open a new connection, since the certificate that was borrowed may be revoked.
    pub fn forget_shared_etcd_connections(&self, token: &ClusterToken) {
        self.with_cluster_shared_state(token, |cluster| cluster.etcd_connections_by_trusted_cas.clear());
    }

    /// The connection that the blocks for users and roles of one cluster share.
    ///
    /// # Errors
    ///
    /// If the provider is not configured.
    pub fn shared_etcd_connection(
        &self,
        token: &ClusterToken,
        trusted_cas: Option<String>,
    ) -> Result<Arc<SharedEtcdConnection>, ConnectionError> {
        self.online_state()?;
        Ok(self.with_cluster_shared_state(token, |cluster| {
            Arc::clone(cluster.etcd_connections_by_trusted_cas.entry(trusted_cas).or_default())
        }))
    }

    /// The reason to defer work that needs a server, while the provider's configuration is not known. `None` once it
    /// is.
    pub fn deferral_if_not_configured(&self) -> Option<Deferral> {
        self.configured_state().is_err().then_some(Deferral::ProviderConfigUnknown)
    }

    fn configured_state(&self) -> Result<Arc<ConfiguredProviderState>, ConnectionError> {
        self.configured_state.read().clone().ok_or(ConnectionError::ProviderNotConfigured)
    }

    /// The state for anything that connects to a server, or waits for one.
    fn online_state(&self) -> Result<Arc<ConfiguredProviderState>, ConnectionError> {
        if self.is_offline() { Err(ConnectionError::Offline) } else { self.configured_state() }
    }

    /// Whether a connection is attempted at all, so that a failure says something about the server.
    pub(crate) fn tries_to_connect(&self) -> bool {
        self.online_state().is_ok()
    }

    /// Connects to the server, or reuses its connection. Scripts on the returned host may take what is left of
    /// `time_limit`: see [`Host::with_deadline`].
    ///
    /// # Errors
    ///
    /// If the server can't be reached in time.
    pub async fn connect(&self, server: &ServerModel, time_limit: Duration) -> Result<Host, ConnectionError> {
        self.connect_with(server, time_limit, ConnectMode::FailFast).await
    }

    /// Like [`Self::connect`], but may wait for a machine that is booting.
    ///
    /// # Errors
    ///
    /// If the server can't be reached in time.
    pub async fn connect_with(
        &self,
        server: &ServerModel,
        time_limit: Duration,
        mode: ConnectMode,
    ) -> Result<Host, ConnectionError> {
        let configured = self.online_state()?;
        let deadline = Instant::now() + time_limit;
        let ssh_settings = server.ssh.clone().unwrap_or_default();
        let pins = HostKeysPinnedInState {
            server_key: server.host_key.as_deref(),
            bastion_key: server.bastion_host_key.as_deref(),
        };
        let target = configured.ssh_config.resolve_target(&ssh_settings, server.default_ssh_address(), pins)?;
        if let Some(key) = target.host_key_policy.pinned_key().and_then(HostKey::from_openssh_line) {
            configured.pinned_host_keys_by_server.lock().insert(server.name.clone(), key);
        }
        let open_host = configured.with_connection_record(&target, |record| record.connected_host.clone());
        if let Some(host) = open_host.filter(|host| presented_keys_match_pinned(host, &target)) {
            return Ok(host.with_deadline(deadline));
        }
        let waits_for_boot = mode == ConnectMode::WaitForBoot;
        let timeout = if waits_for_boot { time_limit } else { time_limit.min(configured.ssh_config.connect_timeout()) };
        let unreachable = configured.with_connection_record(&target, |record| record.recent_unreachable_error());
        if let Some(error) = unreachable.filter(|_| !waits_for_boot) {
            return Err(error.into());
        }
        let options = ConnectOptions { timeout, retry_until_timeout: waits_for_boot };
        let mut connected = configured.ssh_connection_pool.connect(&target, options).await;
        if let Err(error) = &mut connected {
            error.name_server_in_advice(&server.name);
        }
        if let Err(ConnectError::HostKeyChanged { presented_key, advice, .. }) = &mut connected
            && let Some(other) = configured.other_server_with_same_host_key(presented_key, &server.name)
        {
            *advice = format!(
                "That key is pinned for the server {other}, so this address now leads to the machine of {other}. Don't pin the key for {}. Write the \
                 present addresses of both machines into their etcd_server, and run `terraform apply`",
                server.name
            );
        }
        configured.with_connection_record(&target, |record| record.record_connection_attempt(&connected));
        Ok(connected?.with_deadline(deadline))
    }

    /// Whether `allow_unreachable` is set, so that a refresh or a delete continues if no server of a cluster is
    /// reached.
    pub fn allows_unreachable(&self) -> bool {
        self.configured_state().is_ok_and(|configured| configured.allow_unreachable)
    }

    /// Returns the session of the cluster with this token, which all blocks of this process share. The first call for a
    /// token creates it.
    pub fn cluster_session(&self, token: &ClusterToken) -> Arc<ClusterSession> {
        self.with_cluster_shared_state(token, |cluster| Arc::clone(&cluster.session))
    }

    /// The session for what is known before a cluster has its token, or for a block that lacks the token. `key` may be
    /// the cluster's name, which other clusters can have too.
    pub fn session_without_token(&self, key: &str) -> Arc<ClusterSession> {
        self.cluster_session(ClusterToken::new(key))
    }

    pub(super) fn with_cluster_shared_state<T>(
        &self,
        token: &ClusterToken,
        access: impl FnOnce(&mut ClusterSharedState) -> T,
    ) -> T {
        access(self.shared_state_by_cluster_token.lock().entry(token.to_owned()).or_default())
    }

    /// The deadline and Terraform's stop signal for one call.
    ///
    /// # Errors
    ///
    /// If the provider is not configured.
    pub fn deadline_and_cancellation(
        &self,
        deadline: impl Into<Deadline>,
    ) -> Result<DeadlineAndCancellation, ConnectionError> {
        let stop_token = self.configured_state()?.stop_token.clone();
        Ok(DeadlineAndCancellation { deadline: deadline.into(), stop_token })
    }

    /// Sleeps for `time`, unless Terraform stops the run first.
    ///
    /// # Errors
    ///
    /// [`ConnectionError::Interrupted`].
    pub async fn sleep_unless_stopped(&self, time: Duration) -> Result<(), ConnectionError> {
        let configured = self.online_state()?;
        tokio::select! {
            () = tokio::time::sleep(time) => Ok(()),
            () = configured.stop_token.cancelled() => Err(ConnectionError::Interrupted),
        }
    }

    pub fn is_stop_requested(&self) -> bool {
        self.configured_state().is_ok_and(|configured| configured.stop_token.is_cancelled())
    }

    /// The private CA keys that the provider's configuration has for a cluster. Empty if it has none, or they are not
    /// known yet.
    pub fn ca_keys(&self, cluster: &str) -> CaKeysModel {
        self.ca_keys_if_known(cluster).unwrap_or_default()
    }

    /// The private CA keys that the provider's configuration has for a cluster. `None` in a plan that does not know
    /// them yet.
    pub fn ca_keys_if_known(&self, cluster: &str) -> Option<CaKeysModel> {
        let configured = self.configured_state().ok()?;
        Some(configured.ca_keys_by_cluster.as_ref()?.get(cluster).cloned().unwrap_or_default())
    }

    /// Records a k3s server's planned shared options, and returns those that this process has planned for the others.
    pub fn record_k3s_options_and_get_other_servers(
        &self,
        cluster: &str,
        server: &str,
        options: &ClusterWideOptions,
    ) -> BTreeMap<String, ClusterWideOptions> {
        self.configured_state()
            .map(|_| {
                self.session_without_token(cluster)
                    .shared_plan_info
                    .record_k3s_options_and_get_other_servers(server, options)
            })
            .unwrap_or_default()
    }
}

/// Whether an existing connection's server and bastion presented the host keys that `target` pins, so that it can be
/// reused.
fn presented_keys_match_pinned(host: &Host, target: &SshTarget) -> bool {
    let fits = |target: &SshTarget, key: Option<&HostKey>| {
        let pinned = target.host_key_policy.pinned_key().map(HostKey::from_openssh_line);
        pinned.is_none_or(|pinned| pinned.as_ref() == key)
    };
    fits(target, Some(host.host_key()))
        && target.bastion.as_deref().is_none_or(|bastion| fits(bastion, host.bastion_key()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cluster_has_one_session_and_a_new_run_reaches_all() {
        let connections = Connections::default();
        connections.cluster_session(ClusterToken::new("t")).shared_plan_info.record_plan_keeps_cluster();
        assert!(
            connections.cluster_session(ClusterToken::new("t")).shared_plan_info.plan_keeps_cluster()
                && !connections.cluster_session(ClusterToken::new("other")).shared_plan_info.plan_keeps_cluster()
        );
        connections.cluster_session(ClusterToken::new("other")).shared_plan_info.record_plan_keeps_cluster();
        connections.reset_for_new_terraform_run();
        assert!(
            !connections.cluster_session(ClusterToken::new("t")).shared_plan_info.plan_keeps_cluster()
                && !connections.cluster_session(ClusterToken::new("other")).shared_plan_info.plan_keeps_cluster()
        );
    }
}
