//! TCP tunnels through an SSH server that forbids forwarding, as hardened servers do (`AllowTcpForwarding no`). A shell
//! on the server relays the bytes.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

use super::connecting::DIAL_TIMEOUT;
use super::errors::ConnectError;
use super::shell_quoting::quote;
use crate::host::ssh::{ChannelStream, SshConnection};

/// The script that opens a TCP connection on the server, prints a marker, and relays bytes until either end closes.
/// Only bash can connect without another program.
const TUNNEL_SCRIPT: &str = "exec 3<>\"/dev/tcp/$0/$1\" || exit 1; printf connected:; exec 4<&0; cat <&3 & cat <&4 >&3 & wait -n; kill $(jobs -p)";
/// A command that tests whether bash starts. It prints the same marker as [`TUNNEL_SCRIPT`], but connects nowhere.
const BASH_PROBE_COMMAND: &str = "exec bash -c 'printf connected:; read -r'";
/// The marker that the tunnel script prints once it has connected. A login shell may print other text before it.
const CONNECTED_MARKER: &[u8] = b"connected:";
/// The maximum number of bytes to read while waiting for [`CONNECTED_MARKER`].
const MAX_BYTES_BEFORE_MARKER: usize = 64 * 1024;
/// Whether the SSH server refused because it forwards no connections. libssh2 has no code for this reason, only this
/// text (`channel.c`).
pub(super) fn is_forwarding_prohibited(refusal: &str) -> bool {
    refusal.contains("administratively prohibited")
}

/// How many shell tunnels share the main SSH connection. Together with the root shell, they fit into `MaxSessions 4`.
const MAX_TUNNELS_ON_MAIN_CONNECTION: usize = 3;
/// How many additional SSH connections may be opened for more shell tunnels. Each member's operation keeps two tunnels
/// to each member.
const MAX_EXTRA_SSH_CONNECTIONS: usize = 5;

/// Whether the server supports tunnels, by SSH forwarding or through a shell. The check costs a few round trips.
pub(super) async fn can_open_tunnels(ssh: &SshConnection) -> bool {
    let Ok((_tunnel, opened)) = ssh.open_tunnel("127.0.0.1", 1) else {
        return true;
    };
    if !matches!(timeout(DIAL_TIMEOUT, opened).await, Ok(Ok(Err(refusal))) if is_forwarding_prohibited(&refusal)) {
        return true;
    }
    let sessions =
        (0..MAX_TUNNELS_ON_MAIN_CONNECTION).map(|_| start_tunnel_command(ssh, BASH_PROBE_COMMAND.to_owned()));
    futures::future::join_all(sessions).await.iter().all(Result::is_ok)
}

/// Whether the server definitely can't start bash. A timeout or a lost connection proves nothing, and gives `false`.
pub(super) async fn cannot_start_bash(ssh: &SshConnection) -> bool {
    matches!(
        timeout(
            DIAL_TIMEOUT / 2,
            start_tunnel_command(ssh, BASH_PROBE_COMMAND.to_owned())
        )
        .await,
        Ok(Err(_))
    ) && ssh.status().close_reason().is_none()
}

/// Why a tunnel through a shell could not be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum ShellTunnelError {
    #[error("the server allows no further SSH session (MaxSessions)")]
    SessionLimitReached,
    #[error("a shell on the server reported: {0}")]
    ShellFailed(String),
    #[error("a further SSH connection failed: {0}")]
    ExtraConnectionFailed(#[from] ConnectError),
}

/// The SSH connections to one server whose sessions run shell tunnels.
pub(super) struct ShellTunnelPool {
    free_sessions_of_main_connection: Arc<Semaphore>,
    extra_connections: [Mutex<Option<Arc<SshConnection>>>; MAX_EXTRA_SSH_CONNECTIONS],
}

impl ShellTunnelPool {
    pub(super) fn new() -> Self {
        Self {
            free_sessions_of_main_connection: Arc::new(Semaphore::new(MAX_TUNNELS_ON_MAIN_CONNECTION)),
            extra_connections: Default::default(),
        }
    }

    /// Opens a shell tunnel to `address` and `port`, over the first SSH connection that has a free session. `connect`
    /// opens an additional SSH connection.
    pub(super) async fn open<F>(
        &self,
        first: &SshConnection,
        connect: impl Fn() -> F,
        address: &str,
        port: u16,
    ) -> Result<ChannelStream, ShellTunnelError>
    where
        F: Future<Output = Result<Arc<SshConnection>, ConnectError>>,
    {
        let command = format!("exec bash -c {} {} {port}", quote(TUNNEL_SCRIPT), quote(address));
        if let Ok(place) = Arc::clone(&self.free_sessions_of_main_connection).try_acquire_owned() {
            match start_tunnel_command(first, command.clone()).await {
                Ok(mut opened) => {
                    opened.session_limit_permit = Some(place);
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

async fn start_tunnel_command(ssh: &SshConnection, command: String) -> Result<ChannelStream, ShellTunnelError> {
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
            if ssh.status().close_reason().is_none() && matches!(running.start_result_receiver.try_recv(), Ok(Err(_))) {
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
