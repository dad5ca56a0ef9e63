//! Snapshots on the machine that runs Terraform.

use std::fs;
use std::io::{self, ErrorKind};

use async_trait::async_trait;

use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::host::platform::{local_path, set_read_only};
use crate::store::destination::SnapshotDestination;
use crate::store::file::{DraftFile, local_directory};
use crate::store::{OnProgress, SnapshotMetadata, Store};

pub(super) struct LocalDiskStore;

fn none_if_not_found<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        outcome => outcome.map(Some),
    }
}

#[async_trait]
impl Store for LocalDiskStore {
    fn is_on_local_disk(&self) -> bool {
        true
    }

    fn is_provider_config_known(&self) -> bool {
        true
    }

    fn reason_path_is_invalid(&self, _: &str) -> Option<String> {
        None
    }

    fn is_directory_path(&self, path: &str) -> bool {
        path.ends_with('/')
    }

    fn create_draft_file(&self, destination: &SnapshotDestination, cluster: &str) -> io::Result<DraftFile> {
        DraftFile::create_in_destination(destination, cluster)
    }

    async fn store_atomically(
        &self,
        draft: DraftFile,
        file: &str,
        _on_progress: OnProgress<'_>,
    ) -> io::Result<Option<TerraformObjectId>> {
        draft.persist(&local_path(file))?;
        Ok(self.metadata(file).await?.and_then(|metadata| metadata.write_id))
    }

    async fn metadata(&self, file: &str) -> io::Result<Option<SnapshotMetadata>> {
        let write_id_of = |metadata: &fs::Metadata| {
            let since_epoch = metadata.modified().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
            TerraformObjectId::parse(&since_epoch.as_nanos().to_string())
        };
        Ok(none_if_not_found(fs::metadata(local_path(file)))?
            .map(|metadata| SnapshotMetadata { size: metadata.len(), write_id: write_id_of(&metadata) }))
    }

    async fn download_if_remote(&self, _file: &str) -> io::Result<Option<fs::File>> {
        Ok(None)
    }

    async fn list_files(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        for entry in none_if_not_found(fs::read_dir(local_directory(folder)))?.into_iter().flatten() {
            let entry = entry?;
            let size = none_if_not_found(entry.metadata())?.map(|metadata| metadata.len());
            files.extend(entry.file_name().into_string().ok().zip(size));
        }
        Ok(files)
    }

    async fn delete(&self, file: &str) -> io::Result<()> {
        none_if_not_found(fs::remove_file(local_path(file))).map(drop)
    }

    async fn set_protected_from_pruning(&self, file: &str, protected: bool) -> io::Result<()> {
        // Some file systems have no modes.
        if let Err(error) = set_read_only(&local_path(file), protected) {
            tracing::debug!(file, %error, "whether the snapshot is read-only was not changed");
        }
        Ok(())
    }

    async fn is_protected_from_pruning(&self, file: &str) -> io::Result<bool> {
        Ok(fs::metadata(local_path(file)).is_ok_and(|metadata| metadata.permissions().readonly()))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::core::membership::maintenance::snapshot::Retention;

    #[tokio::test]
    async fn pruning_deletes_only_the_oldest_snapshots() {
        let folder = tempfile::tempdir().unwrap();
        let place = SnapshotDestination::Directory(folder.path().display().to_string());
        let made = |name: &str| {
            let file = folder.path().join(name);
            fs::write(&file, "").unwrap();
            file.display().to_string()
        };
        let files = [1, 2, 3, 4].map(|day| made(&format!("main-2020010{day}T000000Z-r{}-3fa9c2d1.db", day * 90)));
        let others = [
            "main-2-20200101T000000Z-r5-3fa9c2d1.db",
            "main-29990101T000000Z-r1-3fa9c2d1.db",
            "other.db",
            "main-20190101T000000Z-r1.db",
            "main-20190101T000000Z-r1-3fa9c2d2.db",
            "main-20190101T000000Z-r1-3fa9c2d1.db.gz",
            "main-20190101T000000Z-r1-3fa9c2d1.db.gz.age",
        ]
        .map(made);
        let store: &(dyn Store + 'static) = &LocalDiskStore;
        let everything = Retention { max_count: Some(1), max_age: Some(std::time::Duration::ZERO) };
        assert_eq!(store.prune(&place, "main", None, everything, &files[3]).await.unwrap(), files[..0]);
        let series = crate::etcd::snapshot::series::Series::parse("3fa9c2d1");
        let prune = async |max_count, max_age| {
            store.prune(&place, "main", series, Retention { max_count, max_age }, &files[3]).await
        };
        // The last one of another resource.
        store.set_protected_from_pruning(&files[1], true).await.unwrap();
        assert_eq!(prune(Some(2), None).await.unwrap(), files[..1]);
        assert_eq!(prune(Some(2), None).await.unwrap(), files[..0]);
        store.set_protected_from_pruning(&files[1], false).await.unwrap();
        assert_eq!(prune(Some(2), None).await.unwrap(), files[1..2]);
        assert_eq!(prune(None, Some(std::time::Duration::from_secs(3600))).await.unwrap(), files[2..3]);
        assert!(others.iter().chain(&files[3..]).all(|file| Path::new(file).exists()));
    }
}
