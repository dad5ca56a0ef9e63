//! The store of each path, from the provider's `s3` and `age_identity`.

mod bucket;
mod disk;

use std::path::PathBuf;

use tokio_util::sync::CancellationToken;

use self::bucket::Bucket;
use self::disk::Disk;
use super::file::Draft;
use super::store::Store;
use crate::etcd::snapshot::encryption::{decrypt, is_encrypted};
use crate::etcd::snapshot::{self, Facts, SnapshotError};
use crate::host::Secret;
use crate::plugin::field::Field;
use crate::plugin::value::Value;
use crate::s3::{Location, Settings};
use crate::shared::schema::provider::{PROVIDER, S3};

/// The stores that the provider reaches. The default has no settings, and serves to check paths.
#[derive(Clone, Default)]
pub struct Stores {
    /// `None` while the configuration is not known.
    s3: Option<Settings>,
    age_identity: Option<Secret>,
    knows_identity: bool,
    stop: CancellationToken,
}

/// A snapshot on this machine that is whole and not encrypted.
pub struct Fetched {
    /// It may be a temporary file, which is deleted with this value.
    pub file: PathBuf,
    pub facts: Facts,
    _temporary: Option<Draft>,
}

impl Stores {
    /// Reads the provider's configuration and the environment.
    pub fn new(config: &Value, stop: CancellationToken) -> Self {
        let (s3, identity) = (config.get(PROVIDER.s3()), config.get(PROVIDER.age_identity()));
        let text = |name: Field<String>| s3.known(name).map(str::to_owned);
        let settings = Settings {
            endpoint: text(S3.endpoint()),
            region: text(S3.region()),
            access_key: text(S3.access_key()),
            secret_key: text(S3.secret_key()).map(Secret::from),
            session_token: text(S3.session_token()).map(Secret::from),
            ca_certificate: text(S3.ca_certificate()),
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
            knows_identity: !identity.is_unknown(),
            stop,
        }
    }

    /// Whether the provider's configuration is known as far as reading this file needs it.
    pub fn can_fetch(&self, file: &str) -> bool {
        let store = self.of(file);
        let may_be_encrypted = !store.is_local() || is_encrypted(file.as_ref());
        store.is_configured() && (self.knows_identity || !may_be_encrypted)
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
