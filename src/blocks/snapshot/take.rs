//! Takes a snapshot: queries all members, chooses one, receives its snapshot, and stores it.

use std::time::Duration;

use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;

use super::errors::TakeSnapshotError;
use super::progress::{Progress, Stage};
use super::receive::{Received, Source};
use crate::ambient::clock;
use crate::config::distribution_wording::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::data::hash_coverage::MAX_BYTES_HASHED_FOR_SNAPSHOT;
use crate::core::membership::maintenance::snapshot::{
    SnapshotRefusal, SnapshotSourceCandidate, choose_snapshot_source_member,
};
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::core::reconcile::deadline::TimeLimit;
use crate::core::topology::Topology;
use crate::etcd::api::Status;
use crate::etcd::certificates::ExpiringSerials;
use crate::etcd::layout::Layout;
use crate::etcd::snapshot::encryption::encrypt;
use crate::etcd::snapshot::name::SnapshotName;
use crate::etcd::snapshot::{self, SnapshotInfo};
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::data_comparison;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::revocation::{RevocationTarget, in_snapshots};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::file_name_timestamp;
use crate::store::destination::SnapshotDestination;
use crate::store::join;

/// How long a server or a member may take to respond before the snapshot begins.
const SNAPSHOT_SOURCE_TIMEOUT: Duration = Duration::from_secs(10);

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
    pub time_limit: TimeLimit,
    /// The setting of the time limit, as a message names it.
    pub time_limit_setting: &'static str,
    /// Called with a message when a member was chosen, and then every few seconds.
    pub report: &'a (dyn Fn(String) + Sync),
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
    /// Why the server could not save the snapshot, if it was streamed instead.
    pub why_not_saved: Option<String>,
    /// Where the file was kept that another cluster may have had at the same path.
    pub kept_file: Option<String>,
}

