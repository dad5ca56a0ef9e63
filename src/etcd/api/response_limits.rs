//! How much a member may answer. A message of a few bytes may be a structure of a hundred, so the bounds are far below the memory that there is.

use bytes::Bytes;
use etcd_client::Channel;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Incoming;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Service as _, ServiceExt as _};

use super::auth_revision::retry_on_old_auth_revision;

/// The most bytes of an answer of the API's. A list of nine members is some 2 kB.
pub(super) const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// The most bytes of one about access: a role has 60 kB with 1,000 permissions.
const MAX_AUTH_RESPONSE_BYTES: usize = 256 << 10;
/// The most bytes of a page, packed or not. Metrics are some 100 kB, and 500 kB where etcd is told to measure everything.
pub(super) const MAX_HTTP_PAGE_BYTES: usize = 2 << 20;
const AUTH_SERVICE_PATH: &str = "/etcdserverpb.Auth/";
/// The one call whose answer goes to a file, piece by piece. Each piece is bounded by tonic (4 MiB; etcd's have 32 KiB).
const SNAPSHOT_METHOD_PATH: &str = "/etcdserverpb.Maintenance/Snapshot";

/// A channel whose answers are bounded, and whose calls outlast a change of users.
pub(super) fn limited_channel(channel: tonic::transport::Channel, largest: usize) -> Channel {
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let channel = channel.clone();
        retry_on_old_auth_revision(request, move |request| {
            call_with_size_limit(channel.clone(), request, largest)
        })
    });
    Channel::Custom(BoxCloneSyncService::new(service))
}

async fn call_with_size_limit(
    mut channel: tonic::transport::Channel,
    request: http::Request<Body>,
    largest: usize,
) -> Result<http::Response<Body>, BoxError> {
    let most = response_limit(request.uri().path(), largest);
    let answer = channel.ready().await?.call(request).await?;
    Ok(match most {
        Some(most) => answer.map(|body| Body::new(Limited::new(body, most))),
        None => answer,
    })
}

/// How many bytes the answer to a call may have.
fn response_limit(path: &str, largest: usize) -> Option<usize> {
    match path {
        SNAPSHOT_METHOD_PATH => None,
        path if path.starts_with(AUTH_SERVICE_PATH) => Some(MAX_AUTH_RESPONSE_BYTES),
        _ => Some(largest),
    }
}

/// All of a page's bytes.
///
/// # Errors
/// If the page is too large (see [`is_size_limit_error`]), or can't be read.
pub(super) async fn read_limited_body(body: Incoming) -> Result<Bytes, BoxError> {
    Ok(Limited::new(body, MAX_HTTP_PAGE_BYTES).collect().await?.to_bytes())
}

/// Whether an error says that an answer was too long.
pub(super) fn is_size_limit_error(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.into_iter().any(|error| error.is::<LengthLimitError>())
}
