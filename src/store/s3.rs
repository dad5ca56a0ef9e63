//! A client for S3-compatible object stores, on the machine that runs Terraform. It knows nothing about etcd or
//! Terraform.

mod http;
mod location;

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{
    Attribute, Attributes, BackoffConfig, GetOptions, MultipartUpload, ObjectStore as _, ObjectStoreExt as _,
    RetryConfig,
};
use tokio::fs::File;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;

use crate::host::transfer_log::TransferLog;
use crate::host::{Secret, server_text_sanitizing};
pub use location::Location;

/// The number of bytes that one request uploads. S3 accepts up to 10,000 parts of at least 5 MiB.
const PART_BYTES: u64 = 8 << 20;
/// The maximum number of objects in a listing. A longer listing is an error.
const MAX_LISTED_OBJECTS: usize = 200_000;
/// A listing omits objects whose relative path is longer than this. A server's directory and a snapshot's name
/// together are shorter.
const MAX_LISTED_PATH_BYTES: usize = 200;
/// The time limit of a listing, since a store could send empty pages without end.
const LIST_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);
/// `object_store` counts all breaks and refusals of one download together, and never shortens its pause again. So the
/// pause stays short, and the retries suffice for 100 breaks and, at the shortest pause, an outage of 50 s.
const DOWNLOAD_RETRIES: usize = 200;
const DOWNLOAD_BACKOFF: BackoffConfig =
    BackoffConfig { init_backoff: Duration::from_millis(500), max_backoff: Duration::from_secs(1), base: 2.0 };
const WRITE_ID_METADATA_KEY: Attribute = Attribute::Metadata(std::borrow::Cow::Borrowed("written"));

/// The endpoint and credentials of an S3 store. Amazon's environment variables supply the settings that are missing.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The store's URL, without a bucket.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// The access key ID.
    pub access_key: Option<String>,
    pub secret_key: Option<Secret>,
    /// The token of a temporary key.
    pub session_token: Option<Secret>,
    /// Additional CAs that may sign the store's certificate, in PEM.
    pub ca_certificate: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum S3Error {
    /// The store refused, or was not reached.
    #[error("{0}")]
    RequestFailed(String),
    /// A setting has a value that is not valid in a request.
    #[error("the store's {0}, in the provider's `s3` or in Amazon's environment variables")]
    InvalidSetting(&'static str),
    /// The store accepted an upload, but then did not report the object with the expected size and write ID.
    #[error("the store accepted the object, but did not store all of it. Check the store, and try again")]
    UploadNotFullyStored,
    #[error("the store sends more or less than the size that it gave for the object. Check the store, and try again")]
    DownloadHasOtherSize,
    /// The listing has too many objects, or takes too long.
    #[error(
        "the store lists more than {MAX_LISTED_OBJECTS} objects under that prefix, or the listing takes too long. Name a prefix with fewer objects"
    )]
    ListingTooLarge,
    #[error("the temporary copy on the machine that runs Terraform failed: {0}")]
    LocalTemporaryFileFailed(#[from] std::io::Error),
}

impl From<object_store::Error> for S3Error {
    fn from(error: object_store::Error) -> Self {
        Self::RequestFailed(server_text_sanitizing::to_single_line(&http::root_cause_message(&error)))
    }
}

/// The metadata of an object, from a HEAD request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectMetadata {
    /// The object's size in bytes.
    pub size: u64,
    /// The ID that [`ObjectHandle::put`] stored with the object, to distinguish uploads.
    pub write_id: Option<String>,
}

/// A handle to an S3 object or key prefix, with a client for its bucket.
pub struct ObjectHandle {
    client: AmazonS3,
    /// A download is one long request, so it gets a client with more patience.
    builder: AmazonS3Builder,
    stop: CancellationToken,
    location: Location,
}

impl Settings {
    fn client_builder(&self, environment: impl Iterator<Item = (String, String)>) -> AmazonS3Builder {
        let env_settings = environment.filter_map(|(name, value)| {
            let key = name.to_ascii_lowercase().parse::<Key>().ok()?;
            // The token of another key would make the configured one invalid.
            let is_foreign_token = key == Key::Token && self.access_key.is_some();
            (name.starts_with("AWS_") && !value.is_empty() && !is_foreign_token).then_some((key, value))
        });
        let configured_settings = [
            (Key::S3Endpoint, self.endpoint.as_deref()),
            (Key::Region, self.region.as_deref()),
            (Key::AccessKeyId, self.access_key.as_deref()),
            (Key::SecretAccessKey, self.secret_key.as_ref().map(Secret::expose)),
            (Key::Token, self.session_token.as_ref().map(Secret::expose)),
        ];
        let configured_settings =
            configured_settings.into_iter().filter_map(|(key, value)| Some((key, value?.to_owned())));
        let settings = env_settings.chain(configured_settings);
        settings.fold(AmazonS3Builder::new(), |builder, (key, value)| builder.with_config(key, value.trim()))
    }

