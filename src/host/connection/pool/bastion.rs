//! Connects to a server through its bastion.
//!
//! libssh2 opens one channel at a time, and can't give one up. So a dead machine blocks a connection to the bastion for
//! minutes. That connection is then left to the dead machine, and the other machines get a new one.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use super::{ConnectOptions, Connection, ConnectionRole, SshConnectionPool, Tunnel};
use crate::host::connection::connecting::DIAL_TIMEOUT;
use crate::host::connection::shell_tunnel;
use crate::host::errors::{ConnectError, TunnelError};
use crate::host::login::target::SshTarget;
use crate::host::ssh::{ConnectionStatus, SessionSocket};

/// How long the dial to one server may block the bastion's shared connection before other servers get a new one.
const MAX_SHARED_BASTION_BLOCKING_TIME: Duration = Duration::from_secs(1);
const SSH_LINK_DOWN_HINT: &str = ". If this port belongs to the server's `ssh_link`, the bastion currently has no SSH link from the server. A new relay gets its \
    SSH links only in an apply: use a relay that already has a link as the bastion, apply, and change the bastion afterwards. A new machine has no link \
    yet: remove `ssh` from its etcd_server, and apply from its network";

impl SshConnectionPool {
    /// Opens the socket for an SSH session with `target` through its bastion. The future is boxed because a bastion may
    /// have a bastion.
    pub(super) fn dial_through_bastion<'a>(
        &'a self,
        bastion: &'a SshTarget,
        target: &'a SshTarget,
        deadline: Instant,
        status: Arc<ConnectionStatus>,
    ) -> Pin<Box<dyn Future<Output = Result<SessionSocket, ConnectError>> + Send + 'a>> {
        Box::pin(async move {
            let server = || target.to_string();
            let bastion_error =
                |source| ConnectError::BastionConnectionFailed { server: server(), source: Box::new(source) };
            let unreachable_error = |detail: String| ConnectError::BastionCannotReachServer {
                server: server(),
                bastion: bastion.to_string(),
                detail,
            };
            let attempt = self.open_bastion_tunnel(bastion, target, deadline).await.map_err(bastion_error)?;
            let (connection, tunnel) = attempt.ok_or_else(|| unreachable_error("no answer in time".to_owned()))?;
            if let Err(TunnelError::Refused { detail, is_forwarding_prohibited: true, .. }) = &tunnel
                && shell_tunnel::cannot_start_bash(&connection.ssh).await
            {
                return Err(ConnectError::BastionForbidsForwarding {
                    server: server(),
                    bastion: bastion.to_string(),
                    detail: detail.clone(),
                });
            }
            let tunnel = tunnel.map_err(|error| match error {
                TunnelError::Connect(source) => bastion_error(source),
                TunnelError::Refused { detail, .. } if ["127.0.0.1", "localhost"].contains(&target.host.as_str()) => {
                    unreachable_error(detail + SSH_LINK_DOWN_HINT)
                }
                TunnelError::Refused { detail, .. } => unreachable_error(detail),
                TunnelError::Cancelled { .. } => ConnectError::Cancelled { server: server() },
            })?;
            SessionSocket::spawn_relay_to(tunnel, status).map_err(|error| unreachable_error(error.to_string()))
        })
    }

    /// Requests a tunnel from the bastion to `target`. Returns the bastion connection and the result, or `None` on a
    /// timeout.
    async fn open_bastion_tunnel(
        &self,
        bastion: &SshTarget,
        target: &SshTarget,
        deadline: Instant,
    ) -> Result<Option<(Connection, Result<Tunnel, TunnelError>)>, ConnectError> {
        let bastion_entry = self.get_or_create_entry(bastion);
        let target_entry = self.get_or_create_entry(target);
        let Ok(turn) = timeout_at(deadline, bastion_entry.bastion_tunnel_opening_lock.lock()).await else {
            return Ok(None);
        };
        let options =
            ConnectOptions { timeout: deadline.saturating_duration_since(Instant::now()), retry_until_timeout: false };
        let host = self.connect_in_role(bastion, options, ConnectionRole::Bastion).await?;
        let blocked_connection = target_entry
            .bastion_connection_blocked_by_dial
            .lock()
            .await
            .clone()
            .filter(|connection| connection.ssh.status().close_reason().is_none());
        let (connection, turn) = match blocked_connection {
            Some(connection) => {
                drop(turn);
                (connection, None)
            }
            None => (host.reuse_or_reconnect().await?, Some(turn)),
        };
        let deadline = deadline.min(Instant::now() + DIAL_TIMEOUT);
        let mut open_tunnel = pin!(host.open_tunnel_over(connection.clone(), &target.host, target.port));
        if let Some(_turn) = turn {
            if let Ok(tunnel) = timeout(MAX_SHARED_BASTION_BLOCKING_TIME, &mut open_tunnel).await {
                return Ok(Some((connection, tunnel)));
            }
            *bastion_entry.connection.lock().await = None;
            *target_entry.bastion_connection_blocked_by_dial.lock().await = Some(connection.clone());
        }
        Ok(timeout_at(deadline, open_tunnel).await.ok().map(|tunnel| (connection, tunnel)))
    }
}
