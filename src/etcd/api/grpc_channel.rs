//! The HTTP/2 connections that carry a member's gRPC calls.

use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Error};

use super::ApiError;
use super::transport::{AlpnProtocol, MemberDialer, Stream};

/// h2 closes a connection whose unread small responses, at 256 bytes each, fill half of its window. An adaptive window
/// starts at 64 KiB.
const BURST_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// Opens a channel over `first_stream`. It uses `dialer` whenever it has to connect again.
pub(super) async fn open(first_stream: Box<dyn Stream>, dialer: MemberDialer) -> Result<Channel, Error> {
    let mut first_stream = Some(first_stream);
    let connector = tower::service_fn(move |_| dial(first_stream.take(), dialer.clone()));
    // On a thin line, a wider window would hold the other responses up behind a snapshot.
    endpoint().http2_adaptive_window(true).connect_with_connector(connector).await
}

/// A channel for thousands of small calls at once. It connects at the first one.
pub(super) fn for_bursts(dialer: MemberDialer) -> Channel {
    burst_endpoint().connect_with_connector_lazy(tower::service_fn(move |_| dial(None, dialer.clone())))
}

async fn dial(
    open_stream: Option<Box<dyn Stream>>,
    dialer: MemberDialer,
) -> Result<TokioIo<Box<dyn Stream>>, ApiError> {
    match open_stream {
        Some(stream) => Ok(TokioIo::new(stream)),
        None => dialer.dial(AlpnProtocol::Grpc).await.map(TokioIo::new),
    }
}

fn endpoint() -> Endpoint {
    // The name only fills a header: the connector knows where to go, and does the encryption.
    Endpoint::from_static("http://member")
}

fn burst_endpoint() -> Endpoint {
    endpoint().initial_connection_window_size(BURST_WINDOW_BYTES)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::future::try_join_all;
    use http_body_util::BodyExt as _;
    use tokio::io::DuplexStream;
    use tower::ServiceExt as _;

    use super::*;

    const RESPONSE: &[u8] = b"no alarms";

    /// Responds to each request as gRPC does: with one small frame, and then the trailers.
    async fn serve(stream: DuplexStream) -> Result<(), h2::Error> {
        let mut connection = h2::server::handshake(stream).await?;
        while let Some((_, mut responder)) = connection.accept().await.transpose()? {
            let mut body = responder.send_response(http::Response::new(()), false)?;
            body.send_data(Bytes::from_static(RESPONSE), false)?;
            body.send_trailers(http::HeaderMap::new())?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn thousands_of_unread_responses_keep_the_connection_open() -> anyhow::Result<()> {
        let connector = tower::service_fn(|_| async {
            let (client, server) = tokio::io::duplex(64 * 1024);
            tokio::spawn(serve(server));
            std::io::Result::Ok(TokioIo::new(client))
        });
        let channel = burst_endpoint().connect_with_connector(connector).await?;

        let requests = (0..5000).map(|_| channel.clone().oneshot(http::Request::new(tonic::body::Body::empty())));
        for response in try_join_all(requests).await? {
            assert_eq!(response.into_body().collect().await?.to_bytes(), RESPONSE);
        }
        Ok(())
    }
}