impl SnapshotJob<'_> {
    /// Takes the snapshot, unless Terraform stops the run first. The file appears at its destination only after it was
    /// verified as complete.
    pub async fn run(&self) -> Result<TakenSnapshot, TakeSnapshotError> {
        let progress = Progress::new();
        tokio::select! {
            result = self.take_from_best_member(&progress) => result,
            () = progress.report_until_timeout(self.time_limit, self.report) => {
                Err(TakeSnapshotError::TimedOut { stage: progress.stage(), setting: self.time_limit_setting })
            }
            () = self.stop_token.cancelled() => Err(TakeSnapshotError::Interrupted),
        }
    }

    async fn take_from_best_member(&self, progress: &Progress) -> Result<TakenSnapshot, TakeSnapshotError> {
        let etcd_client =
            client_with_borrowed_certificate(self.connections, self.cluster, self.topology, SNAPSHOT_SOURCE_TIMEOUT)
                .await
                .map_err(|error| TakeSnapshotError::NoMemberReachable(error.to_string()))?;
        let servers: Vec<String> = self.topology.servers().keys().map(ToString::to_string).collect();
        let (responses, revoked) =
            tokio::join!(etcd_client.query_statuses(&servers, SNAPSHOT_SOURCE_TIMEOUT), self.read_revoked());
        let (member, api, status) = self
            .choose_source(&etcd_client, &responses, progress)
            .await
            .map_err(TakeSnapshotError::NoSuitableMember)?;
        if let Some(revoked) = revoked.filter(|_| status.has_leader())
            && let Err(error) = in_snapshots::store(api, status.member_id, &revoked).await
        {
            tracing::warn!(%error, "the snapshot may lack the newest revocations");
        }
        (self.report)(format!("taking the snapshot from the member on {member}"));
        self.take_from(Source { etcd_client: &etcd_client, member, api, status, progress }).await
    }

    async fn read_revoked(&self) -> Option<ExpiringSerials> {
        let layout = Layout::new(self.topology.cluster_name(), None).ok()?;
        RevocationTarget::for_cluster(self.connections, self.cluster, &layout)?.read_revoked().await
    }

    /// Chooses the member that sends the snapshot. One whose data differs from that of the others counts as corrupt.
    async fn choose_source<'r>(
        &self,
        etcd_client: &EtcdClient<'_>,
        responses: &'r [data_comparison::RespondingMember],
        progress: &Progress,
    ) -> Result<&'r data_comparison::RespondingMember, SnapshotRefusal> {
        let current_divergence = match self.requested_source_server {
            Some(_) => None,
            None if responses.iter().all(|(.., status)| status.db_size <= Some(MAX_BYTES_HASHED_FOR_SNAPSHOT)) => {
                progress.advance_comparison();
                data_comparison::compare_responding_voters(etcd_client, responses, &|| progress.advance_comparison())
                    .await
            }
            None => {
                let limit_mib = MAX_BYTES_HASHED_FOR_SNAPSHOT >> 20;
                (self.report)(format!(
                    "comparing only the members' revisions, since the database exceeds {limit_mib} MiB"
                ));
                data_comparison::compare_revisions_only(
                    responses,
                    &self.cluster.name,
                    Distribution::Etcd,
                    self.topology.servers().len(),
                )
                .await
            }
        };
        // An earlier step of this apply may have seen more members. A member that was replaced since has another ID.
        let earlier_divergence =
            self.connections.cluster_session(self.cluster.token()).cluster_observations.data_divergence();
        let is_suspect = |status: &Status| {
            [&current_divergence, &earlier_divergence]
                .into_iter()
                .flatten()
                .any(|divergence| divergence.member_has_suspect_data(status.member_id))
        };
        let candidates: Vec<SnapshotSourceCandidate> = responses
            .iter()
            .map(|(name, _, status)| snapshot_candidate(self.topology, name, status, is_suspect(status)))
            .collect();
        let source = choose_snapshot_source_member(&candidates, self.requested_source_server)?;
        responses.iter().find(|(name, ..)| *name == source.name).ok_or(SnapshotRefusal::NoMemberResponds)
    }

    /// Downloads the member's snapshot, verifies and perhaps encrypts it, and stores it at the destination.
    async fn take_from(&self, source: Source<'_>) -> Result<TakenSnapshot, TakeSnapshotError> {
        let Source { member, status, progress, .. } = source;
        let taken_at = clock::now();
        let write_error = |path: &str, source| TakeSnapshotError::WriteFailed { path: path.to_owned(), source };
        let destination_path = self.destination.path();
        let store = self.connections.snapshot_stores().store_for_path(destination_path);
        let draft = store
            .create_draft_file(self.destination, &self.cluster.name)
            .map_err(|source| write_error(destination_path, source))?;

        let Received { size, sha256, why_not_saved } = source.receive(&self.cluster.name, &draft).await?;
        progress.advance(Stage::Storing);
        let invalid_snapshot = |source| TakeSnapshotError::InvalidSnapshot { member: member.to_owned(), source };
        let metadata = snapshot::read_metadata(draft.path()).map_err(invalid_snapshot)?;
        let name = SnapshotName {
            taken_at,
            revision: metadata.revision,
            cluster: self.cluster.name.clone(),
            series: self.cluster.series(),
            is_encrypted: self.age_recipients.is_some(),
            is_compressed: false,
        };
        let file = match self.destination {
            SnapshotDestination::File(file) => file.clone(),
            SnapshotDestination::Directory(dir) => join(dir, &name.to_string()),
        };
        if let Some(recipients) = self.age_recipients.clone() {
            let contents = draft.writer().map_err(|source| write_error(&file, source))?;
            let outcome = tokio::task::spawn_blocking(move || encrypt(&contents, &recipients)).await;
            outcome.unwrap_or_else(|error| Err(error.into())).map_err(|source| write_error(&file, source))?;
        }

        let on_progress = &|bytes, total| progress.advance(Stage::Uploading { bytes, total });
        let kept_file = match self.destination {
            SnapshotDestination::File(_) => store
                .claim_path(&file, name.series, &file_name_timestamp(), on_progress)
                .await
                .map_err(|source| write_error(&file, source))?,
            SnapshotDestination::Directory(_) => None,
        };
        let unique_write_id =
            store.store_atomically(draft, &file, on_progress).await.map_err(|source| write_error(&file, source))?;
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
            why_not_saved,
            kept_file,
        })
    }
}

fn snapshot_candidate(topology: &Topology, name: &str, status: &Status, is_suspect: bool) -> SnapshotSourceCandidate {
    SnapshotSourceCandidate {
        name: name.to_owned(),
        has_leader: status.has_leader(),
        is_leader: status.is_leader(),
        is_voter: !status.is_learner,
        is_outbound_only: topology.find_server(name).is_ok_and(|(_, server)| server.outbound_only),
        is_corrupt: status.has_corrupt_alarm() || is_suspect,
        applied_index: status.raft_applied_index,
    }
}
