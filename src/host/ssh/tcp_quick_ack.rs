//! Reads from a TCP connection, and acknowledges each read at once.
//!
//! Until a command starts, sshd sends a second small packet only after the first one is acknowledged (Nagle's
//! algorithm). Linux delays that acknowledgement by 40 ms or more. Each login has such a pair: the server's host keys,
//! and the confirmation of the first channel.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::tcp::OwnedReadHalf;

use crate::host::platform::acknowledge_now;

pub(crate) struct QuickAckReader(pub OwnedReadHalf);

impl AsyncRead for QuickAckReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.0).poll_read(context, buffer))?;
        acknowledge_now(self.0.as_ref());
        Poll::Ready(Ok(()))
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn a_read_ends_the_delay_of_acknowledgements() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let client = TcpStream::connect(listener.local_addr()?).await?;
        let (mut server, _) = listener.accept().await?;
        server.write_all(b"x").await?;
        client.readable().await?;
        client.set_quickack(false)?;
        let (reader, _writer) = client.into_split();
        let mut reader = QuickAckReader(reader);
        assert_eq!(reader.read_u8().await?, b'x');
        assert!(reader.0.as_ref().quickack()?);
        Ok(())
    }
}
