//! HTTP for `object_store`, with bounds on the size and the time of each response.

use std::error::Error;
use std::time::Duration;

use async_trait::async_trait;
use futures::TryStreamExt as _;
use http_body_util::StreamBody;
use hyper::body::Frame;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::PART_BYTES;

/// The slowest tolerated transfer rate. A request's time limit grows by one second for this many bytes.
const MIN_TRANSFER_BYTES_PER_SECOND: u64 = 20_000;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The time limit for completing a multipart upload, which may take Amazon minutes (CompleteMultipartUpload in its API
/// reference).
const COMPLETE_MULTIPART_TIMEOUT: Duration = Duration::from_secs(600);

const BUCKET_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const METADATA_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_ERROR_CODE_CHARS: usize = 60;
/// Amazon sends this code with the status 400, which `object_store` takes for final.
const STALLED_UPLOAD_CODE: &[u8] = b"RequestTimeout";

#[derive(Debug)]
pub(super) struct BoundedHttpConnector {
    pub ca_certificates: Option<String>,
    pub stop: CancellationToken,
}

#[derive(Debug)]
struct BoundedHttpClient {
    client: reqwest::Client,
    /// Whether this client fetches credentials from the instance metadata service, and not objects from the store.
    is_for_instance_metadata: bool,
    stop: CancellationToken,
    /// What is wrong with the text of the configured CA certificates, if anything.
    ca_certificate_error: Option<crate::input::KeyTextError>,
}

impl BoundedHttpConnector {
    fn build_client(&self, is_for_instance_metadata: bool) -> reqwest::Result<reqwest::Client> {
        // It fails if there is one already.
        rustls::crypto::aws_lc_rs::default_provider().install_default().ok();
        let builder = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
        let mut builder = match is_for_instance_metadata {
            true => builder.no_proxy().connect_timeout(METADATA_CONNECT_TIMEOUT),
            false => builder.https_only(true).connect_timeout(BUCKET_CONNECT_TIMEOUT),
        };
        if let Some(cas) = &self.ca_certificates {
            let cas = reqwest::Certificate::from_pem_bundle(crate::input::normalize_whitespace(cas).as_bytes())?;
            builder = cas.into_iter().fold(builder, reqwest::ClientBuilder::add_root_certificate);
        }
        builder.build()
    }
}

impl HttpConnector for BoundedHttpConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let is_for_instance_metadata = options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        let client = self
            .build_client(is_for_instance_metadata)
            .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?;
        let stop = self.stop.clone();
        Ok(HttpClient::new(BoundedHttpClient {
            client,
            is_for_instance_metadata,
            stop,
            ca_certificate_error: self
                .ca_certificates
                .as_deref()
                .and_then(crate::input::find_common_mistake_in_key_text),
        }))
    }
}

#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("{}", root_cause_message(.0))]
    Connection(#[from] reqwest::Error),
    #[error("the store responds too slowly")]
    TimedOut(#[from] tokio::time::error::Elapsed),
    #[error("the store's response is too long")]
    ResponseTooLong,
    #[error("the store answers RequestTimeout")]
    UploadStalled,
    #[error("stopped on request")]
    Cancelled,
}

impl BoundedHttpClient {
    /// Passes an object's bytes on as they arrive. After a pause, or below the slowest rate, it ends with an error, and
    /// `object_store` asks for the rest.
    fn stream_body(response: reqwest::Response) -> HttpResponseBody {
        let started = tokio::time::Instant::now();
        let chunks = futures::stream::try_unfold((response, 0), move |(mut response, received_bytes)| async move {
            let time_left = (RESPONSE_TIMEOUT + transfer_time_limit(received_bytes)).saturating_sub(started.elapsed());
            let chunk = timeout(time_left.min(RESPONSE_TIMEOUT), response.chunk()).await??;
            Ok(chunk.map(|chunk| {
                let received_bytes = received_bytes + chunk.len() as u64;
                (Frame::data(chunk), (response, received_bytes))
            }))
        });
        let to_http_error =
            |error: RequestError| HttpError::new_boxed(HttpErrorKind::Interrupted, error.to_string().into());
        HttpResponseBody::new(StreamBody::new(chunks.map_err(to_http_error)))
    }

    /// Returns advice on `s3.ca_certificate` if the store's certificate was rejected, and otherwise an empty string.
    fn advice_if_certificate_rejected(&self, failure: &RequestError) -> String {
        let RequestError::Connection(error) = failure else {
            return String::new();
        };
        // An error of input and output does not give the one inside as its source.
        let is_certificate_error = |error: &'_ (dyn Error + 'static)| -> bool {
            let mut error = error;
            while let Some(next) = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
                error = next;
            }
            matches!(error.downcast_ref(), Some(rustls::Error::InvalidCertificate(_)))
        };
        let is_refused = std::iter::successors(error.source(), |error| (*error).source()).any(is_certificate_error);
        match (is_refused, self.ca_certificate_error) {
            (false, _) => String::new(),
            (true, None) => {
                ". Set `s3.ca_certificate` of the provider to the CA that signed the store's certificate. The store's own certificate must not be a CA \
                 certificate: create a self-signed one with `-addext basicConstraints=CA:FALSE`"
                    .to_owned()
            }
            (true, Some(flaw)) => format!(". `s3.ca_certificate` of the provider can't be read: {flaw}"),
        }
    }

    async fn send_request(&self, request: HttpRequest) -> Result<HttpResponse, RequestError> {
        let (head, body) = request.into_parts();
        let query = head.uri.query().unwrap_or_default();
        let is_listing = query.contains("list-type=");
        let completes_upload = head.method == http::Method::POST && query.contains("uploadId=");
        let time_limit = if completes_upload { COMPLETE_MULTIPART_TIMEOUT } else { RESPONSE_TIMEOUT };
        let started = tokio::time::Instant::now();
        let sent_bytes = body.content_length();
        let time_left =
            |bytes: usize| (time_limit + transfer_time_limit(bytes as u64)).saturating_sub(started.elapsed());
        let is_download = head.method == http::Method::GET && !is_listing && !self.is_for_instance_metadata;

        let request = self.client.request(head.method, head.uri.to_string());
        let request = request.headers(head.headers).body(reqwest::Body::wrap(body));
        let mut store_response = timeout(time_left(sent_bytes), request.send()).await??;
        let mut response = HttpResponse::new(Vec::new().into());
        *response.status_mut() = store_response.status();
        *response.headers_mut() = std::mem::take(store_response.headers_mut());
        if is_download && store_response.status().is_success() {
            return Ok(response.map(|_| Self::stream_body(store_response)));
        }

        let mut body = read_body(&mut store_response, |received_bytes| time_left(sent_bytes + received_bytes)).await?;
        if !store_response.status().is_success() {
            body = extract_error_code(&body).into();
            if body == STALLED_UPLOAD_CODE {
                return Err(RequestError::UploadStalled);
            }
        } else if is_listing {
            body = listing_without_invalid_object_keys(&String::from_utf8_lossy(&body)).into();
        }
        Ok(response.map(|_| body.into()))
    }
}

