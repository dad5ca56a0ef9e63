//! Takes a snapshot: queries all members, chooses one, and writes its stream to a file while verifying it.

use std::time::Duration;

use time::OffsetDateTime;
use tokio::io::{AsyncWriteExt as _, BufWriter};
use tokio_util::sync::CancellationToken;

use crate::ambient::clock;
use crate::config::distribution_wording::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::maintenance::snapshot::{
    SnapshotRefusal, SnapshotSourceCandidate, choose_snapshot_source_member,
};
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::core::topology::Topology;
use crate::etcd::api::{ApiError, MemberApi, Status};
use crate::etcd::snapshot::encryption::encrypt;
use crate::etcd::snapshot::name::SnapshotName;
use crate::etcd::snapshot::{self, SnapshotError, SnapshotHasher, SnapshotInfo};
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::data_comparison;
use crate::fleet::servers::connections::Connections;
use crate::host::platform::free_space;
use crate::store::destination::SnapshotDestination;
use crate::store::file::DraftFile;
use crate::store::join;

/// How long a server or a member may take to respond before the snapshot begins.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a member may take to send one chunk of a snapshot. The first chunk comes when it has opened its database.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
const WRITE_BUFFER_BYTES: usize = 1024 * 1024;

pub struct SnapshotJob<'a> {
    pub connections: &'a Connections,
    pub cluster: &'a ClusterModel,
    pub topology: &'a Topology,
    /// The name of the server whose member has to send the snapshot. With `None`, the best member is chosen.
    pub requested_source_server: Option<&'a str>,
    pub destination: &'a SnapshotDestination,
    /// The age public keys that the snapshot is encrypted for. `None` leaves it unencrypted.
    pub age_recipients: Option<Vec<String>>,
    /// Canceled when Terraform stops the run.
    pub stop_token: &'a CancellationToken,
    /// Called when a member was chosen, and after each chunk of the snapshot.
    pub on_progress: &'a (dyn Fn(SnapshotProgress<'_>) + Send + Sync),
}

/// A progress event while a snapshot is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotProgress<'a> {
    /// The member on the server with this name was chosen to send the snapshot.
    SourceMemberChosen(&'a str),
    /// The number of bytes that are written so far, and the snapshot's total size.
    BytesWrittenOfTotal(u64, u64),
}

#[derive(Debug)]
pub struct TakenSnapshot {
    pub file: String,
    /// The ID of this write, which distinguishes the snapshot from others that were stored at the same path.
    pub unique_write_id: Option<TerraformObjectId>,
    pub snapshot_info: SnapshotInfo,
    /// The name of the server whose member sent the snapshot.
    pub source_server: String,
    /// The etcd version of the member that sent the snapshot.
    pub etcd_version: String,
    /// etcd's ID of the cluster.
    pub cluster_id: u64,
    /// When the snapshot was requested from the member.
    pub taken_at: OffsetDateTime,
    /// Whether the member that sent the snapshot had no leader. If so, the snapshot may be stale.
    pub member_had_no_leader: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum TakeSnapshotError {
    /// No member could be queried.
    #[error("no member of the cluster could be queried: {0}")]
    NoMemberReachable(String),
    /// No member is suitable as the source of the snapshot.
    #[error("{0}")]
    NoSuitableMember(SnapshotRefusal),
    /// The member did not send the whole snapshot.
    #[error("the member on {member} did not send the whole snapshot: {source}")]
    StreamFailed { member: String, source: ApiError },
    #[error("{path} can't be written: {source}")]
    WriteFailed { path: String, source: std::io::Error },
    /// The snapshot would not fit on the local disk.
    #[error(
        "the snapshot from the member on {member} has {announced_bytes} bytes, but the disk for {path} has only {free_bytes} bytes free. Nothing was written"
    )]
    NotEnoughFreeSpace {
        member: String,
        /// The snapshot's size, as the member announced it.
        announced_bytes: u64,
        /// The free space on the disk for `path`.
        free_bytes: u64,
        path: String,
    },
    /// The member sent more bytes than it had announced.
    #[error("the member on {member} announced {announced_bytes} bytes and sent more. The incomplete file was deleted")]
    LargerThanAnnounced {
        member: String,
        /// The snapshot's size, as the member announced it.
        announced_bytes: u64,
    },
    /// The received data is not a snapshot.
    #[error("the member on {member} sent an invalid snapshot: {source}")]
    InvalidSnapshot { member: String, source: SnapshotError },
    #[error("stopped on request")]
    Interrupted,
}

