//! The two ends of a channel's local socket.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;

use crate::host::platform::{Socket, Stream, socket_pair};

#[derive(Debug)]
pub struct ChannelStream {
    /// Goes before the stream does: so the other end knows that one which ended is gone altogether.
    _alive_token: Arc<()>,
    stream: Stream,
    /// Its place among the channels of its connection, where those are counted.
    pub(in crate::host) session_slot: Option<OwnedSemaphorePermit>,
}

/// The end of the thread that carries the bytes.
#[derive(Debug)]
pub(super) struct IoThreadEnd {
    pub(super) socket: Socket,
    caller_alive_token: Weak<()>,
}

/// Both ends, neither of which blocks.
pub(super) fn channel_socket_pair() -> io::Result<(ChannelStream, IoThreadEnd)> {
    let (near, socket) = socket_pair()?;
    near.set_nonblocking(true)?;
    socket.set_nonblocking(true)?;
    let held = Arc::new(());
    let caller_alive_token = Arc::downgrade(&held);
    let stream = Stream::from_std(near)?;
    Ok((
        ChannelStream {
            _alive_token: held,
            stream,
            session_slot: None,
        },
        IoThreadEnd {
            socket,
            caller_alive_token,
        },
    ))
}

impl IoThreadEnd {
    /// Whether the caller has dropped its end, and not only shut down its writing. Systems differ in whether a socket tells that.
    pub(super) fn caller_dropped_stream(&self) -> bool {
        self.caller_alive_token.strong_count() == 0
    }
}

impl AsyncRead for ChannelStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for ChannelStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn a_write_shutdown_differs_from_a_dropped_stream() {
        let (mut near, far) = channel_socket_pair().expect("sockets");
        near.shutdown().await.expect("shut");
        assert_eq!((&far.socket).read(&mut [0]).expect("the end"), 0);
        assert!(!far.caller_dropped_stream());
        drop(near);
        assert!(far.caller_dropped_stream());
    }
}
