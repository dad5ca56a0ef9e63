//! The pool of SSH connections, and the operations on a connected host.

mod bastion;
mod script_execution;

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::authentication::{PresentedHostKey, check_pinned_key};
use super::connecting::{ConnectionRole, connect_with_retries, diagnose_algorithm_mismatch, dial, log_in};
use super::dial_backoff::Backoff;
use super::proxy_command::ProxyProcess;
use super::shell_tunnel;
use crate::core::reconcile::deadline::Deadline;
use crate::host::clock_offset::ClockOffset;
use crate::host::errors::{ConnectError, RunError, TunnelError};
use crate::host::login::known_hosts::HostKey;
use crate::host::login::target::{SshTarget, Sudo, join_host_and_port};
use crate::host::root_shell::{RootShell, ShellError};
use crate::host::ssh::{ChannelStream, ConnectionStatus, SessionSocket, SshConnection};

/// A TCP connection that the server opens on the provider's behalf. It outlives the [`Host`] that opened it.
pub type Tunnel = ChannelStream;

/// The timeout and the retry policy for connecting to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectOptions {
    /// The time limit for the whole connection, including bastions and retries.
    pub timeout: Duration,
    /// Whether to retry until the timeout, for a new server whose sshd or authorized key may not be ready yet. A wrong
    /// host key is never retried.
    pub retry_until_timeout: bool,
}

impl Default for ConnectOptions {
    /// Makes one attempt, with a timeout of 30 s.
    fn default() -> Self {
        Self { timeout: Duration::from_secs(30), retry_until_timeout: false }
    }
}

/// The SSH connection pool of a process. It opens one connection for each target on first use, whichever keys are
/// pinned, and shares it. Cheap to clone.
///
/// The cancellation token ends all waiting at once: connecting, tunnels and uploads are aborted, and queued scripts are
/// not sent. A script that was sent runs to completion, so that its caller knows what it did.
#[derive(Clone)]
pub struct SshConnectionPool {
    entries: Arc<Mutex<HashMap<SshTarget, Arc<PoolEntry>>>>,
    cancelled: CancellationToken,
}

/// A handle to one connected server of [`SshConnectionPool`]. Cheap to clone. If the connection has ended, the next
/// call reconnects (one attempt, 30 s).
#[derive(Clone)]
pub struct Host {
    target: Arc<SshTarget>,
    pool_entry: Arc<PoolEntry>,
    pool: SshConnectionPool,
    presented_key: PresentedHostKey,
    bastion_presented_key: Option<PresentedHostKey>,
    /// The deadline of the caller's operation, if it has one.
    operation_deadline: Option<Deadline>,
}

#[derive(Default)]
struct PoolEntry {
    connection: tokio::sync::Mutex<Option<Connection>>,
    backoff: Mutex<Backoff>,
    /// The first host key that the server presented. It must not change within one run.
    first_presented_host_key: OnceLock<PresentedHostKey>,
    /// The server's clock offset. The first script measures it, so that it costs no extra round trip.
    clock_offset: Mutex<Option<ClockOffset>>,
    /// Held while this bastion opens a tunnel over `connection`.
    bastion_tunnel_opening_lock: tokio::sync::Mutex<()>,
    /// The bastion connection that an unresponsive dial to this server has blocked. Retries reuse it, and so need no
    /// new login to the bastion.
    bastion_connection_blocked_by_dial: tokio::sync::Mutex<Option<Connection>>,
}

#[derive(Clone)]
struct Connection {
    ssh: Arc<SshConnection>,
    shell: RootShell,
    shell_tunnels: Arc<shell_tunnel::ShellTunnelPool>,
}

impl SshConnectionPool {
    /// Creates an empty pool. Canceling `cancelled` aborts all waiting.
    pub fn new(cancelled: CancellationToken) -> Self {
        Self { entries: Arc::default(), cancelled }
    }

    /// Connects and authenticates to a server, or reuses its connection. Only the first script tries to become root.
    ///
    /// # Errors
    /// [`ConnectError`]; with `retry` mostly [`ConnectError::RetriesExhausted`] with the reason.
    pub async fn connect(&self, target: &SshTarget, options: ConnectOptions) -> Result<Host, ConnectError> {
        self.connect_in_role(target, options, ConnectionRole::Destination).boxed().await
    }

