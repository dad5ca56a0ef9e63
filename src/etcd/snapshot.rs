//! Snapshot files as etcd sends them: its database, followed by the SHA-256 of that database.

mod bbolt_reader;
pub mod compression;
pub mod encryption;
pub mod name;
pub mod series;

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;

use super::version::Version;

use super::certificates::ExpiringSerials;

/// The length in bytes of the checksum that etcd appends to a snapshot.
const CHECKSUM_LEN: usize = 32;
/// The database's size is a multiple of this, so a file's length shows whether it has a checksum (`hasChecksum` in
/// etcd's `etcdutl/snapshot`).
const DATABASE_SIZE_MULTIPLE: u64 = 512;
/// How many bytes of a snapshot file are read at once.
const READ_BUFFER_SIZE: usize = 256 * 1024;
const MAX_SHORT_LEASE_SECONDS: i64 = 3600;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The size of the file in bytes.
    pub size: u64,
    /// SHA-256 of the file, checksum included, in hexadecimal, as `sha256sum` prints it.
    pub sha256: String,
    /// The revision of the newest change in the snapshot.
    pub revision: i64,
    /// The oldest etcd version that can read the snapshot's storage format. etcd records it from 3.6 on.
    pub storage_version: Option<String>,
    /// The version of the cluster that the snapshot was taken from, if the snapshot records it.
    pub cluster_version: Option<String>,
    pub has_corrupt_alarm: bool,
    pub is_auth_enabled: bool,
}

impl SnapshotInfo {
    /// The oldest minor version of etcd that can read the snapshot. `None` if the snapshot does not record it.
    #[must_use]
    pub fn min_etcd_minor_version(&self) -> Option<u64> {
        let (_, minor) = Version::parse(self.storage_version.as_deref()?).ok()?.major_minor();
        Some(minor)
    }
}

/// Why a file is not a snapshot that can be restored.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("{path} can't be read: {source}. The file has to be on the machine that runs Terraform, {}", gethostname::gethostname().to_string_lossy())]
    NotOpened { path: String, source: io::Error },
    #[error("{path} can't be downloaded: {source}. Check the URL and the provider's `s3`, and repeat the command")]
    NotDownloaded { path: String, source: io::Error },
    #[error("{path} can't be read: {source}")]
    Unreadable { path: String, source: io::Error },
    #[error("{path} can't be unpacked: {cause}")]
    NotUnpacked { path: String, cause: compression::UnpackError },
    /// The file is not an etcd snapshot at all.
    #[error("{path} is not a snapshot of etcd: {reason}")]
    NotASnapshot { path: String, reason: &'static str },
    /// The file is a database without the checksum, or only a part of one.
    #[error(
        "{path} is incomplete: its {size} bytes are not a database followed by a checksum. The file may have been truncated while it was copied. Or the \
         file is a copy of a member's `member/snap/db` and not a snapshot. Without a checksum, the provider can't tell whether such a copy is damaged"
    )]
    Truncated { path: String, size: u64 },
    /// The file was changed after the snapshot was taken.
    #[error(
        "{path} is damaged: its checksum is {computed_checksum}, but the checksum stored in the file is {stored_checksum}. Copy the file again from its source"
    )]
    ChecksumMismatch { path: String, stored_checksum: String, computed_checksum: String },
}

/// Computes the checksums of a streamed snapshot, in constant memory.
pub struct SnapshotHasher {
    database_hash: Context,
    possible_checksum_tail: Vec<u8>,
    size: u64,
}

impl Default for SnapshotHasher {
    fn default() -> Self {
        Self { database_hash: Context::new(&SHA256), possible_checksum_tail: Vec::new(), size: 0 }
    }
}

impl SnapshotHasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.size += bytes.len() as u64;
        // The last bytes may be the checksum itself, so they are held back.
        if bytes.len() >= CHECKSUM_LEN {
            self.database_hash.update(&self.possible_checksum_tail);
            let (body, tail) = bytes.split_at(bytes.len() - CHECKSUM_LEN);
            self.database_hash.update(body);
            self.possible_checksum_tail = tail.to_vec();
        } else {
            self.possible_checksum_tail.extend_from_slice(bytes);
            let body_len = self.possible_checksum_tail.len().saturating_sub(CHECKSUM_LEN);
            self.database_hash.update(&self.possible_checksum_tail[..body_len]);
            self.possible_checksum_tail.drain(..body_len);
        }
    }

    /// Verifies the snapshot's trailing checksum, and returns the size and the SHA-256 of the whole file.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Truncated`], [`SnapshotError::ChecksumMismatch`]; both name `path`.
    pub fn verify_into_size_and_sha256(self, path: &str) -> Result<(u64, String), SnapshotError> {
        let size = self.size;
        if size % DATABASE_SIZE_MULTIPLE != CHECKSUM_LEN as u64 {
            return Err(SnapshotError::Truncated { path: path.to_owned(), size });
        }
        let mut file_hash = self.database_hash.clone();
        file_hash.update(&self.possible_checksum_tail);
        let checksum = self.database_hash.finish();
        if checksum.as_ref() != self.possible_checksum_tail {
            return Err(SnapshotError::ChecksumMismatch {
                path: path.to_owned(),
                stored_checksum: HEXLOWER.encode(&self.possible_checksum_tail),
                computed_checksum: HEXLOWER.encode(checksum.as_ref()),
            });
        }
        Ok((size, HEXLOWER.encode(file_hash.finish().as_ref())))
    }
}

