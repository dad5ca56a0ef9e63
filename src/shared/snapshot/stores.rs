//! The provider's attributes `s3` and `age_identity`, and the store of each path.

use std::path::PathBuf;

use tokio_util::sync::CancellationToken;

use super::file::Draft;
use super::store::Store;
use super::store::bucket::Bucket;
use super::store::disk::Disk;
use crate::etcd::scheduled::bucket::Part;
use crate::etcd::snapshot::encryption::{decrypt, is_encrypted};
use crate::etcd::snapshot::{self, Facts, SnapshotError};
use crate::host::Secret;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::Attribute;
use crate::plugin::value::Value;
use crate::s3::{Location, Settings};

/// The stores that the provider reaches.
#[derive(Clone, Default)]
pub struct Stores {
    /// `None` while the configuration is not known.
    s3: Option<Settings>,
    age_identity: Option<Secret>,
    stop: CancellationToken,
}

/// A snapshot on this machine that is whole and not encrypted.
pub struct Fetched {
    /// It may be a temporary file, which is deleted with this value.
    pub file: PathBuf,
    /// Size, checksum and revision.
    pub facts: Facts,
    _temporary: Option<Draft>,
}

/// The attributes of the provider.
pub fn attributes() -> [Attribute; 2] {
    let text = Attribute::string;
    [
        Attribute::object("s3", vec![
            text("endpoint").describe("The store's URL, with `https://` and without a bucket. Also from `AWS_ENDPOINT_URL_S3`. Default: Amazon S3."),
            text("region").describe("The store's region. Also from `AWS_REGION`. Default: `us-east-1`."),
            text("access_key").describe("The ID of the key. Also from `AWS_ACCESS_KEY_ID`. Default: the web identity, container role or instance profile of this machine."),
            text("secret_key").sensitive().describe("The key itself. Also from `AWS_SECRET_ACCESS_KEY`."),
            text("session_token").sensitive().describe("The token of a temporary key. Also from `AWS_SESSION_TOKEN`."),
            text("ca_certificate").describe("The authority that signed the store's certificate, in PEM. Mozilla's list of authorities is trusted too."),
        ])
        .describe("How this machine reaches snapshots whose paths begin with `s3://`."),
        text("age_identity").sensitive().describe(
            "Private keys of age, one on each line. Only a `restore` from an encrypted snapshot needs them. Also from `ETCD_AGE_IDENTITY`.",
        ),
    ]
}

/// Checks the provider's configuration.
pub fn validate(config: &Value) -> Diagnostics {
    let s3 = config.get("s3");
    let wrong =
        |name, text: String| Diagnostic::error("Invalid S3 configuration", text).at(Path::of("s3").attribute(name));
    let parts = [
        ("endpoint", Part::Endpoint),
        ("region", Part::Region),
        ("access_key", Part::AccessKey),
    ];
    let invalid = parts.into_iter().filter_map(|(name, part)| {
        let rule = part.check(s3.get(name).as_str()?).err()?;
        Some(wrong(name, format!("`{name}` can't be used: {rule}.")))
    });
    invalid.collect()
}

impl Stores {
    /// Reads the provider's configuration and the environment.
    pub fn new(config: &Value, stop: CancellationToken) -> Self {
        let (s3, identity) = (config.get("s3"), config.get("age_identity"));
        let text = |name| s3.get(name).as_str().map(str::to_owned);
        let settings = Settings {
            endpoint: text("endpoint"),
            region: text("region"),
            access_key: text("access_key"),
            secret_key: text("secret_key").map(Secret::from),
            session_token: text("session_token").map(Secret::from),
            ca_certificate: text("ca_certificate"),
        };
        let inherited = || {
            std::env::var("ETCD_AGE_IDENTITY")
                .ok()
                .filter(|text| !text.is_empty())
                .map(Secret::from)
        };
        Self {
            s3: (s3.is_wholly_known() && !identity.is_unknown()).then_some(settings),
            age_identity: identity.as_str().map(Secret::from).or_else(inherited),
            stop,
        }
    }

    /// Whether the provider's configuration is known as far as reading this file needs it.
    pub fn can_fetch(&self, file: &str) -> bool {
        self.s3.is_some() || !(Location::is_meant(file) || is_encrypted(file.as_ref()))
    }

    /// The store of a file or folder.
    pub fn of(&self, path: &str) -> Box<dyn Store> {
        match Location::is_meant(path) {
            true => Box::new(Bucket {
                settings: self.s3.clone(),
                stop: self.stop.clone(),
            }),
            false => Box::new(Disk),
        }
    }

    /// Downloads a snapshot if needed, decrypts it if needed, and checks all of it.
    ///
    /// # Errors
    /// If it can't be read, or is damaged.
    pub async fn fetch(&self, file: &str) -> Result<Fetched, SnapshotError> {
        let unreadable = |source| SnapshotError::Read {
            path: file.to_owned(),
            source,
        };
        let mut temporary = self.of(file).fetch(file).await.map_err(unreadable)?;
        let mut local = temporary.as_ref().map_or(file.as_ref(), Draft::path).to_owned();
        if is_encrypted(&local) {
            let identity = self.age_identity.clone();
            let plain = Draft::made_of(&local, move |from, into| decrypt(from, into, identity.as_ref())).await;
            let plain = plain.map_err(|error| unreadable(std::io::Error::other(error)))?;
            local = temporary.insert(plain).path().to_owned();
        }
        let path = local.clone();
        let facts = tokio::task::spawn_blocking(move || snapshot::read(&path)).await;
        Ok(Fetched {
            facts: facts
                .map_err(|error| unreadable(error.into()))?
                .map_err(|error| error.about(file))?,
            file: local,
            _temporary: temporary,
        })
    }
}
