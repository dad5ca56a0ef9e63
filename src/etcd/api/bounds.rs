//! How much a member may answer. A message of a few bytes may be a structure of a hundred, so the bounds are far below the memory that there is.

use bytes::Bytes;
use etcd_client::Channel;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Incoming;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Service as _, ServiceExt as _};

use super::auth_revision::until_current;

/// The most bytes of an answer of the API's. A list of nine members is some 2 kB.
pub(super) const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// The most bytes of one about access: a role has 60 kB with 1,000 permissions.
const LARGEST_ABOUT_ACCESS: usize = 256 << 10;
/// The most bytes of a page, packed or not. Metrics are some 100 kB, and 500 kB where etcd is told to measure everything.
pub(super) const LARGEST_PAGE: usize = 2 << 20;
const ACCESS: &str = "/etcdserverpb.Auth/";
/// The one call whose answer goes to a file, piece by piece. Each piece is bounded by tonic (4 MiB; etcd's have 32 KiB).
const STREAM: &str = "/etcdserverpb.Maintenance/Snapshot";

/// A channel whose answers are bounded, and whose calls outlast a change of users.
pub(super) fn bounded(channel: tonic::transport::Channel, largest: usize) -> Channel {
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let channel = channel.clone();
        until_current(request, move |request| {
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
    let most = most(request.uri().path(), largest);
    let answer = channel.ready().await?.call(request).await?;
    Ok(match most {
        Some(most) => answer.map(|body| Body::new(Limited::new(body, most))),
        None => answer,
    })
}

/// How many bytes the answer to a call may have.
fn most(path: &str, largest: usize) -> Option<usize> {
    match path {
        STREAM => None,
        path if path.starts_with(ACCESS) => Some(LARGEST_ABOUT_ACCESS),
        _ => Some(largest),
    }
}

/// All of a page's bytes.
///
/// # Errors
/// If the page is too large (see [`is_too_much`]), or can't be read.
pub(super) async fn page(body: Incoming) -> Result<Bytes, BoxError> {
    Ok(Limited::new(body, LARGEST_PAGE).collect().await?.to_bytes())
}

/// Whether an error says that an answer was too long.
pub(super) fn is_too_much(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.into_iter().any(|error| error.is::<LengthLimitError>())
}
