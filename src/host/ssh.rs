//! One SSH connection: a thread that owns libssh2's session, and the handle to it.
//!
//! Every channel is a pair of local sockets: the thread copies bytes between its end and libssh2, the caller has the
//! other end as an ordinary tokio stream. So the system does the flow control, and only that thread calls libssh2,
//! which is not thread-safe.

mod channel_socket;
mod libssh2;
mod session_socket;
mod status;
mod tcp_quick_ack;
mod transport;

use std::io::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::host::platform::{Socket, socket_pair};
pub(super) use channel_socket::ChannelStream;
use channel_socket::{IoThreadEnd, channel_socket_pair};
pub(super) use session_socket::SessionSocket;
pub(super) use status::ConnectionStatus;
pub(super) use tcp_quick_ack::QuickAckReader;
use transport::IoThreadContext;
pub(super) use transport::{AuthOutcome, RemainingAuthMethods, Transport, TransportError};

pub(super) type Session = libssh2::Libssh2;

/// A handle to an authenticated SSH connection. Dropping it closes the connection.
#[derive(Debug)]
pub(super) struct SshConnection {
    channel_requests: Option<Sender<OpenChannelRequest>>,
    io_thread_wakeup_socket: Socket,
    status: Arc<ConnectionStatus>,
    is_forwarding_prohibited: AtomicBool,
}

/// What an SSH channel connects to on the server: a command or a TCP address.
#[derive(Debug)]
enum ChannelDestination {
    Command(String),
    Tcp { host: String, port: u16 },
}

#[derive(Debug)]
struct OpenChannelRequest {
    destination: ChannelDestination,
    local_socket: IoThreadEnd,
    local_stderr_socket: Option<IoThreadEnd>,
    open_result_sender: oneshot::Sender<Result<(), ChannelRefused>>,
}

/// Why a channel was not opened, or its command not started. The text is the server's or libssh2's.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(super) struct ChannelRefused {
    pub reason: String,
}

/// A command that runs on the server. Its input may be written before its start is confirmed, which saves a round trip.
#[derive(Debug)]
pub(super) struct RemoteCommand {
    /// The command's standard input and output.
    pub stdio: ChannelStream,
    pub stderr: ChannelStream,
    /// Receives whether the command could be started.
    pub start_result_receiver: oneshot::Receiver<Result<(), ChannelRefused>>,
}

impl SshConnection {
    /// Starts the thread that serves an authenticated session. `session_socket` is a clone of the socket that the
    /// session uses.
    ///
    /// # Errors
    /// When the system has no more sockets or threads.
    pub(super) fn start(
        session: impl Transport,
        session_socket: SessionSocket,
        keep_alive_interval: Duration,
        status: Arc<ConnectionStatus>,
        opens_spare_channel: bool,
    ) -> io::Result<Self> {
        let (io_thread_wakeup_socket, wakeup_socket) = socket_pair()?;
        io_thread_wakeup_socket.set_nonblocking(true)?;
        wakeup_socket.set_nonblocking(true)?;
        let (requests, receiver) = std::sync::mpsc::channel();
        let context = IoThreadContext {
            session_socket,
            channel_requests: receiver,
            wakeup_socket,
            keep_alive_interval,
            status: Arc::clone(&status),
            opens_spare_channel,
        };
        std::thread::Builder::new().name("ssh".to_owned()).spawn(move || session.serve_channels(context))?;
        Ok(Self {
            channel_requests: Some(requests),
            io_thread_wakeup_socket,
            status,
            is_forwarding_prohibited: AtomicBool::new(false),
        })
    }

    /// Whether the server is known to prohibit TCP forwarding.
    pub(super) fn is_forwarding_prohibited(&self) -> bool {
        self.is_forwarding_prohibited.load(Ordering::Relaxed)
    }

    pub(super) fn mark_forwarding_prohibited(&self) {
        self.is_forwarding_prohibited.store(true, Ordering::Relaxed);
    }

    /// The connection's shared status, which has the reason if it has closed.
    pub(super) fn status(&self) -> &Arc<ConnectionStatus> {
        &self.status
    }

    /// Aborts the connection with this reason, because the server's data can no longer be trusted.
    pub(super) fn abort(&self, reason: impl Into<String>) {
        self.status.abort(reason);
        self.wake_io_thread();
    }

    /// Starts a command on the server.
    ///
    /// # Errors
    /// When the connection has ended, or the system has no more sockets.
    pub(super) fn execute(&self, command: String) -> io::Result<RemoteCommand> {
        let (stdio, local_socket) = channel_socket_pair()?;
        let (stderr, local_stderr) = channel_socket_pair()?;
        let start_result_receiver =
            self.request_channel(ChannelDestination::Command(command), local_socket, Some(local_stderr))?;
        Ok(RemoteCommand { stdio, stderr, start_result_receiver })
    }

    /// Opens a TCP connection from the server to `host` and `port`. Returns the stream, and a receiver for whether it
    /// opened.
    ///
    /// # Errors
    /// When the connection has ended, or the system has no more sockets.
    pub(super) fn open_tunnel(
        &self,
        host: &str,
        port: u16,
    ) -> io::Result<(ChannelStream, oneshot::Receiver<Result<(), ChannelRefused>>)> {
        let (stream, local_socket) = channel_socket_pair()?;
        let open_result =
            self.request_channel(ChannelDestination::Tcp { host: host.to_owned(), port }, local_socket, None)?;
        Ok((stream, open_result))
    }

    fn request_channel(
        &self,
        destination: ChannelDestination,
        local_socket: IoThreadEnd,
        local_stderr_socket: Option<IoThreadEnd>,
    ) -> io::Result<oneshot::Receiver<Result<(), ChannelRefused>>> {
        let (open_result_sender, receiver) = oneshot::channel();
        let closed_error = || {
            io::Error::new(
                io::ErrorKind::NotConnected,
                self.status.close_reason().unwrap_or("the connection was closed").to_owned(),
            )
        };
        let requests = self.channel_requests.as_ref().ok_or_else(closed_error)?;
        requests
            .send(OpenChannelRequest { destination, local_socket, local_stderr_socket, open_result_sender })
            .map_err(|_| closed_error())?;
        self.wake_io_thread();
        Ok(receiver)
    }

    fn wake_io_thread(&self) {
        // A full socket means that a wake-up is under way already.
        let _ = (&self.io_thread_wakeup_socket).write(&[1]);
    }
}

impl Drop for SshConnection {
    fn drop(&mut self) {
        self.channel_requests = None;
        self.wake_io_thread();
    }
}
