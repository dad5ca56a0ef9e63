//! A member's HTTP pages: `/metrics`, `/health`, `/version`. They respond even when the gRPC API does not.
//!
//! They are on the client port, unless the member runs with `listen-client-http-urls`. During a rolling restart the
//! members differ in that, so a member's server is asked for the option once its client port has given no page.

use std::io::Read as _;
use std::time::Duration;

use bytes::Bytes;
use flate2::read::GzDecoder;
use futures::FutureExt as _;
use http_body_util::Empty;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::sync::Mutex;

use super::ApiError;
use super::response_limits::{self, MAX_HTTP_PAGE_BYTES};
use super::transport::{AlpnProtocol, ApiTarget, MemberDialer, tls_error_message};
use crate::host::{Host, server_text_sanitizing};

type HttpRequestSender = SendRequest<Empty<Bytes>>;

/// Fetches a member's HTTP pages, and reuses one connection for them.
pub struct HttpPageClient {
    dialer: MemberDialer,
    member_name: String,
    connection: Mutex<Option<HttpRequestSender>>,
    /// Leads to the member's `listen-client-http-urls`, as long as that responds.
    http_listener: parking_lot::Mutex<Option<MemberDialer>>,
}

impl HttpPageClient {
    /// Creates a client for a member's pages, without connecting yet.
    ///
    /// # Errors
    ///
    /// If the certificates can't be used.
    pub fn new(host: &Host, target: &ApiTarget) -> Result<Self, ApiError> {
        Ok(Self::from_dialer(MemberDialer::new(host, target)?, target.tls_server_name.clone()))
    }

    pub(super) fn from_dialer(dialer: MemberDialer, member_name: String) -> Self {
        Self { dialer, member_name, connection: Mutex::default(), http_listener: parking_lot::Mutex::default() }
    }

    /// Connects, including the TLS handshake, unless there is a connection. Concurrent callers wait for this one.
    ///
    /// # Errors
    ///
    /// Any [`ApiError`] except `NoLeader` and `Rejected`.
    pub async fn connect(&self, timeout: Duration) -> Result<(), ApiError> {
        let connecting = async {
            let mut connection = self.connection.lock().await;
            if connection.as_ref().is_none_or(HttpRequestSender::is_closed) && self.http_listener.lock().is_none() {
                *connection = Some(self.dial(&self.dialer).await?);
            }
            Ok(())
        };
        let timeout_error = |_| self.timeout_error("connect", timeout);
        tokio::time::timeout(timeout, connecting.boxed()).await.map_err(timeout_error)?
    }

    /// Fetches the page at `path` as text.
    ///
    /// # Errors
    ///
    /// [`ApiError`]; an HTTP error status is `Rejected`, with the response's text.
    pub async fn get(&self, path: &str, timeout: Duration) -> Result<String, ApiError> {
        self.get_with_other_urls(path, timeout, std::future::ready(None)).await
    }

    /// Like [`Self::get`], for a member that may not have the provider's configuration file. `other_urls` gives its
    /// `listen-client-http-urls`, and is awaited only if neither the client port nor that file leads to the page.
    ///
    /// # Errors
    ///
    /// As [`Self::get`].
    pub async fn get_with_other_urls(
        &self,
        path: &str,
        timeout: Duration,
        other_urls: impl Future<Output = Option<String>> + Send,
    ) -> Result<String, ApiError> {
        let call = format!("GET {path}");
        let timeout_error = |_| self.timeout_error(&call, timeout);
        tokio::time::timeout(timeout, self.get_reusing_connection(path, &call, other_urls).boxed())
            .await
            .map_err(timeout_error)?
    }

    async fn get_reusing_connection(
        &self,
        path: &str,
        call: &str,
        other_urls: impl Future<Output = Option<String>>,
    ) -> Result<String, ApiError> {
        let mut connection = self.connection.lock().await;
        // The connection is taken out, so a caller that gives up in the middle of a response leaves nothing that could
        // be mistaken for the next response.
        if let Some(mut sender) = connection.take()
            && sender.ready().await.is_ok()
            && let Ok(text) = self.send_get_request(&mut sender, path, call).await
        {
            *connection = Some(sender);
            return Ok(text);
        }
        let (sender, text) = self.get_over_new_connection(path, call, other_urls).await?;
        *connection = Some(sender);
        Ok(text)
    }

