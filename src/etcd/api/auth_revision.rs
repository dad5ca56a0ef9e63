//! Calls that meet a change of users or roles. etcd notes who asks, and refuses the call without effect if users or roles have changed until
//! it performs it: `ErrAuthOldRevision` in its `server/auth/store.go`.

use std::time::Duration;

use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use tonic::Status;
use tonic::body::Body;
use tower::BoxError;

use super::rejection_reason::RejectionReason;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Makes a call again for as long as etcd refuses it for that reason. The caller has a time-out around it.
///
/// # Errors
/// Those of `ask`, and of the answer's body.
pub(super) async fn retry_on_old_auth_revision<F>(
    request: Request<Body>,
    ask: impl Fn(Request<Body>) -> F,
) -> Result<Response<Body>, BoxError>
where
    F: Future<Output = Result<Response<Body>, BoxError>>,
{
    if !is_unary_call(request.uri().path()) {
        return ask(request).await;
    }
    let (question, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    loop {
        let again = Request::from_parts(question.clone(), Body::new(Full::new(body.clone())));
        let (answer, body) = ask(again).await?.into_parts();
        let body = body.collect().await?;
        if !is_old_auth_revision_error(&answer.headers) && !body.trailers().is_some_and(is_old_auth_revision_error) {
            return Ok(Response::from_parts(answer, Body::new(body)));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn is_old_auth_revision_error(headers: &HeaderMap) -> bool {
    Status::from_header_map(headers)
        .is_some_and(|status| RejectionReason::from_message(status.message()) == Some(RejectionReason::OldAuthRevision))
}

/// Leases are kept alive, and snapshots fetched, over streams.
fn is_unary_call(path: &str) -> bool {
    ["/etcdserverpb.KV/", "/etcdserverpb.Auth/", "/etcdserverpb.Cluster/"]
        .iter()
        .any(|service| path.starts_with(service))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use bytes::Bytes;
    use http_body_util::Empty;

    use super::*;

    /// How often a call is made where etcd refuses it this often, with its status before or after a body.
    async fn count_attempts(path: &str, refusals: usize, message: &str, after: bool) -> usize {
        let made = AtomicUsize::new(0);
        let made = &made;
        let etcd = |request: Request<Body>| async move {
            let body = request.into_body().collect().await?.to_bytes();
            assert_eq!(&body[..], b"question");
            if made.fetch_add(1, Ordering::SeqCst) >= refusals {
                return Ok(Response::new(Body::empty()));
            }
            let refusal = Status::invalid_argument(message).into_http::<Body>();
            if !after {
                return Ok(refusal);
            }
            let trailers = refusal.headers().clone();
            let body = Empty::<Bytes>::new().with_trailers(async move { Some(Ok(trailers)) });
            Ok(Response::new(Body::new(body)))
        };
        let question = Body::new(Full::new(Bytes::from_static(b"question")));
        let request = Request::builder().uri(path).body(question).unwrap();
        retry_on_old_auth_revision(request, etcd).await.unwrap();
        made.load(Ordering::SeqCst)
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_with_an_old_auth_revision_is_retried() {
        let old = "etcdserver: revision of auth store is old";
        for after in [false, true] {
            assert_eq!(count_attempts("/etcdserverpb.KV/Range", 3, old, after).await, 4);
            let denied = "etcdserver: permission denied";
            assert_eq!(count_attempts("/etcdserverpb.KV/Range", 3, denied, after).await, 1);
            assert_eq!(
                count_attempts("/etcdserverpb.Maintenance/Snapshot", 3, old, after).await,
                1
            );
        }
    }
}