impl SnapshotJob<'_> {
    /// Takes the snapshot, unless Terraform stops the run first. The file appears at its destination only after it was
    /// verified as complete.
    ///
    /// # Errors
    ///
    /// [`TakeSnapshotError`].
    pub async fn run(&self) -> Result<TakenSnapshot, TakeSnapshotError> {
        tokio::select! {
            result = self.take_from_best_member() => result,
            () = self.stop_token.cancelled() => Err(TakeSnapshotError::Interrupted),
        }
    }

    async fn take_from_best_member(&self) -> Result<TakenSnapshot, TakeSnapshotError> {
        let etcd_client =
            client_with_borrowed_certificate(self.connections, self.cluster, self.topology, QUERY_TIMEOUT)
                .await
                .map_err(|error| TakeSnapshotError::NoMemberReachable(error.to_string()))?;
        let servers: Vec<String> = self.topology.servers().keys().map(ToString::to_string).collect();
        let responses = etcd_client.query_statuses(&servers, QUERY_TIMEOUT).await;
        let (member, api, status) = self
            .choose_source(&responses)
            .await
            .map_err(TakeSnapshotError::NoSuitableMember)?;
        (self.on_progress)(SnapshotProgress::SourceMemberChosen(member));
        tracing::info!("{member}: sending a snapshot");
        self.take_from(member, api, status).await
    }

    /// Chooses the member that sends the snapshot. One whose data differs from that of the others counts as corrupt.
    async fn choose_source<'r>(
        &self,
        responses: &'r [data_comparison::RespondingMember],
    ) -> Result<&'r data_comparison::RespondingMember, SnapshotRefusal> {
        let current_divergence = match self.requested_source_server {
            Some(_) => None,
            None => {
                data_comparison::compare_responding_voters(
                    responses,
                    &self.cluster.name,
                    Distribution::Etcd,
                    self.topology.servers().len(),
                )
                .await
            }
        };
        // An earlier step of this apply may have seen more members. A member that was replaced since has another ID.
        let earlier_divergence = self
            .connections
            .cluster_session(self.cluster.token())
            .cluster_observations
            .data_divergence();
        let is_suspect = |status: &Status| {
            [&current_divergence, &earlier_divergence]
                .into_iter()
                .flatten()
                .any(|divergence| divergence.member_has_suspect_data(status.member_id))
        };
        let candidates: Vec<SnapshotSourceCandidate> = responses
            .iter()
            .map(|(name, _, status)| snapshot_candidate(name, status, is_suspect(status)))
            .collect();
        let source = choose_snapshot_source_member(&candidates, self.requested_source_server)?;
        responses
            .iter()
            .find(|(name, ..)| *name == source.name)
            .ok_or(SnapshotRefusal::NoMemberResponds)
    }

    /// Downloads the member's snapshot, verifies and perhaps encrypts it, and stores it at the destination.
    async fn take_from(
        &self,
        member: &str,
        api: &MemberApi,
        status: &Status,
    ) -> Result<TakenSnapshot, TakeSnapshotError> {
        let taken_at = clock::now();
        let write_error = |path: &str, source| TakeSnapshotError::WriteFailed {
            path: path.to_owned(),
            source,
        };
        let destination_path = self.destination.path();
        let store = self.connections.snapshot_stores().store_for_path(destination_path);
        let mut draft = store
            .create_draft_file(self.destination, &self.cluster.name)
            .map_err(|source| write_error(destination_path, source))?;

        let (size, sha256) = self.download_and_verify_to_temp_file(&draft, member, api).await?;
        let invalid_snapshot = |source| TakeSnapshotError::InvalidSnapshot {
            member: member.to_owned(),
            source,
        };
        let metadata = snapshot::read_metadata(draft.path()).map_err(invalid_snapshot)?;
        let name = SnapshotName {
            taken_at,
            revision: metadata.revision,
            cluster: self.cluster.name.clone(),
            is_encrypted: self.age_recipients.is_some(),
        };
        let file = match self.destination {
            SnapshotDestination::File(file) => file.clone(),
            SnapshotDestination::Directory(dir) => join(dir, &name.to_string()),
        };
        if let Some(recipients) = self.age_recipients.clone() {
            let encrypted =
                DraftFile::create_by_converting(draft.path(), move |from, into| encrypt(from, into, &recipients)).await;
            draft = encrypted.map_err(|source| write_error(&file, source))?;
        }

        let unique_write_id = store
            .store_atomically(draft, &file)
            .await
            .map_err(|source| write_error(&file, source))?;
        Ok(TakenSnapshot {
            file,
            unique_write_id,
            snapshot_info: SnapshotInfo {
                size,
                sha256,
                revision: metadata.revision,
                storage_version: metadata.storage_version,
                cluster_version: metadata.cluster_version,
                has_corrupt_alarm: metadata.has_corrupt_alarm,
                is_auth_enabled: metadata.is_auth_enabled,
            },
            source_server: member.to_owned(),
            etcd_version: status.version.clone(),
            cluster_id: status.cluster_id,
            taken_at,
            member_had_no_leader: !status.has_leader(),
        })
    }

    /// Streams the snapshot from the member into the file `draft`, and verifies it. Returns its size in bytes and its
    /// SHA-256.
    async fn download_and_verify_to_temp_file(
        &self,
        draft: &DraftFile,
        member: &str,
        api: &MemberApi,
    ) -> Result<(u64, String), TakeSnapshotError> {
        let path = draft.path();
        let api_error = |source| TakeSnapshotError::StreamFailed {
            member: member.to_owned(),
            source,
        };
        let write_error = |source| TakeSnapshotError::WriteFailed {
            path: path.display().to_string(),
            source,
        };
        let file = tokio::fs::File::from_std(draft.writer().map_err(write_error)?);
        let mut file = BufWriter::with_capacity(WRITE_BUFFER_BYTES, file);
        let mut hasher = SnapshotHasher::default();
        let mut stream = api.snapshot(CHUNK_TIMEOUT).await.map_err(api_error)?;

        let free_bytes = free_space(path).map_err(write_error)?;
        let mut announced_bytes = None;
        let mut written: u64 = 0;
        while let Some((chunk, remaining_bytes)) = stream.next_chunk().await.map_err(api_error)? {
            written = written.saturating_add(chunk.len() as u64);
            // The first chunk announces the total size, which the check of the free space and the progress messages
            // use.
            let total = *announced_bytes.get_or_insert(written.saturating_add(remaining_bytes));
            let member = member.to_owned();
            match check_snapshot_size(written, total, free_bytes) {
                SnapshotSizeCheck::Fits => {}
                SnapshotSizeCheck::NotEnoughFreeSpace => {
                    return Err(TakeSnapshotError::NotEnoughFreeSpace {
                        member,
                        announced_bytes: total,
                        free_bytes,
                        path: path.display().to_string(),
                    });
                }
                SnapshotSizeCheck::LargerThanAnnounced => {
                    return Err(TakeSnapshotError::LargerThanAnnounced {
                        member,
                        announced_bytes: total,
                    });
                }
            }
            hasher.update(&chunk);
            file.write_all(&chunk).await.map_err(write_error)?;
            (self.on_progress)(SnapshotProgress::BytesWrittenOfTotal(written, total.max(written)));
        }
        file.flush().await.map_err(write_error)?;
        hasher
            .verify_into_size_and_sha256("it")
            .map_err(|source| TakeSnapshotError::InvalidSnapshot {
                member: member.to_owned(),
                source,
            })
    }
}