    async fn get_over_new_connection(
        &self,
        path: &str,
        call: &str,
        other_urls: impl Future<Output = Option<String>>,
    ) -> Result<(HttpRequestSender, String), ApiError> {
        let get_at = |dialer: MemberDialer| async move {
            let mut sender = self.dial(&dialer).await?;
            let text = self.send_get_request(&mut sender, path, call).await?;
            Ok((sender, text))
        };
        let known_listener = self.http_listener.lock().clone();
        if let Some(listener) = known_listener {
            match get_at(listener).await {
                Ok(page) => return Ok(page),
                Err(_) => *self.http_listener.lock() = None,
            }
        }

        let mut sender = self.dial(&self.dialer).await?;
        // A port that serves only gRPC accepts the connection, and ends it at the request.
        let error = match self.send_get_request(&mut sender, path, call).await {
            Err(error @ ApiError::Unreachable { .. }) => error,
            outcome => return outcome.map(|text| (sender, text)),
        };
        let urls = match self.dialer.configured_http_urls().await {
            Some(urls) => Some(urls),
            None => other_urls.await,
        };
        let listener = urls.and_then(|urls| self.dialer.at_listener(&urls)).ok_or(error)?;
        *self.http_listener.lock() = Some(listener.clone());
        get_at(listener).await
    }

    async fn dial(&self, dialer: &MemberDialer) -> Result<HttpRequestSender, ApiError> {
        let stream = TokioIo::new(dialer.dial(AlpnProtocol::Http).await?);
        let (sender, connection) = handshake(stream).await.map_err(|error| self.connection_error(&error))?;
        // It ends with the sender, or when the member closes it.
        tokio::spawn(connection);
        Ok(sender)
    }

    async fn send_get_request(
        &self,
        sender: &mut HttpRequestSender,
        path: &str,
        call: &str,
    ) -> Result<String, ApiError> {
        let request = http::Request::get(path)
            .header(http::header::HOST, &self.member_name)
            .header(http::header::ACCEPT_ENCODING, "gzip")
            .body(Empty::new());
        let request = request.map_err(|error| self.rejection_error(call, "not sent", &error.to_string()))?;
        let response = sender.send_request(request).await.map_err(|error| self.connection_error(&error))?;
        let status = response.status();
        let text = self.read_text(response, call).await?;
        if status.is_success() { Ok(text) } else { Err(self.rejection_error(call, status.as_str(), &text)) }
    }

    /// Reads and decompresses the body of a response, up to [`MAX_HTTP_PAGE_BYTES`].
    async fn read_text(&self, response: http::Response<hyper::body::Incoming>, call: &str) -> Result<String, ApiError> {
        let is_gzipped =
            response.headers().get(http::header::CONTENT_ENCODING).is_some_and(|encoding| encoding == "gzip");
        let too_large_error = || ApiError::ResponseTooLarge {
            member: self.member_name.clone(),
            call: call.to_owned(),
            limit_bytes: Some(MAX_HTTP_PAGE_BYTES),
        };
        let body = response_limits::read_limited_body(response.into_body()).await;
        let body = body.map_err(|error| match response_limits::is_size_limit_error(&*error) {
            true => too_large_error(),
            false => self.connection_error(&*error),
        })?;
        let bytes = if is_gzipped {
            gunzip_limited(&body)
                .map_err(|error| self.rejection_error(call, "it can't be decompressed", &error.to_string()))?
        } else {
            Vec::from(body)
        };
        if bytes.len() > MAX_HTTP_PAGE_BYTES {
            return Err(too_large_error());
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn connection_error(&self, error: &(dyn std::error::Error + 'static)) -> ApiError {
        match tls_error_message(error).or_else(|| self.dialer.last_tls_error.take()) {
            Some(reason) => ApiError::Tls { member: self.member_name.clone(), reason },
            None => ApiError::Unreachable {
                member: self.member_name.clone(),
                detail: server_text_sanitizing::to_single_line(&error.to_string()),
            },
        }
    }

    fn rejection_error(&self, call: &str, code: &str, message: &str) -> ApiError {
        ApiError::Rejected {
            member: self.member_name.clone(),
            call: call.to_owned(),
            grpc_or_http_status: code.to_owned(),
            message: server_text_sanitizing::to_single_line(message),
        }
    }

    fn timeout_error(&self, call: &str, waited: Duration) -> ApiError {
        ApiError::Timeout { member: self.member_name.clone(), call: call.to_owned(), waited }
    }
}

/// Decompresses a gzip body, but at most one byte more than [`MAX_HTTP_PAGE_BYTES`]. Pages are compressed because the
/// 100 kB of metrics would take an idle connection several round trips; gzip makes them a tenth.
fn gunzip_limited(body: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let limit = MAX_HTTP_PAGE_BYTES as u64 + 1;
    GzDecoder::new(body).take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}
