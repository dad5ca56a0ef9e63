//! Snapshots in a bucket. They pass through a temporary file, in which they are checked.

use std::fs::File;
use std::io::{self, Error, Write as _};

use async_trait::async_trait;
use tokio_util::sync::CancellationToken;

use crate::ambient::clock;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::host::platform::free_space;
use crate::store::destination::SnapshotDestination;
use crate::store::file::DraftFile;
use crate::store::s3::{Location, ObjectHandle, Settings};
use crate::store::{OnProgress, SnapshotMetadata, Store};

pub(super) struct BucketStore {
    /// The S3 settings. `None` while the provider's configuration is not known.
    pub s3_settings_if_known: Option<Settings>,
    pub stop: CancellationToken,
}

impl BucketStore {
    fn open_object(&self, path: &str) -> io::Result<ObjectHandle> {
        let unknown_settings_error =
            || Error::other("the provider's `s3` is not known yet. First apply the resources that `s3` depends on");
        let settings = self.s3_settings_if_known.as_ref().ok_or_else(unknown_settings_error)?;
        let location = Location::parse(path).map_err(Error::other)?;
        settings.object_handle(location, &self.stop).map_err(Error::other)
    }
}

#[async_trait]
impl Store for BucketStore {
    fn is_on_local_disk(&self) -> bool {
        false
    }

    fn is_provider_config_known(&self) -> bool {
        self.s3_settings_if_known.is_some()
    }

    fn reason_path_is_invalid(&self, path: &str) -> Option<String> {
        Some(format!("The value is not a valid path in a bucket: {}.", Location::parse(path).err()?))
    }

    fn is_directory_path(&self, path: &str) -> bool {
        path.ends_with('/') || Location::parse(path).is_ok_and(|location| location.is_whole_bucket())
    }

    fn create_draft_file(&self, _destination: &SnapshotDestination, _cluster: &str) -> io::Result<DraftFile> {
        DraftFile::create_in_system_temp_dir()
    }

    async fn store_atomically(
        &self,
        draft: DraftFile,
        file: &str,
        on_progress: OnProgress<'_>,
    ) -> io::Result<Option<TerraformObjectId>> {
        let write_id = clock::now().unix_timestamp_nanos().to_string();
        let contents = tokio::fs::File::open(draft.path()).await?;
        self.open_object(file)?.put(contents, &write_id, on_progress).await.map_err(Error::other)?;
        Ok(TerraformObjectId::parse(&write_id))
    }

    async fn metadata(&self, file: &str) -> io::Result<Option<SnapshotMetadata>> {
        let head = self.open_object(file)?.head().await.map_err(Error::other)?;
        Ok(head.map(|head| SnapshotMetadata {
            size: head.size,
            write_id: head.write_id.as_deref().and_then(TerraformObjectId::parse),
        }))
    }

    async fn download_if_remote(&self, file: &str) -> io::Result<Option<File>> {
        let object = self.open_object(file)?;
        let head = object.head().await.map_err(Error::other)?;
        let size = head.ok_or_else(|| Error::other("the store has no such object"))?.size;
        let copy = tempfile::tempfile()?;
        let free_bytes = free_space(&std::env::temp_dir())?;
        if size > free_bytes {
            return Err(Error::other(format!(
                "the object has {size} bytes, but only {free_bytes} are free for temporary files. Set TMPDIR to a larger disk"
            )));
        }
        object.download(size, copy.try_clone()?.into()).await.map_err(Error::other)?;
        Ok(Some(copy))
    }

    async fn list_files(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        self.open_object(folder)?.list().await.map_err(Error::other)
    }

    async fn delete(&self, file: &str) -> io::Result<()> {
        self.open_object(file)?.delete().await.map_err(Error::other)
    }

    async fn set_protected_from_pruning(&self, file: &str, protected: bool) -> io::Result<()> {
        if !protected {
            return self.delete(&prune_protection_marker_path(file)).await;
        }
        let marker = DraftFile::create_in_system_temp_dir()?;
        marker.writer()?.write_all(b"This snapshot belongs to a resource of Terraform.\n")?;
        self.store_atomically(marker, &prune_protection_marker_path(file), &|_, _| {}).await.map(drop)
    }

    async fn is_protected_from_pruning(&self, file: &str) -> io::Result<bool> {
        Ok(self.metadata(&prune_protection_marker_path(file)).await?.is_some())
    }
}

/// Returns the path of the object that marks `file` as protected. A separate object is needed, since objects can't be
/// changed and some stores have no tags.
fn prune_protection_marker_path(file: &str) -> String {
    format!("{file}.kept")
}
