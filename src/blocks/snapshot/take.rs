//! Taking a snapshot: ask all members, choose one, and write what it sends to a file, checked on the way.

use std::time::Duration;

use time::OffsetDateTime;
use tokio::io::{AsyncWriteExt as _, BufWriter};
use tokio_util::sync::CancellationToken;

use crate::ambient::clock;
use crate::config::distribution::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::membership::snapshot::{SnapshotCandidate, SnapshotRefusal, choose_snapshot_member};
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

/// How long a server or a member may take to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a member may take for one piece. The first one comes when it has opened its database.
const PIECE: Duration = Duration::from_secs(60);
const BUFFER: usize = 1024 * 1024;

pub struct Taking<'a> {
    pub connections: &'a Connections,
    pub cluster: &'a ClusterModel,
    pub topology: &'a Topology,
    /// The server whose member is wanted; any if there is none.
    pub member: Option<&'a str>,
    pub place: &'a SnapshotDestination,
    /// The public keys that it is encrypted for.
    pub recipients: Option<Vec<String>>,
    /// Cancelled when Terraform asks to stop.
    pub stop: &'a CancellationToken,
    /// Hears how far it has come.
    pub progress: &'a (dyn Fn(Progress<'_>) + Send + Sync),
}

/// How far it has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress<'a> {
    /// A member was chosen.
    From(&'a str),
    /// So many bytes of so many are there.
    Written(u64, u64),
}

#[derive(Debug)]
pub struct Taken {
    pub file: String,
    /// Tells it from other snapshots of the same path.
    pub written: Option<TerraformObjectId>,
    pub snapshot_info: SnapshotInfo,
    /// The server whose member sent it.
    pub member: String,
    /// The version of etcd that it ran.
    pub etcd_version: String,
    /// etcd's ID of the cluster.
    pub cluster_id: u64,
    /// When it was asked for.
    pub taken_at: OffsetDateTime,
    /// Whether the member knew no leader. If so, its data may be stale.
    pub without_leader: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum TakeError {
    /// No member could be asked.
    #[error("no member of the cluster could be queried: {0}")]
    Unreached(String),
    /// No member is fit for it.
    #[error("{0}")]
    Refused(SnapshotRefusal),
    /// The member did not send all of it.
    #[error("the member on {member} did not send the whole snapshot: {source}")]
    Api { member: String, source: ApiError },
    #[error("{path} can't be written: {source}")]
    File { path: String, source: std::io::Error },
    /// It would not fit on the disk.
    #[error(
        "the snapshot from the member on {member} has {announced} bytes, but the disk for {path} has only {free} bytes free. Nothing was written"
    )]
    NotEnoughFreeSpace {
        member: String,
        /// How many bytes it announces.
        announced: u64,
        /// How many bytes are free.
        free: u64,
        path: String,
    },
    /// More came than was announced.
    #[error("the member on {member} announced {announced} bytes and sent more. The incomplete file was deleted")]
    Endless {
        member: String,
        /// How many bytes it announced.
        announced: u64,
    },
    /// The received data is not a snapshot.
    #[error("the member on {member} sent an invalid snapshot: {source}")]
    Useless { member: String, source: SnapshotError },
    #[error("stopped on request")]
    Stopped,
}

