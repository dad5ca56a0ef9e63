//! HTTP for `object_store`, with bounds on the size and the time of each answer.

use std::error::Error;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::PART;
use super::ranges::{self, Rest};

/// The time of a request grows by a second for so many bytes.
const SLOWEST: usize = 20_000;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Amazon may take minutes to join the parts of an upload (CompleteMultipartUpload in its API reference).
const JOINING: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct Connector {
    pub ca_certificates: Option<String>,
    pub stop: CancellationToken,
}

#[derive(Debug)]
struct Client {
    client: reqwest::Client,
    /// Whether it asks this machine's metadata service for a key.
    for_key: bool,
    stop: CancellationToken,
    /// The answer of a store that sends a whole object for each range.
    rest: Mutex<Option<Rest>>,
    /// Why the given authorities are none.
    flaw: Option<crate::input::Flaw>,
}

impl Connector {
    fn client(&self, for_key: bool) -> reqwest::Result<reqwest::Client> {
        // It fails if there is one already.
        rustls::crypto::aws_lc_rs::default_provider().install_default().ok();
        let builder = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
        let mut builder = match for_key {
            true => builder.no_proxy().connect_timeout(Duration::from_secs(1)),
            false => builder.https_only(true).connect_timeout(Duration::from_secs(10)),
        };
        if let Some(authorities) = &self.ca_certificates {
            let authorities = reqwest::Certificate::from_pem_bundle(crate::input::tidy(authorities).as_bytes())?;
            builder = authorities
                .into_iter()
                .fold(builder, reqwest::ClientBuilder::add_root_certificate);
        }
        builder.build()
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let for_key = options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        let client = self.client(for_key).map_err(|error| object_store::Error::Generic {
            store: "S3",
            source: error.into(),
        })?;
        let stop = self.stop.clone();
        Ok(HttpClient::new(Client {
            client,
            for_key,
            stop,
            rest: Mutex::default(),
            flaw: self.ca_certificates.as_deref().and_then(crate::input::flaw),
        }))
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{}", cause(.0))]
    Connection(#[from] reqwest::Error),
    #[error("the store responds too slowly")]
    Slow(#[from] tokio::time::error::Elapsed),
    #[error("the store's response is too long")]
    Endless,
    #[error("the store's response is truncated")]
    Short,
    #[error("stopped on request")]
    Stopped,
}

impl Client {
    /// Answers as a store that knows ranges. The bytes before a range are passed over, so the time counts for each piece.
    async fn read_range(&self, mut rest: Rest, range: &Range<u64>) -> Result<HttpResponse, Failure> {
        let (began, mut body) = (tokio::time::Instant::now(), Vec::new());
        let time = RESPONSE_TIMEOUT + Duration::from_secs(range.end / SLOWEST as u64);
        while let Some(piece) = timeout(
            RESPONSE_TIMEOUT.min(time.saturating_sub(began.elapsed())),
            rest.next(range),
        )
        .await??
        {
            body.extend_from_slice(&piece);
        }
        if body.len() as u64 != range.end - range.start {
            return Err(Failure::Short);
        }
        let mut response = HttpResponse::new(body.into());
        *response.status_mut() = http::StatusCode::PARTIAL_CONTENT;
        *response.headers_mut() = rest.headers(range);
        *self.rest.lock().unwrap_or_else(PoisonError::into_inner) = Some(rest);
        Ok(response)
    }

    /// What to set, if the store's certificate was refused.
    fn advice(&self, failure: &Failure) -> String {
        let Failure::Connection(error) = failure else {
            return String::new();
        };
        // An error of input and output does not give the one inside as its source.
        let inner = |error: &'_ (dyn Error + 'static)| -> bool {
            let mut error = error;
            while let Some(next) = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
                error = next;
            }
            matches!(error.downcast_ref(), Some(rustls::Error::InvalidCertificate(_)))
        };
        let is_refused = std::iter::successors(error.source(), |error| (*error).source()).any(inner);
        match (is_refused, self.flaw) {
            (false, _) => String::new(),
            (true, None) => {
                ". Set `s3.ca_certificate` of the provider to the CA that signed the store's certificate. The store's own certificate must not be a CA \
                 certificate: create a self-signed one with `-addext basicConstraints=CA:FALSE`"
                    .to_owned()
            }
            (true, Some(flaw)) => format!(". `s3.ca_certificate` of the provider can't be read: {flaw}"),
        }
    }

    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let (head, body) = request.into_parts();
        let query = head.uri.query().unwrap_or_default();
        let lists = query.contains("list-type=");
        let joins = head.method == http::Method::POST && query.contains("uploadId=");
        let patience = if joins { JOINING } else { RESPONSE_TIMEOUT };
        let (began, sent) = (tokio::time::Instant::now(), body.content_length());
        let left =
            |bytes: usize| (patience + Duration::from_secs((bytes / SLOWEST) as u64)).saturating_sub(began.elapsed());
        let (url, range) = (
            head.uri.to_string(),
            ranges::requested_range(&head.headers).filter(|range| !range.is_empty()),
        );
        let rest = self.rest.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let (Some(rest), Some(range)) = (rest, &range)
            && rest.continues(&url, range)
        {
            return self.read_range(rest, range).await;
        }
        let request = self.client.request(head.method, url);
        let request = request.headers(head.headers).body(reqwest::Body::wrap(body));
        let mut answer = timeout(left(sent), request.send()).await??;
        if let Some(range) = range.filter(|_| answer.status() == http::StatusCode::OK) {
            return self.read_range(Rest::new(answer, &range), &range).await;
        }
        let mut body = Vec::new();
        while let Some(piece) = timeout(left(sent + body.len()), answer.chunk()).await?? {
            body.extend_from_slice(&piece);
            if body.len() as u64 > PART {
                return Err(Failure::Endless);
            }
        }
        if !answer.status().is_success() {
            body = error_code(&body).into();
        } else if lists {
            body = without_odd_keys(&String::from_utf8_lossy(&body)).into();
        }
        let mut response = HttpResponse::new(body.into());
        *response.status_mut() = answer.status();
        *response.headers_mut() = std::mem::take(answer.headers_mut());
        Ok(response)
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let outcome = self.stop.run_until_cancelled(self.exchange(request)).await;
        let failure = match outcome.unwrap_or(Err(Failure::Stopped)) {
            Ok(response) => return Ok(response),
            Err(failure) => failure,
        };
        // The kind decides whether `object_store` repeats the request.
        let kind = match &failure {
            Failure::Connection(error) if error.is_connect() => HttpErrorKind::Connect,
            Failure::Connection(_) | Failure::Short => HttpErrorKind::Interrupted,
            Failure::Slow(_) => HttpErrorKind::Timeout,
            Failure::Endless | Failure::Stopped => HttpErrorKind::Decode,
        };
        let text = match self.for_key {
            true => format!(
                "no access key is set, and this machine has no instance profile ({failure}). Set the access key in the provider's `s3`"
            ),
            false => format!("the request to {host} failed: {failure}{}", self.advice(&failure)),
        };
        Err(HttpError::new_boxed(kind, text.into()))
    }
}

