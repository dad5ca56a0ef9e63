//! TCP connections through an SSH server that forwards none, as hardened machines have it (`AllowTcpForwarding no`): a shell there carries the bytes.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

use super::connecting::DIAL_TIMEOUT;
use super::errors::ConnectError;
use super::shell::quote;
use crate::host::ssh::{ChannelStream, Ssh};

/// Connects, says so, and carries bytes until either end is closed. bash alone can connect without a further program.
const TUNNEL_SCRIPT: &str = "exec 3<>\"/dev/tcp/$0/$1\" || exit 1; printf connected:; exec 4<&0; cat <&3 & cat <&4 >&3 & wait -n; kill $(jobs -p)";
/// A trial that says the same as that script, and connects nowhere.
const PROBE_COMMAND: &str = "exec bash -c 'printf connected:; read -r'";
/// The script writes this when it has connected. A login shell may write other text before.
const CONNECTED_MARKER: &[u8] = b"connected:";
/// How much of that is read.
const MAX_BYTES_BEFORE_MARKER: usize = 64 * 1024;
/// Whether the SSH server refused because it forwards no connections. libssh2 has no code for this reason, only this text (`channel.c`).
pub(super) fn is_forwarding_prohibited(refusal: &str) -> bool {
    refusal.contains("administratively prohibited")
}

/// How many connections the first SSH connection carries. With the root shell, they fit into `MaxSessions 4`.
const MAX_TUNNELS_ON_MAIN_SSH: usize = 3;
/// How many more SSH connections may carry the rest. Each member's call keeps two connections to each member.
const MAX_EXTRA_SSH_CONNECTIONS: usize = 5;

/// Whether the machine can make connections in either way. It costs some round trips.
pub(super) async fn can_open_tunnels(ssh: &Ssh) -> bool {
    let Ok((_tunnel, opened)) = ssh.open_tunnel("127.0.0.1", 1) else {
        return true;
    };
    if !matches!(timeout(DIAL_TIMEOUT, opened).await, Ok(Ok(Err(refusal))) if is_forwarding_prohibited(&refusal)) {
        return true;
    }
    let sessions = (0..MAX_TUNNELS_ON_MAIN_SSH).map(|_| start_tunnel_command(ssh, PROBE_COMMAND.to_owned()));
    futures::future::join_all(sessions).await.iter().all(Result::is_ok)
}

/// Whether the machine starts no bash. A timeout or a lost connection proves nothing.
pub(super) async fn cannot_start_bash(ssh: &Ssh) -> bool {
    matches!(
        timeout(DIAL_TIMEOUT / 2, start_tunnel_command(ssh, PROBE_COMMAND.to_owned())).await,
        Ok(Err(_))
    ) && ssh.status().close_reason().is_none()
}

/// Why a connection is not carried.
#[derive(Debug, thiserror::Error)]
pub(super) enum ShellTunnelError {
    #[error("the server allows no further SSH session (MaxSessions)")]
    SessionLimitReached,
    #[error("a shell on the server reported: {0}")]
    ShellFailed(String),
    #[error("a further SSH connection failed: {0}")]
    ExtraConnectionFailed(#[from] ConnectError),
}

/// The SSH connections to one machine whose sessions carry TCP connections.
pub(super) struct ShellTunnelPool {
    main_session_slots: Arc<Semaphore>,
    extra_connections: [Mutex<Option<Arc<Ssh>>>; MAX_EXTRA_SSH_CONNECTIONS],
}

impl ShellTunnelPool {
    pub(super) fn new() -> Self {
        Self {
            main_session_slots: Arc::new(Semaphore::new(MAX_TUNNELS_ON_MAIN_SSH)),
            extra_connections: Default::default(),
        }
    }

    /// Opens one, over the first SSH connection that has a session left. `connect` makes another SSH connection.
    pub(super) async fn open<F>(
        &self,
        first: &Ssh,
        connect: impl Fn() -> F,
        address: &str,
        port: u16,
    ) -> Result<ChannelStream, ShellTunnelError>
    where
        F: Future<Output = Result<Arc<Ssh>, ConnectError>>,
    {
        let command = format!("exec bash -c {} {} {port}", quote(TUNNEL_SCRIPT), quote(address));
        if let Ok(place) = Arc::clone(&self.main_session_slots).try_acquire_owned() {
            match start_tunnel_command(first, command.clone()).await {
                Ok(mut opened) => {
                    opened.session_slot = Some(place);
                    return Ok(opened);
                }
                Err(ShellTunnelError::SessionLimitReached) => {}
                Err(error) => return Err(error),
            }
        }
        for further in &self.extra_connections {
            let mut kept = further.lock().await;
            let ssh = match kept.clone().filter(|ssh| ssh.status().close_reason().is_none()) {
                Some(ssh) => ssh,
                None => Arc::clone(kept.insert(connect().await?)),
            };
            drop(kept);
            match start_tunnel_command(&ssh, command.clone()).await {
                Err(ShellTunnelError::SessionLimitReached) => {}
                opened => return opened,
            }
        }
        Err(ShellTunnelError::SessionLimitReached)
    }
}

async fn start_tunnel_command(ssh: &Ssh, command: String) -> Result<ChannelStream, ShellTunnelError> {
    let mut running = ssh
        .execute(command)
        .map_err(|error| ShellTunnelError::ShellFailed(error.to_string()))?;
    let mut said = Vec::new();
    let connecting = async {
        while !said.ends_with(CONNECTED_MARKER) {
            if said.len() > MAX_BYTES_BEFORE_MARKER {
                return Err("too much output".to_owned());
            }
            match running.stdio.read_u8().await {
                Ok(byte) => said.push(byte),
                Err(_) => return Err(String::new()),
            }
        }
        Ok(())
    };
    let connected = timeout(DIAL_TIMEOUT, connecting).await;
    match connected.unwrap_or_else(|_| Err(format!("no answer within {} s", DIAL_TIMEOUT.as_secs()))) {
        Ok(()) => Ok(running.stdio),
        Err(why) if why.is_empty() => {
            if ssh.status().close_reason().is_none() && matches!(running.start_result.try_recv(), Ok(Err(_))) {
                return Err(ShellTunnelError::SessionLimitReached);
            }
            let mut reason = Vec::new();
            let mut stderr = running.stderr.take(1000);
            let _ = timeout(Duration::from_secs(2), stderr.read_to_end(&mut reason)).await;
            let _ = running.stdio.shutdown().await;
            let text = String::from_utf8_lossy(&reason).trim().to_owned();
            Err(ShellTunnelError::ShellFailed(
                text.lines().last().unwrap_or("(nothing; the shell exited)").to_owned(),
            ))
        }
        Err(why) => Err(ShellTunnelError::ShellFailed(why)),
    }
}