impl Taking<'_> {
    /// Takes it. Nothing is in its place before it was found to be whole.
    ///
    /// # Errors
    /// [`TakeError`].
    pub async fn take(&self) -> Result<Taken, TakeError> {
        tokio::select! {
            taken = self.take_from_best_member() => taken,
            () = self.stop.cancelled() => Err(TakeError::Stopped),
        }
    }

    async fn take_from_best_member(&self) -> Result<Taken, TakeError> {
        let etcd_client =
            client_with_borrowed_certificate(self.connections, self.cluster, self.topology, QUERY_TIMEOUT).await;
        let etcd_client = etcd_client.map_err(TakeError::Unreached)?;
        let servers: Vec<String> = self.topology.servers().keys().map(ToString::to_string).collect();
        let answers = etcd_client.query_statuses(&servers, QUERY_TIMEOUT).await;
        let found = match self.member {
            Some(_) => None,
            None => {
                data_comparison::compare_responding_voters(
                    &answers,
                    &self.cluster.name,
                    Distribution::Etcd,
                    servers.len(),
                )
                .await
            }
        };
        // An earlier step of this apply may have seen more members. A member that was replaced since has another ID.
        let earlier = self
            .connections
            .session(self.cluster.token())
            .observations
            .data_divergence();
        let is_suspect = |status: &Status| {
            [&found, &earlier]
                .into_iter()
                .flatten()
                .any(|one| one.is_suspect(status.member_id))
        };
        let candidates: Vec<SnapshotCandidate> = answers
            .iter()
            .map(|(name, _, status)| candidate(name, status, is_suspect(status)))
            .collect();
        let chosen = choose_snapshot_member(&candidates, self.member).map_err(TakeError::Refused)?;
        let found = answers.iter().find(|(name, _, _)| *name == chosen.name);
        let (member, api, status) = found.ok_or(TakeError::Refused(SnapshotRefusal::NoMemberResponds))?;
        (self.progress)(Progress::From(member));
        let taken_at = clock::now();
        let unwritable = |path: &str, source| TakeError::File {
            path: path.to_owned(),
            source,
        };
        let goal = self.place.path();
        let store = self.connections.snapshot_stores().for_path(goal);
        let mut draft = store
            .create_draft(self.place, &self.cluster.name)
            .map_err(|source| unwritable(goal, source))?;
        let (size, sha256) = self.write(&draft, member, api).await?;
        let useless = |source| TakeError::Useless {
            member: member.clone(),
            source,
        };
        let inside = snapshot::read_metadata(draft.path()).map_err(useless)?;
        let name = SnapshotName {
            taken_at,
            revision: inside.revision,
            cluster: self.cluster.name.clone(),
            is_encrypted: self.recipients.is_some(),
        };
        let file = match self.place {
            SnapshotDestination::File(file) => file.clone(),
            SnapshotDestination::Directory(folder) => join(folder, &name.to_string()),
        };
        if let Some(recipients) = self.recipients.clone() {
            let encrypted =
                DraftFile::converted_from(draft.path(), move |from, into| encrypt(from, into, &recipients)).await;
            draft = encrypted.map_err(|source| unwritable(&file, source))?;
        }
        let written = store
            .put(draft, &file)
            .await
            .map_err(|source| unwritable(&file, source))?;
        Ok(Taken {
            file,
            written,
            snapshot_info: SnapshotInfo {
                size,
                sha256,
                revision: inside.revision,
                storage_version: inside.storage_version,
                cluster_version: inside.cluster_version,
            },
            member: member.clone(),
            etcd_version: status.version.clone(),
            cluster_id: status.cluster_id,
            taken_at,
            without_leader: !status.has_leader(),
        })
    }

    /// Size and checksum of what was written.
    async fn write(&self, draft: &DraftFile, member: &str, api: &MemberApi) -> Result<(u64, String), TakeError> {
        let path = draft.path();
        let api_error = |source| TakeError::Api {
            member: member.to_owned(),
            source,
        };
        let unwritable = |source| TakeError::File {
            path: path.display().to_string(),
            source,
        };
        let file = tokio::fs::File::from_std(draft.writer().map_err(unwritable)?);
        let mut file = BufWriter::with_capacity(BUFFER, file);
        let mut checking = SnapshotHasher::default();
        let mut stream = api.snapshot(PIECE).await.map_err(api_error)?;
        let free = free_space(path).map_err(unwritable)?;
        let mut announced = None;
        let mut written: u64 = 0;
        while let Some((piece, left)) = stream.next_chunk().await.map_err(api_error)? {
            written = written.saturating_add(piece.len() as u64);
            // The first piece says how much is to come. The disk and the patience of its user depend on that.
            let total = *announced.get_or_insert(written.saturating_add(left));
            let member = member.to_owned();
            match fits(written, total, free) {
                Fits::Well => {}
                Fits::NotEnoughFreeSpace => {
                    return Err(TakeError::NotEnoughFreeSpace {
                        member,
                        announced: total,
                        free,
                        path: path.display().to_string(),
                    });
                }
                Fits::Endless => {
                    return Err(TakeError::Endless {
                        member,
                        announced: total,
                    });
                }
            }
            checking.update(&piece);
            file.write_all(&piece).await.map_err(unwritable)?;
            (self.progress)(Progress::Written(written, total.max(written)));
        }
        file.flush().await.map_err(unwritable)?;
        checking.finish("it").map_err(|source| TakeError::Useless {
            member: member.to_owned(),
            source,
        })
    }
}

/// The length of the checksum, which follows the announced size.
const BEHIND: u64 = 32;

#[derive(Debug, PartialEq, Eq)]
enum Fits {
    Well,
    NotEnoughFreeSpace,
    Endless,
}

/// Whether so many bytes of so many announced ones may be written where so many are free.
fn fits(written: u64, announced: u64, free: u64) -> Fits {
    let most = announced.saturating_add(BEHIND);
    if most > free {
        Fits::NotEnoughFreeSpace
    } else if written > most {
        Fits::Endless
    } else {
        Fits::Well
    }
}

fn candidate(name: &str, status: &Status, is_suspect: bool) -> SnapshotCandidate {
    SnapshotCandidate {
        name: name.to_owned(),
        has_leader: status.has_leader(),
        is_leader: status.is_leader(),
        is_voter: !status.is_learner,
        is_corrupt: status.is_corrupt() || is_suspect,
        applied_index: status.raft_applied_index,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_is_written_than_was_announced_and_than_fits() {
        assert_eq!(fits(32_768, 20_512, u64::MAX), Fits::Endless);
        assert_eq!(
            fits(20_512, 20_480, 1 << 30),
            Fits::Well,
            "the checksum comes behind it"
        );
        assert_eq!(fits(20_513, 20_480, 1 << 30), Fits::Endless);
        assert_eq!(fits(32_768, 2 << 30, 1 << 30), Fits::NotEnoughFreeSpace);
        assert_eq!(fits(32_768, u64::MAX, 1 << 30), Fits::NotEnoughFreeSpace);
        assert!(free_space("/".as_ref()).is_ok_and(|free| free > 0));
    }
}