    async fn connect_in_role(
        &self,
        target: &SshTarget,
        options: ConnectOptions,
        role: ConnectionRole,
    ) -> Result<Host, ConnectError> {
        let entry = self.get_or_create_entry(target);
        let deadline = Instant::now() + options.timeout;
        let server = target.to_string();
        let attempt = |attempt_deadline| self.reuse_or_connect(target, &entry, attempt_deadline, role);
        let connect = async {
            if options.retry_until_timeout {
                connect_with_retries(&server, deadline, attempt).await
            } else {
                attempt(deadline).await
            }
        };
        tokio::select! {
            biased;
            () = self.cancelled.cancelled() => return Err(ConnectError::Cancelled { server: target.to_string() }),
            result = connect => result?,
        };

        let presented_key =
            entry.first_presented_host_key.get().cloned().ok_or_else(|| ConnectError::ConnectionBroken {
                server: target.to_string(),
                step: "connecting",
                detail: "no host key".to_owned(),
            })?;
        let bastion = target.bastion.as_deref().map(|bastion| self.get_or_create_entry(bastion));
        let bastion = bastion.and_then(|entry| entry.first_presented_host_key.get().cloned());
        Ok(Host {
            target: Arc::new(target.clone()),
            pool_entry: entry,
            pool: self.clone(),
            presented_key,
            bastion_presented_key: bastion,
            operation_deadline: None,
        })
    }

    /// Returns the pool's entry for a target, and creates it if needed. Pinned keys are ignored, since a server has one
    /// host key within a run.
    fn get_or_create_entry(&self, target: &SshTarget) -> Arc<PoolEntry> {
        let mut entries = self.entries.lock();
        Arc::clone(entries.entry(target.clone().without_pinned_host_keys()).or_default())
    }

    /// Checks that the host keys that a server and its bastions presented earlier match the keys that `target` pins.
    fn check_earlier_keys_against_pins(&self, target: &SshTarget) -> Result<(), ConnectError> {
        if let Some(presented_key) = self.get_or_create_entry(target).first_presented_host_key.get() {
            check_pinned_key(target, &presented_key.key)?;
        }
        let Some(bastion) = &target.bastion else {
            return Ok(());
        };
        self.check_earlier_keys_against_pins(bastion).map_err(|source| ConnectError::BastionConnectionFailed {
            server: target.to_string(),
            source: Box::new(source),
        })
    }

