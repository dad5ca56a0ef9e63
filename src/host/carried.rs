//! TCP connections through an SSH server that forwards none, as hardened machines have it (`AllowTcpForwarding no`): a shell there carries the bytes.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

use super::connecting::DIAL;
use super::errors::ConnectError;
use super::shell::quote;
use crate::host::ssh::{Near, Ssh};

/// Connects, says so, and carries bytes until either end is closed. bash alone can connect without a further program.
const SCRIPT: &str = "exec 3<>\"/dev/tcp/$0/$1\" || exit 1; printf connected:; exec 4<&0; cat <&3 & cat <&4 >&3 & wait -n; kill $(jobs -p)";
/// A trial that says the same as that script, and connects nowhere.
const IDLE: &str = "exec bash -c 'printf connected:; read -r'";
/// The script writes this when it has connected. A login shell may write other text before.
const CONNECTED: &[u8] = b"connected:";
/// How much of that is read.
const MOST: usize = 64 * 1024;
/// Whether the SSH server refused because it forwards no connections. libssh2 has no code for this reason, only this text (`channel.c`).
pub(super) fn forwards_none(refusal: &str) -> bool {
    refusal.contains("administratively prohibited")
}

/// How many connections the first SSH connection carries. With the root shell, they fit into `MaxSessions 4`.
const AT_ONCE: usize = 3;
/// How many more SSH connections may carry the rest. Each member's call keeps two connections to each member.
const FURTHER: usize = 5;

/// Whether the machine can make connections in either way. It costs some round trips.
pub(super) async fn is_possible(ssh: &Ssh) -> bool {
    let Ok((_tunnel, opened)) = ssh.tcp("127.0.0.1", 1) else {
        return true;
    };
    if !matches!(timeout(DIAL, opened).await, Ok(Ok(Err(refusal))) if forwards_none(&refusal)) {
        return true;
    }
    let sessions = (0..AT_ONCE).map(|_| start(ssh, IDLE.to_owned()));
    futures::future::join_all(sessions).await.iter().all(Result::is_ok)
}

/// Whether the machine starts no bash. A timeout or a lost connection proves nothing.
pub(super) async fn has_no_shell(ssh: &Ssh) -> bool {
    matches!(timeout(DIAL / 2, start(ssh, IDLE.to_owned())).await, Ok(Err(_))) && ssh.status().reason().is_none()
}

/// Why a connection is not carried.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotCarried {
    #[error("the server allows no further SSH session (MaxSessions)")]
    NoSession,
    #[error("a shell on the server reported: {0}")]
    Shell(String),
    #[error("a further SSH connection failed: {0}")]
    Further(#[from] ConnectError),
}

/// The SSH connections to one machine whose sessions carry TCP connections.
pub(super) struct Carriers {
    places: Arc<Semaphore>,
    further: [Mutex<Option<Arc<Ssh>>>; FURTHER],
}

impl Carriers {
    pub(super) fn new() -> Self {
        Self {
            places: Arc::new(Semaphore::new(AT_ONCE)),
            further: Default::default(),
        }
    }

    /// Opens one, over the first SSH connection that has a session left. `connect` makes another SSH connection.
    pub(super) async fn open<F>(
        &self,
        first: &Ssh,
        connect: impl Fn() -> F,
        address: &str,
        port: u16,
    ) -> Result<Near, NotCarried>
    where
        F: Future<Output = Result<Arc<Ssh>, ConnectError>>,
    {
        let command = format!("exec bash -c {} {} {port}", quote(SCRIPT), quote(address));
        if let Ok(place) = Arc::clone(&self.places).try_acquire_owned() {
            match start(first, command.clone()).await {
                Ok(mut opened) => {
                    opened.place = Some(place);
                    return Ok(opened);
                }
                Err(NotCarried::NoSession) => {}
                Err(error) => return Err(error),
            }
        }
        for further in &self.further {
            let mut kept = further.lock().await;
            let ssh = match kept.clone().filter(|ssh| ssh.status().reason().is_none()) {
                Some(ssh) => ssh,
                None => Arc::clone(kept.insert(connect().await?)),
            };
            drop(kept);
            match start(&ssh, command.clone()).await {
                Err(NotCarried::NoSession) => {}
                opened => return opened,
            }
        }
        Err(NotCarried::NoSession)
    }
}

async fn start(ssh: &Ssh, command: String) -> Result<Near, NotCarried> {
    let mut running = ssh
        .execute(command)
        .map_err(|error| NotCarried::Shell(error.to_string()))?;
    let mut said = Vec::new();
    let connecting = async {
        while !said.ends_with(CONNECTED) {
            if said.len() > MOST {
                return Err("too much output".to_owned());
            }
            match running.stdio.read_u8().await {
                Ok(byte) => said.push(byte),
                Err(_) => return Err(String::new()),
            }
        }
        Ok(())
    };
    let connected = timeout(DIAL, connecting).await;
    match connected.unwrap_or_else(|_| Err(format!("no answer within {} s", DIAL.as_secs()))) {
        Ok(()) => Ok(running.stdio),
        Err(why) if why.is_empty() => {
            if ssh.status().reason().is_none() && matches!(running.started.try_recv(), Ok(Err(_))) {
                return Err(NotCarried::NoSession);
            }
            let mut reason = Vec::new();
            let mut stderr = running.stderr.take(1000);
            let _ = timeout(Duration::from_secs(2), stderr.read_to_end(&mut reason)).await;
            let _ = running.stdio.shutdown().await;
            let text = String::from_utf8_lossy(&reason).trim().to_owned();
            Err(NotCarried::Shell(
                text.lines().last().unwrap_or("(nothing; the shell exited)").to_owned(),
            ))
        }
        Err(why) => Err(NotCarried::Shell(why)),
    }
}
