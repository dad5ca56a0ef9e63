//! Storage for snapshots. Each kind of store is one file in `store_selection/`, and one line in `Stores::store_for_path`.

pub(crate) mod checksum;
pub mod destination;
pub mod file;
pub mod fixed_path;
pub mod s3;
pub mod store_selection;

use std::fs::File;
use std::io;
use std::time::Duration;

use async_trait::async_trait;
use time::OffsetDateTime;

use crate::ambient::clock;
use crate::core::membership::maintenance::snapshot::Retention;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::etcd::snapshot::name::SnapshotName;
use crate::etcd::snapshot::series::Series;
use crate::store::destination::SnapshotDestination;
use crate::store::file::DraftFile;

/// How far the clock of a snapshot's writer may be ahead. S3 refuses requests beyond that.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(15 * 60);

#[derive(PartialEq, Eq)]
pub struct SnapshotMetadata {
    /// The file's size in bytes.
    pub size: u64,
    /// Identifies one write of the file. It differs between two files at the same path, even if their contents are
    /// equal.
    pub write_id: Option<TerraformObjectId>,
}

/// A snapshot that a listing of a directory found.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedSnapshot {
    pub name: SnapshotName,
    /// The snapshot's full path.
    pub path: String,
    /// The snapshot's size in bytes.
    pub size: u64,
    /// The directory below the listed one that has the snapshot. A server's copies are in one with its name.
    pub subdirectory: Option<String>,
}

/// Called with the bytes of an upload that have been sent, and their total.
pub type OnProgress<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// A storage backend for snapshots, such as the local disk or an S3 bucket. Its methods take full paths, as users write
/// them.
#[async_trait]
pub trait Store: Send + Sync {
    /// Whether the store's files are on the machine that runs Terraform. Other stores get an upload, which may be
    /// encrypted.
    fn is_on_local_disk(&self) -> bool;

    /// Whether the provider's configuration is known as far as this store needs it.
    fn is_provider_config_known(&self) -> bool;

    /// Returns a message that explains why `path` is invalid for this store. `None` if it is valid.
    fn reason_path_is_invalid(&self, path: &str) -> Option<String>;

    /// Whether a path can only name a directory.
    fn is_directory_path(&self, path: &str) -> bool;

    /// Creates the temporary local file that [`Self::store_atomically`] stores once it is complete.
    fn create_draft_file(&self, destination: &SnapshotDestination, cluster: &str) -> io::Result<DraftFile>;

    /// Stores the draft at the path `file`, atomically. Returns its [`SnapshotMetadata::write_id`].
    async fn store_atomically(
        &self,
        draft: DraftFile,
        file: &str,
        on_progress: OnProgress<'_>,
    ) -> io::Result<Option<TerraformObjectId>>;

    /// Returns the size and the write ID of a file. `None` if the file does not exist.
    async fn metadata(&self, file: &str) -> io::Result<Option<SnapshotMetadata>>;

    /// Downloads a file into a temporary copy without a name. Returns `None` if the file is already local.
    async fn download_if_remote(&self, file: &str) -> io::Result<Option<File>>;

    /// Lists the files in a directory, as paths relative to it with their sizes in bytes.
    async fn list_files(&self, folder: &str) -> io::Result<Vec<(String, u64)>>;

    /// Deletes a file. Succeeds if the file does not exist.
    async fn delete(&self, file: &str) -> io::Result<()>;

    /// Sets whether a snapshot is protected from pruning. That keeps a resource's last snapshot safe from the retention
    /// of other resources.
    async fn set_protected_from_pruning(&self, file: &str, protected: bool) -> io::Result<()>;

    async fn is_protected_from_pruning(&self, file: &str) -> io::Result<bool>;
}

/// Joins a directory path and a file name with one slash.
pub fn join(folder: &str, name: &str) -> String {
    format!("{}/{name}", folder.strip_suffix('/').unwrap_or(folder))
}

impl dyn Store {
    /// Lists a cluster's snapshots in a directory, the oldest first. Omits those with a future date, which would be the
    /// newest forever.
    pub async fn list_snapshots(
        &self,
        folder: &str,
        cluster: &str,
        now: OffsetDateTime,
    ) -> io::Result<Vec<ListedSnapshot>> {
        let snapshots = self.list_files(folder).await?.into_iter().filter_map(|(path, size)| {
            Some(ListedSnapshot {
                name: SnapshotName::parse(cluster, path.rsplit('/').next()?)
                    .filter(|name| name.taken_at <= now + MAX_CLOCK_SKEW)?,
                path: join(folder, &path),
                size,
                subdirectory: path.rsplit('/').nth(1).map(str::to_owned),
            })
        });
        let mut snapshots: Vec<ListedSnapshot> = snapshots.collect();
        snapshots.sort();
        Ok(snapshots)
    }

    /// Deletes the snapshots of this series that exceed `retention`, but never `new_snapshot`, those in subdirectories,
    /// or compressed ones, which a user may have made. Returns the deleted paths.
    pub async fn prune(
        &self,
        destination: &SnapshotDestination,
        cluster: &str,
        series: Option<Series>,
        retention: Retention,
        new_snapshot: &str,
    ) -> io::Result<Vec<String>> {
        let SnapshotDestination::Directory(folder) = destination else {
            return Ok(Vec::new());
        };
        if series.is_none() || retention == Retention::default() {
            return Ok(Vec::new());
        }

        let now = clock::now();
        let ages_and_paths = self
            .list_snapshots(folder, cluster, now)
            .await?
            .into_iter()
            .filter(|snapshot| snapshot.name.series == series)
            .filter(|snapshot| snapshot.subdirectory.is_none() && !snapshot.name.is_compressed)
            .map(|snapshot| ((now - snapshot.name.taken_at).try_into().unwrap_or_default(), snapshot.path));

        let mut deleted_paths = Vec::new();
        for file in retention.snapshots_to_delete(ages_and_paths.collect()) {
            if file != new_snapshot && !self.is_protected_from_pruning(&file).await? {
                self.delete(&file).await?;
                deleted_paths.push(file);
            }
        }
        Ok(deleted_paths)
    }
}
