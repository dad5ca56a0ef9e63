//! One SSH connection: a thread that owns libssh2's session, and the handle to it.
//!
//! Every channel is a pair of local sockets: the thread carries bytes between its end and libssh2, the caller has the other end as an ordinary tokio
//! stream. So the system does the flow control, and only that thread calls libssh2, which is not thread-safe.

mod libssh2;
mod near;
mod quick_ack;
mod status;
mod transport;
mod wire;

use std::io::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::host::platform::{Socket, socket_pair};
pub(super) use near::Near;
use near::{Far, ends};
pub(super) use quick_ack::QuickAck;
pub(super) use status::ConnectionStatus;
use transport::Channels;
pub(super) use transport::{Attempt, Fault, Methods, Transport};
pub(super) use wire::Wire;

pub(super) type Session = libssh2::Libssh2;

/// An authenticated connection. Dropping it ends it.
#[derive(Debug)]
pub(super) struct Ssh {
    commands: Option<Sender<Command>>,
    waker: Socket,
    status: Arc<ConnectionStatus>,
    forwards_none: AtomicBool,
}

/// The far end of a channel.
#[derive(Debug)]
enum Destination {
    Command(String),
    Tcp { host: String, port: u16 },
}

#[derive(Debug)]
struct Command {
    destination: Destination,
    local: Far,
    local_stderr: Option<Far>,
    opened: oneshot::Sender<Result<(), String>>,
}

/// A command that runs over there. Bytes may be written before it is known to run: they travel along.
#[derive(Debug)]
pub(super) struct RemoteCommand {
    /// Its standard input and output.
    pub stdio: Near,
    pub stderr: Near,
    /// Whether it could be started; the error is the peer's or libssh2's.
    pub started: oneshot::Receiver<Result<(), String>>,
}

impl Ssh {
    /// Takes over an authenticated session, which is connected by `wire` (a clone of the session's own).
    ///
    /// # Errors
    /// When the system has no more sockets or threads.
    pub(super) fn start(
        session: impl Transport,
        wire: Wire,
        keep_alive: Duration,
        status: Arc<ConnectionStatus>,
        spare_channel: bool,
    ) -> io::Result<Self> {
        let (waker, woken) = socket_pair()?;
        waker.set_nonblocking(true)?;
        woken.set_nonblocking(true)?;
        let (commands, receiver) = std::sync::mpsc::channel();
        let channels = Channels {
            wire,
            commands: receiver,
            woken,
            keep_alive,
            status: Arc::clone(&status),
            spare_channel,
        };
        std::thread::Builder::new()
            .name("ssh".to_owned())
            .spawn(move || session.carry(channels))?;
        Ok(Self {
            commands: Some(commands),
            waker,
            status,
            forwards_none: AtomicBool::new(false),
        })
    }

    /// Whether it is known that the server opens no TCP connections for us.
    pub(super) fn forwards_none(&self) -> bool {
        self.forwards_none.load(Ordering::Relaxed)
    }

    pub(super) fn note_forwards_none(&self) {
        self.forwards_none.store(true, Ordering::Relaxed);
    }

    /// How the connection ended, if it did.
    pub(super) fn status(&self) -> &Arc<ConnectionStatus> {
        &self.status
    }

    /// Ends the connection, because the peer is not to be listened to any longer.
    pub(super) fn end(&self, reason: impl Into<String>) {
        self.status.end(reason);
        self.wake();
    }

    /// Starts a command over there.
    ///
    /// # Errors
    /// When the connection has ended, or the system has no more sockets.
    pub(super) fn execute(&self, command: String) -> io::Result<RemoteCommand> {
        let (stdio, local) = ends()?;
        let (stderr, local_stderr) = ends()?;
        let started = self.open(Destination::Command(command), local, Some(local_stderr))?;
        Ok(RemoteCommand { stdio, stderr, started })
    }

    /// Opens a TCP connection from over there.
    ///
    /// # Errors
    /// When the connection has ended, or the system has no more sockets.
    pub(super) fn tcp(&self, host: &str, port: u16) -> io::Result<(Near, oneshot::Receiver<Result<(), String>>)> {
        let (stream, local) = ends()?;
        let opened = self.open(
            Destination::Tcp {
                host: host.to_owned(),
                port,
            },
            local,
            None,
        )?;
        Ok((stream, opened))
    }

    fn open(
        &self,
        destination: Destination,
        local: Far,
        local_stderr: Option<Far>,
    ) -> io::Result<oneshot::Receiver<Result<(), String>>> {
        let (opened, receiver) = oneshot::channel();
        let ended = || {
            io::Error::new(
                io::ErrorKind::NotConnected,
                self.status.reason().unwrap_or("the connection was closed").to_owned(),
            )
        };
        let commands = self.commands.as_ref().ok_or_else(ended)?;
        commands
            .send(Command {
                destination,
                local,
                local_stderr,
                opened,
            })
            .map_err(|_| ended())?;
        self.wake();
        Ok(receiver)
    }

    fn wake(&self) {
        // A full socket means that a wake-up is under way already.
        let _ = (&self.waker).write(&[1]);
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        self.commands = None;
        self.wake();
    }
}