/// `object_store` refuses a whole listing for one key such as `a//b`. A stolen server could write that key, and so block a restore.
fn without_odd_keys(listing: &str) -> String {
    let is_usual = |entry: &str| {
        let key = entry
            .split_once("<Key>")
            .and_then(|(_, rest)| rest.split_once("</Key>"));
        key.is_some_and(|(key, _)| {
            !key.contains("&#") && object_store::path::Path::parse(key).is_ok_and(|path| path.as_ref() == key)
        })
    };
    let pieces = listing
        .split_inclusive("</Contents>")
        .map(|piece| match piece.split_once("<Contents>") {
            Some((before, entry)) if !is_usual(entry) => before,
            _ => piece,
        });
    pieces.collect()
}

/// The rest of an error's body may repeat the request, with its session token.
fn error_code(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let code = text.split_once("<Code>").map_or("", |(_, code)| code);
    code.chars().take_while(char::is_ascii_alphanumeric).take(60).collect()
}

/// S3's codes for a request that was signed for, or sent to, another region than the bucket's.
const WRONG_REGION: [&str; 2] = ["AuthorizationHeaderMalformed", "PermanentRedirect"];

/// The innermost error. The outer ones repeat it, with URLs that may have a token.
pub(super) fn cause(error: &(dyn Error + 'static)) -> String {
    match error.source() {
        Some(source) => cause(source),
        None => {
            let text = error
                .to_string()
                .replace("Server returned non-2xx status code:", "the store answers");
            let text = text.trim_end_matches([':', ' ']);
            match WRONG_REGION.iter().any(|code| text.ends_with(code)) {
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
        let said = |code: &str| super::cause(&std::io::Error::other(format!("400 Bad Request: {code}")));
        assert!(said("AuthorizationHeaderMalformed").contains("s3.region"));
        assert!(!said("InvalidArgument").contains("s3.region"));
    }
}
