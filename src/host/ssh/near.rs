//! The two ends of a channel's local socket.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;

use crate::host::platform::{Socket, Stream, socket_pair};

#[derive(Debug)]
pub struct Near {
    /// Goes before the stream does: so the other end knows that one which ended is gone altogether.
    _held: Arc<()>,
    stream: Stream,
    /// Its place among the channels of its connection, where those are counted.
    pub(in crate::host) place: Option<OwnedSemaphorePermit>,
}

/// The end of the thread that carries the bytes.
#[derive(Debug)]
pub(super) struct Far {
    pub(super) socket: Socket,
    caller: Weak<()>,
}

/// Both ends, neither of which blocks.
pub(super) fn ends() -> io::Result<(Near, Far)> {
    let (near, socket) = socket_pair()?;
    near.set_nonblocking(true)?;
    socket.set_nonblocking(true)?;
    let held = Arc::new(());
    let caller = Arc::downgrade(&held);
    let stream = Stream::from_std(near)?;
    Ok((
        Near {
            _held: held,
            stream,
            place: None,
        },
        Far { socket, caller },
    ))
}

impl Far {
    /// Whether the caller has dropped its end, and not only shut down its writing. Systems differ in whether a socket tells that.
    pub(super) fn is_abandoned(&self) -> bool {
        self.caller.strong_count() == 0
    }
}

impl AsyncRead for Near {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Near {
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
        let (mut near, far) = ends().expect("sockets");
        near.shutdown().await.expect("shut");
        assert_eq!((&far.socket).read(&mut [0]).expect("the end"), 0);
        assert!(!far.is_abandoned());
        drop(near);
        assert!(far.is_abandoned());
    }
}
