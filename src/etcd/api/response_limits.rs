//! Size limits for a member's responses. A message of a few bytes may decode to a structure of a hundred, so the limits
//! are far below the available memory.

use bytes::Bytes;
use etcd_client::Channel;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Incoming;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Service as _, ServiceExt as _};

use super::auth_revision_retry::retry_on_old_auth_revision;

/// The size limit of an ordinary API response. A list of nine members is about 2 kB.
pub(super) const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// The size limit of a response of the Auth service. A role with 1,000 permissions has 60 kB.
pub const MAX_AUTH_RESPONSE_BYTES: usize = 256 << 10;
/// The size limit of an HTTP page, compressed or not. `/metrics` has about 100 kB, and 500 kB with extensive metrics.
pub(super) const MAX_HTTP_PAGE_BYTES: usize = 2 << 20;
const AUTH_SERVICE_PATH: &str = "/etcdserverpb.Auth/";
/// The snapshot call, the only one without a total limit, since its response is written to a file chunk by chunk. tonic
/// limits each chunk to 4 MiB; etcd's have 32 KiB.
const SNAPSHOT_METHOD_PATH: &str = "/etcdserverpb.Maintenance/Snapshot";

/// Wraps a channel so that its responses are limited in size, and calls that race with a change of users or roles are
/// retried.
pub(super) fn with_size_limits_and_auth_retries(channel: tonic::transport::Channel, default_limit: usize) -> Channel {
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let channel = channel.clone();
        retry_on_old_auth_revision(request, move |request| {
            call_with_size_limit(channel.clone(), request, default_limit)
        })
    });
    Channel::Custom(BoxCloneSyncService::new(service))
}

async fn call_with_size_limit(
    mut channel: tonic::transport::Channel,
    request: http::Request<Body>,
    default_limit: usize,
) -> Result<http::Response<Body>, BoxError> {
    let limit = response_limit(request.uri().path(), default_limit);
    let response = channel.ready().await?.call(request).await?;
    Ok(match limit {
        Some(limit) => response.map(|body| Body::new(Limited::new(body, limit))),
        None => response,
    })
}

/// The maximum size in bytes of the response to the gRPC method at `path`. `None` if it has no limit.
fn response_limit(path: &str, default_limit: usize) -> Option<usize> {
    match path {
        SNAPSHOT_METHOD_PATH => None,
        path if path.starts_with(AUTH_SERVICE_PATH) => Some(MAX_AUTH_RESPONSE_BYTES),
        _ => Some(default_limit),
    }
}

/// Reads the whole body of an HTTP page, up to [`MAX_HTTP_PAGE_BYTES`].
///
/// # Errors
///
/// If the page is too large (see [`is_size_limit_error`]), or can't be read.
pub(super) async fn read_limited_body(body: Incoming) -> Result<Bytes, BoxError> {
    Ok(Limited::new(body, MAX_HTTP_PAGE_BYTES).collect().await?.to_bytes())
}

/// Whether an error, or one of its causes, is that a response exceeded its size limit.
pub(super) fn is_size_limit_error(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.into_iter().any(|error| error.is::<LengthLimitError>())
}
