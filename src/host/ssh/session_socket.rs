//! The local socket pair under an SSH session. libssh2 has one end, and a task copies bytes between the other end and
//! the server.
//!
//! libssh2 must write each packet whole. A TCP connection that polls as writable may accept half a packet, but such a
//! local socket accepts all of it.

use std::io::{self, Write as _};
use std::sync::{Arc, Weak};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};

use super::ConnectionStatus;
use crate::host::platform::{Socket, Stream, has_room_for, socket_pair};

/// How many bytes are copied at once between the server and the session's socket.
const COPY_BUFFER_BYTES: usize = 128 * 1024;
/// An upper bound on the SSH packets that libssh2 writes: 32 KiB of channel data, plus overhead.
const MAX_PACKET_BYTES: usize = 40 * 1024;

#[derive(Debug)]
pub(crate) struct SessionSocket {
    /// The blocking socket that libssh2 reads and writes.
    pub socket: Socket,
    /// Becomes readable each time that bytes from the server have arrived in `socket`. libssh2 reads all available
    /// bytes, for whichever channel, so polling `socket` alone does not show that a channel has new data.
    pub(super) data_arrival_signal_socket: Socket,
    /// The other end of the socket pair, as long as the relay task runs.
    relay_task_socket_end: Weak<Stream>,
}

impl SessionSocket {
    /// Creates the socket pair, and a task that relays bytes between it and `peer` until either closes or the peer has
    /// sent too much.
    ///
    /// # Errors
    /// If the system has no more sockets.
    pub(crate) fn spawn_relay_to(
        peer: impl AsyncRead + AsyncWrite + Send + 'static,
        status: Arc<ConnectionStatus>,
    ) -> io::Result<Self> {
        let (socket, relay_end) = socket_pair()?;
        relay_end.set_nonblocking(true)?;
        let relay_end = Arc::new(Stream::from_std(relay_end)?);
        let (data_arrival_signal_socket, arrival_signal) = socket_pair()?;
        data_arrival_signal_socket.set_nonblocking(true)?;
        arrival_signal.set_nonblocking(true)?;
        let session_socket =
            Self { socket, data_arrival_signal_socket, relay_task_socket_end: Arc::downgrade(&relay_end) };
        tokio::spawn(relay_bytes(peer, relay_end, arrival_signal, status));
        Ok(session_socket)
    }

    /// Creates another handle to the same socket.
    ///
    /// # Errors
    /// If the system has no more descriptors.
    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            socket: self.socket.try_clone()?,
            data_arrival_signal_socket: self.data_arrival_signal_socket.try_clone()?,
            relay_task_socket_end: Weak::clone(&self.relay_task_socket_end),
        })
    }

    /// Whether the socket accepts a whole SSH packet without blocking.
    pub(super) fn can_send_whole_packet(&self) -> bool {
        let mut poll_fds = [PollFd::new(&self.socket, PollFlags::OUT)];
        let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
        poll(&mut poll_fds, Some(&no_wait)).is_ok()
            && poll_fds[0].revents().contains(PollFlags::OUT)
            // Once the relay task has ended, it doesn't matter what becomes of the bytes.
            && self.relay_task_socket_end.upgrade().is_none_or(|relay_end| has_room_for(&relay_end, MAX_PACKET_BYTES))
    }
}

async fn relay_bytes(
    peer: impl AsyncRead + AsyncWrite,
    local: Arc<Stream>,
    arrival_signal: Socket,
    status: Arc<ConnectionStatus>,
) {
    let (from_peer, mut to_peer) = tokio::io::split(peer);
    let mut from_peer = BufReader::with_capacity(COPY_BUFFER_BYTES, from_peer);
    let inbound = async {
        while status.abort_reason().is_none() {
            let bytes = from_peer.fill_buf().await?;
            let count = bytes.len();
            if count == 0 {
                break;
            }
            status.count_received_or_abort(count);
            write_all_and_signal_arrival(&local, &arrival_signal, bytes).await?;
            from_peer.consume(count);
        }
        Ok::<_, io::Error>(())
    };
    let outbound = async {
        let mut bytes = vec![0; COPY_BUFFER_BYTES];
        loop {
            let count = read(&local, &mut bytes).await?;
            if count == 0 {
                return Ok::<_, io::Error>(());
            }
            status.note_sent();
            to_peer.write_all(&bytes[..count]).await?;
            to_peer.flush().await?;
        }
    };
    tokio::select! {
        result = inbound => match result {
            Ok(()) => status.record_close_reason("the server closed the connection"),
            Err(error) => status.record_close_reason(error.to_string()),
        },
        result = outbound => if let Err(error) = result {
            status.record_close_reason(error.to_string());
        },
    }
}

async fn read(local: &Stream, bytes: &mut [u8]) -> io::Result<usize> {
    loop {
        local.readable().await?;
        match local.try_read(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result,
        }
    }
}

async fn write_all_and_signal_arrival(local: &Stream, mut arrival_signal: &Socket, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        local.writable().await?;
        match local.try_write(bytes) {
            Ok(count) => {
                bytes = &bytes[count..];
                // If the signal socket is full, it is readable already.
                let _ = arrival_signal.write(&[1]);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    /// Even if the peer reads nothing and the buffers fill up, no packet may be written in part.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_socket_that_reports_free_space_accepts_a_whole_packet() {
        let (peer, _silent) = tokio::io::duplex(1);
        let session_socket = SessionSocket::spawn_relay_to(peer, Arc::default()).expect("sockets");
        session_socket.socket.set_nonblocking(true).expect("set");
        let packet = vec![7; MAX_PACKET_BYTES];
        let mut sent = 0;
        while session_socket.can_send_whole_packet() {
            assert_eq!(
                (&session_socket.socket).write(&packet).expect("room"),
                MAX_PACKET_BYTES,
                "after {sent} packets"
            );
            sent += 1;
            assert!(sent < 10_000, "it never fills");
            if sent % 8 == 0 {
                sleep(Duration::from_millis(1)).await;
            }
        }
        assert!(sent > 0);
    }
}
