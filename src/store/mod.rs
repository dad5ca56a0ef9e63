//! A place that keeps snapshots. Each kind is one file in `stores/`, and one line in `Stores::of`.

pub mod destination;
pub mod file;
pub mod s3;
pub mod stores;

use std::io;
use std::time::Duration;

use async_trait::async_trait;
use time::OffsetDateTime;

use crate::ambient::clock;
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::membership::snapshot::Retention;
use crate::etcd::snapshot::name::SnapshotName;
use crate::store::destination::SnapshotDestination;
use crate::store::file::DraftFile;

/// How far the clock of a snapshot's writer may be ahead. S3 refuses requests beyond that.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(15 * 60);

pub struct SnapshotMetadata {
    /// In bytes.
    pub size: u64,
    /// Differs between two files of one path, even if their contents are equal.
    pub write_id: Option<TerraformObjectId>,
}

/// A snapshot in a folder.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedSnapshot {
    pub name: SnapshotName,
    /// Its whole path.
    pub path: String,
    /// In bytes.
    pub size: u64,
    /// Whether it is in a folder below.
    is_in_subdirectory: bool,
}

#[derive(Debug, Default)]
pub struct PruneResult {
    /// The paths of the snapshots that were deleted.
    pub deleted_paths: Vec<String>,
    /// How many stay since they are from before the cluster was founded empty.
    pub kept_from_earlier_cluster: usize,
}

/// Paths are whole, as users write them.
#[async_trait]
pub trait Store: Send + Sync {
    /// Whether its files are on this machine. Other stores get an upload, which may be encrypted.
    fn is_local(&self) -> bool;

    /// Whether the provider's configuration is known as far as this store needs it.
    fn is_configured(&self) -> bool;

    /// Tells a user why a path is invalid, if it is.
    fn path_error(&self, path: &str) -> Option<String>;

    /// Whether a path can only name a folder.
    fn is_directory_path(&self, path: &str) -> bool;

    /// Begins the local file that [`Self::put`] takes.
    fn create_draft(&self, place: &SnapshotDestination, cluster: &str) -> io::Result<DraftFile>;

    /// The file appears whole or not at all. Returns [`SnapshotMetadata::write_id`].
    async fn put(&self, draft: DraftFile, file: &str) -> io::Result<Option<TerraformObjectId>>;

    /// `None` if it is not there.
    async fn metadata(&self, file: &str) -> io::Result<Option<SnapshotMetadata>>;

    /// A temporary copy, unless the file is on this machine.
    async fn download_if_remote(&self, file: &str) -> io::Result<Option<DraftFile>>;

    /// Paths from that folder, with their sizes in bytes.
    async fn list_files(&self, folder: &str) -> io::Result<Vec<(String, u64)>>;

    /// Succeeds also if it is gone already.
    async fn delete(&self, file: &str) -> io::Result<()>;

    /// Protects the last snapshot of a resource from the retention of others, or no longer.
    async fn set_protected(&self, file: &str, protected: bool) -> io::Result<()>;

    async fn is_protected(&self, file: &str) -> io::Result<bool>;
}

/// The path of a file in a folder.
pub fn join(folder: &str, name: &str) -> String {
    format!("{}/{name}", folder.strip_suffix('/').unwrap_or(folder))
}

impl dyn Store {
    /// The snapshots of a cluster, the oldest first. One with a future date is left out: it would be the newest for ever.
    pub async fn list_snapshots(
        &self,
        folder: &str,
        cluster: &str,
        now: OffsetDateTime,
    ) -> io::Result<Vec<ListedSnapshot>> {
        let listed = self.list_files(folder).await?.into_iter().filter_map(|(path, size)| {
            Some(ListedSnapshot {
                name: SnapshotName::parse(cluster, path.rsplit('/').next()?)
                    .filter(|name| name.taken_at <= now + MAX_CLOCK_SKEW)?,
                path: join(folder, &path),
                size,
                is_in_subdirectory: path.contains('/'),
            })
        });
        let mut listed: Vec<ListedSnapshot> = listed.collect();
        listed.sort();
        Ok(listed)
    }

    /// Deletes old snapshots of a cluster in the folder itself, but never `own`. Those from before `since` are of an earlier cluster, and stay.
    pub async fn prune(
        &self,
        place: &SnapshotDestination,
        (cluster, since): (&str, Option<OffsetDateTime>),
        retention: Retention,
        own: &str,
    ) -> io::Result<PruneResult> {
        let (SnapshotDestination::Directory(folder), true) = (place, retention != Retention::default()) else {
            return Ok(PruneResult::default());
        };
        let now = clock::now();
        let (kept_from_earlier_cluster, listed): (Vec<ListedSnapshot>, Vec<ListedSnapshot>) = self
            .list_snapshots(folder, cluster, now)
            .await?
            .into_iter()
            .filter(|one| !one.is_in_subdirectory)
            .partition(|one| since.is_some_and(|since| one.name.taken_at < since));
        let aged = listed
            .into_iter()
            .map(|one| ((now - one.name.taken_at).try_into().unwrap_or_default(), one.path));
        let mut deleted_paths = Vec::new();
        for file in retention.snapshots_to_delete(aged.collect()) {
            if file != own && !self.is_protected(&file).await? {
                self.delete(&file).await?;
                deleted_paths.push(file);
            }
        }
        let kept_from_earlier_cluster = kept_from_earlier_cluster.len();
        Ok(PruneResult {
            deleted_paths,
            kept_from_earlier_cluster,
        })
    }
}
