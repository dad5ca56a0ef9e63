//! Selects the store for a path, and fetches snapshots with the provider's `s3` and `age_identity`.

mod bucket;
mod disk;

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use self::bucket::BucketStore;
use self::disk::LocalDiskStore;
use crate::etcd::certificates::ExpiringSerials;
use crate::etcd::snapshot::compression::{MAX_UNPACKED_BYTES, UnpackError, has_gzip_header, unpack};
use crate::etcd::snapshot::encryption::{decrypt, has_age_header, is_encrypted};
use crate::etcd::snapshot::{self, SnapshotError, SnapshotInfo};
use crate::host::Secret;
use crate::host::platform::local_path;
use crate::store::s3::{Location, Settings};
use crate::store::{SnapshotMetadata, Store};

/// The snapshot stores that the provider can reach. The default has no settings, and serves only to validate paths.
#[derive(Clone, Default)]
pub struct Stores {
    /// The S3 settings. `None` while the provider's configuration is not known.
    s3_settings_if_known: Option<Settings>,
    age_identity: Option<Secret>,
    age_identity_is_known: bool,
    stop: CancellationToken,
    /// By path. An apply needs a snapshot twice: for its plan, and for its change.
    fetched: Arc<Mutex<HashMap<String, (SnapshotMetadata, VerifiedLocalSnapshot)>>>,
}

/// A local snapshot file that is verified, and neither encrypted nor compressed.
#[derive(Clone)]
pub struct VerifiedLocalSnapshot {
    /// The path as the user wrote it.
    pub path: String,
    /// A downloaded or decrypted copy has no name, so it disappears even if this process is killed.
    pub contents: Arc<Mutex<tokio::fs::File>>,
    pub snapshot_info: SnapshotInfo,
    /// The IDs of the leases that no restore may bring back.
    pub short_leases: Arc<[i64]>,
}

impl VerifiedLocalSnapshot {
    /// The revoked numbers that the snapshot carries. This reads all its keys, so only an apply does it.
    pub async fn read_revoked(&self) -> ExpiringSerials {
        let contents = self.contents.lock().await;
        let read = async {
            let (mut file, path) = (contents.try_clone().await?.into_std().await, self.path.clone());
            anyhow::Ok(tokio::task::spawn_blocking(move || snapshot::read_revoked(&mut file, &path)).await??)
        };
        read.await
            .inspect_err(|error| tracing::warn!(%error, "the snapshot's revocations can't be read"))
            .unwrap_or_default()
    }
}

impl Stores {
    /// Creates the stores from the provider's configuration. `s3` is `None`, and `age_identity_is_known` is false,
    /// while those settings are unknown.
    pub fn new(
        s3_settings_if_known: Option<Settings>,
        age_identity: Option<Secret>,
        age_identity_is_known: bool,
        stop: CancellationToken,
    ) -> Self {
        Self { s3_settings_if_known, age_identity, age_identity_is_known, stop, fetched: Arc::default() }
    }

    /// Whether the provider's configuration is known as far as reading this file needs it.
    pub fn is_config_known_for(&self, file: &str) -> bool {
        let store = self.store_for_path(file);
        let may_be_encrypted = !store.is_on_local_disk() || is_encrypted(&local_path(file));
        store.is_provider_config_known() && (self.age_identity_is_known || !may_be_encrypted)
    }

    /// Returns the store for a file or directory: a bucket for a URL, and otherwise the local disk.
    pub fn store_for_path(&self, path: &str) -> Box<dyn Store> {
        match Location::is_url(path) {
            true => Box::new(BucketStore {
                s3_settings_if_known: self.s3_settings_if_known.clone(),
                stop: self.stop.clone(),
            }),
            false => Box::new(LocalDiskStore),
        }
    }

    /// Downloads a snapshot if needed, decrypts and unpacks it if needed, and checks all of it. A file that has not changed is
    /// fetched once.
    ///
    /// # Errors
    /// If it can't be read, or is damaged.
    pub async fn fetch_decrypt_and_verify(&self, file: &str) -> Result<VerifiedLocalSnapshot, SnapshotError> {
        let unreadable = |source| SnapshotError::Unreadable { path: file.to_owned(), source };
        let store = self.store_for_path(file);
        let not_fetched = |source| match store.is_on_local_disk() {
            true => SnapshotError::NotOpened { path: file.to_owned(), source },
            false => SnapshotError::NotDownloaded { path: file.to_owned(), source },
        };
        let metadata = store.metadata(file).await.map_err(not_fetched)?;
        if let Some((known, snapshot)) = self.fetched.lock().await.get(file)
            && Some(known) == metadata.as_ref()
        {
            return Ok(snapshot.clone());
        }
        let download = store.download_if_remote(file).await.map_err(not_fetched)?;
        let path = file.to_owned();
        let identity = self.age_identity.clone();
        let verification = tokio::task::spawn_blocking(move || decrypt_and_verify(download, path, identity.as_ref()));
        let snapshot = verification.await.map_err(|error| unreadable(error.into()))??;
        if let Some(metadata) = metadata {
            self.fetched.lock().await.insert(file.to_owned(), (metadata, snapshot.clone()));
        }
        Ok(snapshot)
    }
}

fn decrypt_and_verify(
    download: Option<std::fs::File>,
    path: String,
    identity: Option<&Secret>,
) -> Result<VerifiedLocalSnapshot, SnapshotError> {
    let unreadable = |source| SnapshotError::Unreadable { path: path.clone(), source };
    let mut contents = download.map_or_else(|| snapshot::open_regular_file(&local_path(&path)), Ok)?;
    if has_age_header(&contents) {
        let plaintext = tempfile::tempfile().map_err(unreadable)?;
        decrypt(&contents, &plaintext, identity).map_err(|error| unreadable(std::io::Error::other(error)))?;
        contents = plaintext;
    }
    if has_gzip_header(&contents) {
        let unpacked = tempfile::tempfile().map_err(UnpackError::NotWritten);
        let unpacked = unpacked.and_then(|file| unpack(&contents, &file, MAX_UNPACKED_BYTES).map(|()| file));
        contents = unpacked.map_err(|cause| SnapshotError::NotUnpacked { path: path.clone(), cause })?;
    }
    let snapshot_info = snapshot::verify(&mut contents, &path)?;
    let short_leases = snapshot::read_short_leases(&mut contents, &path)?.into();
    Ok(VerifiedLocalSnapshot { path, contents: Arc::new(Mutex::new(contents.into())), snapshot_info, short_leases })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_local_path_is_looked_for_on_this_machine() {
        // Without settings, no request is sent.
        let error = async |file| Stores::default().fetch_decrypt_and_verify(file).await.err().unwrap();
        assert!(matches!(error("s3://backups/main.db").await, SnapshotError::NotDownloaded { .. }));
        assert!(matches!(error("/nowhere/main.db").await, SnapshotError::NotOpened { .. }));
    }
}