/// How long so many bytes take at the slowest tolerated rate.
pub(super) fn transfer_time_limit(bytes: u64) -> Duration {
    Duration::from_secs(bytes / MIN_TRANSFER_BYTES_PER_SECOND)
}

/// Reads a body of up to [`PART_BYTES`]. `time_left` gives the time limit after so many bytes.
async fn read_body(
    response: &mut reqwest::Response,
    time_left: impl Fn(usize) -> Duration,
) -> Result<Vec<u8>, RequestError> {
    let mut body = Vec::new();
    while let Some(chunk) = timeout(time_left(body.len()), response.chunk()).await?? {
        body.extend_from_slice(&chunk);
        if body.len() as u64 > PART_BYTES {
            return Err(RequestError::ResponseTooLong);
        }
    }
    Ok(body)
}

#[async_trait]
impl HttpService for BoundedHttpClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let outcome = self.stop.run_until_cancelled(self.send_request(request)).await;
        let failure = match outcome.unwrap_or(Err(RequestError::Cancelled)) {
            Ok(response) => return Ok(response),
            Err(failure) => failure,
        };
        // The kind decides whether `object_store` repeats the request.
        let kind = match &failure {
            RequestError::Connection(error) if error.is_connect() => HttpErrorKind::Connect,
            // The store has not accepted the request, so it is safe to repeat.
            RequestError::UploadStalled => HttpErrorKind::Request,
            RequestError::Connection(_) => HttpErrorKind::Interrupted,
            RequestError::TimedOut(_) => HttpErrorKind::Timeout,
            RequestError::ResponseTooLong | RequestError::Cancelled => HttpErrorKind::Decode,
        };
        let text = match self.is_for_instance_metadata {
            true => format!(
                "no access key is set, and this machine has no instance profile ({failure}). Set the access key in the provider's `s3`"
            ),
            false => {
                format!("the request to {host} failed: {failure}{}", self.advice_if_certificate_rejected(&failure))
            }
        };
        Err(HttpError::new_boxed(kind, text.into()))
    }
}

/// Removes entries with keys such as `a//b` from a listing's XML, since `object_store` would reject the whole listing.
/// A compromised server could write such a key, and so block a restore.
fn listing_without_invalid_object_keys(listing: &str) -> String {
    let has_valid_key = |entry: &str| {
        let key = entry.split_once("<Key>").and_then(|(_, rest)| rest.split_once("</Key>"));
        key.is_some_and(|(key, _)| {
            !key.contains("&#") && object_store::path::Path::parse(key).is_ok_and(|path| path.as_ref() == key)
        })
    };
    let chunks = listing.split_inclusive("</Contents>").map(|chunk| match chunk.split_once("<Contents>") {
        Some((before, entry)) if !has_valid_key(entry) => before,
        _ => chunk,
    });
    chunks.collect()
}

/// Extracts only the S3 error code from a response body. The rest of the body may repeat the request, with its session
/// token.
fn extract_error_code(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let code = text.split_once("<Code>").map_or("", |(_, code)| code);
    code.chars().take_while(char::is_ascii_alphanumeric).take(MAX_ERROR_CODE_CHARS).collect()
}

/// S3's codes for a request that was signed for, or sent to, another region than the bucket's.
const WRONG_REGION_CODES: [&str; 2] = ["AuthorizationHeaderMalformed", "PermanentRedirect"];

/// Returns the message of the innermost error. The outer errors repeat it, with URLs that may have a token.
pub(super) fn root_cause_message(error: &(dyn Error + 'static)) -> String {
    match error.source() {
        Some(source) => root_cause_message(source),
        None => {
            let text = error.to_string().replace("Server returned non-2xx status code:", "the store answers");
            let text = text.trim_end_matches([':', ' ']);
            match WRONG_REGION_CODES.iter().any(|code| text.ends_with(code)) {
                true => format!("{text} (the provider's `s3.region` or `s3.endpoint` is not that of the bucket)"),
                false => text.to_owned(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_wrong_region_is_named() {
        let said = |code: &str| super::root_cause_message(&std::io::Error::other(format!("400 Bad Request: {code}")));
        assert!(said("AuthorizationHeaderMalformed").contains("s3.region"));
        assert!(!said("InvalidArgument").contains("s3.region"));
    }
}
