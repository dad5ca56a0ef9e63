//! TCP connections through an SSH server that forwards none, as hardened machines have it (`AllowTcpForwarding no`): a shell there carries the bytes.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::connecting::DIAL;
use super::link::{Link, Near};
use super::shell::quote;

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

/// How many connections to one member are open at most: for its API, its metrics, and one that is being closed.
const AT_ONCE: usize = 3;

/// Whether the machine can make connections in either way. It costs some round trips.
pub(super) async fn is_possible(link: &Link) -> bool {
    let Ok((_tunnel, opened)) = link.tcp("127.0.0.1", 1) else {
        return true;
    };
    if !matches!(timeout(DIAL, opened).await, Ok(Ok(Err(refusal))) if forwards_none(&refusal)) {
        return true;
    }
    let sessions = (0..AT_ONCE).map(|_| start(link, IDLE.to_owned()));
    futures::future::join_all(sessions).await.iter().all(Result::is_ok)
}

/// Whether the machine starts no bash. A timeout or a lost connection proves nothing.
pub(super) async fn has_no_shell(link: &Link) -> bool {
    matches!(timeout(DIAL / 2, start(link, IDLE.to_owned())).await, Ok(Err(_))) && link.fate().reason().is_none()
}

/// Opens one. An error says what the shell said.
pub(super) async fn open(link: &Link, address: &str, port: u16) -> Result<Near, String> {
    let command = format!("exec bash -c {} {} {port}", quote(SCRIPT), quote(address));
    start(link, command).await
}

async fn start(link: &Link, command: String) -> Result<Near, String> {
    let mut running = link.execute(command).map_err(|error| error.to_string())?;
    let mut said = Vec::new();
    let connecting = async {
        while !said.ends_with(CONNECTED) {
            if said.len() > MOST {
                return Err("it wrote too much".to_owned());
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
            let mut reason = Vec::new();
            let mut stderr = running.stderr.take(1000);
            let _ = timeout(Duration::from_secs(2), stderr.read_to_end(&mut reason)).await;
            let _ = running.stdio.shutdown().await;
            let text = String::from_utf8_lossy(&reason).trim().to_owned();
            Err(text.lines().last().unwrap_or("it ended").to_owned())
        }
        Err(why) => Err(why),
    }
}
