//! Downloads from a store in memory that breaks each response, and refuses requests for a while.

use std::io::{Read as _, Seek as _};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use tokio::time::Instant;

use super::*;

const OBJECT_BYTES: u8 = 101;

/// Sends one byte in each response. Its outage begins when the last byte is asked for.
#[derive(Clone, Debug)]
struct PoorStore {
    outage: Duration,
    /// The status during the outage. `None` refuses the connection.
    outage_status: Option<u16>,
    outage_start: Arc<OnceLock<Instant>>,
}

impl HttpConnector for PoorStore {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for PoorStore {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let range = request.headers().get("range").map(|range| range.to_str().unwrap());
        let start: u8 = range.map_or(0, |range| range.split(['=', '-']).nth(1).unwrap().parse().unwrap());
        let last = OBJECT_BYTES - 1;
        let response = ::http::Response::builder();
        if start == last && self.outage_start.get_or_init(Instant::now).elapsed() < self.outage {
            let refused = || HttpError::new_boxed(HttpErrorKind::Connect, "refused".into());
            return Ok(response.status(self.outage_status.ok_or_else(refused)?).body(Vec::new().into()).unwrap());
        }

        let cut = (start < last).then(|| Err(HttpError::new_boxed(HttpErrorKind::Interrupted, "cut".into())));
        let frames = [Ok(Frame::data(Bytes::from(vec![start])))].into_iter().chain(cut);
        let response = response
            .status(if range.is_some() { 206 } else { 200 })
            .header("etag", "\"0\"")
            .header("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")
            .header("content-length", (OBJECT_BYTES - start).to_string())
            .header("content-range", format!("bytes {start}-{last}/{OBJECT_BYTES}"));
        Ok(response.body(HttpResponseBody::new(StreamBody::new(futures::stream::iter(frames)))).unwrap())
    }
}

/// Returns the result, and how long the download went on after the outage began.
async fn download(outage: Duration, outage_status: Option<u16>) -> (Result<Vec<u8>, S3Error>, Duration) {
    let settings = Settings {
        endpoint: Some("https://127.0.0.1:1".to_owned()),
        access_key: Some("id".to_owned()),
        secret_key: Some(Secret::new("key")),
        ..Settings::default()
    };
    let location = Location::parse("s3://backups/main.db").unwrap();
    let mut object = settings.object_handle(location, &CancellationToken::new()).unwrap();
    let store = PoorStore { outage, outage_status, outage_start: Arc::default() };
    object.builder = object.builder.with_http_connector(store.clone());

    let mut copy = tempfile::tempfile().unwrap();
    let outcome = object.download(OBJECT_BYTES.into(), copy.try_clone().unwrap().into()).await;
    let mut contents = Vec::new();
    copy.rewind().unwrap();
    copy.read_to_end(&mut contents).unwrap();
    (outcome.map(|()| contents), store.outage_start.get().map(Instant::elapsed).unwrap_or_default())
}

#[tokio::test(start_paused = true)]
async fn a_download_outlasts_a_hundred_breaks_and_an_outage() {
    for status in [None, Some(503)] {
        let (contents, _) = download(Duration::from_secs(30), status).await;
        assert_eq!(contents.unwrap(), Vec::from_iter(0..OBJECT_BYTES), "{status:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_download_ends_if_the_store_stays_away_and_at_once_if_it_denies_access() {
    let (outcome, waited) = download(Duration::MAX, None).await;
    assert!(outcome.is_err() && waited < Duration::from_secs(200), "{waited:?}");
    let (outcome, waited) = download(Duration::MAX, Some(403)).await;
    assert!(outcome.is_err() && waited.is_zero(), "{waited:?}");
}