    /// Returns the entry's connection if it is alive. Otherwise makes one attempt to open a new one.
    async fn reuse_or_connect(
        &self,
        target: &SshTarget,
        entry: &PoolEntry,
        deadline: Instant,
        role: ConnectionRole,
    ) -> Result<Connection, ConnectError> {
        let started = Instant::now();
        let mut current_connection =
            tokio::time::timeout_at(deadline, entry.connection.lock()).await.map_err(|_| ConnectError::TimedOut {
                server: target.to_string(),
                step: "waiting for a connection that another operation is opening",
                waited: started.elapsed(),
            })?;
        if let Some(connection) =
            current_connection.as_ref().filter(|connection| connection.ssh.status().close_reason().is_none())
        {
            self.check_earlier_keys_against_pins(target)?;
            return Ok(connection.clone());
        }

        *current_connection = None;
        let connection = self.open_connection(target, entry, deadline, role).await?;
        tracing::debug!(server = %target, millis = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX), "connected");
        *current_connection = Some(connection.clone());
        Ok(connection)
    }

    /// Dials the target unless it is throttled, logs in, and records its host key.
    async fn open_connection(
        &self,
        target: &SshTarget,
        entry: &PoolEntry,
        deadline: Instant,
        role: ConnectionRole,
    ) -> Result<Connection, ConnectError> {
        let status = Arc::new(ConnectionStatus::default());
        let backoff = || entry.backoff.lock();
        backoff().check_may_dial(Instant::now())?;
        let session_socket = self.open_session_socket(target, &status, deadline).await;
        backoff().record_dial(Instant::now(), session_socket.as_ref().err());
        let session_socket = session_socket?;

        let earlier_key = entry.first_presented_host_key.get().map(|presented_key| presented_key.key.clone());
        let (ssh, presented_key) = match log_in(target, session_socket, status, deadline, earlier_key, role).await {
            Ok(login) => login,
            Err(failure) if failure.may_lack_common_algorithm => {
                let session_socket = self.open_session_socket(target, &Arc::default(), deadline).await?;
                return Err(diagnose_algorithm_mismatch(target, session_socket, deadline)
                    .await
                    .unwrap_or(failure.error));
            }
            Err(failure) => return Err(failure.error),
        };

        let ssh = Arc::new(ssh);
        // The first key stays; later ones were compared with it.
        let _ = entry.first_presented_host_key.set(presented_key);
        Ok(Connection {
            shell: RootShell::new(Arc::clone(&ssh), target.sudo.clone(), self.cancelled.clone()),
            shell_tunnels: Arc::new(shell_tunnel::ShellTunnelPool::new()),
            ssh,
        })
    }

    /// Opens the socket for an SSH session with `target`: directly, through its `ProxyCommand`, or through its bastion.
    async fn open_session_socket(
        &self,
        target: &SshTarget,
        status: &Arc<ConnectionStatus>,
        deadline: Instant,
    ) -> Result<SessionSocket, ConnectError> {
        match (&target.proxy_command, &target.bastion) {
            (Some(line), _) => {
                let to_error = |error: std::io::Error| {
                    let detail = format!("its ProxyCommand can't be started: {error}");
                    ConnectError::from_io(&target.to_string(), &error, |server| ConnectError::Unreachable {
                        server,
                        detail,
                    })
                };
                SessionSocket::spawn_relay_to(
                    ProxyProcess::start(line, Arc::clone(status)).map_err(to_error)?,
                    Arc::clone(status),
                )
                .map_err(to_error)
            }
            (None, None) => dial(target, Arc::clone(status), deadline).await,
            (None, Some(bastion)) => self.dial_through_bastion(bastion, target, deadline, Arc::clone(status)).await,
        }
    }
}

impl Host {
    pub fn target(&self) -> &SshTarget {
        &self.target
    }

    pub fn host_key(&self) -> &HostKey {
        &self.presented_key.key
    }

    /// The host key that the server's bastion presented. `None` without a bastion.
    pub fn bastion_key(&self) -> Option<&HostKey> {
        self.bastion_presented_key.as_ref().map(|presented_key| &presented_key.key)
    }

    /// The known_hosts lines about this server and its bastion that can't be used, each with the reason. A server whose
    /// key is known has none.
    pub fn unusable_known_hosts_lines(&self) -> impl Iterator<Item = &str> {
        let keys = std::iter::once(&self.presented_key).chain(&self.bastion_presented_key);
        keys.flat_map(|key| key.unusable_known_hosts_lines.iter().map(String::as_str))
    }

    /// Opens a TCP connection from the machine to `address` (a name or an IP address there, `127.0.0.1` for itself).
    ///
    /// # Errors
    /// [`TunnelError::Refused`] if no process listens there. Also if the SSH server forwards no connections and the
    /// machine has no bash.
    pub async fn open_tunnel(&self, address: &str, port: u16) -> Result<Tunnel, TunnelError> {
        self.open_tunnel_over(self.reuse_or_reconnect().await?, address, port).await
    }

    async fn open_tunnel_over(&self, connection: Connection, address: &str, port: u16) -> Result<Tunnel, TunnelError> {
        if connection.ssh.is_forwarding_prohibited() {
            return self.open_shell_tunnel(&connection, address, port).await;
        }

        let tunnel_error = |detail| TunnelError::Refused {
            server: self.target.to_string(),
            address: join_host_and_port(address, port),
            detail,
            is_forwarding_prohibited: false,
        };
        let (tunnel, receiver) =
            connection.ssh.open_tunnel(address, port).map_err(|error| tunnel_error(error.to_string()))?;
        let connection_lost =
            || tunnel_error(connection.ssh.status().close_reason().unwrap_or("the connection was closed").to_owned());
        let open_result = tokio::select! {
            result = receiver => result.map_err(|_| connection_lost())?,
            () = self.pool.cancelled.cancelled() => return Err(TunnelError::Cancelled { server: self.target.to_string() }),
        };
        match open_result {
            Ok(()) => Ok(tunnel),
            Err(refusal) if shell_tunnel::is_forwarding_prohibited(&refusal.reason) => {
                tracing::debug!(server = %self.target, "its SSH server forwards no connections: a shell there carries them");
                // `PermitOpen` may prohibit only this address. So later connections skip forwarding only if the shell
                // works.
                let tunnel = self.open_shell_tunnel(&connection, address, port).await?;
                connection.ssh.mark_forwarding_prohibited();
                Ok(tunnel)
            }
            Err(refusal) => Err(tunnel_error(refusal.reason)),
        }
    }