    /// Creates a handle to the object at `location`, without sending a request. Its requests fail as soon as `stop` is
    /// cancelled.
    ///
    /// # Errors
    /// If the settings are incomplete.
    pub fn object_handle(&self, location: Location, stop: &CancellationToken) -> Result<ObjectHandle, S3Error> {
        let environment = std::env::vars_os();
        let environment = environment.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let connector = http::BoundedHttpConnector { ca_certificates: self.ca_certificate.clone(), stop: stop.clone() };
        let retry = RetryConfig { max_retries: 3, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
        let builder = validate_settings(self.client_builder(environment))?
            .with_bucket_name(&location.bucket)
            .with_allow_http(false)
            // The store compares each part with its signed checksum.
            .with_unsigned_payload(false)
            .with_disable_bulk_delete(true)
            .with_retry(retry)
            .with_http_connector(connector);
        Ok(ObjectHandle { client: builder.clone().build()?, builder, stop: stop.clone(), location })
    }
}

/// Checks the endpoint, region, access key and token, since `object_store` panics if it can't build a request from
/// them.
fn validate_settings(builder: AmazonS3Builder) -> Result<AmazonS3Builder, S3Error> {
    let value_of = |key| builder.get_config_value(&key);
    let is_url = |text: String| {
        text.starts_with("https://") && text.parse::<::http::Uri>().is_ok() && reqwest::Url::parse(&text).is_ok()
    };
    let is_name = |text: String| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let is_printable = |key| value_of(key).is_none_or(|text| text.bytes().all(|byte| byte.is_ascii_graphic()));
    if !value_of(Key::S3Endpoint).or(value_of(Key::Endpoint)).is_none_or(is_url) {
        Err(S3Error::InvalidSetting("endpoint is not a URL with https://"))
    } else if !value_of(Key::Region).is_none_or(is_name) {
        Err(S3Error::InvalidSetting("region is not a plain name"))
    } else if !is_printable(Key::AccessKeyId) || !is_printable(Key::Token) {
        Err(S3Error::InvalidSetting("key or token has a space or a line break"))
    } else {
        Ok(builder)
    }
}

impl ObjectHandle {
    /// Returns the object's metadata, or `None` if the object does not exist.
    ///
    /// # Errors
    ///
    /// If the request fails.
    pub async fn head(&self) -> Result<Option<ObjectMetadata>, S3Error> {
        let options = GetOptions::new().with_head(true);
        match self.client.get_opts(&self.location.key, options).await {
            Ok(object) => Ok(Some(ObjectMetadata {
                size: object.meta.size,
                write_id: object.attributes.get(&WRITE_ID_METADATA_KEY).map(|write_id| write_id.to_string()),
            })),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Uploads a file, and checks that the store has it. The object appears whole or not at all. `write_id` is stored
    /// as the object's write ID.
    ///
    /// # Errors
    /// If the store refuses it or loses it.
    pub async fn put(&self, mut file: File, write_id: &str, on_progress: super::OnProgress<'_>) -> Result<(), S3Error> {
        let key = &self.location.key;
        let size = file.metadata().await?.len();
        let attributes = Attributes::from_iter([(WRITE_ID_METADATA_KEY, write_id.to_owned())]);
        if size <= PART_BYTES {
            let contents = read_next_part(&mut file).await?;
            self.client.put_opts(key, contents.into(), attributes.into()).await?;
        } else {
            let mut upload = self.client.put_multipart_opts(key, attributes.into()).await?;
            if let Err(error) = put_parts(&mut *upload, &mut file, |sent| on_progress(sent, size)).await {
                upload.abort().await.ok();
                return Err(error);
            }
        }
        let expected = ObjectMetadata { size, write_id: Some(write_id.to_owned()) };
        match self.head().await? == Some(expected) {
            true => Ok(()),
            false => Err(S3Error::UploadNotFullyStored),
        }
    }

    /// Downloads the object's `size` bytes into a file. After a lost connection, `object_store` asks for the rest.
    ///
    /// # Errors
    ///
    /// If the download fails too often, or the object has another size.
    pub async fn download(&self, size: u64, mut output: File) -> Result<(), S3Error> {
        let retry_timeout = RETRY_TIMEOUT + http::transfer_time_limit(size);
        let retry = RetryConfig { backoff: DOWNLOAD_BACKOFF, max_retries: DOWNLOAD_RETRIES, retry_timeout };
        let client = self.builder.clone().with_retry(retry).build()?;
        let mut log = TransferLog::new(format!("downloading {}", self.location.key), size);
        let mut chunks = client.get(&self.location.key).await?.into_stream().take_until(self.stop.cancelled()).boxed();
        let mut received_bytes = 0;
        while let Some(chunk) = chunks.try_next().await? {
            received_bytes += chunk.len() as u64;
            if received_bytes > size {
                break;
            }
            output.write_all(&chunk).await?;
            log.report_if_due(received_bytes);
        }
        if self.stop.is_cancelled() {
            return Err(S3Error::RequestFailed("stopped on request".to_owned()));
        }
        if received_bytes != size {
            return Err(S3Error::DownloadHasOtherSize);
        }
        Ok(output.flush().await?)
    }

    /// Lists the objects below this prefix, as relative paths with their sizes in bytes.
    ///
    /// # Errors
    ///
    /// If the request fails, or there are too many objects.
    pub async fn list(&self) -> Result<Vec<(String, u64)>, S3Error> {
        let folder = &self.location.key;
        let objects = self.client.list(Some(folder)).take(MAX_LISTED_OBJECTS + 1).map_ok(|object| {
            let relative_parts = object.location.prefix_match(folder)?;
            let path = relative_parts.map(|part| part.as_ref().to_owned()).collect::<Vec<_>>().join("/");
            (path.len() <= MAX_LISTED_PATH_BYTES).then_some((path, object.size))
        });
        let objects = tokio::time::timeout(LIST_TIMEOUT, objects.try_collect::<Vec<_>>()).await;
        let objects = objects.map_err(|_| S3Error::ListingTooLarge)??;
        match objects.len() > MAX_LISTED_OBJECTS {
            true => Err(S3Error::ListingTooLarge),
            false => Ok(objects.into_iter().flatten().collect()),
        }
    }

    /// Deletes the object. Succeeds if the object does not exist.
    ///
    /// # Errors
    /// If the store refuses.
    pub async fn delete(&self) -> Result<(), S3Error> {
        match self.client.delete(&self.location.key).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

async fn read_next_part(file: &mut File) -> std::io::Result<Vec<u8>> {
    let mut part = Vec::new();
    file.take(PART_BYTES).read_to_end(&mut part).await?;
    Ok(part)
}

async fn put_parts(
    upload: &mut dyn MultipartUpload,
    file: &mut File,
    on_progress: impl Fn(u64),
) -> Result<(), S3Error> {
    let mut sent_bytes = 0;
    loop {
        on_progress(sent_bytes);
        let part = read_next_part(file).await?;
        if part.is_empty() {
            return Ok(upload.complete().await.map(drop)?);
        }
        sent_bytes += part.len() as u64;
        upload.put_part(part.into()).await?;
    }
}

#[cfg(test)]
mod download_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_environment_is_an_error() {
        for (name, value) in [
            ("AWS_ENDPOINT_URL", "minio:9000"),
            ("AWS_ENDPOINT_URL_S3", "http://minio"),
            ("AWS_REGION", "eu west"),
            ("AWS_SESSION_TOKEN", "a\nb"),
        ] {
            let builder = Settings::default().client_builder([(name.to_owned(), value.to_owned())].into_iter());
            assert!(validate_settings(builder).is_err(), "{name}");
        }
    }

    #[test]
    fn a_configured_key_is_not_mixed_with_the_environment() {
        let of = |settings: &Settings, key| {
            let environment = [
                ("AWS_ACCESS_KEY_ID", "inherited"),
                ("AWS_SESSION_TOKEN", "token"),
                ("AWS_REGION", "eu-west-1"),
                ("ENDPOINT", "https://another.program"),
            ];
            let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
            settings.client_builder(environment.into_iter()).get_config_value(&key)
        };
        let mut settings = Settings::default();
        assert_eq!(of(&settings, Key::Token).as_deref(), Some("token"));
        assert_eq!(of(&settings, Key::Endpoint), None);
        settings.access_key = Some("own".into());
        assert_eq!(of(&settings, Key::AccessKeyId).as_deref(), Some("own"));
        assert_eq!(of(&settings, Key::Token), None);
        assert_eq!(of(&settings, Key::Region).as_deref(), Some("eu-west-1"));
    }
}