/// The metadata in a snapshot's database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseMetadata {
    /// The revision of the newest change in the database.
    pub revision: i64,
    pub storage_version: Option<String>,
    pub cluster_version: Option<String>,
    pub has_corrupt_alarm: bool,
    pub is_auth_enabled: bool,
}

/// Reads a whole snapshot file, verifies its checksum, and describes it. A damaged or truncated file, or one of another
/// kind, is refused.
pub fn read_and_verify(path: &Path) -> Result<SnapshotInfo, SnapshotError> {
    verify(&mut open_regular_file(path)?, &path.display().to_string())
}

/// Like [`read_and_verify`], for an open file. Errors call it `name`.
pub(crate) fn verify(file: &mut File, name: &str) -> Result<SnapshotInfo, SnapshotError> {
    let unreadable = |source| SnapshotError::Unreadable { path: name.to_owned(), source };
    file.rewind().map_err(unreadable)?;
    // Check the format first, so that a file of another kind is not reported as truncated.
    let database = bbolt_reader::Database::open(file).map_err(|error| to_snapshot_error(name, error))?;

    let mut hasher = SnapshotHasher::default();
    file.seek(SeekFrom::Start(0)).map_err(unreadable)?;
    let mut buffer = vec![0; READ_BUFFER_SIZE];
    loop {
        let count = file.read(&mut buffer).map_err(unreadable)?;
        if count == 0 {
            break;
        }
        hasher.update(&buffer[..count]);
    }
    let (size, sha256) = hasher.verify_into_size_and_sha256(name)?;

    let metadata = database.read_metadata(file).map_err(|error| to_snapshot_error(name, error))?;
    Ok(SnapshotInfo {
        size,
        sha256,
        revision: metadata.revision,
        storage_version: metadata.storage_version,
        cluster_version: metadata.cluster_version,
        has_corrupt_alarm: metadata.has_corrupt_alarm,
        is_auth_enabled: metadata.is_auth_enabled,
    })
}

/// Reads the metadata in a snapshot file, without verifying its checksum.
///
/// # Errors
///
/// [`SnapshotError::Unreadable`], [`SnapshotError::NotASnapshot`].
pub fn read_metadata(path: &Path) -> Result<DatabaseMetadata, SnapshotError> {
    let name = path.display().to_string();
    let mut file = open_regular_file(path)?;
    let metadata = bbolt_reader::Database::open(&mut file).and_then(|database| database.read_metadata(&mut file));
    metadata.map_err(|error| to_snapshot_error(&name, error))
}

/// A lease as etcd's database stores it.
#[derive(Clone, PartialEq, prost::Message)]
struct StoredLease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    granted_seconds: i64,
}

/// The IDs of the snapshot's leases that were granted for an hour or less. Locks and elections use such leases, and
/// what they say is outdated. Errors call the file `name`.
pub(crate) fn read_short_leases(file: &mut File, name: &str) -> Result<Vec<i64>, SnapshotError> {
    let mut ids = Vec::new();
    visit_values(file, name, b"lease", |value| {
        let lease = <StoredLease as prost::Message>::decode(value)
            .map_err(|_| bbolt_reader::DatabaseError::InvalidFormat("one of its leases is invalid"))?;
        ids.extend((lease.granted_seconds <= MAX_SHORT_LEASE_SECONDS).then_some(lease.id));
        Ok(())
    })?;
    Ok(ids)
}

/// The keys with this prefix have the lines of the servers' files of revoked numbers.
pub const REVOKED_KEY_PREFIX: &str = "terraform-provider-etcd/revoked/";

/// A revision of a key as etcd's database stores it.
#[derive(Clone, PartialEq, prost::Message)]
struct StoredRevision {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

/// The numbers in all revisions of the keys with [`REVOKED_KEY_PREFIX`]. Errors call the file `name`.
pub(crate) fn read_revoked(file: &mut File, name: &str) -> Result<ExpiringSerials, SnapshotError> {
    let mut serials = ExpiringSerials::default();
    visit_values(file, name, b"key", |value| {
        let revision = <StoredRevision as prost::Message>::decode(value).unwrap_or_default();
        if revision.key.starts_with(REVOKED_KEY_PREFIX.as_bytes()) {
            serials = std::mem::take(&mut serials)
                .with(&ExpiringSerials::from_lines(&String::from_utf8_lossy(&revision.value)));
        }
        Ok(())
    })?;
    Ok(serials)
}

fn visit_values(
    file: &mut File,
    name: &str,
    bucket: &[u8],
    visit: impl FnMut(&[u8]) -> Result<(), bbolt_reader::DatabaseError>,
) -> Result<(), SnapshotError> {
    let visited = bbolt_reader::Database::open(file).and_then(|database| database.visit_values(file, bucket, visit));
    visited.map_err(|error| to_snapshot_error(name, error))
}

pub(crate) fn open_regular_file(path: &Path) -> Result<File, SnapshotError> {
    crate::input::file::open_regular(path)
        .map_err(|source| SnapshotError::NotOpened { path: path.display().to_string(), source })
}

fn to_snapshot_error(path: &str, error: bbolt_reader::DatabaseError) -> SnapshotError {
    let path = path.to_owned();
    match error {
        bbolt_reader::DatabaseError::Io(source) => SnapshotError::Unreadable { path, source },
        bbolt_reader::DatabaseError::InvalidFormat(reason) => SnapshotError::NotASnapshot { path, reason },
    }
}

#[cfg(test)]
mod tests;