    /// Opens a tunnel through a shell on the server, for an SSH server that forwards no connections.
    async fn open_shell_tunnel(
        &self,
        connection: &Connection,
        address: &str,
        port: u16,
    ) -> Result<Tunnel, TunnelError> {
        let open = connection.shell_tunnels.open(&connection.ssh, || self.open_extra_connection(), address, port);
        open.boxed().await.map_err(|error| TunnelError::Refused {
            server: self.target.to_string(),
            address: join_host_and_port(address, port),
            detail: format!("its SSH server does not allow TCP forwarding, and {error}"),
            is_forwarding_prohibited: true,
        })
    }

    /// Opens an additional, unshared SSH connection to this server, for a server that limits the sessions of each
    /// connection (`MaxSessions 1`).
    pub(in crate::host) async fn open_extra_connection(&self) -> Result<Arc<SshConnection>, ConnectError> {
        let deadline = Instant::now() + ConnectOptions::default().timeout;
        let status = Arc::default();
        let session_socket = self.pool.open_session_socket(&self.target, &status, deadline).boxed().await?;
        let key = Some(self.presented_key.key.clone());
        let login =
            log_in(&self.target, session_socket, status, deadline, key, ConnectionRole::Destination).boxed().await;
        login.map(|(ssh, _)| Arc::new(ssh)).map_err(|failure| failure.error)
    }

    pub(in crate::host) async fn connection_and_sudo_settings(
        &self,
    ) -> Result<(Arc<SshConnection>, Sudo), ConnectError> {
        Ok((self.reuse_or_reconnect().await?.ssh, self.target.sudo.clone()))
    }

    /// Takes the connection out of the pool, so that the next call opens a new one. Scripts and tunnels that use it go on.
    pub(crate) async fn release_connection(&self) {
        *self.pool_entry.connection.lock().await = None;
    }

    pub(crate) async fn wait_until_cancelled(&self) {
        self.pool.cancelled.cancelled().await;
    }

    async fn reuse_or_reconnect(&self) -> Result<Connection, ConnectError> {
        let deadline = Instant::now() + ConnectOptions::default().timeout;
        tokio::select! {
            connection = self.pool.reuse_or_connect(&self.target, &self.pool_entry, deadline, ConnectionRole::Destination).boxed() => connection,
            () = self.pool.cancelled.cancelled() => Err(ConnectError::Cancelled { server: self.target.to_string() }),
        }
    }

    /// Converts a shell error into a [`RunError`] that names the server and the script.
    pub(in crate::host) fn to_run_error(&self, title: &str, error: ShellError) -> RunError {
        let server = self.target.to_string();
        let script_title = title.to_owned();
        match error {
            ShellError::BecomeRoot(source) => RunError::BecomeRoot { server, source },
            ShellError::ConnectionLost { script_was_sent, detail } => {
                RunError::ConnectionLost { server, script_title, script_was_sent, detail }
            }
            ShellError::OutputTooLarge(excess) => {
                RunError::OutputTooLarge { server, script_title, exceeded_limit: excess.to_string() }
            }
            ShellError::TimedOut { waited } => RunError::TimedOut { server, script_title, waited },
            ShellError::EarlierScriptStillRunning { waited } => {
                RunError::EarlierScriptStillRunning { server, script_title, waited }
            }
            ShellError::Cancelled => RunError::Cancelled { server, script_title },
        }
    }
}

impl fmt::Debug for SshConnectionPool {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Hosts")
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Host({})", self.target)
    }
}