/// The length of the checksum that etcd sends after the announced size of a snapshot.
const CHECKSUM_TRAILER_BYTES: u64 = 32;

#[derive(Debug, PartialEq, Eq)]
enum SnapshotSizeCheck {
    Fits,
    NotEnoughFreeSpace,
    LargerThanAnnounced,
}

/// Checks that a snapshot of `announced_bytes` fits into `free_bytes` of disk space, and that the bytes
/// `written` so far do not exceed the announced size.
fn check_snapshot_size(written: u64, announced_bytes: u64, free_bytes: u64) -> SnapshotSizeCheck {
    let max = announced_bytes.saturating_add(CHECKSUM_TRAILER_BYTES);
    if max > free_bytes {
        SnapshotSizeCheck::NotEnoughFreeSpace
    } else if written > max {
        SnapshotSizeCheck::LargerThanAnnounced
    } else {
        SnapshotSizeCheck::Fits
    }
}

fn snapshot_candidate(name: &str, status: &Status, is_suspect: bool) -> SnapshotSourceCandidate {
    SnapshotSourceCandidate {
        name: name.to_owned(),
        has_leader: status.has_leader(),
        is_leader: status.is_leader(),
        is_voter: !status.is_learner,
        is_corrupt: status.has_corrupt_alarm() || is_suspect,
        applied_index: status.raft_applied_index,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_limited_by_announced_size_and_free_space() {
        assert_eq!(
            check_snapshot_size(32_768, 20_512, u64::MAX),
            SnapshotSizeCheck::LargerThanAnnounced
        );
        assert_eq!(
            check_snapshot_size(20_512, 20_480, 1 << 30),
            SnapshotSizeCheck::Fits,
            "the checksum comes behind it"
        );
        assert_eq!(
            check_snapshot_size(20_513, 20_480, 1 << 30),
            SnapshotSizeCheck::LargerThanAnnounced
        );
        assert_eq!(
            check_snapshot_size(32_768, 2 << 30, 1 << 30),
            SnapshotSizeCheck::NotEnoughFreeSpace
        );
        assert_eq!(
            check_snapshot_size(32_768, u64::MAX, 1 << 30),
            SnapshotSizeCheck::NotEnoughFreeSpace
        );
        assert!(free_space("/".as_ref()).is_ok_and(|free| free > 0));
    }
}
