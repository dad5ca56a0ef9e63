//! Reads and updates what this process remembers of each server.

use std::mem::replace;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Connections;
use crate::config::model::server::ServerModel;
use crate::core::membership::cluster_token::ClusterToken;
use crate::fleet::servers::connection_record::{PendingEtcdApiConnection, ServerConnectionRecord, SshAccessDenial};
use crate::host::{Host, HostFacts, RunError};

impl Connections {
    /// Probes the SSH port of the first hop to a server, which is its bastion if it has one. Returns that address if it
    /// accepts no connection in time. Nothing is sent there.
    pub async fn first_hop_address_if_port_closed(&self, server: &ServerModel, time_limit: Duration) -> Option<String> {
        let target = self.ssh_target(server).filter(|_| self.tries_to_connect())?;
        let first_hop = std::iter::successors(Some(&target), |target| target.bastion.as_deref()).last()?;
        let is_open = first_hop.proxy_command.is_some() || first_hop.accepts_tcp_connections(time_limit).await;
        self.with_connection_record(server, |record| record.ssh_port_is_open = is_open);
        (!is_open).then(|| first_hop.host_and_port_text())
    }

    /// Whether this process has logged in to the server, or has found its SSH port open and was not refused.
    pub fn is_known_reachable(&self, server: &ServerModel) -> bool {
        self.with_connection_record(server, |record| {
            record.connected_host.is_some() || record.ssh_port_is_open && record.ssh_access_denial.is_none()
        }) == Some(true)
    }

    /// Why this server, although it responded in this run, can't be used: it refused the provider, or the provider
    /// refused its host key.
    pub fn ssh_access_denial(&self, server: &ServerModel) -> Option<SshAccessDenial> {
        self.with_connection_record(server, |record| record.ssh_access_denial.clone())?
    }

    /// Records that the server allowed the login, but refused something that every change needs.
    pub fn record_ssh_access_denial(&self, server: &ServerModel, denial: SshAccessDenial) {
        self.with_connection_record(server, |record| record.ssh_access_denial = Some(denial));
    }

    /// Queries the machine's facts for a refresh. Several `etcd_server` may be one machine: a result that arrives while
    /// they wait serves them all.
    pub async fn host_facts(&self, server: &ServerModel, host: &Host) -> Result<HostFacts, RunError> {
        let requested_at = std::time::Instant::now();
        let shared =
            self.with_connection_record(server, |record| Arc::clone(&record.cached_host_facts)).unwrap_or_default();
        let mut cached = shared.lock().await;
        if let Some((_, facts)) = cached.as_ref().filter(|(received_at, _)| *received_at > requested_at) {
            return Ok(facts.clone());
        }
        let facts = host.facts().await?;
        *cached = Some((std::time::Instant::now(), facts.clone()));
        Ok(facts)
    }

    /// Keeps a connection to this server's member until its refresh takes it.
    pub fn store_pending_etcd_connection(
        &self,
        server: &ServerModel,
        token: &ClusterToken,
        connecting: PendingEtcdApiConnection,
    ) {
        self.with_connection_record(server, |record| {
            record.pending_etcd_connections.insert((token.to_owned(), server.client_port), connecting)
        });
    }

    pub fn take_pending_etcd_connection(
        &self,
        server: &ServerModel,
        token: &ClusterToken,
    ) -> Option<PendingEtcdApiConnection> {
        self.with_connection_record(server, |record| {
            record.pending_etcd_connections.remove(&(token.to_owned(), server.client_port))
        })?
    }

    /// Returns true only the first time in this run, so that the caller reports once that this server denies access.
    pub fn is_first_report_of_access_denial(&self, server: &ServerModel) -> bool {
        let reported =
            self.with_connection_record(server, |record| replace(&mut record.has_reported_access_denial, true));
        !reported.unwrap_or(false)
    }

    /// Returns true only the first time in this run, so that the caller reports once that this server is unreachable,
    /// or why all servers are.
    pub fn is_first_report_of_unreachable(&self, server: &ServerModel) -> bool {
        let Ok(configured) = self.configured_state() else {
            return !self.has_warned_of_unknown_config.swap(true, Ordering::Relaxed);
        };
        let reported =
            self.with_connection_record(server, |record| replace(&mut record.has_reported_unreachable, true));
        !reported.unwrap_or_else(|| configured.has_reported_invalid_ssh_config.swap(true, Ordering::Relaxed))
    }

    /// Gives up the connection to a server, so that its next use opens a new one.
    pub async fn disconnect(&self, server: &ServerModel) {
        if let Some(host) = self.with_connection_record(server, |record| record.connected_host.take()).flatten() {
            host.release_connection().await;
        }
    }

    /// Whether the server was unreachable a moment ago.
    pub fn was_recently_unreachable(&self, server: &ServerModel) -> bool {
        self.with_connection_record(server, |record| record.recent_unreachable_error().is_some()) == Some(true)
    }

    /// Calls the closure with this process's record of the server. `None` if the provider is not configured, or the
    /// server's SSH configuration is invalid.
    fn with_connection_record<T>(
        &self,
        server: &ServerModel,
        access: impl FnOnce(&mut ServerConnectionRecord) -> T,
    ) -> Option<T> {
        Some(self.configured_state().ok()?.with_connection_record(&self.ssh_target(server)?, access))
    }
}
